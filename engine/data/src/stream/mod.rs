//! Stream commands. This file adds, deletes and reads entries by range.

pub(crate) mod autoclaim;
pub mod claim;
pub mod deliver;
pub mod group;
pub mod id;
pub(crate) mod idempotence;
pub(crate) mod release;
mod trim;
pub(crate) mod xinfo;

use interface::spec::{
    ACCESS_DELETE, ACCESS_METADATA, ACCESS_READ, ACCESS_UPDATE, Keys, LONG_BUILD_BYTES, Spec, category, flag,
};
use interface::steps::{Cost, Output, count_at_once, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset, with_names};
use item::Key;
use keyspace::{Built, Entry, EventNames, PackingLimits, Source, Stepper, Stream, StreamEdit, StreamId};
use protocol::{Arg, Reply};

use crate::set::REPLY_TOO_LARGE;
use crate::stream::id::{NewId, parse, parse_end, parse_start, reply_entry};
use crate::stream::trim::Options;

/// Base spec of the commands that read a stream.
pub const READ: Spec = Spec {
    arity: -4,
    syntax: "key start/string end/string [COUNT count]",
    flags: flag::READONLY,
    categories: category::STREAM,
    keys: Keys::one(ACCESS_READ),
    group: "stream",
    since: "5.0.0",
    complexity: "O(N) where N is the number of entries returned",
    ..Spec::PLAIN
};

pub(crate) const XADD: Spec = Spec {
    name: "xadd",
    arity: -5,
    syntax: "key [NOMKSTREAM] [condition: KEEPREF | DELREF | ACKED] [idempotence: IDMPAUTO pid | idmp: IDMP pid iid] \
             [trim: <strategy: MAXLEN | MINID> \
             [operator: = | ~] threshold [LIMIT count]] <id-selector: auto-id: * | id> field value [field value ...]",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    keys: Keys::one(ACCESS_UPDATE),
    tips: &["nondeterministic_output"],
    events: EventNames::stored("xadd"),
    summary: "Appends an entry to a stream and returns its ID.",
    complexity: "O(N) where N is the number of fields plus the number of entries trimmed",
    ..READ
};

pub(crate) fn xadd(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let options = Options::parse(dataset, call, true)?;
    let [id, fields @ ..] = options.rest else { return Err(CommandError::arity(call.command)) };
    let new_id = NewId::parse(id.bytes())?;
    // Redis propagates a new message with its ID, and a retry without.
    if options.sender.is_some() && (id.bytes() == b"*") == dataset.is_replaying() {
        const HAS_ID: &str = "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs";
        return if dataset.is_replaying() { Ok(()) } else { Err(CommandError::text(HAS_ID)) };
    }
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(CommandError::arity(call.command));
    }
    if new_id == NewId::Is(StreamId::MIN) {
        return Err(CommandError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let key = call.key();
    let stream = dataset.peek_stream(&key)?;
    stream.inspect(|stream| stream.prefetch_end());
    let message = options.sender.map(|sender| (sender.0, sender.message(fields)));
    let names = message.as_ref().map(|(producer, message)| [*producer, message]);
    if let Some((names, producers)) = names.zip(stream.and_then(Stream::producers))
        && let Some(first) = producers.find(names, dataset.now.unix_ms).filter(|_| !dataset.is_replaying())
    {
        producers.duplicates.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        id::reply_id(reply, first);
        return Ok(());
    }
    let last_id = stream.map(|stream| stream.last_id);
    if last_id.is_none() && options.only_existing {
        reply.null();
        return Ok(());
    }
    let last_id = last_id.unwrap_or(StreamId::MIN);
    if last_id == StreamId::MAX {
        return Err(CommandError::text("ERR The stream has exhausted the last possible ID, unable to add more items"));
    }
    let id = new_id.resolve(last_id, dataset.now.unix_ms).ok_or(CommandError::text(
        "ERR The ID specified in XADD is equal or smaller than the target stream top item",
    ))?;
    let planned =
        options.trim.map(|trim| trim.plan_if_long(dataset, call, Some((id, fields, names)))).transpose()?.flatten();
    let id = planned.as_ref().and_then(|(planned, _)| planned.added).unwrap_or(id);
    with_names(fields, |fields| match names {
        None => dataset.edit_stream(&key, &[StreamEdit::Add { id, fields }]),
        Some(names) => dataset.edit_stream(&key, &[StreamEdit::Add { id, fields }, StreamEdit::Remember { names, id }]),
    })?;
    if let Some(trim) = options.trim {
        trim.run(dataset, &key, planned)?;
    }
    id::reply_id(reply, id);
    Ok(())
}

pub(crate) const XLEN: Spec = Spec {
    name: "xlen",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::FAST,
    keys: Keys::one(ACCESS_METADATA),
    summary: "Returns the number of entries in a stream.",
    complexity: "O(1)",
    ..READ
};

pub(crate) fn xlen(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply.integer(dataset.stream(&call.key())?.map_or(0, Stream::len) as i64);
    Ok(())
}

pub(crate) const XTRIM: Spec = Spec {
    name: "xtrim",
    arity: -4,
    syntax: "key <trim: <strategy: MAXLEN | MINID> [operator: = | ~] threshold [LIMIT count]> \
             [condition: KEEPREF | DELREF | ACKED]",
    flags: flag::WRITE,
    tips: &["nondeterministic_output"],
    events: EventNames::stored("xtrim"),
    summary: "Deletes the oldest entries of a stream and returns the number deleted.",
    complexity: "O(N) where N is the number of entries removed",
    may_be_long: Some(|_, bytes| bytes >= LONG_BUILD_BYTES),
    ..XDEL
};

pub(crate) fn xtrim(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    dataset.touch(&call.key());
    let options = Options::parse(dataset, call, false)?;
    let planned = options.trim.map(|trim| trim.plan_if_long(dataset, call, None)).transpose()?.flatten();
    let trimmed = options.trim.map_or(Ok(0), |trim| trim.run(dataset, &call.key(), planned))?;
    reply.integer(trimmed as i64);
    Ok(())
}

pub(crate) const XRANGE: Spec = Spec { name: "xrange", summary: "Returns the entries in a range of IDs.", ..READ };

pub(crate) fn xrange(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_range(dataset, call, [call.arg(2), call.arg(3)], false, reply)
}

pub(crate) const XREVRANGE: Spec = Spec {
    name: "xrevrange",
    syntax: "key end/string start/string [COUNT count]",
    summary: "Returns the entries in a range of IDs, in reverse order.",
    ..READ
};

pub(crate) fn xrevrange(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply_range(dataset, call, [call.arg(3), call.arg(2)], true, reply)
}

fn reply_range(
    dataset: &mut Dataset,
    call: &Call<'_>,
    [from, to]: [&[u8]; 2],
    is_reversed: bool,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let (from, to) = (parse_start(from)?, parse_end(to)?);
    let mut count = None;
    for pair in call.args_from(4).chunks(2) {
        let [word, number] = pair else { return Err(CommandError::SYNTAX) };
        if !word.bytes().eq_ignore_ascii_case(b"count") {
            return Err(CommandError::SYNTAX);
        }
        count = Some(number::parse(number.bytes()).ok_or(CommandError::NOT_INTEGER)?);
    }
    let Some(stream) = dataset.stream(&call.key())? else {
        reply.array(0);
        return Ok(());
    };
    let count = count.map_or(usize::MAX, |count| usize::try_from(count).unwrap_or(0));
    if count == 0 {
        reply.null_array();
        return Ok(());
    }
    reply_entries_of(stream, Span { from, to, is_reversed, count }, reply)
}

/// Up to `count` entries with IDs in `from..=to`.
#[derive(Clone, Copy)]
pub struct Span {
    /// The lowest ID.
    pub from: StreamId,
    /// The highest ID.
    pub to: StreamId,
    /// The newest entry comes first.
    pub is_reversed: bool,
    /// The most entries.
    pub count: usize,
}

impl Span {
    fn each<'s>(self, stream: &'s Stream, mut each: impl FnMut(Entry<'s>) -> bool) {
        let mut left = self.count;
        if left == 0 {
            return;
        }
        let take = |entry| {
            left = left.saturating_sub(1);
            each(entry) && left > 0
        };
        if self.is_reversed {
            stream.each_back(self.from, self.to, take)
        } else {
            stream.each(self.from, self.to, take)
        }
    }

    /// Writes the entries as an array. Its length comes first, so they are visited twice.
    pub fn write(self, stream: &Stream, out: &mut Output<'_, '_>) -> Result<(), CommandError> {
        let mut count = 0;
        self.each(stream, |_| {
            out.stepper.spend(1);
            count += 1;
            true
        });
        out.array(count);
        self.each(stream, |entry| {
            reply_entry(out, &entry);
            out.has_room()
        });
        out.check(REPLY_TOO_LARGE)
    }
}

/// Replies with entries as an array, in steps if there are many.
pub fn reply_entries_of(stream: &Stream, span: Span, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    /// An entry takes as long to write as this many elements.
    const ENTRY_WORK: usize = 4;
    let source = Source::Stream(stream);
    let at_once_max = if reply.may_defer() { count_at_once(source) / ENTRY_WORK } else { usize::MAX - 1 };
    let first = entries(stream, span.from, span.to, span.is_reversed, span.count.min(at_once_max + 1));
    if first.len() <= at_once_max {
        return reply_entries(&first, reply);
    }
    let count = span.count.min(stream.len());
    let cost = Cost { work: count * ENTRY_WORK, ..Cost::of(count) };
    reply_in_steps(reply, &[source], cost, move |sources, out| span.write(sources[0].stream(), out))
}

/// Collects up to `count` entries of a range.
pub(crate) fn entries(
    stream: &Stream,
    from: StreamId,
    to: StreamId,
    is_reversed: bool,
    count: usize,
) -> Vec<Entry<'_>> {
    /// Room for a typical reply, so that the vector need not grow.
    const RESERVED_MAX: usize = 16;
    let mut found = Vec::with_capacity(count.min(RESERVED_MAX));
    Span { from, to, is_reversed, count }.each(stream, |entry| {
        found.push(entry);
        true
    });
    found
}

/// Writes entries as an array.
pub fn reply_entries(entries: &[Entry<'_>], reply: &mut Reply<'_>) -> Result<(), CommandError> {
    reply.array(entries.len());
    for entry in entries {
        reply_entry(reply, entry);
        if reply.is_over_limit() {
            return Err(REPLY_TOO_LARGE);
        }
    }
    Ok(())
}

/// A stream as it is after `ops`, for `Dataset::edit_stream_prepared`.
pub fn edited(stream: &Stream, ops: &[StreamEdit<'_>], limits: PackingLimits, stepper: &Stepper<'_>) -> Built {
    Built::Object(Box::new(stream.edited(ops, limits, stepper)))
}

/// Parses all IDs up front, so that an invalid one changes nothing.
pub(crate) fn ids(args: &[Arg<'_>]) -> Result<Vec<StreamId>, CommandError> {
    args.iter().map(|arg| parse(arg.bytes(), 0)).collect()
}

pub(crate) const XDEL: Spec = Spec {
    name: "xdel",
    arity: -3,
    syntax: "key id [id ...]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_DELETE),
    events: EventNames::stored("xdel"),
    summary: "Deletes entries and returns the number deleted.",
    complexity: "O(N) where N is the number of IDs",
    ..READ
};

pub(crate) fn xdel(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let key = call.key();
    let Some(before) = dataset.peek_stream(&key)?.map(Stream::len) else {
        reply.integer(0);
        return Ok(());
    };
    dataset.edit_stream(&key, &[StreamEdit::Delete(&ids(call.args_from(2))?)])?;
    reply.integer((before - dataset.peek_stream(&key)?.map_or(0, Stream::len)) as i64);
    Ok(())
}

/// How deletion treats an entry that a consumer group has pending or has not read yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DeletePolicy {
    /// KEEPREF: delete the entry but leave it pending.
    #[default]
    Keep,
    /// DELREF: delete the entry and remove it from all pending lists.
    Delete,
    /// ACKED: delete the entry only if every group has read and acknowledged it.
    OnlyAcked,
}

impl DeletePolicy {
    /// Parses the arguments of XDELEX and XACKDEL, starting at `from`.
    pub fn parse(call: &Call<'_>, from: usize) -> Result<(DeletePolicy, Vec<StreamId>), CommandError> {
        let (mut references, mut found, mut args) = (DeletePolicy::Keep, None, call.args_from(from));
        while let [word, rest @ ..] = args {
            args = rest;
            match (word.bytes().to_ascii_lowercase().as_slice(), rest) {
                (b"keepref", _) => references = DeletePolicy::Keep,
                (b"delref", _) => references = DeletePolicy::Delete,
                (b"acked", _) => references = DeletePolicy::OnlyAcked,
                (b"ids", [count, rest @ ..]) if found.is_none() => {
                    const COUNT_OUT_OF_RANGE: CommandError =
                        CommandError::text("ERR Number of IDs must be a positive integer");
                    const OTHER_COUNT: CommandError =
                        CommandError::text("ERR The `numids` parameter must match the number of arguments");
                    let count = number::parse(count.bytes()).and_then(|count| usize::try_from(count).ok());
                    let count = count.filter(|count| *count > 0).ok_or(COUNT_OUT_OF_RANGE)?;
                    let (listed, rest) = rest.split_at_checked(count).ok_or(OTHER_COUNT)?;
                    (found, args) = (Some(ids(listed)?), rest);
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok((references, found.ok_or(CommandError::SYNTAX)?))
    }

    /// Deletes an entry under this policy. Returns false if a group still needs it.
    pub fn delete(self, dataset: &mut Dataset, key: &Key<'_>, id: StreamId) -> Result<bool, CommandError> {
        let Some(stream) = dataset.peek_stream(key)? else { return Ok(true) };
        let needs = |(_, group): (&[u8], &keyspace::ConsumerGroup)| group.last_id < id || group.pending(id).is_some();
        if self == DeletePolicy::OnlyAcked && stream.groups().any(needs) {
            return Ok(false);
        }
        let mut groups = Vec::new();
        if self == DeletePolicy::Delete {
            let pending = stream.groups().filter(|(_, group)| group.pending(id).is_some());
            groups.extend(pending.map(|(name, _)| name.to_vec()));
        }
        let ids = [id];
        let acknowledge = |group| StreamEdit::Acknowledge { group, ids: &ids };
        let mut edits: Vec<StreamEdit<'_>> = groups.iter().map(|group| acknowledge(group)).collect();
        edits.push(StreamEdit::Delete(&ids));
        dataset.edit_stream(key, &edits)?;
        Ok(true)
    }
}

/// The per-ID replies of XDELEX and XACKDEL.
pub(crate) const NO_ENTRY: i64 = -1;
pub(crate) const DELETED: i64 = 1;
pub(crate) const STILL_NEEDED: i64 = 2;

pub(crate) const XDELEX: Spec = Spec {
    name: "xdelex",
    arity: -5,
    syntax: "key [condition: KEEPREF | DELREF | ACKED] <ids: IDS numids/integer id [id ...]>",
    since: "8.2.0",
    summary: "Deletes entries, with a policy for the consumer groups that still reference them.",
    ..XDEL
};

pub(crate) fn xdelex(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, (references, ids)) = (call.key(), DeletePolicy::parse(call, 2)?);
    dataset.stream(&key)?;
    reply.array(ids.len());
    for id in ids {
        let exists = dataset.peek_stream(&key)?.is_some_and(|stream| stream.has(id));
        // DELREF also clears the pending references to an entry that is already deleted.
        let is_deleted = references.delete(dataset, &key, id)?;
        reply.integer(match (exists, is_deleted) {
            (false, _) => NO_ENTRY,
            (true, true) => DELETED,
            (true, false) => STILL_NEEDED,
        });
    }
    Ok(())
}

pub(crate) const XSETID: Spec = Spec {
    name: "xsetid",
    arity: -3,
    syntax: "key last-id [ENTRIESADDED entries-added/integer] [MAXDELETEDID max-deleted-id]",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    keys: Keys::one(ACCESS_UPDATE),
    events: EventNames::stored("xsetid"),
    summary: "Sets the last ID of a stream. New entries must have a greater ID.",
    complexity: "O(1)",
    ..READ
};

pub(crate) fn xsetid(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let last_id = parse(call.arg(2), 0)?;
    let (mut added, mut deleted_id) = (None, None);
    for pair in call.args_from(3).chunks(2) {
        match pair {
            [word, count] if word.bytes().eq_ignore_ascii_case(b"entriesadded") => {
                let count = number::parse(count.bytes()).ok_or(CommandError::NOT_INTEGER)?;
                let count = u64::try_from(count);
                added = Some(count.map_err(|_| CommandError::text("ERR entries_added must be positive"))?);
            }
            [word, id] if word.bytes().eq_ignore_ascii_case(b"maxdeletedid") => {
                let id = parse(id.bytes(), 0)?;
                if last_id < id {
                    return Err(CommandError::text(
                        "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                    ));
                }
                deleted_id = Some(id).filter(|id| *id != StreamId::MIN);
            }
            _ => return Err(CommandError::SYNTAX),
        }
    }
    let key = call.key();
    let stream = dataset.peek_stream(&key)?.ok_or(CommandError::text("ERR no such key"))?;
    if last_id < stream.deleted_id {
        return Err(CommandError::text("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"));
    }
    if stream.top_id().is_some_and(|top_id| last_id < top_id) {
        return Err(CommandError::text("ERR The ID specified in XSETID is smaller than the target stream top item"));
    }
    if added.is_some_and(|added| added < stream.len() as u64) {
        return Err(CommandError::text(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    dataset.edit_stream(&key, &[StreamEdit::Set { last_id, added, deleted_id }])?;
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::{Rig, START_MS, check};

    #[test]
    fn an_entry_with_the_highest_id_can_be_trimmed() {
        check(&[
            ("XDEL s x", ":0"),
            ("XADD s +1 a 1", "'1-0'"),
            ("XADD s 18446744073709551615-18446744073709551615 a 2", "..."),
            ("XTRIM s MAXLEN 0", ":2"),
        ]);
    }

    #[test]
    fn deleted_entries_count_towards_the_size_of_a_block() {
        Rig::new().in_memory().check(&[
            ("CONFIG SET stream-node-max-entries 2", "+OK"),
            ("XADD s 1 a 1", "'1-0'"),
            ("XADD s 2 a 1", "'2-0'"),
            ("XDEL s 1", ":1"),
            ("XADD s 3 a 1", "'3-0'"),
            ("XTRIM s MAXLEN ~ 1", ":1"),
        ]);
    }

    #[test]
    fn entries_are_appended_and_read_by_id() {
        let mut rig = Rig::new();
        let now = START_MS;
        rig.check(&[
            ("XADD s * a 1", &format!("'{now}-0'")),
            ("XADD s * a 2 b 3", &format!("'{now}-1'")),
            (&format!("XADD s {now}-* a 4"), &format!("'{now}-2'")),
            ("XLEN s", ":3"),
            ("XRANGE s - + COUNT 1", &format!("[['{now}-0' ['a' '1']]]")),
            ("XREVRANGE s + - COUNT 1", &format!("[['{now}-2' ['a' '4']]]")),
            ("TYPE s", "+stream"),
            ("OBJECT ENCODING s", "'stream'"),
        ]);
        rig.advance_ms(5);
        rig.check(&[("XADD s * a 5", &format!("'{}-0'", now + 5))]);
        check(&[
            ("XADD s 1-1 a 1", "'1-1'"),
            ("XADD s 1-* a 2", "'1-2'"),
            ("XADD s 3 a 3", "'3-0'"),
            ("XRANGE s 1 1", "[['1-1' ['a' '1']] ['1-2' ['a' '2']]]"),
            ("XRANGE s (1-1 (3-0", "[['1-2' ['a' '2']]]"),
            ("XREVRANGE s + (1-2", "[['3-0' ['a' '3']]]"),
            ("XRANGE s 5 9", "[]"),
            ("XRANGE s - + COUNT 0", "nil"),
            ("XRANGE none - +", "[]"),
            ("XDEL s 1-2 1-2 7", ":1"),
            ("XLEN s", ":2"),
            ("COPY s t", ":1"),
            ("XDEL s 1-1 3", ":2"),
            ("EXISTS s", ":1"),
            ("XADD s 3 a b", "-ERR The ID specified in XADD is equal or smaller than the target stream top item"),
            ("XLEN t", ":2"),
            ("RENAME t u", "+OK"),
            ("XRANGE u - +", "[['1-1' ['a' '1']] ['3-0' ['a' '3']]]"),
            ("SCAN 0 TYPE stream COUNT 100", "..."),
        ]);
    }

    #[test]
    fn invalid_ids_and_options_are_rejected() {
        let invalid = "-ERR Invalid stream ID specified as stream command argument";
        check(&[
            ("XADD s 0-0 a b", "-ERR The ID specified in XADD must be greater than 0-0"),
            ("XADD s x a b", invalid),
            ("XADD s 1-x a b", invalid),
            ("XADD s - a b", invalid),
            ("XADD s * a", "-ERR wrong number of arguments for 'xadd' command"),
            ("XADD s * a b c", "-ERR wrong number of arguments for 'xadd' command"),
            ("XADD s NOMKSTREAM * a b", "nil"),
            ("XADD s MAXLEN 5 LIMIT 3 * a b", "-ERR syntax error, LIMIT cannot be used without the special ~ option"),
            ("XADD s MAXLEN -1 * a b", "-ERR The MAXLEN argument must be >= 0."),
            ("XTRIM s LIMIT 1", "-ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"),
            ("XTRIM s MAXLEN 1 MINID 1", "..."),
            ("EXISTS s", ":0"),
            ("XADD s 18446744073709551615-18446744073709551615 a b", "'18446744073709551615-18446744073709551615'"),
            ("XADD s * a b", "-ERR The stream has exhausted the last possible ID, unable to add more items"),
            ("XRANGE s (18446744073709551615-18446744073709551615 +", "-ERR invalid start ID for the interval"),
            ("SET k x", "+OK"),
            ("XADD k * a b", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("XLEN k", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("GET s", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("HGET s a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
    }

    #[test]
    fn streams_are_trimmed_exactly_or_by_blocks() {
        let mut rig = Rig::with(&[("stream-node-max-entries", "10")]);
        for number in 1..=35 {
            rig.run(&format!("XADD s {number} a {number}"));
        }
        rig.check(&[
            ("XTRIM s MAXLEN ~ 12", ":20"),
            ("XTRIM s MAXLEN 12", ":3"),
            ("XRANGE s - + COUNT 1", "[['24-0' ['a' '24']]]"),
            ("XTRIM s MINID 27", ":3"),
            ("XTRIM s MINID ~ 33", ":4"),
            ("XTRIM s MAXLEN ~ 0 LIMIT 3", ":0"),
            ("XADD s MAXLEN = 2 40 a b", "'40-0'"),
            ("XLEN s", ":2"),
            ("XADD s MINID 40 41 a b", "'41-0'"),
            ("XLEN s", ":2"),
            ("XTRIM s MAXLEN 0", ":2"),
            ("XINFO STREAM s", "..."),
            ("XSETID s 39", "..."),
            ("XSETID s 50-1 ENTRIESADDED 100 MAXDELETEDID 45", "+OK"),
            ("XADD s 50-1 a b", "-ERR The ID specified in XADD is equal or smaller than the target stream top item"),
            ("XSETID s 44", "-ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"),
            ("XSETID none 1", "-ERR no such key"),
        ]);
    }

    #[test]
    fn entries_are_deleted_with_or_without_their_references() {
        check(&[
            ("XADD s 1 a 1", "'1-0'"),
            ("XADD s 2 a 2", "'2-0'"),
            ("XADD s 3 a 3", "'3-0'"),
            ("XGROUP CREATE s g 0", "+OK"),
            ("XGROUP CREATE s h 0", "+OK"),
            ("XREADGROUP GROUP g c COUNT 2 STREAMS s >", "..."),
            ("XDELEX s ACKED IDS 2 1 9", "[:2 :-1]"),
            ("XACK s g 1", ":1"),
            ("XDELEX s ACKED IDS 1 1", "[:2]"),
            ("XREADGROUP GROUP h c COUNT 2 STREAMS s >", "..."),
            ("XACK s h 1", ":1"),
            ("XDELEX s ACKED IDS 1 1", "[:1]"),
            ("XACKDEL s g ACKED IDS 2 2 3", "[:2 :-1]"),
            ("XACKDEL s h DELREF IDS 1 2", "[:1]"),
            ("XLEN s", ":1"),
            ("XPENDING s h", "[:0 nil nil nil]"),
            ("XDELEX s IDS 2 3", "-ERR The `numids` parameter must match the number of arguments"),
            ("XDELEX none IDS 1 3", "[:-1]"),
        ]);
    }
}
