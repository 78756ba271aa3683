//! Cluster changes under load: slot migration, failover, rebalancing and node failures.

use std::collections::HashMap;
use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use redis::{Commands, Value};
use testkit::{exchange, run};

use crate::cluster::{Member, client, join, primaries, replicate};

/// The slot of `k2`.
pub const SLOT: u16 = 449;

/// A primary with all slots, and a primary with none.
pub fn pair(start: impl Fn() -> Member) -> [Member; 2] {
    let members = [start(), start()];
    assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    join(&members);
    members
}

fn on_four_cores() -> Member {
    Member::start_with(&["--threads", "4"])
}

pub fn move_slot(from: &Member, to: &Member) {
    assert_eq!(from.ask(&format!("PINION MOVE-SLOTS {} {SLOT} {SLOT}", to.id())), "ok");
    wait_for_owner(from, to);
}

fn wait_for_owner(from: &Member, to: &Member) {
    from.wait_for_reply("EXISTS k2", |answer| answer.contains(&format!("{SLOT} 127.0.0.1:{}", to.server.port)));
    to.wait_for_reply("EXISTS k2", |answer| answer.starts_with("int"));
}

/// Sets its flag on drop, so that writer threads also stop after a panic.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Increments counters while `change` moves their slot back and forth, and checks that no increment is lost. The
/// writers use plain commands, transactions (which wait for a loan) and memcached requests (which are forwarded).
fn count_during(members: &[Member; 2], turns: usize, change: impl Fn(&Member, &Member)) {
    let (has_ended, steps) = (&AtomicBool::new(false), &[0, 0].map(AtomicU64::new));
    std::thread::scope(|scope| {
        for number in 0..6 {
            let mut clients = members.each_ref().map(|member| member.server.client());
            scope.spawn(move || {
                let (mut pipe, mut last) = (redis::pipe(), 0);
                if number > 1 {
                    pipe.atomic();
                }
                pipe.incr(format!("{{k2}}count{number}"), 1);
                while !has_ended.load(Ordering::Relaxed) {
                    match pipe.query::<(u64,)>(&mut clients[0]) {
                        Ok((count,)) => assert_eq!(std::mem::replace(&mut last, count) + 1, count, "writer {number}"),
                        Err(_) => clients.reverse(),
                    }
                }
            });
        }
        let forwarded = [0, 1].map(|number| {
            let mut stream = members[number].server.connect_memcached();
            scope.spawn(move || {
                for count in (100_000..).take_while(|_| !has_ended.load(Ordering::Relaxed)) {
                    // Sent separately, so that the view can change between the two requests.
                    let set = format!("set {{k2}}m{number} 0 0 6 noreply\r\n{count}\r\n");
                    stream.write_all(set.as_bytes()).expect("the server reads");
                    let (incr, sum) = (format!("incr {{k2}}m{number} 7\r\n"), format!("{}\r\n", count + 7));
                    exchange(&mut stream, incr.as_bytes(), sum.as_bytes());
                    steps[number].store(count, Ordering::Relaxed);
                }
            })
        });
        let _end = StopOnDrop(has_ended);
        for turn in 0..turns {
            change(&members[turn % 2], &members[1 - turn % 2]);
            // A forwarded request is redirected at most once when its slot moves, so let each writer make progress
            // before the next move.
            for (steps, thread) in steps.iter().zip(&forwarded) {
                let before = steps.load(Ordering::Relaxed);
                while steps.load(Ordering::Relaxed) < before + 2 && !thread.is_finished() {
                    std::thread::yield_now();
                }
            }
        }
    });
}

#[test]
fn no_write_is_lost_while_a_slot_moves() {
    let members = pair(on_four_cores);
    // Enough keys for several migration rounds, and for several ticks of deletion afterwards.
    let items: Vec<(String, u32)> = (0..2000).map(|number| (format!("{{k2}}{number}"), number)).collect();
    let _: () = members[0].server.client().mset(&items).expect("MSET");
    count_during(&members, 11, move_slot);
    let (keys, values): (Vec<String>, Vec<u32>) = items.into_iter().unzip();
    assert_eq!(members[1].server.client().mget::<_, Vec<u32>>(keys).expect("MGET"), values);
    members[0].wait_for_reply("DBSIZE", |count| count == "int(0)");
}

#[test]
fn a_manual_failover_loses_no_write_and_needs_no_full_sync() {
    let mut members = pair(on_four_cores);
    // One item arrives in the full sync, the other in the replication stream.
    exchange(&mut members[0].server.connect_memcached(), b"set a 7 0 1\r\na\r\n", b"STORED\r\n");
    replicate(&members);
    exchange(&mut members[0].server.connect_memcached(), b"set b 9 0 1\r\nb\r\n", b"STORED\r\n");
    count_during(&members, 4, |primary, successor| {
        successor.fail_over();
        wait_for_owner(primary, successor);
        successor.wait_for_reply("WAIT 1 100", |count| count == "int(1)");
    });
    assert!(members[0].server.log_line(": partial resync from").contains("replica of"));
    members[0].server.signal("-TERM");
    members[1].wait_for_reply("ROLE", |role| role.contains("master"));
    let values = b"VALUE a 7 1\r\na\r\nVALUE b 9 1\r\nb\r\nEND\r\n";
    exchange(&mut members[1].server.connect_memcached(), b"get a b\r\n", values);
    let failovers: Vec<HashMap<String, Value>> =
        redis::cmd("CLUSTER").arg("FAILOVERS").query(&mut members[1].server.client()).expect("a list");
    assert_eq!(failovers.iter().map(|it| &it["lost-from-ms"]).collect::<Vec<_>>(), [&Value::Nil; 5]);
}

#[test]
fn a_slot_that_migrates_back_has_no_stale_ssd_items() {
    let members = pair(|| {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory");
        let path = directory.path().display().to_string();
        let flags = ["--maxmemory", "40mb", "--l2-path", &path, "--l2-size", "128mb", "--l2-index-path", &path];
        Member::start_in(directory, &flags)
    });
    let (mut first, value) = (members[0].server.client(), "x".repeat(4000));
    let keys: Vec<String> = (0..100).map(|number| format!("{{k2}}{number}")).collect();
    keys.iter().for_each(|key| first.set(key, &value).expect("SET"));
    let mut fillers = 0..1_000_000;
    while run(&mut first, &format!("CLUSTER COUNTKEYSINSLOT {SLOT}")) != "int(0)" {
        let key = format!("{{{}}}{}", fillers.start % 64, fillers.next().expect("memory fills up"));
        let _: () = first.set(key, &value).expect("SET");
    }
    assert!(first.exists::<_, u32>(&keys[..10]).expect("EXISTS") > 0, "the keys are on the SSD");
    move_slot(&members[0], &members[1]);
    let _: () = members[1].server.client().del(&keys).expect("DEL");
    move_slot(&members[1], &members[0]);
    assert_eq!(first.exists::<_, u32>(&keys).expect("EXISTS"), 0);
}

#[test]
fn a_held_request_reaches_keys_on_all_nodes() {
    let members = primaries([0..=8191, 8192..=16383]);
    let (mut first, mut stream) = (members[0].server.client(), members[0].server.connect());
    for command in ["CONFIG SET cluster-proxy yes", "SET k1 a", "SET k2 b", "PINION HOLD-SLOTS 449 449"] {
        assert_eq!(run(&mut first, command), "ok", "{command}");
    }
    let mut items = members[0].server.connect_memcached();
    items.write_all(b"get k1 k2\r\nflush_all 100\r\n").expect("the server reads");
    stream.write_all(b"MGET k1 k2\r\nEXISTS k1 k2\r\n").expect("the server reads");
    members[0].wait_for_reply("INFO clients", |clients| clients.contains("blocked_clients:2"));
    assert_eq!(run(&mut first, "PINION HOLD-SLOTS"), "ok");
    exchange(&mut items, b"", b"VALUE k1 0 1\r\na\r\nVALUE k2 0 1\r\nb\r\nEND\r\nOK\r\n");
    exchange(&mut stream, b"", b"*2\r\n$1\r\na\r\n$1\r\nb\r\n:2\r\n");
}

#[test]
fn a_subscriber_is_unsubscribed_when_its_sharded_channel_migrates() {
    let members = pair(Member::start);
    let mut stream = members[0].server.connect();
    exchange(&mut stream, b"SSUBSCRIBE k2\r\n", b"*3\r\n$10\r\nssubscribe\r\n$2\r\nk2\r\n:1\r\n");
    move_slot(&members[0], &members[1]);
    exchange(&mut stream, b"PING\r\n", b"*3\r\n$12\r\nsunsubscribe\r\n$2\r\nk2\r\n:0\r\n+PONG\r\n");
}

#[test]
#[ignore = "slow"]
fn slots_are_balanced_by_memory_and_a_drained_primary_has_none() {
    let members = pair(Member::start);
    let mut client = client(&members[0]);
    (0..100).for_each(|number| client.set(number, number).expect("SET"));
    assert_eq!(members[1].ask("CONFIG SET maxmemory 768mb"), "ok");
    members[0].wait_for_reply("CLUSTER HEALTH", |health| health.contains(&format!("int({})", 768 << 20)));
    assert_eq!(members[0].ask("PINION REBALANCE"), "int(12288)");
    members[0].wait_for_reply("CLUSTER NODES", |nodes| nodes.contains(" 4096-16383"));
    members[0].wait_for_reply(&format!("PINION DRAIN {}", members[0].id()), |count| count == "int(4096)");
    members[1].wait_for_reply("CLUSTER NODES", |nodes| nodes.contains(" 0-16383"));
    members[1].wait_for_reply(&format!("PINION DRAIN {}", members[1].id()), |error| error.contains("no primary"));
    assert_eq!(members[1].ask("DBSIZE"), "int(100)");
}

#[test]
fn a_drain_is_applied_despite_a_concurrent_change() {
    let members = pair(Member::start);
    members[0].wait_for_reply("CLUSTER HEALTH", |health| !health.contains("unknown"));
    let requests = format!("CLUSTER DELSLOTS 0\r\nPINION DRAIN {}\r\n", members[1].id());
    exchange(&mut members[0].server.connect(), requests.as_bytes(), b"+OK\r\n:");
    members[0].wait_for_reply("PINION NODES", |nodes| nodes.contains("weight=0"));
}

#[test]
fn other_nodes_report_a_node_that_is_out_of_memory() {
    let members = pair(Member::start);
    let mut client = members[0].server.client();
    (0..40).for_each(|number| client.set(number, "x".repeat(1 << 20)).expect("SET"));
    assert_eq!(run(&mut client, "CONFIG SET maxmemory-policy noeviction maxmemory 32mb"), "ok");
    // On a busy host the reported reason may be another health signal.
    members[1].wait_for_reply("CLUSTER HEALTH", |health| {
        health.contains("degraded") && health.contains("\"maxmemory\"'), bulk-string('\"1")
    });
}

#[test]
fn the_used_memory_of_a_node_falls_when_its_keys_are_deleted() {
    let members = pair(Member::start);
    let most_mib = |health: &str| {
        let figures = health.split("used-memory\"'), int(").skip(1);
        figures.map(|rest| rest[..rest.find(')').unwrap()].parse::<u64>().unwrap() >> 20).max()
    };
    let mut client = members[0].server.client();
    (0..2500).for_each(|number| client.set(number, "x".repeat(30_000)).expect("SET"));
    members[0].wait_for_reply("CLUSTER HEALTH", |health| most_mib(health) > Some(70));
    (0..2500).for_each(|number| client.del(number).expect("DEL"));
    members[0].wait_for_reply("CLUSTER HEALTH", |health| most_mib(health).is_some_and(|mib| mib < 60));
}

#[test]
fn a_node_does_not_cache_forwarded_items() {
    let mut members = pair(Member::start);
    let mut items = members[1].server.connect_memcached();
    exchange(&mut items, b"set k 0 0 1\r\nv\r\nget k\r\n", b"STORED\r\nVALUE k 0 1\r\nv\r\nEND\r\n");
    members[0].server.kill();
    exchange(&mut items, b"get k l\r\nget k\r\n", b"END\r\nSERVER_ERROR ");
}

#[test]
fn a_new_node_meets_several_others_at_once() {
    let members = [(); 4].map(|()| Member::start());
    let mut meetings = redis::pipe();
    for other in &members[1..] {
        meetings.cmd("CLUSTER").arg("MEET").arg("127.0.0.1").arg(other.server.port);
    }
    meetings.exec(&mut members[0].server.client()).expect("MEET");
    for member in &members {
        member.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_known_nodes:4"));
    }
}

/// `redis-cli --cluster del-node` sends these two commands without a pause.
#[test]
fn a_cluster_outlives_the_removal_of_its_only_voter() {
    let members = [Member::start(), Member::start()];
    assert_eq!(members[1].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
    members[1].wait_for_reply("SET k 1", |reply| reply == "ok");
    join(&members);
    let (id, mut removed) = (members[0].id(), members[0].server.client());
    assert_eq!(members[1].ask(&format!("CLUSTER FORGET {id}")), "ok");
    assert_eq!(run(&mut removed, "CLUSTER RESET SOFT"), "ok");
    members.iter().for_each(|it| it.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_known_nodes:1")));
    // Only a leader with a majority commits a change.
    members[1].wait_for_reply("CLUSTER DELSLOTS 0", |reply| reply.contains("already unassigned"));
}
