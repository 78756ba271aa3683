//! Edges: servers whose origin is another Pinion, a Pinion cluster, or Redis.

#![allow(clippy::disallowed_methods, reason = "a staleness bound is a time, and holds however slow the test is")]

use std::fs;
use std::io::Write;
use std::time::{Duration, Instant};

use redis::{Commands, Connection};
use tempfile::TempDir;
use testkit::{Authority, Gate, RedisServer, Server, exchange, info_field, path_text, run, wait_until};

use super::store::{Store, check, stat, wait_for_stat};
use super::wait_for_value;
use crate::cluster::{Member, join, primaries, replicate, wait_for_voters};
use crate::cluster_changes::move_slot;

const BOUND: Duration = Duration::from_millis(200);
/// A slow test host neither ends a proof nor fails a read.
const PATIENT: &str = "max-lag-ms = 60000\ntimeout-ms = 30000";

/// An edge on two cores for the keys `o:*`.
struct Edge {
    server: Server,
    client: Connection,
    _directory: TempDir,
}

impl Edge {
    fn of(port: u16, settings: &str) -> Edge {
        let mut edge = Edge::start(&format!("redis://127.0.0.1:{port}"), settings);
        wait_for_stat(&mut edge.client, "connections", |count| count > 0);
        edge
    }

    fn start(url: &str, settings: &str) -> Edge {
        Edge::start_with(url, settings, &[])
    }

    fn start_with(url: &str, settings: &str, flags: &[&str]) -> Edge {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("pinion.toml");
        fs::write(&file, format!("[[origin]]\nname = 'o'\nurl = '{url}'\nkey = 'o:{{id:text}}'\n{settings}\n"))
            .unwrap();
        let server = Server::start(&[&[path_text(&file), "--threads", "4", "--maxmemory", "64mb"], flags].concat());
        Edge { client: server.client(), server, _directory: directory }
    }

    /// Reads a key until that costs no request to the home.
    #[track_caller]
    fn wait_for_hit(&mut self, key: &str, value: Option<&str>) {
        wait_until(key, || {
            let misses = stat(&mut self.client, "misses");
            let found = self.client.get::<_, Option<String>>(key);
            found.is_ok_and(|found| found.as_deref() == value) && stat(&mut self.client, "misses") == misses
        });
    }

    /// Call it after a write. Reads until it gets the new value, or a read fails if `new` is `None`.
    #[track_caller]
    fn assert_bounded(&mut self, key: &str, new: Option<&str>) {
        let written = Instant::now();
        wait_until("the old value is gone", || {
            let (age, found) = (written.elapsed(), self.client.get::<_, Option<String>>(key).ok());
            let is_new = found.as_ref().map(Option::as_deref) == new.map(Some);
            assert!(found.is_none() || is_new || age < BOUND, "{found:?} after {age:?}");
            is_new
        });
    }
}

/// Every type reads as at the home, on a miss and on a hit, and follows its changes.
fn check_reads(home: &mut Connection, edge: &mut Edge) {
    let many = |each: fn(usize) -> String| (0..1000).map(each).collect::<String>();
    for (write, read) in [
        ("SET o:k v".to_owned(), "GET o:k"),
        ("HSET o:k a 1 b 2".into(), "HMGET o:k a b c"),
        (format!("HSET o:k{}", many(|at| format!(" f{at} {at}"))), "HGET o:k f999"),
        (format!("RPUSH o:k{}", many(|at| format!(" element{at}"))), "LRANGE o:k -2 -1"),
        ("SADD o:k 1 2 3".into(), "SCARD o:k"),
        (format!("ZADD o:k{}", many(|at| format!(" {at} m{at}"))), "ZREVRANGE o:k 0 2 WITHSCORES"),
        ("XADD o:k 1-1 a b".into(), "XRANGE o:k - +"),
    ] {
        run(home, "DEL o:k");
        edge.wait_for_hit("o:k", None);
        run(home, &write);
        let first = run(home, read);
        wait_until(read, || run(&mut edge.client, "EXISTS o:k") == "int(1)");
        for command in [read.to_owned(), "EVAL_RO return(redis.call('type',KEYS[1])) 1 o:k".into(), "TYPE o:k".into()] {
            // The reply is made from the fetched value, not from a stored one.
            run(&mut edge.client, "FLUSHALL");
            assert_eq!(run(&mut edge.client, &command), run(home, &command));
        }
        assert_eq!(
            [read, "TTL o:k", "TYPE o:k"].map(|it| run(&mut edge.client, it)),
            [first, "int(-1)".into(), run(home, "TYPE o:k")]
        );
    }
    run(home, "XGROUP CREATE o:k readers 0");
    wait_until("the group is seen", || run(&mut edge.client, "XINFO GROUPS o:k").contains("readers"));
    let waiting = ["WATCH own o:k", "XREAD BLOCK 1 STREAMS o:k $"].map(|it| (it, "send the command to its home"));
    check(&mut edge.client, &waiting);
    check(
        &mut edge.client,
        &[("XREAD STREAMS o:k 0", "1-1"), ("EVAL_RO return(redis.call('xlen',KEYS[1])) 1 o:k", "1")],
    );
    run(home, "SET o:t v EX 1000");
    assert!((900..=1000).contains(&edge.client.ttl::<_, i64>("o:t").unwrap()));
    run(home, "PEXPIRE o:t 100");
    wait_for_value(&mut edge.client, "o:t", None);
    let noise = |len: u64| {
        Vec::from_iter((0..len).map(|at| (at.wrapping_mul(at).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 56) as u8))
    };
    [("o:large", 3 << 20), ("o:huge", 17 << 20)].iter().for_each(|(key, len)| home.set(key, noise(*len)).unwrap());
    assert!(edge.client.get::<_, Vec<u8>>("o:large").unwrap() == noise(3 << 20));
    check(&mut edge.client, &[("GET o:huge", "the value is larger than"), ("MGET o:none other", "nil")]);
    assert_eq!(stat(&mut edge.client, "gaps"), 0);
    run(home, "FLUSHALL");
    wait_for_value(&mut edge.client, "o:large", None);
}

fn check_writes(home: &mut Connection, edge: &mut Edge) {
    for number in 0..100 {
        let text = format!("\"{number}\"");
        check(&mut edge.client, &[(&format!("SET o:w {number} EX 500"), "ok"), ("GET o:w", &text)]);
        check(home, &[("GET o:w", &text)]);
    }
    assert!((400..=500).contains(&home.ttl::<_, i64>("o:w").unwrap()));
    let refused = ["INCR o:w", "EXPIRE o:w 1", "SET o:w v NX", "MSET o:w v"].map(|it| (it, "only a plain SET or DEL"));
    check(&mut edge.client, &refused);
    check(&mut edge.client, &[("DEL o:w o:none", "int(1)"), ("GET o:w", "nil")]);
    check(
        &mut edge.client,
        &[("SET o:w v", "ok"), ("SET o:w v EXAT 1", "ok"), ("SELECT 1", "ok"), ("SET o:w v", "ok")],
    );
    check(&mut edge.client, &[("MOVE o:w 0", "plain SET"), ("COPY o:w o:w DB 0", "plain SET"), ("SELECT 0", "ok")]);
    check(home, &[("EXISTS o:w", "int(0)"), ("CONFIG SET min-replicas-to-write 1", "ok")]);
    check(&mut edge.client, &[("SET o:w v", "NOREPLICAS"), ("GET o:w", "nil")]);
}

#[test]
fn a_rejected_memcached_set_deletes_nothing_at_the_origin() {
    let home = Server::start(&[]);
    let edge = Edge::of(home.port, &format!("{PATIENT}\nwrite = true"));
    let (mut near, large) = (edge.server.connect_memcached(), "x".repeat(2 << 20));
    for key in ["o:{a}", "o:{b}", "o:{c}", "o:{d}"] {
        exchange(&mut near, format!("set {key} 0 0 3\r\nold\r\n").as_bytes(), b"STORED\r\n");
        let request = format!("set {key} 0 0 {}\r\n{large}\r\nget {key}\r\n", large.len());
        let expected = format!("SERVER_ERROR object too large for cache\r\nVALUE {key} 0 3\r\nold\r\nEND\r\n");
        exchange(&mut near, request.as_bytes(), expected.as_bytes());
        assert_eq!(home.client().exists(key), Ok(true));
    }
}

#[test]
fn an_edge_serves_all_types_of_its_home_and_passes_writes_on() {
    let home = Server::start(&["--threads", "4"]);
    let mut edge = Edge::of(home.port, &format!("{PATIENT}\nwrite = true"));
    check_reads(&mut home.client(), &mut edge);
    let (mut near, mut far) = (edge.server.connect_memcached(), home.connect_memcached());
    exchange(&mut far, b"set o:a 7 0 1\r\na\r\n", b"STORED\r\n");
    exchange(&mut near, b"set o:b 8 500 1\r\nb\r\n", b"STORED\r\n");
    for side in [&mut near, &mut far] {
        exchange(side, b"get o:a o:b\r\n", b"VALUE o:a 7 1\r\na\r\nVALUE o:b 8 1\r\nb\r\nEND\r\n");
    }
    let outer = Edge::of(edge.server.port, &format!("{PATIENT}\nwrite = true"));
    exchange(&mut outer.server.connect_memcached(), b"set o:c 9 0 1\r\nc\r\n", b"STORED\r\n");
    exchange(&mut far, b"get o:c\r\n", b"VALUE o:c 9 1\r\nc\r\nEND\r\n");
    // Its CAS numbers are far above those of the home.
    exchange(&mut near, b"gets o:a\r\n", b"VALUE o:a 7 1 ");
    let rest = String::from_utf8(testkit::read_until(&mut near, b"END\r\n")).unwrap();
    assert_eq!(rest.lines().next().unwrap().parse::<u64>().unwrap() >> 53, 1 << (62 - 53), "{rest}");
    exchange(&mut near, b"gat 5 o:a\r\n", b"SERVER_ERROR");
    check(&mut home.client(), &[("VSET o:v v VER 42", "")]);
    check(&mut edge.client, &[("VGET o:v", "42")]);
    check_writes(&mut home.client(), &mut edge);
}

#[test]
#[ignore = "needs redis-server"]
fn redis_can_be_the_home() {
    let directory = tempfile::tempdir().unwrap();
    let (redis, mut home) = RedisServer::start(directory.path(), &[]);
    let mut edge = Edge::of(redis.port, &format!("{PATIENT}\nwrite = true"));
    check_reads(&mut home, &mut edge);
    exchange(
        &mut edge.server.connect_memcached(),
        b"set o:b 8 0 1\r\nb\r\n",
        b"SERVER_ERROR ORIGIN o: the home is Redis",
    );
    check_writes(&mut home, &mut edge);
}

#[test]
#[ignore = "needs redis-server"]
fn swapdb_at_a_redis_home_keeps_the_bound_or_is_warned_about() {
    let directory = tempfile::tempdir().unwrap();
    let (redis, mut home) = RedisServer::start(directory.path(), &[]);
    check(&mut home, &["SET o:k a", "SELECT 1", "SET o:k b"].map(|it| (it, "ok")));
    let mut edge = Edge::of(redis.port, "max-lag-ms = 200\ntimeout-ms = 30000");
    // The second swap leaves the count of swaps at 1.
    for (first, old, new) in [("PING", "a", "b"), ("CONFIG RESETSTAT", "b", "a")] {
        edge.wait_for_hit("o:k", Some(old));
        check(&mut home, &["MULTI", first, "SWAPDB 0 1", "EXEC"].map(|it| (it, "")));
        edge.assert_bounded("o:k", Some(new));
    }
    assert_eq!(stat(&mut edge.client, "gaps"), 2);
    run(&mut home, "ACL SETUSER default -info");
    edge.server.log_line("grant +info");
    edge.wait_for_hit("o:k", Some("a"));
}

#[test]
fn a_chain_of_edges_keeps_a_value_only_while_it_is_fresh_at_its_origin() {
    let store = Store::directory("ttl-s = 1");
    store.put("k", b"old");
    let home = store.server();
    let inner = Edge::of(home.port, PATIENT);
    let mut outer = Edge::of(inner.server.port, PATIENT);
    outer.wait_for_hit("o:k", Some("old"));
    store.put("k", b"new");
    wait_for_value(&mut outer.client, "o:k", Some("new"));
}

#[test]
fn an_edge_without_write_refuses_deletes_too() {
    let home = Server::start(&[]);
    let mut edge = Edge::of(home.port, PATIENT);
    run(&mut home.client(), "SET o:k v");
    check(&mut edge.client, &["SET o:k w", "DEL o:k", "DEL o:k k", "EXPIRE o:k 1"].map(|it| (it, "read only edge")));
    check(&mut edge.client, &[("SET k own", "ok"), ("GET o:k", "\"v\"")]);
}

#[test]
fn a_flush_at_the_home_removes_the_copies_on_an_edge_and_its_replica() {
    let home = Server::start(&[]);
    let mut edge = Edge::of(home.port, PATIENT);
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", edge.server.port)]);
    run(&mut home.client(), "SET o:k v");
    edge.wait_for_hit("o:k", Some("v"));
    wait_for_value(&mut replica.client(), "o:k", Some("v"));
    run(&mut home.client(), "FLUSHALL");
    wait_for_value(&mut replica.client(), "o:k", None);
    check(&mut edge.client, &[("DBSIZE", "int(0)")]);
}

#[test]
fn ten_thousand_readers_cause_one_fetch_and_a_refill_is_limited_to_the_pool() {
    let home = Server::start(&[]);
    let (gate, mut far) = (Gate::before(home.port), home.client());
    let mut edge = Edge::of(gate.port, &format!("{PATIENT}\npool = 8"));
    let reads = |far: &mut Connection| ["hits", "misses"].map(|it| info_field(far, &format!("keyspace_{it}")));
    // The edge must be storing values before the home's replies are held.
    edge.wait_for_hit("o:first", None);
    let before = stat(&mut edge.client, "misses");
    check(&mut far, &[("SET o:a v", "ok"), ("CONFIG RESETSTAT", "ok")]);
    let mut herd = Vec::from_iter((0..500).map(|_| edge.server.connect()));
    gate.hold([false, true]);
    herd.iter_mut().for_each(|stream| stream.write_all(&b"GET o:a\r\n".repeat(20)).unwrap());
    // If the key's core falls behind, a pipeline continues only after its first replies.
    wait_for_stat(&mut edge.client, "misses", |count| count >= before + 500);
    gate.hold([false; 2]);
    herd.iter_mut().for_each(|stream| exchange(stream, b"", &b"$1\r\nv\r\n".repeat(20)));
    assert_eq!(reads(&mut far), ["1", "0"]);

    let before = stat(&mut edge.client, "misses");
    gate.hold([false, true]);
    herd.iter_mut().enumerate().for_each(|(at, stream)| write!(stream, "GET o:{at}\r\n").unwrap());
    wait_for_stat(&mut edge.client, "misses", |count| count == before + 500);
    wait_until("the window is full", || reads(&mut far)[1].parse::<u32>().unwrap() >= 8);
    assert_eq!(reads(&mut far), ["1", "8"]);
    gate.hold([false; 2]);
    herd.iter_mut().for_each(|stream| exchange(stream, b"", b"$-1\r\n"));
    assert_eq!(reads(&mut far), ["1", "500"]);
}

#[test]
fn keys_that_follow_each_other_are_prefetched_and_invalidated_like_others() {
    let home = Server::start(&[]);
    let mut edge =
        Edge::start_with(&format!("redis://127.0.0.1:{}", home.port), PATIENT, &["--prefetch-memory", "4mb"]);
    let (mut far, mut version) = (home.client(), 0);
    edge.wait_for_hit("o:first", None);
    let count = |client: &mut Connection, name| info_field(client, name).parse::<u64>().unwrap();
    wait_until("most reads find a prefetched key", || {
        let (hits, keys) = (count(&mut edge.client, "prefetch_hits"), (0..500).map(|at| format!("o:{}", at * 7 % 500)));
        version += 1;
        far.mset::<_, _, ()>(&Vec::from_iter(keys.clone().map(|key| (key, version)))).unwrap();
        keys.for_each(|key| wait_for_value(&mut edge.client, &key, Some(&version.to_string())));
        count(&mut edge.client, "prefetch_hits") > hits + 400
    });
}

#[test]
fn an_edge_serves_nothing_older_than_its_bound_in_a_partition_or_after_a_broken_link() {
    let home = Server::start(&[]);
    let (gate, mut far) = (Gate::before(home.port), home.client());
    let mut edge = Edge::of(gate.port, "max-lag-ms = 200\ntimeout-ms = 500");
    let mut lenient = Edge::of(gate.port, "max-lag-ms = 200\ntimeout-ms = 500\nstale-if-error-s = 3600");
    run(&mut far, "SET o:k old");
    [&mut edge, &mut lenient].into_iter().for_each(|edge| edge.wait_for_hit("o:k", Some("old")));
    gate.hold([false, true]);
    run(&mut far, "SET o:k new");
    edge.assert_bounded("o:k", None);
    wait_for_stat(&mut lenient.client, "failing", |is_failing| is_failing == 1);
    check(&mut lenient.client, &[("GET o:k", "\"old\"")]);
    gate.hold([false; 2]);
    edge.wait_for_hit("o:k", Some("new"));
    // The home forgets what a closed connection has read.
    redis::pipe().cmd("CLIENT").arg(&["KILL", "TYPE", "normal"]).set("o:k", "last").exec(&mut far).unwrap();
    edge.assert_bounded("o:k", Some("last"));
}

#[test]
fn an_edge_follows_a_cluster_with_its_classes_and_keeps_the_keys_of_healthy_primaries() {
    let [first, second] = primaries([0..=8191, 8192..=16383]);
    let members = [first, second, Member::start()];
    join(&members);
    replicate(&members);
    wait_for_voters(&members);
    for class in ["o:{k2} BOUNDED 200", "o:{k2}strict STRICT"] {
        assert_eq!(members[0].ask(&format!("PINION SET-CONSISTENCY {class}")), "ok");
    }
    members[1].wait_for_reply("PINION CONSISTENCY", |classes| classes.contains("strict"));
    let mut edge = Edge::of(members[2].server.port, "max-lag-ms = 60000\ntimeout-ms = 3000");
    let set = |at: usize, pair: &str| members[at].wait_for_reply(&format!("SET {pair}"), |reply| reply == "ok");
    for number in 0..50 {
        set(0, &format!("o:{{k2}}strict {number}"));
        let found = edge.client.get::<_, u32>("o:{k2}strict");
        assert!(found.is_err() || found == Ok(number), "{found:?}");
    }
    check(&mut edge.client, &[("MGET o:{k2}strict o:none", "49"), ("MEMORY USAGE o:{k2}strict", "nil")]);
    for (from, to, value) in [(0, 1, "moved"), (1, 0, "back")] {
        move_slot(&members[from], &members[to]);
        set(to, &format!("o:{{k2}} {value}"));
        edge.assert_bounded("o:{k2}", Some(value));
    }
    set(1, "o:{a} other");
    // Only a read after the second primary's last reset stays cached.
    edge.wait_for_hit("o:{a}", Some("other"));
    edge.wait_for_hit("o:{k2}", Some("back"));
    members[0].server.freeze();
    set(2, "o:{k2} promoted");
    edge.assert_bounded("o:{k2}", Some("promoted"));
    let misses = stat(&mut edge.client, "misses");
    check(&mut edge.client, &[("GET o:{a}", "other")]);
    assert_eq!(stat(&mut edge.client, "misses"), misses);
}

#[test]
fn an_edge_logs_in_over_tls_and_never_shows_its_password() {
    let authority = Authority::default();
    let files = authority.issue("node");
    let (home, port) = crate::tls::start(&files, "--tls-port", &[]);
    run(&mut home.client(), "ACL SETUSER edge on >hunter2 ~o:* +@read +@connection");
    run(&mut home.client(), "SET o:k v");
    let [ca, certificate, key] = [&files.ca, &files.certificate, &files.key].map(|path| path.display());
    let tls = format!("ca-file = '{ca}'\ncert-file = '{certificate}'\nkey-file = '{key}'\n");
    for (password, name, expected) in
        [("hunter2", "node", "\"v\""), ("hunter2x", "node", "WRONGPASS"), ("hunter2", "other", "for another host")]
    {
        let settings = format!("{tls}server-name = '{name}.example'\ntimeout-ms = 500");
        let mut edge = Edge::start(&format!("rediss://edge:{password}@127.0.0.1:{port}"), &settings);
        wait_until(expected, || run(&mut edge.client, "GET o:k").contains(expected));
        assert!(!edge.server.stop().contains("hunter2"));
    }
}
