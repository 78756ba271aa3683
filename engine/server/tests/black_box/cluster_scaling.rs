//! Clusters that rebalance by themselves, and whose nodes leave when they are stopped.

use redis::Commands;
use testkit::{free_port, query, wait_until};

use crate::cluster::{Member, client};

const KEY_COUNT: usize = 300;

fn start(port: u16, seeds: &[u16], replicas: usize, more: &[&str]) -> Member {
    let seeds = seeds.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",");
    let flags = format!(
        "--cluster-seeds {seeds} --cluster-replicas {replicas} --cluster-auto-rebalance yes --cluster-shrink-delay 0 \
         --cluster-leave-timeout 50 --cluster-node-timeout 3000"
    );
    let flags: Vec<&str> = flags.split(' ').chain(more.iter().copied()).collect();
    Member::start_on(|| port, tempfile::tempdir().unwrap(), &flags)
}

/// A cluster of three nodes with `KEY_COUNT` keys, and their ports.
fn filled(replicas: usize, more: &[&str]) -> (Vec<Member>, [u16; 3]) {
    let seeds = [(); 3].map(|()| free_port());
    let members: Vec<Member> = seeds.iter().map(|port| start(*port, &seeds, replicas, more)).collect();
    wait_for_layout(&members, 3 / (replicas + 1));
    let mut cluster = client(&members[0]);
    (0..KEY_COUNT).for_each(|key| wait_until("a write", || cluster.set::<_, _, ()>(key, key).is_ok()));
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
fn check_keys(member: &Member) {
    let mut cluster = client(member);
    for key in 0..KEY_COUNT {
        wait_until("a read", || cluster.get(key).map(|value: Option<usize>| assert_eq!(value, Some(key))).is_ok());
    }
}

/// Stops the nodes at once, and returns their logs.
fn stop_all(members: Vec<Member>) -> Vec<String> {
    members.iter().for_each(|member| member.server.signal("-TERM"));
    let ended = members.into_iter().map(|member| member.server.wait());
    ended.map(|(status, _, log)| if status.success() { log } else { panic!("{log}") }).collect()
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
    check_keys(&members[0]);
}

#[test]
#[ignore = "slow"]
fn most_primaries_leave_at_once_and_their_keys_stay() {
    check_growing_and_shrinking(0);
}

#[test]
#[ignore = "slow"]
fn shards_with_replicas_are_added_and_merged() {
    check_growing_and_shrinking(1);
}

#[test]
#[ignore = "slow"]
fn one_of_three_primaries_is_replaced_without_its_files() {
    let (mut members, seeds) = filled(0, &[]);
    let log = members.remove(0).server.stop();
    assert!(log.contains("stops without slots, but stays a member"), "{log}");
    check_keys(&members[0]);
    members.push(start(seeds[0], &seeds, 0, &[]));
    wait_for_layout(&members, 3);
    check_keys(&members[0]);
}

#[test]
fn shutdown_now_ends_a_departure_that_cannot_finish() {
    let (mut members, _) = filled(0, &[]);
    let mut leaving = members.remove(0);
    assert_eq!(leaving.ask("CONFIG SET cluster-leave-timeout 3600"), "ok");
    members.iter().for_each(|member| assert_eq!(member.ask("CLIENT PAUSE 3600000 WRITE"), "ok"));
    leaving.server.signal("-TERM");
    leaving.server.log_line("no replica takes over");
    leaving.ask("SHUTDOWN NOW");
    assert!(leaving.server.wait().0.success());
}

#[test]
fn a_cluster_that_stops_as_a_whole_restarts_from_its_files() {
    let (mut members, _) = filled(0, &["--appendonly", "yes"]);
    members.iter().for_each(|member| member.server.signal("-TERM"));
    for member in &mut members {
        member.server.log_line("slots: too few other nodes stay");
    }
    for member in &mut members {
        wait_until("the node restarts", || member.start_again().is_ok());
    }
    wait_for_layout(&members, 3);
    check_keys(&members[0]);
}
