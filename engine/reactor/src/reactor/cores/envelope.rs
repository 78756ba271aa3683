//! An envelope carries one tick's requests to another core, and brings back their replies, both in one buffer.
//!
//! ```text
//! there:  [ header | sender, if it is new | length, argument | length, argument ] [ header | ... ] ...
//! back:   [ reply ] [ reply ] ... [ 0 ] [ end of the first ] [ end of the second ] ...
//! ```
//!
//! Every cache line of an envelope has to move between cores. So whatever the usual request does not need is in
//! `Extras`, which is not even read unless it has been used.
//!
//! Invariants
//! - Ownership moves with the envelope, so only one core touches it at a time.
//! - It returns to the core that sent it, which reuses its allocations.
//!
//! Absent on purpose: queues and credits, which are in `mesh`, and whose replies these are, which is in `reply_order`.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cache::{Attachment, Caller, Grants, Prepared, WaitReason};
use mesh::TicketCell;
use protocol::{Arg, Spliced};
use uring::Token;

use crate::connection::replies::{Encoded, ReplyTarget, SlotNumber};

/// An envelope with this many requests is sent before the tick ends.
pub const COMMANDS_MAX: usize = 512;
/// An envelope with this many bytes of requests is sent before the tick ends.
const BYTES_MAX: usize = 256 * 1024;
/// The capacity that a cleared buffer keeps.
const KEPT_BYTES_MAX: usize = 256 * 1024;
const KEPT_REPEATS_MAX: usize = 64;
/// A larger envelope is worth a wake-up, since its owner can then run it while the sender continues.
const STAND_IN_COMMANDS_MAX: u32 = 128;
const STAND_IN_BYTES_MAX: usize = 64 * 1024;
/// The length that stands for the next argument in `Extras::large`.
const LARGE: u32 = u32::MAX;
/// The bit of a header's argument count that says that a sender follows.
const HAS_SENDER: u32 = 1 << 31;
/// The bits below it have the length of the name in the header, or 0 if that is one of the arguments that follow.
const NAME_SHIFT: u32 = 27;
/// A header has the prepared request, a short name, the slot, the step and the number of arguments that follow.
const HEADER_BYTES: usize = Prepared::PACKED_BYTES + NAME_BYTES + 12;
const NAME_BYTES: usize = size_of::<u64>();
/// A sender is a connection's token and its caller.
const SENDER_BYTES: usize = Caller::PACKED_BYTES + 8;
/// The size of the end of a reply. Large values are spliced, so the replies of an envelope stay far below 4 GiB.
const END_BYTES: usize = size_of::<u32>();

/// A request, as its owner reads it.
#[derive(Debug)]
pub(super) struct Entry {
    pub prepared: Prepared,
    pub slot: SlotNumber,
    /// The number of its command in the batch. The parts of a command have the same.
    pub step: u32,
    pub arg_count: u32,
    /// The index of its sender.
    pub sender: u32,
    /// How many repeats share its reply.
    pub repeat_count: u32,
}

/// A read that is equal to an earlier one, and shares its reply.
#[derive(Debug)]
pub(super) struct Repeat {
    pub target: ReplyTarget,
    /// The index of the earlier one.
    pub of: u32,
}

/// What few envelopes need.
#[derive(Debug, Default)]
pub(super) struct Extras {
    /// The arguments that are shared instead of copied.
    pub large: Vec<Bytes>,
    /// The size of `large` and of the attachments.
    pub large_bytes: usize,
    pub repeats: Vec<Repeat>,
    /// One for each request that needs one, in order.
    pub attachments: VecDeque<Attachment>,
    /// The large values of the replies.
    pub splices: Vec<Spliced>,
    /// The hot key copies that requests have asked for.
    pub grants: Grants,
    /// The indexes, ascending, of the requests whose replies follow later, and what they wait for.
    pub late: Vec<(u32, WaitReason)>,
    /// How many of them wait for the SSD. The sender counts those as still in flight.
    pub cold_count: usize,
    /// How many commands of a round have replies that follow later.
    pub late_parts: usize,
    /// The bytes that its sender counts for it until it is back.
    pub charged_bytes: usize,
}

/// A batch of requests for one core, and later their replies.
#[derive(Debug, Default)]
#[repr(C, align(64))]
pub struct Envelope {
    pub(super) bytes: Vec<u8>,
    /// The ticket of its batch, from when it is sent until it is back.
    pub(super) ticket: Option<Arc<TicketCell>>,
    /// How long the requests took to execute.
    pub(super) spent_ns: u64,
    /// The number of requests, without repeats.
    pub(super) count: u32,
    pub(super) count_max: u32,
    /// The number of its batch's `ReplyOrder`, and its own number there.
    pub(super) batch: u32,
    pub(super) number: u32,
    /// One more than the number of the run whose sender was written last.
    last_run: u32,
    /// It holds a round of the replication stream, or the commands that one core has in it.
    pub(super) is_round: bool,
    /// It was closed before its batch, because it was full.
    pub(super) was_full: bool,
    /// Its core was congested when it was opened.
    pub(super) is_congested: bool,
    /// It has a request that no stand-in may run.
    needs_owner: bool,
    /// `extras` may not be empty.
    pub(super) has_extras: bool,
    pub(super) extras: Extras,
}

impl Envelope {
    /// Adds a request, copying its small arguments and sharing its large ones. Requests of the same `run` have the same
    /// connection and caller.
    #[inline(always)]
    pub fn push(&mut self, (target, run): (&ReplyTarget, u32), prepared: &Prepared, step: u32, args: &[Arg<'_>]) {
        let has_sender = std::mem::replace(&mut self.last_run, run + 1) != run + 1;
        let (name, name_length, args) = match args.first().and_then(|name| short_name(name.bytes())) {
            Some((name, length)) => (name, length, &args[1..]),
            None => (0, 0, args),
        };
        let mut header = [0; HEADER_BYTES];
        let (packed, rest) = header.split_first_chunk_mut().expect("a header has a request");
        prepared.pack(packed);
        rest[..NAME_BYTES].copy_from_slice(&name.to_le_bytes());
        let count = args.len() as u32 | name_length << NAME_SHIFT | if has_sender { HAS_SENDER } else { 0 };
        put_numbers(&mut rest[NAME_BYTES..], [target.slot.0, step, count]);
        self.bytes.extend_from_slice(&header);
        if has_sender {
            self.push_sender(target);
        }
        for arg in args {
            match arg.as_large() {
                None if arg.bytes().len() < LARGE as usize => {
                    self.bytes.extend_from_slice(&(arg.bytes().len() as u32).to_ne_bytes());
                    self.bytes.extend_from_slice(arg.bytes());
                }
                _ => self.push_large(*arg),
            }
        }
        self.count += 1;
        self.has_extras |= prepared.wants_copy();
        self.needs_owner |= !prepared.allows_stand_in(&target.caller);
    }

    #[inline(always)]
    fn push_sender(&mut self, target: &ReplyTarget) {
        let mut sender = [0; SENDER_BYTES];
        let (packed, numbers) = sender.split_first_chunk_mut().expect("a sender has a caller");
        target.caller.pack(packed);
        put_numbers(numbers, [target.token.slot, target.token.generation]);
        self.bytes.extend_from_slice(&sender);
    }

    #[cold]
    fn push_large(&mut self, arg: Arg<'_>) {
        self.bytes.extend_from_slice(&LARGE.to_ne_bytes());
        let extras = self.extras_mut();
        extras.large_bytes += arg.bytes().len();
        extras.large.push(arg.as_large().cloned().unwrap_or_else(|| Bytes::copy_from_slice(arg.bytes())));
    }

    /// The request whose header is at offset `at`, and its last argument. `None` if that is large.
    pub fn request_at(&self, at: usize) -> Option<(Prepared, &[u8])> {
        let mut reader = Reader(&self.bytes[at..]);
        let Header { prepared, count, has_sender, .. } = reader.header()?;
        if has_sender {
            reader.sender();
        }
        (0..count).map(|_| reader.arg()).last()?.map(|last| (Prepared::unpack(prepared, |it| it), last))
    }

    /// Adds the attachment of the next request.
    pub fn attach(&mut self, attachment: Attachment) {
        self.needs_owner |= !attachment.allows_stand_in();
        let extras = self.extras_mut();
        extras.large_bytes += attachment.held_bytes();
        extras.attachments.push_back(attachment);
    }

    /// The extras, unless they are empty for certain.
    #[inline]
    pub(super) fn extras(&self) -> Option<&Extras> {
        self.has_extras.then_some(&self.extras)
    }

    /// The extras, for a change.
    #[inline]
    pub(super) fn extras_mut(&mut self) -> &mut Extras {
        self.has_extras = true;
        &mut self.extras
    }

    /// The size of the requests.
    #[inline]
    pub fn request_bytes(&self) -> usize {
        self.bytes.len() + self.extras().map_or(0, |extras| extras.large_bytes)
    }

    /// True if it should be sent now.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.count >= self.count_max || self.request_bytes() >= BYTES_MAX
    }

    /// True if a stand-in may run it.
    #[inline]
    pub fn suits_stand_in(&self) -> bool {
        !self.needs_owner && self.count <= STAND_IN_COMMANDS_MAX && self.request_bytes() <= STAND_IN_BYTES_MAX
    }

    /// Replaces the requests with their replies, and leaves the emptied buffer in `replies`. `ends` has a zero, and the
    /// end of each reply from `end_of`.
    #[inline]
    pub(super) fn put_replies(&mut self, replies: &mut Encoded, ends: &[[u8; END_BYTES]]) {
        debug_assert_eq!(ends.len(), self.count as usize + 1, "each request has a reply");
        replies.bytes.extend_from_slice(ends.as_flattened());
        std::mem::swap(&mut self.bytes, &mut replies.bytes);
        replies.bytes.clear();
        replies.bytes.shrink_to(KEPT_BYTES_MAX);
        if !replies.splices.is_empty() {
            std::mem::swap(&mut self.extras_mut().splices, &mut replies.splices);
        }
    }

    /// The end of the last reply in `replies`.
    #[inline]
    pub(super) fn end_of(replies: &Encoded) -> [u8; END_BYTES] {
        (replies.bytes.len() as u32).to_ne_bytes()
    }

    /// Where the reply to the request with this index is in `bytes`.
    #[inline(always)]
    pub(super) fn reply_range(&self, index: u32) -> Range<usize> {
        let mut ends = Reader(&self.bytes[self.bytes.len() - END_BYTES * (self.count - index + 1) as usize..]);
        let (start, end) = ends.array::<{ 2 * END_BYTES }>().expect("an envelope is complete").split_at(END_BYTES);
        Reader(start).number() as usize..Reader(end).number() as usize
    }

    /// Allocated bytes, for memory accounting.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        let extra = |it: &Extras| it.large_bytes + it.repeats.capacity() * size_of::<Repeat>() + it.grants.held_bytes();
        self.bytes.capacity() + self.extras().map_or(0, extra)
    }

    /// Empties the envelope, and shrinks an oversized buffer.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES_MAX);
        (self.count, self.last_run, self.is_round, self.needs_owner) = (0, 0, false, false);
        if self.has_extras {
            self.clear_extras();
        }
    }

    #[inline(never)]
    fn clear_extras(&mut self) {
        // Pipelines for hot keys have repeats in every envelope.
        let mut repeats = std::mem::take(&mut self.extras.repeats);
        repeats.clear();
        repeats.shrink_to(KEPT_REPEATS_MAX);
        (self.extras, self.has_extras) = (Extras { repeats, ..Extras::default() }, false);
    }
}

/// Appends the requests in an envelope's `bytes` to the three lists. `large` has its large arguments.
#[inline(always)]
pub(super) fn read_requests<'a>(
    (bytes, large): (&'a [u8], impl Fn(usize) -> &'a Bytes),
    entries: &mut Vec<Entry>,
    senders: &mut Vec<(Token, Caller)>,
    args: &mut Vec<Arg<'a>>,
) {
    let (mut reader, mut large_count) = (Reader(bytes), 0);
    while let Some(Header { prepared, name, slot, step, count, has_sender }) = reader.header() {
        if has_sender {
            senders.push(reader.sender());
        }
        if !name.is_empty() {
            args.push(Arg::new(name));
        }
        for _ in 0..count {
            args.push(match reader.arg() {
                Some(bytes) => Arg::new(bytes),
                None => {
                    large_count += 1;
                    Arg::large(large(large_count - 1))
                }
            });
        }
        let (arg_count, sender) = (count + u32::from(!name.is_empty()), senders.len() as u32 - 1);
        let entry = |prepared| Entry { prepared, slot: SlotNumber(slot), step, arg_count, sender, repeat_count: 0 };
        Prepared::unpack(
            prepared,
            #[inline(always)]
            |prepared| entries.push(entry(prepared)),
        );
    }
}

#[inline(always)]
fn put_numbers<const N: usize>(bytes: &mut [u8], numbers: [u32; N]) {
    bytes.copy_from_slice(numbers.map(u32::to_ne_bytes).as_flattened());
}

/// A name of three to seven bytes as a number, and its length. That is much cheaper than a call of `memcpy`.
#[inline(always)]
fn short_name(name: &[u8]) -> Option<(u64, u32)> {
    let word = |bytes: &[u8; 4]| u64::from(u32::from_le_bytes(*bytes));
    match *name {
        [first, second, third] => Some((word(&[first, second, third, 0]), 3)),
        _ if name.len() >= NAME_BYTES => None,
        _ => Some((word(name.first_chunk()?) | word(name.last_chunk()?) << (8 * (name.len() - 4)), name.len() as u32)),
    }
}

/// The fields of a request that have a fixed size.
struct Header<'a> {
    prepared: &'a [u8; Prepared::PACKED_BYTES],
    name: &'a [u8],
    slot: u32,
    step: u32,
    count: u32,
    has_sender: bool,
}

/// The bytes that have not been read yet.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    #[inline(always)]
    fn array<const N: usize>(&mut self) -> Option<&'a [u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(array)
    }

    #[inline(always)]
    fn number(&mut self) -> u32 {
        u32::from_ne_bytes(*self.array().expect("an envelope is complete"))
    }

    /// `None` after the last request.
    #[inline(always)]
    fn header(&mut self) -> Option<Header<'a>> {
        let mut header = Reader(self.array::<HEADER_BYTES>()?);
        let (prepared, name) = (header.array()?, header.array::<NAME_BYTES>()?);
        let [slot, step, count] = [header.number(), header.number(), header.number()];
        let name = &name[..(count >> NAME_SHIFT) as usize % NAME_BYTES];
        Some(Header {
            prepared,
            name,
            slot,
            step,
            count: count % (1 << NAME_SHIFT),
            has_sender: count & HAS_SENDER != 0,
        })
    }

    #[inline(always)]
    fn sender(&mut self) -> (Token, Caller) {
        let caller = Caller::unpack(self.array().expect("an envelope is complete"));
        (Token { slot: self.number(), generation: self.number() }, caller)
    }

    /// `None` for a large argument.
    #[inline(always)]
    fn arg(&mut self) -> Option<&'a [u8]> {
        let length = self.number();
        (length != LARGE).then(|| self.0.split_off(..length as usize).expect("an envelope is complete"))
    }
}
