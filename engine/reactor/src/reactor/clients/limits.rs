//! Limits on client connections.

use std::time::Duration;

use protocol::memcache;
use protocol::resp::Limits;

/// The most requests in a batch, which are prefetched together. More would evict each other's lines from L1d before
/// they execute: 32 KiB is 512 lines, and a request touches about five.
pub const BATCH_MAX: usize = 64;
/// The time that a tick spends on requests.
pub const BUDGET_NS: u64 = 250_000;

/// Limits on client connections. `None` disables a limit.
#[derive(Clone, Debug)]
pub struct ConnectionLimits {
    /// Concurrent connections. Further ones get an error and are closed.
    pub clients_max: usize,
    /// Connections to the admin port that are admitted even if `clients_max` has been reached.
    pub admin_reserved: usize,
    /// A client that is idle for longer is closed.
    pub idle: Option<Duration>,
    /// Unsent reply bytes above which a client is paused, until they drop to a quarter of this.
    pub unsent_pause_bytes: usize,
    /// Requests per connection that may wait for other cores or a disk. Later ones stay in the backlog.
    pub pending_max: usize,
    /// The amount of received but unserved input at which the server stops receiving from a client.
    pub backlog_bytes: usize,
    /// How long a tick serves requests before the rest have to wait.
    pub budget_ns: u64,
    /// How long a client may wait for its turn on an overloaded core before its expensive commands are rejected.
    pub overload_timeout_us: Option<u64>,
    /// Unsent reply bytes above which a client is closed at once.
    pub unsent_hard_bytes: Option<usize>,
    /// Unsent reply bytes above which a client is closed after `unsent_soft_time`.
    pub unsent_soft_bytes: Option<usize>,
    /// How long a client may stay above `unsent_soft_bytes`.
    pub unsent_soft_time: Duration,
    /// The output limits for subscribers.
    pub subscribers: SubscriberLimits,
    /// If true and the default user needs no password, only loopback clients are served.
    pub protected_mode: bool,
    /// Parser limits for RESP.
    pub requests: Limits,
    /// Parser limits for the memcached protocol.
    pub memcache_requests: memcache::Limits,
    /// The limit on the total size of the buffers of clients that have not authenticated.
    pub unauthenticated_bytes_max: usize,
}

impl ConnectionLimits {
    /// The size at which encoding a reply stops, because the client would be closed anyway.
    #[inline]
    pub fn reply_bytes_max(&self) -> usize {
        self.unsent_hard_bytes.unwrap_or(usize::MAX)
    }
}

/// Output limits for subscribers. A slow subscriber is closed, because it could not detect dropped messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct SubscriberLimits {
    /// Unsent bytes above which a subscriber is closed at once.
    pub hard_bytes: Option<usize>,
    /// Unsent bytes above which a subscriber is closed after `soft_time`.
    pub soft_bytes: Option<usize>,
    /// How long a subscriber may stay above `soft_bytes`.
    pub soft_time: Duration,
}
