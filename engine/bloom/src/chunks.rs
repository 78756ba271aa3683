//! The commands that copy a filter in chunks: BF.SCANDUMP and BF.LOADCHUNK.
//!
//! The first chunk is the head, with the iterator 1. Any other is a part of one layer, and its iterator is one more
//! than the offset of its end in the body.

use interface::spec::{ACCESS_UPDATE, Keys, LONG_BUILD_BYTES, Spec};
use interface::steps::{Cost, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset, source_of};
use keyspace::{BYTES_PER_WORK, Built, ModuleChange, ModuleEdit, Pages, SendCommand, Source};
use l1::ObjectCell;
use protocol::Reply;

use crate::add::{self, ADD, NOT_FOUND};
use crate::encoding::IDENTITY;
use crate::filter;
use crate::query::{self, EXISTS};

/// The longest chunk of BF.SCANDUMP, as in Redis.
const CHUNK_BYTES_MAX: usize = 16 << 20;
const BAD_DATA: CommandError = CommandError::text("ERR received bad data");

pub const SCANDUMP: Spec = Spec {
    name: "bf.scandump",
    syntax: "key iterator/integer",
    summary: "Returns the next chunk of a Bloom filter, for BF.LOADCHUNK.",
    complexity: "O(N) where N is the size of the chunk",
    ..EXISTS
};

pub fn scandump(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let filter = query::read(dataset, call)?.ok_or(NOT_FOUND)?;
    let iterator = number::parse(call.arg(2)).ok_or(CommandError::text("Second argument must be numeric"))?;
    let start = usize::try_from(iterator.saturating_sub(1)).unwrap_or(usize::MAX);
    let Some(end) = filter::end_of_layer(filter, start).map(|end| end.min(start + CHUNK_BYTES_MAX)) else {
        reply.array(2);
        reply.integer(i64::from(iterator == 0));
        reply.bulk(if iterator == 0 { &filter.head } else { &[] });
        return Ok(());
    };
    reply_in_steps(reply, &[Source::Pages(filter)], Cost::of((end - start) / BYTES_PER_WORK), move |sources, out| {
        out.array(2);
        out.integer(end as i64 + 1);
        out.begin_bulk(end - start);
        for part in sources[0].pages().parts(start..end) {
            out.raw(part);
            out.check(CommandError::REPLY_TOO_LARGE)?;
        }
        out.end_bulk();
        Ok(())
    })
}

pub const LOADCHUNK: Spec = Spec {
    name: "bf.loadchunk",
    arity: 4,
    syntax: "key iterator/integer chunk",
    keys: Keys::one(ACCESS_UPDATE),
    may_be_long: Some(|request, _| request.arg(3).len() >= LONG_BUILD_BYTES),
    summary: "Restores a chunk of a Bloom filter from BF.SCANDUMP.",
    complexity: SCANDUMP.complexity,
    ..ADD
};

pub fn loadchunk(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let iterator = number::parse(call.arg(2)).ok_or(CommandError::text("ERR Second argument must be numeric"))?;
    let (key, chunk, steps) = (call.key(), call.arg(3), dataset.steps(call));
    let Some(filter) = add::peek(dataset, &key)? else {
        let body_bytes = if iterator == 1 { filter::body_bytes(chunk).ok_or(BAD_DATA) } else { Err(NOT_FOUND) };
        add::store_empty(dataset, &key, chunk, body_bytes?)?;
        reply.ok();
        return Ok(());
    };
    let end = usize::try_from(iterator).ok().filter(|it| *it >= chunk.len().max(1)).ok_or(BAD_DATA)? - 1;
    let start = end.wrapping_sub(chunk.len());
    match filter::end_of_layer(filter, start) {
        None => return Err(CommandError::text("ERR invalid offset - no link found")),
        Some(last) if last < end => return Err(CommandError::text("ERR invalid chunk - Too big for current filter")),
        Some(_) => {}
    }
    let sources = [Source::Pages(filter), source_of(&call.args_from(3)[0])];
    let Built::Object(changed) = steps.compute(&sources, chunk.len() / BYTES_PER_WORK, move |sources, stepper| {
        let mut filter = sources[0].pages().clone();
        filter.write(start, sources[1].bytes(), stepper);
        Built::Object(Box::new(filter))
    })?
    else {
        unreachable!("the closure builds an object")
    };
    let other = ObjectCell::new(changed);
    let change = ModuleChange::InPlace(&|filter| {
        other.with_mut(|it| std::mem::swap(filter, Pages::of_object_mut(it).expect("the closure builds pages")));
        true
    });
    let propagate = &|send: SendCommand<'_>| send(&[b"BF.LOADCHUNK", key.bytes, call.arg(2), chunk]);
    let result = dataset.edit_module(&key, &IDENTITY, &ModuleEdit { change, grown_bytes: 0, propagate });
    dataset.long.free_object_later(other.take());
    result.map(|_| reply.ok())
}
