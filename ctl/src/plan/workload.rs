//! What a plan must serve: from the arguments, or from live servers.

use serde::Serialize;
use status::Status;
use status::advice::{Advice, PRESENT};

use super::table::Engine;
use crate::advise;
use crate::arguments::PlanOptions;
use crate::failure::{Failure, Kind};
use crate::target::Target;

const ITEM_BYTES_DEFAULT: f64 = 1024.0;
const WRITE_SHARE_DEFAULT: f64 = 0.1;
/// Ranks are grouped, and sizes are tried, in steps of this factor.
const STEP: f64 = 1.1;

#[derive(Serialize)]
pub struct Workload {
    pub requests_per_s: f64,
    pub write_share: f64,
    pub pipeline: f64,
    /// The mean size of a key with its value.
    pub item_bytes: f64,
    /// The share of that which is left after compression.
    pub compressed_share: f64,
    pub hit_ratio: f64,
    /// The items that reach that hit ratio.
    pub cached_items: f64,
    pub zones: u32,
    pub replicas: u32,
    pub may_use_ssd: bool,
    /// The rate or the share of writes comes from a server that is quieter than usual.
    pub is_guessed: bool,
    #[serde(skip)]
    pub curve: Curve,
}

/// Pairs of a number of cached items and their hit ratio. Neither falls.
pub struct Curve(Vec<(f64, f64)>);

/// What the arguments need not say.
struct Basis {
    requests_per_s: f64,
    write_share: f64,
    item_bytes: f64,
    hit_ratio: f64,
    curve: Curve,
    is_quiet: bool,
    compressed_share: f64,
}

impl Workload {
    /// With `--data` it asks no server. `engine` is Pinion's.
    pub fn new(options: &PlanOptions, target: &Target, engine: &Engine) -> Result<Workload, Failure> {
        let basis = match options.data {
            Some(data_bytes) => {
                let item_bytes = options.item_size.unwrap_or(ITEM_BYTES_DEFAULT);
                let curve = Curve::of_zipf((data_bytes / item_bytes).max(1.0), options.zipf);
                let write_share = WRITE_SHARE_DEFAULT;
                Basis {
                    requests_per_s: 0.0,
                    write_share,
                    item_bytes,
                    hit_ratio: 1.0,
                    curve,
                    is_quiet: false,
                    compressed_share: 1.0,
                }
            }
            None => observe(target, engine)?,
        };
        let (hit_ratio, curve) = (options.hit_ratio.unwrap_or(basis.hit_ratio), basis.curve);
        let cached_items = curve.items_for(hit_ratio).ok_or_else(|| {
            let best = (curve.hit_ratio_of(f64::INFINITY) * 1000.0).floor() / 10.0;
            Kind::Refused
                .because(format!("so far no size exceeds {best} % of hits; wait, lower --hit-ratio, or give --data"))
        })?;
        Ok(Workload {
            requests_per_s: options.rate.unwrap_or(basis.requests_per_s),
            write_share: options.writes.unwrap_or(basis.write_share),
            pipeline: options.pipeline.into(),
            item_bytes: options.item_size.unwrap_or(basis.item_bytes),
            hit_ratio,
            cached_items,
            zones: options.zones,
            replicas: options.replicas.unwrap_or(u32::from(options.zones > 1)),
            may_use_ssd: !options.no_ssd,
            compressed_share: options.compressed_size.unwrap_or(basis.compressed_share),
            is_guessed: basis.is_quiet && (options.rate.is_none() || options.writes.is_none()),
            curve,
        })
    }
}

/// Takes the present load of a server or a cluster, and its advisor's curve.
fn observe(target: &Target, engine: &Engine) -> Result<Basis, Failure> {
    let (mut statuses, mut all) = (Vec::new(), Vec::new());
    for target in advise::primaries(target)? {
        let advice = advise::ask(&target)?;
        if advice.memory.len() <= PRESENT {
            let why = advice.sentences.first().map_or("", String::as_str);
            return Err(
                Kind::Refused.because(format!("{}: {why} To plan without it, give --rate and --data", target.address))
            );
        }
        all.push(advice);
        statuses.push(crate::survey::one(&target)?.status);
    }
    let (advice, sum) = (Advice::merge(&all), |of: fn(&Status) -> f64| statuses.iter().map(of).sum::<f64>());
    let (requests_per_s, keys) = (sum(|it| it.now.requests), sum(|it| it.memory.keys as f64).max(1.0));
    let reads_per_s = sum(|it| it.now.memory_hits + it.now.ssd_hits + it.now.origin_reads + it.now.misses);
    let (family_bytes, family_keys) =
        advice.families.iter().fold((0.0, 0.0), |sums, it| (sums.0 + it.bytes as f64, sums.1 + it.keys as f64));
    let held_bytes =
        if family_keys > 0.0 { family_bytes / family_keys } else { sum(|it| it.memory.used_bytes as f64) / keys };
    // Memory that is full says how many items a size holds. Otherwise the present items are all that there are.
    let is_full = advice.memory[PRESENT].is_full;
    let per_byte = if is_full { keys / advice.maxmemory as f64 } else { engine.fill_share.0 / held_bytes };
    let memory = advice.memory.iter().map(|point| (point.bytes as f64 * per_byte, point.hit_ratio));
    let ssd = advice
        .ssd
        .iter()
        .map(|point| (keys.max(point.bytes as f64 * engine.fill_share.0 / held_bytes), point.hit_ratio));
    let items_max = if is_full { f64::INFINITY } else { keys };
    let curve = Curve::of_points(memory.chain(ssd).map(|(items, ratio)| (items.min(items_max), ratio)));
    let present = advice.ssd.iter().find(|point| point.bytes == advice.ssd_bytes).unwrap_or(&advice.memory[PRESENT]);
    let is_quiet = requests_per_s <= advice.reads_per_s / 2.0;
    let stored_bytes = (held_bytes - engine.item_overhead_bytes.0).max(1.0);
    let item_bytes = stored_bytes + sum(|it| it.memory.compression_saved_bytes as f64) / keys;
    Ok(Basis {
        requests_per_s: requests_per_s.max(advice.reads_per_s),
        write_share: if is_quiet { WRITE_SHARE_DEFAULT } else { (1.0 - reads_per_s / requests_per_s).max(0.0) },
        is_quiet,
        item_bytes,
        compressed_share: stored_bytes / item_bytes,
        hit_ratio: present.hit_ratio,
        curve,
    })
}

impl Curve {
    /// That of LRU, by Che's approximation: an item is cached if it was read within some period.
    pub fn of_zipf(item_count: f64, exponent: f64) -> Curve {
        let starts = std::iter::successors(Some(1.0_f64), |rank| Some((rank * STEP).ceil()));
        let group = |first: f64| {
            let count = (first * STEP).ceil().min(item_count + 1.0) - first;
            (count, (first + (count - 1.0).max(0.0) / 2.0).powf(-exponent))
        };
        let groups = Vec::from_iter(starts.take_while(|first| *first <= item_count).map(group));
        let total = groups.iter().map(|(count, weight)| count * weight).sum::<f64>();
        let periods = std::iter::successors(Some(0.1), |period| Some(period * STEP));
        let point = |period: f64| {
            let cached =
                groups.iter().map(|(count, weight)| (count * (1.0 - (-weight * period).exp()), weight / total));
            cached.fold((0.0, 0.0), |sums, (items, share)| (sums.0 + items, sums.1 + items * share))
        };
        let points = periods.map(point).take_while(|(items, _)| *items < item_count * 0.999);
        Curve::of_points(points.take(10_000).chain([(item_count, 1.0)]))
    }

    fn of_points(points: impl Iterator<Item = (f64, f64)>) -> Curve {
        let (mut points, mut best) = (Vec::from_iter(points.chain([(0.0, 0.0)])), 0.0);
        points.sort_by(|one, other| one.0.total_cmp(&other.0).then(one.1.total_cmp(&other.1)));
        for (_, ratio) in &mut points {
            best = ratio.max(best);
            *ratio = best;
        }
        Curve(points)
    }

    pub fn hit_ratio_of(&self, items: f64) -> f64 {
        interpolate(self.0.iter().copied(), items).unwrap_or(self.0[self.0.len() - 1].1)
    }

    /// `None` if no size reaches it.
    fn items_for(&self, hit_ratio: f64) -> Option<f64> {
        interpolate(self.0.iter().map(|&(items, ratio)| (ratio, items)), hit_ratio)
    }
}

/// The value at `x` on a line through ascending points; `None` beyond the last.
fn interpolate(points: impl Iterator<Item = (f64, f64)> + Clone, x: f64) -> Option<f64> {
    let (from, to) = points.clone().zip(points.skip(1)).find(|(_, to)| to.0 >= x)?;
    Some(if to.0 > from.0 { from.1 + (to.1 - from.1) * (x - from.0) / (to.0 - from.0) } else { from.1 })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The references are libCacheSim's hit ratios of LRU, on 2 M reads of 100,000 keys from an empty cache.
    #[test]
    fn the_zipf_curve_is_that_of_a_simulated_lru() {
        for (exponent, items, reference) in
            [(0.8, 997.0, 0.204), (0.8, 9974.0, 0.467), (0.99, 9475.0, 0.718), (1.2, 6423.0, 0.897)]
        {
            let curve = Curve::of_zipf(100_000.0, exponent);
            let ratio = curve.hit_ratio_of(items);
            assert!((ratio - reference).abs() < 0.005, "{exponent} {items}: {ratio}");
            assert!((curve.items_for(ratio).unwrap() / items - 1.0).abs() < 0.001);
        }
        assert_eq!(Curve::of_zipf(1e12, 0.0).items_for(1.0), Some(1e12));
        assert_eq!(Curve::of_zipf(1.0, 3.0).items_for(1.0), Some(1.0));
    }
}
