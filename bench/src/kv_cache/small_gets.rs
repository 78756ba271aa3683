//! The client that shows how large transfers delay other requests.
//!
//! It is an open loop: latency counts from the scheduled time, which corrects for coordinated omission.

use std::sync::OnceLock;
use std::time::Duration;
use std::{io, iter, thread};

use client::Connection;
use harness::clock::Nanos;
use harness::query::Query as _;
use harness::timer::Timer;
use hdrhistogram::Histogram;

use crate::load::counters::latency_histogram;
use crate::load::schedule::{Arrivals, Schedule};

/// Enough keys to reach most cores, and few enough to stay hot.
const KEY_COUNT: usize = 64;
const VALUE: &str = "value";
/// Overdue requests are pipelined, up to this many at a time.
const PIPELINE_MAX: usize = 256;

/// The results of small GETs.
pub struct Latencies {
    /// Of all replies.
    pub histogram: Histogram<u64>,
    /// Replies other than the value.
    pub miss_count: u64,
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies { histogram: latency_histogram(), miss_count: 0 }
    }
}

/// A connection that reads a few small keys in turn.
pub struct SmallGets {
    connection: Connection,
    keys: Vec<String>,
    per_second: u32,
}

impl SmallGets {
    /// Writes the keys.
    pub fn new(mut connection: Connection, key_prefix: &str, per_second: u32) -> io::Result<SmallGets> {
        let keys = Vec::from_iter((0..KEY_COUNT).map(|number| format!("{key_prefix}small:{number}")));
        keys.iter().try_for_each(|key| connection.query(&["SET", key, VALUE], |_| Some(())))?;
        Ok(SmallGets { connection, keys, per_second })
    }

    /// Sends every request that is due from `began_ns` to `ended_ns`, which another thread sets.
    pub fn run(
        &mut self,
        timer: &Timer<'_>,
        began_ns: Nanos,
        ended_ns: &OnceLock<Nanos>,
        latencies: &mut Latencies,
    ) -> io::Result<()> {
        let mut schedule = Schedule::new(self.per_second.into(), 1, Arrivals::Even, began_ns, 0);
        let (mut keys, mut due) = (self.keys.iter().cycle(), Vec::new());
        while ended_ns.get().is_none_or(|ended_ns| schedule.next_due() <= *ended_ns) {
            thread::sleep(Duration::from_nanos(schedule.next_due().saturating_sub(timer.now())));
            let until_ns = ended_ns.get().copied().unwrap_or_else(|| timer.now());
            due.extend(iter::from_fn(|| schedule.take_due(until_ns)).take(PIPELINE_MAX));
            keys.by_ref().take(due.len()).for_each(|key| self.connection.send(["GET", key]));
            for due_ns in due.drain(..) {
                let reply = self.connection.receive()?;
                latencies.histogram.saturating_record(timer.now() - due_ns);
                latencies.miss_count += u64::from(reply.as_bytes() != Some(VALUE.as_bytes()));
            }
        }
        Ok(())
    }
}
