//! Bounds the memory of concurrent KEYS commands, each of which collects its whole reply before it sends any.
//!
//! While the account of replies is full, one large KEYS at a time may grow: the one that has the *turn*. Any other
//! drops what it has found, and starts again when it gets the turn.
//!
//! Invariant: a command that waits holds no keys, and the one that has the turn never waits for memory. So they cannot
//! block each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use item::Keyspace;

use crate::accounts::{Account, LARGE_REPLY_BYTES};
use crate::dispatch::Cache;
use crate::wait::{Wait, WaitReason};

/// How often a waiting command tries to get the turn, in microseconds.
const POLL_US: u64 = 5_000;
/// How long it waits for a client that reads slowly, unless the account overflows.
const PATIENCE_US: u64 = 30_000_000;

/// A handle to the turn, which all cores share.
#[derive(Clone, Debug, Default)]
pub struct KeysTurn(Arc<AtomicBool>);

/// The turn, until this is dropped.
#[derive(Debug)]
struct Taken(KeysTurn);

impl KeysTurn {
    fn take(&self) -> Option<Taken> {
        (!self.0.swap(true, Ordering::Relaxed)).then(|| Taken(self.clone()))
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.0.0.store(false, Ordering::Relaxed);
    }
}

/// A KEYS command that may wait and start again.
#[derive(Debug, Default)]
pub(super) struct KeysRequest {
    pub keyspace: Keyspace,
    pub pattern: Vec<u8>,
    pub scans_ssd: bool,
    turn: Option<Taken>,
    /// When it first needed the turn, in monotonic microseconds.
    asked_us: Option<u64>,
}

impl KeysRequest {
    pub fn new(keyspace: Keyspace, pattern: &[u8], scans_ssd: bool) -> KeysRequest {
        KeysRequest { keyspace, pattern: pattern.to_vec(), scans_ssd, ..KeysRequest::default() }
    }

    /// The wait of a command that has found `found_bytes` so far, and must drop them. `None` if it may continue.
    pub fn wait(&mut self, cache: &Cache, found_bytes: usize) -> Option<Wait> {
        let (accounts, now_us) = (&cache.accounts, cache.now.mono_us);
        let needs_turn =
            self.asked_us.is_some() || found_bytes > LARGE_REPLY_BYTES && accounts.is_full(Account::Replies);
        if !needs_turn || self.turn.is_some() {
            return None;
        }
        let is_overdue = now_us >= *self.asked_us.get_or_insert(now_us) + PATIENCE_US;
        let other_bytes = accounts.total(Account::Replies).saturating_sub(found_bytes as u64);
        if other_bytes < accounts.bounds[Account::Replies]
            || is_overdue && !cache.waits.held().contains(WaitReason::Replies)
        {
            self.turn = cache.keys_turn.take();
        }
        self.turn.is_none().then(|| Wait::new(WaitReason::Replies).retry_at(now_us + POLL_US))
    }
}
