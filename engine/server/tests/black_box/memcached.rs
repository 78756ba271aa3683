//! The memcached text protocol: a client library, raw requests, limits, errors, and items shared with RESP clients.

use std::io::{Read, Write};
use std::net::TcpListener;

use testkit::{RawConnection, Server, exchange, free_port, read_to_close, run, wait_for_reply};

/// Starts a server with a memcached TCP port. Returns it and that port.
fn start_on_tcp(flags: &[&str]) -> (Server, u16) {
    Server::retry_if_port_in_use(|| {
        let port = free_port();
        Ok((Server::try_start(free_port(), &[flags, &["--memcached-port", &port.to_string()]].concat())?, port))
    })
}

#[test]
fn a_client_library_reads_what_it_wrote() {
    let (server, port) = start_on_tcp(&[]);
    let unix = format!("memcache://{}", server.memcached_path().display());
    let tcp = format!("memcache://127.0.0.1:{port}");
    for address in [format!("{tcp}?protocol=ascii"), format!("{unix}?protocol=ascii"), tcp] {
        let client = memcache::connect(address.as_str()).unwrap();
        client.flush().unwrap();
        client.set("greeting", "hello", 0).unwrap();
        assert_eq!(client.get::<String>("greeting").unwrap().as_deref(), Some("hello"));
        assert_eq!(client.get::<String>("nothing").unwrap(), None);
        // In the text protocol, this library treats NOT_STORED as success.
        assert_eq!(client.add("greeting", "other", 0).is_ok(), address.ends_with("ascii"));
        assert_eq!(client.get::<String>("greeting").unwrap().as_deref(), Some("hello"));
        client.replace("greeting", "again", 0).unwrap();
        client.append("greeting", "!").unwrap();
        client.prepend("greeting", "<").unwrap();
        assert_eq!(client.get::<String>("greeting").unwrap().as_deref(), Some("<again!"));
        client.set("count", "40", 0).unwrap();
        assert_eq!(client.increment("count", 2).unwrap(), 42);
        assert_eq!(client.decrement("count", 50).unwrap(), 0);
        assert!(client.touch("count", 100).unwrap());
        assert!(client.delete("count").unwrap());
        assert!(!client.delete("count").unwrap());
        let names = ["greeting", "nothing"];
        let found = client.gets::<(Vec<u8>, u32, Option<u64>)>(&names).unwrap();
        let (value, _, number) = &found["greeting"];
        assert_eq!((found.len(), &value[..]), (1, &b"<again!"[..]));
        assert!(client.cas("greeting", "swapped", 0, number.unwrap()).unwrap());
        assert!(!client.cas("greeting", "too late", 0, number.unwrap()).unwrap());
        let large = "L".repeat(700_000);
        client.set("large", large.as_str(), 0).unwrap();
        assert!(client.get::<String>("large").unwrap() == Some(large));
        assert!(client.version().unwrap()[0].1.starts_with('1'));
    }
}

#[test]
fn both_protocols_see_the_same_items() {
    let server = Server::start(&[]);
    let (mut text, mut resp) = (server.connect_memcached(), server.connect());
    exchange(&mut text, b"set k 77 100 5\r\nhello\r\n", b"STORED\r\n");
    exchange(&mut resp, b"GET k\r\nAPPEND k !\r\nEXISTS k\r\n", b"$5\r\nhello\r\n:6\r\n:1\r\n");
    exchange(&mut text, b"gets k\r\n", b"VALUE k 77 6 ");
    let cas = String::from_utf8(testkit::read_until(&mut text, b"\r\nhello!\r\nEND\r\n")).unwrap();
    let swap = format!("cas k 0 0 1 {}\r\nx\r\nget k\r\n", cas.lines().next().unwrap());
    exchange(&mut resp, b"SET k mine\r\n", b"+OK\r\n");
    exchange(&mut text, swap.as_bytes(), b"EXISTS\r\nVALUE k 0 4\r\nmine\r\nEND\r\n");
    exchange(&mut resp, b"DEL k\r\n", b":1\r\n");
    exchange(&mut text, b"cas k 0 0 1 1\r\nx\r\nset n 0 0 1\r\n9\r\n", b"NOT_FOUND\r\nSTORED\r\n");
    exchange(&mut resp, b"INCR n\r\nSELECT 1\r\nSET n other\r\n", b":10\r\n+OK\r\n+OK\r\n");
    exchange(&mut text, b"get n\r\nflush_all\r\nget n\r\n", b"VALUE n 0 2\r\n10\r\nEND\r\nOK\r\nEND\r\n");
    exchange(&mut resp, b"GET n\r\n", b"$5\r\nother\r\n");
}

/// Requests and their replies. The connection stays open after each.
const EXCHANGES: &[(&str, &str)] = &[
    ("set k 0 0 3\r\nhello\r\n", "CLIENT_ERROR bad data chunk\r\nCLIENT_ERROR bad command line format\r\n"),
    ("set k 0 0 -1\r\n", "CLIENT_ERROR bad command line format\r\n"),
    ("set k 0 0 2147483646\r\n", "CLIENT_ERROR bad command line format\r\n"),
    ("set k 0 0\r\n", "CLIENT_ERROR bad command line format\r\n"),
    ("set k 0 0 x noreply\r\n", "CLIENT_ERROR bad command line format\r\n"),
    ("set k 0 0 1 noreply\r\nx\r\nget k\r\n", "VALUE k 0 1\r\nx\r\nEND\r\n"),
    ("incr k 1 noreply\r\nincr k 1\r\n", "CLIENT_ERROR cannot increment or decrement non-numeric value\r\n"),
    ("get\r\n", "CLIENT_ERROR bad command line format\r\n"),
    ("\r\n", "CLIENT_ERROR bad command line format\r\n"),
    ("boguscommand slkdsldkfjsd\r\n", "ERROR\r\n"),
    ("set c\u{1}\t\u{7f} 0 0 0\r\n\r\nget c\u{1}\t\u{7f}\r\n", "STORED\r\nVALUE c\u{1}\t\u{7f} 0 0\r\n\r\nEND\r\n"),
];

#[test]
fn malformed_requests_keep_the_connection_usable() {
    let server = Server::start(&[]);
    let mut text = server.connect_memcached();
    for (request, expected) in EXCHANGES {
        exchange(&mut text, request.as_bytes(), expected.as_bytes());
    }
    let long = "k".repeat(251);
    let error = "CLIENT_ERROR bad command line format\r\n";
    exchange(&mut text, format!("set {long} 0 0 1\r\nx\r\nget {long}\r\n").as_bytes(), error.repeat(2).as_bytes());
    let mut slow = server.connect_memcached();
    for byte in b"set slow 1 0 4\r\nabcd\r\nget slow\r\n" {
        slow.write_all(&[*byte]).unwrap();
    }
    exchange(&mut slow, b"", b"STORED\r\nVALUE slow 1 4\r\nabcd\r\nEND\r\n");
}

#[test]
fn an_oversized_value_is_discarded_and_the_connection_stays_usable() {
    let server = Server::start(&["--memcached-item-size-max", "100kb"]);
    let mut text = server.connect_memcached();
    exchange(&mut text, b"set k 0 0 3\r\nold\r\n", b"STORED\r\n");
    for size in [100 << 10, 3 << 20, 40 << 20] {
        let mut request = format!("set k 0 0 {size}\r\n").into_bytes();
        request.resize(request.len() + size, b'x');
        request.extend_from_slice(b"\r\nget k\r\nset k 0 0 3\r\nnew\r\n");
        exchange(&mut text, &request, b"SERVER_ERROR object too large for cache\r\nEND\r\nSTORED\r\n");
    }
    let most = vec![b'x'; 102_000];
    let request = [b"set k 0 0 102000\r\n", &most[..], b"\r\n"].concat();
    exchange(&mut text, &request, b"STORED\r\n");
    exchange(&mut text, b"get k\r\n", &[b"VALUE k 0 102000\r\n", &most[..], b"\r\nEND\r\n"].concat());
}

#[test]
fn a_line_without_end_closes_its_connection_only() {
    let server = Server::start(&[]);
    let mut other = server.connect_memcached();
    let mut text = server.connect_memcached();
    // The server may close before all is written.
    let _ = text.write_all(&vec![b'x'; 3 << 20]);
    assert_eq!(read_to_close(&mut text), b"");
    let mut http = server.connect_memcached();
    http.write_all(b"GET / HTTP/1.1\r\n").unwrap();
    assert_eq!(read_to_close(&mut http), b"");
    // A `get` line may be long: this one has a megabyte of keys.
    let keys = " some-key-that-is-not-there".repeat(40_000);
    exchange(&mut other, format!("get{keys}\r\nversion\r\n").as_bytes(), b"END\r\nVERSION 1");
}

#[test]
fn quit_closes_after_pending_replies() {
    let server = Server::start(&[]);
    let mut text = server.connect_memcached();
    text.write_all(b"set k 0 0 1\r\nx\r\nget k\r\nquit\r\nget k\r\n").unwrap();
    assert_eq!(read_to_close(&mut text), b"STORED\r\nVALUE k 0 1\r\nx\r\nEND\r\n");
}

#[test]
fn a_client_authenticates_with_its_first_set() {
    let server = Server::start(&["--requirepass", "secret"]);
    let mut text = server.connect_memcached();
    exchange(&mut text, b"get k\r\n", b"CLIENT_ERROR unauthenticated\r\n");
    exchange(&mut text, b"set x 0 0 13\r\ndefault wrong\r\n", b"CLIENT_ERROR authentication failure\r\n");
    let large = "v".repeat(20_000);
    // Sent in one write: the limits for unauthenticated clients must not apply after the login.
    let request = format!("set x 0 0 14\r\ndefault secret\r\nset k 0 0 20000\r\n{large}\r\nget k\r\n");
    let answer = format!("STORED\r\nSTORED\r\nVALUE k 0 20000\r\n{large}\r\nEND\r\n");
    exchange(&mut text, request.as_bytes(), answer.as_bytes());
    exchange(&mut server.connect_memcached(), b"get k\r\n", b"CLIENT_ERROR unauthenticated\r\n");
}

#[test]
fn a_client_over_maxclients_gets_an_error_in_its_own_protocol() {
    let server = Server::start(&["--maxclients", "2"]);
    let (mut resp, mut text) = (server.connect(), server.connect_memcached());
    exchange(&mut resp, b"PING\r\n", b"+PONG\r\n");
    exchange(&mut text, b"version\r\n", b"VERSION 1");
    assert_eq!(read_to_close(&mut server.connect_memcached()), b"ERROR Too many open connections\r\n");
    assert_eq!(read_to_close(&mut server.connect()), b"-ERR max number of clients reached\r\n");
}

#[test]
fn a_busy_port_is_named_with_its_flag() {
    let busy = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = busy.local_addr().unwrap().port().to_string();
    let Err(refused) = Server::try_start(free_port(), &["--memcached-port", &port]) else {
        panic!("the server started")
    };
    assert!(refused.stderr.contains("in use") && refused.stderr.contains("--memcached-port"), "{}", refused.stderr);
    assert_eq!((refused.status.code(), refused.stderr.lines().count()), (Some(1), 1), "{}", refused.stderr);
}

#[test]
fn the_banner_and_sigterm_cover_the_memcached_port() {
    let (server, port) = start_on_tcp(&[]);
    assert!(server.banner.contains(&format!("memcached 127.0.0.1:{port}")), "{}", server.banner);
    let mut text = RawConnection::open(port);
    exchange(&mut text, b"set k 0 0 1\r\nx\r\n", b"STORED\r\n");
    server.signal("-TERM");
    assert_eq!(read_to_close(&mut text), b"");
    assert_eq!(server.wait().0.code(), Some(0));
}

#[test]
fn a_slow_reader_is_paused_and_gets_everything() {
    let server = Server::start(&["--client-output-buffer-limit", "normal 64mb 64kb 0"]);
    let mut text = server.connect_memcached();
    let value = "v".repeat(10_000);
    exchange(&mut text, format!("set k 0 0 10000\r\n{value}\r\n").as_bytes(), b"STORED\r\n");
    let mut writer = text.try_clone().unwrap();
    writer.write_all(&b"get k\r\n".repeat(2000)).unwrap();
    let expected = format!("VALUE k 0 10000\r\n{value}\r\nEND\r\n");
    let mut reply = vec![0; expected.len()];
    for _ in 0..2000 {
        text.read_exact(&mut reply).unwrap();
        assert!(reply == expected.as_bytes());
    }
}

/// The old value must be deleted on the core that owns the key, not on the client's core.
#[test]
fn a_rejected_set_deletes_the_old_item_on_any_core() {
    let server = Server::start(&["--memcached-item-size-max", "100k"]);
    let mut stream = server.connect_memcached();
    let mut large = vec![b'x'; 200_000];
    large.extend_from_slice(b"\r\n");
    // These keys hash to slots on all cores.
    for key in ["a", "b", "c", "d"] {
        exchange(&mut stream, format!("set {key} 0 0 3\r\nold\r\n").as_bytes(), b"STORED\r\n");
        let mut request = format!("set {key} 0 0 200000\r\n").into_bytes();
        request.extend_from_slice(&large);
        request.extend_from_slice(format!("get {key}\r\n").as_bytes());
        exchange(&mut stream, &request, b"SERVER_ERROR object too large for cache\r\nEND\r\n");
    }
}

#[test]
fn a_rejected_set_does_not_overtake_earlier_requests() {
    let server = Server::start(&["--memcached-item-size-max", "1kb"]);
    let mut stream = server.connect_memcached();
    let (keys, large) = (["a", "b", "c", "d"], "x".repeat(2000));
    for (other, key) in keys.into_iter().flat_map(|other| keys.map(|key| (other, key))) {
        let earlier = format!("get {other}\r\nset {key} 0 0 3\r\nold\r\n");
        let request = format!("{earlier}set {key} 0 0 2000\r\n{large}\r\nget {key}\r\n");
        let expected = b"END\r\nSTORED\r\nSERVER_ERROR object too large for cache\r\nEND\r\n";
        exchange(&mut stream, request.as_bytes(), expected);
    }
}

#[test]
fn a_rejected_set_is_admitted_like_any_other() {
    let server = Server::start(&["--memcached-item-size-max", "1kb", "--busy-reply-threshold", "20"]);
    let (mut stream, mut client, large) = (server.connect_memcached(), server.client(), "x".repeat(2000));
    let mut check = |error: &str, expected: &str| {
        // The last key is "a b".
        for line in ["set a 0 0 2000", "set b 0 0 2000", "set c 0 0 2000", "set d 0 0 2000", "ms YSBi 2000 b"] {
            let request = format!("set other 0 0 1 noreply\r\nv\r\n{line}\r\n{large}\r\nmn\r\n");
            exchange(&mut stream, request.as_bytes(), format!("SERVER_ERROR {error}\r\nMN\r\n").as_bytes());
        }
        run(&mut server.client(), "SCRIPT KILL");
        wait_for_reply(&mut server.client(), "EXISTS a b c d", |reply| reply.starts_with("int"));
        assert_eq!(run(&mut server.client(), "EXISTS a b c d"), expected, "{error}");
    };
    assert_eq!(run(&mut client, "MSET a 1 b 1 c 1 d 1"), "ok");
    let mut looping = server.connect();
    exchange(&mut looping, b"EVAL 'while true do end' 4 a b c d\r\n", b"");
    (0..8).for_each(|_| wait_for_reply(&mut server.client(), "GET a", |reply| reply.contains("busy")));
    let mut quitting = server.connect_memcached();
    exchange(&mut quitting, b"quit\r\n", b"");
    assert_eq!(quitting.read(&mut [0; 64]).unwrap(), 0, "quit was refused");
    check("busy running a script", "int(4)");
    assert_eq!(run(&mut client, "CONFIG SET min-replicas-to-write 1"), "ok");
    check("writes are refused for now", "int(4)");
    // The pause postpones the removal, which needs no more permissions than the `set`.
    for command in ["CONFIG SET min-replicas-to-write 0", "ACL SETUSER default -del", "CLIENT PAUSE 200 WRITE"] {
        assert_eq!(run(&mut client, command), "ok");
    }
    check("object too large for cache", "int(0)");
}

#[test]
fn a_rejected_set_is_answered_only_after_the_old_item_is_gone() {
    let server = Server::start(&["--memcached-item-size-max", "1kb"]);
    let (mut stream, mut client) = (server.connect_memcached(), server.client());
    for key in ["a", "b", "c", "d"] {
        assert_eq!(run(&mut client, &format!("SET {key} old")), "ok");
        assert_eq!(run(&mut client, "CLIENT PAUSE 200 WRITE"), "ok");
        let request = format!("set {key} 0 0 2000\r\n{}\r\n", "x".repeat(2000));
        exchange(&mut stream, request.as_bytes(), b"SERVER_ERROR object too large for cache\r\n");
        assert_eq!(run(&mut client, &format!("EXISTS {key}")), "int(0)");
    }
}

/// Unless the server closes the connection, each attempt costs the client a timeout.
#[test]
fn a_client_with_another_protocol_is_closed_at_its_first_byte() {
    let mut server = Server::start(&[]);
    let tls_hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
    let binary_version = [&b"\x80\x0b"[..], &[0; 22]].concat();
    let binary = (&binary_version[..], "memcached's binary protocol", "served on this port");
    for (first, protocol, how) in [binary, (tls_hello, "TLS", "supported")] {
        for pieces in [1, first.len()] {
            let socket = if protocol == "TLS" { server.memcached_path() } else { server.unix_path() };
            let mut client = std::os::unix::net::UnixStream::connect(socket).unwrap();
            client.set_read_timeout(Some(testkit::WAIT_TIMEOUT)).unwrap();
            first.chunks(first.len().div_ceil(pieces)).try_for_each(|piece| client.write_all(piece)).ok();
            let mut answer = Vec::new();
            // Unread input turns the close into a reset.
            let _ = client.read_to_end(&mut answer);
            let is_error = answer.starts_with(b"-ERR") || answer.ends_with(b"use memcached-port");
            assert!(answer.is_empty() || protocol != "TLS" && is_error, "{}", answer.escape_ascii());
        }
        server.log_line(&format!("{protocol} is not {how}"));
    }
    let mut client = server.connect();
    client.write_all(tls_hello).unwrap();
    assert_eq!(read_to_close(&mut client), b"-ERR Protocol error: this port does not speak TLS\r\n");
    let mut client = server.connect();
    client.write_all(&[1, 2].map(|opaque| [&binary_version[..15], &[opaque], &[0; 8]].concat()).concat()).unwrap();
    let answer = read_to_close(&mut client);
    let heads = Vec::from_iter(answer.chunks(answer.len() / 2).map(|it| [it[0], it[7], it[15]]));
    assert_eq!(heads, [[0x81, 0x81, 1], [0x81, 0x81, 2]], "each request gets an error with its opaque value");
}

/// A reused CAS number would let `cas` overwrite a value that its client has not seen.
#[test]
fn cas_numbers_rise_across_restarts_and_promotions() {
    let number = |server: &Server| {
        let mut stream = server.connect_memcached();
        exchange(&mut stream, b"ms k 1 c\r\nv\r\n", b"HD c");
        String::from_utf8(testkit::read_until(&mut stream, b"\r\n")).unwrap().trim().parse::<u64>().unwrap()
    };
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", free_port())]);
    let [first, second] = [(); 2].map(|()| number(&Server::start(&[])));
    testkit::run(&mut replica.client(), "REPLICAOF NO ONE");
    assert!(first < second && second < number(&replica));
}
