//! A server of any number of cores on one thread: the real reactors, which take turns.
//!
//! Invariants
//! - A core ticks only if it has work, so waiting costs nothing: neither spinning nor polling for lent shards.
//! - Routing, shard count and settings are those of a standalone server with the defaults, so no shard moves.

use std::time::{Duration, Instant};

use cache::CacheSettings;
use client::Decoder;
use pinion_sim::prompt::{self, CONNECTIONS_PER_CORE, Follower, PromptCore};
use pinion_sim::time::VirtualTime;
use reactor::Progress;
use uring::Wait;

use crate::callgrind;

/// Totals over all cores.
#[derive(Clone, Copy)]
pub struct Counts {
    /// Time spent in `Node::settle`.
    pub elapsed: Duration,
    pub forwarded_requests: u64,
    pub loans: u64,
    /// How often a core has lent its shards.
    pub lenders: u64,
}

/// The cores of one server.
pub struct Node {
    pub cores: Vec<PromptCore>,
    pub time: VirtualTime,
    /// The result of each core's last tick.
    progress: Vec<Progress>,
    /// The core whose turn is first. It rotates, because later cores find more messages per tick.
    first: usize,
    elapsed: Duration,
    lenders: u64,
}

impl Node {
    /// Starts a server, and connects its clients.
    pub fn new(core_count: usize, strict_order: bool) -> Node {
        let time = VirtualTime::default();
        time.pass(1_000_000);
        let settings = CacheSettings { strict_order, ..CacheSettings::default() };
        let (cores, progress) =
            (prompt::cores(mesh::mesh(core_count), &settings, &time), vec![Progress::Busy; core_count]);
        let mut node = Node { cores, time, progress, first: 0, elapsed: Duration::ZERO, lenders: 0 };
        node.settle();
        for core in &mut node.cores {
            (0..CONNECTIONS_PER_CORE).for_each(|wire| core.ring().connect(wire));
        }
        node.settle();
        node
    }

    /// Lets the cores take turns until none has work.
    pub fn settle(&mut self) {
        let (began, count) = (Instant::now(), self.cores.len());
        let mut has_ticked = true;
        while std::mem::take(&mut has_ticked) {
            for number in (self.first..count).chain(0..self.first) {
                if self.has_work(number) {
                    let core = &mut self.cores[number];
                    let was_lent = core.core().cache.shards.is_lent();
                    let mut tick = || self.progress[number] = core.tick(Wait::No).expect("this ring never fails");
                    callgrind::count_for_core(number, &mut tick);
                    core.ring().complete_sends();
                    self.lenders += u64::from(!was_lent && core.core().cache.shards.is_lent());
                    has_ticked = true;
                }
            }
        }
        self.first = (self.first + 1) % count;
        self.elapsed += began.elapsed();
    }

    /// Lets enough time pass that every core reads its inbox.
    pub fn read_inboxes(&mut self) {
        self.time.pass(1_000_000);
        self.progress.fill(Progress::Busy);
        self.settle();
    }

    /// Every connection sends the `depth` requests that `write` appends, given the core's number, and gets its replies.
    pub fn round(&mut self, depth: usize, mut write: impl FnMut(usize, &mut Vec<u8>)) {
        for (number, core) in self.cores.iter_mut().enumerate() {
            for wire in 0..CONNECTIONS_PER_CORE {
                let input = &mut core.ring().wires[wire].input;
                input.clear();
                (0..depth).for_each(|_| write(number, input));
                core.ring().arrive(wire);
            }
        }
        self.settle();
        self.check_replies(depth * CONNECTIONS_PER_CORE * self.cores.len());
    }

    /// One connection sends `requests`, and gets its replies.
    pub fn send(&mut self, requests: &[Vec<u8>]) {
        self.cores[0].ring().wires[0].input = requests.concat();
        self.cores[0].ring().arrive(0);
        self.settle();
        self.check_replies(requests.len());
    }

    /// Applies a part of the primary's stream that ends with a complete command.
    pub fn apply(&mut self, follower: &mut Follower, mut stream: Vec<u8>) {
        assert!(!stream.is_empty(), "the writes are journaled");
        let offset = follower.progress.offset() + stream.len() as u64;
        callgrind::count_for_follower(&mut || follower.split(std::mem::take(&mut stream)));
        while follower.deliver(&mut self.cores[0]) {
            self.settle();
            callgrind::count_for_follower(&mut || follower.read_replies(&mut self.cores[0]));
        }
        assert_eq!(follower.progress.exact_position(), Some((offset, 0)), "{:?}", follower.progress.error());
    }

    /// The totals since the start.
    pub fn counts(&mut self) -> Counts {
        let mut counts = Counts { elapsed: self.elapsed, forwarded_requests: 0, loans: 0, lenders: self.lenders };
        for core in &mut self.cores {
            counts.forwarded_requests += core.core().mesh.counters.forwarded_requests;
            counts.loans += core.core().loans.count;
        }
        counts
    }

    fn has_work(&mut self, number: usize) -> bool {
        let core = &mut self.cores[number];
        match self.progress[number] {
            Progress::Busy => true,
            Progress::Idle(_) | Progress::Drained => core.is_ready(),
            Progress::Lent => core.core().mesh.has_messages() || core.core().mesh.is_backlogged(),
        }
    }

    /// Consumes the replies. A model that counted errors or misses would be too fast.
    fn check_replies(&mut self, expected: usize) {
        let (mut decoder, mut count) = (Decoder::default(), 0);
        for wire in self.cores.iter_mut().flat_map(|core| &mut core.ring().wires) {
            decoder.feed(&wire.output);
            wire.output.clear();
            while let Some(reply) = decoder.next_reply(|_| {}).expect("replies are well-formed") {
                assert!(reply[0] != b'-' && reply != b"$-1\r\n", "a request has failed: {}", reply.escape_ascii());
                count += 1;
            }
        }
        assert_eq!(count, expected, "every request is answered");
    }
}
