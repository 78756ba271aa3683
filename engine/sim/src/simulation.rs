//! Runs one simulation of a server with one or several cores, from the first connection to the shutdown.
//!
//! ```text
//! faults: clients act -> time passes -> a core takes its turn -> observe -> check    (with injected faults)
//! calm:   the same without faults until every request is answered; then one client reads every key
//! end:    all clients leave and the server drains: nothing is open, in flight, charged or lent
//! ```
//!
//! Invariants, checked
//! - Everything that happens follows from the seed: two runs of a seed are the same to the byte.
//! - Every request gets one correct reply, in order (`checker`), within a bounded number of calm steps.
//! - No core sleeps with pending messages, unless its wake-up was dropped as an injected fault.
//! - The change events cover everything that the cores store, and all cores report atomic groups of changes in the
//!   same order (`change_log`).

mod core;
mod end;
mod late_epochs;
mod observe;
mod trainer;

use cache::compression::Dictionaries;
use cache::{Cache, CacheOptions, CoreId, MemoryBudget, ReplicaRole, Routing, ScriptCache};
use protocol::Protocol;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use reactor::{Core, Listener, Loads, LoanTable, Mesh, MeshPort, Reactor, Scope};
use uring::{RingHandle, Socket};

use self::core::SimulatedCore;
use self::late_epochs::LateEpochs;
use self::trainer::Trainer;
use crate::behavior::{Behavior, Work};
use crate::change_log::{ChangeLog, Plant};
use crate::checker::Checker;
use crate::client::Client;
use crate::copies::Copies;
use crate::coverage::Coverage;
use crate::disk_coverage::DiskCoverage;
use crate::disks::Ssds;
use crate::fault_rates::{FaultRates, pick};
use crate::model::Rules;
use crate::network::Network;
use crate::ring::SimRing;
use crate::terms::SimSettings;
use crate::time::{self, SimClock, VirtualTime};
use crate::trace;
use crate::workload::{self, Workload};
use crate::world::{Layout, World};

/// Default number of fault-injection steps.
pub const STEPS_DEFAULT: u64 = 2_000;
/// Steps without progress, while a request is pending, after which the server counts as stuck. With several cores or an
/// SSD, `STILL_US_MAX` microseconds must pass as well.
const STILL_TICKS_MAX: u64 = 3_000;
const STILL_US_MAX: u64 = 10_000_000;
/// Maximum extra time per step while all cores sleep, in microseconds.
const NAP_US_MAX: u64 = 2_000;
/// A run uses collections if `seed % .1 < .0`.
const SEEDS_PER_HASHES: (u64, u64) = (2, 8);
/// A run uses scripts if its seed, modulo 8, is one of these.
const SEEDS_WITH_SCRIPTS: [u64; 3] = [1, 5, 7];
/// Clients mostly read a few keys if the seed is a multiple of this.
pub const SEEDS_PER_HOT_KEYS: u64 = 3;
/// Of every `SEEDS_PER_BUDGETS` seeds, the first have budgets so short that clients often wait for a turn.
const BUDGETS_NS: [u64; 2] = [0, 700];
const SEEDS_PER_BUDGETS: u64 = 7;
/// A run uses client tracking if its seed, modulo this number, is in `SEEDS_WITH_TRACKING`.
pub const SEEDS_PER_TRACKING: u64 = 16;
/// The remainders of the seeds that use client tracking.
pub const SEEDS_WITH_TRACKING: [u64; 4] = [1, 2, 8, 15];
/// A run takes snapshots if its seed, modulo this number, is in `SEEDS_WITH_SAVES`.
const SEEDS_PER_SAVES: u64 = 32;
const SEEDS_WITH_SAVES: [u64; 4] = [2, 15, 17, 24];
/// The largest jump of the wall clock, forward or back.
const CLOCK_STEP_MS_MAX: i64 = 20_000;
/// Memory of the simulated host, in bytes.
const HOST_MEMORY_BYTES: u64 = 1 << 30;
/// Listeners: TCP and unix, and memcached's.
const LISTENERS: [(&str, Protocol); 3] =
    [("127.0.0.1:6379", Protocol::Resp), ("/unixsocket:0", Protocol::Resp), ("127.0.0.1:11211", Protocol::Memcache)];

/// The results of one simulation run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Steps, in each of which one core may have run.
    pub ticks: u64,
    /// Commands whose outcome was checked.
    pub commands: u64,
    /// Connections.
    pub connections: u64,
    /// Reply bytes that reached clients.
    pub reply_bytes: u64,
    /// A digest of all replies. Two runs with the same seed must produce the same digest.
    pub digest: u64,
    /// The rare things that happened.
    pub seen: Coverage,
    /// Disk faults and the server's responses to them.
    pub disk_coverage: DiskCoverage,
}

impl std::ops::AddAssign for Summary {
    fn add_assign(&mut self, other: Summary) {
        self.ticks += other.ticks;
        self.commands += other.commands;
        self.connections += other.connections;
        self.reply_bytes += other.reply_bytes;
        self.digest = self.digest.rotate_left(1) ^ other.digest;
        self.seen += other.seen;
        self.disk_coverage += other.disk_coverage;
    }
}

impl std::iter::Sum for Summary {
    fn sum<I: Iterator<Item = Summary>>(summaries: I) -> Summary {
        summaries.fold(Summary::default(), |mut sum, summary| {
            sum += summary;
            sum
        })
    }
}

/// A violated guarantee.
#[derive(Clone, Debug)]
pub struct Violation(pub String);

/// The state of one simulation run.
pub struct Simulation {
    cores: Vec<SimulatedCore>,
    /// Held here between turns, and by the running core during one.
    network: Network,
    layout: Layout,
    terms: SimSettings,
    fault_rates: FaultRates,
    time: VirtualTime,
    rng: StdRng,
    clients: Vec<Client>,
    checker: Checker,
    loads: Loads,
    ssds: Ssds,
    copies: Copies,
    summary: Summary,
    /// When the server was told to stop, in microseconds.
    drained_from_us: Option<u64>,
    /// No new background activity starts.
    is_over: bool,
    /// The final checks have begun.
    is_inspected: bool,
    /// Connections that the server had when the last turn ended.
    connection_count: usize,
    /// Connections not in `connection_count` because they were only waiting for the client's end of stream.
    lingering_count: usize,
    /// In this turn the server resumed, or re-evaluated, a client that had stopped reading.
    has_resumed_client: bool,
    still: Still,
    late_epochs: Option<LateEpochs>,
    trainer: Option<Trainer>,
}

/// When progress was last made.
#[derive(Default)]
struct Still {
    tick: u64,
    us: u64,
    /// The value of `Network::moves` at that time.
    moves: u64,
}

/// Runs one simulation from `seed`, injecting faults for `steps` steps.
///
/// # Errors
/// What the server did wrong; the trace of this thread has the last lines before it.
pub fn run(world: World, seed: u64, steps: u64, verbose: bool) -> Result<Summary, Violation> {
    run_planted(world, seed, steps, verbose, None)
}

/// Like `run`, but injects the bug `plant`, which the checks are expected to detect.
///
/// # Errors
/// As for `run`.
pub fn run_planted(
    world: World,
    seed: u64,
    steps: u64,
    verbose: bool,
    plant: Option<Plant>,
) -> Result<Summary, Violation> {
    trace::begin(seed, verbose);
    families::register();
    let mut simulation = Simulation::new(world, seed, plant);
    let outcome = simulation.run(steps);
    match outcome {
        Ok(()) => Ok(simulation.summary),
        Err(what) => {
            trace::line(|| format!("VIOLATION in tick {}: {what}", simulation.summary.ticks));
            Err(Violation(what))
        }
    }
}

fn listeners() -> Vec<Listener> {
    let listener = |(number, (address, protocol)): (usize, &(&str, Protocol))| Listener {
        socket: Socket(i32::try_from(number).expect("few listeners")),
        address: (*address).to_owned(),
        protocol: *protocol,
        scope: Scope::Shared,
    };
    LISTENERS.iter().enumerate().map(listener).collect()
}

/// Creates the queues between the cores, with random limits that are often tiny so that the queues fill up.
fn ports(layout: Layout, rng: &mut StdRng) -> Vec<MeshPort> {
    let credits = pick(rng, &[1, 1, 2, mesh::REQUESTS_MAX]);
    let controls = pick(rng, &[1, 2, mesh::CONTROLS_MAX]);
    let mut ports = mesh::mesh(layout.cores);
    for port in &mut ports {
        port.limit_credits(credits);
        port.limit_controls(controls);
    }
    ports
}

/// A clock above 0, since a real server has been up for a moment when its first client connects.
fn started_clock() -> VirtualTime {
    let time = VirtualTime::default();
    time.pass(1_000_000);
    time
}

/// Chooses the features that the clients of `seed` use besides strings.
fn choose_commands(terms: &mut SimSettings, seed: u64, plant: Option<Plant>, feature_rng: &mut StdRng) {
    if seed % SEEDS_PER_HASHES.1 < SEEDS_PER_HASHES.0 {
        (terms.has_hashes, terms.packed_fields) = (true, pick(feature_rng, &[2, 6, 512]));
    }
    terms.has_scripts = SEEDS_WITH_SCRIPTS.contains(&(seed % 8));
    terms.has_hot_keys = seed.is_multiple_of(SEEDS_PER_HOT_KEYS);
    terms.is_strict = !seed.is_multiple_of(2 * SEEDS_PER_HOT_KEYS) && plant != Some(Plant::LateInvalidation);
    terms.budget_ns = BUDGETS_NS.get((seed % SEEDS_PER_BUDGETS) as usize).copied().unwrap_or(terms.budget_ns);
    terms.has_tracking = SEEDS_WITH_TRACKING.contains(&(seed % SEEDS_PER_TRACKING));
    terms.has_saves = SEEDS_WITH_SAVES.contains(&(seed % SEEDS_PER_SAVES));
}

fn clients(
    rng: &mut StdRng,
    terms: &SimSettings,
    fault_rates: &FaultRates,
    layout: Layout,
    plant: Option<Plant>,
    dictionaries: Dictionaries,
) -> (Vec<Client>, Option<Trainer>) {
    let filler = workload::filler(rng, terms.large_bytes_max);
    let client = |number| {
        let mut behavior = Behavior::random(rng, fault_rates);
        if layout.has_chunks && behavior.work == Work::Shared {
            let pipeline_max = behavior.pipeline_max.min(4);
            behavior = Behavior { large_values: true, write_max: 1 << 20, read_max: 1 << 20, pipeline_max, ..behavior };
        }
        let workload = Workload::new(number, filler.clone(), terms, layout);
        Client::new(number, behavior, workload, terms.password).planted(plant)
    };
    ((0..terms.clients).map(client).collect(), Trainer::new(dictionaries, &filler))
}

fn ring_handles(core_count: usize) -> Vec<RingHandle> {
    (0..).map(RingHandle).take(core_count).collect()
}

impl Simulation {
    fn new(world: World, seed: u64, plant: Option<Plant>) -> Simulation {
        let mut rng = StdRng::seed_from_u64(seed);
        // The layout and features have their own generator, so they do not change a seed's clients and fault rates.
        let feature_rng = &mut Layout::rng(seed);
        let layout = Layout::random(world, feature_rng).of_seed(seed);
        let (mut terms, mut fault_rates) = (SimSettings::random(&mut rng), FaultRates::of(rng.random()));
        layout.adapt(&mut terms, &mut fault_rates, feature_rng);
        choose_commands(&mut terms, seed, plant, feature_rng);
        trace::line(|| format!("{layout:?}\n{terms:?}\n{fault_rates:?}"));
        let (ssds, dictionaries) = (layout.ssds(feature_rng), Dictionaries::default());
        let (time, change_log) = (started_clock(), ChangeLog::new(layout.cores, layout.has_ssd()));
        let routing = Routing { seed: rng.random(), map: layout.map };
        let (loads, loan_table) = (Loads::new(layout.cores), LoanTable::default());
        let (script_cache, copies) = (ScriptCache::default(), Copies::new(layout.cores, terms.has_saves));
        let (commands_max, budget) = (pick(feature_rng, &[1, 3, 512]), MemoryBudget::new(layout.cores));
        let cores = ports(layout, feature_rng).into_iter().enumerate().map(|(number, port)| {
            let core = CoreId(number as u16);
            let options = CacheOptions {
                routing,
                shard_count: layout.shards,
                core,
                core_count: layout.cores,
                host_memory_bytes: HOST_MEMORY_BYTES,
                config: Box::new(cache::config::CacheSettings { compression: seed % 5 == 3, ..terms.cache_settings() }),
                stopwatch: time::stopwatch,
                memory_budget: budget.clone(),
                script_cache: script_cache.clone(),
                saves: copies.saves.clone(),
                replica_role: ReplicaRole::default(),
                primary_role: copies.follower.primary_role.clone(),
            };
            let mut cache = Cache::new(options).expect("the host has memory");
            cache.shards.observers.set_recorder(change_log.recorder(core, plant));
            cache.use_dictionaries(dictionaries.clone());
            ssds.equip(&mut cache);
            let mut links = Mesh::new(port, ring_handles(layout.cores), loads.clone(), loan_table.clone());
            (links.envelope_commands_max, links.on_time_change) = (commands_max, Some(change_log.time_recorder()));
            let mut node = Core::new(cache, terms.connection_limits(), links);
            (node.disk, node.progress.is_fatal) = (ssds.disk(), true);
            copies.equip(&mut node);
            let ring = SimRing::new(number, rng.random(), fault_rates.clone(), time.clone(), ssds.flights());
            SimulatedCore::new(Reactor::new(ring, SimClock(time.clone()), node, listeners()))
        });
        let mut cores: Vec<SimulatedCore> = cores.collect();
        let (clients, trainer) = clients(&mut rng, &terms, &fault_rates, layout, plant, dictionaries);
        Simulation {
            late_epochs: (plant == Some(Plant::LateInvalidation)).then(|| LateEpochs::new(&mut cores)),
            cores,
            network: Network::new(LISTENERS.len()),
            layout,
            terms,
            fault_rates,
            time,
            rng,
            clients,
            trainer,
            checker: Checker::new(change_log, layout),
            loads,
            ssds,
            copies,
            summary: Summary::default(),
            drained_from_us: None,
            is_over: false,
            is_inspected: false,
            connection_count: 0,
            lingering_count: 0,
            has_resumed_client: false,
            still: Still::default(),
        }
    }

    fn run(&mut self, steps: u64) -> Result<(), String> {
        while self.summary.ticks < steps {
            self.step()?;
        }
        if self.terms.drains_busy {
            self.summary.seen.busy_drains += 1;
            self.calm();
        } else {
            self.answer_everything()?;
            self.check_tracking()?;
            self.audit()?;
        }
        self.end()?;
        self.sum_up();
        Ok(())
    }

    /// Runs one step: clients act, time passes, one core runs a tick, and everything that it did is checked.
    fn step(&mut self) -> Result<(), String> {
        self.trainer.iter_mut().for_each(Trainer::step);
        let mut order: Vec<usize> = (0..self.clients.len()).collect();
        order.shuffle(&mut self.rng);
        for index in order {
            self.clients[index].step(&mut self.rng, &mut self.network, &self.fault_rates);
        }
        if self.rng.random_bool(self.fault_rates.clock_steps) {
            let step_ms = self.rng.random_range(-CLOCK_STEP_MS_MAX..=CLOCK_STEP_MS_MAX);
            trace::line(|| format!("the wall clock is set by {step_ms} ms"));
            self.time.step_wall_clock(step_ms);
            self.summary.seen.clock_steps += 1;
        }
        let pause = self.rng.random_bool(self.fault_rates.pause);
        let most_us = if pause { self.fault_rates.pause_us } else { self.fault_rates.tick_us };
        self.time.pass(self.rng.random_range(0..=most_us));
        if self.cores.iter().all(|core| core.asleep_until_us.is_some()) {
            self.time.pass(self.rng.random_range(0..=NAP_US_MAX));
        }
        self.summary.ticks += 1;
        if self.cores.len() == 1 {
            self.tick()?;
        } else {
            for _ in 0..self.layout.turns_per_step() {
                let number = self.rng.random_range(0..self.cores.len());
                self.take_turn(number)?;
            }
        }
        self.check_liveness()
    }

    /// The behaviour that the checker must accept from the server at this time.
    fn rules(&self, now_ms: u64) -> Rules {
        Rules {
            now_ms,
            now_us: self.time.us(),
            forgets: self.layout.world == World::BadSsd,
            refuses: self.terms.refuses(),
            limits_replies: self.terms.unsent_hard_bytes.is_some(),
            frozen_ms: None,
        }
    }

    fn check_liveness(&mut self) -> Result<(), String> {
        let network = &self.network;
        let waiting = self.clients.iter_mut().any(|client| !client.is_done(network));
        if !waiting || network.moves != self.still.moves {
            self.still = Still { tick: self.summary.ticks, us: self.time.us(), moves: network.moves };
        }
        let (ticks, us) = (self.summary.ticks - self.still.tick, self.time.us() - self.still.us);
        // With several cores, an SSD or snapshots, also require time to pass: after a lost wake-up, for example, a core
        // sleeps until its timeout, which delays everything that depends on it.
        let has_ticks_alone = self.layout.runs_in_order() && !self.terms.has_saves;
        if ticks > STILL_TICKS_MAX && (has_ticks_alone || us > STILL_US_MAX) {
            let states: Vec<String> = self.cores.iter_mut().map(SimulatedCore::shown).collect();
            let since = self.still.tick;
            return Err(format!("stuck: nothing has moved since tick {since}\n  {}", states.join("\n  ")));
        }
        Ok(())
    }
}
