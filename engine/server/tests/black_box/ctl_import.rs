//! `pinion-ctl cluster import` from Pinion, Redis Cluster and Valkey: the copy, the switch, and what is refused.

use std::io::{BufRead, BufReader, read_to_string};
use std::process::Stdio;
use std::thread;

use redis::cluster::ClusterClient;
use redis::{Commands, ConnectionLike};
use testkit::{RedisServer, Server, exchange, free_port, path_text, program_from, query, run, wait_for_reply};

use crate::cluster::{Member, client, join};
use crate::ctl::{Finished, command, ctl};

const WRITES: [&str; 10] = [
    "SET text a PXAT 4000000000000",
    "SET gone a",
    "RPUSH list a b c",
    "SADD set 1 2 3",
    "ZADD sorted 1.5 a 2 b",
    "HSET hash f a",
    "HPEXPIREAT hash 4000000000000 FIELDS 1 f",
    "XADD stream 1-1 f a",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group one STREAMS stream >",
];
const LATER_WRITES: [&str; 4] = ["DEL gone", "LPOP list", "APPEND text b", "XGROUP CREATE stream later 0"];
const WRITES_ACROSS_SLOTS: [&str; 3] = ["MSET a 1 b 2", "RENAME a c", "SORT set STORE stored"];
const READS: [&str; 13] = [
    "GET text",
    "PEXPIRETIME text",
    "GET gone",
    "LRANGE list 0 -1",
    "SMEMBERS set",
    "ZRANGE sorted 0 -1 WITHSCORES",
    "HPEXPIRETIME hash FIELDS 1 f",
    "XPENDING stream group",
    "XPENDING stream later",
    "GET a",
    "GET b",
    "GET c",
    "LRANGE stored 0 -1",
];

/// A cluster with one primary for each slot range.
fn target<const COUNT: usize>(ranges: [&str; COUNT]) -> [Member; COUNT] {
    let members = ranges.map(|slots| {
        let member = Member::start();
        assert_eq!(member.ask(&format!("CLUSTER ADDSLOTSRANGE {slots}")), "ok");
        member
    });
    join(&members);
    members
}

/// Imports a source, and calls `meanwhile` between the comparison of all keys and the switch.
fn import(target: &Member, source_port: u16, meanwhile: impl FnOnce()) -> Finished {
    let (directory, port) = (tempfile::tempdir().unwrap(), target.server.port);
    let file = directory.path().join("switch");
    let options = format!("--yes --replace --max-pause 30 --switch-file {}", path_text(&file));
    let mut command = command(&format!("-p {port} cluster import --from 127.0.0.1:{source_port} {options}"));
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    if (&mut stdout).lines().any(|line| line.unwrap().starts_with("Ready")) {
        meanwhile();
        std::fs::write(&file, "").unwrap();
    }
    let (stdout, stderr) = (read_to_string(stdout).unwrap(), read_to_string(child.stderr.take().unwrap()).unwrap());
    Finished { code: child.wait().unwrap().code().unwrap(), stdout, stderr }
}

fn write(client: &mut impl ConnectionLike, commands: &[&str]) {
    commands.iter().for_each(|command| query::<()>(client, command));
}

/// Imports a source while a client increments a counter until it is refused. The target must then reply like the
/// source, and have every increment.
fn check_import<C: ConnectionLike + Send + 'static>(target: &Member, port: u16, open: impl Fn() -> C, later: &[&str]) {
    let (mut source, mut writer) = (open(), open());
    write(&mut source, &WRITES);
    let library = "#!lua name=library\nredis.register_function('seven', function() return 7 end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(&mut source).unwrap();
    let increment = move || (0..).take_while(|_| writer.incr::<_, _, ()>("counter", 1).is_ok()).count();
    let increments = thread::Builder::new().spawn(increment).unwrap();
    import(target, port, || write(&mut source, &[&LATER_WRITES, later].concat())).prints(0, "none differs");
    assert!(run(&mut source, "SET text late").contains("NOREPLICAS"));
    let mut copy = client(target);
    assert_eq!(copy.get("counter"), Ok(increments.join().unwrap()));
    READS.iter().for_each(|read| assert_eq!(run(&mut copy, read), run(&mut source, read), "{read}"));
    assert_eq!(query::<u8>(&mut target.server.client(), "FCALL seven 0"), 7);
}

#[test]
fn a_standalone_server_becomes_a_cluster_under_writes() {
    let (source, members) = (Server::start(&[]), target(["0 8191", "8192 16383"]));
    exchange(&mut source.connect_memcached(), b"set flagged 7 0 1\r\nx\r\n", b"STORED\r\n");
    write(&mut source.client(), &["SET tagged a TAG news", "VSET versioned a VER 5"]);
    let later = [&WRITES_ACROSS_SLOTS[..], &["INVALIDATE TAG news", "SET b 3 TAG news"]].concat();
    check_import(&members[0], source.port, || source.client(), &later);
    exchange(&mut members[0].server.connect_memcached(), b"get flagged\r\n", b"VALUE flagged 7 1\r\nx\r\nEND\r\n");
    assert_eq!(run(&mut client(&members[0]), "GET tagged"), "nil");
    assert_eq!(run(&mut client(&members[0]), "VSET versioned b VER 4"), "nil");
    import(&members[0], source.port, || ()).fails(3, "has already been switched");
}

#[test]
fn an_import_that_would_lose_keys_fails_and_leaves_the_source_writable() {
    let (server, [member]) = (Server::start(&[]), target(["0 16383"]));
    let (mut source, mut copy) = (server.client(), member.server.client());
    let plain = |from: String| ctl(&member.server, &format!("cluster import --yes --from {from}"));
    write(&mut copy, &["SET old a"]);
    plain(format!("127.0.0.1:{}", server.port)).fails(3, "give --replace");
    let rejected = plain(format!("redis://nobody:hunter2@127.0.0.1:{}", server.port));
    rejected.fails(3, "rejects the password");
    assert!(!format!("{rejected:?}").contains("hunter2"));
    import(&member, member.server.port, || ()).fails(3, "is in a Pinion cluster");
    let directory = tempfile::tempdir().unwrap();
    let path = path_text(directory.path());
    let tiered = Server::start(&["--l2-path", path, "--l2-index-path", path, "--l2-size", "64mb"]);
    import(&member, tiered.port, || ()).fails(3, "has an SSD tier");

    import(&member, server.port, || write(&mut copy, &["SET foreign a"])).fails(2, "but the cluster has 1");
    import(&member, server.port, || write(&mut source, &["SELECT 3", "SET k a"])).fails(2, "in db3");
    import(&member, server.port, || ()).fails(3, "in db3");
    write(&mut source, &["FLUSHALL", "SELECT 0"]);
    write(&mut copy, &["CONFIG SET maxmemory 32mb"]);
    (0..400).for_each(|number| source.setrange(format!("large:{number}"), 100_000, "x").unwrap());
    import(&member, server.port, || ()).fails(2, "has evicted");

    write(&mut copy, &["CONFIG SET maxmemory 256mb"]);
    write(&mut source, &["FLUSHALL", "SET flushed a EX 9999"]);
    import(&member, server.port, || write(&mut source, &["FLUSHALL", "SET kept a"])).prints(0, "has 1 key,");
    assert_eq!(query::<Vec<String>>(&mut copy, "KEYS *"), ["kept"]);
}

#[test]
#[ignore = "needs the newest Redis in PINION_TEST_REDIS_NEWEST"]
fn a_redis_cluster_moves_to_another_number_of_primaries() {
    let program = program_from("PINION_TEST_REDIS_NEWEST");
    let mut nodes = ["0 4999", "5000 9999", "10000 16383"].map(|slots| {
        let (directory, bus) = (tempfile::tempdir().unwrap(), free_port().to_string());
        let flags = ["--cluster-enabled", "yes", "--cluster-port", &bus, "--repl-diskless-sync-delay", "0"];
        let (server, mut client) = RedisServer::start_program(&program, directory.path(), &flags);
        write(&mut client, &[&format!("CLUSTER ADDSLOTSRANGE {slots}")]);
        (server, client, bus, directory)
    });
    let (port, meet) = (nodes[0].0.port, format!("CLUSTER MEET 127.0.0.1 {} {}", nodes[0].0.port, nodes[0].2));
    nodes[1..].iter_mut().for_each(|node| write(&mut node.1, &[&meet]));
    let members = target(["0 8191", "8192 16383"]);
    nodes.iter_mut().for_each(|node| wait_for_reply(&mut node.1, "CLUSTER INFO", |it| it.contains("cluster_state:ok")));

    let migrate = format!("CLUSTER SETSLOT 1 MIGRATING {}", query::<String>(&mut nodes[1].1, "CLUSTER MYID"));
    import(&members[0], port, || write(&mut nodes[0].1, &[&migrate])).fails(2, "is moving slots");
    write(&mut nodes[0].1, &["CLUSTER SETSLOT 1 STABLE"]);
    let source = ClusterClient::new([format!("redis://127.0.0.1:{port}/")]).unwrap();
    check_import(&members[0], port, || source.get_connection().unwrap(), &[]);
}

#[test]
#[ignore = "needs Valkey 9 in PINION_TEST_VALKEY"]
fn commands_across_slots_are_imported_from_valkey() {
    let (program, directory) = (program_from("PINION_TEST_VALKEY"), tempfile::tempdir().unwrap());
    let (source, _) = RedisServer::start_program(&program, directory.path(), &["--repl-diskless-sync", "no"]);
    let members = target(["0 8191", "8192 16383"]);
    check_import(&members[0], source.port, || testkit::connect(source.port).unwrap(), &WRITES_ACROSS_SLOTS);
}
