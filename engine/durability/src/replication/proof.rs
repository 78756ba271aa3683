//! How a replica in a cluster learns how current it is, for bounded consistency classes.
//!
//! ```text
//! replica --REPLCONF SYNC <link>:<time sent>--------------> primary: checks its lease, empties its queue of writes
//! replica <--in the stream: PING sync:<link>:<time sent>:<epoch>--'
//! ```
//!
//! All replicas share the stream, so each uses only the answers with the random number of its own link. The epoch
//! counts for all of them. The primary also sends it alone, ahead of the first write of a new view.
//!
//! Invariant: an answer follows every write that was acknowledged before its question was sent. No clocks are compared.

use std::sync::Arc;
use std::time::Duration;

use cache::Clustering;
use client::request;
use reactor::{HostClock, Pulses};

const MARK: &str = "sync:";
/// A replica asks this many times per bound, so that a late answer does not end its proof.
const QUESTIONS_PER_BOUND: u64 = 3;
/// How often a replica looks for the first bounded class, in microseconds.
const IDLE_US: u64 = 100_000;

/// What a replica asks with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Question {
    /// Identifies the replica's connection; 0 stands for none.
    pub link: u64,
    /// The time on the replica's clock.
    pub sent_us: u64,
}

impl Question {
    /// Parses the argument of REPLCONF SYNC.
    pub fn parse(word: &[u8]) -> Option<Question> {
        let (link, sent_us) = str::from_utf8(word).ok()?.split_once(':')?;
        Some(Question { link: link.parse().ok()?, sent_us: sent_us.parse().ok()? })
    }

    /// Parses the argument of a PING as an answer, with its epoch.
    pub fn parse_answer(word: &[u8]) -> Option<(Question, u64)> {
        let (question, epoch) = str::from_utf8(word.strip_prefix(MARK.as_bytes())?).ok()?.rsplit_once(':')?;
        Question::parse(question.as_bytes()).zip(epoch.parse().ok())
    }

    /// The command that answers it. Redis and older versions run it as a plain PING.
    pub fn answer(self, epoch: u64) -> Vec<u8> {
        request(["PING", &format!("{MARK}{}:{}:{epoch}", self.link, self.sent_us)])
    }
}

/// A node's cluster, with the clock of its cores.
#[derive(Clone)]
pub struct TimedCluster {
    /// The shared cluster state.
    pub clustering: Clustering,
    /// The clock of its lease and its proof.
    pub clock: HostClock,
    /// The signs of life that its lease depends on.
    pub pulses: Arc<Pulses>,
}

/// The primary's side.
pub(super) struct Prover {
    pub cluster: TimedCluster,
    revision: u64,
    epoch: u64,
}

impl Prover {
    pub fn new(cluster: TimedCluster) -> Prover {
        Prover { cluster, revision: 0, epoch: 0 }
    }

    /// The epoch with which the questions that have arrived may be answered, once the queue has been emptied again.
    pub fn vouch(&self) -> Option<u64> {
        self.cluster.clustering.exclusive_epoch(self.cluster.clock.mono_us())
    }

    /// True if this primary is stuck, and its lease has expired.
    pub fn is_being_replaced(&self) -> bool {
        let TimedCluster { clustering, clock, .. } = &self.cluster;
        clustering.leased_until_us() < clock.mono_us() && clustering.stats().is_stuck
    }

    /// True if `epoch` is not older than one that the stream has.
    pub fn is_current(&self, epoch: u64) -> bool {
        epoch >= self.epoch
    }

    /// The command to put before the next write, if the view has changed.
    #[inline]
    pub fn announce_view(&mut self) -> Option<Vec<u8>> {
        let revision = self.cluster.clustering.revision();
        if std::mem::replace(&mut self.revision, revision) == revision {
            return None;
        }
        let view = &self.cluster.clustering.cluster_state().view;
        let is_new = std::mem::replace(&mut self.epoch, view.epoch()) != view.epoch();
        (is_new && !view.classes.is_empty()).then(|| Question::default().answer(view.epoch()))
    }
}

/// The replica's side, for one connection. Dropping it ends the proof.
pub(super) struct Asker {
    cluster: TimedCluster,
    pub link: u64,
    due_us: u64,
}

impl Asker {
    pub fn new(cluster: TimedCluster) -> Asker {
        Asker { cluster, link: environment::random() | 1, due_us: 0 }
    }

    pub fn proof(&self) -> &cache::ReplicaProof {
        self.cluster.clustering.proof()
    }

    pub fn time_left(&self) -> Duration {
        Duration::from_micros(self.due_us.saturating_sub(self.cluster.clock.mono_us()))
    }

    /// The request to send, if one is due.
    pub fn ask(&mut self) -> Option<Vec<u8>> {
        let now_us = self.cluster.clock.mono_us();
        if now_us < self.due_us {
            return None;
        }
        let bound_ms = self.cluster.clustering.cluster_state().view.classes.tightest_ms();
        self.due_us = now_us + bound_ms.map_or(IDLE_US, |ms| (ms * 1000 / QUESTIONS_PER_BOUND).min(IDLE_US));
        bound_ms.map(|_| request(["REPLCONF", "SYNC", &format!("{}:{now_us}", self.link)]))
    }
}

impl Drop for Asker {
    fn drop(&mut self) {
        self.proof().confirm(0, 0);
    }
}
