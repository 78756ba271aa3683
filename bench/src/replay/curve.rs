//! Compares the advisor's curve with replays at each of its sizes, from the end of its warm-up. TTLs are ignored.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use advisor::{Advisor, Setup, memory_sizes};
use cache::Routing;
use cache::sample::{SampleKind, SampledItem, Sampler, sample_queue};
use item::{Key, Keyspace};

use super::shard::Shard;
use super::trace::{Access, Request, Trace};
use super::{Footprint, Job, Options, References, Unit, jobs, name_of};
use crate::print;
use crate::progress::Progress;
use crate::stats::grouped;
use crate::table::Table;

/// The size of an item, if sizes count objects.
const OBJECT_BYTES: u32 = 1000;
/// A server's items take this share of its memory.
const FILL: f64 = 0.9;
const REQUESTS_PER_BATCH: u64 = 100;

pub fn run(options: &Options, keys_max: usize, stop: &AtomicBool) -> io::Result<()> {
    let mut table = Table::new(["trace", "policy", "size", "sampled %", "mean error", "worst error"]);
    for path in &options.traces {
        let (name, footprint) = (name_of(path), Footprint::of(path)?);
        let (jobs, progress) = (jobs(&name, options, &References::new(), &footprint), Progress::new(name.clone()));
        for (number, job) in jobs.iter().enumerate().take_while(|_| !stop.load(Ordering::Relaxed)) {
            let (share, errors) = compare(path, job, keys_max)?;
            let [mean, worst] =
                [errors.iter().sum::<f64>() / errors.len() as f64, errors.iter().fold(0.0, |a, b| b.max(a))];
            let [mean, worst] =
                [mean, worst].map(|it| if errors.is_empty() { "warming".into() } else { format!("{it:.2}") });
            let share = format!("{:.0}", share * 100.0);
            table.row([name.clone(), job.policy.name().to_owned(), grouped(job.size), share, mean, worst]);
            progress.set((number + 1) as f64 / jobs.len() as f64);
        }
    }
    print::line(format_args!("{table}Errors are in points of hit ratio, from an eighth to eight times the size."))
}

/// Returns the sampled share of the keys, and the error at each size.
fn compare(path: &Path, job: &Job, keys_max: usize) -> io::Result<(f64, Vec<f64>)> {
    let unit_bytes = if job.unit == Unit::Objects { f64::from(OBJECT_BYTES) } else { 1.0 };
    let maxmemory = (job.size as f64 * unit_bytes / FILL) as u64;
    let shard =
        |bytes: u64| Shard::new(job.policy, job.unit, (bytes as f64 * FILL / unit_bytes + 0.01).max(1.0) as u64);
    let (mut shards, routing) = (memory_sizes(maxmemory).map(shard), Routing::with_seed(job.size));
    let setup = Setup { maxmemory, policy: job.policy, ssd_bytes: 0, families: Vec::new(), keys_max, core_count: 1 };
    let (mut advisor, mut sampler, (sender, queue)) = (Advisor::new(setup, 0), Sampler::default(), sample_queue());
    advisor.take(&queue);
    sampler.connect(sender);
    for (number, request) in (1_u64..).zip(Trace::open(path)?) {
        let (request, present) = (Request { ttl_s: 0, count: 1, ..request? }, shards.len() / 2);
        let (hits, bytes) = (shards[present].hits, request.key.to_le_bytes());
        shards.iter_mut().for_each(|shard| shard.request(&request));
        let kinds: &[SampleKind] = match request.access {
            Access::Read if shards[present].hits > hits => &[SampleKind::Hit],
            Access::Read => &[SampleKind::Miss, SampleKind::Write],
            Access::Write => &[SampleKind::Write],
            Access::Delete => &[SampleKind::Delete],
        };
        let key = Key { keyspace: Keyspace(0), place: routing.place(&bytes), bytes: &bytes };
        if if request.access == Access::Read { sampler.count_read(&key) } else { sampler.wants(&key) } {
            let bytes = if job.unit == Unit::Objects { OBJECT_BYTES } else { request.size };
            kinds.iter().for_each(|kind| sampler.note(&key, *kind, SampledItem { bytes, expires_at_ms: 0 }, 0));
        }
        if number % REQUESTS_PER_BATCH == 0 {
            if !advisor.is_warm() {
                shards.iter_mut().for_each(|shard| (shard.reads, shard.hits) = (0, 0));
            }
            sampler.hand_over();
            advisor.take(&queue);
        }
    }
    sampler.hand_over();
    advisor.take(&queue);
    let advice = advisor.advise(0);
    let error = |(point, shard): (&status::advice::CurvePoint, &Shard)| {
        (point.hit_ratio - shard.hits as f64 / shard.reads as f64).abs() * 100.0
    };
    Ok((advice.sampled_share, advice.memory.iter().zip(&shards).map(error).collect()))
}
