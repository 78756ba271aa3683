//! Mode bits. They share one word, so that the hot path tests all of them at once.

/// Defines one `u32` constant per mode, and their union `ALL`. Two modes with the same bit do not compile.
#[macro_export]
macro_rules! mode_bits {
    ($($(#[$doc:meta])+ $name:ident = $bit:literal;)+) => {
        $($(#[$doc])+ pub const $name: u32 = 1 << $bit;)+
        /// Every mode of this set.
        pub const ALL: u32 = $($name)|+;
        const _: () = assert!(ALL.count_ones() as usize == [$($name),+].len(), "two modes share a bit");
    };
}

/// A set of bits from `cache_mode` or `read_mode`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Modes(u32);

impl Modes {
    /// All bits.
    #[inline]
    pub fn bits(self) -> u32 {
        self.0
    }

    /// True if no bit is set.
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
pub mod read_mode {
    /// The running command's client has set CLIENT NO-TOUCH.
    pub const NO_TOUCH: u32 = 1;
    /// `keymiss` notifications are enabled and have subscribers.
    pub const NOTIFY_MISSES: u32 = 1 << 1;
}

/// Flags that send the commands of all clients to the slow path.
pub mod cache_mode {
    crate::mode_bits! {
    /// Some requests are held; `Waits::held` has the reasons.
    HOLDS = 16;
    /// A client runs MONITOR.
    MONITORED = 17;
    /// HOTKEYS START is active: commands are timed and counted.
    HOTKEYS = 18;
    /// A slow script holds the shards.
    BUSY = 19;
    /// The dataset is being loaded.
    LOADING = 20;
    /// This server is a replica.
    REPLICA = 21;
    /// Writes are refused: there are too few replicas, or persistence is failing.
    WRITES_REFUSED = 22;
    /// This server was just promoted, and its former primary's connection is still open.
    DETACHING = 23;
    /// The link to the primary is down, and `replica-serve-stale-data` is off.
    STALE = 24;
    /// This server is a cluster node.
    CLUSTERED = 25;

    /// The client being served has waited too long on an overloaded core, so expensive commands are rejected.
    SHEDDING = 26;
    }

    /// The modes that a core has to end by itself, or that concern the requests of other cores too.
    pub const PASSING: u32 = ALL & !(REPLICA | CLUSTERED | MONITORED | WRITES_REFUSED | STALE);
}
