//! Server administration commands. This file has TIME, LOLWUT and the persistence commands.
//!
//! A snapshot does not block the server. SAVE blocks only its own client until the file is written.

pub(crate) mod acl;
pub(crate) mod backup;
pub(crate) mod command;
pub(crate) mod commandlog;
pub(crate) mod config;
pub(crate) mod debug;
mod digest;
pub(crate) mod edge;
pub(crate) mod getkeys;
pub(crate) mod hotkeys;
pub(crate) mod info;
pub(crate) mod latency;
pub(crate) mod memory;
pub(crate) mod module;
pub(crate) mod monitor;
pub(crate) mod object;
pub(crate) mod origin;
pub(crate) mod pinion;
pub(crate) mod replication;
pub(crate) mod shutdown;
pub(crate) mod ssd;
pub(crate) mod status;

use cache::dispatch::{AckWait, Cache, Job, Outcome, SaveWait, WaitTarget, proxy};
use cache::stats::PINION_VERSION;
use interface::spec::{Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError};
use protocol::Reply;

use crate::connection::pause::deadline_us;

pub(crate) const SERVER: Spec = Spec { flags: flag::LOADING | flag::STALE | flag::FAST, ..Spec::PLAIN };

pub(crate) const TIME: Spec = Spec {
    name: "time",
    arity: 1,
    tips: &["nondeterministic_output"],
    since: "2.6.0",
    summary: "Returns the server time as Unix seconds and microseconds.",
    ..SERVER
};

pub(crate) fn time(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    const MICROSECONDS: u64 = 1_000_000;
    let unix_us = cache.scripts.frozen_time.unwrap_or(cache.now).unix_us();
    reply.array(2);
    for number in [unix_us / MICROSECONDS, unix_us % MICROSECONDS] {
        reply.bulk(itoa::Buffer::new().format(number).as_bytes());
    }
}

pub(crate) const LASTSAVE: Spec = Spec {
    name: "lastsave",
    arity: 1,
    categories: category::ADMIN | category::DANGEROUS,
    tips: &["nondeterministic_output"],
    summary: "Returns the Unix time of the last snapshot, or of startup if there is none.",
    ..SERVER
};

pub(crate) fn lastsave(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) {
    let saved_s = cache.saves.stats().saved_s;
    reply.integer(saved_s.unwrap_or(cache.started_unix_seconds()) as i64);
}

pub(crate) const LOLWUT: Spec = Spec {
    name: "lolwut",
    arity: -1,
    syntax: "[VERSION version]",
    flags: flag::READONLY | flag::FAST,
    since: "5.0.0",
    summary: "Returns the Pinion version.",
    ..SERVER
};

/// Like Redis, accepts VERSION and ignores any further arguments.
pub(crate) fn lolwut(_: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if let [name, version, ..] = call.args_from(1)
        && name.bytes().eq_ignore_ascii_case(b"version")
    {
        number::parse(version.bytes()).ok_or(CommandError::NOT_INTEGER)?;
    }
    reply.verbatim("txt", &format!("Pinion ver. {PINION_VERSION}\n"));
    Ok(())
}

pub(crate) const WAITAOF: Spec = Spec {
    name: "waitaof",
    arity: 4,
    syntax: "numlocal numreplicas timeout",
    flags: flag::BLOCKING,
    categories: category::CONNECTION,
    tips: &["request_policy:all_shards", "response_policy:agg_min"],
    group: "generic",
    since: "7.2.0",
    summary: "Blocks until the preceding writes are fsynced to the local AOF and to those of replicas.",
    ..SERVER
};

pub(crate) fn waitaof(cache: &mut Cache, call: &Call<'_>, _: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let local = number::parse(call.arg(1)).ok_or(CommandError::NOT_INTEGER)?;
    if !(0..=1).contains(&local) {
        return Err(CommandError::text("ERR value is out of range, value must between 0 and 1"));
    }
    let replicas = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let replicas =
        usize::try_from(replicas).map_err(|_| CommandError::text("ERR value is out of range, must be positive"))?;
    let until_us = deadline_us(cache, call.arg(3))?;
    if cache.is_replica() {
        return Err(CommandError::text("ERR WAITAOF cannot be used with replica instances."));
    }
    proxy::check_wait(cache, call)?;
    if local > 0 && !cache.settings.appendonly {
        return Err(CommandError::text("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."));
    }
    let has_timeout = until_us > cache.now.mono_us;
    let wanted = WaitTarget::Files([local as usize, replicas]);
    Ok(Outcome::Job(Box::new(Job::event(AckWait::new(wanted, has_timeout.then_some(until_us))))))
}

pub(crate) const SAVE: Spec = Spec {
    name: "save",
    arity: 1,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::BORROWS_ALL,
    summary: "Saves a snapshot of all databases and replies when it is on disk.",
    complexity: "O(N) where N is the total number of keys in all databases",
    ..SERVER
};

pub(crate) fn save(cache: &mut Cache, _: &Call<'_>, _: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let number = cache.begin_save()?;
    Ok(Outcome::Job(Box::new(Job::event(SaveWait(number)))))
}

pub(crate) const BGSAVE: Spec = Spec {
    name: "bgsave",
    arity: -1,
    syntax: "[operation: SCHEDULE | CANCEL]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::BORROWS_ALL,
    summary: "Starts saving a snapshot of all databases in the background.",
    complexity: "O(1)",
    ..SAVE
};

/// With SCHEDULE, waits for a running AOF rewrite or full sync instead of failing.
pub(crate) fn bgsave(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let may_wait = match call.args_from(1) {
        [] => false,
        [word] if word.bytes().eq_ignore_ascii_case(b"schedule") => true,
        [word] if word.bytes().eq_ignore_ascii_case(b"cancel") => {
            const NO_SAVE: &str = "ERR Background saving is currently not in progress or scheduled";
            return cache.saves.cancel().map(|status| reply.simple(status)).ok_or(CommandError::text(NO_SAVE));
        }
        _ => return Err(CommandError::SYNTAX),
    };
    if may_wait && cache.saves.current().is_some() && cache.saves.is_for_replicas() {
        cache.saves.schedule(false);
        reply.simple("Background saving scheduled");
        return Ok(());
    }
    cache.begin_save()?;
    reply.simple("Background saving started");
    Ok(())
}

pub(crate) const BGREWRITEAOF: Spec = Spec {
    name: "bgrewriteaof",
    arity: 1,
    syntax: "",
    flags: flag::ADMIN | flag::NOSCRIPT,
    summary: "Starts rewriting the append-only file in the background.",
    ..BGSAVE
};

pub(crate) fn bgrewriteaof(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if !cache.settings.appendonly {
        return Err(AOF_DISABLED);
    }
    cache.saves.aof_mailbox().rewrite_requests += 1;
    reply.simple(match cache.saves.current().is_some() && !cache.saves.is_for_replicas() {
        true => "Background append only file rewriting scheduled",
        false => "Background append only file rewriting started",
    });
    Ok(())
}

/// The error for AOF commands while `appendonly` is off.
pub(crate) const AOF_DISABLED: CommandError =
    CommandError::text("ERR there is no append-only file; enable it with CONFIG SET appendonly yes");

#[cfg(test)]
mod tests {
    use rig::{Rig, START_MS, check};

    #[test]
    fn time_reports_the_tick_time() {
        let mut rig = Rig::new();
        let seconds = START_MS / 1000;
        rig.check(&[("TIME", &format!("['{seconds}' '0']")), ("LASTSAVE", &format!(":{}", seconds - 1))]);
        rig.advance_ms(1234);
        rig.check(&[("TIME", &format!("['{}' '234000']", seconds + 1)), ("LASTSAVE", &format!(":{}", seconds - 1))]);
    }

    #[test]
    fn there_are_no_replicas() {
        check(&[
            ("WAITAOF 0 0 0", "[:0 :0]"),
            ("WAITAOF 0 1 x", "-ERR timeout is not an integer or out of range"),
            ("WAITAOF 0 1 -1", "-ERR timeout is negative"),
            ("WAITAOF 1 0 0", "-ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."),
            ("WAITAOF 2 0 0", "-ERR value is out of range, value must between 0 and 1"),
            ("WAITAOF 0 -1 0", "-ERR value is out of range, must be positive"),
            ("REPLICAOF NO ONE", "+OK"),
            ("slaveof no one", "+OK"),
            ("REPLICAOF localhost x", "-ERR Invalid master port"),
            ("REPLICAOF localhost 6379", "-ERR this runtime does not support REPLICAOF"),
        ]);
    }

    #[test]
    fn aof_commands_are_rejected_without_an_aof() {
        check(&[("BGREWRITEAOF", "-ERR there is no append-only file; enable it with CONFIG SET appendonly yes")]);
    }

    #[test]
    fn only_one_snapshot_runs_at_a_time() {
        let mut rig = Rig::new().alone();
        rig.check(&[
            ("BGSAVE now", "-ERR syntax error"),
            ("SET k 1", "+OK"),
            ("BGSAVE", "+Background saving started"),
            ("BGSAVE SCHEDULE", "-ERR Background save already in progress"),
            ("SAVE", "-ERR Background save already in progress"),
        ]);
        assert!(rig.run("INFO persistence").contains("rdb_bgsave_in_progress:1\r"));
        rig.cache().saves.ended(1, Err("full".into()), 7);
        let text = rig.run("INFO persistence");
        assert!(text.contains("rdb_last_bgsave_status:err\r") && text.contains("last_save:1\r"), "{text}");
        rig.check(&[("SET k 2", "+OK"), ("BGSAVE SCHEDULE", "+Background saving started"), ("SET k 3", "+OK")]);
        rig.cache().saves.ended(2, Ok(()), START_MS / 1000 + 5);
        rig.check(&[("LASTSAVE", &format!(":{}", START_MS / 1000 + 5))]);
        let text = rig.run("INFO persistence");
        assert!(text.contains("rdb_last_bgsave_status:ok\r") && text.contains("last_save:1\r"), "{text}");
    }

    #[test]
    fn lolwut_reports_the_version() {
        let mut rig = Rig::new();
        assert!(rig.run("LOLWUT").starts_with("'Pinion ver. "));
        assert!(rig.run("LOLWUT VERSION 6 40 20").starts_with("'Pinion ver. "));
        rig.check(&[("LOLWUT VERSION x", "-ERR value is not an integer or out of range")]);
    }
}
