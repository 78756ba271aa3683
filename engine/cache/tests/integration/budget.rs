//! One memory budget: what fits does not depend on the number of cores.

use cache::{Cache, CoreId};
use rig::Rig;

const MEMORY_BYTES: u64 = 128 << 20;
/// Values of this size keep the number of commands small.
const VALUE_BYTES: usize = 16_000;

fn server(core_count: usize, policy: &str) -> Rig {
    Rig::on_cores_with(core_count, &[("maxmemory", &MEMORY_BYTES.to_string()), ("maxmemory-policy", policy)])
}

/// Runs `command`, with `#` replaced by a number and the final `@` by a value, until it is refused or `count_max`
/// times. Returns how often it succeeded.
fn repeat(rig: &mut Rig, command: &str, count_max: usize) -> usize {
    let value = "v".repeat(VALUE_BYTES);
    let succeeds = |number: &usize| {
        if number.is_multiple_of(10) {
            rig.advance_ms(1);
            rig.maintain();
        }
        let command = command.replace('#', &number.to_string());
        let (words, last) = command.rsplit_once(' ').expect("a command with arguments");
        let last = [last.trim_end_matches('@'), &value].concat();
        let reply = rig.run_args(&words.split(' ').chain([&last[..]]).map(str::as_bytes).collect::<Vec<_>>());
        assert!(!reply.starts_with('-') || reply.starts_with("-OOM"), "{reply}");
        !reply.starts_with('-')
    };
    (0..count_max).take_while(succeeds).count()
}

fn count(rig: &mut Rig, command: &str) -> usize {
    rig.run(command).trim_start_matches(':').parse().expect("an integer")
}

#[track_caller]
fn assert_within_limit(rig: &mut Rig) {
    rig.maintain();
    let mut bytes = 0;
    rig.node().each(|cache: &mut Cache| bytes += cache.shards.memory().accounted_bytes());
    assert!(bytes <= MEMORY_BYTES, "{bytes} bytes");
}

#[test]
fn one_collection_or_tag_gets_the_memory_of_all_cores() {
    for command in ["RPUSH k #@", "HSET k # @", "ZADD k # #@", "XADD k * field @", "SET {tag}# @"] {
        let held = [1, 2, 16].map(|core_count| {
            let mut rig = server(core_count, "noeviction");
            let held = repeat(&mut rig, command, usize::MAX);
            assert_within_limit(&mut rig);
            held
        });
        assert!(held.iter().all(|count| *count * 100 >= held[0] * 93), "{command}: {held:?}");
    }
}

#[test]
fn memory_that_one_core_frees_serves_another() {
    for remove in ["DEL a", "FLUSHALL"] {
        let mut rig = server(2, "noeviction");
        let held = repeat(&mut rig, "RPUSH a @", usize::MAX);
        let owners = [b"a", b"b"].map(|key| {
            let shards = &rig.cache().shards;
            shards.owner(shards.slot(key))
        });
        assert_ne!(owners[0], owners[1]);
        rig.run(remove);
        assert!(repeat(&mut rig, "RPUSH b @", usize::MAX) * 100 >= held * 97, "after {remove}");
        assert_within_limit(&mut rig);
    }
}

#[test]
fn the_largest_value_is_the_same_on_any_number_of_cores() {
    let largest = bytes::Bytes::from(vec![b'v'; MEMORY_BYTES as usize / 8]);
    let mut rig = server(16, "allkeys-s3fifo");
    assert_eq!(repeat(&mut rig, "SET # @", 10_000), 10_000);
    let keys = count(&mut rig, "DBSIZE");
    rig.set_large("large", &largest);
    assert_within_limit(&mut rig);
    assert_eq!(count(&mut rig, "STRLEN large"), largest.len());
    assert!(
        (keys - count(&mut rig, "DBSIZE")) * VALUE_BYTES < largest.len() / 2 * 3,
        "about as much was evicted as the value takes"
    );
}

#[test]
fn a_growing_queue_evicts_the_keys_of_other_cores() {
    let pushed = [1, 4].map(|core_count| {
        let mut rig = server(core_count, "allkeys-s3fifo");
        assert_eq!(repeat(&mut rig, "SET # @", 10_000), 10_000);
        let pushed = repeat(&mut rig, "RPUSH queue @", usize::MAX);
        assert_within_limit(&mut rig);
        assert_eq!(count(&mut rig, "LLEN queue"), pushed);
        pushed
    });
    assert!(pushed[1] * 100 >= pushed[0] * 95, "{pushed:?}");
}

#[test]
fn old_keys_of_an_idle_core_make_way_for_new_keys_of_a_busy_one() {
    let mut rig = server(4, "allkeys-lru");
    assert_eq!(repeat(&mut rig, "SET old:# @", 10_000), 10_000);
    rig.advance_ms(60_000);
    assert_eq!(repeat(&mut rig, "SET {new}# @", 15_000), 15_000);
    assert_within_limit(&mut rig);
    let kept = (10_000..15_000).filter(|number| rig.run(&format!("EXISTS {{new}}{number}")) == ":1").count();
    assert_eq!(kept, 5000, "the newest 80 MB");
}

#[test]
fn an_even_load_keeps_even_shares() {
    let mut rig = server(4, "allkeys-s3fifo");
    assert_eq!(repeat(&mut rig, "SET # @", 25_000), 25_000);
    for core in 0..4 {
        let usage = rig.node().cache(CoreId(core)).usage();
        assert!(usage.effective_limit_bytes.abs_diff(MEMORY_BYTES / 4) < MEMORY_BYTES / 40, "{usage:?}");
    }
}

#[test]
fn a_write_on_one_core_can_evict_the_queue_of_another() {
    let mut rig = server(2, "allkeys-s3fifo");
    repeat(&mut rig, "RPUSH a @", usize::MAX);
    assert_eq!(repeat(&mut rig, "RPUSH b @", 2500), 2500);
    assert_within_limit(&mut rig);
    rig.check(&[("EXISTS a", ":0"), ("LLEN b", ":2500")]);
}
