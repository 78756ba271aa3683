//! Samples the server's status once a second, on the admin thread, whether or not anyone looks.
//!
//! ```text
//! cores' reports, shared state --> Status --rules--> Sample --> /api/status, PINION STATUS, /metrics, other nodes
//!                                     '--every 5 s--> History --> /api/history
//! ```
//!
//! Readers get the last sample, which is already encoded, so their number does not affect the cores.

mod cluster;
mod commands;
mod disk;
mod history;
mod links;
mod rates;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cache::config::Config;
use cache::{INDEX_BYTES_PER_ITEM, PINION_VERSION, Report};
use reactor::Clock;
use settings::Requirement;
use status::advice::Advice;
use status::{Certificate, Clients, Doctor, Memory, Persistence, Security, Server, Stall, Status};
use tokio::time;

use self::commands::Commands;
use self::disk::DiskWatch;
use self::history::History;
use self::links::Links;
use self::rates::Rates;
use crate::admin::cores::Cores;
use crate::admin::process::Process;

const SAMPLE_EVERY_US: u64 = 1_000_000;
/// A sample that is later than this delays the following ones.
const LATE_US_MAX: u64 = 5_000;
const SETTLED_US: u64 = 1_500_000;

/// One sample.
#[derive(Default)]
pub struct Sample {
    /// The document.
    pub status: Status,
    /// The same as JSON.
    pub json: Arc<str>,
    /// Reads since the start that were answered from memory, the SSD or an origin, or missed.
    pub reads: [u64; 4],
    /// See `Samples::failed_logins`.
    pub failed_logins: u64,
    /// The last advice.
    pub advice: Rc<Advice>,
}

/// What the sampler shares with the HTTP endpoints.
#[derive(Default)]
pub struct Samples {
    /// `None` until every core has reported once.
    pub last: Option<Rc<Sample>>,
    /// The last hour.
    pub history: History,
    /// The last hour of all nodes together; empty on a standalone server.
    pub cluster_history: History,
    /// Failed logins to the dashboard.
    pub failed_logins: u64,
    /// The part of `maxmemory` that items cannot have.
    pub overhead: advisor::Overhead,
    /// The server follows a primary.
    pub is_replica: bool,
    /// The last advice.
    pub advice: Rc<Advice>,
}

/// Builds the samples.
pub struct Sampler {
    cores: Rc<Cores>,
    samples: Rc<RefCell<Samples>>,
    process: Process,
    rates: Rates,
    commands: Commands,
    links: Links,
    disk: DiskWatch,
    doctor: Doctor,
    /// The warnings about the settings that have been logged, and still apply.
    risks: Vec<&'static str>,
}

impl Sampler {
    /// Creates a sampler that writes to `samples`.
    pub fn new(cores: Rc<Cores>, samples: Rc<RefCell<Samples>>, process: Process) -> Sampler {
        let (rates, commands, links, disk, doctor, risks) = Default::default();
        Sampler { cores, samples, process, rates, commands, links, disk, doctor, risks }
    }

    /// Samples until the thread ends.
    pub async fn run(mut self) {
        let mut due_us = self.process.clock.mono_us();
        loop {
            // By the cores' clock, which the samples' rates use too.
            while let Some(left_us @ 1..) = due_us.checked_sub(self.process.clock.mono_us()) {
                time::sleep(Duration::from_micros(left_us)).await;
            }
            let now_us = self.process.clock.mono_us();
            due_us = if now_us - due_us < LATE_US_MAX { due_us } else { now_us } + SAMPLE_EVERY_US;
            self.log_new_risks();
            let status = match self.cores.stats.collect().await {
                Ok(reports) => self.read_cores(reports),
                // The rest of the status does not need the cores, and says that one is stalled.
                Err(_) => self.samples.borrow().last.as_ref().map(|sample| sample.status.clone()),
            };
            status.into_iter().for_each(|status| self.publish(status));
        }
    }

    fn log_new_risks(&mut self) {
        // Copied, so that CONFIG SET does not wait while thousands of users are checked.
        let settings = self.process.live.settings().clone();
        let before = std::mem::replace(&mut self.risks, settings.risks(&self.process.live.acl().users()));
        self.risks.iter().filter(|risk| !before.contains(risk)).for_each(|risk| tracing::warn!("{risk}"));
    }

    /// The parts of the status that come from the cores.
    fn read_cores(&mut self, reports: Vec<Report>) -> Option<Status> {
        let (now, mut samples) = (self.process.clock.now(), self.samples.borrow_mut());
        let (mut point, cores) = self.rates.advance(&reports);
        let report = Report::merge(reports)?;
        let (info, limit_bytes, settings) = (&report.server_info, report.limit_bytes, self.process.live.settings());
        let overhead_bytes = report.usage.limit_bytes.saturating_sub(report.usage.effective_limit_bytes);
        let memory = Memory {
            used_bytes: report.used_bytes,
            resident_bytes: info.rss_bytes,
            limit_bytes,
            effective_limit_bytes: limit_bytes.saturating_sub(overhead_bytes),
            policy: settings.maxmemory_policy.name().to_owned(),
            keys: report.databases.iter().map(|database| database.keys).sum(),
            hottest_key_requests: report.hot_rates.first().copied().unwrap_or(0),
            hot_key_threshold: settings.hotkeys_alert_threshold,
            compressed_bytes: report.compression.stored_bytes,
            compression_saved_bytes: report.compression.plain_bytes - report.compression.stored_bytes,
            data_bytes: report.used_bytes.saturating_sub(report.usage.other_bytes),
            accounts: Vec::from(cache::Account::ALL.map(|account| status::MemoryAccount {
                name: account.name().to_owned(),
                bytes: report.accounts[account],
                limit_bytes: report.account_bounds[account],
            })),
        };
        drop(settings);
        let item_bytes = report.usage.small_bytes + report.usage.main_bytes + memory.keys * INDEX_BYTES_PER_ITEM;
        samples.overhead.bytes = overhead_bytes + report.usage.charged_bytes.saturating_sub(item_bytes);
        // The cores learn the size of the process only after their first tick.
        if samples.overhead.fixed_bytes == 0 || report.uptime_us < SETTLED_US {
            samples.overhead.fixed_bytes = overhead_bytes;
        }
        (point.time_ms, point.limit_bytes) = (now.unix_ms, limit_bytes);
        point.used_bytes = report.used_bytes + overhead_bytes;
        samples.history.add(&point, now.mono_us);
        let lifetimes = self.process.live.tls().current().map(|it| it.lifetimes()).unwrap_or_default();
        let certificate = |&(role, expires_in_s): &(&str, i64)| {
            let lifetime_s = match role {
                "server" => lifetimes.server_s,
                "client" => lifetimes.client_s,
                _ => lifetimes.ca_s,
            };
            Certificate { role: role.to_owned(), expires_in_s, lifetime_s }
        };

        Some(Status {
            server: Server {
                version: PINION_VERSION.to_owned(),
                host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
                port: info.tcp_port,
                run_id: info.run_id.clone(),
                uptime_s: report.uptime_us / 1_000_000,
                runtime: info.multiplexing_api.to_owned(),
                cpus_available: info.cpus_available,
                is_script_busy: report.busy_cores > 0,
                ..Server::default()
            },
            now: point,
            commands: self.commands.advance(&report, now.mono_us),
            memory,
            clients: Clients { connected: report.clients, blocked: report.blocked_clients, limit: info.clients_max },
            cores,
            ssd: self.rates.ssd(&report, now.mono_us),
            certificates: info.certificates.iter().map(certificate).collect(),
            late: self.rates.late_ticks(&info.tick, now.mono_us),
            errors: self.rates.errors(now.mono_us),
            ..Status::default()
        })
    }

    /// Completes a status from the shared state, applies the rules, and hands it to its readers.
    fn publish(&mut self, mut status: Status) {
        let now = self.process.clock.now();
        let (ignored, wanted_replicas) = {
            let settings = self.process.live.settings();
            (settings.ignore_problems.clone(), settings.cluster_replicas)
        };
        let load = self.process.saves.is_loading().then(|| self.process.saves.stats().load);
        status.time_ms = now.unix_ms;
        status.server.loading_percent = load.map(|load| load.loaded_bytes * 100 / load.bytes.max(1));
        let stall = |(core, silence): (usize, Duration)| Stall { core: core as u64, for_s: silence.as_secs_f64() };
        status.server.stalled = self.cores.heartbeats.stalled().map(stall);
        let outage = self.process.service.outage();
        status.server.outage = outage.map(|it| status::Outage { cause: it.cause.to_owned(), text: it.text });
        status.replication = self.links.replication(&self.process, now);
        status.origins = self.process.origins.as_ref().map(|it| self.links.origins(it, now)).unwrap_or_default();
        status.persistence = self.persistence();
        status.security = self.security(status.replication.primary.is_some());
        if let Some(clustering) = &self.process.clustering {
            cluster::share_traffic(clustering, &status.now, self.process.dashboard);
            let sum = cluster::total_traffic(clustering, &status.now, now.unix_ms);
            self.samples.borrow_mut().cluster_history.add(&sum, now.mono_us);
        }
        status.cluster = self.process.clustering.as_ref().map(|it| cluster::describe(it, wanted_replicas, now));
        self.doctor.examine(&mut status, now.mono_us / 1000, &ignored);
        if let Some((clustering, cluster)) = self.process.clustering.as_ref().zip(status.cluster.as_ref()) {
            cluster::share_problem(clustering, cluster);
        }
        let json: Arc<str> = serde_json::to_string(&status).expect("the document is plain data").into();
        self.process.status.set(Arc::clone(&json), now.mono_us);
        let mut samples = self.samples.borrow_mut();
        samples.is_replica = status.replication.primary.is_some();
        let (failed_logins, advice) = (samples.failed_logins, Rc::clone(&samples.advice));
        samples.last = Some(Rc::new(Sample { status, json, reads: self.rates.reads, failed_logins, advice }));
    }

    fn security(&self, is_replica: bool) -> Security {
        let live = &self.process.live;
        let (failed_reloads, is_old_secret_valid) = (live.failed_reloads(), live.acl().table().rotation.is_pending());
        let settings = live.settings();
        let has_tls_links = settings.tls_replication && is_replica || settings.node_tls() != Requirement::No;
        let is_peer_name_unchecked = has_tls_links && settings.tls_expected_peer_name.trim().is_empty();
        Security { failed_reloads, is_old_secret_valid, is_peer_name_unchecked }
    }

    fn persistence(&mut self) -> Persistence {
        let (saves, aof) = (self.process.saves.stats(), self.process.primary_role.stats().aof);
        let settings = self.process.live.settings();
        let has_files = settings.appendonly || !settings.save.is_empty() || settings.cluster_enabled;
        let (is_aof_on, dir) =
            (settings.appendonly, (has_files || saves.failure.is_some()).then(|| settings.dir.clone()));
        drop(settings);
        let has_rewrite_failed = is_aof_on && aof.rewrites.consecutive_failures > 0;
        Persistence {
            last_snapshot_ms: saves.saved_s.map(|seconds| seconds * 1000),
            snapshot_error: saves.failure,
            is_aof_on,
            aof_bytes: if is_aof_on { aof.bytes } else { 0 },
            aof_error: aof.failure.or_else(|| has_rewrite_failed.then(|| "its last rewrite failed".to_owned())),
            disk: dir.and_then(|dir| self.disk.measure(self.process.live.environment(), dir)),
            backup: self.backup(),
        }
    }

    fn backup(&mut self) -> Option<status::BackupStatus> {
        let stats = Some(self.process.saves.backups().stats.clone()).filter(|stats| stats.is_on)?;
        let now_ms = self.process.clock.now().unix_ms;
        Some(status::BackupStatus {
            last_ms: stats.last_ms,
            last_bytes: stats.last_bytes,
            is_running: stats.is_running,
            error: stats.failure,
            warning: stats.warning,
            interval_s: self.process.live.settings().backup_interval.as_secs(),
            overdue_s: stats.due_ms.map_or(0, |due_ms| now_ms.saturating_sub(due_ms) / 1000),
            completed: stats.completed,
            failed: stats.failed,
            warmed_keys: stats.warmed_keys,
        })
    }
}
