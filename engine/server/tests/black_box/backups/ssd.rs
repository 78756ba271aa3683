//! Backups and restores of more data than memory holds.

use redis::{Commands, Connection};
use tempfile::TempDir;
use testkit::{Server, info_field, path_text, run};

use super::Share;
use crate::ctl::ctl;

const KEYS: usize = 800;

fn start(share: &Share, size: &str) -> (Server, Connection, TempDir) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = path_text(directory.path());
    let tier = ["--l2-path", path, "--l2-index-path", path, "--l2-size", size, "--save", "9999 9999"];
    let (server, client) = share.server("a", &[&tier[..], &["--threads", "2", "--maxmemory", "64mb"]].concat());
    (server, client, directory)
}

/// A slow read is a miss, so a miss is tried again.
fn found(client: &mut Connection) -> u64 {
    let mut exists = |key: &usize| (0..2).any(|_| client.strlen::<_, usize>(key).unwrap() > 0);
    (0..KEYS).filter(&mut exists).count() as u64
}

#[test]
fn the_keys_on_the_ssd_are_backed_up_and_restored_or_counted_as_missing() {
    let share = Share::new();
    let (server, mut client, _directory) = start(&share, "256mb");
    for key in 0..KEYS {
        let _: () = client.set(key, vec![key as u8; if key % 50 == 0 { 400_000 } else { 100_000 }]).unwrap();
        if key % 10 != 1 {
            run(&mut client, &format!("PINION DEMOTE {key}"));
        }
        testkit::wait_until("the SSD has caught up", || {
            info_field(&mut client, "l2_buffer_bytes").parse::<u64>().unwrap() < 9 << 20
        });
    }
    run(&mut client, "CONFIG SET l2-backups no");
    let partial = ctl(&server, "backup --json");
    let [saved, omitted] = ["keys", "omitted_keys"].map(|it| partial.json()["backups"][0][it].as_u64().unwrap());
    testkit::wait_until("doctor reports it", || ctl(&server, "doctor").stdout.contains("newest backup leaves out"));
    run(&mut client, "CONFIG SET l2-backups yes");
    ctl(&server, "backup").prints(0, &format!("{} keys backed up", saved + omitted));
    assert_eq!((partial.code, saved + omitted), (1, found(&mut client)));
    assert!(omitted > saved && info_field(&mut client, "rdb_saves") == "1", "only the first backup is also a save");

    let (mut small, mut client, _directory) = start(&share, "64mb");
    let restore = ctl(&small, "restore --yes --replace --json");
    let [keys, missing] = ["keys", "evicted"].map(|it| restore.json()["servers"][0][it].as_u64().unwrap());
    assert_eq!((restore.code, keys, keys + missing), (1, found(&mut client), saved + omitted));
    assert!(keys > saved);
    small.log_line(&format!("{missing} keys of the backup are missing"));
}

#[test]
fn a_full_sync_and_a_save_do_not_wait_for_a_backup_of_the_ssd() {
    let share = Share::new();
    let (server, mut client, _directory) = start(&share, "256mb");
    run(&mut client, "CONFIG SET l2-transfer-rate 1mb repl-diskless-sync-delay 0");
    for key in 0..KEYS {
        let _: () = client.set(key, vec![0_u8; 100_000]).unwrap();
        testkit::wait_until("it is on the SSD", || run(&mut client, &format!("PINION DEMOTE {key}")) == "int(1)");
    }
    run(&mut client, "PINION BACKUP");
    testkit::wait_until("the backup reads the SSD", || info_field(&mut client, "rdb_bgsave_in_progress") == "1");
    assert_eq!(run(&mut client, "SAVE"), "ok");
    testkit::wait_until("it starts again", || info_field(&mut client, "rdb_bgsave_in_progress") == "1");

    let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    testkit::wait_until("the replica has synced", || info_field(&mut replica.client(), "master_link_status") == "up");
    assert!(run(&mut client, "PINION BACKUP-JOB 1").contains("taking a snapshot"));
    run(&mut client, "CONFIG SET l2-transfer-rate 0");
    testkit::wait_for_reply(&mut client, "PINION BACKUP-JOB 1", |job| job.contains("\"done\""));
    assert_eq!(ctl(&server, "list --json").json()["backups"][0]["keys"], found(&mut client));
}

/// Buffers that large items have grown must not keep the account of snapshots full.
#[test]
fn writes_do_not_wait_for_a_backup_that_has_read_large_values_from_the_ssd() {
    let share = Share::new();
    let (_server, mut client, _directory) = start(&share, "512mb");
    for key in 0..KEYS + 3 {
        let _: () = client.set(key, vec![key as u8; if key < 3 { 4 << 20 } else { 100_000 }]).unwrap();
        testkit::wait_until("it is on the SSD", || run(&mut client, &format!("PINION DEMOTE {key}")) == "int(1)");
    }
    // These fill the memory, which lowers the bound of the account.
    (0..1000).for_each(|key| client.set(format!("page:{key}"), vec![0_u8; 50_000]).unwrap());
    run(&mut client, "CONFIG SET l2-transfer-rate 8mb");
    run(&mut client, "PINION BACKUP");
    testkit::wait_until("the backup reads the SSD", || info_field(&mut client, "rdb_bgsave_in_progress") == "1");
    let mut samples = Vec::new();
    testkit::wait_until("the backup has read the SSD", || {
        let account = info_field(&mut client, "pinion_account_snapshot");
        let (bytes, limit) = account.strip_prefix("bytes=").unwrap().split_once(",limit=").unwrap();
        samples.push(bytes.parse::<u64>().unwrap() >= limit.parse().unwrap());
        info_field(&mut client, "rdb_bgsave_in_progress") == "0"
    });
    let full_count = samples.iter().filter(|is_full| **is_full).count();
    assert!(full_count < samples.len() / 4, "the account was full in {full_count} of {} samples", samples.len());
}
