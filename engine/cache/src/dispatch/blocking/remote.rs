//! A blocking command whose keys are all on one other core. It needs no loan.
//!
//! ```text
//! client's core --task--> owner: runs the command --its reply, or what it would wait for--> client's core
//! client's core: blocks the client --task--> owner: queues the command on its keys, and checks them again
//! ```
//!
//! Invariant: a command is queued only after its client's core has registered it. A disconnect or timeout can
//! therefore always claim it, and a claimed command is not queued.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use interface::spec::Command;
use keyspace::{Busy, CoreId, CoreSet, Waiter};
use protocol::{Piece, Reply, Request};

use super::{BlockCondition, BlockedCommand, register, serve_ready, set_recheck, unblock_if_revoked};
use crate::dispatch::{Cache, Caller, Gather, Job, Outcome, Prepared, commandlog, owners};
use crate::session::{ClientIndex, OwnedRequest};

/// What a command that has found nothing would wait for.
pub(super) struct Unserved {
    pub request: OwnedRequest,
    pub condition: BlockCondition,
    /// In how many milliseconds to check it again, if it can become ready with time alone.
    pub recheck_in_ms: Option<u64>,
    /// The time of the attempt, if the command has yet to be counted and logged.
    pub spent_ns: Option<u64>,
}

/// The result of running the command on the core of its keys.
enum Attempt {
    Replied(Piece),
    Unserved(Unserved),
    /// It has not run, because its keys have moved or a slow script is using them.
    NotRun,
}

/// The task that runs a blocking command of `client` on core `owner`.
pub(crate) fn attempt(
    cache: &Cache,
    client: ClientIndex,
    owner: CoreId,
    prepared: &Prepared,
    request: Request<'_>,
) -> Gather {
    let (caller, prepared, request) = (cache.caller(client), prepared.for_owner(), OwnedRequest::new(request));
    let moves = cache.shards.moves();
    Gather::new(None, CoreSet::only(owner), move |cache| {
        if cache.shards.moves() != moves || cache.shards.busy() != Busy::No {
            return Attempt::NotRun;
        }
        request.with(|request| run(cache, &caller, &prepared, request))
    })
}

/// Continues with the result of `attempt`: writes the reply or blocks the client. `None` if the command has not run.
pub(crate) fn finish(
    cache: &mut Cache,
    client: ClientIndex,
    (command, request): (Command, Request<'_>),
    gather: &mut Gather,
    reply: &mut Reply<'_>,
) -> Option<Outcome> {
    let unserved = match gather.take_results::<Attempt>().pop().expect("one core was asked") {
        Attempt::NotRun => return None,
        Attempt::Unserved(unserved) => unserved,
        Attempt::Replied(piece) => {
            owners::begin_remote(cache, client, command);
            reply.put(piece);
            return Some(Outcome::Done);
        }
    };
    owners::begin_remote(cache, client, command);
    let blocked = register(cache, client, command, unserved.request, unserved.condition);
    unblock_if_revoked(cache, &blocked);
    unserved.recheck_in_ms.into_iter().for_each(|ms| set_recheck(cache, client, ms));
    enqueue(cache, &blocked, &Vec::from_iter(0..blocked.condition.names.len()));
    let mut job = Job::awaiting(blocked);
    job.asked = unserved.spent_ns.map(|_| (command, commandlog::describe(cache, command, request, client)));
    job.spent_ns = unserved.spent_ns.unwrap_or(0);
    Some(Outcome::Job(Box::new(job)))
}

fn run(cache: &mut Cache, caller: &Caller, prepared: &Prepared, request: Request<'_>) -> Attempt {
    let (mut bytes, mut splices) = (Vec::new(), Vec::new());
    let mut reply = Reply::new(&mut bytes, &mut splices, caller.version());
    let start = reply.mark();
    cache.begin_batch();
    cache.blocked.is_attempting = true;
    cache.execute_for(caller, prepared, request, &mut reply);
    cache.blocked.is_attempting = false;
    cache.end_batch();
    cache.blocked.unserved.take().map_or_else(|| Attempt::Replied(reply.take_since(start)), Attempt::Unserved)
}

/// Queues a blocked command on those of its keys that have these indexes, wherever they are by now.
fn enqueue(cache: &mut Cache, blocked: &Arc<BlockedCommand>, indexes: &[usize]) {
    if blocked.is_claimed.load(Ordering::Acquire) {
        return;
    }
    let waiter: Waiter = blocked.clone();
    let keyspace = cache.shards.keyspace(blocked.caller.database());
    let mut elsewhere: Vec<(CoreId, Vec<usize>)> = Vec::new();
    for &index in indexes {
        let key = cache.shards.key_of(keyspace, &blocked.condition.names[index]);
        if cache.shards.holds_slot(key.place.slot) {
            cache.shards.block_on_key(&key, blocked.condition.kind, &waiter);
            // The key may have changed since the attempt.
            cache.shards.signal_key_ready(&key);
            continue;
        }
        let owner = cache.shards.owner(key.place.slot);
        match elsewhere.iter_mut().find(|(core, _)| *core == owner) {
            Some((_, indexes)) => indexes.push(index),
            None => elsewhere.push((owner, vec![index])),
        }
    }
    for (owner, indexes) in elsewhere {
        let blocked = Arc::clone(blocked);
        cache.effects.run_on(CoreSet::only(owner), move |cache| enqueue(cache, &blocked, &indexes));
    }
    serve_ready(cache);
}
