//! Stream trimming, with the options that XADD and XTRIM share.
//!
//! Invariant: a trim is recorded as XACK, XTRIM MINID and XDEL, so a replica needs neither the options of Redis 8.2 nor
//! the same block boundaries.

use interface::steps::AT_ONCE_WORK_MAX;
use interface::text::number;
use interface::{Call, CommandError, Dataset};
use item::Key;
use keyspace::{Built, ConsumerGroup, ENTRY_EDIT_WORK, LOOKUP_WORK, Source, Stepper, Stream, StreamEdit, StreamId};
use protocol::Arg;

use super::idempotence::Sender;
use crate::stream::id::parse;
use crate::stream::{DeletePolicy, edited};

/// The most IDs in one propagated XACK or XDEL.
const IDS_PER_COMMAND_MAX: usize = 512;

/// The trimming threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bound {
    /// MAXLEN: keep this many of the newest entries.
    Len(usize),
    /// MINID: remove the entries below this ID.
    Id(StreamId),
}

/// A parsed trim request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trim {
    bound: Bound,
    references: DeletePolicy,
    /// `~`: remove only whole blocks, which is faster.
    is_approximate: bool,
    /// The most entries to remove; 0 means no limit.
    limit: usize,
}

/// The entries that a trim removes.
#[derive(Default)]
pub(crate) struct Removal {
    /// The ID of the entry that XADD adds first, if the removal was planned with it.
    pub added: Option<StreamId>,
    /// All entries below this id.
    below: Option<StreamId>,
    /// Further entries to remove individually, because an earlier entry stays in the stream.
    scattered: Vec<StreamId>,
    /// For DELREF: each group's name, and the removed entries that are pending in it.
    pending: Vec<(Vec<u8>, Vec<StreamId>)>,
}

/// An entry's ID and fields, and the IDs of its idempotent producer and message.
type NewEntry<'a> = (StreamId, &'a [Arg<'a>], Option<[&'a [u8]; 2]>);

impl Trim {
    /// Computes the trim in steps if it may remove much. `added` is the entry that XADD is about to add.
    pub fn plan_if_long(
        self,
        dataset: &Dataset,
        call: &Call<'_>,
        added: Option<NewEntry<'_>>,
    ) -> Result<Option<(Removal, Built)>, CommandError> {
        let Some(stream) = dataset.peek_stream(&call.key())? else { return Ok(None) };
        let work = self.work(stream);
        if work <= AT_ONCE_WORK_MAX || dataset.steps(call).is_at_once(work) {
            return Ok(None);
        }
        let owned = |fields: &[Arg<'_>]| Vec::from_iter(fields.iter().map(|field| field.bytes().to_vec()));
        let sender = added.and_then(|(id, _, names)| Some((id, names?.map(<[u8]>::to_vec))));
        let (added, limits) = (added.map(|(id, fields, _)| (id, owned(fields))), dataset.settings.stream_packing());
        let planned = dataset.steps(call).compute(&[Source::Stream(stream)], work, move |sources, stepper| {
            let fields: Vec<&[u8]> = added.iter().flat_map(|(_, fields)| fields).map(Vec::as_slice).collect();
            let add = added.as_ref().map(|(id, _)| StreamEdit::Add { id: *id, fields: &fields });
            let remember = sender
                .as_ref()
                .map(|(id, [producer, message])| StreamEdit::Remember { names: [producer, message], id: *id });
            let stream = sources[0].stream().edited(&Vec::from_iter(add.into_iter().chain(remember)), limits, stepper);
            let removal = Removal { added: added.as_ref().map(|(id, _)| *id), ..self.select(&stream, stepper) };
            let edits = removal.edits();
            let trimmed = if edits.is_empty() { Built::Empty } else { edited(&stream, &edits, limits, stepper) };
            (removal, trimmed)
        });
        planned.map(Some)
    }

    /// Trims the stream, as planned or else at once. Returns the number of entries removed.
    pub fn run(
        self,
        dataset: &mut Dataset,
        key: &Key<'_>,
        planned: Option<(Removal, Built)>,
    ) -> Result<usize, CommandError> {
        let Some(stream) = dataset.peek_stream(key)? else { return Ok(0) };
        let before = stream.len();
        let (removal, trimmed) = planned.unwrap_or_else(|| (self.select(stream, &Stepper::at_once()), Built::Empty));
        if removal.below.is_none() && removal.scattered.is_empty() {
            return Ok(0);
        }
        dataset.set_event_name("xtrim");
        match (removal.below, &removal.scattered[..], &removal.pending[..]) {
            (Some(below), [], []) => dataset.edit_stream_prepared(key, &[StreamEdit::Trim(below)], trimmed)?,
            _ => dataset.edit_stream_prepared(key, &removal.edits(), trimmed)?,
        }
        Ok(before - dataset.peek_stream(key)?.map_or(0, Stream::len))
    }

    /// An estimate of the trim's work. Without DELREF and ACKED, that is per block and not per entry.
    fn work(self, stream: &Stream) -> usize {
        const COUNTED_BLOCKS_MAX: usize = AT_ONCE_WORK_MAX / ENTRY_EDIT_WORK + 1;
        let mut len = stream.len();
        let goes = |&(last_id, count): &(StreamId, usize)| {
            len -= count;
            self.bound.removes(len + 1, last_id) && (self.limit == 0 || stream.len() - len <= self.limit)
        };
        let blocks = stream.block_ends().take(COUNTED_BLOCKS_MAX).take_while(goes);
        let (block_count, count) = blocks.fold((0, 0), |sum, (_, count)| (sum.0 + 1, sum.1 + count));
        ENTRY_EDIT_WORK * if self.references == DeletePolicy::Keep { block_count } else { count }
    }

    fn select(self, stream: &Stream, stepper: &Stepper<'_>) -> Removal {
        if self.references != DeletePolicy::Keep {
            return self.scan(stream, stepper);
        }
        let below = match self.bound {
            Bound::Len(len_max) => stream.trim_point_for_len(len_max, self.is_approximate, self.limit, stepper),
            Bound::Id(id) => stream.trim_point_for_id(id, self.is_approximate, self.limit, stepper),
        };
        let removes_highest_id = self.bound == Bound::Len(0) && below == Some(StreamId::MAX);
        Removal { below, scattered: Vec::from_iter(below.filter(|_| removes_highest_id)), ..Removal::default() }
    }

    /// Selects the entries to remove under DELREF or ACKED. As in Redis, `~` has no effect here except to allow LIMIT,
    /// and the scan stops after the first block that cannot be removed whole without passing the threshold.
    fn scan(self, stream: &Stream, stepper: &Stepper<'_>) -> Removal {
        let only_acked = self.references == DeletePolicy::OnlyAcked;
        let read_by_all = stream.groups().map(|(_, group)| group.last_id).min().filter(|_| only_acked);
        let read_by_all = read_by_all.unwrap_or(StreamId::MAX);
        let is_pending = |id| stream.groups().any(|(_, group)| group.pending(id).is_some());
        let (mut removal, mut len, mut has_kept) = (Removal::default(), stream.len(), false);
        let mut from = StreamId::MIN;
        for (last_id, count) in stream.block_ends() {
            if from > read_by_all || self.limit > 0 && stream.len() - len + count > self.limit {
                break;
            }
            let is_whole = self.bound.removes(len - count + 1, last_id);
            stream.each(from, last_id.min(read_by_all), |entry| {
                stepper.spend(LOOKUP_WORK);
                if !self.bound.removes(len, entry.id) {
                    return false;
                }
                if only_acked && is_pending(entry.id) {
                    has_kept = true;
                    return true;
                }
                len -= 1;
                match entry.id.next().filter(|_| !has_kept) {
                    Some(below) => removal.below = Some(below),
                    None => removal.scattered.push(entry.id),
                }
                true
            });
            let Some(next) = last_id.next().filter(|_| is_whole) else { break };
            from = next;
        }
        if !only_acked {
            let pending = stream.groups().map(|(name, group)| (name, removal.pending_in(stream, group, stepper)));
            let pending = pending.filter(|(_, ids)| !ids.is_empty());
            removal.pending = pending.map(|(name, ids)| (name.to_vec(), ids)).collect();
        }
        removal
    }
}

impl Bound {
    /// Whether an entry exceeds the bound while the stream has `len` entries.
    fn removes(self, len: usize, id: StreamId) -> bool {
        match self {
            Bound::Len(len_max) => len > len_max,
            Bound::Id(id_min) => id < id_min,
        }
    }
}

impl Removal {
    /// The removed entries that are pending in `group`, excluding entries that were deleted earlier.
    fn pending_in(&self, stream: &Stream, group: &ConsumerGroup, stepper: &Stepper<'_>) -> Vec<StreamId> {
        let mut ids = Vec::from_iter(self.scattered.iter().copied().filter(|id| group.pending(*id).is_some()));
        if let Some(last_id) = self.below.and_then(StreamId::previous) {
            if !stepper.is_at_once() {
                // Growing would copy the list in one step.
                ids.reserve(group.pending_len());
            }
            stream.each(StreamId::MIN, last_id, |entry| {
                stepper.spend(LOOKUP_WORK);
                ids.extend(group.pending(entry.id).map(|_| entry.id));
                true
            });
        }
        ids
    }

    fn edits(&self) -> Vec<StreamEdit<'_>> {
        let mut edits = Vec::new();
        for (group, ids) in &self.pending {
            edits.extend(ids.chunks(IDS_PER_COMMAND_MAX).map(|ids| StreamEdit::Acknowledge { group, ids }));
        }
        edits.extend(self.below.map(StreamEdit::Trim));
        edits.extend(self.scattered.chunks(IDS_PER_COMMAND_MAX).map(StreamEdit::Delete));
        edits
    }
}

/// The options of XTRIM, or those before the ID of XADD.
pub(crate) struct Options<'a> {
    pub trim: Option<Trim>,
    /// NOMKSTREAM.
    pub only_existing: bool,
    pub sender: Option<Sender<'a>>,
    pub rest: &'a [Arg<'a>],
}

impl<'a> Options<'a> {
    pub fn parse(dataset: &Dataset, call: &Call<'a>, adds: bool) -> Result<Options<'a>, CommandError> {
        let mut args = call.args_from(2);
        let (mut bound, mut is_approximate, mut limit, mut only_existing) = (None, false, None, false);
        let (mut references, mut sender) = (None, None);
        while let [word, rest @ ..] = args {
            match (word.bytes().to_ascii_lowercase().as_slice(), rest) {
                (name @ (b"maxlen" | b"minid"), [_, ..]) => {
                    if bound.is_some() {
                        return Err(CommandError::text(
                            "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                        ));
                    }
                    let (mark, value, after) = match rest {
                        [mark, value, after @ ..] if matches!(mark.bytes(), b"~" | b"=") => {
                            (mark.bytes(), value, after)
                        }
                        [value, after @ ..] => (&b"="[..], value, after),
                        [] => return Err(CommandError::SYNTAX),
                    };
                    is_approximate = mark == b"~";
                    bound = Some(if name == b"minid" { Bound::Id(parse(value.bytes(), 0)?) } else { len(value)? });
                    args = after;
                }
                (b"limit", [count, after @ ..]) => {
                    let count = number::parse(count.bytes()).ok_or(CommandError::NOT_INTEGER)?;
                    let count = usize::try_from(count);
                    limit = Some(count.map_err(|_| CommandError::text("ERR The LIMIT argument must be >= 0."))?);
                    args = after;
                }
                (b"nomkstream", _) if adds => (only_existing, args) = (true, rest),
                (b"keepref", _) if references.is_none() => (references, args) = (Some(DeletePolicy::Keep), rest),
                (b"delref", _) if references.is_none() => (references, args) = (Some(DeletePolicy::Delete), rest),
                (b"acked", _) if references.is_none() => (references, args) = (Some(DeletePolicy::OnlyAcked), rest),
                (b"idmp", [producer, message, after @ ..]) if adds => {
                    (sender, args) = (Some(Sender::new(sender, producer.bytes(), Some(message.bytes()))?), after)
                }
                (b"idmpauto", [producer, after @ ..]) if adds => {
                    (sender, args) = (Some(Sender::new(sender, producer.bytes(), None)?), after)
                }
                _ if adds => break,
                _ => return Err(CommandError::SYNTAX),
            }
        }
        if limit.is_some_and(|limit| limit > 0) && bound.is_none() {
            return Err(CommandError::text(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if bound.is_none() && !adds {
            return Err(CommandError::text("ERR syntax error, XTRIM must be called with a trimming strategy"));
        }
        // Accept LIMIT without `~` from the primary: Redis propagates an approximate trim as an exact one, but leaves
        // the client's LIMIT in the command.
        if limit.is_some() && !is_approximate && !dataset.is_replaying() {
            return Err(CommandError::text("ERR syntax error, LIMIT cannot be used without the special ~ option"));
        }
        let default = default_limit(dataset.settings.stream_packing().count);
        let limit = if is_approximate { limit.unwrap_or(default) } else { 0 };
        let references = references.unwrap_or_default();
        Ok(Options {
            trim: bound.map(|bound| Trim { bound, references, is_approximate, limit }),
            only_existing,
            sender,
            rest: args,
        })
    }
}

fn len(arg: &Arg<'_>) -> Result<Bound, CommandError> {
    let len = number::parse(arg.bytes()).ok_or(CommandError::NOT_INTEGER)?;
    let len = usize::try_from(len).map_err(|_| CommandError::text("ERR The MAXLEN argument must be >= 0."))?;
    Ok(Bound::Len(len))
}

/// The default LIMIT of an approximate trim: 100 blocks.
fn default_limit(block_entries: usize) -> usize {
    const BLOCKS: usize = 100;
    const WITHOUT_BLOCKS: usize = 10_000;
    const LIMIT_MAX: usize = 1_000_000;
    if block_entries == 0 { WITHOUT_BLOCKS } else { block_entries.saturating_mul(BLOCKS).min(LIMIT_MAX) }
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    /// Creates entries 1 to 9 in blocks of three. Group `g` has read 1 to 7 and acknowledged those in `acknowledged`.
    fn stream_with_group(acknowledged: &str) -> Rig {
        let mut rig = Rig::with(&[("stream-node-max-entries", "3")]);
        for id in 1..=9 {
            rig.run(&format!("XADD s {id} a b"));
        }
        rig.check(&[("XGROUP CREATE s g 0", "+OK"), ("XREADGROUP GROUP g c COUNT 7 STREAMS s >", "...")]);
        rig.run(&format!("XACK s g {acknowledged}"));
        rig
    }

    /// Extracts the IDs from a reply, without their `-0` suffix.
    fn ids(reply: &str) -> String {
        reply.match_indices("-0'").map(|(at, _)| &reply[at - 1..at]).collect()
    }

    #[test]
    fn a_trim_keeps_deletes_or_respects_pending_entries() {
        for (acknowledged, options, removed, entries, pending) in [
            ("2", "MAXLEN 5", ":4", "56789", "134567"),
            ("2", "KEEPREF MAXLEN 5", ":4", "56789", "134567"),
            ("2", "MAXLEN 5 DELREF", ":4", "56789", "567"),
            ("2", "DELREF MINID 3", ":2", "3456789", "34567"),
            ("2", "MAXLEN ~ 5 KEEPREF", ":3", "456789", "134567"),
            ("2", "MAXLEN ~ 5 DELREF", ":4", "56789", "567"),
            ("2", "MAXLEN ~ 0 LIMIT 4 DELREF", ":3", "456789", "4567"),
            ("1 2 4 7", "MAXLEN 0 ACKED", ":4", "35689", "356"),
            ("1 2 4 7", "MINID 7 ACKED", ":3", "356789", "356"),
            ("1 2 4 7", "MAXLEN 8 ACKED", ":1", "23456789", "356"),
            // Removing the whole first block would pass MAXLEN, so the scan stops there and never reaches entries 4 and
            // 5.
            ("4 5", "MAXLEN 7 ACKED", ":0", "123456789", "12367"),
            ("4 5", "MAXLEN 6 ACKED", ":2", "1236789", "12367"),
        ] {
            let mut rig = stream_with_group(acknowledged);
            rig.check(&[(&format!("XTRIM s {options}"), removed)]);
            assert_eq!(ids(&rig.run("XRANGE s - +")), entries, "{options}");
            assert_eq!(ids(&rig.run("XPENDING s g - + 10")), pending, "{options}");
        }
    }

    #[test]
    fn a_trim_considers_every_group() {
        let mut rig = stream_with_group("1 2 3");
        rig.check(&[
            ("XGROUP CREATE s h 1", "+OK"),
            ("XADD s ACKED MAXLEN 0 10 a b", "'10-0'"),
            ("XLEN s", ":9"),
            ("XREADGROUP GROUP h c STREAMS s >", "..."),
            ("XDEL s 4", ":1"),
            ("XADD s DELREF MAXLEN 1 11 a b", "'11-0'"),
            // Entry 4 was not removed by the trim, so it stays pending.
            ("XPENDING s g", "[:1 '4-0' '4-0' [['c' '1']]]"),
            ("XPENDING s h", "[:1 '4-0' '4-0' [['c' '1']]]"),
            ("XADD alone ACKED MAXLEN 0 1 a b", "'1-0'"),
            ("XLEN alone", ":0"),
        ]);
    }

    #[test]
    fn conflicting_and_unsupported_options_are_rejected() {
        check(&[
            ("XADD s KEEPREF DELREF 1 a b", "-ERR Invalid stream ID specified as stream command argument"),
            ("XTRIM s MAXLEN 1 ACKED ACKED", "-ERR syntax error"),
            ("XTRIM s ACKED LIMIT 0", "-ERR syntax error, XTRIM must be called with a trimming strategy"),
            ("EXISTS s", ":0"),
        ]);
    }
}
