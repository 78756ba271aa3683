//! What the progress sweep remembers from one sweep to the next.

use uring::Token;

/// The connections that have looked stuck.
#[derive(Debug)]
pub struct ProgressSweep {
    pub(super) suspects: Vec<Suspect>,
    /// The round that began when the queue behind a script looked stuck.
    pub(super) script_round: Option<u64>,
    /// A restart panics instead. By default, debug builds do that.
    pub is_fatal: bool,
}

impl Default for ProgressSweep {
    fn default() -> ProgressSweep {
        ProgressSweep { suspects: Vec::new(), script_round: None, is_fatal: cfg!(debug_assertions) }
    }
}

#[derive(Debug)]
pub(super) struct Suspect {
    pub(super) token: Token,
    pub(super) activity: [u64; 4],
    pub(super) round: u64,
    pub(super) tick: u64,
}

impl ProgressSweep {
    /// True if the next sweep has something to decide.
    pub fn has_suspects(&self) -> bool {
        !self.suspects.is_empty() || self.script_round.is_some()
    }
}
