//! The append-only file: recovery after a kill, damaged files, a full disk, and compatibility with Redis.

use std::fs;
use std::io::Write;
use std::path::Path;

use testkit::{RedisServer, Server, exchange, path_text, run, wait_for_reply, wait_until};

use crate::snapshots::{fill, read_back};

/// Starts a server with the AOF enabled, and waits until it has loaded its files.
fn start(directory: &Path, more: &[&str]) -> Server {
    Server::start_in(directory, &[&["--appendonly", "yes"], more].concat()).0
}

/// Starts a server with the AOF enabled, whose load may fail.
fn start_without_waiting(directory: &Path, more: &[&str]) -> Server {
    Server::start(&[&["--dir", path_text(directory), "--appendonly", "yes"], more].concat())
}

/// The newest incremental file.
fn last_incremental_file(directory: &Path) -> std::path::PathBuf {
    let files = fs::read_dir(directory.join("appendonlydir")).expect("the directory is readable");
    let mut names: Vec<_> = files.filter_map(|file| Some(file.ok()?.path())).collect();
    names.retain(|path| path.extension().is_some_and(|end| end == "aof"));
    names.sort();
    names.pop().expect("an incremental file")
}

/// Writes, rewrites the AOF and kills the server, in several rounds. Returns its directory and its last data.
fn check_kills() -> (tempfile::TempDir, Vec<String>) {
    let directory = tempfile::tempdir().unwrap();
    let server = start(directory.path(), &["--appendfsync", "always"]);
    let mut client = server.client();
    fill(&mut client);
    let mut expected = read_back(&mut client);
    server.signal("-KILL");
    for round in 1..=3 {
        let server = start(directory.path(), &["--appendfsync", "always"]);
        let mut client = server.client();
        assert_eq!(read_back(&mut client), expected, "round {round}");
        if round == 2 {
            assert!(run(&mut client, "BGREWRITEAOF").contains("started"));
            wait_until("the rewrite begins", || {
                path_text(&last_incremental_file(directory.path())).contains("aof.2.incr")
            });
        }
        run(&mut client, &format!("SET number {round}"));
        run(&mut client, "SPOP words");
        run(&mut client, "RENAME list other");
        expected = read_back(&mut client);
        server.signal("-KILL");
    }
    (directory, expected)
}

#[test]
fn a_killed_server_loses_no_acknowledged_write() {
    check_kills();
}

#[test]
#[ignore = "needs redis-server on the PATH"]
fn redis_loads_the_aof_of_a_killed_server() {
    let (directory, expected) = check_kills();
    let (_redis, mut redis) = RedisServer::start(directory.path(), &["--appendonly", "yes"]);
    assert_eq!(read_back(&mut redis), expected);
}

#[test]
#[ignore = "needs redis-server on the PATH"]
fn an_aof_written_by_redis_loads() {
    let directory = tempfile::tempdir().unwrap();
    let (redis, mut client) = RedisServer::start(directory.path(), &["--appendonly", "yes"]);
    fill(&mut client);
    assert!(run(&mut client, "CONFIG SET appendfsync always") == "ok");
    redis::pipe().atomic().cmd("SET").arg("number").arg(1).cmd("INCR").arg("number").exec(&mut client).unwrap();
    let expected = read_back(&mut client);
    drop(redis);
    let server = start(directory.path(), &[]);
    assert_eq!(read_back(&mut server.client()), expected);
}

#[test]
fn a_truncated_aof_is_repaired_and_a_damaged_one_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let server = start(directory.path(), &["--appendfsync", "always"]);
    run(&mut server.client(), "SET a 1");
    run(&mut server.client(), "MSET b 1 c 2");
    server.signal("-KILL");
    let path = last_incremental_file(directory.path());
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..whole.len() - 3]).unwrap();
    let (status, _, stderr) = start_without_waiting(directory.path(), &["--aof-load-truncated", "no"]).wait();
    assert!(!status.success() && stderr.contains("--aof-load-truncated yes"), "{stderr}");
    let server = start(directory.path(), &["--appendfsync", "always"]);
    let mut client = server.client();
    assert_eq!(run(&mut client, "MGET a b c"), "array([bulk-string('\"1\"'), nil, nil])", "MSET is atomic");
    run(&mut client, "SET d 1");
    server.signal("-KILL");
    let mut file = fs::File::options().append(true).open(&path).unwrap();
    file.write_all(b"nonsense\r\n").unwrap();
    let (status, _, stderr) = start_without_waiting(directory.path(), &[]).wait();
    assert!(!status.success() && stderr.contains("is damaged after byte"), "{stderr}");
    let server = start(directory.path(), &["--load-damaged", "yes"]);
    assert_eq!(run(&mut server.client(), "GET d"), "bulk-string('\"1\"')");
}

#[test]
fn the_aof_can_be_enabled_at_run_time() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().to_str().unwrap();
    let server = Server::start(&["--dir", dir]);
    let mut client = server.client();
    fill(&mut client);
    let expected = read_back(&mut client);
    assert!(run(&mut client, "WAITAOF 1 0 0").contains("appendonly is disabled"));
    assert_eq!(run(&mut client, "CONFIG SET appendonly yes"), "ok");
    wait_until("the manifest exists", || directory.path().join("appendonlydir/appendonly.aof.manifest").exists());
    run(&mut client, "SET own 1");
    assert_eq!(run(&mut client, "WAITAOF 1 0 10000"), "array([int(1), int(0)])");
    server.signal("-KILL");
    let server = start(directory.path(), &[]);
    let mut client = server.client();
    assert_eq!(run(&mut client, "GETDEL own"), "bulk-string('\"1\"')");
    assert_eq!(read_back(&mut client), expected);
}

/// A data directory whose AOF cannot be written.
fn directory_on_full_disk() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let files = directory.path().join("appendonlydir");
    fs::create_dir(&files).unwrap();
    fs::write(files.join("appendonly.aof.manifest"), "file appendonly.aof.1.incr.aof seq 1 type i\n").unwrap();
    std::os::unix::fs::symlink("/dev/full", files.join("appendonly.aof.1.incr.aof")).unwrap();
    directory
}

#[test]
fn a_new_fsync_policy_applies_to_the_next_write() {
    for (at_start, change, is_acknowledged) in [
        ("everysec", "appendfsync always", false),
        ("always", "appendfsync everysec", true),
        ("always", "appendonly no", true),
    ] {
        let directory = directory_on_full_disk();
        let server = start(directory.path(), &["--appendfsync", at_start]);
        let mut client = server.client();
        assert_eq!(run(&mut client, &format!("CONFIG SET {change}")), "ok");
        assert_eq!(redis::cmd("SET").arg("k").arg(1).exec(&mut client).is_ok(), is_acknowledged, "{change}");
    }
}

#[test]
fn a_full_disk_stops_writes_and_ping_but_not_reads() {
    let directory = directory_on_full_disk();
    let mut server = start(directory.path(), &[]);
    let mut stream = server.connect();
    exchange(&mut stream, b"SET k 1\r\n", b"+OK\r\n");
    server.log_line("free some space");
    let mut client = server.client();
    wait_for_reply(&mut client, "SET k 2", |reply| reply.contains("MISCONF"));
    assert!(run(&mut client, "PING").contains("MISCONF"), "Sentinel goes by PING");
    assert!(run(&mut client, "GET k").contains("bulk-string"));
    assert!(run(&mut client, "INFO persistence").contains("aof_last_write_status:err"));
}

#[test]
fn debug_loadaof_reloads_the_aof() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(&["--dir", directory.path().to_str().unwrap(), "--enable-debug-command", "yes"]);
    let mut client = server.client();
    assert!(run(&mut client, "DEBUG LOADAOF").contains("there is no append-only file"));
    fill(&mut client);
    // DEBUG LOADAOF right after this waits until the AOF is complete.
    assert_eq!(run(&mut client, "CONFIG SET appendonly yes"), "ok");
    for round in 1..=3 {
        run(&mut client, &format!("SET number {round}"));
        run(&mut client, "SPOP words");
        let expected = read_back(&mut client);
        assert_eq!(run(&mut client, "DEBUG LOADAOF"), "ok");
        assert_eq!(read_back(&mut client), expected, "round {round}");
    }
    run(&mut client, "SET more 1");
    assert_eq!(run(&mut client, "WAITAOF 1 0 10000"), "array([int(1), int(0)])");
    let file = last_incremental_file(directory.path());
    let text = fs::read(&file).unwrap();
    assert_eq!(text.windows(4).filter(|word| word == b"more").count(), 1, "each write is appended once");
    assert!(!text.windows(5).any(|word| word == b"FLUSH"), "a reload appends no flush");
    fs::File::options().append(true).open(&file).unwrap().write_all(b"nonsense\r\n").unwrap();
    assert_ne!(run(&mut client, "DEBUG LOADAOF"), "ok");
    let (status, _, stderr) = server.wait();
    assert!(!status.success() && stderr.contains("is damaged after byte"), "{stderr}");
}
