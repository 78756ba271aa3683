//! Background work of a core: active expiry, eviction, memory accounting, sampling, and applying settings.

use interface::modes::cache_mode;
use keyspace::Busy;
use l1::Usage;

use crate::dispatch::{
    Cache, Effect, access, admission, blocking, hotkeys, notifications, origin, pubsub, role, slots, ssd, tracking,
    tracking_sync,
};
use crate::stats::{Event, Incident, LogKind};

impl Cache {
    /// Does a bounded amount of expiry, eviction and lazy freeing. True if there is more to do right now.
    pub fn maintain(&mut self) -> bool {
        super::accounts::shrink_full(self);
        self.shards.refresh_compression();
        let has_garbage = self.long.clean_up();
        if self.shards.has_index_work() {
            self.effects.push(Effect::StepIndexes);
        }
        if self.pause.is_some() || self.shards.busy() != Busy::No || self.cluster.is_handing_over() {
            return has_garbage;
        }
        if self.shards.has_ready_keys() {
            // Blocked clients can still be waiting on changed keys if a pause has just ended, or if their streams have
            // expired or were evicted.
            blocking::serve_ready(self);
        }
        let more = self.shards.has_compression() && share_dictionaries(self);
        let more = self.maintain_shards() || more;
        pubsub::sweep(self)
            | self.cluster.sweep_foreign_keys(&mut self.dataset.shards, &self.saves, &mut self.effects.incidents)
            | more
            | has_garbage
    }

    /// False if `maintain` and a count of the accounts can wait, on a core that has had few requests since the last.
    #[inline]
    pub fn wants_maintenance(&self) -> bool {
        self.shards.wants_maintenance(self.now.unix_ms)
            || self.modes.any(cache_mode::PASSING)
            || self.fetches.sources != 0
            || self.shards.observers.is_journaled() && self.primary_role.is_stream_full()
    }

    /// True in a cluster, where `sample` is needed every 100 ms even if nothing is going on.
    pub fn is_clustered(&self) -> bool {
        self.modes.any(cache_mode::CLUSTERED)
    }

    /// True while something is going on that needs `sample` every 100 ms, even without requests.
    pub fn needs_sweeps(&self) -> bool {
        self.modes.any(cache_mode::PASSING)
            || self.pause.is_some()
            || self.flights.is_active()
            || self.shards.needs_sweeps()
            || self.shards.has_index_work()
            || self.core.index() == 0 && (self.primary_role.wants_full_sync() || self.saves.is_pending())
    }

    /// True if there are incidents for the log.
    #[inline]
    pub fn has_incidents(&self) -> bool {
        self.effects.incidents.is_new()
    }

    /// Picks up what other threads have changed about replication and persistence. Call at least every 100 ms while
    /// requests are served.
    pub fn refresh_role(&mut self) {
        role::sample(self);
    }

    /// The part of `maintain` that a stand-in does too.
    pub(super) fn maintain_shards(&mut self) -> bool {
        let more = match self.settings.latency_monitor_threshold {
            0 => {
                let more = self.shards.expire();
                self.shards.make_room_ahead() || more
            }
            _ => maintain_timed(self),
        };
        let more = self.fetches.is_on && ssd::maintain(self) || more;
        let more = self.shards.compress_some() || more;
        self.wake_donors();
        more
    }

    /// Wakes the cores that must free memory because this one has taken part of their quota. They may be asleep.
    fn wake_donors(&mut self) {
        let donors = self.shards.take_donors();
        self.effects.run_on(donors, |_| {});
    }

    /// Sends pending keyspace notifications and invalidations. Call at the end of each tick, after its replies are
    /// queued.
    #[inline]
    pub fn flush_notifications(&mut self) {
        if self.shards.observers.has_notifications() {
            flush_all_notifications(self);
        }
        if self.sync_rounds.is_wanted() {
            tracking_sync::end_tick(self);
        }
    }

    /// When `maintain` should be called next, in Unix milliseconds; `None` if only a change can give it work.
    #[inline]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        if self.pause.is_some() || self.cluster.is_handing_over() {
            return None;
        }
        self.shards.next_maintenance_ms()
    }

    /// Samples rates and shared state. Call with every sweep, after updating the process information.
    pub fn sample(&mut self) {
        let server_info = &self.server_info;
        let (input_bytes, output_bytes) = (server_info.connections.received_bytes, server_info.connections.sent_bytes);
        // Merged reports take the replication statistics from the first core only. The other cores skip them, because
        // reading them takes locks.
        let replication = if self.shards.core().index() == 0 { self.replication_report() } else { Default::default() };
        let replication_bytes = [replication.input_bytes, replication.output_bytes];
        let commands = self.statistics.commands_processed();
        self.rates.sample(self.now.mono_us, commands, input_bytes, output_bytes, replication_bytes);
        self.used_bytes_max = self.used_bytes_max.max(self.used_bytes());
        if self.shards.take_lost_queue() {
            self.effects.incidents.note(Incident::QueueEvicted, String::new);
        }
        hotkeys::tick(self);
        self.copies.sweep();
        let round = self.rates.sample_count;
        self.shards.refresh_largest_keys(round);
        self.dataset.shards.advance_idle_times(round, self.dataset.now.unix_ms);
        ssd::sample(self);
        self.saves.sample_changes(&self.shards);
        role::sample(self);
        origin::sample(self);
        self.shards.sampler.hand_over();
        self.dataset.shards.survey_values(&self.dataset.settings.compression_exclude);
        let tuning = self.shards.sampler.tuning();
        self.shards.memory_mut().set_tuning(tuning);
        self.shards.observers.maintain_tracking();
    }

    /// A breakdown of memory use.
    pub fn usage(&self) -> Usage {
        self.shards.memory().usage()
    }

    /// This core's part of `used_memory`. Free segments stay resident for new items, but are not in use.
    pub(super) fn used_bytes(&self) -> u64 {
        let usage = self.usage();
        self.shards.memory().accounted_bytes() - usage.segments_retained * usage.segment_bytes
    }

    /// Sets the dictionaries that all cores share. Call it before the first command.
    pub fn use_dictionaries(&mut self, dictionaries: keyspace::compression::Dictionaries) {
        self.shards.use_dictionaries(dictionaries);
        self.apply_settings();
    }

    /// Reloads the settings and applies them to this core.
    pub fn apply_settings(&mut self) {
        self.settings = self.config.cache_settings();
        self.refresh_inspection();
        access::refresh(self);
        self.timing.apply_settings(&self.dataset.settings);
        self.hot.apply_settings(&self.dataset.settings);
        self.copies.set_enabled(self.settings.uses_copies(), self.shards.core_count());
        notifications::update_interest(self);
        admission::refresh_write_error(self);
        admission::refresh_staleness(self);
        slots::refresh_open_slots(self);
        for kind in LogKind::ALL {
            self.command_logs[kind as usize].trim(kind.count_max(&self.settings));
        }
        role::apply_memory_limit(self);
        ssd::apply_settings(self);
        let options = keyspace::compression::Options {
            is_on: self.settings.compression,
            excluded: self.settings.compression_exclude.clone(),
            memory_bytes: self.memory_limit() as usize,
        };
        self.shards.configure_compression(options);
        let policy = role::eviction_policy(self);
        self.shards.memory_mut().set_policy(policy);
    }
}

/// Passes changes of the compression dictionaries to the replicas and the AOF. Returns true if more may be due.
fn share_dictionaries(cache: &mut Cache) -> bool {
    // A primary without a lease may have been replaced, and its stream must then not grow.
    let has_lease = cache.cluster.clustering().is_none_or(|it| it.leased_until_us() > cache.now.mono_us);
    let may_write = has_lease || cache.is_replica();
    !cache.saves.is_loading() && cache.shards.share_dictionaries(may_write)
}

/// Runs expiry and eviction, and times them for the latency monitor.
#[cold]
fn maintain_timed(cache: &mut Cache) -> bool {
    let began_ns = cache.timing.read();
    let more = cache.shards.expire();
    let expired_ns = cache.timing.read();
    let more = cache.shards.make_room_ahead() || more;
    let ended_ns = cache.timing.read();
    cache.note_latency(Event::ExpireCycle, expired_ns.saturating_sub(began_ns));
    cache.note_latency(Event::EvictionCycle, ended_ns.saturating_sub(expired_ns));
    more
}

#[cold]
fn flush_all_notifications(cache: &mut Cache) {
    notifications::publish(cache);
    tracking::send_invalidations(cache);
}
