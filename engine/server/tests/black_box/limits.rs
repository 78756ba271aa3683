//! Limits on clients, memory and output buffers, and authentication.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;

use rustix::process::{Resource, Rlimit};
use testkit::{RawConnection, Server, TIMEOUT, exchange, read_to_close, wait_until};

#[test]
fn a_client_over_maxclients_gets_an_error() {
    let server = Server::start(&["--maxclients", "3"]);
    let mut clients: Vec<RawConnection> = (0..3).map(|_| server.connect()).collect();
    for client in &mut clients {
        exchange(client, b"PING\r\n", b"+PONG\r\n");
    }
    assert_eq!(read_to_close(&mut server.connect()), b"-ERR max number of clients reached\r\n");
    exchange(&mut clients[0], b"QUIT\r\n", b"+OK\r\n");
    assert_eq!(read_to_close(&mut clients[0]), b"");
    // The core that accepts may learn a moment later that another core has closed a connection.
    wait_until("the connection's place is free", || {
        let (mut client, mut first) = (server.connect(), [0]);
        client.write_all(b"PING\r\n").and_then(|()| client.read_exact(&mut first)).is_ok() && first == *b"+"
    });
}

#[test]
fn ten_thousand_idle_clients_are_held() {
    let server = Server::start(&["--maxclients", "10100"]);
    let limit = rustix::process::getrlimit(Resource::Nofile);
    rustix::process::setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
        .expect("up to the maximum");
    let mut idle: Vec<RawConnection> = (0..10_000).map(|_| server.connect()).collect();
    let mut stream = server.connect();
    exchange(&mut stream, b"SET k v\r\nGET k\r\n", b"+OK\r\n$1\r\nv\r\n");
    for client in idle.iter_mut().step_by(97) {
        exchange(client, b"GET k\r\n", b"$1\r\nv\r\n");
    }
}

#[test]
fn requirepass_rejects_unauthenticated_clients() {
    let server = Server::start(&["--requirepass", "secret"]);
    let mut stream = server.connect();
    exchange(&mut stream, b"GET k\r\n", b"-NOAUTH Authentication required.\r\n");
    exchange(&mut stream, b"AUTH wrong\r\n", b"-WRONGPASS invalid username-password pair or user is disabled.\r\n");
    // Sent in one write: the limits for unauthenticated clients must not apply after a successful AUTH.
    let mset =
        b"AUTH secret\r\n*13\r\n$4\r\nMSET\r\n$1\r\na\r\n$1\r\n1\r\n$1\r\nb\r\n$1\r\n1\r\n$1\r\nc\r\n$1\r\n1\r\n\
        $1\r\nd\r\n$1\r\n1\r\n$1\r\ne\r\n$1\r\n1\r\n$1\r\nf\r\n$1\r\n1\r\n";
    exchange(&mut stream, mset, b"+OK\r\n+OK\r\n");
    let mut unauthenticated = server.connect();
    unauthenticated.write_all(b"*11\r\n$3\r\nDEL\r\n").unwrap();
    assert_eq!(read_to_close(&mut unauthenticated), b"-ERR Protocol error: unauthenticated multibulk length\r\n");
    assert!(!server.banner.contains("secret"));
}

#[test]
fn full_memory_under_noeviction_keeps_the_old_value() {
    let server = Server::start(&["--maxmemory", "32mb", "--maxmemory-policy", "noeviction"]);
    let mut stream = server.connect();
    exchange(&mut stream, b"SET precious old\r\n", b"+OK\r\n");
    let mut refused = 0;
    for i in 0..10_000 {
        // The hash tag puts all keys in one slot, and therefore on one core.
        if stores_10_kb(&mut stream, &format!("{{precious}}{i}")) {
            continue;
        }
        if stores_10_kb(&mut stream, "precious") {
            // The process has released memory in the meantime, so the write fitted.
            exchange(&mut stream, b"SET precious old\r\n", b"+OK\r\n");
            continue;
        }
        exchange(&mut stream, b"GET precious\r\n", b"$3\r\nold\r\n");
        refused += 1;
        if refused == 10 {
            break;
        }
    }
    assert_eq!(refused, 10, "100 MB went into 32 MB");
    // Commands that free memory are always allowed.
    exchange(&mut stream, b"DEL {precious}0\r\n", b":1\r\n");
}

/// Stores a 10 KB value. Returns false on -OOM, and fails on any other error.
fn stores_10_kb(stream: &mut RawConnection, key: &str) -> bool {
    let value = "x".repeat(10_000);
    write!(stream, "*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n$10000\r\n{value}\r\n", key.len()).expect("the server reads");
    let mut first = [0; 5];
    stream.read_exact(&mut first).expect("the server answers");
    if &first == b"+OK\r\n" {
        return true;
    }
    assert_eq!(&first, b"-OOM ");
    exchange(stream, b"", b"command not allowed when used memory > 'maxmemory'.\r\n");
    false
}

#[test]
fn a_value_over_an_eighth_of_memory_is_refused_and_the_old_one_stays() {
    let server = Server::start(&["--maxmemory", "64mb"]);
    let mut stream = server.connect();
    exchange(&mut stream, b"SET k old\r\n", b"+OK\r\n");
    let mut request = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", 9 << 20).into_bytes();
    request.resize(request.len() + (9 << 20), b'x');
    request.extend_from_slice(b"\r\nGET k\r\n");
    let replies = b"-OOM command not allowed when a value exceeds 8388608 bytes or a request exceeds \
        16777216 bytes; raise 'maxmemory' or 'client-query-buffer-limit'.\r\n$3\r\nold\r\n";
    exchange(&mut stream, &request, replies);
}

#[test]
fn a_slow_reader_costs_bounded_memory_and_blocks_no_other_client() {
    let server = Server::start(&["--maxmemory", "512mb"]);
    let mut stream = server.connect();
    let value = vec![b'v'; 1 << 20];
    let mut request = format!("*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n${}\r\n", value.len()).into_bytes();
    request.extend_from_slice(&value);
    request.extend_from_slice(b"\r\n");
    exchange(&mut stream, &request, b"+OK\r\n");
    // Values below 16 KiB are copied into the output buffer, which must not grow to 100 MB.
    let small = "s".repeat(16_000);
    exchange(&mut stream, format!("SET small {small}\r\n").as_bytes(), b"+OK\r\n");
    let before = resident_bytes(&server);
    let mut slow = server.connect();
    for _ in 0..100 {
        slow.write_all(b"GET big\r\n").unwrap();
    }
    let mut slow_copies = server.connect();
    for _ in 0..6_000 {
        slow_copies.write_all(b"GET small\r\n").unwrap();
    }
    for _ in 0..100 {
        exchange(&mut stream, b"PING\r\n", b"+PONG\r\n");
    }
    let grown = resident_bytes(&server).saturating_sub(before);
    assert!(grown < 32 << 20, "grew by {grown} bytes for readers that do not read");
    let mut expected = format!("${}\r\n", value.len()).into_bytes();
    expected.extend_from_slice(&value);
    expected.extend_from_slice(b"\r\n");
    for _ in 0..100 {
        exchange(&mut slow, b"", &expected);
    }
    let expected = format!("$16000\r\n{small}\r\n");
    for _ in 0..6_000 {
        exchange(&mut slow_copies, b"", expected.as_bytes());
    }
}

#[test]
fn a_value_with_many_readers_is_charged_once() {
    // Charging the value once per reader would evict everything and reject every write.
    let server = Server::start(&["--maxmemory", "128mb", "--maxmemory-policy", "noeviction"]);
    let mut stream = server.connect();
    let mut request = format!("*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n${}\r\n", 15 << 20).into_bytes();
    request.resize(request.len() + (15 << 20), b'x');
    request.extend_from_slice(b"\r\n");
    exchange(&mut stream, &request, b"+OK\r\n");
    let slow: Vec<RawConnection> = (0..12)
        .map(|_| {
            let mut slow = server.connect();
            slow.write_all(b"GET big\r\n").unwrap();
            slow
        })
        .collect();
    // Buffer memory is recounted every second; CLIENT LIST shows when that has happened.
    let mut client = server.client();
    wait_until("all readers have pending output", || {
        let list: String = redis::cmd("CLIENT").arg("LIST").query(&mut client).unwrap();
        list.lines().filter(|line| line.contains("cmd=get") && !line.contains(" obl=0 ")).count() == slow.len()
    });
    exchange(&mut stream, b"SET small value\r\n", b"+OK\r\n");
}

#[test]
fn a_client_over_the_hard_limit_is_closed() {
    let server = Server::start(&["--client-output-buffer-limit", "normal 2mb 0 0"]);
    let mut stream = server.connect();
    let small = "s".repeat(16_000);
    exchange(&mut stream, format!("SET small {small}\r\n").as_bytes(), b"+OK\r\n");
    let mut slow = server.connect();
    // The client never reads, so the server's close resets the connection. After its receive window has been full for
    // long, the client's kernel sees the reset only in reply to one of its rare probes.
    let mut retries = 6;
    let end = loop {
        match slow.write_all(b"GET small\r\n") {
            Err(error) if error.kind() == ErrorKind::WouldBlock && retries > 0 => retries -= 1,
            Err(error) => break error.kind(),
            Ok(()) => {}
        }
    };
    assert!(matches!(end, ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{end:?}");
    exchange(&mut stream, b"PING\r\n", b"+PONG\r\n");
}

#[test]
fn one_reply_over_the_hard_limit_is_refused_before_it_is_built() {
    let server = Server::start(&["--client-output-buffer-limit", "normal 2mb 0 0"]);
    let mut stream = server.connect();
    let value = "s".repeat(16_000);
    exchange(&mut stream, format!("MSET a {value} b {value}\r\n").as_bytes(), b"+OK\r\n");
    let before = peak_bytes(&server);
    // On several cores `a` and `b` have different owners, and either may be the client's core.
    for keys in ["$1\r\na\r\n", "$1\r\nb\r\n", "$1\r\na\r\n$1\r\nb\r\n"] {
        let count = 20_000 * keys.len() / 7;
        let mut request = format!("*{}\r\n$4\r\nMGET\r\n", count + 1).into_bytes();
        request.extend(keys.repeat(20_000).as_bytes());
        let error = b"-ERR reply exceeds the client-output-buffer-limit, ask for fewer keys\r\n";
        exchange(&mut stream, &request, error);
    }
    let grown = peak_bytes(&server).saturating_sub(before);
    assert!(grown < 32 << 20, "grew by {grown} bytes for a rejected reply of 320 MB");
    exchange(&mut stream, b"PING\r\n", b"+PONG\r\n");
}

/// Many clients write a whole pipeline before they read. This must not deadlock when the socket buffers are full.
#[test]
fn a_client_that_writes_everything_before_it_reads_is_served() {
    const COUNT: usize = 12_000;
    let server = Server::start(&[]);
    let mut stream = server.connect();
    let (key, value) = ("k".repeat(1000), "v".repeat(2000));
    exchange(&mut stream, format!("SET {key} {value}\r\n").as_bytes(), b"+OK\r\n");
    stream.write_all(format!("GET {key}\r\n").repeat(COUNT).as_bytes()).unwrap();
    exchange(&mut stream, b"", format!("$2000\r\n{value}\r\n").repeat(COUNT).as_bytes());
}

/// Input buffered for a client that writes without reading must not count as requests in flight, or other clients would
/// get -OOM.
#[test]
fn a_write_only_pipeline_causes_no_oom_for_other_clients() {
    const COUNT: usize = 60_000;
    let server = Server::start(&["--maxmemory", "64mb"]);
    let (mut greedy, mut other) = (server.connect(), server.connect());
    let (key, value) = ("k".repeat(100), "v".repeat(1000));
    exchange(&mut greedy, format!("SET {key} {value}\r\n").as_bytes(), b"+OK\r\n");
    let large = format!("SET mine {}\r\n", "x".repeat(20_000));
    let request = format!("GET {key}\r\n").repeat(COUNT / 60);
    for _ in 0..60 {
        greedy.write_all(request.as_bytes()).unwrap();
        exchange(&mut other, large.as_bytes(), b"+OK\r\n");
    }
    exchange(&mut greedy, b"", format!("$1000\r\n{value}\r\n").repeat(COUNT).as_bytes());
}

/// A client that writes without ever reading must not stay connected forever and use up the buffer budget that other
/// pipelines need.
#[test]
fn a_client_that_overflows_its_buffer_and_never_reads_is_closed() {
    let mut server = Server::start(&["--maxmemory", "32mb"]);
    let mut greedy = server.connect();
    let (key, value) = ("k".repeat(100), "v".repeat(1000));
    exchange(&mut greedy, format!("SET {key} {value}\r\n").as_bytes(), b"+OK\r\n");
    let request = format!("GET {key}\r\n").repeat(1000);
    let mut retries = 3;
    let end = loop {
        match greedy.write_all(request.as_bytes()) {
            Err(error) if error.kind() == ErrorKind::WouldBlock && retries > 0 => retries -= 1,
            Err(error) => break error.kind(),
            Ok(()) => {}
        }
    };
    assert!(matches!(end, ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{end:?}");
    let address = greedy.local_addr().unwrap();
    server.log_line(&format!("closed {address}: not reading"));
    exchange(&mut server.connect(), b"PING\r\n", b"+PONG\r\n");
}

/// redis-py's pipelines are transactions by default, so a transaction must be allowed more than an eighth of memory.
#[test]
fn a_transaction_may_take_most_of_memory() {
    const COUNT: usize = 30_000;
    for policy in ["allkeys-lru", "noeviction"] {
        let server = Server::start(&["--maxmemory", "256mb", "--maxmemory-policy", policy]);
        let mut pipe = redis::pipe();
        pipe.atomic();
        (0..COUNT).for_each(|key| _ = pipe.set(format!("key:{key}"), format!("{key:01000}")).ignore());
        pipe.exec(&mut server.client()).unwrap();
        let mut pipe = redis::pipe();
        (0..COUNT).for_each(|key| _ = pipe.get(format!("key:{key}")));
        let values: Vec<String> = pipe.query(&mut server.client()).unwrap();
        assert!(values.iter().enumerate().all(|(key, value)| *value == format!("{key:01000}")));
    }
}

/// The limit on unfinished requests is shared: if it applied per connection, eight of them could take twice
/// `maxmemory`.
#[test]
fn unfinished_requests_of_all_clients_share_one_bound() {
    let server = Server::start(&["--maxmemory", "64mb"]);
    let mut stream = server.connect();
    exchange(&mut stream, b"SET k v\r\n", b"+OK\r\n");
    let (before, code_before) = (peak_bytes(&server), server.status_bytes("RssFile:"));
    let argument = format!("$16000\r\n{}\r\n", "a".repeat(16_000));
    let mut unfinished: Vec<RawConnection> = (0..8)
        .map(|_| {
            let mut client = server.connect();
            client.write_all(b"PING\r\n*4001\r\n$4\r\nMSET\r\n").unwrap();
            client.write_all(argument.repeat(900).as_bytes()).unwrap();
            client
        })
        .collect();
    for client in &mut unfinished {
        exchange(client, b"", b"+PONG\r\n");
    }
    // One request beyond the bound takes up to 16 MiB, and the others 8. Two beyond it would take 30.
    let code_bytes = server.status_bytes("RssFile:").saturating_sub(code_before);
    let grown = peak_bytes(&server).saturating_sub(before + code_bytes);
    assert!(grown < 27 << 20, "grew by {grown} bytes for unfinished requests");
    // The key stored earlier may have been evicted to make room for the unfinished requests.
    exchange(&mut stream, b"PING\r\nSET k v\r\n", b"+PONG\r\n+OK\r\n");
}

/// A request of many arguments looks small at first, and keeps what it has received while it waits.
#[test]
fn many_requests_of_many_arguments_share_that_bound() {
    for value_bytes in [8000, 200_000] {
        let server = Server::start(&["--maxmemory", "256mb"]);
        let pair = format!("$1\r\nk\r\n${value_bytes}\r\n{}\r\n", "v".repeat(value_bytes));
        let count = 6_000_000 / value_bytes;
        let request = format!("*{}\r\n$4\r\nMSET\r\n{}", 2 * count + 1, pair.repeat(count));
        // A client may deliver all that its socket holds before it has to wait. Over TCP, that varies by megabytes.
        let mut clients = [(); 100].map(|()| UnixStream::connect(server.unix_path()).unwrap());
        clients.iter().for_each(|client| client.set_read_timeout(Some(TIMEOUT)).unwrap());
        let before = server.status_bytes("VmRSS:");
        std::thread::scope(|scope| {
            for client in &mut clients {
                scope.spawn(|| exchange(client, request.as_bytes(), b"+OK\r\n"));
            }
        });
        let grown = peak_bytes(&server) - before;
        assert!(grown < 96 << 20, "grew by {grown} bytes for values of {value_bytes}");
    }
}

/// A read in steps needs several times the memory of its request.
#[test]
fn concurrent_reads_of_many_keys_share_that_bound() {
    const KEYS: usize = 200_000;
    let server = Server::start(&["--maxmemory", "128mb"]);
    let names: String = (0..KEYS).map(|number| format!("$7\r\nk{number:06}\r\n")).collect();
    let request = format!("*{}\r\n$4\r\nMGET\r\n{names}", KEYS + 1);
    let reply = format!("*{KEYS}\r\n{}", "$-1\r\n".repeat(KEYS));
    let mut clients = [(); 24].map(|()| UnixStream::connect(server.unix_path()).unwrap());
    clients.iter().for_each(|client| client.set_read_timeout(Some(TIMEOUT)).unwrap());
    let before = server.status_bytes("VmRSS:");
    std::thread::scope(|scope| {
        for client in &mut clients {
            scope.spawn(|| exchange(client, request.as_bytes(), reply.as_bytes()));
        }
    });
    let grown = peak_bytes(&server) - before;
    assert!(grown < 160 << 20, "grew by {grown} bytes");
}

/// An overwritten value must stay charged for as long as unsent replies refer to it. Their readers pay for that.
#[test]
fn values_held_only_by_slow_readers_count_towards_maxmemory() {
    let server = Server::start(&["--maxmemory", "100mb"]);
    let mut request = format!("*3\r\n$3\r\nSET\r\n$3\r\nbig\r\n${}\r\n", 12 << 20).into_bytes();
    request.resize(request.len() + (12 << 20), b'x');
    request.extend_from_slice(b"\r\n");
    let mut refused = 0;
    let mut readers = Vec::new();
    for _ in 0..12 {
        let mut reader = server.connect();
        reader.write_all(&request).unwrap();
        let mut answer = [0; 1];
        reader.read_exact(&mut answer).unwrap();
        refused += usize::from(answer == *b"-");
        reader.write_all(b"GET big\r\n").unwrap();
        readers.push(reader);
    }
    let resident = resident_bytes(&server);
    assert!(refused == 0 && resident < 105 << 20, "{refused} refused, {resident} bytes resident");
    assert_ne!(testkit::info_field(&mut server.client(), "evicted_clients"), "0");
}

/// The output buffer limit must apply while a long command builds its reply, not only once the reply is complete.
#[test]
fn a_reply_is_aborted_when_it_exceeds_the_hard_limit() {
    let server = Server::start(&["--client-output-buffer-limit", "normal 1mb 0 0"]);
    let mut stream = server.connect();
    for block in 0..400 {
        let keys: String =
            (0..1000).map(|i| format!(" a-key-of-forty-bytes-and-some-more:{block:03}{i:04} v")).collect();
        exchange(&mut stream, format!("MSET{keys}\r\n").as_bytes(), b"+OK\r\n");
    }
    let before = peak_bytes(&server);
    let mut client = server.connect();
    client.write_all(b"KEYS *\r\n").unwrap();
    assert_eq!(read_to_close(&mut client), b"");
    let grown = peak_bytes(&server) - before;
    assert!(grown < 10 << 20, "grew by {grown} bytes for an aborted reply of 20 MB");
}

/// Reserving address space up front would fail the start under `vm.overcommit_memory=2` or `ulimit -v`.
#[test]
fn memory_is_mapped_as_it_is_needed() {
    let server = Server::start(&["--maxmemory", "32gb"]);
    let mapped = server.status_bytes("VmSize:");
    assert!(mapped < 1 << 30, "{mapped} bytes mapped for no item");
    exchange(&mut server.connect(), b"SET k v\r\nGET k\r\n", b"+OK\r\n$1\r\nv\r\n");
}

fn resident_bytes(server: &Server) -> u64 {
    server.status_bytes("VmRSS:")
}

/// The peak resident memory of the server.
fn peak_bytes(server: &Server) -> u64 {
    server.status_bytes("VmHWM:")
}
