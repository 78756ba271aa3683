//! What the owner of a key does when the database reports it as changed, or asks for it to be warmed.
//!
//! A changed key is normally removed. A hot one is read again first, and keeps its old value meanwhile, so its readers
//! do not wait.
//!
//! Invariant: a change counts as applied only once the old value is gone, so `max-lag-ms` holds for hot keys too. One
//! whose new value is not stored in time is removed after all.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use item::Key;
use keyspace::CoreId;

use crate::dispatch::Cache;
use crate::dispatch::origin::{may_store, send_event};
use crate::origins::{Count, DATABASE, Flight, KeyAction, KeyEvent, OriginEvent};

/// A hot key keeps its old value for at most this long, and for at most a tenth of the allowed lag.
const REFETCH_US_MAX: u64 = 50_000;
const REFETCHES_MAX: usize = 1024;

/// Handles the keys that this core owns and returns their number. Passes the others on.
pub(super) fn handle(cache: &mut Cache, KeyEvent { batch, indexes, action }: &KeyEvent) -> usize {
    let (keyspace, mut by_core) = (cache.shards.keyspace(DATABASE), vec![Vec::new(); cache.shards.core_count()]);
    for index in indexes {
        by_core[cache.shards.owner(cache.shards.slot(&batch.keys[*index])).index()].push(*index);
    }
    let own = std::mem::take(&mut by_core[cache.shards.core().index()]);
    let event = |indexes, action| KeyEvent { batch: Arc::clone(batch), indexes, action };
    for (core, indexes) in (0..).zip(by_core).filter(|(_, indexes)| !indexes.is_empty()) {
        send_event(cache, CoreId(core), OriginEvent::Keys(event(indexes, action.clone())));
    }
    let mut done_count = own.len();
    for index in &own {
        let key = cache.shards.key_of(keyspace, &batch.keys[*index]);
        match action {
            KeyAction::Invalidate => match refetch(cache, &key) {
                Some((until_us, flight)) => {
                    cache.flights.refetches.push_back((until_us, event(vec![*index], KeyAction::EndRefetch(flight))));
                    done_count -= 1;
                }
                None => cache.shards.invalidate(&key),
            },
            KeyAction::EndRefetch(flight) if flight.is_stored() => {}
            KeyAction::EndRefetch(_) => cache.shards.invalidate(&key),
            KeyAction::Warm => {
                if let Some(template) =
                    cache.flights.find(key.bytes).filter(|_| may_store(cache, keyspace::slot(key.bytes)))
                {
                    cache.fills().decide(template, &key);
                }
            }
        }
    }
    if batch.left.fetch_sub(done_count, Ordering::AcqRel) == done_count
        && let Some(applied) = batch.applied.lock().unwrap_or_else(PoisonError::into_inner).take()
    {
        applied();
    }
    own.len()
}

/// Queues the end of each refetch whose result has been handled, or whose time is up.
pub(super) fn end_refetches(cache: &mut Cache) {
    let now_us = cache.now.mono_us;
    let has_ended = |(until_us, event): &mut (u64, KeyEvent)| {
        *until_us <= now_us || matches!(&event.action, KeyAction::EndRefetch(flight) if flight.is_claimed())
    };
    while let Some((_, event)) = cache.flights.refetches.pop_front_if(has_ended) {
        cache.flights.pending.push_back(OriginEvent::Keys(event));
    }
}

/// Starts to read a changed key again, if it is hot. Returns until when it may keep its old value, and the query.
fn refetch(cache: &mut Cache, key: &Key<'_>) -> Option<(u64, Arc<Flight>)> {
    let template = cache.flights.find(key.bytes)?;
    let settings = &cache.flights.source(template).template;
    let lag_ms = settings.lag_ms_max.filter(|_| settings.refetches && cache.flights.refetches.len() < REFETCHES_MAX)?;
    let is_wanted = cache.flights.heat.take_if_hot(key.place.hash, cache.now.unix_ms);
    if !is_wanted || !may_store(cache, keyspace::slot(key.bytes)) || !cache.fills().is_settled(template, key) {
        return None;
    }
    cache.flights.source(template).count(cache.shards.core(), Count::Refresh);
    let until_us = cache.now.mono_us + REFETCH_US_MAX.min(lag_ms.saturating_mul(100));
    Some((until_us, cache.fills().begin_query(template, key, None)))
}
