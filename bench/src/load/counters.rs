//! Counters, latency histograms and error messages of a load.

use std::collections::BTreeMap;

use harness::clock::Nanos;
use hdrhistogram::Histogram;

use super::host_gaps::HostReport;
use super::reply::Reply;
use super::timeline::Timeline;
use super::workload::{Found, RequestKind};

/// Latencies are capped at this value: a minute without a reply is an outage, not a tail.
const LATENCY_NS_MAX: u64 = 60_000_000_000;
/// The maximum number of wrong values whose descriptions are kept.
const WRONG_SHOWN: usize = 5;
/// Distinct error messages that are counted separately; the rest share one entry.
const ERROR_TEXTS_MAX: usize = 32;
const OTHER_ERRORS: &str = "(other errors)";

/// A latency histogram in nanoseconds with three significant digits.
pub fn latency_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3).expect("1 <= low, 2 * low <= high, 3 digits are in range")
}

/// The outcome of many requests.
#[derive(Clone)]
pub struct Counters {
    /// Keys that reads found.
    pub hits: u64,
    /// Keys that reads did not find.
    pub misses: u64,
    /// Successful SETs.
    pub stored: u64,
    /// Successful deletes, whether or not the key existed.
    pub deleted: u64,
    /// Replies to custom commands.
    pub commands: u64,
    /// Replies with a wrong value or type, or that violate the protocol.
    pub wrong: u64,
    /// Out-of-memory errors, also counted in `errors`.
    pub out_of_memory: u64,
    /// Planned reconnects.
    pub reconnects: u64,
    /// Requests whose reply never came.
    pub lost: u64,
    /// Failed connections. Their requests count in `lost`, and the causes in `errors`.
    pub broken: u64,
    /// Error replies and connection errors, counted by message.
    pub errors: BTreeMap<String, u64>,
    /// Latency of answered GETs.
    pub get_ns: Histogram<u64>,
    /// Latency of answered SETs.
    pub set_ns: Histogram<u64>,
    /// Latency of everything else.
    pub other_ns: Histogram<u64>,
    /// Latencies over time.
    pub timeline: Timeline,
    /// Descriptions of the first wrong values.
    pub wrong_values: Vec<String>,
    /// When the last reply came.
    pub ended_ns: Nanos,
    /// Open loop: how late requests were sent. This delay is caused by the load generator.
    pub lag_ns: Histogram<u64>,
    /// While CPUs are watched: when each request was due and answered, as far as the capacity lasts.
    pub times: Vec<[Nanos; 2]>,
    /// What follows from those times and the host's gaps.
    pub host: Option<HostReport>,
}

impl Counters {
    /// Creates empty counters.
    pub fn new() -> Counters {
        Counters {
            hits: 0,
            misses: 0,
            stored: 0,
            deleted: 0,
            commands: 0,
            wrong: 0,
            out_of_memory: 0,
            reconnects: 0,
            lost: 0,
            broken: 0,
            errors: BTreeMap::new(),
            get_ns: latency_histogram(),
            set_ns: latency_histogram(),
            other_ns: latency_histogram(),
            timeline: Timeline::default(),
            wrong_values: Vec::new(),
            ended_ns: 0,
            lag_ns: latency_histogram(),
            times: Vec::new(),
            host: None,
        }
    }

    /// Requests that got any reply.
    pub fn answered(&self) -> u64 {
        self.get_ns.len() + self.set_ns.len() + self.other_ns.len()
    }

    /// The total number of error replies.
    pub fn refused(&self) -> u64 {
        self.errors.values().sum::<u64>() - self.broken
    }

    /// Requests that were answered wrongly or not at all, each counted once.
    pub fn faults(&self) -> u64 {
        self.refused() + self.wrong + self.lost
    }

    /// All latencies in one histogram.
    pub fn all_ns(&self) -> Histogram<u64> {
        let mut all = self.get_ns.clone();
        all.add(&self.set_ns).expect("all have the same bounds");
        all.add(&self.other_ns).expect("all have the same bounds");
        all
    }

    /// Counts one reply. `is_right` is called only to verify a value. Multi-key replies go to [`Counters::count_many`].
    pub fn count(
        &mut self,
        request_kind: RequestKind,
        answer: Reply<'_>,
        latency: Nanos,
        is_right: impl FnOnce(&[u8]) -> bool,
    ) {
        match request_kind {
            RequestKind::Set { .. } => self.set_ns.saturating_record(latency),
            RequestKind::Get { .. } | RequestKind::GetMany { .. } => self.get_ns.saturating_record(latency),
            RequestKind::Delete { .. } | RequestKind::Command => self.other_ns.saturating_record(latency),
            RequestKind::Handshake => {}
        }
        match (answer, request_kind) {
            (Reply::Stored, RequestKind::Set { .. }) => self.stored += 1,
            (Reply::Value(value), RequestKind::Get { .. }) => {
                self.hits += 1;
                self.wrong += u64::from(!is_right(value));
            }
            (Reply::Miss, RequestKind::Get { .. }) => self.misses += 1,
            (Reply::Refused(text), _) => self.refuse(text),
            (Reply::Stored | Reply::Miss, RequestKind::Delete { .. }) => self.deleted += 1,
            (_, RequestKind::Command) => self.commands += 1,
            (_, RequestKind::Handshake) => {}
            (Reply::Stored | Reply::Value(_) | Reply::Miss | Reply::Items(_), _) => self.wrong += 1,
        }
    }

    /// Counts the reply to a multi-key read as one request.
    pub fn count_many(&mut self, found: Found, latency: Nanos) {
        self.get_ns.saturating_record(latency);
        self.hits += found.hits;
        self.misses += found.misses;
        self.wrong += u64::from(!found.is_right);
    }

    /// Counts a connection that broke.
    #[cold]
    pub fn lose_connection(&mut self, why: &str) {
        self.broken += 1;
        *self.errors.entry(why.to_owned()).or_default() += 1;
    }

    /// Keeps the description of a wrong value, up to a limit.
    #[cold]
    pub fn keep_wrong(&mut self, describe: impl FnOnce() -> String) {
        if self.wrong_values.len() < WRONG_SHOWN {
            self.wrong_values.push(describe());
        }
    }

    /// Merges the counters of `other`.
    pub fn merge(&mut self, other: &Counters) {
        self.hits += other.hits;
        self.misses += other.misses;
        self.stored += other.stored;
        self.deleted += other.deleted;
        self.commands += other.commands;
        self.timeline.merge(&other.timeline);
        self.times.extend(&other.times);
        self.ended_ns = self.ended_ns.max(other.ended_ns);
        let room = WRONG_SHOWN.saturating_sub(self.wrong_values.len());
        self.wrong_values.extend(other.wrong_values.iter().take(room).cloned());
        self.wrong += other.wrong;
        self.out_of_memory += other.out_of_memory;
        self.lost += other.lost;
        self.broken += other.broken;
        self.reconnects += other.reconnects;
        for (text, count) in &other.errors {
            *self.errors.entry(text.clone()).or_default() += count;
        }
        for (mine, theirs) in [
            (&mut self.get_ns, &other.get_ns),
            (&mut self.set_ns, &other.set_ns),
            (&mut self.other_ns, &other.other_ns),
            (&mut self.lag_ns, &other.lag_ns),
        ] {
            mine.add(theirs).expect("both have the same bounds");
        }
    }

    #[cold]
    fn refuse(&mut self, text: &[u8]) {
        let text = String::from_utf8_lossy(text);
        if text.starts_with("OOM") || text.starts_with("SERVER_ERROR out of memory") {
            self.out_of_memory += 1;
        }
        // MOVED messages differ per key, so they share one entry.
        let text = if text.starts_with("MOVED ") { "MOVED: another node has the key".into() } else { text };
        let is_kept = self.errors.contains_key(text.as_ref()) || self.errors.len() < ERROR_TEXTS_MAX;
        let text = if is_kept { text.as_ref() } else { OTHER_ERRORS };
        *self.errors.entry(text.to_owned()).or_default() += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::super::reply::Items;
    use super::*;

    const GET: RequestKind = RequestKind::Get { key: 0, floor: 0 };
    const SET: RequestKind = RequestKind::Set { key: 0 };
    const MANY: RequestKind = RequestKind::GetMany { count: 2 };

    fn check(request_kind: RequestKind, answer: Reply<'_>) -> Counters {
        let mut tally = Counters::new();
        tally.count(request_kind, answer, 1000, |value| value == b"right");
        assert_eq!(tally.answered(), 1);
        tally
    }

    #[test]
    fn right_replies_are_no_faults() {
        assert_eq!(check(GET, Reply::Value(b"right")).hits, 1);
        assert_eq!(check(GET, Reply::Miss).misses, 1);
        assert_eq!(check(SET, Reply::Stored).stored, 1);
        for (request_kind, answer) in [(GET, Reply::Value(b"right")), (GET, Reply::Miss), (SET, Reply::Stored)] {
            assert_eq!(check(request_kind, answer).faults(), 0);
        }
    }

    #[test]
    fn replies_of_the_wrong_kind_and_wrong_values_are_faults() {
        for (request_kind, answer) in
            [(GET, Reply::Value(b"wrong")), (GET, Reply::Stored), (SET, Reply::Value(b"right")), (SET, Reply::Miss)]
        {
            assert_eq!(check(request_kind, answer).wrong, 1);
        }
        for answer in [Reply::Value(b"right"), Reply::Miss, Reply::Stored] {
            assert_eq!(check(MANY, answer).wrong, 1);
        }
        assert_eq!(check(GET, Reply::Items(Items::new(b"", &[]))).wrong, 1);
    }

    #[test]
    fn a_read_of_many_keys_is_one_request() {
        let mut tally = Counters::new();
        tally.count_many(Found { hits: 7, misses: 3, is_right: true }, 1000);
        assert_eq!((tally.answered(), tally.hits, tally.misses, tally.faults()), (1, 7, 3, 0));
        tally.count_many(Found { hits: 10, misses: 0, is_right: false }, 1000);
        assert_eq!((tally.answered(), tally.hits, tally.misses, tally.faults()), (2, 17, 3, 1));
    }

    #[test]
    fn errors_are_counted_by_message() {
        let mut tally = check(SET, Reply::Refused(b"OOM command not allowed"));
        tally.merge(&check(SET, Reply::Refused(b"SERVER_ERROR out of memory storing object")));
        tally.merge(&check(GET, Reply::Refused(b"ERR unknown command")));
        assert_eq!((tally.out_of_memory, tally.refused(), tally.errors.len()), (2, 3, 3));
    }

    #[test]
    fn distinct_error_messages_are_bounded() {
        let mut tally = Counters::new();
        for number in 0..1000 {
            tally.count(SET, Reply::Refused(format!("ERR {number}").as_bytes()), 1, |_| true);
        }
        assert_eq!((tally.errors.len(), tally.refused()), (ERROR_TEXTS_MAX + 1, 1000));
    }
}
