//! Compares search results with a scan of the keys, on real reactors with a replica.
//!
//! Each round lets the server come to rest, reads all documents from its shards, and sends a query. Once the query has
//! its ticket, clients write, keys expire and are evicted, and shards move, while the cores scan in random turns. The
//! reply must describe the documents as they were read.

mod model;
mod workload;

use std::cell::Cell;

use cache::{CacheSettings, WaitReason};
use client::Value;
use protocol::resp::reply::parse_reply;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use reactor::{BUDGET_NS, Progress};
use uring::Wait;

use self::model::{Document, Query};
use self::workload::{INDEXES, Workload};
use crate::prompt::{self, Feed, Follower, Host, PromptCore};
use crate::time::VirtualTime;

const ROUNDS: usize = 12;
const MEMORY_BYTES_PER_CORE: u64 = 5 << 20;
/// Each core has a writer. The first also has the client that queries.
const WRITER_WIRE: usize = 0;
const QUERY_WIRE: usize = 1;
const TURNS_MAX: usize = 200_000;

/// What the seeds have exercised.
#[derive(Clone, Copy, Debug, Default)]
pub struct Coverage([u64; 5]);

impl Coverage {
    /// The counters, by name.
    pub fn table(&self) -> Vec<(&'static str, u64)> {
        let names = ["queries", "queries_on_a_replica", "queries_beside_writes", "rows_compared", "evictions"];
        names.into_iter().zip(self.0).collect()
    }
}

impl std::ops::AddAssign for Coverage {
    fn add_assign(&mut self, more: Coverage) {
        self.0.iter_mut().zip(more.0).for_each(|(total, more)| *total += more);
    }
}

struct Run {
    /// The primary and the replica.
    servers: [Vec<PromptCore>; 2],
    feed: Feed,
    follower: Follower,
    /// For each core of the primary, what its writer has yet to send.
    unsent: Vec<Vec<u8>>,
    time: VirtualTime,
    rng: StdRng,
    workload: Workload,
    coverage: Coverage,
}

/// Runs one seed.
///
/// # Errors
/// A reply differs from the scan, or the server has stalled.
pub fn run(seed: u64) -> Result<Coverage, String> {
    let mut run = Run::new(seed);
    let (first_count, creates_first) = (run.rng.random_range(0..900), run.rng.random_bool(0.5));
    run.write(if creates_first { 0 } else { first_count });
    INDEXES.iter().try_for_each(|index| run.ask(0, &index.create()).map(drop))?;
    run.write(if creates_first { first_count } else { 0 });
    for round in 0..ROUNDS {
        run.round().map_err(|why| format!("round {round}: {why}"))?;
    }
    run.check_memory_is_returned()?;
    run.coverage.0[4] = run.servers[0].iter_mut().map(|it| it.core().cache.shards.removal_counts().evicted).sum();
    Ok(run.coverage)
}

/// Makes each step spend a large part of a tick's budget.
fn stopwatch() -> u64 {
    READINGS.replace(READINGS.get() + 1) * BUDGET_NS / 16
}

thread_local! {
    static READINGS: Cell<u64> = const { Cell::new(0) };
}

impl Run {
    fn new(seed: u64) -> Run {
        let (mut rng, time) = (StdRng::seed_from_u64(seed), VirtualTime::default());
        READINGS.set(1);
        time.pass(1_000_000);
        let mut servers = [MEMORY_BYTES_PER_CORE, 16 * MEMORY_BYTES_PER_CORE].map(|memory_bytes_per_core| {
            let (host, ports) =
                (Host { memory_bytes_per_core, stopwatch, budget_ns: BUDGET_NS }, mesh::mesh(rng.random_range(1..=4)));
            prompt::cores_on(host, ports, &CacheSettings::default(), &time)
        });
        let (feed, follower) = (Feed::attach(&mut servers[0]), Follower::attach(&mut servers[1]));
        let (unsent, workload) = (vec![Vec::new(); servers[0].len()], Workload::new(&mut rng, servers[0].len()));
        let mut run = Run { servers, feed, follower, unsent, time, rng, workload, coverage: Coverage::default() };
        run.tick_all();
        run.servers[0].iter_mut().for_each(|core| core.ring().connect(WRITER_WIRE));
        run.servers.iter_mut().for_each(|cores| cores[0].ring().connect(QUERY_WIRE));
        run
    }

    fn round(&mut self) -> Result<(), String> {
        let (server, index) =
            (usize::from(self.rng.random_ratio(1, 4)), INDEXES.choose(&mut self.rng).expect("there are two"));
        let query = Query::random(&mut self.rng, index);
        let count = self.rng.random_range(0..60);
        self.write(count);
        if self.rng.random_ratio(1, 8) {
            self.workload.redefine(&mut self.rng, index).iter().try_for_each(|words| self.ask(0, words).map(drop))?;
        }
        self.settle_replica()?;
        // This waits for any build, which therefore runs beside the writes.
        self.write(count);
        self.ask(server, &query.words())?;
        self.settle()?;
        let documents = Document::read_all(&mut self.servers[server], index, self.time.now().unix_ms);
        self.send(server, &query.words());
        self.until("the query has no ticket", |run| {
            run.tick_all();
            run.has_reply(server) || run.waits_for_index(server)
        })?;
        self.coverage.0[2] += u64::from(!self.has_reply(server));
        let count = self.rng.random_range(0..200);
        self.write(count);
        let reply = self.receive(server)?;
        let row_count = query.check(&reply, &documents).map_err(|why| format!("{why}\n{query}\n{reply:?}"))?;
        self.coverage += Coverage([1, server as u64, 0, row_count as u64, 0]);
        Ok(())
    }

    fn check_memory_is_returned(&mut self) -> Result<(), String> {
        self.settle()?;
        self.ask(0, &workload::words("INVALIDATE PREFIX h: j:"))?;
        self.until("the bans are not swept", |run| {
            run.time.pass(1000);
            !run.tick_all()
                && run.servers[0]
                    .iter_mut()
                    .all(|it| it.core().cache.shards.index_reports().iter().all(|it| it.documents == 0))
        })?;
        self.settle()?;
        for core in self.servers[0].iter_mut() {
            let reports = core.core().cache.shards.index_reports();
            let shard_count = core.core().cache.shards.count() as u64;
            if let Some(report) = reports.iter().find(|it| it.bytes > 2048 * shard_count) {
                return Err(format!("an index without keys is not empty: {report:?}"));
            }
        }
        Ok(())
    }

    /// Gives the writers more to send.
    fn write(&mut self, count: usize) {
        for _ in 0..count {
            let core = self.rng.random_range(0..self.unsent.len());
            for words in self.workload.next(&mut self.rng) {
                client::encode(&words, &mut self.unsent[core]);
            }
        }
    }

    fn send(&mut self, server: usize, words: &[Vec<u8>]) {
        let ring = self.servers[server][0].ring();
        ring.wires[QUERY_WIRE].input = client::request(words);
        ring.arrive(QUERY_WIRE);
    }

    fn ask(&mut self, server: usize, words: &[Vec<u8>]) -> Result<Value, String> {
        self.until("the client is not read", |run| {
            run.turn();
            run.servers[server][0].ring().is_receiving(QUERY_WIRE)
        })?;
        self.send(server, words);
        self.receive(server)
    }

    /// Runs random turns until the reply has arrived. An error fails the run.
    fn receive(&mut self, server: usize) -> Result<Value, String> {
        self.until("no reply arrives", |run| {
            run.turn();
            run.has_reply(server)
        })?;
        let output = std::mem::take(&mut self.servers[server][0].ring().wires[QUERY_WIRE].output);
        match parse_reply(&output) {
            Ok(Some((Value::Error(text), _))) => Err(String::from_utf8_lossy(&text).into_owned()),
            Ok(Some((reply, length))) if length == output.len() => Ok(reply),
            _ => Err(format!("an invalid reply: {}", output.escape_ascii())),
        }
    }

    fn has_reply(&mut self, server: usize) -> bool {
        !matches!(parse_reply(&self.servers[server][0].ring().wires[QUERY_WIRE].output), Ok(None))
    }

    fn waits_for_index(&mut self, server: usize) -> bool {
        let connections = &mut self.servers[server][0].core().connections;
        let mut waits = connections.slots().filter_map(|at| reactor::wait_of(connections.at(at)?, false));
        waits.any(|wait| wait.reason == WaitReason::Index)
    }

    fn until(&mut self, failure: &str, mut is_done: impl FnMut(&mut Run) -> bool) -> Result<(), String> {
        (0..TURNS_MAX).any(|_| is_done(self)).then_some(()).ok_or_else(|| failure.to_owned())?;
        self.follower.progress.error().map_or(Ok(()), |error| Err(format!("the replica has stopped: {error}")))
    }

    /// Runs until the replica has the changes of the definitions.
    fn settle_replica(&mut self) -> Result<(), String> {
        let mut turns = 0;
        self.until("the replica does not catch up", |run| {
            run.turn();
            turns += 1;
            turns > 200 && run.follower.progress.is_idle()
        })
    }

    /// Runs until nothing more happens without the passing of time.
    fn settle(&mut self) -> Result<(), String> {
        let mut idle_count = 0;
        self.until("the servers do not come to rest", |run| {
            let is_sending = (0..run.unsent.len()).filter(|core| run.deliver(*core)).count() > 0;
            let is_waiting = run.servers[0].iter_mut().any(|core| {
                let connections = &mut core.core().connections;
                connections.slots().any(|at| connections.at(at).is_some_and(|it| reactor::wait_of(it, false).is_some()))
            });
            let is_busy = run.tick_all() | is_sending | is_waiting | !run.follower.progress.is_idle();
            // Maintenance runs once per millisecond.
            run.time.pass(if is_busy { 20 } else { 1000 * u64::from(idle_count < 2) });
            idle_count = if is_busy { idle_count.min(2) } else { idle_count + 1 };
            idle_count > 5
        })
    }

    /// One random core receives and ticks, and some time passes.
    fn turn(&mut self) {
        let server = usize::from(self.rng.random_ratio(1, 3));
        let core = self.rng.random_range(0..self.servers[server].len());
        if server == 0 {
            self.deliver(core);
        }
        self.time.pass(*[0, 10, 10, 100, 1000].choose(&mut self.rng).expect("there are some"));
        self.tick(server, core);
    }

    /// Returns true if a core has more to do.
    fn tick_all(&mut self) -> bool {
        let cores =
            Vec::from_iter((0..2).flat_map(|server| (0..self.servers[server].len()).map(move |core| (server, core))));
        let is_busy = cores.into_iter().fold(false, |is_busy, (server, core)| self.tick(server, core) || is_busy);
        is_busy || self.servers.iter().flatten().any(PromptCore::is_ready)
    }

    fn tick(&mut self, server: usize, number: usize) -> bool {
        let mut has_delivered = false;
        if (server, number) == (1, 0) {
            self.follower.split(self.feed.take());
            self.follower.read_replies(&mut self.servers[1][0]);
            has_delivered = self.follower.deliver(&mut self.servers[1][0]);
        }
        let core = &mut self.servers[server][number];
        let progress = core.tick(Wait::No).expect("this ring never fails");
        core.ring().complete_sends();
        core.ring().wires[WRITER_WIRE].output.clear();
        has_delivered || !matches!(progress, Progress::Idle(_))
    }

    /// Lets some of a writer's requests arrive. Returns true if it had any.
    fn deliver(&mut self, core: usize) -> bool {
        let (unsent, count) = (&mut self.unsent[core], 1 << self.rng.random_range(8..18));
        let has_any = !unsent.is_empty();
        unsent.drain(..self.servers[0][core].ring().arrive_some(WRITER_WIRE, &unsent[..count.min(unsent.len())]));
        has_any
    }
}
