//! The replica's link to its primary: failed full syncs, failed commands, timeouts, acknowledgements and restarts.
//!
//! A mock primary sends input that a healthy server never would.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use redis::Connection;
use testkit::{
    RawConnection, Server, exchange, free_port, info_field, path_text, run, wait_for_field, wait_for_reply,
    wait_until_loaded,
};

const ID: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const OTHER_ID: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";
const MARK: &str = "0123456789012345678901234567890123456789";

/// Commands, separated by semicolons, as a replication stream.
pub fn stream_of(commands: &str) -> Vec<u8> {
    let encode = |command: &str| redis::Cmd::new().arg(Vec::from_iter(command.split(' '))).get_packed_command();
    commands.split(';').flat_map(encode).collect()
}

/// A snapshot with one key. The checksum 0 stands for none.
fn snapshot_of(key: &str, checksum: u64) -> Vec<u8> {
    [b"REDIS0010\xfe\x00\x00", &[key.len() as u8][..], key.as_bytes(), b"\x01v\xff", &checksum.to_le_bytes()].concat()
}

/// A mock primary, whose output the test controls byte by byte.
struct MockPrimary(TcpListener);

/// A replication connection, seen from the test's side.
struct MockLink {
    reader: BufReader<RawConnection>,
    /// The replica's commands up to PSYNC.
    handshake: Vec<String>,
}

impl MockPrimary {
    /// Starts the mock, and a real server as its replica.
    fn with_replica(flags: &[&str]) -> (MockPrimary, Server) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = format!("127.0.0.1 {}", listener.local_addr().expect("a bound address").port());
        (MockPrimary(listener), Server::start(&[&["--replicaof", &address], flags].concat()))
    }

    fn accept_silently(&self) -> MockLink {
        let socket = RawConnection::accept(&self.0);
        MockLink { reader: BufReader::new(socket), handshake: Vec::new() }
    }

    /// Accepts a connection, and answers everything before PSYNC.
    fn accept(&self) -> MockLink {
        let mut link = self.accept_silently();
        loop {
            let command = link.command();
            link.handshake.push(command.clone());
            if command.starts_with("PSYNC") {
                return link;
            }
            link.send(b"+OK\r\n");
        }
    }

    /// Accepts a connection, and completes a full sync of the key `old` at offset 100.
    fn sync(&self) -> MockLink {
        let (mut link, snapshot) = (self.accept(), snapshot_of("old", 0));
        link.send(format!("+FULLRESYNC {ID} 100\r\n${}\r\n", snapshot.len()).as_bytes());
        link.send(&snapshot);
        assert_eq!(link.command(), "REPLCONF ACK 100");
        link
    }
}

impl MockLink {
    fn send(&mut self, bytes: &[u8]) {
        self.reader.get_mut().write_all(bytes).expect("the replica is connected");
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(
            self.reader.read_line(&mut line).expect("the replica is connected"),
            0,
            "the replica has closed the link"
        );
        line.trim_end().to_owned()
    }

    /// The replica's next command; keep-alive newlines are skipped.
    fn command(&mut self) -> String {
        let head =
            std::iter::repeat_with(|| self.line()).find(|line| !line.is_empty()).expect("the replica is connected");
        let lines: Vec<String> = (0..2 * head[1..].parse::<usize>().expect("a number")).map(|_| self.line()).collect();
        lines.into_iter().skip(1).step_by(2).collect::<Vec<_>>().join(" ")
    }

    /// Waits until the replica closes the link.
    fn wait_for_close(mut self) {
        let result = self.reader.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert!(matches!(result, Ok(_) | Err(std::io::ErrorKind::ConnectionReset)), "{result:?}");
    }
}

fn replica_of(primary: &Server, flags: &[&str]) -> (Server, Connection) {
    let server = Server::start(&[&["--replicaof", &format!("127.0.0.1 {}", primary.port)], flags].concat());
    let mut client = server.client();
    wait_for_field(&mut client, "master_link_status", "up");
    (server, client)
}

#[test]
fn the_handshake_announces_pinion_and_the_valkey_format_it_reads() {
    let (primary, _replica) = MockPrimary::with_replica(&[]);
    let expected = ["REPLCONF capa eof capa psync2 capa pinion", "REPLCONF version 9.0.0", "PSYNC ? -1"];
    assert_eq!(primary.accept().handshake[2..], expected);
}

#[test]
fn a_truncated_or_corrupt_full_sync_keeps_the_old_data_and_offset() {
    let (primary, replica) = MockPrimary::with_replica(&[]);
    let mut client = replica.client();
    drop(primary.sync());
    let (whole, marked) = (snapshot_of("new", 0), format!("$EOF:{MARK}\r\n"));
    let length = |bytes: usize| format!("${bytes}\r\n");
    for (head, body) in [
        (length(whole.len()), whole[..whole.len() - 3].to_vec()),
        (length(whole.len()), snapshot_of("new", 7)),
        (length(whole.len() + 1), whole.clone()),
        (marked.clone(), whole.clone()),
        (marked.clone(), [&whole, ID.as_bytes()].concat()),
    ] {
        let mut link = primary.accept();
        assert_eq!(link.handshake.last().unwrap(), &format!("PSYNC {ID} 101"));
        link.send(&[format!("+FULLRESYNC {OTHER_ID} 7\r\n{head}").as_bytes(), &body].concat());
        assert_eq!([run(&mut client, "EXISTS old"), run(&mut client, "DBSIZE")], ["int(1)"; 2]);
    }
    let mut link = primary.accept();
    assert_eq!(link.handshake.last().unwrap(), &format!("PSYNC {ID} 101"));
    link.send(format!("+FULLRESYNC {OTHER_ID} 7\r\n{marked}").as_bytes());
    assert_eq!(link.line(), "", "a keep-alive");
    assert_eq!(run(&mut client, "EXISTS old"), "int(1)");
    link.send(&[&whole, MARK.as_bytes()].concat());
    assert_eq!(link.command(), "REPLCONF ACK 7");
    assert_eq!([run(&mut client, "EXISTS new"), run(&mut client, "DBSIZE")], ["int(1)"; 2]);
}

#[test]
fn a_replica_stops_at_a_command_that_fails_and_names_it() {
    let writes = |name: &str| {
        let pair = |number| format!("SET {name}:s{number} 1;RPUSH {name}:l{number} 1");
        (0..50).map(pair).collect::<Vec<_>>().join(";")
    };
    for (failing, named, keys_of_failing) in [
        ("NEWCOMMAND k", "(in NEWCOMMAND \"k\")", 0),
        ("SET k v NEWOPTION", "(in SET \"k\")", 0),
        ("LPUSH old x", "(in LPUSH \"old\")", 0),
        ("MULTI;SET a 1;NEWCOMMAND k;SET b 1;EXEC", "(in NEWCOMMAND \"k\")", 0),
        ("MULTI;SET a 1;INCR old;SET b 1;EXEC", "(in INCR \"old\")", 1),
    ] {
        let (primary, mut replica) = MockPrimary::with_replica(&["--threads", "4"]);
        let mut link = primary.sync();
        link.send(&stream_of(&format!("{};{failing};{}", writes("before"), writes("after"))));
        let line = replica.log_line("failed here");
        let mut client = replica.client();
        let error = info_field(&mut client, "replica_apply_error");
        assert!(error.ends_with(named) && line.contains(&error), "{failing}: {error}; {line}");
        assert_eq!(info_field(&mut client, "master_link_status"), "down");
        assert_eq!(run(&mut client, "KEYS after:*"), "array([])", "{failing}");
        assert_eq!(run(&mut client, "DBSIZE"), format!("int({})", 101 + keys_of_failing), "{failing}");
    }
}

/// Redis propagates these forms, although Pinion refuses them from clients.
#[test]
fn forms_that_only_a_primary_may_send_are_applied_on_every_core() {
    let writes = |key| {
        format!("XADD s{key} MAXLEN = 5 LIMIT 3 1-1 a b;HSET h{key} f v;HPEXPIREAT h{key} {} FIELDS 1 f", 1_u64 << 62)
    };
    let directory = tempfile::tempdir().unwrap();
    let commands = stream_of(&(0..20).map(writes).collect::<Vec<_>>().join(";"));
    std::fs::write(directory.path().join("appendonly.aof"), commands).unwrap();
    let (_server, mut client) = Server::start_in(directory.path(), &["--appendonly", "yes", "--threads", "4"]);
    assert_eq!(run(&mut client, "DBSIZE"), "int(40)");
}

#[test]
fn a_command_of_the_append_only_file_that_fails_is_named() {
    // The two keys belong to different cores.
    for key in ["a", "b"] {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("appendonly.aof"), stream_of(&format!("SET {key} v;LPUSH {key} x"))).unwrap();
        let flags = ["--dir", path_text(directory.path()), "--appendonly", "yes", "--threads", "4"];
        let (status, stderr) = match Server::try_start(free_port(), &flags) {
            Ok(server) => {
                let (status, _, stderr) = server.wait();
                (status, stderr)
            }
            Err(refused) => (refused.status, refused.stderr),
        };
        assert!(!status.success() && stderr.contains(&format!("(in LPUSH \"{key}\")")), "{stderr}");
    }
}

#[test]
fn a_silent_primary_is_dropped_in_every_phase() {
    let (primary, replica) = MockPrimary::with_replica(&["--repl-timeout", "1"]);
    let mut client = replica.client();
    primary.accept_silently().wait_for_close();
    primary.accept().wait_for_close();
    let mut link = primary.accept();
    link.send(format!("+FULLRESYNC {ID} 100\r\n$99\r\nREDIS0010").as_bytes());
    link.wait_for_close();
    assert_eq!(run(&mut client, "CONFIG SET repl-timeout 600"), "ok");
    let link = primary.sync();
    wait_for_field(&mut client, "master_last_io_seconds_ago", "2");
    assert_eq!(run(&mut client, "CONFIG SET repl-timeout 1"), "ok");
    link.wait_for_close();
    wait_for_field(&mut client, "master_link_status", "down");
}

#[test]
fn the_stream_follows_an_end_mark_only_after_the_first_acknowledgement() {
    let server = Server::start(&[]);
    let (mut client, mut replica) = (server.client(), server.connect());
    exchange(&mut replica, b"REPLCONF capa eof\r\nPSYNC ? -1\r\n", b"+OK\r\n");
    let mut link = MockLink { reader: BufReader::new(replica), handshake: Vec::new() };
    let mark = std::iter::repeat_with(|| link.line()).find_map(|line| Some(line.strip_prefix("$EOF:")?.to_owned()));
    let (mark, mut received) = (mark.unwrap(), Vec::new());
    while !received.ends_with(mark.as_bytes()) {
        received.push(link.reader.by_ref().bytes().next().unwrap().unwrap());
    }
    // Once WAIT has timed out, the replication thread has seen the write.
    assert_eq!([run(&mut client, "SET k v"), run(&mut client, "WAIT 1 300")], ["ok", "int(0)"]);
    link.reader.get_ref().set_nonblocking(true).unwrap();
    assert!(link.reader.fill_buf().is_err(), "nothing follows the mark");
    link.reader.get_ref().set_nonblocking(false).unwrap();
    link.send(&stream_of("REPLCONF ACK 0"));
    assert!(std::iter::repeat_with(|| link.command()).any(|command| command == "SET k v"));
}

#[test]
fn waitaof_counts_only_replicas_with_an_append_only_file() {
    let primary = Server::start(&[]);
    let mut client = primary.client();
    let (_replica, mut replica) = replica_of(&primary, &[]);
    assert_eq!([run(&mut client, "SET k 1"), run(&mut client, "WAIT 1 9000")], ["ok", "int(1)"]);
    assert_eq!(run(&mut client, "WAITAOF 0 1 300"), "array([int(0), int(0)])");
    assert_eq!([run(&mut replica, "CONFIG SET appendonly yes"), run(&mut client, "SET k 2")], ["ok"; 2]);
    assert_eq!(run(&mut client, "WAITAOF 0 1 9000"), "array([int(0), int(1)])");
}

#[test]
fn a_full_sync_reaches_the_replicas_and_the_append_only_file_of_a_replica() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--dir", path_text(directory.path()), "--appendonly", "yes"];
    let [first, second] = [(); 2].map(|()| Server::start(&[]));
    assert_eq!([run(&mut first.client(), "SET old 1"), run(&mut second.client(), "SET new 1")], ["ok"; 2]);
    let (mut middle, mut middle_client) = replica_of(&first, &flags);
    let (_last, mut last) = replica_of(&middle, &[]);
    assert_eq!(run(&mut last, "EXISTS old"), "int(1)");
    assert_eq!(run(&mut middle_client, &format!("REPLICAOF 127.0.0.1 {}", second.port)), "ok");
    wait_for_field(&mut middle_client, "master_link_status", "up");
    let mut client = second.client();
    assert_eq!(run(&mut client, "RPUSH list a"), "int(1)");
    assert_eq!(run(&mut client, "WAITAOF 0 1 9000"), "array([int(0), int(1)])");
    wait_for_reply(&mut last, "EXISTS new list", |count| count == "int(2)");
    assert_eq!(run(&mut last, "DBSIZE"), "int(2)");
    middle.kill();
    let restarted = Server::start(&flags);
    let mut client = restarted.client();
    wait_until_loaded(&mut client);
    assert_eq!([run(&mut client, "EXISTS new list"), run(&mut client, "DBSIZE")], ["int(2)"; 2]);
}

#[test]
fn a_restarted_replica_resumes_exactly_where_its_files_end() {
    for persistence in [["--save", "3600 1"], ["--appendonly", "yes"]] {
        let (primary, directory) = (Server::start(&[]), tempfile::tempdir().unwrap());
        let flags = [&["--dir", path_text(directory.path())], &persistence[..]].concat();
        let (mut client, mut pushes) = (primary.client(), 0);
        assert_eq!(run(&mut client, "SELECT 3"), "ok");
        // A command that is applied twice or not at all changes the length of a list.
        let mut push = |client: &mut Connection| {
            (0..300).for_each(|number| _ = run(client, &format!("RPUSH list:{} x", number % 10)));
            pushes += 30;
            pushes
        };
        for (round, signal) in ["-TERM", "-TERM", "-KILL", "-TERM"].into_iter().enumerate() {
            let (replica, mut reader) = replica_of(&primary, &flags);
            let length = push(&mut client);
            assert_eq!([run(&mut client, "WAIT 1 9000"), run(&mut reader, "SELECT 3")], ["int(1)", "ok"]);
            for number in 0..10 {
                assert_eq!(run(&mut reader, &format!("LLEN list:{number}")), format!("int({length})"));
            }
            if round < 3 {
                let syncs = ["sync_full", "sync_partial_ok"].map(|name| info_field(&mut client, name));
                assert_eq!(syncs, ["1".to_owned(), round.to_string()], "{persistence:?}");
            }
            std::thread::scope(|scope| {
                scope.spawn(|| push(&mut client));
                replica.signal(signal);
            });
            replica.wait();
            push(&mut client);
        }
    }
}
