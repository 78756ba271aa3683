//! Clients cannot tell four event loops from one.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use harness::order::{self, Recorder};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tempfile::TempDir;
use testkit::{Server, info_field, path_text, read_until, run, wait_for_field, wait_for_reply};

const CLIENT_COUNT: usize = 6;

trait Connection: Read + Write {}

impl<T: Read + Write> Connection for T {}

/// Runs concurrent clients for `rounds` of `pipelines` each, with `between` after each round. Checks their histories.
fn check(server: &Server, [rounds, pipelines]: [usize; 2], between: impl FnMut()) -> Result<usize, String> {
    order::check(&record(server, [rounds, pipelines], between))
}

fn record(server: &Server, [rounds, pipelines]: [usize; 2], mut between: impl FnMut()) -> Vec<Recorder> {
    let (clock, start) = (AtomicU64::new(0), Barrier::new(CLIENT_COUNT));
    let now = || clock.fetch_add(1, Ordering::SeqCst);
    let mut recorders: [_; CLIENT_COUNT] = std::array::from_fn(Recorder::new);
    recorders[0] = Recorder::memcached(0);
    let round = |recorder: &mut Recorder, seed: usize| {
        let mut connection: Box<dyn Connection> =
            if recorder.is_memcached() { Box::new(server.connect_memcached()) } else { Box::new(server.connect()) };
        let mut rng = StdRng::seed_from_u64(seed as u64);
        start.wait();
        for _ in 0..pipelines {
            connection.write_all(&recorder.pipeline(&mut rng, 5, now())).unwrap();
            read_replies(&mut connection, recorder, now);
        }
    };
    for number in 0..rounds {
        thread::scope(|scope| {
            for (recorder, seed) in recorders.iter_mut().zip(number * CLIENT_COUNT..) {
                scope.spawn(move || round(recorder, seed));
            }
        });
        between();
    }
    recorders.into()
}

fn read_replies(connection: &mut impl Read, recorder: &mut Recorder, now: impl Fn() -> u64) {
    let mut buffer = [0; 4096];
    while recorder.pending_count() > 0 {
        let count = connection.read(&mut buffer).unwrap();
        assert!(count > 0, "the server has closed the connection");
        recorder.receive(&buffer[..count], now()).unwrap();
    }
}

/// Stops a server, and returns the states in the incremental files of its AOF.
fn observe_aof(server: Server, directory: &Path) -> Recorder {
    server.stop();
    let files = fs::read_dir(directory.join("appendonlydir")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = files.filter(|path| path_text(path).ends_with(".incr.aof")).collect();
    files.sort();
    let mut recorder = Recorder::default();
    files.iter().for_each(|path| recorder.observe(&fs::read(path).unwrap(), u64::MAX).unwrap());
    recorder.end_stream(u64::MAX);
    recorder
}

#[test]
fn the_aof_and_a_replica_hold_only_states_of_that_order() {
    for (policy, pipelines) in [("everysec", 500), ("always", 50)] {
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let start = |directory: &Path, more: &[&str]| {
            let flags = ["--threads", "4", "--dir", path_text(directory), "--appendonly", "yes", "--appendfsync"];
            Server::start(&[&flags[..], &[policy], more].concat())
        };
        let primary = start(directories[0].path(), &[]);
        let replica = start(directories[1].path(), &["--replicaof", "127.0.0.1", &primary.port.to_string()]);
        // The replica's AOF is rewritten after its full sync, and must have all later writes.
        wait_for_field(&mut replica.client(), "master_link_status", "up");
        wait_for_reply(&mut primary.client(), "WAITAOF 1 1 100", |reply| reply.matches("int(1)").count() == 2);
        let (is_done, mut reader) = (AtomicBool::new(false), Recorder::default());
        let mut recorders = thread::scope(|scope| {
            scope.spawn(|| {
                let mut connection = replica.connect();
                for _ in (0..10 * pipelines).take_while(|_| !is_done.load(Ordering::SeqCst)) {
                    connection.write_all(&reader.read_all(0)).unwrap();
                    read_replies(&mut connection, &mut reader, || u64::MAX);
                }
            });
            let recorders = record(&primary, [1, pipelines], || {});
            is_done.store(true, Ordering::SeqCst);
            recorders
        });
        // A primary that stops waits for its replica.
        recorders.extend([observe_aof(primary, directories[0].path()), reader]);
        recorders.push(observe_aof(replica, directories[1].path()));
        order::check(&recorders).unwrap_or_else(|why| panic!("appendfsync {policy}: {why}"));
    }
}

#[test]
fn one_order_explains_the_replies_of_all_clients() {
    let count = check(&Server::start(&["--threads", "4"]), [1, 1000], || {}).unwrap_or_else(|why| panic!("{why}"));
    assert!(count > CLIENT_COUNT * 1000);
}

#[test]
fn a_full_sync_and_a_promotion_leave_a_state_of_that_order() {
    let primary = Server::start(&["--threads", "4"]);
    let (replica, is_done) = (Server::start(&["--threads", "4"]), AtomicBool::new(false));
    let (mut admin, mut reader) = (replica.client(), Recorder::default());
    let mut recorders = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                assert_eq!(run(&mut admin, &format!("REPLICAOF 127.0.0.1 {}", primary.port)), "ok");
                wait_for_field(&mut admin, "master_link_status", "up");
                wait_for_reply(&mut admin, "REPLICAOF NO ONE", |reply| reply == "ok");
                let mut connection = replica.connect();
                connection.write_all(&reader.read_all(0)).unwrap();
                read_replies(&mut connection, &mut reader, || u64::MAX);
            }
        });
        let recorders = record(&primary, [1, 1000], || {});
        is_done.store(true, Ordering::SeqCst);
        recorders
    });
    recorders.push(reader);
    order::check(&recorders).unwrap_or_else(|why| panic!("{why}"));
}

fn start_with_ssd() -> (Server, TempDir) {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = path_text(directory.path());
    let tier = ["--l2-path", path, "--l2-index-path", path, "--l2-size", "1gb", "--l2-queue-us", "10000000"];
    (Server::start(&[&["--threads", "4", "--maxmemory", "256mb"], &tier[..]].concat()), directory)
}

#[test]
fn a_blocked_client_does_not_take_a_key_on_the_ssd_for_missing() {
    let (server, _directory) = start_with_ssd();
    let (mut client, mut blocked) = (server.client(), server.connect());
    for (before, command, after) in [
        (
            "XGROUP CREATE a g $ MKSTREAM",
            "XREADGROUP GROUP g w BLOCK 0 STREAMS a >",
            "PINION DEMOTE a,PING,XADD a * f job",
        ),
        ("SELECT 1,RPUSH b job,PINION DEMOTE b", "BLPOP b 0", "SWAPDB 0 1"),
    ] {
        before.split(',').for_each(|command| _ = run(&mut client, command));
        write!(blocked, "{command}\r\n").unwrap();
        wait_for_field(&mut client, "blocked_clients", "1");
        after.split(',').for_each(|command| _ = run(&mut client, command));
        assert!(read_until(&mut blocked, b"\r\n").starts_with(b"*"), "{command}");
        read_until(&mut blocked, b"job\r\n");
    }
}

#[test]
fn the_order_holds_while_keys_move_to_the_ssd() {
    let (server, _directory) = start_with_ssd();
    let (mut client, padding) = (server.client(), "p".repeat(70_000));
    let demote_all = || {
        for name in (0..order::KEY_COUNT).map(order::key_name) {
            run(&mut client, &format!("PINION DEMOTE {name}"));
            // Items with the key as their hash tag push it out of its shard's write buffer.
            for _ in 0..4 {
                run(&mut client, &format!("SET {{{name}}}padding {padding}"));
                run(&mut client, &format!("PINION DEMOTE {{{name}}}padding"));
            }
        }
    };
    check(&server, [40, 2], demote_all).unwrap_or_else(|why| panic!("{why}\n{}", run(&mut client, "INFO l2")));
    assert_ne!(info_field(&mut client, "l2_waits"), "0");
}

#[test]
fn the_check_notices_that_strict_order_is_off() {
    let result = check(&Server::start(&["--threads", "4", "--strict-order", "no"]), [1, 1000], || {});
    assert!(result.as_ref().is_err_and(|why| why.starts_with("no serial order")), "{result:?}");
}
