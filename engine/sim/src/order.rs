//! Checks that many cores behave like one, while cores are paused in the middle of a turn.
//!
//! A core pauses between the steps of sealing a batch and of draining its queues. Other cores and their clients run
//! meanwhile, and may be paused in turn. `harness::order` judges the replies.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use cache::CacheSettings;
use harness::order::{self, Recorder};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use uring::{Ring, Wait};

use crate::fault_rates::pick;
use crate::prompt::{self, PromptCore};
use crate::time::VirtualTime;

const CLIENT_COUNT: usize = 6;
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
    cores: Vec<RefCell<PromptCore>>,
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

/// Runs one seed on 3, 4 or 16 cores. Returns the number of commands that were checked.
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
        let mut ports = mesh::mesh(core_count);
        ports.iter_mut().for_each(|port| port.limit_credits(credits));
        let mut cores = prompt::cores(ports, settings, &time);
        let clients: Vec<Client> = (0..CLIENT_COUNT)
            .map(|_| Client { core: rng.random_range(0..core_count), pipelines_left: PIPELINES_PER_CLIENT })
            .collect();
        for (number, core) in cores.iter_mut().enumerate() {
            core.core().mesh.envelope_commands_max = commands_max;
            core.core().mesh.pause = Some(pause);
            tick(core);
            (0..CLIENT_COUNT).filter(|it| clients[*it].core == number).for_each(|wire| core.ring().connect(wire));
            tick(core);
        }
        Run {
            cores: cores.into_iter().map(RefCell::new).collect(),
            clients: RefCell::new(clients),
            recorders: RefCell::new((0..CLIENT_COUNT).map(Recorder::new).collect()),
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
            && self.recorders.borrow().iter().all(|recorder| recorder.pending_count() == 0)
    }

    fn advance_clock(&self) -> u64 {
        self.now.set(self.now.get() + 1);
        self.now.get()
    }

    /// Lets one core that is not paused take a turn, or one of its clients send a pipeline.
    fn step(&self) {
        self.time.pass(200 / self.cores.len() as u64);
        let now = self.advance_clock();
        let (number, wire, is_turn) = {
            let mut rng = self.rng.borrow_mut();
            (rng.random_range(0..self.cores.len()), rng.random_range(0..CLIENT_COUNT), rng.random_bool(0.6))
        };
        let number = if is_turn { number } else { self.clients.borrow()[wire].core };
        let Ok(mut core) = self.cores[number].try_borrow_mut() else { return };
        if is_turn {
            tick(&mut core);
            return self.collect_replies(&mut core);
        }
        let (client, recorder) = (&mut self.clients.borrow_mut()[wire], &mut self.recorders.borrow_mut()[wire]);
        // A wire has one buffer, which is free once the core has taken all completions.
        let may_send = recorder.pending_count() == 0 || recorder.pending_count() < DEPTH_MAX && !core.ring().is_ready();
        if client.pipelines_left > 0 && may_send && core.ring().is_receiving(wire) {
            client.pipelines_left -= 1;
            core.ring().wires[wire].input = recorder.pipeline(&mut self.rng.borrow_mut(), DEPTH_MAX, now);
            core.ring().arrive(wire);
        }
    }

    fn collect_replies(&self, core: &mut PromptCore) {
        let now = self.advance_clock();
        for (wire, recorder) in core.ring().wires.iter_mut().zip(self.recorders.borrow_mut().iter_mut()) {
            if let Err(failure) = recorder.receive(&std::mem::take(&mut wire.output), now) {
                self.failure.borrow_mut().get_or_insert(failure);
            }
        }
    }
}

/// Runs one tick, and completes its sends.
pub fn tick(core: &mut PromptCore) {
    core.tick(Wait::No).expect("this ring never fails");
    core.ring().complete_sends();
}
