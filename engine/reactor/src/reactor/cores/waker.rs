//! Wakes other cores through this core's ring.

use uring::{Op, Ring, RingHandle, Token};

/// The rings of all cores, and the wake-ups that this one has sent.
pub(super) struct Waker {
    /// The ring of each core.
    pub handles: Vec<RingHandle>,
    pub count: u64,
    /// A wake-up has been queued since the last `Mesh::publish`.
    pub has_queued: bool,
}

impl Waker {
    pub fn new(handles: Vec<RingHandle>) -> Waker {
        Waker { handles, count: 0, has_queued: false }
    }

    /// Queues a wake-up, which the next `enter` submits.
    pub fn wake<R: Ring>(&mut self, ring: &mut R, core: mesh::CoreId) {
        (self.count, self.has_queued) = (self.count + 1, true);
        ring.push(Token { slot: 0, generation: 0 }, Op::Wake { target: self.handles[usize::from(core.0)] });
    }
}
