//! With full memory, writes fail or evict, and existing values stay intact.

use rig::Rig;

const OUT_OF_MEMORY: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

/// A single-core rig with the smallest allowed memory limit, which a few hundred commands fill.
fn small(policy: &str) -> Rig {
    Rig::with(&[("maxmemory", "8388608"), ("maxmemory-policy", policy)])
}

/// Sets `key:0` to `key:{count - 1}` to 10,000 bytes each, and returns how many were stored.
fn fill(rig: &mut Rig, count: usize) -> usize {
    let value = "v".repeat(10_000);
    (0..count)
        .filter(|i| match rig.run(&format!("SET key:{i} {value}")).as_str() {
            "+OK" => true,
            reply => {
                assert_eq!(reply, OUT_OF_MEMORY);
                false
            }
        })
        .count()
}

#[test]
fn full_memory_rejects_writes_and_keeps_values() {
    let mut rig = small("noeviction");
    let stored = fill(&mut rig, 2000);
    assert!((500..1000).contains(&stored), "{stored}");
    let value = format!("'{}'", "v".repeat(10_000));
    rig.check(&[("GET key:0", &value), ("DBSIZE", &format!(":{stored}"))]);
    rig.check(&[(&format!("SET key:0 {}", "w".repeat(25_000)), OUT_OF_MEMORY), ("GET key:0", &value)]);
    rig.check(&[(&format!("APPEND key:0 {}", "w".repeat(15_000)), OUT_OF_MEMORY), ("GET key:0", &value)]);
    let pairs: String = (0..10).map(|i| format!(" new:{i} {}", "w".repeat(5_000))).collect();
    rig.check(&[(&format!("MSET{pairs}"), OUT_OF_MEMORY), ("DBSIZE", &format!(":{stored}"))]);
    for i in 0..100 {
        rig.check(&[(&format!("DEL key:{i}"), ":1")]);
    }
    rig.maintain();
    assert!(fill(&mut rig, 50) == 50, "freed memory is reused");
}

#[test]
fn a_full_cache_evicts_and_accepts_writes() {
    let mut rig = small("allkeys-s3fifo");
    assert_eq!(fill(&mut rig, 5000), 5000);
    let text = rig.run("INFO stats");
    let evicted = text.split("evicted_keys:").nth(1).and_then(|rest| rest.split('\r').next());
    let evicted: usize = evicted.expect("a field").parse().expect("a number");
    assert_eq!(rig.run("DBSIZE"), format!(":{}", 5000 - evicted));
    assert!(evicted > 4000, "{evicted}");
}

#[test]
fn a_value_that_can_never_fit_is_refused() {
    let mut rig = small("allkeys-s3fifo");
    let huge = "x".repeat(rig.cache().value_bytes_max() + 1);
    let error =
        &format!("-OOM command not allowed when a value exceeds {} bytes, an eighth of 'maxmemory'.", huge.len() - 1);
    rig.check(&[("SET k old", "+OK"), (&format!("SET k {huge}"), error), ("GET k", "'old'")]);
    rig.check(&[(&format!("APPEND k {huge}"), error), ("GET k", "'old'")]);
    rig.check(&[(&format!("MSET k new other {huge}"), error), ("GET k", "'old'")]);
    rig.check(&[(&format!("RPUSH list {huge}"), error), (&format!("HSET hash field {huge}"), error)]);
}

#[test]
fn a_lower_limit_takes_effect() {
    let mut rig = Rig::with(&[("maxmemory", "134217728")]);
    assert_eq!(fill(&mut rig, 9000), 9000);
    rig.check(&[("CONFIG SET maxmemory 33554432", "+OK")]);
    assert_eq!(fill(&mut rig, 9000), 9000);
    rig.maintain();
    assert!(rig.cache().usage().charged_bytes <= 33_554_432, "{:?}", rig.cache().usage());
}
