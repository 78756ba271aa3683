//! A full server: its resident memory, and what it does to queues.

use std::ops::Range;

use redis::{Commands, Connection};
use testkit::{Server, exchange, info_field, query, run, wait_until};

/// The limit follows the program's own memory down to 3/8, and a busy unoptimized program takes up to 45 MiB.
const LIMIT_BYTES: u64 = 96 << 20;

fn number(client: &mut Connection, field: &str) -> u64 {
    info_field(client, field).parse().unwrap()
}

fn accounted_bytes(client: &mut Connection) -> u64 {
    number(client, "used_memory") + number(client, "pinion_segments_free") * number(client, "pinion_segment_bytes")
}

/// Starts a server, and waits until its limit allows for the program itself.
fn start(limit_bytes: u64, flags: &[&str]) -> (Server, Connection) {
    let server = Server::start(&[&["--maxmemory", &limit_bytes.to_string()], flags].concat());
    let mut client = server.client();
    wait_for_limit(&mut client, limit_bytes);
    (server, client)
}

/// Waits until the effective limit allows for the resident memory that is not accounted for.
fn wait_for_limit(client: &mut Connection, limit_bytes: u64) {
    wait_until("the limit follows resident memory", || {
        let (resident, used) = (number(client, "used_memory_rss"), accounted_bytes(client));
        resident > 0 && number(client, "pinion_effective_limit_bytes") + resident <= limit_bytes + used + (1 << 19)
    });
}

/// Pushes jobs of 2,000 bytes until one is refused, and returns how many were acknowledged.
fn push_until_refused(client: &mut Connection, queue: &str) -> u64 {
    let (mut pipeline, mut pushed) = (redis::pipe(), 0);
    (0..100).for_each(|_| _ = pipeline.lpush(queue, "j".repeat(2000)));
    loop {
        client.send_packed_command(&pipeline.get_packed_pipeline()).unwrap();
        let count = (0..100).filter(|_| matches!(client.recv_response(), Ok(redis::Value::Int(_)))).count() as u64;
        pushed += count;
        assert!(pushed * 2000 < LIMIT_BYTES, "the queue is never refused");
        if count < 100 {
            return pushed;
        }
    }
}

#[test]
fn used_memory_falls_when_keys_are_removed() {
    let (_server, mut client) = start(LIMIT_BYTES, &["--enable-debug-command", "yes"]);
    let empty_bytes = number(&mut client, "used_memory");
    run(&mut client, "DEBUG POPULATE 20000 key 1000");
    assert!(number(&mut client, "used_memory") > empty_bytes + (16 << 20));
    run(&mut client, "FLUSHALL");
    wait_until("the memory is free", || number(&mut client, "used_memory") < empty_bytes + (4 << 20));
}

#[test]
fn resident_memory_stays_within_two_percent_of_maxmemory() {
    for value_bytes in [1000, 5000] {
        let (server, mut client) = start(LIMIT_BYTES, &[]);
        let value = "v".repeat(value_bytes);
        let most_resident = |client: &mut Connection, rounds: Range<u32>| {
            let write = |round| {
                let mut pipeline = redis::pipe();
                (0..400_000 / value_bytes).for_each(|index| _ = pipeline.set(format!("{round}:{index}"), &value));
                pipeline.exec(client).unwrap();
                number(client, "used_memory_rss")
            };
            rounds.map(write).max().unwrap()
        };
        // The first evictions page in code and buffers, and the limit follows them two samples later.
        let first = most_resident(&mut client, 0..250);
        assert!(first <= LIMIT_BYTES / 100 * 105, "{first} bytes while filling with values of {value_bytes}");
        assert!(number(&mut client, "evicted_keys") > 0);
        // Filling can take less time than there is between two samples, so INFO may still show one from before.
        wait_until("a current sample of resident memory is within the limit", || {
            let (sampled, current) = (number(&mut client, "used_memory_rss"), server.status_bytes("VmRSS:"));
            sampled.max(current) <= LIMIT_BYTES / 200 * 201 && sampled.abs_diff(current) <= 1 << 18
        });
        wait_for_limit(&mut client, LIMIT_BYTES);
        let most = most_resident(&mut client, 250..450);
        assert!(most <= LIMIT_BYTES / 100 * 102, "{most} bytes with values of {value_bytes}");
    }
}

#[test]
fn clients_that_do_not_read_cannot_evict_all_keys() {
    let (server, mut client) = start(LIMIT_BYTES, &[]);
    for round in 0..100 {
        let pairs: Vec<_> = (0..100).map(|index| (format!("{}", round * 100 + index), "v".repeat(1000))).collect();
        redis::cmd("MSET").arg(&pairs).exec(&mut client).unwrap();
    }
    let request = format!("MGET{}\r\n", " 9999".repeat(10_000));
    let mut readers = [(); 8].map(|()| server.connect());
    for reader in &mut readers {
        exchange(reader, request.as_bytes(), b"*10000\r\n$1000\r\n");
    }
    wait_until("the replies are charged", || number(&mut client, "used_memory") > LIMIT_BYTES / 4);
    assert!(query::<u64>(&mut client, "DBSIZE") > 1000);
}

#[test]
fn a_queue_that_fills_the_memory_is_refused_and_its_eviction_is_logged_once() {
    let (mut server, mut client) = start(LIMIT_BYTES, &["--threads", "4"]);
    let pushed = push_until_refused(&mut client, "a");
    assert!(pushed * 2000 > number(&mut client, "pinion_effective_limit_bytes") / 10 * 7, "it uses both cores' memory");
    assert_eq!(query::<u64>(&mut client, "LLEN a"), pushed);
    // The two keys are on different cores.
    for (queue, other) in [("b", "a"), ("a", "b")] {
        wait_until("one queue displaces the other", || {
            push_until_refused(&mut client, queue);
            run(&mut client, &format!("EXISTS {other}")) == "int(0)"
        });
    }
    server.log_line("for queues, set maxmemory-policy noeviction");
    assert!(!server.stop().contains("noeviction"));
}

#[test]
#[ignore = "slow"]
fn a_lower_limit_evicts_no_more_collections_than_it_must() {
    let (server, mut client) = start(160 << 20, &[]);
    let value = "v".repeat(300);
    for round in 0..200 {
        let mut pipeline = redis::pipe();
        for index in 0..1000 {
            let key = format!("{round}:{index}");
            pipeline.hset(&key, "a", &value).hset(&key, "b", &value);
            // Eviction spares these, so it frees no page by itself.
            (0..2 * u32::from(index % 4 == 0)).for_each(|_| _ = pipeline.hlen(&key));
        }
        pipeline.exec(&mut client).unwrap();
    }
    assert_eq!(run(&mut client, "CONFIG SET maxmemory 128mb"), "ok");
    wait_until("the gaps are closed", || server.status_bytes("VmRSS:") <= 128 << 20);
    wait_until("the limit recovers", || number(&mut client, "pinion_effective_limit_bytes") > 70 << 20);
}

#[test]
fn a_much_lower_limit_warns_and_leaves_no_large_ghost_table() {
    let (mut server, mut client) = start(LIMIT_BYTES, &["--threads", "1"]);
    let value = "v".repeat(8000);
    for round in 0..120 {
        let _: () = client.mset(&Vec::from_iter((0..100).map(|key| (round * 100 + key, &value)))).unwrap();
    }
    wait_until("evicted keys are remembered", || number(&mut client, "pinion_ghost_bytes") > 64 << 10);
    assert_eq!(run(&mut client, "CONFIG SET maxmemory 1mb"), "ok");
    server.log_line("sized at startup for a maxmemory of 24");
    wait_until("the keys are evicted", || number(&mut client, "pinion_heap_bytes") < 1 << 20);
    assert!(number(&mut client, "pinion_ghost_bytes") < 16 << 10);
}

#[test]
fn a_replica_compacts_at_its_limit_and_keeps_what_exceeds_it() {
    let (primary, mut client) = start(3 * LIMIT_BYTES, &[]);
    let source = format!("127.0.0.1 {}", primary.port);
    let replica = Server::start(&["--maxmemory", &LIMIT_BYTES.to_string(), "--replicaof", &source]);
    let mut reader = replica.client();
    testkit::wait_for_field(&mut reader, "master_link_status", "up");
    let mut write = |rounds: Range<u32>, kept_every: u32| {
        for round in rounds {
            // A longer value cannot overwrite the old one in place.
            let (mut pipeline, value) = (redis::pipe(), "v".repeat(400 + 8 * round.min(150) as usize));
            for index in 0..1000 {
                let version = if index % kept_every == 0 { round } else { 0 };
                pipeline.set(format!("{version}:{index}"), &value);
            }
            pipeline.cmd("WAIT").arg(1).arg(0).exec(&mut client).unwrap();
        }
        query::<u64>(&mut client, "DBSIZE")
    };
    // The keys that are never written again keep nearly every segment in use.
    write(0..150, 10);
    wait_until("the replica is within its limit", || replica.status_bytes("VmRSS:") < LIMIT_BYTES / 100 * 105);
    assert_eq!(write(150..205, 1), query::<u64>(&mut reader, "DBSIZE"));
    assert!(replica.status_bytes("VmRSS:") > LIMIT_BYTES);
}

#[test]
fn a_long_string_is_loaded_after_the_limit_was_lowered() {
    let directory = tempfile::tempdir().unwrap();
    let (server, mut client) = Server::start_in(directory.path(), &["--save", "3600 1"]);
    assert_eq!(run(&mut client, "SETBIT bitmap 160000000 1"), "int(0)");
    server.stop();
    let (_server, mut client) = Server::start_in(directory.path(), &["--save", "3600 1", "--maxmemory", "128mb"]);
    assert_eq!(run(&mut client, "BITPOS bitmap 1"), "int(160000000)");
}

#[test]
fn the_gaps_between_the_entries_of_streams_are_closed() {
    let (_server, mut client) = start(128 << 20, &["--maxmemory-policy", "noeviction"]);
    let fill = |client: &mut Connection, entry_bytes: usize| {
        let mut pipeline = redis::pipe();
        (0..40).for_each(|index| {
            _ = pipeline.cmd("XADD").arg(&[&format!("{entry_bytes}:{index}"), "*", "f", &"v".repeat(entry_bytes)])
        });
        while pipeline.exec(client).is_ok() {}
        number(client, "used_memory_dataset")
    };
    let first_bytes = fill(&mut client, 2500);
    (0..40).filter(|index| index % 8 != 0).for_each(|index| _ = run(&mut client, &format!("DEL 2500:{index}")));
    // Until the limit has followed the resident memory, the freed memory seems usable even if it is not.
    wait_until("new streams fill the memory", || {
        let bytes = fill(&mut client, 9000);
        bytes > first_bytes / 5 * 4
            && (1..=130 << 20).contains(&number(&mut client, "used_memory_rss"))
            && number(&mut client, "pinion_effective_limit_bytes") + number(&mut client, "used_memory_rss")
                <= (130 << 20) + accounted_bytes(&mut client)
    });
}
