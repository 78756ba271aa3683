//! Access to the elements of collections, with the type checks that produce WRONGTYPE.

use item::{Fields, Key};
use keyspace::{
    Builder, Built, Change, Edit, EditOp, Elements, Outcome, PackingLimits, Source, Stream, StreamEdit, Type,
};
use l1::{Item, ObjectCell};
use protocol::{Arg, Reply};

use crate::call::{Call, KEY_TOO_LONG};
use crate::dataset::{Dataset, payload};
use crate::error::CommandError;

/// The largest list, in bytes, that is packed into one byte string. Every push copies the whole string, so larger lists
/// use the heap representation, whatever OBJECT ENCODING reports.
const PACKED_LIST_BYTES_MAX: usize = 1024;

/// Number of arguments that `with_names` handles without allocating.
const FEW: usize = 8;

impl Dataset {
    /// The elements of a collection, for a read command; `None` if the key does not exist.
    #[inline]
    pub fn elements(&mut self, key: &Key<'_>, kind: Type) -> Result<Option<Elements<'_>>, CommandError> {
        elements_of(self.read(key), kind)
    }

    /// The elements for a command that inspects and then changes them. Counts no hit or miss.
    pub fn elements_to_change(&self, key: &Key<'_>, kind: Type) -> Result<Option<Elements<'_>>, CommandError> {
        elements_of(self.shards.peek_stored(key), kind)
    }

    /// The elements of a collection whose type was already checked. Counts no hit or miss.
    pub fn peek_elements(&self, key: &Key<'_>, kind: Type) -> Option<Elements<'_>> {
        self.shards.peek_stored(key).and_then(|item| Elements::of(&item, kind))
    }

    /// A stream, for a read command; `None` if the key does not exist.
    pub fn stream(&mut self, key: &Key<'_>) -> Result<Option<&Stream>, CommandError> {
        stream_of(self.read(key))
    }

    /// Like `stream`, but counts no hit or miss.
    pub fn peek_stream(&self, key: &Key<'_>) -> Result<Option<&Stream>, CommandError> {
        stream_of(self.shards.peek_stored(key))
    }

    /// Changes a stream.
    pub fn edit_stream(&mut self, key: &Key<'_>, ops: &[StreamEdit<'_>]) -> Result<(), CommandError> {
        self.edit_stream_prepared(key, ops, Built::Empty)
    }

    /// Like `edit_stream`. `edited` is what `Stream::edited` has computed for these operations, or empty.
    pub fn edit_stream_prepared(
        &mut self,
        key: &Key<'_>,
        ops: &[StreamEdit<'_>],
        edited: Built,
    ) -> Result<(), CommandError> {
        let is_new_consumer = self.shards.observers.is_recorded() && is_new_consumer(self, key, ops);
        self.edit_prepared(key, Type::Stream, EditOp::Stream(ops), edited)?;
        if is_new_consumer {
            self.notify(key, "xgroup-createconsumer");
        }
        Ok(())
    }

    /// The key in `arg`, for keys other than the command's first.
    pub fn key_of<'a>(&self, call: &Call<'_>, arg: &Arg<'a>) -> Result<Key<'a>, CommandError> {
        let bytes = arg.bytes();
        if bytes.len() > item::KEY_BYTES_MAX {
            return Err(KEY_TOO_LONG);
        }
        Ok(Key { keyspace: call.keyspace, place: self.shards.place(bytes), bytes })
    }

    /// The collections at several keys, each of one of `kinds`.
    pub fn collections<'c>(
        &'c mut self,
        call: &Call<'_>,
        keys: &[Arg<'_>],
        kinds: &[Type],
    ) -> Result<Vec<Source<'c>>, CommandError> {
        for arg in keys {
            let key = self.key_of(call, arg)?;
            // Counts the access, and the hit or miss.
            if self.read(&key).is_some_and(|item| !Type::of(&item).is_some_and(|kind| kinds.contains(&kind))) {
                return Err(CommandError::WRONG_TYPE);
            }
        }
        let dataset = &*self;
        let elements = |key: &Key<'_>| dataset.shards.peek_stored(key).and_then(|item| Elements::of_any(&item));
        keys.iter()
            .map(|arg| Ok(elements(&dataset.key_of(call, arg)?).map_or(Source::Missing, Source::Elements)))
            .collect()
    }

    /// Starts a collection for `store_built`.
    pub fn builder(&self, kind: Type) -> Builder {
        self.builders(kind)()
    }

    /// Like `builder`, for a closure that may run more than once.
    pub fn builders(&self, kind: Type) -> impl Fn() -> Builder + use<> {
        let (limits, seed) = (self.packing_limits(kind), self.shards.seed());
        move || Builder::new(kind, limits, seed)
    }

    /// Stores a collection and returns its length. An empty one removes the key.
    pub fn store_built(&mut self, key: &Key<'_>, built: Built) -> Result<usize, CommandError> {
        let len = built.elements().map_or(0, |elements| elements.len(0));
        payload::store_decoded(self, *key, built, Fields::STRING)?;
        Ok(len)
    }

    /// Like `edit`. `rest` is what `Elements::without` has computed for this operation, or empty.
    pub fn edit_prepared(
        &mut self,
        key: &Key<'_>,
        kind: Type,
        op: EditOp<'_>,
        rest: Built,
    ) -> Result<(), CommandError> {
        let Built::Object(rest) = rest else { return self.edit(key, kind, op).map(drop) };
        let cell = ObjectCell::new(rest);
        let edit = Edit { prepared: Some(&cell), ..Edit::new(kind, op, self.now.unix_ms, self.packing_limits(kind)) };
        let result = self.commit(Change::Edit { key: *key, edit: &edit });
        self.long.free_object_later(cell.take());
        result.map(drop)
    }

    /// The size limits of the packed encoding for a type, which OBJECT ENCODING reflects.
    pub fn packing_limits(&self, kind: Type) -> PackingLimits {
        match kind {
            Type::Hash => self.settings.hash_packing(),
            Type::Set => self.settings.set_packing(),
            Type::SortedSet => self.settings.sorted_set_packing(),
            Type::List => {
                let size = self.settings.list_packing();
                PackingLimits { bytes: size.bytes.min(PACKED_LIST_BYTES_MAX), ..size }
            }
            // For streams the limits apply to each block.
            Type::Stream => self.settings.stream_packing(),
            Type::String | Type::Module(_) => PackingLimits::NONE,
        }
    }

    /// Changes elements of a collection.
    pub fn edit(&mut self, key: &Key<'_>, kind: Type, op: EditOp<'_>) -> Result<Outcome, CommandError> {
        let longest = match &op {
            EditOp::Put { elements, .. } => elements.iter().map(|(name, value)| name.len().max(value.len())).max(),
            EditOp::Splice { added, .. } => added.iter().map(|value| value.len()).max(),
            EditOp::Stream(ops) => ops.iter().filter_map(longest_field).max(),
            EditOp::Remove(_) | EditOp::Expire { .. } | EditOp::Purge | EditOp::Cut(_) | EditOp::Module(_) => None,
        };
        if longest.is_some_and(|bytes| bytes > self.value_bytes_max()) && !self.shards.memory().is_in_operation() {
            return Err(CommandError::too_long(self.value_bytes_max()));
        }
        let edit = Edit::new(kind, op, self.now.unix_ms, self.packing_limits(kind));
        self.commit(Change::Edit { key: *key, edit: &edit })?;
        let outcome = edit.outcome.get();
        if outcome.is_wrong_type { Err(CommandError::WRONG_TYPE) } else { Ok(outcome) }
    }
}

/// True if the operations create a consumer.
fn is_new_consumer(dataset: &Dataset, key: &Key<'_>, ops: &[StreamEdit<'_>]) -> bool {
    let seen = ops.iter().find_map(|op| match op {
        StreamEdit::TouchConsumer { group, consumer, .. } => Some((group, consumer)),
        _ => None,
    });
    let stream = dataset.peek_stream(key).ok().flatten();
    let Some(((group, consumer), stream)) = seen.zip(stream) else { return false };
    *consumer != keyspace::RELEASED && stream.group(group).is_some_and(|group| group.consumer(consumer).is_none())
}

fn stream_of(item: Option<Item<'_>>) -> Result<Option<&Stream>, CommandError> {
    let Some(item) = item else { return Ok(None) };
    Stream::of(&item).map(Some).ok_or(CommandError::WRONG_TYPE)
}

fn longest_field(op: &StreamEdit<'_>) -> Option<usize> {
    let StreamEdit::Add { fields, .. } = op else { return None };
    fields.iter().map(|field| field.len()).max()
}

fn elements_of(item: Option<Item<'_>>, kind: Type) -> Result<Option<Elements<'_>>, CommandError> {
    let Some(item) = item else { return Ok(None) };
    Elements::of(&item, kind).map(Some).ok_or(CommandError::WRONG_TYPE)
}

/// Calls `then` with the arguments as byte slices.
pub fn with_names<T>(args: &[Arg<'_>], then: impl FnOnce(&[&[u8]]) -> T) -> T {
    if args.len() > FEW {
        return then(&args.iter().map(|arg| arg.bytes()).collect::<Vec<_>>());
    }
    let names: [&[u8]; FEW] = std::array::from_fn(|at| args.get(at).map_or(&[][..], |arg| arg.bytes()));
    then(&names[..args.len()])
}

/// Appends an element's value to a reply; a large value is appended by reference.
pub fn reply_value(reply: &mut Reply<'_>, element: &keyspace::Element<'_>) {
    match element.large {
        Some(value) if value.len() >= protocol::LARGE_BULK_MIN => reply.large(value),
        Some(_) | None => reply.bulk(element.value),
    }
}
