//! x
use super::checks::Finding;
/// x
pub const KNOWN: [u8; 0] = [];
/// x
pub fn known_as(f: &Finding) -> Option<&'static str> {
    None
}
