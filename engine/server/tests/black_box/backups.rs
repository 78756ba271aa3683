//! Backups of a standalone server to a directory: schedule, retention, encryption, restore, and damaged backups.

mod cluster;
mod faults;
mod s3;
mod ssd;
mod warm_start;

use std::fs;
use std::path::{Path, PathBuf};

use redis::{Commands, Connection};
use tempfile::TempDir;
use testkit::{
    Server, exchange, free_port, info_field, path_text, query, run, wait_for_field, wait_for_reply, wait_until,
    wait_until_loaded,
};

use crate::ctl::{QUIET, ctl};

/// Makes each key's value take its full size in a snapshot, and allows DEBUG DIGEST.
const COMMON: [&str; 4] = ["--rdbcompression", "no", "--enable-debug-command", "yes"];

/// Keeps the retention independent of the date.
const NO_PERIODS: [&str; 4] = ["--backup-keep-daily", "0", "--backup-keep-weekly", "0"];

/// A directory for backups.
struct Share {
    directory: TempDir,
    url: String,
}

impl Share {
    fn new() -> Share {
        let directory = tempfile::tempdir().unwrap();
        Share { url: format!("file://{}", path_text(directory.path())), directory }
    }

    fn flags<'f>(&'f self, name: &'f str, more: &[&'f str]) -> Vec<&'f str> {
        [&["--backup-url", &self.url, "--backup-name", name][..], &COMMON, &NO_PERIODS, &QUIET, more].concat()
    }

    fn server(&self, name: &str, more: &[&str]) -> (Server, Connection) {
        let server = Server::start(&self.flags(name, more));
        let mut client = server.client();
        wait_until_loaded(&mut client);
        (server, client)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

fn entries(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Takes a backup, and returns the ID of the first.
#[track_caller]
fn back_up(server: &Server) -> String {
    let finished = ctl(server, "backup --json");
    assert_eq!(finished.code, 0, "{finished:?}");
    finished.json()["backups"][0]["id"].as_str().unwrap().to_owned()
}

/// Writes enough for a backup of three parts.
fn fill(client: &mut Connection) {
    for number in 0..200 {
        let _: () = client.set(format!("filler-key:{number}"), format!("{number:04}").repeat(25_000)).unwrap();
    }
}

/// Whether a file has a key or a value of `fill`. Both patterns are long, because one in 512 parts of ciphertext
/// contains any given four bytes.
fn has_plaintext(file: &Path) -> bool {
    let is_key = |bytes: &[u8]| bytes.starts_with(b"filler-key:");
    let is_value = |bytes: &[u8]| bytes.iter().all(u8::is_ascii_digit);
    fs::read(file).unwrap().windows(16).any(|bytes| is_key(bytes) || is_value(bytes))
}

fn digest(client: &mut Connection) -> String {
    query(client, "DEBUG DIGEST")
}

fn key_file(directory: &Path, digit: &str) -> String {
    let path = directory.join(format!("key-{digit}"));
    fs::write(&path, digit.repeat(64)).unwrap();
    path_text(&path).to_owned()
}

#[test]
fn an_encrypted_backup_restores_every_kind_of_data_on_another_server() {
    let (share, directory) = (Share::new(), tempfile::tempdir().unwrap());
    let keys = key_file(share.directory.path(), "a");
    let (old, mut client) = share.server("old", &["--save-key-file", &keys, "--dir", path_text(directory.path())]);
    fill(&mut client);
    for command in ["SET secret-key v EX 9999", "HSET h f v", "ZADD z 1 m", "XADD s 1-1 f v", "SELECT 3", "RPUSH l a"] {
        query::<redis::Value>(&mut client, command);
    }
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(&mut client).unwrap();
    exchange(&mut old.connect_memcached(), b"set m 7 0 1\r\nx\r\n", b"STORED\r\n");
    let id = back_up(&old);
    assert_eq!(entries(directory.path()), [""; 0], "a server without save points keeps no file");
    let parts = share.path(&format!("old/data/{id}"));
    assert_eq!(entries(&parts), ["000000", "000001", "000002"]);
    for part in entries(&parts) {
        assert!(!has_plaintext(&parts.join(&part)), "{part}");
    }
    ctl(&old, "list").prints(0, "encrypted");

    let (without_key, _) = share.server("new", &["--save-key-file", &key_file(share.directory.path(), "b")]);
    ctl(&without_key, "restore --yes").fails(2, "no key in --save-key-file opens it");
    let (new, mut restored) = share.server("new", &["--save-key-file", &keys, "--threads", "4"]);
    assert_eq!(run(&mut restored, "DBSIZE"), "int(0)", "no backup is loaded unasked");
    ctl(&new, "restore").fails(3, "give --yes");
    ctl(&new, "restore --dry-run").prints(0, "The data is up to");
    ctl(&new, "restore --yes").prints(0, "206 keys restored");
    assert_eq!(digest(&mut restored), digest(&mut client));
    assert!(query::<u64>(&mut restored, "TTL secret-key") > 9000);
    assert_eq!(run(&mut restored, "FCALL one 0"), "int(1)");
    exchange(&mut new.connect_memcached(), b"get m\r\n", b"VALUE m 7 1\r\nx\r\nEND\r\n");
}

#[test]
fn a_restore_replaces_data_only_when_told_and_reaches_the_files_and_the_replicas() {
    for persistence in [["--appendonly", "yes"], ["--save", "9999 1"]] {
        let (share, directory) = (Share::new(), tempfile::tempdir().unwrap());
        let flags = [&persistence[..], &["--dir", path_text(directory.path())]].concat();
        let (mut server, mut client) = share.server("a", &flags);
        let replica = Server::start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
        run(&mut client, "SET k old");
        let id = back_up(&server);
        run(&mut client, "MSET k new later 1");
        assert_eq!([run(&mut client, "WAIT 1 0"), run(&mut client, "SAVE")], ["int(1)", "ok"]);

        ctl(&server, "restore --yes").fails(3, "give --replace");
        let job: u64 = query(&mut client, &format!("PINION RESTORE a IF-EMPTY {id}"));
        wait_for_reply(&mut client, &format!("PINION BACKUP-JOB {job}"), |job| job.contains("this server has data"));
        ctl(&server, "restore --yes --replace").prints(0, "2 keys, which will be DELETED");
        let is_restored = |client: &mut Connection| {
            wait_until_loaded(client);
            query::<(String, Option<String>)>(client, "MGET k later") == ("old".into(), None)
        };
        assert!(is_restored(&mut client) && is_restored(&mut replica.client()));
        server.kill();
        assert!(is_restored(&mut share.server("a", &flags).1), "{persistence:?}");
    }
}

#[test]
fn a_damaged_backup_is_never_restored_in_part() {
    let share = Share::new();
    let (server, mut client) = share.server("a", &[]);
    run(&mut client, "SET first 1");
    let first = back_up(&server);
    fill(&mut client);
    let second = back_up(&server);
    let (part, before) = (share.path(&format!("a/data/{second}/000002")), digest(&mut client));
    assert!(has_plaintext(&part), "a backup without a key file is not encrypted");
    let mut bytes = fs::read(&part).unwrap();
    bytes[1000] ^= 1;
    fs::write(&part, &bytes).unwrap();
    ctl(&server, "restore --yes --replace").fails(2, "checksum does not match; nothing was changed");
    assert_eq!(digest(&mut client), before);
    ctl(&server, "verify").fails(2, "checksum does not match");
    ctl(&server, &format!("verify {first}")).prints(0, "is intact");
    let (empty, mut empty_client) = share.server("b", &[]);
    ctl(&empty, "restore --yes").fails(2, "this server is now empty");
    assert_eq!(run(&mut empty_client, "DBSIZE"), "int(0)");

    fs::write(&part, &bytes[..1000]).unwrap();
    ctl(&empty, "list").prints(1, "of its");
    ctl(&empty, "restore --yes").fails(3, "restore an earlier one with --until");
    fs::write(share.path(&format!("a/manifests/{second}.json")), "{").unwrap();
    ctl(&empty, "restore --yes").fails(3, "damaged manifest");
    ctl(&empty, &format!("restore --yes --until {first}")).prints(0, "1 key restored");

    ctl(&server, &format!("delete {second}")).fails(3, "give --yes");
    ctl(&server, "delete .. --yes").fails(2, "does not exist");
    ctl(&server, &format!("delete {second} --yes")).prints(0, "leaves 1 backup");
    assert_eq!(entries(&share.path("a/data")), [first]);
    ctl(&server, "verify").prints(0, "is intact");
}

#[test]
fn foreign_files_and_thousands_of_names_hide_no_backup() {
    let share = Share::new();
    let (server, mut client) = share.server("a", &[]);
    run(&mut client, "SET k v");
    let id = back_up(&server);
    (0..2000).for_each(|number| fs::create_dir(share.path(&format!("host-{number}"))).unwrap());
    for name in ["x\ny", "a/manifests/x\ny", "a/data/x\ny", &format!("a/data/{id}/2031"), "host-1/manifests"] {
        fs::write(share.path(name), "foreign").unwrap();
    }
    ctl(&server, "list").prints(0, "1 backup in");
    ctl(&server, "restore --yes --replace").prints(0, "1 key restored");
}

#[test]
fn scheduled_backups_delete_only_the_old_ones_of_their_own_server() {
    let share = Share::new();
    let (other, _) = share.server("other", &[]);
    let (_server, mut client) = share.server("a", &["--backup-keep", "2"]);
    let of_other = back_up(&other);
    run(&mut client, "SET k v");
    run(&mut client, "CONFIG SET backup-interval 1");
    wait_until("four backups", || info_field(&mut client, "backups_completed").parse::<u64>().unwrap() >= 4);
    run(&mut client, "CONFIG SET backup-interval 0");
    wait_for_field(&mut client, "backup_next_time", "-1");
    assert_eq!([entries(&share.path("a/manifests")).len(), entries(&share.path("a/data")).len()], [2, 2]);
    assert_eq!(entries(&share.path("other/data")), [of_other]);
    ctl(&share.server("third", &[]).0, "restore --yes").fails(3, "--from: a, other");
}

#[test]
fn a_missing_directory_is_an_error_and_never_empty() {
    let share = Share::new();
    let (server, _) = share.server("a", &[]);
    fs::remove_dir(share.directory.path()).unwrap();
    for command in ["list", "backup", "restore --yes"] {
        ctl(&server, command).fails(2, "the directory does not exist");
    }
    wait_until("the problem is reported", || ctl(&server, "doctor --json").problems() == ["backup-failing"]);
    let failure = Server::try_start(free_port(), &share.flags("a", &[])).err().unwrap();
    assert!(failure.stderr.contains("backup-url: file://"), "{failure:?}");

    fs::create_dir(share.directory.path()).unwrap();
    back_up(&server);
    wait_until("the problem is gone", || ctl(&server, "doctor --json").problems().is_empty());
    ctl(&Server::start(&[]), "backup").fails(3, "set backup-url");
}

#[test]
fn a_restore_skips_a_value_that_is_too_long_and_fails_watching_transactions() {
    let share = Share::new();
    let (large, mut client) = share.server("a", &["--maxmemory", "512mb"]);
    ["SET k backup", "SETRANGE long 40000000 x"].iter().for_each(|command| _ = run(&mut client, command));
    let id = back_up(&large);
    fs::write(share.path(&format!("a/data/{id}/.DS_Store")), "stray").unwrap();
    let (small, mut client) = share.server("a", &["--maxmemory", "32mb"]);
    ["SET k current", "WATCH k"].iter().for_each(|command| _ = run(&mut client, command));
    ctl(&small, "restore --yes --replace").prints(1, "1 key did not fit");
    ["MULTI", "SET k edited"].iter().for_each(|command| _ = run(&mut client, command));
    assert_eq!(run(&mut client, "EXEC"), "nil");
    assert_eq!(query::<String>(&mut client, "GET k"), "backup");
}

#[test]
fn a_restore_serves_the_clients_that_are_blocked_on_its_keys() {
    let share = Share::new();
    let (server, mut client) = share.server("queue", &[]);
    assert_eq!(run(&mut client, "RPUSH q job"), "int(1)");
    back_up(&server);
    assert_eq!(run(&mut client, "DEL q"), "int(1)");
    let mut worker = server.connect();
    exchange(&mut worker, b"BLPOP q 0\r\n", b"");
    wait_for_field(&mut client, "blocked_clients", "1");
    assert_eq!(ctl(&server, "restore --yes --replace").code, 0);
    exchange(&mut worker, b"", b"*2\r\n$1\r\nq\r\n$3\r\njob\r\n");
}
