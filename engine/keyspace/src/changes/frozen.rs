//! A large value, shared copy-on-write with the store, that a background thread turns into commands of bounded size.
//!
//! Slot migration sends values this way. The target builds the value command by command, and propagates each to its
//! replicas, so no core of any node handles the whole value at once.

use bytes::Bytes;
use item::{Class, Marks};
use l1::{Item, Object, Stored, Value};

use super::journal::{Digits, Journal, is_full};
use super::propagate::{add, deliver, for_producers, id_text, set_expiry, with_ids};
use crate::values::{
    Delivery, Elements, ModuleValue, ObjectRef, Stream, StreamEdit, StreamId, Type, module, score_text,
};

/// A value with fewer bytes is sent in one piece.
const LARGE_BYTES_MIN: usize = 128 << 10;
/// Commands are passed on once they have this many bytes.
const BATCH_BYTES: usize = 32 << 10;
/// Elements of a list or sorted set that are read at a time.
const RANKS_PER_STEP: usize = 512;

/// A large value as it was when it was frozen, without its TTL and marks.
#[derive(Debug)]
pub enum FrozenValue {
    /// A string.
    String(Bytes),
    /// A flat module value.
    Flat(Bytes),
    /// A collection, a stream or a paged module value.
    Object(Box<dyn Object>),
}

impl FrozenValue {
    /// Freezes a value if it is large, and commands can rebuild it. They cannot set memcached flags, and must not write
    /// to a key that an origin has filled.
    pub(crate) fn of(item: &Item<'_>) -> Option<FrozenValue> {
        let fields = item.record.fields();
        match item.value {
            _ if fields.flags != 0 || Marks::of(fields.block).fill.is_some() => None,
            Stored::Large(bytes) if fields.class == Class::String && bytes.len() >= LARGE_BYTES_MIN => {
                Some(FrozenValue::String(bytes.clone()))
            }
            Stored::Large(bytes)
                if bytes.len() >= LARGE_BYTES_MIN && matches!(Type::of(item), Some(Type::Module(_))) =>
            {
                Some(FrozenValue::Flat(bytes.clone()))
            }
            Stored::Object(object) if object.held_bytes() >= LARGE_BYTES_MIN => {
                Some(FrozenValue::Object(ObjectRef::of(object).freeze()))
            }
            Stored::Inline(_) | Stored::Large(_) | Stored::Object(_) => None,
        }
    }

    /// Passes the commands that build the value under a missing `key` to `sink`, in batches.
    ///
    /// # Errors
    /// The first error of `sink`, which is not called again.
    pub fn write_commands<E>(&self, key: &[u8], sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut writer = Writer { journal: Journal::default(), key, sink, result: Ok(()) };
        match self {
            FrozenValue::String(bytes) => writer.string(bytes),
            FrozenValue::Flat(bytes) => writer.module(Stored::Large(bytes)),
            FrozenValue::Object(object) => match ObjectRef::of(&**object) {
                ObjectRef::Table(table) => writer.collection(Elements::Table(table)),
                ObjectRef::Stream(stream) => writer.stream(stream),
                ObjectRef::Pages(pages) => writer.module(Stored::Object(pages)),
            },
        }
        writer.flush_above(0);
        writer.result
    }
}

struct Writer<'a, E> {
    journal: Journal,
    key: &'a [u8],
    sink: &'a mut dyn FnMut(&[u8]) -> Result<(), E>,
    result: Result<(), E>,
}

impl<E> Writer<'_, E> {
    /// Passes the commands on if they have more than `bytes`. False once the sink has failed.
    fn flush_above(&mut self, bytes: usize) -> bool {
        if self.journal.pending_bytes() > bytes
            && let Some(chunk) = self.journal.take(Vec::new(), false, None).filter(|_| self.result.is_ok())
        {
            self.result = (self.sink)(&chunk.bytes);
        }
        self.result.is_ok()
    }

    fn string(&mut self, bytes: &[u8]) {
        // The last part goes first, so that the target allocates the string once.
        for (index, part) in bytes.chunks(BATCH_BYTES).enumerate().rev() {
            self.journal.push(&[b"SETRANGE", self.key, Digits::default().of((index * BATCH_BYTES) as u64), part]);
            if !self.flush_above(0) {
                return;
            }
        }
    }

    fn module(&mut self, value: Stored<'_>) {
        let Some(Type::Module(code)) = Type::of_value(Class::Packed, &value) else { return };
        module::type_of(code).rebuild(self.key, ModuleValue::of(value), &mut |args| {
            if self.result.is_ok() {
                self.journal.push(args);
                self.flush_above(BATCH_BYTES);
            }
        });
    }

    fn collection(&mut self, elements: Elements<'_>) {
        let (kind, len) = (elements.kind(), elements.len(0));
        if matches!(kind, Type::List | Type::SortedSet) {
            for first in (0..len).step_by(RANKS_PER_STEP) {
                self.ranked(elements, first..len.min(first + RANKS_PER_STEP));
                if !self.flush_above(BATCH_BYTES) {
                    return;
                }
            }
            return;
        }
        let (mut batch, mut timed, mut bytes) = (Vec::new(), Vec::new(), 0);
        let _ = elements.try_each(0, |element| {
            batch.push((element.name, Value::Inline(element.value)));
            timed.extend(element.expires_at_ms.map(|at_ms| (element.name, at_ms)));
            bytes += element.name.len() + element.value.len();
            if is_full(batch.len() * 4, bytes) {
                self.unordered(kind, &std::mem::take(&mut batch), &std::mem::take(&mut timed));
                bytes = 0;
            }
            if self.result.is_ok() { std::ops::ControlFlow::Continue(()) } else { std::ops::ControlFlow::Break(()) }
        });
        self.unordered(kind, &batch, &timed);
    }

    fn unordered(&mut self, kind: Type, elements: &[(&[u8], Value<'_>)], timed: &[(&[u8], u64)]) {
        add(&mut self.journal, self.key, kind, elements);
        timed.iter().for_each(|(name, at_ms)| set_expiry(&mut self.journal, self.key, name, Some(*at_ms)));
        self.flush_above(0);
    }

    fn ranked(&mut self, elements: Elements<'_>, ranks: std::ops::Range<usize>) {
        let (is_list, mut args, mut bytes) = (elements.kind() == Type::List, Vec::<Vec<u8>>::new(), 0);
        let (command, width) = if is_list { (&b"RPUSH"[..], 1) } else { (&b"ZADD"[..], 2) };
        let key = self.key;
        elements.ranked(ranks, false, |name, score| {
            args.extend((!is_list).then(|| score_text(score).into_bytes()));
            args.push(name.to_vec());
            bytes += name.len();
            if bytes >= BATCH_BYTES {
                self.journal.push_split(&[command, key], width, args.iter().map(Vec::as_slice));
                self.flush_above(0);
                (args, bytes) = (Vec::new(), 0);
            }
        });
        self.journal.push_split(&[command, key], width, args.iter().map(Vec::as_slice));
    }

    /// XCLAIM ignores an ID without an entry, so pending entries that were deleted get a placeholder for a while.
    fn stream(&mut self, stream: &Stream) {
        let pending = stream.groups().flat_map(|(_, group)| group.pending_from(StreamId::MIN).map(|(id, _)| id));
        let mut deleted: Vec<StreamId> = pending.filter(|id| !stream.has(*id)).collect();
        deleted.sort_unstable();
        deleted.dedup();
        let (key, mut placeholders) = (self.key, deleted.iter().peekable());
        let mut add_placeholders = |writer: &mut Self, below: Option<StreamId>| {
            while let Some(id) = placeholders.next_if(|id| below.is_none_or(|below| **id < below)) {
                writer.journal.push(&[b"XADD", key, id_text(*id).as_bytes(), b"", b""]);
                writer.flush_above(BATCH_BYTES);
            }
        };
        stream.each(StreamId::MIN, StreamId::MAX, |entry| {
            add_placeholders(self, Some(entry.id));
            let fields: Vec<&[u8]> = entry.fields().flat_map(|(name, value)| [name, value]).collect();
            self.journal.push_all(&[b"XADD", key, id_text(entry.id).as_bytes()], fields.into_iter());
            self.flush_above(BATCH_BYTES)
        });
        add_placeholders(self, None);
        self.groups(stream);
        // Trimming, unlike XDEL, does not raise the highest deleted ID.
        match stream.first_id() {
            Some(first) => self.journal.push(&[b"XTRIM", key, b"MINID", id_text(first).as_bytes()]),
            None => self.journal.push(&[b"XTRIM", key, b"MAXLEN", b"0"]),
        }
        deleted.retain(|id| stream.first_id().is_some_and(|first| first < *id));
        with_ids(&mut self.journal, &[b"XDEL", key], &deleted);
        let (last, highest_deleted, mut added) =
            (id_text(stream.last_id), id_text(stream.deleted_id), Digits::default());
        let counts = [&b"ENTRIESADDED"[..], added.of(stream.added), b"MAXDELETEDID", highest_deleted.as_bytes()];
        self.journal.push_all(&[b"XSETID", key, last.as_bytes()], counts.into_iter());
        for (name, group) in stream.groups() {
            let (last, read) = (id_text(group.last_id), group.read.map_or("-1".to_owned(), |read| read.to_string()));
            self.journal.push(&[b"XGROUP", b"SETID", key, name, last.as_bytes(), b"ENTRIESREAD", read.as_bytes()]);
            self.flush_above(BATCH_BYTES);
        }
        let Some(producers) = stream.producers() else { return };
        let messages = producers
            .iter()
            .flat_map(|(name, all)| all.map(move |(it, id)| StreamEdit::Remember { names: [name, it], id }));
        for op in [StreamEdit::Configure(producers.retention)].into_iter().chain(messages) {
            for_producers(key, &op, |args| self.journal.push(args));
            self.flush_above(BATCH_BYTES);
        }
    }

    fn groups(&mut self, stream: &Stream) {
        for (name, group) in stream.groups() {
            self.journal.push(&[b"XGROUP", b"CREATE", self.key, name, b"0", b"MKSTREAM"]);
            for (consumer, _) in group.consumers() {
                self.journal.push(&[b"XGROUP", b"CREATECONSUMER", self.key, name, consumer]);
                self.flush_above(BATCH_BYTES);
            }
            for (id, pending) in group.pending_from(StreamId::MIN) {
                let delivery = Delivery { id, delivered_ms: pending.delivered_ms, count: pending.count };
                deliver(&mut self.journal, self.key, (name, &pending.consumer), &delivery);
                self.flush_above(BATCH_BYTES);
            }
        }
    }
}
