//! Checks the advisor's curve, its eviction tuning and predictive prefetch against replays. TTLs are ignored.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use advisor::{Advisor, FILL, Setup, memory_sizes};
use harness::print;
use harness::progress::Progress;
use harness::stats::grouped;
use harness::table::Table;
use item::{Key, Keyspace};
use keyspace::Routing;
use keyspace::sample::{SampleKind, SampleReceiver, SampledItem, Sampler, sample_queue};
use keyspace::successors::{Predictor, Successors};
use status::advice::{CurvePoint, PRESENT};

use super::shard::Shard;
use super::trace::{Access, Request, Trace};
use super::{Footprint, Hits, Job, Options, References, Unit, jobs, name_of};

/// The size of an item, if sizes count objects.
const OBJECT_BYTES: u32 = 1000;
const REQUESTS_PER_BATCH: u64 = 100;
/// The rate at which the trace's one client reads.
const REQUESTS_PER_MS: u64 = 1;

pub fn run_advisor(options: &Options, keys_max: usize, stop: &AtomicBool) -> io::Result<()> {
    let table = Table::new(["trace", "policy", "size", "sampled %", "mean error", "worst error", "tuning gain"]);
    let table = fill_table(table, options, stop, |path, job| {
        let (share, errors) = compare_curve(path, job, keys_max)?;
        let [mean, worst] =
            [errors.iter().sum::<f64>() / errors.len() as f64, errors.iter().fold(0.0, |a, b| b.max(a))]
                .map(|it| if errors.is_empty() { "warming".into() } else { format!("{it:.2}") });
        Ok([format!("{:.0}", share * 100.0), mean, worst, format!("{:+.2}", tuning_gain(path, job, keys_max)?)])
    })?;
    print::line(format_args!(
        "{table}All in points of hit ratio. Errors are from an eighth to eight times the size, after the warm-up."
    ))
}

pub fn run_prefetch(options: &Options, table_bytes: u64, stop: &AtomicBool) -> io::Result<()> {
    let table = Table::new(["trace", "policy", "size", "hit %", "with prefetch", "hits gained", "requests wasted"]);
    let table = fill_table(table, options, stop, |path, job| compare_prefetch(path, job, table_bytes))?;
    print::line(format_args!("{table}A prefetch is taken to complete before the next read."))
}

/// Adds a row for each trace, policy and size.
fn fill_table(
    mut table: Table,
    options: &Options,
    stop: &AtomicBool,
    measure: impl Fn(&Path, &Job) -> io::Result<[String; 4]>,
) -> io::Result<Table> {
    for path in &options.traces {
        let (name, footprint) = (name_of(path), Footprint::of(path)?);
        let (jobs, progress) = (jobs(&name, options, &References::new(), &footprint), Progress::new(name.clone()));
        for (number, job) in jobs.iter().enumerate().take_while(|_| !stop.load(Ordering::Relaxed)) {
            let [first, second, third, fourth] = measure(path, job)?;
            table.row([name.clone(), job.policy.name().to_owned(), grouped(job.size), first, second, third, fourth]);
            progress.set((number + 1) as f64 / jobs.len() as f64);
        }
    }
    Ok(table)
}

/// The requests of a trace, numbered from 1.
fn requests(path: &Path) -> io::Result<impl Iterator<Item = io::Result<(u64, Request)>>> {
    let numbered = (1..).zip(Trace::open(path)?);
    Ok(numbered.map(|(number, request)| Ok((number, Request { ttl_s: 0, count: 1, ..request? }))))
}

/// An advisor that watches a cache of a job's size.
struct Watcher {
    advisor: Advisor,
    sampler: Sampler,
    queue: SampleReceiver,
    routing: Routing,
    unit: Unit,
}

impl Watcher {
    fn new(job: &Job, keys_max: usize, is_tuning: bool) -> Watcher {
        let (maxmemory, policy) = ((job.size as f64 * unit_bytes(job) / FILL) as u64, job.policy);
        let setup = Setup { maxmemory, policy, is_tuning, ssd_bytes: 0, families: Vec::new(), keys_max, core_count: 1 };
        let (mut advisor, mut sampler, (sender, queue)) = (Advisor::new(setup, 0), Sampler::default(), sample_queue());
        advisor.take(&queue);
        sampler.connect(sender);
        Watcher { advisor, sampler, queue, routing: Routing::with_seed(job.size), unit: job.unit }
    }

    /// Call it before the request runs on `shard`.
    fn note(&mut self, request: &Request, shard: &Shard) {
        let kinds: &[SampleKind] = match request.access {
            Access::Read if shard.holds(request.key) => &[SampleKind::Hit],
            Access::Read => &[SampleKind::Miss, SampleKind::Write],
            Access::Write => &[SampleKind::Write],
            Access::Delete => &[SampleKind::Delete],
        };
        let bytes = &request.key.to_le_bytes();
        let key = Key { keyspace: Keyspace(0), place: self.routing.place(bytes), bytes };
        if if request.access == Access::Read { self.sampler.count_read(&key) } else { self.sampler.wants(&key) } {
            let bytes = if self.unit == Unit::Objects { OBJECT_BYTES } else { request.size };
            kinds.iter().for_each(|kind| self.sampler.note(&key, *kind, SampledItem { bytes, expires_at_ms: 0 }, 0));
        }
    }

    fn flush(&mut self) {
        self.sampler.hand_over();
        self.advisor.take(&self.queue);
    }
}

fn unit_bytes(job: &Job) -> f64 {
    if job.unit == Unit::Objects { f64::from(OBJECT_BYTES) } else { 1.0 }
}

/// Returns the sampled share of the keys, and the error at each size.
fn compare_curve(path: &Path, job: &Job, keys_max: usize) -> io::Result<(f64, Vec<f64>)> {
    let mut watcher = Watcher::new(job, keys_max, false);
    let size = |bytes: u64| (bytes as f64 * FILL / unit_bytes(job) + 0.01).max(1.0) as u64;
    let mut shards =
        memory_sizes(watcher.advisor.setup().maxmemory).map(|it| Shard::new(job.policy, job.unit, size(it)));
    for request in requests(path)? {
        let (number, request) = request?;
        watcher.note(&request, &shards[PRESENT]);
        shards.iter_mut().for_each(|shard| shard.request(&request));
        if number % REQUESTS_PER_BATCH == 0 {
            if !watcher.advisor.is_warm() {
                shards.iter_mut().for_each(|shard| shard.counts = Hits::default());
            }
            watcher.flush();
        }
    }
    watcher.flush();
    let advice = watcher.advisor.advise(0);
    let error = |(point, shard): (&CurvePoint, &Shard)| (point.hit_ratio - shard.counts.ratio()).abs() * 100.0;
    Ok((advice.sampled_share, advice.memory.iter().zip(&shards).map(error).collect()))
}

/// The points of hit ratio that tuning gains over the whole trace.
fn tuning_gain(path: &Path, job: &Job, keys_max: usize) -> io::Result<f64> {
    let mut watcher = Watcher::new(job, keys_max, true);
    let [mut plain, mut tuned] = [(); 2].map(|()| Shard::new(job.policy, job.unit, job.size));
    for request in requests(path)? {
        let (number, request) = request?;
        watcher.note(&request, &tuned);
        plain.request(&request);
        tuned.request(&request);
        if number % REQUESTS_PER_BATCH == 0 {
            watcher.flush();
            tuned.set_tuning(watcher.sampler.tuning());
        }
    }
    Ok((tuned.counts.ratio() - plain.counts.ratio()) * 100.0)
}

fn compare_prefetch(path: &Path, job: &Job, table_bytes: u64) -> io::Result<[String; 4]> {
    let (mut predictor, routing) = (Predictor::new(Successors::new(table_bytes)), Routing::with_seed(job.size));
    let [mut plain, mut ahead] = [(); 2].map(|()| Shard::new(job.policy, job.unit, job.size));
    let (mut fetched, mut used) = (0, 0);
    for request in requests(path)? {
        let (now_ms, request) = request.map(|(number, request)| (number / REQUESTS_PER_MS, request))?;
        let was_held = ahead.holds(request.key);
        plain.request(&request);
        ahead.request(&request);
        // The name includes the size, which a prefetch needs.
        let bytes = &(u128::from(request.size) << 64 | u128::from(request.key)).to_le_bytes();
        let key = Key { keyspace: Keyspace(0), place: routing.place(bytes), bytes };
        if request.access != Access::Read || !predictor.note_read(&key, now_ms) && was_held {
            continue;
        }
        used += u64::from(was_held);
        for prediction in predictor.note_miss(0, &key) {
            let name = u128::from_le_bytes(prediction.bytes[..].try_into().expect("all names have this length"));
            let key = Key { place: routing.place(&prediction.bytes), bytes: &prediction.bytes, ..key };
            if !ahead.holds(name as u64) && predictor.admit(&key, prediction.is_confirmed, now_ms) {
                ahead.request(&Request {
                    key: name as u64,
                    size: (name >> 64) as u32,
                    access: Access::Write,
                    ..request
                });
                fetched += 1;
            }
        }
    }
    let [before, after] = [&plain, &ahead].map(|shard| format!("{:.2}", shard.counts.ratio() * 100.0));
    let [plain, ahead] = [plain, ahead].map(|shard| shard.counts.hits);
    let gained = format!("{}{}", if ahead < plain { "-" } else { "" }, grouped(ahead.abs_diff(plain)));
    Ok([before, after, gained, grouped(fetched - used)])
}
