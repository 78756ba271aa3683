//! Builds a stream from any of its five RDB forms, one listpack or pending entry at a time.
//!
//! ```text
//!   Head -> Blocks -> Meta -> Group -> Pending -> ConsumerCount -> Consumer <-> Assigned -> GroupEnd -> Tail -> Done
//!                               ^-----------------------------------------------------------+
//! ```

use std::sync::Arc;

use l1::Object;

use super::kind;
use super::listpack::{Digits, Items};
use super::reader::Reader;
use super::stream::{HAS_SAME_NAMES, IS_DELETED, UNKNOWN, id_of};
use crate::values::{BlockBuilder, Built, PackingLimits, Pending, RELEASED, Retention, Stream, StreamEdit, StreamId};

/// `Stream::apply` requires limits, but they have no effect here, because entries are added as whole blocks.
const LIMITS: PackingLimits = PackingLimits::NONE;

/// The next section to read. A number is the count of remaining repetitions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Head,
    Blocks(u64),
    Meta,
    Group,
    Pending(u64),
    ConsumerCount,
    Consumer,
    Assigned(u64),
    GroupEnd,
    Tail,
    Done,
}

/// An incremental decoder for one stream.
pub(super) struct StreamDecoder {
    /// The RDB type code. Higher codes add fields to lower ones.
    form: u8,
    step: Step,
    stream: Stream,
    groups_left: u64,
    consumers_left: u64,
    group: Vec<u8>,
    consumer: Vec<u8>,
    /// RDB lists pending entries before their consumers. This dummy consumer owns them until the real one is read;
    /// `unassigned` counts them.
    placeholder: Arc<[u8]>,
    unassigned: u64,
}

impl StreamDecoder {
    pub fn new(form: u8) -> StreamDecoder {
        StreamDecoder {
            form,
            step: Step::Head,
            stream: Stream::default(),
            groups_left: 0,
            consumers_left: 0,
            group: Vec::new(),
            consumer: Vec::new(),
            placeholder: Arc::from([]),
            unassigned: 0,
        }
    }

    pub fn held_bytes(&self) -> usize {
        self.stream.held_bytes()
    }

    /// The stream; `None` if it is incomplete.
    pub fn finish(self) -> Option<Built> {
        (self.step == Step::Done).then(|| Built::Object(Box::new(self.stream)))
    }

    /// Reads the next unit. Returns `None` if it is corrupt.
    pub fn step(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        self.step = match self.step {
            Step::Head => Step::Blocks(reader.length()?),
            Step::Blocks(left) => {
                let base = id_of(reader.string()?.as_ref().try_into().ok()?);
                self.block(base, &reader.string()?)?;
                Step::Blocks(left - 1)
            }
            Step::Meta => self.meta(reader)?,
            Step::Group => self.begin_group(reader)?,
            Step::Pending(left) => {
                let (id, delivered_ms) = (id_of(reader.take()?), u64::from_le_bytes(reader.take()?));
                let pending =
                    Pending { consumer: Arc::clone(&self.placeholder), delivered_ms, count: reader.length()? };
                self.stream.with_group(&self.group, |group| group.add_unassigned(id, pending))?.then_some(())?;
                self.unassigned += 1;
                Step::Pending(left - 1)
            }
            Step::ConsumerCount => {
                self.consumers_left = reader.length()?;
                Step::Consumer
            }
            Step::Consumer => self.begin_consumer(reader)?,
            Step::Assigned(left) => {
                let id = id_of(reader.take()?);
                self.stream.with_group(&self.group, |group| group.assign(id, &self.consumer, &self.placeholder))??;
                self.unassigned -= 1;
                Step::Assigned(left - 1)
            }
            Step::GroupEnd => self.released(reader)?,
            Step::Tail => self.producers(reader)?,
            Step::Done => return None,
        };
        self.skip_empty_steps()
    }

    fn skip_empty_steps(&mut self) -> Option<()> {
        loop {
            self.step = match self.step {
                Step::Blocks(0) => Step::Meta,
                Step::Group if self.unassigned > 0 => return None,
                Step::Group if self.groups_left == 0 => Step::Tail,
                Step::Pending(0) => Step::ConsumerCount,
                Step::Consumer if self.consumers_left == 0 => Step::GroupEnd,
                Step::Assigned(0) => Step::Consumer,
                Step::GroupEnd if self.form < kind::STREAM_LISTPACKS_5 => Step::Group,
                Step::Tail if self.form < kind::STREAM_LISTPACKS_4 => Step::Done,
                _ => return Some(()),
            };
        }
    }

    fn meta(&mut self, reader: &mut Reader<'_>) -> Option<Step> {
        // Skip the stored number of entries: early versions of Redis 5 counted it wrong.
        reader.length()?;
        let last_id = read_id(reader)?;
        let (mut added, mut deleted_id) = (self.stream.len() as u64, StreamId::MIN);
        if self.form != kind::STREAM_LISTPACKS {
            read_id(reader)?;
            (deleted_id, added) = (read_id(reader)?, reader.length()?);
        }
        if self.stream.top_id().is_some_and(|top_id| top_id > last_id) {
            return None;
        }
        self.stream.apply(&StreamEdit::Set { last_id, added: Some(added), deleted_id: Some(deleted_id) }, LIMITS);
        self.groups_left = reader.length()?;
        Some(Step::Group)
    }

    fn begin_group(&mut self, reader: &mut Reader<'_>) -> Option<Step> {
        (self.group, self.groups_left) = (reader.string()?.into_owned(), self.groups_left - 1);
        let last_id = read_id(reader)?;
        let read = match self.form {
            kind::STREAM_LISTPACKS => self.stream.entries_added_up_to(last_id),
            _ => Some(reader.length()?).filter(|read| *read != UNKNOWN),
        };
        self.stream.apply(&StreamEdit::SetGroup { group: &self.group, last_id, read }, LIMITS);
        Some(Step::Pending(reader.length()?))
    }

    fn begin_consumer(&mut self, reader: &mut Reader<'_>) -> Option<Step> {
        (self.consumer, self.consumers_left) = (reader.string()?.into_owned(), self.consumers_left - 1);
        let seen_ms = u64::from_le_bytes(reader.take()?);
        // Older encodings have no active time; -1 means never.
        let active_ms =
            if self.form >= kind::STREAM_LISTPACKS_3 { i64::from_le_bytes(reader.take()?) } else { seen_ms as i64 };
        let see = |seen_ms, is_active| StreamEdit::TouchConsumer {
            group: &self.group,
            consumer: &self.consumer,
            seen_ms,
            is_active,
        };
        self.stream.apply(&see(u64::try_from(active_ms).unwrap_or(seen_ms), active_ms >= 0), LIMITS);
        self.stream.apply(&see(seen_ms, false), LIMITS);
        Some(Step::Assigned(reader.length()?))
    }

    /// Reads the pending entries that have no consumer.
    fn released(&mut self, reader: &mut Reader<'_>) -> Option<Step> {
        for _ in 0..reader.length()? {
            let (id, group) = (id_of(reader.take()?), &self.group);
            self.stream
                .apply(&StreamEdit::TouchConsumer { group, consumer: RELEASED, seen_ms: 0, is_active: false }, LIMITS);
            self.stream.with_group(group, |group| group.assign(id, RELEASED, &self.placeholder))??;
            self.unassigned -= 1;
        }
        Some(Step::Group)
    }

    /// A stream that has not used this feature gets no state for it, so that older servers can still read it.
    fn producers(&mut self, reader: &mut Reader<'_>) -> Option<Step> {
        let retention = Retention { seconds: reader.length()?, count: reader.length()? };
        if retention != Retention::default() {
            self.stream.producers_mut().configure(retention);
        }
        for _ in 0..reader.length()? {
            let name = reader.string()?.into_owned();
            for _ in 0..reader.length()? {
                let message = reader.string()?.into_owned();
                self.stream.producers_mut().remember([&name, &message], read_id(reader)?);
            }
        }
        let (added, _duplicates) = (reader.length()?, reader.length()?);
        if self.stream.producers().is_some() {
            self.stream.producers_mut().added = added;
        }
        Some(Step::Done)
    }

    fn block(&mut self, base: StreamId, bytes: &[u8]) -> Option<()> {
        let (mut items, mut digits) = (Items::new(bytes)?, Digits::new());
        let (count, deleted) = (items.number()?, items.number()?);
        let name_count = u64::try_from(items.number()?).ok()?;
        let mut block = BlockBuilder::new(base, name_count, bytes.len());
        for _ in 0..name_count {
            block.add_name(items.text(&mut digits)?)?;
        }
        (items.number()? == 0).then_some(())?;
        for _ in 0..count.checked_add(deleted)? {
            let marks = items.number()?;
            let ms = base.ms.wrapping_add_signed(items.number()?);
            let id = StreamId { ms, seq: base.seq.wrapping_add_signed(items.number()?) };
            let (own_names, string_count) = match marks & HAS_SAME_NAMES {
                0 => u64::try_from(items.number()?).map(|count| (count, count * 2)).ok()?,
                _ => (0, name_count),
            };
            for _ in 0..string_count {
                block.add_string(items.text(&mut digits)?);
            }
            items.number()?;
            if marks & IS_DELETED == 0 { block.end_entry(id, own_names)? } else { block.skip_entry() }
        }
        items.is_at_end().then_some(())?;
        self.stream.add_block(block)
    }
}

fn read_id(reader: &mut Reader<'_>) -> Option<StreamId> {
    Some(StreamId { ms: reader.length()?, seq: reader.length()? })
}
