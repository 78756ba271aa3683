//! Memory pressure: floods of TTLs, commands with little free memory, and lowered limits.

use cache::Now;
use rig::disk::Disk;
use rig::{Rig, START_MS};

const OUT_OF_MEMORY: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

/// The smallest limit that settings allow.
fn small(policy: &str) -> Rig {
    Rig::with(&[("maxmemory", "33554432"), ("maxmemory-policy", policy)])
}

fn db_size(rig: &mut Rig) -> u64 {
    rig.run("DBSIZE").trim_start_matches(':').parse().expect("an integer")
}

/// Stores values of 10,000 bytes until memory use is within `left` bytes of the eviction threshold.
fn fill_up_to(rig: &mut Rig, left: u64) {
    let value = "v".repeat(10_000);
    for i in 0.. {
        let usage = rig.cache().usage();
        if usage.charged_bytes + left >= usage.threshold_bytes {
            return;
        }
        assert_eq!(rig.run(&format!("SET fill:{i} {value}")), "+OK");
    }
}

/// Regression: eviction moved or dropped items that the copy had yet to reach, so a restart lacked them.
#[test]
fn nothing_is_evicted_while_a_shutdown_copies_memory_to_the_ssd() {
    for is_stopping in [false, true] {
        let mut rig = small("allkeys-s3fifo");
        let _disk = Disk::under(rig.cache());
        fill_up_to(&mut rig, 1 << 20);
        let count = rig.cache().shards.key_count();
        if is_stopping {
            rig.cache().shards.spill(&mut cache::SpillCursor::default());
        }
        rig.cache().charge(4 << 20);
        (0..10).for_each(|_| _ = rig.cache().maintain());
        assert_eq!(rig.cache().shards.key_count() == count, is_stopping);
    }
}

/// Regression: the write buffers took all that the program had left of the limit, and SET failed.
#[test]
fn a_stalled_ssd_does_not_make_writes_fail() {
    let mut rig = small("allkeys-s3fifo");
    let _never_written = Disk::under(rig.cache());
    let value = "v".repeat(3000);
    for i in 0..12_000 {
        if i % 100 == 0 {
            rig.cache().shards.memory_mut().feedback(25 << 20);
            rig.cache().sample();
            rig.cache().charge(0);
            rig.cache().maintain();
        }
        assert_eq!(rig.run(&format!("SET {i} {value}")), "+OK");
    }
    assert!(rig.cache().shards.tier_report().held_bytes > 12 << 20);
}

/// Timers of deleted keys must not accumulate and cause live items to be evicted.
#[test]
fn deleted_keys_leave_few_timers() {
    let mut rig = small("allkeys-s3fifo");
    for _ in 0..100 {
        for _ in 0..1000 {
            rig.check(&[("SET lock owner NX EX 3600", "+OK"), ("DEL lock", ":1")]);
        }
        rig.advance_ms(1);
        rig.cache().maintain();
    }
    let usage = rig.cache().usage();
    assert!(usage.wheel_bytes < 200_000, "{usage:?}");
}

/// Active expiry must keep up with two thousand short-lived keys per tick.
#[test]
fn active_expiry_keeps_up_with_short_ttls() {
    let mut rig = small("noeviction");
    for tick in 0..100 {
        for i in 0..2000 {
            assert_eq!(rig.run(&format!("SET key:{tick}:{i} value PX 20")), "+OK");
        }
        rig.advance_ms(2);
        rig.cache().maintain();
    }
    let keys = db_size(&mut rig);
    assert!(keys < 30_000, "{keys} of 20,000 that are alive");
}

#[test]
fn mset_stores_all_or_nothing() {
    for (left, count, value_bytes) in [(30_000, 2000, 1), (4_500_000, 60, 100_000), (1_200_000, 40, 50_000)] {
        let mut rig = small("noeviction");
        rig.check(&[("SET first old", "+OK")]);
        fill_up_to(&mut rig, left);
        let before = db_size(&mut rig);
        let value = "w".repeat(value_bytes);
        let pairs: String = (0..count).map(|i| format!(" new:{i} {value}")).collect();
        assert_eq!(rig.run(&format!("MSET first new{pairs}")), OUT_OF_MEMORY, "{count} values of {value_bytes} bytes");
        assert_eq!((rig.run("GET first").as_str(), db_size(&mut rig)), ("'old'", before));
        assert_eq!(rig.run("MSET first new"), "+OK");
    }
}

/// Evicting the whole excess in one tick would take seconds for a few million items.
#[test]
fn a_lower_limit_is_reached_by_steps() {
    let mut rig = Rig::with(&[("maxmemory", "134217728")]);
    let value = "v".repeat(64);
    for i in 0..600_000 {
        assert_eq!(rig.run(&format!("SET key:{i} {value}")), "+OK");
    }
    rig.check(&[("CONFIG SET maxmemory 33554432", "+OK")]);
    let mut steps = 0;
    loop {
        let before = rig.cache().usage().statistics.evicted_items;
        let more = rig.cache().maintain();
        let evicted = rig.cache().usage().statistics.evicted_items - before;
        assert!(evicted < 10_000, "{evicted} in one step");
        steps += 1;
        if !more {
            break;
        }
    }
    let usage = rig.cache().usage();
    assert!(steps > 50 && usage.charged_bytes <= 33_554_432, "{steps} {usage:?}");
}

/// A record within eight bytes of the maximum size must still accept a TTL.
#[test]
fn the_longest_records_have_room_for_a_ttl() {
    let mut rig = Rig::with(&[("maxmemory", "1073741824")]);
    let key = "k".repeat(16_384);
    for bytes in 16_340..=16_384 {
        let set = format!("SET {key} {}", "v".repeat(bytes));
        rig.check(&[(&set, "+OK"), (&format!("EXPIRE {key} 100"), ":1"), (&format!("TTL {key}"), ":100")]);
        rig.check(&[(&format!("PERSIST {key}"), ":1"), (&format!("STRLEN {key}"), &format!(":{bytes}"))]);
    }
}

/// A TTL makes a record longer, but a full server must accept it so that keys can be made to expire.
#[test]
fn full_memory_accepts_ttl_changes() {
    let mut rig = small("noeviction");
    let value = "v".repeat(300);
    let count = (0..).take_while(|i| rig.run(&format!("SET k{i} {value}")) == "+OK").count();
    let full_bytes = rig.cache().usage().charged_bytes;
    for (command, reply) in [("EXPIRE k# 1000", ":1"), ("PERSIST k#", ":1"), ("EXPIRE k# 1000", ":1")] {
        for i in 0..count {
            assert_eq!(rig.run(&command.replace('#', &i.to_string())), reply, "{command}, {i} of {count}");
        }
    }
    let usage = rig.cache().usage();
    let added_bytes = 8 * count as u64 + usage.wheel_bytes;
    assert!(usage.charged_bytes <= full_bytes + added_bytes, "{full_bytes} bytes, then {usage:?}");
    assert!(usage.dead_bytes <= usage.live_bytes / 20, "{usage:?}");
}

#[test]
fn flushing_databases_that_are_empty_already_frees_their_slots() {
    let mut rig = small("noeviction");
    for database in 0..16 {
        rig.check(&[(&format!("SELECT {database}"), "+OK")]);
        for i in 0..64 {
            rig.check(&[(&format!("SET k{i} v"), "+OK"), (&format!("DEL k{i}"), ":1")]);
        }
    }
    rig.check(&[("FLUSHALL", "+OK")]);
    rig.maintain();
    let usage = rig.cache().usage();
    assert_eq!((usage.index_bytes, usage.segments_used), (0, 0));
}

#[test]
fn one_scan_answers_a_bounded_number_of_bytes() {
    let mut rig = Rig::with(&[("maxmemory", "268435456")]);
    let long = "k".repeat(16_000);
    for i in 0..500 {
        rig.check(&[(&format!("SET {long}{i} v"), "+OK")]);
    }
    let reply = rig.run("SCAN 0 COUNT 10000");
    assert!((256 * 1024..2 << 20).contains(&reply.len()), "{}", reply.len());
}

/// The timer wheel must not wait for the clock to reach its earlier value again.
#[test]
fn items_expire_after_the_clock_was_set_back() {
    let mut rig = Rig::new();
    let at = |ms: u64| Now { unix_ms: START_MS + ms, mono_us: 1_000_000 + ms * 1000 };
    rig.check(&[("SET anchor v EX 864000", "+OK")]);
    for ms in [0, 3_600_000, 1000] {
        rig.cache().begin_tick(at(ms));
        rig.maintain();
    }
    for i in 0..100 {
        rig.check(&[(&format!("SET k{i} v PX 10"), "+OK")]);
    }
    rig.cache().begin_tick(at(2000));
    rig.maintain();
    assert_eq!(db_size(&mut rig), 1);
}

/// Fills the memory with keys that nobody reads. Then writes more, and reads each once after `distance` further ones.
/// Returns the share of those reads that hit, and how many of the first keys are left.
fn read_each_once(distance: usize) -> (f64, usize) {
    let (mut rig, value) = (small("allkeys-s3fifo").alone().in_memory(), "v".repeat(1000));
    (0..30_000).for_each(|i| _ = rig.run(&format!("SET old:{i} {value}")));
    let hits = (0..distance + 40_000).filter(|i| {
        rig.run(&format!("SET new:{} {value}", i + distance));
        rig.run(&format!("STRLEN new:{i}")) != ":0"
    });
    let share = hits.count() as f64 / 40_000.0;
    (share, (0..30_000).filter(|i| rig.run(&format!("EXISTS old:{i}")) == ":1").count())
}

#[test]
fn keys_that_were_never_read_give_way_to_new_ones_that_miss() {
    let (share, _) = read_each_once(8000);
    assert!(share > 0.7, "{share}");
    let (share, old_count) = read_each_once(1000);
    assert!(share > 0.95 && old_count > 20_000, "without misses the main queue stays: {share} {old_count}");
}

#[test]
fn a_replica_expires_only_the_keys_of_its_own_clients() {
    let mut rig = Rig::with(&[("replica-read-only", "no")]).in_memory();
    rig.check(&[("SET primary v PX 100", "+OK"), ("SET edited v PX 100", "+OK")]);
    rig.on_each(|node| node.each(cache::Cache::start_as_replica));
    for command in
        ["APPEND edited w", "SET a v PX 100", "SET b v PX 100", "RENAME b c", "SET d v PX 100", "PEXPIRE d 900"]
    {
        rig.run(command);
    }
    for (ms, count) in [(200, 3), (1000, 2)] {
        rig.advance_ms(ms);
        rig.maintain();
        assert_eq!(db_size(&mut rig), count);
    }
    assert_eq!(rig.cache().shards.local_expiry_bytes(), 0);
}
