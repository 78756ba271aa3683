//! Checks that many cores behave like one, while cores are paused in the middle of a turn.
//!
//! A core pauses between the steps of sealing a batch and of draining its queues. Other cores and their clients run
//! meanwhile, and may be paused in turn. `harness::order` judges the replies, the replication stream, the reads of a
//! replica's client, and the replica's own stream.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use cache::CacheSettings;
use harness::order::{self, Recorder};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use uring::{Ring, Wait};

use crate::fault_rates::pick;
use crate::prompt::{self, Feed, Follower, PromptCore};
use crate::time::VirtualTime;

const CLIENT_COUNT: usize = 6;
/// The recorders that follow those of the primary's clients. The first number is also the wire of the replica's client.
const REPLICA_READER: usize = CLIENT_COUNT;
const STREAMS: [usize; 2] = [CLIENT_COUNT + 1, CLIENT_COUNT + 2];
const PIPELINES_PER_CLIENT: usize = 60;
const DEPTH_MAX: usize = 5;
/// The most cores that are paused at once.
const PAUSED_MAX: usize = 2;
/// A run that takes more steps for each core has stalled.
const STEPS_PER_CORE_MAX: u64 = 200_000;

thread_local! {
    /// The run on this thread, for `pause`.
    static RUN: RefCell<Option<Rc<Run>>> = const { RefCell::new(None) };
}

struct Client {
    core: usize,
    pipelines_left: usize,
}

/// One run. A core that is in a turn is borrowed.
struct Run {
    /// Those of the primary, then those of the replica.
    cores: Vec<RefCell<PromptCore>>,
    first_replica_core: usize,
    /// The streams of the primary and of the replica.
    feeds: RefCell<[Feed; 2]>,
    follower: RefCell<Follower>,
    clients: RefCell<Vec<Client>>,
    recorders: RefCell<Vec<Recorder>>,
    rng: RefCell<StdRng>,
    time: VirtualTime,
    /// Counts the steps, and is the clock of the history.
    now: Cell<u64>,
    pause_rate: f64,
    paused_count: Cell<usize>,
    failure: RefCell<Option<String>>,
}

/// Runs one seed on 3, 4 or 16 cores, with a replica of 2, 3 or 4. Returns the number of commands that were checked.
///
/// # Errors
/// No serial order explains the replies, or the server has stalled.
pub fn run(seed: u64, settings: &CacheSettings) -> Result<usize, String> {
    let run = Rc::new(Run::new(seed, settings));
    RUN.set(Some(Rc::clone(&run)));
    while !run.is_done() && run.now.get() < STEPS_PER_CORE_MAX * run.cores.len() as u64 {
        run.step();
    }
    RUN.set(None);
    run.finish();
    run.failure.take().map_or_else(|| order::check(&run.recorders.borrow()), Err)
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

impl Run {
    fn new(seed: u64, settings: &CacheSettings) -> Run {
        let (mut rng, time) = (StdRng::seed_from_u64(seed), VirtualTime::default());
        let core_count = pick(&mut rng, &[3, 3, 4, 4, 16]);
        let (credits, commands_max) = (pick(&mut rng, &[1, mesh::REQUESTS_MAX]), pick(&mut rng, &[1, 3, 512]));
        let start = |count: usize| {
            let mut ports = mesh::mesh(count);
            ports.iter_mut().for_each(|port| port.limit_credits(credits));
            prompt::cores(ports, settings, &time)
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
            (0..clients.len()).filter(|it| clients[*it].core == number).for_each(|wire| core.ring().connect(wire));
            tick(core);
        }
        Run {
            cores: cores.into_iter().map(RefCell::new).collect(),
            first_replica_core: core_count,
            feeds: RefCell::new(feeds),
            follower: RefCell::new(follower),
            clients: RefCell::new(clients),
            recorders: RefCell::new((0..=STREAMS[1]).map(Recorder::new).collect()),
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

    /// Lets the replica catch up. Both streams must then have all writes.
    fn finish(&self) {
        let mut quiet_turns = 0;
        while quiet_turns < 8 && self.now.get() < 2 * STEPS_PER_CORE_MAX * self.cores.len() as u64 {
            self.time.pass(50);
            (0..self.cores.len()).for_each(|number| self.take_turn(number));
            self.replicate();
            let is_quiet = self.follower.borrow().progress.is_idle()
                && self.recorders.borrow()[REPLICA_READER].pending_count() == 0;
            quiet_turns = if is_quiet { quiet_turns + 1 } else { 0 };
        }
        let now = self.advance_clock();
        STREAMS.into_iter().for_each(|stream| self.recorders.borrow_mut()[stream].end_stream(now));
        self.note(self.follower.borrow().progress.error().map_or(Ok(()), |error| Err(error.to_owned())));
    }

    fn note(&self, result: Result<(), String>) {
        result.unwrap_or_else(|failure| _ = self.failure.borrow_mut().get_or_insert(failure));
    }

    /// Does the work of the threads that merge and follow the streams.
    fn replicate(&self) {
        let (now, streams) = (self.advance_clock(), self.feeds.borrow_mut().each_mut().map(Feed::take));
        for (recorder, stream) in STREAMS.into_iter().zip(&streams) {
            self.note(self.recorders.borrow_mut()[recorder].observe(stream, now));
        }
        let ([stream, _], mut follower) = (streams, self.follower.borrow_mut());
        follower.split(stream);
        if let Ok(mut first) = self.cores[self.first_replica_core].try_borrow_mut() {
            follower.read_replies(&mut first);
            follower.deliver(&mut first);
        }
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

    /// Runs a tick of a core, unless it is paused.
    fn take_turn(&self, number: usize) {
        let Ok(mut core) = self.cores[number].try_borrow_mut() else { return };
        tick(&mut core);
        let now = self.advance_clock();
        for (wire, recorder) in core.ring().wires.iter_mut().zip(self.recorders.borrow_mut().iter_mut()) {
            self.note(recorder.receive(&std::mem::take(&mut wire.output), now));
        }
    }

    fn send(&self, wire: usize) {
        let (now, number) = (self.advance_clock(), self.clients.borrow()[wire].core);
        let Ok(mut core) = self.cores[number].try_borrow_mut() else { return };
        let (client, recorder) = (&mut self.clients.borrow_mut()[wire], &mut self.recorders.borrow_mut()[wire]);
        // A wire has one buffer, which is free once the core has taken all completions.
        let may_send = recorder.pending_count() == 0 || recorder.pending_count() < DEPTH_MAX && !core.ring().is_ready();
        if !may_send || !core.ring().is_receiving(wire) || wire != REPLICA_READER && client.pipelines_left == 0 {
            return;
        }
        core.ring().wires[wire].input = if wire == REPLICA_READER {
            recorder.stale_read()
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
