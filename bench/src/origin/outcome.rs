//! The results of a run, as `--json` writes them. A part that did not run is null or empty.

use harness::about::About;
use serde::{Deserialize, Serialize};

use crate::load::report::Latency;

/// The results of all parts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct OriginReport {
    /// Command and machine.
    pub about: About,
    /// Why the run ended early.
    pub failure: Option<String>,
    /// All clients miss one key.
    pub herd: Option<Herd>,
    /// Keys expire together.
    pub expiry: Option<Reads>,
    /// Skewed reads from cold.
    pub zipf: Option<Reads>,
    /// Reads of one hot key: a run for each kind of stampede protection.
    pub hot: Vec<Reads>,
    /// By number of nodes, then by key distribution.
    pub invalidation: Vec<Invalidation>,
    /// A hit and a miss.
    pub paths: Option<Paths>,
    /// Writing through.
    pub writes: Option<Writes>,
    /// A hot key that keeps changing.
    pub changing: Option<Changing>,
    /// The cost of watching the database.
    pub idle: Option<Idle>,
}

/// Pipelined SETs on one connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Writes {
    /// SETs per pipeline.
    pub pipeline: u64,
    /// SETs answered.
    pub writes: u64,
    /// Those that failed.
    pub errors: u64,
    /// The transactions that they took, from INFO origin.
    pub transactions: u64,
    /// The duration of the run.
    pub seconds: f64,
}

/// Reads of a key whose row keeps changing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Changing {
    /// GETs answered.
    pub reads: u64,
    /// Changes that the server has received.
    pub changes: u64,
    /// Reads that waited for a query.
    pub misses: u64,
}

/// The CPU time of the server's database sessions without any reads, in percent of one core.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Idle {
    /// Templates.
    pub templates: u64,
    /// Published tables.
    pub tables: u64,
    /// Without commits.
    pub idle_percent: f64,
    /// With commits to a table that no template reads.
    pub busy_percent: f64,
}

/// Waves of clients that miss one key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Herd {
    /// Connections.
    pub clients: u64,
    /// The number of waves with each variant, cache-aside and read-through.
    pub waves: u64,
    /// Database connections of cache-aside.
    pub pool: usize,
    /// Cache-aside.
    pub without: Side,
    /// Read-through.
    pub with: Side,
}

/// The results of all waves of one variant, cache-aside or read-through.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Side {
    /// Counted by PostgreSQL.
    pub queries: u64,
    /// From the first GET of a wave until a client has its value.
    pub latency: Latency,
}

/// A run of GETs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reads {
    /// A label for the load or the settings.
    pub name: String,
    /// Keys that it draws from.
    pub keys: u64,
    /// Their time to live.
    pub ttl_s: f64,
    /// The duration of the run.
    pub seconds: f64,
    /// GETs answered.
    pub reads: u64,
    /// The resulting queries and misses.
    pub counts: Counts,
}

/// Counters of the database and the server.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Counts {
    /// Calls of the product query, from pg_stat_statements.
    pub queries: u64,
    /// Rows that they returned.
    pub rows: u64,
    /// Reads that waited for a query, from INFO origin.
    pub misses: u64,
    /// Background refreshes, from INFO origin.
    pub refreshes: u64,
}

/// Commits on one cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Invalidation {
    /// Primaries.
    pub nodes: u16,
    /// The key distribution.
    pub keys: String,
    /// From sending COMMIT to the last push.
    pub latency: Latency,
}

/// Median round trips on one connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Paths {
    /// Primaries.
    pub nodes: usize,
    /// Round trips of each kind.
    pub samples: u64,
    /// PING.
    pub ping_us: f64,
    /// GET of a cached key.
    pub hit_us: f64,
    /// GET that reads through.
    pub miss_us: f64,
    /// The database query of a miss, as timed by the server.
    pub query_us: f64,
    /// Growth of the Raft log meanwhile.
    pub raft_entries: u64,
}

impl Reads {
    /// The number of full TTL periods in the run.
    pub fn expiries(&self) -> f64 {
        (self.seconds / self.ttl_s).floor()
    }
}

impl Counts {
    /// The increase since `before`.
    pub fn since(self, before: Counts) -> Counts {
        Counts {
            queries: self.queries - before.queries,
            rows: self.rows - before.rows,
            misses: self.misses - before.misses,
            refreshes: self.refreshes - before.refreshes,
        }
    }
}

impl Paths {
    /// Splits the round trips of a hit and of a miss into network, cache and database time. The parts add up to the
    /// round trip, and none is negative.
    pub fn parts_us(&self) -> [[f64; 3]; 2] {
        [(self.hit_us, 0.0), (self.miss_us, self.query_us)].map(|(total, query)| {
            let network = self.ping_us.min(total);
            let database = query.min(total - network);
            [network, total - network - database, database]
        })
    }
}
