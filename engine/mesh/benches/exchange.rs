//! Measures the cost of a message between two pinned, spinning cores, and of polling empty queues.
//!
//! `cargo bench -p pinion-mesh --bench exchange [-- ROUNDS]`
//!
//! Latency is measured with one message in flight, throughput with all credits in use; responses flow back in both. In
//! the mesh of 16 only two cores are active, so the others add only the polling of their queues. The rows "a word per
//! core" measure the alternative: senders set a bit in the receiver's word, and the receiver polls only those queues.
//! One-way times include a clock read at each end.
#![allow(missing_docs, clippy::disallowed_methods, reason = "a bench reads the clock")]

use std::hint::{black_box, spin_loop};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use hdrhistogram::Histogram;
use mesh::{CoreId, Port, Received, mesh};

const LATENCIES: u64 = 100_000;
const MESSAGES: u64 = 1_000_000;
/// Messages per timed chunk. The median chunk gives the rate, because most chunks are not interrupted by the scheduler.
const CHUNK: u64 = 2_000;
const POLLS: u64 = 1_000_000;
const CLIENT: CoreId = CoreId(0);
const SERVER: CoreId = CoreId(1);

struct Envelope {
    sent: Instant,
    _bytes: [u8; 64],
}

type Message = Box<Envelope>;

/// How a receiver finds the non-empty queues.
#[derive(Clone, Copy, PartialEq)]
enum Finding {
    Queues,
    Word,
}

/// A bit per sender, set when it has published and cleared by the receiver.
#[repr(align(128))]
#[derive(Default)]
struct Word(AtomicU64);

/// A core with its port.
struct Core<'a> {
    port: &'a mut Port<Message>,
    words: &'a [Word; 2],
    finding: Finding,
}

impl Core<'_> {
    fn publish(&mut self, to: CoreId) {
        self.port.publish(|_| unreachable!("no core sleeps"));
        if self.finding == Finding::Word {
            self.words[usize::from(to.0)].0.fetch_or(1 << self.port.id().0, Ordering::AcqRel);
        }
    }

    /// Passes all pending messages to `take`.
    fn receive(&mut self, mut take: impl FnMut(&mut Port<Message>, CoreId, Message)) {
        match self.finding {
            Finding::Queues => {
                for from in self.port.peers() {
                    drain(self.port, from, &mut take);
                }
            }
            Finding::Word => {
                let word = &self.words[usize::from(self.port.id().0)].0;
                if word.load(Ordering::Relaxed) == 0 {
                    return;
                }
                let mut senders = word.swap(0, Ordering::AcqRel);
                while senders != 0 {
                    drain(self.port, CoreId(senders.trailing_zeros() as u16), &mut take);
                    senders &= senders - 1;
                }
            }
        }
    }

    /// Answers `count` messages, calling `look` with each.
    fn serve(&mut self, count: u64, mut look: impl FnMut(&Message)) {
        let mut served = 0;
        while served < count {
            let before = served;
            self.receive(|port, from, message| {
                look(&message);
                port.answer(from, message);
                served += 1;
            });
            if served > before {
                self.publish(CLIENT);
            } else {
                spin_loop();
            }
        }
    }

    /// Sends `count` messages with at most `in_flight` unanswered, and calls `look` after each answer.
    fn ask(&mut self, count: u64, in_flight: usize, stamps: bool, mut look: impl FnMut()) {
        let envelope = || Box::new(Envelope { sent: Instant::now(), _bytes: [0; 64] });
        let mut idle: Vec<Message> = (0..in_flight).map(|_| envelope()).collect();
        let (mut asked, mut answered) = (0, 0);
        while answered < count {
            let before = asked;
            while asked < count && self.port.credits(SERVER) > 0 {
                let Some(mut message) = idle.pop() else { break };
                if stamps {
                    message.sent = Instant::now();
                }
                self.port.request(SERVER, message);
                asked += 1;
            }
            if asked > before {
                self.publish(SERVER);
            }
            self.receive(|_, _, message| {
                idle.push(message);
                answered += 1;
                look();
            });
            spin_loop();
        }
    }
}

fn drain(port: &mut Port<Message>, from: CoreId, take: &mut impl FnMut(&mut Port<Message>, CoreId, Message)) {
    while let Some(received) = port.receive(from) {
        match received {
            Received::Request(message) | Received::Answer(message) | Received::Control(message) => {
                take(port, from, message);
            }
        }
    }
}

/// The results of all rounds for one kind of mesh.
#[derive(Default)]
struct Stats {
    rows: [Vec<f64>; 5],
}

const ROWS: [&str; 5] =
    ["round trip p50, ns", "round trip p99, ns", "one way p50, ns", "one way p99, ns", "million/s one way"];

impl Stats {
    fn round(&mut self, processors: &Processors, ports: &mut [Port<Message>], finding: Finding) {
        let words = Default::default();
        let [client, server, ..] = ports else { unreachable!("a mesh of two at least") };
        let mut client = Core { port: client, words: &words, finding };
        let mut server = Core { port: server, words: &words, finding };

        let mut latency = histogram();
        let mut last = Instant::now();
        processors.run(
            || server.serve(LATENCIES, |_| {}),
            || {
                client.ask(LATENCIES, 1, false, || {
                    let now = Instant::now();
                    latency.saturating_record((now - last).as_nanos() as u64);
                    last = now;
                });
            },
        );
        self.note(0, &latency);

        let mut latency = histogram();
        processors.run(
            || server.serve(LATENCIES, |message| latency.saturating_record(message.sent.elapsed().as_nanos() as u64)),
            || client.ask(LATENCIES, 1, true, || {}),
        );
        self.note(2, &latency);

        let mut chunks = histogram();
        let (mut answered, mut last) = (0, Instant::now());
        let client = || {
            client.ask(MESSAGES, mesh::REQUESTS_MAX, false, || {
                answered += 1;
                if answered % CHUNK == 0 {
                    let now = Instant::now();
                    chunks.saturating_record((now - last).as_nanos() as u64);
                    last = now;
                }
            });
        };
        processors.run(|| server.serve(MESSAGES, |_| {}), client);
        self.rows[4].push(CHUNK as f64 * 1e3 / chunks.value_at_quantile(0.5) as f64);
    }

    fn note(&mut self, row: usize, latency: &Histogram<u64>) {
        self.rows[row].push(latency.value_at_quantile(0.5) as f64);
        self.rows[row + 1].push(latency.value_at_quantile(0.99) as f64);
    }

    fn print(mut self, title: &str) {
        println!("{title:<40} {:>9} {:>9}", "best", "median");
        for (name, row) in ROWS.iter().zip(&mut self.rows) {
            row.sort_by(f64::total_cmp);
            let best = if name.ends_with("ns") { row[0] } else { row[row.len() - 1] };
            println!("    {name:<36} {best:>9.1} {:>9.1}", row[row.len() / 2]);
        }
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 10_000_000_000, 3).expect("the bounds are valid")
}

/// The processors that this process may use, as found before anything is pinned.
struct Processors(Vec<core_affinity::CoreId>);

impl Processors {
    /// Runs `server` and `client`, each pinned to its own processor.
    fn run(&self, server: impl FnOnce() + Send, client: impl FnOnce()) {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                self.pin(1);
                server();
            });
            self.pin(0);
            client();
        });
    }

    fn pin(&self, index: usize) {
        let processor = *self.0.get(index).expect("a bench of two cores is run where there are two");
        assert!(core_affinity::set_for_current(processor), "an allowed processor can be pinned to");
    }
}

/// Nanoseconds to poll the empty queues of all peers.
fn poll_ns(core_count: usize) -> f64 {
    let port = &mesh::<Message, ()>(core_count)[0];
    let begun = Instant::now();
    for _ in 0..POLLS {
        assert!(!black_box(port).has_messages());
    }
    begun.elapsed().as_secs_f64() * 1e9 / POLLS as f64
}

fn main() {
    let rounds = std::env::args().filter_map(|arg| arg.parse::<usize>().ok()).next().unwrap_or(15);
    let processors = Processors(core_affinity::get_core_ids().unwrap_or_default());
    let kinds = [
        ("2 cores", 2, Finding::Queues),
        ("16 cores", 16, Finding::Queues),
        ("2 cores, a word per core", 2, Finding::Word),
        ("16 cores, a word per core", 16, Finding::Word),
    ];
    let mut stats: [Stats; 4] = Default::default();
    let mut meshes = kinds.map(|(_, core_count, _)| mesh(core_count));
    let mut polls = [2, 4, 8, 16].map(|core_count| (core_count, Vec::new()));
    for _round in 0..rounds {
        for ((stats, ports), (_, _, finding)) in stats.iter_mut().zip(&mut meshes).zip(kinds) {
            stats.round(&processors, ports, finding);
        }
        polls.iter_mut().for_each(|(core_count, polls)| polls.push(poll_ns(*core_count)));
    }
    stats.into_iter().zip(kinds).for_each(|(stats, (title, ..))| stats.print(title));
    println!("{:<40} {:>9} {:>9}", "a look at empty queues", "best", "median");
    for (core_count, mut polls) in polls {
        polls.sort_by(f64::total_cmp);
        println!("    {:<36} {:>9.1} {:>9.1}", format!("{core_count} cores, ns"), polls[0], polls[rounds / 2]);
    }
}
