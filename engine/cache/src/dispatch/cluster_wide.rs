//! Cluster-wide commands: they run locally, and reply once they have run on every primary.
//!
//! Invariant: all primaries have run the command under the same view. Otherwise a slot could have moved from a primary
//! that had not run it yet to one that had, so all of them run it again.

use interface::{Call, CommandError};
use protocol::Reply;

use crate::dispatch::{Cache, Effect, Event, JobState, RemoteReply, proxy};
use crate::session::ClientIndex;
use crate::wait::{Wait, WaitReason};

/// How long to wait for all primaries to confirm a command, in microseconds. It is longer than a failover takes.
const TIMEOUT_US: u64 = 5_000_000;
const RETRY_US_MIN: u64 = 2_000;

/// A cluster-wide command that is waiting for the other primaries.
#[derive(Debug)]
pub(crate) struct ClusterWide {
    words: Vec<Vec<u8>>,
    /// The epoch of the view under which it was sent.
    epoch: u64,
    replies: Vec<RemoteReply>,
    began_us: u64,
    /// When to send it again.
    retry_us: Option<u64>,
}

impl ClusterWide {
    /// Sends a command to the other primaries, which reply with the epoch of their view.
    pub fn begin(cache: &mut Cache, call: &Call<'_>) -> ClusterWide {
        let words = proxy::args_of(call.request);
        let mut it = ClusterWide { words, epoch: 0, replies: Vec::new(), began_us: cache.now.mono_us, retry_us: None };
        it.send(cache, call.client, false);
        it
    }

    fn send(&mut self, cache: &mut Cache, client: ClientIndex, with_own: bool) {
        let Some(cluster_state) = cache.cluster.membership.as_ref().map(|membership| &membership.cluster_state) else {
            return;
        };
        (self.epoch, self.replies, self.retry_us) = (cluster_state.view.epoch(), Vec::new(), None);
        let primaries = cluster_state.view.nodes().iter().filter(|node| !node.slots.is_empty()).map(|node| node.id);
        for node in primaries.filter(|node| with_own || *node != cluster_state.own) {
            let (words, reply) = (self.words.clone(), RemoteReply::default());
            self.replies.push(reply.clone());
            cache.effects.push(Effect::Forward { client, node, words, is_memcache: false, is_silent: false, reply });
        }
    }
}

impl Event for ClusterWide {
    fn held_bytes(&self) -> usize {
        self.words.iter().map(|word| size_of_val(word) + word.len()).sum()
    }

    /// Replies once all primaries have confirmed or the timeout has passed, and retries otherwise.
    fn poll(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let now_us = cache.now.mono_us;
        if self.retry_us.is_some_and(|retry_us| retry_us <= now_us) {
            self.send(cache, client, true);
        }
        let (expected, waited_us) = (format!(":{}\r\n", self.epoch), now_us - self.began_us);
        if self.replies.iter().all(|reply| reply.get() == Some(expected.as_bytes())) {
            reply.ok();
            return JobState::Done;
        }
        if waited_us >= TIMEOUT_US {
            cache.reply_error(
                &CommandError::text("TRYAGAIN not all masters have confirmed it; see CLUSTER NODES"),
                reply,
            );
            return JobState::Done;
        }
        if self.replies.iter().all(|reply| reply.get().is_some()) {
            self.retry_us.get_or_insert(now_us + RETRY_US_MIN.max(waited_us / 4));
        }
        let until_us = self.began_us + TIMEOUT_US;
        JobState::Waits(Wait::new(WaitReason::Node).until(until_us).retry_at(self.retry_us.unwrap_or(until_us)))
    }
}
