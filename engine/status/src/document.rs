//! The JSON documents of `PINION STATUS`, `/api/status` and `/api/history`.
//!
//! Fields are added, but never renamed or removed, and a reader fills in those that an older server lacks. Rates are
//! per second. Times are Unix milliseconds on the server's clock.

use serde::{Deserialize, Serialize};

use crate::Problem;

/// The state of one server, and its view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// When it was sampled.
    pub time_ms: u64,
    /// The most important first. The server is healthy if all of them are notices.
    pub problems: Vec<Problem>,
    /// The process.
    pub server: Server,
    /// The last second.
    pub now: Point,
    /// The commands that took the most time in the last 10 s, in that order.
    pub commands: Vec<CommandRate>,
    /// Memory and keys.
    pub memory: Memory,
    /// Connections.
    pub clients: Clients,
    /// In order of their numbers.
    pub cores: Vec<Core>,
    /// The links to its primary and its replicas.
    pub replication: Replication,
    /// Snapshots, the AOF and their disk.
    pub persistence: Persistence,
    /// The SSD tier, if there is one.
    pub ssd: Option<Ssd>,
    /// The read-through templates.
    pub origins: Vec<Origin>,
    /// The TLS certificates in use.
    pub certificates: Vec<Certificate>,
    /// Secrets and their rotation.
    pub security: Security,
    /// Recent failures of requests.
    pub errors: Errors,
    /// The late ticks of the last minute.
    pub late: LateTicks,
    /// `None` on a standalone server.
    pub cluster: Option<Cluster>,
}

/// The process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Server {
    /// Pinion's version.
    pub version: String,
    /// The name of the host.
    pub host: String,
    /// The port for RESP clients, or 0.
    pub port: u16,
    /// Changes with each start.
    pub run_id: String,
    /// Time since the start.
    pub uptime_s: u64,
    /// `io_uring`, `epoll` or `glommio`.
    pub runtime: String,
    /// The CPUs that its affinity mask and cgroup quota allow.
    pub cpus_available: u64,
    /// The progress of loading data, while it does.
    pub loading_percent: Option<u64>,
    /// A script has exceeded `busy-reply-threshold`, so commands get `-BUSY`.
    pub is_script_busy: bool,
    /// Set while a core does not report. The cores' figures are then those from before.
    pub stalled: Option<Stall>,
    /// Why `/readyz` fails, if it does.
    pub outage: Option<Outage>,
}

/// Why a server does not do all of its job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outage {
    /// Its name, such as `loading`, `aof` or `raft-log`.
    pub cause: String,
    /// The line that the probes answer with.
    pub text: String,
}

/// A core that does not run its event loop.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stall {
    /// Its number.
    pub core: u64,
    /// Time since it last ran.
    pub for_s: f64,
}

/// Averages over an interval.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Point {
    /// The end of the interval.
    pub time_ms: u64,
    /// Requests over both protocols.
    pub requests: f64,
    /// Reads that found their key in memory.
    pub memory_hits: f64,
    /// Reads that found it on the SSD.
    pub ssd_hits: f64,
    /// Reads that waited for an origin.
    pub origin_reads: f64,
    /// All other reads. The hit ratio is memory and SSD hits over the sum of these four.
    pub misses: f64,
    /// Keys evicted.
    pub evictions: f64,
    /// Keys expired.
    pub expirations: f64,
    /// Error replies.
    pub errors: f64,
    /// Bytes from clients.
    pub received_bytes: f64,
    /// Bytes to clients.
    pub sent_bytes: f64,
    /// Memory in use at the end, with the overhead of the process.
    pub used_bytes: u64,
    /// `maxmemory` at the end.
    pub limit_bytes: u64,
    /// Median execution time of a command; `None` without requests. Excludes network and queueing.
    pub p50_us: Option<f64>,
    /// Its 99th percentile.
    pub p99_us: Option<f64>,
    /// Its 99.9th percentile.
    pub p999_us: Option<f64>,
    /// Commands by execution time: entry `i` up to 2^(i + 7) ns, and the 24th above. No trailing zeros.
    pub latency: Vec<u64>,
    /// The median, 99th and 99.9th percentile of the response time, from a request's arrival to its reply.
    pub response_us: Option<[f64; 3]>,
    /// Requests by response time, as in `latency`.
    pub responses: Vec<u64>,
    /// The same in the finer buckets of the metric, while the server still needs them for percentiles.
    #[serde(skip)]
    pub fine_responses: Vec<u64>,
}

impl Point {
    /// Its rates. Nodes exchange them in this order, so a new one goes last.
    pub fn rates_mut(&mut self) -> [&mut f64; 10] {
        let Point { requests, memory_hits, ssd_hits, origin_reads, misses, .. } = self;
        let Point { evictions, expirations, errors, received_bytes, sent_bytes, .. } = self;
        [
            requests,
            memory_hits,
            ssd_hits,
            origin_reads,
            misses,
            evictions,
            expirations,
            errors,
            received_bytes,
            sent_bytes,
        ]
    }
}

/// The recent calls of one command.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommandRate {
    /// As in `INFO commandstats`. All memcached requests have the name `memcached`.
    pub name: String,
    /// Its calls.
    pub requests: f64,
    /// Those that were rejected or failed.
    pub errors: f64,
    /// The mean execution time of a call.
    pub mean_us: f64,
    /// Its share of the execution time of all commands, from 0 to 1.
    pub time_share: f64,
}

/// Times that a core has kept its clients waiting for 1 ms or longer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LateTicks {
    /// Their number.
    pub count: u64,
    /// The causes that have occurred, the longest first.
    pub causes: Vec<LateCause>,
    /// The longest command in one of them.
    pub command: Option<LateCommand>,
}

/// A cause of late ticks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LateCause {
    /// `own-work`, `page-faults`, `run-queue`, `cpu-quota`, `hypervisor` or `other-core`.
    pub name: String,
    /// Its time, summed over the cores.
    pub ms: f64,
    /// What it means, and what to do about it.
    pub remedy: String,
}

/// A command that has made a tick late.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LateCommand {
    /// Its name.
    pub name: String,
    /// Its client's ID, or 0 if that is not known.
    pub client_id: u64,
    /// How long it ran without a break.
    pub ms: f64,
}

impl LateTicks {
    /// The time of all causes.
    pub fn ms(&self) -> f64 {
        self.causes.iter().map(|cause| cause.ms).sum()
    }

    /// One line with the time, the shares of the causes, and the command. `None` if no tick was late.
    pub fn summary(&self) -> Option<String> {
        let total_ms = Some(self.ms()).filter(|ms| *ms > 0.0)?;
        let shares = self.causes.iter().map(|cause| (&cause.name, 100.0 * cause.ms / total_ms));
        let shares = Vec::from_iter(shares.filter(|it| it.1 >= 0.5).map(|(name, share)| format!("{name} {share:.0}%")));
        let command = self.command.as_ref().map(|LateCommand { name, client_id, ms }| {
            let client = if *client_id == 0 { String::new() } else { format!(" of client {client_id}") };
            format!("; the longest command was {}{client}, with {ms:.1} ms", name.to_uppercase().replace('|', " "))
        });
        Some(format!("{total_ms:.0} ms in the last minute: {}{}", shares.join(", "), command.unwrap_or_default()))
    }
}

/// The last hour.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// The usual distance between points. A longer one is a gap.
    pub step_ms: u64,
    /// Oldest first.
    pub points: Vec<Point>,
}

/// Memory and keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// As `used_memory` in INFO.
    pub used_bytes: u64,
    /// The resident size of the process.
    pub resident_bytes: u64,
    /// `maxmemory`.
    pub limit_bytes: u64,
    /// What is left of the limit for `used_bytes`, after the overhead of the process: code, stacks and buffers.
    pub effective_limit_bytes: u64,
    /// `maxmemory-policy`.
    pub policy: String,
    /// Keys in memory.
    pub keys: u64,
    /// The request rate of the most requested key.
    pub hottest_key_requests: u64,
    /// `hotkeys-alert-threshold`.
    pub hot_key_threshold: u64,
    /// The memory of the keys with their index, and free segments.
    pub data_bytes: u64,
    /// The memory of the compressed values.
    pub compressed_bytes: u64,
    /// What they would take in addition if they were plain.
    pub compression_saved_bytes: u64,
    /// The memory that is not data.
    pub accounts: Vec<MemoryAccount>,
}

/// A kind of memory that is not data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryAccount {
    /// As in INFO.
    pub name: String,
    /// What it holds.
    pub bytes: u64,
    /// What it may hold.
    pub limit_bytes: u64,
}

/// Connections.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Clients {
    /// Open connections.
    pub connected: u64,
    /// Those that wait in a blocking command.
    pub blocked: u64,
    /// `maxclients`.
    pub limit: u64,
}

/// One event loop, over the last second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Core {
    /// The CPU that it is pinned to.
    pub cpu: Option<u64>,
    /// That CPU's NUMA node.
    pub numa_node: Option<u64>,
    /// The CPU time of its thread without idle spinning, from 0 to 1.
    pub load: f64,
    /// Requests that it executed, for clients of any core.
    pub requests: f64,
    /// Requests of its clients that it sent to other cores.
    pub handoffs: f64,
    /// Requests queue on it.
    pub is_overloaded: bool,
    /// Its connections.
    pub clients: u64,
    /// Its keys.
    pub keys: u64,
    /// Its memory.
    pub used_bytes: u64,
    /// The part of its memory that is on other NUMA nodes.
    pub remote_bytes: u64,
}

/// The links of a server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replication {
    /// `None` on a primary.
    pub primary: Option<PrimaryLink>,
    /// The connected replicas.
    pub replicas: Vec<ReplicaLink>,
}

/// A replica's link to its primary.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrimaryLink {
    /// The primary's `host:port`.
    pub address: String,
    /// `up`, `silent` (connected, but pings are overdue), `syncing`, `down`, or `stopped` at a command or a value.
    pub state: String,
    /// Time for which it has not been up.
    pub down_s: u64,
    /// What the primary has that Pinion lacks, if the link has stopped for that.
    pub unsupported: Option<String>,
}

/// A primary's link to a replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaLink {
    /// The replica's `host:port`.
    pub address: String,
    /// `online`, or the stage of its full sync.
    pub state: String,
    /// The part of the stream that it has not acknowledged.
    pub lag_bytes: u64,
    /// The age of the oldest such write, or the time by which its acknowledgement is overdue.
    pub lag_s: f64,
}

/// Snapshots, the AOF and their disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Persistence {
    /// When the last snapshot was saved.
    pub last_snapshot_ms: Option<u64>,
    /// Why the last snapshot failed.
    pub snapshot_error: Option<String>,
    /// `appendonly`.
    pub is_aof_on: bool,
    /// The size of the AOF.
    pub aof_bytes: u64,
    /// Why writes to the AOF, or its rewrites, fail.
    pub aof_error: Option<String>,
    /// The file system of `dir`, if the server keeps files there.
    pub disk: Option<Disk>,
    /// Present if `backup-url` is set.
    pub backup: Option<BackupStatus>,
}

/// The backups of one server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// When the snapshot of the newest backup was taken.
    pub last_ms: Option<u64>,
    /// Its size.
    pub last_bytes: u64,
    /// A backup is in progress.
    pub is_running: bool,
    /// Why the last backup failed, or the bucket cannot be read.
    pub error: Option<String>,
    /// What went wrong in the newest backup, although it was stored.
    pub warning: Option<String>,
    /// `backup-interval`.
    pub interval_s: u64,
    /// For how long a backup has been due.
    pub overdue_s: u64,
    /// Backups completed since the start.
    pub completed: u64,
    /// Backups that have failed since the start.
    pub failed: u64,
    /// Hot keys that a warm start has passed to their origins.
    pub warmed_keys: u64,
}

/// A file system.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// Space in use.
    pub used_bytes: u64,
    /// Space that the server can still use.
    pub available_bytes: u64,
}

/// The SSD tier.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ssd {
    /// Shards whose tier is disabled after I/O errors.
    pub shards_off: u64,
    /// Mean latency of recent reads.
    pub read_us: u64,
    /// Reads arrive faster than the disk serves them.
    pub is_overloaded: bool,
    /// Items written in the last minute.
    pub admitted: u64,
    /// Items dropped in the last minute because they were too large.
    pub oversized: u64,
    /// The same because the index was full.
    pub displaced: u64,
    /// The same because the disk was behind.
    pub late: u64,
    /// The same because of `l2-write-rate`.
    pub throttled: u64,
}

/// A read-through template. Counts cover the last 3 s, or the last 10 s if those had few queries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// Its name.
    pub name: String,
    /// Statements sent.
    pub queries: u64,
    /// Those that took `slow-ms` or longer.
    pub slow_queries: u64,
    /// Requests that timed out.
    pub timeouts: u64,
    /// The mean duration of the statements.
    pub query_ms: Option<f64>,
    /// The circuit breaker is open.
    pub is_failing: bool,
    /// The change feed lags by more than `max-lag-ms`.
    pub is_behind: bool,
    /// Values that were too large to cache, in the last minute.
    pub oversized: u64,
    /// It has `only-writer`, but something else writes its objects too.
    pub has_second_writer: bool,
}

/// A TLS certificate.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    /// `server`, `client` or `ca`.
    pub role: String,
    /// Negative once it has expired.
    pub expires_in_s: i64,
    /// The whole time for which it is valid.
    pub lifetime_s: Option<u64>,
}

/// Secrets and their rotation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Security {
    /// The settings whose changed files cannot be used.
    pub failed_reloads: Vec<String>,
    /// The cluster's secret is being replaced, and the old one is still accepted.
    pub is_old_secret_valid: bool,
    /// Links to the primary or to other nodes use TLS, and accept a certificate for any name.
    pub is_peer_name_unchecked: bool,
}

/// Recent failures of requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Errors {
    /// Writes refused for lack of memory in the last 10 s.
    pub out_of_memory: u64,
    /// Writes refused by `min-replicas-to-write` in the last 10 s.
    pub no_replicas: u64,
    /// Wrong passwords in the last minute.
    pub failed_logins: u64,
    /// Requests that ACL rules denied in the last minute.
    pub denied: u64,
}

/// A node's view of its cluster. Without a majority it may be out of date.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cluster {
    /// This node's ID.
    pub myself: String,
    /// The ID of the Raft leader.
    pub leader: Option<String>,
    /// The number of Raft voters.
    pub voters: u64,
    /// The cluster's `cluster-node-timeout`; 0 in older versions.
    pub node_timeout_ms: u64,
    /// This node has heard from a leader with a majority within `cluster-node-timeout`.
    pub has_lease: bool,
    /// The ID of the replica for whose data this node's shard waits.
    pub awaited: Option<String>,
    /// The name of a directory in which this node has set data aside.
    pub set_aside: Option<String>,
    /// The version of the view.
    pub epoch: u64,
    /// Slots without an owner.
    pub slots_unassigned: u64,
    /// Slots whose primary is down.
    pub slots_down: u64,
    /// `cluster-replicas`.
    pub wanted_replicas: u64,
    /// All nodes.
    pub nodes: Vec<Node>,
    /// Those in progress, and the latest that have ended.
    pub migrations: Vec<Migration>,
    /// The last ten, newest first.
    pub failovers: Vec<Failover>,
}

/// A node of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    /// 40 hex digits.
    pub id: String,
    /// Its `host:port` for clients.
    pub address: String,
    /// Its port for clients with TLS, or 0.
    pub tls_port: u16,
    /// The URL of its dashboard; empty if it has none that other hosts can reach.
    pub dashboard: String,
    /// Empty if unknown.
    pub zone: String,
    /// The ID of the node that it replicates; `None` for a primary.
    pub primary: Option<String>,
    /// The number of slots that it owns.
    pub slots: u64,
    /// `ok`, `degraded`, `down` or `unknown`.
    pub state: String,
    /// Its health, from 100 down to 0.
    pub score: Option<u8>,
    /// What lowers the score.
    pub reason: String,
    /// A command that would relieve it, or empty.
    pub advice: String,
    /// False for a replica before its first full sync.
    pub has_data: Option<bool>,
    /// For a replica: the time since it last heard from its primary.
    pub lag_s: Option<f64>,
    /// Its memory use.
    pub used_bytes: Option<u64>,
    /// Its `maxmemory`.
    pub limit_bytes: Option<u64>,
    /// The most important of its own problems.
    pub problem: Option<Problem>,
}

/// Slots that move from one primary to another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Migration {
    /// A node ID.
    pub source: String,
    /// A node ID.
    pub target: String,
    /// `running`, `success`, `failed` or `cancelled`.
    pub state: String,
    /// The last attempt failed. CLUSTER GETSLOTMIGRATIONS says why.
    pub has_error: bool,
    /// Slots that have moved.
    pub moved_slots: u64,
    /// Slots that have not.
    pub remaining_slots: u64,
    /// Keys that have moved.
    pub moved_keys: u64,
}

/// A past failover.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failover {
    /// When it was proposed.
    pub time_ms: u64,
    /// A node ID, which may have been forgotten since.
    pub old_primary: String,
    /// A node ID.
    pub new_primary: String,
    /// `planned`, `forced`, `silent` (the primary was unreachable), `restarted` or `unknown`.
    pub cause: String,
    /// Writes of this long before it may be lost: 0 if none is, `None` if any may be.
    pub loss_ms: Option<u64>,
}
