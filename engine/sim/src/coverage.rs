//! Counts how often each rare event occurred.
//!
//! A simulator that never runs out of buffers proves nothing about buffers, so the tests require every counter to be
//! above zero over their seeds.

use cache::Usage;

use crate::checker::REPLY_TOO_LARGE;
use crate::command::Command;
use crate::reply::Reply;

macro_rules! coverage {
    ($($(#[doc = $doc:literal])+ $name:ident,)*) => {
        /// How often each thing was seen.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Coverage { $($(#[doc = $doc])+ pub $name: u64,)* }

        impl Coverage {
            /// The name and value of every counter.
            pub fn table(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name)),*]
            }
        }

        impl std::ops::AddAssign for Coverage {
            fn add_assign(&mut self, other: Coverage) {
                $(self.$name += other.$name;)*
            }
        }
    };
}

coverage! {
    /// Receives that found no buffer.
    buffer_shortages,
    /// Multishot receives that ended without an error.
    receives_ended,
    /// Receives that were interrupted.
    receives_interrupted,
    /// Receives straight into a large value.
    direct_receives,
    /// Direct receives that filled only part of the value.
    partial_fills,
    /// Receives that were cancelled.
    receives_cancelled,
    /// Bytes that arrived although the receive was being cancelled.
    bytes_beat_cancel,
    /// Sends that ended short.
    short_sends,
    /// Sends that found the peer's socket buffer full.
    stalled_sends,
    /// Sends that failed.
    failed_sends,
    /// Resets that a receive reported.
    resets_received,
    /// Clients that half-closed.
    half_closes,
    /// Accepts that failed.
    failed_accepts,
    /// Multishot accepts that ended without an error.
    accepts_ended,
    /// Accepted clients that were gone already.
    peers_gone,
    /// Completions for connections that were already gone.
    stale_completions,
    /// Closes that lingered for the client's end of stream.
    lingering_closes,
    /// Sends of at least as many large values as one system call takes.
    sends_of_many_values,
    /// Jumps of the wall clock, forward or back.
    clock_steps,
    /// Closes that left the client's bytes unread.
    closes_with_unread_bytes,
    /// Clients that were refused.
    refusals,
    /// Protocol errors.
    protocol_errors,
    /// Clients that were closed because they did not read.
    output_limit_closes,
    /// Clients that were paused because they did not read.
    output_pauses,
    /// Clients that were served again although they had stopped reading.
    stalled_resumes,
    /// Clients that were silent for too long.
    idle_closes,
    /// Commands whose connection closed before their reply, whether or not they ran.
    unanswered_commands,
    /// Snapshots that were checked.
    snapshots,
    /// Items that were evicted.
    items_evicted,
    /// Items removed by active expiry.
    items_expired,
    /// Items moved by segment compaction.
    items_compacted,
    /// Writes rejected for lack of memory.
    writes_refused,
    /// Replies rejected by the output buffer limit.
    replies_refused,
    /// Values that were too large to be stored.
    values_too_large,
    /// Commands that took several ticks.
    long_commands,
    /// Ticks after which a long reply was due for its next chunk.
    long_replies,
    /// Connections that broke while the server had requests left to run.
    broken_with_requests,
    /// Graceful shutdowns that began while clients were busy.
    busy_drains,
    /// EXECs that ran.
    transactions_run,
    /// EXECs that ran although keys were watched.
    transactions_run_watched,
    /// EXECs that did not run because a watched key had changed.
    transactions_refused,
    /// EXECs that were refused because a command could not be queued.
    transactions_aborted,
    /// Clients that left between MULTI and EXEC.
    transactions_cut,
    /// Clients that left while they watched keys.
    watchers_gone,
    /// Ticks in which a pause held a command back.
    held_ticks,
    /// Clients that left while a pause held a command of theirs back.
    held_clients_gone,
    /// WAITs that timed out.
    waits_ended,
    /// WAITs that another client ended.
    waits_unblocked,
    /// Blocked commands that were served.
    awaited_elements,
    /// Clients that left while they waited.
    waiting_clients_gone,
    /// Clients that another one closed.
    clients_killed,
    /// Commands without a reply that ran.
    silent_commands,
    /// Ticks in which a pause held back a command without a reply.
    silent_held_ticks,
    /// Clients that left with replies switched off.
    silent_clients_gone,
    /// Answers to memcached's clients.
    memcached_answers,
    /// memcached requests with `noreply`.
    memcached_silent,
    /// memcached values above the item size limit.
    memcached_oversized,
    /// memcached `cas` requests whose CAS number matched.
    cas_stored,
    /// memcached `cas` requests whose CAS number was outdated.
    cas_refused,
    /// Lines that monitors got.
    monitor_lines,
    /// Values in client-side caches at the end, all current.
    values_kept,
    /// Values in client-side caches that PINION SYNC has confirmed.
    values_synced,
    /// Snapshots that failed because an SSD hung.
    snapshot_timeouts,
    /// Pub/sub messages received.
    messages_heard,
    /// Clients that left while they monitored.
    monitors_gone,
    /// Envelopes of requests from core to core.
    envelopes,
    /// Reads that were served from a hot key copy.
    reads_of_copies,
    /// Quiescing loans that were withdrawn for a script.
    loans_withdrawn,
    /// Envelopes that had to wait for flow-control credit.
    envelopes_without_credit,
    /// Turns in which a core had lent its shards and was waiting to get them back.
    turns_without_cache,
    /// Loans returned early because other cores took too long.
    loans_begun_again,
    /// Sleeps of cores.
    sleeps,
    /// Wakes from core to core.
    wakes,
    /// Claims of sleeping cores.
    stand_ins,
    /// Wakes that were lost.
    wakes_lost,
    /// Moves of shards.
    shard_moves,
    /// Shard moves that were refused because the shard was busy.
    shard_moves_prevented,
}

impl Coverage {
    /// Adds what the server has counted.
    pub fn add_counters(&mut self, counters: &cache::ConnectionCounters) {
        self.refusals += counters.connections_refused;
        self.protocol_errors += counters.protocol_errors;
        self.output_limit_closes += counters.output_limit_closes;
        self.output_pauses += counters.output_pauses;
        self.stalled_resumes += counters.stalled_resumes;
        self.idle_closes += counters.idle_closes;
    }

    /// Adds what the memory tier has counted.
    pub fn add_usage(&mut self, usage: &Usage) {
        self.items_evicted += usage.statistics.evicted_items;
        self.items_expired += usage.statistics.expired_items;
        self.items_compacted += usage.statistics.compacted_items;
    }

    /// Notes an answer.
    pub fn note(&mut self, command: &Command, reply: &Reply) {
        match (command, reply) {
            (Command::Kill(_), Reply::Integer(closed)) => self.clients_killed += closed.unsigned_abs(),
            (Command::Wait(_), Reply::Integer(_)) => self.waits_ended += 1,
            (Command::Wait(_), Reply::Error(_)) => self.waits_unblocked += 1,
            (command, Reply::Array(_) | Reply::Bulk(_)) if command.awaited().is_some() => self.awaited_elements += 1,
            (Command::Exec, Reply::Array(_)) => self.transactions_run += 1,
            (Command::MoveShard(..), Reply::Simple(_)) => self.shard_moves += 1,
            (Command::MoveShard(..), _) => self.shard_moves_prevented += 1,
            (Command::Exec, Reply::Null2 | Reply::Null3) => self.transactions_refused += 1,
            (Command::Exec, Reply::Error(_)) => self.transactions_aborted += 1,
            _ => {}
        }
        let Reply::Error(text) = reply else { return };
        self.replies_refused += u64::from(text.starts_with(REPLY_TOO_LARGE));
        if !text.starts_with(b"OOM ") {
            return;
        }
        match command {
            Command::Wrong(..) => self.values_too_large += 1,
            _ => self.writes_refused += 1,
        }
    }
}
