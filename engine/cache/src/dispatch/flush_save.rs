//! The snapshot after FLUSHALL and flush_all. With save points, it keeps a crash from restoring the flushed keys.
//!
//! The command only schedules the snapshot. If the snapshot started inside a transaction or script, it would capture
//! only some of their writes.
//!
//! Invariant: a flush does not fail because its snapshot does. The log and `stop-writes-on-bgsave-error` report that.

use protocol::memcache::binary::Header;
use protocol::{Protocol, Reply};

use crate::dispatch::{Cache, Effect, Event, FILE_POLL_US, JobState};
use crate::session::ClientIndex;
use crate::wait::{Wait, WaitReason};

/// How long after its due time a delayed flush is assumed to have run on every core, in milliseconds.
const DELAYED_FLUSH_SLACK_MS: u64 = 100;

/// A flush whose reply waits until the following snapshot is on disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlushSave {
    /// A snapshot with a higher number than this was started after the flush.
    after: u64,
    protocol: Protocol,
    header: Option<Header>,
    may_wait: bool,
}

impl Event for FlushSave {
    fn wait_no_longer(&mut self) {
        self.may_wait = false;
    }

    /// Replies once the snapshot that follows the flush has ended. That snapshot may first have to wait for the one of
    /// a full sync or an AOF rewrite.
    fn poll(&mut self, cache: &mut Cache, _: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        // Do not wait while a dataset is being loaded: the load replaces the data, and no snapshot starts until it
        // ends.
        if self.may_wait && !cache.saves.is_loading() && cache.saves.stats().ended_for_file <= self.after {
            return JobState::Waits(Wait::new(WaitReason::File).retry_at(cache.now.mono_us + FILE_POLL_US));
        }
        match self.protocol {
            Protocol::Resp => reply.ok(),
            Protocol::Memcache => reply.memcache_status(self.header, b"OK"),
        }
        JobState::Done
    }
}

impl Cache {
    /// Schedules the snapshot that follows a flush, if there are save points. Returns what the client should wait for.
    pub(crate) fn save_after_flush(&mut self, protocol: Protocol, header: Option<Header>) -> Option<FlushSave> {
        if self.settings.save.is_empty() || self.saves.is_loading() {
            return None;
        }
        let after = self.saves.schedule(true);
        self.effects.push(Effect::Save);
        // A replica replies without waiting for the snapshot, so that the disk does not stall the replication stream.
        (!self.is_replica()).then_some(FlushSave { after, protocol, header, may_wait: true })
    }

    /// Schedules a snapshot for just after a delayed flush, in Unix milliseconds; `None` cancels it.
    pub(crate) fn save_after_delayed_flush(&mut self, at_ms: Option<u64>) {
        self.saves.schedule_at(at_ms.map(|at_ms| at_ms.saturating_add(DELAYED_FLUSH_SLACK_MS)));
    }
}
