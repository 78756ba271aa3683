//! Settings that exist only in Redis 7.0: how CONFIG GET and SET handle them, and why Pinion lacks them.
//!
//! Settings that only tune Redis are stored and reported, so that tools which set them keep working.
//!
//! These names are not flags or config file keys, and setting them has no effect.

use cache::config::{INT_MAX, Integer, InvalidValue, Kind, LONG_MAX, Memory, YesNo};

use super::PATH_BYTES_MAX;

/// A Redis 7.0 setting that Pinion lacks.
pub(super) struct RedisOnly {
    /// The name in CONFIG.
    pub name: &'static str,
    /// Redis's default, as CONFIG GET shows it.
    pub default: &'static str,
    accepts: Accepts,
}

/// The values that a setting accepts.
enum Accepts {
    YesNo,
    Number(i64, i64),
    Numbers(usize, i64, i64),
    /// A memory size with this minimum.
    Bytes(u64),
    Text,
    OneOf(&'static [&'static str]),
    /// Any of these, separated by spaces.
    SomeOf(&'static [&'static str]),
    /// Only the default, since the setting is immutable in Redis too.
    AtStart,
}

const INT: i64 = INT_MAX as i64;
const LONG: i64 = i64::MAX;

const fn only(name: &'static str, default: &'static str, accepts: Accepts) -> RedisOnly {
    RedisOnly { name, default, accepts }
}

/// The settings of Redis 7.0, excluding hidden ones.
pub(super) const TABLE: &[RedisOnly] = &[
    // Snapshots and the append-only file.
    only("rdbchecksum", "yes", Accepts::AtStart),
    only("rdb-del-sync-files", "no", Accepts::YesNo),
    only("rdb-save-incremental-fsync", "yes", Accepts::YesNo),
    only("sanitize-dump-payload", "no", Accepts::OneOf(&["no", "yes", "clients"])),
    only("no-appendfsync-on-rewrite", "no", Accepts::YesNo),
    only("aof-use-rdb-preamble", "yes", Accepts::YesNo),
    only("aof-timestamp-enabled", "no", Accepts::YesNo),
    only("aof-rewrite-incremental-fsync", "yes", Accepts::YesNo),
    only("aof-disable-auto-gc", "no", Accepts::YesNo),
    // Replicas.
    only("replica-lazy-flush", "no", Accepts::YesNo),
    only("replica-ignore-maxmemory", "yes", Accepts::YesNo),
    only("replica-ignore-disk-write-errors", "no", Accepts::YesNo),
    only("propagation-error-behavior", "ignore", Accepts::OneOf(&["ignore", "panic", "panic-on-replicas"])),
    only("repl-disable-tcp-nodelay", "no", Accepts::YesNo),
    only("repl-diskless-sync", "yes", Accepts::YesNo),
    only("repl-diskless-sync-delay", "5", Accepts::Number(0, INT)),
    only("repl-diskless-sync-max-replicas", "0", Accepts::Number(0, INT)),
    only("repl-diskless-load", "disabled", Accepts::OneOf(&["disabled", "on-empty-db", "swapdb"])),
    // Redis Cluster.
    only("cluster-allow-pubsubshard-when-down", "yes", Accepts::YesNo),
    only("cluster-link-sendbuf-limit", "0", Accepts::Bytes(0)),
    // TLS.
    only("tls-auto-reload-interval", "0", Accepts::Number(0, INT)),
    only("tls-dh-params-file", "", Accepts::Text),
    only("tls-prefer-server-ciphers", "no", Accepts::YesNo),
    only("tls-session-cache-size", "20480", Accepts::Number(0, INT)),
    // Modules.
    only("enable-protected-configs", "no", Accepts::AtStart),
    only("enable-module-command", "no", Accepts::AtStart),
    // Memory.
    only("active-defrag-cycle-min", "1", Accepts::Number(1, 99)),
    only("active-defrag-cycle-max", "25", Accepts::Number(1, 99)),
    only("active-defrag-threshold-lower", "10", Accepts::Number(0, 1000)),
    only("active-defrag-threshold-upper", "100", Accepts::Number(0, 1000)),
    only("active-defrag-ignore-bytes", "104857600", Accepts::Bytes(1)),
    only("active-defrag-max-scan-fields", "1000", Accepts::Number(1, LONG)),
    only("jemalloc-bg-thread", "yes", Accepts::YesNo),
    only("disable-thp", "yes", Accepts::AtStart),
    only("oom-score-adj", "no", Accepts::OneOf(&["no", "yes", "relative", "absolute"])),
    only("oom-score-adj-values", "0 200 800", Accepts::Numbers(3, -2000, 2000)),
    // The process.
    only("always-show-logo", "no", Accepts::AtStart),
    only("bind-source-addr", "", Accepts::Text),
    only("crash-log-enabled", "yes", Accepts::YesNo),
    only("crash-memcheck-enabled", "yes", Accepts::YesNo),
    only("ignore-warnings", "", Accepts::Text),
    only("io-threads-do-reads", "no", Accepts::AtStart),
    only("pidfile", "", Accepts::AtStart),
    only("proc-title-template", "{title} {listen-addr} {server-mode}", Accepts::Text),
    only("set-proc-title", "yes", Accepts::AtStart),
    only("shutdown-on-sigint", "default", Accepts::SomeOf(&["default", "nosave", "now", "force"])),
    only("shutdown-on-sigterm", "default", Accepts::SomeOf(&["default", "nosave", "now", "force"])),
    only("socket-mark-id", "0", Accepts::AtStart),
    only("supervised", "no", Accepts::AtStart),
    only("syslog-enabled", "no", Accepts::AtStart),
    only("syslog-facility", "local0", Accepts::AtStart),
    only("syslog-ident", "redis", Accepts::AtStart),
    only("server_cpulist", "", Accepts::AtStart),
    only("bio_cpulist", "", Accepts::AtStart),
    only("aof_rewrite_cpulist", "", Accepts::AtStart),
    only("bgsave_cpulist", "", Accepts::AtStart),
];

/// Pairs of old and current name.
pub(super) const ALIASES: &[(&str, &str)] =
    &[("slave-lazy-flush", "replica-lazy-flush"), ("slave-ignore-maxmemory", "replica-ignore-maxmemory")];

/// Finds a setting by name or alias, ignoring case.
pub(super) fn find(name: &str) -> Option<&'static RedisOnly> {
    let alias = ALIASES.iter().find(|(alias, _)| alias.eq_ignore_ascii_case(name));
    let name = alias.map_or(name, |(_, name)| name);
    TABLE.iter().find(|setting| setting.name.eq_ignore_ascii_case(name))
}

/// All names and aliases.
pub(super) fn names() -> Vec<&'static str> {
    TABLE.iter().map(|setting| setting.name).chain(ALIASES.iter().map(|(alias, _)| *alias)).collect()
}

impl RedisOnly {
    /// Validates `text` and formats it for CONFIG GET. `now` is the current value.
    pub fn set(&self, text: &str, now: &str) -> Result<String, InvalidValue> {
        let of = |names: &'static [&'static str], word: &str| {
            let name = names.iter().find(|name| name.eq_ignore_ascii_case(word));
            let invalid =
                || InvalidValue::new(format!("argument(s) must be one of the following: {}", names.join(", ")), "");
            name.copied().ok_or_else(invalid)
        };
        match &self.accepts {
            Accepts::YesNo => shown(&YesNo, text),
            Accepts::Number(min, max) => shown(&Integer(*min..=*max), text),
            Accepts::Numbers(count, min, max) => {
                let words: Vec<&str> = text.split_ascii_whitespace().collect();
                let numbers: Result<Vec<String>, _> =
                    words.iter().map(|word| shown(&Integer(*min..=*max), word)).collect();
                match words.len() == *count {
                    true => numbers.map(|numbers| numbers.join(" ")),
                    false => Err(InvalidValue::new("wrong number of arguments", "")),
                }
            }
            Accepts::Bytes(min) => shown(&Memory { range: *min..=LONG_MAX, zero: *min == 0 }, text),
            Accepts::Text if text.len() > PATH_BYTES_MAX => {
                Err(InvalidValue::new(format!("argument must be at most {PATH_BYTES_MAX} bytes long"), ""))
            }
            Accepts::Text => Ok(text.to_owned()),
            Accepts::OneOf(names) => of(names, text).map(str::to_owned),
            Accepts::SomeOf(names) => {
                let words: Result<Vec<&str>, _> = text.split(' ').map(|word| of(names, word)).collect();
                words.map(|words| words.join(" "))
            }
            Accepts::AtStart if text == now => Ok(text.to_owned()),
            Accepts::AtStart => Err(InvalidValue::new("can't set immutable config", "")),
        }
    }
}

fn shown<K: Kind>(kind: &K, text: &str) -> Result<String, InvalidValue> {
    kind.parse(text).map(|value| kind.show(&value))
}

/// Name prefixes, with the reason why Pinion lacks those settings and an optional hint. The first match wins.
const REASONS: &[(&[&str], &str, &str)] = &[
    (&["include"], "includes are not supported", "put the settings into one file"),
    (&["rdma-"], "RDMA is not supported", ""),
    (&["loadmodule"], "modules are not supported", ""),
    (&["enable-protected-configs", "enable-module-command"], "Pinion does not need it", ""),
    (&["aof-", "no-appendfsync"], "this AOF option does not apply to Pinion", ""),
    (&["rdb-del-sync-files"], "this replication option does not apply to Pinion", ""),
    (&["rdb", "sanitize-dump"], "snapshots are always checksummed and never block clients", ""),
    (&["repl", "slave", "master", "primary"], "this replication option does not apply to Pinion", ""),
    (&["cluster-"], "this cluster option does not apply to Pinion", ""),
    (&["tls-"], "this TLS option does not apply to Pinion", ""),
    (&["lua-"], "this tunes Redis internals", ""),
    (
        &["server-cpulist", "server_cpulist", "bio", "aof_", "bgsave", "io-threads"],
        "Pinion has no such threads",
        "use the cores setting to choose CPUs",
    ),
    (
        &[
            "pidfile",
            "supervised",
            "syslog",
            "oom-score-adj",
            "unixsocketgroup",
            "crash-",
            "set-proc-title",
            "proc-title",
        ],
        "this is left to the service manager",
        "docs/operate/deployment.md describes the systemd unit",
    ),
    (&["shutdown-"], "a signal saves a last snapshot only if there are save points", "choose with save"),
    (
        &[
            "active-defrag",
            "always-show-logo",
            "jemalloc",
            "disable-thp",
            "events-per-io",
            "prefetch-batch",
            "list-",
            "stream-",
            "hash-",
        ],
        "this tunes Redis internals",
        "",
    ),
];

/// The reason and hint for a Redis or Valkey setting that Pinion lacks.
pub(super) fn explain(name: &str) -> Option<(&'static str, &'static str)> {
    let begins =
        |beginning: &&str| name.get(..beginning.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(beginning));
    let reason = REASONS.iter().find(|(names, ..)| names.iter().any(begins));
    reason.map(|(_, reason, hint)| (*reason, *hint))
}
