//! Clusters that rebalance by themselves, and whose nodes leave when they are stopped.

use cluster_sim::{directory, wait_until};
use testkit::query;

use crate::members::{Member, ask_owner, free_port, simulated};

const KEY_COUNT: usize = 300;

fn start(port: u16, seeds: &[u16], replicas: usize, more: &[&str]) -> Member {
    let seeds = seeds.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",");
    let flags = format!(
        "--cluster-seeds {seeds} --cluster-replicas {replicas} --cluster-auto-rebalance yes --cluster-shrink-delay 0 \
         --cluster-leave-timeout 50 --cluster-node-timeout 3000"
    );
    let flags: Vec<&str> = flags.split(' ').chain(more.iter().copied()).collect();
    Member::start_on(port, directory(), &flags)
}

/// A cluster of three nodes with `KEY_COUNT` keys, and their ports.
fn filled(replicas: usize, more: &[&str]) -> (Vec<Member>, [u16; 3]) {
    let seeds = [(); 3].map(|()| free_port());
    let members: Vec<Member> = seeds.iter().map(|port| start(*port, &seeds, replicas, more)).collect();
    wait_for_layout(&members, 3 / (replicas + 1));
    (0..KEY_COUNT).for_each(|key| assert_eq!(ask_owner(&members, &format!("SET {key} {key}")), redis::Value::Okay));
    (members, seeds)
}

/// Waits until every node lists exactly these nodes, as `shard_count` shards with equal shares of the slots.
#[track_caller]
fn wait_for_layout(members: &[Member], shard_count: usize) {
    let slot_count = |line: &str| -> usize {
        let bounds = |range: &str| range.split('-').map(|slot| slot.parse().unwrap()).collect::<Vec<usize>>();
        line.split(' ').skip(8).map(bounds).map(|bounds| bounds[bounds.len() - 1] - bounds[0] + 1).sum()
    };
    let share = 16384 / shard_count;
    for member in members {
        wait_until(format!("{} nodes form {shard_count} shards", members.len()), || {
            let nodes: String = query(&mut member.server.client(), "CLUSTER NODES");
            let primaries: Vec<usize> = nodes.lines().filter(|it| it.contains("master")).map(slot_count).collect();
            let is_even = primaries.iter().all(|count| count.abs_diff(share) <= share / 49);
            nodes.lines().count() == members.len() && primaries.len() == shard_count && is_even
        });
    }
}

#[track_caller]
fn check_keys(members: &[Member]) {
    for key in 0..KEY_COUNT {
        assert_eq!(ask_owner(members, &format!("GET {key}")), redis::Value::BulkString(key.to_string().into()));
    }
}

/// Stops the nodes at once, and returns their logs.
fn stop_all(members: Vec<Member>) -> Vec<String> {
    members.iter().for_each(|member| member.server.terminate());
    members.into_iter().map(|member| member.server.wait()).collect()
}

fn check_growing_and_shrinking(replicas: usize) {
    let (mut members, seeds) = filled(replicas, &[]);
    members.extend((0..4).map(|_| start(free_port(), &seeds, replicas, &[])));
    wait_for_layout(&members, 7 / (replicas + 1));
    // The oldest nodes leave. They include the Raft leader, and most voters.
    for log in stop_all(members.drain(..4).collect()) {
        assert!(log.contains("this node has left the cluster"), "{log}");
    }
    wait_for_layout(&members, 3 / (replicas + 1));
    check_keys(&members);
}

#[test]
#[ignore = "slow"]
fn most_primaries_leave_at_once_and_their_keys_stay() {
    simulated(|| {
        check_growing_and_shrinking(0);
    });
}

#[test]
#[ignore = "slow"]
fn shards_with_replicas_are_added_and_merged() {
    simulated(|| {
        check_growing_and_shrinking(1);
    });
}

#[test]
#[ignore = "slow"]
fn one_of_three_primaries_is_replaced_without_its_files() {
    simulated(|| {
        let (mut members, seeds) = filled(0, &[]);
        let log = members.remove(0).server.stop();
        assert!(log.contains("stops without slots, but stays a member"), "{log}");
        check_keys(&members);
        members.push(start(seeds[0], &seeds, 0, &[]));
        wait_for_layout(&members, 3);
        check_keys(&members);
    });
}

#[test]
fn shutdown_now_ends_a_departure_that_cannot_finish() {
    simulated(|| {
        let (mut members, _) = filled(0, &[]);
        let leaving = members.remove(0);
        assert_eq!(leaving.ask("CONFIG SET cluster-leave-timeout 3600"), "ok");
        members.iter().for_each(|member| assert_eq!(member.ask("CLIENT PAUSE 3600000 WRITE"), "ok"));
        leaving.server.terminate();
        leaving.server.log_line("no replica takes over");
        leaving.ask("SHUTDOWN NOW");
        leaving.server.wait();
    });
}

#[test]
fn a_cluster_that_stops_as_a_whole_restarts_from_its_files() {
    simulated(|| {
        let (mut members, _) = filled(0, &["--appendonly", "yes"]);
        members.iter().for_each(|member| member.server.terminate());
        for member in &mut members {
            member.server.log_line("slots: too few other nodes stay");
        }
        for member in &mut members {
            member.server.wait();
            member.start_again();
        }
        wait_for_layout(&members, 3);
        check_keys(&members);
    });
}
