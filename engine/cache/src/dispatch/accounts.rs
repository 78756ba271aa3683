//! Fills in a core's accounts, charges them against the memory limit, and refuses what nothing would drain.

use interface::{Call, CommandError};

use super::{Cache, blocking};
use crate::accounts::{Account, AccountBytes};
use crate::session::ClientIndex;
use crate::stats::CommandLog;

/// Tombstones, hot key copies and the sets of a snapshot take less than `maxmemory` divided by this.
const METADATA_DIVISOR: u64 = 8;
/// A blocking command up to this size is never refused.
const BLOCKED_EXEMPT_BYTES: usize = 4096;
/// Nor is a name up to this size.
const NAME_EXEMPT_BYTES: usize = 256;

impl Cache {
    /// Counts this core's accounts, and charges them against the limit. `own` has what the server holds.
    pub fn count_accounts(&mut self, mut own: AccountBytes) {
        let (observers, core_count) = (self.shards.observers.held_bytes(), self.shards.core_count());
        let is_first = self.shards.core().index() == 0;
        let prefetch_bytes = self.predictor.as_ref().map_or(0, |it| it.successors.held_bytes() / core_count);
        let hot_bytes = self.hot.held_bytes() + self.copies.held_bytes() + prefetch_bytes;
        let (script_bytes, function_bytes) = self.scripts.used_bytes();
        let [unwritten_bytes, reading_bytes] =
            if self.fetches.is_on { self.shards.ssd_transit_bytes() } else { [0; 2] };
        let walked_bytes = self.shards.ssd_budget().map_or(0, l2::Budget::walked_bytes) / core_count;
        for (account, bytes) in [
            (Account::Requests, self.transaction_bytes),
            (Account::Messages, self.pubsub.ledger.count()),
            (Account::Pending, if is_first { self.flights.fetching_bytes() } else { 0 }),
            (Account::Subscriptions, self.subscription_bytes()),
            (Account::Tracking, observers.tracking),
            (Account::Snapshot, observers.snapshot + self.shards.rescued_bytes()),
            (Account::Replication, self.primary_role.held_bytes() / core_count),
            (Account::Links, observers.migration),
            (Account::Logs, self.command_logs.iter().map(CommandLog::held_bytes).sum()),
            (Account::Metadata, observers.keys + hot_bytes + self.shards.local_expiry_bytes()),
            (Account::Metadata, self.shards.dictionaries().held_bytes() / core_count),
            (Account::Ssd, self.fetches.held_bytes + unwritten_bytes + reading_bytes + walked_bytes),
        ] {
            own[account] += bytes as u64;
        }
        let held_bytes: u64 = own.0.iter().sum();
        // The store charges removed values itself, and scripts are outside the limit.
        own[Account::RemovedValues] = self.shards.memory().removed_bytes()[0];
        own[Account::Scripts] = (script_bytes + function_bytes) as u64;
        let accounts = &mut self.accounts;
        accounts.own = own;
        // One reply or message can exceed its bound many times over, which must not empty the cache.
        accounts.overflow_bytes =
            [Account::Replies, Account::Messages, Account::Pending].map(|it| accounts.own_excess(it)).iter().sum();
        accounts.overflow_bytes += unwritten_bytes as u64;
        self.dataset.shards.memory_mut().charge(held_bytes - accounts.overflow_bytes);
    }

    /// Charges `bytes` against the limit in place of what the server holds, until the next count.
    pub fn charge(&mut self, bytes: u64) {
        let mut own = AccountBytes::default();
        own[Account::Connections] = bytes;
        self.count_accounts(own);
    }

    /// Updates the bounds. `others` has the accounts of the other cores, and `charged_bytes` is what all cores hold
    /// in data and accounts. `connection_bytes_max` is the bound of the connections.
    pub fn bound_accounts(&mut self, others: AccountBytes, charged_bytes: u64, connection_bytes_max: u64) {
        self.accounts.others = others;
        let sizes @ [limit_bytes, _] = [self.memory_limit(), self.usable_bytes()];
        for account in Account::ALL {
            let bound = account.bound(sizes, charged_bytes.saturating_sub(self.accounts.total(account)));
            self.accounts.bounds[account] = bound.unwrap_or(0);
        }
        let prefetch_bytes = self.predictor.as_ref().map_or(0, |it| it.successors.held_bytes() as u64);
        let bounds = &mut self.accounts.bounds;
        bounds[Account::Connections] = connection_bytes_max;
        bounds[Account::Metadata] = limit_bytes / METADATA_DIVISOR + prefetch_bytes;
        bounds[Account::Ssd] = (self.fetches.held_bytes_max * self.dataset.shards.core_count()) as u64;
        bounds[Account::Scripts] = self.dataset.settings.script_bytes_max(self.host_memory_bytes);
        if self.dataset.shards.core().index() == 0 {
            self.primary_role.set_stream_bytes_max(bounds[Account::Replication]);
        }
    }

    /// The effective `maxmemory`, in bytes.
    pub fn memory_limit(&self) -> u64 {
        self.settings.memory_limit(self.host_memory_bytes)
    }

    /// What the program itself leaves of `maxmemory`, in bytes.
    pub fn usable_bytes(&self) -> u64 {
        self.shards.memory().even_usable_bytes() * self.shards.core_count() as u64
    }

    /// The bound of an account on a full server, in bytes.
    pub fn share_bytes(&self, account: Account) -> u64 {
        account.bound([self.memory_limit(), self.usable_bytes()], u64::MAX).unwrap_or(0)
    }

    /// The unread replies at which large ones are refused if they cannot wait, as in a transaction or on another core.
    /// Beyond their bound, they may take half of what the host has in addition to `maxmemory`.
    pub fn unread_bytes_max(&self) -> u64 {
        let limit_bytes = self.memory_limit();
        let beyond_bytes =
            (self.host_memory_bytes.saturating_sub(limit_bytes) / 2).clamp(limit_bytes / 16, limit_bytes);
        self.accounts.bounds[Account::Replies].saturating_add(beyond_bytes)
    }

    /// The memory of this core's open transactions and watches, in bytes.
    #[inline]
    pub fn transaction_bytes(&self) -> usize {
        self.transaction_bytes
    }

    /// The memory of a client's open transaction and of its watches, in bytes.
    pub fn transaction_bytes_of(&self, client: ClientIndex) -> usize {
        self.clients.get(client).transaction_bytes()
    }

    /// Like `check_subscription_room`, for a command that is about to block on `key_count` keys. A short one always
    /// may, so that the workers of a queue keep running.
    pub(crate) fn check_blocking_room(&self, call: &Call<'_>, key_count: usize) -> Result<(), CommandError> {
        let bytes: usize = call.request.args().iter().map(|arg| size_of_val(arg) + arg.bytes().len()).sum();
        if bytes <= BLOCKED_EXEMPT_BYTES {
            return Ok(());
        }
        self.check_subscription_room(bytes + blocking::queued_bytes(key_count, bytes))
    }

    /// Like `check_subscription_room`, for a name that a client gives itself. A short one always fits.
    pub fn check_name_room(&self, name: &[u8]) -> Result<(), CommandError> {
        if name.len() <= NAME_EXEMPT_BYTES { Ok(()) } else { self.check_subscription_room(name.len()) }
    }

    /// Fails unless the account of subscriptions has room for `bytes`. Waiting would not help, since nothing drains it.
    pub fn check_subscription_room(&self, bytes: usize) -> Result<(), CommandError> {
        let bound = self.accounts.bounds[Account::Subscriptions];
        if self.accounts.others[Account::Subscriptions] + (self.subscription_bytes() + bytes) as u64 <= bound {
            return self.check_room();
        }
        Err(CommandError::new(format!(
            "OOM command not allowed when subscriptions and blocked commands exceed {bound} bytes; raise 'maxmemory'."
        )))
    }

    fn subscription_bytes(&self) -> usize {
        self.pubsub.held_bytes() + self.blocked.held_bytes + self.clients.option_bytes()
    }
}

/// Shrinks the full accounts whose content can be dropped.
pub(super) fn shrink_full(cache: &mut Cache) {
    if cache.accounts.is_full(Account::Tracking) {
        // The invalidations must not overflow the account of messages while their clients keep reading.
        let (accounts, core_count) = (&cache.accounts, cache.shards.core_count() as u64);
        let spare_bytes = (accounts.bounds[Account::Messages] / 2).saturating_sub(accounts.total(Account::Messages));
        let is_urgent = accounts.total(Account::Tracking) >= 2 * accounts.bounds[Account::Tracking];
        let bytes =
            accounts.own_excess(Account::Tracking).min(if is_urgent { u64::MAX } else { spare_bytes / core_count / 2 });
        cache.shards.observers.shrink_tracking(bytes as usize);
    }
    if cache.accounts.is_full(Account::Logs) {
        cache.command_logs.iter_mut().for_each(|log| log.trim(log.len() / 8 * 7));
    }
}
