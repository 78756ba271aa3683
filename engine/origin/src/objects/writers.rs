//! Checks the promise of `only-writer`, and suspends the filter while it is broken.
//!
//! - Servers find each other through the *claim*, an object with the ID of a process or a cluster. A primary replaces
//!   any other ID by its own. So the claim changes once after a restart or a failover, but keeps changing while there
//!   are two writers. Such later claims end in a nonce, so that all nodes of a cluster see the change.
//! - Other programs write no claim. So each round also looks up the last name that the filter has called absent.
//!
//! Absent on purpose: a lock. Writes are safe without one, and it would delay them after a crash.

use super::Bucket;
use super::listing::{POLL_PAUSE, SharedFilter};
use super::meter::Turn;
use super::store::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const ROUND_MIN: Duration = Duration::from_secs(1);
/// A round lasts for at least this many of `max-requests-per-second`, of which it takes up to three.
const REQUESTS_PER_ROUND_MIN: u64 = 20;
/// How long the last holder of the claim gets to show that it still runs.
const TAKEOVER_ROUNDS: u32 = 2;
/// Another server counts as gone once the claim has been unchanged for this long.
const QUIET_ROUNDS: u32 = 10;
/// Nothing shows that another program has stopped, and each new filter may hide its objects again.
const PROGRAM_SUSPENSION: Duration = Duration::from_secs(3600);

/// Runs a round of checks at intervals, while this server is a primary.
pub(super) async fn watch(bucket: Arc<Bucket>, filter: SharedFilter) {
    let round = ROUND_MIN.max(Duration::from_secs(REQUESTS_PER_ROUND_MIN / bucket.template.requests_per_s_max));
    let (process_id, mut current, mut was_failing) = (environment::random(), None::<Watch<'_>>, false);
    loop {
        let Some(term) = bucket.sink.term(None) else {
            bucket.context().count(|stats| stats.second_writer = 0);
            sleep(POLL_PAUSE).await;
            continue;
        };
        let id = format!("{:016x}", bucket.sink.cluster_id().unwrap_or(process_id));
        current.take_if(|watch| watch.term != term || watch.id != id);
        let (bucket, filter, resume_at) = (&*bucket, &filter, Instant::now());
        let watch =
            current.get_or_insert(Watch { bucket, filter, round, term, id, seen: None, resume_at, has_found: false });
        let checked =
            timeout(bucket.template.timeout, async { watch.check_claim().await.and(watch.check_sample().await) });
        let error = checked.await.map_or_else(|_| Some(bucket.context().timeout_text()), |it| Some(it.err()?.text));
        if let Some(error) = error.as_ref().filter(|_| !was_failing) {
            tracing::warn!(origin = bucket.template.name, error, "cannot check for a second writer; retrying");
        }
        was_failing = error.is_some();
        if watch.resume_at <= Instant::now() {
            (filter.lock().checked_term, watch.has_found) = (Some(term), false);
        }
        bucket.context().count(|stats| stats.second_writer = watch.has_found.into());
        sleep(round).await;
    }
}

/// What the checks have found in one term.
struct Watch<'a> {
    bucket: &'a Bucket,
    filter: &'a SharedFilter,
    round: Duration,
    term: u64,
    id: String,
    /// The claim as it was last read or written.
    seen: Option<Vec<u8>>,
    /// When a filter may be built again.
    resume_at: Instant,
    has_found: bool,
}

impl Watch<'_> {
    async fn check_claim(&mut self) -> Result<(), Error> {
        let (store, turn) = (&self.bucket.store, &mut Turn::unhurried(&self.bucket.meter));
        if !self.bucket.template.is_written {
            return Ok(());
        }
        let (found, mut claim) = (store.read_claim(turn).await?, self.id.clone().into_bytes());
        let is_own = found.starts_with(&claim);
        match self.seen.replace(found.clone()) {
            // A lifecycle rule may have removed it, and another node of this cluster may have written it again.
            _ if found.is_empty() || found == claim => {}
            None if !is_own => self.suspend(self.round * TAKEOVER_ROUNDS),
            Some(seen) if seen != found => {
                self.report("another Pinion server or cluster writes there", self.round * QUIET_ROUNDS);
                claim.extend(format!("{:016x}", environment::random()).bytes());
            }
            Some(_) | None => {}
        }
        if !is_own {
            store.write_claim(turn, claim.clone().into()).await?;
            self.seen = Some(claim);
        }
        Ok(())
    }

    async fn check_sample(&mut self) -> Result<(), Error> {
        let Some((key, name)) = self.filter.lock().sample.take() else { return Ok(()) };
        let exists = self.bucket.store.has_value(&mut Turn::unhurried(&self.bucket.meter), &name).await?;
        // Meanwhile, this server or the key's next owner may have written it.
        if exists && self.filter.lock().lacks(&name, self.bucket.sink.term(Some(&key))) {
            self.report("it has an object that this server has not written", PROGRAM_SUSPENSION);
        }
        Ok(())
    }

    fn report(&mut self, why: &str, suspension: Duration) {
        if !std::mem::replace(&mut self.has_found, true) {
            let (origin, url) = (&self.bucket.template.name, &self.bucket.template.url);
            tracing::warn!(origin, "{url} has a second writer, so the filter is off: {why}; remove `only-writer`");
        }
        self.suspend(suspension);
    }

    fn suspend(&mut self, time: Duration) {
        self.filter.lock().reset();
        self.resume_at = self.resume_at.max(Instant::now() + time);
    }
}
