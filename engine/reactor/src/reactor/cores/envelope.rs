//! An envelope carries one tick's requests to another core, and brings back their replies.
//!
//! ```text
//! sender: push, push, ... ---> owner: execute all, in order ---> sender: deliver each reply to its slot
//!         arguments copied            replies appended
//! ```
//!
//! Invariants
//! - Ownership moves with the envelope, so only one core touches it at a time.
//! - It returns to the core that sent it, which reuses its allocations.
//!
//! Absent on purpose: queues and credits, which are in `mesh`.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cache::{Attachment, Cache, Grants, Prepared};
use mesh::TicketCell;
use protocol::Arg;

use crate::connection::replies::{Encoded, ReplyTarget};

/// An envelope with this many requests is sent before the tick ends.
pub const COMMANDS_MAX: usize = 512;
/// An envelope with this many argument bytes is sent before the tick ends.
const BYTES_MAX: usize = 256 * 1024;
/// The capacity that a cleared buffer keeps.
const KEPT_BYTES_MAX: usize = 256 * 1024;
/// The bit that marks a large argument in `ArgRef`.
const LARGE: u32 = 1 << 31;
/// Once `Args::bytes` reaches this size, small arguments are stored like large ones, so that offsets stay below
/// `LARGE`.
const SMALL_BYTES_MAX: usize = 1 << 30;

/// One request.
#[derive(Debug)]
pub(super) struct Entry {
    pub target: ReplyTarget,
    pub prepared: Prepared,
    /// The index in `Args::refs` just past this request's last argument.
    pub args_to: u32,
    /// How many of the envelope's repeats share its reply.
    pub repeat_count: u32,
    /// The number of its command in the batch. The parts of a command have the same.
    pub step: u32,
}

/// A read that is equal to an earlier one, and shares its reply.
#[derive(Debug)]
pub(super) struct Repeat {
    pub target: ReplyTarget,
    /// The index of the earlier one.
    pub of: usize,
}

/// The location of an argument, packed into four bytes because every cache line of an envelope has to move between
/// cores. For a small argument, this is its end offset in `Args::bytes`. For a large one, it is `LARGE` plus its index
/// in `Args::large`.
#[derive(Clone, Copy, Debug)]
struct ArgRef(u32);

/// The arguments of all requests.
#[derive(Debug, Default)]
pub(super) struct Args {
    bytes: Vec<u8>,
    large: Vec<Bytes>,
    /// The size of `large` and of the envelope's attachments.
    large_bytes: usize,
    refs: Vec<ArgRef>,
}

impl Args {
    /// All arguments, in order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Arg<'_>> {
        let mut from = 0;
        self.refs.iter().map(move |&ArgRef(at)| match at & LARGE {
            0 => Arg::new(&self.bytes[std::mem::replace(&mut from, at as usize)..at as usize]),
            _ => Arg::large(&self.large[(at & !LARGE) as usize]),
        })
    }
}

/// Where a reply ends in `Envelope::replies`. `u32` is enough: large values are referenced (spliced) rather than
/// copied, so the replies to 256 KiB of single-key requests stay far below 4 GiB.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplyEnd {
    pub bytes: u32,
    pub splices: u32,
}

impl ReplyEnd {
    /// The end of the last reply in `replies`.
    #[inline]
    pub fn of(replies: &Encoded) -> ReplyEnd {
        ReplyEnd { bytes: replies.bytes.len() as u32, splices: replies.splices.len() as u32 }
    }
}

/// A batch of requests for one core, and later their replies.
#[derive(Debug, Default)]
pub struct Envelope {
    pub(super) args: Args,
    pub(super) entries: Vec<Entry>,
    pub(super) repeats: Vec<Repeat>,
    /// One for each request that needs one, in order.
    pub(super) attachments: VecDeque<Attachment>,
    pub(super) replies: Encoded,
    pub(super) ends: Vec<ReplyEnd>,
    /// The hot key copies that requests have asked for.
    pub(super) grants: Grants,
    /// The indexes, ascending, of the requests whose replies follow later in another envelope. Usually empty.
    pub(super) late: Vec<u32>,
    /// How many of the `late` requests wait for the SSD; the sender counts them as still in flight. In an envelope of
    /// late replies: how many requests that waited for the SSD have now run.
    pub(super) cold_count: usize,
    /// It holds a round of the replication stream, or the commands that one core has in it.
    pub(super) is_round: bool,
    /// How many commands of the round have replies that follow later.
    pub(super) late_parts: usize,
    /// How long the requests took to execute.
    pub(super) spent_ns: u64,
    /// The ticket of its batch, from when it is sent until it is back.
    pub(super) ticket: Option<Arc<TicketCell>>,
    /// It was closed before its batch, because it was full.
    pub(super) was_full: bool,
    /// The bytes that its sender counts for it until it is back.
    pub(super) charged_bytes: usize,
}

impl Envelope {
    /// Adds a request, copying its small arguments and sharing its large ones.
    #[inline(always)]
    pub fn push<'a>(
        &mut self,
        target: ReplyTarget,
        prepared: Prepared,
        step: u32,
        args: impl Iterator<Item = Arg<'a>>,
    ) {
        let Args { bytes, large, large_bytes, refs } = &mut self.args;
        for arg in args {
            if arg.as_large().is_none() && bytes.len() < SMALL_BYTES_MAX {
                bytes.extend_from_slice(arg.bytes());
                refs.push(ArgRef(bytes.len() as u32));
            } else {
                let value = arg.as_large().cloned().unwrap_or_else(|| Bytes::copy_from_slice(arg.bytes()));
                refs.push(ArgRef(LARGE | large.len() as u32));
                *large_bytes += value.len();
                large.push(value);
            }
        }
        self.entries.push(Entry { target, prepared, args_to: refs.len() as u32, repeat_count: 0, step });
    }

    /// Adds a read as a repeat of the read at index `of`, if they are equal. The last argument of both is the key.
    #[inline(never)]
    pub fn repeat(
        &mut self,
        cache: &Cache,
        of: usize,
        target: ReplyTarget,
        prepared: &Prepared,
        args: &[Arg<'_>],
    ) -> bool {
        let Some(entry) = self.entries.get_mut(of) else { return false };
        let key = match self.args.refs[..entry.args_to as usize] {
            [.., ArgRef(from), ArgRef(to)] if (from | to) & LARGE == 0 => &self.args.bytes[from as usize..to as usize],
            _ => return false,
        };
        let is_equal = args.last().is_some_and(|last| last.bytes() == key)
            && cache.may_repeat(key, (prepared, &target.caller), (&entry.prepared, &entry.target.caller));
        if is_equal {
            entry.repeat_count += 1;
            self.repeats.push(Repeat { target, of });
        }
        is_equal
    }

    /// Adds the attachment of the next request.
    pub fn attach(&mut self, attachment: Attachment) {
        self.args.large_bytes += attachment.held_bytes();
        self.attachments.push_back(attachment);
    }

    /// Adds the reply to a request that has already run.
    pub fn push_reply(&mut self, target: ReplyTarget, prepared: Prepared, reply: Encoded) {
        self.entries.push(Entry { target, prepared, args_to: self.args.refs.len() as u32, repeat_count: 0, step: 0 });
        self.replies.extend(&reply.bytes, reply.splices.into_iter());
        self.ends.push(ReplyEnd::of(&self.replies));
    }

    /// True if it should be sent now.
    #[inline]
    pub fn is_full(&self, commands_max: usize) -> bool {
        self.entries.len() >= commands_max || self.args.bytes.len() + self.args.large_bytes >= BYTES_MAX
    }

    /// Allocated bytes, for memory accounting.
    pub fn held_bytes(&self) -> usize {
        self.args.bytes.capacity()
            + self.args.large_bytes
            + self.args.refs.capacity() * size_of::<ArgRef>()
            + self.entries.capacity() * size_of::<Entry>()
            + self.repeats.capacity() * size_of::<Repeat>()
            + self.replies.bytes.capacity()
            + self.grants.held_bytes()
    }

    /// Empties the envelope, and shrinks oversized buffers.
    pub fn clear(&mut self) {
        self.args.bytes.clear();
        self.args.large.clear();
        self.args.large_bytes = 0;
        self.args.refs.clear();
        self.entries.clear();
        self.repeats.clear();
        self.replies.bytes.clear();
        self.replies.splices.clear();
        self.ends.clear();
        self.late.clear();
        (self.cold_count, self.late_parts, self.is_round) = (0, 0, false);
        self.args.bytes.shrink_to(KEPT_BYTES_MAX);
        self.replies.bytes.shrink_to(KEPT_BYTES_MAX);
    }
}
