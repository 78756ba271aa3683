//! A primary that fails while one of its replicas is in a full sync.

use std::time::Duration;

use redis::Value;

use crate::members::{Member, ask_owner, join, primaries, replicate, simulated, wait_for_voters};

const LONG: Duration = Duration::from_secs(50);

#[test]
fn a_full_sync_continues_while_its_primary_misses_leases() {
    simulated(|| {
        let [first, second] = primaries([0..=8191, 8192..=16383]);
        let members = [first, second, Member::start()];
        join(&members);
        wait_for_voters(&members);
        let [primary, other, replica] = &members;
        primary.server.process.stall("pinion-saves", LONG);
        assert_eq!(replica.ask(&format!("CLUSTER REPLICATE {}", primary.id())), "ok");
        replica.wait_for_reply("INFO replication", |info| info.contains("master_sync_in_progress:1"));
        for _ in 0..3 {
            primary.server.process.stall("pinion-control", Duration::from_secs(3));
            other.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_slots_fail:8192"));
            other.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_slots_fail:0"));
        }
        primary.server.process.stall("pinion-saves", Duration::ZERO);
        replica.wait_for_reply("INFO replication", |info| info.contains("master_link_status:up"));
        assert_eq!(primary.server.log().matches("needs a full sync").count(), 1);
        primary.server.freeze();
        replica.server.log_line("paused while the cluster decides");
    });
}

#[test]
fn a_failover_waits_for_the_loading_replica_that_confirmed_a_write() {
    simulated(|| {
        let members = [(); 3].map(|()| Member::start_with(&["--repl-backlog-size=16kb"]));
        let [primary, behind, loading] = &members;
        assert_eq!(primary.ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
        join(&members);
        replicate(&members[..2]);
        replicate(&members);
        wait_for_voters(&members);
        primary.wait_for_reply("INFO replication", |info| info.matches("state=online").count() == 2);
        let disconnect = |replica: &Member| {
            replica.server.process.stall("pinion-follow", LONG);
            primary.ask("CLIENT KILL TYPE replica");
        };
        disconnect(behind);
        primary.server.log_line("partial resync");
        let replies = primary.server.client().send(&["SET confirmed 1", "WAIT 1 0"]);
        assert_eq!(replies, [Value::Okay, Value::Int(1)]);

        disconnect(loading);
        primary.wait_for_reply("INFO replication", |info| info.contains("connected_slaves:0"));
        primary.server.client().send(&[&*format!("SET large {}", "x".repeat(10_000)); 100]);
        loading.server.process.host().with(|host| host.read_time = Duration::from_secs(7));
        loading.server.process.stall("pinion-follow", Duration::ZERO);
        loading.wait_for_reply("INFO persistence", |info| info.contains("\\nloading:1"));
        primary.server.kill();
        behind.server.process.stall("pinion-follow", Duration::ZERO);
        loading.server.process.host().with(|host| host.read_time = Duration::ZERO);
        assert_eq!(ask_owner(&members[1..], "EXISTS confirmed"), Value::Int(1));
    });
}

#[test]
fn a_replica_that_returns_to_its_shard_before_another_sync_keeps_its_confirmed_writes() {
    simulated(|| {
        let [first, second] = primaries([0..=8191, 8192..=16383]);
        let members = [first, second, Member::start_with(&["--threads=4"])];
        join(&members);
        wait_for_voters(&members);
        let [primary, other, replica] = &members;
        let follow = |member: &Member| {
            assert_eq!(replica.ask(&format!("CLUSTER REPLICATE {}", member.id())), "ok");
            replica.wait_for_reply("CLUSTER NODES", |nodes| nodes.contains(&format!("myself,slave {}", member.id())));
        };
        follow(primary);
        primary.wait_for_reply("INFO replication", |info| info.contains("state=online"));
        assert_eq!(primary.server.client().send(&["SET k2 1", "WAIT 1 0"]), [Value::Okay, Value::Int(1)]);
        replica.server.process.stall("pinion-follow", LONG);
        [other, primary].into_iter().for_each(follow);
        primary.server.kill();
        replica.server.process.stall("pinion-follow", Duration::ZERO);
        replica.wait_for_reply("EXISTS k2", |reply| reply == "int(1)");
    });
}

#[test]
fn a_replica_can_be_given_a_new_role_after_its_first_sync_was_interrupted() {
    simulated(|| {
        for action in ["FAILOVER FORCE", "RESET", "REPLICATE {other}"] {
            let [first, second] = primaries([0..=8191, 8192..=16383]);
            let members = [first, second, Member::start_with(&["--threads=4"])];
            join(&members);
            wait_for_voters(&members);
            let [primary, other, replica] = &members;
            let command = format!("CLUSTER {}", action.replace("{other}", &other.id()));
            // A snapshot of this size does not fit in the socket buffers.
            assert_eq!(primary.ask("CONFIG SET rdbcompression no"), "ok");
            primary.wait_for_reply("SETRANGE k2 20000000 x", |reply| reply.starts_with("int"));
            assert_eq!(replica.ask(&format!("CLUSTER REPLICATE {}", primary.id())), "ok");
            replica.server.log_line("full sync started");
            primary.server.freeze();
            replica.wait_for_reply("DBSIZE", |reply| reply.contains("loading"));
            assert!(replica.ask(&command).contains("loading"));
            primary.server.kill();
            replica.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_slots_fail:8192"));
            replica.wait_for_reply(&command, |reply| reply == "ok");
            replica.wait_for_reply("DBSIZE", |reply| reply == "int(0)");
            if action == "FAILOVER FORCE" {
                replica.wait_for_reply("SET k2 1", |reply| reply == "ok");
            }
            members[1..].iter().for_each(|member| member.server.kill());
        }
    });
}
