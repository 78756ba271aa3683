//! Long replies. The command shares its sources and leaves a placeholder in its reply. That travels like any reply,
//! from another core or inside EXEC, and the client's core writes the content in steps as the client takes it.
//!
//! Invariants
//! - A closure writes one whole element of a reply. It fails before it writes, or because `Output::has_room` is false.
//! - A reply is never buffered whole, so the client's output limit does not bound its length.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use keyspace::{BYTES_PER_WORK, Shared, Source, Stepper};
use protocol::{Deferred, Mark, Piece, Reply, Spliced, Version};

use super::routine::Routine;
use super::{Garbage, LongWork};
use crate::error::CommandError;

/// While unread replies exceed their bound, a larger reply than this waits or is refused.
pub const LARGE_REPLY_BYTES: usize = 64 * 1024;
/// A reply with up to this much work is written at once, which takes up to about 100 us.
const AT_ONCE_WORK_MAX: usize = 2048;
/// So many elements are written at once whatever their size, since the long ones are sent by reference.
const FEW_ELEMENTS: usize = 32;
/// Sharing a source takes one unit of work for this many of its elements.
const SHARED_PER_WORK: usize = 256;
/// With a lower limit, memory for replies is scarce. The command then runs at once, and stops at that limit.
const SCARCE_BYTES_MAX: usize = 4 * LARGE_REPLY_BYTES;
/// The output of one step.
const STEP_BYTES: usize = 16 * 1024;
/// Output is passed on in chunks of this size.
const CHUNK_BYTES: usize = 96 * 1024;
/// What the protocol adds to an element, and what it takes to refer to one in a list or an index.
const FRAME_BYTES: usize = 16;
const REFERENCE_BYTES: usize = 32;

/// An estimate of what a command does with its sources.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// The work before the reply begins.
    pub work: usize,
    /// The elements that it keeps in memory meanwhile.
    pub kept: usize,
    /// The elements of the reply, or an upper bound.
    pub returned: usize,
    /// The size of the returned elements, if the closure has them and there are no sources.
    pub own_bytes: usize,
}

impl Cost {
    /// The cost of returning `count` elements.
    #[inline]
    pub fn of(count: usize) -> Cost {
        Cost { returned: count, ..Cost::default() }
    }
}

/// A reply that may be written in steps.
pub struct Output<'o, 'r> {
    reply: &'o mut Reply<'r>,
    /// Counts the work that writes nothing.
    pub stepper: &'o Stepper<'o>,
    end_step: Option<&'o EndStep<'o>>,
}

/// Passes output on and pauses. Returns false if no more is wanted.
type EndStep<'a> = dyn Fn(&mut Reply<'_>) -> bool + 'a;

impl<'o, 'r> Output<'o, 'r> {
    /// A reply that is written now.
    #[inline]
    pub fn at_once(reply: &'o mut Reply<'r>, stepper: &'o Stepper<'o>) -> Output<'o, 'r> {
        Output { reply, stepper, end_step: None }
    }

    /// Call after each element. False if the reply is too large, and the closure has to fail.
    #[inline]
    pub fn has_room(&mut self) -> bool {
        !self.reply.is_over_limit() || self.end_step.is_some_and(|end_step| end_step(self.reply))
    }

    /// Like `has_room`, with the error to fail with.
    #[inline]
    pub fn check(&mut self, error: CommandError) -> Result<(), CommandError> {
        if self.has_room() { Ok(()) } else { Err(error) }
    }
}

impl<'r> Deref for Output<'_, 'r> {
    type Target = Reply<'r>;

    #[inline]
    fn deref(&self) -> &Reply<'r> {
        self.reply
    }
}

impl DerefMut for Output<'_, '_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.reply
    }
}

/// Lets `write` continue a reply: at once if it costs little, and otherwise later and in steps.
#[inline]
pub fn reply_in_steps(
    reply: &mut Reply<'_>,
    sources: &[Source<'_>],
    cost: Cost,
    write: impl Fn(&[Source<'_>], &mut Output<'_, '_>) -> Result<(), CommandError> + Send + Sync + 'static,
) -> Result<(), CommandError> {
    if cost.work.saturating_add(cost.returned) > FEW_ELEMENTS
        && let Some(plan) = Plan::of(reply, sources, cost)
    {
        defer(reply, sources, plan, Box::new(write));
        return Ok(());
    }
    write(sources, &mut Output::at_once(reply, &Stepper::at_once()))
}

/// How many elements of a source `reply_in_steps` would write at once, for a command that cannot count its own first.
pub fn count_at_once(source: Source<'_>) -> usize {
    let (count, bytes) = source.size();
    ((AT_ONCE_WORK_MAX + count / SHARED_PER_WORK) / (1 + bytes / count.max(1) / BYTES_PER_WORK)).max(FEW_ELEMENTS)
}

/// The estimated sizes of a deferred reply.
#[derive(Clone, Copy)]
struct Plan {
    reply_bytes: usize,
    kept_bytes: usize,
    own_bytes: usize,
    /// The most that the client may buffer.
    room_bytes: usize,
}

impl Plan {
    /// `None` if the reply is to be written at once.
    fn of(reply: &Reply<'_>, sources: &[Source<'_>], cost: Cost) -> Option<Plan> {
        if !reply.may_defer() {
            return None;
        }
        let (count, bytes) = sources.iter().map(|it| it.size()).fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
        let element_bytes =
            bytes.checked_div(count).unwrap_or_else(|| BYTES_PER_WORK.max(cost.own_bytes / cost.returned.max(1)));
        let work = cost.returned.saturating_mul(1 + element_bytes / BYTES_PER_WORK).saturating_add(cost.work);
        if work <= AT_ONCE_WORK_MAX + count / SHARED_PER_WORK {
            return None;
        }
        let (reply_bytes, room_bytes) = (cost.returned.saturating_mul(element_bytes + FRAME_BYTES), reply.room_bytes());
        let kept_bytes = cost.kept.saturating_mul(REFERENCE_BYTES);
        let plan = Plan { reply_bytes, kept_bytes, own_bytes: cost.own_bytes, room_bytes };
        (room_bytes > SCARCE_BYTES_MAX.min(reply_bytes)).then_some(plan)
    }
}

type Write = dyn Fn(&[Source<'_>], &mut Output<'_, '_>) -> Result<(), CommandError> + Send + Sync;

/// The content of a placeholder.
struct LongRead {
    sources: Vec<Shared>,
    write: Box<Write>,
    version: Version,
    plan: Plan,
    origin: OnceLock<Origin>,
}

/// The command that a placeholder belongs to.
struct Origin {
    /// What the dispatcher needs for its statistics and logs.
    description: Box<dyn Any + Send + Sync>,
    began_us: u64,
    garbage: Arc<Garbage>,
}

impl Drop for LongRead {
    fn drop(&mut self) {
        if let Some(origin) = self.origin.get() {
            origin.garbage.add(self.sources.drain(..).filter_map(Shared::release));
        }
    }
}

#[cold]
fn defer(reply: &mut Reply<'_>, sources: &[Source<'_>], plan: Plan, write: Box<Write>) {
    /// Even without a limit, a sum of estimates must not overflow.
    const ESTIMATE_BYTES_MAX: usize = 1 << 40;
    let sources = sources.iter().map(|source| source.share()).collect();
    let read = LongRead { sources, write, version: reply.version(), plan, origin: OnceLock::new() };
    let bytes = plan.reply_bytes.min(plan.room_bytes / 2).min(ESTIMATE_BYTES_MAX);
    reply.defer(Deferred { bytes, content: Arc::new(read) });
}

impl LongWork {
    /// Tells the placeholders since `start` which command they belong to. Returns false if there are none.
    pub fn describe_deferred<T: Any + Send + Sync>(
        &self,
        (reply, start): (&Reply<'_>, Mark),
        began_us: u64,
        describe: impl Fn() -> T,
    ) -> bool {
        let reads = reply.deferred_since(start).filter_map(|deferred| deferred.content.downcast_ref::<LongRead>());
        let garbage = &self.attempts.garbage;
        let origin = || Origin { description: Box::new(describe()), began_us, garbage: Arc::clone(garbage) };
        reads.inspect(|read| _ = read.origin.get_or_init(origin)).count() > 0
    }
}

/// A deferred reply on its client's core.
pub struct LongReply {
    read: Arc<LongRead>,
    estimate_bytes: usize,
    routine: Option<Routine>,
    written: Rc<Written>,
    /// The wire bytes of the chunks that were passed on.
    pub released_bytes: usize,
    /// The time of its steps so far.
    pub spent_ns: u64,
}

/// What a routine has written and its reply has not taken.
#[derive(Default)]
struct Written {
    chunks: RefCell<Vec<Piece>>,
    /// The wire bytes of all chunks so far.
    bytes: Cell<usize>,
    error: Cell<Option<CommandError>>,
}

impl Written {
    fn add(&self, reply: &mut Reply<'_>, buffer: Vec<u8>) {
        self.bytes.set(self.bytes.get() + reply.written_bytes());
        self.chunks.borrow_mut().push(reply.take_all(buffer));
    }
}

impl LongReply {
    /// The reply for a placeholder.
    pub fn new(Deferred { bytes, content }: Deferred) -> LongReply {
        let read = content.downcast().expect("only `reply_in_steps` defers output");
        LongReply { read, estimate_bytes: bytes, routine: None, written: Rc::default(), released_bytes: 0, spent_ns: 0 }
    }

    /// An estimate of the bytes that have not been passed on.
    pub fn remaining_bytes(&self) -> usize {
        self.estimate_bytes.saturating_sub(self.released_bytes)
    }

    /// The memory that it takes apart from its sources, in bytes.
    pub fn held_bytes(&self) -> usize {
        let running_bytes = self.routine.as_ref().map_or(0, |_| CHUNK_BYTES + self.read.plan.kept_bytes);
        running_bytes + self.read.plan.own_bytes
    }

    /// True if its next step is the first, and will take more memory than a chunk.
    pub fn is_about_to_grow(&self) -> bool {
        self.routine.is_none() && self.read.plan.kept_bytes > CHUNK_BYTES
    }

    /// The bytes that have not been passed on, written at once. The simulator checks a reply in the tick of its
    /// command.
    pub fn rest(&self) -> Vec<u8> {
        let (mut bytes, mut splices) = (Vec::new(), Vec::new());
        let mut reply = Reply::new(&mut bytes, &mut splices, self.read.version);
        let sources = Vec::from_iter(self.read.sources.iter().map(Shared::source));
        let result = (self.read.write)(&sources, &mut Output::at_once(&mut reply, &Stepper::at_once()));
        result.err().into_iter().for_each(|error| reply.error(error.as_str()));
        for Spliced { at, value, .. } in splices.into_iter().rev() {
            bytes.splice(at..at, value);
        }
        bytes.split_off(self.released_bytes)
    }

    /// Runs one step, and appends the chunks that can be sent. Returns true once the reply is complete. If it fails,
    /// `write_error` writes the reply instead.
    pub fn step(
        &mut self,
        work: &LongWork,
        chunks: &mut Vec<Piece>,
        write_error: impl FnOnce(&LongReply, &CommandError, &mut Reply<'_>),
    ) -> bool {
        let routine = self.routine.get_or_insert_with(|| {
            let (read, written) = (Arc::clone(&self.read), Rc::clone(&self.written));
            Routine::new(&work.attempts.routines, move |stepper, is_stopped| read.run(&written, stepper, is_stopped))
        });
        let is_done = routine.step();
        if let Some(error) = self.written.error.take() {
            assert_eq!(self.released_bytes, 0, "a reply that has begun cannot fail");
            let mut piece = Piece::default();
            write_error(self, &error, &mut Reply::new(&mut piece.bytes, &mut piece.splices, self.read.version));
            *self.written.chunks.borrow_mut() = vec![piece];
        }
        chunks.append(&mut self.written.chunks.borrow_mut());
        self.released_bytes = self.written.bytes.get();
        is_done
    }

    /// What `LongWork::describe_deferred` has recorded about its command.
    pub fn description<T: Any>(&self) -> Option<&T> {
        self.read.origin.get()?.description.downcast_ref()
    }

    /// When its command ran, in monotonic microseconds.
    pub fn began_us(&self) -> u64 {
        self.read.origin.get().map_or(0, |origin| origin.began_us)
    }
}

impl LongRead {
    fn run(&self, written: &Written, stepper: &Stepper<'_>, is_stopped: &Cell<bool>) {
        let buffer = || Vec::with_capacity(CHUNK_BYTES + 2 * STEP_BYTES);
        let (mut bytes, mut splices) = (buffer(), Vec::new());
        let mut reply = Reply::new(&mut bytes, &mut splices, self.version).with_limit(STEP_BYTES);
        let end_step = |reply: &mut Reply<'_>| {
            if reply.written_bytes() >= CHUNK_BYTES {
                written.add(reply, buffer());
            }
            stepper.pause();
            reply.allow(STEP_BYTES);
            !is_stopped.get()
        };
        let sources: Vec<Source<'_>> = self.sources.iter().map(Shared::source).collect();
        match (self.write)(&sources, &mut Output { reply: &mut reply, stepper, end_step: Some(&end_step) }) {
            Ok(()) => written.add(&mut reply, Vec::new()),
            Err(error) => written.error.set(Some(error)),
        }
    }
}
