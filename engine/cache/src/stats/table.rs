//! The table of counters and gauges.
//!
//! To add a counter, add one entry here and increment the field where the event happens:
//!
//! ```text
//! /// One line of documentation, which is also the metric's HELP text.
//! field: type = merge rule, info("section", "field_name"), metric("pinion_name_total");
//! ```
//!
//! The merge rule combines the values of the cores. `info` and `metric` are optional. A metric is a counter if its name
//! ends in `_total`, and a field ending in `_us` or `_ns` is exported in seconds. Derived and labelled values are not
//! declared here, but where INFO and the metrics are rendered.

use interface::spec::Command;
use keyspace::TierReport;
use l1::{LagHistogram, Usage};

use super::merge::{self, first, max, sum, sum_each};
use super::schema::define_stats;
use super::{
    BATCH_SIZES, CauseTimes, CommandReport, CoreReport, DatabaseReport, DurationBuckets, DurationCounts, LateCommand,
    Placement, ResponseTimes,
};
use crate::accounts::AccountBytes;
use crate::wait::WaitReason;

define_stats! {
    /// A snapshot of one core's stats, or of all cores' after `Report::merge`. It is built on demand, and can be sent
    /// to another thread.
    #[derive(Clone, Debug)]
    struct Report in |report| report, {
        /// Process information and counters published by the server.
        server_info: ServerInfo = ServerInfo::merge_from;
        /// The value of `server_info` at the last CONFIG RESETSTAT.
        server_info_at_reset: ServerInfo = ServerInfo::merge_from;
        /// Counters of command execution.
        counters: CommandCounters = CommandCounters::merge_from;
        /// Counters of the memcached protocol.
        memcache: MemcacheCounters = MemcacheCounters::merge_from;
        /// Replication stats, which are process-wide.
        replication: ReplicationReport = ReplicationReport::merge_from;
        /// The state of snapshots and the AOF, which is process-wide.
        persistence: PersistenceReport = PersistenceReport::merge_from;
        /// Time since the server started.
        uptime_us: u64 = max, metric("pinion_uptime_seconds");
        /// Memory that counts against maxmemory.
        used_bytes: u64 = sum, metric("pinion_memory_used_bytes");
        /// Memory limit set by maxmemory. A replica exceeds it if its primary has more data.
        limit_bytes: u64 = first, metric("pinion_memory_limit_bytes");
        /// Peak memory use, as the sum of each core's peak.
        used_bytes_max: u64 = sum, metric("pinion_memory_used_max_bytes");
        /// Memory use by purpose.
        usage: Usage = merge::usage;
        /// Lua memory of scripts, in bytes.
        script_bytes: u64 = sum;
        /// The memory that is not data.
        accounts: AccountBytes = AccountBytes::add;
        /// The bounds of the accounts, which are process-wide.
        account_bounds: AccountBytes = first;
        /// Lua memory of functions, in bytes.
        function_bytes: u64 = sum;
        /// Connected clients.
        clients: u64 = sum, info("clients", "connected_clients"), metric("pinion_clients");
        /// Blocked clients.
        blocked_clients: u64 = sum, info("clients", "blocked_clients"), metric("pinion_blocked_clients");
        /// The clients whose next request waits, for each `WaitReason`.
        waiting_clients: [u64; WaitReason::COUNT] = sum_each;
        /// The longest current wait for anything but a blocking command's data or acknowledgements.
        wait_max_us: u64 = max, info("clients", "pinion_longest_wait_us"), metric("pinion_longest_wait_seconds");
        /// Clients with CLIENT TRACKING enabled.
        tracking_clients: u64 = sum, info("clients", "tracking_clients"), metric("pinion_tracking_clients");
        /// Clients with a Pub/Sub subscription.
        pubsub_clients: u64 = sum, info("clients", "pubsub_clients"), metric("pinion_pubsub_clients");
        /// Clients that watch keys.
        watching_clients: u64 = sum, info("clients", "watching_clients");
        /// Distinct watched keys.
        watched_keys: u64 = sum, info("clients", "total_watched_keys");
        /// Blocked clients that have a timeout.
        blocked_clients_with_timeout: u64 = sum, info("clients", "clients_in_timeout_table");
        /// Keys that clients are blocked on.
        blocking_keys: u64 = sum, info("clients", "total_blocking_keys");
        /// Keys whose deletion unblocks a client.
        blocking_keys_on_nokey: u64 = sum, info("clients", "total_blocking_keys_on_nokey");
        /// Keys in the client tracking table.
        tracked_keys: u64 = sum, info("stats", "tracking_total_keys");
        /// Pairs of key and client in the client tracking table.
        tracked_items: u64 = sum, info("stats", "tracking_total_items");
        /// Changes by clients since startup: one per item written, and one per item that a flush removed.
        changes: u64 = sum;
        /// Commands executed, over both protocols.
        commands_processed: u64 = sum, info("stats", "total_commands_processed"), metric("pinion_commands_total");
        /// Total execution time of those commands.
        commands_ns: u64 = sum;
        /// Recent rate of commands.
        commands_per_second: u64 = sum, info("stats", "instantaneous_ops_per_sec");
        /// Recent rate of bytes received.
        input_bytes_per_second: u64 = sum;
        /// Recent rate of bytes sent.
        output_bytes_per_second: u64 = sum;
        /// Keys found by memcached get and gets.
        memcache_hits: u64 = sum, metric("pinion_memcached_hits_total");
        /// Keys not found by memcached get and gets.
        memcache_misses: u64 = sum, metric("pinion_memcached_misses_total");
        /// Keys removed because their TTL elapsed.
        expired_keys: u64 = sum, info("stats", "expired_keys"), metric("pinion_expired_keys_total");
        /// Keys evicted because of maxmemory.
        evicted_keys: u64 = sum, info("stats", "evicted_keys"), metric("pinion_evicted_keys_total");
        /// Delay from the expiry time of keys to their removal.
        expiry_lag: LagHistogram = LagHistogram::merge;
        /// Cores that reply -BUSY because a script has exceeded busy-reply-threshold.
        busy_cores: u64 = sum, metric("pinion_script_busy_cores");
        /// Entries in the slow log.
        slowlog_entries: u64 = sum, metric("pinion_slowlog_entries");
        /// Times that a key exceeded hotkeys-alert-threshold.
        hot_alerts: u64 = sum, info("hotkeys", "pinion_hotkeys_alerts"), metric("pinion_hot_key_alerts_total");
        /// Requests per second of the hottest keys, in descending order; at most `HOT_RATES_MAX`.
        hot_rates: Vec<u64> = merge::hot_rates;
        /// Non-empty databases.
        databases: Vec<DatabaseReport> = merge::databases;
        /// The search indexes.
        indexes: Vec<keyspace::IndexReport> = keyspace::IndexReport::merge;
        /// Commands that were called or rejected.
        commands: Vec<CommandReport> = merge::commands;
        /// Error replies by error code.
        errors: Vec<(String, u64)> = merge::errors;
        /// Stats of the SSD tier, if there is one.
        tiers: Option<TierReport> = merge::tiers;
        /// The compressed values in memory.
        compression: l1::CompressionStats = l1::CompressionStats::add;
        /// Stats per core.
        cores: Vec<CoreReport> = Vec::extend_from_slice;
        /// Precise latency histograms in command table order; empty unless requested.
        durations: Vec<(Command, DurationCounts)> = merge::durations;
    }

    /// Counters that the cache increments while it executes commands. CONFIG RESETSTAT clears them.
    #[derive(Clone, Copy, Debug, Default)]
    struct CommandCounters in |report| &report.counters, {
        /// Successful key lookups by reads, over both protocols, including those that an origin has answered.
        keyspace_hits: u64 = sum, info("stats", "keyspace_hits"), metric("pinion_keyspace_hits_total");
        /// Failed key lookups by reads, over both protocols.
        keyspace_misses: u64 = sum, info("stats", "keyspace_misses"), metric("pinion_keyspace_misses_total");
        /// Reads that were served from a hot key copy, instead of by the core that owns the key.
        copy_hits: u64 = sum, info("tick", "pinion_copy_hits"), metric("pinion_copy_hits_total");
        /// Expensive commands that got -TRYAGAIN because their client had waited longer than overload-timeout.
        overload_rejections: u64 = sum,
            info("tick", "pinion_overload_rejections"), metric("pinion_overload_rejections_total");
        /// Writes that were refused for lack of memory, over both protocols.
        refused_writes: u64 = sum, metric("pinion_memory_refused_writes_total");
        /// Writes that were refused because of min-replicas-to-write.
        unreplicated_writes: u64 = sum;
        /// Those of `keyspace_hits` that waited for an origin.
        origin_hits: u64 = sum;
        /// Those of `keyspace_misses` that waited for an origin.
        origin_misses: u64 = sum;
        /// Keys that predictive prefetch has requested from the SSD or an origin.
        prefetch_requests: u64 = sum, info("stats", "prefetch_requests"), metric("pinion_prefetch_requests_total");
        /// Prefetched keys that a client has read within 10 s.
        prefetch_hits: u64 = sum, info("stats", "prefetch_hits"), metric("pinion_prefetch_hits_total");
        /// Error replies.
        error_replies: u64 = sum, info("stats", "total_error_replies");
        /// Failed logins.
        acl_denied_auth: u64 = sum, info("stats", "acl_access_denied_auth"),
            metric("pinion_acl_denied_logins_total");
        /// Client certificates that were refused, or that named no user for `tls-auth-clients-user`.
        acl_denied_certificate: u64 = sum, info("stats", "acl_access_denied_tls_cert"),
            metric("pinion_acl_denied_certificates_total");
        /// Requests denied because their user may not run the command.
        acl_denied_command: u64 = sum, info("stats", "acl_access_denied_cmd"),
            metric("pinion_acl_denied_commands_total");
        /// Requests denied because their user may not access a key.
        acl_denied_key: u64 = sum, info("stats", "acl_access_denied_key"),
            metric("pinion_acl_denied_keys_total");
        /// Requests denied because their user may not access a channel.
        acl_denied_channel: u64 = sum, info("stats", "acl_access_denied_channel"),
            metric("pinion_acl_denied_channels_total");
        /// Requests denied because their user may not access a database.
        acl_denied_database: u64 = sum, info("stats", "acl_access_denied_db"),
            metric("pinion_acl_denied_databases_total");
        /// Requests over the memcached protocol.
        memcache_requests: u64 = sum, metric("pinion_memcached_requests_total");
        /// Execution time of memcached requests.
        memcache_spent_ns: u64 = sum, metric("pinion_memcached_request_seconds_total");
        /// Histogram of their execution times.
        memcache_durations: DurationBuckets = sum_each;
    }

    /// Counters that the reactor increments. INFO shows their growth since CONFIG RESETSTAT; the metrics never reset.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    struct ConnectionCounters in |report| &report.server_info.connections,
        since |report| &report.server_info_at_reset.connections,
    {
        /// Connections accepted.
        connections_accepted: u64 = sum,
            info("stats", "total_connections_received"), metric("pinion_connections_total");
        /// Connections rejected by maxclients or protected mode.
        connections_refused: u64 = sum,
            info("stats", "rejected_connections"), metric("pinion_connections_refused_total");
        /// Times that an overloaded core stopped accepting connections, for up to 100 ms.
        accept_pauses: u64 = sum, info("tick", "pinion_accept_pauses"), metric("pinion_accept_pauses_total");
        /// Failed accepts, for example for lack of file descriptors.
        accept_errors: u64 = sum;
        /// Requests that violated the protocol.
        protocol_errors: u64 = sum,
            info("stats", "client_query_buffer_limit_disconnections"), metric("pinion_protocol_errors_total");
        /// Clients disconnected by client-output-buffer-limit.
        output_limit_closes: u64 = sum,
            info("stats", "client_output_buffer_limit_disconnections"), metric("pinion_output_limit_closes_total");
        /// Times that a client was paused because it was not reading its replies.
        output_pauses: u64 = sum;
        /// Times that a paused client was resumed because it had stalled, possibly in the middle of a long pipeline.
        stalled_resumes: u64 = sum;
        /// Clients disconnected because they held memory of a full account.
        evicted_clients: u64 = sum, info("stats", "evicted_clients"), metric("pinion_evicted_clients_total");
        /// Times that a client's large request waited for memory.
        request_waits: u64 = sum, info("stats", "pinion_request_waits"), metric("pinion_request_waits_total");
        /// Time for which writes or publishers waited for memory, on the core with the most.
        write_wait_us: u64 = max, info("stats", "pinion_write_wait_us"), metric("pinion_write_wait_seconds_total");
        /// Connections that could have continued, and that only the progress sweep has restarted. Each is a bug.
        progress_restarts: u64 = sum,
            info("stats", "pinion_progress_restarts"), metric("pinion_progress_restarts_total");
        /// Clients disconnected by the idle timeout.
        idle_closes: u64 = sum;
        /// Times that the provided buffers ran out.
        buffer_shortages: u64 = sum;
        /// Receives issued only to check that a blocked client is still connected.
        probes: u64 = sum;
        /// Bytes of MONITOR output dropped because the client was not reading.
        dropped_push_bytes: u64 = sum;
        /// Bytes received from clients.
        received_bytes: u64 = sum, info("stats", "total_net_input_bytes"), metric("pinion_received_bytes_total");
        /// Bytes sent to clients.
        sent_bytes: u64 = sum, info("stats", "total_net_output_bytes"), metric("pinion_sent_bytes_total");
    }

    /// Counters of the event loop since startup. A tick's duration excludes the wait for work.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    struct TickCounters in |report| &report.server_info.tick, {
        /// Ticks.
        ticks: u64 = sum, info("tick", "pinion_ticks");
        /// Total duration of all ticks.
        length_sum_ns: u64 = sum;
        /// Median tick duration; after a merge, of the slowest core.
        length_p50_ns: u64 = max;
        /// 99th percentile of the tick duration; after a merge, of the slowest core.
        length_p99_ns: u64 = max;
        /// Longest tick.
        length_max_ns: u64 = max;
        /// Histogram of tick durations.
        lengths: DurationBuckets = sum_each;
        /// Histogram of the time from a request's arrival to its reply.
        responses: ResponseTimes = ResponseTimes::merge;
        /// Times that a core has kept its clients waiting for 1 ms or longer.
        late_ticks: u64 = sum, info("tick", "pinion_late_ticks"), metric("pinion_late_ticks_total");
        /// Their time by cause.
        late_us: CauseTimes = sum_each;
        /// The longest command in a late tick of the last minute.
        late_command: LateCommand = LateCommand::merge;
        /// Histogram of batch sizes; see `BATCH_SIZES`.
        batches: [u64; BATCH_SIZES] = sum_each;
        /// Requests executed in groups.
        batched_requests: u64 = sum, metric("pinion_batched_requests_total");
        /// System calls that entered the ring.
        enters: u64 = sum, info("tick", "pinion_enters"), metric("pinion_ring_enters_total");
        /// Times that an idle core polled for work before sleeping.
        spins: u64 = sum, info("tick", "pinion_spins"), metric("pinion_spins_total");
        /// Times that an idle core's polling found work.
        spins_with_work: u64 = sum, info("tick", "pinion_spins_with_work"), metric("pinion_spins_with_work_total");
        /// Time that idle cores spent polling.
        spun_us: u64 = sum, metric("pinion_spin_seconds_total");
        /// Times that a core went to sleep.
        sleeps: u64 = sum, info("tick", "pinion_sleeps"), metric("pinion_sleeps_total");
        /// Requests, or keys of a request, that were sent to the core that owns them.
        forwarded_requests: u64 = sum,
            info("tick", "pinion_forwarded_requests"), metric("pinion_forwarded_requests_total");
        /// Forwarded requests that their sender ran itself, because the core that owns them was asleep.
        stand_in_requests: u64 = sum,
            info("tick", "pinion_stand_in_requests"), metric("pinion_stand_in_requests_total");
        /// Times that a core woke another.
        core_wakes: u64 = sum, info("tick", "pinion_core_wakes"), metric("pinion_core_wakes_total");
        /// Loans: times that a core borrowed the shards of other cores, which had to wait meanwhile.
        loans: u64 = sum, info("tick", "pinion_loans"), metric("pinion_loans_total");
        /// Cores on which requests have queued for more than 5 ms throughout the last 100 ms.
        overloaded_cores: u64 = sum, info("tick", "pinion_overloaded_cores"), metric("pinion_overloaded_cores");
        /// Longest time that a client waited for its turn during the last 100 ms.
        queue_delay_us: u64 = max, info("tick", "pinion_queue_delay_us"), metric("pinion_queue_delay_seconds");
        /// Times that the provided receive buffers ran out (ENOBUFS).
        buffer_shortages: u64 = sum, info("tick", "pinion_buffer_shortages"), metric("pinion_buffer_shortages_total");
        /// Provided receive buffers.
        buffers: u64 = sum, info("tick", "pinion_buffers"), metric("pinion_buffers");
        /// Most receive buffers filled in one tick during the last 100 ms.
        buffers_used_max: u64 = sum, info("tick", "pinion_buffers_used_max"), metric("pinion_buffers_used_max");
    }

    /// Counters of the SSD tier's disk I/O since startup.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    struct DiskCounters in |report| &report.server_info.disk, {
        /// Reads submitted.
        reads: u64 = sum, info("l2", "l2_disk_reads");
        /// Bytes read.
        read_bytes: u64 = sum, info("l2", "l2_disk_read_bytes");
        /// Mean latency of recent reads.
        read_us: u64 = max, info("l2", "l2_disk_read_us");
        /// Writes submitted.
        writes: u64 = sum, info("l2", "l2_disk_writes");
        /// Lookups that joined a read already in flight.
        shared_reads: u64 = sum, info("l2", "l2_shared_reads");
        /// Reads dropped because they were queued for too long.
        late_reads: u64 = sum, info("l2", "l2_late_reads");
        /// Cores whose reads arrive faster than the disk serves them.
        overloaded_cores: u64 = sum, info("l2", "l2_cores_behind"), metric("pinion_l2_overloaded_cores");
        /// Reads that timed out.
        hung_reads: u64 = sum, info("l2", "l2_hung_reads");
        /// Requests that waited for a read.
        waits: u64 = sum, info("l2", "l2_waits");
    }

    /// Replication counters and buffer sizes.
    #[derive(Clone, Copy, Debug, Default)]
    struct ReplicationReport in |report| &report.replication, {
        /// Full syncs served to replicas.
        full_syncs: u64 = first, info("stats", "sync_full"), metric("pinion_replication_full_syncs_total");
        /// Partial resyncs accepted.
        partial_syncs: u64 = first, info("stats", "sync_partial_ok"), metric("pinion_replication_partial_syncs_total");
        /// Partial resyncs refused.
        partial_syncs_refused: u64 = first,
            info("stats", "sync_partial_err"), metric("pinion_replication_partial_syncs_refused_total");
        /// Bytes received from primaries, including snapshots.
        input_bytes: u64 = first,
            info("stats", "total_net_repl_input_bytes"), metric("pinion_replication_received_bytes_total");
        /// Bytes sent to replicas, including snapshots.
        output_bytes: u64 = first,
            info("stats", "total_net_repl_output_bytes"), metric("pinion_replication_sent_bytes_total");
        /// Recent rate of `input_bytes`.
        input_bytes_per_second: u64 = first;
        /// Recent rate of `output_bytes`.
        output_bytes_per_second: u64 = first;
        /// Memory of the replication backlog.
        backlog_bytes: u64 = first, metric("pinion_replication_backlog_bytes");
        /// Memory of the replication stream kept beyond the backlog for lagging replicas.
        replica_buffer_bytes: u64 = first, metric("pinion_replication_lagging_bytes");
        /// Memory of the replication stream that is not yet written to the AOF.
        aof_buffer_bytes: u64 = first, metric("pinion_aof_buffer_bytes");
        /// 1 on a replica.
        is_replica: bool = first, metric("pinion_replication_is_replica");
        /// The replication offset: of the own stream on a primary, of the primary's stream on a replica.
        offset: u64 = first, metric("pinion_replication_offset_bytes");
        /// Connected replicas.
        replicas: u64 = first, metric("pinion_replication_replicas");
    }

    /// The state of snapshots and the AOF.
    #[derive(Clone, Copy, Debug, Default)]
    struct PersistenceReport in |report| &report.persistence, {
        /// 1 while a snapshot or the AOF is being loaded.
        is_loading: bool = first, metric("pinion_loading");
        /// Snapshots saved.
        snapshots: u64 = first, metric("pinion_snapshots_total");
        /// Unix time of the last successful snapshot; 0 if there is none.
        snapshot_saved_s: u64 = first, metric("pinion_snapshot_saved_timestamp_seconds");
        /// 1 if the last snapshot attempt failed.
        snapshot_has_failed: bool = first, metric("pinion_snapshot_failed");
        /// 1 while a snapshot is being taken, for a file, a replica or an AOF rewrite.
        is_saving: bool = first, metric("pinion_snapshot_in_progress");
        /// The part of `Report::changes` that the last snapshot includes.
        changes_saved: u64 = first;
        /// 1 if appendonly is on.
        is_aof_on: bool = first, metric("pinion_aof_enabled");
        /// Size of the AOF, including its base file.
        aof_bytes: u64 = first, metric("pinion_aof_size_bytes");
        /// 1 while writes to the AOF fail.
        aof_has_failed: bool = first, metric("pinion_aof_write_failed");
        /// 1 during an AOF rewrite.
        is_rewriting: bool = first, metric("pinion_aof_rewrite_in_progress");
        /// 1 if the last AOF rewrite failed.
        rewrite_has_failed: bool = first, metric("pinion_aof_rewrite_failed");
        /// AOF rewrites started.
        rewrites: u64 = first, metric("pinion_aof_rewrites_total");
        /// Background fsyncs of the AOF that were postponed because the disk had not finished earlier ones.
        delayed_syncs: u64 = first, metric("pinion_aof_delayed_fsyncs_total");
    }

    /// Counters for memcached's `stats`, since startup or `stats reset`.
    #[derive(Clone, Copy, Debug, Default)]
    struct MemcacheCounters in |report| &report.memcache, {
        /// Keys requested by get and gets.
        get_commands: u64 = sum;
        /// Keys found by get and gets.
        get_hits: u64 = sum;
        /// Storage commands.
        set_commands: u64 = sum;
        /// Items stored.
        items_stored: u64 = sum;
        /// Calls of `flush_all`.
        flush_commands: u64 = sum;
        /// Keys requested by touch, gat and gats.
        touch_commands: u64 = sum;
        /// Keys found by touch, gat and gats.
        touch_hits: u64 = sum;
        /// Deletes of an existing key.
        delete_hits: u64 = sum;
        /// Deletes of a missing key.
        delete_misses: u64 = sum;
        /// Increments of an existing key.
        incr_hits: u64 = sum;
        /// Increments of a missing key.
        incr_misses: u64 = sum;
        /// Decrements of an existing key.
        decr_hits: u64 = sum;
        /// Decrements of a missing key.
        decr_misses: u64 = sum;
        /// Successful CAS requests.
        cas_hits: u64 = sum;
        /// CAS requests for a missing key.
        cas_misses: u64 = sum;
        /// CAS requests whose token did not match.
        cas_bad_values: u64 = sum;
        /// Stores rejected by `memcached-item-size-max`.
        stores_too_large: u64 = sum;
        /// Stores rejected for lack of memory.
        stores_out_of_memory: u64 = sum;
        /// Authentication attempts.
        auth_commands: u64 = sum;
        /// Failed authentication attempts.
        auth_errors: u64 = sum;
    }

    /// The process information and counters that the server publishes to the cache. The default value is valid.
    #[derive(Clone, Debug, Default)]
    struct ServerInfo in |report| &report.server_info, {
        /// Counters of client connections.
        connections: ConnectionCounters = ConnectionCounters::merge_from;
        /// Counters of the event loop.
        tick: TickCounters = TickCounters::merge_from;
        /// Counters of the SSD tier's disks.
        disk: DiskCounters = DiskCounters::merge_from;
        /// The core's CPU and NUMA placement.
        placement: Placement = first;
        /// CPU time of the core's thread.
        thread_cpu_us: u64 = sum;
        /// CPUs that the affinity mask and the cgroup's quota allow.
        cpus_available: u64 = first, metric("pinion_cpus_available");
        /// Process ID.
        process_id: u32 = first;
        /// Port of the first TCP listener, or 0.
        tcp_port: u16 = first;
        /// Direct ports of the first core, without and with TLS; 0 where there is none.
        direct_ports: [u16; 2] = first;
        /// Seconds until each TLS certificate expires, with its role: `server`, `client` or `ca`.
        certificates: Vec<(&'static str, i64)> = first;
        /// 40 hex digits that identify this run of the server.
        run_id: String = first;
        /// Kernel name and release.
        os: String = first;
        /// The I/O backend, such as `io_uring`.
        multiplexing_api: &'static str = first;
        /// Path of the binary.
        executable: String = first;
        /// Path of the config file, or empty.
        config_file: String = first;
        /// `Now::mono_us` at startup.
        started_us: u64 = first;
        /// Memory of the host, in bytes.
        host_memory_bytes: u64 = first;
        /// Maximum number of clients (maxclients).
        clients_max: u64 = first, info("clients", "maxclients"), metric("pinion_clients_limit");
        // The rest are process-wide, but one core may have a newer sample than another.
        /// Completed TLS handshakes, including resumed ones.
        tls_handshakes: u64 = max, info("tls", "tls_handshakes"), metric("pinion_tls_handshakes_total");
        /// TLS handshakes that resumed a session.
        tls_resumed: u64 = max, info("tls", "tls_resumed_handshakes"), metric("pinion_tls_resumed_handshakes_total");
        /// TLS handshakes that failed or timed out.
        tls_failed: u64 = max, info("tls", "tls_failed_handshakes"), metric("pinion_tls_failed_handshakes_total");
        /// Resident memory of the process.
        rss_bytes: u64 = max, metric("pinion_memory_resident_bytes");
        /// CPU time of the process in kernel mode.
        cpu_system_us: u64 = max;
        /// CPU time of the process in user mode.
        cpu_user_us: u64 = max;
    }
}
