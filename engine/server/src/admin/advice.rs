//! Runs the advisor on the control thread, and publishes its advice for PINION ADVISE.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use advisor::{Advisor, Setup};
use cache::PublishedStatus;
use cache::sample::SampleReceiver;
use status::advice::Advice;
use tokio::time;

use crate::admin::process::Process;
use crate::admin::status::Samples;
use crate::pace::clock::Clock;

const POLL_EVERY: Duration = Duration::from_millis(100);
/// Advice visits the whole sample.
const POLLS_PER_ADVICE: u64 = 10;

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
    /// Runs until the thread ends.
    pub async fn run(mut self) {
        let mut advisor = None::<Advisor>;
        for poll in 0_u64.. {
            let (now, is_due) = (self.process.clock.now(), poll % POLLS_PER_ADVICE == 0);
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
                    self.queue.take().for_each(drop);
                    let advice = || Advice { state: state.into(), sentences: vec![why.into()], ..Advice::default() };
                    (advisor.take().is_some() || is_due).then(advice)
                }
            };
            if let Some(advice) = advice {
                let json = serde_json::to_string(&advice).expect("the document is plain data");
                self.published[0].set(advice.sentences.join("\n").into(), now.mono_us);
                self.published[1].set(json.into(), now.mono_us);
            }
            time::sleep(POLL_EVERY).await;
        }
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
            ssd_bytes: settings.l2_size,
            families: settings.advisor_families.clone(),
            keys_max: advisor::keys_for(settings.maxmemory),
            core_count: self.core_count,
        })
    }
}
