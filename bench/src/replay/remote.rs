//! Replays a trace against a server. Reads are batched, and misses are stored as a cache-aside client would.
//!
//! One connection, so that requests run in the order of the trace. Within a batch a key that is asked for twice may
//! miss twice.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use client::{Reader, Stream};
use harness::print;
use harness::progress::Progress;
use harness::query::TIMEOUT;
use harness::stats::grouped;

use super::trace::{Access, Request, Trace};
use super::{Footprint, Hits, Row, Unit};
use crate::load::protocol::Protocol;
use crate::load::reply::{Reply, Stop};
use crate::load::values::{Sizes, VALUE_BYTES_MAX, Values};

const BATCH: usize = 64;
/// Larger writes wait for outstanding replies first, or both sides could block on each other's full buffers.
const UNREAD_BYTES_MAX: usize = 32 * 1024;

struct Remote {
    reader: Reader<Stream>,
    protocol: Protocol,
    out: Vec<u8>,
    values: Values,
    counts: Hits,
}

/// Replays a whole trace.
///
/// # Errors
/// The server is unreachable, disconnects, or sends an invalid reply.
pub fn replay(path: &Path, name: &str, server: &str, protocol: Protocol, stop: &AtomicBool) -> io::Result<Row> {
    let stream = Stream::connect(server, TIMEOUT)
        .map_err(|error| io::Error::new(error.kind(), format!("cannot connect to {server}: {error}")))?;
    stream.set_timeout(None)?;
    let footprint = Footprint::of(path)?;
    let values = Values::new(&Sizes::between(0, (footprint.value_bytes_max as usize).min(VALUE_BYTES_MAX)));
    let mut remote = Remote { reader: Reader::new(stream), protocol, out: Vec::new(), values, counts: Hits::default() };
    let progress = Progress::new(name);
    let mut batch = Vec::with_capacity(BATCH);
    for (at, request) in (0_u64..).zip(Trace::open(path)?) {
        batch.push(request?);
        if batch.len() == BATCH {
            remote.serve(&mut batch)?;
            progress.set(at as f64 / footprint.requests as f64);
            if stop.load(Ordering::Relaxed) {
                break;
            }
        }
    }
    remote.serve(&mut batch)?;
    let row = remote.counts.row(name, server, Unit::Bytes, 0);
    if row.refused > 0 {
        print::stderr(format_args!("{server} has refused {} values; they count as missing", grouped(row.refused)));
    }
    Ok(row)
}

impl Remote {
    fn serve(&mut self, batch: &mut Vec<Request>) -> io::Result<()> {
        let (mut is_hit, mut asked) = (Vec::with_capacity(batch.len()), 0);
        for request in batch.iter() {
            if request.access == Access::Write && asked > 0 && request.size as usize > UNREAD_BYTES_MAX {
                is_hit.extend(self.exchange(std::mem::take(&mut asked))?);
            }
            asked += 1;
            match request.access {
                Access::Read => self.protocol.write_get(&name(request), &mut self.out),
                Access::Write => self.write_set(request),
                Access::Delete => self.protocol.write_delete(&name(request), &mut self.out),
            }
        }
        is_hit.extend(self.exchange(asked)?);
        let mut missed = 0;
        for (request, is_hit) in batch.drain(..).zip(is_hit) {
            if request.access != Access::Read {
                continue;
            }
            self.counts.count(&request, is_hit);
            if !is_hit {
                self.write_set(&request);
                missed += 1;
            }
        }
        self.exchange(missed)?;
        Ok(())
    }

    fn write_set(&mut self, request: &Request) {
        let Remote { protocol, values, out, .. } = self;
        let bytes = (request.size as usize).min(VALUE_BYTES_MAX);
        let expire_s = (request.ttl_s > 0).then_some(u64::from(request.ttl_s));
        protocol.write_set(&name(request), bytes, expire_s, out, |out| values.write(request.key, 0, bytes, out));
    }

    /// Sends the queued requests, reads `count` replies, and returns whether each was a hit.
    fn exchange(&mut self, count: usize) -> io::Result<Vec<bool>> {
        self.reader.get_mut().write_all(&self.out)?;
        self.out.clear();
        let mut is_hit = Vec::with_capacity(count);
        while is_hit.len() < count {
            match self.protocol.scan_any(self.reader.buffered()) {
                Ok((answer, consumed)) => {
                    self.counts.refused += u64::from(matches!(answer, Reply::Refused(_)));
                    is_hit.push(matches!(answer, Reply::Value(_)));
                    self.reader.consume(consumed);
                }
                Err(Stop::Broken) => return Err(io::Error::other("the server sent a reply outside the protocol")),
                Err(Stop::Incomplete) => self.reader.fill()?,
            }
        }
        Ok(is_hit)
    }
}

fn name(request: &Request) -> Vec<u8> {
    request.key.to_string().into_bytes()
}
