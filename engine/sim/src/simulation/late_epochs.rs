//! `Plant::LateInvalidation`: takes back each advance of an epoch after its turn, and repeats it some turns later.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::SimulatedCore;

/// The epochs become current once in this many turns.
const LATE_TURNS: u64 = 10;

/// The epochs of all cores' hot key copies.
pub(super) struct LateEpochs {
    /// Each core's epochs, with the values that the other cores see and the advances that they do not see yet.
    cores: Vec<(Arc<[AtomicU64]>, Vec<Late>)>,
    turns: u64,
}

#[derive(Clone, Copy, Default)]
struct Late {
    shown: u64,
    hidden: u64,
}

impl LateEpochs {
    pub fn new(cores: &mut [SimulatedCore]) -> LateEpochs {
        let epochs = cores.iter_mut().map(|core| Arc::clone(&core.node().cache.shards.epochs().0));
        LateEpochs {
            cores: epochs.map(|epochs| (Arc::clone(&epochs), vec![Late::default(); epochs.len()])).collect(),
            turns: 0,
        }
    }

    pub fn after_turn(&mut self) {
        self.turns += 1;
        for (epoch, late) in self.cores.iter_mut().flat_map(|(epochs, late)| epochs.iter().zip(late)) {
            late.hidden += epoch.load(Ordering::Relaxed) - late.shown;
            if self.turns.is_multiple_of(LATE_TURNS) {
                late.shown += std::mem::take(&mut late.hidden);
            }
            epoch.store(late.shown, Ordering::Relaxed);
        }
    }
}
