//! Data file safety: no file is destroyed, shared by two servers, or ignored without a log line.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use redis::Connection;
use testkit::{Server, exchange, free_port, path_text, run, wait_for_info};

pub const SAVE: [&str; 2] = ["--save", "3600 1"];
pub const AOF: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];
const FIRST_INCREMENT: &str = "appendonlydir/appendonly.aof.1.incr.aof";
const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";
const VALKEY_DUMP: &[u8] = b"VALKEY080\xfa\x0avalkey-ver\x059.0.0\xfe\x00\x00\x05order\x04paid\xff\0\0\0\0\0\0\0\0";

/// The log of a start that must fail, before or during the load.
pub fn startup_error(dir: &Path, flags: &[&str]) -> String {
    let (status, log) = match Server::try_start(free_port(), &[&["--dir", path_text(dir)], flags].concat()) {
        Err(refused) => (refused.status, refused.stderr),
        Ok(mut server) => {
            // Times out if the server keeps running.
            let line = server.log_line("pinion: ");
            (server.wait().0, line)
        }
    };
    assert_eq!(status.code(), Some(1), "{log}");
    log
}

pub fn get(client: &mut Connection, key: &str) -> Option<String> {
    redis::cmd("GET").arg(key).query(client).expect("GET")
}

pub fn wait_for_rewrite(client: &mut Connection) {
    wait_for_info(client, &["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"]);
}

/// The files below `dir` that contain `bytes`.
fn files_with(dir: &Path, bytes: &[u8]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files_with(&path, bytes));
        } else if fs::read(&path).unwrap().windows(bytes.len()).any(|window| window == bytes) {
            found.push(path);
        }
    }
    found
}

/// Writes an append-only file with one incremental file.
fn write_aof(dir: &Path, commands: &[u8]) {
    fs::create_dir_all(dir.join("appendonlydir")).unwrap();
    fs::write(dir.join(MANIFEST), "file appendonly.aof.1.incr.aof seq 1 type i\n").unwrap();
    fs::write(dir.join(FIRST_INCREMENT), commands).unwrap();
}

fn set_command(key: &str, value: &str) -> Vec<u8> {
    redis::cmd("SET").arg(key).arg(value).get_packed_command()
}

#[test]
fn a_valkey_dump_becomes_the_aof_base_and_is_not_modified() {
    let dir = tempfile::tempdir().unwrap();
    let dump = dir.path().join("dump.rdb");
    fs::write(&dump, VALKEY_DUMP).unwrap();
    let (server, mut client) = Server::start_in(dir.path(), &AOF);
    assert_eq!(get(&mut client, "order").as_deref(), Some("paid"));
    assert_eq!(fs::read(&dump).unwrap(), VALKEY_DUMP);
    server.stop();
    fs::write(&dump, "overwritten in place").unwrap();
    let (server, mut client) = Server::start_in(dir.path(), &AOF);
    assert_eq!(get(&mut client, "order").as_deref(), Some("paid"), "the base is not a link to the dump");
    assert!(server.stop().contains("dump.rdb is not loaded: the append-only file takes precedence"));
}

#[test]
fn every_repair_keeps_what_it_removes() {
    let dir = tempfile::tempdir().unwrap();
    let whole = set_command("a", "1");
    for (tail, flags, suffix) in [
        (&b"*3\r\n$3\r\nSET\r\n$5\r\nfir"[..], &[][..], "removed"),
        (b"*3\r\n$3\r\nSET\r\n$6\r\nsec", &[], "removed.2"),
        (b"nonsense\r\n", &["--load-damaged", "yes"], "damaged"),
        (b"*1\r\n$7\r\nUNKNOWN\r\n", &["--load-damaged", "yes"], "damaged.2"),
    ] {
        let original = [&whole[..], tail].concat();
        let _ = fs::remove_file(dir.path().join(MANIFEST));
        for name in ["1.base.rdb", "2.incr.aof"] {
            let _ = fs::remove_file(dir.path().join(format!("appendonlydir/appendonly.aof.{name}")));
        }
        write_aof(dir.path(), &original);
        let (_server, mut client) = Server::start_in(dir.path(), &[&AOF[..], flags].concat());
        assert_eq!(get(&mut client, "a").as_deref(), Some("1"));
        let kept = fs::read(dir.path().join(format!("{FIRST_INCREMENT}.{suffix}"))).unwrap();
        assert_eq!(kept, if flags.is_empty() { tail } else { &original[..] }, "{suffix}");
    }
    assert_eq!(files_with(dir.path(), b"$5\r\nfir").len(), 1, "the first kept file was not overwritten");
}

#[test]
fn the_repair_of_a_base_leaves_its_hard_links_alone() {
    let dir = tempfile::tempdir().unwrap();
    write_aof(dir.path(), b"");
    let original = [set_command("a", "1"), b"*3\r\n$3".to_vec()].concat();
    fs::write(dir.path().join("backup"), &original).unwrap();
    fs::hard_link(dir.path().join("backup"), dir.path().join("appendonlydir/appendonly.aof.1.base.aof")).unwrap();
    let manifest = "file appendonly.aof.1.base.aof seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n";
    fs::write(dir.path().join(MANIFEST), manifest).unwrap();
    let (_server, mut client) = Server::start_in(dir.path(), &AOF);
    assert_eq!(get(&mut client, "a").as_deref(), Some("1"));
    assert_eq!(fs::read(dir.path().join("backup")).unwrap(), original);
}

#[test]
fn a_lost_manifest_does_not_start_an_empty_server() {
    let dir = tempfile::tempdir().unwrap();
    write_aof(dir.path(), &set_command("a", "precious"));
    fs::write(dir.path().join(MANIFEST), "").unwrap();
    assert!(startup_error(dir.path(), &AOF).contains("appendonly.aof.1.incr.aof is not listed in"));
    fs::remove_file(dir.path().join(MANIFEST)).unwrap();
    assert!(startup_error(dir.path(), &AOF).contains("appendonly.aof.1.incr.aof is not listed in"));
    let (server, _) = Server::start_in(dir.path(), &[&AOF[..], &["--load-damaged", "yes"]].concat());
    server.stop();
    assert_eq!(files_with(dir.path(), b"precious"), [dir.path().join(format!("{FIRST_INCREMENT}.kept"))]);
}

#[test]
fn a_crash_before_the_first_base_does_not_block_the_next_start() {
    let dir = tempfile::tempdir().unwrap();
    write_aof(dir.path(), &set_command("order", "without its base"));
    fs::rename(dir.path().join(MANIFEST), dir.path().join("appendonlydir/temp-appendonly.aof.manifest")).unwrap();
    fs::write(dir.path().join("dump.rdb"), VALKEY_DUMP).unwrap();
    let (server, mut client) = Server::start_in(dir.path(), &AOF);
    assert_eq!(get(&mut client, "order").as_deref(), Some("paid"));
    assert!(server.stop().contains("appendonly.aof.1.incr.aof.kept"));
}

#[test]
fn keys_that_a_load_evicts_are_reported_and_their_snapshot_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let (server, mut client) = Server::start_in(dir.path(), &[]);
    let value = "x".repeat(40_000);
    (0..2000).for_each(|key| redis::cmd("SET").arg(key).arg(&value).exec(&mut client).unwrap());
    assert_eq!(run(&mut client, "SAVE"), "ok");
    server.stop();
    let (mut server, mut client) = Server::start_in(dir.path(), &[&SAVE[..], &["--maxmemory", "40mb"]].concat());
    let number_before =
        |line: String, word| line.split_once(word).unwrap().0.rsplit(' ').next().unwrap().parse::<u64>();
    let loaded = number_before(server.log_line("loaded "), " keys").unwrap();
    let evicted = number_before(server.log_line("were evicted during the load"), " more keys").unwrap();
    let remaining: u64 = redis::cmd("DBSIZE").query(&mut client).unwrap();
    assert!(loaded + evicted == 2000 && (remaining..1000).contains(&loaded), "{loaded} + {evicted}, {remaining}");
    assert!(server.stop().contains("dump.rdb.kept"));
}

#[test]
fn enabling_the_aof_preserves_an_existing_one() {
    let dir = tempfile::tempdir().unwrap();
    write_aof(dir.path(), &set_command("a", "precious"));
    let manifest = fs::read(dir.path().join(MANIFEST)).unwrap();
    fs::write(dir.path().join(MANIFEST), "not a manifest\n").unwrap();
    let (server, mut client) = Server::start_in(dir.path(), &[]);
    assert!(run(&mut client, "CONFIG SET appendonly yes").contains("is damaged in line 1"));
    wait_for_info(&mut client, &["aof_enabled:0"]);
    fs::write(dir.path().join(MANIFEST), manifest).unwrap();
    assert_eq!(run(&mut client, "CONFIG SET appendonly yes"), "ok");
    wait_for_rewrite(&mut client);
    assert!(server.stop().contains("is not loaded: appendonly is off"));
    let (_server, mut client) =
        Server::start_in(dir.path(), &[&AOF[..], &["--appenddirname", "appendonlydir.kept"]].concat());
    assert_eq!(get(&mut client, "a").as_deref(), Some("precious"));
}

#[test]
fn two_servers_cannot_share_a_snapshot_or_an_aof() {
    let dir = tempfile::tempdir().unwrap();
    let (owner, _) = Server::start_in(dir.path(), &[&SAVE[..], &AOF].concat());
    for flags in [&SAVE[..], &AOF] {
        assert!(startup_error(dir.path(), flags).contains("another server uses"), "{flags:?}");
    }
    let _with_own_names =
        Server::start_in(dir.path(), &[&SAVE[..], &AOF, &["--dbfilename", "b.rdb", "--appenddirname", "b"]].concat());
    let (_without_persistence, mut client) = Server::start_in(dir.path(), &[]);
    let save_points = redis::cmd("CONFIG").arg(&["SET", "save", "60 1"]).exec(&mut client).unwrap_err().to_string();
    for reply in [save_points, run(&mut client, "CONFIG SET appendonly yes"), run(&mut client, "SAVE")] {
        assert!(reply.contains("another server uses"), "{reply}");
    }
    owner.stop();
    // In this order, because the first rewrite of the AOF would make SAVE fail.
    assert_eq!([run(&mut client, "SAVE"), run(&mut client, "CONFIG SET appendonly yes")], ["ok", "ok"]);
}

#[test]
fn a_missing_directory_is_refused_and_not_created() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("mistyped");
    assert!(startup_error(&dir, &AOF).contains("mistyped does not exist"));
    let config = parent.path().join("pinion.toml");
    fs::write(&config, format!("dir = {:?}\n", path_text(&dir))).unwrap();
    let checked = Command::new(env!("CARGO_BIN_EXE_pinion")).arg("--check-config").arg(&config).output().unwrap();
    assert!(!checked.status.success() && String::from_utf8_lossy(&checked.stderr).contains("does not exist"));
    assert!(!dir.exists());
}

#[test]
fn a_save_backs_up_only_a_snapshot_that_was_not_loaded() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("dump.rdb"), VALKEY_DUMP).unwrap();
    let (server, mut client) = Server::start_in(dir.path(), &[]);
    assert_eq!([run(&mut client, "SAVE"), run(&mut client, "SAVE")], ["ok", "ok"]);
    assert!(server.stop().contains("dump.rdb is not loaded: set save or appendonly"));
    let both = [&SAVE[..], &AOF].concat();
    for flags in [&SAVE[..], &both, &both, &both] {
        let log = Server::start_in(dir.path(), flags).0.stop();
        assert!(!log.contains("not loaded"), "{log}");
    }
    assert_eq!(fs::read(dir.path().join("dump.rdb.kept")).unwrap(), VALKEY_DUMP);
    assert!(!dir.path().join("dump.rdb.kept.2").exists());
}

#[test]
fn the_log_reports_the_keys_loaded_from_an_aof() {
    let dir = tempfile::tempdir().unwrap();
    write_aof(dir.path(), &[set_command("a", "1"), set_command("b", "1"), set_command("a", "2")].concat());
    let line = Server::start_in(dir.path(), &AOF).0.log_line("loaded ");
    assert!(line.contains("loaded 2 keys") && line.contains("3 commands"), "{line}");
}

#[test]
fn flushed_keys_do_not_return_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let flushes: [fn(&Server, &mut Connection); 4] = [
        |_, client| assert_eq!(run(client, "FLUSHALL"), "ok"),
        |server, _| exchange(&mut server.connect_memcached(), b"flush_all\r\n", b"OK\r\n"),
        |_, client| {
            redis::pipe().atomic().cmd("FLUSHALL").exec(client).unwrap();
            wait_for_info(client, &["rdb_saves:2"]);
        },
        |server, client| {
            exchange(&mut server.connect_memcached(), b"flush_all 1\r\n", b"OK\r\n");
            wait_for_info(client, &["rdb_saves:2"]);
        },
    ];
    for (number, flush) in flushes.into_iter().enumerate() {
        let (mut server, mut client) = Server::start_in(dir.path(), &SAVE);
        assert_eq!([run(&mut client, "SET a 1"), run(&mut client, "SAVE")], ["ok", "ok"]);
        flush(&server, &mut client);
        server.kill();
        assert_eq!(run(&mut Server::start_in(dir.path(), &SAVE).1, "DBSIZE"), "int(0)", "flush {number}");
    }
}

#[test]
fn a_flush_during_a_rewrite_is_in_the_snapshot_when_it_is_answered() {
    let dir = tempfile::tempdir().unwrap();
    let (mut server, mut client) = Server::start_in(dir.path(), &[&SAVE[..], &AOF].concat());
    let pairs = Vec::from_iter((0..100_000).map(|number| (format!("key:{number}"), number)));
    pairs.chunks(10_000).for_each(|pairs| redis::cmd("MSET").arg(pairs).exec(&mut client).unwrap());
    assert_eq!(run(&mut client, "SAVE"), "ok");
    redis::cmd("BGREWRITEAOF").exec(&mut client).unwrap();
    wait_for_info(&mut client, &["aof_rewrite_scheduled:0"]);
    assert_eq!(run(&mut client, "FLUSHALL"), "ok");
    server.kill();
    assert_eq!(run(&mut Server::start_in(dir.path(), &SAVE).1, "DBSIZE"), "int(0)");
}

#[test]
fn an_encrypted_aof_survives_crashes_and_torn_tails() {
    let (dir, keys) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
    fs::write(&keys, "01".repeat(32)).unwrap();
    let flags = [&AOF[..], &["--save-key-file", path_text(keys.path())]].concat();
    for key in ["first", "second"] {
        let (_killed, mut client) = Server::start_in(dir.path(), &flags);
        assert_eq!([run(&mut client, &format!("SET {key} secret")), run(&mut client, "SET last secret")], ["ok", "ok"]);
    }
    let path = dir.path().join("appendonlydir/appendonly.aof.2.incr.aof");
    let whole = fs::read(&path).expect("each start begins a file with its own salt");
    assert_ne!(whole[8..24], fs::read(dir.path().join(FIRST_INCREMENT)).unwrap()[8..24]);
    assert!(startup_error(dir.path(), &AOF).contains("it is encrypted"));
    fs::write(&keys, "02".repeat(32)).unwrap();
    assert!(startup_error(dir.path(), &flags).contains("no key in --save-key-file opens it"));
    assert_eq!(fs::read(&path).unwrap(), whole);
    fs::write(&keys, "01".repeat(32)).unwrap();
    fs::write(&path, &whole[..whole.len() - 3]).unwrap();
    for _ in 0..2 {
        let (server, mut client) = Server::start_in(dir.path(), &flags);
        assert_eq!(run(&mut client, "EXISTS first second"), "int(2)");
        assert_eq!(
            [run(&mut client, "BGREWRITEAOF").contains("started"), run(&mut client, "SET more secret") == "ok"],
            [true; 2]
        );
        wait_for_rewrite(&mut client);
        server.stop();
    }
    assert_eq!(fs::read(format!("{}.damaged", path_text(&path))).unwrap(), whole[..whole.len() - 3]);
    assert_eq!(files_with(dir.path(), b"secret"), [] as [PathBuf; 0]);
}

#[test]
fn a_change_of_the_key_rewrites_the_aof() {
    let (dir, keys) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
    fs::write(&keys, "01".repeat(32)).unwrap();
    write_aof(dir.path(), &set_command("a", "secret"));
    let flags = [&AOF[..], &["--save-key-file", path_text(keys.path())]].concat();
    let set_key = format!("CONFIG SET save-key-file {}", path_text(keys.path()));
    // Each step: the flags of the start, a command, and whether the files are plain after the shutdown.
    for (flags, command, is_plain) in [
        (&flags[..], "SET b 1", false),
        (&flags, "CONFIG SET save-key-file ", true),
        (&AOF, &set_key, false),
        (&flags, "SET b 2", false),
    ] {
        let (server, mut client) = Server::start_in(dir.path(), flags);
        assert_eq!((get(&mut client, "a").as_deref(), &*run(&mut client, command)), (Some("secret"), "ok"));
        server.stop();
        assert_eq!(!files_with(dir.path(), b"secret").is_empty(), is_plain, "{command}");
    }
    // Put a new key in the same key file. After the next shutdown the old key is no longer needed.
    let (server, _) = Server::start_in(dir.path(), &flags);
    fs::write(&keys, format!("{}\n{}", "02".repeat(32), "01".repeat(32))).unwrap();
    server.stop();
    fs::write(&keys, "02".repeat(32)).unwrap();
    assert_eq!(get(&mut Server::start_in(dir.path(), &flags).1, "a").as_deref(), Some("secret"));
}

#[test]
fn a_snapshot_adds_to_the_ssd_tier_only_after_a_clean_shutdown() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = path_text(dir.path());
    let flags = [&SAVE[..], &["--l2-path", path, "--l2-index-path", path, "--l2-size", "64mb"]].concat();
    let (server, mut client) = Server::start_in(dir.path(), &flags);
    // This value is too large for the SSD tier, so only the snapshot can hold it.
    let large = "x".repeat(400_000);
    run(&mut client, &format!("MSET kept 1 changed old deleted 1 large {large} large-deleted {large}"));
    let library = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";
    redis::cmd("FUNCTION").arg("LOAD").arg(library).exec(&mut client).unwrap();
    server.stop();
    let (server, mut client) = Server::start_in(dir.path(), &flags);
    assert_eq!([run(&mut client, "STRLEN large"), run(&mut client, "FCALL f 0")], ["int(400000)", "int(7)"]);
    assert_eq!([run(&mut client, "SET changed new"), run(&mut client, "DEL deleted large-deleted")], ["ok", "int(2)"]);
    drop(server);
    let saved = fs::read(dir.path().join("dump.rdb")).unwrap();
    let (server, mut client) = Server::start_in(dir.path(), &flags);
    assert_ne!(get(&mut client, "changed").as_deref(), Some("old"));
    assert_eq!([run(&mut client, "EXISTS deleted large-deleted"), run(&mut client, "FCALL f 0")], ["int(0)", "int(7)"]);
    assert_eq!(get(&mut client, "kept").as_deref(), Some("1"));
    assert!(server.stop().contains("dump.rdb is not loaded: the SSD tier may have newer values"));
    assert_eq!(fs::read(dir.path().join("dump.rdb.kept")).unwrap(), saved);
}
