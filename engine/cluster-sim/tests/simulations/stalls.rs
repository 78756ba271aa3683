//! A node that hangs is replaced, and its trouble stays its own.

use std::io::{Read, Write};

use cluster_sim::chaos::{Cluster, Kind, Settings};
use cluster_sim::{directory, kernel, wait_until};
use redis::Value;
use testkit::run;

use crate::episodes::{ms, one_shard, pass, primary};
use crate::members::{simulated, standalone, wait_for_reply};

fn is_replaced(persistence: &'static str, kinds: &[(Kind, bool)]) {
    let cluster = one_shard(Settings { persistence, threads: 2, ..Settings::default() });
    for &(kind, is_leader) in kinds {
        let node = primary(&cluster, is_leader);
        pass(&cluster, &[(node, kind, 0, 6000)]);
        assert_ne!(cluster.survey().shards[0][0], node, "{kind:?}");
    }
}

#[test]
fn a_primary_whose_aof_is_hung_or_full_replicates_until_it_is_replaced() {
    simulated(|| is_replaced("--appendonly=yes", &[(Kind::HungDisk, false), (Kind::FullDisk, false)]));
}

#[test]
fn a_primary_whose_syncs_hang_is_replaced_even_if_it_leads() {
    simulated(|| is_replaced("--appendonly=yes --appendfsync=always", &[(Kind::HungDisk, true)]));
}

#[test]
fn a_leader_with_a_full_disk_hands_over_before_its_own_failover() {
    simulated(|| {
        let cluster = one_shard(Settings { persistence: "--appendonly=yes", sync_time: ms(60), ..Settings::default() });
        let node = primary(&cluster, true);
        // If the election began only with the failover's log entry, the disk would be repaired first.
        pass(&cluster, &[(node, Kind::FullDisk, 0, 3200)]);
        assert_ne!(cluster.survey().shards[0][0], node);
        assert!(!cluster.server(node).log().contains("the change failed"));
    });
}

#[test]
fn a_leader_that_keeps_pausing_does_not_hold_up_a_failover() {
    simulated(|| {
        let cluster = Cluster::form(Settings { node_count: 6, ..Settings::default() });
        let survey = cluster.survey();
        let leader = survey.leader.unwrap();
        let tag = survey.shards.iter().position(|shard| !shard.contains(&leader)).unwrap();
        let node = survey.shards[tag][0];
        pass(&cluster, &[(leader, Kind::Stutter(ms(420)), 0, 12_000), (node, Kind::Crash, 1000, 10_000)]);
        assert_ne!(cluster.survey().shards[tag][0], node);
        cluster.server(leader).log_line("pauses too often");
    });
}

#[test]
fn a_primary_with_a_stuck_thread_is_replaced() {
    simulated(|| is_replaced("", &[(Kind::Stall("pinion-core-1"), true), (Kind::Stall("pinion-feed"), false)]));
}

#[test]
fn a_paused_leader_costs_other_shards_no_request_and_no_blocked_client() {
    simulated(|| {
        let cluster = Cluster::form(Settings { node_count: 3, replicas: 0, sync_time: ms(300), ..Settings::default() });
        let survey = cluster.survey();
        let (tag, shard) =
            ["b", "c"].into_iter().zip(&survey.shards).find(|it| Some(it.1[0]) != survey.leader).unwrap();
        let (mut blocked, mut reply) = (cluster.server(shard[0]).connect(), [0; 2]);
        blocked.write_all(format!("BLPOP {tag} 0\r\n").as_bytes()).unwrap();
        pass(&cluster, &[(survey.leader.unwrap(), Kind::Stall(""), 0, 9000)]);
        cluster.server(shard[0]).client().send(&[&format!("LPUSH {tag} 1")]);
        blocked.read_exact(&mut reply).unwrap();
        assert_eq!(&reply, b"*2");
    });
}

/// The leader finds the replies to its heartbeats only at its next turn, when it must also judge whether they are late.
#[test]
fn nodes_that_take_turns_on_a_processor_fail_no_write() {
    simulated(|| {
        let settings = Settings { node_count: 3, replicas: 0, lease: ms(15_000), ..Settings::default() };
        let cluster = Cluster::form(settings);
        let servers = Vec::from_iter(cluster.survey().shards.iter().map(|shard| cluster.server(shard[0])));
        let mut clients = Vec::from_iter(servers.iter().map(|server| server.connect()));
        let let_pass = |time| {
            let due = kernel::now() + time;
            wait_until("the time has passed", || kernel::now() >= due);
        };
        // Each node begins once, so that the leader has every position in the order of turns.
        for first in 0..3 {
            servers.iter().for_each(|server| server.freeze());
            for turn in first..first + 36 {
                clients[turn % 3].write_all(format!("SET {} 1\r\n", ["b", "c", "a"][turn % 3]).as_bytes()).unwrap();
                let_pass(ms(101));
                servers[turn % 3].resume();
                let_pass(ms(900));
                servers[turn % 3].freeze();
            }
            servers.iter().for_each(|server| server.resume());
            for client in &mut clients {
                let mut replies = [0; 60];
                client.read_exact(&mut replies).unwrap();
                assert_eq!(String::from_utf8_lossy(&replies), "+OK\r\n".repeat(12));
            }
            let_pass(ms(4000));
        }
    });
}

#[test]
fn the_node_timeout_changes_at_run_time() {
    simulated(|| {
        let cluster = one_shard(Settings { lease: ms(1500), ..Settings::default() });
        for (command, is_replaced) in
            [("CONFIG SET cluster-node-timeout 6000", false), ("CONFIG SET cluster-node-timeout 1000", true)]
        {
            let node = cluster.survey().shards[0][0];
            pass(&cluster, &[0, 1, 2].map(|node| (node, Kind::Command(command), 100 * node as u64, 10_000)));
            assert_eq!(cluster.survey().shards[0][0], node);
            let node = primary(&cluster, true);
            pass(&cluster, &[(node, Kind::Stall(""), 0, 3000)]);
            assert_eq!(cluster.survey().shards[0][0] != node, is_replaced, "{command}");
        }
    });
}

#[test]
fn a_primary_without_a_majority_serves_reads_if_it_is_set_to() {
    simulated(|| {
        let cluster = one_shard(Settings::default());
        let shard = &cluster.survey().shards[0];
        let ask = |command| cluster.server(shard[0]).client().send(&[command]);
        let is_refused = |command| matches!(&ask(command)[..], [Value::ServerError(it)] if it.code() == "CLUSTERDOWN");
        ask("SET key 1");
        shard[1..].iter().for_each(|node| cluster.server(*node).kill());
        wait_until("the lease has ended", || is_refused("EXISTS key"));
        ask("CONFIG SET cluster-allow-reads-when-down yes");
        assert_eq!(ask("EXISTS key"), [Value::Int(1)]);
        assert!(is_refused("SET key 2"));
    });
}

#[test]
fn an_fsync_wakes_the_cores_whose_replies_wait_for_it() {
    simulated(|| {
        let (server, mut client) = standalone(&directory(), &["--appendonly=yes", "--appendfsync=always"]);
        wait_for_reply(&mut client, "INFO persistence", |info| info.contains("aof_rewrite_in_progress:0"));
        let sync_time = ms(20);
        server.process.host().with(|host| host.sync_time = sync_time);
        for key in 0..20 {
            let began = kernel::now();
            assert_eq!(run(&mut client, &format!("SET {key} value")), "ok");
            assert!((sync_time..sync_time * 3).contains(&(kernel::now() - began)), "{:?}", kernel::now() - began);
        }
    });
}
