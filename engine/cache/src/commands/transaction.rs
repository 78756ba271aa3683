//! Transactions: MULTI, EXEC, DISCARD, WATCH and UNWATCH.
//!
//! If a transaction may need memory that cannot be freed, EXEC rejects all of it. Otherwise some commands would run and
//! others fail with `-OOM`.

use interface::spec::{Keys, Spec, category, flag};
use interface::{Call, CommandError};
use protocol::Reply;

use crate::dispatch::{Cache, Outcome, exec, room, transaction};

const TRANSACTION: Spec = Spec {
    flags: flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::FAST | flag::ALLOW_BUSY,
    categories: category::TRANSACTION,
    group: "transactions",
    ..Spec::PLAIN
};

pub(crate) const MULTI: Spec = Spec {
    name: "multi",
    arity: 1,
    flags: TRANSACTION.flags | flag::NO_MULTI,
    since: "1.2.0",
    summary: "Starts a transaction. Later commands are queued until EXEC.",
    ..TRANSACTION
};

pub(crate) fn multi(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    let begun = cache.clients.get_mut(call.client).begin_transaction();
    assert!(begun, "a nested MULTI is rejected before dispatch");
    reply.ok();
}

pub(crate) const EXEC: Spec = Spec {
    name: "exec",
    arity: 1,
    // `BARRIER` makes later requests wait for EXEC, because the transaction may contain CLIENT PAUSE or CLIENT KILL.
    flags: flag::NOSCRIPT
        | flag::LOADING
        | flag::STALE
        | flag::SKIP_SLOWLOG
        | flag::BARRIER
        | flag::NO_QUEUE
        | flag::COMPLEX_ROUTING
        | flag::USES_ONLY_SESSION,
    since: "1.2.0",
    summary: "Runs the queued commands, unless a watched key has changed.",
    complexity: "Depends on the queued commands.",
    ..TRANSACTION
};

pub(crate) fn exec(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let is_batch = cache.replication.end_batch(call.client);
    let Some(transaction) = transaction::take(cache, call.client) else {
        return Err(CommandError::text("ERR EXEC without MULTI"));
    };
    // Each command is dropped after it runs, so the queue's memory is available to the items that it writes.
    cache.shards.memory_mut().release(transaction.held_bytes() as u64);
    let unchanged = transaction::unwatch(cache, call.client);
    if transaction.aborted {
        return Err(CommandError::text("EXECABORT Transaction discarded because of previous errors."));
    }
    // Such a transaction could not be suspended, so nothing could stop an endless script.
    let is_unstoppable = transaction.flags & flag::QUIESCE != 0 && transaction.flags & flag::RUNS_SCRIPT != 0;
    if is_unstoppable && !cache.replication.is_primary(call.client) {
        return Err(CommandError::text(
            "EXECABORT Transaction discarded because of: a transaction cannot contain both a script and REPLICAOF",
        ));
    }
    cache.shards.begin_operation();
    let slept_ns = cache.timing.slept_ns;
    let admitted = room::admit_transaction(cache, call, &transaction).map_err(|_| exec::OUT_OF_MEMORY);
    let outcome = admitted.and_then(|verdict| {
        if !unchanged {
            reply.null_array();
            return Ok(Outcome::Done);
        }
        exec::run(cache, call.client, (transaction, verdict), is_batch, reply)
    });
    cache.shards.end_operation();
    if cache.timing.slept_ns > slept_ns {
        // DEBUG SLEEP takes place later, but its time has passed for the clients that this transaction wakes.
        cache.now.unix_ms += (cache.timing.slept_ns - slept_ns) / 1_000_000;
        cache.dataset.shards.set_time(cache.dataset.now.unix_ms);
    }
    outcome
}

pub(crate) const DISCARD: Spec = Spec {
    name: "discard",
    arity: 1,
    flags: TRANSACTION.flags | flag::NO_QUEUE,
    since: "2.0.0",
    summary: "Discards the queued commands and unwatches all keys.",
    complexity: "O(N) where N is the number of queued commands",
    ..TRANSACTION
};

pub(crate) fn discard(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if transaction::take(cache, call.client).is_none() {
        return Err(CommandError::text("ERR DISCARD without MULTI"));
    }
    transaction::unwatch(cache, call.client);
    reply.ok();
    Ok(())
}

pub(crate) const WATCH: Spec = Spec {
    name: "watch",
    arity: -2,
    syntax: "key [key ...]",
    flags: TRANSACTION.flags | flag::NO_MULTI | flag::NEEDS_SESSION | flag::COMPLEX_ROUTING | flag::USES_ONLY_SESSION,
    keys: Keys::every(1, &["RO"]),
    since: "2.2.0",
    summary: "Makes the next EXEC conditional on these keys being unchanged.",
    complexity: "O(N) where N is the number of keys",
    ..TRANSACTION
};

pub(crate) fn watch(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    call.check_keys(1)?;
    let keys = call.args_from(1);
    if !transaction::may_watch(cache, keys) {
        return Err(CommandError::NO_ROOM);
    }
    for arg in keys {
        let key = item::Key { keyspace: call.keyspace, place: cache.shards.place(arg.bytes()), bytes: arg.bytes() };
        transaction::watch(cache, call.client, &key);
    }
    reply.ok();
    Ok(())
}

pub(crate) const UNWATCH: Spec = Spec {
    name: "unwatch",
    arity: 1,
    since: "2.2.0",
    summary: "Unwatches all keys.",
    complexity: "O(N) where N is the number of keys",
    ..TRANSACTION
};

pub(crate) fn unwatch(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    transaction::unwatch(cache, call.client);
    reply.ok();
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    const OUT_OF_MEMORY: &str = "-OOM command not allowed when used memory > 'maxmemory'.";
    const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";

    #[test]
    fn queued_commands_run_at_exec() {
        check(&[
            ("MULTI", "+OK"),
            ("SET a 1", "+QUEUED"),
            ("INCR a", "+QUEUED"),
            ("GET a", "+QUEUED"),
            ("INCR", "-ERR wrong number of arguments for 'incr' command"),
            ("EXEC", ABORTED),
            ("EXISTS a", ":0"),
            ("MULTI", "+OK"),
            ("SET a 1", "+QUEUED"),
            ("INCR a", "+QUEUED"),
            ("SET b x", "+QUEUED"),
            ("INCR b", "+QUEUED"),
            ("SELECT 3", "+QUEUED"),
            ("GET a", "+QUEUED"),
            ("KEYS *", "+QUEUED"),
            ("EXEC", "[+OK :2 +OK -ERR value is not an integer or out of range +OK nil []]"),
            ("SELECT 0", "+OK"),
            ("GET a", "'2'"),
            ("MULTI", "+OK"),
            ("EXEC", "[]"),
        ]);
    }

    #[test]
    fn misplaced_commands_are_rejected_as_in_redis() {
        check(&[
            ("EXEC", "-ERR EXEC without MULTI"),
            ("DISCARD", "-ERR DISCARD without MULTI"),
            ("MULTI", "+OK"),
            ("MULTI", "-ERR Command not allowed inside a transaction"),
            ("EXEC", ABORTED),
            ("MULTI", "+OK"),
            ("WATCH k", "-ERR Command not allowed inside a transaction"),
            ("EXEC", ABORTED),
            ("MULTI", "+OK"),
            ("FOO", "..."),
            ("DISCARD", "+OK"),
            ("PING", "+PONG"),
            ("MULTI", "+OK"),
            ("UNWATCH", "+QUEUED"),
            ("PING", "+QUEUED"),
            ("EXEC", "[+OK +PONG]"),
        ]);
    }

    /// Regression test: EXEC with an argument failed but left the client in its transaction, so later commands were
    /// queued.
    #[test]
    fn a_malformed_exec_ends_the_transaction() {
        let error = "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";
        let mut rig = Rig::new();
        rig.check(&[
            ("EXEC now", error),
            ("WATCH k", "+OK"),
            ("SET k v", "+OK"),
            ("MULTI", "+OK"),
            ("SET a 1", "+QUEUED"),
            ("EXEC now", error),
            ("EXISTS a", ":0"),
            ("EXEC", "-ERR EXEC without MULTI"),
            ("MULTI", "+OK"),
            ("DISCARD now", "-ERR wrong number of arguments for 'discard' command"),
            ("EXEC", ABORTED),
            ("MULTI", "+OK"),
            ("PING", "+QUEUED"),
            ("EXEC", "[+PONG]"),
        ]);
        assert_eq!(rig.cache().client_resources(), Default::default());
    }

    #[test]
    fn exec_under_oom_runs_only_transactions_that_need_no_memory() {
        let mut rig = Rig::with(&[("maxmemory", "8388608"), ("maxmemory-policy", "noeviction")]);
        rig.check(&[("SET n 1", "+OK")]);
        for length in [10_000, 100, 1] {
            let value = "v".repeat(length);
            let _ = (0..).find(|i| rig.run(&format!("SET key:{length}:{i} {value}")) == OUT_OF_MEMORY);
        }
        let refused = format!("-EXECABORT Transaction discarded because of: {}", &OUT_OF_MEMORY[1..]);
        rig.check(&[
            ("MULTI", "+OK"),
            ("GET n", "+QUEUED"),
            ("EXPIRE n 10", "+QUEUED"),
            ("EXEC", "..."),
            ("MULTI", "+OK"),
            ("SET n 2", "+QUEUED"),
            ("DEL n", "+QUEUED"),
            ("EXEC", &refused),
            ("PING", "+PONG"),
            ("GET n", "'1'"),
            ("FLUSHALL", "+OK"),
            ("MULTI", "+OK"),
            ("SET n 2", "+QUEUED"),
            ("EXEC", "[+OK]"),
            // Next, `maxmemory` is set so low that eviction cannot reach it, even though there are keys to evict.
            ("CONFIG SET maxmemory-policy allkeys-lru", "+OK"),
            ("MULTI", "+OK"),
            ("SET n 3", "+QUEUED"),
        ]);
        let queuing = rig.switch_client();
        rig.check(&[("CONFIG SET maxmemory 1", "+OK")]);
        rig.switch_to(queuing);
        rig.check(&[("EXEC", &refused)]);
    }

    #[test]
    fn a_transaction_that_does_not_run_evicts_nothing() {
        let mut rig = Rig::with(&[("maxmemory", "8388608")]);
        let value = "v".repeat(10_000);
        for i in 0..1000 {
            rig.check(&[(&format!("SET fill:{i} {value}"), "+OK")]);
        }
        rig.check(&[("WATCH watched", "+OK"), ("SET watched 1", "+OK")]);
        let keys = rig.run("DBSIZE");
        rig.check(&[("MULTI", "+OK")]);
        for i in 0..10 {
            rig.check(&[(&format!("SET key:{i} {value}"), "+QUEUED")]);
        }
        rig.check(&[("EXEC", "nil"), ("DBSIZE", &keys)]);
    }

    /// Another client runs `change` between WATCH and MULTI.
    #[track_caller]
    fn check_watch(before: &[&str], change: &[&str], expected: &str) {
        let mut rig = Rig::new();
        before.iter().for_each(|command| drop(rig.run(command)));
        rig.check(&[("WATCH k other", "+OK")]);
        let watcher = rig.switch_client();
        for command in change {
            match command.strip_prefix("wait ") {
                Some(ms) => rig.advance_ms(ms.parse().expect("a number")),
                None => drop(rig.run(command)),
            }
        }
        rig.switch_to(watcher);
        rig.check(&[("MULTI", "+OK"), ("PING", "+QUEUED"), ("EXEC", expected)]);
        rig.check(&[("MULTI", "+OK"), ("PING", "+QUEUED"), ("EXEC", "[+PONG]")]);
    }

    #[test]
    fn exec_runs_only_if_watched_keys_are_unchanged() {
        let (runs, fails) = ("[+PONG]", "nil");
        check_watch(&["SET k 1"], &[], runs);
        check_watch(&["SET k 1"], &["GET k", "SET x 1", "EXPIRE x 1"], runs);
        check_watch(&["SET k 1"], &["SET k 1"], fails);
        let stream = ["XADD k 1 f v", "XGROUP CREATE k g 0"];
        check_watch(&stream, &["XREADGROUP GROUP g c STREAMS k >", "XACK k g 1"], runs);
        check_watch(&stream, &["XDEL k 1"], fails);
        check_watch(&["RPUSH k a"], &["LMOVE k k RIGHT RIGHT"], fails);
        check_watch(&[], &["XGROUP CREATE k g 0 MKSTREAM"], fails);
        check_watch(&["SET k 1"], &["INCR k"], fails);
        check_watch(&["SET k 1"], &["APPEND k x"], fails);
        check_watch(&["SET k 1"], &["APPEND k ''"], fails);
        check_watch(&["SET k 1"], &["SETRANGE k 0 ''", "SETBIT k 7 1"], runs);
        check_watch(&["SET k 1"], &["EXPIRE k 100"], fails);
        check_watch(&["SET k 1"], &["DEL k"], fails);
        check_watch(&["SET k 1"], &["DEL k", "SET k 1"], fails);
        check_watch(&["SET k 1"], &["FLUSHALL"], fails);
        check_watch(&["SET k 1"], &["FLUSHALL", "SET k 1"], fails);
        check_watch(&["SET k 1"], &["SELECT 1", "SET k 2", "FLUSHDB"], runs);
        check_watch(&[], &["FLUSHALL", "DEL k"], runs);
        check_watch(&[], &["SET k 1"], fails);
        check_watch(&[], &["SET k 1", "DEL k"], fails);
        check_watch(&[], &["SET k 1", "SWAPDB 0 1"], fails);
        check_watch(&[], &["SET k 1", "DEL k", "SWAPDB 0 1"], fails);
        check_watch(&["SET k 1"], &["SWAPDB 0 1", "SWAPDB 0 1"], fails);
        check_watch(&["SET k 1"], &["SWAPDB 0 0", "SWAPDB 1 2"], runs);
        check_watch(&["SET x 1"], &["SWAPDB 0 1"], runs);
    }

    #[test]
    fn a_key_that_expires_after_watch_aborts_but_one_expired_before_does_not() {
        let (runs, fails) = ("[+PONG]", "nil");
        check_watch(&["SET k 1 PX 10"], &["wait 5"], runs);
        check_watch(&["SET k 1 PX 10"], &["wait 10"], fails);
        check_watch(&["SET k 1 PX 10"], &["wait 10", "SET k 1"], fails);
        let mut rig = Rig::new();
        rig.check(&[("SET k 1 PX 10", "+OK")]);
        rig.advance_ms(10);
        rig.check(&[("WATCH k", "+OK"), ("DEL k", ":0"), ("FLUSHALL", "+OK")]);
        rig.maintain();
        rig.check(&[("MULTI", "+OK"), ("PING", "+QUEUED"), ("EXEC", runs)]);
    }

    #[test]
    fn exec_discard_unwatch_reset_and_disconnect_end_a_watch() {
        for end in ["UNWATCH", "RESET"] {
            check(&[("WATCH k", "+OK"), (end, "..."), ("SET k 1", "+OK"), ("MULTI", "+OK"), ("EXEC", "[]")]);
        }
        check(&[("WATCH k", "+OK"), ("MULTI", "+OK"), ("DISCARD", "+OK"), ("SET k 1", "+OK"), ("MULTI", "+OK")]);
        let mut rig = Rig::new();
        rig.check(&[("WATCH k k2", "+OK"), ("MULTI", "+OK"), ("SET k 1", "+QUEUED")]);
        rig.reconnect();
        rig.check(&[("GET k", "nil")]);
        assert_eq!(rig.cache().transaction_bytes, 0);
    }

    #[test]
    fn the_database_of_a_watched_key_is_remembered() {
        check(&[
            ("SELECT 5", "+OK"),
            ("SET k 30", "+OK"),
            ("WATCH k", "+OK"),
            ("SELECT 1", "+OK"),
            ("SET k 10", "+OK"),
            ("MULTI", "+OK"),
            ("EXEC", "[]"),
        ]);
    }

    #[test]
    fn transaction_size_is_limited() {
        let mut rig = Rig::with(&[("maxmemory", "33554432")]);
        let set = format!("SET k {}", "v".repeat(1 << 20));
        for (count, reply) in [(23, "..."), (24, ABORTED)] {
            rig.check(&[("DEL k", "..."), ("MULTI", "+OK")]);
            for _ in 0..count {
                rig.check(&[(&set, "...")]);
            }
            rig.check(&[("EXEC", reply), ("EXISTS k", if reply == ABORTED { ":0" } else { ":1" })]);
        }
        assert_eq!(rig.cache().transaction_bytes, 0);
    }

    /// Regression test: a value too large to buffer was rejected, but EXEC still ran the other commands.
    #[test]
    fn an_oversized_request_aborts_the_transaction() {
        let mut rig = Rig::new();
        rig.check(&[("MULTI", "+OK"), ("SET a 1", "+QUEUED")]);
        assert!(rig.refuse_oversized().starts_with("-OOM command not allowed when a value exceeds 8 bytes"));
        rig.check(&[("SET b 1", "+QUEUED"), ("EXEC", ABORTED), ("EXISTS a b", ":0")]);
        rig.check(&[("CLIENT REPLY SKIP", "")]);
        assert_eq!(rig.refuse_oversized(), "");
        rig.check(&[("PING", "+PONG"), ("CLIENT REPLY OFF", "")]);
        assert_eq!(rig.refuse_oversized(), "");
    }

    /// Regression test: a linear search of the watched keys made WATCH with a million keys take minutes.
    #[test]
    fn many_keys_are_watched_in_linear_time_up_to_a_limit() {
        let mut rig = Rig::with(&[("maxmemory", "134217728")]);
        let keys: String = (0..50_000).map(|i| format!(" k{i}")).collect();
        rig.check(&[(&format!("WATCH{keys}"), "+OK"), (&format!("WATCH{keys}"), "+OK")]);
        assert!(rig.run("CLIENT INFO").contains(" watch=50000 "));
        rig.check(&[("SET k49999 1", "+OK"), ("MULTI", "+OK"), ("EXEC", "nil")]);
        assert_eq!(rig.cache().transaction_bytes, 0);
        let long = "x".repeat(16_000);
        let refused = (0..10_000).find(|i| rig.run(&format!("WATCH {i}{long}")) == OUT_OF_MEMORY);
        assert!(refused.is_some(), "the number of watched keys is limited");
    }
}
