//! The server's state of service: whether it does its job, and why not. The probes, the status, the dashboard and
//! `doctor` derive from it, and it reads the same flags as PING and the lease.
//!
//! Invariant: it is computed when it is asked for, from state that no low-priority thread maintains.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cache::{Clustering, DiskFault, PrimaryRole, SaveState};
use reactor::Pulses;
use settings::LiveSettings;

use crate::admin::cores::Heartbeats;

/// A core that computes or waits for a CPU is given this long before a restart is expected to help.
const BUSY_SILENCE_MAX: Duration = Duration::from_secs(60);

/// The probes, from the most tolerant to the strictest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Probe {
    /// `/livez` fails if a restart would help, and lose no write that the files should have.
    Live,
    /// `/healthz` fails if the server answers no requests.
    Healthy,
    /// `/readyz` fails if it should get no traffic, or a rolling update must not go on.
    Ready,
}

/// A reason for which the server does not do all of its job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// A name for programs.
    pub cause: &'static str,
    /// One line for people.
    pub text: String,
    /// The most tolerant probe that it fails.
    probe: Probe,
}

/// What the state of service is read from.
#[derive(Clone)]
pub struct Service {
    /// When the cores have last ticked.
    pub heartbeats: Heartbeats,
    /// The IDs of their threads, and their busy scripts.
    pub pulses: Arc<Pulses>,
    /// Set at shutdown.
    pub stopping: Arc<AtomicBool>,
    /// Snapshots and loading.
    pub saves: SaveState,
    /// The AOF, and the link to the primary.
    pub primary_role: PrimaryRole,
    /// The cluster state, on a cluster node.
    pub clustering: Option<Clustering>,
    /// The settings and certificates.
    pub live: LiveSettings,
}

impl Service {
    /// The most important outage; `None` if the server does all of its job.
    pub fn outage(&self) -> Option<Outage> {
        let causes = [Self::of_process, Self::of_disk, Self::of_certificates, Self::of_replica, Self::of_cluster];
        causes.into_iter().find_map(|cause| cause(self))
    }

    /// The body of a probe's response.
    ///
    /// # Errors
    /// The body of a 503 response.
    pub fn answer(&self, probe: Probe) -> Result<String, String> {
        self.outage().filter(|it| it.probe <= probe).map_or_else(|| Ok("ok\n".to_owned()), |it| Err(it.text + "\n"))
    }

    fn of_process(&self) -> Option<Outage> {
        let cores = &self.heartbeats;
        if self.stopping.load(Ordering::Relaxed) {
            outage("stopping", Probe::Healthy, "stopping")
        } else if let Some(core) = cores.starting() {
            outage("starting", Probe::Live, format!("starting: {} has not ticked yet", cores.name(core)))
        } else if let Some((core, silence)) = cores.stalled() {
            let is_hung = silence > BUSY_SILENCE_MAX || !self.is_runnable(core);
            let probe = if is_hung && self.of_data_files().is_none() { Probe::Live } else { Probe::Healthy };
            let (name, seconds) = (cores.name(core), silence.as_secs_f64());
            outage("stalled", probe, format!("stalled: {name} has not ticked for {seconds:.1} s"))
        } else if self.pulses.cores.iter().any(|core| core.is_script_busy.load(Ordering::Relaxed)) {
            outage("busy-script", Probe::Healthy, "requests get -BUSY: a script has exceeded busy-reply-threshold")
        } else {
            let load = self.saves.is_loading().then(|| self.saves.stats().load)?;
            let percent = load.loaded_bytes * 100 / load.bytes.max(1);
            outage("loading", Probe::Healthy, format!("loading a snapshot: {percent} %"))
        }
    }

    fn is_runnable(&self, core: usize) -> bool {
        let path = self.pulses.cores.get(core).map(|pulse| format!("/proc/self/task/{}/stat", pulse.thread()));
        let file = path.and_then(|path| self.live.environment().kernel_file(path));
        file.and_then(|file| io::read_to_string(file).ok()).is_some_and(|text| text.contains(") R "))
    }

    fn of_disk(&self) -> Option<Outage> {
        if let Some(fault) = self.clustering.as_ref().and_then(Clustering::fault) {
            return outage(if fault.is_of_disk { "raft-log" } else { "raft-stopped" }, Probe::Ready, fault.text);
        }
        let outage = self.of_data_files()?;
        if self.primary_role.upstream().is_none_or(|it| it.target().primary.is_none()) {
            return Some(outage);
        }
        // A replica refuses no request because of its files, but a rolling update would make it a primary.
        let text = "this replica cannot write its files, so it would refuse writes as a primary".to_owned();
        self.clustering.is_some().then_some(Outage { text, ..outage })
    }

    fn of_data_files(&self) -> Option<Outage> {
        let settings = self.live.settings();
        match DiskFault::find(&self.primary_role, &self.saves, settings.stop_writes_on_bgsave_error, &settings.save)? {
            DiskFault::Aof => outage("aof", Probe::Ready, "writes are refused: the append-only file cannot be written"),
            DiskFault::Snapshot => outage("snapshot", Probe::Ready, "writes are refused: the last snapshot has failed"),
        }
    }

    fn of_certificates(&self) -> Option<Outage> {
        let (expiries, now_s) = (self.live.tls().current()?.expiries, self.live.environment().unix_ms() / 1000);
        [expiries.server_s, expiries.client_s].into_iter().flatten().find(|at_s| *at_s < now_s)?;
        outage("certificate", Probe::Ready, "the TLS certificate has expired; replace its file")
    }

    fn of_replica(&self) -> Option<Outage> {
        let link = self.primary_role.upstream().filter(|_| self.clustering.is_none())?.stats();
        link.primary.as_ref()?;
        if link.link_number == 0 && link.replication_id.is_empty() {
            return outage("first-sync", Probe::Ready, "this replica has not received its primary's data yet");
        }
        (!link.is_connected && !self.live.settings().replica_serve_stale_data).then_some(())?;
        outage("primary-down", Probe::Ready, "requests get -MASTERDOWN: this replica has no link to its primary")
    }

    /// After a start a node also waits for the cluster to settle, so that a rolling update may then stop the next one.
    fn of_cluster(&self) -> Option<Outage> {
        let stats = self.clustering.as_ref()?.stats();
        if stats.is_stuck {
            return outage(
                "stuck",
                Probe::Ready,
                "the disk of dir, or a thread, makes no progress; the log says which",
            );
        }
        if !stats.is_ready {
            let text = match stats.awaited {
                Some(_) => "this shard waits for a replica that may have newer data",
                None => "this node is drained, or has no contact with its cluster or its primary",
            };
            return outage("no-contact", Probe::Ready, text);
        }
        (!stats.has_settled).then_some(())?;
        outage("settling", Probe::Ready, "the cluster has not reached its layout since this node started")
    }
}

fn outage(cause: &'static str, probe: Probe, text: impl Into<String>) -> Option<Outage> {
    Some(Outage { cause, text: text.into(), probe })
}
