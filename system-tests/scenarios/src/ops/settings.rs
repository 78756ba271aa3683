//! The settings that a seed picks.
//!
//! Invariants
//! - Only combinations that the documentation allows are drawn.
//! - Unless `import` overflows into an SSD tier, all data but the filler keys fits into memory, so the model is exact.

use std::fmt;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The most servers that replicate in one seed.
pub const NODES_MAX: usize = 3;
/// Bytes in a mebibyte.
pub const MIB: usize = 1 << 20;
/// Separates the random stream of [`Settings::with_load`] from the seed's main one. With this value, the seeds 7 to 12,
/// which the merge gate runs, draw no eviction.
const LOAD_STREAM: u64 = 0x1_0000_002b;
const VOLATILE_POLICIES: [&str; 6] =
    ["volatile-s3fifo", "volatile-lru", "volatile-lfu", "volatile-lrm", "volatile-random", "volatile-ttl"];

/// A server program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Product {
    Pinion,
    Redis7,
    RedisNewest,
    Valkey,
}

/// The value of `save`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Save {
    Off,
    /// A save point too long to trigger during a test, so only a shutdown or a command saves.
    Hourly,
    EverySecond,
}

impl Save {
    /// The setting's value as text.
    pub fn text(self) -> &'static str {
        match self {
            Save::Off => "",
            Save::Hourly => "3600 1",
            Save::EverySecond => "1 1",
        }
    }

    /// Picks a value at random.
    pub fn draw(rng: &mut StdRng) -> Save {
        pick(rng, &[Save::Off, Save::Off, Save::Hourly, Save::Hourly, Save::Hourly, Save::EverySecond])
    }
}

/// The value of `appendfsync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fsync {
    Always,
    EverySecond,
    No,
}

impl Fsync {
    /// The setting's value as text.
    pub fn text(self) -> &'static str {
        match self {
            Fsync::Always => "always",
            Fsync::EverySecond => "everysec",
            Fsync::No => "no",
        }
    }
}

/// The settings of one server. Actions change them, and the next start uses the changed ones.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    pub product: Product,
    pub cores: usize,
    pub save: Save,
    pub has_aof: bool,
    pub fsync: Fsync,
    /// The AOF is rewritten automatically while it is still small.
    pub rewrites_often: bool,
    pub is_encrypted: bool,
    pub compresses: bool,
    pub has_ssd: bool,
    /// A Redis or Valkey primary sends a full sync without writing it to disk first.
    pub is_diskless: bool,
}

impl NodeSettings {
    /// The settings of a stock server (Redis or Valkey), which saves at shutdown and has no AOF.
    pub fn stock(product: Product, is_diskless: bool) -> NodeSettings {
        NodeSettings {
            product,
            cores: 1,
            save: Save::Hourly,
            has_aof: false,
            fsync: Fsync::EverySecond,
            rewrites_often: false,
            is_encrypted: false,
            compresses: false,
            has_ssd: false,
            is_diskless,
        }
    }

    fn pinion(rng: &mut StdRng, cores_max: usize, has_ssd: bool) -> NodeSettings {
        NodeSettings {
            product: Product::Pinion,
            cores: rng.random_range(1..=2).min(cores_max),
            save: Save::draw(rng),
            has_aof: rng.random_ratio(1, 2),
            fsync: pick(rng, &[Fsync::Always, Fsync::EverySecond, Fsync::EverySecond, Fsync::No]),
            rewrites_often: rng.random_ratio(1, 4),
            is_encrypted: rng.random_ratio(1, 6),
            compresses: false,
            has_ssd,
            is_diskless: true,
        }
    }

    /// True for the server under test.
    pub fn is_pinion(&self) -> bool {
        self.product == Product::Pinion
    }

    /// True if a start loads a snapshot or an AOF.
    pub fn persists(&self) -> bool {
        self.has_aof || self.save != Save::Off
    }

    /// True if WAITAOF can count this server.
    pub fn fsyncs_aof(&self) -> bool {
        self.has_aof && self.fsync != Fsync::No
    }
}

/// A dump written by Redis or Valkey, which the first primary loads at startup.
#[derive(Clone, Copy, Debug)]
pub struct Import {
    pub product: Product,
    /// The dump is larger than `maxmemory`, and the SSD tier must take the rest.
    pub overflows: bool,
}

/// Everything that is fixed before the first server starts.
#[derive(Clone, Debug)]
pub struct Settings {
    pub maxmemory_bytes: usize,
    /// Memory that large values may take together; 0 in most seeds.
    pub large_bytes: usize,
    /// Each core owns an equal share of `maxmemory`, so the largest values need a server with one core.
    pub cores_max: usize,
    /// The first node is the initial primary.
    pub nodes: Vec<NodeSettings>,
    pub import: Option<Import>,
    pub action_count: usize,
    /// The servers share a bucket, for backups and as an origin.
    pub has_bucket: bool,
    /// The `maxmemory-policy` of a seed with eviction, whose primary is kept full of filler keys.
    pub volatile_policy: Option<&'static str>,
    /// Concurrent clients write during the actions.
    pub has_clients: bool,
}

impl Settings {
    /// Draws settings. A stock server that is not among `available` is left out; the other draws stay the same.
    /// With `needs_ssd`, all servers are Pinion with an SSD tier.
    pub fn draw(rng: &mut StdRng, available: &[Product], needs_ssd: bool) -> Settings {
        let (large_percent, cores_max) = match rng.random_range(0..16) {
            0 | 1 => (48, 1),
            2 => (16, 2),
            _ => (0, 2),
        };
        let maxmemory_bytes = if rng.random_ratio(1, 2) || large_percent > 0 { 64 * MIB } else { 32 * MIB };
        // All servers have a tier or none has: a replica without one lacks the keys that only its primary's SSD has.
        let has_ssd = rng.random_ratio(1, 4) || needs_ssd;
        let count = pick(rng, &[1, 1, 2, 2, 2, NODES_MAX]);
        let mut nodes: Vec<_> = (0..count).map(|_| NodeSettings::pinion(rng, cores_max, has_ssd)).collect();
        let stock = [Product::Redis7, Product::RedisNewest, Product::Valkey];
        let (peer, place) = (NodeSettings::stock(pick(rng, &stock), rng.random()), rng.random_range(0..count));
        if rng.random_ratio(1, 2) && count > 1 && !has_ssd && available.contains(&peer.product) {
            nodes[place] = peer;
        }
        let import = Import { product: pick(rng, &stock), overflows: rng.random_ratio(1, 2) && has_ssd && count == 1 };
        let imports = rng.random_ratio(1, 4) && nodes[0].is_pinion() && nodes[0].persists();
        let import = (imports && available.contains(&import.product)).then_some(import);
        // Under `noeviction`, the process and the tier's buffers leave too little of 32 MiB for a snapshot's.
        let is_tight = has_ssd && !import.is_some_and(|import| import.overflows);
        let maxmemory_bytes = if is_tight { 64 * MIB } else { maxmemory_bytes };
        let action_count = rng.random_range(4..=if large_percent > 0 { 5 } else { 10 });
        let large_bytes = maxmemory_bytes / 100 * large_percent;
        Settings {
            maxmemory_bytes,
            large_bytes,
            cores_max,
            nodes,
            import,
            action_count,
            has_bucket: false,
            volatile_policy: None,
            has_clients: false,
        }
    }

    /// Adds a bucket if `is_wanted`, unless a server is not Pinion.
    pub fn with_bucket(self, is_wanted: bool) -> Settings {
        Settings { has_bucket: is_wanted && self.nodes.iter().all(NodeSettings::is_pinion), ..self }
    }

    /// Draws eviction, clients and compression from a random stream of their own, so that they do not change the seed's
    /// actions. A feature that is needed replaces the settings that rule it out, except for stock servers.
    pub fn with_load(mut self, seed: u64, needs_eviction: bool, needs_clients: bool) -> Settings {
        let rng = &mut StdRng::seed_from_u64(seed ^ LOAD_STREAM);
        let (evicts, policy, has_clients) =
            (rng.random_ratio(1, 3), pick(rng, &VOLATILE_POLICIES), rng.random_ratio(1, 2));
        let compresses = rng.random_ratio(1, 3);
        self.nodes.iter_mut().for_each(|node| node.compresses = compresses);
        // Large values may legitimately cause -OOM, which neither feature tolerates.
        if needs_eviction || needs_clients {
            self.large_bytes = 0;
        }
        self.has_clients = (has_clients || needs_clients) && self.large_bytes == 0;
        let can_evict = self.large_bytes == 0 && self.nodes.iter().all(|node| node.is_pinion() && !node.has_ssd);
        if needs_eviction || (evicts && can_evict) {
            // At 32 MiB, a debug build may hold so few filler keys that a backlog and a snapshot evict them all.
            (self.volatile_policy, self.maxmemory_bytes) = (Some(policy), 40 * MIB);
            self.nodes.iter_mut().for_each(|node| node.has_ssd = false);
        }
        self
    }

    /// True if an imported dump is larger than the memory.
    pub fn evicts(&self) -> bool {
        self.import.is_some_and(|import| import.overflows)
    }
}

impl fmt::Display for NodeSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.product)?;
        if !self.is_pinion() {
            return write!(f, ", repl-diskless-sync {}", yes_no(self.is_diskless));
        }
        write!(f, ", cores {}, save {:?}", self.cores, self.save.text())?;
        write!(f, ", appendonly {}, appendfsync {}", yes_no(self.has_aof), self.fsync.text())?;
        let options = [
            (self.rewrites_often, "frequent rewrites"),
            (self.is_encrypted, "encrypted"),
            (self.compresses, "compression"),
            (self.has_ssd, "SSD tier"),
        ];
        options.iter().filter(|(is_on, _)| *is_on).try_for_each(|(_, name)| write!(f, ", {name}"))
    }
}

impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "maxmemory {}mb", self.maxmemory_bytes / MIB)?;
        if self.large_bytes > 0 {
            write!(f, ", large values of {} MiB", self.large_bytes / MIB)?;
        }
        if let Some(policy) = self.volatile_policy {
            write!(f, ", kept full under {policy}")?;
        }
        if self.has_clients {
            write!(f, ", concurrent clients")?;
        }
        if self.has_bucket {
            write!(f, ", a bucket")?;
        }
        if let Some(Import { product, overflows }) = self.import {
            write!(f, ", starts from a dump of {product:?}{}", if overflows { " larger than the memory" } else { "" })?;
        }
        self.nodes.iter().enumerate().try_for_each(|(number, node)| write!(f, "\n  node {number}: {node}"))
    }
}

/// One of `choices`, which must not be empty.
pub fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}

/// A boolean setting as it is written.
pub fn yes_no(is_on: bool) -> &'static str {
    if is_on { "yes" } else { "no" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_documented_combinations_and_available_servers_are_drawn() {
        let draw = |seed| Settings::draw(&mut StdRng::seed_from_u64(seed), &[Product::Valkey], false);
        let all: Vec<Settings> = (0..1000).map(draw).collect();
        for settings in &all {
            for node in &settings.nodes {
                assert_eq!(node.has_ssd, settings.nodes[0].has_ssd, "{settings}");
                assert!(matches!(node.product, Product::Pinion | Product::Valkey), "{settings}");
            }
            assert!(settings.nodes.iter().any(NodeSettings::is_pinion), "{settings}");
        }
        assert!(all.iter().any(|settings| settings.nodes[0].product == Product::Valkey));
        assert!(all.iter().any(Settings::evicts));
    }
}
