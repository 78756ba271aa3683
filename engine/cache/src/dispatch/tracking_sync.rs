//! PINION SYNC: a reply that follows the invalidations of all writes that were acknowledged before the request arrived.
//!
//! ```text
//! client's core:  SYNC ... end of tick: own invalidations, ask --------------------> all have answered: reply
//! other cores:                                        ... end of tick: invalidations, answer --^
//! ```
//!
//! Invariants
//! - A core answers only after it has sent its invalidations, on the same queue. A write can be acknowledged before its
//!   core's tick ends, and a core whose shards are lent has no ticks.
//! - Those include the invalidations of all origin values that are no longer fresh.
//! - A request waits for a round that begins after it has arrived. A core has one round at a time, which all its
//!   waiting clients share.

use std::collections::BTreeMap;

use cluster::Classes;
use keyspace::CoreSet;
use protocol::Reply;

use crate::dispatch::{Cache, Effect, Event, JobState, tracking};
use crate::session::ClientIndex;
use crate::wait::{Wait, WaitReason};

/// One core's state for PINION SYNC.
#[derive(Debug, Default)]
pub(crate) struct SyncRounds {
    /// The numbers of the last round that has begun, and of the last that has ended.
    begun: u64,
    ended: u64,
    /// The cores that have not answered in the current round.
    unanswered: usize,
    /// The IDs of the clients that wait for the current round, and for the next one.
    current: Vec<u64>,
    next: Vec<u64>,
    /// The cores that wait for this one's answer.
    askers: CoreSet,
}

impl SyncRounds {
    /// Adds a client to the next round, and returns the number of that round.
    fn join(&mut self, id: u64) -> u64 {
        self.next.push(id);
        self.begun + 1
    }

    /// True if `end_tick` has work.
    #[inline]
    pub fn is_wanted(&self) -> bool {
        !self.next.is_empty() | !self.askers.is_empty()
    }
}

/// One request.
#[derive(Debug)]
pub struct SyncJob {
    /// The round that it waits for, once it has run.
    pub round: Option<u64>,
    /// The reply includes the consistency classes.
    pub wants_classes: bool,
}

impl Event for SyncJob {
    fn poll(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let id = cache.clients.get(client).id();
        self.round.get_or_insert_with(|| cache.sync_rounds.join(id));
        if !self.has_arrived(cache) {
            return JobState::Waits(Wait::new(WaitReason::Core));
        }
        if self.wants_classes {
            reply_classes(cache, reply)
        } else {
            reply.ok()
        }
        JobState::Done
    }

    fn has_arrived(&self, cache: &Cache) -> bool {
        self.round.is_some_and(|round| cache.has_ended_round(round))
    }
}

impl Cache {
    /// Asks for a round of messages to all cores. Once it has ended, all that they sent before this call has arrived.
    pub fn begin_round(&mut self) -> u64 {
        self.sync_rounds.join(self.clients.get(ClientIndex::PROXY).id())
    }

    /// True once a round has ended.
    pub fn has_ended_round(&self, round: u64) -> bool {
        self.sync_rounds.ended >= round
    }
}

/// Replies with a map from prefixes to bounds. An edge's copy may have used up the bound of its home's class already,
/// so such keys are strict for its own readers.
fn reply_classes(cache: &Cache, reply: &mut Reply<'_>) {
    let of_homes = cache.flights.home_classes.iter().flat_map(Classes::iter);
    let mut all = BTreeMap::from_iter(cache.cluster.classes().into_iter().flat_map(Classes::iter));
    all.extend(of_homes.map(|(prefix, _)| (prefix, Classes::STRICT)));
    reply.map(all.len());
    for (prefix, bound_ms) in all {
        reply.bulk(prefix);
        reply.integer(bound_ms as i64);
    }
}

/// Answers the other cores, and begins a round if clients wait for one. Call it after sending the invalidations.
#[cold]
pub(super) fn end_tick(cache: &mut Cache) {
    if cache.flights.has_origins {
        let has_more = cache.dataset.shards.observers.expire_tracked(cache.dataset.now.unix_ms);
        tracking::send_invalidations(cache);
        if has_more {
            return;
        }
    }
    let (own, rounds) = (cache.shards.core(), &mut cache.sync_rounds);
    cache.effects.run_on(std::mem::take(&mut rounds.askers), |cache| {
        cache.sync_rounds.unanswered -= 1;
        end_round_if_answered(cache);
    });
    if rounds.begun == rounds.ended && !rounds.next.is_empty() {
        let others = cache.dataset.shards.all_cores().without(own);
        (rounds.begun, rounds.unanswered) = (rounds.begun + 1, others.len());
        std::mem::swap(&mut rounds.current, &mut rounds.next);
        cache.effects.run_on(others, move |cache| cache.sync_rounds.askers = cache.sync_rounds.askers.with(own));
        end_round_if_answered(cache);
    }
}

fn end_round_if_answered(cache: &mut Cache) {
    let Cache { sync_rounds: rounds, clients, effects, .. } = cache;
    if rounds.unanswered == 0 {
        rounds.ended = rounds.begun;
        rounds.current.drain(..).filter_map(|id| clients.by_id(id)).for_each(|it| effects.push(Effect::Wake(it)));
    }
}
