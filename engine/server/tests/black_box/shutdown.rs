//! Shutdown: every acknowledged write is persisted and replicated, or the server reports the failure.

use std::fs;
use std::io::Write;
use std::path::Path;

use redis::Connection;
use testkit::{RawConnection, Server, exchange, run, wait_for_info};

use crate::data_files::{AOF, get, wait_for_rewrite};

const SHUTDOWN_FAILED: &[u8] = b"-ERR Errors trying to SHUTDOWN. Check logs.\r\n";

/// Starts a full sync that does not end while the returned connection is open, so no other snapshot can begin.
fn stall_snapshots(server: &Server, client: &mut Connection) -> RawConnection {
    // Incompressible, and more than the socket buffers hold.
    let hashes = (0u64..8192).map(|number| xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes()));
    let value: Vec<u8> = hashes.flat_map(u64::to_le_bytes).collect();
    (0..400).for_each(|key| redis::cmd("SET").arg(key).arg(&value).exec(client).expect("the server answers"));
    let mut replica = server.connect();
    exchange(&mut replica, b"REPLCONF capa eof\r\n", b"+OK\r\n");
    exchange(&mut replica, b"PSYNC ? -1\r\n", b"");
    wait_for_info(client, &["rdb_bgsave_in_progress:1"]);
    replica
}

/// A primary, and a replica that is stopped and lacks the key `late`.
fn with_lagging_replica(dir: &Path, flags: &[&str]) -> (Server, Connection, Server) {
    let (primary, mut client) = Server::start_in(dir, flags);
    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    wait_for_info(&mut replica.client(), &["master_link_status:up"]);
    wait_for_info(&mut client, &["state=online"]);
    replica.freeze();
    // More than the socket buffers hold.
    let value = "x".repeat(1 << 20);
    (0..16).for_each(|key| redis::cmd("SET").arg(key).arg(&value).exec(&mut client).expect("the server answers"));
    assert_eq!(run(&mut client, "SET late 1"), "ok");
    (primary, client, replica)
}

/// A server with one acknowledged write that its AOF, on a full disk, lacks.
fn with_full_disk(dir: &Path) -> (Server, Connection) {
    let files = dir.join("appendonlydir");
    fs::create_dir(&files).unwrap();
    fs::write(files.join("appendonly.aof.manifest"), "file appendonly.aof.1.incr.aof seq 1 type i\n").unwrap();
    std::os::unix::fs::symlink("/dev/full", files.join("appendonly.aof.1.incr.aof")).unwrap();
    let (server, mut client) = Server::start_in(dir, &["--appendonly", "yes"]);
    assert_eq!(run(&mut client, "SET k 1"), "ok");
    (server, client)
}

#[test]
fn a_shutdown_waits_for_the_first_aof_base() {
    let dir = tempfile::tempdir().unwrap();
    let (mut server, mut client) = Server::start_in(dir.path(), &[]);
    let stalled = stall_snapshots(&server, &mut client);
    assert_eq!(run(&mut client, "CONFIG SET appendonly yes"), "ok");
    let info = run(&mut client, "INFO persistence");
    assert!(info.contains("aof_rewrite_scheduled:1") || info.contains("aof_rewrite_in_progress:1"), "{info}");
    server.signal("-TERM");
    server.log_line("completing the append-only file");
    assert_eq!(run(&mut client, "SET during 1"), "ok");
    drop(stalled);
    assert!(server.wait().0.success());
    assert_eq!(run(&mut Server::start_in(dir.path(), &AOF).1, "DBSIZE"), "int(401)");
}

#[test]
fn only_sigint_interrupts_a_shutdown() {
    for (second, status, key_count) in [("-TERM", 0, "int(17)"), ("-QUIT", 0, "int(17)"), ("-INT", 1, "int(0)")] {
        let (dir, flags) = (tempfile::tempdir().unwrap(), ["--save", "3600 1000", "--shutdown-timeout", "600"]);
        let (mut primary, _, replica) = with_lagging_replica(dir.path(), &flags);
        primary.signal("-TERM");
        primary.log_line("writes are paused");
        primary.signal(second);
        if status == 0 {
            primary.log_line("shutting down");
            replica.signal("-CONT");
        }
        assert_eq!(primary.wait().0.code(), Some(status), "{second}");
        assert_eq!(run(&mut Server::start_in(dir.path(), &flags).1, "DBSIZE"), key_count, "{second}");
    }
}

#[test]
fn a_shutdown_waits_until_a_replica_has_caught_up() {
    let dir = tempfile::tempdir().unwrap();
    let (mut primary, mut client, replica) = with_lagging_replica(dir.path(), &["--shutdown-timeout", "600"]);
    primary.signal("-TERM");
    primary.log_line("writes are paused");
    assert_eq!(get(&mut client, "late").as_deref(), Some("1"), "reads are served meanwhile");
    replica.signal("-CONT");
    assert!(primary.wait().0.success());
    assert_eq!(get(&mut replica.client(), "late").as_deref(), Some("1"));
}

#[test]
fn an_aborted_shutdown_resumes_writes_and_now_does_not_wait() {
    let dir = tempfile::tempdir().unwrap();
    let (mut primary, mut client, _replica) = with_lagging_replica(dir.path(), &["--shutdown-timeout", "600"]);
    let (mut requester, mut writer) = (primary.connect(), primary.connect());
    requester.write_all(b"SHUTDOWN\r\n").unwrap();
    primary.log_line("writes are paused");
    writer.write_all(b"SET late 2\r\n").unwrap();
    wait_for_info(&mut client, &["blocked_clients:1"]);
    assert_eq!(get(&mut client, "late").as_deref(), Some("1"));
    assert_eq!(run(&mut client, "SHUTDOWN ABORT"), "ok");
    exchange(&mut requester, b"", SHUTDOWN_FAILED);
    exchange(&mut writer, b"", b"+OK\r\n");
    assert!(run(&mut client, "SHUTDOWN ABORT").contains("No shutdown in progress"));
    run(&mut client, "SHUTDOWN NOW");
    assert!(primary.wait().0.success());
}

#[test]
fn a_lagging_replica_is_logged_after_the_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let (mut primary, _, replica) = with_lagging_replica(dir.path(), &["--shutdown-timeout", "1"]);
    primary.signal("-TERM");
    assert!(primary.log_line("shutdown-timeout has passed").contains(&format!(":{} is ", replica.port)));
    assert!(primary.wait().0.success());
}

#[test]
fn a_server_whose_aof_lacks_writes_stays_up_unless_forced() {
    for (command, code) in [("SHUTDOWN NOSAVE", 1), ("SHUTDOWN FORCE", 0)] {
        let dir = tempfile::tempdir().unwrap();
        let (mut server, mut client) = with_full_disk(dir.path());
        server.signal("-TERM");
        server.log_line("shutdown cancelled: the append-only file lacks acknowledged writes");
        exchange(&mut server.connect(), b"SHUTDOWN\r\n", SHUTDOWN_FAILED);
        assert_eq!(get(&mut client, "k").as_deref(), Some("1"));
        run(&mut client, command);
        let (status, _, log) = server.wait();
        assert_eq!(status.code(), Some(code), "{command}: {log}");
    }
}

#[test]
fn a_scheduled_save_follows_a_full_sync() {
    let dir = tempfile::tempdir().unwrap();
    let (server, mut client) = Server::start_in(dir.path(), &AOF[..2]);
    let stalled = stall_snapshots(&server, &mut client);
    assert!(run(&mut client, "BGSAVE").contains("already in progress"));
    assert!(run(&mut client, "BGSAVE SCHEDULE").contains("Background saving scheduled"));
    wait_for_info(&mut client, &["rdb_bgsave_scheduled:1", "rdb_saves:0"]);
    drop(stalled);
    wait_for_info(&mut client, &["rdb_bgsave_scheduled:0", "rdb_saves:1"]);
    assert!(dir.path().join("dump.rdb").exists());
    run(&mut client, "BGREWRITEAOF");
    wait_for_rewrite(&mut client);
    assert!(run(&mut client, "INFO persistence").contains("aof_rewrites:1"), "no poll misses a requested rewrite");
}

#[test]
fn a_blocked_client_gets_its_earlier_replies() {
    let server = Server::start(&["--threads", "1"]);
    let (mut client, mut idle) = (server.client(), server.connect());
    assert_eq!(run(&mut client, "SETRANGE k 499999 v"), "int(500000)");
    // The reply exceeds the buffer of a Unix socket.
    let mut blocked = std::os::unix::net::UnixStream::connect(server.unix_path()).unwrap();
    blocked.write_all(b"GET k\r\nBLPOP list 0\r\n").unwrap();
    wait_for_info(&mut client, &["blocked_clients:1"]);
    server.signal("-TERM");
    testkit::read_to_close(&mut idle);
    assert_eq!(testkit::read_to_close(&mut blocked).len(), 500_011);
}
