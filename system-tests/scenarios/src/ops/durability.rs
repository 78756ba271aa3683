//! Tracks which writes the primary has persisted, and therefore must have after a restart.
//!
//! Invariant: a floor (the version up to which writes must survive) rises only when the server has confirmed a save or
//! fsync, never because time has passed.

use super::history::{Promise, Version};
use super::settings::{Fsync, NodeSettings, Save};

/// The version up to which each of the primary's files is known to hold all writes. The default promises nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Durability {
    pub snapshot: Version,
    /// `None` while the AOF is off, or until its first base file is known to be complete.
    pub aof: Option<Version>,
}

impl Durability {
    /// Records that the primary stopped after acknowledging version `acknowledged`. Returns what it must hold after the
    /// next start; `None` if it must be empty.
    pub fn stop(&mut self, settings: &NodeSettings, is_clean: bool, acknowledged: Version) -> Option<Promise> {
        let saves = settings.save != Save::Off;
        if is_clean && saves {
            self.snapshot = acknowledged;
        }
        if settings.has_aof && (is_clean || (settings.fsync == Fsync::Always && self.aof.is_some())) {
            self.aof = Some(acknowledged);
        }
        if settings.has_ssd && !settings.has_aof {
            let floor = if saves { self.snapshot } else { acknowledged };
            Some(Promise { floor, may_miss: !(is_clean && saves), is_atomic: false })
        } else if settings.has_aof {
            Some(Promise::since(self.aof.unwrap_or(0)))
        } else {
            saves.then_some(Promise { floor: self.snapshot, may_miss: false, is_atomic: true })
        }
    }

    /// True if such a stop keeps every acknowledged write, however late it was sent.
    pub fn keeps_all(mut self, settings: &NodeSettings, is_clean: bool) -> bool {
        let promise = self.stop(settings, is_clean, Version::MAX);
        promise.is_some_and(|promise| promise.floor == Version::MAX && !promise.may_miss)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::settings::Product;

    #[test]
    fn a_stop_promises_what_the_settings_cover() {
        let cases = [
            (Save::Off, None, Some(5), true, None),
            (Save::Hourly, None, None, true, Some(9)),
            (Save::Hourly, None, None, false, Some(3)),
            (Save::Off, Some(Fsync::No), None, true, Some(9)),
            (Save::Hourly, Some(Fsync::EverySecond), Some(5), false, Some(5)),
            (Save::Off, Some(Fsync::Always), Some(5), false, Some(9)),
            (Save::Off, Some(Fsync::Always), None, false, Some(0)),
        ];
        for (save, fsync, aof, is_clean, floor) in cases {
            let base = NodeSettings::stock(Product::Pinion, true);
            let settings = NodeSettings { save, has_aof: fsync.is_some(), fsync: fsync.unwrap_or(Fsync::No), ..base };
            let promise = Durability { snapshot: 3, aof }.stop(&settings, is_clean, 9);
            assert_eq!(promise.map(|promise| promise.floor), floor, "{settings}, clean: {is_clean}");
        }
    }
}
