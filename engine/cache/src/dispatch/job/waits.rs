//! The jobs that poll for background work: WAIT, WAITAOF, SAVE and DEBUG LOADAOF.

use protocol::Reply;

use super::JobState;
use crate::dispatch::Cache;
use crate::error::CommandError;
use crate::persistence::Reload;
use crate::replication::AckCounts;
use crate::session::{BlockedOn, ClientIndex, UnblockReason};

/// How often a job polls for a snapshot or reload to finish, in microseconds.
pub(crate) const FILE_POLL_US: u64 = 1000;

/// The acknowledgements that WAIT or WAITAOF requires.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WaitTarget {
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

pub(super) fn poll_reload(cache: &mut Cache, reload: &Reload, reply: &mut Reply<'_>) -> JobState {
    match reload.outcome() {
        None => {
            cache.wake_at(cache.now.mono_us + FILE_POLL_US);
            return JobState::Parked;
        }
        Some(Ok(())) => reply.ok(),
        Some(Err(why)) => cache.reply_error(&CommandError::new(format!("ERR {why}")), reply),
    }
    JobState::Done
}

pub(super) fn poll_save(cache: &mut Cache, number: u64, reply: &mut Reply<'_>) -> JobState {
    if cache.saves.current() == Some(number) {
        cache.wake_at(cache.now.mono_us + FILE_POLL_US);
        return JobState::Parked;
    }
    let stats = cache.saves.stats();
    if stats.ended_for_file != number {
        cache.reply_error(&CommandError::text("ERR the snapshot was superseded by a later one"), reply);
        return JobState::Done;
    }
    match stats.failure {
        _ if stats.cancelled == number => cache.reply_error(&CommandError::text("ERR the save was cancelled"), reply),
        Some(why) => cache.reply_error(&CommandError::new(format!("ERR {why}")), reply),
        None => reply.ok(),
    }
    JobState::Done
}

pub(super) fn poll_acks(
    cache: &mut Cache,
    client: ClientIndex,
    (wanted, acknowledged): (WaitTarget, &AckCounts),
    until_us: Option<u64>,
    reply: &mut Reply<'_>,
) -> JobState {
    let now_us = cache.now.mono_us;
    let is_journaled = cache.shards.observers.is_journaled();
    // A FAILOVER can still fail, and a server that reloads its AOF is a replica without a primary.
    let is_demoted = cache.is_replica()
        && !cache.replication.is_paused_for_failover
        && cache.replica_role.target().primary.is_some();
    let session = cache.clients.get_mut(client);
    let unblocked =
        session.was_unblocked().or((is_demoted && !wanted.is_reached(acknowledged)).then_some(UnblockReason::Demoted));
    if !wanted.is_reached(acknowledged)
        && !acknowledged.has_ended()
        && unblocked.is_none()
        && until_us.is_none_or(|until_us| now_us < until_us)
    {
        session.set_waiting(Some(BlockedOn::Replicas));
        if let Some(until_us) = until_us {
            cache.wake_at(until_us);
        }
        cache.wake_at(now_us + if is_journaled { ACK_POLL_US } else { REPLICA_POLL_US });
        return JobState::Parked;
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
