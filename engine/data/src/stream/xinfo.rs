//! XINFO, which describes a stream, its consumer groups and their consumers.

use item::Key;
use keyspace::{Consumer, ConsumerGroup, Source, Stream, StreamId};
use protocol::Reply;

use interface::spec::{ACCESS_READ, Keys, Spec, category, flag};
use interface::steps::{Cost, Output, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
pub(crate) use interface::{container, help};

use crate::set::REPLY_TOO_LARGE;
use crate::stream::group::{no_such_group, subcommand_syntax};
use crate::stream::id::{self, reply_entry};
use crate::stream::{READ, Span, entries};

/// Writes a named integer.
fn field(reply: &mut Reply<'_>, name: &str, value: u64) {
    reply.bulk(name.as_bytes());
    reply.integer(value as i64);
}

/// Writes a named integer, or null if it is unknown.
fn optional_field(reply: &mut Reply<'_>, name: &str, value: Option<i64>) {
    reply.bulk(name.as_bytes());
    match value {
        Some(value) => reply.integer(value),
        None => reply.null(),
    }
}

fn id_field(reply: &mut Reply<'_>, name: &str, id: StreamId) {
    reply.bulk(name.as_bytes());
    id::reply_id(reply, id);
}

fn stream_of<'c>(dataset: &'c mut Dataset, key: &Key<'_>) -> Result<&'c Stream, CommandError> {
    dataset.stream(key)?.ok_or(CommandError::text("ERR no such key"))
}

pub(crate) const XINFO: Spec = Spec {
    name: "xinfo",
    arity: -2,
    syntax: "",
    flags: 0,
    categories: 0,
    keys: Keys::NONE,
    summary: "A container for stream introspection commands.",
    complexity: "O(1)",
    ..READ
};

pub(crate) const XINFO_STREAM: Spec = Spec {
    name: "xinfo|stream",
    arity: -3,
    syntax: "key [FULL] [COUNT count]",
    flags: flag::READONLY | flag::READS_ORIGIN,
    keys: Keys::at(2, ACCESS_READ),
    summary: "Returns information about a stream.",
    categories: category::STREAM,
    ..XINFO
};

pub(crate) fn stream(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const COUNT_DEFAULT: usize = 10;
    let is_word = |at: usize, word: &str| call.arg(at).eq_ignore_ascii_case(word.as_bytes());
    let stream = stream_of(dataset, &call.key_at(2))?;
    let count = match call.len() {
        3 => None,
        4 if is_word(3, "full") => Some(COUNT_DEFAULT),
        6 if is_word(3, "full") && is_word(4, "count") => {
            let count = number::parse(call.arg(5)).ok_or(CommandError::NOT_INTEGER)?;
            Some(usize::try_from(count).unwrap_or(COUNT_DEFAULT))
        }
        _ => return Err(subcommand_syntax(call)),
    };
    let count = count.map(|count| if count == 0 { usize::MAX } else { count });
    let listed = |len: usize| count.map_or(0, |count| count.min(len));
    let of_group = |(_, group): (_, &ConsumerGroup)| group.visible_consumers().0 + 2 * listed(group.pending_len());
    let returned = count.map_or(0, |_| listed(stream.len()) + stream.groups().map(of_group).sum::<usize>());
    let cost = Cost { work: 4 * returned, ..Cost::of(returned) };
    reply_in_steps(reply, &[Source::Stream(stream)], cost, move |it, out| write_stream(it[0].stream(), count, out))
}

/// With a `count`, writes the FULL form.
fn write_stream(stream: &Stream, count: Option<usize>, reply: &mut Output<'_, '_>) -> Result<(), CommandError> {
    reply.map(if count.is_some() { 9 } else { 10 } + stream.producers().map_or(0, |_| 6));
    field(reply, "length", stream.len() as u64);
    field(reply, "radix-tree-keys", stream.block_count() as u64);
    field(reply, "radix-tree-nodes", stream.block_count() as u64 + 1);
    id_field(reply, "last-generated-id", stream.last_id);
    id_field(reply, "max-deleted-entry-id", stream.deleted_id);
    field(reply, "entries-added", stream.added);
    id_field(reply, "recorded-first-entry-id", stream.first_id().unwrap_or_default());
    if let Some(producers) = stream.producers() {
        field(reply, "idmp-duration", producers.retention.seconds);
        field(reply, "idmp-maxsize", producers.retention.count);
        field(reply, "pids-tracked", producers.iter().len() as u64);
        field(reply, "iids-tracked", producers.iter().map(|(_, messages)| messages.len() as u64).sum());
        field(reply, "iids-added", producers.added);
        field(reply, "iids-duplicates", producers.duplicates.load(std::sync::atomic::Ordering::Relaxed));
    }
    if let Some(count) = count {
        return reply_all(stream, count, reply);
    }
    field(reply, "groups", stream.groups().len() as u64);
    for (name, is_reversed) in [("first-entry", false), ("last-entry", true)] {
        reply.bulk(name.as_bytes());
        match entries(stream, StreamId::MIN, StreamId::MAX, is_reversed, 1).first() {
            Some(entry) => reply_entry(reply, entry),
            None => reply.null(),
        }
    }
    Ok(())
}

/// XINFO STREAM FULL. `count` limits the entries and each pending list.
fn reply_all(stream: &Stream, count: usize, reply: &mut Output<'_, '_>) -> Result<(), CommandError> {
    reply.bulk(b"entries");
    Span { from: StreamId::MIN, to: StreamId::MAX, is_reversed: false, count }.write(stream, reply)?;
    reply.bulk(b"groups");
    reply.array(stream.groups().len());
    for (name, group) in stream.groups() {
        reply.map(7);
        reply.bulk(b"name");
        reply.bulk(name);
        id_field(reply, "last-delivered-id", group.last_id);
        optional_field(reply, "entries-read", group.read.map(u64::cast_signed));
        optional_field(reply, "lag", stream.lag(group));
        field(reply, "pel-count", group.pending_len() as u64);
        reply.bulk(b"pending");
        reply.array(group.pending_len().min(count));
        for (id, pending) in group.pending_from(StreamId::MIN).take(count) {
            reply.array(4);
            id::reply_id(reply, id);
            reply.bulk(pending.owner().unwrap_or_default());
            reply.integer(pending.delivered_ms as i64);
            reply.integer(pending.count as i64);
            reply.check(REPLY_TOO_LARGE)?;
        }
        reply.bulk(b"consumers");
        reply.array(group.visible_consumers().0);
        for (name, consumer) in group.visible_consumers().1 {
            reply_consumer(group, name, consumer, count, reply)?;
        }
        reply.check(REPLY_TOO_LARGE)?;
    }
    Ok(())
}

fn reply_consumer(
    group: &ConsumerGroup,
    name: &[u8],
    consumer: &Consumer,
    count: usize,
    reply: &mut Output<'_, '_>,
) -> Result<(), CommandError> {
    reply.map(5);
    reply.bulk(b"name");
    reply.bulk(name);
    field(reply, "seen-time", consumer.seen_ms);
    reply.bulk(b"active-time");
    reply.integer(consumer.active_ms.map_or(-1, |ms| ms as i64));
    field(reply, "pel-count", consumer.pending_len() as u64);
    reply.bulk(b"pending");
    reply.array(consumer.pending_len().min(count));
    for id in consumer.pending_from(StreamId::MIN).take(count) {
        let pending = group.pending(id);
        reply.array(3);
        id::reply_id(reply, id);
        reply.integer(pending.map_or(0, |pending| pending.delivered_ms as i64));
        reply.integer(pending.map_or(0, |pending| pending.count as i64));
        reply.check(REPLY_TOO_LARGE)?;
    }
    reply.check(REPLY_TOO_LARGE)
}

pub(crate) const XINFO_GROUPS: Spec = Spec {
    name: "xinfo|groups",
    arity: 3,
    syntax: "key",
    summary: "Returns the consumer groups of a stream.",
    ..XINFO_STREAM
};

pub(crate) fn groups(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let stream = stream_of(dataset, &call.key_at(2))?;
    reply.array(stream.groups().len());
    for (name, group) in stream.groups() {
        reply.map(6);
        reply.bulk(b"name");
        reply.bulk(name);
        field(reply, "consumers", group.visible_consumers().0 as u64);
        field(reply, "pending", group.pending_len() as u64);
        id_field(reply, "last-delivered-id", group.last_id);
        optional_field(reply, "entries-read", group.read.map(u64::cast_signed));
        optional_field(reply, "lag", stream.lag(group));
    }
    Ok(())
}

pub(crate) const XINFO_CONSUMERS: Spec = Spec {
    name: "xinfo|consumers",
    arity: 4,
    syntax: "key group",
    tips: &["nondeterministic_output"],
    summary: "Returns the consumers of a consumer group.",
    ..XINFO_STREAM
};

pub(crate) fn consumers(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, name, now_ms) = (call.key_at(2), call.arg(3), dataset.clock_ms());
    let group = stream_of(dataset, &key)?.group(name).ok_or_else(|| no_such_group(key.bytes, name))?;
    reply.array(group.visible_consumers().0);
    for (name, consumer) in group.visible_consumers().1 {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(name);
        field(reply, "pending", consumer.pending_len() as u64);
        field(reply, "idle", now_ms.saturating_sub(consumer.seen_ms));
        reply.bulk(b"inactive");
        reply.integer(consumer.active_ms.map_or(-1, |ms| now_ms.saturating_sub(ms) as i64));
    }
    Ok(())
}

pub(crate) const XINFO_HELP: Spec = Spec {
    name: "xinfo|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    summary: "Returns help text for the subcommands.",
    categories: category::STREAM,
    ..XINFO
};
