//! Snapshots: saving on shutdown and on request, loading at startup, encryption, and compatibility with Redis.

use std::fs;
use std::path::Path;

use redis::Connection;
use testkit::{RedisServer, Server, free_port, run};

/// Starts a server with a save point, and waits until it has loaded its snapshot.
fn start(directory: &Path, more: &[&str]) -> (Server, Connection) {
    Server::start_in(directory, &[&["--save", "3600 1"], more].concat())
}

/// Writes keys of every type, in both encodings where a type has two.
pub fn fill(client: &mut Connection) {
    for command in [
        "SET text hello PX 900000",
        "SET number 42",
        "RPUSH list a b 3",
        "SADD set 1 2 300",
        "SADD words a b c",
        "ZADD scores 1.5 a -inf b 3 c",
        "HSET hash a 1 b two",
        "XADD stream 5-1 a b",
        "XADD stream 6-1 a c",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group consumer COUNT 1 STREAMS stream >",
        "PFADD visitors a b c",
    ] {
        run(client, command);
    }
    for number in 0..3000 {
        run(client, &format!("HSET large field:{number} {number}"));
        run(client, &format!("ZADD ranks {number}.25 member:{number}"));
    }
    run(client, &format!("SET long {}", "x".repeat(100_000)));
    let library = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).query::<String>(client).expect("FUNCTION LOAD");
    run(client, "SELECT 5");
    run(client, "SET elsewhere 1");
    run(client, "SELECT 0");
}

/// Reads back the data that `fill` writes, in a form that can be compared between servers.
pub fn read_back(client: &mut Connection) -> Vec<String> {
    let mut found: Vec<String> = [
        "GET text",
        "GET number",
        "LRANGE list 0 -1",
        "SORT_RO set",
        "SORT_RO words ALPHA",
        "ZRANGE scores 0 -1 WITHSCORES",
        "HGET hash b",
        "XRANGE stream - +",
        "XPENDING stream group",
        "PFCOUNT visitors",
        "HLEN large",
        "HGET large field:2999",
        "ZRANGE ranks 1000 1001 WITHSCORES",
        "STRLEN long",
        "FCALL f 0",
        "DBSIZE",
        "SELECT 5",
        "GET elsewhere",
        "SELECT 0",
    ]
    .iter()
    .map(|command| run(client, command))
    .collect();
    let ttl_ms: i64 = redis::cmd("PTTL").arg("text").query(client).expect("PTTL");
    found.push((1..=900_000).contains(&ttl_ms).to_string());
    found
}

#[test]
fn a_shutdown_saves_the_data_for_the_next_start() {
    let directory = tempfile::tempdir().unwrap();
    let (server, mut client) = start(directory.path(), &[]);
    fill(&mut client);
    let before = read_back(&mut client);
    assert!(!before.iter().any(|value| value.contains("Nil")), "{before:?}");
    server.signal("-TERM");
    let (status, _, stderr) = server.wait();
    assert!(status.success() && stderr.contains("snapshot saved"), "{stderr}");
    let (server, mut client) = start(directory.path(), &[]);
    assert_eq!(read_back(&mut client), before);
    run(&mut client, "SET number 43");
    run(&mut client, "SHUTDOWN NOSAVE");
    server.wait();
    let (_server, mut client) = start(directory.path(), &[]);
    assert_eq!(read_back(&mut client), before, "SHUTDOWN NOSAVE did not save");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2, "only the snapshot and its lock file are left");
}

#[test]
fn an_unreadable_snapshot_is_reported_and_preserved() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("dump.rdb");
    let (server, mut client) = start(directory.path(), &[]);
    fill(&mut client);
    assert_eq!(run(&mut client, "SAVE"), "ok");
    run(&mut client, "SHUTDOWN NOSAVE");
    server.wait();
    let whole = fs::read(&file).unwrap();
    let mut flipped = whole.clone();
    let last = flipped.len() - 1;
    flipped[last] ^= 1;
    let dir = directory.path().to_str().unwrap();
    for (bytes, expected) in [
        (&whole[..whole.len() / 2], "is truncated, at byte "),
        (&flipped[..], "its checksum does not match"),
        (b"hello, this is no such file", "is no RDB file"),
        (b"REDIS0099\xff", "has version 99 of the format"),
    ] {
        fs::write(&file, bytes).unwrap();
        let server = Server::start(&["--dir", dir, "--save", "3600 1"]);
        let (status, _, stderr) = server.wait();
        assert_eq!(status.code(), Some(1), "{stderr}");
        assert!(stderr.contains(expected) && stderr.contains("dump.rdb"), "{stderr}");
        assert_eq!(fs::read(&file).unwrap(), bytes, "the file was not overwritten");
    }
    fs::write(&file, &whole[..whole.len() / 2]).unwrap();
    let (_server, mut client) = start(directory.path(), &["--load-damaged", "yes"]);
    assert_ne!(run(&mut client, "DBSIZE"), "int(0)");
    assert_eq!(fs::read(directory.path().join("dump.rdb.damaged")).unwrap(), whole[..whole.len() / 2]);
}

#[test]
fn many_large_values_are_saved() {
    let directory = tempfile::tempdir().unwrap();
    let (server, mut client) = start(directory.path(), &["--rdbcompression", "no"]);
    let value = "x".repeat(1 << 20);
    for number in 0..100 {
        redis::cmd("SET").arg(number).arg(&value).exec(&mut client).unwrap();
    }
    assert_eq!(run(&mut client, "SAVE"), "ok");
    server.signal("-TERM");
    assert!(server.wait().0.success());
    let (_server, mut client) = start(directory.path(), &[]);
    assert_eq!(run(&mut client, "DBSIZE"), "int(100)");
    assert_eq!(run(&mut client, "STRLEN 99"), "int(1048576)");
}

/// A file size limit stands in for a full disk.
#[test]
fn a_failed_save_keeps_the_server_running_and_the_old_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().to_str().unwrap();
    fs::write(directory.path().join("dump.rdb"), "old").unwrap();
    let mut server = Server::start_under("ulimit -f 8", &["--dir", dir, "--rdbcompression", "no"], &[]);
    let mut client = server.client();
    run(&mut client, &format!("SET long {}", "x".repeat(100_000)));
    let refused = run(&mut client, "SAVE");
    assert!(refused.contains("cannot write") && refused.contains("--dir"), "{refused}");
    let info = run(&mut client, "INFO persistence");
    assert!(info.contains("rdb_last_bgsave_status:err"), "{info}");
    server.log_line("snapshot not saved");
    let refused = run(&mut client, "SHUTDOWN SAVE");
    assert!(refused.contains("Errors trying to SHUTDOWN"), "{refused}");
    assert_eq!(run(&mut client, "SET k 1"), "ok");
    redis::cmd("CONFIG").arg(&["SET", "save", "3600 1"]).exec(&mut client).unwrap();
    let refused = run(&mut client, "SET k 2");
    assert!(refused.contains("stop-writes-on-bgsave-error"), "{refused}");
    assert_eq!(run(&mut client, "PING"), refused);
    run(&mut client, "CONFIG SET stop-writes-on-bgsave-error no");
    assert!(run(&mut client, "PING").contains("PONG"));
    assert_eq!(run(&mut client, "SET k 2"), "ok");
    assert_eq!(fs::read(directory.path().join("dump.rdb")).unwrap(), b"old");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2, "no part of the new one is left");
}

#[test]
fn save_key_file_encrypts_the_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let [file, keys, others] = ["dump.rdb", "keys", "others"].map(|name| directory.path().join(name));
    fs::write(&keys, "01".repeat(32)).unwrap();
    fs::write(&others, "02".repeat(32)).unwrap();
    let (server, mut client) = start(directory.path(), &["--save-key-file", keys.to_str().unwrap()]);
    fill(&mut client);
    let expected = read_back(&mut client);
    assert_eq!(run(&mut client, "SAVE"), "ok");
    drop(server);
    let sealed = fs::read(&file).unwrap();
    assert!(!sealed.windows(5).any(|bytes| bytes == b"hello" || bytes == b"REDIS"));
    let dir = directory.path().to_str().unwrap();
    for (flags, expected) in [
        (&[][..], "it is encrypted; specify the file with its key in --save-key-file"),
        (&["--save-key-file", others.to_str().unwrap()], "no key in --save-key-file opens it"),
    ] {
        let Err(refused) = Server::try_start(free_port(), &[&["--dir", dir, "--save", "3600 1"], flags].concat())
        else {
            panic!("the server started without the key");
        };
        assert!(refused.stderr.contains(expected), "{}", refused.stderr);
    }
    let (server, mut client) = start(directory.path(), &["--save-key-file", keys.to_str().unwrap()]);
    assert_eq!(read_back(&mut client), expected);
    assert_eq!(run(&mut client, "CONFIG SET save-key-file "), "ok");
    assert_eq!(run(&mut client, "SAVE"), "ok");
    drop(server);
    let (_server, mut client) = start(directory.path(), &[]);
    assert_eq!(read_back(&mut client), expected, "without a key the snapshot is plain RDB again");
}

#[test]
#[ignore = "needs redis-server on the PATH"]
fn redis_reads_a_snapshot_and_writes_one_back() {
    let directory = tempfile::tempdir().unwrap();
    let (server, mut client) = start(directory.path(), &[]);
    fill(&mut client);
    let expected = read_back(&mut client);
    assert_eq!(run(&mut client, "SAVE"), "ok");
    drop(server);
    let (_redis, mut redis) = RedisServer::start(directory.path(), &[]);
    assert_eq!(read_back(&mut redis), expected);
    assert_eq!(run(&mut redis, "SAVE"), "ok");
    let (_server, mut client) = start(directory.path(), &[]);
    assert_eq!(read_back(&mut client), expected);
}
