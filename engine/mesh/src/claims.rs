//! A core's access to the parts that sleeping cores have offered, its own included.
//!
//! This is separate from `Port`, because the part of a core contains its port.

use std::sync::Arc;

use crate::handshake::Sleeper;
use crate::port::CoreId;

/// One core's handle for offers and claims. It stays on the core's thread, and there is one per core.
pub struct Claims<P> {
    pub(crate) id: CoreId,
    pub(crate) sleepers: Arc<[Sleeper<P>]>,
}

impl<P> Claims<P> {
    /// Lets senders stand in for this core, after `Port::begin_sleep` has returned true. `take_back` must follow, in
    /// place of `Port::end_sleep`.
    #[inline]
    pub fn offer(&self, part: P) {
        self.sleeper(self.id).offer(part);
    }

    /// Ends a sleep with an offer. `None` while a stand-in has the part; no other will get it, so call again soon.
    #[inline]
    pub fn take_back(&self) -> Option<P> {
        self.sleeper(self.id).take_back()
    }

    /// True if this core has made an offer, and no sender has ended its sleep. It may then sleep on.
    #[inline]
    pub fn is_offered(&self) -> bool {
        self.sleeper(self.id).is_offered()
    }

    /// True if a claim of `core` would have succeeded a moment ago.
    #[inline]
    pub fn is_claimable(&self, core: CoreId) -> bool {
        self.sleeper(core).is_claimable()
    }

    /// Takes the part of `core`, if that sleeps and nobody else has it. `release` or `hand_back` must follow.
    #[inline]
    pub fn claim(&self, core: CoreId) -> Option<P> {
        self.sleeper(core).claim()
    }

    /// Ends a claim, and lets `core` sleep on. Returns the part instead if messages have been published meanwhile.
    #[inline]
    #[must_use]
    pub fn release(&self, core: CoreId, part: P) -> Option<P> {
        self.sleeper(core).release(part)
    }

    /// Ends a claim that leaves work for `core`. Returns true if the caller must wake it.
    #[must_use]
    pub fn hand_back(&self, core: CoreId, part: P) -> bool {
        self.sleeper(core).hand_back(part)
    }

    #[inline]
    fn sleeper(&self, core: CoreId) -> &Sleeper<P> {
        &self.sleepers[usize::from(core.0)]
    }
}

impl<P> Drop for Claims<P> {
    /// An offered part refers to the table that holds it, and would never be freed.
    fn drop(&mut self) {
        drop(self.take_back());
    }
}
