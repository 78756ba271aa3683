//! Events that can lose data or leave stale values are refused or logged.

use std::cell::Cell;
use std::os::unix::fs::FileExt;

use testkit::{Server, exchange, path_text, run, wait_for_field};

use crate::cluster::Member;
use crate::cluster_changes::{move_slot, pair};

#[test]
fn a_server_reports_an_outdated_aof_a_replica_that_is_redis_and_writes_that_a_full_sync_discards() {
    let directory = tempfile::tempdir().unwrap();
    let (mut server, mut client) = Server::start_in(directory.path(), &["--appendonly", "yes"]);
    assert_eq!([run(&mut client, "SET k v"), run(&mut client, "CONFIG SET appendonly no")], ["ok"; 2]);
    server.log_line("would load outdated data");
    let mut primary = Server::start(&["--repl-diskless-sync-delay", "0"]);
    run(&mut client, &format!("REPLICAOF 127.0.0.1 {}", primary.port));
    server.log_line("writes that only this server has are lost");
    let mut replica = primary.connect();
    exchange(&mut replica, b"REPLCONF listening-port 1\r\n", b"+OK\r\n");
    exchange(&mut replica, b"PSYNC ? -1\r\n", b"");
    assert!(primary.log_line("ignore INVALIDATE").contains(":1 "));
}

#[test]
fn a_node_refuses_to_confirm_forwarded_writes_and_reports_lost_ones() {
    let [mut owner, mut other] = pair(|| Member::start_with(&["--cluster-proxy", "yes"]));
    let mut client = other.server.client();
    other.wait_for_reply("GET k", |reply| reply == "nil");
    for (command, is_refused) in [
        ("SET k v", true),
        ("GET k", false),
        ("DEL a b", true),
        ("EVAL return 1 k", true),
        ("EVAL_RO return 1 k", false),
    ] {
        for wait in ["WAIT 0 1", "WAITAOF 0 0 1"] {
            run(&mut client, command);
            assert_eq!(run(&mut client, wait).contains("has forwarded"), is_refused, "{command}, {wait}");
        }
    }
    assert_eq!([run(&mut client, "PINION EXPECT-SLOTS 9 5 5"), other.ask("FLUSHALL")], ["ok"; 2]);
    other.server.log_line("a flush has also deleted");
    assert_eq!(owner.ask("CLUSTER SAVECONFIG"), "ok");
    owner.server.kill();
    let mut memcached = other.server.connect_memcached();
    exchange(&mut memcached, b"set k 0 0 1 noreply\r\nv\r\n", b"");
    other.server.log_line("noreply hides that");
    assert!(owner.start_again().is_ok());
    owner.server.log_line("no persistence and no replica");
}

#[test]
fn a_tier_reports_that_it_is_outdated_and_that_a_scan_skips_a_corrupt_item() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (path, save) = (path_text(directory.path()), ["--save", "9999 1", "--threads", "1"]);
    let tier = [&save[..], &["--l2-path", path, "--l2-index-path", path, "--l2-size", "64mb"]].concat();
    for (flags, has_tier) in [(&tier[..], true), (&tier, true), (&save, false)] {
        let (server, mut client) = Server::start_in(directory.path(), flags);
        run(&mut client, "SET k a-long-value");
        let log = server.stop();
        assert!(log.contains("snapshots omit the keys on the SSD") == has_tier && !log.contains("be stale"), "{log}");
    }
    let (mut server, mut client) = Server::start_in(directory.path(), &tier);
    server.log_line("the snapshot is newer than the SSD tier");
    run(&mut client, "KEYS *");
    wait_for_field(&mut client, "l2_damaged", "0");
    for path in (0..8).map(|shard| directory.path().join(format!("shard-00{shard}.l2"))) {
        let (bytes, file) = (std::fs::read(&path).unwrap(), std::fs::File::options().write(true).open(path).unwrap());
        for at in (0..bytes.len()).filter(|at| bytes[*at] == b'a' && bytes[*at..].starts_with(b"a-long-value")) {
            file.write_all_at(b"A", at as u64).and_then(|()| file.sync_data()).unwrap();
        }
    }
    run(&mut client, "KEYS *");
    server.log_line("SSD tier: items are lost");
}

#[test]
fn a_promoted_server_reports_that_a_restart_would_make_it_a_replica_again() {
    let primary = Server::start(&[]);
    let mut replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port)]);
    wait_for_field(&mut replica.client(), "master_link_status", "up");
    assert_eq!(run(&mut primary.client(), "FAILOVER"), "ok");
    replica.log_line("was started with replicaof");
}

#[test]
fn a_node_reports_the_keys_that_it_deletes_because_its_configuration_file_is_old() {
    restart_with_old_file(&["--save", "9999 1"], "deleting keys in memory: cluster-config-file");
}

#[test]
fn a_node_reports_the_ssd_items_that_it_drops_because_its_configuration_file_is_old() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = path_text(directory.path());
    let tier = ["--l2-path", path, "--l2-index-path", path, "--l2-size", "64mb"];
    restart_with_old_file(&tier, "slots on the SSD: cluster-config-file");
}

/// Restarts a node with the `nodes.conf` that it had before it imported a slot, and waits for `warning`.
fn restart_with_old_file(flags: &[&str], warning: &str) {
    let is_target = Cell::new(false);
    let [source, mut target] = pair(|| Member::start_with(if is_target.replace(true) { flags } else { &[] }));
    assert_eq!([source.ask("MSET k2 v {k2}b v"), target.ask("CLUSTER SAVECONFIG")], ["ok"; 2]);
    let path = target.directory.path().join("nodes.conf");
    let old = std::fs::read(&path).unwrap();
    move_slot(&source, &target);
    source.wait_for_reply("DBSIZE", |count| count == "int(0)");
    target.ask("SHUTDOWN");
    target.server.log_line("INFO stopped");
    target.server.kill();
    std::fs::write(&path, old).unwrap();
    target.restart();
    target.server.log_line(warning);
    assert!(!source.server.stop().contains("deleting"), "a migration is no reason to warn");
}

#[test]
fn a_primary_without_its_configuration_file_keeps_the_ssd_items_of_its_aof() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = path_text(directory.path());
    let flags = ["--l2-path", path, "--l2-index-path", path, "--l2-size", "64mb", "--appendonly", "yes"];
    let mut member = Member::start_with(&flags);
    assert_eq!(member.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    member.wait_for_reply("SET k2 v", |reply| reply == "ok");
    assert_eq!(member.ask("PINION DEMOTE k2"), "int(1)");
    member.ask("SHUTDOWN");
    member.server.log_line("INFO stopped");
    member.server.kill();
    std::fs::remove_file(member.directory.path().join("nodes.conf")).unwrap();
    member.restart();
    member.wait_for_reply("EXISTS k2", |reply| reply == "int(1)");
}

#[test]
fn a_node_reports_that_it_drops_its_ssd_items_because_its_configuration_file_is_missing() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = path_text(directory.path());
    let mut member = Member::start_with(&["--l2-path", path, "--l2-index-path", path, "--l2-size", "64mb"]);
    assert_eq!(member.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    member.wait_for_reply("MSET k2 v {k2}b v", |reply| reply == "ok");
    member.ask("SHUTDOWN");
    member.server.log_line("INFO stopped");
    member.server.kill();
    std::fs::remove_file(member.directory.path().join("nodes.conf")).unwrap();
    member.restart();
    member.server.log_line("slots on the SSD: cluster-config-file");
}
