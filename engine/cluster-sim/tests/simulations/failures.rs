//! Slots and their keys while nodes are down, duplicated or replaced.

use std::fs;
use std::time::Duration;

use cluster_sim::directory;
use testkit::{query, run};

use crate::members::{
    Member, SLOT, ask_owner, join, move_slot, primaries, replicate, simulated, standalone, three_primaries,
    wait_for_reply, wait_for_voters,
};

#[test]
fn a_node_started_from_copied_files_serves_nothing() {
    simulated(|| {
        let members = primaries([0..=8191, 8192..=16383]);
        members[0].wait_for_reply("CLUSTER INFO", |_| {
            fs::read_to_string(members[1].directory.join("nodes.conf")).is_ok_and(|text| text.contains("0-8191"))
        });
        // Migrate a slot, so that the Raft log is synced with the previous view before the files are copied.
        move_slot(&members[0], &members[1]);
        let directory = directory();
        for name in ["nodes.conf", "nodes.log"] {
            fs::copy(members[1].directory.join(name), directory.join(name)).expect("the write succeeds");
        }
        let duplicate = Member::start_in(directory, &[]);
        assert!(duplicate.server.log_line("another process is node").contains(&members[1].id()));
        assert!(duplicate.ask("SET k1 1").contains("The cluster is down"));
        assert!(members[0].ask("GET k1").contains(&format!("127.0.0.1:{}", members[1].server.port)));
    });
}

#[test]
fn an_empty_node_at_a_primary_s_address_does_not_wipe_its_replica() {
    simulated(|| {
        let [first, second] = primaries([0..=8191, 8192..=16383]);
        let mut members = [first, second, Member::start()];
        join(&members);
        replicate(&members);
        wait_for_voters(&members);
        members[0].server.kill();
        members[0].directory = directory();
        members[0].restart();
        members[2].wait_for_reply("EXISTS {k2}first", |answer| answer.starts_with("int"));
        assert_eq!(members[2].ask("EXISTS {k2}first"), "int(1)");
    });
}

#[test]
fn a_command_that_is_retried_while_it_commits_is_committed_once() {
    simulated(|| {
        let [first, second] = primaries([0..=8191, 8192..=16383]);
        let members = [first, second, Member::start()];
        join(&members);
        wait_for_voters(&members);
        for member in &members {
            member.server.process.host().with(|host| host.sync_time = Duration::from_millis(30));
        }
        let epoch = || members[2].server.state().unwrap().clustering.as_ref().unwrap().cluster_state().view.epoch();
        let (before, command) = (epoch(), format!("CLUSTER REPLICATE {}", members[0].id()));
        members[2].server.client().send(&[command.as_str(); 50]);
        // This change is queued after all of those.
        members[2].ask(&format!("CLUSTER REPLICATE {}", members[1].id()));
        members[2].wait_for_reply("CLUSTER NODES", |nodes| nodes.contains(&format!("slave {}", members[1].id())));
        assert_eq!(epoch(), before + 2);
    });
}

#[test]
fn a_target_with_a_slow_disk_does_not_redirect_clients_back_to_the_source() {
    simulated(|| {
        for sync_ms in [600, 4000] {
            let [source, target] = primaries([0..=8191, 8192..=16383]);
            assert_eq!(source.ask("SET k2 v"), "ok");
            target.server.process.host().with(|host| host.sync_time = Duration::from_millis(sync_ms));
            assert_eq!(source.ask(&format!("PINION MOVE-SLOTS {} {SLOT} {SLOT}", target.id())), "ok");
            source.wait_for_reply("EXISTS k2", |reply| reply.contains(&format!("127.0.0.1:{}", target.server.port)));
            // After the longer sync, the target's lease has lapsed until its next report.
            let reply = target.ask("EXISTS k2");
            assert!(reply == "int(1)" || sync_ms > 3000 && reply.starts_with("ClusterDown"), "{reply}");
            target.wait_for_reply("EXISTS k2", |reply| reply == "int(1)");
        }
    });
}

#[test]
fn voters_that_are_forgotten_and_stopped_at_once_leave_a_majority() {
    simulated(|| {
        for (stays, sync_ms) in [(0, 100), (1, 100), (2, 100), (0, 0), (1, 0)] {
            let members = [(); 3].map(|()| Member::start());
            assert_eq!(members[stays].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
            join(&members);
            wait_for_voters(&members);
            let mut leaving = Vec::from(members);
            let last = leaving.remove(stays);
            // Slow disks make the change of voters outlast a shutdown that does not wait for it.
            for member in &leaving {
                member.server.process.host().with(|host| host.sync_time = Duration::from_millis(sync_ms));
            }
            leaving.iter().for_each(|member| assert_eq!(last.ask(&format!("CLUSTER FORGET {}", member.id())), "ok"));
            last.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_known_nodes:1"));
            leaving.iter().for_each(|member| member.server.terminate());
            let logs = String::from_iter(leaving.iter().map(|member| member.server.wait()));
            // A slow follower can be dropped before it learns that it has lost its vote.
            assert!(sync_ms > 0 || !logs.contains("still be a Raft voter"));
            assert_eq!(last.ask("CLUSTER DELSLOTS 0"), "ok");
            last.wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_slots_assigned:16383"));
        }
    });
}

#[test]
fn slots_of_a_permanently_failed_primary_can_be_reassigned() {
    simulated(|| {
        let members = three_primaries();
        wait_for_voters(&members);
        let id = members[0].id();
        members[0].server.kill();
        members[1].wait_for_reply("GET k2", |answer| answer.contains("its master is down"));
        assert!(members[1].ask("PINION REBALANCE").contains("has no recent health report"));
        members[1].wait_for_reply(&format!("PINION DRAIN {id}"), |count| count == "int(5461)");
        members[1].wait_for_reply(&format!("CLUSTER FORGET {id}"), |answer| answer == "ok");
        assert_eq!(ask_owner(&members, "INCR k2"), redis::Value::Int(1));
    });
}

#[test]
fn a_target_that_restarts_before_the_commit_keeps_the_keys() {
    simulated(|| {
        let mut members =
            [(); 5].map(|()| Member::start_with(&["--appendonly", "yes", "--cluster-node-timeout", "6000"]));
        assert_eq!(members[0].ask("CLUSTER ADDSLOTSRANGE 0 16383"), "ok");
        join(&members);
        members[0].wait_for_reply("CLUSTER INFO", |info| info.contains("cluster_voters:5"));
        let [source, target, others @ ..] = &mut members;
        let start = format!("PINION MOVE-SLOTS {} {SLOT} {SLOT}", target.id());
        assert_eq!(source.ask("SET k2 v"), "ok");
        // Without a majority, the source copies the keys, and then waits for its commit.
        others.iter().for_each(|member| member.server.freeze());
        assert_eq!(source.ask(&start), "ok");
        target.wait_for_reply("DBSIZE", |count| count == "int(1)");
        source.wait_for_reply("INFO commandstats", |stats| stats.contains("hold-slots"));
        assert_eq!(target.ask("SAVE"), "ok");
        target.server.kill();
        target.start_again();
        others.iter().for_each(|member| member.server.resume());
        target.wait_for_reply("EXISTS k2", |answer| answer.starts_with("int"));
        assert_eq!(target.ask("EXISTS k2"), "int(1)");
    });
}

#[test]
fn no_plan_gives_slots_to_a_node_that_is_down() {
    simulated(|| {
        let members = three_primaries();
        wait_for_voters(&members);
        let dead = members[2].id();
        members[2].server.kill();
        members[0].wait_for_reply("CLUSTER NODES", |nodes| nodes.contains("fail"));
        assert!(members[0].ask(&format!("PINION MOVE-SLOTS {dead} 0 0")).contains("is down"));
        let nodes: String = query(&mut members[0].server.client(), "PINION NODES");
        let heavy = |line: &str| {
            if line.starts_with(&dead) { line.replacen(" master", ",,weight=9 master", 1) } else { line.into() }
        };
        let nodes: Vec<String> = nodes.lines().map(heavy).collect();
        let plan: String = redis::cmd("PINION")
            .arg("PLAN-NODES")
            .arg(nodes.join("\n"))
            .query(&mut members[0].server.client())
            .unwrap();
        let line = plan.lines().find(|line| line.starts_with(&dead)).unwrap();
        assert!(line.contains("weight=9") && line.ends_with(" 10923-16383"), "{line}");
    });
}

#[test]
fn a_forced_failover_to_a_frozen_replica_can_be_aborted() {
    simulated(|| {
        let [(primary, mut client), (replica, mut other)] = [(); 2].map(|()| standalone(&directory(), &[]));
        assert_eq!(run(&mut other, &format!("REPLICAOF 127.0.0.1 {}", primary.port)), "ok");
        wait_for_reply(&mut other, "INFO replication", |info| info.contains("master_link_status:up"));
        replica.freeze();
        assert_eq!(run(&mut client, "INCR count"), "int(1)");
        assert_eq!(run(&mut client, &format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 200 FORCE", replica.port)), "ok");
        wait_for_reply(&mut client, "INFO replication", |info| info.contains("failover-in-progress"));
        let began = cluster_sim::kernel::now();
        assert_eq!(run(&mut client, "FAILOVER ABORT"), "ok");
        wait_for_reply(&mut client, "INCR count", |count| count == "int(2)");
        assert_eq!((cluster_sim::kernel::now() - began).as_secs(), 0);
        replica.resume();
        wait_for_reply(&mut other, "GET count", |count| count.contains('2'));
    });
}
