//! The jobs that poll for background work: WAIT, WAITAOF, SAVE and DEBUG LOADAOF.

use interface::CommandError;
use protocol::Reply;

use super::JobState;
use crate::dispatch::{Cache, Event};
use crate::persistence::Reload;
use crate::replication::AckCounts;
use crate::session::{BlockedOn, ClientIndex, UnblockReason};
use crate::wait::{Wait, WaitReason};

/// How often a job polls for a snapshot or reload to finish, in microseconds.
pub const FILE_POLL_US: u64 = 1000;

/// The acknowledgements that WAIT or WAITAOF requires.
#[derive(Clone, Copy, Debug)]
pub enum WaitTarget {
    /// This many replicas.
    Replicas(usize),
    /// This many fsynced AOFs: the local one, and those of replicas.
    Files([usize; 2]),
}

impl WaitTarget {
    fn is_reached(self, found: &AckCounts) -> bool {
        match self {
            WaitTarget::Replicas(count) => found.replicas() >= count,
            WaitTarget::Files(counts) => found.files().iter().zip(counts).all(|(found, count)| *found >= count),
        }
    }

    fn answer(self, found: &AckCounts, reply: &mut Reply<'_>) {
        match self {
            WaitTarget::Replicas(_) => reply.integer(found.replicas() as i64),
            WaitTarget::Files(_) => {
                reply.array(2);
                found.files().iter().for_each(|count| reply.integer(*count as i64));
            }
        }
    }
}

/// How often WAIT polls for the first replica to connect, in microseconds.
const REPLICA_POLL_US: u64 = 100_000;
/// How often WAIT polls for acknowledgements, in microseconds.
const ACK_POLL_US: u64 = 250;

impl Event for Reload {
    fn poll(&mut self, cache: &mut Cache, _: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        match self.outcome() {
            None => return file_wait(cache),
            Some(Ok(())) => reply.ok(),
            Some(Err(why)) => cache.reply_error(&CommandError::new(format!("ERR {why}")), reply),
        }
        JobState::Done
    }
}

/// SAVE, with the number of its snapshot.
#[derive(Debug)]
pub struct SaveWait(pub u64);

impl Event for SaveWait {
    fn poll(&mut self, cache: &mut Cache, _: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let SaveWait(number) = *self;
        if cache.saves.current() == Some(number) {
            return file_wait(cache);
        }
        let stats = cache.saves.stats();
        if stats.ended_for_file != number {
            cache.reply_error(&CommandError::text("ERR the snapshot was superseded by a later one"), reply);
            return JobState::Done;
        }
        match stats.failure {
            _ if stats.cancelled == number => {
                cache.reply_error(&CommandError::text("ERR the save was cancelled"), reply)
            }
            Some(why) => cache.reply_error(&CommandError::new(format!("ERR {why}")), reply),
            None => reply.ok(),
        }
        JobState::Done
    }
}

fn file_wait(cache: &Cache) -> JobState {
    JobState::Waits(Wait::new(WaitReason::File).retry_at(cache.now.mono_us + FILE_POLL_US))
}

/// WAIT or WAITAOF.
#[derive(Debug)]
pub struct AckWait {
    wanted: WaitTarget,
    acknowledged: AckCounts,
    /// The timeout, in monotonic microseconds.
    until_us: Option<u64>,
}

impl AckWait {
    /// Waits until earlier writes have enough acknowledgements, or until `until_us`.
    pub fn new(wanted: WaitTarget, until_us: Option<u64>) -> AckWait {
        AckWait { wanted, acknowledged: AckCounts::default(), until_us }
    }
}

impl Event for AckWait {
    fn wait_no_longer(&mut self) {
        self.until_us = Some(0);
    }

    fn poll(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let (now_us, is_journaled) = (cache.now.mono_us, cache.shards.observers.is_journaled());
        if !self.acknowledged.is_awaited() && is_journaled {
            // Acknowledgements are requested here, not when WAIT is dispatched, because until the job runs the
            // client's earlier writes may still be on their way to other cores.
            self.acknowledged = cache.replication.request_acks(&cache.dataset.shards);
        }
        let (wanted, acknowledged, until_us) = (self.wanted, &self.acknowledged, self.until_us);
        // A FAILOVER can still fail, and a server that reloads its AOF is a replica without a primary.
        let is_demoted = cache.is_replica()
            && !cache.replication.is_paused_for_failover
            && cache.replica_role.target().primary.is_some();
        let session = cache.clients.get_mut(client);
        let unblocked = session
            .was_unblocked()
            .or((is_demoted && !wanted.is_reached(acknowledged)).then_some(UnblockReason::Demoted));
        if !wanted.is_reached(acknowledged)
            && !acknowledged.has_ended()
            && unblocked.is_none()
            && until_us.is_none_or(|until_us| now_us < until_us)
        {
            session.set_waiting(Some(BlockedOn::Replicas));
            let retry_us = now_us + if is_journaled { ACK_POLL_US } else { REPLICA_POLL_US };
            let wait = Wait::new(WaitReason::Replicas).until(until_us);
            return JobState::Waits(wait.retry_at(until_us.map_or(retry_us, |us| us.min(retry_us))));
        }
        session.set_waiting(None);
        match unblocked {
            Some(UnblockReason::Demoted) => cache.reply_error(&CommandError::UNBLOCKED_BY_DEMOTION, reply),
            Some(UnblockReason::Error | UnblockReason::Moved | UnblockReason::Denied) => {
                cache.reply_error(&CommandError::UNBLOCKED, reply);
            }
            Some(UnblockReason::Timeout) | None => wanted.answer(acknowledged, reply),
        }
        JobState::Done
    }
}
