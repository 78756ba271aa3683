//! Keeps a core's accounts current, and decides what has to wait for a full one.
//!
//! ```text
//!   full account     who waits                                  who is dropped (`clients::stalls`)
//!   requests         large requests (`clients::grants`)         their stalled clients
//!   replies          each client, and all large reads           stalled readers, then the largest
//!   messages         those who publish to a lagging subscriber  stalled readers, then the largest
//!   removed values   writes to a value that is being sent       stalled readers, then the largest
//!   snapshot         writes and eviction                        the snapshot (`snapshot::save`)
//!   replication      writes and publishers                      replicas (`replication::primary`), never the AOF
//!   pending, links   deep pipelines; for links, publishers      the link, by its timeout
//! ```
//!
//! Invariant: while anything waits, every core reviews its accounts each millisecond, so none acts on old figures.

use cache::{Account, AccountBytes, Holder, Incident, LARGE_REPLY_BYTES, Queue, Session, Wait, WaitReason};

use crate::connection::window::Window;
use crate::connection::{Connection, SCARCE_BYTES};
use crate::heap;
use crate::reactor::clients::buffers::Room;
use crate::reactor::clients::limits::ConnectionLimits;
use crate::reactor::clients::{overdraft, stalls};
use crate::reactor::core::Core;
use crate::reactor::cores::loads::{HELD_ACCOUNTS, Holdings, MemoryLoad, client_bit};

/// The accounts are reviewed before their time if the connections' buffers have changed by this much.
const REVIEW_AFTER_BYTES: usize = 128 * 1024;
/// Spares take at most this fraction of the memory that is free or evictable.
const SPARES_DIVISOR: u64 = 8;
/// The memory of an idle connection, with an allowance for its names and its places in tables.
const CONNECTION_BYTES: usize = size_of::<Connection>() + size_of::<Session>() + 256;
/// Input stays in the kernel once replies take `maxmemory` divided by this, or half their bound.
const CROWDED_DIVISOR: u64 = 32;
/// The windows of a core's connections together, while an account that they fill is full.
const SCARCE_WINDOW_BYTES: usize = 256 * 1024;
/// Until then, they shrink by at most this factor as the account of replies fills.
const WINDOW_DIVISOR_MAX: u64 = 8;
/// With this much unsent output, a client may be paused in the middle of a batch.
const LARGE_OUTPUT_BYTES: usize = 128 * 1024;
/// The least that a throttled client receives at once, however many there are.
const RECEIVE_BYTES_MIN: usize = 2048;
/// The size that is assumed for a connection's first replies, without and with origins.
const UNKNOWN_REPLY_BYTES: [usize; 2] = [64 * 1024, 1 << 20];
/// A wait of writes is logged once it has taken this part of an interval of the sweep, in microseconds.
const LOGGED_WAIT_US: u64 = 50_000;
/// The accounts whose producers may wait for another core to drain them.
const DRAINED: [Account; 5] =
    [Account::Requests, Account::Replies, Account::Messages, Account::Pending, Account::Links];

impl Room {
    /// The size at which a command gives up its reply.
    #[inline]
    pub fn reply_bytes_max(&self, limits: &ConnectionLimits) -> usize {
        let bytes_max = limits.reply_bytes_max();
        if self.spare_bytes > 0 { bytes_max } else { bytes_max.min(2 * LARGE_REPLY_BYTES) }
    }
}

impl Core {
    /// The resident memory that this core accounts for. It includes what is not charged, and no promises.
    pub fn resident_bytes(&self) -> u64 {
        let bytes = self.cache.shards.memory().accounted_bytes() + self.cache.accounts.overflow_bytes;
        bytes.saturating_sub(self.pressure.promised_bytes)
    }

    /// The size at which a command gives up its reply.
    #[inline]
    pub fn reply_bytes_max(&self) -> usize {
        self.buffers.room.reply_bytes_max(&self.limits)
    }

    /// Reviews the accounts if the buffers have changed much.
    #[inline]
    pub(super) fn review_if_changed(&mut self) {
        if self.buffer_bytes().abs_diff(self.pressure.counted_bytes) >= REVIEW_AFTER_BYTES {
            self.review_accounts();
        }
    }

    /// The freed large blocks that this core may keep. They must never be the reason why a write is refused.
    pub fn spare_bytes_max(&self) -> usize {
        let obtainable_bytes = self.cache.shards.memory().obtainable_bytes() / SPARES_DIVISOR;
        // An AOF rewrite or a full sync fills two accounts at once, which displaces enough keys.
        let accounts = &self.cache.accounts;
        let yielded_bytes = match accounts.total(Account::Snapshot) {
            0 => 0,
            bytes => bytes + accounts.total(Account::Replication),
        };
        let bound = accounts.bounds[Account::Spares].saturating_sub(yielded_bytes);
        (bound.min(obtainable_bytes) / self.mesh.core_count() as u64) as usize
    }

    /// Counts this core's accounts, and charges them against the limit.
    pub(super) fn count_accounts(&mut self) {
        self.pressure.counted_bytes = self.buffer_bytes();
        self.pressure.promised_bytes = self.buffers.promised_bytes as u64;
        let (mut own, buffers) = (AccountBytes::default(), &self.buffers);
        for (account, bytes) in [
            (Account::Requests, buffers.request_bytes()),
            (Account::Replies, buffers.unread_bytes),
            (Account::Messages, buffers.message_bytes),
            (Account::Pending, self.mesh.held_bytes() + self.waiters.held_bytes()),
            (Account::Snapshot, self.saver.held_bytes() / self.mesh.core_count()),
            (Account::Links, self.peers.held_bytes()),
            (Account::Spares, heap::spare_bytes()),
            (Account::Connections, self.cache.client_count() * CONNECTION_BYTES),
        ] {
            own[account] = bytes as u64;
        }
        self.cache.count_accounts(own);
    }

    /// Counts this core's accounts, and exchanges them with the other cores. Returns its own load, and theirs.
    pub(super) fn share_accounts(&mut self) -> [MemoryLoad; 2] {
        self.count_accounts();
        let overdrawn_bytes = overdraft::review(self);
        let pressure = &mut self.pressure;
        pressure.largest_unread_bytes = pressure.largest_unread_bytes.min(self.buffers.unread_bytes);
        let memory = self.cache.shards.memory();
        let own = MemoryLoad {
            accounts: self.cache.accounts.own,
            charged_bytes: memory.charged_bytes() + self.cache.accounts.overflow_bytes,
            referenced_bytes: self.buffers.referenced_bytes as u64,
            sendable_bytes: self.buffers.sendable_bytes as u64,
            largest_removed_bytes: memory.removed_bytes()[1],
            waiting_bytes: (self.buffers.waiting_bytes as u64).max(self.grants.has_queue().into()),
            overdrawn_bytes,
            largest_unread_bytes: overdrawn_bytes.max(self.pressure.largest_unread_bytes as u64),
            in_transit_bytes: self.cache.pubsub.ledger.in_transit_bytes() as u64,
            snapshots: self.cache.shards.snapshot().is_some().into(),
        };
        let others = self.mesh.loads.exchange(&mut self.mesh.share, own);
        let connection_bytes_max = (self.limits.clients_max * CONNECTION_BYTES) as u64;
        self.cache.bound_accounts(others.accounts, own.charged_bytes + others.charged_bytes, connection_bytes_max);
        let (limit_bytes, bound) = (self.cache.memory_limit(), &mut self.cache.accounts.bounds[Account::Replies]);
        *bound = overdraft::raised_bound(*bound, own.overdrawn_bytes + others.overdrawn_bytes, limit_bytes);
        [own, others]
    }

    /// Shares the accounts, and decides what waits. Call every millisecond.
    #[inline(never)]
    pub(super) fn review_accounts(&mut self) {
        let [own, others] = self.share_accounts();

        let (accounts, pressure) = (&self.cache.accounts, &mut self.pressure);
        pressure.has_waiting_requests = own.waiting_bytes + others.waiting_bytes > 0;
        pressure.others_waiting_bytes = others.waiting_bytes;
        // Each request that waits for its grant would keep a spare, whose pages no account has. The buffers that paused
        // clients free would become spares too, and add to a burst of replies that eviction has yet to catch up with.
        if pressure.has_waiting_requests || accounts.is_full(Account::Replies) {
            heap::trim_spares_to(0, 0);
        }
        let largest_bytes = own.largest_unread_bytes + others.largest_unread_bytes;
        let reply_bytes = accounts.total(Account::Replies).saturating_sub(largest_bytes);
        // Thousands of small replies can fill the account for good, and must not starve large ones.
        let overflows = reply_bytes >= accounts.bounds[Account::Replies] && largest_bytes >= LARGE_REPLY_BYTES as u64;
        let [has_many_messages, holds_publishers, holds_senders] =
            self.review_messages(own.in_transit_bytes + others.in_transit_bytes);
        let [has_many_removed, holds_removals, is_snapshot_full] = self.review_removed_values(&own, &others);
        if self.cache.has_tiers() {
            self.review_ssd_reads(own.sendable_bytes + others.sendable_bytes, has_many_removed);
        }
        self.pressure.holders.is_pressed = [overflows, has_many_messages, has_many_removed];
        self.cache.shards.is_eviction_held = is_snapshot_full || self.cache.shards.is_spilling();
        self.buffers.room = self.room(reply_bytes);
        self.cache.lacks_reply_memory = self.buffers.room.spare_bytes == 0;
        self.mesh.pool.set_scarce(self.buffers.is_crowded());
        let is_holding = self.hold_producers([
            (Account::Replies, overflows),
            (Account::Links, self.cache.accounts.is_full(Account::Links)),
            (Account::Messages, holds_publishers),
            (Account::RemovedValues, holds_removals),
            (Account::Snapshot, is_snapshot_full),
            (Account::Replication, self.cache.primary_role.is_stream_full()),
        ]);
        if holds_senders || self.cache.waits.held().contains(WaitReason::Core) {
            self.cache.hold_for_memory(WaitReason::Core, holds_senders.then(|| Wait::new(WaitReason::Core)));
        }
        let accounts = &self.cache.accounts;
        let is_filling =
            |account: &Account| accounts.own[*account] > 0 && accounts.total(*account) >= accounts.bounds[*account] / 2;
        self.pressure.needs_polling = is_holding
            || self.pressure.has_waiting_requests
            || self.pressure.holders.is_active()
            || self.cache.lacks_reply_memory
            || self.cache.has_tiers()
                && (own.referenced_bytes > 0
                    || own.accounts[Account::RemovedValues] > 0
                    || self.cache.shards.has_waiting_ssd_reads())
            || self.cache.pubsub.ledger.held_bytes() > REVIEW_AFTER_BYTES
            || DRAINED.iter().any(is_filling);
    }

    /// Decides which reads of large values wait. Those for other clients do not wait for clients that read slowly.
    fn review_ssd_reads(&mut self, sendable_bytes: u64, are_surveyed: bool) {
        let Holdings { steady_bytes, steady_clients, largest, .. } = self.pressure.holders.of(Account::RemovedValues);
        let is_slow = |id| steady_clients & client_bit(id) != 0;
        // Many slow clients have to take turns, or their replies would grow until one of them is closed.
        let excused_bytes =
            (stalls::steady_bytes_max(&self.cache) / 2).max(if is_slow(largest.1) { largest.0 } else { 0 });
        self.cache.review_ssd_reads([sendable_bytes, steady_bytes.min(excused_bytes)], are_surveyed);
        if steady_bytes > 0 {
            self.cache.shards.exempt_ssd_reads(|key| !self.waiters.has_only(Queue::Ssd(key), is_slow));
        }
    }

    /// Whether the holders of messages are surveyed, whether their publishers wait, and whether all senders wait
    /// because the cores have not caught up with them. Publishers wait before the account is full, so that
    /// notifications still fit.
    fn review_messages(&mut self, in_transit_bytes: u64) -> [bool; 3] {
        let (accounts, holders) = (&self.cache.accounts, &mut self.pressure.holders);
        let (bytes, eighth) = (accounts.total(Account::Messages), accounts.bounds[Account::Messages] / 8);
        let (is_surveyed, is_held) = (bytes >= 4 * eighth, bytes >= 6 * eighth);
        holders.in_transit_bytes = in_transit_bytes;
        holders.message_bytes = if is_surveyed { holders.message_bytes.min(bytes) } else { bytes };
        [is_surveyed, is_held, is_held && in_transit_bytes.max(holders.unsurveyed_bytes(accounts)) >= eighth]
    }

    /// Whether the readers of removed values are surveyed, whether removals wait for them, and whether all writes wait
    /// for a snapshot. Values held by a migration drain by themselves.
    fn review_removed_values(&self, own: &MemoryLoad, others: &MemoryLoad) -> [bool; 3] {
        let accounts = &self.cache.accounts;
        // One value of any size may exceed the share.
        let largest_bytes = own.largest_removed_bytes.max(others.largest_removed_bytes / self.mesh.core_count() as u64);
        let is_too_much = |bytes: u64| {
            bytes >= accounts.bounds[Account::RemovedValues]
                && bytes.saturating_sub(largest_bytes) >= self.cache.share_bytes(Account::RemovedValues)
        };
        let (bytes, referenced_bytes) =
            (accounts.total(Account::RemovedValues), own.referenced_bytes + others.referenced_bytes);
        let is_surveyed = is_too_much(bytes.min(referenced_bytes));
        let is_held = is_surveyed && {
            let is_excused = bytes < stalls::steady_bytes_max(&self.cache);
            let steady_bytes =
                if is_excused { self.pressure.holders.of(Account::RemovedValues).steady_bytes } else { 0 };
            is_too_much(bytes.min(referenced_bytes.saturating_sub(steady_bytes)))
        };
        let is_snapshot_full = own.snapshots + others.snapshots > 0
            && (accounts.is_full(Account::Snapshot) || is_too_much(bytes.saturating_sub(referenced_bytes)));
        [is_surveyed, is_held, is_snapshot_full]
    }

    /// Reports a noticeable wait of writes for the log. Call with each sweep.
    pub(super) fn report_held_commands(&mut self) {
        if let Some((account, LOGGED_WAIT_US..)) = self.pressure.recently_held.take() {
            self.cache.incidents().note(Incident::WritesWait, || account.name().to_owned());
        }
    }

    /// Holds the requests that add to the full accounts, and releases the others. Returns true if it holds any.
    fn hold_producers(&mut self, accounts: [(Account, bool); 6]) -> bool {
        let (cache, pressure, now_us) = (&mut self.cache, &mut self.pressure, self.now.mono_us);
        let waited_us = now_us.saturating_sub(std::mem::replace(&mut pressure.reviewed_us, now_us));
        if let Some(account) = pressure.held.take() {
            self.counters.write_wait_us += waited_us;
            pressure.recently_held = Some((account, pressure.recently_held.map_or(0, |(_, us)| us) + waited_us));
        }
        let is_holding = accounts.iter().any(|(_, is_full)| *is_full);
        if !is_holding && cache.waits.held().is_empty() {
            return false;
        }
        for (account, is_full) in accounts {
            let reason = WaitReason::of(account).expect("requests wait for these accounts");
            let (Holdings { largest: (_, client_id), has_waiters, .. }, since_us) =
                (pressure.holders.of(account), cache.waits.held_since_us(reason));
            let until_us = stalls::held_us_max(account).map(|us| since_us.unwrap_or(now_us) + us);
            let wait = Wait::new(reason).held_by((client_id > 0).then_some(Holder::Client(client_id))).until(until_us);
            cache.hold_for_memory(reason, is_full.then_some(wait));
            if is_full && account != Account::Replies && (has_waiters || !HELD_ACCOUNTS.contains(&account)) {
                pressure.held = Some(account);
            }
        }
        is_holding
    }

    /// What the accounts leave to this core's connections. `reply_bytes` omits each core's largest client.
    fn room(&self, reply_bytes: u64) -> Room {
        let accounts = &self.cache.accounts;
        let (bound, others) = (accounts.bounds[Account::Replies], accounts.others[Account::Replies]);
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let is_scarce = [Account::Replies, Account::Pending, Account::Links].into_iter().any(|it| accounts.is_full(it));
        let has_many_requests = accounts.total(Account::Requests) >= accounts.bounds[Account::Requests] / 2;
        let crowded_bytes = (bound / 2).min(self.cache.memory_limit() / CROWDED_DIVISOR);
        let client_count = accounts.total(Account::Connections) / CONNECTION_BYTES as u64;
        // The replies in flight have to fit into what is left of their account.
        let left_bytes = bound.saturating_sub(accounts.total(Account::Replies)).max(bound / WINDOW_DIVISOR_MAX);
        Room {
            unread_bytes: size(bound.saturating_sub(others)),
            checked_bytes: if accounts.total(Account::Replies) >= crowded_bytes {
                SCARCE_BYTES
            } else {
                LARGE_OUTPUT_BYTES
            },
            crowded_bytes: if has_many_requests && self.pressure.has_waiting_requests {
                0
            } else {
                size(crowded_bytes.saturating_sub(others))
            },
            // Each client may hold its input, and the replies to as much.
            receive_bytes: size(bound / (2 * client_count).max(1)).max(RECEIVE_BYTES_MIN),
            spare_bytes: size(self.cache.unread_bytes_max().saturating_sub(reply_bytes)),
            window: Window {
                bytes: if is_scarce { SCARCE_WINDOW_BYTES } else { size(left_bytes / 2) / self.mesh.core_count() },
                // With two, one slow request does not hold up the next.
                count_min: if accounts.total(Account::Replies) >= bound / 2 { 1 } else { 2 },
                unknown_bytes: UNKNOWN_REPLY_BYTES[usize::from(self.cache.flights.has_sources())],
            },
        }
    }

    /// Includes every message ever published, because a released one may have become another core's buffers.
    #[inline]
    fn buffer_bytes(&self) -> usize {
        self.buffers.charged_bytes + self.buffers.promised_bytes + self.cache.pubsub.ledger.charged_bytes()
    }
}
