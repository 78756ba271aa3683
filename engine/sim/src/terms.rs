//! The settings of a simulated server, and the behaviour that they permit.

use std::time::Duration;

use cache::config::{Kind, SecretText};
use cache::{CacheSettings, Policy, SavePoint};
use protocol::memcache;
use protocol::resp::Limits;
use rand::RngExt;
use rand::rngs::StdRng;
use reactor::{ConnectionLimits, SubscriberLimits};

use crate::fault_rates::pick;
use crate::memcache::ITEM_BYTES_MAX;

/// A `maxmemory` that holds everything that a run stores, in bytes.
const MEMORY_GENEROUS: u64 = 256 << 20;
/// A `maxmemory` so small that items are evicted and writes rejected, in bytes.
const MEMORY_TINY: u64 = 2 << 20;

/// The eviction policies to choose from when memory is small, covering each kind.
const POLICIES: &[&str] = &[
    "allkeys-s3fifo",
    "allkeys-s3fifo",
    "noeviction",
    "volatile-s3fifo",
    "volatile-ttl",
    "allkeys-lru",
    "allkeys-random",
];

/// The settings of the server and its clients in one run.
#[derive(Clone, Debug)]
pub struct SimSettings {
    /// Clients that come and go.
    pub clients: usize,
    /// Connections that are served at the same time.
    pub clients_max: usize,
    /// Silent clients are closed after this time.
    pub idle: Option<Duration>,
    /// A connection is closed when its unsent replies exceed this many bytes.
    pub unsent_hard_bytes: Option<usize>,
    /// A connection is also closed when its unsent replies exceed this many bytes for this long.
    pub unsent_soft: Option<(usize, Duration)>,
    /// A connection's requests are paused while its unsent replies exceed this many bytes.
    pub unsent_pause_bytes: usize,
    /// Maximum requests per connection that wait for other cores or a disk.
    pub pending_max: usize,
    /// Unprocessed input bytes at which receiving pauses.
    pub backlog_bytes: usize,
    /// Longest value that is stored, in bytes.
    pub large_bytes_max: usize,
    /// `maxmemory`, in bytes.
    pub memory_bytes: u64,
    /// `maxmemory-policy`.
    pub policy: &'static str,
    /// `requirepass`.
    pub password: Option<&'static str>,
    /// The server is stopped while clients are busy.
    pub drains_busy: bool,
    /// Clients pause, kill and unblock each other.
    pub is_rough: bool,
    /// Shared keys per database that hold any string.
    pub text_keys: u32,
    /// Some keys hold hashes.
    pub has_hashes: bool,
    /// The most elements that a hash, set or sorted set may have in its packed encoding.
    pub packed_fields: usize,
    /// Clients send some of their commands as scripts.
    pub has_scripts: bool,
    /// With several cores, clients often read the same key many times.
    pub has_hot_keys: bool,
    /// A tick's budget, by a stopwatch that advances 100 ns per reading.
    pub budget_ns: u64,
    /// Clients use client tracking and pub/sub.
    pub has_tracking: bool,
    /// Snapshots are written, one after the other.
    pub has_saves: bool,
    /// The setting `strict-order`. Without it, cores keep hot key copies.
    pub is_strict: bool,
}

/// Shared string keys per database, unless the seed uses fewer for more contention.
const TEXT_KEYS: u32 = 12;
/// A budget that is never spent.
const BUDGET_NS: u64 = 1_000_000_000;

impl SimSettings {
    /// Draws random settings.
    pub fn random(rng: &mut StdRng) -> SimSettings {
        let is_tiny = rng.random_bool(0.2);
        let clients = rng.random_range(1..crate::workload::CLIENTS_MAX);
        SimSettings {
            clients,
            clients_max: if rng.random_bool(0.1) { rng.random_range(1..=clients) } else { 1000 },
            idle: rng.random_bool(0.2).then(|| Duration::from_millis(rng.random_range(200..5_000))),
            unsent_hard_bytes: rng.random_bool(0.15).then(|| rng.random_range(2_000..200_000)),
            unsent_soft: rng.random_bool(0.1).then(|| (rng.random_range(1_000..100_000), Duration::from_millis(500))),
            unsent_pause_bytes: pick(rng, &[100, 20_000, 1 << 20]),
            pending_max: pick(rng, &[1, 128, 1024]),
            backlog_bytes: pick(rng, &[100, 64 * 1024]),
            large_bytes_max: 200_000,
            memory_bytes: if is_tiny { MEMORY_TINY } else { MEMORY_GENEROUS },
            policy: if is_tiny { pick(rng, POLICIES) } else { pick(rng, &["allkeys-s3fifo", "noeviction"]) },
            password: rng.random_bool(0.1).then_some("correct horse"),
            drains_busy: rng.random_bool(0.2),
            is_rough: rng.random_bool(0.3),
            text_keys: TEXT_KEYS,
            has_hashes: false,
            packed_fields: 512,
            has_scripts: false,
            has_hot_keys: false,
            budget_ns: BUDGET_NS,
            has_tracking: false,
            has_saves: false,
            is_strict: true,
        }
    }

    /// Settings under which nothing is rejected, closed or evicted.
    pub fn generous() -> SimSettings {
        SimSettings {
            clients: 1,
            clients_max: 1000,
            idle: None,
            unsent_hard_bytes: None,
            unsent_soft: None,
            unsent_pause_bytes: 1 << 20,
            pending_max: 1024,
            backlog_bytes: 64 * 1024,
            large_bytes_max: 200_000,
            memory_bytes: MEMORY_GENEROUS,
            policy: "noeviction",
            password: None,
            drains_busy: false,
            is_rough: false,
            text_keys: TEXT_KEYS,
            has_hashes: false,
            packed_fields: 512,
            has_scripts: false,
            has_hot_keys: false,
            budget_ns: BUDGET_NS,
            has_tracking: false,
            has_saves: false,
            is_strict: true,
        }
    }

    /// True if any write may be refused.
    pub fn refuses(&self) -> bool {
        self.memory_bytes == MEMORY_TINY
    }

    /// True if a client that does not read is closed.
    pub fn limits_output(&self) -> bool {
        self.unsent_hard_bytes.is_some() || self.unsent_soft.is_some()
    }

    /// The connection limits.
    pub fn connection_limits(&self) -> ConnectionLimits {
        ConnectionLimits {
            unauthenticated_bytes_max: usize::MAX,
            subscribers: SubscriberLimits::default(),
            clients_max: self.clients_max,
            admin_reserved: 0,
            idle: self.idle,
            unsent_pause_bytes: self.unsent_pause_bytes,
            pending_max: self.pending_max,
            backlog_bytes: self.backlog_bytes,
            budget_ns: self.budget_ns,
            overload_timeout_us: None,
            unsent_hard_bytes: self.unsent_hard_bytes,
            unsent_soft_bytes: self.unsent_soft.map(|(bytes, _)| bytes),
            unsent_soft_time: self.unsent_soft.map_or(Duration::ZERO, |(_, time)| time),
            protected_mode: true,
            requests: Limits { large_bytes_max: self.large_bytes_max, ..Limits::default() },
            memcache_requests: memcache::Limits {
                item_bytes_max: ITEM_BYTES_MAX,
                large_bytes_max: self.large_bytes_max,
                ..memcache::Limits::default()
            },
        }
    }

    /// The settings for the cache.
    pub fn cache_settings(&self) -> CacheSettings {
        let packed_fields = self.packed_fields as u64;
        CacheSettings {
            maxmemory: self.memory_bytes,
            maxmemory_policy: Policy::parse(self.policy).expect("a known policy"),
            proto_max_bulk_len: Limits::default().bulk_bytes_max as u64,
            hash_max_listpack_entries: packed_fields,
            set_max_listpack_entries: packed_fields,
            zset_max_listpack_entries: packed_fields,
            // Save as soon as anything has changed.
            save: self.has_saves.then_some(SavePoint { seconds: 0, changes: 1 }).into_iter().collect(),
            requirepass: SecretText.parse(self.password.unwrap_or_default()).expect("a short password"),
            strict_order: self.is_strict,
            ..CacheSettings::default()
        }
    }
}
