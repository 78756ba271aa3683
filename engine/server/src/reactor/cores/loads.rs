//! Connection counts and buffer usage of all cores, for assigning new connections and for server-wide limits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use cache::CoreId;

use crate::reactor::clients::limits::BufferBytes;

/// The client load of each core. All clones share the same counters.
// Arc and atomics: accessed on connect, on disconnect and once per millisecond, never by a request.
#[derive(Clone, Debug)]
pub struct Loads {
    open: Arc<[AtomicUsize]>,
    /// Open connections that only wait for the client to close its side.
    lingering: Arc<AtomicUsize>,
    usage: Arc<[UsageCell]>,
}

/// A core's last published `BufferBytes` and overload state, on a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct UsageCell {
    incoming: AtomicUsize,
    unread: AtomicUsize,
    is_overloaded: AtomicBool,
}

impl Loads {
    /// Creates the counters for `core_count` cores without clients.
    pub fn new(core_count: usize) -> Loads {
        let open = (0..core_count).map(|_| AtomicUsize::new(0)).collect();
        let usage = (0..core_count).map(|_| UsageCell::default()).collect();
        Loads { open, lingering: Arc::default(), usage }
    }

    /// Publishes the buffer usage of `core`, and returns the total of all other cores.
    pub fn exchange_usage(&self, core: CoreId, own: BufferBytes) -> BufferBytes {
        let mut others = BufferBytes::default();
        for (number, cell) in self.usage.iter().enumerate() {
            if number == core.index() {
                cell.incoming.store(own.incoming, Ordering::Relaxed);
                cell.unread.store(own.unread, Ordering::Relaxed);
            } else {
                others.incoming += cell.incoming.load(Ordering::Relaxed);
                others.unread += cell.unread.load(Ordering::Relaxed);
            }
        }
        others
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
