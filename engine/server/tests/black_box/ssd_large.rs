//! The SSD tier with values of 4 MB on four event loops: bursts, restarts, encryption, copies and the settings.

#![allow(clippy::disallowed_methods, reason = "a rate limit is a lower bound on time, however slow the test is")]

use std::io::{Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use redis::{Commands, Connection};
use tempfile::TempDir;
use testkit::{Server, info_field, path_text, query, run, wait_for_field, wait_until};

use crate::cluster::{Member, join};
use crate::cluster_changes::StopOnDrop;
use crate::ctl::ctl;

const BYTES: usize = 4 << 20;
/// More than the memory holds.
const KEYS: usize = 32;
const MEMORY_BYTES: u64 = 128 << 20;
/// A disk that other programs keep busy can take longer than the default allows.
const PATIENT: [&str; 2] = ["--l2-queue-us", "10000000"];

/// A temporary directory under the target directory, because tmpfs may not support direct I/O.
fn directory() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory")
}

fn flags(directory: &Path) -> [&str; 10] {
    let path = path_text(directory);
    ["--threads", "4", "--maxmemory", "128mb", "--l2-path", path, "--l2-index-path", path, "--l2-size", "1gb"]
}

fn start(directory: &Path, more: &[&str]) -> (Server, Connection) {
    Server::start_in(directory, &[&flags(directory)[..], more].concat())
}

fn number(client: &mut Connection, field: &str) -> u64 {
    info_field(client, field).parse().expect("a number")
}

/// Each key and each kilobyte has its own content.
fn value(key: usize, bytes: usize) -> Vec<u8> {
    Vec::from_iter((0..bytes / 1024).map(|at| format!("{key:07} {at:07} ").repeat(64))).concat().into_bytes()
}

/// Stores the keys over four connections, as fast as the server takes them.
fn fill(server: &Server) {
    std::thread::scope(|scope| {
        for (first, mut client) in (0..4).map(|first| (first, server.client())) {
            let mut store = move |key| client.set::<_, _, ()>(key, value(key, BYTES)).expect("SET");
            scope.spawn(move || (first..KEYS).step_by(4).for_each(&mut store));
        }
    });
    assert!(number(&mut server.client(), "l2_keys") > 0, "the values do not fit into memory");
}

/// Reads all keys in one pipeline, whose replies also exceed the memory.
fn assert_whole(client: &mut Connection) {
    let mut pipeline = redis::pipe();
    (0..KEYS).for_each(|key| _ = pipeline.get(key));
    for (key, found) in pipeline.query::<Vec<Option<Vec<u8>>>>(client).expect("GET").into_iter().enumerate() {
        assert!(found == Some(value(key, BYTES)), "key {key} has {:?} bytes", found.map(|it| it.len()));
    }
}

/// Moves values of this size to the SSD, and waits until it has written what it takes.
fn demote(client: &mut Connection, count: usize, bytes: usize) {
    let mut pipeline = redis::pipe();
    (0..count).for_each(|key| _ = pipeline.set(key, value(key, bytes)).cmd("PINION").arg("DEMOTE").arg(key));
    pipeline.exec(client).expect("the server answers");
    wait_until("the SSD has written them", || {
        let (admitted, written) = (number(client, "l2_admitted_bytes"), number(client, "l2_written_bytes"));
        !run(client, "INFO keyspace").contains("db0") && written >= admitted
    });
}

#[test]
fn a_burst_is_kept_and_described_without_reading_it_also_after_an_encrypted_restart() {
    let directory = directory();
    let keys = directory.path().join("keys");
    std::fs::write(&keys, "01".repeat(32)).unwrap();
    let encrypted = ["--l2-key-file", path_text(&keys)];
    let (server, mut client) = start(directory.path(), &encrypted);
    fill(&server);
    assert_whole(&mut client);
    assert!(server.status_bytes("VmHWM:") < MEMORY_BYTES / 4 * 5, "{} bytes", server.status_bytes("VmHWM:"));
    assert_eq!(run(&mut client, "EXPIRE 0 1000"), "int(1)");
    server.stop();
    let (_server, mut client) = start(directory.path(), &encrypted);
    assert_eq!(number(&mut client, "l2_keys"), KEYS as u64, "before any recount");
    for key in 0..KEYS {
        let numbers = ["EXISTS nothing", "STRLEN", "TTL"].map(|it| query::<i64>(&mut client, &format!("{it} {key}")));
        assert!(matches!(numbers, [1, 0x40_0000, ttl] if (ttl > 0) == (key == 0)), "{key}: {numbers:?}");
        assert_eq!(query::<String>(&mut client, &format!("TYPE {key}")), "string");
    }
    assert!(number(&mut client, "l2_disk_read_bytes") < BYTES as u64);
    assert_eq!([query::<Vec<usize>>(&mut client, "KEYS *").len(), query(&mut client, "DBSIZE")], [KEYS; 2]);
    let (length, found, is_there): (usize, Vec<u8>, bool) =
        redis::pipe().strlen(1).get(1).exists(1).query(&mut client).unwrap();
    assert!(length == BYTES && found == value(1, BYTES) && is_there);
    assert_whole(&mut client);
}

#[test]
#[ignore = "slow"]
fn a_replica_gets_large_values_from_a_full_sync_and_from_the_stream() {
    let directories = [(); 3].map(|()| directory());
    let (primary, mut client) = start(directories[0].path(), &[]);
    let follow = ["--replicaof", &format!("127.0.0.1 {}", primary.port)];
    let mut early = start(directories[1].path(), &follow);
    wait_for_field(&mut early.1, "master_link_status", "up");
    fill(&primary);
    for (_server, mut replica) in [early, start(directories[2].path(), &follow)].map(|mut it| {
        wait_for_field(&mut it.1, "master_link_status", "up");
        wait_for_field(&mut it.1, "l2_sync_in_progress", "0");
        wait_until("the replicas have every write", || query::<usize>(&mut client, "WAIT 2 100") == 2);
        it
    }) {
        assert_whole(&mut replica);
    }
}

#[test]
#[ignore = "slow"]
fn values_of_an_eighth_of_the_memory_survive_a_burst_and_are_saved_one_at_a_time() {
    let (directory, bytes, count) = (directory(), MEMORY_BYTES as usize / 8, 24);
    let (server, mut client) =
        start(directory.path(), &["--l2-snapshots", "yes", "--l2-size", "2gb", "--l2-item-size", "16kb"]);
    std::thread::scope(|scope| {
        for (first, mut client) in (0..8).map(|first| (first, server.client())) {
            let (value, keys) = (value(first, bytes), (first..count).step_by(8));
            scope.spawn(move || keys.for_each(|key| client.set(key, &value).expect("SET")));
        }
    });
    assert_eq!(query::<usize>(&mut client, "DBSIZE"), count, "{}", run(&mut client, "INFO l2 keyspace"));
    assert_eq!(run(&mut client, "BGSAVE"), r#"simple-string("Background saving started")"#);
    wait_for_field(&mut client, "rdb_saves", "1");
    assert!(server.status_bytes("VmHWM:") < MEMORY_BYTES / 2 * 3, "{} bytes", server.status_bytes("VmHWM:"));
}

#[test]
#[ignore = "slow"]
fn the_aof_and_a_backup_have_large_values() {
    let (directories, backups) = ([(); 2].map(|()| directory()), directory());
    let url = format!("file://{}", backups.path().display());
    let backed_up = ["--backup-url", &url, "--backup-name", "a"];
    let (mut server, mut client) = start(directories[0].path(), &backed_up);
    fill(&server);
    ctl(&server, "backup").prints(0, &format!("{KEYS} keys backed up"));
    assert_eq!(run(&mut client, "CONFIG SET appendonly yes"), "ok");
    assert_eq!(run(&mut client, "SET small value"), "ok");
    wait_until("the AOF has every write", || query::<[u8; 2]>(&mut client, "WAITAOF 1 0 100")[0] == 1);
    server.kill();
    assert_whole(&mut start(directories[0].path(), &["--appendonly", "yes"]).1);
    let (restored, mut client) = start(directories[1].path(), &backed_up);
    assert_eq!(ctl(&restored, "restore --yes --replace").code, 0);
    assert_whole(&mut client);
}

#[test]
#[ignore = "slow"]
fn a_migration_carries_large_values() {
    let directories = [(); 2].map(|()| directory());
    let members = directories.each_ref().map(|it| Member::start_with(&flags(it.path())));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    join(&members);
    let [source, target] = members;
    fill(&source.server);
    // The thousands of empty slots would take most of the time.
    let slot = |key| query::<u16>(&mut source.server.client(), &format!("CLUSTER KEYSLOT {key}"));
    let ranges = String::from_iter((0..KEYS).map(slot).map(|slot| format!(" {slot} {slot}")));
    assert_eq!(source.ask(&format!("PINION MOVE-SLOTS {}{ranges}", target.id())), "ok");
    (0..KEYS).for_each(|key| target.wait_for_reply(&format!("EXISTS {key}"), |reply| reply == "int(1)"));
    assert_whole(&mut target.server.client());
}

/// A setting, flags with which it differs, and a figure that is greater with the second.
type Effect = (&'static str, [&'static [&'static str]; 2], fn(&Server, &mut Connection) -> u64);

fn kept(client: &mut Connection, count: usize, bytes: usize) -> u64 {
    demote(client, count, bytes);
    number(client, "l2_admitted")
}

fn saved_bytes(client: &mut Connection) -> u64 {
    demote(client, 4, BYTES);
    assert_eq!(run(client, "SAVE"), "ok");
    let [_, directory]: [String; 2] = query(client, "CONFIG GET dir");
    std::fs::metadata(Path::new(&directory).join("dump.rdb")).expect("it was saved").len()
}

fn late_reads(_: &Server, client: &mut Connection) -> u64 {
    demote(client, 2000, 1024);
    let flushed_at = Instant::now() + Duration::from_millis(2500);
    wait_until("the write buffers are flushed", || Instant::now() > flushed_at);
    redis::cmd("MGET").arg(Vec::from_iter(0..1000)).exec(client).unwrap();
    number(client, "l2_late_reads").min(1)
}

const EFFECTS: &[Effect] = &[
    ("l2-max-value-size", [&["--l2-max-value-size", "1mb"], &[]], |_, client| kept(client, 2, BYTES)),
    ("l2-size", [&["--l2-size", "100mb"], &[]], |_, client| kept(client, 2, BYTES)),
    ("l2-item-size", [&["--l2-item-size", "8kb"], &[]], |_, client| number(client, "l2_index_bytes")),
    ("l2-seen-min", [&[], &["--l2-seen-min", "9"]], |_, client| {
        (0..16 * KEYS).for_each(|key| client.set::<_, _, ()>(key, value(key, BYTES / 8)).unwrap());
        number(client, "l2_refused_seen_once")
    }),
    ("l2-write-rate", [&["--l2-write-rate", "1mb"], &[]], |_, client| {
        let (began, count) = (Instant::now(), kept(client, 16, BYTES));
        // The share of the rate that it has used, with one value of credit. Only the unlimited server exceeds it.
        u64::from((count - 1) * 4 > began.elapsed().as_secs() + 1)
    }),
    ("l2-queue-us", [&["--l2-read-depth", "1"], &["--l2-read-depth", "1", "--l2-queue-us", "1"]], late_reads),
    (
        "l2-read-depth",
        [&["--l2-read-depth", "1024", "--l2-queue-us", "1"], &["--l2-read-depth", "1", "--l2-queue-us", "1"]],
        late_reads,
    ),
    ("l2-scan", [&["--l2-scan", "no"], &[]], |_, client| {
        demote(client, 2, BYTES);
        query::<Vec<String>>(client, "KEYS *").len() as u64
    }),
    ("l2-snapshots", [&[], &["--l2-snapshots", "yes"]], |_, client| saved_bytes(client) >> 10),
    (
        "l2-transfer-rate",
        [&["--l2-snapshots", "yes"], &["--l2-snapshots", "yes", "--l2-transfer-rate", "1mb"]],
        |_, client| {
            demote(client, 32, 128 << 10);
            let began = Instant::now();
            run(client, "BGSAVE");
            wait_for_field(client, "rdb_saves", "1");
            began.elapsed().as_secs().min(3)
        },
    ),
];

/// The settings whose effect other tests measure, on four event loops unless noted.
const TESTED_ELSEWHERE: [&str; 6] = [
    "l2-path",       // every test here
    "l2-index-path", // ssd::items_evicted_to_the_ssd_survive_restarts
    "l2-reset",      // ssd::config_rewrite_does_not_persist_l2_reset
    "l2-strict",     // ssd::too_little_disk_space_is_reported
    "l2-key-file",   // ssd::encrypted_files_have_no_plaintext_and_survive_key_rotation
    "l2-backups",    // backups::ssd, on two
];

#[test]
#[ignore = "slow"]
fn every_setting_has_its_effect() {
    let names: Vec<(String, String)> = query(&mut Server::start(&[]).client(), "CONFIG GET l2-*");
    for (name, _) in names {
        assert!(EFFECTS.iter().any(|it| it.0 == name) || TESTED_ELSEWHERE.contains(&&*name), "{name} needs a test");
    }
    for (name, variants, measure) in EFFECTS {
        let [less, more] = variants.map(|more| {
            let directory = directory();
            let (server, mut client) = start(directory.path(), more);
            measure(&server, &mut client)
        });
        assert!(less < more, "{name}: {less} and {more}");
    }
}

#[test]
fn a_client_that_does_not_read_its_value_keeps_no_other_read_waiting() {
    let directory = directory();
    let (server, mut client) = start(directory.path(), &[]);
    demote(&mut client, 2, 14 << 20);
    let mut stalled = server.connect();
    stalled.write_all(b"GET 0\r\n").unwrap();
    stalled.read_exact(&mut [0]).unwrap();
    assert!(client.get::<_, Vec<u8>>(1).unwrap() == value(1, 14 << 20));
}

#[test]
fn a_client_that_reads_a_pipeline_slowly_keeps_no_other_read_waiting() {
    let (directory, count, bytes) = (directory(), KEYS, BYTES);
    let (server, mut client) = start(directory.path(), &PATIENT);
    demote(&mut client, count + 4, bytes);
    let (mut slow, is_done) = (server.connect(), AtomicBool::new(false));
    slow.write_all(String::from_iter((0..count).map(|key| format!("GET {key}\r\n"))).as_bytes()).unwrap();
    let mut read_slowly = || {
        slow.read_exact(&mut [0; 16 << 10]).expect("the slow client stays connected");
        std::thread::park_timeout(Duration::from_millis(50));
    };
    (0..20).for_each(|_| read_slowly());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                read_slowly();
            }
        });
        let _stop = StopOnDrop(&is_done);
        // At this pace the pipeline takes minutes, which is longer than the timeout of `client`.
        (count..count + 4).for_each(|key| assert!(client.get::<_, Vec<u8>>(key).unwrap() == value(key, bytes)));
    });
}

#[test]
fn repeated_reads_promote_nothing_that_eviction_cannot_make_room_for() {
    let directory = directory();
    let (_server, mut client) = start(directory.path(), &PATIENT);
    demote(&mut client, KEYS, BYTES);
    assert_eq!(run(&mut client, "CONFIG SET maxmemory-policy noeviction"), "ok");
    for key in (0..KEYS).flat_map(|key| [key; 3]) {
        assert!(client.get::<_, Vec<u8>>(key).unwrap() == value(key, BYTES));
    }
    let data_bytes = number(&mut client, "used_memory_dataset");
    assert!((BYTES as u64..MEMORY_BYTES - BYTES as u64).contains(&data_bytes), "{data_bytes} bytes");
    wait_until("INFO counts them", || number(&mut client, "l2_no_memory") > 0);
}

#[test]
#[ignore = "slow"]
fn half_read_values_count_whole_against_further_reads() {
    let (directory, count, bytes) = (directory(), 24, 2 * BYTES);
    let (server, mut client) = start(directory.path(), &[["--l2-size", "2gb"], PATIENT].concat());
    demote(&mut client, count, bytes);
    let (mut streams, mut peak_bytes) = (Vec::from_iter((0..count).map(|_| server.connect())), 0);
    std::thread::scope(|scope| {
        for (key, stream) in streams.iter_mut().enumerate() {
            scope.spawn(move || {
                stream.write_all(format!("GET {key}\r\n").as_bytes()).unwrap();
                for _ in 0..64 {
                    stream.read_exact(&mut vec![0; bytes / 64]).unwrap();
                    let due = Instant::now() + Duration::from_millis(10);
                    wait_until("the slow client reads on", || Instant::now() >= due);
                }
            });
        }
        let ends_at = Instant::now() + Duration::from_secs(2);
        wait_until("the first values are read", || {
            let account = info_field(&mut client, "pinion_account_removed_values");
            peak_bytes = peak_bytes.max(account.split(['=', ',']).nth(1).unwrap().parse().unwrap());
            Instant::now() > ends_at
        });
    });
    assert!((1..=MEMORY_BYTES / 8 * 5).contains(&peak_bytes), "{peak_bytes} bytes");
}

#[test]
fn the_log_and_doctor_name_the_setting_that_drops_values() {
    let directory = directory();
    let (mut server, mut client) = start(directory.path(), &["--l2-max-value-size", "1mb"]);
    demote(&mut client, 2, BYTES);
    server.log_line("too large for the SSD tier");
    wait_until("doctor reports it", || ctl(&server, "doctor").stdout.contains("l2-max-value-size"));
}

#[test]
fn scan_returns_the_keys_that_are_updated_meanwhile() {
    let directory = directory();
    let (_server, mut client) = start(directory.path(), &["--l2-size", "80mb"]);
    let (count, value) = (300, value(0, 64 << 10));
    let update = |client: &mut Connection, keys: &mut dyn Iterator<Item = usize>, condition: &[&str]| {
        let mut pipeline = redis::pipe();
        for key in keys {
            pipeline.cmd("SET").arg(key).arg(&value).arg(condition);
            // Each stays in memory for one round.
            pipeline.cmd("PINION").arg("DEMOTE").arg((key + count - 20) % count);
        }
        pipeline.exec(client).unwrap();
    };
    (0..4 * count).step_by(20).for_each(|from| update(&mut client, &mut (from..from + 20).map(|it| it % count), &[]));
    let (mut cursor, mut seen, mut keys) = (0, std::collections::HashSet::new(), (0..count).cycle());
    loop {
        let (next, found): (u64, Vec<usize>) = query(&mut client, &format!("SCAN {cursor} COUNT 10"));
        seen.extend(found);
        if next == 0 {
            break;
        }
        cursor = next;
        update(&mut client, &mut keys.by_ref().take(20), &["XX"]);
    }
    let alive = Vec::from_iter((0..count).filter(|key| client.exists(key).unwrap()));
    assert!(alive.len() > count / 2 && number(&mut client, "l2_written_bytes") > 80 << 20);
    assert_eq!(Vec::from_iter(alive.into_iter().filter(|key| !seen.contains(key))), [0; 0]);
}
