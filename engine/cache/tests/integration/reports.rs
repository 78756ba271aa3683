//! The merged statistics of several cores.

use cache::Report;
use rig::Rig;

#[test]
fn merged_reports_match_a_single_core() {
    let mut rig = Rig::on_cores(3);
    for i in 0..30 {
        rig.check(&[(&format!("SET key:{i} v EX 100"), "+OK"), (&format!("GET key:{i}"), "'v'")]);
    }
    rig.check(&[("INCR key:0", "..."), ("GET", "..."), ("GET none", "nil"), ("MGET key:1 key:2 none", "...")]);
    let mut reports = Vec::new();
    rig.node().each(|cache| {
        cache.end_batch();
        reports.push(cache.report());
    });
    assert!(reports.iter().all(|report| report.counters.keyspace_hits > 0), "each has some of the keys");
    let whole = Report::merge(reports).expect("there are cores");
    assert_eq!((whole.counters.keyspace_hits, whole.counters.keyspace_misses, whole.clients), (32, 2, 1));
    let [database] = whole.databases[..] else { panic!("{:?}", whole.databases) };
    assert_eq!((database.keys, database.volatile_keys, database.ttl_mean_ms()), (30, 30, 100_000));
    let get = whole.commands.iter().find(|command| command.name == "get").expect("it was called");
    assert_eq!((get.calls, get.rejected), (31, 1));
    assert_eq!(get.durations.expect("tracking is on").iter().sum::<u64>(), 31);
    assert_eq!(whole.errors, [("ERR".to_owned(), 2)]);
    assert_eq!(whole.cores.iter().map(|core| core.keys).sum::<u64>(), 30);
    assert_eq!(whole.usage.limit_bytes, 3 * (67_108_864 / 3));
    assert!(Report::merge(Vec::new()).is_none());
}
