//! Predictive prefetch: reads keys from the SSD or an origin before a client asks for them.
//!
//! Invariant: a prefetch is the fetch that a client's read would start, without a request that waits for it. So it is
//! subject to the same leases and checks, and cannot store a stale value.

use std::sync::Arc;

use interface::spec::flag;
use item::Key;
use keyspace::CoreSet;
use keyspace::successors::Prediction;

use crate::dispatch::origin::{gate, may_store};
use crate::dispatch::{Cache, Context, Lookup, Outcome};
use crate::origins::{DATABASE, OriginEvent};
use crate::verbs;

/// A core with this many events drops further predictions.
const PENDING_MAX: usize = 1024;

/// Follows a request whose keys have been checked, and sends its predictions to their cores.
pub(super) fn note_request(cache: &mut Cache, cx: Context<'_>, outcome: Option<&Outcome>) {
    let Context { client, prepared, request } = cx;
    let session = cache.clients.get(client);
    let database = match prepared.lookup {
        Lookup::Command(command) if command.spec().flags & flag::READONLY != 0 => session.database(),
        Lookup::Memcache(verb) if !verb.writes() => verbs::DATABASE,
        Lookup::Command(_) | Lookup::Memcache(_) | Lookup::Invalid(_) => return,
    };
    let client_id = cache.clients.acting_id(client);
    let (Some(predictor), Some(bytes)) = (&mut cache.predictor, gate::only_key(prepared, request)) else { return };
    let key = Key { keyspace: cache.dataset.shards.keyspace(database), place: prepared.place, bytes };
    let was_prefetched = predictor.note_read(&key, cache.dataset.now.unix_ms);
    cache.statistics.counters.prefetch_hits += u64::from(was_prefetched);
    if !was_prefetched && !matches!(outcome, Some(Outcome::Queued { .. })) {
        return;
    }
    let predictions: Arc<[Prediction]> = predictor.note_miss(client_id, &key).into();
    let owners = predictions.iter().map(|it| cache.shards.owner(cache.shards.slot(&it.bytes)));
    cache.effects.run_on(owners.fold(CoreSet::default(), CoreSet::with), move |cache| {
        if cache.flights.pending.len() < PENDING_MAX {
            cache.flights.pending.push_back(OriginEvent::Predicted(Arc::clone(&predictions)));
        }
    });
}

/// Starts to fetch a predicted key, if this core owns it and a read would have to wait for it.
pub(super) fn fetch(cache: &mut Cache, Prediction { keyspace, bytes, is_confirmed }: &Prediction) {
    let key = cache.shards.key_of(*keyspace, bytes);
    if cache.shards.owner(key.place.slot) != cache.shards.core() || !may_store(cache, keyspace::slot(bytes)) {
        return;
    }
    let is_on_ssd = cache.shards.needs_ssd_read(&key);
    let template = cache.flights.find(bytes).filter(|_| !is_on_ssd && *keyspace == cache.shards.keyspace(DATABASE));
    let template = template.filter(|template| cache.fills().needs_query(*template, &key));
    let Some(predictor) = cache.predictor.as_mut().filter(|_| is_on_ssd || template.is_some()) else { return };
    if predictor.admit(&key, *is_confirmed, cache.dataset.now.unix_ms) {
        cache.statistics.counters.prefetch_requests += 1;
        match template {
            Some(template) => drop(cache.fills().begin_query(template, &key, None)),
            None => _ = cache.shards.fetch(&key, false),
        }
    }
}
