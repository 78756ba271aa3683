//! Decides what to load from the snapshot at startup, given the state of the SSD tiers.
//!
//! | the tiers | the snapshot | loaded |
//! |---|---|---|
//! | none, or empty | any | everything |
//! | hold data | written at their clean shutdown | its in-memory keys, unless a delayed `flush_all` has removed them |
//! | hold data | any other | only its functions, since any of its values may be outdated |

use l2::Tier;
use settings::Settings;

use crate::persistence::pairing::Pairing;

/// Keys are skipped from this long before a delayed `flush_all` is due, because a key that reached its core after the
/// flush would survive it.
const FLUSH_MARGIN_MS: u64 = 1000;

/// The decision for one start. The default loads everything.
#[derive(Clone, Debug, Default)]
pub struct LoadPlan {
    /// Only functions are loaded, because the snapshot's keys may be older than the data on the SSD.
    pub skips_keys: bool,
    /// The tiers still have the items that the snapshot has from them.
    has_warm_tiers: bool,
    /// When the tiers' delayed flush of database 0 is due, in Unix milliseconds.
    flush_at_ms: Option<u64>,
    pairing: Option<Pairing>,
}

impl LoadPlan {
    /// The plan for tiers that were just opened.
    pub fn new(settings: &Settings, pairing: Option<&Pairing>, tiers: &[Vec<Tier>]) -> LoadPlan {
        let Some(pairing) = pairing.filter(|_| !settings.save.is_empty()) else { return LoadPlan::default() };
        if tiers.iter().flatten().any(|tier| !tier.is_empty()) && !pairing.was_recorded() {
            return LoadPlan { skips_keys: true, ..LoadPlan::default() };
        }
        // Record that the snapshot matches the tiers until the load ends: a process that exits during the load has
        // changed nothing, so the next one may load the snapshot too.
        pairing.record();
        let flush_at_ms = tiers.iter().flatten().find_map(Tier::flush_at_ms);
        let has_warm_tiers = tiers.iter().flatten().all(|tier| !tier.is_empty());
        LoadPlan { skips_keys: false, has_warm_tiers, flush_at_ms, pairing: Some(pairing.clone()) }
    }

    /// True if the next key of this database is not to be stored. `now_ms` reads the Unix time.
    pub fn skips(&self, database: usize, is_on_ssd: bool, now_ms: impl FnOnce() -> u64) -> bool {
        self.skips_keys
            || is_on_ssd && self.has_warm_tiers
            || database == 0 && self.flush_at_ms.is_some_and(|at_ms| at_ms <= now_ms() + FLUSH_MARGIN_MS)
    }

    /// Ends the load, before clients may write.
    ///
    /// # Errors
    /// The pairing file cannot be removed.
    pub fn finish(&self) -> Result<(), String> {
        self.pairing.as_ref().map_or(Ok(()), Pairing::withdraw)
    }
}
