//! The background tasks that list a bucket: for its filter, and for warming.

use super::Bucket;
use super::filter::Filter;
use super::meter::Turn;
use crate::queries::{ID_BYTES_MAX, pass_on, warm_on_request};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::sleep;

pub(super) const POLL_PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Long, because each attempt may be many paid requests.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(600);

/// The filter of a pool. Only tasks of one thread lock it.
#[derive(Clone, Default)]
pub(super) struct SharedFilter(Arc<Mutex<Filter>>);

impl SharedFilter {
    pub fn lock(&self) -> MutexGuard<'_, Filter> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Rebuilds the filter whenever this server has taken over keys, and when its size no longer fits.
pub(super) async fn keep_filter(bucket: Arc<Bucket>, filter: SharedFilter) {
    let (name, mut retry_pause) = (&bucket.template.name, RETRY_PAUSE_MIN);
    loop {
        let term = bucket.sink.term(None).filter(|term| filter.lock().checked_term == Some(*term));
        let size = filter.lock().size(term);
        let Some(term) = term.filter(|term| filter.lock().needs_listing(*term, bucket.filter_bytes_max)) else {
            report(&bucket, size);
            sleep(POLL_PAUSE).await;
            continue;
        };
        // The first listing of a large bucket only finds out its size, and gives a filter that is nearly full.
        report(&bucket, size.filter(|(name_count, bytes)| name_count <= bytes));
        filter.lock().begin_listing(bucket.filter_bytes_max);
        let listed = list(&bucket, |names| {
            filter.lock().add_listed(&names);
            filter.lock().checked_term == Some(term) && bucket.sink.term(None).is_none_or(|now| now == term)
        });
        let listed = listed.await;
        filter.lock().end_listing((listed == Ok(true)).then_some(term));
        if let Err(error) = listed {
            tracing::warn!(origin = name, error, "cannot list the objects for the filter; retrying");
            sleep(retry_pause).await;
            retry_pause = RETRY_PAUSE_MAX.min(retry_pause * 2);
        } else {
            retry_pause = RETRY_PAUSE_MIN;
        }
    }
}

pub(super) fn report(bucket: &Bucket, size: Option<(u64, u64)>) {
    bucket.context().count(|stats| {
        stats.filter_ready = size.is_some().into();
        (stats.filter_keys, stats.filter_bytes) = size.unwrap_or_default();
    });
}

/// Loads the first `warm` objects whenever that is asked for.
pub(super) async fn keep_warm(bucket: Arc<Bucket>) {
    warm_on_request(bucket.context(), || warm(&bucket)).await;
}

async fn warm(bucket: &Bucket) -> Result<(), String> {
    let (template, mut keys, mut key_bytes) = (&bucket.template, Vec::new(), 0);
    let listed = list(bucket, |names| {
        let found = names.iter().filter_map(|name| template.names.key_of(name));
        keys.extend(found.take(template.warm_count - keys.len()).inspect(|key| key_bytes += key.len()));
        keys.len() < template.warm_count && key_bytes < ID_BYTES_MAX
    });
    listed.await?;
    let total = keys.len();
    pass_on(bucket.context(), keys.into_iter(), total, template.connections_max).await;
    Ok(())
}

/// Passes pages to `take` while that returns true. Returns whether it has got all.
async fn list(bucket: &Bucket, mut take: impl FnMut(Vec<String>) -> bool) -> Result<bool, String> {
    let (mut listing, mut turn) = (bucket.store.listing(), Turn::unhurried(&bucket.meter));
    loop {
        let (names, is_last) = listing.next_page(&mut turn).await.map_err(|error| error.text)?;
        if !take(names) || is_last {
            return Ok(is_last);
        }
    }
}
