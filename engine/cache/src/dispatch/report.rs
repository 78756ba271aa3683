//! Collects the statistics of one core, and merges those of all cores.

use interface::CommandError;
use interface::spec::Command;
use keyspace::DATABASE_COUNT;
use protocol::Reply;

use crate::dispatch::{Cache, Outcome, blocking};
use crate::stats::{
    CommandCounters, CommandReport, CoreReport, DatabaseReport, DurationCounts, HOT_RATES_MAX, KeyReport, LogKind,
    PersistenceReport, ReplicationReport, Report,
};
use crate::wait::WaitReason;

impl Cache {
    /// The current statistics of this core.
    pub fn report(&self) -> Report {
        let (statistics, expiry_lag) = (&self.statistics, self.shards.expiry_lag());
        let (departures, observers) = (self.shards.removal_counts(), &self.shards.observers);
        // Merged reports take what is process-wide from the first core. The others skip it, because it takes locks.
        let is_first = self.shards.core().index() == 0;
        let (memcache_hits, memcache_misses) = self.memcache.reads();
        let used_bytes = self.used_bytes();
        let [blocked_clients, pubsub_clients, watching_clients] = self.client_counts();
        let (waiting_clients, wait_max_us) = self.wait_counts();
        Report {
            server_info: self.server_info.clone(),
            server_info_at_reset: self.server_info_at_reset.clone(),
            usage: self.usage(),
            uptime_us: self.now.mono_us.saturating_sub(self.server_info.started_us),
            used_bytes,
            limit_bytes: self.settings.memory_limit(self.host_memory_bytes),
            used_bytes_max: self.used_bytes_max.max(used_bytes),
            clients: self.client_count() as u64,
            blocked_clients,
            waiting_clients,
            wait_max_us,
            blocked_clients_with_timeout: self.blocked.deadline_count() as u64,
            blocking_keys: observers.blocking_keys(|_| true) as u64,
            // Only XREADGROUP is unblocked when its key is deleted.
            blocking_keys_on_nokey: observers.blocking_keys(|it| blocking::is_blocked_in(it, Command::XREADGROUP))
                as u64,
            accounts: self.accounts.own,
            account_bounds: self.accounts.bounds,
            script_bytes: self.scripts.used_bytes().0 as u64,
            function_bytes: self.scripts.used_bytes().1 as u64,
            pubsub_clients,
            tracking_clients: self.tracking.client_count() as u64,
            tracked_keys: self.shards.observers.tracking_counts()[0] as u64,
            tracked_items: self.shards.observers.tracking_counts()[1] as u64,
            watching_clients,
            watched_keys: self.shards.observers.watched_keys() as u64,
            changes: self.shards.changes(),
            commands_processed: statistics.commands_processed(),
            commands_ns: statistics.commands_ns(),
            commands_per_second: self.rates.commands.per_second(),
            input_bytes_per_second: self.rates.input_bytes.per_second(),
            output_bytes_per_second: self.rates.output_bytes.per_second(),
            counters: self.counters(is_first),
            memcache_hits,
            memcache_misses,
            expired_keys: departures.expired,
            evicted_keys: departures.evicted,
            expiry_lag,
            persistence: if is_first { self.persistence_report() } else { PersistenceReport::default() },
            slowlog_entries: self.command_logs[LogKind::Slow as usize].len() as u64,
            busy_cores: self.is_refusing().into(),
            hot_alerts: self.hot.alerts_total(),
            hot_rates: self.hot.rates(HOT_RATES_MAX),
            indexes: self.shards.index_reports(),
            databases: (0..DATABASE_COUNT).filter_map(|index| self.database_report(index)).collect(),
            commands: Command::all().iter().filter_map(|&command| self.command_report(command)).collect(),
            errors: statistics.errors.iter().map(|(code, count)| (code.clone(), *count)).collect(),
            replication: if is_first { self.replication_report() } else { ReplicationReport::default() },
            compression: self.shards.compression_stats(),
            tiers: self.has_tiers().then(|| keyspace::TierReport {
                unsent_bytes: self.shards.unsent_ssd_bytes(self.primary_role.ssd_sync_round()),
                ..self.shards.tier_report()
            }),
            cores: vec![self.core_report()],
            memcache: self.memcache.counters(),
            durations: Vec::new(),
        }
    }

    /// This core's counters. The first core adds the failed logins that no core has seen.
    fn counters(&self, is_first: bool) -> CommandCounters {
        let mut counters = self.statistics.counters;
        (counters.keyspace_hits, counters.keyspace_misses) = (self.reads.hits, self.reads.misses);
        let [passwords, certificates] = if is_first { self.acl.shared.failed_login_counts() } else { [0; 2] };
        counters.acl_denied_auth += passwords;
        counters.acl_denied_certificate += certificates;
        counters
    }

    /// Up to `count_max` each of this core's hottest keys, largest keys and newest slow commands, and its
    /// busiest clients.
    pub fn key_report(&self, count_max: usize) -> KeyReport {
        KeyReport {
            hot: self.hot_report().keys.into_iter().take(count_max).collect(),
            largest: self.shards.largest_keys(count_max),
            slow: self.command_logs[LogKind::Slow as usize].entries().take(count_max).cloned().collect(),
            // A client's connections are spread over the cores, so each reports more than will be shown.
            clients: self.clients.busiest(4 * count_max, self.now.mono_us),
            waiting: self.clients.waiting(count_max, self.now.mono_us),
            indexes: self.shards.index_reports(),
        }
    }

    /// The numbers of blocked, subscribed and watching clients.
    fn client_counts(&self) -> [u64; 3] {
        self.clients.iter().fold([0; 3], |counts, (_, session)| {
            let states = [session.is_waiting(), session.is_subscriber(), !session.watches.is_empty()];
            std::array::from_fn(|at| counts[at] + u64::from(states[at]))
        })
    }

    /// The number of waiting clients for each reason, and the longest wait that its client has not asked for.
    fn wait_counts(&self) -> ([u64; WaitReason::COUNT], u64) {
        let (mut counts, mut us_max) = ([0; _], 0);
        for (wait, since_us) in self.clients.iter().filter_map(|(_, session)| session.wait()) {
            counts[wait.reason as usize] += 1;
            if !wait.reason.is_asked_for() {
                us_max = us_max.max(self.now.mono_us.saturating_sub(since_us));
            }
        }
        (counts, us_max)
    }

    /// The latency histograms of the commands that `wants` selects.
    pub fn durations(&self, wants: impl Fn(Command) -> bool) -> Vec<(Command, DurationCounts)> {
        let wanted = Command::all().iter().copied().filter(|command| wants(*command));
        wanted.filter_map(|it| Some((it, self.statistics.durations[it.index()].as_deref()?.counts()))).collect()
    }

    /// Runs `finish` with the merged report of all cores.
    pub fn gather_report(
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
                if command == Some(Command::MEMORY_STATS) {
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
        let (feed, link) = (self.primary_role.stats(), self.replica_role.stats());
        ReplicationReport {
            full_syncs: feed.sync_full,
            partial_syncs: feed.sync_partial_ok,
            partial_syncs_refused: feed.sync_partial_err,
            input_bytes: link.input_bytes,
            output_bytes: feed.output_bytes,
            input_bytes_per_second: self.rates.replication_input_bytes.per_second(),
            output_bytes_per_second: self.rates.replication_output_bytes.per_second(),
            backlog_bytes: feed.backlog_bytes,
            replica_buffer_bytes: feed.replica_buffer_bytes,
            aof_buffer_bytes: feed.aof.pending_bytes,
            is_replica: link.primary.is_some(),
            offset: if link.primary.is_some() { link.offset } else { feed.offset },
            replicas: feed.replicas.len() as u64,
        }
    }

    fn persistence_report(&self) -> PersistenceReport {
        let (saves, aof, is_aof_on) = (self.saves.stats(), self.primary_role.stats().aof, self.settings.appendonly);
        PersistenceReport {
            is_loading: self.saves.is_loading(),
            snapshots: saves.saves,
            snapshot_saved_s: saves.saved_s.unwrap_or(0),
            snapshot_has_failed: saves.failure.is_some(),
            is_saving: self.saves.current().is_some(),
            changes_saved: saves.changes_saved,
            is_aof_on,
            aof_bytes: if is_aof_on { aof.bytes } else { 0 },
            aof_has_failed: aof.failure.is_some(),
            is_rewriting: is_aof_on && aof.is_rewriting,
            rewrite_has_failed: is_aof_on && aof.rewrites.consecutive_failures > 0,
            rewrites: aof.rewrites.count,
            delayed_syncs: aof.delayed_syncs,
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
            cpu_us: self.server_info.thread_cpu_us,
            handoffs: self.server_info.tick.forwarded_requests,
            is_overloaded: self.server_info.tick.overloaded_cores > 0,
            used_bytes: self.used_bytes(),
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
        // A blocked command can fail on another core than the one that counted its call.
        (calls + rejected + statistics.failed[index] > 0).then(|| CommandReport {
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
    use rig::Rig;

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
