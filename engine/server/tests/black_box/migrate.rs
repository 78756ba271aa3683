//! MIGRATE between real servers.

use std::io::Write;
use std::net::TcpListener;

use redis::Connection;
use testkit::{RawConnection, RedisServer, Server, exchange, query, read_until, run};

/// Runs one sequence from `source` to `target`, and returns all replies and what each side has afterwards.
fn transcript(source: &mut Connection, target: &mut Connection, port: u16) -> Vec<String> {
    let mut writes = redis::pipe();
    writes.flushall().set_ex("a", 1, 1000).set("b", "x".repeat(300_000)).rpush("list", &[1, 2]).set("taken", "new");
    (0..30_000).for_each(|number| _ = writes.sadd("set", format!("m{number}")));
    writes.exec(source).unwrap();
    let mut lines = Vec::from(["FLUSHALL", "SET taken old"].map(|command| run(target, command)));
    // Two spaces give the empty key.
    for rest in [
        "none 0 5000",
        "a 0 5000 COPY",
        "a 0 5000",
        "a 0 5000 REPLACE",
        "b 99 5000",
        "b 0 5000 AUTH wrong",
        "b 0 5000 KEYS a",
        "b 0 soon",
        "b 0 5000 AUTH2 user",
        " 0 5000 KEYS b none taken list",
        " 0 5000 REPLACE KEYS set taken",
        " 0 5000 KEYS none",
    ] {
        lines.push(format!("{rest}: {}", run(source, &format!("MIGRATE 127.0.0.1 {port} {rest}"))));
        if rest.starts_with("b ") {
            // After a failed SELECT, Redis has stored the key in the wrong database.
            run(target, "DEL b");
        }
        for client in [&mut *source, &mut *target] {
            lines.push(run(client, "EXISTS a b b list list list list"));
        }
    }
    lines.extend(["STRLEN b", "SCARD set", "LRANGE list 0 -1", "GET taken"].map(|command| run(target, command)));
    assert!((900..=1000).contains(&query::<i64>(target, "TTL a")), "{lines:#?}");
    assert_eq!(run(source, "DBSIZE"), "int(0)", "{lines:#?}");
    lines
}

#[test]
#[ignore = "needs redis-server on the PATH"]
fn it_answers_and_moves_keys_as_redis_does() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [(_peer, mut redis), (target, mut client)] =
        directories.each_ref().map(|it| RedisServer::start(it.path(), &[]));
    let (server, expected) = (Server::start(&[]), transcript(&mut redis, &mut client, target.port));
    assert_eq!(transcript(&mut server.client(), &mut client, target.port), expected);
}

#[test]
fn keys_reach_another_pinion_with_their_flags_and_leave_the_replica() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", source.port)]);
    let mut client = source.client();
    testkit::wait_for_info(&mut client, &["state=online"]);
    transcript(&mut client, &mut target.client(), target.port);
    exchange(&mut source.connect_memcached(), b"set k 7 0 1\r\nv\r\n", b"STORED\r\n");
    assert_eq!(run(&mut client, &format!("MIGRATE 127.0.0.1 {} k 0 5000", target.port)), "ok");
    exchange(&mut target.connect_memcached(), b"get k\r\n", b"VALUE k 7 1\r\nv\r\nEND\r\n");
    assert_eq!([run(&mut client, "WAIT 1 0"), run(&mut replica.client(), "DBSIZE")], ["int(1)", "int(0)"]);
}

#[test]
fn a_slow_target_delays_only_writes_to_the_key_and_a_lost_one_leaves_the_key() {
    let (server, target) = (Server::start(&[]), TcpListener::bind("127.0.0.1:0").unwrap());
    let request = format!("MIGRATE 127.0.0.1 {} k 0 50000\r\n", target.local_addr().unwrap().port());
    let (mut client, mut mover, mut writer) = (server.client(), server.connect(), server.connect());
    for confirms in [false, true] {
        assert_eq!(run(&mut client, "SET k 1"), "ok");
        mover.write_all(request.as_bytes()).unwrap();
        let mut link = RawConnection::accept(&target);
        read_until(&mut link, b"SELECT\r\n$1\r\n0\r\n");
        writer.write_all(b"INCR k\r\n").unwrap();
        assert_eq!(["SET other 1", "GET k"].map(|command| run(&mut client, command)), ["ok", "bulk-string('\"1\"')"]);
        if confirms {
            exchange(&mut link, b"+OK\r\n+OK\r\n", b"*4\r\n$7\r\nRESTORE");
            exchange(&mut mover, b"", b"+OK\r\n");
        } else {
            drop(link);
            assert!(read_until(&mut mover, b"\r\n").starts_with(b"-IOERR"));
        }
        exchange(&mut writer, b"", if confirms { b":1\r\n" } else { b":2\r\n" });
    }
}

#[test]
fn keys_are_sent_once_even_if_they_expire_or_change_meanwhile() {
    let (source, target) = (Server::start(&[]), Server::start(&[]));
    let (mut client, mut other, mut mover) = (source.client(), target.client(), source.connect());
    let request = format!("MIGRATE 127.0.0.1 {} \"\" 0 50000 KEYS a b c\r\n", target.port);
    // The script does not name its key, so it is not held back.
    let script = "EVAL redis.call('INCR','b') 0";
    for (ttl_ms, change, reply, left) in [(3000, "PING", "+OK", 0), (900_000, script, "-ERR a key was changed", 1)] {
        assert_eq!(["FLUSHALL", "CLIENT PAUSE 500000 WRITE"].map(|command| run(&mut other, command)), ["ok", "ok"]);
        exchange(&mut mover, format!("MSET b 1 c 1\r\nSET a 1 PX {ttl_ms}\r\n{request}").as_bytes(), b"+OK\r\n+OK\r\n");
        testkit::wait_for_field(&mut other, "blocked_clients", "1");
        run(&mut client, change);
        testkit::wait_until("the key expires", || left == 1 || run(&mut client, "EXISTS a") == "int(0)");
        assert_eq!(run(&mut other, "CLIENT UNPAUSE"), "ok");
        assert!(read_until(&mut mover, b"\r\n").starts_with(reply.as_bytes()));
        assert_eq!([&mut client, &mut other].map(|it| query::<u32>(it, "EXISTS b c")), [left, 2]);
    }
    assert!(run(&mut other, "INFO commandstats").contains("cmdstat_restore:calls=6,"));
}
