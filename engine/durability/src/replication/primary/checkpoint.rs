//! What the stream may say only once it has all writes up to some moment: a timestamp, the answers to REPLCONF SYNC,
//! and the offset that a replica's own AOF has reached.

use cache::{Now, ReplicaLinkStats, ReplicaRole};
use client::request;

use super::replica::Replica;
use super::{MAINTENANCE_EVERY_US, Propagator};
use crate::persistence::shard_position::Mark;
use crate::replication::proof::{Prover, Question};

/// A moment, and what was true at it.
pub struct Checkpoint {
    /// The number of events that the cores had sent.
    event_count: u64,
    now: Now,
    /// On a replica, the applied offset.
    link: Option<ReplicaLinkStats>,
    /// On a replica in a cluster, its position.
    mark: Option<Mark>,
    /// The questions that had arrived, and the epoch with which they may be answered.
    vouched: Option<(Vec<Question>, u64)>,
}

impl Propagator {
    /// Notes the present moment, unless an earlier one still waits.
    pub(super) fn begin_checkpoint(&mut self) {
        if self.checkpoint.is_some() {
            return;
        }
        let is_link_due = self.now.mono_us - self.last_link_us >= MAINTENANCE_EVERY_US;
        let link = self.primary_role.upstream().filter(|_| is_link_due).map(ReplicaRole::stats);
        let mark = self.replica_mark();
        let questions: Vec<Question> = self.replicas.iter().filter_map(|replica| replica.question).collect();
        let epoch = self.prover.as_ref().filter(|_| !questions.is_empty()).and_then(Prover::vouch);
        let (event_count, vouched) = (self.queue.barrier.sent_count(), epoch.map(|epoch| (questions, epoch)));
        self.checkpoint = Some(Checkpoint { event_count, now: self.now, link, mark, vouched });
    }

    /// Acts on the checkpoint, once the stream has everything that precedes it.
    pub(super) fn pass_checkpoint(&mut self) {
        let released_count = self.merge.released_count();
        let Some(Checkpoint { now, link, mark, vouched, .. }) =
            self.checkpoint.take_if(|it| it.event_count <= released_count)
        else {
            return;
        };
        // A full sync may have replaced the data meanwhile.
        let is_current = |mark: &Mark| self.replica_mark().is_some_and(|now| now.position.term == mark.position.term);
        mark.filter(is_current).into_iter().for_each(|mark| self.aof.mark(mark));
        if let (Some(replica_role), Some(link)) = (self.primary_role.upstream(), link) {
            self.last_link_us = now.mono_us;
            self.fsynced.report(replica_role, &link, &self.aof);
        }
        if self.stream.term > 0 && !self.is_ending_stream() {
            self.send_timestamp(now);
            vouched.into_iter().for_each(|(questions, epoch)| self.answer(&questions, epoch));
        }
    }

    /// True if a replica is about to take over. The stream then gets no PINGs: a node that had one more than the
    /// successor would need a full sync.
    pub(super) fn is_ending_stream(&self) -> bool {
        self.primary_role.is_failing_over() || self.prover.as_ref().is_some_and(Prover::is_being_replaced)
    }

    /// True if a replica waits for the checkpoint.
    pub(super) fn is_checkpoint_urgent(&self) -> bool {
        self.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.vouched.is_some())
    }

    /// Appends a PING with a time to the stream. If a replica is promoted, its last timestamp tells it since when
    /// writes may be missing.
    fn send_timestamp(&mut self, now: Now) {
        let is_due = now.mono_us.saturating_sub(self.last_ping_us) >= MAINTENANCE_EVERY_US;
        if is_due && self.replicas.iter().any(Replica::needs_stream) {
            self.last_ping_us = now.mono_us;
            // Subtract 1, because the clock is rounded to a millisecond and the timestamp must not be too late.
            self.stream.backlog.push(&request(["PING", &(now.unix_ms - 1).to_string()]));
        }
    }

    fn answer(&mut self, questions: &[Question], epoch: u64) {
        if self.prover.as_ref().is_some_and(|prover| prover.is_current(epoch)) {
            for question in questions {
                self.stream.backlog.push(&question.answer(epoch));
                self.replicas.iter_mut().for_each(|replica| _ = replica.question.take_if(|it| it == question));
            }
        }
    }
}
