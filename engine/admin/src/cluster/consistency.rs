//! PINION CONSISTENCY and PINION SET-CONSISTENCY: the cluster's consistency classes.

use cache::dispatch::{Cache, ClassChange, Job, Outcome};
use cluster::Classes;
use interface::spec::{Spec, flag};
use interface::text::number;
use interface::{Call, CommandError};
use protocol::Reply;

use crate::cluster::topology::cluster_state;
use crate::server::pinion::SUBCOMMAND;

pub(crate) const PINION_CONSISTENCY: Spec = Spec {
    name: "pinion|consistency",
    arity: 2,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE,
    summary: "Returns the key prefixes that have a consistency class, each with its class.",
    complexity: "O(N) where N is the number of classes",
    ..SUBCOMMAND
};

pub(crate) fn list(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let classes = cluster_state(cache)?.view.classes.iter();
    reply.map(classes.len());
    for (prefix, bound_ms) in classes {
        reply.bulk(prefix);
        match bound_ms {
            Classes::STRICT => reply.bulk(b"strict"),
            _ => reply.bulk(format!("bounded {bound_ms}ms").as_bytes()),
        }
    }
    Ok(())
}

pub(crate) const PINION_SET_CONSISTENCY: Spec = Spec {
    name: "pinion|set-consistency",
    arity: -4,
    syntax: "prefix <class: STRICT | BOUNDED milliseconds | NONE>",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::STALE,
    summary: "Sets how stale the copies of keys with a prefix may be, for the whole cluster.",
    complexity: "O(N) where N is the number of slots",
    ..SUBCOMMAND
};

pub(crate) fn set(cache: &mut Cache, call: &Call<'_>, _: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    const SYNTAX: CommandError = CommandError::text("ERR the class must be STRICT, BOUNDED milliseconds, or NONE");
    let (view, prefix) = (&cluster_state(cache)?.view, call.arg(2));
    let bound_ms = match (&call.arg(3).to_ascii_lowercase()[..], call.len()) {
        (b"strict", 4) => Some(Classes::STRICT),
        (b"none", 4) => None,
        (b"bounded", 5) => {
            let ms = number::parse(call.arg(4).strip_suffix(b"ms").unwrap_or(call.arg(4))).ok_or(SYNTAX)?;
            // Neither 0 nor a negative number may pass for STRICT.
            Some(ms.max(1).unsigned_abs())
        }
        _ => return Err(SYNTAX),
    };
    view.classes.with(prefix, bound_ms).map_err(|why| CommandError::new(format!("ERR {why}")))?;
    let change = ClassChange::new(prefix, bound_ms, cache.now.mono_us);
    Ok(Outcome::Job(Box::new(Job::event(change))))
}
