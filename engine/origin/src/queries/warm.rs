//! Loads the keys that a template's `warm` query names, after a start or a failover.
//!
//! Invariants
//! - At most `warm-rate` keys per second are passed to the cache, and none while clients' reads are queueing.
//! - The query has ended before the first key is passed on, so no transaction stays open.

use super::ids_of;
use crate::postgres::{Event, Failure, Session, within};
use crate::state::Origin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

const QUERY_TIMEOUT_S: u64 = 60;
/// Ids beyond this are ignored. It holds about two million of seven digits.
const ID_BYTES_MAX: usize = 16 << 20;
const STEPS_PER_S: u64 = 20;
const STEP_KEYS_MAX: u64 = 1000;
/// Warming pauses while more keys than this wait for the database.
const WAITING_MAX: usize = 2000;
const POLL_PAUSE: Duration = Duration::from_millis(20);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
const PROGRESS_PAUSE: Duration = Duration::from_secs(10);

/// Warms the template whenever that is asked for. A new request starts over.
pub(crate) async fn keep_warm(origin: Arc<Origin>) {
    let Some(sql) = &origin.template.warm else { return };
    origin.shared.warm.notified().await;
    loop {
        tokio::select! {
            () = origin.shared.warm.notified() => {}
            () = warm(&origin, sql) => origin.shared.warm.notified().await,
        }
    }
}

async fn warm(origin: &Origin, sql: &str) {
    let (template, mut pause) = (&origin.template, Duration::from_secs(1));
    let ids = loop {
        // What is read before the changes are followed would be flushed.
        while template.lag_ms_max.is_some_and(|lag_ms| !origin.shared.feed.lock().is_current(lag_ms)) {
            sleep(POLL_PAUSE).await;
        }
        match query_ids(origin, sql).await {
            Ok(ids) => break ids,
            Err(failure) => tracing::warn!(origin = template.name, error = failure.text, "`warm` failed; retrying"),
        }
        sleep(pause).await;
        pause = RETRY_PAUSE_MAX.min(pause * 2);
    };
    let total = ids.iter().filter(|byte| **byte == 0).count();
    tracing::info!(origin = template.name, "warming {total} keys");
    let step_keys = (template.warm_keys_per_s / STEPS_PER_S).clamp(1, STEP_KEYS_MAX);
    let mut steps = interval(Duration::from_micros(1_000_000 * step_keys / template.warm_keys_per_s));
    steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut ids, mut done, mut logged_at) = (ids.split(|byte| *byte == 0).take(total), 0, Instant::now());
    while done < total {
        steps.tick().await;
        if origin.shared.waiting_count.load(Relaxed) > WAITING_MAX || origin.shared.is_failing.load(Relaxed) {
            continue;
        }
        let keys = Vec::from_iter(ids.by_ref().take(step_keys as usize).map(|id| template.key.key(id)));
        done += keys.len();
        origin.count(|stats| stats.warmed += keys.len() as u64);
        origin.sink.warm(keys);
        if logged_at.elapsed() >= PROGRESS_PAUSE {
            tracing::info!(origin = template.name, "warming: {done} of {total} keys");
            logged_at = Instant::now();
        }
    }
    tracing::info!(origin = template.name, "warmed {total} keys");
}

/// The ids, each followed by NUL.
async fn query_ids(origin: &Origin, sql: &str) -> Result<Vec<u8>, Failure> {
    let (mut session, mut ids) = (Session::open(&origin.servers.queries).await?, Vec::new());
    session.queue_settings(&[("statement_timeout", &format!("{QUERY_TIMEOUT_S}s"))], "NULL")?;
    session.queue(sql, &[])?;
    let note = |index, event| {
        if let (1, Event::Row(row), ..ID_BYTES_MAX) = (index, event, ids.len()) {
            ids.extend(ids_of(&row, &origin.template.key).into_iter().flat_map(|id| id.into_iter().chain([0])));
        }
    };
    within(Duration::from_secs(QUERY_TIMEOUT_S + 1), session.run(note)).await?;
    Ok(ids)
}
