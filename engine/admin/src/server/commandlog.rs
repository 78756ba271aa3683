//! COMMANDLOG, which reads and resets the command logs, and SLOWLOG, which does so for the slow log alone.

use keyspace::CoreSet;
use protocol::{Reply, Version};

use cache::dispatch::{Cache, Outcome};
use cache::stats::{CommandLog, LOG_CORE, LogKind};
use interface::spec::{Spec, flag};
use interface::text::number;
use interface::{Call, CommandError};
pub(crate) use interface::{container, help};

/// The default number of entries that SLOWLOG GET returns.
const COUNT_DEFAULT: usize = 10;
const BAD_COUNT: CommandError = CommandError::text("ERR count should be greater than or equal to -1");

pub(crate) const SLOWLOG: Spec =
    Spec { name: "slowlog", arity: -2, since: "2.2.12", summary: "A container for slow log commands.", ..Spec::PLAIN };

const SUBCOMMAND: Spec =
    Spec { flags: flag::ADMIN | flag::LOADING | flag::STALE | flag::QUERIES_CORES, since: "2.2.12", ..Spec::PLAIN };

pub(crate) const SLOWLOG_GET: Spec = Spec {
    name: "slowlog|get",
    arity: -2,
    syntax: "[count]",
    tips: &["request_policy:all_nodes", "nondeterministic_output"],
    summary: "Returns the newest slow log entries.",
    complexity: "O(N) where N is the number of entries",
    ..SUBCOMMAND
};

pub(crate) fn get(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let count = match call.args_from(2) {
        [] => COUNT_DEFAULT,
        [_, _, ..] if call.is(&SLOWLOG_GET) => return Err(CommandError::arity(call.command)),
        [count, ..] => match number::parse(count.bytes()) {
            Some(-1) => usize::MAX,
            count => count.and_then(|count| usize::try_from(count).ok()).ok_or(BAD_COUNT)?,
        },
    };
    let write_reply = |(count, entries): (usize, Vec<u8>), reply: &mut Reply<'_>| {
        reply.array(count);
        reply.raw(&entries);
    };
    ask(cache, call, reply, move |log| newest(log, count), write_reply)
}

pub(crate) const SLOWLOG_LEN: Spec = Spec {
    name: "slowlog|len",
    arity: 2,
    tips: &["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
    summary: "Returns the number of slow log entries.",
    ..SUBCOMMAND
};

pub(crate) fn len(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    ask(cache, call, reply, |log| log.len(), |len, reply| reply.integer(len as i64))
}

pub(crate) const SLOWLOG_RESET: Spec = Spec {
    name: "slowlog|reset",
    arity: 2,
    tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
    summary: "Clears the slow log.",
    complexity: "O(N) where N is the number of entries",
    ..SUBCOMMAND
};

pub(crate) fn reset(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    ask(cache, call, reply, CommandLog::reset, |(), reply| reply.ok())
}

pub(crate) const COMMANDLOG: Spec =
    Spec { name: "commandlog", since: "8.1.0", summary: "A container for command log commands.", ..SLOWLOG };

pub(crate) const COMMANDLOG_GET: Spec = Spec {
    name: "commandlog|get",
    arity: 4,
    syntax: "count <type: SLOW | LARGE-REQUEST | LARGE-REPLY>",
    since: "8.1.0",
    summary: "Returns the newest entries of a command log.",
    ..SLOWLOG_GET
};

pub(crate) const COMMANDLOG_LEN: Spec = Spec {
    name: "commandlog|len",
    arity: 3,
    syntax: "<type: SLOW | LARGE-REQUEST | LARGE-REPLY>",
    since: "8.1.0",
    summary: "Returns the number of entries in a command log.",
    ..SLOWLOG_LEN
};

pub(crate) const COMMANDLOG_RESET: Spec = Spec {
    name: "commandlog|reset",
    arity: 3,
    syntax: COMMANDLOG_LEN.syntax,
    since: "8.1.0",
    summary: "Clears a command log.",
    ..SLOWLOG_RESET
};

pub(crate) const COMMANDLOG_HELP: Spec = Spec { name: "commandlog|help", since: "8.1.0", ..SLOWLOG_HELP };

/// The log that a call is about. COMMANDLOG names it last.
fn kind_of(call: &Call<'_>) -> Result<LogKind, CommandError> {
    if call.command.name().starts_with("slowlog") {
        return Ok(LogKind::Slow);
    }
    let is_named = |kind: &LogKind| call.arg(call.len() - 1).eq_ignore_ascii_case(kind.name().as_bytes());
    let kind = LogKind::ALL.into_iter().find(is_named);
    kind.ok_or(CommandError::text("ERR type should be one of the following: slow, large-request, large-reply"))
}

/// Runs `each` on the call's log, on the core that keeps it, and replies with the result.
fn ask<T: Send + 'static>(
    cache: &mut Cache,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
    each: impl Fn(&mut CommandLog) -> T + Send + Sync + 'static,
    write_reply: impl FnOnce(T, &mut Reply<'_>) + 'static,
) -> Result<Outcome, CommandError> {
    let kind = kind_of(call)?;
    let each = move |cache: &mut Cache| each(&mut cache.command_logs[kind as usize]);
    cache.gather_from(call.command, CoreSet::only(LOG_CORE), reply, each, |_, mut results, reply| {
        write_reply(results.pop().expect("exactly one core was queried"), reply);
        Ok(Outcome::Done)
    })
}

/// Returns the count and the encoding of the newest entries. The encoding is the same in RESP2 and RESP3.
fn newest(log: &CommandLog, count_max: usize) -> (usize, Vec<u8>) {
    let (count, mut bytes, mut splices) = (count_max.min(log.len()), Vec::new(), Vec::new());
    let mut reply = Reply::new(&mut bytes, &mut splices, Version::Resp2);
    for entry in log.entries().take(count) {
        reply.array(6);
        reply.integer(entry.id as i64);
        reply.integer(entry.unix_seconds as i64);
        reply.integer(entry.amount as i64);
        reply.array(entry.request.args.len());
        entry.request.args.iter().for_each(|arg| reply.bulk(arg));
        reply.bulk(entry.request.address.as_bytes());
        reply.bulk(entry.request.client_name.as_bytes());
    }
    (count, bytes)
}

pub(crate) const SLOWLOG_HELP: Spec = Spec {
    name: "slowlog|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    since: "6.2.0",
    summary: "Returns help text for the subcommands.",
    ..SUBCOMMAND
};

#[cfg(test)]
mod tests {
    use cache::stats::LogKind;
    use rig::{Rig, check};

    /// Returns the logged commands, newest first.
    fn logged(rig: &mut Rig) -> Vec<String> {
        let entries = rig.cache().command_logs[LogKind::Slow as usize].entries();
        entries
            .map(|entry| {
                entry.request.args.iter().map(|arg| String::from_utf8_lossy(arg)).collect::<Vec<_>>().join(" ")
            })
            .collect()
    }

    #[test]
    fn a_threshold_of_0_logs_everything() {
        let mut rig = Rig::with(&[("slowlog-log-slower-than", "0")]);
        rig.check(&[
            ("CLIENT SETNAME me", "+OK"),
            ("SET k v", "+OK"),
            ("SLOWLOG LEN", ":2"),
            (
                "SLOWLOG GET 2",
                "[[:2 :1700000000 :0 ['SLOWLOG' 'LEN'] '127.0.0.1:50001' 'me'] \
                 [:1 :1700000000 :0 ['SET' 'k' 'v'] '127.0.0.1:50001' 'me']]",
            ),
            ("SLOWLOG RESET", "+OK"),
            ("SLOWLOG LEN", ":1"),
            ("SLOWLOG GET 0", "[]"),
        ]);
        assert_eq!(logged(&mut rig), ["SLOWLOG GET 0", "SLOWLOG LEN", "SLOWLOG RESET"]);
        rig.run("CONFIG SET slowlog-log-slower-than -1");
        rig.run("GET k");
        assert_eq!(logged(&mut rig).len(), 3, "the command that disables the log is not logged");
    }

    /// Regression test: a command run for another core's client was logged without that client's details.
    #[test]
    fn all_cores_share_one_log() {
        let mut rig = Rig::on_cores(3);
        let names = ["ann", "bob", "cyn"];
        let clients = names.map(|name| {
            rig.switch_client();
            rig.check(&[(&format!("CLIENT SETNAME {name}"), "+OK")]);
            rig.switch_to(1)
        });
        rig.check(&[("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 20", "+OK"), ("SLOWLOG RESET", "+OK")]);
        for i in 0..9 {
            rig.switch_to(clients[i % 3]);
            rig.check(&[(&format!("SET key:{i} v"), "+OK")]);
        }
        rig.switch_to(clients[1]);
        let log = rig.run("SLOWLOG GET 9");
        for i in 0..9 {
            let (name, port) = (names[i % 3], 50_002 + i % 3);
            let entry = format!(":1700000000 :0 ['SET' 'key:{i}' 'v'] '127.0.0.1:{port}' '{name}']");
            assert!(log.contains(&entry), "{entry} in {log}");
        }
        let ids = log.split("[:").skip(1).map(|rest| rest.split(' ').next().and_then(|id| id.parse::<u64>().ok()));
        let ids: Vec<u64> = ids.map(|id| id.expect("a number")).collect();
        assert!(ids.is_sorted_by(|newer, older| newer == &(older + 1)), "{ids:?}");
        (0..30).for_each(|i| drop(rig.run(&format!("SET key:{i} v"))));
        rig.check(&[("SLOWLOG LEN", ":20"), ("SLOWLOG RESET", "+OK"), ("SLOWLOG LEN", ":1")]);
    }

    #[test]
    fn a_long_command_is_logged_once_when_it_finishes() {
        let mut rig = Rig::new();
        for i in 0..5000 {
            rig.run(&format!("SET key:{i} v"));
        }
        rig.run("CONFIG SET slowlog-log-slower-than 0");
        rig.run("SLOWLOG RESET");
        let (slices, _) = rig.run_as_job("KEYS nothing*");
        assert!(slices > 1, "{slices}");
        assert_eq!(logged(&mut rig), ["KEYS nothing*", "SLOWLOG RESET"]);
        assert!(rig.run("INFO commandstats").contains("cmdstat_keys:calls=1,"));
    }

    /// Regression test: a command's time included everything since the previous command had finished.
    #[test]
    fn queued_and_rejected_commands_do_not_add_to_the_next_commands_time() {
        for untimed in ["SET k v", "FOO", "GET"] {
            let mut rig = Rig::with(&[("slowlog-log-slower-than", "500")]);
            rig.batch(&["MULTI"]);
            let queuing = rig.switch_client();
            rig.cache().begin_batch();
            rig.check(&[("PING", "+PONG")]);
            let other = rig.switch_to(queuing);
            rig.check(&[(untimed, "...")]);
            rig.advance_stopwatch(1_000_000);
            rig.switch_to(other);
            rig.check(&[("PING", "+PONG")]);
            rig.cache().end_batch();
            assert!(logged(&mut rig).is_empty(), "{untimed}: {:?}", logged(&mut rig));
        }
    }

    #[test]
    fn exec_setup_does_not_add_to_the_first_commands_time() {
        let mut rig = Rig::with(&[("slowlog-log-slower-than", "0")]);
        rig.check(&[("MULTI", "+OK"), ("PING", "+QUEUED")]);
        rig.use_stopwatch(1000);
        rig.batch(&["EXEC"]);
        let text = rig.run("INFO commandstats");
        // The clock is read at the start of the batch, before and after PING, and at the end of EXEC.
        for line in ["cmdstat_ping:calls=1,usec=1,", "cmdstat_exec:calls=1,usec=3,"] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }

    #[test]
    fn the_log_length_is_bounded() {
        let mut rig = Rig::with(&[("slowlog-log-slower-than", "0"), ("slowlog-max-len", "10")]);
        for _ in 0..100 {
            rig.run("PING");
        }
        rig.check(&[("SLOWLOG LEN", ":10"), ("CONFIG SET slowlog-max-len 3", "+OK"), ("SLOWLOG LEN", ":3")]);
        let held_bytes = rig.cache().command_logs[LogKind::Slow as usize].held_bytes();
        assert!((1..2000).contains(&held_bytes), "{held_bytes}");
        rig.check(&[("CONFIG SET slowlog-max-len 0", "+OK"), ("PING", "+PONG"), ("SLOWLOG LEN", ":0")]);
        assert_eq!(rig.cache().command_logs[LogKind::Slow as usize].held_bytes(), 0);
    }

    #[test]
    fn invalid_counts_are_rejected() {
        check(&[
            ("SLOWLOG GET", "[]"),
            ("SLOWLOG GET -1", "[]"),
            ("SLOWLOG GET -2", "-ERR count should be greater than or equal to -1"),
            ("SLOWLOG GET x", "-ERR count should be greater than or equal to -1"),
            ("SLOWLOG GET 1 2", "-ERR wrong number of arguments for 'slowlog|get' command"),
            ("SLOWLOG", "-ERR wrong number of arguments for 'slowlog' command"),
            ("SLOWLOG FOO", "-ERR unknown subcommand 'FOO'. Try SLOWLOG HELP."),
        ]);
    }

    #[test]
    fn large_replies_are_logged_on_any_core() {
        let mut rig = Rig::on_cores_with(3, &[("commandlog-reply-larger-than", "20")]);
        for key in ["a", "b", "c"] {
            rig.check(&[(&format!("SET {key} 0123456789012"), "+OK"), (&format!("STRLEN {key}"), ":13")]);
            rig.run(&format!("GET {key}"));
        }
        rig.check(&[
            ("COMMANDLOG LEN large-reply", ":3"),
            ("COMMANDLOG LEN LARGE-REQUEST", ":0"),
            ("SLOWLOG LEN", ":0"),
        ]);
        rig.check(&[("CONFIG SET commandlog-reply-larger-than -1", "+OK")]);
        let log = rig.run("COMMANDLOG GET 1 large-reply");
        assert!(log.contains(":20 ") && log.contains("'GET' 'c'"), "{log}");
        rig.check(&[
            ("COMMANDLOG RESET large-reply", "+OK"),
            ("COMMANDLOG LEN large-reply", ":0"),
            ("COMMANDLOG LEN x", "-ERR type should be one of the following: slow, large-request, large-reply"),
            ("COMMANDLOG GET -2 slow", "-ERR count should be greater than or equal to -1"),
        ]);
    }
}
