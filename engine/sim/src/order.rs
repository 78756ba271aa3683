//! Checks that many cores behave like one, while cores are paused in the middle of a turn.
//!
//! A core pauses between the steps of sealing a batch and of draining its queues. Other cores and their clients run
//! meanwhile, and may be paused in turn. `harness::order` judges the replies, the replication stream, the reads of a
//! replica's client, and the replica's own stream.
//!
//! In most runs without an SSD, idle cores sleep, so that senders stand in for them and pause there too. A core that
//! sleeps on although it has a message is a violation.
//!
//! In some runs both servers have an SSD tier, to which their cores keep evicting all keys. A write that has waited for
//! the SSD enters the stream when it runs, so these runs check only the replica's final state.

use std::cell::{Cell, RefCell};
use std::ops::AddAssign;
use std::rc::Rc;
use std::time::Duration;

use cache::{CacheSettings, CoreSet};
use harness::order::{self, Recorder};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use reactor::{Core, Progress};
use uring::{Ring, Wait};

use crate::disks::{self, DiskFlights, Ssds};
use crate::fault_rates::pick;
use crate::prompt::{self, Feed, Follower, MEMCACHED_LISTENER, PromptCore, RESP_LISTENER};
use crate::time::VirtualTime;

/// The first client uses memcached's protocol.
const CLIENT_COUNT: usize = 6;
/// The recorders that follow those of the primary's clients. The first number is also the wire of the replica's client.
const REPLICA_READER: usize = CLIENT_COUNT;
const STREAMS: [usize; 2] = [CLIENT_COUNT + 1, CLIENT_COUNT + 2];
const PIPELINES_PER_CLIENT: usize = 60;
const DEPTH_MAX: usize = 5;
/// The most cores that are paused at once.
const PAUSED_MAX: usize = 2;
/// The chance, in each turn, that an operation on the SSD completes, and that the core evicts its keys.
const DISK_PROGRESS: f64 = 0.3;
const EVICTION_RATE: f64 = 0.05;
const EVICTION_STEPS: usize = 4;
/// The chance, in each turn, that a sleep ends without a reason.
const SPURIOUS_WAKE_RATE: f64 = 0.02;
/// A run that takes more steps for each core has stalled.
const STEPS_PER_CORE_MAX: u64 = 200_000;

thread_local! {
    /// The run on this thread, for `pause`.
    static RUN: RefCell<Option<Rc<Run>>> = const { RefCell::new(None) };
}

/// What a run has covered.
#[derive(Clone, Copy, Debug, Default)]
pub struct Coverage {
    /// The commands and stream states that were checked.
    pub command_count: u64,
    /// The primary's requests that have waited for the SSD.
    pub disk_wait_count: u64,
    /// The primary's loans.
    pub loan_count: u64,
    /// The claims of sleeping cores, on both servers.
    pub stand_in_count: u64,
    /// The turns in which a core woke and found itself claimed.
    pub claimed_wake_count: u64,
}

impl Coverage {
    /// The counters, by name.
    pub fn table(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("commands and stream states in one order", self.command_count),
            ("waits for the SSD in that order", self.disk_wait_count),
            ("loans in that order", self.loan_count),
            ("stand-ins in that order", self.stand_in_count),
            ("owners that woke during a stand-in", self.claimed_wake_count),
        ]
    }
}

impl AddAssign for Coverage {
    fn add_assign(&mut self, other: Coverage) {
        self.command_count += other.command_count;
        self.disk_wait_count += other.disk_wait_count;
        self.loan_count += other.loan_count;
        self.stand_in_count += other.stand_in_count;
        self.claimed_wake_count += other.claimed_wake_count;
    }
}

struct Client {
    core: usize,
    pipelines_left: usize,
}

/// Whether a core sleeps.
#[derive(Clone, Copy, Default)]
struct Sleep {
    /// How long its last tick lets it sleep.
    limit: Option<Duration>,
    /// While it sleeps: until when, in microseconds.
    until_us: Option<u64>,
    /// Another core has sent it a wake-up.
    is_woken: bool,
    /// The number of its last tick before it woke. It may hold completions until the next.
    woke_after: Option<u64>,
}

/// One run. A core that is in a turn is borrowed.
struct Run {
    /// Those of the primary, then those of the replica.
    cores: Vec<RefCell<PromptCore>>,
    first_replica_core: usize,
    /// For each core, its operations on the SSD. Empty without a tier.
    disks: RefCell<Vec<DiskFlights>>,
    /// The streams of the primary and of the replica.
    feeds: RefCell<[Feed; 2]>,
    follower: RefCell<Follower>,
    clients: RefCell<Vec<Client>>,
    recorders: RefCell<Vec<Recorder>>,
    rng: RefCell<StdRng>,
    time: VirtualTime,
    /// Counts the steps, and is the clock of the history.
    now: Cell<u64>,
    sleeps: RefCell<Vec<Sleep>>,
    /// The chance that an idle core falls asleep in its turn.
    sleep_rate: Cell<f64>,
    claimed_wake_count: Cell<u64>,
    pause_rate: f64,
    paused_count: Cell<usize>,
    failure: RefCell<Option<String>>,
}

/// Runs one seed on 3, 4 or 16 cores, with a replica of 2, 3 or 4.
///
/// # Errors
/// No serial order explains the replies, or the server has stalled.
pub fn run(seed: u64, settings: &CacheSettings) -> Result<Coverage, String> {
    let run = Rc::new(Run::new(seed, settings));
    RUN.set(Some(Rc::clone(&run)));
    while !run.is_done() && run.now.get() < STEPS_PER_CORE_MAX * run.cores.len() as u64 {
        run.step();
    }
    RUN.set(None);
    run.finish();
    let command_count = run.failure.take().map_or_else(|| order::check(&run.recorders.borrow()), Err)? as u64;
    let sum = |count: fn(&Core) -> u64| -> u64 {
        run.cores[..run.first_replica_core].iter().map(|core| count(core.borrow_mut().core())).sum()
    };
    Ok(Coverage {
        command_count,
        disk_wait_count: sum(|core| core.disk.stats.waits),
        loan_count: sum(|core| core.loans.count),
        stand_in_count: run.cores.iter().map(|core| core.borrow_mut().core().mesh.counters.stand_ins).sum(),
        claimed_wake_count: run.claimed_wake_count.get(),
    })
}

fn pause() {
    let Some(run) = RUN.with_borrow(Clone::clone) else { return };
    let paused_count = run.paused_count.get();
    if paused_count < PAUSED_MAX && run.rng.borrow_mut().random_bool(run.pause_rate) {
        let steps = run.rng.borrow_mut().random_range(1..=10 * run.cores.len());
        run.paused_count.set(paused_count + 1);
        (0..steps).for_each(|_| run.step());
        run.paused_count.set(paused_count);
    }
}

fn attach_ssds(cores: &mut [PromptCore]) -> Vec<DiskFlights> {
    let ssds = Ssds::sound(cache::shard_count(cores.len()));
    let attach = |reactor: &mut PromptCore| {
        ssds.equip(&mut reactor.core().cache);
        reactor.core().disk = ssds.disk();
        ssds.flights()
    };
    cores.iter_mut().map(attach).collect()
}

impl Run {
    fn new(seed: u64, settings: &CacheSettings) -> Run {
        let (mut rng, time) = (StdRng::seed_from_u64(seed), VirtualTime::default());
        let core_count = pick(&mut rng, &[3, 3, 4, 4, 16]);
        let (credits, commands_max) = (pick(&mut rng, &[1, mesh::REQUESTS_MAX]), pick(&mut rng, &[1, 3, 512]));
        let (has_ssd, mut disks) = (rng.random_ratio(1, 3), Vec::new());
        let mut start = |count: usize| {
            let mut ports = mesh::mesh(count);
            ports.iter_mut().for_each(|port| port.limit_credits(credits));
            let mut cores = prompt::cores(ports, settings, &time);
            if has_ssd {
                disks.extend(attach_ssds(&mut cores));
            }
            cores
        };
        let (mut cores, mut replica) = (start(core_count), start(pick(&mut rng, &[2, 3, 4])));
        let (feeds, follower) =
            ([Feed::attach(&mut cores), Feed::attach(&mut replica)], Follower::attach(&mut replica));
        let mut clients: Vec<Client> = (0..CLIENT_COUNT)
            .map(|_| Client { core: rng.random_range(0..core_count), pipelines_left: PIPELINES_PER_CLIENT })
            .collect();
        clients.push(Client { core: core_count + rng.random_range(0..replica.len()), pipelines_left: 0 });
        cores.append(&mut replica);
        // The replica's first core reads its inbox in its first sweep.
        time.pass(1_000_000);
        for (number, core) in cores.iter_mut().enumerate() {
            core.core().mesh.envelope_commands_max = commands_max;
            core.core().mesh.pause = Some(pause);
            tick(core);
            for wire in (0..clients.len()).filter(|it| clients[*it].core == number) {
                core.ring().connect_to(if wire == 0 { MEMCACHED_LISTENER } else { RESP_LISTENER }, wire);
            }
            tick(core);
        }
        let recorders = std::iter::once(Recorder::memcached(0)).chain((1..=STREAMS[1]).map(Recorder::new));
        Run {
            disks: RefCell::new(disks),
            sleeps: RefCell::new(vec![Sleep::default(); cores.len()]),
            sleep_rate: Cell::new(if has_ssd { 0.0 } else { pick(&mut rng, &[0.0, 0.3, 1.0, 1.0]) }),
            claimed_wake_count: Cell::new(0),
            cores: cores.into_iter().map(RefCell::new).collect(),
            first_replica_core: core_count,
            feeds: RefCell::new(feeds),
            follower: RefCell::new(follower),
            clients: RefCell::new(clients),
            recorders: RefCell::new(recorders.collect()),
            pause_rate: pick(&mut rng, &[0.0, 0.01, 0.05]),
            rng: RefCell::new(rng),
            time,
            now: Cell::new(0),
            paused_count: Cell::new(0),
            failure: RefCell::new(None),
        }
    }

    fn is_done(&self) -> bool {
        self.clients.borrow().iter().all(|client| client.pipelines_left == 0)
            && self.recorders.borrow()[..CLIENT_COUNT].iter().all(|recorder| recorder.pending_count() == 0)
    }

    fn has_ssd(&self) -> bool {
        !self.disks.borrow().is_empty()
    }

    /// Lets the replica catch up. It and both streams must then have all writes.
    fn finish(&self) {
        self.sleep_rate.set(0.0);
        self.settle();
        let now = self.advance_clock();
        let read = self.recorders.borrow_mut()[REPLICA_READER].read_all(now);
        let mut core = self.cores[self.clients.borrow()[REPLICA_READER].core].borrow_mut();
        core.ring().wires[REPLICA_READER].input = read;
        core.ring().arrive(REPLICA_READER);
        drop(core);
        self.settle();
        if !self.has_ssd() {
            STREAMS.into_iter().for_each(|stream| self.recorders.borrow_mut()[stream].end_stream(now));
        }
        self.note(self.follower.borrow().progress.error().map_or(Ok(()), |error| Err(error.to_owned())));
    }

    /// Runs all cores until the replica has nothing left to do.
    fn settle(&self) {
        let mut quiet_turns = 0;
        while quiet_turns < 8 && self.now.get() < 2 * STEPS_PER_CORE_MAX * self.cores.len() as u64 {
            self.time.pass(50);
            (0..self.cores.len()).for_each(|number| self.take_turn(number));
            self.replicate();
            let is_quiet = self.follower.borrow().progress.is_idle()
                && self.recorders.borrow()[REPLICA_READER].pending_count() == 0;
            quiet_turns = if is_quiet { quiet_turns + 1 } else { 0 };
        }
    }

    fn note(&self, result: Result<(), String>) {
        result.unwrap_or_else(|failure| _ = self.failure.borrow_mut().get_or_insert(failure));
    }

    /// Does the work of the threads that merge and follow the streams.
    fn replicate(&self) {
        let (now, streams) = (self.advance_clock(), self.feeds.borrow_mut().each_mut().map(Feed::take));
        for (recorder, stream) in STREAMS.into_iter().zip(&streams).filter(|_| !self.has_ssd()) {
            self.note(self.recorders.borrow_mut()[recorder].observe(stream, now));
        }
        let ([stream, _], mut follower) = (streams, self.follower.borrow_mut());
        follower.split(stream);
        if let Ok(mut first) = self.cores[self.first_replica_core].try_borrow_mut() {
            follower.read_replies(&mut first);
            if !self.holds_input(self.first_replica_core, &mut first) {
                follower.deliver(&mut first);
            }
        }
    }

    /// True if a core may have taken completions from its ring that it has not served.
    fn holds_input(&self, number: usize, core: &mut PromptCore) -> bool {
        self.sleeps.borrow()[number].woke_after == Some(core.core().tick)
    }

    fn advance_clock(&self) -> u64 {
        self.now.set(self.now.get() + 1);
        self.now.get()
    }

    /// Lets a core take a turn, a client send a pipeline, or the streams advance.
    fn step(&self) {
        self.time.pass(200 / self.cores.len() as u64);
        let (number, wire, choice) = {
            let mut rng = self.rng.borrow_mut();
            (rng.random_range(0..self.cores.len()), rng.random_range(0..=REPLICA_READER), rng.random_range(0..10))
        };
        match choice {
            0..6 => self.take_turn(number),
            6..9 => self.send(wire),
            _ => self.replicate(),
        }
    }

    /// Lets a core fall asleep, sleep on or wake. Returns true if it is awake.
    fn is_awake(&self, number: usize, core: &mut PromptCore) -> bool {
        let (sleep, rng) = (&mut self.sleeps.borrow_mut()[number], &mut *self.rng.borrow_mut());
        let Some(until_us) = sleep.until_us else {
            let limit = sleep.limit.filter(|_| rng.random_bool(self.sleep_rate.get()));
            if let Wait::AtMost(limit) = core.begin(limit.map_or(Wait::No, Wait::AtMost)) {
                (sleep.until_us, sleep.is_woken) = (Some(self.time.us() + limit.as_micros() as u64), false);
            }
            return sleep.until_us.is_none();
        };
        let is_due = self.time.us() >= until_us || self.sleep_rate.get() == 0.0 || rng.random_bool(SPURIOUS_WAKE_RATE);
        if !(is_due || sleep.is_woken || core.ring().is_ready()) {
            return false;
        }
        if !is_due && core.sleep_on().is_some() {
            return false;
        }
        (sleep.until_us, sleep.woke_after) = (None, Some(core.core().tick));
        if !core.end_sleep() {
            self.claimed_wake_count.set(self.claimed_wake_count.get() + 1);
            return true;
        }
        // A paused core may have yet to publish, and a borrower to return the shards.
        let Core { mesh, cache, .. } = core.core();
        let has_messages = (mesh.has_messages() || mesh.holds_messages()) && !cache.shards.is_lent();
        if has_messages && !sleep.is_woken && self.paused_count.get() == 0 {
            self.note(Err(format!("core {number} was not woken for its messages")));
        }
        true
    }

    /// Runs a tick of a core, unless it is paused or asleep.
    fn take_turn(&self, number: usize) {
        let Ok(mut core) = self.cores[number].try_borrow_mut() else { return };
        if !self.is_awake(number, &mut core) {
            return;
        }
        let progress = core.turn().expect("this ring never fails");
        core.ring().complete_sends();
        let first = if number < self.first_replica_core { 0 } else { self.first_replica_core };
        let (mut sleeps, woken) = (self.sleeps.borrow_mut(), std::mem::take(&mut core.ring().woken));
        sleeps[number].woke_after.take_if(|_| matches!(progress, Progress::Idle(_)));
        sleeps[number].limit = if let Progress::Idle(limit) = progress { Some(limit) } else { None };
        CoreSet::from_bits(woken).iter().for_each(|it| sleeps[first + it.index()].is_woken = true);
        if let Some(disk) = self.disks.borrow_mut().get_mut(number) {
            self.use_ssd(&mut core, disk);
        }
        let now = self.advance_clock();
        for (wire, recorder) in core.ring().wires.iter_mut().zip(self.recorders.borrow_mut().iter_mut()) {
            self.note(recorder.receive(&std::mem::take(&mut wire.output), now));
        }
    }

    /// Advances a core's operations on the SSD, and sometimes evicts its keys.
    fn use_ssd(&self, core: &mut PromptCore, disk: &mut DiskFlights) {
        let (rng, ring) = (&mut *self.rng.borrow_mut(), core.ring());
        std::mem::take(&mut ring.disk_ops).into_iter().for_each(|(token, op)| disk.begin(rng, 0, token, op));
        disk.advance(rng, 0, DISK_PROGRESS).into_iter().for_each(|(token, event)| ring.complete(token, event));
        let cache = &mut core.core().cache;
        if rng.random_bool(EVICTION_RATE) && !cache.shards.is_lent() {
            disks::evict(cache, EVICTION_STEPS);
            cache.shards.observers.write_tiers();
        }
    }

    fn send(&self, wire: usize) {
        let (now, number) = (self.advance_clock(), self.clients.borrow()[wire].core);
        let Ok(mut core) = self.cores[number].try_borrow_mut() else { return };
        let (client, recorder) = (&mut self.clients.borrow_mut()[wire], &mut self.recorders.borrow_mut()[wire]);
        // A wire has one buffer, which is free once the core has taken all completions.
        let is_free = !core.ring().is_ready() && !self.holds_input(number, &mut core);
        let may_send = recorder.pending_count() == 0 || recorder.pending_count() < DEPTH_MAX && is_free;
        let has_more = if wire == REPLICA_READER { !self.has_ssd() } else { client.pipelines_left > 0 };
        if !may_send || !has_more || !core.ring().is_receiving(wire) {
            return;
        }
        core.ring().wires[wire].input = if wire == REPLICA_READER {
            recorder.read_all(0)
        } else {
            client.pipelines_left -= 1;
            recorder.pipeline(&mut self.rng.borrow_mut(), DEPTH_MAX, now)
        };
        core.ring().arrive(wire);
    }
}

/// Runs one tick, and completes its sends.
pub fn tick(core: &mut PromptCore) {
    core.tick(Wait::No).expect("this ring never fails");
    core.ring().complete_sends();
}
