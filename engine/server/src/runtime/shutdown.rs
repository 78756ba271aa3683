//! The shutdown protocol: the steps that must complete before the server may exit.
//!
//! ```text
//!   serving --> handing over --> closing the link --> completing the AOF --> awaiting replicas --> saving --> ending
//!      ^        (cluster node)   (replica)                 |                   | (writes paused)     |
//!      +------------------ failed, or aborted -------------+----- aborted -----+------ failed -------+
//! ```
//!
//! A step with nothing to do is skipped. The first core drives the steps; every core pauses its own writes.
//!
//! Invariants
//! - Without FORCE or NOSAVE, the server does not exit while its snapshot or AOF lacks data.
//! - A cancelled shutdown is undone completely: writes resume, and each client that sent SHUTDOWN gets an error.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use cache::{AckCounts, AofFlush, Clustering};
use reactor::{Core, Proposal, ShutdownRequest};
use settings::LiveSettings;

/// How long a cluster node waits for its failover.
const HAND_OVER_US_MAX: u64 = 10_000_000;
/// How long a node that leaves its cluster continues after its lease has expired, as it may during an election.
const LEAVING_UNLEASED_US_MAX: u64 = 12_000_000;
/// How long a replica may take to apply the commands in flight, in microseconds.
const CLOSE_LINK_US_MAX: u64 = 2_000_000;
/// How often replicas are asked to acknowledge all writes. Once is not enough: a write that was in transit between two
/// cores when they paused executes after the first round.
const ACK_ROUNDS: u32 = 2;

/// The state of the shutdown, shared by all cores.
// Mutex: taken once per tick by each core, but only after a shutdown was requested.
#[derive(Debug, Default)]
pub struct Shutdown(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    step: Step,
    /// The options of the latest SHUTDOWN; the defaults for a signal.
    request: ShutdownRequest,
    /// Shutdowns that were cancelled so far.
    cancellations: u64,
    /// Cores that have paused writes for this shutdown.
    paused_count: usize,
    has_handed_over: bool,
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    Serving,
    /// A cluster node is failing over to other nodes. `until_us` is the deadline, in monotonic microseconds.
    HandingOver {
        until_us: u64,
    },
    /// A replica is closing the link to its primary, so that its final files match one offset of the primary's stream.
    ClosingLink {
        until_us: u64,
    },
    CompletingAof(AofFlush),
    AwaitingReplicas(ReplicaWait),
    Saving,
    Ending,
}

#[derive(Debug)]
struct ReplicaWait {
    began_us: u64,
    acknowledged: Option<AckCounts>,
    rounds_left: u32,
    /// All cores have paused their writes, and the log says so.
    has_paused: bool,
}

/// What one core has to undo if the shutdown is cancelled.
#[derive(Debug)]
pub struct Participant {
    /// The value of `State::cancellations` when this core joined the shutdown.
    cancellations: u64,
    has_paused: bool,
}

/// The settings that affect a shutdown, copied so that no lock is held during a step.
struct ShutdownSettings {
    appendonly: bool,
    has_save_points: bool,
    shutdown_timeout: Duration,
    cluster_leave_timeout: Duration,
}

impl ShutdownSettings {
    fn of(live: &LiveSettings) -> ShutdownSettings {
        let settings = live.settings();
        let has_save_points = !settings.save.is_empty();
        ShutdownSettings {
            appendonly: settings.appendonly,
            has_save_points,
            shutdown_timeout: settings.shutdown_timeout,
            cluster_leave_timeout: settings.cluster_leave_timeout,
        }
    }
}

/// The outcome of a step.
enum Next {
    Wait,
    Step(Step),
    Cancel,
}

impl Shutdown {
    /// Skips all remaining steps.
    pub fn end_now(&self) {
        self.state().step = Step::Ending;
    }

    /// True if SHUTDOWN FORCE has accepted the loss of data.
    pub fn is_forced(&self) -> bool {
        self.state().request.is_forced
    }

    /// Does this core's part of the shutdown, and returns true once the server may exit. Clears `stop` if the shutdown
    /// is cancelled.
    pub fn may_end(
        &self,
        core: &mut Core,
        part: &mut Option<Participant>,
        live: &LiveSettings,
        stop: &AtomicBool,
    ) -> bool {
        let mut state = self.state();
        if part.take_if(|part| part.cancellations != state.cancellations).is_some() {
            core.cache.set_paused_for_shutdown(false);
            if core.shutdown_request.is_none() {
                core.reject_shutdown();
            }
        }
        if let Some(request) = core.shutdown_request.take() {
            tracing::info!("SHUTDOWN by {}: shutting down", request.address);
            state.request = request;
            // This flag notifies the other cores.
            stop.store(true, Ordering::Relaxed);
        }
        if !stop.load(Ordering::Relaxed) {
            return false;
        }
        let part = part.get_or_insert(Participant { cancellations: state.cancellations, has_paused: false });
        if core.is_first() && !state.advance(core, &ShutdownSettings::of(live)) {
            stop.store(false, Ordering::Relaxed);
        }
        if matches!(state.step, Step::AwaitingReplicas(_)) {
            // Repeated on every tick, because the role can change.
            core.cache.set_paused_for_shutdown(true);
            state.paused_count += usize::from(!std::mem::replace(&mut part.has_paused, true));
        }
        matches!(state.step, Step::Ending)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("a panic aborts the process")
    }
}

impl State {
    /// Runs steps until one has to wait. Returns false if the shutdown is cancelled.
    fn advance(&mut self, core: &mut Core, settings: &ShutdownSettings) -> bool {
        loop {
            match self.next(core, settings) {
                Next::Wait => return true,
                Next::Step(step) => self.step = step,
                Next::Cancel => break,
            }
        }
        core.cache.saves.shutdown().close();
        core.cache.saves.cancel_last();
        core.cache.replica_role.resume_after_shutdown();
        core.cache.cluster.clustering().into_iter().for_each(|clustering| clustering.stats().is_leaving = false);
        // Automatic scaling may give this node slots again.
        let has_handed_over = self.has_handed_over && settings.cluster_leave_timeout.is_zero();
        *self = State { cancellations: self.cancellations + 1, has_handed_over, ..State::default() };
        false
    }

    fn next(&mut self, core: &mut Core, settings: &ShutdownSettings) -> Next {
        if core.cache.saves.shutdown().is_aborted() {
            return aborted();
        }
        let has_paused = self.paused_count >= core.cache.shards.core_count();
        match &mut self.step {
            Step::Serving if !self.has_handed_over && has_peers(core) => {
                self.begin_hand_over(core, settings);
                Next::Wait
            }
            Step::HandingOver { until_us }
                if core.now.mono_us < *until_us && is_handing_over(core, self.request.is_immediate) =>
            {
                Next::Wait
            }
            Step::Serving | Step::HandingOver { .. } => {
                Next::Step(Step::ClosingLink { until_us: core.now.mono_us + CLOSE_LINK_US_MAX })
            }
            Step::ClosingLink { until_us } => {
                let is_closed = core.cache.replica_role.pause_for_shutdown() || core.now.mono_us >= *until_us;
                if is_closed { self.begin_aof(core, settings) } else { Next::Wait }
            }
            Step::CompletingAof(flush) => match flush.outcome().cloned() {
                _ if !settings.appendonly || core.cache.saves.is_loading() => self.begin_replicas(core, settings),
                None if !self.request.is_forced => Next::Wait,
                Some(Err(why)) if !self.request.is_forced && self.request.saves != Some(false) => {
                    tracing::error!(
                        "shutdown cancelled: the append-only file lacks acknowledged writes: {why}; fix that and \
                         stop it again, or discard them with SHUTDOWN FORCE"
                    );
                    Next::Cancel
                }
                None | Some(_) => self.begin_replicas(core, settings),
            },
            Step::AwaitingReplicas(wait) => match self.request.is_immediate || wait.is_over(core, settings, has_paused)
            {
                true => self.begin_save(core, settings),
                false => Next::Wait,
            },
            // SHUTDOWN NOSAVE ends the wait for a script that keeps the snapshot from starting.
            Step::Saving if self.request.saves == Some(false) && core.saver.withdraw_final() => {
                Next::Step(Step::Ending)
            }
            Step::Saving => match core.cache.saves.last_outcome() {
                None => Next::Wait,
                Some(is_saved) if is_saved || self.request.is_forced => Next::Step(Step::Ending),
                Some(_) => {
                    tracing::error!(
                        "shutdown cancelled: the snapshot could not be saved; SHUTDOWN NOSAVE exits without it"
                    );
                    Next::Cancel
                }
            },
            Step::Ending => Next::Wait,
        }
    }

    fn begin_hand_over(&mut self, core: &mut Core, settings: &ShutdownSettings) {
        let timeout = if self.request.is_immediate { Duration::ZERO } else { settings.cluster_leave_timeout };
        let action = if timeout.is_zero() { "failing over to other nodes" } else { "leaving the cluster" };
        tracing::info!("{action} before shutdown; SIGINT exits at once");
        self.has_handed_over = true;
        core.peers.propose(Proposal::Leave(timeout));
        self.step = Step::HandingOver { until_us: core.now.mono_us + timeout.as_micros() as u64 + HAND_OVER_US_MAX };
    }

    fn begin_aof(&self, core: &mut Core, settings: &ShutdownSettings) -> Next {
        let saves = &core.cache.saves;
        saves.shutdown().open();
        if !settings.appendonly || saves.is_loading() || self.request.is_forced {
            return self.begin_replicas(core, settings);
        }
        let log = core.cache.primary_role.stats().aof;
        if !log.is_on || log.needs_rewrite {
            tracing::info!("completing the append-only file before shutdown; SIGINT exits at once");
        }
        Next::Step(Step::CompletingAof(saves.flush_aof()))
    }

    fn begin_replicas(&self, core: &mut Core, settings: &ShutdownSettings) -> Next {
        let count = core.cache.primary_role.stats().replicas.len();
        let is_skipped = self.request.is_immediate || settings.shutdown_timeout.is_zero();
        if count == 0 || is_skipped || core.cache.saves.is_loading() {
            return self.begin_save(core, settings);
        }
        let wait =
            ReplicaWait { began_us: core.now.mono_us, acknowledged: None, rounds_left: ACK_ROUNDS, has_paused: false };
        Next::Step(Step::AwaitingReplicas(wait))
    }

    fn begin_save(&self, core: &mut Core, settings: &ShutdownSettings) -> Next {
        if !core.cache.saves.shutdown().close() {
            return aborted();
        }
        // Saving a partly loaded data set would overwrite the complete file.
        let has_data = !core.cache.saves.is_loading() && core.saver.sink.is_some();
        if !has_data || !self.request.saves.unwrap_or(settings.has_save_points) {
            return Next::Step(Step::Ending);
        }
        tracing::info!("saving the last snapshot before shutdown; SIGINT exits at once");
        core.saver.request_final(&core.cache, &mut core.loans);
        Next::Step(Step::Saving)
    }
}

impl ReplicaWait {
    /// True once every replica has acknowledged all writes, or `shutdown-timeout` has passed.
    fn is_over(&mut self, core: &mut Core, settings: &ShutdownSettings, has_paused: bool) -> bool {
        let stats = core.cache.primary_role.stats();
        if has_paused && !std::mem::replace(&mut self.has_paused, true) {
            let (seconds, count) = (settings.shutdown_timeout.as_secs(), stats.replicas.len());
            tracing::info!("writes are paused; waiting up to {seconds} s for {count} replica(s) before shutdown");
        }
        if self.acknowledged.take_if(|acknowledged| acknowledged.replicas() >= stats.replicas.len()).is_some() {
            self.rounds_left -= 1;
        }
        if stats.replicas.is_empty() || self.rounds_left == 0 {
            return true;
        }
        if u128::from(core.now.mono_us - self.began_us) >= settings.shutdown_timeout.as_micros() {
            for replica in stats.replicas.iter().filter(|replica| replica.offset < stats.offset) {
                let (host, port, behind) = (&replica.host, replica.port, stats.offset - replica.offset);
                tracing::warn!("shutdown-timeout has passed, and replica {host}:{port} is {behind} bytes behind");
            }
            return true;
        }
        if has_paused && self.acknowledged.is_none() {
            self.acknowledged = core.cache.request_acks_for_shutdown();
        }
        false
    }
}

fn aborted() -> Next {
    tracing::warn!("SHUTDOWN ABORT: the server continues");
    Next::Cancel
}

/// True if this is a node of a cluster with other nodes.
fn has_peers(core: &Core) -> bool {
    core.peers.connect.is_some() && !core.cache.cluster.other_nodes().is_empty()
}

/// True while another node is taking over from this one. Once this node's lease has expired, waiting is pointless: it
/// serves no keys, and the others may be down too. SHUTDOWN NOW does not wait for it to leave the cluster.
///
/// A node without slots may have been forgotten. It then gets no lease, but the cluster can still need its vote.
fn is_handing_over(core: &Core, is_immediate: bool) -> bool {
    let goes_on = |it: &Clustering| {
        let has_slots = !it.cluster_state().myself().slots.is_empty();
        let (leased_until_us, stats) = (it.leased_until_us(), it.stats());
        let until_us = leased_until_us + if stats.is_leaving { LEAVING_UNLEASED_US_MAX } else { 0 };
        let needs_lease = has_slots || stats.is_leaving || is_immediate;
        stats.is_handing_over && (until_us > core.now.mono_us || !needs_lease) && !(stats.is_leaving && is_immediate)
    };
    core.cache.cluster.clustering().is_some_and(goes_on)
}
