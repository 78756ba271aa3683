//! Combines the advice of a cluster's primaries. Sizes are added, and ratios are weighted by reads.

use super::{Advice, CurvePoint, Family, MissReasons, TtlOption};

/// The curve of servers that all change their sizes by the same factor. Each curve comes with its rate of reads.
pub fn merge_curves(curves: &[(f64, &[CurvePoint])]) -> Vec<CurvePoint> {
    let point = |at: usize| CurvePoint {
        bytes: sum(curves.iter().map(|(_, curve)| curve[at].bytes)),
        hit_ratio: mean(curves.iter().map(|(reads, curve)| (*reads, curve[at].hit_ratio))),
        is_full: curves.iter().any(|(_, curve)| curve[at].is_full),
        is_rough: curves.iter().all(|(_, curve)| curve[at].is_rough),
    };
    (0..curves.iter().map(|(_, curve)| curve.len()).min().unwrap_or(0)).map(point).collect()
}

impl Advice {
    /// The advice for these servers together, with its sentences. They must have curves.
    pub fn merge(all: &[Advice]) -> Advice {
        let curve = |of: fn(&Advice) -> &[CurvePoint]| {
            merge_curves(&Vec::from_iter(all.iter().map(|it| (it.reads_per_s, of(it)))))
        };
        let by_reads = |of: fn(&Advice) -> f64| mean(all.iter().map(|it| (it.reads_per_s, of(it))));
        let total = |of: fn(&Advice) -> u64| sum(all.iter().map(of));
        let mut parts = Vec::from_iter(all.iter().flat_map(|it| &it.families));
        parts.sort_by_key(|family| &family.name);
        let mut families = Vec::from_iter(parts.chunk_by(|one, next| one.name == next.name).map(merge_family));
        families.sort_by_key(|family| std::cmp::Reverse(family.bytes));
        let mut advice = Advice {
            state: "ready".into(),
            observed_s: all.iter().map(|it| it.observed_s).min().unwrap_or(0),
            sampled_share: mean(all.iter().map(|it| (1.0, it.sampled_share))),
            sampled_keys: total(|it| it.sampled_keys),
            dropped_samples: total(|it| it.dropped_samples),
            maxmemory: total(|it| it.maxmemory),
            policy: all.first().map(|it| it.policy.clone()).unwrap_or_default(),
            ssd_bytes: total(|it| it.ssd_bytes),
            servers: all.len() as u64,
            reads_per_s: all.iter().map(|it| it.reads_per_s).sum(),
            hit_ratio: by_reads(|it| it.hit_ratio),
            ssd_hit_ratio: by_reads(|it| it.ssd_hit_ratio),
            compression_gain: all
                .iter()
                .map(|it| it.compression_gain)
                .sum::<Option<f64>>()
                .map(|sum| sum / all.len() as f64),
            memory: curve(|it| &it.memory),
            ssd: curve(|it| &it.ssd),
            families,
            ..Advice::default()
        };
        advice.sentences = advice.describe();
        advice
    }
}

fn merge_family(parts: &[&Family]) -> Family {
    let by_misses = |of: fn(&MissReasons) -> f64| {
        mean(parts.iter().map(|it| (it.reads_per_s * (1.0 - it.hit_ratio), of(&it.misses))))
    };
    let option = |first: &TtlOption| {
        let own =
            parts.iter().map(|it| Some((it.reads_per_s, it.ttl_options.iter().find(|it| it.ttl_s == first.ttl_s)?)));
        let own = own.collect::<Option<Vec<_>>>()?;
        let hit_ratio = mean(own.iter().map(|(reads, option)| (*reads, option.hit_ratio)));
        Some(TtlOption { ttl_s: first.ttl_s, bytes: sum(own.iter().map(|(_, option)| option.bytes)), hit_ratio })
    };
    Family {
        name: parts[0].name.clone(),
        keys: sum(parts.iter().map(|it| it.keys)),
        bytes: sum(parts.iter().map(|it| it.bytes)),
        reads_per_s: parts.iter().map(|it| it.reads_per_s).sum(),
        hit_ratio: mean(parts.iter().map(|it| (it.reads_per_s, it.hit_ratio))),
        misses: MissReasons {
            never_written: by_misses(|it| it.never_written),
            expired: by_misses(|it| it.expired),
            evicted: by_misses(|it| it.evicted),
            invalidated: by_misses(|it| it.invalidated),
        },
        ttl_s: parts.iter().map(|it| it.ttl_s).sum::<Option<f64>>().map(|sum| sum / parts.len() as f64),
        ttl_options: parts[0].ttl_options.iter().filter_map(option).collect(),
    }
}

fn sum(values: impl Iterator<Item = u64>) -> u64 {
    values.fold(0, u64::saturating_add)
}

/// The mean of pairs of a weight and a value; 0 without weight.
fn mean(pairs: impl Iterator<Item = (f64, f64)>) -> f64 {
    let (weights, values) = pairs.fold((0.0, 0.0), |sums, (weight, value)| (sums.0 + weight, sums.1 + weight * value));
    if weights > 0.0 { values / weights } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_add_up_and_a_busier_server_counts_more() {
        let server = |reads_per_s, hit_ratio, ttls: &[u64]| {
            let ttl_options = ttls.iter().map(|&ttl_s| TtlOption { ttl_s, bytes: 10, hit_ratio }).collect();
            let family =
                Family { name: "a:*".into(), bytes: 50, reads_per_s, hit_ratio, ttl_options, ..Family::default() };
            let memory = vec![CurvePoint { bytes: 1 << 30, hit_ratio, ..CurvePoint::default() }; 13];
            Advice { maxmemory: 1 << 30, reads_per_s, hit_ratio, memory, families: vec![family], ..Advice::default() }
        };
        let merged = Advice::merge(&[server(300.0, 1.0, &[10, 30]), server(100.0, 0.5, &[10])]);
        assert_eq!((merged.memory[0].bytes, merged.memory[0].hit_ratio), (2 << 30, 0.875));
        let [family] = &merged.families[..] else { panic!("{merged:?}") };
        let options = Vec::from_iter(family.ttl_options.iter().map(|it| (it.ttl_s, it.bytes, it.hit_ratio)));
        assert_eq!((family.bytes, options), (100, vec![(10, 20, 0.875)]));
        assert!(
            merged.sentences[0].starts_with("With 2.0 GiB of memory, 87.5 % of the reads"),
            "{:?}",
            merged.sentences
        );
    }
}
