//! Pub/Sub, keyspace notifications and client tracking.

use std::io::{Read, Write};

use testkit::{RawConnection, Server, exchange, read_until};

/// Enough clients for every core to get some.
const CLIENT_COUNT: usize = 6;

fn bulks(kind: char, arguments: &[&str]) -> String {
    let arguments = arguments.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    format!("{kind}{}\r\n{}", arguments.len(), arguments.collect::<String>())
}

fn subscribed(server: &Server, channel: &str) -> RawConnection {
    let mut stream = server.connect();
    let answer = format!("*3\r\n$9\r\nsubscribe\r\n${}\r\n{channel}\r\n:1\r\n", channel.len());
    exchange(&mut stream, format!("SUBSCRIBE {channel}\r\n").as_bytes(), answer.as_bytes());
    stream
}

#[test]
fn all_subscribers_get_all_messages_in_the_same_order() {
    const MESSAGES: usize = 500;
    let server = Server::start(&[]);
    let mut subscribers: Vec<RawConnection> = (0..CLIENT_COUNT).map(|_| subscribed(&server, "news")).collect();
    std::thread::scope(|scope| {
        for name in ["a", "b"] {
            let mut stream = server.connect();
            scope.spawn(move || {
                for count in 0..MESSAGES {
                    exchange(&mut stream, format!("PUBLISH news {name}{count:03}\r\n").as_bytes(), b":6\r\n");
                }
            });
        }
    });
    let message_len = bulks('*', &["message", "news", "a000"]).len();
    let received: Vec<Vec<u8>> = subscribers
        .iter_mut()
        .map(|stream| {
            let mut received = vec![0; 2 * MESSAGES * message_len];
            stream.read_exact(&mut received).expect("every message comes");
            received
        })
        .collect();
    assert!(received.iter().all(|other| *other == received[0]), "one order for all");
    for name in ["a", "b"] {
        let text = String::from_utf8_lossy(&received[0]).into_owned();
        let own: Vec<&str> = text.split("\r\n").filter(|word| word.len() == 4 && word.starts_with(name)).collect();
        assert!(own.len() == MESSAGES && own.is_sorted(), "the messages of {name}");
    }
}

/// The subscriber does not wait for its confirmations, so PUBLISH races with both of its commands.
#[test]
fn a_subscriber_that_publish_counts_gets_the_message_between_its_confirmations() {
    const ROUNDS: usize = 40;
    let server = Server::start(&[]);
    let mut publisher = server.connect();
    for (subscribe, unsubscribe, publish) in [
        ("SUBSCRIBE room", "UNSUBSCRIBE", "PUBLISH"),
        ("PSUBSCRIBE r*", "PUNSUBSCRIBE", "PUBLISH"),
        ("SSUBSCRIBE room", "SUNSUBSCRIBE", "SPUBLISH"),
        ("MULTI\r\nSUBSCRIBE room\r\nCLIENT LIST ID 1\r\nEXEC", "UNSUBSCRIBE", "PUBLISH"),
    ] {
        let mut subscribers = [server.connect(), server.connect()];
        for round in 0..ROUNDS {
            let (subscriber, mut counted) = (&mut subscribers[round % 2], Vec::new());
            for (command, payload) in [(Some(subscribe), "<1>"), (None, "<2>"), (Some(unsubscribe), "<3>")] {
                if let Some(command) = command {
                    subscriber.write_all(format!("{command}\r\n").as_bytes()).unwrap();
                }
                publisher.write_all(format!("{publish} room {payload}\r\n").as_bytes()).unwrap();
                counted.extend((read_until(&mut publisher, b"\r\n") == b":1\r\n").then_some(payload));
            }
            let text = String::from_utf8(read_until(subscriber, b"\r\n:0\r\n")).unwrap();
            let (before, after) = text.split_once("subscribe\r\n").unwrap();
            let received: Vec<&str> = after.lines().filter(|line| line.starts_with('<')).collect();
            assert!(received == counted && !before.contains("message"), "{subscribe}: counted {counted:?}: {text}");
            exchange(&mut publisher, format!("{publish} room late\r\n").as_bytes(), b":0\r\n");
        }
    }
}

#[test]
fn a_subscriber_that_does_not_read_is_closed() {
    let server = Server::start(&[]);
    let mut publisher = server.connect();
    let limits = "CONFIG SET client-output-buffer-limit 'pubsub 1mb 0 0'\r\n";
    exchange(&mut publisher, limits.as_bytes(), b"+OK\r\n");
    let stalled = subscribed(&server, "news");
    let message = format!("*3\r\n$7\r\nPUBLISH\r\n$4\r\nnews\r\n$100000\r\n{}\r\n", "x".repeat(100_000));
    // The socket buffers absorb the first messages.
    for _ in 0..10_000 {
        publisher.write_all(message.as_bytes()).expect("the server reads");
        let mut answer = [0; 4];
        publisher.read_exact(&mut answer).expect("the server answers");
        if &answer == b":0\r\n" {
            drop(stalled);
            return exchange(&mut publisher, b"PING\r\n", b"+PONG\r\n");
        }
    }
    panic!("the subscriber was not closed");
}

#[test]
fn subscriptions_are_refused_before_memory_runs_out() {
    const NAMES: usize = 1000;
    let server = Server::start(&["--maxmemory", "48mb"]);
    let mut stream = server.connect();
    exchange(&mut stream, b"HELLO 3\r\n", b"%7\r\n");
    stream.write_all(b"CLIENT REPLY OFF\r\n").expect("the server reads");
    let mut other = server.client();
    for round in 0..10_000 {
        let names: Vec<String> = (0..NAMES).map(|name| format!("{round:05}{name:03}{}", "x".repeat(200))).collect();
        let mut arguments = vec!["SUBSCRIBE"];
        arguments.extend(names.iter().map(String::as_str));
        stream.write_all(bulks('*', &arguments).as_bytes()).expect("the server reads");
        // Discard the replies that are sent despite CLIENT REPLY OFF, so that the output buffer does not fill.
        stream.set_nonblocking(true).expect("a socket");
        while stream.read(&mut [0; 65536]).is_ok_and(|len| len > 0) {}
        stream.set_nonblocking(false).expect("a socket");
        let info: String = redis::cmd("INFO").query(&mut other).expect("the server answers");
        if info.contains("errorstat_OOM") {
            return;
        }
    }
    panic!("ten million channels fit into 48 MB");
}

#[test]
fn keyspace_notifications_are_published() {
    let server = Server::start(&["--notify-keyspace-events", "KEA"]);
    let mut subscriber = server.connect();
    exchange(&mut subscriber, b"PSUBSCRIBE __key*__:*\r\n", b"*3\r\n$10\r\npsubscribe\r\n$10\r\n__key*__:*\r\n:1\r\n");
    let mut client = server.connect();
    exchange(&mut client, b"SET k v PX 20\r\n", b"+OK\r\n");
    let events = [
        ["__keyspace@0__:k", "set"],
        ["__keyevent@0__:set", "k"],
        ["__keyspace@0__:k", "expire"],
        ["__keyevent@0__:expire", "k"],
        ["__keyspace@0__:k", "expired"],
        ["__keyevent@0__:expired", "k"],
    ];
    for [channel, message] in events {
        exchange(&mut subscriber, b"", bulks('*', &["pmessage", "__key*__:*", channel, message]).as_bytes());
    }
}

#[test]
fn a_tracking_client_gets_invalidations() {
    let server = Server::start(&[]);
    let mut writer = server.connect();
    let mut readers: Vec<RawConnection> = (0..CLIENT_COUNT).map(|_| server.connect()).collect();
    exchange(&mut writer, b"SET k 1\r\n", b"+OK\r\n");
    for reader in &mut readers {
        exchange(reader, b"HELLO 3\r\nPING\r\n", b"%7\r\n");
        read_until(reader, b"+PONG\r\n");
        exchange(reader, b"CLIENT TRACKING ON\r\nGET k\r\n", b"+OK\r\n$1\r\n1\r\n");
    }
    exchange(&mut writer, b"SET k 2\r\n", b"+OK\r\n");
    for reader in &mut readers {
        exchange(reader, b"", b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n");
        exchange(reader, b"GET k\r\n", b"$1\r\n2\r\n");
    }
    exchange(&mut writer, b"FLUSHALL\r\n", b"+OK\r\n");
    readers.iter_mut().for_each(|reader| exchange(reader, b"", b">2\r\n$10\r\ninvalidate\r\n_\r\n"));
}
