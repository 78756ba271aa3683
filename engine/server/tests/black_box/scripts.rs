//! Long-running scripts as other clients see them: -BUSY, SCRIPT KILL and atomicity, on any core.

use std::io::Write;

use redis::{Connection, RedisResult, Value};
use testkit::{
    RawConnection, Server, path_text, query, read_to_close, read_until, run, wait_for_info, wait_for_reply, wait_until,
};

use crate::data_files::AOF;

/// Repeats a command until its result is the expected one. An I/O error fails the test.
fn repeat_until(client: &mut Connection, command: &str, is_wanted: impl Fn(&RedisResult<Value>) -> bool) {
    let words: Vec<&str> = command.split(' ').collect();
    wait_until(format_args!("{command} has the expected reply"), || {
        let mut request = redis::cmd(words[0]);
        request.arg(&words[1..]);
        let answer = request.query(client);
        assert!(!answer.as_ref().is_err_and(redis::RedisError::is_io_error), "no answer to {command}: {answer:?}");
        is_wanted(&answer)
    });
}

fn is_busy(answer: &RedisResult<Value>) -> bool {
    answer.as_ref().is_err_and(|error| error.code() == Some("BUSY"))
}

fn eval(client: &mut Connection, script: &str) -> RedisResult<Value> {
    redis::cmd("EVAL").arg(script).arg(0).query(client)
}

/// Enough clients for every core to get one.
fn clients(server: &Server) -> [Connection; 4] {
    [(); 4].map(|()| server.client())
}

/// Starts a replica, and waits until it has synchronized. `client` is connected to `primary`.
fn replica_of(primary: &Server, client: &mut Connection) -> Server {
    let replica = Server::start(&["--replicaof", "127.0.0.1", &primary.port.to_string()]);
    wait_for_info(&mut replica.client(), &["master_link_status:up"]);
    wait_for_info(client, &["state=online"]);
    replica
}

#[test]
fn any_client_can_kill_a_looping_script() {
    let server = Server::start(&["--busy-reply-threshold", "20"]);
    let mut others = clients(&server);
    for killer in 0..others.len() {
        let mut looping = server.client();
        std::thread::scope(|threads| {
            let error = threads.spawn(move || eval(&mut looping, "while true do pcall(redis.call, 'ping') end"));
            for (number, client) in others.iter_mut().enumerate() {
                repeat_until(client, &format!("GET key{number}"), is_busy);
            }
            repeat_until(&mut others[killer], "SCRIPT KILL", |answer| *answer == Ok(Value::Okay));
            let error =
                error.join().expect("the thread does not panic").expect_err("the script was killed").to_string();
            assert!(error.contains("Script killed by user with SCRIPT KILL."), "{error}");
        });
        for client in &mut others {
            repeat_until(client, "SET key value", |answer| *answer == Ok(Value::Okay));
        }
    }
}

#[test]
fn a_replica_applies_what_arrived_during_its_slow_script() {
    let primary = Server::start(&[]);
    let replica =
        Server::start(&["--replicaof", "127.0.0.1", &primary.port.to_string(), "--busy-reply-threshold", "20"]);
    let (mut writer, mut killer) = (primary.client(), replica.client());
    // The first write of each round is the one that meets the script: on one core, on several, or on none.
    for (first, round) in ["SET a 1", "MSET a 2 b 2 c 2 d 2", "PUBLISH channel 3", "FLUSHALL"].into_iter().zip(1..) {
        repeat_until(&mut writer, "WAIT 1 100", |answer| *answer == Ok(Value::Int(1)));
        let mut looping = replica.client();
        std::thread::scope(|threads| {
            threads.spawn(move || eval(&mut looping, "while true do pcall(redis.call, 'ping') end"));
            for key in 0..16 {
                repeat_until(&mut killer, &format!("GET key{key}"), is_busy);
            }
            repeat_until(&mut writer, first, RedisResult::is_ok);
            (0..16).for_each(|key| repeat_until(&mut writer, &format!("SET key{key} {round}"), RedisResult::is_ok));
            let acknowledged = run(&mut writer, "WAIT 1 100");
            repeat_until(&mut killer, "SCRIPT KILL", RedisResult::is_ok);
            assert_eq!(acknowledged, "int(0)", "{first}");
        });
        repeat_until(&mut writer, "WAIT 1 100", |answer| *answer == Ok(Value::Int(1)));
        let expected = Ok(Value::BulkString(round.to_string().into()));
        (0..16).for_each(|key| repeat_until(&mut killer, &format!("GET key{key}"), |answer| *answer == expected));
    }
    assert!(run(&mut writer, "INFO stats").contains("sync_full:1"));
}

#[test]
fn a_transaction_is_refused_whole_while_a_script_loops() {
    let server = Server::start(&["--busy-reply-threshold", "20"]);
    let [mut client, mut killer, ..] = clients(&server);
    for command in ["MULTI", "INCR counter"] {
        repeat_until(&mut client, command, RedisResult::is_ok);
    }
    let mut looping = server.client();
    std::thread::scope(|threads| {
        threads.spawn(move || eval(&mut looping, "while true do end"));
        repeat_until(&mut killer, "GET counter", is_busy);
        let error = redis::cmd("EXEC").query::<Value>(&mut client).expect_err("a script loops").to_string();
        assert!(error.contains("because of: BUSY"), "{error}");
        repeat_until(&mut killer, "SCRIPT KILL", RedisResult::is_ok);
    });
    repeat_until(&mut client, "GET counter", |answer| *answer == Ok(Value::Nil));
}

#[test]
fn a_slow_script_is_atomic_and_is_not_killed_once_it_has_written() {
    let server = Server::start(&["--busy-reply-threshold", "1"]);
    let [mut writer, mut reader, mut third, mut fourth] = clients(&server);
    // Runs for much longer than one tick.
    let script = "for i = 1, 3000 do
                      for key = 1, 8 do redis.call('incr', 'k' .. key) end
                      for wait = 1, 300 do end
                  end
                  return redis.call('get', 'k1')";
    std::thread::scope(|threads| {
        let answer = threads.spawn(move || eval(&mut writer, script));
        repeat_until(&mut reader, "GET k1", is_busy);
        let refused = |answer: &RedisResult<Value>| {
            // The script may have finished in the meantime.
            answer.as_ref().is_err_and(|error| matches!(error.code(), Some("UNKILLABLE" | "NOTBUSY")))
        };
        repeat_until(&mut third, "SCRIPT KILL", refused);
        loop {
            let seen: RedisResult<Vec<Option<u64>>> =
                redis::cmd("MGET").arg(&["k1", "k2", "k3", "k4", "k5", "k6", "k7", "k8"]).query(&mut fourth);
            match seen {
                Err(error) => assert_eq!(error.code(), Some("BUSY"), "{error}"),
                Ok(seen) => {
                    assert_eq!(seen, [Some(3000); 8], "all or nothing");
                    break;
                }
            }
        }
        assert_eq!(answer.join().expect("the thread does not panic"), Ok(Value::BulkString(b"3000".to_vec())));
    });
}

#[test]
fn a_script_completes_after_its_client_disconnects() {
    let server = Server::start(&["--busy-reply-threshold", "1"]);
    let [mut reader, ..] = clients(&server);
    let script = "for i = 1, 20000 do redis.call('incr', 'a') redis.call('incr', 'b') end";
    let request = format!("*3\r\n$4\r\nEVAL\r\n${}\r\n{script}\r\n$1\r\n0\r\n", script.len());
    let mut leaving = server.connect();
    leaving.write_all(request.as_bytes()).expect("the server reads");
    repeat_until(&mut reader, "GET a", is_busy);
    drop(leaving);
    repeat_until(&mut reader, "GET a", |answer| !is_busy(answer));
    let seen: Vec<u64> = redis::cmd("MGET").arg(&["a", "b"]).query(&mut reader).expect("MGET");
    assert_eq!(seen, [20_000, 20_000]);
}

#[test]
fn a_transaction_with_a_looping_script_is_atomic_everywhere_and_ends_after_script_kill() {
    let dir = tempfile::tempdir().unwrap();
    let flags = [&AOF[..], &["--busy-reply-threshold", "20"]].concat();
    let (server, mut client) = Server::start_in(dir.path(), &flags);
    let replica = replica_of(&server, &mut client);
    let mut looping = server.connect();
    looping.write_all(b"MULTI\r\nMSET a 1 b 1 c 1\r\nEVAL 'while true do end' 0\r\nMSET d 1 e 1\r\nEXEC\r\n").unwrap();
    for key in ["a", "b", "c", "d", "e"] {
        repeat_until(&mut client, &format!("GET {key}"), |answer| {
            assert!(is_busy(answer) || *answer == Ok(Value::Nil), "{answer:?}");
            is_busy(answer)
        });
    }
    assert_eq!(run(&mut replica.client(), "DBSIZE"), "int(0)");
    assert_eq!(run(&mut client, "SCRIPT KILL"), "ok");
    let reply = String::from_utf8(read_until(&mut looping, b".\r\n+OK\r\n")).unwrap();
    assert!(reply.contains("*3\r\n+OK\r\n-ERR Script killed by user"), "{reply}");
    wait_for_reply(&mut replica.client(), "DBSIZE", |reply| reply == "int(5)");
    server.stop();
    assert_eq!(run(&mut Server::start_in(dir.path(), &AOF).1, "DBSIZE"), "int(5)");
}

#[test]
fn server_wide_commands_work_in_a_script() {
    let server = Server::start(&["--slowlog-log-slower-than", "-1"]);
    let mut clients = clients(&server);
    clients.iter_mut().for_each(|client| repeat_until(client, "PING", RedisResult::is_ok));
    let script = "redis.call('mset', 'a', 1, 'b', 2, 'c', 3, 'd', 4)
                  local info = redis.call('info', 'keyspace', 'clients')
                  redis.call('del', 'a', 'b', 'c', 'd')
                  return {tonumber(info:match('db0:keys=(%d+)')), tonumber(info:match('connected_clients:(%d+)')),
                          redis.call('slowlog', 'reset').ok, redis.call('slowlog', 'len'),
                          #redis.call('slowlog', 'get'), #redis.call('memory', 'stats') > 0,
                          #redis.call('memory', 'doctor') > 0}";
    for client in &mut clients {
        let (keys, connected, ok, len, entries, has_stats, has_report): (u64, u64, String, u64, u64, bool, bool) =
            redis::cmd("EVAL").arg(script).arg(0).query(client).expect("EVAL");
        assert!(connected >= 4, "the clients of all cores are counted: {connected}");
        assert_eq!((keys, &*ok, len, entries, has_stats, has_report), (4, "OK", 0, 0, true, true));
    }
}

#[test]
fn a_script_stays_atomic_while_it_waits_for_other_cores() {
    let server = Server::start(&[]);
    let script = "local before = redis.call('incr', 'a') redis.call('info', 'server')
                  return redis.call('incr', 'b') - before";
    std::thread::scope(|threads| {
        for mut client in clients(&server) {
            threads.spawn(move || {
                for _ in 0..25 {
                    assert_eq!(eval(&mut client, script), Ok(Value::Int(0)));
                }
            });
        }
    });
}

#[test]
fn no_key_expires_while_a_script_has_yielded() {
    let server = Server::start(&["--busy-reply-threshold", "1"]);
    let script = "redis.call('set', 'brief', 'here', 'px', 1)
                  local before = redis.call('time')
                  redis.call('mget', 'a', 'b', 'c', 'd')
                  local start = os.clock()
                  repeat redis.call('info', 'server') for _ = 1, 100000 do end until os.clock() > start + 0.02
                  local after = redis.call('time')
                  return {redis.call('pttl', 'brief'), after[1] - before[1], after[2] - before[2]}";
    let mut client = server.client();
    assert_eq!(eval(&mut client, script), Ok(Value::Array([1, 0, 0].map(Value::Int).to_vec())));
    repeat_until(&mut client, "PING", RedisResult::is_ok);
    assert_eq!(redis::cmd("EXISTS").arg("brief").query(&mut client), Ok(0));
}

#[test]
fn a_slow_script_that_outgrows_the_journal_is_propagated_whole_or_not_at_all() {
    const WRITES: &str = "local v = ('v'):rep(1e6) for i = 1, 80 do redis.call('mset', 'a', v, 'b', i) end";
    // The pauses make it yield before and after its writes. INFO does that only if there are other cores.
    const PAUSE: &str =
        "redis.call('info') local t = os.clock() repeat for _ = 1, 1e5 do end until os.clock() > t + 0.04";
    let script = |end: &str| format!("{PAUSE} {WRITES} {PAUSE} {end}");
    let dir = tempfile::tempdir().unwrap();
    let flags = [&AOF[..], &["--appendfsync", "always", "--busy-reply-threshold", "20"]].concat();
    let (mut server, mut client) = Server::start_in(dir.path(), &flags);
    let replica = replica_of(&server, &mut client);
    assert_eq!(eval(&mut client, &script("redis.call('set', 'c', 1)")), Ok(Value::Nil));
    server.log_line("cannot be appended to the AOF");
    wait_for_reply(&mut replica.client(), "EXISTS a b c", |reply| reply == "int(3)");

    let endless = script("redis.call('del', 'c') redis.log(redis.LOG_WARNING, 'written') while true do end");
    let mut looping = server.connect();
    looping.write_all(&client::request(["EVAL", &endless.replace("'b', i", "'b', -i"), "0"])).unwrap();
    server.log_line("script log: written");
    server.kill();
    let (_restarted, client) = Server::start_in(dir.path(), &flags);
    for mut client in [client, replica.client()] {
        wait_for_reply(&mut client, "DBSIZE", |reply| reply == "int(3)");
        assert_eq!(query::<Vec<i64>>(&mut client, "MGET b c"), [80, 1]);
    }
}

/// Sends a request that writes the key `half` and never ends, and stops the server with `stop`. The write must reach
/// neither the AOF, nor the replica, nor the SSD.
fn check_stop(request: &str, stop: impl FnOnce(&mut Server, &mut Connection)) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = path_text(dir.path());
    let ssd = ["--maxmemory", "40mb", "--l2-path", path, "--l2-size", "128mb", "--l2-index-path", path];
    let flags = [&AOF[..], &ssd, &["--save", "", "--busy-reply-threshold", "20"]].concat();
    let (mut server, mut client) = Server::start_in(dir.path(), &flags);
    let replica = replica_of(&server, &mut client);
    assert_eq!(run(&mut client, "SET before 1"), "ok");
    let mut looping = server.connect();
    looping.write_all(request.as_bytes()).unwrap();
    repeat_until(&mut client, "GET half", is_busy);
    stop(&mut server, &mut client);
    let reply = String::from_utf8(read_to_close(&mut looping)).unwrap();
    assert!(server.wait().0.success());
    wait_for_info(&mut replica.client(), &["master_link_status:down"]);
    let (_restarted, client) = Server::start_in(dir.path(), &flags);
    for mut client in [client, replica.client()] {
        assert_eq!(query::<Vec<Option<u8>>>(&mut client, "MGET before half"), [Some(1), None], "{request}");
    }
    assert!(reply.ends_with("discards the unfinished writes\r\n"), "{reply}");
}

/// Four cores, on which a script keeps only one busy.
const PARALLEL: [&str; 6] = ["--threads", "4", "--script-declared-keys", "yes", "--busy-reply-threshold", "20"];

/// Starts an endless script on the core of `key0`. Returns its connection, and a connection to another core.
fn occupy_one_core(server: &Server, script: &str) -> (RawConnection, RawConnection) {
    let mut looping = server.connect();
    looping.write_all(format!("EVAL \"{script} while true do end\" 1 key0\r\n").as_bytes()).unwrap();
    repeat_until(&mut server.client(), "GET key0", is_busy);
    let is_free = |connection: &mut RawConnection| {
        connection.write_all(b"PING\r\n").unwrap();
        read_until(connection, b"\r\n") == b"+PONG\r\n"
    };
    let connections: [_; 4] = std::array::from_fn(|_| server.connect());
    (looping, connections.into_iter().find_map(|mut it| is_free(&mut it).then_some(it)).unwrap())
}

#[test]
fn an_mset_behind_an_abandoned_script_holds_later_writes_and_is_propagated_whole() {
    let dir = tempfile::tempdir().unwrap();
    let flags = [&AOF[..], &PARALLEL, &["--save", "", "--shutdown-timeout", "0"]].concat();
    let (mut server, mut client) = Server::start_in(dir.path(), &flags);
    let replica = replica_of(&server, &mut client);
    let (_looping, mut writer) = occupy_one_core(&server, "redis.call('set', KEYS[1], 2)");
    let keys = Vec::from_iter((0..16).map(|key| format!("key{key}")));
    writer.write_all(format!("MSET {} 1\r\n", keys.join(" 1 ")).as_bytes()).unwrap();
    server.log_line("the stream waits for a busy core");
    server.stop();
    wait_for_info(&mut replica.client(), &["master_link_status:down"]);
    let (_restarted, client) = Server::start_in(dir.path(), &flags);
    for mut client in [client, replica.client()] {
        assert_eq!(query::<Vec<Option<u8>>>(&mut client, &format!("MGET {}", keys.join(" "))), [Some(1); 16]);
    }
}

#[test]
fn mget_has_no_error_among_its_values_while_a_script_loops() {
    let server = Server::start(&PARALLEL);
    let (_looping, mut reader) = occupy_one_core(&server, "");
    reader.write_all(b"MGET key0 key1 key2 key3\r\n").unwrap();
    // The request has reached the script's core once its header is here.
    assert!(read_until(&mut reader, b"\r\n").starts_with(b"*4\r\n"));
    assert_eq!(run(&mut server.client(), "SCRIPT KILL"), "ok");
    assert_eq!(read_until(&mut reader, &b"$-1\r\n".repeat(4)), b"$-1\r\n".repeat(4));
}

const HALF_DONE_SCRIPT: &str = "EVAL \"redis.call('set', 'half', 1) while true do end\" 0\r\n";
const HALF_DONE_TRANSACTION: &str = "MULTI\r\nSET half 1\r\nEVAL 'while true do end' 0\r\nSET rest 1\r\nEXEC\r\n";

#[test]
fn sigterm_discards_a_half_done_script() {
    check_stop(HALF_DONE_SCRIPT, |server, _| server.signal("-TERM"));
}

#[test]
fn shutdown_discards_a_half_done_transaction() {
    check_stop(HALF_DONE_TRANSACTION, |_, client| drop(redis::cmd("SHUTDOWN").arg("NOSAVE").exec(client)));
}

#[test]
fn shutdown_nosave_ends_a_shutdown_whose_snapshot_waits_for_a_script() {
    check_stop(HALF_DONE_SCRIPT, |server, client| {
        let mut first = server.connect();
        first.write_all(b"SHUTDOWN SAVE\r\n").unwrap();
        server.log_line("saving the last snapshot");
        drop(redis::cmd("SHUTDOWN").arg("NOSAVE").exec(client));
    });
}

/// A loan that includes the shards of a slow script must not carry its writes off to another core, which would
/// propagate them.
#[test]
fn commands_on_other_cores_do_not_propagate_a_half_done_script() {
    let script = "EVAL \"#!lua flags=declared-keys\\nredis.call('set', KEYS[1], 1) while true do end\" 1 half\r\n";
    check_stop(script, |server, _| {
        for mut client in clients(server) {
            repeat_until(&mut client, "MSETNX half 2 a 2 b 2 c 2 d 2 e 2 f 2", is_busy);
        }
        server.signal("-TERM");
    });
}

#[test]
fn a_long_key_gets_the_same_error_in_a_script() {
    let server = Server::start(&[]);
    let (mut client, key) = (server.client(), "k".repeat(100_000));
    let direct = testkit::run(&mut client, &format!("GET {key}"));
    assert!(direct.contains("key"), "{direct}");
    assert_eq!(testkit::run(&mut client, &format!("EVAL return(redis.pcall('get',ARGV[1])) 0 {key}")), direct);
}

#[test]
fn a_transaction_is_logged_as_partly_applied_only_if_it_has_written() {
    for (other, is_logged) in [("GET k", false), ("SET k v", true)] {
        let server = Server::start(&["--script-memory-limit", "1mb"]);
        let mut client = server.client();
        for command in ["MULTI", "SET k v", "EXEC", "MULTI", "EVAL return(('x'):rep(1e7)) 0", other, "EXEC"] {
            run(&mut client, command);
        }
        assert_eq!(server.stop().contains("partly applied"), is_logged, "{other}");
    }
}

#[test]
fn a_script_that_reaches_another_core_unannounced_is_logged() {
    let mut server = Server::start(&["--threads", "4"]);
    assert_eq!(run(&mut server.client(), "EVAL return(redis.call('exists','a','b','c','d')) 1 a"), "int(0)");
    server.log_line("uses keys outside KEYS");
}
