//! Lua scripts: EVAL, EVALSHA, their read-only variants, and SCRIPT.

pub(crate) mod function;

use protocol::Reply;

use interface::spec::{ACCESS_MODIFY, ACCESS_READ, Keys, Spec, category, flag};
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};

use crate::dispatch::{Cache, Outcome, proxy, script};
use crate::scripting::{KillOutcome, Scripts, key_count};

const NO_SCRIPT: CommandError = CommandError::text("NOSCRIPT No matching script. Please use EVAL.");

const RUN: Spec = Spec {
    arity: -3,
    flags: flag::NOSCRIPT
        | flag::STALE
        | flag::SKIP_MONITOR
        | flag::MAY_REPLICATE
        | flag::NO_MANDATORY_KEYS
        | flag::MOVABLEKEYS
        | flag::COMPLEX_ROUTING
        | flag::RUNS_SCRIPT,
    categories: category::SCRIPTING,
    keys: Keys::counted(2, 1, ACCESS_MODIFY),
    group: "scripting",
    since: "2.6.0",
    complexity: "Depends on the script.",
    ..Spec::PLAIN
};

/// Base spec of the read-only variants.
const READ: Spec = Spec {
    flags: RUN.flags & !flag::MAY_REPLICATE | flag::READONLY,
    keys: Keys::counted(2, 1, ACCESS_READ),
    since: "7.0.0",
    ..RUN
};

pub(crate) const SCRIPT: Spec = Spec {
    name: "script",
    arity: -2,
    group: "scripting",
    since: "2.6.0",
    summary: "A container for script commands.",
    ..Spec::PLAIN
};

const SCRIPT_BASE: Spec = Spec { flags: flag::NOSCRIPT, categories: category::SCRIPTING, ..SCRIPT };

pub(crate) const EVAL: Spec = Spec {
    name: "eval",
    syntax: "script numkeys [key [key ...]] [arg [arg ...]]",
    summary: "Runs a Lua script.",
    ..RUN
};

pub(crate) const EVAL_RO: Spec =
    Spec { name: "eval_ro", syntax: EVAL.syntax, summary: "Runs a read-only Lua script.", ..READ };

pub(crate) const EVALSHA: Spec = Spec {
    name: "evalsha",
    syntax: "sha1 numkeys [key [key ...]] [arg [arg ...]]",
    summary: "Runs a cached Lua script by its SHA-1 digest.",
    ..RUN
};

pub(crate) const EVALSHA_RO: Spec = Spec {
    name: "evalsha_ro",
    syntax: EVALSHA.syntax,
    summary: "Runs a cached read-only Lua script by its SHA-1 digest.",
    ..READ
};

pub(crate) fn eval(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let is_digest = call.is(&EVALSHA) || call.is(&EVALSHA_RO);
    let is_read_only = call.is(&EVAL_RO) || call.is(&EVALSHA_RO);
    key_count(call.request)?;
    let text = call.arg(1);
    let digest = Scripts::digest_of(text, is_digest).ok_or(NO_SCRIPT)?;
    let (body, limit_bytes) = ((!is_digest).then_some(text), cache.script_limit_bytes());
    let program = cache.scripts.find_script(cache.now, &digest, body, false, limit_bytes)?.ok_or(NO_SCRIPT)?;
    script::run(cache, call, program, is_read_only, reply)
}

pub(crate) const SCRIPT_LOAD: Spec = Spec {
    name: "script|load",
    arity: 3,
    syntax: "script",
    flags: flag::NOSCRIPT | flag::STALE,
    summary: "Compiles and caches a script and returns its SHA-1 digest.",
    complexity: "O(N) where N is the size of the script",
    ..SCRIPT_BASE
};

pub(crate) fn load(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let digest = Scripts::digest_of(call.arg(2), false).ok_or(NO_SCRIPT)?;
    cache.scripts.find_script(cache.now, &digest, Some(call.arg(2)), true, cache.script_limit_bytes())?;
    proxy::share_script(cache, call);
    reply.bulk(&digest);
    Ok(())
}

pub(crate) const SCRIPT_EXISTS: Spec = Spec {
    name: "script|exists",
    arity: -3,
    syntax: "sha1 [sha1 ...]",
    summary: "Returns whether each script is in the script cache.",
    complexity: "O(N) where N is the number of scripts",
    ..SCRIPT_BASE
};

pub(crate) fn exists(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    let digests = call.args_from(2);
    reply.array(digests.len());
    for digest in digests {
        let script =
            Scripts::digest_of(digest.bytes(), true).and_then(|digest| cache.scripts.script_cache.script(&digest));
        reply.integer(i64::from(script.is_some()));
    }
}

pub(crate) const SCRIPT_SHOW: Spec = Spec {
    name: "script|show",
    arity: 3,
    syntax: "sha1",
    since: "8.0.0",
    summary: "Returns the source of a cached script.",
    ..SCRIPT_BASE
};

pub(crate) fn show(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let script = Scripts::digest_of(call.arg(2), true).and_then(|digest| cache.scripts.script_cache.script(&digest));
    reply.bulk(&script.ok_or(NO_SCRIPT)?.body);
    Ok(())
}

pub(crate) const SCRIPT_FLUSH: Spec = Spec {
    name: "script|flush",
    syntax: "[flush-type: ASYNC | SYNC]",
    summary: "Empties the script cache.",
    complexity: "O(N) where N is the number of scripts",
    ..SCRIPT_BASE
};

pub(crate) fn flush(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    check_mode(call, "SCRIPT FLUSH only support SYNC|ASYNC option")?;
    cache.scripts.script_cache.clear_scripts();
    cache.run_on_all_cores(|cache| cache.scripts.forget_scripts());
    reply.ok();
    Ok(())
}

/// Validates the ASYNC or SYNC option of a FLUSH subcommand. The two are equivalent: each core frees the scripts that
/// it compiled.
pub(crate) fn check_mode(call: &Call<'_>, error: &'static str) -> Result<(), CommandError> {
    let is_mode = |text: &[u8]| text.eq_ignore_ascii_case(b"async") || text.eq_ignore_ascii_case(b"sync");
    match call.args_from(2) {
        [] => Ok(()),
        [mode] if is_mode(mode.bytes()) => Ok(()),
        _ => Err(CommandError::new(format!("ERR {error}"))),
    }
}

pub(crate) const SCRIPT_KILL: Spec = Spec {
    name: "script|kill",
    arity: 2,
    flags: flag::NOSCRIPT | flag::ALLOW_BUSY | flag::QUERIES_CORES | flag::BARRIER,
    summary: "Stops the running script, unless it has already written.",
    ..SCRIPT_BASE
};

pub(crate) fn kill(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let is_function = call.is(&function::FUNCTION_KILL);
    cache.gather(
        call.command,
        reply,
        move |cache| cache.scripts.kill(is_function),
        move |_, kills, reply| match kills.into_iter().max().unwrap_or(KillOutcome::Idle) {
            KillOutcome::Killed => {
                reply.ok();
                Ok(Outcome::Done)
            }
            KillOutcome::Idle => Err(CommandError::text("NOTBUSY No scripts in execution right now.")),
            KillOutcome::HasWritten => Err(CommandError::text(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait \
                 the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
            )),
            KillOutcome::WrongKind => Err(CommandError::busy(!is_function)),
        },
    )
}

pub(crate) const SCRIPT_DEBUG: Spec = Spec {
    name: "script|debug",
    arity: 3,
    syntax: "<mode: YES | SYNC | NO>",
    since: "3.2.0",
    summary: "Accepts only NO, because script debugging is not supported.",
    ..SCRIPT_BASE
};

pub(crate) fn debug(_: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    match &call.arg(2).to_ascii_lowercase()[..] {
        b"no" => {
            reply.ok();
            Ok(())
        }
        b"yes" | b"sync" => Err(CommandError::text("ERR script debugging is not supported; use redis.log instead")),
        _ => Err(CommandError::text("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
}

pub(crate) const SCRIPT_HELP: Spec = Spec {
    name: "script|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    since: "5.0.0",
    summary: "Returns help text for the subcommands.",
    ..SCRIPT_BASE
};

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    const ONE: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

    #[test]
    fn scripts_run_by_source_and_by_sha1() {
        check(&[
            ("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0", "-NOSCRIPT No matching script. Please use EVAL."),
            ("EVAL 'return 1' 0", ":1"),
            ("EVALSHA E0E1F9FABFC9D4800C877A703B823AC0578FF8DB 0", ":1"),
            ("SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db abc", "[:1 :0]"),
            ("SCRIPT SHOW e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "'return 1'"),
            ("SCRIPT FLUSH", "+OK"),
            ("SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "[:0]"),
            ("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0", "-NOSCRIPT No matching script. Please use EVAL."),
            ("SCRIPT LOAD 'return 1'", &format!("'{ONE}'")),
            ("EVALSHA_RO e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0", ":1"),
            ("EVAL 'return {KEYS[1], ARGV[1], ARGV[2]}' 1 k a b", "['k' 'a' 'b']"),
            ("EVAL 'return 1' -1", "-ERR Number of keys can't be negative"),
            ("EVAL 'return 1' 2 k", "-ERR Number of keys can't be greater than number of args"),
            ("EVAL 'return 1' x", "-ERR value is not an integer or out of range"),
            ("SCRIPT KILL", "-NOTBUSY No scripts in execution right now."),
        ]);
    }

    #[test]
    fn scripts_run_commands() {
        check(&[
            ("EVAL 'return redis.call(\"set\", KEYS[1], ARGV[1])' 1 k v", "+OK"),
            ("EVAL 'return redis.call(\"get\", KEYS[1])' 1 k", "'v'"),
            ("EVAL 'return server.call(\"get\", \"nothing\")' 0", "nil"),
            ("EVAL 'return redis.pcall(\"incr\", \"k\").err' 1 k", "'ERR value is not an integer or out of range'"),
            (
                "EVAL_RO 'return redis.pcall(\"set\", \"k\", 1).err' 0",
                "'ERR Write commands are not allowed from read-only scripts.'",
            ),
            ("EVAL 'redis.call(\"select\", 3); return redis.call(\"set\", \"k\", \"three\")' 0", "+OK"),
            ("EVAL 'return redis.call(\"info\", \"keyspace\"):match(\"Keyspace\")' 0", "'Keyspace'"),
            ("GET k", "'v'"),
            ("SELECT 3", "+OK"),
            ("GET k", "'three'"),
        ]);
    }

    /// Undeclared keys cannot be prefetched, so they are read from the SSD when the script accesses them.
    #[test]
    fn undeclared_keys_are_read_from_the_ssd() {
        let both = "EVAL 'return {redis.call(\"get\", \"a\"), redis.call(\"incr\", \"b\")}' 0";
        let mut rig = Rig::on_disk();
        rig.check(&[("SET a one", "+OK"), ("SET b 5", "+OK"), (both, "['one' :6]"), ("GET b", "'6'")]);
        // If the disk hangs, the script fails instead of taking the keys for missing.
        rig.node().set_hung(true);
        assert!(rig.run(both).starts_with("-TRYAGAIN A key could not be read from the SSD"));
        rig.node().set_hung(false);
        rig.check(&[("GET a", "'one'"), ("GET b", "'6'")]);
    }

    #[test]
    fn a_script_that_has_written_goes_on_when_writes_become_refused() {
        let mut rig = Rig::new().alone();
        rig.check(&[("CONFIG SET busy-reply-threshold 1", "+OK")]);
        rig.use_stopwatch(1_000_000);
        let script = "redis.call([[incr]], [[a]]) for i = 1, 1e6 do end return redis.call([[incr]], [[b]])";
        let mut blocked = rig.begin(&format!("EVAL '{script}' 0"));
        rig.cache().settings.min_replicas_to_write = 1;
        rig.cache().modes.set(interface::modes::cache_mode::WRITES_REFUSED, true);
        assert_eq!(rig.resume(&mut blocked).as_deref(), Some(":1"));
        let refused = "-NOREPLICAS Not enough good replicas to write.";
        rig.check(&[("INCR b", refused), ("EVAL '#!lua\nreturn 1' 0", refused), ("EVAL 'return 1' 0", ":1")]);
    }

    #[test]
    fn replies_to_a_script_count_towards_its_memory_limit() {
        let mut rig = Rig::new();
        rig.check(&[("CONFIG SET script-memory-limit 1mb", "+OK"), ("SETRANGE large 1500000 x", ":1500001")]);
        rig.check(&[("SETRANGE small 100000 x", ":100001"), ("SADD set member", ":1")]);
        for call in ["'get', 'large'", "'srandmember', 'set', -1000000", &format!("'mget'{}", ", 'small'".repeat(20))] {
            let reply = rig.run_args(&[b"EVAL", format!("return #redis.call({call})").as_bytes(), b"0"]);
            assert_eq!(reply, format!("-{}", scripts::OUT_OF_MEMORY), "{call}");
        }
        let read = "return #redis.call(\"getrange\", \"large\", 1, 700000)";
        rig.check(&[
            (&format!("EVAL '{read}' 0"), &format!("-{}", scripts::OUT_OF_MEMORY)),
            (&format!("EVAL 'redis.call(\"del\", \"set\") {read}' 0"), ":700000"),
        ]);
    }

    #[test]
    fn loaded_scripts_are_bounded_and_do_not_stop_others() {
        let mut rig = Rig::new();
        rig.check(&[("CONFIG SET script-memory-limit 1mb", "+OK")]);
        let script = |number| format!("return '{}'", format!("{number}-").repeat(10_000));
        let mut load = |number| rig.run_args(&[b"SCRIPT", b"LOAD", script(number).as_bytes()]);
        let loaded = (0..100).take_while(|number| !load(*number).starts_with("-OOM loaded scripts")).count();
        assert!((5..15).contains(&loaded), "{loaded} scripts of 20 KB, and as much compiled");
        assert!(load(0).starts_with('\''), "a loaded script can be loaded again");
        let library = format!("#!lua name=lib\nredis.register_function('f', function() {} end)", script(1000));
        assert!(rig.run_args(&[b"FUNCTION", b"LOAD", library.as_bytes()]).starts_with("-OOM loaded scripts"));
        rig.check(&[("EVAL 'return #string.rep(1, 250000)' 0", ":250000"), ("SCRIPT FLUSH", "+OK")]);
        assert_eq!(rig.run_args(&[b"FUNCTION", b"LOAD", library.as_bytes()]), "'lib'");
    }

    #[test]
    fn script_errors_include_their_location() {
        let mut rig = Rig::new();
        let error = rig.run("EVAL 'return redis.call(\"incr\", \"k\", \"x\")' 0");
        assert!(error.starts_with("-ERR Wrong number of args calling command from script script: "), "{error}");
        assert!(error.ends_with(", on @user_script:1."), "{error}");
    }
}
