//! XREAD and XREADGROUP. With BLOCK the client blocks, and the command runs again when a stream has new entries.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use data::stream::claim::Claim;
use data::stream::deliver::{Read, Selection, Start, may_deliver_many};
use data::stream::group::no_group;
use data::stream::id::{format_id, parse};
use data::stream::{READ, Span, edited, reply_entries, reply_entries_of};
use interface::spec::{ACCESS_CONSULT, ACCESS_READ, Keys, Spec, flag};
use interface::steps::{Cost, Output, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
use item::Key;
use keyspace::{
    Built, ConsumerGroup, ENTRY_EDIT_WORK, EventNames, Source, Stepper, Stream, StreamEdit, StreamId, Type,
};
use protocol::{Arg, Reply, Request, Version};

use crate::dispatch::{BlockCondition, Cache, Outcome, blocking};
use crate::session::OwnedRequest;

/// The parsed arguments.
struct Query<'a> {
    /// BLOCK: the timeout in milliseconds, where 0 means no timeout.
    block_ms: Option<u64>,
    /// COUNT: the most entries per stream, or `usize::MAX`.
    count: usize,
    /// NOACK: delivered entries do not become pending.
    is_noack: bool,
    /// CLAIM: first read the pending entries that have been idle for this many milliseconds.
    min_idle_ms: Option<u64>,
    /// The group and the consumer.
    reader: Option<(&'a [u8], &'a [u8])>,
    keys: &'a [Arg<'a>],
    ids: &'a [Arg<'a>],
}

impl<'a> Query<'a> {
    fn parse(call: &Call<'a>, args: &'a [Arg<'a>], is_of_group: bool) -> Result<Query<'a>, CommandError> {
        const NO_GROUP: CommandError = CommandError::text("ERR Missing GROUP option for XREADGROUP");
        let option_of_group = |name: &str| {
            let text = format!("ERR The {name} option is only supported by XREADGROUP. You called XREAD instead.");
            Err(CommandError::new(text))
        };
        let mut query = Query {
            block_ms: None,
            count: usize::MAX,
            is_noack: false,
            min_idle_ms: None,
            reader: None,
            keys: &[],
            ids: &[],
        };
        let mut options = args;
        while let [word, rest @ ..] = options {
            options = rest;
            match (word.bytes().to_ascii_lowercase().as_slice(), rest) {
                (b"block", [ms, rest @ ..]) => (query.block_ms, options) = (Some(timeout_ms(ms)?), rest),
                (b"count", [count, rest @ ..]) => {
                    let count = number::parse(count.bytes()).ok_or(CommandError::NOT_INTEGER)?;
                    query.count = usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX);
                    options = rest;
                }
                (b"group", [_, _, ..]) if !is_of_group => return option_of_group("GROUP"),
                (b"group", [group, consumer, rest @ ..]) => {
                    (query.reader, options) = (Some((group.bytes(), consumer.bytes())), rest);
                }
                (b"noack", _) if !is_of_group => return option_of_group("NOACK"),
                (b"noack", _) => query.is_noack = true,
                (b"claim", [_, ..]) if !is_of_group => return option_of_group("CLAIM"),
                (b"claim", [ms, rest @ ..]) => (query.min_idle_ms, options) = (Some(min_idle_ms(ms)?), rest),
                (b"streams", [_, ..]) => {
                    if !rest.len().is_multiple_of(2) {
                        let (name, symbol) = (call.command.name(), if is_of_group { '>' } else { '$' });
                        return Err(CommandError::new(format!(
                            "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{symbol}' must be \
                             specified."
                        )));
                    }
                    (query.keys, query.ids) = rest.split_at(rest.len() / 2);
                    break;
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        match query.keys {
            [] => Err(CommandError::SYNTAX),
            _ if is_of_group && query.reader.is_none() => Err(NO_GROUP),
            _ => Ok(query),
        }
    }

    fn check_timeout(&self, dataset: &Dataset) -> Result<(), CommandError> {
        match self.block_ms {
            Some(ms) if ms > i64::MAX as u64 - dataset.now.unix_ms => {
                Err(CommandError::text("ERR timeout is out of range"))
            }
            _ => Ok(()),
        }
    }

    /// Resolves the argument `id` against `stream`.
    fn from(&self, id: &Arg<'_>, stream: Option<&Stream>) -> Result<Start, CommandError> {
        let meaningless = |symbol: char| {
            Err(CommandError::new(format!(
                "ERR The {symbol} ID is meaningless in the context of XREADGROUP: you want to read the history of this \
                 consumer by specifying a proper ID, or use the > ID to get new messages. The {symbol} ID would just \
                 return an empty result set."
            )))
        };
        match (id.bytes(), self.reader) {
            (b"$", None) => Ok(Start::After(stream.map_or(StreamId::MIN, |stream| stream.last_id))),
            (b"+", None) => {
                let before = stream.and_then(Stream::top_id).and_then(StreamId::previous);
                Ok(Start::After(before.unwrap_or_default()))
            }
            (b"$", Some(_)) => meaningless('$'),
            (b"+", Some(_)) => meaningless('+'),
            (b">", Some(_)) => Ok(Start::New),
            (b">", None) => Err(CommandError::text(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            // As in Redis, a group treats the highest ID as `>`.
            (id, Some(_)) => parse(id, 0).map(|id| if id == StreamId::MAX { Start::New } else { Start::After(id) }),
            (id, None) => parse(id, 0).map(Start::After),
        }
    }

    fn claim(&self, dataset: &Dataset) -> Option<Claim> {
        self.min_idle_ms.map(|min_idle_ms| Claim { min_idle_ms, now_ms: dataset.clock_ms() })
    }

    /// Whether `>` finds anything: new entries, or with CLAIM idle ones.
    fn finds_entries(&self, dataset: &Dataset, stream: &Stream, group: &ConsumerGroup) -> bool {
        stream.top_id().is_some_and(|top_id| top_id > group.last_id)
            || self.claim(dataset).is_some_and(|claim| claim.finds_any(stream, group))
    }

    /// The keys that this core holds, each with its ID argument.
    fn local_keys(&self, dataset: &Dataset, call: &Call<'_>) -> Result<Vec<(Key<'a>, &'a Arg<'a>)>, CommandError> {
        let mut local_keys = Vec::with_capacity(self.keys.len());
        for (name, id) in self.keys.iter().zip(self.ids) {
            let key = dataset.key_of(call, name)?;
            if dataset.shards.holds_slot(key.place.slot) {
                local_keys.push((key, id));
            }
        }
        Ok(local_keys)
    }

    /// Blocks the client if BLOCK was given. Each `$` is first replaced by the stream's current last ID.
    fn wait(
        &self,
        cache: &mut Cache,
        call: &Call<'_>,
        is_ready: fn(&Dataset, &Call<'_>, &BlockCondition) -> bool,
        reply: &mut Reply<'_>,
    ) -> Result<Outcome, CommandError> {
        let Some(ms) = self.block_ms.filter(|_| cache.may_block()) else {
            reply.null_array();
            return Ok(Outcome::Done);
        };
        let until_us = (ms > 0).then(|| cache.now.mono_us.saturating_add(ms.saturating_mul(1000)));
        let mut ids = Vec::with_capacity(self.ids.len());
        for (name, id) in self.keys.iter().zip(self.ids) {
            let stream = cache.peek_stream(&cache.key_of(call, name)?)?;
            ids.push(match id.bytes() {
                b"$" => format_id(stream.map_or(StreamId::MIN, |stream| stream.last_id)),
                id => id.to_vec(),
            });
        }
        let before = call.request.len() - ids.len();
        let ids = ids.iter().map(|id| Arg::new(id));
        let args: Vec<Arg<'_>> = call.request.args()[..before].iter().copied().chain(ids).collect();
        let names = self.keys.iter().map(|key| key.bytes().into()).collect();
        let recheck_in_ms = self.min_idle_ms.map(|_| next_claim_in_ms as _);
        let awaited = BlockCondition { names, kind: Type::Stream, is_ready, until_us, recheck_in_ms };
        cache.check_blocking_room(call, self.keys.len())?;
        Ok(blocking::block_with(cache, call, OwnedRequest::new(Request::new(&args)), awaited))
    }
}

fn timeout_ms(arg: &Arg<'_>) -> Result<u64, CommandError> {
    let ms = number::parse(arg.bytes()).ok_or(CommandError::text("ERR timeout is not an integer or out of range"))?;
    u64::try_from(ms).map_err(|_| CommandError::text("ERR timeout is negative"))
}

fn min_idle_ms(arg: &Arg<'_>) -> Result<u64, CommandError> {
    let ms =
        number::parse(arg.bytes()).ok_or(CommandError::text("ERR min-idle-time is not an integer or out of range"))?;
    u64::try_from(ms).map_err(|_| CommandError::text("ERR min-idle-time must be a positive integer"))
}

/// Writes the header for `count` streams: a map in RESP3, an array in RESP2.
fn begin_streams(reply: &mut Reply<'_>, count: usize) {
    match reply.version() {
        Version::Resp2 => reply.array(count),
        Version::Resp3 => reply.map(count),
    }
}

fn begin_stream(reply: &mut Reply<'_>, key: &Key<'_>) {
    if reply.version() == Version::Resp2 {
        reply.array(2);
    }
    reply.bulk(key.bytes);
}

pub(crate) const XREAD: Spec = Spec {
    name: "xread",
    syntax: "[COUNT count] [BLOCK milliseconds] <streams: STREAMS key [key ...] id [id ...]>",
    flags: flag::READONLY
        | flag::BLOCKING
        | flag::MOVABLEKEYS
        | flag::BARRIER
        | flag::COMPLEX_ROUTING
        | flag::USES_ONLY_SESSION,
    keys: Keys::after_keyword("streams", ACCESS_READ),
    summary: "Returns the entries after given IDs from streams, or blocks until there are some.",
    // Another core can reply in steps only to a request that cannot block.
    may_be_long: Some(|request, bytes| {
        let has = |word: &[u8]| request.args().iter().any(|arg| arg.bytes().eq_ignore_ascii_case(word));
        may_deliver_many(request, bytes, true) && has(b"block") && !has(b"$")
    }),
    ..READ
};

pub(crate) fn xread(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let query = Query::parse(call, call.args_from(1), false)?;
    query.check_timeout(cache)?;
    let mut found = Vec::new();
    for (key, id) in query.local_keys(cache, call)? {
        let stream = cache.stream(&key)?;
        if let Start::After(id) = query.from(id, stream)?
            && stream.and_then(Stream::top_id).is_some_and(|top_id| top_id > id)
        {
            found.push((key, id));
        }
    }
    if found.is_empty() {
        return query.wait(cache, call, has_new_entries, reply);
    }
    begin_streams(reply, found.len());
    for (key, id) in found {
        begin_stream(reply, &key);
        let from = id.next().unwrap_or(StreamId::MAX);
        let span = Span { from, to: StreamId::MAX, is_reversed: false, count: query.count };
        match cache.peek_stream(&key)? {
            Some(stream) => reply_entries_of(stream, span, reply)?,
            None => reply.array(0),
        }
    }
    Ok(Outcome::Done)
}

/// Whether a stream on this core has entries for a blocked XREAD.
fn has_new_entries(dataset: &Dataset, call: &Call<'_>, _: &BlockCondition) -> bool {
    let Ok(query) = Query::parse(call, call.args_from(1), false) else { return true };
    let Ok(local_keys) = query.local_keys(dataset, call) else { return true };
    local_keys.iter().any(|(key, id)| {
        let Ok(Some(stream)) = dataset.peek_stream(key) else { return false };
        let after = |from| matches!(from, Start::After(id) if stream.top_id().is_some_and(|top_id| top_id > id));
        query.from(id, Some(stream)).is_ok_and(after)
    })
}

/// One stream that XREADGROUP reads.
struct StreamRead<'a> {
    key: Key<'a>,
    from: Start,
    /// Whether the stream appears in the reply.
    is_in_reply: bool,
}

pub(crate) const XREADGROUP: Spec = Spec {
    name: "xreadgroup",
    arity: -7,
    syntax: "<group-block: GROUP group consumer> [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time/integer] \
             [NOACK] <streams: STREAMS key [key ...] id [id ...]>",
    flags: flag::WRITE
        | flag::BLOCKING
        | flag::MOVABLEKEYS
        | flag::BARRIER
        | flag::COMPLEX_ROUTING
        | flag::USES_ONLY_SESSION,
    keys: Keys::after_keyword("streams", ACCESS_CONSULT),
    events: EventNames::SILENT,
    summary: "Returns new or pending entries for a consumer in a group, or blocks until there are some.",
    may_be_long: Some(|request, bytes| may_deliver_many(request, bytes, true)),
    ..XREAD
};

pub(crate) fn xreadgroup(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let query = Query::parse(call, call.args_from(1), true)?;
    query.check_timeout(cache)?;
    let Some((group, consumer)) = query.reader else { return Err(CommandError::SYNTAX) };
    let mut readings = Vec::new();
    // How often each key has been read with `>`, if there are several keys.
    let mut repeats: HashMap<&[u8], usize> = HashMap::new();
    for (key, id) in query.local_keys(cache, call)? {
        cache.stream(&key)?;
        let found = cache.peek_stream(&key)?.and_then(|stream| Some((stream, stream.group(group)?)));
        let (stream, own) = found.ok_or_else(|| no_group(key.bytes, group, " in XREADGROUP with GROUP option"))?;
        let from = query.from(id, Some(stream))?;
        let mut is_in_reply = from != Start::New || query.finds_entries(cache, stream, own);
        if from == Start::New && is_in_reply && query.keys.len() > 1 {
            let earlier = repeats.entry(key.bytes).or_default();
            is_in_reply = *earlier == 0 || has_more_than(stream, own, query.count.saturating_mul(*earlier));
            *earlier += 1;
        }
        readings.push(StreamRead { key, from, is_in_reply });
    }
    let reply_count = readings.iter().filter(|reading| reading.is_in_reply).count();
    let (names, now_ms, claim) = ([group, consumer], cache.now.unix_ms, query.claim(cache));
    let read_from = |from| Read { from, count: query.count, is_noack: query.is_noack, claim, now_ms };
    let wanted = readings.iter().filter(|it| it.is_in_reply).map(|it| (it.key, read_from(it.from)));
    let mut planned = plan_if_long(cache, call, names, wanted)?.into_iter();
    if reply_count > 0 {
        begin_streams(reply, reply_count);
    }
    for StreamRead { key, from, is_in_reply } in readings {
        if is_in_reply {
            begin_stream(reply, &key);
            deliver(cache, &key, names, (read_from(from), planned.next()), reply)?;
        } else {
            cache.edit_stream(
                &key,
                &[StreamEdit::TouchConsumer { group, consumer, seen_ms: now_ms, is_active: false }],
            )?;
        }
    }
    if reply_count > 0 {
        return Ok(Outcome::Done);
    }
    query.wait(cache, call, is_group_ready, reply)
}

/// A selection that was made in steps, and the stream as it is afterwards.
type Planned = (Arc<Selection>, Built);

/// Computes the reads in steps if they take long, and no stream is read twice. Otherwise returns nothing.
fn plan_if_long<'k>(
    dataset: &Dataset,
    call: &Call<'_>,
    names: [&[u8]; 2],
    wanted: impl Iterator<Item = (Key<'k>, Read)> + Clone,
) -> Result<Vec<Planned>, CommandError> {
    let streams = wanted.clone().filter_map(|(key, read)| Some((dataset.peek_stream(&key).ok()??, read)));
    let work_of = |(stream, read): (&Stream, Read)| Some(read.work(stream, stream.group(names[0])?, names[1]));
    let (work, steps) = (streams.clone().filter_map(work_of).sum(), dataset.steps(call));
    if steps.is_at_once(work) || wanted.clone().map(|(key, _)| key.bytes).collect::<HashSet<_>>().len() < wanted.count()
    {
        return Ok(Vec::new());
    }
    let (sources, reads): (Vec<_>, Vec<_>) = streams.map(|(stream, read)| (Source::Stream(stream), read)).unzip();
    let (names, limits) = (names.map(<[u8]>::to_vec), dataset.settings.stream_packing());
    steps.compute(&sources, work, move |sources, stepper| {
        let plan = |(source, read): (&Source<'_>, Read)| {
            let names = [&names[0][..], &names[1]];
            let selection = read.select(source.stream(), names, stepper);
            let changed = selection.with_edits(names, |edits| edited(source.stream(), edits, limits, stepper));
            (Arc::new(selection), changed)
        };
        sources.iter().zip(reads).map(plan).collect()
    })
}

/// Writes the entries that a read delivers from one stream, and records their delivery.
fn deliver(
    dataset: &mut Dataset,
    key: &Key<'_>,
    names: [&[u8]; 2],
    (read, planned): (Read, Option<Planned>),
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let Some(stream) = dataset.peek_stream(key)?.filter(|stream| stream.group(names[0]).is_some()) else {
        return reply_entries(&[], reply);
    };
    let Some((selection, changed)) = planned else {
        let selection = read.select(stream, names, &Stepper::at_once());
        selection.write(stream, &mut Output::at_once(reply, &Stepper::at_once()))?;
        return selection.with_edits(names, |edits| dataset.edit_stream(key, edits));
    };
    let cost = Cost { work: selection.len() * ENTRY_EDIT_WORK, ..Cost::of(selection.len()) };
    let written = Arc::clone(&selection);
    reply_in_steps(reply, &[Source::Stream(stream)], cost, move |sources, out| {
        written.write(sources[0].stream(), out)
    })?;
    selection.with_edits(names, |edits| dataset.edit_stream_prepared(key, edits, changed))
}

/// Whether a stream has more than `count` entries that the group has not read.
fn has_more_than(stream: &Stream, group: &ConsumerGroup, count: usize) -> bool {
    let mut found = 0;
    if let Some(from) = group.last_id.next().filter(|_| count < stream.len()) {
        stream.each(from, StreamId::MAX, |_| {
            found += 1;
            found <= count
        });
    }
    found > count
}

/// Whether a blocked XREADGROUP should wake: it has entries to read, or its group was deleted.
fn is_group_ready(dataset: &Dataset, call: &Call<'_>, _: &BlockCondition) -> bool {
    let Ok(query) = Query::parse(call, call.args_from(1), true) else { return true };
    let (Ok(local_keys), Some((group, _))) = (query.local_keys(dataset, call), query.reader) else { return true };
    local_keys.iter().any(|(key, _)| {
        let Ok(Some(stream)) = dataset.peek_stream(key) else { return true };
        stream.group(group).is_none_or(|group| query.finds_entries(dataset, stream, group))
    })
}

/// Milliseconds until a blocked XREADGROUP CLAIM may find an idle entry although no key has changed.
fn next_claim_in_ms(dataset: &Dataset, call: &Call<'_>) -> u64 {
    /// The longest wait between checks, because XCLAIM with IDLE or TIME can make an entry idle earlier than computed
    /// here.
    const RECHECK_MS_MAX: u64 = 1000;
    let earliest = || {
        let query = Query::parse(call, call.args_from(1), true).ok()?;
        let (claim, (name, _)) = (query.claim(dataset)?, query.reader?);
        let local_keys = query.local_keys(dataset, call).ok()?;
        let groups = local_keys.iter().filter_map(|(key, _)| dataset.peek_stream(key).ok()??.group(name));
        groups.filter_map(|group| claim.next_idle_in_ms(group)).min()
    };
    earliest().map_or(RECHECK_MS_MAX, |ms| ms.min(RECHECK_MS_MAX))
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn xread_reads_several_streams_after_their_ids() {
        check(&[
            ("XADD s 1 a 1", "'1-0'"),
            ("XADD s 2 a 2", "'2-0'"),
            ("XADD t 5 b 1", "'5-0'"),
            ("XREAD STREAMS s t 0 0", "[['s' [['1-0' ['a' '1']] ['2-0' ['a' '2']]]] ['t' [['5-0' ['b' '1']]]]]"),
            ("XREAD COUNT 1 STREAMS s t 1 5", "[['s' [['2-0' ['a' '2']]]]]"),
            ("XREAD STREAMS s none 2 0", "nil"),
            ("XREAD BLOCK 9223372036854775807 STREAMS s 0", "-ERR timeout is out of range"),
            ("XREAD STREAMS s $", "nil"),
            ("XREAD STREAMS s t + +", "[['s' [['2-0' ['a' '2']]]] ['t' [['5-0' ['b' '1']]]]]"),
            ("XREAD STREAMS s", "-ERR wrong number of arguments for 'xread' command"),
            ("XREAD STREAMS s t 0", "..."),
            ("XREAD COUNT 1 s 0", "-ERR syntax error"),
            ("HELLO 3", "..."),
            ("XREAD STREAMS t 0", "{'t' [['5-0' ['b' '1']]]}"),
        ]);
    }

    /// Every blocked reader gets a new entry, even one that does not come from XADD.
    #[test]
    fn a_blocked_reader_gets_new_entries() {
        let mut rig = Rig::new();
        rig.check(&[("XADD s 1 a 1", "'1-0'"), ("XADD moved 7 a 7", "'7-0'")]);
        let mut waits = Vec::new();
        for command in ["XREAD BLOCK 0 STREAMS s t $ $", "XREAD BLOCK 50 STREAMS t s 0 1", "XREAD BLOCK 50 STREAMS t 3"]
        {
            let mut wait = rig.begin(command);
            assert_eq!(rig.resume(&mut wait), None);
            waits.push((rig.switch_client(), wait));
        }
        let writer = waits.len() + 1;
        rig.check(&[("XADD s 2 a 2", "'2-0'"), ("XLEN s", ":2")]);
        for (client, wait) in &mut waits[..2] {
            rig.switch_to(*client);
            assert_eq!(rig.resume(wait).as_deref(), Some("[['s' [['2-0' ['a' '2']]]]]"));
        }
        rig.switch_to(writer);
        rig.check(&[("RENAME moved t", "+OK")]);
        let (client, wait) = &mut waits[2];
        rig.switch_to(*client);
        assert_eq!(rig.resume(wait).as_deref(), Some("[['t' [['7-0' ['a' '7']]]]]"));
        let mut wait = rig.begin("XREAD BLOCK 50 STREAMS t $");
        assert_eq!(rig.resume(&mut wait), None);
        rig.advance_ms(50);
        assert_eq!(rig.resume(&mut wait).as_deref(), Some("nil"));
    }

    #[test]
    fn a_group_shares_entries_and_its_deletion_wakes_blocked_consumers() {
        let no_group = "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option";
        for (end, expected) in [
            ("XADD s 3 a 3", "[['s' [['3-0' ['a' '3']]]]]"),
            ("XGROUP DESTROY s g", no_group),
            ("DEL s", no_group),
            ("FLUSHALL", no_group),
            ("SET s x", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ] {
            let mut rig = Rig::new();
            rig.check(&[
                ("XGROUP CREATE s g $ MKSTREAM", "+OK"),
                ("XADD s 1 a 1", "'1-0'"),
                ("XADD s 2 a 2", "'2-0'"),
                ("XREADGROUP GROUP g one COUNT 1 STREAMS s >", "[['s' [['1-0' ['a' '1']]]]]"),
                ("XREADGROUP GROUP g two STREAMS s >", "[['s' [['2-0' ['a' '2']]]]]"),
                ("XREADGROUP GROUP g two STREAMS s >", "nil"),
                ("XREADGROUP GROUP g one STREAMS s 0", "[['s' [['1-0' ['a' '1']]]]]"),
                ("XDEL s 1", ":1"),
                ("XREADGROUP GROUP g one STREAMS s 0", "[['s' [['1-0' nil]]]]"),
            ]);
            let mut wait = rig.begin("XREADGROUP GROUP g two BLOCK 0 STREAMS s >");
            assert_eq!(rig.resume(&mut wait), None);
            let waiter = rig.switch_client();
            rig.check(&[(end, "...")]);
            rig.switch_to(waiter);
            assert_eq!(rig.resume(&mut wait).as_deref(), Some(expected), "{end}");
        }
    }
}
