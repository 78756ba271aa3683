//! Translates changes into Redis 7.0 commands that reproduce them on a replica.
//!
//! Effects are propagated, not the original commands: INCR becomes SET, SPOP becomes SREM, BLMOVE becomes RPOP and
//! LPUSH. An effect with no matching command becomes several commands. So does a large one: no command has more than a
//! few thousand arguments.

use item::{Block, Class, Fields};
use l1::{Item, Value};

use super::journal::{Digits, Journal, is_full, request};
use super::{Change, EventNames, ssd_commands};
use crate::rdb;
use crate::values::{
    Delivery, Edit, EditOp, Elements, Lifetime, ModuleValue, Retention, Score, Source, StreamEdit, StreamId, Type,
    module, score_text,
};

/// The command that sets hash field TTLs. Redis 7.0 rejects it (and keeps the fields until they are deleted). It would
/// abort a whole transaction for it, so the command is propagated outside transactions.
const SET_FIELD_EXPIRY: &[u8] = b"HPEXPIREAT";
/// A larger collection is propagated as commands that add its elements, not as one RESTORE.
const RESTORED_BYTES_MAX: usize = 256 * 1024;

/// Removing more list elements than this is propagated as LTRIM, since the reply to a pop would contain them all.
const POPPED_MAX: usize = 128;
/// The capacity that the journal's scratch buffer keeps between uses.
const SCRATCH_BYTES_MAX: usize = 64 * 1024;

/// Propagates a change. `item` is the key's state after it.
pub(super) fn change(journal: &mut Journal, change: &Change<'_>, names: EventNames, item: Option<&Item<'_>>) {
    let key = change.key().bytes;
    match change {
        Change::Put { put, .. } if put.fields.class == Class::String => {
            let bytes = match &put.value {
                Value::Inline(bytes) => bytes,
                Value::Large(bytes) => &bytes[..],
                Value::Object(_) => return,
            };
            string(journal, key, bytes, put.fields);
        }
        Change::Put { .. } => whole(journal, key, item),
        Change::Write { at, bytes, .. } => {
            journal.push(&[b"SETRANGE", key, Digits::default().of(*at as u64), bytes]);
        }
        Change::Edit { edit, .. } if push_or_pop(journal, key, edit, names) => {}
        Change::Edit { edit, .. } if edit.outcome.get().is_gone => remove(journal, key),
        Change::Edit { edit, .. } => edited(journal, key, edit, names, item),
        Change::Expire { at_ms: Some(at_ms), .. } => {
            journal.push(&[b"PEXPIREAT", key, Digits::default().of(*at_ms)]);
        }
        Change::Expire { at_ms: None, .. } => journal.push(&[b"PERSIST", key]),
        Change::Mark { block, .. } => journal.push_pinion_only(&[b"PINION", b"MARK", key, block.bytes()]),
        Change::Remove { .. } => remove(journal, key),
        // `Release` is covered by the RENAME or MOVE that the caller propagates.
        Change::Release { .. } | Change::SetCas { .. } | Change::MarkEdited { .. } => {}
    }
}

/// Writes the commands that apply a change of a value to a copy of it on a migration's target. That is a primary, which
/// expires hash fields by its own clock, so a field is set again when its TTL changes.
pub(super) fn edit_of_copy(journal: &mut Journal, change: &Change<'_>, names: EventNames, item: Option<&Item<'_>>) {
    if let Change::Edit { key, edit: Edit { op: EditOp::Expire { names: fields, at_ms: Some(_) }, .. } } = change {
        set_again(journal, key.bytes, fields, item);
    }
    if matches!(change, Change::Edit { .. } | Change::Write { .. }) {
        self::change(journal, change, names, item);
    }
    // Only a replica unwraps commands.
    if let Change::Edit { key, edit: Edit { op: EditOp::Stream(ops), .. } } = change {
        ops.iter().for_each(|op| for_producers(key.bytes, op, |args| journal.push(args)));
    }
}

/// Sets hash fields to the values that they have, which clears their TTLs.
fn set_again(journal: &mut Journal, key: &[u8], names: &[&[u8]], item: Option<&Item<'_>>) {
    let fields = item.and_then(|item| Elements::of(item, Type::Hash));
    let found = names.iter().filter_map(|name| fields.as_ref()?.get(name, 0));
    let kept: Vec<_> = found.map(|field| (field.name, Value::Inline(field.value))).collect();
    add(journal, key, Type::Hash, &kept);
}

/// Propagates the removal of a key.
pub(super) fn remove(journal: &mut Journal, key: &[u8]) {
    journal.push(&[b"DEL", key]);
}

/// Propagates a key's whole value, replacing whatever the replica has.
pub(super) fn whole(journal: &mut Journal, key: &[u8], item: Option<&Item<'_>>) {
    if let Some(item) = item {
        collection(journal, key, item);
        marks(journal, key, item.record.block());
    }
}

fn marks(journal: &mut Journal, key: &[u8], block: Block<'_>) {
    if block != Block::EMPTY {
        journal.push_pinion_only(&[b"PINION", b"MARK", key, block.bytes()]);
    }
}

fn collection(journal: &mut Journal, key: &[u8], item: &Item<'_>) {
    let expiry_ms = item.record.expires_at_ms();
    let is_large = Source::of_large(item).is_some_and(|value| value.size().1 > RESTORED_BYTES_MAX);
    let mut rebuild = |build: &dyn Fn(&mut Journal)| {
        remove(journal, key);
        build(journal);
        if let Some(at_ms) = expiry_ms {
            journal.push(&[b"PEXPIREAT", key, Digits::default().of(at_ms)]);
        }
    };
    if is_large && let Some(Type::Module(code)) = Type::of(item) {
        let (kind, value) = (module::type_of(code), ModuleValue::of_item(item));
        return rebuild(&|journal| kind.rebuild(key, value, &mut |args| journal.push(args)));
    }
    // Rebuild the key element by element if it is too large for one RESTORE, or has field TTLs, for which no RDB
    // encoding is understood by all versions.
    if let Some(elements) = Elements::of_any(item).filter(|elements| is_large || has_field_ttls(*elements)) {
        return rebuild(&|journal| add_all(journal, key, elements));
    }
    let mut payload = Vec::new();
    if let Some(version) = rdb::write(item, 0, &mut payload) {
        rdb::append_footer(&mut payload, version);
        let mut digits = Digits::default();
        journal.push(&[b"RESTORE", key, digits.of(expiry_ms.unwrap_or(0)), &payload, b"REPLACE", b"ABSTTL"]);
    }
}

/// Adds all elements of a collection to a key, a bounded number per command.
fn add_all(journal: &mut Journal, key: &[u8], elements: Elements<'_>) {
    let (kind, mut batch, mut bytes) = (elements.kind(), Vec::new(), 0);
    elements.each(0, |element| {
        batch.push((element.name, Value::Inline(element.value)));
        bytes += element.name.len() + element.value.len();
        if is_full(batch.len() * 2, bytes) {
            add(journal, key, kind, &batch);
            batch.clear();
            bytes = 0;
        }
    });
    add(journal, key, kind, &batch);
    if kind == Type::Hash {
        elements.each(0, |field| set_expiry(journal, key, field.name, field.expires_at_ms));
    }
}

/// Adds elements to a collection, or appends them to a list.
pub(super) fn add(journal: &mut Journal, key: &[u8], kind: Type, elements: &[(&[u8], Value<'_>)]) {
    match kind {
        Type::SortedSet => {
            let scores: Vec<String> =
                elements.iter().map(|(_, score)| score_text(Score::read(score.bytes()))).collect();
            let pairs = elements.iter().zip(&scores).flat_map(|((name, _), score)| [score.as_bytes(), name]);
            journal.push_split(&[b"ZADD", key], 2, pairs);
        }
        Type::Hash => {
            journal.push_split(&[b"HSET", key], 2, elements.iter().flat_map(|(name, value)| [*name, value.bytes()]))
        }
        Type::List => journal.push_split(&[b"RPUSH", key], 1, elements.iter().map(|(name, _)| *name)),
        Type::Set | Type::String | Type::Stream | Type::Module(_) => {
            journal.push_split(&[b"SADD", key], 1, elements.iter().map(|(name, _)| *name))
        }
    }
}

/// Propagates an item that was promoted from the SSD.
pub(super) fn promoted(journal: &mut Journal, key: &[u8], item: &Item<'_>) {
    if item.record.kind().class() != Class::String {
        whole(journal, key, Some(item));
        return field_ttls_in_transaction(journal, key, item);
    }
    string(journal, key, item.value.bytes(), item.record.fields());
}

/// Repeats the deferred field TTLs of a promoted hash in a form that Redis ignores. A stream that ends between the
/// transaction and the deferred commands would otherwise lose TTLs that were acknowledged long ago.
fn field_ttls_in_transaction(journal: &mut Journal, key: &[u8], item: &Item<'_>) {
    let Some(fields) = Elements::of_any(item).filter(|fields| fields.is_timed()) else { return };
    fields.each(0, |field| {
        if let Some(at_ms) = field.expires_at_ms {
            let command = request(&[SET_FIELD_EXPIRY, key, Digits::default().of(at_ms), b"FIELDS", b"1", field.name]);
            ssd_commands::push_wrapped(journal, &command);
        }
    });
}

fn string(journal: &mut Journal, key: &[u8], value: &[u8], fields: Fields<'_>) {
    let block = Some(fields.block.bytes()).filter(|block| !block.is_empty());
    if fields.flags != 0 || block.is_some() && journal.sends_flags {
        // memcached clients need the flags to decode the value, and no Redis command carries flags.
        let (mut payload, mut at, mut flags) =
            (std::mem::take(&mut journal.scratch), Digits::default(), Digits::default());
        rdb::dump_string(value, &mut payload);
        let (at, flags) = (at.of(fields.expires_at_ms.unwrap_or(0)), flags.of(fields.flags.into()));
        if journal.sends_flags {
            journal.push_all(&[b"PINION", b"IMPORT", key, at, flags, &payload], block.into_iter());
        } else {
            // Pass the flags as the first of two IDLETIME options: Pinion reads them from there, while Redis and Valkey
            // use only the last.
            journal.push(&[
                b"RESTORE",
                key,
                at,
                &payload,
                b"REPLACE",
                b"ABSTTL",
                b"IDLETIME",
                flags,
                b"IDLETIME",
                b"0",
            ]);
            marks(journal, key, fields.block);
        }
        payload.clear();
        payload.shrink_to(SCRATCH_BYTES_MAX);
        return journal.scratch = payload;
    }
    match fields.expires_at_ms {
        None => journal.push(&[b"SET", key, value]),
        Some(at_ms) => journal.push(&[b"SET", key, value, b"PXAT", Digits::default().of(at_ms)]),
    }
    marks(journal, key, fields.block);
}

fn has_field_ttls(fields: Elements<'_>) -> bool {
    let mut has_one = false;
    if fields.is_timed() {
        fields.each(0, |field| has_one |= field.expires_at_ms.is_some());
    }
    has_one
}

/// Propagates `command key arguments...`, split if it is long.
fn put_all(journal: &mut Journal, command: &[u8], key: &[u8], args: &[&[u8]]) {
    journal.push_split(&[command, key], 1, args.iter().copied());
}

pub(super) fn set_expiry(journal: &mut Journal, key: &[u8], field: &[u8], at_ms: Option<u64>) {
    if let Some(at_ms) = at_ms {
        journal.push_deferred(&[SET_FIELD_EXPIRY, key, Digits::default().of(at_ms), b"FIELDS", b"1", field], &[]);
    }
}

/// Propagates the edits of queues in the form that Redis does, so that a replica publishes the same notifications, also
/// for the first and the last element. Returns false for any other edit.
fn push_or_pop(journal: &mut Journal, key: &[u8], edit: &Edit<'_>, names: EventNames) -> bool {
    match (&edit.op, names.stored) {
        (EditOp::Splice { at: 0, removed: 0, added }, "lpush") => {
            journal.push_split(&[b"LPUSH", key], 1, added.iter().rev().copied());
        }
        (&EditOp::Splice { at, removed: count @ 1..=POPPED_MAX, added: [] }, name) => {
            let (is_start, is_end) = (at == 0, at == edit.outcome.get().len);
            let command = match name {
                "lpop" if is_start => "LPOP",
                "rpop" if is_end => "RPOP",
                "zpopmin" if is_start => "ZPOPMIN",
                "zpopmax" if is_end => "ZPOPMAX",
                _ => return false,
            };
            journal.push(&[command.as_bytes(), key, Digits::default().of(count as u64)]);
        }
        (EditOp::Remove([member]), "spop") => journal.push(&[b"SREM", key, member]),
        _ => return false,
    }
    true
}

fn edited(journal: &mut Journal, key: &[u8], edit: &Edit<'_>, names: EventNames, item: Option<&Item<'_>>) {
    match &edit.op {
        EditOp::Put { elements, lifetime } => put(journal, key, edit.kind, (elements, *lifetime), item),
        EditOp::Remove(names) => {
            let command: &[u8] = match edit.kind {
                Type::Hash => b"HDEL",
                Type::SortedSet => b"ZREM",
                _ => b"SREM",
            };
            put_all(journal, command, key, names);
        }
        EditOp::Expire { names, at_ms: Some(at_ms) } => {
            let (mut at, mut count) = (Digits::default(), Digits::default());
            let count = count.of(names.len() as u64);
            journal.push_deferred(&[SET_FIELD_EXPIRY, key, at.of(*at_ms), b"FIELDS", count], names);
        }
        // HPERSIST would not do: a lagging Redis replica ignores it for a field whose TTL has already run out on the
        // replica's clock.
        EditOp::Expire { names, at_ms: None } => set_again(journal, key, names, item),
        EditOp::Purge => {
            let names = edit.purged.borrow();
            journal.push_all(&[b"HDEL", key], names.iter().map(Vec::as_slice));
        }
        EditOp::Splice { at, removed, .. } if edit.kind == Type::SortedSet => {
            let (mut first, mut last) = (Digits::default(), Digits::default());
            journal.push(&[b"ZREMRANGEBYRANK", key, first.of(*at as u64), last.of((at + removed - 1) as u64)]);
        }
        EditOp::Splice { at, removed, added } => {
            let len_before = edit.outcome.get().len + removed - added.len();
            let values = item.and_then(|item| Elements::of(item, Type::List));
            let is_trim = added.is_empty() && (*removed > POPPED_MAX || names.stored == TRIMS_LIST);
            let at = (*at).min(len_before);
            if is_trim && at == 0 {
                journal.push(&[b"LTRIM", key, Digits::default().of(*removed as u64), b"-1"]);
            } else if is_trim && at + removed == len_before {
                journal.push(&[b"LTRIM", key, b"0", Digits::default().of(at as u64 - 1)]);
            } else if !splice(journal, key, (at, *removed), added, (len_before, values)) {
                whole(journal, key, item);
            }
        }
        EditOp::Cut(places) => cut(journal, key, places.iter().copied(), edit.outcome.get().len + places.len()),
        EditOp::Module(edit) => (edit.propagate)(&mut |args| journal.push(args)),
        EditOp::Stream(ops) => {
            let delivers =
                ops.iter().any(|op| matches!(op, StreamEdit::Deliver { entries, .. } if !entries.is_empty()));
            ops.iter().for_each(|op| stream(journal, key, op, (names, delivers)));
        }
    }
}

fn put(
    journal: &mut Journal,
    key: &[u8],
    kind: Type,
    (elements, lifetime): (&[(&[u8], Value<'_>)], Lifetime),
    item: Option<&Item<'_>>,
) {
    add(journal, key, kind, elements);
    // HSET clears the TTLs of the fields that it sets.
    if lifetime != Lifetime::Forever
        && let Some(fields) = item.and_then(|item| Elements::of(item, Type::Hash))
    {
        for (name, _) in elements {
            set_expiry(journal, key, name, fields.get(name, 0).and_then(|field| field.expires_at_ms));
        }
    }
}

/// Propagates a list splice. Returns false if no list commands express it.
fn splice(
    journal: &mut Journal,
    key: &[u8],
    (at, removed): (usize, usize),
    added: &[&[u8]],
    (len_before, values): (usize, Option<Elements<'_>>),
) -> bool {
    let is_at_end = at + removed == len_before;
    let mut digits = Digits::default();
    match (removed, added) {
        (0, added) if is_at_end => put_all(journal, b"RPUSH", key, added),
        (0, added) if at == 0 => journal.push_split(&[b"LPUSH", key], 1, added.iter().rev().copied()),
        (removed, []) if at == 0 => journal.push(&[b"LPOP", key, digits.of(removed as u64)]),
        (removed, []) if is_at_end => journal.push(&[b"RPOP", key, digits.of(removed as u64)]),
        (1, [value]) => journal.push(&[b"LSET", key, digits.of(at as u64), value]),
        (0, added) => {
            // LINSERT finds its pivot by value, which may occur twice, so the pivot is replaced by a unique marker
            // first.
            let marker = journal.marker;
            journal.push(&[b"LSET", key, digits.of(at as u64), &marker]);
            added.iter().for_each(|value| journal.push(&[b"LINSERT", key, b"BEFORE", &marker, value]));
            let behind = at + added.len();
            if let Some(values) = values {
                values.ranked(behind..behind + 1, false, |value, _| {
                    journal.push(&[b"LSET", key, Digits::default().of(behind as u64), value]);
                });
            }
        }
        (removed, []) => cut(journal, key, at..at + removed, len_before),
        _ => return false,
    }
    true
}

/// Propagates the removal of the list elements at these ascending indexes.
fn cut(journal: &mut Journal, key: &[u8], places: impl Iterator<Item = usize>, len_before: usize) {
    let (marker, mut count, mut first, mut last) = (journal.marker, 0i64, usize::MAX, 0);
    for at in places {
        journal.push(&[b"LSET", key, Digits::default().of(at as u64), &marker]);
        (count, first, last) = (count + 1, first.min(at), at);
    }
    // With a count, LREM stops at the last marker. Start it from the end that is nearer to them.
    let count = if last < len_before.saturating_sub(first) { count } else { -count };
    journal.push(&[b"LREM", key, itoa::Buffer::new().format(count).as_bytes(), &marker]);
}

fn stream(journal: &mut Journal, key: &[u8], op: &StreamEdit<'_>, (names, delivers): (EventNames, bool)) {
    match op {
        StreamEdit::Add { id, fields } => {
            journal.push_all(&[b"XADD", key, id_text(*id).as_bytes()], fields.iter().copied());
        }
        // Wrapped, since only the newest Redis knows these commands.
        StreamEdit::Remember { .. } | StreamEdit::Configure(_) => {
            for_producers(key, op, |args| ssd_commands::push_wrapped(journal, &request(args)))
        }
        StreamEdit::Delete(ids) => with_ids(journal, &[b"XDEL", key], ids),
        StreamEdit::Trim(id) => journal.push(&[b"XTRIM", key, b"MINID", b"=", id_text(*id).as_bytes()]),
        StreamEdit::Set { last_id, added, deleted_id } => {
            let (last_id, deleted_id) = (id_text(*last_id), deleted_id.map(id_text));
            let mut args = vec![&b"XSETID"[..], key, last_id.as_bytes()];
            let mut digits = Digits::default();
            if let Some(added) = added {
                args.extend([&b"ENTRIESADDED"[..], digits.of(*added)]);
            }
            if let Some(deleted_id) = &deleted_id {
                args.extend([&b"MAXDELETEDID"[..], deleted_id.as_bytes()]);
            }
            journal.push(&args);
        }
        StreamEdit::SetGroup { group, last_id, read } => {
            let (last_id, mut digits) = (id_text(*last_id), Digits::default());
            let is_new = names.stored == GROUP_IS_NEW;
            let how: &[u8] = if is_new { b"CREATE" } else { b"SETID" };
            let mut args = vec![&b"XGROUP"[..], how, key, group, last_id.as_bytes()];
            if is_new {
                args.push(b"MKSTREAM");
            }
            if let Some(read) = read {
                args.extend([&b"ENTRIESREAD"[..], digits.of(*read)]);
            }
            journal.push(&args);
        }
        StreamEdit::RemoveGroup(group) => journal.push(&[b"XGROUP", b"DESTROY", key, group]),
        // The XCLAIM of a delivery creates the consumer.
        StreamEdit::TouchConsumer { .. } if delivers => {}
        StreamEdit::TouchConsumer { group, consumer, .. } => {
            journal.push(&[b"XGROUP", b"CREATECONSUMER", key, group, consumer]);
        }
        StreamEdit::RemoveConsumer { group, consumer } => {
            journal.push(&[b"XGROUP", b"DELCONSUMER", key, group, consumer]);
        }
        StreamEdit::Deliver { group, consumer, entries } => {
            entries.iter().for_each(|entry| deliver(journal, key, (group, consumer), entry));
        }
        StreamEdit::Acknowledge { group, ids } => with_ids(journal, &[b"XACK", key, group], ids),
    }
}

/// The event name of LTRIM.
const TRIMS_LIST: &str = "ltrim";

/// The event name of XGROUP CREATE.
const GROUP_IS_NEW: &str = "xgroup-create";

pub(super) fn deliver(journal: &mut Journal, key: &[u8], (group, consumer): (&[u8], &[u8]), entry: &Delivery) {
    let (mut at, mut count) = (Digits::default(), Digits::default());
    let id = id_text(entry.id);
    let first = [b"XCLAIM", key, group, consumer, b"0", id.as_bytes(), b"TIME", at.of(entry.delivered_ms)];
    let more = [&b"RETRYCOUNT"[..], count.of(entry.count), b"FORCE", b"JUSTID"];
    journal.push_all(&first, more.into_iter());
}

/// Calls `push` with the command for an operation, if that concerns idempotent producers.
pub(super) fn for_producers(key: &[u8], op: &StreamEdit<'_>, push: impl FnOnce(&[&[u8]])) {
    if let StreamEdit::Remember { names: [producer, message], id } = op {
        push(&[b"XIDMPRECORD", key, producer, message, id_text(*id).as_bytes()]);
    } else if let StreamEdit::Configure(Retention { seconds, count }) = op {
        let [seconds, count] = [seconds, count].map(u64::to_string);
        push(&[b"XCFGSET", key, b"IDMP-DURATION", seconds.as_bytes(), b"IDMP-MAXSIZE", count.as_bytes()]);
    }
}

pub(super) fn id_text(id: StreamId) -> String {
    format!("{}-{}", id.ms, id.seq)
}

pub(super) fn with_ids(journal: &mut Journal, first: &[&[u8]], ids: &[StreamId]) {
    let ids: Vec<String> = ids.iter().map(|id| id_text(*id)).collect();
    journal.push_split(first, 1, ids.iter().map(String::as_bytes));
}
