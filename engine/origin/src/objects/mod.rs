//! Buckets and directories as origins: a key's value is an object.
//!
//! ```text
//! inbox --> filter: certainly absent? --> queue: in order per key --> pool --> operation --> meter --> s3 | directory
//! ```
//!
//! Invariants
//! - A key is absent only if the store says that this object does not exist, or it has expired, or the filter lacks it.
//! - A write has two steps. *Preparing* ties it to the object's present state, so that it can no longer *commit* once
//!   any later write has committed. Between the steps, the write is checked to be unanswered and in time, and this
//!   server to be the only one that accepts writes for the key. Every write that begins after its answer, here or on a
//!   successor, therefore voids it, however late its commit arrives. `s3` and `directory` each prove the first step.
//!
//! Absent on purpose: batches, since each object is a request; and multipart uploads, since a value fits in memory.

mod directory;
mod envelope;
mod filter;
mod listing;
mod meter;
mod operation;
mod pool;
mod s3;
mod store;
mod writers;

pub(crate) use pool::Pool;
pub(crate) use store::Store;

use crate::state::{Context, Shared};
use crate::template::names;
use crate::{BucketTemplate, Sink};
use meter::{Meter, Turn};
use std::sync::Arc;
use std::time::Duration;
use store::Error;

const CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// One version of a template for a bucket or a directory.
pub(crate) struct Bucket {
    pub template: BucketTemplate,
    store: Store,
    meter: Meter,
    /// The limit on the size of the filter.
    filter_bytes_max: usize,
    sink: Box<dyn Sink>,
    shared: Arc<Shared>,
}

impl Bucket {
    /// An object may take `bytes_max`. All in flight together, and the filter, may each take a quarter of that.
    pub fn new(
        template: BucketTemplate,
        store: Store,
        bytes_max: usize,
        sink: Box<dyn Sink>,
        shared: Arc<Shared>,
    ) -> Bucket {
        let meter = Meter::new(&template, bytes_max, shared.clone());
        Bucket { template, store, meter, filter_bytes_max: bytes_max / 4, sink, shared }
    }

    pub fn context(&self) -> Context<'_> {
        Context { template: &self.template, noun: self.store.noun(), sink: &*self.sink, shared: &self.shared }
    }
}

/// Tries each kind of request that the template needs, and describes the template in one line.
pub(crate) async fn check(template: &BucketTemplate, store: &Store) -> Result<String, String> {
    let meter = Meter::new(template, usize::MAX, Arc::default());
    let attempt = async {
        let (turn, mut summary) = (&mut Turn::unhurried(&meter), format!("ok, reads {}", template.url));
        store.get(turn, names::PROBE, None).await?;
        // Without the permission to list, S3 refuses to say that an object is missing.
        store.listing().next_page(turn).await?;
        if template.is_written {
            store.check_writes(turn).await?;
            summary += ", writes through";
        }
        summary += if template.is_only_writer { ", filters misses" } else { "" };
        Ok::<_, Error>(summary + if template.warm_count > 0 { ", is warmed" } else { "" })
    };
    match tokio::time::timeout(CHECK_TIMEOUT, attempt).await {
        Ok(result) => result.map_err(|error| error.text),
        Err(_) => Err(format!("{} did not answer within {} s", template.url, CHECK_TIMEOUT.as_secs())),
    }
}
