//! Another cache as an origin: this server is an *edge*, and the other its *home*.
//!
//! ```text
//! inbox --> queue: in order per key --> pool --> router --a link per primary--> reads, writes, PINION SYNC
//! sink  <------------------------------------------------ each link ---------- invalidations, proofs
//! ```
//!
//! Invariants
//! - A key is read on the connection that gets its invalidations. What an earlier connection has read is invalidated
//!   before a new one sends anything.
//! - A proof counts from before its request was sent, and is reported once the invalidations before it are applied.
//! - A write is repeated only if it is known not to have run.
//!
//! Absent on purpose: Redis Cluster and Sentinel, whose deposed primaries keep answering, so that no bound holds.

mod commands;
mod connection;
mod link;
mod pool;
mod router;
mod swaps;

pub(crate) use connection::Target;
pub(crate) use pool::Pool;

use crate::state::{Context, Shared};
use crate::{HomeTemplate, Sink};
use commands::Product;
use connection::Connection;
use rustix::time::{ClockId, clock_gettime};
use std::sync::Arc;

/// Links have numbers below this.
const LINK_COUNT: u16 = 1024;

/// What an edge learns from its home, besides changed keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HomeEvent {
    /// For each slot, the number of the link that serves it from now on.
    Routes(Vec<u16>),
    /// Everything that this link has read is invalid.
    Reset(u16),
    /// This link's keys have every write that was acknowledged before this time, in nanoseconds of `CLOCK_BOOTTIME`.
    Confirmed(u16, u64),
    /// The home's consistency classes: key prefixes with their bounds in milliseconds.
    Classes(Vec<(Vec<u8>, u64)>),
}

/// One version of an edge's template.
pub(crate) struct Home {
    pub template: HomeTemplate,
    pub target: Target,
    pub value_bytes_max: usize,
    pub sink: Box<dyn Sink>,
    pub shared: Arc<Shared>,
}

impl Home {
    pub fn context(&self) -> Context<'_> {
        Context { template: &self.template, noun: "home", sink: &*self.sink, shared: &self.shared }
    }
}

/// Opens a link to each primary, reads a key, and describes the template in one line, which a warning may follow.
pub(crate) async fn check(template: &HomeTemplate, target: &Target) -> Result<Vec<String>, String> {
    let (mut found, mut product, mut warning) = (Err(String::new()), Product::Pinion, None);
    for seed in &template.seeds {
        if found.is_err() {
            found = target.discover(seed).await;
        }
    }
    let mut primaries = Vec::from_iter(found?.ranges.into_iter().map(|range| range.2));
    primaries.sort_by_key(ToString::to_string);
    primaries.dedup();
    for address in &primaries {
        let mut connection: Connection;
        (connection, product, _) = target.open_tracked(address, 1 << 20).await?;
        warning =
            (product == Product::Redis && connection.calls.is_none()).then(|| format!("warning: {}", swaps::UNSEEN));
        let probe = template.key.key(b"pinion-check");
        let denial = connection.try_read(product, &probe).await?;
        denial.map_or(Ok(()), |why| Err(format!("{address} refuses reads: {why}; grant +@read on these keys")))?;
    }
    let kind = match (product, primaries.len()) {
        (Product::Redis, _) => "Redis".to_owned(),
        (Product::Pinion, 1) => "Pinion".to_owned(),
        (Product::Pinion, count) => format!("{count} Pinion primaries"),
    };
    let writes = if template.is_written { ", passes writes on" } else { "" };
    Ok([format!("ok, reads {} ({kind}){writes}", template.url)].into_iter().chain(warning).collect())
}

/// It keeps running while the host is suspended.
fn boot_ns() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}
