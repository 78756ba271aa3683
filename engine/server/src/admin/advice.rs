//! Runs the advisor on the admin thread, and publishes its advice for PINION ADVISE, HTTP and other nodes.

use std::cell::RefCell;
use std::rc::Rc;

use advisor::{Advisor, Setup};
use cache::sample::SampleReceiver;
use cache::{Clustering, PublishedStatus};
use cluster::HitCurve;
use reactor::Clock;
use status::advice::{Advice, CurvePoint, Tuning, merge_curves};
use tokio::sync::Notify;

use crate::admin::process::Process;
use crate::admin::status::Samples;

/// Advice visits the whole sample.
const ADVICE_EVERY_US: u64 = 950_000;
/// The gain of compression is estimated every ten minutes, from this much data on.
const SURVEY_EVERY_US: u64 = 600_000_000;
const SURVEYED_BYTES_MIN: u64 = 8 << 20;

/// The advisor with its inputs and outputs.
pub struct AdvisorTask {
    /// The cores' samples.
    pub queue: SampleReceiver,
    /// Receive the text and the JSON.
    pub published: [PublishedStatus; 2],
    /// The status samples, which have the memory's overhead.
    pub samples: Rc<RefCell<Samples>>,
    /// The settings, the role and the clock.
    pub process: Process,
    /// The number of cores.
    pub core_count: usize,
}

impl AdvisorTask {
    /// Takes the cores' samples whenever `rounds` is notified, which is ten times per second.
    pub async fn run(mut self, rounds: Rc<Notify>) {
        let (mut advisor, mut gain, mut advice_us, mut survey_us) = (None::<Advisor>, None, 0, 0);
        loop {
            let now = self.process.clock.now();
            let is_due = now.mono_us >= advice_us;
            if is_due {
                advice_us = now.mono_us + ADVICE_EVERY_US;
            }
            let advice = match self.setup() {
                Ok(setup) => {
                    advisor.take_if(|advisor| *advisor.setup() != setup);
                    let is_new = advisor.is_none();
                    let advisor = advisor.get_or_insert_with(|| Advisor::new(setup, now.unix_ms));
                    advisor.set_overhead(self.samples.borrow().overhead);
                    advisor.poll(&self.queue, now.unix_ms);
                    (is_due || is_new).then(|| advisor.advise(now.unix_ms))
                }
                Err((state, why)) => {
                    self.queue.set_threshold(0);
                    self.queue.set_tuning(Default::default());
                    self.queue.take().for_each(drop);
                    let advice = || Advice { state: state.into(), sentences: vec![why.into()], ..Advice::default() };
                    (advisor.take().is_some() || is_due).then(advice)
                }
            };
            if let Some(mut advice) = advice {
                // Among few keys, a survey would find the same values again and again.
                let has_many = advice.families.iter().map(|it| it.bytes).sum::<u64>() >= SURVEYED_BYTES_MIN;
                if has_many && !self.process.live.settings().compression {
                    if let Some(new) = (now.mono_us >= survey_us).then(|| self.queue.estimate_compression()).flatten() {
                        (gain, survey_us) = (Some(new), now.mono_us + SURVEY_EVERY_US);
                    }
                    advice.compression_gain = gain;
                    advice.sentences = advice.describe();
                }
                self.publish(advice, now.mono_us);
            }
            rounds.notified().await;
        }
    }

    fn publish(&self, mut advice: Advice, now_us: u64) {
        self.process.clustering.iter().for_each(|clustering| exchange_curves(&mut advice, clustering));
        let json = serde_json::to_string(&advice).expect("the document is plain data");
        self.published[0].set(advice.sentences.join("\n").into(), now_us);
        self.published[1].set(json.into(), now_us);
        let mut samples = self.samples.borrow_mut();
        if samples.advice.tuning != advice.tuning {
            match advice.tuning {
                Some(Tuning { small_percent, promotion_threshold }) => tracing::info!(
                    "eviction tuning: small queue {small_percent} %, promotion threshold {promotion_threshold}"
                ),
                None => tracing::info!("eviction tuning: back to the default parameters"),
            }
        }
        samples.advice = Rc::new(advice);
    }

    /// What to sample for, or else the state and why there is no advice.
    fn setup(&self) -> Result<Setup, (&'static str, &'static str)> {
        let is_replica = self.samples.borrow().is_replica;
        let settings = self.process.live.settings();
        if !settings.advisor {
            return Err(("off", "The advisor is off. Turn it on with CONFIG SET advisor yes."));
        }
        if is_replica {
            return Err(("replica", "A replica holds what its primary holds. Ask the primary."));
        }
        Ok(Setup {
            maxmemory: settings.maxmemory,
            policy: settings.maxmemory_policy,
            is_tuning: settings.eviction_tuning,
            ssd_bytes: settings.l2_size,
            families: settings.advisor_families.clone(),
            keys_max: advisor::keys_for(settings.maxmemory),
            core_count: self.core_count,
        })
    }
}

/// Puts this node's curve into its health report, and adds that of all primaries to its advice.
fn exchange_curves(advice: &mut Advice, clustering: &Clustering) {
    let (state, mut stats) = (clustering.cluster_state(), clustering.stats());
    let hits_per_million = Vec::from_iter(advice.memory.iter().map(|point| (point.hit_ratio * 1e6) as u32));
    let reads_per_hour = (advice.reads_per_s * 3600.0) as u64;
    stats.curve = (!hits_per_million.is_empty()).then_some(HitCurve { reads_per_hour, hits_per_million });
    let primaries = Vec::from_iter(state.view.nodes().iter().filter(|node| !node.slots.is_empty()));
    let curves = primaries.iter().filter_map(|node| {
        let curve = cluster::Status::of(node, &stats.healths)?.curve.as_ref()?;
        let sizes = advisor::memory_sizes(stats.healths[&node.id].usage.limit_bytes);
        let point =
            |(bytes, hits)| CurvePoint { bytes, hit_ratio: f64::from(hits) / 1e6, is_full: true, is_rough: false };
        let points = sizes.into_iter().zip(curve.hits_per_million.iter().copied()).map(point);
        Some((curve.reads_per_hour as f64, Vec::from_iter(points)))
    });
    let curves = Vec::from_iter(curves);
    drop(stats);
    if primaries.len() > 1 {
        advice.cluster = merge_curves(&Vec::from_iter(curves.iter().map(|(reads, points)| (*reads, &points[..]))));
        advice.sentences.extend(advice.describe_cluster(curves.len(), primaries.len()));
    }
}
