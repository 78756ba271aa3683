//! The table of accounts: every kind of memory that is not data, with its bound.
//!
//! An account may grow into memory that nothing else needs, up to a quarter of `maxmemory`. On a full server it may
//! only displace its share of the data.
//!
//! Invariant: growth never raises an account's own bound, so buffers cannot evict more and more data.
//!
//! Absent on purpose: enforcement. The owner of each account pauses its producers and drops its stalled consumers.

use std::ops::{Index, IndexMut};

pub use interface::steps::LARGE_REPLY_BYTES;
/// An account may use free memory up to `maxmemory` divided by this.
const FREE_DIVISOR: u64 = 4;
/// Memory counts as free while less than this many quarters of it are in use. A full cache uses more.
const FREE_QUARTERS: u64 = 3;
/// The least that an account may hold, unless that is over an eighth of `maxmemory`.
const BOUND_BYTES_MIN: u64 = 512 * 1024;
/// The same under any limit, so that an operator can raise it again.
const TINY_BOUND_BYTES: u64 = 64 * 1024;

/// Defines `Account` from rows of a description, a variant, a name and the divisor of its share.
macro_rules! accounts {
    ($(#[doc = $about:literal] $variant:ident $name:literal $divisor:expr;)+) => {
        /// A kind of memory that is not data.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Account {
            $(#[doc = $about] $variant,)+
        }

        impl Account {
            /// Every account.
            pub const ALL: [Account; [$($name),+].len()] = [$(Account::$variant),+];

            /// Its name in INFO, MEMORY STATS and the log.
            pub fn name(self) -> &'static str {
                match self { $(Account::$variant => $name,)+ }
            }

            /// A sentence that says what it holds.
            pub fn description(self) -> &'static str {
                match self { $(Account::$variant => $about.trim_start(),)+ }
            }

            /// Its share of a full server is the usable memory divided by this. `None` if settings bound it.
            fn divisor(self) -> Option<u64> {
                match self { $(Account::$variant => $divisor,)+ }
            }
        }
    };
}

accounts! {
    /// Incomplete requests, large ones that wait, open transactions and watched keys.
    Requests "requests" Some(16);
    /// Unread replies, and the requests that are queued behind them.
    Replies "replies" Some(16);
    /// Pub/sub messages and invalidations that clients have not read.
    Messages "messages" Some(16);
    /// Removed values, and values from the SSD, that a reply or a snapshot still refers to.
    RemovedValues "removed_values" Some(32);
    /// Requests that wait for another core, the SSD or an origin, and the objects on their way from it.
    Pending "pending" Some(16);
    /// Subscriptions, blocked commands, and the names and tracking prefixes of clients.
    Subscriptions "subscriptions" Some(10);
    /// The keys that tracking clients have read.
    Tracking "tracking" Some(16);
    /// Items that a save, an AOF rewrite or a full sync has yet to write.
    Snapshot "snapshot" Some(32);
    /// The replication backlog, and the stream on its way to replicas and the AOF.
    Replication "replication" Some(16);
    /// Requests, messages and migrating changes on their way to other nodes.
    Links "links" Some(16);
    /// The slow log and the other command logs.
    Logs "logs" Some(32);
    /// The buffers of freed large values, which are kept for the next ones.
    Spares "spares" Some(16);
    /// The fixed state of each connection.
    Connections "connections" None;
    /// Version tombstones, key leases, hot keys and other state about keys.
    Metadata "metadata" None;
    /// The index and buffers of the SSD tier, and large values on their way to or from it.
    Ssd "ssd" None;
    /// Lua states and their code, in addition to maxmemory.
    Scripts "scripts" None;
}

impl Account {
    /// Its bound while everything else takes `other_bytes` of `usable_bytes`, which is what the program leaves of
    /// `limit_bytes`. `None` if settings bound it.
    pub(crate) fn bound(self, [limit_bytes, usable_bytes]: [u64; 2], other_bytes: u64) -> Option<u64> {
        let share_bytes = (usable_bytes / self.divisor()?).max(BOUND_BYTES_MIN.min(limit_bytes / 8));
        let free_bytes = (usable_bytes / 4 * FREE_QUARTERS).saturating_sub(other_bytes);
        // One request may exceed its bound by as much again.
        let free_divisor = if self == Account::Requests { 2 * FREE_DIVISOR } else { FREE_DIVISOR };
        Some(free_bytes.min(limit_bytes / free_divisor).max(share_bytes).max(TINY_BOUND_BYTES))
    }
}

/// A number of bytes for each account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccountBytes(pub [u64; Account::ALL.len()]);

impl AccountBytes {
    /// Adds each of `more` to its account.
    pub fn add(&mut self, more: &AccountBytes) {
        self.0.iter_mut().zip(more.0).for_each(|(total, bytes)| *total += bytes);
    }
}

impl Index<Account> for AccountBytes {
    type Output = u64;

    #[inline]
    fn index(&self, account: Account) -> &u64 {
        &self.0[account as usize]
    }
}

impl IndexMut<Account> for AccountBytes {
    #[inline]
    fn index_mut(&mut self, account: Account) -> &mut u64 {
        &mut self.0[account as usize]
    }
}

/// A core's view of the accounts, which is at most a millisecond old while it is busy.
#[derive(Clone, Copy, Debug)]
pub struct Accounts {
    /// What this core holds.
    pub own: AccountBytes,
    /// What the other cores hold.
    pub others: AccountBytes,
    /// The bounds, which apply to all cores together.
    pub bounds: AccountBytes,
    /// What this core holds beyond the bounds, and evicts nothing for.
    pub overflow_bytes: u64,
}

impl Default for Accounts {
    /// Empty accounts without bounds.
    fn default() -> Accounts {
        let (own, others) = Default::default();
        Accounts { own, others, bounds: AccountBytes([u64::MAX; _]), overflow_bytes: 0 }
    }
}

impl Accounts {
    /// What all cores hold in an account.
    pub fn total(&self, account: Account) -> u64 {
        self.own[account] + self.others[account]
    }

    /// True if an account has reached its bound.
    pub fn is_full(&self, account: Account) -> bool {
        self.total(account) >= self.bounds[account]
    }

    /// This core's part of what an account holds beyond its bound.
    pub(crate) fn own_excess(&self, account: Account) -> u64 {
        let total = self.total(account);
        match total.saturating_sub(self.bounds[account]) {
            0 => 0,
            excess => (u128::from(excess) * u128::from(self.own[account])).div_ceil(u128::from(total)) as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn an_account_uses_free_memory_and_displaces_only_its_share() {
        for (other_mib, bound_mib) in [(0, 50), (70, 50), (100, 20), (115, 10), (150, 10), (500, 10)] {
            assert_eq!(Account::Replies.bound([200 * MIB, 160 * MIB], other_mib * MIB), Some(bound_mib * MIB));
        }
        assert_eq!(Account::Replies.bound([1, 0], 0), Some(TINY_BOUND_BYTES));
    }

    #[test]
    fn the_manual_lists_every_account() {
        let manual = include_str!("../../../docs/operate/memory.md");
        for account in Account::ALL {
            let share = account.divisor().map_or(String::new(), |divisor| format!(" 1/{divisor} |"));
            let row = format!("| `{}` | {} |{share}", account.name(), account.description().trim_end_matches('.'));
            assert!(manual.contains(&row), "{row}");
        }
    }
}
