//! The reply to `PINION ADVISE JSON`. Ratios and shares are from 0 to 1, and all figures are estimates from a sample.

mod merge;
mod sentences;

use serde::{Deserialize, Serialize};

pub use self::merge::merge_curves;

/// The position of the present `maxmemory` in a curve. Neighbours differ by the square root of 2.
pub const PRESENT: usize = 6;

/// What other sizes and TTLs would do.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Advice {
    /// `off`, `replica`, `warming` or `ready`. Only the last has curves and families.
    pub state: String,
    /// The advice in words.
    pub sentences: Vec<String>,
    /// How long the sample has been watched.
    pub observed_s: u64,
    /// The share of all keys that is sampled.
    pub sampled_share: f64,
    /// The keys in the sample.
    pub sampled_keys: u64,
    /// Samples that were lost because the advisor fell behind.
    pub dropped_samples: u64,
    /// The memory limit.
    pub maxmemory: u64,
    /// Its `maxmemory-policy`.
    pub policy: String,
    /// The size of the SSD tier, or 0.
    pub ssd_bytes: u64,
    /// The number of servers that the advice is for.
    pub servers: u64,
    /// Reads per second.
    pub reads_per_s: f64,
    /// The share of them that really were hits in memory.
    pub hit_ratio: f64,
    /// The share that really were hits on the SSD.
    pub ssd_hit_ratio: f64,
    /// The parameters of S3-FIFO, if others than the default ones are in use.
    pub tuning: Option<Tuning>,
    /// The factor by which `compression yes` would raise the number of items, if it is off and has been estimated.
    pub compression_gain: Option<f64>,
    /// By `maxmemory`, ascending, without an SSD tier.
    pub memory: Vec<CurvePoint>,
    /// By the size of an SSD tier, ascending, with the present `maxmemory`.
    pub ssd: Vec<CurvePoint>,
    /// Like `memory`, for all primaries of a cluster that have a curve. Sizes are their sums.
    pub cluster: Vec<CurvePoint>,
    /// The largest first.
    pub families: Vec<Family>,
}

/// The parameters of S3-FIFO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tuning {
    /// The small queue's share of the memory.
    pub small_percent: u8,
    /// The accesses that promote an item to the main queue.
    pub promotion_threshold: u8,
}

/// The hit ratio at one size.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CurvePoint {
    /// The size.
    pub bytes: u64,
    /// The share of reads that would be hits.
    pub hit_ratio: f64,
    /// It would have evicted by now. If not, more would not have helped so far.
    pub is_full: bool,
    /// It holds too few sampled keys to be exact.
    pub is_rough: bool,
}

/// Keys whose names differ only in their IDs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Family {
    /// With `*` for each ID. It is printable.
    pub name: String,
    /// Its keys in memory.
    pub keys: u64,
    /// Their memory.
    pub bytes: u64,
    /// Its reads per second.
    pub reads_per_s: f64,
    /// The share of them that were hits, in memory or on the SSD.
    pub hit_ratio: f64,
    /// Why the others missed.
    pub misses: MissReasons,
    /// The mean TTL that its keys were written with, if most have one.
    pub ttl_s: Option<f64>,
    /// Other TTLs, ascending, as far as they have been watched for long enough.
    pub ttl_options: Vec<TtlOption>,
}

/// Shares of a family's misses.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MissReasons {
    /// The key was never written, or so long ago that the sample has forgotten it.
    pub never_written: f64,
    /// Its TTL had ended.
    pub expired: f64,
    /// It was evicted.
    pub evicted: f64,
    /// It was deleted, flushed or invalidated.
    pub invalidated: f64,
}

/// A family with another TTL.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TtlOption {
    /// The TTL.
    pub ttl_s: u64,
    /// The family's memory.
    pub bytes: u64,
    /// The family's hit ratio.
    pub hit_ratio: f64,
}
