//! File formats: files of released versions still load, and a newer format is refused with its version in the error.
//!
//! The files in `fixtures/VERSION` were written by that release and must never be regenerated. All encrypted files use
//! `0.1/save.keys`. `0.2/testdata` is a bucket with backups, hot key lists and an origin's object. `0.3/bucket` has
//! the backup of a compressed SSD tier, and `0.3/node` is the directory of a cluster node.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use redis::Connection;
use testkit::{Server, exchange, free_port, path_text, query, run, wait_for_reply};

use crate::cluster::{Member, join};
use crate::ctl::ctl;
use crate::data_files::{AOF, SAVE, startup_error};

const KEYS: [&str; 2] = ["--save-key-file", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/0.1/save.keys")];

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

/// A directory in which `target` is a copy of a fixture.
fn with_copy(name: &str, target: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    assert!(Command::new("cp").arg("-R").args([fixture(name), dir.path().join(target)]).status().unwrap().success());
    dir
}

fn key_flags(name: &str) -> &'static [&'static str] {
    if name.contains("encrypted") { &KEYS } else { &[] }
}

/// Checks the data that all fixtures hold.
fn check_data(server: &Server, client: &mut Connection) {
    for (command, expected) in [
        ("DBSIZE", "int(13)"),
        ("GET text", "hello"),
        ("PEXPIRETIME text", "int(32503680000000)"),
        ("INCR number", "int(43)"),
        ("LPOS list 3", "int(2)"),
        ("SISMEMBER set 300", "int(1)"),
        ("SCARD words", "int(3)"),
        ("ZSCORE scores a", "1.5"),
        ("HGET hash b", "two"),
        ("HGET large f599", "599"),
        ("HPEXPIRETIME session FIELDS 2 token user", "array([int(32503680000000), int(-1)])"),
        ("XLEN stream", "int(2)"),
        ("XPENDING stream group", "consumer"),
        ("PFCOUNT visitors", "int(3)"),
        ("FCALL f 0", "int(7)"),
        ("VGET versioned", "int(7)"),
        ("INVALIDATE TAG u", "ok"),
        ("EXISTS versioned hash", "int(0)"),
        ("SELECT 5", "ok"),
        ("EXISTS elsewhere", "int(1)"),
    ] {
        let reply = run(client, command);
        assert!(reply.contains(expected), "{command}: {reply}");
    }
    exchange(&mut server.connect_memcached(), b"get flagged\r\n", b"VALUE flagged 1234 2\r\nhi\r\nEND\r\n");
}

#[test]
fn released_snapshots_load() {
    for name in ["0.1/dump.rdb", "0.1/encrypted.rdb", "0.2/dump.rdb", "0.2/encrypted.rdb", "0.3/dump.rdb"] {
        for flags in [&SAVE[..], &AOF] {
            let dir = with_copy(name, "dump.rdb");
            let (server, mut client) = Server::start_in(dir.path(), &[flags, key_flags(name)].concat());
            check_data(&server, &mut client);
        }
    }
}

#[test]
fn released_aofs_load() {
    for name in ["0.1/appendonlydir", "0.2/appendonlydir", "0.2/encrypted-aof", "0.3/appendonlydir"] {
        let dir = with_copy(name, "appendonlydir");
        let (server, mut client) = Server::start_in(dir.path(), &[&AOF[..], key_flags(name)].concat());
        check_data(&server, &mut client);
    }
}

#[test]
fn released_cluster_files_load() {
    for release in ["0.1", "0.2"] {
        let dir = with_copy(&format!("{release}/nodes.log"), "nodes.log");
        // Without the slots in nodes.conf, only the Raft log can supply them.
        let nodes = fs::read_to_string(fixture(release).join("nodes.conf")).unwrap();
        let without_slots = format!("{} connected\n", nodes.split(" connected").next().unwrap());
        for conf in [&nodes, &without_slots] {
            fs::write(dir.path().join("nodes.conf"), conf).unwrap();
            let port = free_port().to_string();
            let (_server, mut client) =
                Server::start_in(dir.path(), &["--cluster-enabled", "yes", "--cluster-port", &port]);
            assert!(run(&mut client, "CLUSTER MYID").contains(&nodes[..40]));
            wait_for_reply(&mut client, "CLUSTER INFO", |info| info.contains("cluster_slots_assigned:16384"));
            assert!(fs::read_to_string(dir.path().join("nodes.conf")).unwrap().contains("vars pinionFormat 1"));
            if release != "0.1" {
                wait_for_reply(&mut client, "PINION CONSISTENCY", |classes| classes.contains("bounded 100ms"));
                wait_for_reply(&mut client, "AUTH app secret", |reply| reply == "ok");
            }
        }
    }
}

#[test]
fn released_replication_positions_load() {
    for (flags, unused) in [(&SAVE[..], Some("appendonlydir")), (&AOF, None)] {
        let (dir, port) = (with_copy("0.3/node/.", "."), free_port().to_string());
        unused.into_iter().for_each(|name| fs::remove_dir_all(dir.path().join(name)).unwrap());
        let cluster = ["--cluster-enabled", "yes", "--cluster-port", &port];
        let (_server, mut client) = Server::start_in(dir.path(), &[&cluster, flags].concat());
        wait_for_reply(&mut client, "GET k", |reply| reply.contains("appended"));
        assert_eq!(run(&mut client, "SAVE"), "ok");
        // The position is now the end of an earlier term.
        let snapshot = fs::read(dir.path().join("dump.rdb")).unwrap();
        assert!(String::from_utf8_lossy(&snapshot).contains("1920943812:131072:0 1920943812:"), "{flags:?}");
    }
}

/// Checks the compressed values that 0.3 has left on its SSD tier.
pub fn check_users(client: &mut Connection) {
    let rest = r#""roles":["reader","writer"],"theme":"dark","language":"en","active":true"#;
    for id in 0..40 {
        let expected = format!(r#"{{"id":{id},"name":"user {id}",{rest}}}"#).repeat(3);
        assert_eq!(query::<String>(client, &format!("GET user:{id}")), expected);
    }
}

#[test]
fn a_released_backup_of_a_compressed_ssd_tier_loads() {
    let dir = with_copy("0.3/bucket", "bucket");
    let url = format!("file://{}/bucket", path_text(dir.path()));
    let (server, mut client) = Server::start_in(dir.path(), &["--backup-url", &url, "--backup-name", "ssd"]);
    ctl(&server, "restore --yes").prints(0, "41 keys restored");
    check_users(&mut client);
}

#[test]
fn a_replica_sets_its_files_aside_if_neither_they_nor_the_primarys_have_a_position() {
    let mut members = [(); 2].map(|()| Member::start_with(&SAVE));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    join(&members);
    assert_eq!(members[1].ask(&format!("CLUSTER REPLICATE {}", members[0].id())), "ok");
    members[1].wait_for_reply("INFO replication", |info| info.contains("master_link_status:up"));
    members.iter().for_each(|member| assert_eq!(member.ask("CLUSTER SAVECONFIG"), "ok"));
    members.iter_mut().rev().for_each(|member| member.server.kill());
    for (member, value) in members.iter_mut().zip(["old", "new"]) {
        // Like 0.2, a standalone server saves no position.
        let (_server, mut client) = Server::start_in(member.directory.path(), &SAVE);
        assert_eq!([run(&mut client, &format!("SET k {value}")), run(&mut client, "SAVE")], ["ok", "ok"]);
    }
    members.iter_mut().for_each(|member| member.start_again().unwrap());
    let line = members[1].server.log_line("its data is set aside in");
    members[1].wait_for_reply("INFO replication", |info| info.contains("master_link_status:up"));
    let (_server, mut client) = Server::start_in(Path::new(line.split_whitespace().last().unwrap()), &SAVE);
    assert_eq!(query::<String>(&mut client, "GET k"), "new");
}

#[test]
fn released_backups_hot_keys_and_objects_load() {
    for name in ["plain", "encrypted"] {
        let dir = with_copy("0.2/testdata", "bucket");
        let (url, config) = (format!("file://{}/bucket", path_text(dir.path())), dir.path().join("pinion.toml"));
        let flags = [&["--backup-url", &url, "--backup-name", name][..], key_flags(name)].concat();
        let (server, mut client) = Server::start_in(dir.path(), &flags);
        ctl(&server, "restore --yes").prints(0, "14 keys restored");
        check_data(&server, &mut client);
        drop(server);

        fs::write(&config, format!("[[origin]]\nname = 'o'\nurl = '{url}/objects'\nkey = 'doc:{{id:text}}'")).unwrap();
        let (_server, mut client) =
            Server::start_in(dir.path(), &[&flags[..], &["--config", path_text(&config)]].concat());
        wait_for_reply(&mut client, "KEYS *", |keys| keys.contains("doc:1"));
        assert_eq!(query::<String>(&mut client, "GET doc:1"), "one");
    }
}

#[test]
fn released_config_and_acl_files_load() {
    for (flag, name) in [("--config", "0.2/pinion.toml"), ("--aclfile", "0.2/users.acl")] {
        let server = Server::start(&[flag, path_text(&fixture(name))]);
        let users: Vec<String> = query(&mut server.client(), "ACL LIST");
        assert_eq!(users.join("\n") + "\n", fs::read_to_string(fixture("0.2/users.acl")).unwrap(), "{name}");
    }
}

#[test]
fn released_commands_settings_and_metrics_exist() {
    // A server exports only the metrics of the features that it uses. The generated reference has all of them.
    let metrics = include_str!("../../../../docs/reference/metrics.md");
    let server = Server::start(&[]);
    let mut client = server.client();
    let commands: Vec<String> = query(&mut client, "COMMAND LIST");
    let releases = [include_str!("../fixtures/0.2/names.txt"), include_str!("../fixtures/0.3/names.txt")];
    for line in releases.into_iter().flat_map(str::lines).filter(|line| !line.starts_with('#')) {
        let (kind, names) = line.split_once(": ").unwrap();
        for name in names.split(' ') {
            let exists = match kind {
                "command" => commands.iter().any(|command| command == name),
                "setting" => !query::<Vec<String>>(&mut client, &format!("CONFIG GET {name}")).is_empty(),
                _ => metrics.contains(&format!("| `pinion_{name}` | {kind} |")),
            };
            assert!(exists, "the {kind} {name} is missing");
        }
    }
}

#[test]
fn a_newer_format_is_refused_and_left_unmodified() {
    let port = free_port().to_string();
    let mut encrypted = fs::read(fixture("0.1/encrypted.rdb")).unwrap();
    encrypted[7] = b'2';
    let nodes = fs::read_to_string(fixture("0.1/nodes.conf")).unwrap() + "vars pinionFormat 2\n";
    let cluster = ["--cluster-enabled", "yes", "--cluster-port", &port];
    let with_aof = || with_copy("0.1/appendonlydir", "appendonlydir");
    let base = "appendonlydir/appendonly.aof.1.base.rdb";
    for (name, bytes, flags, expected) in [
        ("dump.rdb", &encrypted[..], &SAVE[..], "format version 2"),
        ("dump.rdb", &encrypted, &AOF, "format version 2"),
        ("dump.rdb", b"VALKEY099\xff", &AOF, "version 99"),
        (base, &encrypted, &AOF, "format version 2"),
        (base, b"FUTURE without a line end", &AOF, "is no RDB file"),
        ("appendonlydir/appendonly.aof.2.incr.aof", b"PINSLOG2 and so on", &AOF, "format version 2"),
        ("appendonlydir/appendonly.aof.2.incr.aof", b"FUTURE without a line end", &AOF, "is damaged after byte 0"),
        ("nodes.conf", nodes.as_bytes(), &cluster, "format version 2"),
    ] {
        let dir = if name.starts_with("appendonlydir") { with_aof() } else { tempfile::tempdir().unwrap() };
        fs::write(dir.path().join(name), bytes).unwrap();
        let log = startup_error(dir.path(), &[flags, &KEYS].concat());
        assert!(log.contains(name) && log.contains(expected), "{name}: {log}");
        assert_eq!(fs::read(dir.path().join(name)).unwrap(), bytes, "{name}");
    }
}
