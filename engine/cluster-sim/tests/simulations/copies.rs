//! The best copy of a shard wins, and one that loses is set aside.

use std::rc::Rc;

use cluster_sim::chaos::{Cluster, Kind, Settings};
use cluster_sim::kernel::{LinkFault, set_link};
use cluster_sim::wait_until;
use redis::Value;

use crate::episodes::{CUT, ms, one_shard, pass, primary};
use crate::members::{simulated, simulated_with_seeds};

fn ask(cluster: &Cluster, node: usize, command: &str) -> Value {
    cluster.server(node).client().send(&[command]).pop().unwrap_or(Value::Nil)
}

/// A cluster, and a primary with its only replica.
fn pair(persistence: &'static str) -> (Rc<Cluster>, [usize; 2]) {
    let cluster = Cluster::form(Settings { node_count: 4, persistence, ..Settings::default() });
    let pair = cluster.survey().shards.into_iter().find_map(|shard| shard.try_into().ok());
    (cluster, pair.unwrap())
}

#[test]
fn a_replica_that_may_not_be_promoted_hands_its_writes_to_the_successor() {
    simulated(|| {
        let cluster = one_shard(Settings { threads: 2, ..Settings::default() });
        let [old, barred, late] = cluster.survey().shards[0][..].try_into().unwrap();
        ask(&cluster, barred, "CONFIG SET replica-priority 0");
        pass(&cluster, &[(late, CUT, 0, 500), (old, Kind::PowerLoss, 400, 5000)]);
        assert_eq!(cluster.survey().shards[0][0], late);
        cluster.server(late).log_line(&format!("{}: partial resync", cluster.server(barred).port));
    });
}

#[test]
fn an_empty_primary_fetches_the_data_of_a_replica_that_may_not_be_promoted() {
    simulated(|| {
        let (cluster, [node, barred]) = pair("");
        ask(&cluster, barred, "CONFIG SET replica-priority 0");
        pass(&cluster, &[(node, Kind::Crash, 0, 100)]);
        cluster.server(node).log_line("full sync loaded");
        assert!(cluster.survey().shards.contains(&vec![node, barred]));
    });
}

#[test]
fn an_empty_primary_waits_for_a_late_replica() {
    simulated(|| {
        let (cluster, [node, late]) = pair("");
        pass(&cluster, &[(node, Kind::Crash, 0, 100), (late, Kind::Stall(""), 0, 7000)]);
        cluster.server(node).log_line("this shard is not served until");
        assert!(cluster.survey().shards.contains(&vec![late, node]));
    });
}

#[test]
fn files_are_compared_by_position_whatever_the_clocks_say() {
    simulated(|| {
        let (cluster, [node, replica]) = pair("--save=3600,1");
        let faults = [
            (node, Kind::Command("SAVE"), 0, 0),
            (replica, Kind::Command("SAVE"), 500, 0),
            (node, Kind::ClockJump(600_000), 600, 5000),
            (node, Kind::TouchFiles, 700, 0),
            (node, Kind::Crash, 800, 100),
            (replica, Kind::Crash, 800, 3000),
        ];
        pass(&cluster, &faults);
        assert!(cluster.survey().shards.contains(&vec![replica, node]));
    });
}

#[test]
fn a_replica_that_lacks_writes_in_the_primarys_files_does_not_count_as_in_sync() {
    simulated(|| {
        let settings = Settings { node_count: 6, replicas: 2, persistence: "--save=3600,1", ..Settings::default() };
        let cluster = Cluster::form(settings);
        let survey = cluster.survey();
        let tag = survey.shards.iter().position(|shard| !shard.contains(&survey.leader.unwrap())).unwrap();
        let [node, cut_off, newest] = survey.shards[tag][..] else { panic!("{:?}", survey.shards) };
        let hosts = [node, cut_off].map(|it| cluster.server(it).process.host());
        set_link(hosts[0], hosts[1], LinkFault::Cut);
        let faults = [
            (node, Kind::Network(LinkFault::Cut, 0), 0, 4000),
            (node, Kind::Command("SAVE"), 0, 0),
            (newest, Kind::Stall("pinion-control"), 0, 7000),
            (node, Kind::PowerLoss, 300, 100),
        ];
        pass(&cluster, &faults);
        assert_eq!(cluster.survey().shards[tag][0], newest);
    });
}

#[test]
fn a_replica_that_was_cut_off_does_not_count_as_in_sync_after_a_handshake() {
    simulated_with_seeds(3, || {
        let cluster = one_shard(Settings { persistence: "--save=3600,1", ..Settings::default() });
        let node = primary(&cluster, true);
        let [cut_off, newest] = [1, 2].map(|it| (node + it) % 3);
        let hosts = [node, cut_off].map(|it| cluster.server(it).process.host());
        set_link(hosts[0], hosts[1], LinkFault::Cut);
        let faults = [
            // This fault cuts nothing itself. Its end repairs the link, just after the replica has given it up.
            (node, Kind::Network(LinkFault::Cut, 0), 0, 2800),
            (node, Kind::Command("SAVE"), 100, 0),
            (newest, Kind::Stall("pinion-control"), 600, 7000),
            (node, Kind::PowerLoss, 900, 100),
        ];
        pass(&cluster, &faults);
        assert_eq!(cluster.survey().shards[0][0], newest);
    });
}

#[test]
fn a_primary_that_loads_slowly_is_replaced() {
    simulated(|| {
        let cluster =
            one_shard(Settings { persistence: "--appendonly=yes --appendfsync=always", ..Settings::default() });
        let node = primary(&cluster, false);
        // The reads that open the files come before Raft starts.
        pass(
            &cluster,
            &[
                (node, Kind::SlowReads(ms(50)), 0, 8000),
                (node, Kind::Crash, 0, 10),
                (node, Kind::SlowReads(ms(8000)), 130, 8000),
            ],
        );
    });
}

#[test]
fn a_primary_without_files_sets_aside_what_it_acknowledged_in_a_partition() {
    simulated(|| {
        let cluster = one_shard(Settings::default());
        let node = primary(&cluster, false);
        pass(&cluster, &[(node, CUT, 0, 3000)]);
        let kept = |node| cluster.server(node).state()?.clustering.as_ref()?.stats().set_aside.clone();
        assert_eq!(Vec::from_iter((0..3).filter(|node| kept(*node).is_some())), [node]);
        assert!(std::fs::read(kept(node).unwrap().join("dump.rdb")).unwrap().windows(3).any(|it| it == b"{b}"));
    });
}

#[test]
fn replicas_are_known_by_their_ids_and_count_only_while_they_are_members() {
    simulated(|| {
        let cluster = one_shard(Settings::default());
        let [old, new, _] = cluster.survey().shards[0][..].try_into().unwrap();
        cluster.add_flag(new, "--replica-announce-ip=192.0.2.1");
        cluster.add_flag(new, "--bind=127.0.0.1 127.0.0.2");
        pass(
            &cluster,
            &[(new, Kind::Crash, 0, 10), (new, Kind::Command("CONFIG SET cluster-announce-ip 127.0.0.2"), 3000, 2000)],
        );
        pass(&cluster, &[(new, Kind::Command("CLUSTER FAILOVER"), 0, 500)]);
        let count = || cluster.server(new).client().send(&["SET key 1", "WAIT 2 300"]);
        assert_eq!(count(), [Value::Okay, Value::Int(2)]);
        let id: String = redis::from_redis_value(ask(&cluster, old, "CLUSTER MYID")).unwrap();
        ask(&cluster, new, &format!("CLUSTER FORGET {id}"));
        wait_until("the forgotten replica does not count", || count() == [Value::Okay, Value::Int(1)]);
    });
}

#[test]
#[ignore = "slow"]
fn an_awaited_replica_is_forgotten_only_by_an_operator_and_then_sets_its_data_aside() {
    simulated(|| {
        let cluster = Cluster::form(Settings { persistence: "--save=3600,1", ..Settings::default() });
        let [node, old, best] = cluster.survey().shards.into_iter().find_map(|it| it.try_into().ok()).unwrap();
        let id: String = redis::from_redis_value(ask(&cluster, best, "CLUSTER MYID")).unwrap();
        let faults = [
            (old, Kind::Command("SAVE"), 0, 0),
            (best, Kind::Command("SAVE"), 500, 0),
            (old, Kind::Crash, 600, 100),
            (node, Kind::Crash, 600, 100),
            (best, Kind::Crash, 600, 23_000),
            (node, Kind::Command(format!("CLUSTER FORGET {id}").leak()), 21_000, 0),
        ];
        pass(&cluster, &faults);
        assert!((0..5).all(|node| !cluster.server(node).log().contains("is forgotten")));
        cluster.server(best).log_line("its data is set aside");
    });
}
