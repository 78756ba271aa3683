//! The table of the settings that commands read.
//!
//! To add a setting, add one entry: `field: type = "default" in kind, when it may change;`. The doc comment is its
//! help text, and the kind parses it and defines its range. The entry generates the field of `CacheSettings` and, in
//! the server, the flag, the config file key, CONFIG GET and SET, and the reference documentation.

use core::net::IpAddr;

use l1::Policy;

use super::{
    AnnouncedIp, Choice, DebugAccess, EndpointType, EventClassList, GIB, HostName, INT_MAX, Integer, InvalidValue, KIB,
    Kind, LONG_MAX, MEMORY_BYTES_MAX, MIB, Memory, MemoryLimit, Percentiles, Prefixes, PubsubDefault, RenameList,
    Renames, SavePoint, SavePoints, Secret, SecretText, Unsigned, YesNo,
};
use crate::text::classes::EventClasses;

/// Invokes the macro `$define` with this table, followed by the caller's own entries in `$more`.
#[macro_export]
macro_rules! with_cache_settings { ($define:ident { $($more:tt)* }) => { $define! { cache {
    "Memory" {
        /// Memory limit of the whole process; at least 32mb at startup. A percentage, such as 75%, is a share of the
        /// memory that the host or its cgroup allows; 0 uses half of it.
        maxmemory: u64 = "0" in MemoryLimit { bytes_min: 1 }, AnyTime;

        /// How keys are chosen for eviction when maxmemory is reached.
        maxmemory_policy: Policy = "allkeys-s3fifo" in Choice::<Policy>::new(), AnyTime;

        /// Compresses strings and JSON of 64 B to 16 KiB in memory and on the SSD, with a dictionary per key prefix.
        compression: bool = "no" in YesNo, AnyTime;

        /// Keys with these prefixes are not compressed. The sizes of compressed values can reveal parts of others.
        compression_exclude: Vec<String> = "" in Prefixes, AnyTime;
    }

    "Clients" {
        /// Password of the default user, which clients must send with AUTH. Empty lets that user in without one.
        requirepass: Secret = "" in SecretText, AnyTime;

        /// Channels that a new user may access until its rules say otherwise: none, or all.
        acl_pubsub_default: PubsubDefault = "resetchannels" in Choice::<PubsubDefault>::new(), AnyTime;

        /// Number of entries that ACL LOG keeps. An entry takes about 1 KiB.
        acllog_max_len: u64 = "128" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Commands to rename, each followed by its new name, or by "" to disable it: a list of strings in the config
        /// file, or one command per flag. CONFIG GET does not show it.
        rename_command: Renames = "" in RenameList, AtStart;

        /// Which clients may run DEBUG, a command for testing: none, all, or local ones.
        enable_debug_command: DebugAccess = "no" in Choice::<DebugAccess>::new(), AtStart;

        /// Maximum size of one argument of a request.
        proto_max_bulk_len: u64 = "512mb" in Memory { range: MIB..=GIB, zero: false }, AnyTime;

        /// Maximum size of an item that a memcached client stores: key, value and about 60 bytes of overhead.
        memcached_item_size_max: u64 = "1mb" in Memory { range: KIB..=GIB, zero: false }, AnyTime;
    }

    "Data types" {
        /// Maximum number of fields of a hash in the compact encoding.
        hash_max_listpack_entries: u64 = "512" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Maximum size of a field or value of a hash in the compact encoding.
        hash_max_listpack_value: u64 = "64" in Memory::ANY, AnyTime;

        /// Maximum number of elements of a list that OBJECT ENCODING reports as a listpack. -1 to -5 limit the size
        /// instead, to 4 to 64 KiB.
        list_max_listpack_size: i64 = "-2" in Integer(i32::MIN as i64..=INT_MAX as i64), AnyTime;

        /// Maximum number of members of a set of integers in the compact encoding.
        set_max_intset_entries: u64 = "512" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Maximum number of members of any other set in the compact encoding.
        set_max_listpack_entries: u64 = "128" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Maximum size in bytes of a member of a set in the compact encoding.
        set_max_listpack_value: u64 = "64" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Maximum number of members of a sorted set in the compact encoding.
        zset_max_listpack_entries: u64 = "128" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Maximum size of a member of a sorted set in the compact encoding.
        zset_max_listpack_value: u64 = "64" in Memory::ANY, AnyTime;

        /// Maximum size of a HyperLogLog in the sparse encoding. The dense encoding takes 12 KiB.
        hll_sparse_max_bytes: u64 = "3000" in Memory::ANY, AnyTime;

        /// Maximum size of one block of a stream's entries. 0 means no limit.
        stream_node_max_bytes: u64 = "4kb" in Memory::ANY, AnyTime;

        /// Maximum number of entries in one block of a stream. 0 means no limit.
        stream_node_max_entries: u64 = "100" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;
    }

    "Scripts" {
        /// Milliseconds that a script may run before other clients get -BUSY replies and can stop it with SCRIPT
        /// KILL. 0 means no limit.
        busy_reply_threshold: u64 = "5000" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Restricts scripts to the keys passed in KEYS, so that scripts on different cores run in parallel.
        /// Otherwise only scripts that start with "#!lua flags=declared-keys" do.
        script_declared_keys: bool = "no" in YesNo, AnyTime;

        /// Memory that one script may use, in addition to maxmemory; twice as much once it has written. Half of it
        /// also limits loaded scripts and functions. It can be a percentage, like maxmemory. 0 uses an eighth of
        /// maxmemory or 128mb, whichever is more, but at most a quarter of what the host allows beyond maxmemory.
        script_memory_limit: u64 = "0" in MemoryLimit { bytes_min: MIB }, AnyTime;
    }

    "Snapshots" {
        /// When to save a snapshot, as pairs of seconds and changes: "3600 1 300 100" saves after an hour if a key
        /// changed, and after five minutes if 100 did. The snapshot is also loaded at startup and saved at shutdown.
        /// Empty disables all three; SAVE and BGSAVE still work.
        save: Vec<SavePoint> = "" in SavePoints, AnyTime;

        /// Rejects writes after a failed snapshot, until one succeeds. Applies only if save is set.
        stop_writes_on_bgsave_error: bool = "yes" in YesNo, AnyTime;
    }

    "Append-only file" {
        /// Logs every write to the append-only file (AOF), so that data survives a crash. At startup the AOF is
        /// loaded instead of the snapshot.
        appendonly: bool = "no" in YesNo, AnyTime;
    }

    "SSD tier" {
        /// The largest value that goes to the SSD. 0 admits any string, and collections up to 16 MiB: evicting or
        /// reading a collection occupies its core for a few milliseconds per megabyte.
        l2_max_value_size: u64 = "0" in Memory { range: 256 * KIB..=GIB, zero: true }, AnyTime;

        /// Includes the items on the SSD in snapshots.
        l2_snapshots: bool = "no" in YesNo, AnyTime;

        /// Includes the items on the SSD in backups. With no, each backup warns with the number that it leaves out.
        l2_backups: bool = "yes" in YesNo, AnyTime;

        /// SCAN, KEYS, DBSIZE and RANDOMKEY cover the keys on the SSD. A full iteration reads all small items.
        l2_scan: bool = "yes" in YesNo, AnyTime;

        /// Maximum bytes per second that are read from the SSD for replicas, slot migrations, snapshots and AOF
        /// rewrites together. 0 means no limit.
        l2_transfer_rate: u64 = "128mb" in Memory { range: MIB..=MEMORY_BYTES_MAX, zero: true }, AnyTime;
    }

    "Replication" {
        /// Rejects writes from clients while this server is a replica.
        replica_read_only: bool = "yes" in YesNo, AnyTime;

        /// Serves possibly stale data while the link to the primary is down. With "no", clients get -MASTERDOWN.
        replica_serve_stale_data: bool = "yes" in YesNo, AnyTime;

        /// Failover priority. Sentinel promotes the replica with the lowest value, and so does a cluster among replicas
        /// with the same data. 0 is never promoted automatically.
        replica_priority: u32 = "100" in Unsigned::<u32>(0..=INT_MAX), AnyTime;

        /// Whether Sentinel reports this replica to clients.
        replica_announced: bool = "yes" in YesNo, AnyTime;

        /// Rejects writes while fewer than this many replicas are connected; see min-replicas-max-lag.
        min_replicas_to_write: u32 = "0" in Unsigned::<u32>(0..=INT_MAX), AnyTime;
    }

    "Cluster clients" {
        /// Forwards commands to the node that owns their keys instead of replying -MOVED, for clients without
        /// cluster support. memcached requests are always forwarded.
        cluster_proxy: bool = "no" in YesNo, AnyTime;

        /// Stops serving keys while any slot is unassigned, and reports cluster_state:fail while any is not served.
        cluster_require_full_coverage: bool = "yes" in YesNo, AnyTime;

        /// Serves reads even while a slot is unassigned, or this primary cannot reach a majority. They may be stale.
        cluster_allow_reads_when_down: bool = "no" in YesNo, AnyTime;

        /// Milliseconds that requests wait for a new lease before they get -CLUSTERDOWN. They wait up to five times as
        /// long during an election that has a majority.
        cluster_lease_wait: u32 = "2000" in Unsigned::<u32>(0..=3_600_000), AnyTime;

        /// IP address to announce to clients, for example behind NAT. Empty announces the address that the client
        /// connected to.
        cluster_announce_ip: Option<IpAddr> = "" in AnnouncedIp, AnyTime;

        /// Host name to announce for this node or its direct ports. Empty announces none.
        cluster_announce_hostname: String = "" in HostName, AnyTime;

        /// Client port to announce to clients and other nodes, for NAT and port mapping. 0 announces port.
        cluster_announce_port: u16 = "0" in Unsigned::<u16>(0..=65535), AnyTime;

        /// Cluster bus port to announce to other nodes, for NAT and port mapping. 0 announces cluster-port.
        cluster_announce_bus_port: u16 = "0" in Unsigned::<u16>(0..=65535), AnyTime;

        /// Which endpoint clients use to reach a node. With unknown-endpoint they reuse the one they connected to.
        cluster_preferred_endpoint_type: EndpointType = "ip" in Choice::<EndpointType>::new(), AnyTime;
    }

    "Notifications" {
        /// Keyspace notifications to publish, one letter per class. K publishes to `__keyspace@0__:KEY` and E to
        /// `__keyevent@0__:EVENT`. Classes: g generic, $ strings, l lists, s sets, h hashes, z sorted sets, t streams,
        /// x expired, e evicted, A all of these, n new keys, m key misses. Empty disables them at no cost.
        notify_keyspace_events: EventClasses = "" in EventClassList, AnyTime;

        /// Maximum number of keys in the CLIENT TRACKING table, across all cores. Above it, some keys are invalidated
        /// although they did not change. 0 means no limit.
        tracking_table_max_keys: u64 = "1000000" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;
    }

    "Monitoring" {
        /// Adds commands that take at least this many microseconds to SLOWLOG. 0 logs all commands and -1 none. Below
        /// 1000 each command is timed individually, which costs tens of nanoseconds.
        slowlog_log_slower_than: i64 = "10000" in Integer(-1..=i64::MAX), AnyTime;

        /// Number of entries that SLOWLOG keeps. An entry takes a few hundred bytes, at most 5 KiB.
        slowlog_max_len: u64 = "128" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Adds requests of at least this many bytes to COMMANDLOG's large-request log. -1 logs none.
        commandlog_request_larger_than: i64 = "1048576" in Integer(-1..=i64::MAX), AnyTime;

        /// Number of entries in the large-request log.
        commandlog_large_request_max_len: u64 = "128" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Adds commands whose reply has at least this many bytes to COMMANDLOG's large-reply log. -1 logs none.
        commandlog_reply_larger_than: i64 = "1048576" in Integer(-1..=i64::MAX), AnyTime;

        /// Number of entries in the large-reply log.
        commandlog_large_reply_max_len: u64 = "128" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Keeps a latency histogram per command, for INFO latencystats and LATENCY HISTOGRAM.
        latency_tracking: bool = "yes" in YesNo, AnyTime;

        /// Percentiles that INFO latencystats reports.
        latency_tracking_info_percentiles: Vec<f64> = "50 99 99.9" in Percentiles, AnyTime;

        /// Records events that take at least this many milliseconds, for LATENCY LATEST and LATENCY HISTORY. 0
        /// disables the latency monitor.
        latency_monitor_threshold: u64 = "0" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Samples one in this many requests to find hot keys, for HOTKEYS TOP and alerts. 0 disables sampling.
        hotkeys_sample_ratio: u32 = "64" in Unsigned::<u32>(0..=1_000_000), AnyTime;

        /// Requests per second for one key that raise an alert in the log, HOTKEYS ALERTS and /metrics. 0 disables
        /// alerts.
        hotkeys_alert_threshold: u64 = "0" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;
    }

    "Process" {
        /// Moves shards from busy cores to idle ones, at most one per second, while the load of any core differs
        /// from the mean by 9 % or more.
        rebalance: bool = "no" in YesNo, AnyTime;

        /// Lets a core run its requests on the shards of a sleeping core, instead of waking that core. `no` suits hosts
        /// whose cores never sleep.
        stand_in: bool = "yes" in YesNo, AnyTime;

        /// Makes the commands of all cores take effect in one order, as on one core. With `no`, only commands for the
        /// same key keep their order, and MGET, EXISTS and DEL are not atomic.
        strict_order: bool = "yes" in YesNo, AnyTime;

        /// Without `strict-order`, lets each core keep copies of the strings of other cores that its clients read most.
        /// A write ends the copies before it is acknowledged.
        hotkeys_copies: bool = "yes" in YesNo, AnyTime;
    }
} $($more)* } }; }

/// The name of the setting that is stored in `$field`, as a `&'static str`.
#[macro_export]
macro_rules! name_of_setting {
    ($field:ident) => {{
        const NAME: [u8; stringify!($field).len()] = $crate::config::setting_name(stringify!($field));
        match str::from_utf8(&NAME) {
            Ok(name) => name,
            Err(_) => panic!("field names are ASCII"),
        }
    }};
}

/// Turns a field name such as `tcp_backlog` into the setting name `tcp-backlog`, at compile time.
pub const fn setting_name<const LEN: usize>(field: &str) -> [u8; LEN] {
    let field = field.as_bytes();
    assert!(field.len() == LEN);
    let mut name = [0; LEN];
    let mut at = 0;
    while at < LEN {
        name[at] = if field[at] == b'_' { b'-' } else { field[at] };
        at += 1;
    }
    name
}

macro_rules! define_cache_settings {
    (cache { $($group:literal { $(
        $(#[doc = $doc:literal])+
        $field:ident: $type:ty = $default:literal in $kind:expr, $change:ident;
    )+ })+ }) => {
        /// The settings that commands read. Each core has its own copy.
        #[derive(Clone, Debug, PartialEq)]
        pub struct CacheSettings {
            $($( $(#[doc = $doc])+ pub $field: $type, )+)+
        }

        impl Default for CacheSettings {
            fn default() -> CacheSettings {
                CacheSettings { $($( $field: $kind.parse($default).expect("a test parses every default"), )+)+ }
            }
        }

        impl CacheSettings {
            /// The names of these settings.
            pub const NAMES: &'static [&'static str] = &[$($( name_of_setting!($field), )+)+];

            /// Formats a setting; `None` if the name is unknown.
            pub fn format(&self, name: &str) -> Option<String> {
                match name.replace('-', "_").as_str() {
                    $($( stringify!($field) => Some($kind.show(&self.$field)), )+)+
                    _ => None,
                }
            }

            /// Changes a setting.
            pub fn parse(&mut self, name: &str, text: &str) -> Result<(), InvalidValue> {
                match name.replace('-', "_").as_str() {
                    $($( stringify!($field) => self.$field = $kind.parse(text)?, )+)+
                    _ => return Err(InvalidValue::new("there is no such setting", "")),
                }
                Ok(())
            }
        }
    };
}

with_cache_settings!(define_cache_settings {});
