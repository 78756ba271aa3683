//! Simulates each key with a number of other TTLs. A copy that has ended is stored again by the read that misses it.

use crate::miniature::{TICKS_PER_S, Tick};

/// The TTLs that are tried, in seconds.
pub const TTLS_S: [Tick; 10] = [10, 30, 60, 180, 600, 1800, 3600, 4 * 3600, 12 * 3600, 2 * 86_400];
/// A key stays in the sample for this many of its own TTLs, so no longer one can be judged.
pub const LONGER_MAX: Tick = 4;

/// When a key would end under each TTL.
#[derive(Clone, Copy, Default)]
pub struct Ends([Tick; TTLS_S.len()]);

impl Ends {
    /// Under which TTLs the key would be there.
    pub fn alive(&self, now: Tick) -> [bool; TTLS_S.len()] {
        self.0.map(|end| end > now)
    }

    /// Stores the key wherever it has ended.
    pub fn fill(&mut self, now: Tick) {
        for (end, ttl_s) in self.0.iter_mut().zip(TTLS_S).filter(|(end, _)| **end <= now) {
            *end = now + ttl_s * TICKS_PER_S;
        }
    }
}
