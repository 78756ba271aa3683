//! Feeds hot-key detection and HOTKEYS START with the keys and the cost of requests.

use interface::Call;
use interface::modes::cache_mode;
use interface::spec::{Command, Keys};
use interface::text::number;
use item::{Key, KeyPlace, Keyspace};
use keyspace::BorrowedUse;
use protocol::memcache::split_value;
use protocol::{Arg, Mark, Reply, Request};

use crate::dispatch::{Cache, Lookup, Outcome, Prepared};
use crate::stats::hot::{Crossing, KEYS_PER_REQUEST_MAX, Tracking, top};
use crate::stats::{
    COUNT_MAX, Cost, HotAlert, HotKey, HotReport, ResourceUsage, Slots, TrackingOptions, TrackingReport,
};
use crate::verbs;

/// The clock and reply position at the start of a command, while HOTKEYS START is active.
pub(crate) struct Measurement {
    began_ns: u64,
    mark: Mark,
}

impl Cache {
    /// This core's hot keys.
    pub fn hot_report(&self) -> HotReport {
        let detection = &self.hot.detection;
        let rate = |(id, rate, name): (u64, u64, &top::Name)| HotKey {
            id,
            database: self.shards.database_of(name.keyspace),
            key: name.shown(),
            weight: rate,
        };
        HotReport {
            keys: top::merge([detection.rates().map(rate).collect()], COUNT_MAX),
            alerts_total: detection.crossings_total(),
            alerts: detection.crossings().map(|crossing| alert(self, crossing)).collect(),
            tracking: self.hot.tracking.as_ref().map(|tracking| tracking_report(self, tracking)),
        }
    }

    /// True if there are new hot-key alerts.
    #[inline]
    pub fn has_hot_alerts(&self) -> bool {
        self.hot.detection.has_unlogged()
    }

    /// Takes the new alerts, oldest first; only the latest 128 are kept. Alerts are raised at the end of each second.
    pub fn take_hot_alerts(&mut self) -> Vec<HotAlert> {
        let unlogged: Vec<Crossing> = self.hot.detection.take_unlogged().cloned().collect();
        unlogged.iter().map(|crossing| alert(self, crossing)).collect()
    }
}

/// Counts the keys of a command if it is sampled.
#[inline]
pub(super) fn sample(cache: &mut Cache, call: &Call<'_>) {
    if cache.hot.detection.is_due() {
        sample_now(cache, call);
    }
}

#[cold]
fn sample_now(cache: &mut Cache, call: &Call<'_>) {
    let (keys, step) = resp_keys(call.command, call.request);
    // Looking for hot keys must not make keys hot.
    count_keys(cache, call.keyspace, keys.iter().step_by(step).filter(|_| call.command != Command::OBJECT_FREQ));
}

/// Counts the keys of a memcached request if it is sampled.
#[inline]
pub(crate) fn sample_memcache(cache: &mut Cache, verb: verbs::Verb, keyspace: Keyspace, words: &[Arg<'_>]) {
    if cache.hot.detection.is_due() {
        sample_memcache_now(cache, verb, keyspace, words);
    }
}

#[cold]
fn sample_memcache_now(cache: &mut Cache, verb: verbs::Verb, keyspace: Keyspace, words: &[Arg<'_>]) {
    count_keys(cache, keyspace, verbs::named_keys(verb, words).iter());
}

fn count_keys<'k>(cache: &mut Cache, keyspace: Keyspace, keys: impl Iterator<Item = &'k Arg<'k>>) {
    if !cache.hot.detection.step() {
        return;
    }
    for key in keys.take(KEYS_PER_REQUEST_MAX).map(|key| key.bytes()) {
        count_key(cache, &cache.shards.key_of(keyspace, key));
    }
}

/// Counts a sampled key on this core, or leaves it for the core whose shards this one has borrowed or claimed.
pub(super) fn count_key(cache: &mut Cache, key: &Key<'_>) {
    if !cache.dataset.shards.note_borrowed_use(cache.core, key) {
        cache.hot.detection.roll(cache.now);
        cache.hot.detection.note(key.place.hash, key.keyspace, key.bytes);
    }
}

/// Counts the keys that other cores sampled while they had this core's shards.
pub(super) fn count_borrowed_uses(cache: &mut Cache) {
    for BorrowedUse { keyspace, key } in cache.shards.take_borrowed_uses() {
        cache.hot.detection.roll(cache.now);
        cache.hot.detection.note(cache.shards.place(&key).hash, keyspace, &key);
    }
}

/// Advances the time windows; called with each sweep.
pub(super) fn tick(cache: &mut Cache) {
    cache.hot.detection.roll(cache.now);
    stop_if_overdue(cache);
}

/// Starts measuring a command; `None` unless HOTKEYS START is active.
#[inline]
pub(super) fn begin_command(cache: &Cache, reply: &Reply<'_>) -> Option<Measurement> {
    cache.modes.any(cache_mode::HOTKEYS).then(|| Measurement { began_ns: cache.timing.read(), mark: reply.mark() })
}

/// Stops measuring a command that has finished or was routed elsewhere.
#[inline]
pub(super) fn end_command(
    cache: &mut Cache,
    measurement: Option<Measurement>,
    prepared: &Prepared,
    request: Request<'_>,
    outcome: &Outcome,
    reply: &Reply<'_>,
) {
    if let Some(measurement) = measurement {
        count_command(cache, &measurement, prepared, request, outcome, reply);
    }
}

/// Records the time and bytes of a request for HOTKEYS START. EXEC is skipped, because its commands are counted
/// individually. So is a request that was routed or deferred: it is counted where it finally runs.
#[cold]
fn count_command(
    cache: &mut Cache,
    measurement: &Measurement,
    prepared: &Prepared,
    request: Request<'_>,
    outcome: &Outcome,
    reply: &Reply<'_>,
) {
    let runs_elsewhere = match outcome {
        Outcome::OtherCore { .. } | Outcome::Queued { .. } | Outcome::OtherNode { .. } => true,
        Outcome::Job(job) => job.held_request().is_some(),
        Outcome::Done | Outcome::Close | Outcome::FanOut(_) => false,
    };
    if runs_elsewhere || matches!(prepared.lookup, Lookup::Command(Command::EXEC)) {
        return;
    }
    let args = request.args();
    let encoding = Encoding::of(prepared.lookup);
    let (bytes, (keys, step)) = match outcome {
        // For a request split by key, only the arguments before the first key are counted here. Each key and its reply
        // are counted on the core that runs that part.
        Outcome::FanOut(fan_out) => {
            (encoding.bytes(request) + encoding.args_bytes(&args[..fan_out.first]), (&[][..], 1))
        }
        _ if prepared.is_part => {
            let key = &args[args.len() - 1..];
            (encoding.args_bytes(key), (key, 1))
        }
        Outcome::Done
        | Outcome::Close
        | Outcome::Job(_)
        | Outcome::OtherCore { .. }
        | Outcome::OtherNode { .. }
        | Outcome::Queued { .. } => {
            (encoding.bytes(request) + encoding.args_bytes(args), key_args(prepared.lookup, request))
        }
    };
    let bytes = bytes + reply.bytes_since(measurement.mark);
    record(cache, measurement, bytes, keys.iter().step_by(step).map(|key| key.bytes()));
}

fn record<'k>(
    cache: &mut Cache,
    measurement: &Measurement,
    bytes: usize,
    keys: impl Iterator<Item = &'k [u8]> + Clone,
) {
    stop_if_overdue(cache);
    let cost = Cost { ns: cache.timing.read().saturating_sub(measurement.began_ns), bytes: bytes as u64 };
    let shards = &cache.dataset.shards;
    if let Some(tracking) = cache.hot.tracking.as_mut().filter(|tracking| tracking.is_active()) {
        // Report the cluster slot, which is the one that clients know.
        let place = |key| KeyPlace { slot: keyspace::slot(key), ..shards.place(key) };
        tracking.note(cost, keys.take(KEYS_PER_REQUEST_MAX).map(|key| (place(key), key)));
    }
}

/// The sequence number for the next START, STOP or RESET, on the coordinating core.
pub fn next_number(cache: &Cache) -> u64 {
    cache.hot.tracking_number + 1
}

/// Records the sequence number of a HOTKEYS START, STOP or RESET. False if a later one has already arrived, in which
/// case this one must be ignored.
fn accept_number(cache: &mut Cache, number: u64) -> bool {
    let is_latest = number > cache.hot.tracking_number;
    cache.hot.tracking_number = cache.hot.tracking_number.max(number);
    is_latest
}

/// Applies the HOTKEYS START with this sequence number.
pub fn start(cache: &mut Cache, number: u64, options: TrackingOptions) {
    if !accept_number(cache, number) {
        return;
    }
    let counters = counters(cache);
    cache.hot.tracking = Some(Box::new(Tracking::new(options, cache.now.unix_ms, cache.now.mono_us, counters)));
    cache.modes.set(cache_mode::HOTKEYS, true);
}

/// Applies the HOTKEYS STOP with this sequence number, keeping the results. False if tracking was not active.
pub fn stop(cache: &mut Cache, number: u64) -> bool {
    if !accept_number(cache, number) {
        return false;
    }
    let was_active = is_active_now(cache);
    let counters = counters(cache);
    if let Some(tracking) = cache.hot.tracking.as_mut() {
        tracking.stop(cache.dataset.now.mono_us, counters);
    }
    cache.modes.set(cache_mode::HOTKEYS, false);
    was_active
}

/// Applies the HOTKEYS RESET with this sequence number.
pub fn reset(cache: &mut Cache, number: u64) {
    if accept_number(cache, number) {
        cache.hot.tracking = None;
        cache.modes.set(cache_mode::HOTKEYS, false);
    }
}

/// True while HOTKEYS START is active.
pub fn is_active(cache: &Cache) -> bool {
    cache.modes.any(cache_mode::HOTKEYS)
}

/// Like `is_active`, but first stops tracking if its duration has passed.
pub fn is_active_now(cache: &mut Cache) -> bool {
    stop_if_overdue(cache);
    is_active(cache)
}

/// Stops tracking if its duration has passed.
pub fn stop_if_overdue(cache: &mut Cache) {
    let now_us = cache.now.mono_us;
    let counters = counters(cache);
    if let Some(tracking) = cache.hot.tracking.as_mut().filter(|tracking| tracking.is_overdue(now_us)) {
        tracking.stop(now_us, counters);
        cache.modes.set(cache_mode::HOTKEYS, false);
    }
}

fn counters(cache: &Cache) -> ResourceUsage {
    let server_info = &cache.server_info;
    ResourceUsage {
        cpu_user_us: server_info.cpu_user_us,
        cpu_system_us: server_info.cpu_system_us,
        net_bytes: server_info.connections.received_bytes + server_info.connections.sent_bytes,
    }
}

fn alert(cache: &Cache, crossing: &Crossing) -> HotAlert {
    HotAlert {
        unix_ms: crossing.unix_ms,
        database: cache.shards.database_of(crossing.name.keyspace),
        key: crossing.name.shown(),
        rate: crossing.rate,
    }
}

fn tracking_report(cache: &Cache, tracking: &Tracking) -> TrackingReport {
    let key =
        |(id, weight, entry): (u64, u64, &top::Entry)| HotKey { id, database: 0, key: entry.name.shown(), weight };
    let count = tracking.options.count;
    let keys = |top: &top::Top| top::merge([top.iter().map(key).collect()], count);
    TrackingReport {
        is_active: tracking.is_active(),
        sample_ratio: tracking.options.sample_ratio,
        slots: tracking.options.slots.as_ref().map(Slots::ranges),
        count,
        started_unix_ms: tracking.started_unix_ms,
        duration_ms: tracking.duration_ms(cache.now.mono_us),
        all: tracking.all,
        selected: tracking.selected,
        sampled: tracking.sampled,
        used: tracking.used(counters(cache)),
        by_cpu: tracking.by_cpu().map(keys),
        by_net: tracking.by_net().map(keys),
    }
}

/// The arguments from a request's first key to its last, and the step between keys.
fn key_args<'a>(lookup: Lookup, request: Request<'a>) -> (&'a [Arg<'a>], usize) {
    match lookup {
        Lookup::Command(command) => resp_keys(command, request),
        Lookup::Memcache(verb) => (verbs::named_keys(verb, request.args()), 1),
        Lookup::Invalid(_) => (&[], 1),
    }
}

/// Like `key_args`, for a RESP command. A `numkeys` argument that is out of range is clamped here; the command itself
/// rejects it.
fn resp_keys<'a>(command: Command, request: Request<'a>) -> (&'a [Arg<'a>], usize) {
    let Keys { first, last, step, count_at, .. } = command.spec().keys;
    // A key before the `numkeys` argument is a destination, as in ZUNIONSTORE, and is left out.
    let first = if first > 0 && first < count_at { count_at + 1 } else { first };
    let (args, first, step) = (request.args(), first as usize, step.max(1) as usize);
    let ends = if first == 0 {
        0
    } else if count_at > 0 {
        let count = args.get(count_at as usize).and_then(|count| number::parse(count.bytes()));
        let count = count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
        first.saturating_add(count.saturating_mul(step))
    } else if last < 0 {
        (args.len() + 1).saturating_sub(last.unsigned_abs() as usize)
    } else {
        last as usize + 1
    };
    (args.get(first..ends.min(args.len())).unwrap_or_default(), step)
}

/// The wire format of a request.
#[derive(Clone, Copy, Debug)]
enum Encoding {
    /// An array of bulk strings. Inline commands are counted as if they were arrays.
    Resp,
    /// A line of words, each followed by a space or a line end.
    Memcache,
}

impl Encoding {
    const LINE_END: usize = 2;

    fn of(lookup: Lookup) -> Encoding {
        match lookup {
            Lookup::Command(_) | Lookup::Invalid(_) => Encoding::Resp,
            Lookup::Memcache(_) => Encoding::Memcache,
        }
    }

    /// Bytes of framing that belong to no argument.
    fn bytes(self, request: Request<'_>) -> usize {
        match self {
            Encoding::Resp => header_bytes(request.len()),
            Encoding::Memcache => 1 + usize::from(split_value(request).1.is_some()),
        }
    }

    /// Bytes of `args`, including their framing.
    fn args_bytes(self, args: &[Arg<'_>]) -> usize {
        let arg_bytes = |arg: &Arg<'_>| match self {
            Encoding::Resp => header_bytes(arg.bytes().len()) + arg.bytes().len() + Encoding::LINE_END,
            Encoding::Memcache => arg.bytes().len() + 1,
        };
        args.iter().map(arg_bytes).sum()
    }
}

/// Bytes of a RESP header line: a type byte, a number and CRLF.
fn header_bytes(number: usize) -> usize {
    1 + number.checked_ilog10().map_or(1, |digits| digits as usize + 1) + Encoding::LINE_END
}

#[cfg(test)]
mod tests {
    use rig::words;

    use super::*;

    fn keys(line: &str) -> Vec<String> {
        let words = words(line);
        let args: Vec<Arg<'_>> = words.iter().map(|word| Arg::new(word.as_bytes())).collect();
        let mut command = Command::find(words[0].as_bytes()).expect("a command");
        if let Some(sub) = words.get(1).and_then(|sub| command.subcommand(sub.as_bytes())) {
            command = sub;
        }
        let (keys, step) = resp_keys(command, Request::new(&args));
        keys.iter().step_by(step).map(|key| String::from_utf8_lossy(key.bytes()).into_owned()).collect()
    }

    #[test]
    fn the_keys_of_a_request_are_found() {
        let table: &[(&str, &[&str])] = &[
            ("PING", &[]),
            ("GET a", &["a"]),
            ("GET", &[]),
            ("SET a 1 EX 10", &["a"]),
            ("MGET a b c", &["a", "b", "c"]),
            ("MSET a 1 b 2", &["a", "b"]),
            ("MSETEX 2 a 1 b 2 EX 10", &["a", "b"]),
            ("MSETEX 99 a 1", &["a"]),
            ("MSETEX -1 a 1", &[]),
            ("MSETEX x a 1", &[]),
            ("RENAME a b", &["a", "b"]),
            ("BITOP AND a b c", &["a", "b", "c"]),
            ("OBJECT ENCODING a", &["a"]),
        ];
        for (line, expected) in table {
            assert_eq!(keys(line), *expected, "{line}");
        }
    }

    #[test]
    fn bytes_of_a_request_are_those_on_the_wire() {
        let check = |encoding: Encoding, words: &[&str], wire: &str| {
            let args: Vec<Arg<'_>> = words.iter().map(|word| Arg::new(word.as_bytes())).collect();
            assert_eq!(encoding.bytes(Request::new(&args)) + encoding.args_bytes(&args), wire.len(), "{wire}");
        };
        let long = "v".repeat(100);
        let wire = format!("*4\r\n$3\r\nSET\r\n$1\r\nk\r\n$100\r\n{long}\r\n$0\r\n\r\n");
        check(Encoding::Resp, &["SET", "k", &long, ""], &wire);
        check(Encoding::Memcache, &["get", "a", "b"], "get a b\r\n");
        check(Encoding::Memcache, &["set", "a", "0", "0", "1", "v"], "set a 0 0 1\r\nv\r\n");
    }
}
