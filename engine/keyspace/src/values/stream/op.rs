//! Operations on a stream. Each carries all its inputs, so that a replica can repeat it exactly.

use std::sync::Arc;

use super::producers::{MESSAGE_BYTES, PRODUCER_BYTES, Retention};
use super::{Stream, StreamId};
use crate::Stepper;
use crate::values::PackingLimits;

/// An operation on a stream.
#[derive(Clone, Copy, Debug)]
pub enum StreamEdit<'a> {
    /// Appends an entry with an ID above all others.
    Add {
        /// The entry's ID.
        id: StreamId,
        /// Alternating field names and values.
        fields: &'a [&'a [u8]],
    },
    /// Records which message an entry is.
    Remember {
        /// The IDs of the producer and of its message.
        names: [&'a [u8]; 2],
        /// The entry's ID.
        id: StreamId,
    },
    /// Sets the limits for such records.
    Configure(Retention),
    /// Removes individual entries.
    Delete(&'a [StreamId]),
    /// Removes all entries below an ID.
    Trim(StreamId),
    /// Sets the metadata, as XSETID does.
    Set {
        /// The last generated ID.
        last_id: StreamId,
        /// The number of entries ever added.
        added: Option<u64>,
        /// The highest deleted ID.
        deleted_id: Option<StreamId>,
    },
    /// Creates a consumer group or sets its read position.
    SetGroup {
        /// The group's name.
        group: &'a [u8],
        /// The last delivered ID.
        last_id: StreamId,
        /// The number of entries read.
        read: Option<u64>,
    },
    /// Removes a consumer group.
    RemoveGroup(&'a [u8]),
    /// Updates a consumer's seen time, creating the consumer if needed.
    TouchConsumer {
        /// The group's name.
        group: &'a [u8],
        /// The consumer's name.
        consumer: &'a [u8],
        /// The seen time in Unix milliseconds.
        seen_ms: u64,
        /// The consumer received entries, so its active time is updated too.
        is_active: bool,
    },
    /// Removes a consumer and its pending entries.
    RemoveConsumer {
        /// The group's name.
        group: &'a [u8],
        /// The consumer's name.
        consumer: &'a [u8],
    },
    /// Adds entries to a consumer's pending list.
    Deliver {
        /// The group's name.
        group: &'a [u8],
        /// The consumer's name.
        consumer: &'a [u8],
        /// The delivered entries.
        entries: &'a [Delivery],
    },
    /// Removes entries from a group's pending list.
    Acknowledge {
        /// The group's name.
        group: &'a [u8],
        /// The entries' IDs.
        ids: &'a [StreamId],
    },
}

/// The delivery of an entry to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The entry's ID.
    pub id: StreamId,
    /// When it was delivered, in Unix milliseconds.
    pub delivered_ms: u64,
    /// The delivery count.
    pub count: u64,
}

impl StreamEdit<'_> {
    /// True if the operation may create the stream.
    pub(crate) fn adds(&self) -> bool {
        matches!(self, StreamEdit::Add { .. } | StreamEdit::SetGroup { .. })
    }

    /// An upper bound on the bytes that the operation adds.
    pub(crate) fn grown_bytes(&self) -> usize {
        /// Overhead of lengths and the ID.
        const FIELD_BYTES: usize = 8;
        const DELIVERY_BYTES: usize = 128;
        const GROUP_BYTES: usize = 256;
        match self {
            StreamEdit::Add { fields, .. } => fields.iter().map(|field| FIELD_BYTES + field.len()).sum(),
            StreamEdit::SetGroup { group, .. } => GROUP_BYTES + group.len(),
            StreamEdit::TouchConsumer { consumer, .. } => GROUP_BYTES + consumer.len(),
            StreamEdit::Deliver { entries, .. } => entries.len() * DELIVERY_BYTES,
            StreamEdit::Remember { names, .. } => PRODUCER_BYTES + MESSAGE_BYTES + names[0].len() + names[1].len(),
            _ => 0,
        }
    }
}

/// The work of changing or finding one entry, pending entry or block.
pub const ENTRY_EDIT_WORK: usize = 16;

impl Stream {
    /// A clone to which the operations have been applied in steps.
    pub fn edited(&self, ops: &[StreamEdit<'_>], limits: PackingLimits, stepper: &Stepper<'_>) -> Stream {
        let mut copy = self.clone();
        let mut apply = |op: StreamEdit<'_>| {
            stepper.spend(ENTRY_EDIT_WORK);
            copy.apply(&op, limits);
        };
        for op in ops {
            match *op {
                StreamEdit::Delete(ids) => ids.chunks(1).for_each(|ids| apply(StreamEdit::Delete(ids))),
                StreamEdit::Acknowledge { group, ids } => {
                    ids.chunks(1).for_each(|ids| apply(StreamEdit::Acknowledge { group, ids }));
                }
                StreamEdit::Deliver { group, consumer, entries } => {
                    entries.chunks(1).for_each(|entries| apply(StreamEdit::Deliver { group, consumer, entries }));
                }
                StreamEdit::Trim(below) => {
                    let bases = self.blocks.iter().map(|(base, _)| base).take_while(|base| *base < below);
                    bases.chain([below]).for_each(|below| apply(StreamEdit::Trim(below)));
                }
                StreamEdit::RemoveConsumer { group, consumer } => {
                    let owner = self.group(group).and_then(|group| group.consumer(consumer));
                    let ids = owner.into_iter().flat_map(|owner| owner.pending_from(StreamId::MIN));
                    ids.for_each(|id| apply(StreamEdit::Acknowledge { group, ids: &[id] }));
                    apply(*op);
                }
                StreamEdit::Add { .. }
                | StreamEdit::Remember { .. }
                | StreamEdit::Configure(_)
                | StreamEdit::Set { .. }
                | StreamEdit::SetGroup { .. }
                | StreamEdit::RemoveGroup(_)
                | StreamEdit::TouchConsumer { .. } => apply(*op),
            }
        }
        copy
    }

    /// Applies an operation. Returns true if anything changed.
    pub(crate) fn apply(&mut self, op: &StreamEdit<'_>, limits: PackingLimits) -> bool {
        if Arc::strong_count(&self.version) > 1 {
            self.version = Arc::default();
        }
        match *op {
            StreamEdit::Add { id, fields } => {
                self.add(id, fields, limits);
                true
            }
            StreamEdit::Delete(ids) => ids.iter().filter(|id| self.delete(**id)).count() > 0,
            StreamEdit::Trim(below) => self.trim(below) > 0,
            StreamEdit::Remember { names, id } => {
                self.producers_mut().remember(names, id);
                true
            }
            StreamEdit::Configure(retention) => {
                self.producers_mut().configure(retention);
                true
            }
            StreamEdit::Set { last_id, added, deleted_id } => {
                self.last_id = last_id;
                self.added = added.unwrap_or(self.added);
                self.deleted_id = deleted_id.unwrap_or(self.deleted_id);
                true
            }
            StreamEdit::SetGroup { group, last_id, read } => {
                if !self.groups.contains_key(group) {
                    self.add_group(group, super::Group::default());
                }
                self.with_group(group, |group| (group.last_id, group.read) = (last_id, read));
                true
            }
            StreamEdit::RemoveGroup(name) => self.remove_group(name),
            StreamEdit::TouchConsumer { group, consumer, seen_ms, is_active } => {
                self.with_group(group, |group| group.see(consumer, seen_ms, is_active)).is_some()
            }
            StreamEdit::RemoveConsumer { group, consumer } => {
                self.with_group(group, |group| group.remove_consumer(consumer)) == Some(true)
            }
            StreamEdit::Deliver { group, consumer, entries } => {
                let deliver = |group: &mut super::Group| {
                    for Delivery { id, delivered_ms, count } in entries {
                        group.deliver(*id, consumer, *delivered_ms, *count);
                    }
                };
                self.with_group(group, deliver).is_some() && !entries.is_empty()
            }
            StreamEdit::Acknowledge { group, ids } => {
                let count = |group: &mut super::Group| ids.iter().filter(|id| group.acknowledge(**id)).count();
                self.with_group(group, count).is_some_and(|count| count > 0)
            }
        }
    }
}
