//! What waits for a full account. `accounts` keeps it current.

use cache::Account;
use uring::Token;

/// What a core has concluded from its last review of the accounts.
#[derive(Debug, Default)]
pub struct Pressure {
    /// Writes wait for the readers of removed values.
    pub are_removed_values_full: bool,
    /// Writes wait for a snapshot.
    pub(super) is_snapshot_full: bool,
    /// Large requests wait for a grant, on any core.
    pub has_waiting_requests: bool,
    /// What those of the other cores have received.
    pub others_waiting_bytes: u64,
    /// The client that may exceed the account of replies.
    pub overdrawn: Option<Token>,
    /// Since when that account has been full even without each core's largest client, in monotonic microseconds.
    pub overflow_since_us: Option<u64>,
    /// The unread replies of the largest client. Current to 100 ms while that account is full.
    pub largest_unread_bytes: usize,
    /// The next review is due in a millisecond, even if the core is idle.
    pub needs_polling: bool,
    /// The account for which commands are held, and since when, in monotonic microseconds.
    pub(super) held: Option<(Account, u64)>,
    /// The account for which commands were last held, and for how many microseconds since the last sweep.
    pub(super) recently_held: Option<(Account, u64)>,
    pub(super) reviewed_us: u64,
    /// The value of `Core::buffer_bytes` at the last count.
    pub(super) counted_bytes: usize,
    /// The bytes that were charged then, although they had not arrived.
    pub(super) promised_bytes: u64,
}

impl Pressure {
    /// True if writes may be waiting for a snapshot.
    pub fn waits_for_snapshot(&self) -> bool {
        self.is_snapshot_full || self.are_removed_values_full
    }

    /// For how long commands have been held without a break, in microseconds.
    pub fn held_us(&self, now_us: u64) -> u64 {
        self.held.map_or(0, |(_, since_us)| now_us - since_us)
    }
}
