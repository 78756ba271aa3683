//! Detects SWAPDB at a Redis home, which does not report it to tracking clients.
//!
//! Each proof begins by reading the home's command statistics. CONFIG RESETSTAT could hide a swap, so it counts as one.

use client::Value;

pub(super) const REQUEST: &[&[u8]] = &[b"INFO", b"commandstats"];
pub(super) const UNSEEN: &str = "the home refuses INFO, so a SWAPDB there leaves old values on this edge; grant +info";

/// How often the home has run two commands.
#[derive(Clone, Copy)]
pub(super) struct Calls {
    swapdb: u64,
    /// It grows with each `REQUEST`, unless the statistics are reset.
    info: u64,
}

impl Calls {
    /// `None` if the home has refused `REQUEST`, or keeps no such statistics.
    pub fn parse(reply: &Value) -> Option<Calls> {
        let text = reply.as_str().filter(|text| text.contains("# Commandstats"))?;
        let count = |field: &str| text.split_once(field)?.1.split(',').next()?.parse::<u64>().ok();
        Some(Calls {
            swapdb: count("cmdstat_swapdb:calls=").unwrap_or(0),
            info: count("cmdstat_info:calls=").unwrap_or(0),
        })
    }

    pub fn may_have_swapped_since(self, before: Calls) -> bool {
        self.swapdb != before.swapdb || self.info <= before.info
    }
}
