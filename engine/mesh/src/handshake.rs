//! The sleep handshake. A core sleeps without missing a message, and a sender may stand in for it meanwhile.
//!
//! ```text
//!          begin_sleep              offer               claim            a sender marks it
//!   AWAKE ------------> SLEEPING --------> CLAIMABLE -------> CLAIMED ---------------------> MARKED
//!     ^                    |                   |     <------- |  |    <---------------------   |
//!     |  the owner, or the sender that wakes it|      release |  |    release: drain again     |
//!     |--------------------+-------------------'              |  '-- the owner wakes --> WANTED
//!     '------------------------ hand_back --------------------+---- or release ----------'
//! ```
//!
//! A sender wins a sleep by changing the state to AWAKE, which makes it the one that must send the wake. The *part* is
//! what a stand-in needs of the core. It is in the `Sleeper` while nobody works on it.
//!
//! Invariants
//! - Each side writes (the sender a message, the core or its stand-in the state), executes a fence, and reads what the
//!   other wrote. The two SeqCst fences are ordered, so either the message is seen, or the sender sees the new state.
//! - At most one sender wins a sleep, and at most one thread has the part.
//! - Nobody but a waking owner ever waits, and that only for the end of one claim.
//!
//! tests/handshake.rs includes this file and checks the invariants in every interleaving.
//!
//! Absent on purpose: the queue, the wake itself and the sleep's timeout, which are the caller's.

use crate::atomics::{AtomicU32, Mutex, Ordering, fence};

const AWAKE: u32 = 0;
const SLEEPING: u32 = 1;
const CLAIMABLE: u32 = 2;
const CLAIMED: u32 = 3;
/// Claimed, and a message has been sent that the stand-in may not have seen.
const MARKED: u32 = 4;
/// Claimed, and the owner waits for its part.
const WANTED: u32 = 5;

/// Whether a core is sleeping. Senders read this every tick, but it changes only around sleeps, so it must not share a
/// cache line with other data. The alignment is 128 bytes because processors fetch cache lines in pairs.
#[repr(C, align(128))]
pub(crate) struct Sleeper<P> {
    state: AtomicU32,
    // Mutex: never contended, since `state` decides who may touch it. It lets the compiler check that `P` is `Send`.
    part: Mutex<Option<P>>,
}

impl<P> Sleeper<P> {
    /// The state of a core that is awake.
    pub(crate) fn new() -> Sleeper<P> {
        Sleeper { state: AtomicU32::new(AWAKE), part: Mutex::new(None) }
    }

    /// The receiver's side: returns true if it may sleep. `has_messages` must read the queues' shared indexes, not
    /// cached copies.
    #[inline]
    pub(crate) fn begin_sleep(&self, has_messages: impl FnOnce() -> bool) -> bool {
        self.state.store(SLEEPING, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if has_messages() {
            // A sender may already have seen SLEEPING and sent a wake. That spurious wake is harmless.
            self.end_sleep();
            return false;
        }
        true
    }

    /// Marks a core that has made no offer as awake, whatever ended its sleep.
    #[inline]
    pub(crate) fn end_sleep(&self) {
        self.state.store(AWAKE, Ordering::Relaxed);
    }

    /// Lets senders claim `part` during the sleep that has just begun. One of them may have won the sleep already.
    #[inline]
    pub(crate) fn offer(&self, part: P) {
        self.exchange(Some(part));
        self.change(SLEEPING, CLAIMABLE);
    }

    /// Ends a sleep with an offer. `None` while a stand-in has the part; the owner then calls this again.
    #[inline]
    pub(crate) fn take_back(&self) -> Option<P> {
        let next = |state| match state {
            CLAIMABLE => Some(AWAKE),
            CLAIMED | MARKED => Some(WANTED),
            _ => None,
        };
        let (Ok(before) | Err(before)) = self.state.try_update(Ordering::AcqRel, Ordering::Acquire, next);
        if matches!(before, AWAKE | CLAIMABLE) { self.exchange(None) } else { None }
    }

    /// True if a claim would have succeeded a moment ago.
    #[inline]
    pub(crate) fn is_claimable(&self) -> bool {
        self.state.load(Ordering::Relaxed) == CLAIMABLE
    }

    /// True from the offer until a sender or the owner ends the sleep.
    #[inline]
    pub(crate) fn is_offered(&self) -> bool {
        self.state.load(Ordering::Acquire) >= CLAIMABLE
    }

    /// Takes the part of a sleeping core. The claim must end with `release` or `hand_back`.
    #[inline]
    pub(crate) fn claim(&self) -> Option<P> {
        (self.is_claimable() && self.change(CLAIMABLE, CLAIMED)).then(|| self.exchange(None)).flatten()
    }

    /// Ends a claim, and lets the core sleep on. If another sender has marked the claim, it continues instead: the
    /// part is returned, and its queues must be drained again.
    #[inline]
    pub(crate) fn release(&self, part: P) -> Option<P> {
        self.exchange(Some(part));
        let next = |state| match state {
            CLAIMED => Some(CLAIMABLE),
            MARKED => Some(CLAIMED),
            _ => Some(AWAKE),
        };
        let is_marked = self.state.try_update(Ordering::AcqRel, Ordering::Relaxed, next) == Ok(MARKED);
        if is_marked {
            fence(Ordering::SeqCst);
        }
        is_marked.then(|| self.exchange(None)).flatten()
    }

    /// Ends a claim that leaves work for the owner. Returns true if the caller must wake it.
    pub(crate) fn hand_back(&self, part: P) -> bool {
        self.exchange(Some(part));
        self.state.swap(AWAKE, Ordering::AcqRel) != WANTED
    }

    /// Tells the core or its stand-in of a message. True for exactly one of the senders that find it asleep, which
    /// must wake it. The cache line is not written while the core is awake.
    #[inline]
    fn is_won(&self) -> bool {
        let next = |state| match state {
            SLEEPING | CLAIMABLE => Some(AWAKE),
            CLAIMED => Some(MARKED),
            _ => None,
        };
        matches!(self.state.try_update(Ordering::AcqRel, Ordering::Relaxed, next), Ok(SLEEPING | CLAIMABLE))
    }

    #[inline]
    fn change(&self, from: u32, to: u32) -> bool {
        self.state.compare_exchange(from, to, Ordering::AcqRel, Ordering::Relaxed).is_ok()
    }

    #[inline]
    fn exchange(&self, part: Option<P>) -> Option<P> {
        std::mem::replace(&mut self.part.try_lock().expect("one thread at a time has the part"), part)
    }
}

/// The sender's side, called after its messages are queued: calls `wake` for each receiver that is asleep and that no
/// other sender is already waking or standing in for.
#[inline]
pub(crate) fn wake_sleepers<'a, C, P: 'a>(
    receivers: impl Iterator<Item = (C, &'a Sleeper<P>)>,
    mut wake: impl FnMut(C),
) {
    fence(Ordering::SeqCst);
    for (core, sleeper) in receivers {
        if sleeper.is_won() {
            wake(core);
        }
    }
}
