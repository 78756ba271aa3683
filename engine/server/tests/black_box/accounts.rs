//! Every memory account under pressure: its consumer stalls on a full server, and its producer does not stop.
//!
//! `PINION_TEST_MAXMEMORY_MB` sets another size than 256. With `--nocapture`, each test prints its figures.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, fs, thread};

use cache::Account;
use redis::{Connection, ConnectionLike};
use rustix::fs::{CWD, Mode, mkfifoat};
use testkit::{RawConnection, Server, exchange, path_text, query, read_until, run, wait_for_field, wait_until};

use crate::cluster::{self, Member};
use crate::cluster_changes::StopOnDrop;

/// Defines one test per account. An account that is missing here does not compile.
macro_rules! drivers {
    ($($(#[$attribute:meta])? $account:ident => $driver:ident,)+) => {
        const _: fn(Account) = |account| match account { $(Account::$account => {})+ };

        mod stays_bounded {
            $(#[test]
            $(#[$attribute])?
            fn $driver() {
                super::$driver(super::Account::$account);
            })+
        }
    };
}

drivers! {
    #[ignore = "slow"] Requests => requests,
    Replies => replies,
    Messages => messages,
    #[ignore = "slow"] RemovedValues => removed_values,
    #[ignore = "slow"] Pending => pending,
    #[ignore = "slow"] Subscriptions => subscriptions,
    #[ignore = "slow"] Tracking => tracking,
    Snapshot => snapshot,
    #[ignore = "slow"] Replication => replication,
    #[ignore = "slow"] Links => links,
    #[ignore = "slow"] Logs => logs,
    #[ignore = "slow"] Spares => spares,
    #[ignore = "slow"] Connections => connections,
    #[ignore = "slow"] Metadata => metadata,
    #[ignore = "slow"] Ssd => ssd,
    #[ignore = "slow"] Scripts => scripts,
}

const VALUE_BYTES: usize = 1000;

fn limit_bytes() -> usize {
    env::var("PINION_TEST_MAXMEMORY_MB").map_or(256, |text| text.parse().unwrap()) << 20
}

fn start(flags: &[&str]) -> Server {
    Server::start(&[&["--maxmemory", &limit_bytes().to_string(), "--rdbcompression", "no"], flags].concat())
}

/// A field of INFO. Some sections take too long to be polled.
fn field(client: &mut Connection, name: &str) -> String {
    let text: String = query(client, "INFO memory stats persistence replication");
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap().to_owned()
}

fn number(client: &mut Connection, name: &str) -> usize {
    field(client, name).parse().unwrap()
}

/// The size of the data, what an account holds, and its bound.
fn sample(client: &mut Connection, account: Account) -> [usize; 3] {
    let text: String = query(client, "INFO memory");
    let after =
        |text: &str, name: &str| text.split_once(name).unwrap().1.split([',', '\r']).next().unwrap().parse().unwrap();
    let line = text.split_once(&format!("pinion_account_{}:", account.name())).unwrap().1;
    [after(&text, "used_memory_dataset:"), after(line, "bytes="), after(line, "limit=")]
}

/// The client library is not optimized in tests, and would take longer than the server.
pub fn encode(words: &[&str]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len());
    words.iter().for_each(|word| bytes.extend(["$", &word.len().to_string(), "\r\n", word, "\r\n"]));
    bytes.into_bytes()
}

/// Sends `count` commands in pipelines, without replies. `check` finds their errors in INFO.
pub fn send(client: &mut Connection, count: usize, command: impl Fn(usize) -> Vec<u8>) {
    for from in (0..count).step_by(1000) {
        let mut requests = vec![encode(&["CLIENT", "REPLY", "OFF"])];
        requests.extend((from..count.min(from + 1000)).map(&command));
        requests.push(encode(&["CLIENT", "REPLY", "ON"]));
        client.req_packed_command(&requests.concat()).unwrap();
    }
}

/// Writes new keys of about `bytes` in total.
fn write_keys(client: &mut Connection, prefix: &str, bytes: usize) {
    let value = "v".repeat(VALUE_BYTES);
    send(client, bytes / VALUE_BYTES, |number| encode(&["SET", &format!("{prefix}:{number}"), &value]));
}

/// A client that sends `bytes` as fast as the server takes them, and reads nothing. Its socket buffers are small.
#[expect(clippy::disallowed_methods, reason = "the thread ends with its socket")]
pub fn flood(server: &Server, bytes: Vec<u8>) -> UnixStream {
    let stream = UnixStream::connect(server.unix_path()).unwrap();
    stream.set_read_timeout(Some(testkit::WAIT_TIMEOUT)).unwrap();
    let mut sender = stream.try_clone().unwrap();
    thread::spawn(move || sender.write_all(&bytes));
    stream
}

/// Sets its flag when it is dropped, also by a panic.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Fills the server, runs `drive`, and checks the resident size, the data that is kept and the errors.
fn check<T>(server: &Server, account: Account, drive: impl FnOnce(&mut Connection) -> T) {
    let (mut client, limit) = (server.client(), limit_bytes());
    write_keys(&mut client, "old", limit + limit / 8);
    let status = |name| server.status_bytes(name) as usize;
    wait_until("the limit has followed the program's own memory", || {
        write_keys(&mut client, "more", limit / 64);
        status("VmRSS:") <= limit + limit / 100
    });
    fs::write(format!("/proc/{}/clear_refs", server.pid()), "5").unwrap();
    let [before, ..] = sample(&mut client, account);
    let is_done = AtomicBool::new(false);
    let (least, most_held) = thread::scope(|scope| {
        let watcher = scope.spawn(|| {
            let (mut client, mut least, mut most_held) = (server.client(), before, 0);
            loop {
                let is_last = is_done.load(Ordering::Relaxed);
                let [data, held, _] = sample(&mut client, account);
                (least, most_held) = (least.min(data), most_held.max(held));
                if is_last {
                    return (least, most_held);
                }
                thread::park_timeout(Duration::from_millis(10));
            }
        });
        let stop = Stop(&is_done);
        let _stalled = drive(&mut client);
        drop(stop);
        watcher.join().unwrap()
    });
    let outside = if account == Account::Scripts { sample(&mut client, account)[2] } else { 0 };
    let (peak, kept) = (status("VmHWM:").saturating_sub(outside) as f64 / limit as f64, least as f64 / before as f64);
    let figures = format!("{}: peak {peak:.3}, data kept {kept:.3}, held up to {most_held} bytes", account.name());
    println!("{figures}");
    assert!(peak <= 1.05 && kept >= 0.85, "{figures}");
    // INFO cannot run during a script.
    assert!(most_held >= 256 << 10 || account == Account::Scripts, "the driver misses its account: {figures}");
    // Only subscriptions are refused, since nothing drains them.
    let errors: String = query(&mut client, "INFO errorstats");
    assert_eq!(errors.contains("OOM"), account == Account::Subscriptions, "{errors}");
    assert!(!errors.contains("errorstat_ERR") || account == Account::Scripts, "{errors}");
}

fn requests(account: Account) {
    let (server, value) = (start(&[]), "v".repeat(limit_bytes() / 64));
    check(&server, account, |client| {
        let upload = encode(&["SET", "upload", &value]);
        let queued = encode(&["SET", "k", &value[..VALUE_BYTES]]).repeat(value.len() / VALUE_BYTES);
        let transaction = [&encode(&["CLIENT", "REPLY", "OFF"])[..], &encode(&["MULTI"]), &queued].concat();
        let unfinished = [&upload[..upload.len() - 100], &transaction].repeat(8);
        let stalled = Vec::from_iter(unfinished.into_iter().map(|bytes| flood(&server, bytes.to_vec())));
        wait_until("stalled senders are closed", || number(client, "evicted_clients") > 0);
        send(client, 3, |_| upload.clone());
        stalled
    });
}

fn replies(account: Account) {
    let server = start(&[]);
    check(&server, account, |client| {
        send(client, 20, |_| encode(&["RPUSH", "list", &"v".repeat(VALUE_BYTES)]));
        let stalled = [(); 200].map(|()| flood(&server, encode(&["LRANGE", "list", "0", "-1"]).repeat(5000)));
        wait_until("a stalled reader is closed", || {
            assert_eq!(run(client, "LLEN list"), "int(20)");
            number(client, "evicted_clients") > 0
        });
        stalled
    });
}

fn messages(account: Account) {
    let server = start(&[]);
    check(&server, account, |client| {
        // Small messages are copied for each subscriber, and large ones are shared.
        let cases = [
            ("SUBSCRIBE", 40, VALUE_BYTES, 40),
            ("SUBSCRIBE", 40, 100 * VALUE_BYTES, 2),
            ("PSUBSCRIBE", 40, 100 * VALUE_BYTES, 2),
            ("SUBSCRIBE", 400, 5 * VALUE_BYTES, 4),
        ];
        cases.map(|(command, count, bytes, divisor)| {
            let (channel, message) = (format!("{command}:{bytes}"), "m".repeat(bytes));
            // Each has a pattern of its own.
            let name = |number| channel.clone() + &"*".repeat(if command == "PSUBSCRIBE" { number } else { 0 });
            let stalled = Vec::from_iter((0..count).map(|number| flood(&server, encode(&[command, &name(number)]))));
            wait_until("all have subscribed", || query::<usize>(client, &format!("PUBLISH {channel} m")) == count);
            send(client, limit_bytes() / divisor / bytes, |_| encode(&["PUBLISH", &channel, &message]));
            assert_eq!(run(client, &format!("PUBLISH {channel} m")), "int(0)");
            stalled
        })
    });
}

fn removed_values(account: Account) {
    let (server, value) = (start(&[]), "v".repeat(limit_bytes() / 128));
    check(&server, account, |client| {
        [(); 24].map(|()| {
            send(client, 1, |_| encode(&["SET", "large", &value]));
            let mut reader = UnixStream::connect(server.unix_path()).unwrap();
            exchange(&mut reader, b"GET large\r\n", b"$");
            reader
        })
    });
}

fn pending(account: Account) {
    let directory = tempfile::tempdir().unwrap();
    let (count, path) = (limit_bytes() >> 19, |name: String| directory.path().join(name));
    fs::write(path("0".into()), vec![b'v'; 1 << 19]).unwrap();
    (1..count).for_each(|number| fs::hard_link(path("0".into()), path(number.to_string())).unwrap());
    let root = path_text(directory.path());
    let origin = format!("[[origin]]\nname = 'f'\nurl = 'file://{root}'\nkey = 'f:{{id:text}}'\ntimeout-ms = 60000\n");
    fs::write(path("pinion.toml".into()), origin).unwrap();
    let server = Server::start(&[path_text(&path("pinion.toml".into())), "--maxmemory", &limit_bytes().to_string()]);
    check(&server, account, |_| {
        let get = |number: usize| encode(&["GET", &format!("f:{number}")]);
        let stalled = flood(&server, (0..count).rev().flat_map(get).collect());
        let mut reader = flood(&server, (0..count).flat_map(get).collect());
        let reply = [&b"$524288\r\n"[..], &[b'v'; 1 << 19], b"\r\n"].concat();
        (0..count).for_each(|_| exchange(&mut reader, b"", &reply));
        stalled
    });
}

fn subscriptions(account: Account) {
    let server = start(&[]);
    check(&server, account, |_| {
        let (mut subscriber, name) = (server.client(), "c".repeat(100));
        let refusal = (0..limit_bytes() / 10_000).find_map(|round| {
            let names = Vec::from_iter((0..100).map(|number| format!("{name}:{round}:{number}")));
            subscriber.send_packed_command(&redis::cmd("SUBSCRIBE").arg(&names).get_packed_command()).unwrap();
            names.iter().find_map(|_| subscriber.recv_response().and_then(redis::Value::extract_error).err())
        });
        assert!(refusal.unwrap().to_string().contains("subscriptions and blocked commands exceed"));
        subscriber
    });
}

fn tracking(account: Account) {
    let server = start(&["--tracking-table-max-keys", "0"]);
    check(&server, account, |client| {
        // It is not subscribed, so it gets no invalidations.
        let mut other = server.client();
        assert_eq!(
            run(client, &format!("CLIENT TRACKING on REDIRECT {}", query::<u64>(&mut other, "CLIENT ID"))),
            "ok"
        );
        send(client, limit_bytes() / 1000, |number| encode(&["GET", &format!("{number:0200}")]));
        other
    });
}

fn snapshot(account: Account) {
    let mut server = start(&[]);
    check(&server, account, |client| {
        let replica = flood(&server, b"REPLCONF capa eof\r\nPSYNC ? -1\r\n".to_vec());
        wait_until("the snapshot starts", || query::<String>(client, "INFO replication").contains("send_bulk"));
        write_keys(client, "new", limit_bytes() / 2);
        replica
    });
    server.log_line("writes are waiting, because the snapshot account is full");
}

fn replication(account: Account) {
    let server = start(&[]);
    let replica = start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    wait_for_field(&mut replica.client(), "master_link_status", "up");
    check(&server, account, |client| {
        replica.freeze();
        write_keys(client, "new", limit_bytes() / 2);
        wait_for_field(client, "connected_slaves", "0");
    });
}

fn links(account: Account) {
    let limit = limit_bytes().to_string();
    let members = ["0 16381", "16382 16382", "16383 16383"].map(|slots| {
        let member =
            Member::start_with(&["--maxmemory", &limit, "--cluster-proxy", "yes", "--cluster-node-timeout", "5000"]);
        assert_eq!(member.ask(&format!("CLUSTER ADDSLOTSRANGE {slots}")), "ok");
        member
    });
    cluster::join(&members);
    cluster::wait_for_voters(&members);
    let (server, value) = (&members[0].server, "v".repeat(10 * VALUE_BYTES));
    let key = (0..).map(|number: u32| number.to_string()).find(|key| cache::slot(key.as_bytes()) == 16383).unwrap();
    check(server, account, |client| {
        members[2].server.freeze();
        let requests = encode(&["SET", &key, &value]).repeat(limit_bytes() / 40 / value.len());
        let mut senders = [(); 40].map(|()| flood(server, requests.clone()));
        // The link times out, which ends the requests that were waiting for it.
        senders.iter_mut().for_each(|sender| exchange(sender, b"", b"-"));
        assert_eq!(run(client, "PING"), r#"simple-string("PONG")"#);
    });
}

fn logs(account: Account) {
    let (server, word) = (start(&["--slowlog-max-len", "100000000"]), "k".repeat(120));
    check(&server, account, |client| {
        assert_eq!(run(client, "CONFIG SET slowlog-log-slower-than 0"), "ok");
        send(client, limit_bytes() / 8000, |_| encode(&[&["COMMAND", "INFO"][..], &[word.as_str(); 30]].concat()));
    });
}

fn spares(account: Account) {
    let (server, value) = (start(&[]), "v".repeat(limit_bytes() / 128));
    check(&server, account, |client| {
        for _ in 0..100 {
            send(client, 4, |number| encode(&["SET", &format!("large:{number}"), &value]));
            run(client, "DEL large:0 large:1 large:2 large:3");
        }
    });
}

fn connections(account: Account) {
    let server = start(&[]);
    check(&server, account, |_| {
        let mut idle = [(); 400].map(|()| server.connect());
        idle.iter_mut().for_each(|client| exchange(client, b"PING\r\n", b"+PONG\r\n"));
        idle
    });
}

fn metadata(account: Account) {
    let server = start(&[]);
    check(&server, account, |client| {
        send(client, limit_bytes() / 400, |number| encode(&["VDEL", &format!("gone:{number}"), "VER", "1"]));
    });
}

fn start_with_ssd(directory: &tempfile::TempDir) -> Server {
    let (path, size) = (path_text(directory.path()), (2 * limit_bytes()).to_string());
    start(&["--l2-path", path, "--l2-index-path", path, "--l2-size", &size, "--l2-queue-us", "10000000"])
}

fn ssd(account: Account) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let server = start_with_ssd(&directory);
    check(&server, account, |client| write_keys(client, "new", limit_bytes()));
}

#[test]
#[ignore = "slow"]
fn a_client_burst_that_reads_large_values_from_the_ssd_stays_within_the_limit() {
    for (count, bytes) in [(400, 200_000), (32, limit_bytes() / 100)] {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let (server, value) = (start_with_ssd(&directory), "v".repeat(bytes));
        let mut client = server.client();
        for key in (0..count).map(|number| number.to_string()) {
            send(&mut client, 1, |_| encode(&["SET", &key, &value]));
            assert_eq!(run(&mut client, &format!("PINION DEMOTE {key}")), "int(1)");
        }
        check(&server, Account::Ssd, |_| {
            let mut readers = Vec::from_iter((0..count).map(|_| server.connect()));
            server.freeze();
            // STRLEN would not read a value that is stored in chunks.
            let read = |key: usize| format!("GETRANGE {key} -1 -1\r\n");
            (0..).zip(&mut readers).for_each(|(key, it)| it.write_all(read(key).as_bytes()).unwrap());
            server.signal("-CONT");
            let replies = Vec::from_iter(readers.iter_mut().map(|reader| read_until(reader, b"\r\n")));
            let [found, dropped] = [b"$1\r\n", b"$0\r\n"].map(|it| replies.iter().filter(|reply| *reply == it).count());
            // The writes that fill the server drop about 1 in 5,000 of these keys, whose fingerprints collide.
            assert!(found + dropped == count && dropped <= 2, "{found} found, {dropped} dropped");
        });
    }
}

fn scripts(account: Account) {
    let server = start(&["--script-memory-limit", "32mb"]);
    check(&server, account, |client| {
        let script = "redis.call('SET', 'k', 1) local t = {} for i = 1, 1e9 do t[i] = string.rep('x', 1000) .. i end";
        let error = redis::cmd("EVAL").arg(script).arg(0).exec(client).unwrap_err();
        assert!(error.to_string().contains("script-memory-limit"), "{error}");
    });
}

/// Writes as fast as the server allows, until `is_done`.
fn write_until(client: &mut Connection, mut is_done: impl FnMut(&mut Connection) -> bool) {
    (0..100_000)
        .find(|round| {
            write_keys(client, &format!("new:{round}"), 1 << 20);
            is_done(client)
        })
        .expect("it ends");
}

#[test]
#[ignore = "slow"]
fn a_save_and_an_aof_rewrite_finish_under_writes() {
    let server = start(&[]);
    check(&server, Account::Snapshot, |client| {
        run(client, "BGSAVE");
        write_until(client, |client| number(client, "rdb_bgsave_in_progress") == 0);
        assert_eq!(field(client, "rdb_last_bgsave_status"), "ok");
        assert_eq!(run(client, "CONFIG SET appendonly yes"), "ok");
        write_until(client, |client| number(client, "aof_base_size") > limit_bytes() / 4);
        assert_eq!(field(client, "aof_last_bgrewrite_status"), "ok");
    });
}

/// Syncs a replica of the same size over a link of `bytes_per_s`, while writes saturate the primary.
#[expect(clippy::disallowed_methods, reason = "the thread ends with its socket")]
fn check_full_sync(bytes_per_s: u32) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (server, replica) = (start(&["--dir", path_text(directory.path())]), start(&[]));
    let (listener, is_fast) =
        (TcpListener::bind("127.0.0.1:0").unwrap(), &*Box::leak(Box::new(AtomicBool::new(false))));
    let (port, relay_port) = (server.port, listener.local_addr().unwrap().port());
    thread::spawn(move || -> io::Result<()> {
        let (mut down, mut up) = (RawConnection::accept(&listener), RawConnection::open(port));
        // The primary may be silent for long, and the replica may be slow to take more.
        for socket in [&down, &up] {
            socket.set_read_timeout(None)?;
            socket.set_write_timeout(None)?;
        }
        let (mut acks, mut to_primary, mut buffer) = (down.duplicate(), up.duplicate(), vec![0; 1 << 17]);
        thread::spawn(move || io::copy(&mut acks, &mut to_primary));
        while let count @ 1.. = up.read(&mut buffer)? {
            down.write_all(&buffer[..count])?;
            if !is_fast.load(Ordering::Relaxed) {
                thread::park_timeout(Duration::from_secs(count as u64) / bytes_per_s);
            }
        }
        Ok(())
    });
    let mut reader = replica.client();
    check(&server, Account::Replication, |client| {
        assert_eq!(run(&mut reader, &format!("REPLICAOF 127.0.0.1 {relay_port}")), "ok");
        write_until(client, |client| {
            assert!(number(client, "sync_full") <= 1);
            field(&mut reader, "master_link_status") == "up"
        });
        write_keys(client, "last", limit_bytes() / 32);
        is_fast.store(true, Ordering::Relaxed);
        wait_until("the replica has all keys", || {
            run(client, "WAIT 1 100") == "int(1)" && run(client, "DBSIZE") == run(&mut reader, "DBSIZE")
        });
        assert_eq!(number(client, "sync_full"), 1);
    });
    let resident = number(&mut reader, "used_memory_rss") as f64 / limit_bytes() as f64;
    println!("replica: resident {resident:.3}");
    assert!(resident <= 1.05, "{resident}");
}

#[test]
fn the_two_backlogs_of_a_replica_share_the_size_of_one() {
    const BACKLOG_BYTES: usize = 4 << 20;
    let flags = ["--appendonly", "yes", "--repl-backlog-size", "4mb"];
    let follow = |primary: &Server| {
        let replica = start(&[&flags[..], &["--replicaof", &format!("127.0.0.1 {}", primary.port)]].concat());
        wait_for_field(&mut replica.client(), "master_link_status", "up");
        replica
    };
    let primary = start(&flags);
    let (replica, mut client) = (follow(&primary), primary.client());
    let mut reader = replica.client();
    let mut check_after_writes = |own_bytes: std::ops::Range<usize>| {
        wait_until("the replica's backlogs have their sizes", || {
            write_keys(&mut client, "k", BACKLOG_BYTES);
            assert_eq!(run(&mut client, "WAIT 1 0"), "int(1)");
            let is_own_sized = own_bytes.contains(&number(&mut reader, "mem_replication_backlog"));
            number(&mut reader, "aof_rewrites") > 0 && is_own_sized
        });
        wait_until("the AOF has the writes", || sample(&mut reader, Account::Replication)[1] < BACKLOG_BYTES * 3 / 2);
    };
    check_after_writes(1..BACKLOG_BYTES / 8);
    let _chained = follow(&replica);
    check_after_writes(BACKLOG_BYTES * 3 / 8..BACKLOG_BYTES * 5 / 8);
}

#[test]
#[ignore = "slow"]
fn a_full_sync_finishes_under_saturating_writes() {
    check_full_sync(50_000_000);
}

#[test]
#[ignore = "slow"]
fn a_full_sync_over_a_slow_link_finishes_under_saturating_writes() {
    check_full_sync(5_000_000);
}

#[test]
#[ignore = "slow"]
fn a_full_sync_waits_for_a_stalled_save_of_the_data_that_it_replaces() {
    let directory = tempfile::tempdir().unwrap();
    let servers = [start(&[]), start(&["--dir", path_text(directory.path())])];
    let [mut primary, mut replica] = servers.each_ref().map(Server::client);
    write_keys(&mut primary, "new", limit_bytes() * 2 / 3);
    write_keys(&mut replica, "old", limit_bytes() * 2 / 3);
    mkfifoat(CWD, directory.path().join("temp-pinion-dump.rdb"), Mode::RWXU).unwrap();
    assert!(run(&mut replica, "BGSAVE").contains("started"));
    assert_eq!(run(&mut replica, &format!("REPLICAOF 127.0.0.1 {}", servers[0].port)), "ok");
    wait_for_field(&mut replica, "master_link_status", "up");
    assert_eq!(run(&mut replica, "DBSIZE"), run(&mut primary, "DBSIZE"));
    let peak = servers[1].status_bytes("VmHWM:") as f64 / limit_bytes() as f64;
    assert!(peak <= 1.05, "{peak}");
}

#[test]
#[ignore = "slow"]
fn a_save_that_stalls_after_a_flush_stays_within_the_limit() {
    let directory = tempfile::tempdir().unwrap();
    let server = start(&["--dir", path_text(directory.path())]);
    let mut client = server.client();
    write_keys(&mut client, "old", limit_bytes() * 2 / 3);
    mkfifoat(CWD, directory.path().join("temp-pinion-dump.rdb"), Mode::RWXU).unwrap();
    assert!(run(&mut client, "BGSAVE").contains("started"));
    assert_eq!(run(&mut client, "FLUSHDB"), "ok");
    // Two thirds would fill a debug build to 98%, and its allocator can take the rest for a moment.
    write_keys(&mut client, "new", limit_bytes() * 5 / 8);
    assert_eq!(query::<usize>(&mut client, "DBSIZE"), limit_bytes() * 5 / 8 / VALUE_BYTES);
    let peak = server.status_bytes("VmHWM:") as f64 / limit_bytes() as f64;
    assert!(peak <= 1.05, "{peak}");
}

#[test]
fn large_results_do_not_cost_a_replica_its_link() {
    let server = start(&[]);
    let replica = start(&["--replicaof", &format!("127.0.0.1 {}", server.port)]);
    wait_for_field(&mut replica.client(), "master_link_status", "up");
    let (mut client, mut report) = (server.client(), redis::pipe());
    run(&mut client, &format!("SETBIT bitmap {} 1", limit_bytes() / 2));
    (0..6).for_each(|_| _ = report.atomic().cmd("BITOP").arg(&["NOT", "result", "bitmap"]));
    (0..2).for_each(|_| report.exec(&mut client).unwrap());
    wait_until("the replica has the results", || run(&mut client, "WAIT 1 100") == "int(1)");
    assert_eq!(number(&mut client, "sync_full"), 1);
}

#[test]
fn a_frozen_node_does_not_stop_publishers_for_good() {
    let mut members = [(); 3].map(|()| Member::start_with(&["--maxmemory", "128mb"]));
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    cluster::join(&members);
    cluster::wait_for_voters(&members);
    members[2].server.freeze();
    let (mut client, message) = (members[0].server.client(), "m".repeat(200 * VALUE_BYTES));
    client.set_write_timeout(Some(testkit::WAIT_TIMEOUT)).unwrap();
    send(&mut client, 400, |_| encode(&["PUBLISH", "news", &message]));
    // Messages queue up for the frozen node only during an attempt to reconnect.
    let has_ended = &AtomicBool::new(false);
    let dropped = format!("dropped a message for node 127.0.0.1:{}", members[2].server.port);
    thread::scope(|scope| {
        let _end = StopOnDrop(has_ended);
        scope.spawn(|| {
            while !has_ended.load(Ordering::Relaxed) {
                send(&mut client, 10, |_| encode(&["PUBLISH", "news", &message]));
            }
        });
        members[0].server.log_line(&dropped);
    });
    wait_until("the buffers are freed", || sample(&mut client, Account::Links)[1] < 1 << 20);
}

#[test]
fn uploads_beyond_the_bound_wait_and_are_all_stored() {
    let (server, value) = (start(&[]), "v".repeat(limit_bytes() / 16));
    let mut client = server.client();
    let upload = encode(&["SET", "upload", &value]);
    let (head, rest) = upload.split_at(10_000);
    let mut uploaders = [(); 16].map(|()| server.connect());
    uploaders.iter_mut().for_each(|uploader| uploader.write_all(head).unwrap());
    wait_until("some wait", || number(&mut client, "pinion_request_waits") > 0);
    thread::scope(|scope| uploaders.iter_mut().for_each(|it| _ = scope.spawn(|| exchange(it, rest, b"+OK\r\n"))));
}

/// A full server whose accounts have bounds of 2 to 3 MiB.
pub fn start_small() -> (Server, Connection) {
    let server = Server::start(&["--maxmemory", "80mb"]);
    let mut client = server.client();
    write_keys(&mut client, "old", 80 << 20);
    (server, client)
}

#[test]
fn a_pipeline_that_is_written_before_it_is_read_finishes_on_a_full_server() {
    let (server, _) = start_small();
    let (mut stream, value) = (UnixStream::connect(server.unix_path()).unwrap(), "v".repeat(VALUE_BYTES));
    let replies = format!("+OK\r\n${VALUE_BYTES}\r\n{value}\r\n").repeat(6000);
    let requests = [encode(&["SET", "k", &value]), encode(&["GET", "k"])].concat().repeat(6000);
    exchange(&mut stream, &requests, replies.as_bytes());
}

/// A server with a list of 2 MB.
fn start_with_list(flags: &[&str]) -> Server {
    let server = Server::start(&[&["--maxmemory", "80mb"], flags].concat());
    send(&mut server.client(), 2000, |_| encode(&["RPUSH", "list", &"v".repeat(VALUE_BYTES)]));
    server
}

/// Has 60 clients of such a server send `request` at once.
fn herd(flags: &[&str], request: &str) -> (Server, [UnixStream; 60]) {
    let server = start_with_list(flags);
    let readers = [(); 60].map(|()| flood(&server, request.into()));
    (server, readers)
}

#[test]
fn large_reads_of_many_clients_wait_for_each_other() {
    let (server, readers) = herd(&["--threads", "1"], "LRANGE list 0 -1\r\n");
    let mut client = server.client();
    wait_until("the first stalled readers are closed", || {
        assert!(sample(&mut client, Account::Replies)[1] < 48 << 20);
        assert_eq!(query::<Vec<String>>(&mut client, "LRANGE list 0 9").len(), 10);
        number(&mut client, "evicted_clients") > 0
    });
    readers.iter().for_each(|reader| _ = reader.shutdown(Shutdown::Both));
    assert_eq!(query::<Vec<String>>(&mut client, "LRANGE list 0 -1").len(), 2000);
    assert!(!query::<String>(&mut client, "INFO errorstats").contains("errorstat"));
}

#[test]
fn scripts_with_large_replies_wait_for_each_other() {
    let request = "EVAL \"return redis.call('LRANGE', KEYS[1], 0, -1)\" 1 list\r\n";
    let (server, readers) = herd(&["--threads", "1"], request);
    let mut client = server.client();
    wait_until("the first stalled readers are closed", || {
        assert!(sample(&mut client, Account::Replies)[1] < 48 << 20);
        assert_eq!(run(&mut client, "EVAL return(1) 0"), "int(1)");
        number(&mut client, "evicted_clients") > 0
    });
    readers.iter().for_each(|reader| _ = reader.shutdown(Shutdown::Both));
    assert!(!query::<String>(&mut client, "INFO errorstats").contains("errorstat"));
}

#[test]
fn large_key_listings_take_turns() {
    const COUNT: usize = 30_000;
    let server = Server::start(&["--maxmemory", "100mb", "--maxmemory-policy", "noeviction"]);
    let mut client = server.client();
    send(&mut client, COUNT, |number| encode(&["SET", &format!("{number:0992}"), "v"]));
    let reply_bytes = format!("*{COUNT}\r\n").len() + COUNT * 1000;
    let mut readers = Vec::from_iter((0..6).map(|_| flood(&server, "KEYS *\r\nECHO end\r\n".into())));
    while !readers.is_empty() {
        let has_reply = |reader: &UnixStream| rustix::io::ioctl_fionread(reader).unwrap() > 0;
        wait_until("a reply is complete", || {
            assert!(sample(&mut client, Account::Replies)[1] < 2 * reply_bytes);
            assert_eq!(query::<Vec<String>>(&mut client, "KEYS *12345").len(), 1);
            readers.iter().any(has_reply)
        });
        let mut reader = readers.swap_remove(readers.iter().position(has_reply).unwrap());
        let mut reply = vec![0; reply_bytes + 9];
        reader.read_exact(&mut reply).unwrap();
        assert!(reply.starts_with(b"*30000\r\n") && reply.ends_with(b"\r\n$3\r\nend\r\n"));
    }
}

#[test]
fn key_listings_that_cannot_wait_are_refused_once_unread_replies_are_far_too_many() {
    let server = Server::start(&["--maxmemory", "100mb", "--maxmemory-policy", "noeviction"]);
    let mut client = server.client();
    send(&mut client, 20_000, |number| encode(&["SET", &format!("{number:0992}"), "v"]));
    let readers = [(); 30].map(|()| flood(&server, "MULTI\r\nKEYS *\r\nEXEC\r\n".into()));
    wait_until("one is refused", || query::<String>(&mut client, "INFO errorstats").contains("TRYAGAIN"));
    readers.iter().for_each(|reader| _ = reader.shutdown(Shutdown::Both));
}

#[test]
fn long_replies_that_need_memory_to_begin_wait_for_each_other() {
    let server = Server::start(&["--maxmemory", "80mb", "--threads", "1"]);
    let mut client = server.client();
    send(&mut client, 100_000, |number| encode(&["SADD", "set", &number.to_string()]));
    let _readers = [(); 24].map(|()| flood(&server, b"ZUNION 2 set set\r\n".into()));
    wait_until("the first stalled readers are closed", || {
        assert!(sample(&mut client, Account::Replies)[1] < 48 << 20);
        number(&mut client, "evicted_clients") > 0
    });
}

#[test]
fn large_replies_that_cannot_wait_are_refused_before_they_double_the_memory() {
    let request = format!("MULTI\r\n{}", "SORT list BY weight:* ALPHA\r\n".repeat(4));
    let (server, queued) = (start_with_list(&[]), format!("+OK\r\n{}", "+QUEUED\r\n".repeat(4)));
    // Only those that begin in the same tick cannot wait, and a busy host can end a tick after a few.
    wait_until("some are refused", || {
        let mut readers = [(); 120].map(|()| UnixStream::connect(server.unix_path()).unwrap());
        readers.iter_mut().for_each(|reader| exchange(reader, request.as_bytes(), queued.as_bytes()));
        server.freeze();
        readers.iter_mut().for_each(|reader| reader.write_all(b"EXEC\r\n").unwrap());
        server.signal("-CONT");
        (0..20).any(|_| query::<String>(&mut server.client(), "INFO errorstats").contains("TRYAGAIN"))
    });
}

#[test]
fn large_replies_of_transactions_are_written_as_they_are_read() {
    let (server, _readers) = herd(&[], &format!("MULTI\r\n{}EXEC\r\n", "LRANGE list 0 -1\r\n".repeat(4)));
    let mut client = server.client();
    wait_until("all have run", || query::<String>(&mut client, "INFO commandstats").contains("exec:calls=60,"));
    assert!(sample(&mut client, Account::Replies)[1] < 48 << 20);
    assert!(!query::<String>(&mut client, "INFO errorstats").contains("errorstat"));
}

#[test]
fn a_small_upload_does_not_wait_for_large_ones() {
    let (server, mut client) = start_small();
    let upload = encode(&["SET", "upload", &"v".repeat(2 << 20)]);
    let _unfinished = [(); 8].map(|()| flood(&server, upload[..100_000].to_vec()));
    wait_until("some wait", || number(&mut client, "pinion_request_waits") > 0);
    exchange(&mut server.connect(), &encode(&["SET", "k", &"v".repeat(200_000)]), b"+OK\r\n");
    assert_eq!(number(&mut client, "evicted_clients"), 0);
}

#[test]
#[ignore = "slow"]
fn a_client_that_reads_slowly_is_not_closed() {
    let (server, mut client) = start_small();
    send(&mut client, 16_000, |_| encode(&["RPUSH", "list", &"v".repeat(VALUE_BYTES)]));
    let mut reader = server.connect();
    reader.write_all(&encode(&["LRANGE", "list", "0", "-1"])).unwrap();
    for _ in 0..120 {
        reader.read_exact(&mut [0; 15_000]).unwrap();
        thread::park_timeout(Duration::from_millis(100));
    }
    assert_eq!(number(&mut client, "evicted_clients"), 0);
}
