//! Fetches keys from the SSD tier into memory before a command runs, so that commands need not know about the tier.
//!
//! ```text
//! one key        -> Queue::Ssd: queued on the key, after any earlier requests for it
//! MGET, DEL, ... -> Outcome::FanOut: each key separately
//! other commands -> a job that polls until all keys are in memory, then runs
//! ```
//!
//! Invariants
//! - A client's requests for the same key run in order: while one waits for the key, later ones queue after it.
//! - A barrier (a request that later ones must wait for; see `Prepared::is_barrier`) runs only after its client's
//!   earlier requests have been answered. The server enforces this.
//! - A read that has waited runs even if the disk times out, and treats unfetched keys as missing.
//! - Writes, WATCH, scripts and transactions never do. They are refused before they start, or wait.
use interface::CommandError;
use interface::spec::{Command, flag, keys};
use interface::text::number;
use item::Key;
use keyspace::{CoreSet, DATABASE_COUNT, FinishedRead, ReadOutcome};
use protocol::{Reply, Request};

use crate::dispatch::origin::gate;
use crate::dispatch::{
    Cache, Caller, Context, FAN_OUT_KEYS_MAX, Lookup, Outcome, Prepared, Queue, owners, predict, ssd, transaction,
};
use crate::session::{ClientIndex, OwnedRequest};
use crate::ssd::FetchMode;
use crate::stats::Incident;
use crate::verbs;
use crate::wait::{Wait, WaitReason};

/// How often a job or script checks whether its keys have been fetched, in microseconds: about the time of one read.
pub(crate) const FETCH_POLL_US: u64 = 200;
/// How often a job checks whether the replication stream has room again, in microseconds.
const STREAM_POLL_US: u64 = 5_000;

/// A script or transaction that can no longer be refused as a whole waits this many times the usual timeout. It needs
/// some limit, because the keys of one command may not fit in memory together.
const COMMITTED_TIMEOUTS: u64 = 15;

/// The error for a command whose keys were not fetched.
pub(super) const TIMED_OUT: CommandError = CommandError::text("TRYAGAIN A key could not be read from the SSD in time");

/// The state of a wait for keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fetch {
    /// The command can run.
    Ready,
    /// Reads are in progress.
    Pending,
    /// The keys have not arrived in time. They must not be treated as missing.
    TimedOut,
}

impl Cache {
    /// Attaches an SSD tier to each shard of this core, in shard order. Either all cores have tiers or none does. A
    /// multi-key command waits at most `timeout_us` for the SSD.
    pub fn set_tiers(&mut self, tiers: Vec<l2::Tier>, timeout_us: u64) {
        if tiers.iter().any(l2::Tier::is_empty) {
            self.replica_role.set_lacks_ssd_items(true);
        }
        self.shards.set_tiers(tiers);
        ssd::apply_settings(self);
        (self.fetches.is_on, self.fetches.timeout_us) = (true, timeout_us);
        self.fetches.sources |= 1;
        self.has_outside_keys = true;
    }

    /// The clock of every timeout on the SSD, in microseconds. It stops while the core is kept from its ring, as by a
    /// slow script, because the core then neither starts reads nor sees them complete.
    #[inline]
    pub fn ssd_time_us(&self) -> u64 {
        self.now.mono_us.saturating_sub(self.fetches.absent_us)
    }

    /// Sets the total time for which `ssd_time_us` has stopped.
    #[inline]
    pub fn set_absent_us(&mut self, absent_us: u64) {
        self.fetches.absent_us = absent_us;
    }

    /// The next read that a request is waiting for, and its shard.
    pub fn next_urgent_disk_op(&mut self) -> Option<(usize, l2::DiskOp)> {
        let fetches = &self.fetches;
        self.dataset.shards.next_urgent_read(|key| fetches.is_awaited(key))
    }

    /// Detaches the SSD tiers of this core's shards, and returns them with their shard numbers.
    pub fn take_tiers(&mut self) -> Vec<(usize, l2::Tier)> {
        (self.fetches.is_on, self.flights.is_closed) = (false, true);
        self.shards.take_tiers()
    }

    /// Completes a read; `bytes` is `None` if it failed. Returns the key if requests are queued on it.
    pub fn disk_read_done(&mut self, shard: usize, read: l2::ReadId, bytes: Option<&mut [u8]>) -> Option<FinishedRead> {
        let fetches = &self.fetches;
        // A read may yield just a temporary copy if only queued single-key requests wait for it. A waiting job needs
        // its keys stored in memory.
        let may_be_cold = |key| fetches.is_awaited(key) && !fetches.has_jobs;
        let arrival = self.dataset.shards.read_done(shard, read, bytes, may_be_cold);
        handle_arrival(self, arrival)
    }

    /// Abandons a read that cannot start or has timed out. Returns the key if requests are queued on it.
    pub fn give_up_disk_read(&mut self, shard: usize, read: l2::ReadId, has_begun: bool) -> Option<FinishedRead> {
        let arrival = self.shards.abandon_read(shard, read, has_begun);
        if arrival.is_some_and(|it| it.outcome == ReadOutcome::TimedOut && self.fetches.is_awaited(it.key)) {
            note_timeout(self);
        }
        handle_arrival(self, arrival)
    }

    /// Runs a request that has waited for its key. If the key changed during the read, the outcome may ask it to wait
    /// again.
    pub fn execute_fetched(
        &mut self,
        caller: &Caller,
        prepared: &Prepared,
        request: &OwnedRequest,
        arrival: FinishedRead,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        request.with(|request| {
            let key = current_key(self, caller, prepared, request);
            // After a SWAPDB during the wait, the request refers to a different item.
            let is_same_key = key.is_none_or(|key| l2::id_of(key.keyspace.0, key.place.hash) == arrival.key);
            let is_settled = is_same_key
                && match arrival.outcome {
                    ReadOutcome::Changed => false,
                    ReadOutcome::Described => describes(self, prepared) && self.shards.described_length().is_some(),
                    ReadOutcome::Settled | ReadOutcome::TimedOut => true,
                };
            if !is_plain_read(prepared) || arrival.outcome == ReadOutcome::Described && !is_settled {
                self.shards.keep_cold_read();
            }
            if is_settled
                && may_change(prepared, request)
                && let Some(key) = key
            {
                let is_unknown = arrival.outcome == ReadOutcome::TimedOut
                    && !caller.is_primary
                    && !overwrites(prepared, request)
                    && self.shards.needs_ssd_read(&key);
                // A write must not leave an older version on the SSD. Nor must a removal whose client ignores its
                // error.
                if !is_unknown || only_removes(prepared) {
                    self.shards.invalidate_on_ssd(&key);
                }
                if is_unknown {
                    gate::reply_error(self, prepared, request, &TIMED_OUT, reply);
                    return Outcome::Done;
                }
            }
            // This request is at the head of the queue, and must not wait for itself.
            let was_cold = self.fetches.awaited.remove(&arrival.key);
            self.fetches.is_done = is_settled;
            let outcome = self.execute_for(caller, prepared, request, reply);
            self.fetches.is_done = false;
            if was_cold {
                self.fetches.awaited.insert(arrival.key);
            }
            outcome
        })
    }
}

/// Fetches the keys of a request from the SSD or an origin; `None` if it can run now.
#[inline(never)]
pub(super) fn before_run(cache: &mut Cache, cx: Context<'_>, reply: &mut Reply<'_>) -> Option<Outcome> {
    let from_disk = match cx.prepared.lookup {
        _ if cache.shards.has_overlay() => return None,
        Lookup::Memcache(_) if !cx.prepared.has_key => return None,
        _ if !cache.fetches.is_due() => None,
        Lookup::Command(command) => fetch_from_disk(cache, cx, command, reply),
        Lookup::Memcache(verb) => fetch_items_from_disk(cache, cx, verb),
        Lookup::Invalid(_) => None,
    };
    let outcome = from_disk.or_else(|| gate::check(cache, cx, reply));
    if cache.predictor.is_some() {
        predict::note_request(cache, cx, outcome.as_ref());
    }
    outcome
}

fn fetch_from_disk(cache: &mut Cache, cx: Context<'_>, command: Command, reply: &mut Reply<'_>) -> Option<Outcome> {
    let Context { client, prepared, request } = cx;
    let shape = command.shape();
    let keyspace = cache.shards.keyspace(cache.clients.get(client).database());
    let is_fan_out = shape.has_more_keys && !shape.may_wait;
    if shape.has_one_key || (is_fan_out && request.len() == usize::from(shape.first_key) + 1) {
        let bytes = request.get(shape.first_key.into())?.bytes();
        let key = Key { keyspace, place: prepared.place, bytes };
        let may_change = keys::may_change(command, shape.first_key.into(), request.args());
        let cold = fetch_one(cache, cx, &key, may_change)?;
        cache.clients.get_mut(client).begin(command, cache.dataset.now.mono_us);
        return Some(cold);
    }
    let is_refused = is_fan_out && request.args().iter().any(|arg| arg.bytes().len() > item::KEY_BYTES_MAX);
    let is_fan_out = is_fan_out && request.len() <= FAN_OUT_KEYS_MAX;
    let mode = if is_fan_out && describes(cache, prepared) { FetchMode::Description } else { FetchMode::Request };
    if is_refused || !fetch_all(cache, cx, mode) {
        return None;
    }
    if is_fan_out {
        return Some(owners::fan_out(cache, client, command, reply, request));
    }
    Some(owners::borrow(cache, CoreSet::default(), prepared, request))
}

/// Like `fetch_from_disk`, for memcached requests.
fn fetch_items_from_disk(cache: &mut Cache, cx: Context<'_>, verb: verbs::Verb) -> Option<Outcome> {
    let Context { client, prepared, request } = cx;
    let Some(keys) = verbs::keys_of(verb, request) else {
        let bytes = request.get(verbs::key_at(verb))?.bytes();
        let key = Key { keyspace: cache.shards.keyspace(verbs::DATABASE), place: prepared.place, bytes };
        return fetch_one(cache, cx, &key, verb.writes());
    };
    if !fetch_all(cache, cx, FetchMode::Request) || !verbs::is_well_formed(verb, request) {
        return None;
    }
    if keys.len() > FAN_OUT_KEYS_MAX || !verbs::are_keys_valid(&request.args()[keys.clone()]) {
        return Some(owners::borrow(cache, CoreSet::default(), prepared, request));
    }
    Some(owners::fan_out_memcache(cache, client, keys.start))
}

/// Returns `Queued` if a single-key request must wait for its key, or for earlier requests that do.
fn fetch_one(cache: &mut Cache, cx: Context<'_>, key: &Key<'_>, may_change: bool) -> Option<Outcome> {
    let id = l2::id_of(key.keyspace.0, key.place.hash);
    let is_cold = cache.fetches.is_awaited(id)
        || match describes(cache, cx.prepared) {
            true => cache.shards.fetch_description(key),
            false => !overwrites(cx.prepared, cx.request) && cache.shards.fetch(key, may_change),
        };
    is_cold.then_some(Outcome::queued(Queue::Ssd(id)))
}

/// Starts reading all keys of a request that are not in memory. True if it must wait.
fn fetch_all(cache: &mut Cache, cx: Context<'_>, mode: FetchMode) -> bool {
    let Context { client, prepared, request } = cx;
    match prepared.lookup {
        Lookup::Command(Command::EXEC) => fetch_transaction(cache, client, mode),
        Lookup::Command(command) => {
            let database = cache.clients.get(client).database();
            cache.fetches.fetch_keys(&mut cache.dataset.shards, mode, database, command, request)
        }
        Lookup::Memcache(verb) => {
            let keyspace = cache.shards.keyspace(verbs::DATABASE);
            let single = verbs::key_at(verb)..verbs::key_at(verb) + 1;
            let keys = verbs::keys_of(verb, request).unwrap_or(single);
            let mut is_pending = false;
            for at in keys.filter(|_| prepared.has_key) {
                let key = request.get(at);
                is_pending |= key.is_some_and(|key| {
                    cache.fetches.fetch_key(&mut cache.dataset.shards, mode, keyspace, key.bytes(), verb.writes())
                });
            }
            is_pending
        }
        Lookup::Invalid(_) => false,
    }
}

/// Fetches the keys that EXEC needs: those of the queued commands, and the watched ones.
fn fetch_transaction(cache: &mut Cache, client: ClientIndex, mode: FetchMode) -> bool {
    let mut database = cache.clients.get(client).database();
    // After SWAPDB, a key may be in any of the databases that were swapped.
    let mut is_swapped = [false; DATABASE_COUNT];
    let mut is_pending = false;
    for (keyspace, key) in cache.clients.get(client).watched_keys() {
        is_pending |= cache.fetches.fetch_key(&mut cache.dataset.shards, mode, keyspace, &key, false);
    }
    let Some(transaction) = cache.clients.get_mut(client).transaction() else { return is_pending };
    let queued: Vec<OwnedRequest> = std::mem::take(&mut transaction.queued);
    for request in &queued {
        is_pending |= request.with(|request| match cache.prepare(client, request).lookup {
            Lookup::Command(Command::SELECT) => {
                database = parse_database(request.arg(1)).unwrap_or(database);
                false
            }
            Lookup::Command(Command::SWAPDB) => {
                [1, 2].iter().filter_map(|at| parse_database(request.arg(*at))).for_each(|it| is_swapped[it] = true);
                false
            }
            Lookup::Command(command) => {
                (0..DATABASE_COUNT).filter(|it| *it == database || is_swapped[*it]).fold(false, |is_pending, it| {
                    cache.fetches.fetch_keys(&mut cache.dataset.shards, mode, it, command, request) | is_pending
                })
            }
            Lookup::Memcache(_) | Lookup::Invalid(_) => false,
        });
    }
    if let Some(transaction) = cache.clients.get_mut(client).transaction() {
        transaction.queued = queued;
    }
    is_pending
}

fn parse_database(text: &[u8]) -> Option<usize> {
    usize::try_from(number::parse(text)?).ok().filter(|database| *database < DATABASE_COUNT)
}

/// Called before each command in a transaction of the primary or the AOF, since those can neither wait nor fail. If the
/// command may change a key that is not in memory, this discards the key's SSD version, so that it cannot reappear.
pub(super) fn discard_unfetched(cache: &mut Cache, client: ClientIndex, request: Request<'_>) {
    if cache.fetches.is_on
        && let Lookup::Command(command) = cache.prepare(client, request).lookup
    {
        let database = cache.clients.get(client).database();
        cache.fetches.fetch_keys(&mut cache.dataset.shards, FetchMode::GiveUp, database, command, request);
    }
}

/// Fetches the keys of a job. `since_us` is the SSD time when it began to wait. A plain read never times out.
pub(super) fn poll(cache: &mut Cache, cx: Context<'_>, since_us: &mut Option<u64>) -> Fetch {
    let now_us = cache.ssd_time_us();
    let since_us = *since_us.get_or_insert(now_us);
    if !cache.fetches.is_on || !fetch_all(cache, cx, FetchMode::Request) {
        return Fetch::Ready;
    }
    if now_us.saturating_sub(since_us) > timeout_us(cache, false) {
        let needs_keys = match cx.prepared.lookup {
            Lookup::Command(command) => command == Command::WATCH || command.spec().flags & flag::WRITE != 0,
            Lookup::Memcache(verb) => verb.writes(),
            Lookup::Invalid(_) => false,
        };
        let is_refused = (needs_keys && !only_removes(cx.prepared) || is_atomic(cx.prepared))
            && !cache.replication.is_primary(cx.client);
        if !is_refused {
            // The SSD versions of the keys that it may change must not reappear.
            fetch_all(cache, cx, FetchMode::GiveUp);
            note_timeout(cache);
        }
        return if is_refused { Fetch::TimedOut } else { Fetch::Ready };
    }
    cache.fetches.has_jobs = true;
    Fetch::Pending
}

/// How long a command waits for its keys. The reads of large values also wait for memory, which is not the disk's time.
fn timeout_us(cache: &Cache, is_committed: bool) -> u64 {
    let has_large_reads =
        cache.shards.ssd_budget().is_some_and(|it| it.reading_bytes() > 0) || cache.shards.has_waiting_ssd_reads();
    cache.fetches.timeout_us.saturating_mul(if is_committed || has_large_reads { COMMITTED_TIMEOUTS } else { 1 })
}

/// The wait of a job that has been waiting for the SSD since `since_us`, by `Cache::ssd_time_us`.
pub(super) fn wait(cache: &Cache, since_us: Option<u64>) -> Wait {
    let left_us = since_us.map(|us| us.saturating_add(timeout_us(cache, false)).saturating_sub(cache.ssd_time_us()));
    let now_us = cache.now.mono_us;
    Wait::new(WaitReason::Ssd).until(left_us.map(|us| now_us.saturating_add(us))).retry_at(now_us + FETCH_POLL_US)
}

/// The wait of a job that needs the SSD while writes wait. Its keys stay in memory together only if they are promoted,
/// which adds them to the replication stream. This wait does not count towards the timeout.
pub(super) fn stream_wait(cache: &Cache, since_us: &mut Option<u64>) -> Option<Wait> {
    let wait = cache.waits.hold(WaitReason::Replication).filter(|_| cache.replication.is_stream_full)?;
    *since_us = Some(cache.ssd_time_us());
    Some(wait.retry_at(cache.now.mono_us + STREAM_POLL_US))
}

/// The successful reads from the SSD on `cores` so far. Their shards must be here.
pub(super) fn hit_count(cache: &mut Cache, cores: CoreSet) -> u64 {
    cache.shards.map_cores(cores, |shards| shards.tier_report().stats.hits).iter().sum()
}

/// Rejects a request for which `poll` has timed out.
#[cold]
pub(super) fn refuse(cache: &mut Cache, Context { client, prepared, request }: Context<'_>, reply: &mut Reply<'_>) {
    let is_exec = prepared.is(Command::EXEC);
    let error = if is_exec { transaction::reject_exec(cache, client, TIMED_OUT.as_str()) } else { TIMED_OUT };
    gate::reply_error(cache, prepared, request, &error, reply);
}
/// Like `poll`, for a command of a running script or transaction. `is_committed`: a failure would leave it half done.
pub(super) fn poll_nested(
    cache: &mut Cache,
    database: usize,
    request: Request<'_>,
    is_committed: bool,
    since_us: &mut Option<u64>,
) -> Fetch {
    let Lookup::Command(command) = cache.prepare(ClientIndex::PROXY, request).lookup else { return Fetch::Ready };
    if !cache.fetches.fetch_keys(&mut cache.dataset.shards, FetchMode::Nested, database, command, request) {
        *since_us = None;
        return Fetch::Ready;
    }

    // Other clients are waiting too. Halving the timeout each time bounds their wait, however many commands follow.
    let timeout_us = timeout_us(cache, is_committed).unbounded_shr(cache.progress.ssd_timeouts);
    let now_us = cache.ssd_time_us();
    if now_us.saturating_sub(*since_us.get_or_insert(now_us)) > timeout_us {
        cache.progress.ssd_timeouts = cache.progress.ssd_timeouts.saturating_add(1);
        *since_us = None;
        return Fetch::TimedOut;
    }
    cache.fetches.has_jobs = true;
    Fetch::Pending
}

#[cold]
fn note_timeout(cache: &mut Cache) {
    let text = "SSD tier: a read timed out, so its key counted as missing; a write to that key gets -TRYAGAIN";
    cache.effects.incidents.note(Incident::SsdTimeout, || text.to_owned());
}

fn handle_arrival(cache: &mut Cache, arrival: Option<FinishedRead>) -> Option<FinishedRead> {
    if std::mem::take(&mut cache.fetches.has_jobs) {
        // The jobs poll again, and set the flag again if they must keep waiting.
        cache.waits.wake(WaitReason::Ssd);
    }
    let arrival = arrival.filter(|arrival| cache.fetches.is_awaited(arrival.key));
    if arrival.is_none() {
        cache.shards.drop_cold_read();
    }
    arrival
}

/// The id of the queue of requests that wait for this request's key to be read from the SSD; `None` if none are
/// waiting.
pub(super) fn queue_of(cache: &Cache, caller: &Caller, prepared: &Prepared, request: Request<'_>) -> Option<u64> {
    let key = current_key(cache, caller, prepared, request)?;
    let id = l2::id_of(key.keyspace.0, key.place.hash);
    cache.fetches.is_awaited(id).then_some(id)
}

/// The key of a single-key request, in the keyspace that its database number refers to now. SWAPDB can change that
/// while the request waits.
fn current_key<'a>(cache: &Cache, caller: &Caller, prepared: &Prepared, request: Request<'a>) -> Option<Key<'a>> {
    let (keyspace, at) = match prepared.lookup {
        Lookup::Command(command) => (cache.shards.keyspace(caller.database()), command.shape().first_key.into()),
        Lookup::Memcache(verb) => (cache.shards.keyspace(verbs::DATABASE), verbs::key_at(verb)),
        Lookup::Invalid(_) => return None,
    };
    Some(Key { keyspace, place: prepared.place, bytes: request.get(at)?.bytes() })
}

/// True if a single-key request may change its key.
fn may_change(prepared: &Prepared, request: Request<'_>) -> bool {
    match prepared.lookup {
        Lookup::Command(command) => keys::may_change(command, command.shape().first_key.into(), request.args()),
        Lookup::Memcache(verb) => verb.writes(),
        Lookup::Invalid(_) => false,
    }
}

/// True for a script or transaction.
pub(super) fn is_atomic(prepared: &Prepared) -> bool {
    let Lookup::Command(command) = prepared.lookup else { return false };
    command == Command::EXEC || command.spec().flags & flag::RUNS_SCRIPT != 0
}

/// True if a request replaces its key's value without looking at it.
fn overwrites(prepared: &Prepared, request: Request<'_>) -> bool {
    match prepared.lookup {
        Lookup::Command(command) => (command.spec().overwrites)(request.args()),
        Lookup::Memcache(verb) => verb == verbs::Verb::Set,
        Lookup::Invalid(_) => false,
    }
}

/// True if a request removes its keys whatever their values are.
fn only_removes(prepared: &Prepared) -> bool {
    prepared.has(flag::DELETES) || matches!(prepared.lookup, Lookup::Memcache(verbs::Verb::Delete))
}

/// True if the head of a large value is enough for a request. The refresh of an origin's key needs all of it.
fn describes(cache: &Cache, prepared: &Prepared) -> bool {
    !cache.flights.has_sources()
        && matches!(prepared.lookup, Lookup::Command(command) if command.spec().flags & flag::DESCRIBES != 0)
}

/// True if a request only reads its key's value or TTL, so that a temporary copy from the SSD is enough.
fn is_plain_read(prepared: &Prepared) -> bool {
    match prepared.lookup {
        Lookup::Command(command) => command.spec().flags & flag::COPY_READABLE != 0,
        Lookup::Memcache(verb) => verb == verbs::Verb::Get,
        Lookup::Invalid(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use item::{Key, Keyspace};
    use keyspace::Change;
    use rig::Rig;

    /// A write never starts from a key that could not be read. Only a removal takes effect all the same.
    #[test]
    fn write_after_a_disk_timeout_is_refused() {
        let writes =
            ["GETDEL k", "EXPIRE k 10", "APPEND k x", "SET k x NX", "RENAME k other", "WATCH k", "COPY k other"];
        let writes = writes.into_iter().chain(["BITOP NOT other k", "MSETNX k x new y", "LMOVE list k LEFT LEFT"]);
        let removals = ["DEL k", "UNLINK other k"].map(|command| (command, "nil"));
        for (command, after) in writes.map(|command| (command, "'value'")).chain(removals) {
            let mut rig = Rig::on_disk();
            rig.check(&[("SET k value", "+OK"), ("GET k", "'value'")]);
            rig.node().set_hung(true);
            assert!(rig.run(command).starts_with("-TRYAGAIN"), "{command}");
            rig.node().set_hung(false);
            rig.check(&[("GET k", after), ("EXISTS other new", ":0")]);
        }
    }

    /// A read that times out on the disk must not discard the item.
    #[test]
    fn key_read_after_a_disk_timeout_is_kept() {
        for (command, reply) in [
            ("GET k", "nil"),
            ("EXISTS k", ":0"),
            ("EXISTS k other", ":0"),
            ("MGET k other", "[nil nil]"),
            ("BITCOUNT k", ":0"),
            ("BITPOS k 1", ":-1"),
            ("GETBIT k 1", ":0"),
            ("BITFIELD k GET u8 0", "[:0]"),
            ("BITFIELD_RO k GET u8 0", "[:0]"),
            ("SUBSTR k 0 1", "''"),
            ("TOUCH k", ":0"),
            ("EXPIRETIME k", ":-2"),
            ("GETEX k", "nil"),
            ("DIGEST k", "nil"),
            ("LCS k other", "''"),
            ("OBJECT ENCODING k", "nil"),
            ("MEMORY USAGE k", "nil"),
        ] {
            let mut rig = Rig::on_disk();
            rig.check(&[("SET k value", "+OK"), ("GET k", "'value'")]);
            rig.node().set_hung(true);
            rig.check(&[(command, reply)]);
            rig.node().set_hung(false);
            rig.check(&[("GET k", "'value'")]);
        }
    }

    /// If making room for a change evicts the item itself, the SSD must not return the old version.
    #[test]
    fn key_evicted_during_a_change_never_reappears() {
        let mut rig = Rig::on_disk();
        rig.check(&[("SET k value", "+OK"), ("GET other", "nil")]);
        let cache = rig.cache();
        let key = Key { keyspace: Keyspace(0), place: cache.shards.place(b"k"), bytes: b"k" };
        let change = Change::Expire { key, at_ms: Some(u64::MAX) };
        assert!(!cache.commit(change).expect("there is room"), "memory has no such item");
        rig.check(&[("GET k", "nil")]);
    }

    #[test]
    fn transaction_keeps_keys_it_did_not_fetch() {
        let mut rig = Rig::on_disk();
        rig.check(&[("SELECT 1", "+OK"), ("SET k value", "+OK"), ("SELECT 0", "+OK"), ("GET k", "nil")]);
        rig.node().set_hung(true);
        rig.check(&[("MULTI", "+OK"), ("SWAPDB 0 1", "+QUEUED"), ("GETDEL k", "+QUEUED")]);
        assert!(rig.run("EXEC").starts_with("-EXECABORT Transaction discarded because of: TRYAGAIN"));
        rig.node().set_hung(false);
        rig.check(&[("SELECT 1", "+OK"), ("GET k", "'value'")]);
    }

    /// A waiting request must read from the database that has its number when it runs.
    #[test]
    fn request_waiting_across_swapdb_reads_the_new_database() {
        for (command, reply, after) in
            [("GET k", "'two'", "'two'"), ("APPEND k x", ":4", "'twox'"), ("GETDEL k", "'two'", "nil")]
        {
            let mut rig = Rig::on_disk();
            rig.check(&[("SET k one", "+OK"), ("SELECT 1", "+OK"), ("SET k two", "+OK"), ("SELECT 0", "+OK")]);
            rig.node().meanwhile = Some("SWAPDB 0 1");
            rig.check(&[(command, reply), ("GET k", after), ("SELECT 1", "+OK"), ("GET k", "'one'")]);
            assert!(rig.node().meanwhile.is_none(), "the command has waited");
        }
    }

    #[test]
    fn writes_fetch_the_item_and_invalidate_its_ssd_version() {
        for (command, reply, key, after, ttl) in [
            ("APPEND k x", ":6", "k", "'valuex'", ":100"),
            ("EXPIRE k 50", ":1", "k", "'value'", ":50"),
            ("PERSIST k", ":1", "k", "'value'", ":-1"),
            ("GETEX k EX 70", "'value'", "k", "'value'", ":70"),
            ("GETSET k other", "'value'", "k", "'other'", ":-1"),
            ("RENAME old k", "+OK", "k", "'older'", ":-1"),
            ("RENAME k old", "+OK", "old", "'value'", ":100"),
            ("COPY old k REPLACE", ":1", "k", "'older'", ":-1"),
            ("MSETNX k x new y", ":0", "k", "'value'", ":100"),
            ("GETDEL k", "'value'", "k", "nil", ":-2"),
        ] {
            Rig::on_disk().check(&[
                ("SET k value EX 100", "+OK"),
                ("SET old older", "+OK"),
                (command, reply),
                (&format!("GET {key}"), after),
                (&format!("TTL {key}"), ttl),
            ]);
        }
        Rig::on_disk().check(&[
            ("SET k one", "+OK"),
            ("SELECT 1", "+OK"),
            ("SET k two", "+OK"),
            ("SWAPDB 0 1", "+OK"),
            ("GET k", "'one'"),
            ("MOVE k 0", ":0"),
            ("SELECT 0", "+OK"),
            ("GET k", "'two'"),
        ]);
    }

    /// A key that is read only once does not evict others.
    #[test]
    fn second_read_from_the_ssd_promotes_the_item() {
        let mut rig = Rig::on_disk();
        rig.check(&[("SET k value", "+OK")]);
        let in_memory = |rig: &mut Rig| rig.cache().usage().live_bytes > 0;
        for stays in [false, true] {
            rig.check(&[("GET k", "'value'")]);
            assert_eq!(in_memory(&mut rig), stays);
        }
        rig.check(&[("TTL k", ":-1"), ("STRLEN k", ":5"), ("INCR k", "-ERR value is not an integer or out of range")]);
    }
}
