//! The leader's rules in chosen scenes.

use super::*;
use crate::{Failover, Position};

const TENTH: Duration = Duration::from_millis(100);

fn id(number: u8) -> NodeId {
    NodeId::parse(&format!("{number:040x}")).expect("a valid value")
}

/// A cluster of primary 1 with replicas 2 and 3, and primary 4.
struct Scene {
    rules: Supervisor,
    view: View,
    now: Duration,
}

impl Scene {
    fn new() -> Scene {
        let node = |number: u8| Node {
            primary: matches!(number, 2 | 3).then(|| id(1)),
            slots: if number == 1 { vec![0..=9] } else { Vec::new() },
            ..Node::new(id(number), 1)
        };
        let view = View::new(7, (1..5).map(node).collect()).expect("a valid view");
        let timing = Timing { lease: TENTH * 10 };
        Scene { rules: Supervisor::new(timing, TENTH), view, now: TENTH }
    }

    fn on_report(&mut self, number: u8, report: Report) -> Grant {
        self.rules.on_report(id(number), Report { epoch: 7, ..report }, &self.view, Some(Duration::ZERO), self.now)
    }

    /// Advances time while these nodes report ten times per lease, and replicas halt when told.
    fn pass(&mut self, tenths: u32, reports: &[(u8, Report)]) -> Option<Change> {
        let mut halted = [false; 5];
        for _ in 0..tenths {
            self.now += TENTH;
            for (number, report) in reports {
                let has_halted = halted[usize::from(*number)];
                halted[usize::from(*number)] = self.on_report(*number, Report { has_halted, ..*report }).must_halt;
            }
            if let Some(change) = self.rules.decide(&self.view, self.now) {
                return Some(change);
            }
        }
        None
    }
}

#[test]
fn users_settle_once_every_node_has_them_or_has_lost_its_lease() {
    let with = |version| Report { users_version: Some(version), ..at(0, Some(0)) };
    let (mut scene, settled) = (Scene::new(), |scene: &Scene| scene.rules.settled_users(&scene.view, scene.now));
    scene.pass(1, &[1, 2, 3].map(|number| (number, with(0))));
    assert!(!scene.rules.all_have_users(&scene.view, 0));
    scene.pass(12, &[1, 2, 3, 4].map(|number| (number, with(0))));
    assert!(scene.rules.all_have_users(&scene.view, 0));
    scene.rules.require_users(2);
    // Node 4 keeps reporting the old users. It gets one more lease.
    let reports = [(1, with(2)), (2, with(2)), (3, with(2)), (4, with(1))];
    scene.pass(11, &reports);
    assert_eq!(settled(&scene), 1);
    scene.pass(1, &reports);
    assert_eq!(settled(&scene), 2);
    assert!(scene.on_report(4, with(1)).lease.is_zero() && scene.on_report(4, at(0, Some(0))).lease.is_zero());
    assert!(!scene.on_report(4, with(2)).lease.is_zero());
    // A new leader knows nothing about the leases of its predecessor.
    scene.rules = Supervisor::new(Timing { lease: TENTH * 10 }, scene.now);
    scene.rules.require_users(2);
    scene.pass(10, &reports[..3]);
    assert_eq!(settled(&scene), 0);
    scene.pass(1, &reports[..3]);
    assert_eq!(settled(&scene), 2);
}

fn at(offset: u64, stale_for: Option<u32>) -> Report {
    Report { offset, stale_for: stale_for.map(|tenths| TENTH * tenths), ..Report::default() }
}

fn failover(replica: u8, is_down: bool) -> Option<Change> {
    let loss = Loss { cause: if is_down { Cause::Silent } else { Cause::Restarted }, at_ms: 0, whole_until_ms: 0 };
    Some(Change::Failover { primary: id(1), replica: id(replica), is_down, loss })
}

/// How far it was behind the deposed primary says nothing about the successor's writes.
#[test]
fn a_replica_that_has_missed_a_failover_understates_no_loss() {
    let (mut scene, stale) = (Scene::new(), Report { whole_until_ms: 5000, ..at(50, Some(0)) });
    assert_eq!(scene.pass(12, &[1, 2, 3, 4].map(|number| (number, stale))), None);
    let loss = Loss { cause: Cause::Forced, at_ms: 0, whole_until_ms: 0 };
    scene.view = scene.view.apply(&Change::Failover { primary: id(1), replica: id(2), is_down: true, loss }).unwrap();
    let loss = (0..100).find_map(|_| {
        scene.now += TENTH;
        [3, 4].into_iter().for_each(|number| _ = scene.on_report(number, Report { has_halted: true, ..stale }));
        let change = scene.rules.decide(&scene.view, scene.now)?;
        scene.view = scene.view.apply(&change).unwrap();
        if let Change::Failover { loss, .. } = change { Some(loss) } else { None }
    });
    assert_eq!(loss.map(|loss| loss.whole_until_ms), Some(0));
}

#[test]
fn a_successor_that_lacks_ssd_items_may_have_lost_writes_of_any_age() {
    for (lacks_ssd_items, expected) in [(false, 5000), (true, 0)] {
        let promotion = Promotion { lacks_ssd_items, ..Promotion::default() };
        let replica = Report { promotion, whole_until_ms: 5000, ..synced(50) };
        let change = Scene::new().pass(20, &shard(synced(50), replica, replica)[1..]);
        assert!(matches!(change, Some(Change::Failover { loss, .. }) if loss.whole_until_ms == expected), "{change:?}");
    }
}

#[test]
fn syncing_replicas_halt_only_when_a_failover_needs_their_positions() {
    let synced = at(50, Some(0));
    let loading = Report { is_loading: true, ..at(40, Some(100)) };
    let without_ssd = Report { promotion: Promotion { lacks_ssd_items: true, ..synced.promotion }, ..synced };
    for (own, other, tenths) in
        [(loading, loading, 40), (without_ssd, without_ssd, 11), (loading, synced, 7), (loading, without_ssd, 7)]
    {
        let mut scene = Scene::new();
        assert_eq!(scene.pass(12, &[(1, synced), (2, own), (3, other), (4, synced)]), None);
        let halted_after = (1..100).find(|_| {
            let change = scene.pass(1, &[(3, other), (4, synced)]);
            assert!(!matches!(change, Some(Change::Failover { .. })), "{change:?}");
            scene.on_report(2, own).must_halt
        });
        assert_eq!(halted_after, Some(tenths), "{own:?} {other:?}");
    }
}

#[test]
fn a_dead_replica_does_not_interrupt_the_sync_of_another() {
    let (mut scene, loading) = (Scene::new(), Report { is_loading: true, ..files(0, 0) });
    let all = shard(synced(50), loading, synced(50));
    assert_eq!(scene.pass(12, &all), None);
    (0..39).for_each(|_| _ = scene.pass(1, &all[1..3]));
    assert!(!scene.on_report(2, loading).must_halt);
    // If it returns, it is promoted only after the syncing replica has been stopped.
    scene.on_report(3, Report { has_halted: true, ..synced(50) });
    assert_eq!(scene.rules.decide(&scene.view, scene.now), None);
    assert_eq!(scene.pass(3, &all[1..]), failover(3, true));
}

#[test]
fn a_failover_waits_for_a_loading_replica_that_may_have_confirmed_more() {
    let stale = Report { stale_for: Some(TENTH * 500), ..synced(50) };
    for (replaced, other, waits) in
        [(files(5, 51), synced(50), true), (files(5, 50), synced(50), false), (files(0, 0), stale, true)]
    {
        let (mut scene, loading) = (Scene::new(), Report { is_loading: true, ..replaced });
        let all = shard(synced(90), loading, other);
        assert_eq!(scene.pass(12, &all), None);
        scene.view = scene.view.apply(&Change::Health { node: id(1), is_down: true }).unwrap().at_epoch(7);
        (0..7).for_each(|_| _ = scene.pass(1, &all[1..]));
        assert_eq!(scene.pass(200, &all[1..]), failover(3, true).filter(|_| !waits), "{replaced:?}");
        if waits {
            assert_eq!(scene.on_report(2, loading).awaited, Some(id(2)));
            scene.on_report(2, synced(80));
            assert_eq!(scene.rules.decide(&scene.view, scene.now), None, "it has yet to halt");
            scene.on_report(2, Report { has_halted: true, ..synced(80) });
            assert_eq!(scene.rules.decide(&scene.view, scene.now), failover(2, true));
        }
    }
}

#[test]
fn an_admitted_node_is_given_time_to_report() {
    for (is_new, tenths) in [(false, 6), (true, 106)] {
        let mut scene = Scene::new();
        let alive = [1, 2, 3].map(|number| (number, Report { stale_for: Some(Duration::ZERO), ..Report::default() }));
        scene.now += TENTH * 20;
        scene.on_report(1, alive[0].1);
        scene.rules.welcome(id(4), is_new, scene.now);
        assert_eq!(scene.pass(tenths, &alive), None);
        assert_eq!(scene.pass(6, &alive), Some(Change::Health { node: id(4), is_down: true }));
    }
}

#[test]
fn the_most_advanced_replica_replaces_a_silent_primary() {
    let others = [(2, at(50, Some(0))), (3, at(40, Some(0))), (4, at(0, Some(0)))];
    let mut scene = Scene::new();
    let all = [&[(1, at(50, Some(0)))], &others[..]].concat();
    assert_eq!(scene.pass(50, &all), None);
    assert_eq!(scene.pass(10, &others), None, "its lease is not over");
    assert_eq!(scene.pass(3, &others), failover(2, true));
    let late = scene.on_report(1, at(50, Some(0)));
    assert_eq!(late.lease, Duration::ZERO, "its failover may be committed already");
}

#[test]
fn replicas_of_a_primary_that_died_long_before_the_election_are_good_enough() {
    let others = [(2, at(40, Some(90))), (3, at(50, Some(95))), (4, at(0, Some(0)))];
    assert_eq!(Scene::new().pass(20, &others), failover(3, true));
}

#[test]
fn a_primary_without_its_items_yields_to_a_replica_that_has_them() {
    let others = |offset| [(1, at(0, None)), (2, at(offset, Some(1))), (3, at(0, None)), (4, at(0, Some(0)))];
    assert_eq!(Scene::new().pass(20, &others(50)), failover(2, false));
    let mut scene = Scene::new();
    assert_eq!(scene.pass(20, &others(0)), None);
    assert_eq!(scene.on_report(1, at(0, None)).lease, TENTH * 10, "no replica has the data");
}

/// A node that has restarted with files at this position.
fn files(term: u64, offset: u64) -> Report {
    let position = Position { shard: Position::shard_of(Node::new(id(1), 1).shard_id()), term, offset };
    Report { position, is_fetching: Some(false), ..at(0, None) }
}

/// A node that is in sync at this offset of term 5.
fn synced(offset: u64) -> Report {
    Report { offset, stale_for: Some(Duration::ZERO), ..files(5, offset) }
}

fn shard(primary: Report, second: Report, third: Report) -> [(u8, Report); 4] {
    [(1, primary), (4, at(0, Some(0))), (2, second), (3, third)]
}

#[test]
fn the_best_position_wins_after_a_restart() {
    let foreign = Report { position: Position { shard: 1, term: 9, offset: 0 }, ..files(0, 0) };
    for (primary, replica, is_replaced) in [
        (files(5, 50), synced(50), false),
        (files(5, 49), synced(50), true),
        (files(6, 0), synced(50), false),
        (files(5, 90), files(6, 0), true),
        (files(0, 0), files(0, 1), true),
        (files(0, 1), files(0, 1), false),
        (files(5, 50), foreign, false),
        (files(5, 50), at(10, Some(0)), true),
    ] {
        let mut scene = Scene::new();
        let change = scene.pass(20, &shard(primary, replica, files(0, 0)));
        assert_eq!(change, failover(2, false).filter(|_| is_replaced), "{primary:?} {replica:?}");
        assert_eq!(scene.on_report(1, primary).lease.is_zero(), is_replaced, "{primary:?} {replica:?}");
    }
}

#[test]
fn files_of_an_older_version_win_over_those_from_before_their_primary_was_promoted() {
    let unknown = Report { position: Position::UNKNOWN, ..files(0, 0) };
    for (primary, replica, is_replaced) in [
        (unknown, files(5 << 16, 50), false),
        (unknown, files(6 << 16, 50), true),
        (unknown, synced(50), true),
        (files(0, 0), files(5 << 16, 50), true),
    ] {
        let (mut scene, loss) = (Scene::new(), Loss { cause: Cause::Planned, at_ms: 0, whole_until_ms: 0 });
        scene.view.failovers.add(Failover { epoch: 6, primary: id(2), successor: id(1), loss });
        let change = scene.pass(20, &shard(primary, replica, unknown));
        assert_eq!(change, failover(2, false).filter(|_| is_replaced), "{primary:?} {replica:?}");
        assert_eq!(scene.on_report(1, primary).lease.is_zero(), is_replaced, "{primary:?} {replica:?}");
    }
}

#[test]
fn a_restarted_primary_waits_for_a_replica_that_is_down_unless_told_otherwise() {
    let mut scene = Scene::new();
    scene.view = scene.view.apply(&Change::Health { node: id(3), is_down: true }).unwrap().at_epoch(7);
    assert_eq!(scene.pass(9000, &shard(files(0, 0), files(0, 0), files(0, 0))[..3]), None);
    for (seconds, awaited) in [(None, Some(id(3))), (Some(901), Some(id(3))), (Some(899), None)] {
        let grant = scene.on_report(1, Report { replica_wait: seconds.map(Duration::from_secs), ..files(0, 0) });
        assert_eq!((grant.awaited, grant.lease.is_zero()), (awaited, awaited.is_some()));
    }
}

#[test]
fn a_replica_that_is_behind_the_files_does_not_stand_in_for_one_that_failed_with_the_primary() {
    for (offset, absent_tenths, has_new_leader, awaited) in [
        (50, 0, false, None),
        (49, 0, false, Some(id(3))),
        (49, 0, true, Some(id(3))),
        (49, 20, false, None),
        (49, 20, true, None),
    ] {
        let (mut scene, reports) = (Scene::new(), shard(synced(50), synced(offset), synced(50)));
        assert_eq!(scene.pass(12, &reports), None);
        if let Some(change) = scene.pass(absent_tenths, &reports[..3]) {
            scene.view = scene.view.apply(&change).unwrap().at_epoch(7);
            assert_eq!(scene.pass(5, &reports[..3]), None);
        }
        if has_new_leader {
            scene.rules = Supervisor::new(Timing { lease: TENTH * 10 }, scene.now);
        }
        scene.pass(20, &shard(files(5, 50), synced(offset), synced(50))[..3]);
        assert_eq!(scene.on_report(1, files(5, 50)).awaited, awaited, "{offset} {absent_tenths} {has_new_leader}");
    }
}

#[test]
fn a_promoted_replica_is_not_told_to_wait_for_its_former_primary() {
    let mut scene = Scene::new();
    assert_eq!(scene.pass(12, &[1, 2, 3, 4].map(|number| (number, at(50, Some(0))))), None);
    let change = scene.pass(30, &[2, 4].map(|number| (number, at(50, Some(0)))));
    assert_eq!(change, failover(2, true));
    scene.view = scene.view.apply(&change.unwrap()).unwrap();
    let grant = scene.on_report(2, at(0, None));
    assert_eq!((grant.awaited, grant.lease), (None, Duration::ZERO));
}

#[test]
fn a_loading_primary_yields_only_to_a_replica_that_was_in_sync() {
    let loading = Report { is_loading: true, ..files(0, 0) };
    let late = Report { stale_for: Some(TENTH * 230), ..synced(50) };
    assert_eq!(Scene::new().pass(20, &shard(loading, synced(50), files(0, 0))), failover(2, false));
    assert_eq!(Scene::new().pass(200, &shard(loading, late, files(5, 40))), None);
}

#[test]
fn a_stalled_primary_keeps_its_lease_unless_a_replica_works() {
    let (mut scene, stalled) = (Scene::new(), Report { stall: Some(Stall::Disk(TENTH * 10)), ..synced(50) });
    assert_eq!(scene.pass(100, &shard(stalled, stalled, stalled)), None);
    assert!(!scene.on_report(1, stalled).lease.is_zero());
    let change = scene.pass(14, &shard(stalled, synced(50), stalled));
    let Some(Change::Failover { replica, loss, .. }) = change else { panic!("{change:?}") };
    assert_eq!((replica, loss.cause), (id(2), Cause::Stalled));
}

#[test]
fn a_successor_fetches_the_writes_of_a_replica_that_may_not_be_promoted() {
    let barred = Report { promotion: Promotion { is_disabled: true, ..Promotion::default() }, ..synced(50) };
    let mut scene = Scene::new();
    assert_eq!(scene.pass(20, &shard(files(0, 0), synced(40), barred)), None);
    let grant = scene.on_report(2, Report { has_halted: true, ..synced(40) });
    assert_eq!((grant.donor, grant.must_halt), (Some((id(3), barred.position)), false));
    assert_eq!(scene.pass(2, &shard(files(0, 0), synced(50), barred)), failover(2, false));
}

#[test]
fn a_complete_replica_fetches_the_writes_of_one_that_lacks_ssd_items() {
    let lacking = |kept_from| Report {
        promotion: Promotion { lacks_ssd_items: true, kept_from, ..Promotion::default() },
        ..synced(50)
    };
    let with = |second, kept_from| shard(files(0, 0), second, lacking(kept_from));
    let fetching = Report { is_fetching: Some(true), ..synced(45) };
    // An interrupted fetch leaves no sign of having been in sync.
    let interrupted = Report { stale_for: None, ..synced(45) };
    assert_eq!(Scene::new().pass(20, &with(interrupted, Some(40))), None);
    for (second, tenths, successor) in [(synced(50), 2, 2), (fetching, 40, 3)] {
        let mut scene = Scene::new();
        assert_eq!(scene.pass(20, &with(synced(40), Some(40))), None);
        let grant = scene.on_report(2, Report { has_halted: true, ..synced(40) });
        assert_eq!(grant.donor, Some((id(3), synced(50).position)));
        assert_eq!(scene.pass(tenths, &with(second, Some(40))), failover(successor, false), "a fetch may never end");
    }
    for (second, kept_from) in [(synced(40), Some(41)), (synced(40), None), (files(5, 40), Some(40))] {
        assert_eq!(Scene::new().pass(20, &with(second, kept_from)), failover(3, false), "it would need a full sync");
    }
}

#[test]
fn a_restarted_primary_without_its_ssd_items_loses_only_a_tie() {
    let lacking = |report| Report { promotion: Promotion { lacks_ssd_items: true, ..Promotion::default() }, ..report };
    let outcome = |primary, second| Scene::new().pass(20, &shard(primary, second, lacking(synced(50))));
    assert_eq!(outcome(lacking(files(5, 50)), synced(50)), failover(2, false));
    assert_eq!(outcome(files(5, 50), synced(50)), None);
    assert_eq!(outcome(lacking(files(5, 51)), synced(50)), None);
    assert_eq!(outcome(lacking(files(5, 50)), lacking(synced(50))), None);
}

#[test]
fn settings_decide_which_replicas_are_promoted() {
    let limited = Promotion { lag_max: Some(TENTH * 100), ..Promotion::default() };
    let down = Some(Change::Health { node: id(1), is_down: true });
    for (second, third, stale_for, expected) in [
        (limited, limited, 0, failover(3, true)),
        (limited, Promotion { priority: 1, ..limited }, 0, failover(2, true)),
        (Promotion { priority: 1, ..limited }, Promotion { lacks_ssd_items: true, ..limited }, 0, failover(2, true)),
        (limited, Promotion { is_disabled: true, ..limited }, 0, failover(2, true)),
        (limited, Promotion { missed: TENTH * 101, ..limited }, 0, failover(2, true)),
        (limited, limited, 500, down),
    ] {
        let replica = |promotion| Report { promotion, ..at(50, Some(stale_for)) };
        let all = [(1, at(50, Some(0))), (2, replica(second)), (3, replica(third)), (4, at(0, Some(0)))];
        let mut scene = Scene::new();
        assert_eq!(scene.pass(20, &all), None);
        assert_eq!(scene.pass(20, &all[1..]), expected, "{third:?}");
        if let Some(change @ Change::Health { .. }) = expected {
            scene.view = scene.view.apply(&change).expect("it was up").at_epoch(7);
            assert_eq!(scene.pass(100, &all[1..]), None, "waiting does not make them eligible");
        }
    }
}

#[test]
fn a_leader_with_a_shorter_timeout_waits_for_the_recorded_lease() {
    let others = [(2, at(50, Some(0))), (3, at(40, Some(0))), (4, at(0, Some(0)))];
    let mut scene = Scene::new();
    scene.view.parameters.lease_ms = 15_000;
    assert_eq!(scene.pass(160, &others), None);
    assert_eq!(scene.rules.lease_to_record(&scene.view, scene.now), None);
    assert_eq!(scene.pass(10, &others), failover(2, true));
    assert_eq!(scene.rules.lease_to_record(&scene.view, scene.now), Some(1_000));
}

#[test]
fn a_lease_is_limited_by_the_record_and_by_the_last_acknowledgement() {
    let mut scene = Scene::new();
    scene.view.parameters.lease_ms = 500;
    for (acked_tenths_ago, tenths) in [(0, 5), (2, 3), (7, 0)] {
        let report = Report { epoch: 7, ..at(0, Some(0)) };
        let grant = scene.rules.on_report(id(4), report, &scene.view, Some(TENTH * acked_tenths_ago), scene.now);
        assert_eq!(grant.lease, TENTH * tenths);
    }
    assert_eq!(scene.rules.lease_to_record(&scene.view, scene.now), Some(1_000));
}

#[test]
fn a_new_leader_resumes_replicas_only_after_their_primary_reports() {
    let mut scene = Scene::new();
    let halted = Report { has_halted: true, ..at(50, Some(3)) };
    assert!(scene.on_report(2, halted).must_halt);
    scene.on_report(1, at(50, Some(0)));
    assert!(!scene.on_report(2, halted).must_halt);
}

#[test]
fn a_leader_that_was_paused_listens_before_it_decides() {
    let all = [(1, at(50, Some(0))), (2, at(50, Some(0))), (3, at(50, Some(0))), (4, at(0, Some(0)))];
    let mut scene = Scene::new();
    assert_eq!(scene.pass(20, &all), None);
    scene.now += TENTH * 20;
    assert_eq!(scene.rules.decide(&scene.view, scene.now), None);
    assert_eq!(scene.pass(1, &all[3..]), None, "the others are still to be read");
    assert_eq!(scene.pass(20, &all), None);
}

#[test]
fn a_removed_node_counts_until_its_lease_expires() {
    let all = [(1, at(50, Some(0))), (2, at(50, Some(0))), (3, at(50, Some(0))), (4, at(0, Some(0)))];
    let mut scene = Scene::new();
    assert_eq!(scene.pass(20, &all), None);
    scene.view = scene.view.apply(&Change::Forget { node: id(4) }).expect("it has no slots");
    let report = Report { epoch: 8, ..at(50, Some(0)) };
    let mut settled = |tenths| {
        scene.now += TENTH * tenths;
        let on_report =
            |number| scene.rules.on_report(id(number), report, &scene.view, Some(Duration::ZERO), scene.now).settled;
        [1, 2, 3].map(on_report)[2]
    };
    assert_eq!([settled(1), settled(5), settled(5)], [7, 7, 8]);
}

#[test]
fn a_node_keeps_its_lease_while_it_lags_by_one_report() {
    let mut scene = Scene::new();
    for (tenths, newest, applied, is_granted) in [
        (1, 8, 7, false),
        (1, 8, 8, true),
        (1, 12, 9, true),
        (1, 15, 12, true),
        (1, 15, 14, false),
        (11, 16, 15, false),
        (1, 16, 17, false),
    ] {
        scene.now += TENTH * tenths;
        let (view, report) = (scene.view.clone().at_epoch(newest), Report { epoch: applied, ..at(0, Some(0)) });
        let grant = scene.rules.on_report(id(4), report, &view, Some(Duration::ZERO), scene.now);
        assert_eq!(!grant.lease.is_zero(), is_granted, "{applied} of {newest}");
    }
}

#[test]
fn reports_that_were_held_back_do_not_make_the_replicas_look_stale() {
    let mut scene = Scene::new();
    scene.pass(12, &[1, 2, 3, 4].map(|number| (number, at(50, Some(0)))));
    let replicas =
        |tenths: u32| [2, 3, 4].map(|it| (it, Report { stale_for: Some(TENTH * tenths), ..at(50, Some(0)) }));
    (3..13).for_each(|tenths| assert_eq!(scene.pass(1, &replicas(tenths)), None));
    scene.pass(1, &[(1, at(50, Some(0)))]);
    let mut halted =
        (14..28).map(|tenths| replicas(tenths).map(|(it, report)| (it, Report { has_halted: true, ..report })));
    assert!(halted.any(|reports| {
        scene.now += TENTH;
        reports.into_iter().for_each(|(number, report)| _ = scene.on_report(number, report));
        matches!(scene.rules.decide(&scene.view, scene.now), Some(Change::Failover { .. }))
    }));
}
