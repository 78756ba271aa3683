//! Replies of one connection in request order.
//!
//! ```text
//! owed:   [ out ............ ] [ Waiting job ] [ Ready ... ] [ Away ] [ Away ] [ Ready ... ]
//!           goes out now         front slot      behind it     other cores have the request
//! ```
//!
//! Slots are numbered; a reply from another core names the number of its slot.
//!
//! Invariants
//! - Replies leave in the order of their requests: what is written behind a waiting slot waits with it, in `early`.
//! - While no slot waits, replies are encoded straight into `out`, and nothing here allocates. With slots nothing
//!   allocates either once as many were in use.
//!
//! Absent on purpose: sockets and limits. `output` decides when to send and when enough is enough.

use std::collections::VecDeque;

use bytes::Bytes;
use cache::Job;
use protocol::Spliced;
use uring::{Outgoing, Splice};

use crate::connection::early_replies::{EarlyReplies, Part};

/// Capacity above which an emptied buffer is given back instead of kept.
const KEPT_BYTES_MAX: usize = 256 * 1024;

/// Large values of one send. A reply with more goes out in pieces: a send has a list of at most 64 parts, two per
/// value, and finding the unsent rest must not mean walking a hundred thousand values.
const SPLICES_PER_SEND: usize = 32;

/// Messages from here on are sent from the memory that all who get them share.
const SHARED_BYTES_MIN: usize = 16 * 1024;

/// Encoded replies: bytes and the large values spliced into them.
#[derive(Debug, Default)]
pub struct Encoded {
    /// Encoded bytes.
    pub bytes: Vec<u8>,
    /// Large values, ordered by position.
    pub splices: Vec<Spliced>,
}

impl Encoded {
    /// Moves what is in `other` behind what is here.
    fn append(&mut self, other: &mut Encoded) {
        let base = self.bytes.len();
        self.bytes.append(&mut other.bytes);
        self.splices.extend(other.splices.drain(..).map(|s| Spliced { at: s.at + base, value: s.value }));
    }

    /// Appends; the positions of `splices` count from the start of `bytes`.
    #[inline]
    pub fn extend(&mut self, bytes: &[u8], splices: impl Iterator<Item = Spliced>) {
        let base = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        self.splices.extend(splices.map(|s| Spliced { at: s.at + base, value: s.value }));
    }

    fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.splices.is_empty()
    }
}

/// One place in the order of replies.
enum Slot<J> {
    /// A long command still runs; its reply comes here.
    Waiting(J),
    /// Another core has the request.
    Away {
        /// Its client wants no reply.
        is_silent: bool,
    },
    /// Parts of the request are on their way; their replies are integers that are added up.
    Sum(Box<Sum>),
    /// Replies behind a waiting one.
    Ready(Part),
}

/// What stood behind the front job: messages, and other jobs.
pub struct Behind<J>(Vec<(Encoded, Option<J>)>);

/// The reply to a request whose parts run on several cores.
#[derive(Debug, Default)]
struct Sum {
    total: i64,
    parts_left: usize,
    is_silent: bool,
    /// The first reply that was no integer: an error.
    refusal: Option<Vec<u8>>,
}

impl Sum {
    /// Adds the reply to a part.
    fn add(&mut self, reply: &[u8]) {
        self.parts_left -= 1;
        let number = reply.strip_prefix(b":").and_then(|rest| rest.strip_suffix(b"\r\n"));
        let number =
            number.and_then(|digits| str::from_utf8(digits).ok()).and_then(|digits| digits.parse::<i64>().ok());
        match number {
            Some(number) => self.total += number,
            None => {
                self.refusal.get_or_insert_with(|| reply.to_vec());
            }
        }
    }

    /// Writes the reply.
    fn write(&self, bytes: &mut Vec<u8>) {
        match &self.refusal {
            _ if self.is_silent => {}
            Some(refusal) => bytes.extend_from_slice(refusal),
            None => {
                bytes.push(b':');
                bytes.extend_from_slice(itoa::Buffer::new().format(self.total).as_bytes());
                bytes.extend_from_slice(b"\r\n");
            }
        }
    }
}

/// The number of a slot. Wraps; the slots of a connection are far fewer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotNumber(u32);

/// The replies that a connection is owed. `J` is what stands for a long command.
pub struct Replies<J = Box<Job>> {
    out: Encoded,
    slots: VecDeque<Slot<J>>,
    /// The number of the front slot.
    front: SlotNumber,
    /// Slots of long commands.
    jobs: usize,
    /// Slots whose requests, or parts of them, other cores have.
    away: usize,
    /// What is ready behind the front slot.
    early: EarlyReplies,
    /// Splices of `out` whose length is in `splice_bytes` already.
    splices_counted: usize,
    splice_bytes: usize,
    /// The buffer of the last send, to be used again.
    spare: Vec<u8>,
    /// Sends of a reply with many large values; they go before `out`.
    pieces: VecDeque<Outgoing>,
    /// Wire bytes in `pieces`.
    piece_bytes: usize,
}

impl Replies<Box<Job>> {
    /// Bytes that waiting jobs hold.
    pub fn job_bytes(&self) -> usize {
        self.jobs().map(|job| job.held_bytes()).sum()
    }

    /// Bytes of replies that waiting jobs have made so far.
    #[inline]
    pub fn job_reply_bytes(&self) -> usize {
        self.jobs().map(|job| job.reply_bytes()).sum()
    }

    fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.slots.iter().filter_map(|slot| match slot {
            Slot::Waiting(job) => Some(&**job),
            Slot::Ready(_) | Slot::Away { .. } | Slot::Sum(_) => None,
        })
    }
}

impl<J> Default for Replies<J> {
    fn default() -> Self {
        Replies {
            out: Encoded::default(),
            slots: VecDeque::new(),
            front: SlotNumber::default(),
            jobs: 0,
            away: 0,
            early: EarlyReplies::default(),
            splices_counted: 0,
            splice_bytes: 0,
            spare: Vec::new(),
            pieces: VecDeque::new(),
            piece_bytes: 0,
        }
    }
}

impl<J> Replies<J> {
    /// Where the next reply is to be encoded.
    #[inline]
    pub fn tail(&mut self) -> &mut Encoded {
        if self.slots.is_empty() {
            return &mut self.out;
        }
        self.early.tail()
    }

    /// Where goes what is no reply: behind the replies that are complete, before any that a job makes. Parts of a reply
    /// may be complete while others are away, and then it goes behind all; `None` if a job waits there.
    pub fn between_replies(&mut self) -> Option<&mut Encoded> {
        match (self.away, self.jobs) {
            (0, _) => Some(&mut self.out),
            (_, 0) => Some(self.tail()),
            _ => None,
        }
    }

    /// Puts a whole message in that is no reply: as `between_replies`, and always.
    pub fn put_between(&mut self, message: &Bytes) {
        if let Some(out) = self.between_replies() {
            // A value keeps its place by the bytes behind it: the last line end.
            let shared_bytes = if message.len() < SHARED_BYTES_MIN { 0 } else { message.len() - 2 };
            if shared_bytes > 0 {
                out.splices.push(Spliced { at: out.bytes.len(), value: message.slice(..shared_bytes) });
            }
            out.bytes.extend_from_slice(&message[shared_bytes..]);
            return;
        }
        // Behind what other cores have, and before the first job: it may take long.
        self.insert(self.first_job_at().expect("a job waits"), message);
    }

    /// The same behind the first job, if that may have read something that the message is about.
    pub fn put_behind_reads(&mut self, message: &Bytes, has_read: impl Fn(&J) -> bool) {
        match self.first_job_at() {
            Some(at) if matches!(&self.slots[at], Slot::Waiting(job) if has_read(job)) => self.insert(at + 1, message),
            Some(_) | None => self.put_between(message),
        }
    }

    fn first_job_at(&self) -> Option<usize> {
        if self.jobs == 0 {
            return None;
        }
        self.slots.iter().position(|slot| matches!(slot, Slot::Waiting(_)))
    }

    /// Puts a message before a slot. Nobody knows the number of one from there on: behind a job nothing begins.
    fn insert(&mut self, at: usize, message: &Bytes) {
        self.slots.extend(self.early.close().map(Slot::Ready));
        let part = self.early.put(message, std::iter::empty());
        self.slots.insert(at, Slot::Ready(part));
    }

    /// Takes a place in the order for a job's reply.
    pub fn wait_for(&mut self, job: J) {
        self.jobs += 1;
        self.push(Slot::Waiting(job));
    }

    /// Takes a place in the order for the reply of another core.
    pub fn wait_for_away(&mut self, is_silent: bool) -> SlotNumber {
        self.away += 1;
        self.push(Slot::Away { is_silent })
    }

    /// Takes a place in the order for the sum of the replies to `parts` parts.
    pub fn wait_for_sum(&mut self, parts: usize, is_silent: bool) -> SlotNumber {
        self.away += 1;
        self.push(Slot::Sum(Box::new(Sum { parts_left: parts, is_silent, ..Sum::default() })))
    }

    #[inline]
    fn push(&mut self, slot: Slot<J>) -> SlotNumber {
        self.slots.extend(self.early.close().map(Slot::Ready));
        self.slots.push_back(slot);
        SlotNumber(self.front.0.wrapping_add(self.slots.len() as u32 - 1))
    }

    /// True while a reply is owed that is not encoded yet.
    pub fn is_waiting(&self) -> bool {
        !self.slots.is_empty()
    }

    /// True while a long command's reply is owed: nothing behind it may run.
    #[inline]
    pub fn is_blocked(&self) -> bool {
        self.jobs > 0
    }

    /// Requests that other cores have.
    #[inline]
    pub fn away_count(&self) -> usize {
        self.away
    }

    /// A reply, or a part of one, has come for slot `number`: releases it and all that waited only for it. What comes
    /// for a slot that is gone is dropped. True if it was what the replies behind it have waited for.
    #[inline]
    pub fn deliver(&mut self, number: SlotNumber, bytes: &[u8], splices: impl Iterator<Item = Spliced>) -> bool {
        let index = number.0.wrapping_sub(self.front.0) as usize;
        match self.slots.get_mut(index) {
            Some(Slot::Away { is_silent: false }) => self.answer(index, bytes, splices),
            Some(Slot::Away { is_silent: true }) => self.answer(index, b"", std::iter::empty()),
            Some(Slot::Sum(sum)) => {
                sum.add(bytes);
                if sum.parts_left > 0 {
                    return false;
                }
                let mut reply = Vec::new();
                sum.write(&mut reply);
                self.answer(index, &reply, std::iter::empty())
            }
            Some(Slot::Waiting(_) | Slot::Ready(_)) | None => false,
        }
    }

    /// The whole reply of the slot at `index` is here.
    #[inline]
    fn answer(&mut self, index: usize, bytes: &[u8], splices: impl Iterator<Item = Spliced>) -> bool {
        self.away -= 1;
        if index == 0 {
            self.pop();
            self.out.extend(bytes, splices);
            self.release();
            return true;
        }
        if let Some(open) = self.early.close() {
            self.slots.push_back(Slot::Ready(open));
        }
        self.slots[index] = Slot::Ready(self.early.put(bytes, splices));
        false
    }

    fn pop(&mut self) -> Option<Slot<J>> {
        let slot = self.slots.pop_front()?;
        self.front.0 = self.front.0.wrapping_add(1);
        Some(slot)
    }

    /// Moves the ready slots at the front to `out`.
    #[inline]
    fn release(&mut self) {
        while let Some(&Slot::Ready(part)) = self.slots.front() {
            self.early.take(part, &mut self.out);
            self.pop();
        }
        if self.slots.is_empty() {
            self.early.take_rest(&mut self.out);
        } else if self.early.is_sparse() {
            self.early.compact(self.slots.iter_mut().filter_map(|slot| match slot {
                Slot::Ready(part) => Some(part),
                Slot::Waiting(_) | Slot::Away { .. } | Slot::Sum(_) => None,
            }));
        }
    }

    /// The job whose reply is next in the order, if one runs.
    pub fn job(&mut self) -> Option<&mut J> {
        match self.slots.front_mut() {
            Some(Slot::Waiting(job)) => Some(job),
            Some(Slot::Ready(_) | Slot::Away { .. } | Slot::Sum(_)) | None => None,
        }
    }

    /// The front job is done and `reply` is its reply: releases it and all that waited only for it.
    pub fn job_done(&mut self, mut reply: Encoded) {
        let front = self.pop();
        assert!(matches!(front, Some(Slot::Waiting(_))), "only a waiting job can be done");
        self.jobs -= 1;
        self.out.append(&mut reply);
        self.release();
    }

    /// Takes out what stands behind the front job, so that parts of its request can take places before it.
    pub fn take_behind(&mut self) -> Behind<J> {
        self.slots.extend(self.early.close().map(Slot::Ready));
        self.jobs = 1;
        let taken = self.slots.drain(1..).map(|slot| {
            let mut encoded = Encoded::default();
            match slot {
                Slot::Waiting(job) => return (encoded, Some(job)),
                Slot::Ready(part) => self.early.take(part, &mut encoded),
                Slot::Away { .. } | Slot::Sum(_) => unreachable!("behind a job nothing begins"),
            }
            (encoded, None)
        });
        Behind(taken.collect())
    }

    /// Puts it back at the end.
    pub fn put_behind(&mut self, behind: Behind<J>) {
        for (mut encoded, job) in behind.0 {
            self.tail().append(&mut encoded);
            job.into_iter().for_each(|job| self.wait_for(job));
        }
    }

    /// The connection closes behind what has run: nothing that waits behind it may.
    pub fn forget_waiting(&mut self) {
        while let Some(Slot::Waiting(_)) = self.slots.back() {
            self.slots.pop_back();
            self.jobs -= 1;
        }
    }

    /// Wire bytes that are encoded and not handed to the ring.
    #[inline]
    pub fn owed_bytes(&mut self) -> usize {
        if self.splices_counted < self.out.splices.len() {
            let new = &self.out.splices[self.splices_counted..];
            self.splice_bytes += new.iter().map(|s| s.value.len()).sum::<usize>();
            self.splices_counted = self.out.splices.len();
        }
        self.out.bytes.len() + self.splice_bytes + self.early.wire_bytes() + self.piece_bytes
    }

    /// Allocated bytes, large values not counted.
    pub fn held_bytes(&self) -> usize {
        let slots = self.slots.capacity() * size_of::<Slot<J>>();
        let pieces: usize = self.pieces.iter().map(|piece| piece.bytes.capacity()).sum();
        self.out.bytes.capacity() + self.spare.capacity() + slots + self.early.held_bytes() + pieces
    }

    /// True if a send could start.
    #[inline]
    pub fn is_ready(&self) -> bool {
        !self.out.is_empty() || !self.pieces.is_empty()
    }

    /// True if what is ready has no large value and fewer bytes than `bytes_max`: not worth a send if more is about to
    /// come.
    #[inline]
    pub fn is_short(&self, bytes_max: usize) -> bool {
        self.out.bytes.len() < bytes_max && self.out.splices.is_empty() && self.pieces.is_empty()
    }

    /// Takes what is ready for one send.
    #[inline]
    pub fn take(&mut self) -> Outgoing {
        if self.out.splices.len() > SPLICES_PER_SEND || !self.pieces.is_empty() {
            return self.take_piece();
        }
        let bytes = std::mem::replace(&mut self.out.bytes, std::mem::take(&mut self.spare));
        debug_assert!(self.out.bytes.is_empty());
        let splices = if self.out.splices.is_empty() { Vec::new() } else { self.take_splices() };
        Outgoing { bytes, splices, sent: 0 }
    }

    #[cold]
    fn take_splices(&mut self) -> Vec<Splice> {
        self.splices_counted = 0;
        self.splice_bytes = 0;
        self.out.splices.drain(..).map(|Spliced { at, value }| Splice { at, value }).collect()
    }

    #[cold]
    fn take_piece(&mut self) -> Outgoing {
        if self.pieces.is_empty() {
            self.cut();
        }
        let piece = self.pieces.pop_front().expect("a reply with values has at least one piece");
        self.piece_bytes -= piece.len();
        piece
    }

    /// Cuts `out` into pieces, once: linear in its length.
    fn cut(&mut self) {
        let bytes = std::mem::take(&mut self.out.bytes);
        let splices = self.take_splices();
        let mut from = 0;
        for (index, group) in splices.chunks(SPLICES_PER_SEND).enumerate() {
            let is_last = (index + 1) * SPLICES_PER_SEND >= splices.len();
            let to = if is_last { bytes.len() } else { splices[(index + 1) * SPLICES_PER_SEND - 1].at };
            let group = group.iter().map(|splice| Splice { at: splice.at - from, value: splice.value.clone() });
            let piece = Outgoing { bytes: bytes[from..to].to_vec(), splices: group.collect(), sent: 0 };
            self.piece_bytes += piece.len();
            self.pieces.push_back(piece);
            from = to;
        }
    }

    /// Calls `each` with everything that is owed, up to the first long command, and not taken yet, in wire order. For
    /// the simulator: it judges replies in the tick in which they are encoded.
    pub fn for_each_owed(&self, mut each: impl FnMut(&[u8])) {
        let mut in_wire_order = |bytes: &[u8], splices: &mut dyn Iterator<Item = (usize, &Bytes)>| {
            let mut from = 0;
            for (at, value) in splices {
                each(&bytes[from..at]);
                each(value);
                from = at;
            }
            each(&bytes[from..]);
        };
        for piece in &self.pieces {
            in_wire_order(&piece.bytes, &mut piece.splices.iter().map(|splice| (splice.at, &splice.value)));
        }
        in_wire_order(&self.out.bytes, &mut self.out.splices.iter().map(|spliced| (spliced.at, &spliced.value)));
    }

    /// Gives the buffer of a finished send back.
    #[inline]
    pub fn give_back(&mut self, mut sent: Outgoing) {
        sent.clear();
        if sent.bytes.capacity() > KEPT_BYTES_MAX {
            return;
        }
        // `take` may have left `out` without a buffer: then the returned one serves at once.
        if self.out.bytes.capacity() == 0 {
            self.out.bytes = sent.bytes;
        } else {
            self.spare = sent.bytes;
        }
    }

    /// Gives the empty buffers back.
    pub fn rest(&mut self) {
        self.spare = Vec::new();
        if self.slots.is_empty() {
            self.slots = VecDeque::new();
            self.early = EarlyReplies::default();
        }
        if self.out.is_empty() {
            self.out = Encoded::default();
        }
    }

    /// Drops everything that is owed.
    pub fn clear(&mut self) {
        // Numbers go on: what other cores still answer must find no slot.
        let front = SlotNumber(self.front.0.wrapping_add(self.slots.len() as u32));
        *self = Replies { front, ..Replies::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wire(out: &Outgoing) -> Vec<u8> {
        let (mut wire, mut from) = (Vec::new(), 0);
        for splice in &out.splices {
            wire.extend_from_slice(&out.bytes[from..splice.at]);
            wire.extend_from_slice(&splice.value);
            from = splice.at;
        }
        wire.extend_from_slice(&out.bytes[from..]);
        wire
    }

    fn large(replies: &mut Replies<()>, value: &'static [u8]) {
        let tail = replies.tail();
        let at = tail.bytes.len();
        tail.splices.push(Spliced { at, value: Bytes::from_static(value) });
    }

    #[test]
    fn replies_behind_a_waiting_slot_wait_with_it() {
        let mut replies = Replies::<()>::default();
        replies.tail().bytes.extend_from_slice(b"a");
        replies.wait_for(());
        replies.tail().bytes.extend_from_slice(b"c");
        large(&mut replies, b"LARGE");
        replies.tail().bytes.extend_from_slice(b"d");
        assert_eq!(wire(&replies.take()), b"a");
        assert!(!replies.is_ready());
        replies.job_done(Encoded { bytes: b"b".to_vec(), splices: Vec::new() });
        assert_eq!(replies.owed_bytes(), "bcLARGEd".len());
        assert_eq!(wire(&replies.take()), b"bcLARGEd");
        assert!(!replies.is_waiting());
    }

    /// QUIT was held back by a script, and what the client had sent behind it ran.
    #[test]
    fn nothing_that_waits_runs_behind_the_last_reply() {
        let mut replies = Replies::<()>::default();
        replies.wait_for(());
        replies.wait_for(());
        replies.job_done(Encoded { bytes: b"OK".to_vec(), splices: Vec::new() });
        replies.forget_waiting();
        assert_eq!(wire(&replies.take()), b"OK");
        assert!(!replies.is_waiting());
    }

    /// A monitor's RESET was held back by a pause; a line came behind its answer and was taken for the next one.
    #[test]
    fn what_is_no_reply_does_not_wait() {
        let mut replies = Replies::<()>::default();
        replies.tail().bytes.extend_from_slice(b"a");
        replies.wait_for(());
        replies.between_replies().unwrap().bytes.extend_from_slice(b"line");
        replies.job_done(Encoded { bytes: b"b".to_vec(), splices: Vec::new() });
        assert_eq!(wire(&replies.take()), b"alineb");
    }

    /// A monitor asked for keys of two cores; its line of that very request came between the elements.
    #[test]
    fn what_is_no_reply_does_not_come_within_one() {
        let mut replies = Replies::<()>::default();
        replies.tail().bytes.extend_from_slice(b"*2 a ");
        let slot = replies.wait_for_away(false);
        replies.between_replies().unwrap().bytes.extend_from_slice(b"line");
        replies.wait_for(());
        assert!(replies.between_replies().is_none(), "it is dropped");
        replies.deliver(slot, b"b ", std::iter::empty());
        assert_eq!(wire(&replies.take()), b"*2 a b line");
    }

    /// A key is on another core, and behind it a command waits that may take for ever.
    #[test]
    fn a_message_comes_behind_what_is_on_its_way_and_before_what_may_take_long() {
        let mut replies = Replies::<()>::default();
        let slot = replies.wait_for_away(false);
        replies.wait_for(());
        replies.put_between(&Bytes::from_static(b"message "));
        replies.deliver(slot, b"value ", std::iter::empty());
        assert_eq!(wire(&replies.take()), b"value message ");
        replies.put_between(&Bytes::from_static(b"another "));
        replies.put_behind_reads(&Bytes::from_static(b" behind"), |()| true);
        replies.job_done(Encoded { bytes: b"done".to_vec(), splices: Vec::new() });
        assert_eq!(wire(&replies.take()), b"another done behind");
    }

    /// Large ones are shared by all who get them, not copied.
    #[test]
    fn a_large_message_keeps_its_place_behind_what_other_cores_have() {
        let message = Bytes::from([vec![b'm'; SHARED_BYTES_MIN], b"\r\n".to_vec()].concat());
        let mut replies = Replies::<()>::default();
        let slots = [replies.wait_for_away(false), replies.wait_for_away(false)];
        replies.put_between(&message);
        replies.deliver(slots[1], b"second ", std::iter::empty());
        replies.deliver(slots[0], b"first ", std::iter::empty());
        assert!(wire(&replies.take()) == [b"first second ", &message[..]].concat());
    }

    #[test]
    fn a_reply_with_many_values_goes_out_in_pieces_and_in_order() {
        for count in [1, 31, 32, 33, 64, 65, 1000] {
            let mut replies = Replies::<()>::default();
            let mut expected = Vec::new();
            for i in 0..count {
                let head = format!("<{i}>").into_bytes();
                expected.extend_from_slice(&head);
                expected.extend_from_slice(b"LARGE");
                replies.tail().bytes.extend_from_slice(&head);
                large(&mut replies, b"LARGE");
            }
            replies.tail().bytes.extend_from_slice(b"end");
            expected.extend_from_slice(b"end");
            assert_eq!(replies.owed_bytes(), expected.len());
            let mut got = Vec::new();
            while replies.is_ready() {
                let mut owed = Vec::new();
                replies.for_each_owed(|piece| owed.extend_from_slice(piece));
                assert!(owed == expected[got.len()..], "owed after {} bytes", got.len());
                let piece = replies.take();
                assert!(piece.splices.len() <= SPLICES_PER_SEND);
                got.extend(wire(&piece));
                assert_eq!(replies.owed_bytes(), expected.len() - got.len());
            }
            assert!(got == expected, "{count} values");
        }
    }

    #[test]
    fn owed_bytes_count_spliced_values_once() {
        let mut replies = Replies::<()>::default();
        large(&mut replies, b"0123456789");
        assert_eq!(replies.owed_bytes(), 10);
        large(&mut replies, b"01234");
        assert_eq!(replies.owed_bytes(), 15);
        assert_eq!(replies.owed_bytes(), 15);
        drop(replies.take());
        assert_eq!(replies.owed_bytes(), 0);
    }
}
