//! What XREADGROUP takes from one stream, in three parts: the selection of entries, their reply, and the edits.

use interface::CommandError;
use interface::spec::LONG_PASS_BYTES;
use interface::steps::{AT_ONCE_WORK_MAX, Output};
use interface::text::number;
use keyspace::{ConsumerGroup, Delivery, ENTRY_EDIT_WORK, Entry, Stepper, Stream, StreamEdit, StreamId};
use protocol::Request;

use crate::set::REPLY_TOO_LARGE;
use crate::stream::Span;
use crate::stream::claim::Claim;
use crate::stream::id::{self, reply_entry};

/// The position to read a stream from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The entries after this ID.
    After(StreamId),
    /// `>`: the entries not yet delivered to the group.
    New,
}

/// The options of a read.
#[derive(Clone, Copy)]
pub struct Read {
    /// The first entry.
    pub from: Start,
    /// The most entries.
    pub count: usize,
    /// Delivered entries do not become pending.
    pub is_noack: bool,
    /// The CLAIM option.
    pub claim: Option<Claim>,
    /// The time of the delivery, in Unix milliseconds.
    pub now_ms: u64,
}

/// The entries that a read delivers.
pub struct Selection {
    read: Read,
    /// The pending entries in the reply, each with its previous delivery.
    pending: Vec<Delivery>,
    /// The new entries in the reply.
    new: Span,
    /// The group's last delivered ID and its count of read entries, afterwards.
    position: (StreamId, Option<u64>),
    deliveries: Vec<Delivery>,
}

/// For `Spec::may_be_long`: whether a request may deliver many entries, judging by its options.
pub fn may_deliver_many(request: Request<'_>, value_bytes: usize, is_unlimited_by_default: bool) -> bool {
    let value_of = |name: &[u8]| request.args().windows(2).find(|it| it[0].bytes().eq_ignore_ascii_case(name));
    let is_many = |count| !(1..=(AT_ONCE_WORK_MAX / ENTRY_EDIT_WORK) as i64).contains(&count);
    let count = || value_of(b"count").and_then(|pair| number::parse(pair[1].bytes()));
    value_bytes >= LONG_PASS_BYTES / 4
        && (count().map_or(is_unlimited_by_default, is_many) || value_of(b"claim").is_some())
}

/// Increments a delivery count, saturating at `i64::MAX`. The count is replicated as XCLAIM RETRYCOUNT, which accepts
/// no larger number.
pub(super) fn redelivered(count: u64) -> u64 {
    count.saturating_add(1).min(i64::MAX.unsigned_abs())
}

impl Read {
    /// An estimate of its work, which is exact enough to tell whether it may run at once.
    pub fn work(self, stream: &Stream, group: &ConsumerGroup, consumer: &[u8]) -> usize {
        const COUNTED_MAX: usize = AT_ONCE_WORK_MAX / ENTRY_EDIT_WORK + 1;
        let mut count = 0;
        match self.from {
            Start::After(_) => count = group.consumer(consumer).map_or(0, |it| it.pending_len()).min(self.count),
            Start::New if self.count < COUNTED_MAX => count = self.count,
            Start::New => self.new_entries(group, COUNTED_MAX).each(stream, |_| {
                count += 1;
                true
            }),
        }
        let scanned = self.claim.filter(|_| self.from == Start::New).map_or(0, |_| group.pending_len());
        (count + scanned.min(self.count)) * ENTRY_EDIT_WORK + scanned
    }

    fn new_entries(self, group: &ConsumerGroup, count: usize) -> Span {
        Span { from: group.last_id.next().unwrap_or(StreamId::MAX), to: StreamId::MAX, is_reversed: false, count }
    }

    /// Selects the entries. The stream must have the group.
    pub fn select(self, stream: &Stream, [group, consumer]: [&[u8]; 2], stepper: &Stepper<'_>) -> Selection {
        let own = stream.group(group).expect("the handler has found the group");
        let pending = match (self.from, self.claim) {
            (Start::After(id), _) => {
                let ids = own.consumer(consumer).zip(id.next()).into_iter().flat_map(|(it, id)| it.pending_from(id));
                let pending = ids.take(self.count).inspect(|_| stepper.spend(ENTRY_EDIT_WORK));
                let before =
                    |id| own.pending(id).map(|it| Delivery { id, delivered_ms: it.delivered_ms, count: it.count });
                let mut found = Vec::with_capacity(own.pending_len().min(self.count));
                found.extend(pending.filter_map(before));
                found
            }
            (Start::New, Some(claim)) => claim.oldest(stream, own, self.count, stepper),
            (Start::New, None) => Vec::new(),
        };
        let deliver = |id, count| Delivery { id, delivered_ms: self.now_ms, count };
        let new_count = if self.from == Start::New { (self.count - pending.len()).min(stream.len()) } else { 0 };
        // With room for the most entries, a long vector is never copied. Its unused pages cost nothing.
        let mut deliveries = Vec::with_capacity(pending.len() + if stepper.is_at_once() { 0 } else { new_count });
        let remaining = pending.iter().inspect(|_| stepper.spend(ENTRY_EDIT_WORK)).filter(|it| stream.has(it.id));
        deliveries.extend(remaining.map(|before| deliver(before.id, redelivered(before.count))));
        let (mut new, mut position) = (self.new_entries(own, 0), (own.last_id, own.read));
        self.new_entries(own, new_count).each(stream, |entry| {
            stepper.spend(ENTRY_EDIT_WORK / 2);
            position = (entry.id, stream.entries_read_after(position.1, position.0, entry.id));
            deliveries.extend((!self.is_noack).then(|| deliver(entry.id, 1)));
            new.count += 1;
            true
        });
        Selection { read: self, pending, new, position, deliveries }
    }
}

impl Selection {
    /// The entries in the reply.
    #[allow(clippy::len_without_is_empty, reason = "nothing asks")]
    pub fn len(&self) -> usize {
        self.pending.len() + self.new.count
    }

    /// Writes the entries. With CLAIM, each is followed by its idle time and its number of earlier deliveries.
    pub fn write(&self, stream: &Stream, out: &mut Output<'_, '_>) -> Result<(), CommandError> {
        let claim = self.read.claim.filter(|_| self.read.from == Start::New);
        let write_claimed = |out: &mut Output<'_, '_>, entry: &Entry<'_>, [idle_ms, count]: [u64; 2]| {
            if claim.is_none() {
                return reply_entry(out, entry);
            }
            out.array(4);
            id::reply_id(out, entry.id);
            id::reply_fields(out, entry);
            out.integer(idle_ms as i64);
            out.integer(count as i64);
        };
        out.array(self.len());
        for before in &self.pending {
            out.stepper.spend(ENTRY_EDIT_WORK);
            if let Some(entry) = stream.get(before.id) {
                write_claimed(out, &entry, [claim.map_or(0, |it| it.idle_ms(before.delivered_ms)), before.count]);
            } else {
                // The entry was deleted after its delivery.
                out.array(2);
                id::reply_id(out, before.id);
                out.null_array();
            }
            out.check(REPLY_TOO_LARGE)?;
        }
        self.new.each(stream, |entry| {
            write_claimed(out, &entry, [0, 0]);
            out.has_room()
        });
        out.check(REPLY_TOO_LARGE)
    }

    /// Calls `apply` with the edits.
    pub fn with_edits<T>(&self, [group, consumer]: [&[u8]; 2], apply: impl FnOnce(&[StreamEdit<'_>]) -> T) -> T {
        let Read { from, is_noack, now_ms, .. } = self.read;
        let is_active = from == Start::New && (!is_noack || !self.pending.is_empty());
        let edits = [
            StreamEdit::SetGroup { group, last_id: self.position.0, read: self.position.1 },
            StreamEdit::TouchConsumer { group, consumer, seen_ms: now_ms, is_active },
            StreamEdit::Deliver { group, consumer, entries: &self.deliveries },
        ];
        apply(&edits[usize::from(from != Start::New)..])
    }
}
