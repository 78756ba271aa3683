//! A core's part in replication and the AOF.
//!
//! ```text
//!   each core:  journal --chunks--> replication thread, before any client sees the writes
//!               PSYNC --socket--> replication thread
//!   first core: a replica needs a full sync -> loan of all shards -> the snapshot and the journal start together
//!               the primary sends a full sync -> loan of all shards -> all data is deleted at once
//! ```
//!
//! Invariant: events that concern the same key reach the replication thread in the order in which they happened,
//! because a core flushes its journal before it lends or returns shards. The thread orders the others by position.
//!
//! Absent on purpose: the replication protocol, the backlog and the files. Background threads own them.

use std::ops::{Range, RangeInclusive};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Sender};

use cache::{Cache, Chunk, CoreId, JournalEvent, PendingReplica, Primary};
use client::Stream;
use environment::{Environment, FOREVER};
use mesh::TicketCell;

use crate::reactor::cores::batches::Floor;
use crate::reactor::cores::loans::{Loans, Purpose};

/// The last reply on the connection that carries the primary's commands, sent when the server stops replicating.
pub const PARTED: &[u8] = b"+PARTED\r\n";

/// Ranges of slots, each with the core that owns it. Slots are numbered by `SlotMap::position`, which makes each
/// shard's slots contiguous.
pub type SlotOwners = Vec<(RangeInclusive<u16>, CoreId)>;

/// The owners of the slots, and the files to reload their keys from.
pub type AofReload = (SlotOwners, AofFiles);

/// An event for the replication thread.
pub enum ReplicationEvent {
    /// Propagated commands.
    Chunk(Chunk),
    /// The snapshot with this number has started. It contains all earlier chunks and no later ones.
    FullSyncStarted(u64),
    /// A marker that is ordered after all earlier chunks.
    Mark(JournalEvent),
    /// A client has become a replica.
    NewReplica(Stream, PendingReplica),
    /// Waits until the given replica (with `None`, any replica) has acknowledged all earlier chunks, then replies with
    /// its host and port.
    AwaitReplica(Option<(String, u16)>, Sender<(String, u16)>),
    /// Writes all earlier chunks to the AOF. The reply lists its files, or is `None` if the AOF is incomplete.
    FlushAof(Sender<Option<AofFiles>>),
}

/// The files that make up the AOF.
#[derive(Clone, Debug)]
pub struct AofFiles {
    /// The data as of the last rewrite, if there was any.
    pub base: Option<PathBuf>,
    /// The incremental files written since, oldest first.
    pub changes: Vec<PathBuf>,
}

/// A core's channel to the replication thread.
pub trait ReplicationSink: Send {
    /// Queues an event.
    fn send(&mut self, event: ReplicationEvent);

    /// Blocks while the queue is full.
    fn wait(&mut self);

    /// True if the queue is too long for background work.
    fn is_long(&self) -> bool {
        false
    }

    /// With `appendfsync always`, the numbers of all cores' events that are not on disk, if there are any.
    fn unsynced(&self) -> Option<Range<u64>> {
        None
    }

    /// Makes the next fsync ring this core's doorbell. Returns false if the first `count` events need none.
    fn wake_after_sync(&self, _count: u64) -> bool {
        false
    }

    /// Where this core publishes its floor.
    fn floor(&self) -> Arc<Floor> {
        Arc::default()
    }

    /// Returns an empty buffer for the next chunk.
    fn spare(&mut self) -> Vec<u8>;
}

/// A core's replication state. The fields after `sink` hold `CoreMessage`s that wait for a loan of all shards.
#[derive(Default)]
pub struct Replication {
    /// Where it waits for the replication thread.
    pub environment: Environment,
    /// The batches whose last writes are in the journal. They are complete once that is flushed.
    pub(super) unflushed_batches: Vec<Arc<TicketCell>>,
    /// The channel to the replication thread.
    pub sink: Option<Box<dyn ReplicationSink>>,
    pub(super) set_primary: Option<Option<Primary>>,
    pub(super) end_replay: Option<Sender<bool>>,
    pub(super) clear_for_full_sync: Option<(Sender<SlotOwners>, u64)>,
    pub(super) clear_for_reload: Option<Sender<Option<AofReload>>>,
}

impl Replication {
    /// Sends an event to the replication thread, if there is one.
    pub fn send(&mut self, event: ReplicationEvent) {
        if let Some(sink) = &mut self.sink {
            sink.send(event);
        }
    }

    /// Hands the journal to the replication thread, and waits if that thread is behind.
    #[inline]
    pub fn flush_journal(&mut self, cache: &mut Cache) {
        if !cache.shards.is_lent() && (cache.shards.observers.is_journaled() | !self.unflushed_batches.is_empty()) {
            self.send_journal(cache);
        }
    }

    #[cold]
    fn send_journal(&mut self, cache: &mut Cache) {
        let Some(sink) = &mut self.sink else { return };
        if let Some(chunk) = cache.shards.take_journal(|| sink.spare()) {
            sink.send(ReplicationEvent::Chunk(chunk));
        }
        cache.replication.take_events().into_iter().for_each(|mark| sink.send(ReplicationEvent::Mark(mark)));
        self.unflushed_batches.clear();
        sink.wait();
    }

    /// Requests a loan for `begin_full_sync` if a replica needs one. The first core calls this with each sweep.
    pub fn request_full_sync_if_due(&self, cache: &Cache, loans: &mut Loans) {
        let is_free = cache.saves.may_start() && !cache.saves.is_loading();
        if self.sink.is_some()
            && is_free
            && cache.primary_role.wants_full_sync()
            && !loans.is_requested_for(Purpose::FullSync)
        {
            loans.request_all(Purpose::FullSync, cache, false);
        }
    }

    /// Starts the snapshot for a full sync. Needs all shards. If a script is still using them, a later poll retries.
    pub fn begin_full_sync(&mut self, cache: &mut Cache) {
        if cache.has_busy_data() || !cache.primary_role.wants_full_sync() {
            return;
        }
        // Flush the journal first: the snapshot will contain its writes, so they must precede the snapshot in the
        // stream.
        self.flush_journal(cache);
        if let Some(number) = cache.begin_full_sync() {
            self.send(ReplicationEvent::FullSyncStarted(number));
        }
    }

    /// Applies a pending change of the primary. Needs all shards.
    pub(super) fn apply_primary_change(&mut self, cache: &mut Cache) {
        if let Some(primary) = self.set_primary.take() {
            cache.apply_failover_role(primary);
        }
    }

    /// Applies the pending requests of the threads that load data. Needs all shards.
    pub(super) fn apply_load_requests(&mut self, cache: &mut Cache) {
        // Errors from `reply.send` are ignored: they mean that the requesting thread has given up.
        if let Some(reply) = self.end_replay.take() {
            let may_end = !cache.awaits_compression();
            if may_end {
                cache.end_replay();
            }
            let _ = reply.send(may_end);
        }
        if let Some((reply, revision)) = self.clear_for_full_sync.take()
            && cache.replica_role.is_current(revision)
            // Keep the data during a shutdown, which has already decided what to save based on it.
            && !cache.replica_role.is_stopping()
            && (cache.replica_role.stats().has_snapshot || cache.saves.is_loading() || !cache.has_data())
        {
            self.break_stream(cache);
            cache.clear_for_full_sync();
            let _ = reply.send(cache.shards.slot_ranges());
        }
        if let Some(reply) = self.clear_for_reload.take() {
            let _ = reply.send(self.clear_if_in_aof(cache));
        }
    }

    /// Ends this server's outgoing replication stream before a full sync deletes its data, so that its own replicas and
    /// its AOF keep the old data until they have the new.
    fn break_stream(&mut self, cache: &mut Cache) {
        self.flush_journal(cache);
        if cache.shards.observers.is_journaled() {
            self.send(ReplicationEvent::Chunk(Chunk { is_broken: true, ..Chunk::default() }));
        }
    }

    /// Deletes all data if the AOF has a complete copy of it. The other cores have lent their shards, so the AOF cannot
    /// grow meanwhile.
    fn clear_if_in_aof(&mut self, cache: &mut Cache) -> Option<AofReload> {
        let saves = &cache.saves;
        if saves.is_loading() || saves.current().is_some() || cache.has_busy_data() {
            return None;
        }
        self.flush_journal(cache);
        let (reply, files) = mpsc::channel();
        self.sink.as_mut()?.send(ReplicationEvent::FlushAof(reply));
        let files = self.environment.receive(&files, FOREVER).ok()??;
        cache.clear_for_replay();
        Some((cache.shards.slot_ranges(), files))
    }
}
