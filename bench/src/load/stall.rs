//! Tests of coordinated omission, against a simulated server that stalls.
//!
//! The server replies in 50 us, except for one stall of 200 ms. The closed loop sends nothing during the stall and
//! barely sees it. The open loop keeps sending, so every delayed request shows in its latency.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::AtomicBool;

use harness::clock::{Nanos, Time, nanos};
use uring::{Chunk, Completion, Event, Op, Peer, Ring, RingHandle, Socket, Token, Wait};

use super::client::{Client, ThreadConfig};
use super::counters::Counters;
use super::protocol::Protocol;
use super::schedule::{Arrivals, Schedule};
use super::socket::{Handshake, OpenSocket};
use super::workload::{Generator, Order, Workload};

const MS: Nanos = 1_000_000;
const SERVICE_NS: Nanos = 50_000;
const STALL: std::ops::Range<Nanos> = 5000 * MS..5200 * MS;
const RUN_NS: Nanos = 10_000 * MS;
const CONNECTIONS: usize = 10;
const RATE: f64 = 10_000.0;

#[derive(Default)]
struct FakeClock(Cell<Nanos>);

impl Time for FakeClock {
    fn now(&self) -> Nanos {
        self.0.get()
    }
}

/// Answers every request with a miss, one after the other.
struct StallingServer<'a> {
    clock: &'a FakeClock,
    /// When each reply is ready, and its connection.
    answers: VecDeque<(Nanos, Token)>,
    ready: VecDeque<Completion>,
}

impl Ring for StallingServer<'_> {
    fn push(&mut self, token: Token, op: Op) {
        let Op::Send { mut out, .. } = op else { return };
        for _ in 0..out.bytes.windows(3).filter(|word| *word == b"GET").count() {
            let busy_until = self.answers.back().map_or(0, |(at, _)| *at);
            let begins = self.clock.now().max(busy_until);
            let begins = if STALL.contains(&begins) { STALL.end } else { begins };
            self.answers.push_back((begins + SERVICE_NS, token));
        }
        let result = Ok(out.len());
        out.sent = out.len();
        self.ready.push_back(Completion { token, event: Event::Sent { out, result } });
    }

    fn enter(&mut self, wait: Wait) -> io::Result<()> {
        let now = self.clock.now();
        let limit = if let Wait::AtMost(limit) = wait { nanos(limit) } else { 10_000 };
        let next = self.answers.front().map_or(now + limit, |(at, _)| (*at).clamp(now, now + limit));
        self.clock.0.set(if self.ready.is_empty() { next } else { now });
        while let Some((_, token)) = self.answers.pop_front_if(|(at, _)| *at <= self.clock.now()) {
            let chunk = Some(Chunk { buffer: 0, len: 5 });
            self.ready.push_back(Completion { token, event: Event::Received { result: Ok(chunk), more: true } });
        }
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

    fn chunk(&self, _: &Chunk) -> &[u8] {
        b"$-1\r\n"
    }

    fn recycle(&mut self, _: Chunk) {}

    fn peer(&self, _: Socket) -> Option<Peer> {
        None
    }

    fn shutdown(&mut self, _: Socket) {}

    fn close(&mut self, _: Socket) {}
}

fn measure(pace: Option<Schedule>) -> Counters {
    measure_until(RUN_NS, pace)
}

fn measure_until(deadline: Nanos, pace: Option<Schedule>) -> Counters {
    let clock = FakeClock::default();
    let server = StallingServer { clock: &clock, answers: VecDeque::new(), ready: VecDeque::new() };
    let workload = Workload { ratio: "0:1".parse().unwrap(), ..Workload::default() };
    let config = ThreadConfig {
        protocol: Protocol::Resp,
        pipeline: 1,
        budget: u64::MAX,
        deadline,
        pace,
        verifies: false,
        handshake: Handshake::default(),
        reconnect_after: None,
        slots: None,
        is_realtime: false,
        times_max: 0,
    };
    let generator = Generator::new(&workload, Protocol::Resp, Order::Drawn, None);
    let lines = (0..CONNECTIONS).map(|number| OpenSocket::fake(number as i32)).collect();
    let client = Client::new(server, &clock, config, generator, lines, &|_| unreachable!("no connection is replaced"));
    client.run(&|_, _| {}, &AtomicBool::new(false)).unwrap()
}

/// Requests slower than `us`, by column of the heat map.
fn slow_columns(tally: &Counters, us: f64) -> Vec<usize> {
    let report = tally.timeline.report();
    let is_slow = |column: &Vec<(u8, u32)>| column.iter().any(|(band, _)| report.bands_us[usize::from(*band)] >= us);
    report.columns.iter().enumerate().filter(|(_, column)| is_slow(column)).map(|(at, _)| at).collect()
}

#[test]
fn a_stall_shows_in_the_open_loop_and_not_in_the_closed_ones_median() {
    let closed = measure(None);
    let median_us = closed.all_ns().value_at_quantile(0.5) / 1000;
    assert!(median_us <= 500, "ten clients share a server of 50 us: {median_us}");
    assert!(closed.all_ns().value_at_quantile(0.999) < MS, "ten requests of 200,000 have waited");

    let open = measure(Some(Schedule::new(RATE, 1, Arrivals::Even, 0, 1)));
    let p999_ms = open.all_ns().value_at_quantile(0.999) / MS;
    assert!((180..=200).contains(&p999_ms), "2,000 requests were due during the stall: {p999_ms} ms");
    // 5.0 to 5.2 s are columns 50 and 51 of 100 ms each, and the queue takes as long again to drain.
    let slow = slow_columns(&open, 90_000.0);
    assert!(slow.contains(&50) && slow.iter().all(|at| (50..54).contains(at)), "{slow:?}");
    assert!(open.answered().abs_diff(100_000) < 100, "{}", open.answered());
}

/// The load stops sending at a million requests in flight. That delay must not count as send lag.
#[test]
fn backpressure_does_not_count_as_send_lag() {
    let tally = measure_until(500 * MS, Some(Schedule::new(400.0 * RATE, 1, Arrivals::Even, 0, 1)));
    let [lag_ms, latency_ms] = [&tally.lag_ns, &tally.all_ns()].map(|histogram| histogram.max() / MS);
    assert!(lag_ms < 1 && latency_ms > 1000, "late by {lag_ms} ms, answered after {latency_ms} ms");
}
