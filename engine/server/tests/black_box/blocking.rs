//! Blocking commands: which client gets which element, on any core.

use std::io::Write;
use std::net::Shutdown;

use testkit::{RawConnection, Server, exchange, read_until, run, wait_for_field};

/// Enough keys for every core to own some.
const KEYS: usize = 8;

fn wait_until_blocked(client: &mut redis::Connection, count: usize) {
    wait_for_field(client, "blocked_clients", &count.to_string());
}

fn popped(key: usize, element: &str) -> String {
    format!("*2\r\n$2\r\nq{key}\r\n${}\r\n{element}\r\n", element.len())
}

/// Blocks one new client on each key.
fn block_clients(server: &Server, command: impl Fn(usize) -> String) -> Vec<RawConnection> {
    let wait = |key: usize| {
        let mut stream = server.connect();
        exchange(&mut stream, format!("PING\r\n{}\r\n", command(key)).as_bytes(), b"+PONG\r\n");
        stream
    };
    (0..KEYS).map(wait).collect()
}

#[test]
fn blocked_clients_are_served_in_order_and_disconnected_ones_take_nothing() {
    let server = Server::start(&[]);
    let (mut pusher, mut other) = (server.connect(), server.client());
    let mut first = block_clients(&server, |key| format!("BLPOP none q{key} 0"));
    wait_until_blocked(&mut other, KEYS);
    let gone = block_clients(&server, |key| format!("BLMOVE q{key} taken LEFT RIGHT 0"));
    wait_until_blocked(&mut other, 2 * KEYS);
    let mut last = block_clients(&server, |key| format!("BRPOP q{key} 0"));
    wait_until_blocked(&mut other, 3 * KEYS);
    drop(gone);
    wait_until_blocked(&mut other, 2 * KEYS);
    for key in 0..KEYS {
        exchange(&mut pusher, format!("RPUSH q{key} one two three\r\n").as_bytes(), b":3\r\n");
        exchange(&mut first[key], b"", popped(key, "one").as_bytes());
        exchange(&mut last[key], b"", popped(key, "three").as_bytes());
        exchange(&mut pusher, format!("LRANGE q{key} 0 -1\r\n").as_bytes(), b"*1\r\n$3\r\ntwo\r\n");
    }
    exchange(&mut pusher, b"EXISTS taken\r\n", b":0\r\n");
    wait_until_blocked(&mut other, 0);
}

/// The server is suspended while the clients close and the pushes are sent, so it finds both at once.
#[test]
fn a_push_just_after_a_blocked_client_has_closed_is_kept() {
    let server = Server::start(&[]);
    let mut other = server.client();
    let list = ("RPUSH KEY a", "LPOP KEY");
    let sorted_set = ("ZADD KEY 1 a", "ZRANGE KEY 0 0");
    let stream = ("XADD KEY 1-1 a a", "XREADGROUP GROUP g reader STREAMS KEY >");
    for (block, (push, read)) in [
        ("BLPOP KEY 0", list),
        ("BRPOP none KEY 0", list),
        ("BLMPOP 0 1 KEY LEFT", list),
        ("BLMOVE KEY taken LEFT RIGHT 0", list),
        ("BRPOPLPUSH KEY taken 0", list),
        ("BZPOPMIN KEY 0", sorted_set),
        ("BZPOPMAX KEY 0", sorted_set),
        ("BZMPOP 0 1 KEY MIN", sorted_set),
        ("XREADGROUP GROUP g gone BLOCK 0 STREAMS KEY >", stream),
    ] {
        let on = |command: &str, key: usize| command.replace("KEY", &format!("q{key}"));
        run(&mut other, "FLUSHALL");
        if push == stream.0 {
            (0..KEYS).for_each(|key| _ = run(&mut other, &on("XGROUP CREATE KEY g $ MKSTREAM", key)));
        }
        let mut pusher = server.connect();
        exchange(&mut pusher, b"PING\r\n", b"+PONG\r\n");
        let gone = block_clients(&server, |key| on(block, key));
        wait_until_blocked(&mut other, KEYS);
        server.freeze();
        gone.iter().for_each(|client| client.shutdown(Shutdown::Both).unwrap());
        let pushes: String = (0..KEYS).map(|key| on(push, key) + "\r\n").collect();
        pusher.write_all(format!("{pushes}PING\r\n").as_bytes()).unwrap();
        server.signal("-CONT");
        read_until(&mut pusher, b"+PONG\r\n");
        wait_until_blocked(&mut other, 0);
        for key in 0..KEYS {
            pusher.write_all(format!("{}\r\nPING\r\n", on(read, key)).as_bytes()).unwrap();
            let reply = String::from_utf8(read_until(&mut pusher, b"+PONG\r\n")).unwrap();
            assert!(reply.contains("$1\r\na\r\n"), "{}: {reply}", on(block, key));
        }
    }
}

#[test]
fn a_blocked_client_that_closes_behind_a_large_request_takes_no_element() {
    let server = Server::start(&[]);
    let (mut other, value) = (server.client(), "v".repeat(3 << 20));
    let requests = format!("BLPOP q 0\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len());
    // The kernel's buffers sometimes hold all of it.
    for _ in 0..5 {
        let mut gone = server.connect();
        gone.write_all(requests.as_bytes()).unwrap();
        wait_until_blocked(&mut other, 1);
        drop(gone);
        wait_until_blocked(&mut other, 0);
    }
    assert_eq!([run(&mut other, "RPUSH q job"), run(&mut other, "LLEN q")], ["int(1)", "int(1)"]);
}

#[test]
fn a_blocked_client_is_served_after_its_key_moves_to_another_core() {
    let server = Server::start(&[]);
    let (mut pusher, mut other) = (server.connect(), server.client());
    let mut waiting = block_clients(&server, |key| format!("BLPOP q{key} 0"));
    wait_until_blocked(&mut other, KEYS);
    let shards: Vec<Vec<redis::Value>> = redis::cmd("PINION").arg("SHARDS").query(&mut other).expect("PINION SHARDS");

    for core in [1, 0] {
        for shard in 0..shards.len() {
            // Ignore the result: on a single core there is no other core to move to, and the command fails.
            let _: Result<String, redis::RedisError> =
                redis::cmd("PINION").arg("MOVE-SHARD").arg(shard).arg(core).query(&mut other);
        }
        if core == 1 {
            for (key, stream) in waiting.iter_mut().enumerate().take(KEYS / 2) {
                exchange(&mut pusher, format!("LPUSH q{key} a\r\n").as_bytes(), b":1\r\n");
                exchange(stream, b"", popped(key, "a").as_bytes());
            }
        }
    }
    for (key, stream) in waiting.iter_mut().enumerate().skip(KEYS / 2) {
        exchange(&mut pusher, format!("LPUSH q{key} b\r\n").as_bytes(), b":1\r\n");
        exchange(stream, b"", popped(key, "b").as_bytes());
    }
}

/// Takes jobs with a very short timeout until it gets one numbered `end` or higher. Returns the jobs before that one.
fn work(mut client: redis::Connection, end: usize) -> Vec<usize> {
    let mut done = Vec::new();
    loop {
        let mut take = redis::cmd("BLMOVE");
        let take = take.arg(&["jobs", "running", "RIGHT", "LEFT", "0.0001"]);
        let Some(job) = take.query::<Option<usize>>(&mut client).expect("a job, or none") else { continue };
        let _: usize = redis::cmd("LREM").arg(&["running", "1"]).arg(job).query(&mut client).expect("LREM");
        if job >= end {
            return done;
        }
        done.push(job);
    }
}

#[test]
fn a_queue_loses_no_job_while_its_workers_keep_timing_out() {
    const JOBS: usize = 2_000;
    const WORKERS: usize = 4;
    let server = Server::start(&[]);
    let mut client = server.client();
    let mut done = std::thread::scope(|threads| {
        let workers: Vec<_> = (0..WORKERS).map(|_| threads.spawn(|| work(server.client(), JOBS))).collect();
        for job in 0..JOBS + WORKERS {
            let _: usize = redis::cmd("LPUSH").arg("jobs").arg(job).query(&mut client).expect("LPUSH");
        }
        workers.into_iter().flat_map(|worker| worker.join().expect("the worker does not panic")).collect::<Vec<usize>>()
    });
    done.sort_unstable();
    let lost: Vec<usize> = (0..JOBS).filter(|job| done.binary_search(job).is_err()).collect();
    assert_eq!((lost, done.len()), (Vec::new(), JOBS), "each job is done once");
    let left: usize = redis::cmd("EXISTS").arg(&["jobs", "running"]).query(&mut client).expect("a number");
    assert_eq!(left, 0);
}

/// The waking commands run under a loan, for which only their own keys are read from the SSD.
#[test]
fn a_woken_move_appends_to_a_destination_on_the_ssd() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = testkit::path_text(directory.path());
    let tier = ["--l2-path", path, "--l2-index-path", path, "--l2-size", "256mb"];
    let server = Server::start(&[&tier[..], &["--threads", "4", "--maxmemory", "64mb"]].concat());
    let (mut client, value) = (server.client(), "x".repeat(300));
    let mut run = |command: &str| testkit::run(&mut client, command);
    let movers = ["eval", "move"].map(|tag| {
        assert_eq!(run(&format!("RPUSH {{{tag}}}to {value} {value}")), "int(2)");
        let mut mover = server.connect();
        exchange(
            &mut mover,
            format!("BLMOVE {{{tag}}}from {{{tag}}}to LEFT RIGHT 0\r\nLLEN {{{tag}}}to\r\n").as_bytes(),
            b"",
        );
        mover
    });
    testkit::wait_for_field(&mut server.client(), "blocked_clients", "2");
    let (mut fillers, value) = (0..15_000, value.repeat(40));
    assert_eq!(run("CONFIG SET l2-scan no"), "ok");
    while run("KEYS *to") != "array([])" {
        (0..500).for_each(|_| _ = run(&format!("SET {} {value}", fillers.next().expect("the lists are evicted"))));
    }
    for command in ["EVAL redis.call('RPUSH',KEYS[1],1) 3 {eval}from a b", "RPUSH a 1", "LMOVE a {move}from LEFT LEFT"]
    {
        run(command);
    }
    movers.into_iter().for_each(|mut mover| exchange(&mut mover, b"", b"$1\r\n1\r\n:3\r\n"));
}
