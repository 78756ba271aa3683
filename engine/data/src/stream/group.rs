//! Consumer groups: XGROUP, XACK, XACKDEL, XPENDING and XCLAIM.

use std::collections::HashMap;

use item::Key;
use keyspace::{Built, ENTRY_EDIT_WORK};
use keyspace::{ConsumerGroup, Delivery, EventNames, Pending, Source, Stream, StreamEdit, StreamId};
use protocol::{Arg, Reply};

use interface::spec::{ACCESS_DELETE, ACCESS_INSERT, ACCESS_UPDATE, Keys, LONG_BUILD_BYTES, Spec, category, flag};
use interface::steps::{Cost, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
pub(crate) use interface::{container, help};

use crate::set::REPLY_TOO_LARGE;
use crate::stream::deliver::redelivered;
use crate::stream::id::{self, parse, parse_end, parse_start, reply_entry};
use crate::stream::{DELETED, DeletePolicy, NO_ENTRY, READ, STILL_NEEDED, edited, ids};

const NO_KEY: CommandError = CommandError::text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
     to create an empty stream automatically.",
);

/// The error of XGROUP and XINFO for a missing group.
pub(crate) fn no_such_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    CommandError::new(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

/// The options of XGROUP CREATE and SETID.
struct Options {
    /// MKSTREAM.
    makes_stream: bool,
    /// ENTRIESREAD.
    read: Option<u64>,
}

/// The error of XGROUP and XINFO for an unknown option.
pub(crate) fn subcommand_syntax(call: &Call<'_>) -> CommandError {
    let [name, subcommand] = [0, 1].map(|at| String::from_utf8_lossy(call.arg(at)));
    let name = name.to_ascii_uppercase();
    CommandError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {name} HELP."
    ))
}

impl Options {
    fn parse(call: &Call<'_>, creates: bool) -> Result<Options, CommandError> {
        let (mut options, mut args) = (Options { makes_stream: false, read: None }, call.args_from(5));
        while let [word, rest @ ..] = args {
            args = rest;
            match (word.bytes().to_ascii_lowercase().as_slice(), rest) {
                (b"mkstream", _) if creates => options.makes_stream = true,
                (b"entriesread", [count, rest @ ..]) => {
                    options.read = match number::parse(count.bytes()).ok_or(CommandError::NOT_INTEGER)? {
                        -1 => None,
                        count => Some(
                            u64::try_from(count)
                                .map_err(|_| CommandError::text("ERR value for ENTRIESREAD must be positive or -1"))?,
                        ),
                    };
                    args = rest;
                }
                _ => return Err(subcommand_syntax(call)),
            }
        }
        Ok(options)
    }
}

pub(crate) const XGROUP: Spec = Spec {
    name: "xgroup",
    arity: -2,
    syntax: "",
    flags: 0,
    categories: 0,
    keys: Keys::NONE,
    summary: "A container for consumer group commands.",
    complexity: "O(1)",
    ..READ
};

pub(crate) const XGROUP_CREATE: Spec = Spec {
    name: "xgroup|create",
    arity: -5,
    syntax: "key group <id-selector: id | new-id: $> [MKSTREAM] [ENTRIESREAD entries-read/integer]",
    flags: flag::WRITE | flag::DENYOOM,
    keys: Keys::at(2, ACCESS_INSERT),
    events: EventNames::stored("xgroup-create"),
    summary: "Creates a consumer group that reads the entries after an ID.",
    categories: category::STREAM,
    ..XGROUP
};

pub(crate) fn create(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, group) = (call.key_at(2), call.arg(3));
    let Options { makes_stream, read } = Options::parse(call, true)?;
    let stream = dataset.peek_stream(&key)?;
    if stream.is_none() && !makes_stream {
        return Err(NO_KEY);
    }
    let last_id = match call.arg(4) {
        b"$" => stream.map_or(StreamId::MIN, |stream| stream.last_id),
        id => parse(id, 0)?,
    };
    if stream.is_some_and(|stream| stream.group(group).is_some()) {
        return Err(CommandError::text("BUSYGROUP Consumer Group name already exists"));
    }
    dataset.edit_stream(&key, &[StreamEdit::SetGroup { group, last_id, read }])?;
    reply.ok();
    Ok(())
}

/// Returns the stream that an XGROUP subcommand modifies, or an error if it is missing.
fn stream_of<'c>(dataset: &'c Dataset, key: &Key<'_>) -> Result<&'c Stream, CommandError> {
    dataset.peek_stream(key)?.ok_or(NO_KEY)
}

/// Returns the group that an XGROUP subcommand modifies, or an error if it is missing.
fn group_of<'c>(dataset: &'c Dataset, key: &Key<'_>, name: &[u8]) -> Result<&'c ConsumerGroup, CommandError> {
    stream_of(dataset, key)?.group(name).ok_or_else(|| no_such_group(key.bytes, name))
}

pub(crate) const XGROUP_SETID: Spec = Spec {
    name: "xgroup|setid",
    syntax: "key group <id-selector: id | new-id: $> [ENTRIESREAD entries-read/integer]",
    flags: flag::WRITE,
    keys: Keys::at(2, ACCESS_UPDATE),
    events: EventNames::stored("xgroup-setid"),
    summary: "Sets the last delivered ID of a consumer group.",
    ..XGROUP_CREATE
};

pub(crate) fn setid(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, group) = (call.key_at(2), call.arg(3));
    let Options { read, .. } = Options::parse(call, false)?;
    group_of(dataset, &key, group)?;
    let last_id = match call.arg(4) {
        b"$" => stream_of(dataset, &key)?.last_id,
        b"-" => StreamId::MIN,
        b"+" => StreamId::MAX,
        id => parse(id, 0)?,
    };
    dataset.edit_stream(&key, &[StreamEdit::SetGroup { group, last_id, read }])?;
    reply.ok();
    Ok(())
}

pub(crate) const XGROUP_DESTROY: Spec = Spec {
    name: "xgroup|destroy",
    arity: 4,
    syntax: "key group",
    flags: flag::WRITE,
    keys: Keys::at(2, ACCESS_DELETE),
    events: EventNames::stored("xgroup-destroy"),
    summary: "Deletes a consumer group with its consumers and pending entries.",
    complexity: "O(N) where N is the number of pending entries",
    ..XGROUP_CREATE
};

pub(crate) fn destroy(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, group) = (call.key_at(2), call.arg(3));
    let stream = stream_of(dataset, &key)?;
    let exists = stream.group(group).is_some();
    if exists {
        dataset.long.free_later(Source::Stream(stream));
        dataset.edit_stream(&key, &[StreamEdit::RemoveGroup(group)])?;
    }
    reply.integer(i64::from(exists));
    Ok(())
}

pub(crate) const XGROUP_CREATECONSUMER: Spec = Spec {
    name: "xgroup|createconsumer",
    arity: 5,
    syntax: "key group consumer",
    events: EventNames::SILENT,
    since: "6.2.0",
    summary: "Creates a consumer and returns whether it is new.",
    ..XGROUP_CREATE
};

pub(crate) fn createconsumer(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let (key, group, consumer) = (call.key_at(2), call.arg(3), call.arg(4));
    let is_new = group_of(dataset, &key, group)?.consumer(consumer).is_none();
    if is_new {
        let seen_ms = dataset.clock_ms();
        dataset.edit_stream(&key, &[StreamEdit::TouchConsumer { group, consumer, seen_ms, is_active: false }])?;
    }
    reply.integer(i64::from(is_new));
    Ok(())
}

pub(crate) const XGROUP_DELCONSUMER: Spec = Spec {
    name: "xgroup|delconsumer",
    arity: 5,
    syntax: "key group consumer",
    events: EventNames::stored("xgroup-delconsumer"),
    summary: "Deletes a consumer and returns how many pending entries it had.",
    may_be_long: Some(|_, bytes| bytes >= LONG_BUILD_BYTES),
    ..XGROUP_DESTROY
};

pub(crate) fn delconsumer(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, group, consumer) = (call.key_at(2), call.arg(3), call.arg(4));
    dataset.touch(&key);
    let pending = group_of(dataset, &key, group)?.consumer(consumer).map(|consumer| consumer.pending_len());
    if let Some(count) = pending {
        let (steps, work, mut rest) = (dataset.steps(call), count * ENTRY_EDIT_WORK, Built::Empty);
        if !steps.is_at_once(work) {
            let (names, limits) = ([group, consumer].map(<[u8]>::to_vec), dataset.settings.stream_packing());
            rest = steps.compute(&[Source::Stream(stream_of(dataset, &key)?)], work, move |sources, stepper| {
                let remove = StreamEdit::RemoveConsumer { group: &names[0], consumer: &names[1] };
                edited(sources[0].stream(), &[remove], limits, stepper)
            })?;
        }
        dataset.edit_stream_prepared(&key, &[StreamEdit::RemoveConsumer { group, consumer }], rest)?;
    }
    reply.integer(pending.unwrap_or(0) as i64);
    Ok(())
}

pub(crate) const XACK: Spec = Spec {
    name: "xack",
    arity: -4,
    syntax: "key group id [id ...]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_UPDATE),
    events: EventNames::SILENT,
    summary: "Acknowledges pending entries and returns the number acknowledged.",
    complexity: "O(N) where N is the number of IDs",
    ..READ
};

pub(crate) fn xack(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, group) = (call.key(), call.arg(2));
    let pending = |dataset: &Dataset| -> Result<Option<usize>, CommandError> {
        Ok(dataset.peek_stream(&key)?.and_then(|stream| stream.group(group)).map(ConsumerGroup::pending_len))
    };
    let Some(before) = pending(dataset)? else {
        reply.integer(0);
        return Ok(());
    };
    let ids = ids(call.args_from(3))?;
    dataset.edit_stream(&key, &[StreamEdit::Acknowledge { group, ids: &ids }])?;
    reply.integer((before - pending(dataset)?.unwrap_or(0)) as i64);
    Ok(())
}

pub(crate) const XACKDEL: Spec = Spec {
    name: "xackdel",
    arity: -6,
    syntax: "key group [condition: KEEPREF | DELREF | ACKED] <ids: IDS numids/integer id [id ...]>",
    keys: Keys::one(ACCESS_DELETE),
    since: "8.2.0",
    summary: "Acknowledges entries and deletes them, optionally only if no other group needs them.",
    ..XACK
};

pub(crate) fn xackdel(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, group, (references, ids)) = (call.key(), call.arg(2), DeletePolicy::parse(call, 3)?);
    dataset.stream(&key)?;
    reply.array(ids.len());
    for id in ids {
        let own = dataset.peek_stream(&key)?.and_then(|stream| stream.group(group));
        if own.is_none_or(|own| own.pending(id).is_none()) {
            reply.integer(NO_ENTRY);
            continue;
        }
        dataset.edit_stream(&key, &[StreamEdit::Acknowledge { group, ids: &[id] }])?;
        let is_deleted = references.delete(dataset, &key, id)?;
        reply.integer(if is_deleted { DELETED } else { STILL_NEEDED });
    }
    Ok(())
}

/// Parses `min-idle-time`. Negative values count as 0.
pub(super) fn idle_ms(arg: &[u8], command: &str) -> Result<u64, CommandError> {
    let ms = number::parse(arg);
    let ms = ms.ok_or_else(|| CommandError::new(format!("ERR Invalid min-idle-time argument for {command}")))?;
    Ok(u64::try_from(ms).unwrap_or(0))
}

pub(crate) const XPENDING: Spec = Spec {
    name: "xpending",
    arity: -3,
    syntax: "key group [filters: [IDLE min-idle-time/integer] start/string end/string count [consumer]]",
    tips: &["nondeterministic_output"],
    summary: "Returns the entries that were delivered to a group but not acknowledged.",
    ..READ
};

pub(crate) fn xpending(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, name) = (call.key(), call.arg(2));
    /// IDLE with its time, the range, the count and the consumer.
    const ARGS_MAX: usize = 6;
    let (idle_ms, args) = match call.args_from(3) {
        [] => return reply_summary(dataset, &key, name, reply),
        args if !(3..=ARGS_MAX).contains(&args.len()) => return Err(CommandError::SYNTAX),
        [word, ms, rest @ ..] if word.bytes().eq_ignore_ascii_case(b"idle") => {
            let ms = number::parse(ms.bytes()).ok_or(CommandError::NOT_INTEGER)?;
            (u64::try_from(ms).unwrap_or(0), rest)
        }
        args => (0, args),
    };
    // As in Redis, arguments after the consumer are ignored.
    let [from, to, count, rest @ ..] = args else { return Err(CommandError::SYNTAX) };
    let consumer = rest.first().map(|consumer| consumer.bytes());
    let count = number::parse(count.bytes()).ok_or(CommandError::NOT_INTEGER)?;
    let count = usize::try_from(count).unwrap_or(0);
    let (from, to) = (parse_start(from.bytes())?, parse_end(to.bytes())?);
    let now_ms = dataset.clock_ms();
    let found = dataset.stream(&key)?.and_then(|stream| Some((stream, stream.group(name)?.pending_len())));
    let (stream, pending_len) = found.ok_or_else(|| no_group(key.bytes, name, ""))?;
    let count = count.min(pending_len);
    let cost = Cost { work: if idle_ms > 0 { pending_len / 4 } else { 0 } + 4 * count, kept: count, ..Cost::of(count) };
    let sources = [Source::Stream(stream), Source::Bytes(name), consumer.map_or(Source::Missing, Source::Bytes)];
    reply_in_steps(reply, &sources, cost, move |sources, out| {
        let group = sources[0].stream().group(sources[1].bytes()).expect("the handler has found it");
        let is_in_range = |(id, _): &(StreamId, &Pending)| {
            out.stepper.spend(2);
            *id <= to
        };
        let is_idle = |(_, pending): &(StreamId, &Pending)| now_ms.saturating_sub(pending.delivered_ms) >= idle_ms;
        let mut found = Vec::with_capacity(count);
        if matches!(sources[2], Source::Missing) {
            found.extend(group.pending_from(from).take_while(is_in_range).filter(is_idle).take(count));
        } else if let Some(consumer) = group.consumer(sources[2].bytes()) {
            let own = consumer.pending_from(from).filter_map(|id| Some((id, group.pending(id)?)));
            found.extend(own.take_while(is_in_range).filter(is_idle).take(count));
        }
        out.array(found.len());
        found.into_iter().try_for_each(|(id, pending)| {
            out.array(4);
            id::reply_id(out, id);
            out.bulk(pending.owner().unwrap_or_default());
            out.integer(pending.owner().map_or(-1, |_| now_ms.saturating_sub(pending.delivered_ms) as i64));
            out.integer(pending.count as i64);
            out.check(REPLY_TOO_LARGE)
        })
    })
}

/// The summary form of XPENDING: the pending count, the lowest and highest ID, and the count per consumer.
fn reply_summary(dataset: &mut Dataset, key: &Key<'_>, name: &[u8], reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let group = dataset.stream(key)?.and_then(|stream| stream.group(name));
    let group = group.ok_or_else(|| no_group(key.bytes, name, ""))?;
    reply.array(4);
    reply.integer(group.pending_len() as i64);
    let first = group.pending_from(StreamId::MIN).next();
    let Some(((first, _), last)) = first.zip(group.last_pending()) else {
        reply.null();
        reply.null();
        reply.null_array();
        return Ok(());
    };
    id::reply_id(reply, first);
    id::reply_id(reply, last);
    let busy = || group.visible_consumers().1.filter(|(_, consumer)| consumer.pending_len() > 0);
    reply.array(busy().count());
    for (name, consumer) in busy() {
        reply.array(2);
        reply.bulk(name);
        reply.bulk_integer(consumer.pending_len() as i64);
    }
    Ok(())
}

/// The options of XCLAIM.
#[derive(Default)]
struct ClaimOptions {
    /// IDLE or TIME: the delivery time to record, in Unix milliseconds.
    delivered_ms: Option<u64>,
    /// RETRYCOUNT: the delivery count to record.
    count: Option<u64>,
    /// FORCE: also claim entries that are not pending.
    is_forced: bool,
    /// JUSTID.
    only_ids: bool,
    last_id: StreamId,
}

impl ClaimOptions {
    fn parse(mut args: &[Arg<'_>], now_ms: u64) -> Result<ClaimOptions, CommandError> {
        let mut claim = ClaimOptions::default();
        let read = |arg: &Arg<'_>, name: &str| {
            let error = || CommandError::new(format!("ERR Invalid {name} option argument for XCLAIM"));
            number::parse(arg.bytes()).ok_or_else(error)
        };
        // Clamp a future time to now, because the client's clock may be ahead.
        let past = |ms: i64| Some(u64::try_from(ms).ok().filter(|ms| *ms <= now_ms).unwrap_or(now_ms));
        while let [word, rest @ ..] = args {
            args = rest;
            match (word.bytes().to_ascii_lowercase().as_slice(), rest) {
                (b"force", _) => claim.is_forced = true,
                (b"justid", _) => claim.only_ids = true,
                (name, [value, rest @ ..]) => {
                    args = rest;
                    match name {
                        b"idle" => claim.delivered_ms = past((now_ms as i64).saturating_sub(read(value, "IDLE")?)),
                        b"time" => claim.delivered_ms = past(read(value, "TIME")?),
                        b"retrycount" => claim.count = u64::try_from(read(value, "RETRYCOUNT")?).ok(),
                        b"lastid" => claim.last_id = parse(value.bytes(), 0)?,
                        _ => return Err(unknown_option(word)),
                    }
                }
                _ => return Err(unknown_option(word)),
            }
        }
        Ok(claim)
    }
}

fn unknown_option(word: &Arg<'_>) -> CommandError {
    CommandError::new(format!("ERR Unrecognized XCLAIM option '{}'", String::from_utf8_lossy(word.bytes())))
}

pub(crate) const XCLAIM: Spec = Spec {
    name: "xclaim",
    arity: -6,
    syntax: "key group consumer min-idle-time id [id ...] [IDLE ms/integer] [TIME unix-time-milliseconds] [RETRYCOUNT \
             count] [FORCE] [JUSTID] [LASTID lastid]",
    tips: &["nondeterministic_output"],
    events: EventNames::SILENT,
    summary: "Transfers pending entries to a consumer and returns them.",
    complexity: "O(log(N)) where N is the number of pending entries",
    ..XACK
};

pub(crate) fn xclaim(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, group, consumer) = (call.key(), call.arg(2), call.arg(3));
    let now_ms = dataset.clock_ms();
    let args = call.args_from(5);
    let stream = dataset.peek_stream(&key)?;
    let own = stream.and_then(|stream| Some((stream, stream.group(group)?)));
    let (stream, own) = own.ok_or_else(|| no_group(key.bytes, group, ""))?;
    let min_idle_ms = idle_ms(call.arg(4), "XCLAIM")?;
    let id_count = args.iter().position(|arg| parse(arg.bytes(), 0).is_err()).unwrap_or(args.len());
    let (wanted, claim) = (ids(&args[..id_count])?, ClaimOptions::parse(&args[id_count..], now_ms)?);
    let (mut deleted, mut claimed) = (Vec::new(), Vec::new());
    // A repeated ID sees the delivery of its earlier occurrence.
    let (may_repeat, mut latest) = (!wanted.is_sorted_by(|a, b| a < b), HashMap::new());
    for id in wanted {
        let pending =
            own.pending(id).map(|pending| Delivery { id, delivered_ms: pending.delivered_ms, count: pending.count });
        let pending = latest.get(&id).copied().or(pending);
        if !stream.has(id) {
            deleted.extend(pending.map(|_| id));
            continue;
        }
        let is_fresh = pending.is_some_and(|pending| now_ms.saturating_sub(pending.delivered_ms) < min_idle_ms);
        if is_fresh || pending.is_none() && !claim.is_forced {
            continue;
        }
        let before = pending.map_or(1, |pending| pending.count);
        let count = claim.count.unwrap_or(if claim.only_ids { before } else { redelivered(before) });
        let delivery = Delivery { id, delivered_ms: claim.delivered_ms.unwrap_or(now_ms), count };
        latest.extend(may_repeat.then_some((id, delivery)));
        claimed.push(delivery);
    }
    reply.array(claimed.len());
    reply_claimed(stream, &claimed, claim.only_ids, reply)?;
    let see = StreamEdit::TouchConsumer { group, consumer, seen_ms: now_ms, is_active: !claimed.is_empty() };
    let set = StreamEdit::SetGroup { group, last_id: own.last_id.max(claim.last_id), read: own.read };
    let forget = StreamEdit::Acknowledge { group, ids: &deleted };
    dataset.edit_stream(&key, &[set, see, forget, StreamEdit::Deliver { group, consumer, entries: &claimed }])
}

fn reply_claimed(
    stream: &Stream,
    claimed: &[Delivery],
    only_ids: bool,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    for Delivery { id, .. } in claimed {
        match if only_ids { None } else { stream.get(*id) } {
            Some(entry) => reply_entry(reply, &entry),
            None => id::reply_id(reply, *id),
        }
        if reply.is_over_limit() {
            return Err(REPLY_TOO_LARGE);
        }
    }
    Ok(())
}

pub(crate) const XGROUP_HELP: Spec = Spec {
    name: "xgroup|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    summary: "Returns help text for the subcommands.",
    categories: category::STREAM,
    ..XGROUP
};

/// The error for a missing key or group. `rest` is appended to the message.
pub fn no_group(key: &[u8], group: &[u8], rest: &str) -> CommandError {
    let (key, group) = (String::from_utf8_lossy(key), String::from_utf8_lossy(group));
    CommandError::new(format!("NOGROUP No such key '{key}' or consumer group '{group}'{rest}"))
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn the_lag_is_negative_if_the_counter_is_set_above_the_entries_added() {
        let group = "'name' 'g' 'consumers' :0 'pending' :0 'last-delivered-id' '1-0' 'entries-read' :5 'lag' :-4";
        check(&[
            ("XADD s 1 a 1", "'1-0'"),
            ("XGROUP CREATE s g 0", "+OK"),
            ("XGROUP SETID s g (1", "-ERR Invalid stream ID specified as stream command argument"),
            (
                "XGROUP SETID s g 1 X",
                "-ERR unknown subcommand or wrong number of arguments for 'SETID'. Try XGROUP HELP.",
            ),
            ("XGROUP SETID s g $ ENTRIESREAD 5", "+OK"),
            ("XINFO GROUPS s", &format!("[[{group}]]")),
        ]);
    }

    #[test]
    fn the_counter_of_a_group_is_recomputed_after_it_has_missed_entries() {
        let group = |id, read, lag| {
            let position = format!("'last-delivered-id' '{id}' 'entries-read' {read} 'lag' {lag}");
            format!("[['name' 'g' 'consumers' :1 'pending' :0 {position}]]")
        };
        let mut rig = Rig::new();
        (1..=5).for_each(|id| _ = rig.run(&format!("XADD s {id} a 1")));
        rig.check(&[
            ("XGROUP CREATE s g 1 ENTRIESREAD 1", "+OK"),
            ("XTRIM s MAXLEN 3", ":2"),
            ("XREADGROUP GROUP g c COUNT 1 NOACK STREAMS s >", "..."),
            ("XINFO GROUPS s", &group("3-0", ":3", ":2")),
            ("XDEL s 3 4", ":2"),
            ("XINFO GROUPS s", &group("3-0", ":3", "nil")),
            ("XREADGROUP GROUP g c NOACK STREAMS s >", "..."),
            ("XINFO GROUPS s", &group("5-0", ":5", ":0")),
            ("XADD s 6 a 1", "'6-0'"),
            ("XADD s MAXLEN 1 7 a 1", "'7-0'"),
            ("XINFO GROUPS s", &group("5-0", ":5", ":1")),
        ]);
    }

    #[test]
    fn a_repeated_id_or_key_sees_the_effect_of_its_first_occurrence() {
        check(&[
            ("XADD s 1 a 1", "'1-0'"),
            ("XGROUP CREATE s g 0", "+OK"),
            ("XREADGROUP GROUP g one STREAMS s s > >", "[['s' [['1-0' ['a' '1']]]]]"),
            ("XCLAIM s g two 0 1 1", "[['1-0' ['a' '1']] ['1-0' ['a' '1']]]"),
            ("XPENDING s g - + 1", "[['1-0' 'two' :0 :3]]"),
        ]);
    }

    #[test]
    fn delivered_entries_are_pending_until_acknowledged() {
        let mut rig = Rig::new();
        rig.check(&[
            ("XADD s 1 a 1", "'1-0'"),
            ("XADD s 2 a 2", "'2-0'"),
            ("XADD s 3 a 3", "'3-0'"),
            ("XGROUP CREATE s g 0", "+OK"),
            ("XGROUP CREATE s g 0", "-BUSYGROUP Consumer Group name already exists"),
            ("XREADGROUP GROUP g one COUNT 2 STREAMS s >", "..."),
            ("XREADGROUP GROUP g two STREAMS s >", "..."),
            ("XPENDING s g", "[:3 '1-0' '3-0' [['one' '2'] ['two' '1']]]"),
        ]);
        rig.advance_ms(100);
        rig.check(&[
            ("XPENDING s g - + 10 one", "[['1-0' 'one' :100 :1] ['2-0' 'one' :100 :1]]"),
            ("XPENDING s g IDLE 101 - + 10", "[]"),
            ("XACK s g 1 9", ":1"),
            ("XCLAIM s g two 101 2", "[]"),
            ("XCLAIM s g two 50 2", "[['2-0' ['a' '2']]]"),
            ("XPENDING s g - + 10", "[['2-0' 'two' :0 :2] ['3-0' 'two' :100 :1]]"),
            ("XAUTOCLAIM s g one 10 0 COUNT 1", "['0-0' [['3-0' ['a' '3']]] []]"),
            ("XCLAIM s g one 0 2 JUSTID IDLE 7 RETRYCOUNT 5", "['2-0']"),
            ("XPENDING s g - + 10", "[['2-0' 'one' :7 :5] ['3-0' 'one' :0 :2]]"),
            ("XDEL s 2", ":1"),
            ("XAUTOCLAIM s g two 0 - JUSTID", "['0-0' ['3-0'] ['2-0']]"),
            ("XCLAIM s g two 0 1 FORCE JUSTID", "['1-0']"),
            ("XGROUP DELCONSUMER s g two", ":2"),
            ("XPENDING s g", "[:0 nil nil nil]"),
            ("XGROUP CREATECONSUMER s g two", ":1"),
            ("XGROUP CREATECONSUMER s g two", ":0"),
            ("XGROUP SETID s g 1", "+OK"),
            ("XREADGROUP GROUP g two NOACK STREAMS s >", "[['s' [['3-0' ['a' '3']]]]]"),
            ("XPENDING s g", "[:0 nil nil nil]"),
            ("XGROUP DESTROY s g", ":1"),
            ("XGROUP DESTROY s g", ":0"),
        ]);
    }

    #[test]
    fn errors_name_the_missing_key_or_group() {
        check(&[
            ("XGROUP DESTROY s g", "..."),
            ("XADD s 1 a 1", "'1-0'"),
            ("XGROUP SETID s g 0", "-NOGROUP No such consumer group 'g' for key name 's'"),
            ("XINFO CONSUMERS s g", "-NOGROUP No such consumer group 'g' for key name 's'"),
            ("XPENDING s g", "-NOGROUP No such key 's' or consumer group 'g'"),
            ("XCLAIM s g c 0 1", "-NOGROUP No such key 's' or consumer group 'g'"),
            ("XACK s g 1", ":0"),
            ("XINFO STREAM none", "-ERR no such key"),
            ("XGROUP CREATE s g 0 ENTRIESREAD -3", "-ERR value for ENTRIESREAD must be positive or -1"),
            ("XGROUP CREATE s g 0", "+OK"),
            ("XCLAIM s g c x 1", "-ERR Invalid min-idle-time argument for XCLAIM"),
            ("XCLAIM s g c 0 1 FOO", "-ERR Unrecognized XCLAIM option 'FOO'"),
            ("XAUTOCLAIM s g c 0 0 COUNT 0", "-ERR COUNT must be > 0"),
        ]);
    }

    #[test]
    fn xinfo_describes_streams_groups_and_consumers() {
        let mut rig = Rig::new();
        rig.check(&[
            ("XADD s 1 a 1", "'1-0'"),
            ("XADD s 2 a 2", "'2-0'"),
            ("XGROUP CREATE s g 0", "+OK"),
            ("XREADGROUP GROUP g c COUNT 1 STREAMS s >", "..."),
            (
                "XINFO GROUPS s",
                "[['name' 'g' 'consumers' :1 'pending' :1 'last-delivered-id' '1-0' 'entries-read' :1 'lag' :1]]",
            ),
        ]);
        rig.advance_ms(10);
        rig.check(&[
            ("XINFO CONSUMERS s g", "[['name' 'c' 'pending' :1 'idle' :10 'inactive' :10]]"),
            (
                "XINFO STREAM s",
                "['length' :2 'radix-tree-keys' :1 'radix-tree-nodes' :2 'last-generated-id' '2-0' \
                 'max-deleted-entry-id' '0-0' 'entries-added' :2 'recorded-first-entry-id' '1-0' 'groups' :1 \
                 'first-entry' ['1-0' ['a' '1']] 'last-entry' ['2-0' ['a' '2']]]",
            ),
        ]);
        assert!(rig.run("XINFO STREAM s FULL").contains("'pel-count' :1 'pending' [['1-0' 'c'"));
    }
}
