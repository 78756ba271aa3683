//! The advisor behind a simple cache without a memory limit, whose clients store what they miss.

use std::collections::HashMap;

use item::{Key, Keyspace};
use keyspace::sample::{SampleKind, SampledItem, Sampler, sample_queue};
use keyspace::{Random, Routing};
use status::advice::Family;

use super::*;

const ITEM_BYTES: u32 = 1000;

struct Rig {
    sampler: Sampler,
    queue: SampleReceiver,
    advisor: Advisor,
    expiries: HashMap<String, u64>,
    now_ms: u64,
    random: Random,
}

impl Rig {
    fn new(maxmemory: u64, keys_max: usize) -> Rig {
        let (policy, families) = (Policy::default(), vec!["declared".to_owned()]);
        let setup = Setup { maxmemory, policy, is_tuning: true, ssd_bytes: 0, families, keys_max, core_count: 1 };
        let mut advisor = Advisor::new(setup, 1);
        let (mut sampler, (sender, queue)) = (Sampler::default(), sample_queue());
        advisor.take(&queue);
        sampler.connect(sender);
        Rig { sampler, queue, advisor, expiries: HashMap::new(), now_ms: 1, random: Random::new(1) }
    }

    fn note(&mut self, name: &str, kind: SampleKind) {
        let key =
            Key { keyspace: Keyspace(0), place: Routing::with_seed(1).place(name.as_bytes()), bytes: name.as_bytes() };
        let item = SampledItem { bytes: ITEM_BYTES, expires_at_ms: self.expiries.get(name).copied().unwrap_or(0) };
        let is_read = matches!(kind, SampleKind::Hit | SampleKind::Miss);
        if if is_read { self.sampler.count_read(&key) } else { self.sampler.wants(&key) } {
            self.sampler.note(&key, kind, item, self.now_ms);
        }
    }

    /// True for a hit.
    fn get(&mut self, name: &str, ttl_s: u64) -> bool {
        let is_hit = self.expiries.get(name).is_some_and(|at_ms| *at_ms > self.now_ms);
        self.note(name, if is_hit { SampleKind::Hit } else { SampleKind::Miss });
        if !is_hit {
            self.expiries.insert(name.to_owned(), self.now_ms + ttl_s * 1000);
            self.note(name, SampleKind::Write);
        }
        is_hit
    }

    /// Runs `step` so many times per 100 ms.
    fn run(&mut self, seconds: u64, count: usize, mut step: impl FnMut(&mut Rig)) -> Advice {
        for tick in 0..seconds * 10 {
            (0..count).for_each(|_| step(self));
            self.now_ms += 100;
            self.sampler.hand_over();
            self.advisor.poll(&self.queue, self.now_ms);
            if tick % 10 == 0 {
                self.advisor.advise(self.now_ms);
            }
        }
        self.advisor.advise(self.now_ms)
    }
}

fn family<'a>(advice: &'a Advice, name: &str) -> &'a Family {
    advice.families.iter().find(|family| family.name == name).unwrap_or_else(|| panic!("{:?}", advice.sentences))
}

#[test]
fn uniform_keys_hit_in_proportion_to_the_size_also_beside_a_hot_key() {
    let mut rig = Rig::new(5_000_000, 4000);
    assert!(rig.run(1, 10, |rig| _ = rig.get("k:0", 1000)).sentences[0].contains("warming up"));
    let advice = rig.run(100, 1000, |rig| {
        let name = format!("k:{}", rig.random.below(20_000));
        _ = [rig.get(&name, 1000), rig.get("k:0", 1000)];
    });
    assert!(advice.sampled_share < 0.2 && advice.sampled_keys <= 4000, "{advice:?}");
    let expected = |bytes: u64| 0.5 + 0.5 * (bytes as f64 * 0.9 / 20e6).min(1.0);
    for point in &advice.memory {
        assert!((point.hit_ratio - expected(point.bytes)).abs() < 0.03, "{point:?}");
        assert_eq!(point.is_full, point.bytes < 22_000_000, "{point:?}");
    }
    assert!(advice.ssd[0].hit_ratio > advice.memory[6].hit_ratio + 0.05 && advice.ssd[4].hit_ratio > 0.98);
    let only = family(&advice, "k:*");
    assert!((only.hit_ratio - advice.hit_ratio).abs() < 1e-6, "{only:?}");
    assert!((only.reads_per_s / advice.reads_per_s - 1.0).abs() < 1e-6, "{only:?}");
}

#[test]
#[ignore = "slow"]
fn following_a_ttl_option_does_what_it_has_said() {
    let play = |ttl_s| {
        let (mut rig, mut counts) = (Rig::new(1 << 30, 4000), [0.0; 2]);
        let advice = rig.run(900, 30, |rig| {
            let rank = rig.random.below(40_000);
            let name = format!("page:{}", rig.random.below(rank + 1));
            let is_hit = rig.get(&name, ttl_s);
            counts[usize::from(is_hit)] += f64::from(u8::from(rig.now_ms > 200_000));
        });
        let live = rig.expiries.values().filter(|at_ms| **at_ms > rig.now_ms).count();
        (advice, live as f64 * f64::from(ITEM_BYTES), counts[1] / (counts[0] + counts[1]))
    };
    let (advice, bytes, hit_ratio) = play(60);
    let page = family(&advice, "page:*");
    assert_eq!(Vec::from_iter(page.ttl_options.iter().map(|it| it.ttl_s)), [10, 30, 60, 180]);
    for option in page.ttl_options.iter().filter(|it| it.ttl_s != 60) {
        let (_, new_bytes, new_ratio) = play(option.ttl_s);
        let said = [option.bytes as f64 - page.bytes as f64, option.hit_ratio - page.hit_ratio];
        let errors = [said[0] / (new_bytes - bytes), said[1] / (new_ratio - hit_ratio)].map(|it| (it - 1.0).abs());
        assert!(errors.iter().all(|error| *error < 0.2), "{option:?} {errors:?}");
    }
    assert!(advice.sentences.concat().contains("A longer TTL of 3 minutes would raise"), "{:?}", advice.sentences);
}

#[test]
fn the_counts_begin_again_when_a_ttl_changes() {
    let mut rig = Rig::new(1 << 30, 4000);
    let mut play = |ttl_s| {
        let advice = rig.run(300, 10, |rig| {
            let name = format!("page:{}", rig.random.below(1000));
            rig.get(&name, ttl_s);
        });
        family(&advice, "page:*").hit_ratio
    };
    // A key is read every 10 s, so one read in 1 + TTL / 10 s misses.
    let ratios = [play(10), play(90)];
    assert!((ratios[0] - 0.5).abs() < 0.03 && (ratios[1] - 0.9).abs() < 0.03, "{ratios:?}");
}

#[test]
fn each_miss_has_its_reason() {
    let advice = Rig::new(1 << 30, KEYS_MAX).run(100, 20, |rig| {
        let [rare, often] = [rig.random.below(1 << 30), rig.random.below(100)];
        rig.note(&format!("absent:{rare}"), SampleKind::Miss);
        rig.get(&format!("declared-short:{often}"), 1);
        for (name, kind) in [("deleted", Some(SampleKind::Delete)), ("evicted", None)] {
            let name = format!("{name}:{often}");
            rig.get(&name, 1000);
            rig.expiries.remove(&name);
            kind.into_iter().for_each(|kind| rig.note(&name, kind));
        }
    });
    let of = |name| family(&advice, name).misses;
    let shares =
        [of("absent:*").never_written, of("declared*").expired, of("deleted:*").invalidated, of("evicted:*").evicted];
    assert!(shares.iter().all(|share| *share > 0.95), "{shares:?}");
}

#[test]
#[ignore = "slow"]
fn a_million_prefixes_leave_the_families_bounded_and_a_late_family_is_found() {
    let word = |number: u64| String::from_iter((0..6).map(|at| char::from(b'g' + (number >> (4 * at) & 15) as u8)));
    let (mut rig, mut number) = (Rig::new(1 << 30, KEYS_MAX), 0);
    let advice = rig.run(100, 1000, |rig| {
        number += 1;
        rig.note(&format!("{}:1", word(number)), SampleKind::Miss);
        rig.note(&format!("user:{}:name", word(number)), SampleKind::Miss);
        rig.note(&format!("late:{}", number.max(500_000)), SampleKind::Miss);
    });
    let mut names = Vec::from_iter(advice.families.iter().map(|family| &family.name[..]));
    names.sort_unstable();
    assert_eq!(names, ["*", "late:*", "user:*"]);
    assert!(advice.sampled_keys <= KEYS_MAX as u64);
}

#[test]
fn a_burst_shrinks_the_sample_and_a_quiet_time_restores_it() {
    let mut rig = Rig::new(1 << 30, KEYS_MAX);
    let get = |rig: &mut Rig| {
        let name = format!("k:{}", rig.random.below(1000));
        rig.get(&name, 10_000);
    };
    let busy = rig.run(2, 20_000, get);
    assert!((0.02..0.1).contains(&busy.sampled_share) && busy.dropped_samples > 0, "{busy:?}");
    assert_eq!(rig.run(2000, 1, get).sampled_share, 1.0);
}

#[test]
fn prefetched_keys_do_not_prolong_the_warm_up() {
    let mut rig = Rig::new(1 << 30, 4000);
    (0..50).for_each(|number| _ = rig.get(&format!("k:{number}"), 1000));
    let advice = rig.run(20, 100, |rig| {
        let name = format!("k:{}", rig.random.below(50));
        [SampleKind::Delete, SampleKind::Hit].into_iter().for_each(|kind| rig.note(&name, kind));
    });
    assert_eq!(advice.state, "ready");
}
