//! Mode bits. They share one word, so that the hot path tests all of them at once.

/// A set of bits from `cache_mode` or `read_mode`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Modes(u32);

impl Modes {
    #[inline]
    pub fn bits(self) -> u32 {
        self.0
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// True if any of `bits` is set.
    #[inline]
    pub fn any(self, bits: u32) -> bool {
        self.0 & bits != 0
    }

    /// Sets or clears `bits`.
    #[inline]
    pub fn set(&mut self, bits: u32, is_on: bool) {
        self.0 = if is_on { self.0 | bits } else { self.0 & !bits };
    }
}

/// Flags that send reads to the slow path.
pub(crate) mod read_mode {
    /// The running command's client has set CLIENT NO-TOUCH.
    pub const NO_TOUCH: u32 = 1;
    /// `keymiss` notifications are enabled and have subscribers.
    pub const NOTIFY_MISSES: u32 = 1 << 1;
}

/// Flags that send the commands of all clients to the slow path.
pub(crate) mod cache_mode {
    /// A pause is active.
    pub const PAUSED: u32 = 1;
    /// A client runs MONITOR.
    pub const MONITORED: u32 = 1 << 1;
    /// HOTKEYS START is active: commands are timed and counted.
    pub const HOTKEYS: u32 = 1 << 2;
    /// A slow script holds the shards.
    pub const BUSY: u32 = 1 << 3;
    /// The dataset is being loaded.
    pub const LOADING: u32 = 1 << 4;
    /// This server is a replica.
    pub const REPLICA: u32 = 1 << 5;
    /// Writes are refused: there are too few replicas, or persistence is failing.
    pub const WRITES_REFUSED: u32 = 1 << 6;
    /// This server was just promoted, and its former primary's connection is still open.
    pub const DETACHING: u32 = 1 << 7;
    /// The link to the primary is down, and `replica-serve-stale-data` is off.
    pub const STALE: u32 = 1 << 8;
    /// This server is a cluster node. No session mode uses this bit, so `Cache::execute` can combine both sets of bits
    /// and still tell when this is the only one set.
    pub const CLUSTERED: u32 = 1 << 31;
    /// Requests for some slots are held until their owner is decided.
    pub const HOLDS_SLOTS: u32 = 1 << 9;
    /// The client being served has waited too long on an overloaded core, so expensive commands are rejected.
    pub const SHEDDING: u32 = 1 << 10;
}
