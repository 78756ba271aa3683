//! Two cores: work goes to the core that owns its keys, hot keys are copied, and a replica applies in parallel.
//!
//! The keys `a` and `b` are on different cores, and so are two connections that are opened one after the other.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use redis::Connection;
use testkit::{
    Server, exchange, info_field, query, run, two_cores, wait_for_field, wait_for_info, wait_for_reply, wait_until,
};

fn start(flags: &[&str]) -> (Server, [Connection; 2]) {
    let server = Server::start(&[&["--cores", &two_cores()], flags].concat());
    let clients = [server.client(), server.client()];
    (server, clients)
}

fn counter(client: &mut Connection, name: &str) -> u64 {
    info_field(client, name).parse().unwrap()
}

fn eval<T: redis::FromRedisValue>(client: &mut Connection, script: &str, keys: &[&str]) -> T {
    redis::cmd("EVAL").arg(script).arg(keys.len()).arg(keys).query(client).unwrap()
}

#[test]
fn each_core_draws_its_own_random_numbers() {
    let (_server, [mut client, _other]) = start(&[]);
    let members = Vec::from_iter((0..50).map(|member| member.to_string())).join(" ");
    let [a, b] = ["a", "b"].map(|key| {
        run(&mut client, &format!("SADD {key} {members}"));
        run(&mut client, &format!("SRANDMEMBER {key} -20"))
    });
    assert_ne!(a, b);
}

#[test]
fn work_on_the_keys_of_one_core_takes_no_loan() {
    let (server, [mut client, _other]) = start(&[]);
    let loans = counter(&mut client, "pinion_loans");
    for tag in ["{a}", "{b}"] {
        assert_eq!(eval::<i64>(&mut client, "return redis.call('INCR', KEYS[1] .. 'undeclared')", &[tag]), 1);
        assert_eq!(run(&mut client, &format!("MSET {tag}1 x {tag}2 y")), "ok");
        for (change, expected) in [("GET", "array([int(1)])"), ("DEL", "nil")] {
            run(&mut client, &format!("WATCH {tag}1"));
            run(&mut client, &format!("{change} {tag}1"));
            run(&mut client, "MULTI");
            run(&mut client, &format!("INCR {tag}n"));
            assert_eq!(run(&mut client, "EXEC"), expected, "{tag} {change}");
        }
        run(&mut client, &format!("XGROUP CREATE {tag}s g 0 MKSTREAM"));
        run(&mut client, &format!("XADD {tag}s 1-1 f v"));
        assert!(run(&mut client, &format!("XREADGROUP GROUP g c STREAMS {tag}s >")).contains("1-1"));
        let mut worker = server.connect();
        exchange(&mut worker, format!("PING\r\nBLPOP {tag}q 0\r\n").as_bytes(), b"+PONG\r\n");
        wait_for_field(&mut client, "blocked_clients", "1");
        run(&mut client, &format!("RPUSH {tag}q job"));
        exchange(&mut worker, b"", format!("*2\r\n$4\r\n{tag}q\r\n$3\r\njob\r\n").as_bytes());
    }
    assert_eq!(counter(&mut client, "pinion_loans"), loans);
    assert_eq!(info_field(&mut client, "total_watched_keys"), "0");
}

#[test]
fn a_pipeline_across_cores_shares_loans() {
    let (_server, [mut client, _other]) = start(&[]);
    let mut pipeline = redis::pipe();
    for number in 0..1000 {
        pipeline.cmd("MSETEX").arg(2).arg("a").arg(number).arg("b").arg(number).cmd("GET").arg("a");
    }
    let replies: Vec<(u32, u32)> = pipeline.query(&mut client).unwrap();
    assert!(replies.iter().map(|(_, read)| *read).eq(0..1000));
    assert!((1..500).contains(&counter(&mut client, "pinion_loans")));
}

/// Each script is new to the server, so it starts on one core, and reaches the other only after it has written.
#[test]
fn scripts_that_reach_each_others_core_after_a_write_are_atomic() {
    let (_server, clients) = start(&[]);
    thread::scope(|scope| {
        for (mut client, [own, other]) in clients.into_iter().zip([["a", "b"], ["b", "a"]]) {
            scope.spawn(move || {
                for number in 0..300 {
                    let script =
                        format!("return redis.call('INCR', KEYS[1]) + redis.call('DECR', '{other}') -- {number}");
                    assert_eq!(eval::<i64>(&mut client, &script, &[own]), 0);
                }
            });
        }
    });
}

#[test]
fn a_slow_script_on_any_core_makes_the_server_busy_but_not_for_its_own_pipeline() {
    let (server, mut clients) = start(&["--busy-reply-threshold", "10"]);
    let mut looping = server.connect();
    for key in ["a", "b"] {
        let pipeline = format!("PING\r\nEVAL \"while true do end\" 1 {key}\r\nINCR {key}\r\n");
        std::io::Write::write_all(&mut looping, pipeline.as_bytes()).unwrap();
        for client in &mut clients {
            wait_for_reply(client, "PING", |reply| reply.contains("Redis is busy") || reply.contains("BUSY"));
        }
        assert_eq!(run(&mut clients[0], "SCRIPT KILL"), "ok");
        let replies = String::from_utf8(testkit::read_until(&mut looping, b"\r\n:1\r\n")).unwrap();
        assert!(replies.starts_with("+PONG\r\n-ERR Script killed by user"), "{replies}");
    }
}

#[test]
fn a_hot_key_is_read_from_a_copy_until_anything_changes_it() {
    let (_server, [mut reader, mut writer]) = start(&["--strict-order", "no"]);
    for (change, expected) in [
        ("MSET a new b new", Some("new")),
        ("EVAL redis.call('MSET','a','lua','b','lua') 0", Some("lua")),
        ("DEL a b", None),
        ("FLUSHALL", None),
        ("SWAPDB 0 1", None),
    ] {
        run(&mut writer, "MSET a old b old");
        let before = counter(&mut writer, "pinion_copy_hits");
        wait_until("a copy is used", || {
            ["GET a", "GET b"].iter().for_each(|get| assert_eq!(query::<String>(&mut reader, get), "old"));
            counter(&mut writer, "pinion_copy_hits") > before
        });
        run(&mut writer, change);
        let values: [Option<String>; 2] = query(&mut reader, "MGET a b");
        assert_eq!(values.each_ref().map(Option::as_deref), [expected; 2], "{change}");
    }
}

fn replica_of(primary: &Server) -> (Server, Connection) {
    let (replica, [mut client, _]) = start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    wait_for_info(&mut client, &["master_link_status:up"]);
    (replica, client)
}

#[test]
fn a_replica_applies_each_write_on_the_core_of_its_key() {
    let primary = Server::start(&[]);
    let (mut writer, (_replica, mut client)) = (primary.client(), replica_of(&primary));
    let before = ["pinion_loans", "pinion_forwarded_requests"].map(|name| counter(&mut client, name));
    let mut write = |with_all_cores: bool| {
        let mut pipeline = redis::pipe();
        for number in 0..9000 {
            pipeline.cmd("SELECT").arg(number / 100 % 3);
            pipeline.cmd("RPUSH").arg(format!("list:{}", number % 7)).arg(number);
            pipeline.cmd("SET").arg(format!("text:{}", number % 100)).arg(number);
            if number % 500 == 0 {
                pipeline.cmd("MSET").arg("a").arg(number).arg("b").arg(number).cmd("PUBLISH").arg("news").arg(number);
            }
            if with_all_cores && number % 2000 == 0 {
                pipeline.cmd("SWAPDB").arg(0).arg(1);
            }
        }
        pipeline.exec(&mut writer).unwrap();
        assert_eq!(run(&mut writer, "WAIT 1 60000"), "int(1)");
    };
    write(false);
    let [loans, forwarded] = ["pinion_loans", "pinion_forwarded_requests"].map(|name| counter(&mut client, name));
    // Only whole rounds are forwarded. Half of the 18,000 writes are for each core.
    assert!(loans == before[0] && forwarded - before[1] < 4500, "{loans} loans, {forwarded} forwarded: {before:?}");
    write(true);
    for command in ["SELECT 0", "SELECT 1", "SELECT 2"] {
        let read = |client: &mut Connection| {
            run(client, command);
            let lists = (0..7).map(|number| format!("LRANGE list:{number} 0 -1"));
            let texts = (0..100).map(|number| format!("GET text:{number}"));
            lists.chain(texts).chain(["MGET a b".to_owned()]).map(|it| run(client, &it)).collect::<Vec<_>>()
        };
        assert!(read(&mut client) == read(&mut writer), "{command}");
    }
    assert_eq!(query::<String>(&mut client, "CLIENT LIST").matches("laddr=master").count(), 1);
}

#[test]
fn a_replica_that_is_promoted_under_load_has_a_prefix_of_the_stream() {
    let primary = Server::start(&["--cores", two_cores().split([',', '-']).next().unwrap()]);
    let (mut writer, (_replica, mut client), is_done) =
        (primary.client(), replica_of(&primary), AtomicBool::new(false));
    let mut pipeline = redis::pipe();
    (0..2000).for_each(|_| _ = pipeline.cmd("INCR").arg("a").cmd("INCR").arg("b"));
    let [a, b]: [u64; 2] = thread::scope(|scope| {
        // The number of rounds bounds the test if it fails.
        scope.spawn(|| (0..20_000).find(|_| pipeline.exec(&mut writer).is_err() || is_done.load(Ordering::Relaxed)));
        wait_until("writes arrive", || query::<Option<u64>>(&mut client, "GET b") > Some(20_000));
        run(&mut client, "REPLICAOF NO ONE");
        is_done.store(true, Ordering::Relaxed);
        query(&mut client, "MGET a b")
    });
    assert!(a == b || a == b + 1, "{a} {b}");
}

#[test]
fn a_key_that_is_too_long_is_refused_after_a_key_of_any_core() {
    let server = testkit::Server::start(&["--cores", &testkit::two_cores()]);
    let (mut client, long) = (server.client(), "x".repeat(16_385));
    let forms = [
        "SUNION @ #",
        "SUNIONSTORE to @ #",
        "SINTERCARD 2 @ #",
        "ZUNIONSTORE to 2 @ #",
        "PFCOUNT @ #",
        "PFMERGE @ #",
        "BLPOP @ # 0.01",
        "XREAD STREAMS @ # 0 0",
        "SMOVE @ # m",
        "RENAME @ #",
        "MSET @ v # v",
        "MGET @ #",
        "DEL @ #",
        "EXISTS @ #",
        "WATCH @ #",
        "BITOP OR to @ #",
        "LCS @ #",
        "MSETNX @ v # v",
    ];
    for (form, key) in forms.into_iter().flat_map(|form| ["a", "b", "c", "d", "e", "f"].map(|key| (form, key))) {
        let command = form.replace('@', key).replace('#', &long);
        assert!(testkit::run(&mut client, &command).contains("key is longer"), "{form} {key}");
        let nested = ["MULTI", &command, "EXEC", "PING"].map(|command| testkit::run(&mut client, command));
        assert!(nested[3].contains("PONG"), "{form} {key}");
    }
    assert_eq!(testkit::run(&mut client, "DBSIZE"), "int(0)");
}
