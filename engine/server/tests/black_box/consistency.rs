//! Consistency classes on the replicas and primaries of a cluster.

#![allow(clippy::disallowed_methods, reason = "a staleness bound is a time, and holds however slow the test is")]

use std::time::{Duration, Instant};

use redis::Connection;
use testkit::{info_field, run, wait_for_field, wait_until};

use crate::cluster::{Member, join, primaries, wait_for_voters};

/// A primary, its replica, and a third voter. The keys `s:*` are strict, and `b:*` bounded.
fn cluster() -> [Member; 3] {
    let [primary] = primaries([0..=16383]);
    let members = [primary, Member::start(), Member::start()];
    join(&members);
    assert_eq!(members[1].ask(&format!("CLUSTER REPLICATE {}", members[0].id())), "ok");
    wait_for_voters(&members);
    members[1].wait_for_reply("INFO replication", |info| info.contains("master_link_status:up"));
    for class in ["s: STRICT", "b: BOUNDED 300ms"] {
        assert_eq!(members[1].ask(&format!("PINION SET-CONSISTENCY {class}")), "ok");
    }
    members
}

fn reader(member: &Member) -> Connection {
    let mut connection = member.server.client();
    assert_eq!(run(&mut connection, "READONLY"), "ok");
    connection
}

/// True if the node reads the key itself. A transaction is redirected, not forwarded.
fn is_served(connection: &mut Connection, key: &str) -> bool {
    let replies = ["MULTI", &format!("GET {key}"), "EXEC"].map(|command| run(connection, command));
    replies[2].contains("\"v\"")
}

#[test]
fn a_replica_serves_bounded_keys_only_with_a_proof_and_passes_strict_ones_on() {
    let members = cluster();
    let (mut primary, mut replica) = (members[0].server.client(), reader(&members[1]));
    ["s:k", "b:k", "k"].iter().for_each(|key| assert_eq!(run(&mut primary, &format!("SET {key} v")), "ok"));
    wait_until("the replica serves", || is_served(&mut replica, "k") && is_served(&mut replica, "b:k"));
    assert!(!is_served(&mut replica, "s:k"));
    for number in 0..200 {
        run(&mut primary, &format!("SET s:k {number}"));
        assert!(run(&mut replica, "GET s:k").contains(&format!("\"{number}\"")));
    }
    assert!(!run(&mut replica, "EVAL_RO return(redis.call('get','s:k')) 0").contains("199"));
    members[0].server.freeze();
    let stopped = Instant::now();
    wait_until("the proof has ended", || {
        let (age, is_served) = (stopped.elapsed(), is_served(&mut replica, "b:k"));
        let is_promoted = || info_field(&mut members[1].server.client(), "role") == "master";
        assert!(!is_served || age < Duration::from_millis(300) || is_promoted(), "served after {age:?}");
        !is_served || is_promoted()
    });
    wait_for_field(&mut replica, "role", "master");
    wait_until("the new primary serves", || is_served(&mut replica, "b:k"));
}

#[test]
fn a_primary_without_a_lease_serves_only_keys_without_a_class_and_classes_survive_a_restart() {
    let mut members = cluster();
    members[0].wait_for_reply("PINION CONSISTENCY", |classes| classes.contains("bounded 300ms"));
    ["s:k", "b:k", "k"].iter().for_each(|key| assert_eq!(members[0].ask(&format!("SET {key} v")), "ok"));
    members[1..].iter_mut().for_each(|member| member.server.kill());
    members[0].wait_for_reply("GET k", |reply| reply.contains("Down"));
    let mut primary = reader(&members[0]);
    assert_eq!(["s:k", "b:k", "k"].map(|key| is_served(&mut primary, key)), [false, false, true]);
    members[1].start_again().unwrap();
    members[1].wait_for_reply("PINION CONSISTENCY", |classes| classes.contains("strict") && classes.contains("300ms"));
    members[1].wait_for_reply("PINION SET-CONSISTENCY s: NONE", |reply| reply == "ok");
    members[0].wait_for_reply("PINION CONSISTENCY", |classes| !classes.contains("strict"));
    for (class, error) in [("BOUNDED 0", "a bound is 10 to"), ("BOUNDED 1s", "the class must be"), ("x", "must be")] {
        assert!(members[0].ask(&format!("PINION SET-CONSISTENCY a {class}")).contains(error), "{class}");
    }
}
