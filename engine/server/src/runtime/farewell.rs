//! Farewell: whether the server may end, or has to write a last snapshot before.
//!
//! ```text
//!   serving --asked to stop--> handing over --another node has the slots--> saving --saved, or forced--> ending
//!      ^                                                                      |
//!      +-------- not saved ---------------------------------------------------+
//! ```
//!
//! The first core decides; the others wait for it.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use cache::Clustering;

use crate::reactor::effects::propose;
use crate::reactor::node::{Node, StopOrder};
use crate::reactor::peers::Proposal;
use crate::reactor::saves;

const SERVING: u8 = 0;
const SAVING: u8 = 1;
const ENDING: u8 = 2;
const HANDING_OVER: u8 = 3;

/// How long a replica and the cluster may take, in microseconds.
const HAND_OVER_US_MAX: u64 = 10_000_000;

/// True if other nodes may need this one.
fn has_peers(node: &Node) -> bool {
    node.peers.connect.is_some() && !node.cache.other_nodes().is_empty()
}

/// See the module.
// Atomics: all cores look at it, once the server is asked to stop.
#[derive(Debug, Default)]
pub struct Farewell {
    stage: AtomicU8,
    must_save: AtomicBool,
    must_not_save: AtomicBool,
    is_forced: AtomicBool,
    /// Until when another node may take over, by the cores' clock; 0: none was asked.
    hands_over_until_us: AtomicU64,
}

impl Farewell {
    /// What whoever has asked for the end wants.
    pub fn obey(&self, order: &StopOrder) {
        self.must_save.store(order.saves == Some(true), Ordering::Relaxed);
        self.must_not_save.store(order.saves == Some(false), Ordering::Relaxed);
        self.is_forced.store(order.is_forced, Ordering::Relaxed);
    }

    /// The server ends whatever that costs.
    pub fn end_now(&self) {
        self.stage.store(ENDING, Ordering::Release);
    }

    /// True once the server may end. `stop` is taken back if it goes on instead.
    pub fn may_end(&self, node: &mut Node, has_save_points: bool, stop: &AtomicBool) -> bool {
        let is_first = node.links.core().index() == 0;
        match self.stage.load(Ordering::Acquire) {
            ENDING => true,
            SERVING if is_first && self.hands_over_until_us.load(Ordering::Relaxed) == 0 && has_peers(node) => {
                tracing::info!("other nodes take over before the server ends; a second signal ends it at once");
                let until_us = node.now.mono_us + HAND_OVER_US_MAX;
                self.hands_over_until_us.store(until_us, Ordering::Relaxed);
                propose(node, Proposal::Leave);
                self.stage.store(HANDING_OVER, Ordering::Release);
                false
            }
            HANDING_OVER if is_first => {
                let is_late = node.now.mono_us >= self.hands_over_until_us.load(Ordering::Relaxed);
                // Without a lease it serves nobody, and the others may be gone, too.
                let goes_on = |it: &Clustering| it.figures().is_leaving && it.leased_until_us() > node.now.mono_us;
                if is_late || !node.cache.clustering().is_some_and(goes_on) {
                    self.stage.store(SERVING, Ordering::Release);
                }
                false
            }
            SERVING if is_first && self.must_save(node, has_save_points) => {
                tracing::info!("saving the last snapshot before the server ends; a second signal ends it at once");
                saves::begin_last(node);
                self.stage.store(SAVING, Ordering::Release);
                false
            }
            SERVING if is_first => {
                self.end_now();
                true
            }
            SAVING if is_first => match node.cache.saves().last_outcome() {
                None => false,
                Some(is_saved) if is_saved || self.is_forced.load(Ordering::Relaxed) => {
                    self.end_now();
                    true
                }
                Some(_) => {
                    tracing::error!(
                        "the server goes on, as its data are not saved; SHUTDOWN NOSAVE ends it all the same"
                    );
                    stop.store(false, Ordering::Relaxed);
                    self.obey(&StopOrder::default());
                    self.stage.store(SERVING, Ordering::Release);
                    node.cache.saves().take_last_back();
                    false
                }
            },
            _ => false,
        }
    }

    fn must_save(&self, node: &Node, has_save_points: bool) -> bool {
        // What was read so far is not what the file has.
        let has_data = !node.cache.saves().is_loading() && node.saver.outlet.is_some();
        let is_wanted = has_save_points && !self.must_not_save.load(Ordering::Relaxed);
        has_data && (is_wanted || self.must_save.load(Ordering::Relaxed))
    }
}
