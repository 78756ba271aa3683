//! What a core has concluded from its last review of the accounts. `accounts` keeps it current.

use cache::Account;
use uring::Token;

use crate::reactor::clients::survey::Survey;

/// The state of a core's accounts, apart from the holds in `Cache::waits`.
#[derive(Debug, Default)]
pub struct Pressure {
    /// The clients that hold the accounts of unread output.
    pub holders: Survey,
    /// Large requests wait for a grant, on any core.
    pub has_waiting_requests: bool,
    /// What those of the other cores have received.
    pub others_waiting_bytes: u64,
    /// The client that may exceed the account of replies.
    pub overdrawn: Option<Token>,
    /// The unread replies of the largest client. Current to 100 ms while that account is full.
    pub largest_unread_bytes: usize,
    /// The next review is due in a millisecond, even if the core is idle.
    pub needs_polling: bool,
    /// The account for which writes or publishers wait.
    pub(super) held: Option<Account>,
    /// The account for which they last did, and for how many microseconds since the last sweep.
    pub(super) recently_held: Option<(Account, u64)>,
    pub(super) reviewed_us: u64,
    /// The value of `Core::buffer_bytes` at the last count.
    pub(super) counted_bytes: usize,
    /// The bytes that were charged then, although they had not arrived.
    pub(super) promised_bytes: u64,
}
