//! pinion-families: the list of the server's command families.
#![forbid(unsafe_code)]

use interface::Family;

/// The families that see only data, one per line.
#[rustfmt::skip]
const FAMILIES: &[&Family] = &[
    &data::FAMILY,
];

/// Registers all commands. Call it before settings or users are parsed, and before a `Cache` is created. Further calls
/// do nothing.
pub fn register() {
    cache::register(FAMILIES, &[cache::COMMANDS, admin::COMMANDS]);
}
