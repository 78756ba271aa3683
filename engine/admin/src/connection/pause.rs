//! CLIENT PAUSE, CLIENT UNPAUSE and WAIT.

use cache::dispatch::{AckWait, Cache, Job, Outcome, WaitTarget, proxy};
use interface::spec::{Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError};
use protocol::Reply;

use crate::connection::client::SUBCOMMAND;

pub(crate) const CLIENT_PAUSE: Spec = Spec {
    name: "client|pause",
    arity: -3,
    syntax: "timeout [mode: WRITE | ALL]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::BARRIER | flag::QUERIES_CORES,
    since: "3.0.0",
    summary: "Suspends all commands, or only writes, for a number of milliseconds.",
    ..SUBCOMMAND
};

pub(crate) fn pause(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let all = match call.args_from(3) {
        [] => true,
        [mode] if mode.bytes().eq_ignore_ascii_case(b"all") => true,
        [mode] if mode.bytes().eq_ignore_ascii_case(b"write") => false,
        _ => return Err(CommandError::text("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let until_us = deadline_us(cache, call.arg(2))?;
    let client_id = cache.clients.acting_id(call.client);
    cache.gather_ok(call.command, reply, move |cache| cache.pause(until_us, all, client_id))
}

pub(crate) const CLIENT_UNPAUSE: Spec = Spec {
    name: "client|unpause",
    arity: 2,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::QUERIES_CORES | flag::PAUSE_EXEMPT,
    since: "6.2.0",
    summary: "Resumes the clients suspended by CLIENT PAUSE.",
    complexity: "O(N) where N is the number of paused clients",
    ..SUBCOMMAND
};

pub(crate) fn unpause(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    cache.gather_ok(call.command, reply, Cache::unpause)
}

pub(crate) const WAIT: Spec = Spec {
    name: "wait",
    arity: 3,
    syntax: "numreplicas timeout",
    flags: flag::BLOCKING | flag::BARRIER,
    categories: category::CONNECTION,
    tips: &["request_policy:all_shards", "response_policy:agg_min"],
    group: "generic",
    since: "3.0.0",
    summary: "Blocks until a number of replicas have acknowledged the preceding writes, or until the timeout.",
    ..Spec::PLAIN
};

pub(crate) fn wait(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let replicas = number::parse(call.arg(1)).ok_or(CommandError::NOT_INTEGER)?;
    let until_us = deadline_us(cache, call.arg(2))?;
    if cache.is_replica() {
        return Err(CommandError::text("ERR WAIT cannot be used with replica instances."));
    }
    proxy::check_wait(cache, call)?;
    if replicas <= 0 && !cache.shards.observers.is_journaled() {
        reply.integer(0);
        return Ok(Outcome::Done);
    }
    let has_timeout = until_us > cache.now.mono_us;
    let replicas = usize::try_from(replicas).unwrap_or(0);
    Ok(Outcome::Job(Box::new(Job::event(AckWait::new(
        WaitTarget::Replicas(replicas),
        has_timeout.then_some(until_us),
    )))))
}

/// Converts a timeout in milliseconds to a deadline in monotonic microseconds.
pub(crate) fn deadline_us(cache: &Cache, ms: &[u8]) -> Result<u64, CommandError> {
    let ms = number::parse(ms).ok_or(CommandError::text("ERR timeout is not an integer or out of range"))?;
    let ms = u64::try_from(ms).map_err(|_| CommandError::text("ERR timeout is negative"))?;
    let until_us = ms.checked_mul(1000).and_then(|us| us.checked_add(cache.now.mono_us));
    until_us.ok_or(CommandError::text("ERR timeout is out of range"))
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn invalid_timeouts_are_rejected_as_in_redis() {
        check(&[
            ("CLIENT PAUSE abc", "-ERR timeout is not an integer or out of range"),
            ("CLIENT PAUSE -1", "-ERR timeout is negative"),
            ("CLIENT PAUSE 10 FOO", "-ERR CLIENT PAUSE mode must be WRITE or ALL"),
            ("CLIENT UNPAUSE", "+OK"),
            ("WAIT x 10", "-ERR value is not an integer or out of range"),
            ("WAIT 1 x", "-ERR timeout is not an integer or out of range"),
            ("WAIT 1 -1", "-ERR timeout is negative"),
            ("WAIT 0 0", ":0"),
        ]);
    }

    #[test]
    fn a_write_pause_delays_writes_until_it_ends() {
        for end in ["CLIENT UNPAUSE", "time"] {
            let mut rig = Rig::new();
            rig.check(&[("SET k 1", "+OK"), ("CLIENT PAUSE 100 WRITE", "+OK"), ("GET k", "'1'")]);
            let writer = rig.switch_client();
            let mut held = rig.begin("SET k 2");
            assert_eq!(rig.resume(&mut held), None);
            let reader = rig.switch_to(writer);
            rig.check(&[("GET k", "'1'")]);
            assert!(rig.run("CLIENT LIST").contains("flags=b"));
            match end {
                "time" => rig.advance_ms(100),
                _ => rig.check(&[(end, "+OK")]),
            }
            rig.switch_to(reader);
            assert_eq!(rig.resume(&mut held).as_deref(), Some("+OK"));
            rig.check(&[("GET k", "'2'"), ("SET k 3", "+OK")]);
        }
    }

    /// Regression test: a multi-core command was counted twice if a pause had delayed it.
    #[test]
    fn a_paused_command_is_counted_once() {
        let mut rig = Rig::on_cores(3);
        rig.check(&[("MSET key:1 1 key:2 2 key:3 3", "+OK"), ("CLIENT PAUSE 1000", "+OK")]);
        let pauser = rig.switch_client();
        for (command, reply) in [("MGET key:1 key:2 key:3", "['1' '2' '3']"), ("DEL key:1 key:2 key:3", ":3")] {
            let mut held = rig.begin(command);
            assert_eq!(rig.resume(&mut held), None);
            let own = rig.switch_to(pauser);
            rig.check(&[("CLIENT UNPAUSE", "+OK")]);
            rig.switch_to(own);
            assert_eq!(rig.resume(&mut held).as_deref(), Some(reply));
            rig.switch_to(pauser);
            rig.check(&[("CLIENT PAUSE 1000", "+OK")]);
            rig.switch_to(own);
        }
        rig.switch_to(pauser);
        rig.check(&[("CLIENT UNPAUSE", "+OK")]);
        let text = rig.run("INFO commandstats");
        assert!(text.contains("cmdstat_mget:calls=1,") && text.contains("cmdstat_del:calls=1,"), "{text}");
        assert!(rig.run("CLIENT LIST ID 2").contains("tot-cmds=2"));
    }

    #[test]
    fn a_full_pause_delays_reads_but_not_unpause() {
        let mut rig = Rig::new();
        rig.check(&[("CLIENT PAUSE 1000", "+OK")]);
        let mut held = rig.begin("PING");
        assert_eq!(rig.resume(&mut held), None);
        rig.check(&[("CLIENT UNPAUSE", "+OK")]);
        assert_eq!(rig.resume(&mut held).as_deref(), Some("+PONG"));
    }

    #[test]
    fn a_pause_starts_after_the_transaction_that_requests_it() {
        let mut rig = Rig::new();
        rig.check(&[
            ("MULTI", "+OK"),
            ("SET a 1", "+QUEUED"),
            ("CLIENT PAUSE 100 WRITE", "+QUEUED"),
            ("SET b 1", "+QUEUED"),
            ("EXEC", "[+OK +OK +OK]"),
            ("MULTI", "+OK"),
        ]);
        let mut held = rig.begin("SET c 1");
        assert_eq!(rig.resume(&mut held), None);
        rig.advance_ms(100);
        assert_eq!(rig.resume(&mut held).as_deref(), Some("+QUEUED"));
        rig.check(&[("EXEC", "[+OK]")]);
    }

    #[test]
    fn active_expiry_stops_while_clients_are_paused() {
        let mut rig = Rig::new();
        rig.check(&[("SET k 1 PX 10", "+OK"), ("CLIENT PAUSE 100 WRITE", "+OK")]);
        rig.advance_ms(50);
        rig.maintain();
        rig.check(&[("DBSIZE", ":1"), ("GET k", "nil")]);
        rig.advance_ms(50);
        rig.maintain();
        rig.check(&[("DBSIZE", ":0")]);
    }

    #[test]
    fn wait_ends_on_timeout_or_client_unblock() {
        for (end, expected) in [
            ("time", ":0"),
            ("CLIENT UNBLOCK 1", ":0"),
            ("CLIENT UNBLOCK 1 TIMEOUT", ":0"),
            ("CLIENT UNBLOCK 1 ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        ] {
            let mut rig = Rig::new();
            let mut wait = rig.begin("WAIT 1 500");
            assert_eq!(rig.resume(&mut wait), None);
            let waiter = rig.switch_client();
            match end {
                "time" => rig.advance_ms(500),
                _ => rig.check(&[(end, ":1"), ("CLIENT UNBLOCK 99", ":0"), ("CLIENT UNBLOCK 2", ":0")]),
            }
            rig.switch_to(waiter);
            assert_eq!(rig.resume(&mut wait).as_deref(), Some(expected), "{end}");
        }
        let mut rig = Rig::new();
        let mut wait = rig.begin("WAIT 1 0");
        rig.advance_ms(10_000_000);
        assert_eq!(rig.resume(&mut wait), None, "0 is for ever");
    }

    /// Regression test: under CLIENT REPLY OFF, paused commands were dropped instead of being run after the pause.
    #[test]
    fn commands_with_replies_off_run_after_the_pause() {
        for (quiet, next) in [("CLIENT REPLY OFF", ""), ("CLIENT REPLY SKIP", "+PONG")] {
            let mut rig = Rig::new();
            let pauser = rig.switch_client();
            rig.check(&[(quiet, "")]);
            let silent = rig.switch_to(pauser);
            rig.check(&[("CLIENT PAUSE 100 WRITE", "+OK")]);
            rig.switch_to(silent);
            let mut held = rig.begin("SET k v");
            assert_eq!(rig.resume(&mut held), None);
            rig.advance_ms(100);
            assert_eq!(rig.resume(&mut held).as_deref(), Some(""), "{quiet}");
            rig.check(&[("PING", next)]);
            rig.switch_to(pauser);
            rig.check(&[("GET k", "'v'")]);
        }
    }

    #[test]
    fn wait_blocks_with_replies_off() {
        let mut rig = Rig::new();
        rig.check(&[("CLIENT REPLY SKIP", "")]);
        let mut wait = rig.begin("WAIT 1 50");
        assert_eq!(rig.resume(&mut wait), None);
        rig.advance_ms(50);
        assert_eq!(rig.resume(&mut wait).as_deref(), Some(""));
        rig.check(&[("PING", "+PONG")]);
    }

    /// Regression test: WAIT inside EXEC wrote no reply, which left the reply array one element short.
    #[test]
    fn wait_does_not_block_inside_a_transaction() {
        let mut rig = Rig::new();
        rig.check(&[("MULTI", "+OK"), ("WAIT 1 0", "+QUEUED"), ("WAIT 1 50", "+QUEUED"), ("EXEC", "[:0 :0]")]);
        assert!(!rig.run("CLIENT LIST").contains("flags=b"));
    }

    #[test]
    fn a_paused_client_cannot_be_unblocked_even_if_it_blocked_earlier() {
        let mut rig = Rig::new();
        let mut wait = rig.begin("WAIT 1 10");
        rig.advance_ms(10);
        assert_eq!(rig.resume(&mut wait).as_deref(), Some(":0"));
        rig.check(&[("CLIENT PAUSE 100 WRITE", "+OK")]);
        let mut held = rig.begin("SET k v");
        let client = rig.switch_client();
        rig.check(&[("CLIENT UNBLOCK 1", ":0")]);
        rig.advance_ms(100);
        rig.switch_to(client);
        assert_eq!(rig.resume(&mut held).as_deref(), Some("+OK"));
    }

    /// If WAIT asked for acknowledgements at once, replicas would confirm an offset that excludes the client's writes
    /// still in flight on other cores.
    #[test]
    fn wait_requests_acks_only_after_earlier_requests_finish() {
        for command in ["WAIT 1 0", "WAITAOF 0 1 0"] {
            let (mut rig, mut written) = (Rig::on_cores(1), rig::Written::default());
            rig.cache().shards.begin_journal();
            let args: Vec<_> = command.split(' ').map(Into::into).collect();
            let mut job = rig.node().begin(&args, &mut written).expect("the command blocks");
            assert_eq!(rig.cache().replication.take_events().len(), 0);
            rig.node().resume(&mut job, &mut written);
            assert_eq!(rig.cache().replication.take_events().len(), 1);
        }
    }
}
