//! Per-template statistics, and the latest slow queries.

use hdrhistogram::Histogram;
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

const SLOW_QUERIES_MAX: usize = 128;
const QUERY_US_MAX: u64 = 3_600_000_000;

/// Totals of one template since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Batches of reads or of writes. Writes and the read after them count as one; the breaker's probes do not count.
    pub queries: u64,
    /// Keys in those queries, duplicates included.
    pub keys: u64,
    /// Rows found.
    pub rows: u64,
    /// Queries that were writes.
    pub writes: u64,
    /// Keys answered with an error of the database or the connection.
    pub errors: u64,
    /// Keys that reached their deadline.
    pub timeouts: u64,
    /// Keys refused because the queue was full or the breaker open.
    pub refused: u64,
    /// Queries that took `slow-ms` or longer.
    pub slow_queries: u64,
    /// Sum of the times of queries.
    pub query_us: u64,
    /// Sum over keys of the time before their query began.
    pub queue_us: u64,
    /// Median time of a query.
    pub query_p50_us: u64,
    /// 99th percentile of the time of a query.
    pub query_p99_us: u64,
    /// Connections in the pool now.
    pub connections: u64,
    /// Keys that the database reported as changed.
    pub changes: u64,
    /// How often changes may have been missed, because the replication slot or the LISTEN connection was lost.
    pub gaps: u64,
    /// Keys that a standby has answered.
    pub standby_keys: u64,
    /// Keys that `warm` has named.
    pub warmed: u64,
    /// GET requests to a bucket, or files opened.
    pub gets: u64,
    /// Those of `gets` that have confirmed the cached value, without a body.
    pub not_modified: u64,
    /// HEAD requests, which precede writes and check the Bloom filter.
    pub heads: u64,
    /// PUT requests for values, or files written.
    pub puts: u64,
    /// PUT requests for tombstones, or files deleted.
    pub deletes: u64,
    /// Pages of listings.
    pub lists: u64,
    /// Bytes of objects that were read.
    pub read_bytes: u64,
    /// Bytes of objects that were sent.
    pub written_bytes: u64,
    /// Keys refused because of `max-requests-per-second`.
    pub limited: u64,
    /// Objects refused because of `max-object-bytes`.
    pub oversized_refusals: u64,
    /// Reads that the Bloom filter has answered without a request.
    pub filter_saved: u64,
    /// 1 while the Bloom filter is in use.
    pub filter_ready: u64,
    /// Keys in the Bloom filter.
    pub filter_keys: u64,
    /// Size of the Bloom filter.
    pub filter_bytes: u64,
    /// GET requests that look for a second writer.
    pub writer_checks: u64,
    /// 1 while the Bloom filter is off because of a second writer.
    pub second_writer: u64,
}

/// A query that took `slow-ms` or longer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowQuery {
    /// When it ended, in Unix time.
    pub at_ms: u64,
    /// How long it took, without queueing.
    pub took_us: u64,
    /// How many keys it had.
    pub key_count: usize,
    /// The first of them, cut to 256 bytes.
    pub first_key: Vec<u8>,
    /// Whether it was a write.
    pub is_write: bool,
}

/// The stats of a template. The worker writes them, and any thread may read them.
pub(crate) struct Recorder {
    totals: Mutex<(Stats, Histogram<u64>)>,
    slow: Mutex<VecDeque<SlowQuery>>,
}

impl Default for Recorder {
    fn default() -> Recorder {
        let times = Histogram::new_with_max(QUERY_US_MAX, 2).expect("the bounds are valid constants");
        Recorder { totals: Mutex::new((Stats::default(), times)), slow: Mutex::default() }
    }
}

impl Recorder {
    pub fn count(&self, change: impl FnOnce(&mut Stats)) {
        change(&mut lock(&self.totals).0);
    }

    pub fn record(&self, query: SlowQuery, is_slow: bool) {
        let (stats, times) = &mut *lock(&self.totals);
        stats.queries += 1;
        stats.keys += query.key_count as u64;
        stats.writes += u64::from(query.is_write);
        stats.query_us += query.took_us;
        times.saturating_record(query.took_us);
        if is_slow {
            stats.slow_queries += 1;
            let mut slow = lock(&self.slow);
            slow.truncate(SLOW_QUERIES_MAX - 1);
            slow.push_front(query);
        }
    }

    pub fn stats(&self) -> Stats {
        let (stats, times) = &*lock(&self.totals);
        Stats { query_p50_us: times.value_at_quantile(0.5), query_p99_us: times.value_at_quantile(0.99), ..*stats }
    }

    pub fn slow_queries(&self) -> Vec<SlowQuery> {
        lock(&self.slow).iter().cloned().collect()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
