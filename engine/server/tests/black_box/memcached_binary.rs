//! memcached's binary protocol: each command, quiet commands, authentication, refusals and forwarding.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use testkit::{Server, exchange, read_to_close, run};

const GET: u8 = 0x00;
const SET: u8 = 0x01;
const ADD: u8 = 0x02;
const REPLACE: u8 = 0x03;
const DELETE: u8 = 0x04;
const INCREMENT: u8 = 0x05;
const DECREMENT: u8 = 0x06;
const FLUSH: u8 = 0x08;
const NOOP: u8 = 0x0a;
const GET_KEY_QUIET: u8 = 0x0d;
const APPEND: u8 = 0x0e;
const STAT: u8 = 0x10;
const SET_QUIET: u8 = 0x11;
const ADD_QUIET: u8 = 0x12;
const TOUCH: u8 = 0x1c;
const SASL_AUTH: u8 = 0x21;

#[derive(Debug, Default, PartialEq)]
struct Response {
    status: u8,
    cas: u64,
    flags: Vec<u8>,
    key: String,
    value: Vec<u8>,
}

/// A request with the flags 7, an expiry time of 100 s, a delta of 2 and an initial value of 5, as far as it has them.
pub fn packet(opcode: u8, key: &str, value: &[u8], cas: u64) -> Vec<u8> {
    let expiry = 100_u32.to_be_bytes();
    let extras = match opcode {
        SET | ADD | REPLACE | SET_QUIET | ADD_QUIET => [7_u32.to_be_bytes(), expiry].concat(),
        INCREMENT | DECREMENT => [&2_u64.to_be_bytes()[..], &5_u64.to_be_bytes(), &expiry].concat(),
        TOUCH => 5000_u32.to_be_bytes().to_vec(),
        _ => Vec::new(),
    };
    let (start, body) =
        ([0x80, opcode, 0, key.len() as u8, extras.len() as u8, 0, 0, 0], [&extras, key.as_bytes(), value].concat());
    [&start[..], &(body.len() as u32).to_be_bytes(), b"mine", &cas.to_be_bytes(), &body].concat()
}

fn receive(stream: &mut UnixStream) -> Response {
    let mut header = [0; 24];
    stream.read_exact(&mut header).unwrap();
    assert_eq!((header[0], &header[12..16]), (0x81, &b"mine"[..]), "{}", header.escape_ascii());
    let mut flags = vec![0; u32::from_be_bytes(header[8..12].try_into().unwrap()) as usize];
    stream.read_exact(&mut flags).unwrap();
    let mut key = flags.split_off(header[4].into());
    let (value, cas) = (key.split_off(header[3].into()), u64::from_be_bytes(header[16..].try_into().unwrap()));
    Response { status: header[7], cas, flags, key: String::from_utf8(key).unwrap(), value }
}

fn call(stream: &mut UnixStream, opcode: u8, key: &str, value: &[u8], cas: u64) -> Response {
    stream.write_all(&packet(opcode, key, value, cas)).unwrap();
    receive(stream)
}

/// Runs every command on a key that does not exist yet.
fn check_commands(stream: &mut UnixStream, key: &str) {
    let large = vec![b'x'; 700_000];
    for (opcode, value, status, expected) in [
        (GET, &b""[..], 1, &b"Not found"[..]),
        (REPLACE, b"a", 1, b"Not found"),
        (APPEND, b"a", 5, b"Not stored."),
        (TOUCH, b"", 1, b"Not found"),
        (INCREMENT, b"", 0, &5_u64.to_be_bytes()),
        (INCREMENT, b"", 0, &7_u64.to_be_bytes()),
        (DECREMENT, b"", 0, &5_u64.to_be_bytes()),
        (ADD, b"a", 2, b"Data exists for key."),
        (SET, &large, 0, b""),
        (GET, b"", 0, &large),
        (SET, &large.repeat(3), 3, b"Too large."),
        (GET, b"", 1, b"Not found"),
        (ADD, b"a", 0, b""),
        (APPEND, b"\r\n", 0, b""),
        (INCREMENT, b"", 6, b"Non-numeric server-side value for incr or decr"),
        (TOUCH, b"", 0, b""),
        (GET, b"", 0, b"a\r\n"),
    ] {
        let response = call(stream, opcode, key, value, 0);
        assert!(response.status == status && response.value == expected, "{opcode} {key}: status {}", response.status);
    }
    let Response { cas, flags, .. } = call(stream, GET, key, b"", 0);
    assert_eq!(flags, [0, 0, 0, 7]);
    let stored = call(stream, SET, key, b"b", cas);
    assert!(stored.status == 0 && ![0, cas].contains(&stored.cas), "{stored:?}");
    let statuses = [(SET, &b"c"[..], cas), (DELETE, b"", cas), (DELETE, b"", stored.cas), (SET, b"c", stored.cas)];
    assert_eq!(statuses.map(|(opcode, value, cas)| call(stream, opcode, key, value, cas).status), [2, 2, 0, 1]);
}

/// Quiet commands respond only with a hit or an error, in the order of the requests.
fn check_quiet_commands(stream: &mut UnixStream) {
    let keys = Vec::from_iter((0..40).map(|number| format!("quiet:{number}")));
    let writes = keys.iter().step_by(2).map(|key| packet(SET_QUIET, key, key.as_bytes(), 0));
    let reads = keys.iter().map(|key| packet(GET_KEY_QUIET, key, b"", 0));
    let last = [packet(ADD_QUIET, &keys[0], b"", 0), packet(NOOP, "", b"", 0)];
    stream.write_all(&Vec::from_iter(writes.chain(reads).chain(last).flatten())).unwrap();
    let mut cas_values = std::collections::HashSet::new();
    for key in keys.iter().step_by(2) {
        let response = receive(stream);
        assert_eq!((&response.key, &response.value[..]), (key, key.as_bytes()));
        cas_values.insert(response.cas);
    }
    assert_eq!((receive(stream).status, receive(stream)), (2, Response::default()));
    assert!(cas_values.len() > 1);
}

#[test]
fn every_command_works_on_every_core_and_shares_its_items() {
    let server = Server::start(&[]);
    let mut stream = server.connect_memcached();
    ["a", "b", "c", "d", "with space"].iter().for_each(|key| check_commands(&mut stream, key));
    check_quiet_commands(&mut stream);
    let cas_values = (0..200).map(|number| call(&mut stream, SET, &format!("k{number}"), b"v", 0).cas);
    assert_eq!(std::collections::HashSet::<u64>::from_iter(cas_values).len(), 200, "no two keys share a CAS value");
    exchange(&mut server.connect_memcached(), b"get k0\r\n", b"VALUE k0 7 1\r\nv\r\nEND\r\n");
    assert!((50..=100).contains(&testkit::query::<i64>(&mut server.client(), "TTL k0")));
    stream.write_all(&packet(STAT, "", b"", 0)).unwrap();
    let stats = Vec::from_iter(std::iter::repeat_with(|| receive(&mut stream)).take_while(|it| !it.key.is_empty()));
    assert!(stats.iter().any(|stat| stat.key == "curr_items" && stat.value == b"220"), "{stats:?}");
    let statuses = [(STAT, "cachedump 1 0"), (0x7f, ""), (FLUSH, ""), (GET, "k0")];
    assert_eq!(statuses.map(|(opcode, key)| call(&mut stream, opcode, key, b"", 0).status), [1, 0x81, 0, 1]);
    assert_eq!(call(&mut stream, GET, "k", b"a value", 0).status, 4);
    assert_eq!(read_to_close(&mut stream), b"");
}

#[test]
fn sasl_logs_in_as_a_user_whose_rules_apply() {
    let server = Server::start(&[]);
    assert_eq!(call(&mut server.connect_memcached(), SASL_AUTH, "PLAIN", b"\0app\0pw", 0).status, 0x81);
    let mut admin = server.client();
    for command in ["ACL SETUSER app on >pw ~app:* +get +set", "CONFIG SET requirepass secret"] {
        assert_eq!(run(&mut admin, command), "ok");
    }
    let mut stream = server.connect_memcached();
    for (opcode, key, value, status) in [
        (SET, "app:k", &b"v"[..], 0x20),
        (STAT, "", b"", 0x20),
        (FLUSH, "", b"", 0x20),
        (SASL_AUTH, "PLAIN", b"\0app\0secret", 0x20),
        (SASL_AUTH, "CRAM-MD5", b"\0app\0pw", 0x20),
        (GET, "app:k", b"", 0x20),
        (SASL_AUTH, "PLAIN", b"\0app\0pw", 0),
        (SET, "app:k", b"v", 0),
        (SET, "other", b"v", 0x20),
        (DELETE, "app:k", b"", 0x20),
        (FLUSH, "", b"", 0x20),
        (GET, "app:k", b"", 0),
    ] {
        assert_eq!(call(&mut stream, opcode, key, value, 0).status, status, "{opcode} {key}");
    }
    // A denied multi-get must not look like misses, with a login or without.
    for mut stream in [stream, server.connect_memcached()] {
        assert_eq!(call(&mut stream, GET_KEY_QUIET, "other", b"", 0).status, 0x20);
        assert_eq!(read_to_close(&mut stream), b"");
    }
}

#[test]
fn any_node_of_a_cluster_serves_any_key() {
    for member in &crate::cluster::three_primaries() {
        let mut stream = member.server.connect_memcached();
        // These have the slots 8579, 12706 and 449.
        ["k0", "k1", "k2"].iter().for_each(|key| check_commands(&mut stream, key));
        check_quiet_commands(&mut stream);
    }
}

#[test]
fn without_memory_a_set_deletes_the_old_value_and_a_replace_keeps_it() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = testkit::path_text(directory.path());
    let ssd = ["--l2-path", path, "--l2-index-path", path, "--l2-size", "64mb", "--threads", "1"];
    let server = Server::start(&[&ssd[..], &["--maxmemory", "96mb", "--maxmemory-policy", "noeviction"]].concat());
    let (mut stream, mut client, value) = (server.connect_memcached(), server.client(), "x".repeat(10_000));
    (0..10).for_each(|key| assert_eq!(run(&mut client, &format!("SETRANGE {key} 3999999 x")), "int(4000000)"));
    assert_eq!(["MSET a old b old c old", "CONFIG SET maxmemory 32mb"].map(|it| run(&mut client, it)), ["ok"; 2]);
    for (opcode, key) in [(REPLACE, "a"), (SET, "b")] {
        assert_eq!(call(&mut stream, opcode, key, value.as_bytes(), 0).status, 0x82);
    }
    let request = format!("set c 0 0 10000\r\n{value}\r\nget a b c\r\n");
    let expected = b"SERVER_ERROR out of memory storing object\r\nVALUE a 0 3\r\nold\r\nEND\r\n";
    exchange(&mut server.connect_memcached(), request.as_bytes(), expected);
}
