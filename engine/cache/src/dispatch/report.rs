//! Collects the statistics of one core, and merges those of all cores.

use keyspace::DATABASE_COUNT;
use protocol::Reply;

use crate::dispatch::{Cache, Outcome, blocking};
use crate::error::CommandError;
use crate::session::Session;
use crate::spec::Command;
use crate::stats::{CommandReport, CoreReport, DatabaseReport, Durations, HOT_RATES_MAX, ReplicationReport, Report};

impl Cache {
    /// The current statistics of this core.
    pub fn report(&self) -> Report {
        let (statistics, expiry_lag) = (&self.statistics, self.shards.expiry_lag());
        let (departures, saves) = (self.shards.removal_counts(), self.saves.stats());
        let (memcache_hits, memcache_misses) = self.memcache.reads();
        let used_bytes = self.shards.memory().accounted_bytes();
        let count = |is: fn(&Session) -> bool| self.clients.iter().filter(|(_, session)| is(session)).count() as u64;
        Report {
            server_info: self.server_info.clone(),
            server_info_at_reset: self.server_info_at_reset.clone(),
            usage: self.usage(),
            uptime_us: self.now.mono_us.saturating_sub(self.server_info.started_us),
            used_bytes,
            used_bytes_max: self.used_bytes_max.max(used_bytes),
            clients: self.client_count() as u64,
            blocked_clients: count(Session::is_waiting),
            blocked_clients_with_timeout: self.blocked.deadline_count() as u64,
            blocking_keys: self.shards.observers.blocking_keys(|_| true) as u64,
            // Only XREADGROUP is unblocked when its key is deleted.
            blocking_keys_on_nokey: self
                .shards
                .observers
                .blocking_keys(|waiter| blocking::is_blocked_in(waiter, Command::Xreadgroup))
                as u64,
            key_state_bytes: self.shards.observers.observer_bytes() as u64,
            script_bytes: self.scripts.used_bytes().0 as u64,
            function_bytes: self.scripts.used_bytes().1 as u64,
            pubsub_clients: count(Session::is_subscriber),
            tracking_clients: self.tracking.client_count() as u64,
            tracked_keys: self.shards.observers.tracking_counts()[0] as u64,
            tracked_items: self.shards.observers.tracking_counts()[1] as u64,
            watching_clients: count(|session| !session.watches.is_empty()),
            watched_keys: self.shards.observers.watched_keys() as u64,
            changes: self.shards.changes(),
            commands_processed: statistics.commands_processed(),
            commands_ns: statistics.commands_ns(),
            commands_per_second: self.rates.commands.per_second(),
            input_bytes_per_second: self.rates.input_bytes.per_second(),
            output_bytes_per_second: self.rates.output_bytes.per_second(),
            counters: statistics.counters,
            memcache_hits,
            memcache_misses,
            expired_keys: departures.expired,
            evicted_keys: departures.evicted,
            expiry_lag,
            snapshots: saves.saves,
            snapshot_saved_s: saves.saved_s.unwrap_or(0),
            snapshot_has_failed: saves.failure.is_some(),
            slowlog_entries: self.slowlog.len() as u64,
            hot_alerts: self.hot.alerts_total(),
            hot_rates: self.hot.rates(HOT_RATES_MAX),
            databases: (0..DATABASE_COUNT).filter_map(|index| self.database_report(index)).collect(),
            commands: Command::all().iter().filter_map(|&command| self.command_report(command)).collect(),
            errors: statistics.errors.iter().map(|(code, count)| (code.clone(), *count)).collect(),
            replication: self.replication_report(),
            tiers: self.has_tiers().then(|| self.shards.tier_report()),
            cores: vec![self.core_report()],
            memcache: self.memcache.counters(),
            durations: Vec::new(),
        }
    }

    /// The latency histograms of the commands that `wants` selects.
    pub(crate) fn durations(&self, wants: impl Fn(Command) -> bool) -> Vec<(Command, Durations)> {
        let all = Command::all().iter().zip(&self.statistics.durations).filter(|(command, _)| wants(**command));
        all.filter_map(|(command, durations)| Some((*command, Durations::clone(durations.as_deref()?)))).collect()
    }

    /// Runs `finish` with the merged report of all cores.
    pub(crate) fn gather_report(
        &mut self,
        command: Option<Command>,
        reply: &mut Reply<'_>,
        finish: impl FnOnce(&mut Cache, &Report, &mut Reply<'_>) + 'static,
    ) -> Result<Outcome, CommandError> {
        self.gather(
            command,
            reply,
            move |cache| {
                let mut report = cache.report();
                if command == Some(Command::MemoryStats) {
                    for database in &mut report.databases {
                        database.index_bytes = cache.shards.index_bytes(cache.shards.keyspace(database.index));
                    }
                }
                report
            },
            |cache, reports, reply| {
                let report = Report::merge(reports).expect("there is one report per core");
                finish(cache, &report, reply);
                Ok(Outcome::Done)
            },
        )
    }

    pub(crate) fn replication_report(&self) -> ReplicationReport {
        let feed = self.primary_role.stats();
        ReplicationReport {
            full_syncs: feed.sync_full,
            partial_syncs: feed.sync_partial_ok,
            partial_syncs_refused: feed.sync_partial_err,
            input_bytes: self.replica_role.stats().input_bytes,
            output_bytes: feed.output_bytes,
            input_bytes_per_second: self.rates.replication_input_bytes.per_second(),
            output_bytes_per_second: self.rates.replication_output_bytes.per_second(),
            backlog_bytes: feed.backlog_bytes,
            replica_buffer_bytes: feed.replica_buffer_bytes,
            aof_buffer_bytes: feed.aof.pending_bytes,
        }
    }

    fn core_report(&self) -> CoreReport {
        CoreReport {
            core: self.shards.core(),
            shards: self.shards.count() as u64,
            keys: (0..DATABASE_COUNT).map(|database| self.shards.len(self.shards.keyspace(database))).sum(),
            clients: self.client_count() as u64,
            commands: self.statistics.commands_processed(),
            busy_us: self.server_info.tick.length_sum_ns / 1000,
            used_bytes: self.shards.memory().accounted_bytes(),
            placement: self.server_info.placement,
        }
    }

    fn database_report(&self, index: usize) -> Option<DatabaseReport> {
        let keyspace = self.shards.keyspace(index);
        let (keys, volatile_keys) = (self.shards.len(keyspace), self.shards.volatile_len(keyspace));
        (keys > 0).then(|| DatabaseReport {
            index,
            keys,
            volatile_keys,
            ttl_sum_ms: self.shards.ttl_sum_ms(keyspace),
            // Only `gather_report` measures this, for MEMORY STATS, because it visits every slot.
            index_bytes: 0,
        })
    }

    #[inline]
    fn command_report(&self, command: Command) -> Option<CommandReport> {
        let (statistics, index) = (&self.statistics, command.index());
        let (calls, rejected) = (statistics.calls[index], statistics.rejected[index]);
        (calls + rejected > 0).then(|| CommandReport {
            command,
            name: command.name(),
            calls,
            rejected,
            failed: statistics.failed[index],
            durations: statistics.durations[index].as_ref().map(|durations| durations.by_power()),
            spent_ns: statistics.spent_ns[index],
            tracked_ns: statistics.spent_ns[index] - statistics.untracked_ns[index],
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::rig::Rig;

    #[test]
    fn memory_stats_measures_the_index_of_each_database() {
        let mut rig = Rig::new();
        rig.check(&[("SET a 1", "+OK")]);
        for text in rig.replies("MEMORY STATS") {
            let (_, bytes) = text.split_once("'overhead.hashtable.main' :").unwrap();
            assert!(!bytes.starts_with('0'), "{text}");
        }
    }
}
