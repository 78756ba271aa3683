//! What a replaced server loads by itself: a backup that is known to be current, or its hot keys from their origin.

use std::collections::HashSet;
use std::fs;

use redis::{Commands, Connection};
use testkit::{Postgres, Server, free_port, info_field, path_text, query, run, wait_for_field, wait_until};

use super::{Share, back_up, entries, key_file};

const HANDS_OVER: [&str; 4] = ["--backup-on-shutdown", "yes", "--save", "9999 1"];

fn value(client: &mut Connection) -> Option<String> {
    client.get("k").unwrap()
}

/// Runs a server on a new host, and stops it cleanly with `k` set to `new`. Returns the value that it started with.
fn run_once(share: &Share, new: &str) -> Option<String> {
    let (server, mut client) = share.server("a", &HANDS_OVER);
    let old = value(&mut client);
    run(&mut client, &format!("SET k {new}"));
    server.stop();
    old
}

#[test]
fn only_the_backup_of_the_last_clean_shutdown_is_loaded_unasked() {
    let share = Share::new();
    assert_eq!([run_once(&share, "1"), run_once(&share, "2")], [None, Some("1".into())]);
    let (mut killed, mut client) = share.server("a", &HANDS_OVER);
    assert_eq!(value(&mut client).unwrap(), "2");
    back_up(&killed);
    run(&mut client, "SET k 3");
    killed.kill();
    assert_eq!(run_once(&share, "4"), None, "the killed server has had later writes");

    let starts = entries(&share.path("a/starts")).len();
    let _without_the_setting = share.server("a", &[]);
    wait_until("its start is recorded", || {
        entries(&share.path("a/starts")).iter().any(|it| it.parse() == Ok(starts + 1))
    });
    assert_eq!(run_once(&share, "5"), None);
}

#[test]
fn a_backup_that_arrives_after_the_next_start_is_not_loaded() {
    let share = Share::new();
    let (slow, mut client) = share.server("a", &HANDS_OVER);
    run(&mut client, "SET k old");
    let (mut successor, mut client) = share.server("a", &HANDS_OVER);
    run(&mut client, "SET k new");
    slow.stop();
    successor.kill();
    assert_eq!(entries(&share.path("a/manifests")).len(), 1);
    assert_eq!(run_once(&share, "x"), None);
}

#[test]
fn the_backup_of_a_server_that_ran_beside_another_is_not_loaded() {
    let share = Share::new();
    let (longer, mut client) = share.server("a", &HANDS_OVER);
    assert_eq!(run_once(&share, "old"), None);
    run(&mut client, "SET k new");
    assert!(longer.stop().contains("another server has run"));
    assert_eq!(run_once(&share, "x"), None);
}

#[test]
fn a_server_that_has_had_a_replica_leaves_no_proof() {
    let share = Share::new();
    let (server, mut client) = share.server("a", &HANDS_OVER);
    let _replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    assert_eq!([run(&mut client, "SET k v"), run(&mut client, "WAIT 1 0")], ["ok", "int(1)"]);
    assert!(server.stop().contains("has used replication"));
    assert_eq!(run_once(&share, "x"), None);
}

#[test]
fn a_server_that_starts_as_a_replica_loads_no_backup_and_voids_the_proof() {
    let share = Share::new();
    run_once(&share, "old");
    let primary = format!("127.0.0.1 {}", free_port());
    let (replica, mut client) = share.server("a", &[&HANDS_OVER[..], &["--replicaof", &primary]].concat());
    assert_eq!(value(&mut client), None);
    wait_until("its start is recorded", || entries(&share.path("a/starts")).iter().any(|it| it.parse() == Ok(2)));
    assert!(replica.stop().contains("backup-on-shutdown has no effect"));
    assert_eq!(run_once(&share, "x"), None);
}

#[test]
fn a_current_backup_wins_over_an_older_local_snapshot_and_survives_a_failed_start() {
    let (share, directory) = (Share::new(), tempfile::tempdir().unwrap());
    let flags = [&HANDS_OVER[..], &["--dir", path_text(directory.path())]].concat();
    let (server, mut client) = share.server("a", &flags);
    run(&mut client, "SET k 1");
    server.stop();
    assert!(share.server("a", &flags).0.stop().contains("loaded 1 keys"), "the same file is not downloaded");
    assert_eq!(run_once(&share, "2").unwrap(), "1");

    let part = share.path(&format!("a/data/{}/000000", entries(&share.path("a/data")).pop().unwrap()));
    let bytes = fs::read(&part).unwrap();
    fs::write(&part, &bytes[1..]).unwrap();
    match Server::try_start(free_port(), &share.flags("a", &flags)) {
        Ok(mut server) => {
            server.log_line("checksum does not match");
            assert!(!server.wait().0.success());
        }
        Err(failure) => assert!(failure.stderr.contains("checksum does not match"), "{failure:?}"),
    }
    fs::write(&part, bytes).unwrap();
    assert_eq!(value(&mut share.server("a", &flags).1).unwrap(), "2");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_replaced_server_reads_the_hot_keys_from_their_origin() {
    let (share, postgres) = (Share::new(), Postgres::start());
    postgres.sql("CREATE TABLE t AS SELECT id::bigint, 'old' AS body FROM generate_series(1, 300) id");
    let origin = "key = \"item:{id:i64}\"\nread = \"SELECT id, body FROM t WHERE id = ANY($1)\"\ntimeout-ms = 30000";
    let settings = share.path("settings.toml");
    fs::write(&settings, format!("[[origin]]\nname = \"t\"\n{}\n{origin}\n", postgres.settings())).unwrap();
    let keys = key_file(share.directory.path(), "a");
    let flags =
        ["--backup-hot-keys", "50", "--backup-hot-keys-interval", "1", "--save-key-file", &keys, path_text(&settings)];
    let (mut old, mut client) = share.server("a", &flags);
    let (list, mut cold, mut lists) = (share.path("a/hot-keys/server"), 100..300, HashSet::new());
    // On a slow host, the first lists are stored before every key has been read. Encryption makes each one different.
    wait_until("three lists are stored", || {
        let ids = (1..=50).chain(cold.next().filter(|_| lists.is_empty()));
        ids.for_each(|id| _ = query::<String>(&mut client, &format!("GET item:{id}")));
        lists.extend(fs::read(&list));
        lists.len() == 3
    });
    back_up(&old);
    old.kill();
    assert!(!fs::read(list).unwrap().windows(5).any(|bytes| bytes == b"item:"));
    postgres.sql("UPDATE t SET body = 'new'");

    let (_new, mut client) = share.server("a", &flags);
    wait_for_field(&mut client, "backup_warmed_keys", "50");
    wait_until("the keys are cached", || query::<u64>(&mut client, "DBSIZE") == 50);
    assert!((1..=50).all(|id| query::<String>(&mut client, &format!("GET item:{id}")) == "new"));
    assert!(info_field(&mut client, "origin_t").contains("misses=0,"));
}
