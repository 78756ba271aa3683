//! The queue from the cores to the propagation thread.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};

use reactor::{Floor, ReplicationEvent, ReplicationSink, WakingSender};
use settings::LiveSettings;

use super::BULK_LAG_BYTES;
use super::barrier::WriteBarrier;
use super::waker::Waker;

/// Larger chunk buffers are freed instead of being reused.
const SPARE_BYTES_MAX: usize = 256 * 1024;
/// The most that a core's unused buffers may hold together. A burst leaves hundreds behind, and each would grow to the
/// size of the largest chunks.
const POOL_BYTES_MAX: usize = 512 * 1024;

/// The receiving end.
pub struct EventQueue {
    /// Wakes the receiver.
    // Arc, here and below: shared with every sender.
    pub waker: Arc<Waker>,
    /// Blocks the senders when they must wait for the receiver.
    pub barrier: Arc<WriteBarrier>,
    sender: Sender<(usize, ReplicationEvent)>,
    receiver: Receiver<(usize, ReplicationEvent)>,
    /// For each core, the channel that returns its chunk buffers, and their total capacity.
    spares: Vec<(Sender<Vec<u8>>, Arc<AtomicUsize>)>,
    /// The floor of each core.
    pub floors: Vec<Arc<Floor>>,
}

/// A core's sending end.
struct EventSender {
    core: usize,
    floor: Arc<Floor>,
    /// The last chunk has found the queue full.
    must_wait: bool,
    waker: Arc<Waker>,
    barrier: Arc<WriteBarrier>,
    sender: Sender<(usize, ReplicationEvent)>,
    spares: Receiver<Vec<u8>>,
    spare_bytes: Arc<AtomicUsize>,
}

impl EventQueue {
    /// Creates the queue and one sender for each core.
    pub fn new(
        inboxes: &[WakingSender],
        live: LiveSettings,
    ) -> io::Result<(EventQueue, Vec<Box<dyn ReplicationSink>>)> {
        let (waker, barrier) = (Arc::new(Waker::new()?), Arc::new(WriteBarrier::new(live, inboxes)));
        let (sender, receiver) = mpsc::channel();
        let (spares, returned): (Vec<_>, Vec<_>) = inboxes.iter().map(|_| mpsc::channel()).unzip();
        let spares = spares.into_iter().map(|sender| (sender, Arc::default())).collect();
        let floors = inboxes.iter().map(|_| Arc::default()).collect();
        let queue = EventQueue { waker, barrier, sender, receiver, spares, floors };
        let senders = returned.into_iter().enumerate().map(|(core, spares)| queue.sender_for(core, spares)).collect();
        Ok((queue, senders))
    }

    /// A sender for a thread that is not a core. It must not send chunks.
    pub fn control_sender(&self) -> Box<dyn ReplicationSink> {
        self.sender_for(0, mpsc::channel().1)
    }

    fn sender_for(&self, core: usize, spares: Receiver<Vec<u8>>) -> Box<dyn ReplicationSink> {
        let (waker, barrier, sender) = (Arc::clone(&self.waker), Arc::clone(&self.barrier), self.sender.clone());
        let (spare_bytes, floor) = (Arc::clone(&self.spares[core].1), Arc::clone(&self.floors[core]));
        Box::new(EventSender { core, floor, must_wait: false, waker, barrier, sender, spares, spare_bytes })
    }

    /// Takes the next event, with the core that sent it.
    pub fn pop(&mut self) -> Option<(usize, ReplicationEvent)> {
        let (core, event) = self.receiver.try_recv().ok()?;
        if let ReplicationEvent::Chunk(chunk) = &event {
            self.barrier.dequeue(chunk.bytes.len());
        }
        Some((core, event))
    }

    /// Returns a chunk's buffer to its core.
    pub fn recycle(&self, core: usize, mut bytes: Vec<u8>) {
        let ((spares, spare_bytes), capacity) = (&self.spares[core], bytes.capacity());
        if capacity <= SPARE_BYTES_MAX && spare_bytes.load(Ordering::Relaxed) + capacity <= POOL_BYTES_MAX {
            bytes.clear();
            spare_bytes.fetch_add(capacity, Ordering::Relaxed);
            let _ = spares.send(bytes);
        }
    }

    /// The memory of the chunks that may wait in the merge. Those in reused buffers can be large without being full.
    pub fn merged_bytes_max(&self) -> usize {
        self.barrier.queued_bytes_max() + self.spares.len() * POOL_BYTES_MAX
    }

    /// The memory of the queued chunks and of the buffers for later ones, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.barrier.queued_bytes() + self.spares.iter().map(|(_, bytes)| bytes.load(Ordering::Relaxed)).sum::<usize>()
    }
}

impl ReplicationSink for EventSender {
    fn send(&mut self, event: ReplicationEvent) {
        let chunk_bytes = if let ReplicationEvent::Chunk(chunk) = &event { Some(chunk.bytes.len()) } else { None };
        let must_wait = self.barrier.enqueue(chunk_bytes.unwrap_or(0)) && chunk_bytes.is_some();
        let _ = self.sender.send((self.core, event));
        self.waker.wake(must_wait || chunk_bytes.is_none() || self.barrier.waits_for_fsync());
        self.must_wait |= must_wait;
    }

    fn wait(&mut self) {
        if std::mem::take(&mut self.must_wait) {
            self.barrier.wait();
        }
    }

    fn is_long(&self) -> bool {
        self.barrier.queued_bytes() as u64 > BULK_LAG_BYTES
    }

    fn unsynced(&self) -> Option<Range<u64>> {
        self.barrier.unsynced()
    }

    fn wake_after_sync(&self, count: u64) -> bool {
        self.barrier.wake_after_sync(self.core, count)
    }

    fn floor(&self) -> Arc<Floor> {
        Arc::clone(&self.floor)
    }

    fn spare(&mut self) -> Vec<u8> {
        let bytes = self.spares.try_recv().unwrap_or_default();
        self.spare_bytes.fetch_sub(bytes.capacity(), Ordering::Relaxed);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use settings::{HostLimits, Loaded};

    use super::*;

    #[test]
    fn a_burst_leaves_a_bounded_pool_of_buffers() {
        let host = HostLimits { memory_bytes: 1 << 30, clients_max: 100, cpus: 1 };
        let live = LiveSettings::new(Loaded::default(), host);
        let (queue, mut senders) = EventQueue::new(&[mpsc::channel().0.into()], live).unwrap();
        for _ in 0..2 {
            (0..100).for_each(|_| queue.recycle(0, Vec::with_capacity(SPARE_BYTES_MAX)));
            assert_eq!((0..100).map(|_| senders[0].spare().capacity()).sum::<usize>(), POOL_BYTES_MAX);
        }
    }
}
