//! Measures a request's user-space cost: on one core, on two, and on two with each key sent to the core that owns it.
//!
//! `cargo bench -p pinion-sim --bench hand_over -- [rounds] [one|random|direct]`
//!
//! Runs the real reactors on one thread with rings that complete immediately, so the kernel is excluded. Times also
//! exclude cache line transfers between processors. Instruction counts are exact:
//!
//! Run `valgrind --tool=callgrind target/release/deps/hand_over-* 2000 random`, repeat it with 4000 rounds, and
//! subtract the counts to exclude the setup.

#![allow(missing_docs, clippy::disallowed_methods, reason = "a bench reads the clock")]

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Instant;

use cache::{Cache, CacheOptions, CoreId, PrimaryRole, ReplicaRole, Routing, SaveState, ScriptCache, shard_count};
use pinion_sim::terms::SimSettings;
use pinion_sim::time::{SimClock, VirtualTime};
use protocol::Protocol;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use server::reactor::core::Core;
use server::reactor::cores::loads::Loads;
use server::reactor::cores::mesh::{Mesh, MeshMessage};
use server::reactor::{Listener, Progress, Reactor, Scope};
use uring::{Chunk, Completion, Event, Op, Peer, Ring, RingHandle, Socket, Token, Wait};

const CONNECTIONS: usize = 50;
const KEYS: u32 = 100_000;
const ROUNDS: usize = 2_000;
/// The number of distinct pipelines. Each connection sends a different one in every round.
const PIPELINES: usize = 1_009;

/// A fake ring on which every send completes immediately.
#[derive(Default)]
struct PromptRing {
    ready: VecDeque<Completion>,
    accepting: Option<Token>,
    /// The token of each socket's pending receive, indexed by socket.
    tokens: Vec<Token>,
    /// The encoded pipelines that connections send. They also serve as the receive buffers.
    pipelines: Vec<Vec<u8>>,
    sent_bytes: usize,
}

impl PromptRing {
    fn arrive(&mut self, socket: usize, pipeline: usize) {
        let chunk = Chunk { buffer: pipeline as u16, len: self.pipelines[pipeline].len() as u32 };
        let event = Event::Received { result: Ok(Some(chunk)), more: true };
        self.ready.push_back(Completion { token: self.tokens[socket], event });
    }
}

impl Ring for PromptRing {
    fn push(&mut self, token: Token, op: Op) {
        match op {
            Op::Accept { .. } => self.accepting = Some(token),
            Op::Recv { socket } => self.tokens[socket.0 as usize] = token,
            Op::Send { mut out, .. } => {
                let count = out.len();
                out.sent = count;
                self.sent_bytes += count;
                self.ready.push_back(Completion { token, event: Event::Sent { out, result: Ok(count) } });
            }
            Op::Wake { .. } => {}
            Op::RecvInto { .. } | Op::Cancel => unreachable!("values are small and no client leaves"),
            Op::Read { .. } | Op::Write { .. } => unreachable!("there is no SSD"),
        }
    }

    fn enter(&mut self, _: Wait) -> io::Result<()> {
        Ok(())
    }

    fn reap(&mut self, completions: &mut Vec<Completion>, limit: usize) {
        let count = self.ready.len().min(limit);
        completions.extend(self.ready.drain(..count));
    }

    fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    fn handle(&self) -> RingHandle {
        RingHandle(0)
    }

    fn chunk(&self, chunk: &Chunk) -> &[u8] {
        &self.pipelines[usize::from(chunk.buffer)]
    }

    fn recycle(&mut self, _: Chunk) {}

    fn peer(&self, _: Socket) -> Option<Peer> {
        Some(Peer::Inet(SocketAddr::from((Ipv4Addr::LOCALHOST, 40_000))))
    }

    fn shutdown(&mut self, _: Socket) {}

    fn close(&mut self, _: Socket) {}
}

/// The reactors under test, with a stopped clock.
struct Fixture {
    cores: Vec<Reactor<PromptRing, SimClock>>,
}

impl Fixture {
    fn new(core_count: usize) -> Fixture {
        let time = VirtualTime::default();
        time.pass(1_000_000);
        let (loads, memory_budget) = (Loads::new(core_count), cache::MemoryBudget::new(core_count));
        let handles = vec![RingHandle(0); core_count];
        let cores = mesh::mesh::<MeshMessage>(core_count).into_iter().enumerate().map(|(number, port)| {
            let terms = SimSettings::generous();
            let limits = terms.connection_limits();
            let options = CacheOptions {
                routing: Routing::with_seed(1),
                shard_count: shard_count(core_count),
                core: CoreId(number as u16),
                core_count,
                host_memory_bytes: 1 << 30,
                config: Box::new(terms.cache_settings()),
                stopwatch: || 0,
                memory_budget: memory_budget.clone(),
                script_cache: ScriptCache::default(),
                saves: SaveState::default(),
                replica_role: ReplicaRole::default(),
                primary_role: PrimaryRole::default(),
            };
            let cache = Cache::new(options).expect("the host has memory");
            let node = Core::new(cache, limits, Mesh::new(port, handles.clone(), loads.clone()));
            let address = "127.0.0.1:6379".to_owned();
            let listener = Listener { socket: Socket(0), address, protocol: Protocol::Resp, scope: Scope::Own };
            let ring =
                PromptRing { tokens: vec![Token { slot: 0, generation: 0 }; CONNECTIONS], ..PromptRing::default() };
            Reactor::new(ring, SimClock(time.clone()), node, vec![listener])
        });
        let mut fixture = Fixture { cores: cores.collect() };
        fixture.settle();
        for socket in 0..CONNECTIONS {
            let ring = fixture.cores[socket % core_count].ring();
            let token = ring.accepting.expect("the first tick accepts");
            let event = Event::Accepted { result: Ok(Socket(socket as i32)), more: true };
            ring.ready.push_back(Completion { token, event });
        }
        fixture.settle();
        fixture
    }

    /// Cores take turns until none has anything to do.
    fn settle(&mut self) {
        let mut is_busy = true;
        while is_busy {
            is_busy = false;
            for core in &mut self.cores {
                let progress = core.tick(Wait::No).expect("this ring never fails");
                is_busy |= progress == Progress::Busy || core.is_ready();
            }
            is_busy |= self.cores.iter().any(Reactor::is_ready);
        }
    }

    /// Every connection sends a pipeline, and gets its replies.
    fn round(&mut self, number: usize) {
        let core_count = self.cores.len();
        for socket in 0..CONNECTIONS {
            let pipeline = (number * CONNECTIONS + socket) % PIPELINES;
            self.cores[socket % core_count].ring().arrive(socket, pipeline);
        }
        self.settle();
    }

    fn sent_bytes(&mut self) -> usize {
        self.cores.iter_mut().map(|core| core.ring().sent_bytes).sum()
    }
}

/// Pipelines of GETs and SETs (ten to one) on random keys, restricted to those of `core` if given.
fn pipelines(core: Option<usize>, core_count: usize, depth: usize) -> Vec<Vec<u8>> {
    let mut rng = StdRng::seed_from_u64(1);
    let value = "v".repeat(64);
    let mut request = || loop {
        let key = format!("key:{}", rng.random_range(0..KEYS));
        let owner = usize::from(cache::slot(key.as_bytes())) * core_count / 16384;
        if core.is_some_and(|core| core != owner) {
            continue;
        }
        let length = key.len();
        return match rng.random_range(0..11) {
            0 => format!("*3\r\n$3\r\nSET\r\n${length}\r\n{key}\r\n$64\r\n{value}\r\n"),
            _ => format!("*2\r\n$3\r\nGET\r\n${length}\r\n{key}\r\n"),
        };
    };
    (0..PIPELINES).map(|_| (0..depth).map(|_| request()).collect::<String>().into_bytes()).collect()
}

fn measure(name: &str, core_count: usize, is_direct: bool, rounds: usize, depth: usize) {
    let mut fixture = Fixture::new(core_count);
    let sets: Vec<Vec<u8>> = (0..KEYS).map(|i| format!("SET key:{i} {}\r\n", "v".repeat(64)).into_bytes()).collect();
    for sets in sets.chunks(KEYS as usize / PIPELINES + 1) {
        fixture.cores[0].ring().pipelines = vec![sets.concat()];
        fixture.cores[0].ring().arrive(0, 0);
        fixture.settle();
    }
    for (number, core) in fixture.cores.iter_mut().enumerate() {
        core.ring().pipelines = pipelines(is_direct.then_some(number), core_count, depth);
    }
    let before = fixture.sent_bytes();
    let began = Instant::now();
    (0..rounds).for_each(|number| fixture.round(number));
    let requests = rounds * CONNECTIONS * depth;
    let ns = began.elapsed().as_nanos() as f64 / requests as f64;
    assert!(fixture.sent_bytes() - before > requests * 5, "every request is answered");
    println!("{name:6} pipeline {depth:2}: {ns:6.1} ns per request");
}

fn main() {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with("--")).collect();
    let rounds = args.first().and_then(|text| text.parse().ok()).unwrap_or(ROUNDS);
    for (name, core_count, is_direct) in [("one", 1, false), ("random", 2, false), ("direct", 2, true)] {
        if args.get(1).is_none_or(|wanted| wanted == name) {
            [1, 16].into_iter().for_each(|depth| measure(name, core_count, is_direct, rounds, depth));
        }
    }
}
