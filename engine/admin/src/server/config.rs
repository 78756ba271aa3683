//! CONFIG, which reads and changes settings by their Redis names.

use interface::spec::keys::is_any;
use protocol::Reply;

use cache::config::set_failed;
use cache::dispatch::{Cache, Outcome};
use interface::spec::{Spec, flag};
use interface::text::glob::{self, Case};
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};

/// Settings whose values are secrets.
const SECRET_SETTINGS: &[&str] = &[
    "requirepass",
    "masterauth",
    "primaryauth",
    "masteruser",
    "user",
    "primaryuser",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
    "bucket-secret-key",
    "bucket-session-token",
];

pub(crate) const CONFIG: Spec = Spec {
    name: "config",
    arity: -2,
    since: "2.0.0",
    summary: "A container for configuration commands.",
    ..Spec::PLAIN
};

const SUBCOMMAND: Spec =
    Spec { flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE, since: "2.0.0", ..Spec::PLAIN };

pub(crate) const CONFIG_GET: Spec = Spec {
    name: "config|get",
    arity: -3,
    syntax: "parameter [parameter ...]",
    summary: "Returns the settings whose names match the patterns.",
    complexity: "O(N) where N is the number of patterns",
    ..SUBCOMMAND
};

pub(crate) fn get(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    let patterns = call.args_from(2);
    let matching = |name: &str| patterns.iter().find(|arg| glob::matches(arg.bytes(), name.as_bytes(), Case::Ignored));
    let mut found: Vec<(&[u8], String)> = Vec::new();
    for name in cache.config.names() {
        let Some(pattern) = matching(name) else { continue };
        let Some(value) = cache.config.get(name) else { continue };
        // An exact name is echoed in the client's case. A pattern match uses the canonical name.
        let is_name = pattern.bytes().eq_ignore_ascii_case(name.as_bytes());
        found.push((if is_name { pattern.bytes() } else { name.as_bytes() }, value));
    }
    reply.map(found.len());
    for (name, value) in found {
        reply.bulk(name);
        reply.bulk(value.as_bytes());
    }
}

pub(crate) const CONFIG_SET: Spec = Spec {
    name: "config|set",
    arity: -4,
    syntax: "parameter value [parameter value ...]",
    flags: SUBCOMMAND.flags | flag::QUERIES_CORES,
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    summary: "Changes one or more settings atomically.",
    complexity: "O(N) where N is the number of settings",
    is_secret: |request, at| at > 2 && at % 2 == 1 && is_any(request.arg(at - 1), SECRET_SETTINGS),
    ..SUBCOMMAND
};

/// Settings are process-wide: they are changed once, and then every core applies them.
pub(crate) fn set(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let args = call.args_from(2);
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::SYNTAX);
    }
    let mut pairs: Vec<(&str, &str)> = Vec::with_capacity(args.len() / 2);
    for pair in args.as_chunks::<2>().0 {
        let name = known_name(cache, pair[0].bytes())?;
        if pairs.iter().any(|(other, _)| *other == name) {
            return Err(CommandError::new(set_failed(name, "duplicate parameter")));
        }
        let value = std::str::from_utf8(pair[1].bytes());
        pairs.push((name, value.map_err(|_| CommandError::new(set_failed(name, "argument must be UTF-8 text")))?));
    }
    let password = pairs.iter().find(|(name, _)| *name == "requirepass");
    let password = password.map(|(_, password)| Some(*password).filter(|password| !password.is_empty()));
    if password.is_some_and(|password| password != cache.settings.password()) && cache.acl.shared.ignores_requirepass()
    {
        let reason = "the cluster's users define the default user; change it with ACL SETUSER";
        return Err(CommandError::new(set_failed("requirepass", reason)));
    }
    cache.config.set(&pairs).map_err(CommandError::new)?;
    if password.is_some() {
        cache.acl.shared.set_requirepass(cache.config.cache_settings().requirepass.accepted());
    }
    cache.gather_ok(call.command, reply, Cache::apply_settings)
}

pub(crate) const CONFIG_RESETSTAT: Spec = Spec {
    name: "config|resetstat",
    arity: 2,
    flags: SUBCOMMAND.flags | flag::BARRIER | flag::QUERIES_CORES | flag::REPORTS_COUNTERS,
    summary: "Resets the statistics that INFO reports.",
    ..SUBCOMMAND
};

pub(crate) fn resetstat(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    cache.gather_ok(call.command, reply, |cache| {
        (cache.statistics, cache.reads) = Default::default();
        cache.acl.shared.reset_failed_login_counts();
        cache.shards.reset_removal_counts();
        cache.server_info_at_reset = cache.server_info.clone();
        cache.primary_role.reset_stats();
        cache.replica_role.reset_stats();
    })
}

pub(crate) const CONFIG_REWRITE: Spec = Spec {
    name: "config|rewrite",
    arity: 2,
    since: "2.8.0",
    summary: "Writes the current settings to the configuration file.",
    ..SUBCOMMAND
};

pub(crate) fn rewrite(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    cache.config.rewrite().map_err(CommandError::new)?;
    reply.ok();
    Ok(())
}

fn known_name(cache: &Cache, given: &[u8]) -> Result<&'static str, CommandError> {
    let found = cache.config.names().iter().find(|name| name.as_bytes().eq_ignore_ascii_case(given));
    found.copied().ok_or_else(|| {
        let given = String::from_utf8_lossy(given);
        CommandError::new(format!("ERR Unknown option or number of arguments for CONFIG SET - '{given}'"))
    })
}

pub(crate) const CONFIG_HELP: Spec = Spec {
    name: "config|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    since: "5.0.0",
    summary: "Returns help text for the subcommands.",
    ..SUBCOMMAND
};

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn settings_are_read_by_pattern() {
        check(&[
            ("CONFIG GET maxmemory", "['maxmemory' '67108864']"),
            ("CONFIG GET MaxMemory", "['MaxMemory' '67108864']"),
            ("CONFIG GET MAXMEM*Y", "['maxmemory' '67108864' 'maxmemory-policy' 'allkeys-s3fifo']"),
            ("CONFIG GET *-POLICY MAXMEMORY", "['MAXMEMORY' '67108864' 'maxmemory-policy' 'allkeys-s3fifo']"),
            ("CONFIG GET maxmem*", "['maxmemory' '67108864' 'maxmemory-policy' 'allkeys-s3fifo']"),
            ("CONFIG GET maxmemory require*", "['maxmemory' '67108864' 'requirepass' '']"),
            ("CONFIG GET maxmemory max*y", "['maxmemory' '67108864' 'maxmemory-policy' 'allkeys-s3fifo']"),
            ("CONFIG GET none", "[]"),
            ("HELLO 3", "..."),
            ("CONFIG GET maxmemory", "{'maxmemory' '67108864'}"),
        ]);
    }

    #[test]
    fn config_set_is_atomic() {
        let mut rig = Rig::new();
        rig.check(&[
            ("CONFIG SET maxmemory 33554432 maxmemory-policy noeviction", "+OK"),
            ("CONFIG GET maxmemory", "['maxmemory' '33554432']"),
            (
                "CONFIG SET maxmemory 67108864 foo 1",
                "-ERR Unknown option or number of arguments for CONFIG SET - 'foo'",
            ),
            (
                "CONFIG SET maxmemory 67108864 MAXMEMORY 67108864",
                "-ERR CONFIG SET failed (possibly related to argument 'maxmemory') - duplicate parameter",
            ),
            ("CONFIG SET maxmemory", "-ERR wrong number of arguments for 'config|set' command"),
            ("CONFIG SET maxmemory 1 x", "-ERR syntax error"),
            (
                "CONFIG SET maxmemory-policy noeviction maxmemory x",
                "-ERR CONFIG SET failed (possibly related to argument 'maxmemory') - argument must be a memory value",
            ),
            ("CONFIG GET maxmemory", "['maxmemory' '33554432']"),
        ]);
    }

    #[test]
    fn every_core_applies_a_change() {
        let mut rig = Rig::on_cores(3);
        rig.check(&[("CONFIG SET maxmemory 33554432 maxmemory-policy noeviction", "+OK")]);
        rig.node().each(|cache| {
            assert_eq!(cache.usage().limit_bytes, 33_554_432 / 3);
        });
    }

    #[test]
    fn rewrite_fails_without_a_config_file() {
        check(&[
            ("CONFIG REWRITE", "-ERR The server is running without a config file"),
            ("CONFIG REWRITE x", "-ERR wrong number of arguments for 'config|rewrite' command"),
        ]);
    }

    #[test]
    fn resetstat_resets_the_counters() {
        let mut rig = Rig::new();
        rig.check(&[("GET k", "nil"), ("CONFIG RESETSTAT", "+OK")]);
        assert!(rig.run("INFO stats").contains("keyspace_misses:0"));
    }
}
