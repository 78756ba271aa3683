//! The SSD tier: items evicted from memory survive shutdowns and kills, and unusable files are left unmodified.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;

use redis::Commands;
use testkit::{Server, exchange, free_port, path_text, read_until, run, wait_until};

const KEYS: u32 = 12_000;
/// A memory limit that fits fewer than half of the keys.
const SMALL_MEMORY: [&str; 4] = ["--maxmemory", "40mb", "--l2-queue-us", "10000000"];
/// The most rounds in which `fill` stores keys again that a busy disk has dropped.
const ROUNDS_MAX: usize = 20;

/// A temporary directory under the target directory, because tmpfs may not support direct I/O.
fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory")
}

fn start(directory: &Path, more: &[&str]) -> Server {
    let path = path_text(directory);
    Server::start(
        &[&SMALL_MEMORY[..], &["--l2-path", path, "--l2-size", "128mb", "--l2-index-path", path], more].concat(),
    )
}

fn value(key: u32) -> String {
    format!("value {key} ").repeat(300)
}

/// Stores all keys. If the disk cannot keep up, some are dropped; these are stored again.
fn fill(server: &Server) {
    let mut client = server.client();
    let mut missing: Vec<u32> = (0..KEYS).collect();
    for _ in 0..ROUNDS_MAX {
        for keys in missing.chunks(100) {
            let mut pipe = redis::pipe();
            keys.iter().for_each(|key| _ = pipe.set(format!("key:{key}"), value(*key)));
            pipe.exec(&mut client).expect("the server answers");
        }
        missing = missing_keys(server);
        if missing.is_empty() {
            break;
        }
    }
}

/// The number of keys present.
fn present_count(server: &Server) -> u32 {
    KEYS - missing_keys(server).len() as u32
}

/// Returns the missing keys, and checks the values of the others.
fn missing_keys(server: &Server) -> Vec<u32> {
    let mut client = server.client();
    let mut missing = Vec::new();
    for keys in (0..KEYS).collect::<Vec<_>>().chunks(50) {
        let mut pipe = redis::pipe();
        keys.iter().for_each(|key| _ = pipe.get(format!("key:{key}")));
        let got: Vec<Option<String>> = pipe.query(&mut client).expect("the server answers");
        for (key, got) in keys.iter().zip(got) {
            match got {
                Some(got) => assert!(got == value(*key), "key {key} has a wrong value"),
                None => missing.push(*key),
            }
        }
    }
    missing
}

fn stop(server: Server, signal: &str) {
    server.signal(signal);
    server.wait();
}

#[test]
fn items_evicted_to_the_ssd_survive_restarts() {
    let directory = directory();
    let server = start(directory.path(), &[]);
    fill(&server);
    let before = present_count(&server);
    assert!(before > KEYS / 10 * 8, "{before} keys");
    stop(server, "-TERM");

    let server = start(directory.path(), &[]);
    let after_stop = present_count(&server);
    assert!(after_stop > KEYS / 10 * 8, "{after_stop} keys after a clean stop");
    stop(server, "-KILL");

    // The shard files can be reused with a different number of cores.
    let server = start(directory.path(), &["--threads", "4"]);
    let after_kill = present_count(&server);
    assert!(after_kill > KEYS / 10 * 4, "{after_kill} keys after a kill");
    let mut client = server.client();
    let _: () = client.del("key:7").expect("the server answers");
    stop(server, "-KILL");

    let server = start(directory.path(), &[]);
    assert_eq!(server.client().get::<_, Option<String>>("key:7").expect("the server answers"), None);
    stop(server, "-TERM");
    // A damaged index loses only the keys of its own shard.
    fs::write(directory.path().join("shard-000.index"), "damaged").expect("the file is writable");
    let server = start(directory.path(), &[]);
    assert!(present_count(&server) < after_kill);
}

#[test]
#[ignore = "slow"]
fn keys_that_reached_the_ssd_before_a_restart_or_a_subscription_get_expired_events() {
    let (directory, flags) = (directory(), ["--notify-keyspace-events", "Ex"]);
    let server = start(directory.path(), &flags);
    // The tier admits no key that has less than 10 s left.
    run(&mut server.client(), "SET old v EX 14");
    stop(server, "-TERM");
    let server = start(directory.path(), &flags);
    let mut client = server.client();
    for command in ["SET gone v EX 12", "SET new v EX 14", "PINION DEMOTE gone", "PINION DEMOTE new", "DEL gone"] {
        run(&mut client, command);
    }
    let mut events = client.as_pubsub();
    events.subscribe("__keyevent@0__:expired").unwrap();
    assert_eq!([0; 2].map(|_| events.get_message().unwrap().get_payload::<String>().unwrap()), ["old", "new"]);
}

#[test]
fn values_that_a_busy_tier_drops_are_logged() {
    let directory = directory();
    let mut server = start(directory.path(), &["--threads", "1"]);
    let (mut client, mut keys) = (server.client(), 0..);
    wait_until("the tier drops a value", || {
        // No write to the disk completes during a transaction.
        let mut pipe = redis::pipe();
        keys.by_ref().take(8).for_each(|key| _ = pipe.setrange(format!("{{a}}{key}"), 1 << 20, "v"));
        let _ = pipe.atomic().exec(&mut client);
        !run(&mut client, "INFO l2").contains("l2_refused_busy:0")
    });
    server.log_line("the SSD tier cannot keep up");
}

/// CONFIG REWRITE must not persist --l2-reset, or every later start would wipe the tier.
#[test]
fn config_rewrite_does_not_persist_l2_reset() {
    let directory = directory();
    let file = directory.path().join("pinion.toml");
    fs::write(&file, "").expect("the disk has space");
    let config = ["--config", path_text(&file)];
    let server = start(directory.path(), &[&config[..], &["--l2-reset", "yes"]].concat());
    let mut client = server.client();
    let _: () = client.set("key", value(1)).expect("the write succeeds");
    let _: () = redis::cmd("CONFIG").arg("REWRITE").query(&mut client).expect("the file can be written");
    stop(server, "-TERM");
    let server = start(directory.path(), &config);
    assert_eq!(server.client().get::<_, Option<String>>("key").expect("the server answers"), Some(value(1)));
    stop(server, "-TERM");
}

/// The sorted numbers of the shards that have a file in a directory.
fn shards_in(directory: &tempfile::TempDir) -> Vec<u32> {
    let names =
        fs::read_dir(directory.path()).expect("a temporary directory").map(|entry| entry.expect("a file").file_name());
    let shard = |name: std::ffi::OsString| name.to_str()?.strip_prefix("shard-")?.strip_suffix(".l2")?.parse().ok();
    let mut shards: Vec<u32> = names.filter_map(shard).collect();
    shards.sort_unstable();
    shards
}

#[test]
fn shards_are_spread_over_several_ssds_that_form_one_set() {
    let (first, second) = (directory(), directory());
    let [one, other] = [&first, &second].map(|directory| path_text(directory.path()));
    // Two event loops have eight shards.
    let index = ["--l2-index-path", one, "--threads", "2"];
    let start = |directories: &str| {
        Server::start(&[&SMALL_MEMORY[..], &["--l2-path", directories, "--l2-size", "128mb"], &index].concat())
    };
    let server = start(&format!("{one},{other}"));
    fill(&server);
    assert!(present_count(&server) > KEYS / 10 * 8);
    assert_eq!((shards_in(&first), shards_in(&second)), (vec![0, 1, 2, 3], vec![4, 5, 6, 7]));
    stop(server, "-TERM");
    let server = start(&format!("{one},{other}"));
    assert!(present_count(&server) > KEYS / 10 * 8, "warm after a clean stop");
    stop(server, "-KILL");
    let server = start(&format!("{one},{other}"));
    assert!(present_count(&server) > KEYS / 10 * 4, "warm after a kill");
    stop(server, "-TERM");

    // With one SSD missing, the remaining half of the data is discarded.
    let server = start(one);
    assert_eq!(present_count(&server), 0);
    assert_eq!(shards_in(&first), (0..8).collect::<Vec<_>>());
    stop(server, "-TERM");
    // In reverse order every shard belongs on the other SSD, and the old files are removed.
    stop(start(&format!("{other},{one}")), "-TERM");
    assert_eq!((shards_in(&second), shards_in(&first)), (vec![0, 1, 2, 3], vec![4, 5, 6, 7]));
}

#[test]
fn ssd_items_are_served_to_transactions_and_with_full_memory() {
    let directory = directory();
    let server = start(directory.path(), &[]);
    fill(&server);
    stop(server, "-TERM");
    let server = start(directory.path(), &["--maxmemory-policy", "noeviction"]);
    let mut client = server.client();
    let (length, first): (usize, String) =
        redis::pipe().atomic().append("key:1", "x").get("key:2").query(&mut client).expect("the server answers");
    assert_eq!((length, first), (value(1).len() + 1, value(2)));
    let _: () = client.set("key:1", value(1)).expect("the write succeeds");
    let before = present_count(&server);
    let is_full = (0..KEYS).any(|key| client.set::<_, _, ()>(format!("new:{key}"), value(key)).is_err());
    assert!(is_full, "memory never filled up");
    let served = present_count(&server);
    assert!(served > KEYS / 10 * 8 && served > before / 10 * 9, "{served} keys of {before}");
}

#[test]
fn a_transaction_does_not_take_a_key_on_the_ssd_for_missing() {
    let directory = directory();
    let server = start(directory.path(), &[]);
    let mut client = server.client();
    redis::pipe().set("swapped", 100).set("undeclared", 100).exec(&mut client).expect("SET");
    // After a restart, the keys are only on the SSD.
    stop(server, "-TERM");
    let server = start(directory.path(), &[]);
    let mut client = server.client();

    let mut script = redis::pipe();
    script.atomic().cmd("EVAL").arg("return redis.call('INCR', ARGV[1])").arg(0).arg("undeclared");
    assert_eq!(script.query::<(u32,)>(&mut client).expect("EXEC"), (101,));

    let mut swap = redis::pipe();
    swap.atomic().cmd("SWAPDB").arg(0).arg(1).ignore().cmd("SELECT").arg(1).ignore().incr("swapped", 1);
    assert_eq!(swap.query::<(u32,)>(&mut client).expect("EXEC"), (101,));
}

/// The keys of the waiting transactions do not fit in memory together, so they evict each other.
#[test]
fn transactions_that_compete_for_memory_find_all_their_keys() {
    let directory = directory();
    let server = start(directory.path(), &[]);
    fill(&server);
    // After a restart, no key is only in memory, from where a busy disk could drop it.
    stop(server, "-TERM");
    let server = start(directory.path(), &[]);
    let missing = missing_keys(&server);
    let present: Vec<u32> = (0..KEYS / 2).filter(|key| !missing.contains(key)).collect();
    assert!(present.len() as u32 > KEYS / 10 * 4, "{} keys", present.len());
    std::thread::scope(|threads| {
        for keys in present.chunks(100) {
            let mut client = server.client();
            threads.spawn(move || {
                let mut transaction = redis::pipe();
                keys.iter().for_each(|key| _ = transaction.atomic().exists(format!("key:{key}")));
                assert_eq!(transaction.query(&mut client), Ok(vec![true; keys.len()]));
            });
        }
    });
}

/// A shutdown must not disconnect clients whose keys are still being read from the SSD.
#[test]
fn a_shutdown_completes_transactions_that_wait_for_the_ssd() {
    let directory = directory();
    let server = start(directory.path(), &[]);
    fill(&server);
    stop(server, "-TERM");
    // With less memory, the transactions would evict each other's keys for longer than a shutdown waits.
    let server = start(directory.path(), &["--maxmemory", "128mb"]);
    let mut streams = Vec::from_iter((0..100).map(|_| server.connect()));
    for (client, stream) in streams.iter_mut().enumerate() {
        let gets: String = (0..50).map(|key| format!("GET key:{}\r\n", client * 50 + key)).collect();
        stream.write_all(format!("MULTI\r\n{gets}EXEC\r\n").as_bytes()).expect("the server reads");
    }
    for stream in &mut streams {
        let mut queued = [0; "+OK\r\n".len() + 50 * "+QUEUED\r\n".len()];
        stream.read_exact(&mut queued).expect("the server answers");
    }
    stop(server, "-TERM");
    for mut stream in streams {
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply).expect("the server ends the connection");
        assert!(reply.starts_with(b"*50\r\n"), "{}", String::from_utf8_lossy(&reply));
    }
}

/// A reused CAS number would let `cas` overwrite a value that its client has not seen.
#[test]
fn cas_numbers_and_a_delayed_flush_survive_a_restart() {
    let directory = directory();
    let server = start(directory.path(), &[]);
    let ask = |server: &Server, text: &str, end: &str| {
        let mut stream = server.connect_memcached();
        stream.write_all(text.as_bytes()).expect("the server reads");
        String::from_utf8(read_until(&mut stream, end.as_bytes())).unwrap()
    };
    let number = |reply: &str| -> u64 {
        let line = reply.lines().next().and_then(|line| line.rsplit(' ').next());
        line.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("{reply}"))
    };
    let first = ask(&server, "set k 0 0 3\r\nold\r\ngets k\r\n", "END\r\n");
    let first = number(first.split_once("STORED\r\n").expect("STORED").1);
    stop(server, "-TERM");

    let server = start(directory.path(), &[]);
    assert_eq!(number(&ask(&server, "gets k\r\n", "END\r\n")), first);
    let second = ask(&server, "set k 0 0 3\r\nnew\r\ngets k\r\n", "END\r\n");
    assert!(number(second.split_once("STORED\r\n").expect("STORED").1) > first);
    ask(&server, "flush_all 1\r\n", "OK\r\n");
    stop(server, "-TERM");

    let server = start(directory.path(), &[]);
    wait_until("the delayed flush has run", || ask(&server, "get k\r\n", "END\r\n") == "END\r\n");
}

#[test]
fn encrypted_files_have_no_plaintext_and_survive_key_rotation() {
    let directory = directory();
    let keys = directory.path().join("keys");
    let (old, new) = ("01".repeat(32), "02".repeat(32));
    let start = |text: &str| {
        fs::write(&keys, text).expect("the disk has space");
        start(directory.path(), &["--l2-key-file", path_text(&keys)])
    };
    let server = start(&old);
    fill(&server);
    stop(server, "-TERM");
    for shard in 0..8 {
        let bytes = fs::read(directory.path().join(format!("shard-{shard:03}.l2"))).expect("the file exists");
        let text = String::from_utf8_lossy(&bytes);
        // "key:" alone occasionally occurs in this much random data.
        let is_name = |rest: &str| rest.bytes().take(2).all(|byte| byte.is_ascii_digit());
        assert!(!text.contains("value ") && !text.split("key:").skip(1).any(is_name));
        assert!(bytes.iter().filter(|byte| **byte != 0).count() > 1 << 20, "something was written");
    }
    for text in [format!("{new}\n{old}"), new] {
        let server = start(&text);
        assert!(present_count(&server) > KEYS / 10 * 8);
        stop(server, "-TERM");
    }
}

#[test]
fn an_unusable_directory_is_reported_in_one_line_and_left_unmodified() {
    let (used, foreign, encrypted) = (directory(), directory(), directory());
    let text = |directory: &tempfile::TempDir| path_text(directory.path()).to_owned();
    let [used_path, foreign_path, encrypted_path] = [&used, &foreign, &encrypted].map(text);
    let running = start(used.path(), &[]);
    fs::write(foreign.path().join("shard-000.l2"), [b'x'; 10_000]).expect("the disk has space");
    let [keys, other_keys] = ["keys", "other"].map(|name| encrypted_path.clone() + "/" + name);
    fs::write(&keys, "01".repeat(32)).expect("the disk has space");
    fs::write(&other_keys, "02".repeat(32)).expect("the disk has space");
    stop(start(encrypted.path(), &["--l2-key-file", &keys]), "-TERM");

    fs::write(foreign.path().join("shard-007.l2"), [b'x'; 10_000]).expect("the disk has space");
    let new = directory();
    let (both, twice) = (format!("{},{foreign_path}", text(&new)), format!("{used_path},{used_path}"));
    let size = ["--l2-size", "128mb"];
    let elsewhere = ["--l2-size", "128mb", "--l2-index-path"];
    let table: &[(&str, &[&str], &str)] = &[
        (&keys, &size, "/keys is not a directory; specify a directory"),
        (&encrypted_path, &["--l2-size", "64mb"], "is encrypted; specify its key with --l2-key-file"),
        (
            &text(&new),
            &[&elsewhere[..], &["/no/such"]].concat(),
            "--l2-index-path: the directory /no/such does not exist; create",
        ),
        ("/no/such/folder", &size, "/no/such/folder does not exist; create it"),
        (&used_path, &size, "another server uses"),
        (&foreign_path, &size, "it is not an SSD tier file; choose another directory"),
        (&encrypted_path, &size, "is encrypted; specify its key with --l2-key-file"),
        (&encrypted_path, &["--l2-size", "128mb", "--l2-key-file", &other_keys], "the key of the data in"),
        (&encrypted_path, &["--l2-size", "128mb", "--l2-key-file", "/no/such/keys"], "cannot read /no/such/keys"),
        (&both, &size, "it is not an SSD tier file; choose another directory"),
        (&twice, &size, "is listed twice; remove the duplicate"),
        (&foreign_path, &[], "l2-size is not set; set it"),
    ];
    for (path, flags, expected) in table {
        let flags = [&["--l2-path", path, "--threads", "2"][..], flags].concat();
        let Err(refused) = Server::try_start(free_port(), &flags) else { panic!("{flags:?} started") };
        assert_eq!(refused.status.code(), Some(1), "{flags:?}: {}", refused.stderr);
        assert_eq!(refused.stderr.lines().count(), 1, "{flags:?}: {}", refused.stderr);
        assert!(refused.stderr.contains(expected), "{flags:?}: {}", refused.stderr);
    }
    assert_eq!(fs::read(foreign.path().join("shard-000.l2")).expect("the file exists"), [b'x'; 10_000]);
    drop(running);
    stop(start(encrypted.path(), &["--l2-key-file", &keys]), "-TERM");
    stop(start(encrypted.path(), &["--l2-reset", "yes"]), "-TERM");
}

#[test]
fn too_little_disk_space_is_reported() {
    let directory = directory();
    let path = path_text(directory.path());
    let flags = ["--l2-path", path, "--l2-size", "51200gb", "--l2-item-size", "1mb", "--l2-strict", "yes"];
    let Err(refused) = Server::try_start(free_port(), &flags) else { panic!("the server started") };
    assert!(refused.stderr.contains("MiB, not for 52428800; lower it"), "{}", refused.stderr);
}

#[test]
fn an_index_that_leaves_no_memory_for_items_is_reported() {
    let directory = directory();
    let path = path_text(directory.path());
    let flags = ["--maxmemory", "64mb", "--l2-path", path, "--l2-index-path", path, "--l2-size", "512mb"];
    Server::start(&[&flags[..], &["--l2-item-size", "256"]].concat()).log_line("so writes may get -OOM");
}

/// A failing disk must be logged, and its shard's index must not stay in shared memory after the server exits.
#[test]
fn a_failing_disk_is_disabled_and_logged() {
    let directory = directory();
    let server = start(directory.path(), &[]);
    fill(&server);
    stop(server, "-TERM");
    let server = start(directory.path(), &[]);
    let files: Vec<String> = shards_in(&directory).iter().map(|shard| format!("shard-{shard:03}.l2")).collect();
    for file in &files {
        let file = fs::OpenOptions::new().write(true).open(directory.path().join(file)).expect("the file exists");
        file.set_len(1 << 20).expect("the file is writable");
    }
    assert!(present_count(&server) < KEYS / 10);
    server.signal("-TERM");
    let (_, _, log) = server.wait();
    for file in &files {
        let message = format!("SSD tier: {file} has failed too often");
        assert_eq!(log.lines().filter(|line| line.contains(&message)).count(), 1, "{file}: {log}");
    }
    let names =
        fs::read_dir(directory.path()).expect("a temporary directory").map(|entry| entry.expect("a file").file_name());
    let left: Vec<_> = names.filter(|name| name.to_string_lossy().starts_with("pinion-")).collect();
    assert!(left.is_empty(), "{left:?}");
    assert_eq!(present_count(&start(directory.path(), &[])), 0);
}

/// A slow command must not make the reads beside it time out, since a write would then replace the whole hash.
#[test]
fn a_slow_command_does_not_time_out_the_reads_beside_it() {
    const HASHES: usize = 20;
    let keeps_the_hashes = |_| {
        let (directory, flags) = (directory(), ["--threads", "1", "--enable-debug-command", "yes"]);
        let server = start(directory.path(), &flags);
        let mut client = server.client();
        (0..HASHES).for_each(|key| _ = run(&mut client, &format!("HSET {key} name someone")));
        // After a restart, the hashes are only on the disk.
        stop(server, "-TERM");
        let server = start(directory.path(), &flags);
        let (mut writer, mut sleeper) = (server.connect(), server.connect());
        [&mut writer, &mut sleeper].into_iter().for_each(|it| exchange(it, b"PING\r\n", b"+PONG\r\n"));
        // Both requests arrive in one tick.
        server.freeze();
        let writes: String = (0..HASHES).map(|key| format!("HINCRBY {key} visits 1\r\n")).collect();
        writer.write_all(writes.as_bytes()).unwrap();
        sleeper.write_all(b"DEBUG SLEEP 0.7\r\n").unwrap();
        server.signal("-CONT");
        read_until(&mut writer, ":1\r\n".repeat(HASHES).as_bytes());
        let mut client = server.client();
        (0..HASHES).all(|key| run(&mut client, &format!("HLEN {key}")) == "int(2)")
    };
    // The disk itself can be slow at times.
    assert!((0..3).any(keeps_the_hashes));
}
