// The JSON documents of the server, for the type checker. The crate pinion-status defines and documents the fields.

/**
 * @typedef {'notice' | 'warning' | 'critical'} Severity
 * @typedef {{id: string, severity: Severity, node: string | null, summary: string, remedy: string}} Problem
 */

/**
 * @typedef {object} Status
 * @property {number} time_ms
 * @property {Problem[]} problems
 * @property {Server} server
 * @property {Point} now
 * @property {{name: string, requests: number, errors: number, mean_us: number, time_share: number}[]} commands
 * @property {{used_bytes: number, resident_bytes: number, limit_bytes: number, effective_limit_bytes: number,
 *   policy: string, keys: number, data_bytes: number, compressed_bytes: number, compression_saved_bytes: number,
 *   accounts: {name: string, bytes: number, limit_bytes: number}[]}} memory
 * @property {{connected: number, blocked: number, limit: number}} clients
 * @property {Core[]} cores
 * @property {{primary: PrimaryLink | null, replicas: ReplicaLink[]}} replication
 * @property {Persistence} persistence
 * @property {{shards_off: number, read_us: number, is_overloaded: boolean} | null} ssd
 * @property {Origin[]} origins
 * @property {{role: string, expires_in_s: number}[]} certificates
 * @property {{out_of_memory: number, no_replicas: number, failed_logins: number, denied: number}} errors
 * @property {{count: number, causes: {name: string, ms: number, remedy: string}[],
 *   command: {name: string, client_id: number, ms: number} | null}} late
 * @property {Cluster | null} cluster
 */

/**
 * @typedef {{version: string, host: string, port: number, run_id: string, uptime_s: number, runtime: string,
 *   cpus_available: number}} Server
 * @typedef {{time_ms: number, requests: number, memory_hits: number, ssd_hits: number, origin_reads: number,
 *   misses: number, evictions: number, expirations: number, errors: number, received_bytes: number,
 *   sent_bytes: number, used_bytes: number, limit_bytes: number, p50_us: number | null, p99_us: number | null,
 *   p999_us: number | null, latency: number[], response_us: number[] | null, responses: number[]}} Point
 * @typedef {{step_ms: number, points: Point[]}} History
 * @typedef {{cpu: number | null, numa_node: number | null, load: number, requests: number, handoffs: number,
 *   is_overloaded: boolean, clients: number, keys: number, used_bytes: number, remote_bytes: number}} Core
 * @typedef {{address: string, state: string, down_s: number}} PrimaryLink
 * @typedef {{address: string, state: string, lag_bytes: number, lag_s: number}} ReplicaLink
 * @typedef {{last_snapshot_ms: number | null, snapshot_error: string | null, is_aof_on: boolean, aof_bytes: number,
 *   aof_error: string | null, disk: {used_bytes: number, available_bytes: number} | null}} Persistence
 * @typedef {{name: string, queries: number, slow_queries: number, timeouts: number, query_ms: number | null,
 *   is_failing: boolean, is_behind: boolean}} Origin
 */

/**
 * @typedef {{myself: string, leader: string | null, voters: number, has_lease: boolean, epoch: number,
 *   slots_unassigned: number, slots_down: number, wanted_replicas: number, nodes: ClusterNode[],
 *   migrations: Migration[], failovers: Failover[]}} Cluster
 * @typedef {{id: string, address: string, zone: string, primary: string | null, slots: number, state: string,
 *   score: number | null, reason: string, advice: string, has_data: boolean | null, lag_s: number | null,
 *   used_bytes: number | null, limit_bytes: number | null, problem: Problem | null, dashboard: string}} ClusterNode
 * @typedef {{source: string, target: string, state: string, has_error: boolean, moved_slots: number,
 *   remaining_slots: number, moved_keys: number}} Migration
 * @typedef {{time_ms: number, old_primary: string, new_primary: string, cause: string,
 *   loss_ms: number | null}} Failover
 */

/**
 * @template T
 * @typedef {{entries: T[]} | {denied: string}} Permitted
 */

/**
 * @typedef {{key: string, database: number, requests: number}} HotKey
 * @typedef {{key: string, database: number, kind: string, bytes: number}} LargeKey
 * @typedef {{time_ms: number, duration_us: number, arguments: string[], client: string,
 *   client_name: string}} CommandEntry
 * @typedef {{host: string, name: string, user: string, command: string, connections: number,
 *   requests: number}} ClientEntry
 * @typedef {{id: number, client: string, client_name: string, reason: string, holder: string,
 *   duration_us: number}} WaitEntry
 * @typedef {{name: string, database: number, documents: number, bytes: number, is_building: boolean,
 *   queries: number, query_us: number}} IndexEntry
 * @typedef {{hot_keys: Permitted<HotKey>, largest_keys: Permitted<LargeKey>,
 *   slow_commands: Permitted<CommandEntry>, clients: Permitted<ClientEntry>,
 *   waiting_clients: Permitted<WaitEntry>, indexes: Permitted<IndexEntry>}} KeyLists
 */

/**
 * @typedef {{state: string, sentences: string[], ssd_bytes: number, memory: CurvePoint[], ssd: CurvePoint[],
 *   cluster: CurvePoint[], families: Family[]}} Advice
 * @typedef {{bytes: number, hit_ratio: number}} CurvePoint
 * @typedef {{name: string, bytes: number, reads_per_s: number, hit_ratio: number, ttl_s: number | null,
 *   misses: {never_written: number, expired: number, evicted: number, invalidated: number}}} Family
 */

export {};
