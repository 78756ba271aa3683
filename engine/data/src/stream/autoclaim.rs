//! XAUTOCLAIM, which gives idle pending entries to a consumer, in steps if they are many.

use std::sync::Arc;

use interface::spec::{ACCESS_DELETE, Keys, Spec};
use interface::steps::{Cost, Output, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
use keyspace::{Built, Delivery, ENTRY_EDIT_WORK, EventNames, Source, Stepper, Stream, StreamEdit, StreamId};
use protocol::Reply;

use crate::set::REPLY_TOO_LARGE;
use crate::stream::deliver::{may_deliver_many, redelivered};
use crate::stream::edited;
use crate::stream::group::{XCLAIM, idle_ms, no_group};
use crate::stream::id::{self, parse_start, reply_entry};

/// Pending entries scanned per entry requested.
const SCAN_FACTOR: usize = 10;

pub(crate) const XAUTOCLAIM: Spec = Spec {
    name: "xautoclaim",
    syntax: "key group consumer min-idle-time start/string [COUNT count] [JUSTID]",
    keys: Keys::one(ACCESS_DELETE),
    events: EventNames::SILENT,
    since: "6.2.0",
    summary: "Scans for idle pending entries with a cursor and transfers them to a consumer.",
    complexity: "O(1) for a small COUNT",
    may_be_long: Some(|request, bytes| may_deliver_many(request, bytes, false)),
    ..XCLAIM
};

pub(crate) fn xautoclaim(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const COUNT_DEFAULT: usize = 100;
    /// The same limit as in Redis.
    const COUNT_MAX: i64 = i64::MAX / 16;
    let (key, group, consumer) = (call.key(), call.arg(2), call.arg(3));
    let (min_idle_ms, from) = (idle_ms(call.arg(4), "XAUTOCLAIM")?, parse_start(call.arg(5))?);
    let (mut count, mut only_ids, mut options) = (COUNT_DEFAULT, false, call.args_from(6));
    while let [word, rest @ ..] = options {
        options = rest;
        match (word.bytes().to_ascii_lowercase().as_slice(), rest) {
            (b"justid", _) => only_ids = true,
            (b"count", [number, rest @ ..]) => {
                let number = number::parse(number.bytes()).filter(|number| (1..=COUNT_MAX).contains(number));
                count = number.ok_or(CommandError::text("ERR COUNT must be > 0"))? as usize;
                options = rest;
            }
            _ => return Err(CommandError::SYNTAX),
        }
    }
    let now_ms = dataset.clock_ms();
    let stream = dataset.peek_stream(&key)?;
    let own = stream.and_then(|stream| Some((stream, stream.group(group)?)));
    let (stream, own) = own.ok_or_else(|| no_group(key.bytes, group, ""))?;
    let (search, steps) = (Search { from, count, min_idle_ms, only_ids, now_ms }, dataset.steps(call));
    let work = count.min(own.pending_len()) * ENTRY_EDIT_WORK;
    if steps.is_at_once(work) {
        let found = search.run(stream, group, &Stepper::at_once());
        found.write(stream, &mut Output::at_once(reply, &Stepper::at_once()))?;
        return dataset.edit_stream(&key, &found.edits(group, consumer));
    }
    let (names, limits) = ([group, consumer].map(<[u8]>::to_vec), dataset.settings.stream_packing());
    let (found, changed): (_, Built) = steps.compute(&[Source::Stream(stream)], work, move |sources, stepper| {
        let found = search.run(sources[0].stream(), &names[0], stepper);
        let changed = edited(sources[0].stream(), &found.edits(&names[0], &names[1]), limits, stepper);
        (Arc::new(found), changed)
    })?;
    let (count, written) = (found.claimed.len() + found.deleted.len(), Arc::clone(&found));
    let cost = Cost { work: count * ENTRY_EDIT_WORK, ..Cost::of(count) };
    reply_in_steps(reply, &[Source::Stream(stream)], cost, move |sources, out| {
        written.write(sources[0].stream(), out)
    })?;
    dataset.edit_stream_prepared(&key, &found.edits(group, consumer), changed)
}

#[derive(Clone, Copy)]
struct Search {
    from: StreamId,
    count: usize,
    min_idle_ms: u64,
    only_ids: bool,
    now_ms: u64,
}

struct Found {
    search: Search,
    claimed: Vec<Delivery>,
    /// The pending entries that the stream no longer has.
    deleted: Vec<StreamId>,
    /// Where the next call continues.
    next: StreamId,
}

impl Search {
    fn run(self, stream: &Stream, group: &[u8], stepper: &Stepper<'_>) -> Found {
        let Search { from, count, min_idle_ms, only_ids, now_ms } = self;
        let own = stream.group(group).expect("the handler has found the group");
        let (mut deleted, mut claimed) = (Vec::new(), Vec::with_capacity(count.min(own.pending_len())));
        let mut pending = own.pending_from(from);
        for _ in 0..count.saturating_mul(SCAN_FACTOR) {
            if deleted.len() + claimed.len() == count {
                break;
            }
            let Some((id, before)) = pending.next() else { break };
            stepper.spend(ENTRY_EDIT_WORK);
            if !stream.has(id) {
                deleted.push(id);
            } else if now_ms.saturating_sub(before.delivered_ms) >= min_idle_ms {
                let count = if only_ids { before.count } else { redelivered(before.count) };
                claimed.push(Delivery { id, delivered_ms: now_ms, count });
            }
        }
        Found { search: self, claimed, deleted, next: pending.next().map_or(StreamId::MIN, |(id, _)| id) }
    }
}

impl Found {
    fn write(&self, stream: &Stream, out: &mut Output<'_, '_>) -> Result<(), CommandError> {
        out.array(3);
        id::reply_id(out, self.next);
        out.array(self.claimed.len());
        for Delivery { id, .. } in &self.claimed {
            out.stepper.spend(ENTRY_EDIT_WORK);
            match if self.search.only_ids { None } else { stream.get(*id) } {
                Some(entry) => reply_entry(out, &entry),
                None => id::reply_id(out, *id),
            }
            out.check(REPLY_TOO_LARGE)?;
        }
        out.array(self.deleted.len());
        self.deleted.iter().try_for_each(|id| {
            id::reply_id(out, *id);
            out.check(REPLY_TOO_LARGE)
        })
    }

    fn edits<'a>(&'a self, group: &'a [u8], consumer: &'a [u8]) -> [StreamEdit<'a>; 3] {
        let (seen_ms, is_active) = (self.search.now_ms, !self.claimed.is_empty());
        [
            StreamEdit::TouchConsumer { group, consumer, seen_ms, is_active },
            StreamEdit::Acknowledge { group, ids: &self.deleted },
            StreamEdit::Deliver { group, consumer, entries: &self.claimed },
        ]
    }
}
