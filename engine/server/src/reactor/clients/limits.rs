//! Limits on client connections, and the accounting of their buffers.

use std::time::Duration;

use protocol::memcache;
use protocol::resp::Limits;

use crate::connection::Connection;

/// The most requests in a batch, which are prefetched together. More would evict each other's lines from L1d before
/// they execute: 32 KiB is 512 lines, and a request touches about five.
pub const BATCH_MAX: usize = 64;

/// Heavy senders are throttled sooner once buffers take 1 / `CROWDED_SHARE` of `incoming_bytes_max`.
const CROWDED_SHARE: usize = 8;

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
    /// The length of a time slice: how long each phase of a tick serves requests before the rest have to wait.
    pub slice_ns: u64,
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
    /// The limit on the total size of all clients' incomplete requests; above it, large requests are rejected. The same
    /// limit applies separately to the total of their output buffers.
    pub incoming_bytes_max: usize,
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

/// The two totals that `ConnectionLimits::incoming_bytes_max` limits across all cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BufferBytes {
    /// Bytes of incomplete requests, including the parts of large values that are announced but not yet received.
    pub incoming: usize,
    /// Bytes of buffers that would be freed if clients read their replies.
    pub unread: usize,
}

/// The memory held by a core's connections. Each total is the sum of the `Connection` fields of the same name.
#[derive(Debug, Default)]
pub struct BufferUsage {
    /// The bytes of all buffers.
    pub charged_bytes: usize,
    unread_bytes: usize,
    /// The part of `charged_bytes` that belongs to unauthenticated clients.
    pub(in crate::reactor) unauthenticated_bytes: usize,
    pub(in crate::reactor) promised_bytes: usize,
    /// The totals of the other cores, refreshed every millisecond.
    pub(in crate::reactor) other_cores: BufferBytes,
}

impl BufferUsage {
    /// This core's totals.
    #[inline]
    pub fn own(&self) -> BufferBytes {
        let incoming = self.charged_bytes - self.unread_bytes + self.promised_bytes;
        BufferBytes { incoming, unread: self.unread_bytes }
    }

    /// How many more bytes of incomplete requests all clients together may send.
    #[inline]
    pub fn incoming_left(&self, limits: &ConnectionLimits) -> usize {
        limits.incoming_bytes_max.saturating_sub(self.own().incoming + self.other_cores.incoming)
    }

    /// True if the output buffers of all clients together have reached their limit.
    #[inline]
    pub fn is_output_full(&self, limits: &ConnectionLimits) -> bool {
        self.unread_bytes + self.other_cores.unread >= limits.incoming_bytes_max
    }

    /// True if unserved input and unsent replies take so much memory that further input should stay in the kernel.
    #[inline]
    pub fn is_crowded(&self, limits: &ConnectionLimits) -> bool {
        self.unread_bytes + self.other_cores.unread >= limits.incoming_bytes_max / CROWDED_SHARE
    }

    /// This core's part of the unread replies beyond their limit. A single reply can exceed it many times over, until
    /// its client reads or is disconnected.
    #[inline]
    pub fn overflow_bytes(&self, limits: &ConnectionLimits) -> usize {
        let total = self.unread_bytes + self.other_cores.unread;
        match total.checked_sub(limits.incoming_bytes_max) {
            None | Some(0) => 0,
            Some(overflow) => (overflow as u128 * self.unread_bytes as u128 / total as u128) as usize,
        }
    }

    /// The bytes for which keys are evicted. Without the overflow, slow readers cannot empty the cache.
    #[inline]
    pub fn evicting_bytes(&self, limits: &ConnectionLimits) -> usize {
        self.charged_bytes - self.overflow_bytes(limits)
    }

    /// Updates the totals with the current size of a connection's buffers.
    pub fn recharge(&mut self, connection: &mut Connection) {
        self.discharge(connection);
        connection.unread_bytes = connection.queued_bytes();
        connection.charged_bytes = connection.unread_bytes + connection.incoming_bytes();
        self.unread_bytes += connection.unread_bytes;
        self.charged_bytes += connection.charged_bytes;
        if connection.is_unauthenticated {
            self.unauthenticated_bytes += connection.charged_bytes;
        }
        let promised = connection.assembler.promised();
        self.promised_bytes = self.promised_bytes - connection.promised_bytes + promised;
        connection.promised_bytes = promised;
    }

    /// Subtracts a connection's buffers from the totals.
    pub fn discharge(&mut self, connection: &mut Connection) {
        if connection.is_unauthenticated {
            self.unauthenticated_bytes -= connection.charged_bytes;
        }
        self.charged_bytes -= std::mem::take(&mut connection.charged_bytes);
        self.unread_bytes -= std::mem::take(&mut connection.unread_bytes);
    }
}
