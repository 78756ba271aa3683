//! Connection counts and memory use of all cores, for assigning new connections and for server-wide limits.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use cache::{Account, AccountBytes, CoreId};

/// A figure that has changed by this much makes even quiet cores review their accounts.
const ANNOUNCED_BYTES: u64 = 32 * 1024;

/// The accounts that clients hold by not reading.
pub const HELD_ACCOUNTS: [Account; 3] = [Account::Replies, Account::Messages, Account::RemovedValues];

/// The client load of each core. All clones share the same counters.
// Arc and atomics: accessed on connect, on disconnect and once per millisecond, and by large requests.
#[derive(Clone, Debug)]
pub struct Loads {
    open: Arc<[AtomicUsize]>,
    /// Open connections that only wait for the client to close its side.
    lingering: Arc<AtomicUsize>,
    totals: Arc<Totals>,
    /// The size of the one request that may exceed the bound of its account; 0 if there is none.
    unbounded_bytes: Arc<AtomicUsize>,
    /// For each core, in the order of `HELD_ACCOUNTS`. Only used while one of those is filling up.
    holdings: Arc<Mutex<Vec<[Holdings; HELD_ACCOUNTS.len()]>>>,
}

/// What the clients of one core, or of all, hold of an account.
#[derive(Clone, Copy, Debug, Default)]
pub struct Holdings {
    /// The clients that hold anything.
    pub count: u64,
    /// What they hold. Shared values count for each.
    pub bytes: u64,
    /// The part of `bytes` that belongs to clients who read steadily.
    pub steady_bytes: u64,
    /// Those clients, each as its `client_bit`.
    pub steady_clients: u128,
    /// What the largest holder has, and its ID.
    pub largest: (u64, u64),
    /// A request waits for the account.
    pub has_waiters: bool,
}

impl Holdings {
    /// Adds those of other clients.
    pub fn add(&mut self, other: Holdings) {
        self.count += other.count;
        self.bytes += other.bytes;
        self.steady_bytes += other.steady_bytes;
        self.steady_clients |= other.steady_clients;
        self.largest = self.largest.max(other.largest);
        self.has_waiters |= other.has_waiters;
    }
}

/// A client's bit in a set of clients. One in 128 others has the same.
pub fn client_bit(id: u64) -> u128 {
    1 << (id.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 57)
}

/// What a core tells the others about its memory. Each figure is summed over the cores.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryLoad {
    /// Its accounts.
    pub accounts: AccountBytes,
    /// Its data and its accounts together.
    pub charged_bytes: u64,
    /// The large values that its unsent replies refer to.
    pub referenced_bytes: u64,
    /// The part of those whose clients have something to read.
    pub sendable_bytes: u64,
    /// The largest of its removed values.
    pub largest_removed_bytes: u64,
    /// What the requests that wait for a grant have received; at least 1 if any waits.
    pub waiting_bytes: u64,
    /// What its client with an overdraft holds.
    pub overdrawn_bytes: u64,
    /// The unread replies of its largest client.
    pub largest_unread_bytes: u64,
    /// Its messages that have yet to reach the cores of their subscribers.
    pub in_transit_bytes: u64,
    /// 1 if it is taking a snapshot.
    pub snapshots: u64,
}

impl MemoryLoad {
    const LEN: usize = Account::ALL.len() + 9;

    fn figures(&mut self) -> impl Iterator<Item = &mut u64> {
        let MemoryLoad {
            accounts,
            charged_bytes,
            referenced_bytes,
            sendable_bytes,
            largest_removed_bytes,
            waiting_bytes,
            overdrawn_bytes,
            largest_unread_bytes,
            in_transit_bytes,
            snapshots,
        } = self;
        accounts.0.iter_mut().chain([
            charged_bytes,
            referenced_bytes,
            sendable_bytes,
            largest_removed_bytes,
            waiting_bytes,
            overdrawn_bytes,
            largest_unread_bytes,
            in_transit_bytes,
            snapshots,
        ])
    }
}

/// The sums over all cores, so that no core has to read every other.
#[derive(Debug, Default)]
#[repr(C, align(128))]
struct Totals {
    figures: [AtomicU64; MemoryLoad::LEN],
    overloaded_count: AtomicUsize,
    announcements: Announcements,
}

/// Counts the large changes of the totals. Its cache line is read far more often than it is written.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Announcements(AtomicU64);

/// What one core has added to the totals, and what it has seen of them.
#[derive(Debug, Default)]
pub struct Share {
    added: [u64; MemoryLoad::LEN],
    /// Each figure when its change was last announced.
    announced: [u64; MemoryLoad::LEN],
    flags: [bool; 2],
    seen_announcements: u64,
    is_overloaded: bool,
}

impl Loads {
    /// Creates the counters for `core_count` cores without clients.
    pub fn new(core_count: usize) -> Loads {
        let open = (0..core_count).map(|_| AtomicUsize::new(0)).collect();
        let holdings = Arc::new(Mutex::new(vec![Default::default(); core_count]));
        Loads { open, lingering: Arc::default(), totals: Arc::default(), unbounded_bytes: Arc::default(), holdings }
    }

    /// Replaces a core's holdings in the account at index `at` of `HELD_ACCOUNTS`, and returns those of all cores.
    pub fn exchange_holdings(&self, core: CoreId, at: usize, own: Holdings) -> Holdings {
        let (mut cores, mut total) =
            (self.holdings.lock().unwrap_or_else(PoisonError::into_inner), Holdings::default());
        cores[core.index()][at] = own;
        cores.iter().for_each(|holdings| total.add(holdings[at]));
        total
    }

    /// Replaces a core's part of the totals with `own`, and returns the total of all other cores.
    pub fn exchange(&self, share: &mut Share, mut own: MemoryLoad) -> MemoryLoad {
        let (mut others, Totals { figures, announcements, .. }) = (MemoryLoad::default(), &*self.totals);
        if self.open.len() == 1 {
            return others;
        }
        share.seen_announcements = announcements.0.load(Ordering::Acquire);
        // These two matter even when they are small.
        let flags = [own.waiting_bytes > 0, own.snapshots > 0];
        let mut is_large = std::mem::replace(&mut share.flags, flags) != flags;
        for (at, (own, other)) in own.figures().zip(others.figures()).enumerate() {
            let change = own.wrapping_sub(std::mem::replace(&mut share.added[at], *own));
            if change != 0 {
                figures[at].fetch_add(change, Ordering::Relaxed);
                is_large |= own.abs_diff(share.announced[at]) >= ANNOUNCED_BYTES;
            }
            *other = figures[at].load(Ordering::Relaxed) - *own;
        }
        if is_large {
            announcements.0.fetch_add(1, Ordering::Release);
            (share.announced, share.seen_announcements) = (share.added, share.seen_announcements + 1);
        }
        others
    }

    /// True if another core's load has changed much since this core's last `exchange`.
    #[inline]
    pub fn have_totals_changed(&self, share: &Share) -> bool {
        self.totals.announcements.0.load(Ordering::Relaxed) != share.seen_announcements
    }

    /// Lets a request of `bytes` exceed the bound of its account. Returns false if another one does.
    pub fn begin_unbounded(&self, bytes: usize) -> bool {
        self.unbounded_bytes.compare_exchange(0, bytes.max(1), Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Updates the size of that request, which is not 0. Only its core calls this.
    pub fn set_unbounded(&self, bytes: usize) {
        self.unbounded_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Ends that request.
    pub fn end_unbounded(&self) {
        self.unbounded_bytes.store(0, Ordering::Relaxed);
    }

    /// The size of that request; 0 if there is none.
    pub fn unbounded_bytes(&self) -> usize {
        self.unbounded_bytes.load(Ordering::Relaxed)
    }

    /// Publishes whether a core is overloaded.
    pub fn set_overloaded(&self, share: &mut Share, is_overloaded: bool) {
        match (std::mem::replace(&mut share.is_overloaded, is_overloaded), is_overloaded) {
            (false, true) => _ = self.totals.overloaded_count.fetch_add(1, Ordering::Relaxed),
            (true, false) => _ = self.totals.overloaded_count.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
    }

    /// True if some core is overloaded.
    pub fn is_any_overloaded(&self) -> bool {
        self.totals.overloaded_count.load(Ordering::Relaxed) > 0
    }

    /// Connections on all cores.
    pub fn total(&self) -> usize {
        self.open.iter().map(|load| load.load(Ordering::Relaxed)).sum()
    }

    /// The core with the fewest connections.
    pub fn least_loaded(&self) -> CoreId {
        let least = (0..self.open.len()).min_by_key(|core| self.open[*core].load(Ordering::Relaxed));
        CoreId(least.expect("there is at least one core") as u16)
    }

    /// Counts a new connection of `core`. Returns how many others count towards `maxclients`.
    pub fn add(&self, core: CoreId) -> usize {
        self.open[core.index()].fetch_add(1, Ordering::Relaxed);
        self.total().saturating_sub(1 + self.lingering())
    }

    /// Counts a closed connection of `core`.
    pub fn remove(&self, core: CoreId) {
        self.open[core.index()].fetch_sub(1, Ordering::Relaxed);
    }

    /// Lingering connections on all cores.
    pub fn lingering(&self) -> usize {
        self.lingering.load(Ordering::Relaxed)
    }

    /// Counts a connection that has started to linger.
    pub fn add_lingering(&self) {
        self.lingering.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts connections that have stopped lingering.
    pub fn remove_lingering(&self, count: usize) {
        self.lingering.fetch_sub(count, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_sees_the_sum_of_the_others_and_is_told_only_of_large_changes() {
        let (loads, mut shares) = (Loads::new(3), <[Share; 3]>::default());
        let charged = |charged_bytes| MemoryLoad { charged_bytes, ..MemoryLoad::default() };
        loads.exchange(&mut shares[1], charged(100));
        loads.exchange(&mut shares[2], charged(20));
        assert!(!loads.have_totals_changed(&shares[0]));
        assert_eq!(loads.exchange(&mut shares[0], charged(3)).charged_bytes, 120);
        for (load, total) in [
            (charged(ANNOUNCED_BYTES), ANNOUNCED_BYTES + 20),
            (charged(0), 20),
            (MemoryLoad { snapshots: 1, ..charged(1) }, 21),
            (MemoryLoad { waiting_bytes: 1, ..charged(1) }, 21),
        ] {
            loads.exchange(&mut shares[1], load);
            assert!(loads.have_totals_changed(&shares[0]) && !loads.have_totals_changed(&shares[1]));
            assert_eq!(loads.exchange(&mut shares[0], charged(3)).charged_bytes, total);
            assert!(!loads.have_totals_changed(&shares[0]));
        }
    }
}
