//! pinion-settings: one table that generates the flags, config file keys, CONFIG GET and SET, and `--help`.
//!
//! To add a setting, add one entry to the table below, or to the cache's table (`cache::config`) if commands read it.
//! An entry holds the help text, field, type, default, kind (parser and range), and whether CONFIG SET may change it.
//! Then run the tests with `PINION_UPDATE_DOCS=1` to regenerate the reference and the sample file.
//!
//! Invariants
//! - Every value is parsed and validated once; the fields are plain typed values.
//! - Flags override environment variables, which override the config file.
//! - A rejected change leaves every setting as it was.
//!
//! Absent on purpose: global state, and the code that acts on a setting. This crate does not know about the event loop,
//! the data files or the server's threads.
#![forbid(unsafe_code)]

mod access;
mod buckets;
mod cluster;
mod command_line;
mod cores;
mod descriptors;
mod environment;
mod error;
mod file;
mod fixed;
mod foreign_flags;
mod host;
mod import;
mod included;
mod kind;
mod live;
mod load;
mod memory_warning;
mod network;
mod password_file;
mod plan;
mod primary;
mod queue;
mod redis_command;
mod redis_conf;
mod redis_only;
mod redis_rewrite;
#[cfg(test)]
mod reference;
mod rewrite;
mod risks;
mod runtime;
mod sample;
mod saves;
mod table;
mod text_file;
mod tls;
mod users;

// Registers the commands.
#[cfg(test)]
use rig as _;

pub use self::tls::{Requirement, UserField};
pub use cluster::{BUS_PORT_OFFSET, Seed};
pub use command_line::help_or_version;
pub use cores::{Cores, cpus_of, cpus_text};
pub use descriptors::{ADMIN_RESERVED, DESCRIPTORS_RESERVED, HTTP_CONNECTIONS_MAX};
pub use environment::Environment;
pub use error::SettingsError;
pub use host::{HostLimits, ReadText, cgroups, cpu_quota, memory_allowed, memory_bound, size_in};
pub use import::{Imported, import};
pub use included::Files;
pub use kind::{LogFormat, LogLevel, NumaPolicy};
pub use live::{LiveSettings, REQUIREPASS_IGNORED};
pub use load::{Invocation, Loaded, Startup, load, read_origins};
pub use network::{BindAddress, OutputLimits};
pub use rewrite::{FILE_MODE, rewritten};
pub use runtime::Runtime;
pub use saves::{AppendSync, ModuleValues};
pub use status::text::bytes as human_bytes;
pub use table::{Change, Setting};
pub use text_file::{FILE_BYTES_MAX, FileText, ReadFile, read_file};
pub use users::UserLines;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

// The cache's table is expanded here, and may use any of its kinds.
use cache::config::*;
use cache::{EventClasses, Policy, Primary, with_cache_settings};

use self::buckets::{BackupName, BucketUrl, Credential, ServiceUrl, Word};
use self::cluster::{Seeds, ZoneName};
use self::cores::CoreList;
use self::fixed::{Fixed, Only, OnlyZero};
use self::kind::{Directories, Directory, Path, ProblemIds, Seconds, Text};
use self::network::{AddressList, Endpoint, OctalMode, OutputLimitClasses};
use self::primary::{PrimaryAddress, UserName};
use self::queue::QueueTime;
use self::runtime::RuntimeName;
use self::saves::FileName;
use self::table::define_settings;
use self::users::UserList;

/// The minimum `maxmemory` at startup. Below it a shard has too few segments to evict well.
pub const MEMORY_BYTES_MIN: u64 = 32 * MIB;

/// The maximum length of a path in bytes, the same as Linux's.
const PATH_BYTES_MAX: usize = 4095;

/// The minimum `l2-size`, which gives each shard a few regions.
const L2_BYTES_MIN: u64 = 64 * MIB;

/// The maximum `l2-size`: 1 TiB for each of 64 shards.
const L2_BYTES_MAX: u64 = 64 * 1024 * GIB;

/// The group of settings that accept a single value.
const FIXED_VALUE: &str = "Fixed values, for Redis compatibility";

/// The group of settings that are stored and reported, but have no effect.
const NO_EFFECT: &str = "Accepted but ignored, for Redis compatibility";

/// The groups of both tables, in the order of `--help`.
const GROUPS: &[&str] = &[
    "Network",
    "Clients",
    "TLS",
    "Memory",
    "Process",
    "Data types",
    "Scripts",
    "SSD tier",
    "Snapshots",
    "Append-only file",
    "Backups",
    "Buckets",
    "Replication",
    "Notifications",
    "Monitoring",
    "Cluster",
    "Cluster clients",
    FIXED_VALUE,
    NO_EFFECT,
];

with_cache_settings! { define_settings {
    "Network" {
        /// TCP port for the Redis protocol. 0 disables it.
        port: u16 = "6379" in Unsigned::<u16>(0..=65535), AtStart;

        /// Addresses to listen on, separated by spaces. "*" means all IPv4 addresses and "::*" all IPv6 addresses. An
        /// address with a leading "-" is skipped if the host does not have it.
        bind: Vec<BindAddress> = "127.0.0.1" in AddressList, AtStart;

        /// Unix socket to listen on, in addition to TCP.
        unixsocket: Option<PathBuf> = "" in Path::SOCKET, AtStart;

        /// Permissions of the Unix sockets, in octal. 0 uses the umask.
        unixsocketperm: u32 = "0" in OctalMode, AtStart;

        /// TCP port for memcached clients, on the bind addresses. 0 disables it. If it is not set, Pinion starts
        /// without it when the default port is taken, or when port is 0 and a Unix socket or TLS port is set.
        memcached_port: u16 = "11211" in Unsigned::<u16>(0..=65535), AtStart;

        /// First of a range of ports, one per core, on the bind addresses. CLUSTER SLOTS reports each core as a node,
        /// so a cluster client sends every key directly to the core that owns it. 0 disables them.
        direct_ports: u16 = "0" in Unsigned::<u16>(0..=65535), AtStart;

        /// Unix socket for memcached clients.
        memcached_unixsocket: Option<PathBuf> = "" in Path::SOCKET, AtStart;

        /// TCP port for health checks and operators, without TLS. Its clients are served first during overload, and up
        /// to 16 are admitted beyond maxclients. They authenticate like all others. 0 disables it.
        admin_port: u16 = "0" in Unsigned::<u16>(0..=65535), AtStart;

        /// Addresses of admin-port, in the format of bind.
        admin_bind: Vec<BindAddress> = "127.0.0.1" in AddressList, AtStart;

        /// Length of the kernel's queue of connections that wait to be accepted.
        tcp_backlog: u32 = "511" in Unsigned::<u32>(1..=65535), AtStart;

        /// Seconds of inactivity before TCP keepalive probes are sent to a client. 0 disables them.
        tcp_keepalive: Duration = "300" in Seconds(0..=32767), AnyTime;

        /// Seconds of inactivity before a client is disconnected. 0 disables the timeout.
        timeout: Duration = "0" in Seconds::ANY, AnyTime;
    }

    "Clients" {
        /// Maximum number of connected clients. Further connections get an error and are closed.
        maxclients: u32 = "10000" in Unsigned::<u32>(1..=1_000_000), AnyTime;

        /// Milliseconds that a client may wait for its turn on an overloaded core before its scripts, KEYS, SORT and
        /// set operations get -TRYAGAIN instead of running. 0 never rejects them.
        overload_timeout: u64 = "1000" in Unsigned::<u64>(0..=3_600_000), AnyTime;

        /// File that contains the password, as an alternative to requirepass. Changes apply within 2 s. During
        /// a rotation, a second line can hold another valid password.
        requirepass_file: Option<PathBuf> = "" in Path::FILE, AtStart;

        /// Users, each as a name followed by ACL rules: a list of strings in the config file, or one quoted user per
        /// flag. CONFIG REWRITE saves the current users here. See docs/operate/users.md.
        user: UserLines = "" in UserList, AtStart;

        /// File with one "user NAME RULES" line per user, as an alternative to user. It is read at startup and by ACL
        /// LOAD, and written by ACL SAVE.
        aclfile: Option<PathBuf> = "" in Path::FILE, AtStart;

        /// Accepts only loopback clients while the default user needs no password.
        protected_mode: bool = "yes" in YesNo, AnyTime;

        /// Maximum total size of a request's arguments, capped at a quarter of maxmemory. Larger requests get -OOM.
        client_query_buffer_limit: u64 = "1gb" in Memory { range: MIB..=GIB, zero: false }, AnyTime;

        /// Limits on a client's unsent replies, as "CLASS HARD SOFT SECONDS"; the classes are normal, replica and
        /// pubsub. Above SOFT bytes the server stops reading from a normal client until it reads, or has stalled for
        /// about a second. Above HARD bytes, or after SECONDS above SOFT, it is disconnected. 0 disables a limit.
        client_output_buffer_limit: OutputLimits = "normal 1gb 1mb 0" in OutputLimitClasses, AnyTime;
    }

    "TLS" {
        /// TLS port for the Redis protocol, on the bind addresses. 0 disables it. To accept only TLS, also set port to
        /// 0. See docs/operate/tls.md.
        tls_port: u16 = "0" in Unsigned::<u16>(0..=65535), AtStart;

        /// TLS port for memcached clients. 0 disables it.
        tls_memcached_port: u16 = "0" in Unsigned::<u16>(0..=65535), AtStart;

        /// First of a range of TLS ports, one per core, like direct-ports. 0 disables them.
        tls_direct_ports: u16 = "0" in Unsigned::<u16>(0..=65535), AtStart;

        /// Serves HTTPS instead of HTTP on metrics-bind. No client certificate is requested.
        tls_metrics: bool = "no" in YesNo, AtStart;

        /// Connects to the primary with TLS, from the next connection on. In a cluster, tls-cluster decides.
        tls_replication: bool = "no" in YesNo, AnyTime;

        /// Uses mutual TLS between cluster nodes: on the cluster bus, and for replication, forwarding and migration.
        /// "optional" also accepts nodes without TLS, so that a running cluster can switch node by node.
        tls_cluster: Requirement = "no" in Choice::<Requirement>::new(), AtStart;

        /// This server's certificate, followed by any intermediate certificates, in PEM format. Changes of any TLS
        /// file apply within 2 s.
        tls_cert_file: Option<PathBuf> = "" in Path::FILE, AnyTime;

        /// This server's private key, in PEM format.
        tls_key_file: Option<PathBuf> = "" in Path::FILE, AnyTime;

        /// Passphrase of tls-key-file, if that is encrypted.
        tls_key_file_pass: Secret = "" in SecretText, AnyTime;

        /// Certificate for connections to the primary and to other nodes. Empty uses tls-cert-file.
        tls_client_cert_file: Option<PathBuf> = "" in Path::FILE, AnyTime;

        /// Private key of tls-client-cert-file.
        tls_client_key_file: Option<PathBuf> = "" in Path::FILE, AnyTime;

        /// Passphrase of tls-client-key-file.
        tls_client_key_file_pass: Secret = "" in SecretText, AnyTime;

        /// Certificates of the CAs that sign the certificates of clients, the primary and other nodes, in PEM format.
        /// While rotating a CA, include both the old and the new one.
        tls_ca_cert_file: Option<PathBuf> = "" in Path::FILE, AnyTime;

        /// Directory with further such files.
        tls_ca_cert_dir: Option<PathBuf> = "" in Path::FILE, AnyTime;

        /// Names, separated by spaces, of which the certificate of the primary and of other nodes must have one. Empty
        /// accepts any certificate from a trusted CA.
        tls_expected_peer_name: String = "" in Text { example: "cache.example.com" }, AnyTime;

        /// Whether clients on TLS ports need a certificate. "optional" verifies it only if a client presents one.
        tls_auth_clients: Requirement = "yes" in Choice::<Requirement>::new(), AnyTime;

        /// Logs a client in as the user that this field of its certificate names: the common name, or a URI or DNS name
        /// among the subject alternative names.
        tls_auth_clients_user: UserField = "off" in Choice::<UserField>::new(), AnyTime;

        /// Protocol versions for clients, separated by spaces. Empty allows TLSv1.2 and TLSv1.3.
        tls_protocols: String = "" in Text { example: "TLSv1.2 TLSv1.3" }, AnyTime;

        /// Ciphers for TLS 1.2, as an OpenSSL cipher list. Empty allows all: ECDHE with AES-GCM or ChaCha20.
        tls_ciphers: String = "" in Text { example: "ECDHE+AESGCM" }, AnyTime;

        /// Cipher suites for TLS 1.3, separated by colons. Empty allows all.
        tls_ciphersuites: String = "" in Text { example: "TLS_AES_256_GCM_SHA384" }, AnyTime;

        /// Lets clients resume sessions with tickets, which makes a reconnect cheaper.
        tls_session_caching: bool = "yes" in YesNo, AnyTime;

        /// Seconds for which a session can be resumed, up to 6 hours.
        tls_session_cache_timeout: Duration = "300" in Seconds::ANY, AnyTime;
    }

    "Memory" {
        /// NUMA policy for a core's data. "prefer" uses other nodes when the local one has no free pages. "bind" first
        /// drops the local page cache, and uses others only while a node is almost full. "none" sets no policy.
        numa: NumaPolicy = "prefer" in Choice::<NumaPolicy>::new(), AtStart;

        /// Requests transparent huge pages (2 MiB), which reduce TLB misses on large data sets.
        huge_pages: bool = "yes" in YesNo, AtStart;
    }

    "SSD tier" {
        /// Directory on an SSD for items that are evicted from memory. Empty disables the SSD tier. With several
        /// directories, separated by commas, the shards are divided among them in core order. Only one server can use a
        /// directory at a time.
        l2_path: Vec<PathBuf> = "" in Directories, AtStart;

        /// Total disk space of the SSD tier across all its directories, allocated at startup.
        l2_size: u64 = "0" in Memory { range: L2_BYTES_MIN..=L2_BYTES_MAX, zero: true }, AtStart;

        /// Expected average size of an item, key and value. It sizes the index, which takes about 11 bytes of memory
        /// per item. Sizes above 16kb count as 16kb.
        l2_item_size: u64 = "1kb" in Memory { range: 64..=MIB, zero: false }, AtStart;

        /// Fails at startup if the disk has less space than l2-size, instead of using what is available.
        l2_strict: bool = "no" in YesNo, AtStart;

        /// Discards the contents of the SSD tier at startup.
        l2_reset: bool = "no" in YesNo, AtStart;

        /// Admission threshold: an item is written to the SSD once it has been evicted this many times, or if it was
        /// accessed since it was stored. 1 admits every item. All count as accessed under policies other than S3-FIFO,
        /// and so do items above a tenth of a core's memory.
        l2_seen_min: u8 = "1" in Unsigned::<u8>(1..=255), AtStart;

        /// Maximum bytes written per second by all cores together, to limit SSD wear. 0 means no limit.
        l2_write_rate: u64 = "0" in Memory { range: MIB..=LONG_MAX, zero: true }, AtStart;

        /// Microseconds that a read may be queued for the SSD before the key is treated as a miss. "auto" tolerates
        /// bursts, and drops reads only while they arrive faster than the SSD serves them. A read that has begun may
        /// take this long too, and at least 0.5 s.
        l2_queue_us: Option<u32> = "auto" in QueueTime, AtStart;

        /// Maximum number of SSD reads in flight per core.
        l2_read_depth: u16 = "128" in Unsigned::<u16>(1..=1024), AtStart;

        /// File with the encryption key of the SSD tier, as a line of 64 hex digits. Further lines hold older keys, for
        /// data that was written with them. Empty disables encryption.
        l2_key_file: Option<PathBuf> = "" in Path::FILE, AtStart;

        /// Directory on a memory file system for the index, so that the index survives a crash of the process.
        l2_index_path: PathBuf = "/dev/shm" in Directory, AtStart;
    }

    "Snapshots" {
        /// Directory for the snapshot and the AOF. It must exist.
        dir: PathBuf = "./" in Directory, Protected;

        /// File name of the snapshot.
        dbfilename: String = "dump.rdb" in FileName("dbfilename"), Protected;

        /// Compresses strings with LZF in snapshots, full syncs and the AOF base file.
        rdbcompression: bool = "yes" in YesNo, AnyTime;

        /// File with the encryption key for snapshots and the AOF, in the format of l2-key-file; both may name the same
        /// file. Empty writes unencrypted files that Redis can read.
        save_key_file: Option<PathBuf> = "" in Path::FILE, AnyTime;

        /// How to load a file that contains module values: "refuse" rejects the file, "skip" omits those keys and logs
        /// them.
        module_values: ModuleValues = "refuse" in Choice::<ModuleValues>::new(), AtStart;

        /// Starts with the readable part of a corrupt file instead of failing. The file is kept under another name.
        load_damaged: bool = "no" in YesNo, AtStart;
    }

    "Backups" {
        /// Where backups are stored: s3://BUCKET/PREFIX, or file:///PATH for a mounted file system. Empty disables
        /// backups. See docs/operate/backups.md.
        backup_url: Option<bucket::Url> = "" in BucketUrl, Protected;

        /// Name under which the backups are stored, the same on all nodes of a cluster. A server that replaces another
        /// needs that one's name for a warm start. Empty uses HOST-PORT, or in a cluster its ID.
        backup_name: Option<String> = "" in BackupName, Protected;

        /// Seconds between the backups of a primary. 0 takes them only on request.
        backup_interval: Duration = "3600" in Seconds::ANY, AnyTime;

        /// Number of the newest backups to keep for each slot. 0 keeps all.
        backup_keep: u32 = "7" in Unsigned::<u32>(0..=1000), AnyTime;

        /// Number of days, in UTC, whose last backup is also kept.
        backup_keep_daily: u32 = "7" in Unsigned::<u32>(0..=1000), AnyTime;

        /// Number of weeks whose last backup is also kept.
        backup_keep_weekly: u32 = "4" in Unsigned::<u32>(0..=1000), AnyTime;

        /// Seconds that one request to the bucket may take. A request transfers at most 8 MiB of a backup.
        backup_timeout: Duration = "60" in Seconds(1..=3600), AtStart;

        /// Uploads the snapshot of a clean shutdown, and loads it at the next start under the same backup-name, on any
        /// host. The server then does not start without its bucket. Only for a standalone primary with save points.
        backup_on_shutdown: bool = "no" in YesNo, AtStart;

        /// Number of the most read origin keys whose names are stored beside the backups. A new primary reads them from
        /// their origins. 0 disables this warm start.
        backup_hot_keys: u32 = "100000" in Unsigned::<u32>(0..=5_000_000), AnyTime;

        /// Seconds between updates of the list of hot keys.
        backup_hot_keys_interval: Duration = "300" in Seconds(1..=86_400), AnyTime;

        /// Hot keys per second that a warm start reads from the origins.
        backup_warm_rate: u32 = "2000" in Unsigned::<u32>(1..=100_000), AnyTime;
    }

    "Buckets" {
        /// URL of the S3-compatible service for backups and origins. Empty uses AWS_ENDPOINT_URL, or else Amazon S3.
        bucket_endpoint: Option<String> = "" in ServiceUrl, Protected;

        /// Region of the buckets. Empty uses AWS_REGION, or else us-east-1.
        bucket_region: Option<String> = "" in Word { example: "eu-west-1" }, AtStart;

        /// Access key ID. Empty uses bucket-credentials-file, AWS_ACCESS_KEY_ID or ~/.aws/credentials, in this order.
        bucket_access_key_id: Option<String> = "" in Word { example: "pinion" }, AtStart;

        /// Secret key of bucket-access-key-id. CONFIG GET does not show it.
        bucket_secret_key: Option<bucket::Hidden> = "" in Credential, AtStart;

        /// File that contains the secret key, as an alternative to bucket-secret-key. Changes apply within a second.
        bucket_secret_key_file: Option<PathBuf> = "" in Path::FILE, AtStart;

        /// Session token of a temporary bucket-access-key-id. CONFIG GET does not show it.
        bucket_session_token: Option<bucket::Hidden> = "" in Credential, AtStart;

        /// File in the format of ~/.aws/credentials. Changes apply within a second.
        bucket_credentials_file: Option<PathBuf> = "" in Path::FILE, AtStart;

        /// Profile in the credentials file. Empty uses AWS_PROFILE, or else "default".
        bucket_profile: Option<String> = "" in Word { example: "cache" }, AtStart;

        /// Without other credentials, uses the IAM role of this instance, task or pod. Only this setting lets Pinion
        /// contact the cloud's metadata service.
        bucket_instance_role: bool = "no" in YesNo, AtStart;

        /// Puts the bucket's name into the path of a request. With no, it is in the host name (virtual-hosted style).
        bucket_force_path_style: bool = "yes" in YesNo, AtStart;

        /// Sends a SHA-256 checksum with each upload, as Object Lock requires. Set no if the service refuses it.
        bucket_checksums: bool = "yes" in YesNo, AtStart;

        /// Server-side encryption of uploads: AES256, aws:kms or aws:kms:dsse. Empty uses the bucket's default.
        bucket_sse: Option<String> = "" in Word { example: "aws:kms" }, AtStart;

        /// ID, alias or ARN of the KMS key for uploads. It implies aws:kms.
        bucket_sse_kms_key_id: Option<String> = "" in Word { example: "alias/pinion" }, AtStart;

        /// Sends unsigned requests, for public buckets.
        bucket_anonymous: bool = "no" in YesNo, AtStart;

        /// Certificates of the CAs that sign the endpoint's certificate, in PEM format. Empty uses AWS_CA_BUNDLE, or
        /// else the system's CAs.
        bucket_ca_file: Option<PathBuf> = "" in Path::FILE, AtStart;
    }

    "Append-only file" {
        /// When the AOF is flushed to disk: "always" before the reply to a write, "everysec" about once per second,
        /// "no" when the operating system decides.
        appendfsync: AppendSync = "everysec" in Choice::<AppendSync>::new(), AnyTime;

        /// Name of the AOF's directory, inside dir.
        appenddirname: String = "appendonlydir" in FileName("appenddirname"), AtStart;

        /// Prefix of the AOF's file names.
        appendfilename: String = "appendonly.aof" in FileName("appendfilename"), AtStart;

        /// Rewrites the AOF when it has grown by this percentage of its base size. 0 disables automatic rewrites.
        auto_aof_rewrite_percentage: u32 = "100" in Unsigned::<u32>(0..=INT_MAX), AnyTime;

        /// Minimum size of the AOF for an automatic rewrite.
        auto_aof_rewrite_min_size: u64 = "64mb" in Memory { range: 1..=1024 * GIB, zero: true }, AnyTime;

        /// Loads an AOF whose last command is truncated, and drops that command.
        aof_load_truncated: bool = "yes" in YesNo, AnyTime;
    }

    "Replication" {
        /// Primary to replicate from, as "HOST PORT": a Pinion, Redis or Valkey server. Empty runs as a primary. Use
        /// REPLICAOF to change it at run time.
        replicaof: Option<Primary> = "" in PrimaryAddress, AtStart;

        /// User name for authenticating with the primary. Empty uses its default user.
        masteruser: String = "" in UserName, AnyTime;

        /// Password for authenticating with the primary. Empty sends none.
        masterauth: Secret = "" in SecretText, AnyTime;

        /// Address that this replica announces to its primary. Empty uses the source address of the connection.
        replica_announce_ip: String = "" in UserName, AnyTime;

        /// Port that this replica announces to its primary. 0 uses the port it listens on.
        replica_announce_port: u16 = "0" in Unsigned::<u16>(0..=65535), AnyTime;

        /// Size of the replication backlog, which allows a partial resync after a disconnect. It is capped at a
        /// sixteenth of maxmemory, and allocated when the first replica connects.
        repl_backlog_size: u64 = "64mb" in Memory { range: 1..=1024 * GIB, zero: false }, AnyTime;

        /// Seconds after the last replica disconnects before the backlog is freed.
        repl_backlog_ttl: Duration = "3600" in Seconds::ANY, AnyTime;

        /// Seconds of silence before a replication link is closed.
        repl_timeout: Duration = "60" in Seconds(1..=INT_MAX as u64), AnyTime;

        /// Seconds between the primary's pings to its replicas.
        repl_ping_replica_period: Duration = "10" in Seconds(1..=INT_MAX as u64), AnyTime;

        /// A replica counts toward min-replicas-to-write only if it has acknowledged within this many seconds. 0 counts
        /// every replica.
        min_replicas_max_lag: Duration = "10" in Seconds::ANY, AnyTime;

        /// Seconds that a shutdown waits, with writes paused, for replicas to catch up. 0 does not wait.
        shutdown_timeout: Duration = "10" in Seconds::ANY, AnyTime;
    }

    "Process" {
        /// Tuning plan for this host, written by pinion-tune: cores, memory, SSDs and more. The config file and flags
        /// override it.
        plan: Option<PathBuf> = "" in Path::FILE, AtStart;

        /// CPUs to run on. Each runs one event loop that owns a share of the keys. "all" uses as many as the affinity
        /// mask and the cgroup's quota allow, and "auto" one. A list, such as "0-3,8", has CPU numbers, not a count.
        cores: Cores = "auto" in CoreList { count_max: cache::CORES_MAX }, AtStart;

        /// Number of event loops, if it should not follow from cores. 0 means that it does.
        threads: u32 = "0" in Unsigned::<u32>(0..=cache::CORES_MAX as u32), AtStart;

        /// I/O backend. "auto" uses io_uring and falls back to epoll where it is blocked, as in most containers.
        /// "uring" fails without io_uring. "glommio" is for comparison, and needs a binary built with that feature.
        runtime: Runtime = "auto" in RuntimeName, AtStart;

        /// Maximum microseconds that an idle core polls for work before it sleeps. 0 sleeps immediately.
        spin_us: u32 = "20" in Unsigned::<u32>(0..=1000), AnyTime;

        /// Microseconds that an idle core polls the network card's queues (NAPI busy polling) before it waits for an
        /// interrupt. It needs io_uring and Linux 6.9, and has no effect on loopback.
        busy_poll_us: u32 = "0" in Unsigned::<u32>(0..=1000), AtStart;

        /// The SCHED_FIFO priority of the cores, or 0 for none. A core then ignores `spin-us`, and has normal priority
        /// while it is more than 92% busy. The process needs RLIMIT_RTPRIO above this value, or CAP_SYS_NICE.
        realtime_priority: u8 = "0" in Unsigned::<u8>(0..=98), AtStart;

        /// Log verbosity.
        loglevel: LogLevel = "notice" in Choice::<LogLevel>::new(), AnyTime;

        /// Log format: plain text, or one JSON object per line for log collectors.
        log_format: LogFormat = "text" in Choice::<LogFormat>::new(), AtStart;

        /// File to append the log to. Empty logs to standard error. SIGHUP reopens the file, for logrotate.
        logfile: Option<PathBuf> = "" in Path::FILE, AtStart;

        /// Keeps key names, commands' arguments and origins' error messages out of the log. What scripts pass to
        /// redis.log is still logged.
        hide_user_data_from_log: bool = "no" in YesNo, AtStart;
    }

    "Monitoring" {
        /// Address and port of the HTTP server for the dashboard, /metrics, /livez, /healthz and /readyz. Empty
        /// disables it. Only key names need a login. redis_exporter has the same default port; if that is taken, Pinion
        /// starts without HTTP.
        metrics_bind: Option<SocketAddr> = "127.0.0.1:9121" in Endpoint, AtStart;

        /// Problems that the dashboard, pinion-ctl and the metric pinion_problem do not report, by their IDs in the
        /// runbooks.
        ignore_problems: Vec<&'static str> = "" in ProblemIds, AnyTime;

        /// Samples keys for PINION ADVISE. That takes a 64th of maxmemory, and at most 8 MB.
        advisor: bool = "yes" in YesNo, AnyTime;

        /// Key prefixes that PINION ADVISE reports as one family each, besides those that it finds itself.
        advisor_families: Vec<String> = "" in Prefixes, AnyTime;

        /// Lets the advisor change the parameters of allkeys-s3fifo, when others keep doing better in its simulation.
        eviction_tuning: bool = "yes" in YesNo, AnyTime;

        /// Memory for predictive prefetch, which reads keys from the SSD tier or an origin before clients ask for them.
        /// It takes 96 bytes per key, and is part of maxmemory. 0 turns prefetch off.
        prefetch_memory: u64 = "0" in Memory { range: 1 << 20..=1 << 36, zero: true }, AtStart;
    }

    "Cluster" {
        /// Runs as a node of a cluster, which serves a share of the slots and redirects clients for the others. See
        /// docs/operate/cluster.md.
        cluster_enabled: bool = "no" in YesNo, AtStart;

        /// Nodes to contact in order to join a cluster, or to form a new one with them. The list may include this node,
        /// and a host name may resolve to several addresses. Implies cluster-enabled.
        cluster_seeds: Vec<Seed> = "" in Seeds, AtStart;

        /// File with the password that nodes need to join, in the format of requirepass-file. Empty lets them join as a
        /// user that may do everything: with masteruser and masterauth, or with requirepass.
        cluster_password_file: Option<PathBuf> = "" in Path::FILE, AtStart;

        /// Replicas per primary, which the nodes that have cluster-seeds maintain. The highest value of any node
        /// applies.
        cluster_replicas: u16 = "0" in Unsigned::<u16>(0..=100), AnyTime;

        /// Migrates slots automatically until every primary has its share, such as after nodes have joined. Set it on
        /// all nodes.
        cluster_auto_rebalance: bool = "no" in YesNo, AnyTime;

        /// Fails over a primary that CLUSTER HEALTH shows as degraded to a healthy replica, without data loss. Set it
        /// on all nodes.
        cluster_auto_handover: bool = "no" in YesNo, AnyTime;

        /// Seconds that cluster-auto-rebalance waits for new nodes before it merges shards, when so many nodes have
        /// left that some primaries lack replicas.
        cluster_shrink_delay: Duration = "300" in Seconds::ANY, AnyTime;

        /// Seconds that a shutdown may take to leave the cluster: to fail over or migrate the slots, and to be
        /// forgotten. With 0, the node only fails over, and stays a member.
        cluster_leave_timeout: Duration = "0" in Seconds::ANY, AnyTime;

        /// Never promotes this replica automatically. CLUSTER FAILOVER still does.
        cluster_replica_no_failover: bool = "no" in YesNo, AnyTime;

        /// Does not promote this replica automatically if it was disconnected from its primary for longer than this
        /// many times cluster-node-timeout, plus repl-ping-replica-period. 0 promotes it however far behind it is.
        cluster_replica_validity_factor: u32 = "10" in Unsigned::<u32>(0..=INT_MAX), AnyTime;

        /// Lets this replica move to a primary that lacks replicas.
        cluster_allow_replica_migration: bool = "yes" in YesNo, AnyTime;

        /// Replicas that must stay with this replica's primary for it to move to another one. At least one always does.
        cluster_migration_barrier: u32 = "1" in Unsigned::<u32>(0..=INT_MAX), AnyTime;

        /// Failure domain of this node, such as a rack or a cloud zone. Replicas and voters are spread across zones.
        availability_zone: String = "" in ZoneName, AtStart;

        /// File in dir where the node stores the cluster state, in Redis's format. The consensus log is stored next to
        /// it, in a file whose name ends in .log.
        cluster_config_file: String = "nodes.conf" in FileName("cluster-config-file"), AtStart;

        /// TCP port of the cluster bus, on the bind addresses. 0 uses the client port plus 10000.
        cluster_port: u16 = "0" in Unsigned::<u16>(0..=65535), AtStart;

        /// TLS port to announce to clients and other nodes, for NAT and port mapping. 0 announces tls-port.
        cluster_announce_tls_port: u16 = "0" in Unsigned::<u16>(0..=65535), AnyTime;

        /// Milliseconds that a primary may keep serving without contact with the cluster, after which a replica
        /// takes over. At least 100. The Raft leader's value applies, so set it on all nodes.
        cluster_node_timeout: u64 = "1000" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Milliseconds that a primary's cores, replication or AOF may be stuck before its lease is no longer renewed,
        /// if a replica can take over. At least 500. 0 stands for cluster-node-timeout.
        cluster_stall_timeout: u64 = "0" in Unsigned::<u64>(0..=LONG_MAX), AnyTime;

        /// Seconds that this primary's shard waits for a replica that may have newer data, after a restart or in a
        /// failover. It then serves without that data. 0 waits without limit.
        cluster_replica_wait: Duration = "0" in Seconds::ANY, AnyTime;
    }

    FIXED_VALUE {
        /// Number of databases.
        databases: Fixed = "16" in Only { value: "16", hint: "clients can SELECT 0 to 15" }, AtStart;

        /// Running in the background is not supported.
        daemonize: Fixed = "no" in Only { value: "no", hint: "start it with systemd, or with & in a shell" }, AtStart;

        /// Number of I/O threads.
        io_threads: Fixed = "1" in Only { value: "1", hint: "use the cores setting instead" }, AtStart;

        /// Total client memory above which clients are evicted.
        maxmemory_clients: Fixed = "0" in OnlyZero { hint: "the limit is derived from maxmemory" }, AnyTime;
    }

    NO_EFFECT {
        /// Keys sampled per eviction.
        maxmemory_samples: u32 = "5" in Unsigned::<u32>(1..=64), AnyTime;

        /// Effort spent on eviction.
        maxmemory_eviction_tenacity: u32 = "10" in Unsigned::<u32>(0..=100), AnyTime;

        /// Growth rate of the LFU counter.
        lfu_log_factor: u32 = "10" in Unsigned::<u32>(0..=INT_MAX), AnyTime;

        /// Minutes between decrements of the LFU counter.
        lfu_decay_time: u32 = "1" in Unsigned::<u32>(0..=INT_MAX), AnyTime;

        /// Frees evicted values asynchronously.
        lazyfree_lazy_eviction: bool = "yes" in YesNo, AnyTime;

        /// Frees expired values asynchronously.
        lazyfree_lazy_expire: bool = "yes" in YesNo, AnyTime;

        /// Frees overwritten values asynchronously.
        lazyfree_lazy_server_del: bool = "yes" in YesNo, AnyTime;

        /// Makes DEL behave like UNLINK.
        lazyfree_lazy_user_del: bool = "yes" in YesNo, AnyTime;

        /// Makes FLUSHALL behave like FLUSHALL ASYNC.
        lazyfree_lazy_user_flush: bool = "yes" in YesNo, AnyTime;

        /// Effort spent on active expiry.
        active_expire_effort: u32 = "1" in Unsigned::<u32>(1..=10), AnyTime;

        /// Has no effect: a nearly full server always defragments.
        activedefrag: bool = "no" in YesNo, AnyTime;

        /// Enables rehashing in the background.
        activerehashing: bool = "yes" in YesNo, AnyTime;

        /// Background task runs per second.
        hz: u32 = "10" in Unsigned::<u32>(1..=500), AnyTime;

        /// Scales hz with the number of clients.
        dynamic_hz: bool = "yes" in YesNo, AnyTime;

        /// Uncompressed nodes at each end of a list.
        list_compress_depth: u32 = "0" in Unsigned::<u32>(0..=INT_MAX), AnyTime;
    }
} }

impl Settings {
    /// Forgets `requirepass-file` once CONFIG SET has replaced the password.
    fn drop_stale_file(&mut self) {
        if !self.requirepass.is_from_file() {
            self.requirepass_file = None;
        }
    }

    /// Keeps the file as the password's source if CONFIG SET wrote back the same password.
    fn keep_password_file(&mut self, before: &Settings) {
        if before.requirepass.is_from_file() && before.requirepass.expose() == self.requirepass.expose() {
            self.requirepass = before.requirepass.clone();
        }
    }

    /// Rejects a start with less memory than a shard needs. A running server may be set lower: it then evicts what it
    /// can and rejects writes.
    fn require_memory(&self) -> Result<(), (&'static str, InvalidValue)> {
        if self.maxmemory >= MEMORY_BYTES_MIN {
            return Ok(());
        }
        let least = format_bytes(MEMORY_BYTES_MIN);
        let reason = format!("{} bytes is too little", self.maxmemory);
        Err(("maxmemory", InvalidValue::new(reason, format!("set it to {least} or more"))))
    }

    /// Resolves host-dependent values and rejects incompatible settings.
    ///
    /// Afterwards `maxmemory` is a number of bytes, never 0.
    fn resolve(&mut self, limits: &HostLimits) -> Result<(), (&'static str, InvalidValue)> {
        self.drop_stale_file();
        if let Some(bytes) = memory_share(self.maxmemory, limits.memory_bytes) {
            self.maxmemory = bytes.max(1);
        }
        if let Some(bytes) = memory_share(self.script_memory_limit, limits.memory_bytes) {
            self.script_memory_limit = bytes.max(1 << 20);
        }
        if self.maxmemory == 0 {
            self.maxmemory = limits.memory_bytes / 2;
            if self.maxmemory < MEMORY_BYTES_MIN {
                let reason = format!("half of the {} bytes that this host allows is too little", limits.memory_bytes);
                let least = format_bytes(MEMORY_BYTES_MIN);
                let hint = format!("give the process twice {least}, or set it to {least}");
                return Err(("maxmemory", InvalidValue::new(reason, hint)));
            }
        }
        self.resolve_threads(limits)?;
        self.check_ports()?;
        self.cluster_enabled |= !self.cluster_seeds.is_empty();
        self.check_cluster()?;
        self.check_tls()?;
        self.check_backups()?;
        if self.maxmemory > 0 && self.prefetch_memory > self.maxmemory / 4 {
            return Err(("prefetch-memory", InvalidValue::new("it is over a quarter of maxmemory", "lower it")));
        }
        if !self.l2_path.is_empty() && self.l2_size == 0 {
            return Err(("l2-path", InvalidValue::new("l2-size is not set", "set it to the disk space to use")));
        }
        let has_port = [self.port, self.memcached_port, self.direct_ports] != [0; 3] || self.has_tls_ports();
        if !has_port && self.unixsocket.is_none() && self.memcached_unixsocket.is_none() {
            let reason = "port and memcached-port are 0, and there is no Unix socket: no client could connect";
            return Err(("port", InvalidValue::new(reason, "set one of them")));
        }
        Ok(())
    }
}
