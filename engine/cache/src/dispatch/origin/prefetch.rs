//! Prefetching of origin keys for atomic commands such as EXEC, which cannot wait once they have started.
//!
//! Invariant: each key is requested once. If the result is not cached when the command runs (on a replica, or because
//! the row has changed since), the flight's copy is used instead.

use std::sync::Arc;

use hashbrown::HashSet;
use interface::spec::Command;
use interface::text::number;
use keyspace::DATABASE_COUNT;

use crate::dispatch::origin::gate::{self, KeyUse, only_key, runs_script};
use crate::dispatch::{Cache, Context, origin};
use crate::origins::Flight;

/// The flights that a job has joined.
#[derive(Debug, Default)]
pub(crate) struct Prefetch {
    flights: Vec<Arc<Flight>>,
    /// The hashes of their keys.
    asked: HashSet<u64>,
}

impl Prefetch {
    pub fn is_waiting(&self) -> bool {
        self.flights.iter().rev().any(|flight| !flight.has_completed())
    }
}

/// True if a job must wait for origin queries. Otherwise the caller must run the job immediately, and then call
/// `Shards::end_substitutes` to drop the temporary copies of results that could not be cached. This core must hold the
/// shards of the job's keys.
pub(crate) fn must_wait(cache: &mut Cache, cx: Context<'_>, prefetch: &mut Prefetch) -> bool {
    if cache.flights.sources.is_empty() || cache.is_replaying() || only_key(cx.prepared, cx.request).is_some() {
        return false;
    }
    // Store the results now: the cores that own the keys may not have handled the completed flights yet.
    prefetch.flights.iter().for_each(|flight| origin::store(cache, flight));
    let missing = missing_flights(cache, cx, prefetch);
    for flight in &missing {
        cache.flights.watch(cache.now, flight);
        prefetch.asked.insert(flight.key().place.hash);
    }
    if !missing.is_empty() {
        prefetch.flights.extend(missing);
        cache.flights.has_jobs = true;
        return true;
    }
    // Make results that could not be cached visible to the command as temporary copies. WATCH needs none: it prefetches
    // only so that a later fill does not count as a change of the key.
    prefetch
        .flights
        .iter()
        .filter(|_| !cx.prepared.is(Command::WATCH))
        .for_each(|flight| cache.fills().substitute(flight));
    false
}

/// The flights for the keys that a request reads, that are not cached, and that its job has not requested yet.
pub(crate) fn missing_flights(cache: &mut Cache, cx: Context<'_>, prefetch: &Prefetch) -> Vec<Arc<Flight>> {
    let Context { client, prepared, .. } = cx;
    if !prepared.is(Command::EXEC) {
        let wants_all = runs_script(prepared) || prepared.is(Command::WATCH);
        let mut keys = gate::template_keys(cache, cx);
        keys.retain(|(_, key, used)| {
            (wants_all || matches!(used, KeyUse::Read)) && !prefetch.asked.contains(&key.place.hash)
        });
        return keys.iter().filter_map(|(template, key, _)| cache.fills().decide(*template, key).1).collect();
    }
    let (session, mut flights) = (cache.clients.get_mut(client), Vec::new());
    let queued = session.transaction().map(|it| std::mem::take(&mut it.queued)).unwrap_or_default();
    let database = session.database();
    for request in &queued {
        request.with(|request| {
            let prepared = cache.prepare(client, request);
            let selected = prepared.is(Command::SELECT).then(|| number::parse(request.arg(1))).flatten();
            match selected.filter(|database| (0..DATABASE_COUNT as i64).contains(database)) {
                Some(database) => cache.clients.get_mut(client).select(database as usize),
                None => flights.extend(missing_flights(cache, Context::new(client, &prepared, request), prefetch)),
            }
        });
    }
    cache.clients.get_mut(client).select(database);
    if let Some(transaction) = cache.clients.get_mut(client).transaction() {
        transaction.queued = queued;
    }
    flights
}
