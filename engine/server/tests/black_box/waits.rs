//! Who waits for whom, how that is shown, and what happens to requests whose client has left.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use cache::WaitReason;
use redis::Connection;
use testkit::{Server, exchange, info_field, query, read_until, run, wait_for_reply, wait_until};

use crate::accounts::{encode, flood, send, start_small};
use crate::cluster_changes::StopOnDrop;

/// Opens a connection with a small socket buffer, and returns it with its client ID.
fn connect(server: &Server) -> (UnixStream, String) {
    let mut stream = UnixStream::connect(server.unix_path()).unwrap();
    stream.set_read_timeout(Some(testkit::WAIT_TIMEOUT)).unwrap();
    exchange(&mut stream, b"CLIENT ID\r\n", b":");
    let id = String::from_utf8(read_until(&mut stream, b"\r\n")).unwrap();
    (stream, id.trim().to_owned())
}

#[track_caller]
fn wait_for_line(client: &mut Connection, id: &str, parts: &[&str]) {
    wait_for_reply(client, &format!("CLIENT LIST ID {id}"), |line| parts.iter().all(|part| line.contains(part)));
}

/// Reads about 100 KB per second until `is_done`. Returns the number of bytes.
fn read_slowly(mut stream: &UnixStream, is_done: &AtomicBool) -> usize {
    let mut bytes = 0;
    while !is_done.load(Ordering::Relaxed) {
        // With shorter pauses, the scheduling delays of a busy host would lower the rate to a fraction.
        bytes += stream.read(&mut [0; 20_000]).unwrap();
        thread::park_timeout(Duration::from_millis(200));
    }
    bytes
}

#[test]
fn each_wait_is_shown_with_its_holder_and_its_bound() {
    let (server, target) = (Server::start(&[]), TcpListener::bind("127.0.0.1:0").unwrap());
    let (mut client, port) = (server.client(), target.local_addr().unwrap().port());
    assert_eq!(run(&mut client, &format!("SET large {}", "v".repeat(4 << 20))), "ok");
    let own_id: u64 = query(&mut client, "CLIENT ID");
    let (mut streams, mut holder) = (Vec::new(), String::new());
    for (request, reason, detail) in [
        ("BLPOP list 500", "data", "wait-left-ms=4"),
        ("WAIT 1 500000", "replicas", "wait-left-ms=4"),
        ("GET large\r\nGET large", "reader", ""),
        (&format!("MIGRATE 127.0.0.1 {port} large 0 500000"), "node", ""),
        ("DEL large", "key", "wait-holder=client:#"),
        ("SET other 1", "pause", &format!("wait-holder=client:{own_id} wait-left-ms=4")),
    ] {
        if reason == "pause" {
            assert_eq!(run(&mut client, "CLIENT PAUSE 500000 WRITE"), "ok");
        }
        let (mut stream, id) = connect(&server);
        stream.write_all(format!("{request}\r\n").as_bytes()).unwrap();
        wait_for_line(&mut client, &id, &[&format!(" wait={reason} wait-ms="), &detail.replace('#', &holder)]);
        assert!(info_field(&mut client, "pinion_waiting_clients").contains(&format!("{reason}=1")), "{reason}");
        holder = id;
        streams.push(stream);
    }
    assert!(!run(&mut client, "CLIENT INFO").contains("wait"));
    assert_ne!(info_field(&mut client, "pinion_longest_wait_us"), "0");
}

#[test]
fn the_manual_explains_every_reason() {
    let manual = include_str!("../../../../docs/operate/latency.md");
    WaitReason::ALL.into_iter().for_each(|it| assert!(manual.contains(&format!("`{}`", it.name())), "{it:?}"));
}

#[test]
fn a_slow_subscriber_delays_only_those_who_publish_to_it() {
    let (server, mut client) = start_small();
    assert_eq!(run(&mut client, "CONFIG SET notify-keyspace-events KA"), "ok");
    let [(mut slow, slow_id), (mut fast, _), (mut publisher, id), (mut script, script_id)] =
        [(); 4].map(|()| connect(&server));
    exchange(&mut slow, b"PSUBSCRIBE fe*\r\n", b"*3");
    fast.write_all(b"SUBSCRIBE news __keyspace@0__:k\r\n").unwrap();
    read_until(&mut fast, b":2\r\n");
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(is_done);
        scope.spawn(|| read_slowly(&slow, is_done));
        let sender = publisher.try_clone().unwrap();
        scope.spawn(move || {
            let message = encode(&["PUBLISH", "feed", &"m".repeat(3000)]);
            publisher.write_all(&[&b"CLIENT REPLY OFF\r\n"[..], &message.repeat(5000)].concat())
        });
        let _end = on_drop(|| sender.shutdown(Shutdown::Both).unwrap());
        let parts = ["wait=account_messages", &format!("wait-holder=client:{slow_id} wait-left-ms=")];
        wait_for_line(&mut client, &id, &parts);
        for _ in 0..100 {
            assert_eq!(run(&mut client, "SET k 1"), "ok");
            assert_eq!(run(&mut client, "EVAL return(redis.call('INCR',KEYS[1])) 1 k"), "int(2)");
            assert_eq!(run(&mut client, "EVAL return(redis.call('PUBLISH','news',1)) 0"), "int(1)");
            assert_eq!(["PUBLISH news 1", "PUBLISH unheard 1"].map(|it| run(&mut client, it)), ["int(1)", "int(0)"]);
            redis::pipe().atomic().incr("k", 1).publish("news", 1).exec(&mut client).unwrap();
            read_until(&mut fast, b"incrby");
        }
        wait_until("a script that publishes to it waits", || {
            script.write_all(b"EVAL \"return redis.call('PUBLISH', 'feed', 1)\" 0\r\n").unwrap();
            run(&mut client, &format!("CLIENT LIST ID {script_id}")).contains(parts[0])
        });
        assert_eq!(info_field(&mut client, "evicted_clients"), "0");
    });
}

/// Calls `end` when it is dropped, also by a panic.
fn on_drop(end: impl FnMut()) -> impl Drop {
    struct Guard<F: FnMut()>(F);

    impl<F: FnMut()> Drop for Guard<F> {
        fn drop(&mut self) {
            (self.0)();
        }
    }
    Guard(end)
}

#[test]
fn writes_do_not_wait_for_a_slow_reader_of_their_notifications() {
    for setup in ["PSUBSCRIBE __key*\r\n", "HELLO 3\r\nCLIENT TRACKING ON BCAST\r\n"] {
        let ((mut server, mut client), is_done) = (start_small(), &AtomicBool::new(false));
        assert_eq!(run(&mut client, "CONFIG SET notify-keyspace-events KA"), "ok");
        let (slow, key) = (flood(&server, setup.into()), "k".repeat(200));
        wait_for_reply(&mut client, "CLIENT LIST", |list| list.contains("flags=P") || list.contains("flags=tB"));
        thread::scope(|scope| {
            let _stop = StopOnDrop(is_done);
            scope.spawn(|| read_slowly(&slow, is_done));
            send(&mut client, 100_000, |number| encode(&["SET", &format!("{key}{}", number % 5000), "v"]));
        });
        server.log_line("held the most of a full account");
        assert_eq!(["evicted_clients", "pinion_write_wait_us"].map(|it| info_field(&mut client, it)), ["1", "0"]);
    }
}

#[test]
fn slow_downloads_of_deleted_values_finish_and_delay_no_write() {
    const BYTES: usize = 6 << 20;
    let ((server, mut client), is_done) = (start_small(), &AtomicBool::new(false));
    thread::scope(|scope| {
        let _stop = StopOnDrop(is_done);
        for number in 0..4 {
            send(&mut client, 1, |_| encode(&["SET", &format!("report:{number}"), &"v".repeat(BYTES)]));
            let (mut reader, _) = connect(&server);
            exchange(&mut reader, format!("GET report:{number}\r\n").as_bytes(), format!("${BYTES}\r\n").as_bytes());
            // A second access keeps the next values from evicting this one.
            assert_eq!(run(&mut client, &format!("TOUCH report:{number}")), "int(1)");
            // Each reads from the start: one that waited for the others would count as stalled.
            scope.spawn(move || {
                let rest = BYTES - read_slowly(&reader, is_done);
                assert_eq!(std::io::copy(&mut reader.take(rest as u64), &mut std::io::sink()).unwrap(), rest as u64);
            });
        }
        (0..4).for_each(|number| assert_eq!(run(&mut client, &format!("DEL report:{number}")), "int(1)"));
        let uptime_s = |client: &mut Connection| info_field(client, "uptime_in_seconds").parse::<u64>().unwrap();
        let until_s = uptime_s(&mut client) + 4;
        wait_until("the downloads have lasted for 3 s", || {
            send(&mut client, 1, |_| encode(&["SET", "other", &"v".repeat(100_000)]));
            uptime_s(&mut client) >= until_s
        });
        let account = info_field(&mut client, "pinion_account_removed_values");
        assert!(account.starts_with("bytes=25"), "{account}");
    });
    assert_eq!(info_field(&mut client, "evicted_clients"), "0");
}

#[test]
fn a_reply_longer_than_the_output_limit_is_streamed() {
    let server = Server::start(&["--client-output-buffer-limit", "normal 2mb 1mb 0"]);
    let (mut client, value) = (server.client(), "v".repeat(1000));
    send(&mut client, 20_000, |_| encode(&["RPUSH", "list", &value]));
    let reply = format!("*20000\r\n{}", format!("$1000\r\n{value}\r\n").repeat(20_000));
    for request in ["LRANGE list 0 -1\r\n", "LPOP list 20000\r\n"] {
        let (mut reader, id) = connect(&server);
        reader.write_all(request.as_bytes()).unwrap();
        // By then, the server has stopped waiting for the reader.
        wait_for_line(&mut client, &id, &["idle=2"]);
        exchange(&mut reader, b"", reply.as_bytes());
    }
}

#[test]
fn what_was_received_runs_once_however_the_client_leaves() {
    let server = Server::start(&["--memcached-port", &testkit::free_port().to_string()]);
    let mut client = server.client();
    let memcached_port: Vec<String> = query(&mut client, "CONFIG GET memcached-port");
    send(&mut client, 20_000, |number| encode(&["ZADD", "scores", "1", &number.to_string()]));
    assert_eq!(run(&mut client, &format!("SET large {}", "v".repeat(4 << 20))), "ok");
    let resp = [
        "SET a 1\r\nRENAME a b\r\nMSETNX c 1 d 1 e 1",
        "ZUNIONSTORE ranking 1 scores",
        "ZRANGE scores 0 -1\r\nGET large\r\nGET large",
        "MULTI\r\nINCR a\r\nINCR b\r\nINFO\r\nEXEC",
        "EVAL \"return redis.call('MGET', 'a', 'b', 'c', 'd')\" 0",
        "KEYS *\r\nCLIENT LIST\r\nPUBLISH news 1\r\nPINION SYNC",
        "SAVE",
        &"GET a\r\n".repeat(3000),
    ];
    let resp = resp.map(|it| (server.port, "PING\r\n", format!("PING\r\n{it}\r\nINCR count\r\nINCR count\r\n")));
    let memcached = ["get large\r\nget large", "stats", &"get a b c d\r\n".repeat(2000)[..25_998]].map(|it| {
        (memcached_port[1].parse().unwrap(), "version\r\n", format!("mn\r\n{it}\r\nincr count 1\r\nincr count 1\r\n"))
    });
    for (port, greeting, requests) in resp.into_iter().chain(memcached) {
        for end in ["close", "reset", "half-close"] {
            assert_eq!(run(&mut client, "SET count 0"), "ok");
            let mut stream = testkit::RawConnection::open(port);
            stream.write_all(greeting.as_bytes()).unwrap();
            read_until(&mut stream, b"\r\n");
            server.freeze();
            stream.write_all(requests.as_bytes()).unwrap();
            socket2::SockRef::from(&*stream).set_linger((end == "reset").then_some(Duration::ZERO)).unwrap();
            let reader = (end == "half-close").then_some(stream);
            reader.iter().for_each(|stream| stream.shutdown(Shutdown::Write).unwrap());
            server.signal("-CONT");
            if let Some(replies) = reader.map(|mut stream| testkit::read_to_close(&mut stream)) {
                assert!(replies.ends_with(b"2\r\n"), "{requests:.60}");
            }
            testkit::wait_for_field(&mut client, "connected_clients", "1");
            wait_until(format!("{requests:.60} has run after a {end}"), || query::<u64>(&mut client, "GET count") == 2);
        }
    }
}

#[test]
fn as_in_redis_a_client_that_leaves_while_it_is_blocked_runs_nothing_more() {
    let server = Server::start(&[]);
    let mut client = server.client();
    for request in ["BLPOP list 0", "WAIT 1 0"] {
        let (mut stream, id) = connect(&server);
        stream.write_all(format!("{request}\r\nINCR count\r\n").as_bytes()).unwrap();
        wait_for_line(&mut client, &id, &["wait="]);
        drop(stream);
        testkit::wait_for_field(&mut client, "connected_clients", "1");
        assert_eq!(run(&mut client, "GET count"), "nil");
    }
}

#[test]
fn a_command_in_steps_reports_a_missing_key_once() {
    let server = Server::start(&["--notify-keyspace-events", "Em"]);
    let (mut client, (mut subscriber, _)) = (server.client(), connect(&server));
    send(&mut client, 20_000, |number| encode(&["SADD", "set", &number.to_string()]));
    subscriber.write_all(b"SUBSCRIBE __keyevent@0__:keymiss\r\n").unwrap();
    read_until(&mut subscriber, b":1\r\n");
    assert_eq!(run(&mut client, "SUNIONSTORE {set}union set {set}absent"), "int(20000)");
    assert_eq!(run(&mut client, "GET {set}last"), "nil");
    assert_eq!(String::from_utf8(read_until(&mut subscriber, b"last")).unwrap().matches("absent").count(), 1);
}
