//! A connection's outstanding replies, in request order.
//!
//! ```text
//! [ out ............ ] [ Job ]      [ Ready ... ] [ Pending ] [ Pending ] [ Ready ... ]
//!   can be sent now      front slot   finished      waiting for another core, a node or the SSD
//! ```
//!
//! A slot here is a position in the reply order, not a hash slot. Slots are numbered, and a reply that arrives later
//! carries the number of its slot. A plain pipeline needs no slot per request: it is one *run*, until something else
//! comes between its replies.
//!
//! Invariants
//! - Replies are sent in request order. Those encoded after an unfinished slot wait in the reorder buffer.
//! - While there are no slots, replies are encoded straight into `out` and nothing here allocates. With slots, it
//!   allocates only when their number reaches a new peak.
//!
//! Absent on purpose: sockets and limits. `reactor::clients::lifecycle` decides when to send, pause or close.

use std::collections::VecDeque;

use bytes::Bytes;
use cache::{Caller, Job, Pushed};
use protocol::{Piece, Spliced};
use uring::{Outgoing, Splice, Token};

use crate::connection::pieces::{Pieces, SPLICES_PER_SEND};
use crate::connection::reorder::{ReorderBuffer, Span};

/// An emptied buffer with a larger capacity is freed instead of reused.
const KEPT_BYTES_MAX: usize = 256 * 1024;

const OK: &[u8] = b"+OK\r\n";
const ARRAY_TOO_LARGE: &[u8] = b"-OOM the values of these keys do not fit into memory together; ask for fewer\r\n";

/// Encoded replies. Large values are not copied into `bytes`: each is a splice, a reference that is inserted at its
/// position when the replies are sent.
#[derive(Debug, Default)]
pub struct Encoded {
    /// Encoded bytes.
    pub bytes: Vec<u8>,
    /// Large values, ordered by position.
    pub splices: Vec<Spliced>,
}

impl Encoded {
    /// Moves the contents of `other` to the end.
    fn append(&mut self, other: &mut Encoded) {
        let base = self.bytes.len();
        self.bytes.append(&mut other.bytes);
        self.splices.extend(other.splices.drain(..).map(|s| Spliced { at: s.at + base, ..s }));
    }

    /// Appends a reply. The positions in `splices` are relative to the start of `bytes`.
    #[inline]
    pub fn extend(&mut self, bytes: &[u8], splices: impl Iterator<Item = Spliced>) {
        let base = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        self.splices.extend(splices.map(|s| Spliced { at: s.at + base, ..s }));
    }

    /// Allocated bytes, without the large values themselves.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.bytes.capacity() + self.splices.capacity() * size_of::<Spliced>()
    }

    fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.splices.is_empty()
    }
}

/// A position in the reply order.
enum Slot<J> {
    /// A job that has not finished.
    Job(J),
    /// A request that is waiting for another core, another node or a fetch.
    Pending {
        /// The client does not want the reply.
        is_silent: bool,
        /// If it is an element of an `Array`, how many slots before it that is; otherwise 0.
        array_distance: u32,
    },
    /// `Replies::run_length` pending requests, none of them silent. It is only ever the sole slot.
    Run,
    /// The header of an array whose elements are in the next slots. It holds them back until none can fail any more.
    Array(Box<Array>),
    /// A request that was split into parts, whose integer replies are summed.
    Sum(Sum),
    /// Finished replies.
    Ready(Span),
}

/// The messages and jobs that were queued after the front job.
pub struct Queued<J>(Vec<(Encoded, Option<J>)>);

/// The reply to a request whose parts run on several cores.
#[derive(Debug, Default)]
struct Sum {
    total: i64,
    parts_left: u32,
    is_silent: bool,
    /// A part has replied `+OK`, which replaces the sum.
    is_ok: bool,
    /// The first error among the parts' replies, or else the first other status. It replaces both.
    line: Option<Box<Bytes>>,
}

#[derive(Debug, Default)]
struct Array {
    length: usize,
    /// How many slots its elements take; `None` while they are being added.
    slot_count: Option<usize>,
    pending_count: usize,
    /// How many more bytes the elements that arrive later may have.
    room_bytes: usize,
    /// The first element that was an error, which replaces the whole array.
    error: Option<Vec<u8>>,
}

impl Sum {
    /// Adds the reply to a part.
    #[inline]
    fn add(&mut self, reply: &[u8]) {
        self.parts_left -= 1;
        if reply == OK {
            self.is_ok = true;
            return;
        }
        let number = reply.strip_prefix(b":").and_then(|rest| rest.strip_suffix(b"\r\n"));
        let number =
            number.and_then(|digits| str::from_utf8(digits).ok()).and_then(|digits| digits.parse::<i64>().ok());
        match number {
            Some(number) => self.total = self.total.wrapping_add(number),
            None => match (reply.first(), self.line.as_ref().map(|line| &line[..])) {
                (Some(b'+' | b'-'), None) | (Some(b'-'), Some([b'+', ..])) => {
                    self.line = Some(Box::new(Bytes::copy_from_slice(reply)))
                }
                _ => {}
            },
        }
    }

    /// Passes the reply to `take`.
    #[inline]
    fn with_reply<T>(&self, take: impl FnOnce(&[u8]) -> T) -> T {
        let number;
        take(match &self.line {
            _ if self.is_silent => b"",
            Some(line) => line,
            None if self.is_ok => OK,
            None => {
                number = [b":", itoa::Buffer::new().format(self.total).as_bytes(), b"\r\n"].concat();
                &number
            }
        })
    }
}

/// The number of a slot. It wraps around, but a connection has far fewer than 2^32 slots at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotNumber(pub u32);

/// Identifies the client of a request that completes later, and the position of its reply.
#[derive(Clone, Copy, Debug)]
pub struct ReplyTarget {
    /// The client's connection.
    pub token: Token,
    /// The reserved slot.
    pub slot: SlotNumber,
    /// The session state that the request executes with.
    pub caller: Caller,
}

/// A connection's outstanding replies. `J` is the job type, which tests replace.
pub struct Replies<J = Box<Job>> {
    out: Encoded,
    slots: VecDeque<Slot<J>>,
    /// The number of the front slot.
    front: SlotNumber,
    /// The number of `Job` slots.
    jobs: usize,
    /// The number of `Pending`, `Sum` and `Array` slots.
    pending: usize,
    /// The number of slots that `Slot::Run` stands for; 0 without one.
    run_length: u32,
    /// Finished replies after the front slot.
    reorder: ReorderBuffer,
    /// How many of the large values in `out` are already included in `splice_bytes`.
    splices_counted: usize,
    splice_bytes: usize,
    /// The part of `splice_bytes` that nothing else refers to.
    unshared_bytes: usize,
    /// The buffer of the last send, for reuse.
    spare: Vec<u8>,
    /// Output that is sent before `out`. Never empty.
    pieces: Option<Box<Pieces>>,
}

impl Replies<Box<Job>> {
    /// Bytes allocated by the jobs.
    pub fn job_bytes(&self) -> usize {
        self.jobs().map(|job| job.held_bytes()).sum()
    }

    /// Reply bytes that the jobs have produced so far.
    #[inline]
    pub fn job_reply_bytes(&self) -> usize {
        if self.jobs == 0 { 0 } else { self.jobs().map(|job| job.reply_bytes()).sum() }
    }

    fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.slots.iter().filter_map(|slot| match slot {
            Slot::Job(job) => Some(&**job),
            Slot::Ready(_) | Slot::Pending { .. } | Slot::Run | Slot::Sum(_) | Slot::Array(_) => None,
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
            pending: 0,
            run_length: 0,
            reorder: ReorderBuffer::default(),
            splices_counted: 0,
            splice_bytes: 0,
            spare: Vec::new(),
            unshared_bytes: 0,
            pieces: None,
        }
    }
}

impl<J> Replies<J> {
    /// The buffer for encoding the next reply.
    #[inline]
    pub fn tail(&mut self) -> &mut Encoded {
        if self.slots.is_empty() {
            return &mut self.out;
        }
        self.reorder.tail()
    }

    /// The buffer for out-of-band output, such as MONITOR lines. Normally the output goes after the finished replies
    /// and before those of jobs. While requests are pending, a reply may be half written, so the output goes to the
    /// very end instead. Returns `None` if requests are pending and a job is queued too.
    pub fn between_replies(&mut self) -> Option<&mut Encoded> {
        match (self.pending, self.jobs) {
            (0, _) => Some(&mut self.out),
            (_, 0) => Some(self.tail()),
            _ => None,
        }
    }

    /// Queues an out-of-band message at a reply boundary. Unlike `between_replies`, this always succeeds.
    pub fn push_message(&mut self, message: &Pushed) {
        if let Some(out) = self.between_replies() {
            // The buffers of all subscribers grow at the same moment, so doubling them would double their account.
            let length = out.bytes.len();
            if length + message.bytes.len() > out.bytes.capacity() && length < KEPT_BYTES_MAX {
                out.bytes.reserve_exact(message.bytes.len() + length / 4);
            }
            return out.extend(&message.bytes, message.splices());
        }
        // Insert the message after the pending replies, but before the first job, which may take long.
        self.insert(self.first_job_at().expect("a job is queued"), message);
    }

    /// Queues a pub/sub message like `push_message`, but after a job that confirms a subscription, and after the
    /// messages that already wait for that job.
    pub fn push_after_confirmation(&mut self, message: &Pushed, subscribes: impl Fn(&J) -> bool) {
        let confirms = |slot: &Slot<J>| matches!(slot, Slot::Job(job) if subscribes(job));
        let Some(at) = self.first_job_at().filter(|at| confirms(&self.slots[*at])) else {
            return self.push_message(message);
        };
        match self.slots.range(at + 1..).position(|slot| matches!(slot, Slot::Job(_))) {
            Some(between) => self.insert(at + 1 + between, message),
            None => self.tail().extend(&message.bytes, message.splices()),
        }
    }

    /// Queues a client tracking invalidation like `push_message`, but after the first job if that job may have read the
    /// invalidated keys.
    pub fn push_after_reads(&mut self, message: &Pushed, has_read: impl Fn(&J) -> bool) {
        match self.first_job_at() {
            Some(at) if matches!(&self.slots[at], Slot::Job(job) if has_read(job)) => self.insert(at + 1, message),
            Some(_) | None => self.push_message(message),
        }
    }

    fn first_job_at(&self) -> Option<usize> {
        if self.jobs == 0 {
            return None;
        }
        self.slots.iter().position(|slot| matches!(slot, Slot::Job(_)))
    }

    /// Inserts a message before slot `at`. This renumbers the later slots, which is safe: no request starts after a
    /// job, so no reply is on its way to them.
    fn insert(&mut self, at: usize, message: &Pushed) {
        self.close_tail();
        let part = self.reorder.put(&message.bytes, message.splices());
        self.slots.insert(at, Slot::Ready(part));
    }

    /// Queues a job.
    pub fn push_job(&mut self, job: J) {
        self.jobs += 1;
        self.push(Slot::Job(job));
    }

    /// Reserves a slot for a reply that arrives later.
    #[inline(always)]
    pub fn reserve(&mut self, is_silent: bool) -> SlotNumber {
        self.pending += 1;
        if is_silent || self.run_length == 0 || self.reorder.has_open_span() {
            return self.reserve_slot(is_silent);
        }
        self.run_length += 1;
        SlotNumber(self.front.0.wrapping_add(self.run_length - 1))
    }

    #[inline(never)]
    fn reserve_slot(&mut self, is_silent: bool) -> SlotNumber {
        if is_silent || !self.slots.is_empty() {
            return self.push(Slot::Pending { is_silent, array_distance: 0 });
        }
        self.slots.push_back(Slot::Run);
        self.run_length = 1;
        self.front
    }

    /// Has `write` append the replies to `count` requests, if those are the next and nothing is between them.
    #[inline(always)]
    pub fn deliver_run(&mut self, first: SlotNumber, count: usize, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        if first != self.front || count > self.run_length as usize {
            return false;
        }
        write(&mut self.out.bytes);
        self.front.0 = self.front.0.wrapping_add(count as u32);
        (self.pending, self.run_length) = (self.pending - count, self.run_length - count as u32);
        if self.run_length == 0 {
            self.slots.clear();
            if self.reorder.has_open_span() {
                self.reorder.take_rest(&mut self.out);
            }
        }
        true
    }

    /// Replaces a run with one slot for each request.
    #[inline]
    fn split_run(&mut self) {
        if self.run_length > 0 {
            self.split_run_now();
        }
    }

    #[inline(never)]
    fn split_run_now(&mut self) {
        self.slots.clear();
        let pending = || Slot::Pending { is_silent: false, array_distance: 0 };
        self.slots.resize_with(std::mem::take(&mut self.run_length) as usize, pending);
    }

    /// Begins an array that fails as a whole if a reserved element does. Until `end_array`, all replies are its
    /// elements.
    pub fn begin_array(&mut self, length: usize, room_bytes: usize) -> SlotNumber {
        self.pending += 1;
        self.push(Slot::Array(Box::new(Array { length, room_bytes, ..Array::default() })))
    }

    /// Makes the slot that was reserved last an element of the open array.
    pub fn add_to_array(&mut self, array: SlotNumber) {
        let index = array.0.wrapping_sub(self.front.0) as usize;
        let distance = self.slots.len().saturating_sub(index + 1) as u32;
        if let Some(Slot::Pending { array_distance, .. }) = self.slots.back_mut() {
            *array_distance = distance;
        }
        if let Some(Slot::Array(array)) = self.slots.get_mut(index) {
            array.pending_count += 1;
        }
    }

    /// Ends the open array.
    pub fn end_array(&mut self, array: SlotNumber) {
        self.close_tail();
        let (index, count) = (array.0.wrapping_sub(self.front.0) as usize, self.slots.len());
        if let Some(Slot::Array(array)) = self.slots.get_mut(index) {
            array.slot_count = Some(count - index - 1);
            self.complete_array(index);
        }
    }

    /// Completes the array at `index`, if all its elements are there. Returns true if it was the front slot.
    fn complete_array(&mut self, index: usize) -> bool {
        let Slot::Array(array) = &mut self.slots[index] else { return false };
        let (Some(slot_count), 0) = (array.slot_count, array.pending_count) else { return false };
        let Some(error) = array.error.take() else {
            let header = format!("*{}\r\n", array.length);
            return self.complete(index, header.as_bytes(), std::iter::empty());
        };
        self.close_tail();
        for element in index + 1..=index + slot_count {
            if let Slot::Ready(part) = self.slots[element] {
                self.reorder.take(part, &mut Encoded::default());
                self.slots[element] = Slot::Ready(self.reorder.put(b"", std::iter::empty()));
            }
        }
        self.complete(index, &error, std::iter::empty())
    }

    #[cold]
    fn deliver_element(
        &mut self,
        [index, array_index]: [usize; 2],
        bytes: &[u8],
        splices: impl Iterator<Item = Spliced>,
    ) -> bool {
        let Slot::Array(array) = &mut self.slots[array_index] else { unreachable!("an array outlasts its elements") };
        let splices = Vec::from_iter(splices);
        let room = array.room_bytes.checked_sub(bytes.len() + splices.iter().map(Spliced::wire_bytes).sum::<usize>());
        let error = if bytes.starts_with(b"-") { Some(bytes) } else { room.is_none().then_some(ARRAY_TOO_LARGE) };
        array.error = array.error.take().or_else(|| error.map(Vec::from));
        (array.room_bytes, array.pending_count) = (room.unwrap_or(0), array.pending_count - 1);
        match array.error {
            Some(_) => self.complete(index, b"", std::iter::empty()),
            None => self.complete(index, bytes, splices.into_iter()),
        };
        self.complete_array(array_index)
    }

    /// Reserves a slot for the sum of `parts` replies.
    pub fn reserve_sum(&mut self, parts: usize, is_silent: bool) -> SlotNumber {
        self.pending += 1;
        self.push(Slot::Sum(Sum { parts_left: parts as u32, is_silent, ..Sum::default() }))
    }

    /// Makes the sum in slot `number` wait for `count` more replies.
    pub fn add_parts(&mut self, number: SlotNumber, count: usize) {
        if let Some(Slot::Sum(sum)) = self.slots.get_mut(number.0.wrapping_sub(self.front.0) as usize) {
            sum.parts_left += count as u32;
        }
    }

    /// Gives the replies after the last slot a slot of their own.
    #[inline]
    fn close_tail(&mut self) {
        if let Some(open) = self.reorder.close() {
            self.slots.push_back(Slot::Ready(open));
        }
    }

    #[inline(always)]
    fn push(&mut self, slot: Slot<J>) -> SlotNumber {
        self.split_run();
        self.close_tail();
        self.slots.push_back(slot);
        SlotNumber(self.front.0.wrapping_add(self.slots.len() as u32 - 1))
    }

    /// The size of the replies, if all are finished and none refers to a large value.
    #[inline]
    pub fn plain_bytes(&self) -> Option<usize> {
        (self.slots.is_empty() && self.out.splices.is_empty() && self.pieces.is_none()).then_some(self.out.bytes.len())
    }

    /// True while some reply is unfinished.
    pub fn is_waiting(&self) -> bool {
        !self.slots.is_empty()
    }

    /// The number after that of the last slot.
    pub fn end(&self) -> SlotNumber {
        SlotNumber(self.front.0.wrapping_add(self.run_length.max(self.slots.len() as u32)))
    }

    /// True if the replies of all slots before `number` are finished.
    pub fn has_reached(&self, number: SlotNumber) -> bool {
        self.front.0.wrapping_sub(number.0).cast_signed() >= 0
    }

    /// True if the only outstanding reply is that of one job.
    pub fn is_one_job(&self) -> bool {
        self.jobs == 1 && self.slots.len() == 1 && !self.is_ready()
    }

    /// True while a job is queued. Later requests must not run.
    #[inline]
    pub fn is_blocked(&self) -> bool {
        self.jobs > 0
    }

    /// The number of requests whose replies have not arrived.
    #[inline]
    pub fn pending_count(&self) -> usize {
        self.pending
    }

    /// Fills slot `number` with its reply, or with one part of a sum. A reply for a slot that no longer exists is
    /// dropped. Returns true if this completed the front slot, and so released the finished replies after it.
    #[inline]
    pub fn deliver(&mut self, number: SlotNumber, bytes: &[u8], splices: impl Iterator<Item = Spliced>) -> bool {
        self.split_run();
        let index = number.0.wrapping_sub(self.front.0) as usize;
        match self.slots.get_mut(index) {
            Some(Slot::Pending { is_silent: false, array_distance: 0 }) => self.complete(index, bytes, splices),
            Some(&mut Slot::Pending { is_silent: false, array_distance }) => {
                self.deliver_element([index, index - array_distance as usize], bytes, splices)
            }
            Some(Slot::Pending { is_silent: true, .. }) => self.complete(index, b"", std::iter::empty()),
            Some(Slot::Sum(sum)) => {
                sum.add(bytes);
                if sum.parts_left > 0 {
                    return false;
                }
                std::mem::take(sum).with_reply(|reply| self.complete(index, reply, std::iter::empty()))
            }
            Some(Slot::Job(_) | Slot::Ready(_) | Slot::Run | Slot::Array(_)) | None => false,
        }
    }

    /// Completes the slot at `index`.
    #[inline]
    fn complete(&mut self, index: usize, bytes: &[u8], splices: impl Iterator<Item = Spliced>) -> bool {
        self.pending -= 1;
        if index == 0 {
            self.pop();
            self.out.extend(bytes, splices);
            self.release();
            return true;
        }
        self.close_tail();
        self.slots[index] = Slot::Ready(self.reorder.put(bytes, splices));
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
            self.reorder.take(part, &mut self.out);
            self.pop();
        }
        if self.slots.is_empty() {
            self.reorder.take_rest(&mut self.out);
        } else if self.reorder.is_sparse() {
            self.reorder.compact(self.slots.iter_mut().filter_map(|slot| match slot {
                Slot::Ready(part) => Some(part),
                Slot::Job(_) | Slot::Pending { .. } | Slot::Run | Slot::Sum(_) | Slot::Array(_) => None,
            }));
        }
    }

    /// The job in the front slot, if any.
    pub fn job(&mut self) -> Option<&mut J> {
        match self.slots.front_mut() {
            Some(Slot::Job(job)) => Some(job),
            Some(Slot::Ready(_) | Slot::Pending { .. } | Slot::Run | Slot::Sum(_) | Slot::Array(_)) | None => None,
        }
    }

    /// Releases a part of the front job's reply.
    pub fn job_wrote(&mut self, part: &mut Encoded) {
        self.out.append(part);
    }

    /// Replaces the front job with its reply, and releases the finished replies after it.
    pub fn job_done(&mut self, mut reply: Encoded) {
        let front = self.pop();
        assert!(matches!(front, Some(Slot::Job(_))), "the front slot is a job");
        self.jobs -= 1;
        self.out.append(&mut reply);
        self.release();
    }

    /// Removes everything after the front job, so that the per-key parts of the job's request can reserve their slots
    /// first. `requeue` puts it back.
    pub fn take_queued(&mut self) -> Queued<J> {
        self.close_tail();
        self.jobs = 1;
        let taken = self.slots.drain(1..).map(|slot| {
            let mut encoded = Encoded::default();
            match slot {
                Slot::Job(job) => return (encoded, Some(job)),
                Slot::Ready(part) => self.reorder.take(part, &mut encoded),
                Slot::Pending { .. } | Slot::Run | Slot::Sum(_) | Slot::Array(_) => {
                    unreachable!("no request starts after a job")
                }
            }
            (encoded, None)
        });
        Queued(taken.collect())
    }

    /// Appends what `take_queued` removed.
    pub fn requeue(&mut self, queued: Queued<J>) {
        for (mut encoded, job) in queued.0 {
            self.tail().append(&mut encoded);
            job.into_iter().for_each(|job| self.push_job(job));
        }
    }

    /// Drops the trailing jobs, which must not run once the connection is closing.
    pub fn drop_queued_jobs(&mut self) {
        while let Some(Slot::Job(_)) = self.slots.back() {
            self.slots.pop_back();
            self.jobs -= 1;
        }
    }

    /// The size on the wire of the encoded replies that have not been taken for a send.
    #[inline]
    pub fn encoded_bytes(&mut self) -> usize {
        if self.splices_counted < self.out.splices.len() {
            for new in &self.out.splices[self.splices_counted..] {
                self.splice_bytes += new.wire_bytes();
                self.unshared_bytes += if new.value.is_unique() { new.value.len() } else { 0 };
            }
            self.splices_counted = self.out.splices.len();
        }
        self.out.bytes.len()
            + self.splice_bytes
            + self.reorder.wire_bytes()
            + self.pieces.as_ref().map_or(0, |it| it.wire_bytes())
    }

    /// Allocated bytes, without the large values that are shared. `encoded_bytes` counts the others.
    pub fn held_bytes(&self) -> usize {
        let slots = self.slots.capacity() * size_of::<Slot<J>>();
        let pieces = self.unshared_bytes + self.pieces.as_ref().map_or(0, |pieces| pieces.held_bytes());
        self.out.held_bytes() + self.spare.capacity() + slots + self.reorder.held_bytes() + pieces
    }

    /// True if there is output to send. A long reply among it may have to be written first.
    #[inline]
    pub fn is_ready(&self) -> bool {
        !self.out.is_empty() || self.pieces.is_some()
    }

    /// True if the sendable replies are shorter than `bytes_max` and have no large value.
    #[inline]
    pub fn is_short(&self, bytes_max: usize) -> bool {
        self.out.bytes.len() < bytes_max && self.out.splices.is_empty() && self.pieces.is_none()
    }

    /// Takes the data for the next send. It is empty if a long reply has to be written first.
    #[inline]
    pub fn take(&mut self) -> Outgoing {
        if !self.out.splices.is_empty() || self.pieces.is_some() {
            return self.take_with_splices();
        }
        Outgoing { bytes: self.take_bytes(), splices: Vec::new(), sent: 0 }
    }

    #[inline]
    fn take_bytes(&mut self) -> Vec<u8> {
        debug_assert!(self.spare.is_empty());
        std::mem::replace(&mut self.out.bytes, std::mem::take(&mut self.spare))
    }

    #[cold]
    fn take_with_splices(&mut self) -> Outgoing {
        // A long reply can end without a last chunk. No completion would then lead to the replies behind it.
        self.pieces.take_if(|pieces| pieces.is_empty());
        if self.pieces.is_none() {
            if self.out.splices.len() <= SPLICES_PER_SEND && !self.has_deferred_output() {
                (self.splices_counted, self.splice_bytes, self.unshared_bytes) = (0, 0, 0);
                let splices =
                    self.out.splices.drain(..).map(|Spliced { at, value, .. }| Splice { at, value }).collect();
                return Outgoing { bytes: self.take_bytes(), splices, sent: 0 };
            }
            self.move_to_pieces();
        }
        let piece = self.pieces.as_mut().and_then(|pieces| pieces.take());
        self.pieces.take_if(|pieces| pieces.is_empty());
        debug_assert!(piece.is_some() || self.pieces.is_some() || self.out.is_empty(), "output is left behind");
        piece.unwrap_or_default()
    }

    fn has_deferred_output(&self) -> bool {
        self.out.splices.iter().any(|spliced| spliced.deferred.is_some())
    }

    fn move_to_pieces(&mut self) {
        (self.splices_counted, self.splice_bytes, self.unshared_bytes) = (0, 0, 0);
        let piece = Piece { bytes: self.take_bytes(), splices: std::mem::take(&mut self.out.splices) };
        self.pieces.get_or_insert_default().push(piece);
    }

    /// The output that takes several sends, if there is any.
    #[inline]
    pub fn pieces(&mut self) -> Option<&mut Pieces> {
        self.pieces.as_deref_mut()
    }

    /// Like `Pieces::hurry`, also for the long replies that wait behind a send.
    pub fn hurry(&mut self, before_us: u64, bytes_max: usize) -> bool {
        if self.has_deferred_output() {
            self.move_to_pieces();
        }
        self.pieces().is_some_and(|pieces| pieces.hurry(before_us, bytes_max))
    }

    /// Calls `each` with the sendable bytes that have not been taken, in wire order. The simulator uses this to check
    /// replies in the tick that encodes them.
    pub fn for_each_unsent(&self, mut each: impl FnMut(&[u8])) {
        if self.pieces.is_none() && self.out.splices.is_empty() {
            return each(&self.out.bytes);
        }
        let mut tail = Pieces::default();
        tail.push(Piece { bytes: self.out.bytes.clone(), splices: self.out.splices.clone() });
        self.pieces.as_deref().into_iter().chain([&tail]).for_each(|pieces| pieces.for_each(&mut each));
    }

    /// Keeps the buffer of a finished send for reuse.
    #[inline(always)]
    pub fn recycle(&mut self, mut sent: Outgoing) {
        sent.bytes.clear();
        if sent.bytes.capacity() > KEPT_BYTES_MAX {
            return;
        }
        // If `take` left `out` without a buffer, use this one right away.
        if self.out.bytes.capacity() == 0 {
            self.out.bytes = sent.bytes;
        } else {
            self.spare = sent.bytes;
        }
    }

    /// Frees the empty buffers.
    pub fn shrink(&mut self) {
        self.spare = Vec::new();
        if self.slots.is_empty() {
            self.slots = VecDeque::new();
            self.reorder = ReorderBuffer::default();
        }
        if self.out.is_empty() {
            self.out = Encoded::default();
        }
    }

    /// Drops the replies that could be sent.
    pub fn discard_ready(&mut self) {
        (self.out, self.pieces) = (Encoded::default(), None);
        (self.splices_counted, self.splice_bytes, self.unshared_bytes) = (0, 0, 0);
    }

    /// Drops all outstanding replies.
    pub fn clear(&mut self) {
        self.split_run();
        // Continue the slot numbering, so that replies still in flight match no slot.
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
        tail.splices.push(Spliced::new(at, Bytes::from_static(value)));
    }

    #[test]
    fn an_array_is_sent_whole_or_replaced_by_its_first_error() {
        let too_large = format!("<{}>", String::from_utf8_lossy(ARRAY_TOO_LARGE));
        let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        for ((last, expected), order) in [("d", "<*4\r\n[A]bcd>"), ("-e", "<-e>"), ("dd", &too_large)]
            .iter()
            .flat_map(|it| orders.map(|order| (it, order)))
        {
            let mut replies = Replies::<()>::default();
            let (before, array) = (replies.reserve(false), replies.begin_array(4, 2));
            let mut element = |direct: &[u8]| {
                if direct.is_empty() {
                    replies.tail().bytes.push(b'[');
                    large(&mut replies, b"A");
                }
                replies.tail().bytes.extend_from_slice(if direct.is_empty() { b"]" } else { direct });
                let slot = replies.reserve(false);
                replies.add_to_array(array);
                slot
            };
            let late = [(before, "<"), (element(b""), "b"), (element(b"c"), last)];
            replies.end_array(array);
            replies.tail().bytes.push(b'>');
            order.iter().for_each(|at| _ = replies.deliver(late[*at].0, late[*at].1.as_bytes(), std::iter::empty()));
            assert_eq!(replies.encoded_bytes(), expected.len());
            assert_eq!((wire(&replies.take()), replies.pending_count()), (expected.as_bytes().to_vec(), 0));
        }
    }

    #[test]
    fn replies_after_an_unfinished_job_are_held_back() {
        let mut replies = Replies::<()>::default();
        replies.tail().bytes.extend_from_slice(b"a");
        replies.push_job(());
        replies.tail().bytes.extend_from_slice(b"c");
        large(&mut replies, b"LARGE");
        replies.tail().bytes.extend_from_slice(b"d");
        assert_eq!(wire(&replies.take()), b"a");
        assert!(!replies.is_ready());
        replies.job_done(Encoded { bytes: b"b".to_vec(), splices: Vec::new() });
        assert_eq!(replies.encoded_bytes(), "bcLARGEd".len());
        assert_eq!(wire(&replies.take()), b"bcLARGEd");
        assert!(!replies.is_waiting());
    }

    /// After a QUIT that a script delayed, the requests that follow it must not run.
    #[test]
    fn queued_jobs_are_dropped_after_the_last_reply() {
        let mut replies = Replies::<()>::default();
        replies.push_job(());
        replies.push_job(());
        replies.job_done(Encoded { bytes: b"OK".to_vec(), splices: Vec::new() });
        replies.drop_queued_jobs();
        assert_eq!(wire(&replies.take()), b"OK");
        assert!(!replies.is_waiting());
    }

    /// A MONITOR line must not follow the reply to a delayed RESET, where the client would take it for the next reply.
    #[test]
    fn monitor_output_precedes_a_jobs_reply() {
        let mut replies = Replies::<()>::default();
        replies.tail().bytes.extend_from_slice(b"a");
        replies.push_job(());
        replies.between_replies().unwrap().bytes.extend_from_slice(b"line");
        replies.job_done(Encoded { bytes: b"b".to_vec(), splices: Vec::new() });
        assert_eq!(wire(&replies.take()), b"alineb");
    }

    /// A MONITOR line must not land between the elements of a reply that spans two cores.
    #[test]
    fn monitor_output_never_splits_a_reply() {
        let mut replies = Replies::<()>::default();
        replies.tail().bytes.extend_from_slice(b"*2 a ");
        let slot = replies.reserve(false);
        replies.between_replies().unwrap().bytes.extend_from_slice(b"line");
        replies.push_job(());
        assert!(replies.between_replies().is_none(), "it is dropped");
        replies.deliver(slot, b"b ", std::iter::empty());
        assert_eq!(wire(&replies.take()), b"*2 a b line");
    }

    #[test]
    fn a_message_follows_pending_replies_and_precedes_jobs() {
        let mut replies = Replies::<()>::default();
        let slot = replies.reserve(false);
        replies.push_job(());
        replies.push_message(&b"message ".to_vec().into());
        replies.deliver(slot, b"value ", std::iter::empty());
        assert_eq!(wire(&replies.take()), b"value message ");
        replies.push_message(&b"another ".to_vec().into());
        replies.push_after_reads(&b" behind".to_vec().into(), |()| true);
        replies.job_done(Encoded { bytes: b"done".to_vec(), splices: Vec::new() });
        assert_eq!(wire(&replies.take()), b"another done behind");
    }

    /// Large messages are spliced instead of copied.
    #[test]
    fn a_large_message_follows_pending_replies() {
        let message = Pushed { bytes: b"<>".to_vec(), shared: vec![(1, Bytes::from_static(b"shared"))] };
        let mut replies = Replies::<()>::default();
        let slots = [replies.reserve(false), replies.reserve(false)];
        replies.push_message(&message);
        replies.deliver(slots[1], b"second ", std::iter::empty());
        replies.deliver(slots[0], b"first ", std::iter::empty());
        assert_eq!(wire(&replies.take()), b"first second <shared>");
    }

    #[test]
    fn a_reply_with_many_values_is_sent_in_ordered_pieces() {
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
            assert_eq!(replies.encoded_bytes(), expected.len());
            let mut got = Vec::new();
            while replies.is_ready() {
                let mut owed = Vec::new();
                replies.for_each_unsent(|piece| owed.extend_from_slice(piece));
                assert!(owed == expected[got.len()..], "owed after {} bytes", got.len());
                let piece = replies.take();
                assert!(piece.splices.len() <= SPLICES_PER_SEND);
                got.extend(wire(&piece));
                assert_eq!(replies.encoded_bytes(), expected.len() - got.len());
            }
            assert!(got == expected, "{count} values");
        }
    }

    #[test]
    fn encoded_bytes_count_spliced_values_once() {
        let mut replies = Replies::<()>::default();
        large(&mut replies, b"0123456789");
        assert_eq!(replies.encoded_bytes(), 10);
        large(&mut replies, b"01234");
        assert_eq!(replies.encoded_bytes(), 15);
        assert_eq!(replies.encoded_bytes(), 15);
        drop(replies.take());
        assert_eq!(replies.encoded_bytes(), 0);
    }

    #[test]
    fn replies_behind_a_long_reply_that_ended_without_output_are_sent() {
        let mut replies = Replies::<()> { pieces: Some(Box::default()), ..Replies::default() };
        replies.tail().bytes.extend_from_slice(b"behind");
        assert_eq!((wire(&replies.take()), replies.is_ready()), (b"behind".to_vec(), false));
    }
}
