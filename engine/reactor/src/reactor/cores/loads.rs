//! Connection counts and memory use of all cores, for assigning new connections and for server-wide limits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use cache::{Account, AccountBytes, CoreId};

/// The client load of each core. All clones share the same counters.
// Arc and atomics: accessed on connect, on disconnect and once per millisecond, and by large requests.
#[derive(Clone, Debug)]
pub struct Loads {
    open: Arc<[AtomicUsize]>,
    /// Open connections that only wait for the client to close its side.
    lingering: Arc<AtomicUsize>,
    usage: Arc<[UsageCell]>,
    /// The size of the one request that may exceed the bound of its account; 0 if there is none.
    unbounded_bytes: Arc<AtomicUsize>,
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
    /// The largest of its removed values.
    pub largest_removed_bytes: u64,
    /// What the requests that wait for a grant have received; at least 1 if any waits.
    pub waiting_bytes: u64,
    /// What its client with an overdraft holds.
    pub overdrawn_bytes: u64,
    /// The unread replies of its largest client.
    pub largest_unread_bytes: u64,
    /// 1 if it is taking a snapshot.
    pub snapshots: u64,
}

impl MemoryLoad {
    const LEN: usize = Account::ALL.len() + 7;

    fn figures(&mut self) -> impl Iterator<Item = &mut u64> {
        let MemoryLoad {
            accounts,
            charged_bytes,
            referenced_bytes,
            largest_removed_bytes,
            waiting_bytes,
            overdrawn_bytes,
            largest_unread_bytes,
            snapshots,
        } = self;
        accounts.0.iter_mut().chain([
            charged_bytes,
            referenced_bytes,
            largest_removed_bytes,
            waiting_bytes,
            overdrawn_bytes,
            largest_unread_bytes,
            snapshots,
        ])
    }
}

/// A core's last published `MemoryLoad` and overload state, on cache lines of their own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct UsageCell {
    figures: [AtomicU64; MemoryLoad::LEN],
    is_overloaded: AtomicBool,
}

impl Loads {
    /// Creates the counters for `core_count` cores without clients.
    pub fn new(core_count: usize) -> Loads {
        let open = (0..core_count).map(|_| AtomicUsize::new(0)).collect();
        let usage = (0..core_count).map(|_| UsageCell::default()).collect();
        Loads { open, lingering: Arc::default(), usage, unbounded_bytes: Arc::default() }
    }

    /// Publishes the load of `core`, and returns the total of all other cores.
    pub fn exchange(&self, core: CoreId, mut own: MemoryLoad) -> MemoryLoad {
        let mut others = MemoryLoad::default();
        for (number, cell) in self.usage.iter().enumerate() {
            if number == core.index() {
                cell.figures.iter().zip(own.figures()).for_each(|(cell, own)| cell.store(*own, Ordering::Relaxed));
            } else {
                cell.figures.iter().zip(others.figures()).for_each(|(cell, sum)| *sum += cell.load(Ordering::Relaxed));
            }
        }
        others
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

    /// Publishes whether `core` is overloaded.
    pub fn set_overloaded(&self, core: CoreId, is_overloaded: bool) {
        self.usage[core.index()].is_overloaded.store(is_overloaded, Ordering::Relaxed);
    }

    /// True if some core is overloaded.
    pub fn is_any_overloaded(&self) -> bool {
        self.usage.iter().any(|cell| cell.is_overloaded.load(Ordering::Relaxed))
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
