//! Chosen faults, with the clients and checks of the random runs.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use cluster_sim::chaos::{Cluster, Fault, Finding, Kind, Property, Settings, episode};
use cluster_sim::kernel::{self, LinkFault, set_link, spawn};

use crate::members::{simulated, simulated_with_seeds};

pub fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// One primary with two replicas.
pub fn one_shard(settings: Settings) -> Rc<Cluster> {
    Cluster::form(Settings { node_count: 3, replicas: 2, ..settings })
}

/// Runs faults, each given as its node, its kind, and its start and length in milliseconds.
fn run(cluster: &Rc<Cluster>, faults: &[(usize, Kind, u64, u64)]) -> Vec<Finding> {
    let fault = |&(node, kind, after, lasts)| Fault { node, kind, after: ms(after), lasts: ms(lasts) };
    episode(cluster, &Vec::from_iter(faults.iter().map(fault)))
}

#[track_caller]
pub fn pass(cluster: &Rc<Cluster>, faults: &[(usize, Kind, u64, u64)]) {
    let findings = run(cluster, faults);
    assert!(findings.is_empty(), "{findings:?}");
}

/// Fails over until the primary is the Raft leader, or until it is not. Returns the primary.
pub fn primary(cluster: &Rc<Cluster>, is_leader: bool) -> usize {
    let survey = cluster.survey();
    let node = *survey.shards[0].iter().find(|node| (Some(**node) == survey.leader) == is_leader).unwrap();
    if node != survey.shards[0][0] {
        pass(cluster, &[(node, Kind::Command("CLUSTER FAILOVER"), 0, 500)]);
    }
    assert_eq!(cluster.survey().shards[0][0], node);
    node
}

/// Impairs the links between a node and the others in one direction, from `after_ms` after the start of the clients.
fn impair(cluster: &Rc<Cluster>, node: usize, is_incoming: bool, fault: LinkFault, after_ms: u64) {
    let hosts = Vec::from_iter((0..cluster.settings.node_count).map(|node| cluster.server(node).process.host()));
    let due = kernel::now() + ms(after_ms);
    spawn(move || {
        cluster_sim::wait_until("the fault is due", || kernel::now() >= due);
        for &other in hosts.iter().filter(|other| **other != hosts[node]) {
            if is_incoming { set_link(other, hosts[node], fault) } else { set_link(hosts[node], other, fault) }
        }
    });
}

pub const CUT: Kind = Kind::Network(LinkFault::Cut, 100);

#[test]
#[ignore = "slow"]
fn five_nodes_repeat_a_failover_a_full_sync_a_migration_and_a_restart_exactly() {
    let test = || {
        let cluster = Cluster::form(Settings { threads: 4, persistence: "--appendonly=yes", ..Settings::default() });
        let old = cluster.survey().shards[0][0];
        pass(&cluster, &[(old, Kind::PowerLoss, 0, 3000)]);
        let new = cluster.survey().shards[0][0];
        assert_ne!(old, new);
        cluster.server(old).log_line("full sync loaded");
        pass(&cluster, &[(new, Kind::Migrate(0), 0, 500), (old, Kind::Restart, 500, 100)]);
        cluster.server(new).log_line("migrated 1 slots");
        println!("digest {}", kernel::digest());
    };
    assert_eq!(simulated(test), simulated(test));
}

#[test]
fn a_leader_that_is_cut_off_or_suspended_grants_itself_no_lease() {
    simulated(|| {
        let cluster = one_shard(Settings { drift: 0.04, ..Settings::default() });
        for kind in [CUT, Kind::Suspend] {
            pass(&cluster, &[(primary(&cluster, true), kind, 0, 3000)]);
        }
    });
}

#[test]
fn a_leader_with_one_working_link_costs_no_primary_its_lease() {
    simulated(|| {
        let cluster = Cluster::form(Settings { node_count: 6, replicas: 0, ..Settings::default() });
        let leader = cluster.survey().leader.unwrap();
        let mut others = Vec::from_iter((0..6).map(|node| cluster.server(node).process.host()));
        let (host, due) = (others.remove(leader), kernel::now() + ms(1000));
        spawn(move || {
            cluster_sim::wait_until("the fault is due", || kernel::now() >= due);
            others[1..].iter().for_each(|other| set_link(*other, host, LinkFault::Cut));
        });
        // This fault cuts nothing itself. Its end repairs the links.
        pass(&cluster, &[(leader, Kind::Network(LinkFault::Cut, 0), 0, 5000)]);
        assert_eq!(cluster.survey().leader, Some(leader));
    });
}

#[test]
#[ignore = "slow"]
fn a_node_without_a_link_to_a_reelected_leader_gets_its_lease_at_once() {
    simulated_with_seeds(3, || {
        let (cluster, mut reelections) = (one_shard(Settings::default()), 0);
        for _ in 0..60 {
            let leader = cluster.survey().leader.unwrap();
            let [old, cut_off, relay] = [0, 1, 2].map(|it| cluster.server((leader + it) % 3));
            let hosts = [old.process.host(), cut_off.process.host()];
            (0..2).for_each(|from| set_link(hosts[from], hosts[1 - from], LinkFault::Cut));
            let lag = Rc::new(Cell::new(Duration::MAX));
            let measured = Rc::clone(&lag);
            spawn(move || {
                let leases = [relay, cut_off].map(|it| it.state().unwrap().clustering.clone().unwrap());
                cluster_sim::wait_until("the leader has crashed", || !old.process.is_alive());
                let due = kernel::now() + ms(50);
                cluster_sim::wait_until("its last grants have arrived", || kernel::now() >= due);
                let renewed = leases.map(|it| (it.leased_until_us(), it)).map(|(before, node)| {
                    cluster_sim::wait_until("the lease is renewed", || node.leased_until_us() > before);
                    kernel::now()
                });
                measured.set(renewed[1] - renewed[0]);
            });
            // The first fault cuts nothing itself. Its end repairs the links.
            run(&cluster, &[(leader, Kind::Network(LinkFault::Cut, 0), 0, 2500), (leader, Kind::Crash, 500, 10)]);
            assert!(lag.get() < ms(200), "{lag:?}");
            reelections += usize::from(cluster.survey().leader == Some(leader));
            if reelections == 4 {
                return;
            }
        }
        panic!("the leader was elected again only {reelections} times");
    });
}

#[test]
fn a_lease_that_arrives_late_ends_no_later() {
    simulated(|| {
        let cluster = one_shard(Settings::default());
        let node = primary(&cluster, false);
        impair(&cluster, node, true, LinkFault::Delay(ms(380)), 0);
        impair(&cluster, node, false, LinkFault::Cut, 1500);
        pass(&cluster, &[(node, CUT, 2000, 2000)]);
    });
}

#[test]
fn a_new_leader_waits_for_the_longer_leases_of_the_old_one() {
    simulated(|| {
        let cluster = one_shard(Settings { lease: ms(5000), ..Settings::default() });
        let leader = primary(&cluster, true);
        for node in (0..3).filter(|node| *node != leader) {
            cluster.add_flag(node, "--cluster-node-timeout=1500");
            pass(&cluster, &[(node, Kind::Crash, 0, 10)]);
        }
        assert_eq!(cluster.survey().leader, Some(leader));
        pass(&cluster, &[(leader, CUT, 0, 9000)]);
    });
}

#[test]
fn a_failover_reports_the_writes_that_were_on_their_way() {
    simulated(|| {
        let cluster = one_shard(Settings { lease: ms(2000), ..Settings::default() });
        let node = primary(&cluster, false);
        impair(&cluster, node, false, LinkFault::Delay(ms(700)), 0);
        pass(&cluster, &[(node, CUT, 2000, 4000)]);
    });
}

#[test]
fn a_forced_successor_waits_for_a_primary_that_is_cut_off() {
    simulated(|| {
        let cluster = one_shard(Settings { lease: ms(2000), ..Settings::default() });
        let (node, leader) = (primary(&cluster, false), cluster.survey().leader.unwrap());
        pass(&cluster, &[(node, CUT, 0, 4000), (leader, Kind::Command("CLUSTER FAILOVER TAKEOVER"), 50, 0)]);
    });
}

#[test]
fn a_node_whose_raft_log_had_a_full_disk_says_so_and_returns_by_itself() {
    simulated(|| {
        let cluster = one_shard(Settings::default());
        let (node, shard) = (primary(&cluster, true), cluster.survey().shards[0].clone());
        let server = cluster.server(shard[1]);
        let ping = || format!("{:?}", server.client().send(&["PING"]));
        server.process.host().with(|host| host.is_full = true);
        // The node has to store this failover.
        cluster.server(shard[2]).client().send(&["CLUSTER FAILOVER"]);
        cluster_sim::wait_until("PING names the cause", || ping().contains("Raft log"));
        assert_eq!(server.state().unwrap().clustering.as_ref().unwrap().leased_until_us(), 0);
        server.process.host().with(|host| host.is_full = false);
        cluster_sim::wait_until("the node answers again", || ping().contains("PONG"));
        pass(&cluster, &[(node, Kind::Command("PING"), 0, 1000)]);
        assert!(server.process.is_alive());
    });
}

#[test]
fn a_primary_whose_raft_log_fails_after_each_return_is_replaced() {
    simulated(|| {
        let cluster = one_shard(Settings::default());
        let node = primary(&cluster, false);
        let (server, other) = (cluster.server(node), cluster.server((node + 1) % 3));
        let clustering = server.state().unwrap().clustering.clone().unwrap();
        server.process.host().with(|host| host.is_full = true);
        spawn(move || _ = other.client().send(&["ACL SETUSER reader"]));
        // There is room for the check of the file, but not for the new entry.
        for _ in 0..10_000 {
            server.process.host().with(|host| host.is_full = clustering.fault().is_none());
            let due = kernel::now() + Duration::from_micros(500);
            cluster_sim::wait_until("the next look is due", || kernel::now() >= due);
        }
        // The failing node's own view is outdated.
        let state = cluster.server((node + 1) % 3).state().unwrap().clustering.as_ref().unwrap().cluster_state();
        assert!(state.view.node(clustering.cluster_state().own).unwrap().primary.is_some());
    });
}

#[test]
fn no_planned_failover_promotes_a_replica_that_cannot_persist_writes() {
    simulated(|| {
        let cluster = one_shard(Settings { persistence: "--appendonly=yes", ..Settings::default() });
        let (node, shard) = (primary(&cluster, false), cluster.survey().shards[0].clone());
        let failing = cluster.server(shard[1]);
        failing.process.host().with(|host| host.is_full = true);
        cluster.server(node).client().send(&["SET k v"]);
        cluster_sim::wait_until("its AOF fails", || failing.state().unwrap().primary_role.has_aof_failed());
        assert!(format!("{:?}", failing.client().send(&["CLUSTER FAILOVER"])).contains("MISCONF"));
        cluster.server(shard[2]).client().send(&["CONFIG SET replica-priority 0"]);
        let clustering = cluster.server(node).state().unwrap().clustering.clone().unwrap();
        cluster_sim::wait_until("the primary knows that neither replica may succeed it", || {
            clustering.stats().healths.values().flat_map(|it| &it.status).filter(|it| it.is_failover_disabled).count()
                == 2
        });
        assert!(!cluster.server(node).stop().contains("failed over"));
    });
}

#[test]
fn a_failed_snapshot_is_retried_although_the_clock_is_set_back() {
    simulated(|| {
        let cluster = one_shard(Settings { persistence: "--save=1,1", ..Settings::default() });
        let node = primary(&cluster, false);
        pass(&cluster, &[(node, Kind::ClockJump(3_600_000), 0, 3000), (node, Kind::FullDisk, 200, 3000)]);
        assert!(cluster.server(node).log().contains("snapshot not saved"));
    });
}

#[test]
fn a_replica_that_is_shutting_down_is_not_promoted() {
    simulated(|| {
        let cluster = Cluster::form(Settings { node_count: 6, persistence: "--save=3600,1", ..Settings::default() });
        let shard = cluster.survey().shards[0].clone();
        let replica = cluster.server(shard[1]);
        replica.process.stall("pinion-saves", ms(8000));
        replica.terminate();
        cluster.server(shard[0]).kill();
        let clustering = replica.state().unwrap().clustering.clone().unwrap();
        let has_dead_node = || clustering.cluster_state().view.nodes().iter().any(|node| node.is_down);
        cluster_sim::wait_until("the leader has given the primary up", has_dead_node);
        assert!(replica.process.is_alive());
        assert_eq!(cluster.survey().shards[0][0], shard[0]);
    });
}

#[test]
fn pauses_below_a_quarter_of_a_long_node_timeout_cost_no_request() {
    simulated(|| {
        let cluster = one_shard(Settings { lease: ms(10_000), ..Settings::default() });
        pass(&cluster, &[(cluster.survey().leader.unwrap(), Kind::Stutter(ms(2400)), 0, 20_000)]);
    });
}

#[test]
fn a_replica_that_lags_resumes_from_the_backlog_of_the_promoted_one() {
    simulated(|| {
        let cluster = one_shard(Settings::default());
        let (node, shard) = (primary(&cluster, false), cluster.survey().shards[0].clone());
        let (lagging, due) = (cluster.server(shard[1]), kernel::now() + ms(1000));
        let hosts = [cluster.server(node).process.host(), lagging.process.host()];
        spawn(move || {
            cluster_sim::wait_until("the fault is due", || kernel::now() >= due);
            set_link(hosts[0], hosts[1], LinkFault::Cut);
        });
        let full_syncs = || lagging.log().matches("full sync started").count();
        let before = full_syncs();
        pass(&cluster, &[(node, Kind::PowerLoss, 800, 3000), (node, Kind::Network(LinkFault::Cut, 0), 0, 3000)]);
        assert_eq!((cluster.survey().shards[0][0], full_syncs()), (shard[2], before));
    });
}

#[test]
fn a_primary_is_replaced_although_its_slow_connections_keep_timing_out() {
    simulated(|| {
        let cluster = one_shard(Settings { lease: ms(2000), ..Settings::default() });
        let node = primary(&cluster, true);
        pass(&cluster, &[(node, Kind::Network(LinkFault::Delay(ms(1000)), 100), 0, 17_000)]);
        assert_ne!(cluster.survey().shards[0][0], node);
    });
}

#[test]
fn a_leader_or_primary_whose_links_are_too_slow_for_leases_is_replaced() {
    simulated(|| {
        let cluster = one_shard(Settings::default());
        let slow = Kind::Network(LinkFault::Delay(ms(420)), 100);
        let node = primary(&cluster, false);
        pass(&cluster, &[(node, slow, 0, 9000)]);
        assert_ne!(cluster.survey().shards[0][0], node);
        primary(&cluster, false);
        let leader = cluster.survey().leader.unwrap();
        pass(&cluster, &[(leader, slow, 0, 9000)]);
        cluster.server(leader).log_line("steps down as the Raft leader");
    });
}

#[test]
fn a_former_leader_whose_disk_hangs_does_not_keep_reports_from_its_successor() {
    simulated(|| {
        let cluster = one_shard(Settings { sync_time: ms(60), ..Settings::default() });
        for stall_ms in [550, 700, 850] {
            primary(&cluster, false);
            let leader = cluster.survey().leader.unwrap();
            pass(
                &cluster,
                &[(leader, Kind::Stall("pinion-control"), 0, stall_ms), (leader, Kind::HungDisk, 250, 8000)],
            );
        }
    });
}

#[test]
fn a_primary_whose_every_fsync_outlasts_the_timeout_is_replaced() {
    simulated(|| {
        let cluster =
            one_shard(Settings { persistence: "--appendonly=yes --appendfsync=always", ..Settings::default() });
        let node = primary(&cluster, false);
        pass(&cluster, &[(node, Kind::SlowSyncs(ms(1400)), 0, 9000)]);
        assert_ne!(cluster.survey().shards[0][0], node);
    });
}

#[test]
fn a_stuck_primary_and_its_replicas_resume_without_a_full_sync() {
    simulated(|| {
        let cluster =
            one_shard(Settings { persistence: "--appendonly=yes --appendfsync=always", ..Settings::default() });
        let full_syncs = || [0, 1, 2].map(|node| cluster.server(node).log().matches("full sync started").count());
        let before = full_syncs();
        for _ in 0..3 {
            // With the delay, a PING would often be on its way when the replicas halt.
            let (node, delay) = (primary(&cluster, false), Kind::Network(LinkFault::Delay(ms(60)), 100));
            pass(&cluster, &[(node, Kind::HungDisk, 0, 4000), (node, delay, 0, 4000)]);
            assert_ne!(cluster.survey().shards[0][0], node);
        }
        assert_eq!(full_syncs(), before);
    });
}

#[test]
fn a_restarted_primary_fetches_the_ssd_items_of_a_replica_that_may_not_take_over() {
    simulated(|| {
        let cluster = one_shard(Settings { has_ssd: true, of_last: "--replica-priority=0", ..Settings::default() });
        let node = cluster.survey().shards[0][0];
        let other = (0..2).find(|it| *it != node).unwrap();
        let slow = (2, Kind::SlowReads(ms(200)), 0, 3000);
        pass(&cluster, &[(other, CUT, 0, 6000), slow, (node, Kind::DataLoss, 500, 100)]);
        let primary = cluster.server(node);
        assert!(primary.log().contains("fetching the newest writes") && !primary.log().contains("others are lost"));
    });
}

#[test]
fn an_empty_successor_fetches_the_ssd_items_of_a_replica_that_may_not_take_over() {
    simulated(|| {
        let cluster = one_shard(Settings { has_ssd: true, of_last: "--replica-priority=0", ..Settings::default() });
        let node = cluster.survey().shards[0][0];
        let other = (0..2).find(|it| *it != node).unwrap();
        cluster.server(node).client().send(&["SET old v", "PINION DEMOTE old", "WAIT 2 0"]);
        let slow = (2, Kind::SlowReads(ms(200)), 0, 8000);
        pass(&cluster, &[(other, Kind::DataLoss, 400, 300), slow, (node, Kind::PowerLoss, 500, 8000)]);
        let log = cluster.server(2).log();
        assert!(log.find("the items on the SSD have been sent").unwrap() < log.find("disconnected").unwrap(), "{log}");
        assert_eq!(cluster.server(other).client().send(&["EXISTS old"]), [redis::Value::Int(1)]);
    });
}

#[test]
fn clients_return_to_a_primary_whose_power_was_off_for_longer_than_their_timeout() {
    simulated(|| {
        let cluster = Cluster::form(Settings { node_count: 3, replicas: 0, ..Settings::default() });
        let lasts_ms = cluster.settings.lease.as_millis() as u64 * 22 / 10;
        pass(&cluster, &[(cluster.survey().shards[0][0], Kind::PowerLoss, 0, lasts_ms)]);
    });
}

#[test]
#[ignore = "slow"]
fn a_new_node_joins_whichever_of_its_first_writes_finds_the_disk_full() {
    simulated(|| {
        let cluster = one_shard(Settings { sync_time: ms(60), ..Settings::default() });
        for after_ms in (130..800).step_by(60) {
            let node = cluster.survey().shards[0][2];
            pass(&cluster, &[(node, Kind::Replacement, 0, 100), (node, Kind::FullDisk, after_ms, 1000)]);
        }
    });
}

#[test]
fn a_replica_whose_disk_is_full_at_its_promotion_does_not_wait_for_the_old_primary() {
    simulated(|| {
        let cluster = Cluster::form(Settings { node_count: 6, ..Settings::default() });
        let survey = cluster.survey();
        let shard = survey.shards.iter().find(|shard| !shard.contains(&survey.leader.unwrap())).unwrap();
        let replica = cluster.server(shard[1]);
        pass(&cluster, &[(shard[0], Kind::PowerLoss, 0, 8000), (shard[1], Kind::FullDisk, 500, 1500)]);
        replica.log_line("the Raft log can be written again");
        assert!(!replica.log().contains("this shard is not served"), "{}", replica.log());
    });
}

#[test]
fn a_failed_write_to_the_raft_log_is_repaired_before_the_next_change_needs_the_log() {
    simulated(|| {
        let cluster = one_shard(Settings::default());
        let leader = primary(&cluster, true);
        let other = (0..3).find(|it| *it != leader).unwrap();
        // The applied state is synced 200 ms after the change.
        pass(&cluster, &[(other, Kind::Command("CLUSTER FAILOVER"), 0, 0), (leader, Kind::FullDisk, 150, 500)]);
        assert!(cluster.server(leader).log().contains("the Raft log can be written again"));
    });
}

#[test]
fn a_node_that_is_forgotten_during_a_long_pause_joins_again() {
    simulated(|| {
        let cluster = Cluster::form(Settings { lease: ms(10_000), ..Settings::default() });
        let shards = cluster.survey().shards;
        let spare = shards.iter().find(|shard| shard.len() > 2).unwrap()[2];
        [30_000, 60_000].into_iter().for_each(|lasts| pass(&cluster, &[(spare, Kind::Stall(""), 0, lasts)]));
        cluster.server(spare).log_line("the cluster has forgotten this node");
    });
}

#[test]
#[ignore = "slow"]
fn a_node_that_returns_just_as_it_is_forgotten_stays_or_joins_again() {
    simulated(|| {
        let cluster = Cluster::form(Settings { sync_time: ms(100), ..Settings::default() });
        for lasts in [16_100, 16_200, 16_300, 16_600] {
            let spare = cluster.survey().shards.iter().find(|shard| shard.len() > 2).unwrap()[2];
            pass(&cluster, &[(spare, Kind::Stall(""), 0, lasts)]);
        }
        assert!((0..5).any(|node| cluster.server(node).log().contains("the cluster has forgotten this node")));
    });
}

#[test]
#[ignore = "slow"]
fn a_node_that_a_leader_with_a_shorter_timeout_forgets_joins_again() {
    simulated(|| {
        let cluster = Cluster::form(Settings { lease: ms(15_000), ..Settings::default() });
        let shards = cluster.survey().shards;
        let spare = shards.iter().find(|shard| shard.len() > 2).unwrap()[2];
        let (others, shorten) =
            ((0..5).filter(|it| *it != spare), Kind::Command("CONFIG SET cluster-node-timeout 1000"));
        pass(&cluster, &Vec::from_iter(others.map(|it| (it, shorten, 500, 0)).chain([(spare, CUT, 0, 45_000)])));
        cluster.server(spare).log_line("the cluster has forgotten this node");
    });
}

#[test]
fn a_promoted_replica_whose_disk_hangs_is_replaced_without_a_grace_period() {
    simulated(|| {
        let cluster = one_shard(Settings { persistence: "--appendonly=yes", ..Settings::default() });
        let leader = cluster.survey().leader;
        let replica = *cluster.survey().shards[0][1..].iter().find(|it| Some(**it) != leader).unwrap();
        pass(&cluster, &[(replica, Kind::HungDisk, 0, 9000), (replica, Kind::Command("CLUSTER FAILOVER"), 130, 0)]);
    });
}

#[test]
fn a_failover_without_a_majority_does_not_happen_when_the_majority_returns() {
    simulated(|| {
        let cluster = Cluster::form(Settings { node_count: 6, ..Settings::default() });
        for command in ["CLUSTER FAILOVER", "CLUSTER FAILOVER FORCE"] {
            let survey = cluster.survey();
            let tag = survey.shards.iter().position(|it| it.contains(&survey.leader.unwrap())).unwrap();
            let shard = &survey.shards[tag];
            let stalls = (0..6).filter(|node| !shard.contains(node)).map(|node| (node, Kind::Stall(""), 0, 14_000));
            pass(&cluster, &Vec::from_iter(stalls.chain([(shard[1], Kind::Command(command), 50, 0)])));
            assert_eq!(cluster.survey().shards[tag][0], shard[0], "{command}");
        }
    });
}

#[test]
fn a_planned_failover_interrupts_a_migration() {
    simulated(|| {
        let cluster = Cluster::form(Settings { node_count: 4, ..Settings::default() });
        let shards = cluster.survey().shards;
        let (source, target) = (&shards[0], shards.iter().find(|it| **it != shards[0]).unwrap());
        // The migration waits for the target's replica.
        let stall = (target[1], Kind::Stall("pinion-follow"), 0, 900);
        let failover = (source[1], Kind::Command("CLUSTER FAILOVER"), 200, 0);
        pass(&cluster, &[stall, (source[0], Kind::Migrate(0), 50, 0), failover]);
        cluster.server(source[0]).log_line("a planned failover goes first");
        assert_eq!(cluster.survey().shards[0][0], source[1]);
    });
}

#[test]
fn the_checks_notice_a_clock_that_is_too_slow_for_leases() {
    simulated(|| {
        let cluster = one_shard(Settings::default());
        let node = primary(&cluster, false);
        cluster.server(node).process.host().with(|host| host.set_drift(-0.6));
        assert!(run(&cluster, &[(node, CUT, 0, 4000)]).iter().any(|it| it.property == Property::OnePrimary));
    });
}

#[test]
fn a_random_seed_finds_no_violation() {
    simulated(|| {
        let findings = cluster_sim::chaos::run(3);
        assert!(findings.is_empty(), "{findings:?}");
    });
}
