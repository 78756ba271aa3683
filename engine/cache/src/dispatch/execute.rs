//! Execution of prepared requests.
//!
//! ```text
//! execute --no mode bit set--> run --> route to another core, or fetch the keys first, or perform here
//!         --a restricted user--> check its permissions --> run
//!         --a simple read on a replica, or with tracking--> run
//!         --otherwise--------> admit --> rejected, held, queued by MULTI, or: monitors and tracking --> run
//! a request from another core, or on a loan --> observe, if needed --> run_routed
//! ```

use interface::modes::{cache_mode, read_mode};
use interface::spec::{Command, flag};
use interface::{Call, CommandError};
use keyspace::{Busy, CoreId, CoreSet};
use protocol::{Reply, Request};

use crate::accounts::LARGE_REPLY_BYTES;
use crate::dispatch::admission::Denial;
use crate::dispatch::{
    Cache, Context, JobState, Lookup, Outcome, Prepared, access, admission, apply, blocking, fetch, hotkeys, invalid,
    monitor, owners, pause, role, room, round, routing, script, steps, timing, tracking, transaction,
};
use crate::session::{Caching, ClientIndex, OwnedRequest, Session, mode};
use crate::verbs;
use crate::wait::{Wait, WaitReason};

// `Cache::execute` ORs a client's modes with the cache's, and has shortcuts that skip admission checks when only
// certain bits are set. A shared bit would take a shortcut by mistake.
const _: () = assert!(mode::ALL & cache_mode::ALL == 0, "a client's mode and a cache mode share a bit");

/// The modes that `execute_read` handles.
const READ_MODES: u32 = cache_mode::REPLICA | cache_mode::CLUSTERED | mode::TRACKING | mode::RESTRICTED;

impl Cache {
    /// Runs a prepared request and appends its reply.
    #[inline(always)]
    pub fn execute(
        &mut self,
        client: ClientIndex,
        prepared: &Prepared,
        request: Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        let modes = self.clients.get(client).modes() | self.modes.bits();
        if modes != 0 {
            return match modes {
                cache_mode::CLUSTERED => execute_in_cluster(self, client, prepared, request, reply),
                _ if modes & !cache_mode::CLUSTERED == mode::RESTRICTED => {
                    execute_restricted(self, client, prepared, request, reply)
                }
                _ if modes & !READ_MODES == 0 => execute_read(self, client, prepared, request, reply),
                _ => execute_slow(self, Context::new(client, prepared, request), reply),
            };
        }
        match prepared.lookup {
            Lookup::Command(command) => run(self, client, command, prepared, request, reply),
            Lookup::Memcache(verb) => run_memcache(self, client, verb, prepared, request, reply),
            Lookup::Invalid(error) => invalid::reject(self, client, error, request, reply),
        }
    }

    /// True if `route_follower` applies to the next requests of a client, whose last one has just been forwarded.
    #[inline]
    pub fn has_followers(&self, client: ClientIndex) -> bool {
        self.clients.get(client).modes() | self.modes.bits() == 0
            && self.is_strictly_ordered()
            && !self.shards.is_borrowing()
    }

    /// Does what `execute` would for a request that follows a forwarded one into its batch, if that is only to name the
    /// owner of its key. Also returns the request as it is forwarded.
    #[inline(always)]
    pub fn route_follower(
        &mut self,
        client: ClientIndex,
        prepared: &Prepared,
        request: Request<'_>,
    ) -> Option<(CoreId, Prepared)> {
        let Lookup::Command(command) = prepared.lookup else { return None };
        let shape = command.shape();
        if prepared.is_barrier || !shape.has_one_key || shape.may_be_long && steps::may_be_long(self, command, request)
        {
            return None;
        }
        owners::begin_remote(self, client, command);
        // With these constants, the compiler drops the other cases from the code that forwards it.
        let lookup = Lookup::Command(command);
        let prepared = Prepared {
            lookup,
            has_key: true,
            is_barrier: false,
            is_part: false,
            needs_only_shards: !shape.needs_owner,
            copy_reads: None,
            ..*prepared
        };
        Some((self.shards.owner(prepared.place.slot), prepared.for_owner()))
    }

    /// Rejects a request that the parser dropped because it exceeds one of these limits on a value and on a whole
    /// request.
    #[cold]
    pub fn refuse_oversized(
        &mut self,
        client: ClientIndex,
        [value_bytes_max, request_bytes_max]: [usize; 2],
        reply: &mut Reply<'_>,
    ) {
        let error = CommandError::new(format!(
            "OOM command not allowed when a value exceeds {value_bytes_max} bytes or a request exceeds \
             {request_bytes_max} bytes; raise 'maxmemory' or 'client-query-buffer-limit'."
        ));
        let start = reply.mark();
        self.clients.get_mut(client).abort_transaction();
        self.reply_error(&error, reply);
        let session = self.clients.get_mut(client);
        if session.modes() & (mode::SILENT | mode::SKIP_NEXT) != 0 {
            session.set_mode(mode::SKIP_NEXT, false);
            reply.rewind(start);
        }
    }

    /// Runs a queued command of a transaction.
    pub(crate) fn execute_queued(
        &mut self,
        client: ClientIndex,
        request: Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        if !self.replication.is_primary(client) {
            return run_queued(self, client, request, reply);
        }
        if self.replication.apply_state.has_stopped {
            reply.null();
            return Outcome::Done;
        }
        apply::run(self, request, reply, |cache, reply| run_queued(cache, client, request, reply))
    }
}

/// Routes or runs a memcached request. Not inlined, to keep `execute` small for RESP commands.
#[inline(never)]
fn run_memcache(
    cache: &mut Cache,
    client: ClientIndex,
    verb: verbs::Verb,
    prepared: &Prepared,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    if routing::is_needed(cache)
        && let Some(outcome) = routing::route_memcache(cache, Context::new(client, prepared, request), verb, reply)
    {
        return outcome;
    }
    run_memcache_here(cache, client, verb, prepared, request, reply)
}

/// Runs a memcached request whose keys are local.
fn run_memcache_here(
    cache: &mut Cache,
    client: ClientIndex,
    verb: verbs::Verb,
    prepared: &Prepared,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    if cache.fetches.is_gated()
        && let Some(outcome) = fetch::before_run(cache, Context::new(client, prepared, request), reply)
    {
        return outcome;
    }
    // A part is not counted, because `owners::fan_out_memcache` has counted its request.
    if prepared.is_part {
        cache.timing.note_gap()
    } else {
        cache.timing.note_memcache()
    }
    if cache.shards.observers.is_recorded() {
        cache.begin_group(client, verb.events());
    }
    let outcome = cache.perform_memcache(client, verb, prepared, request, reply);
    if cache.shards.has_ready_keys() {
        blocking::serve_ready(cache);
    }
    outcome
}

#[inline(always)]
fn run(
    cache: &mut Cache,
    client: ClientIndex,
    command: Command,
    prepared: &Prepared,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    if routing::is_needed(cache) {
        if command.shape().has_one_key {
            let core = cache.shards.owner(prepared.place.slot);
            if core != cache.shards.core() && !routing::is_borrowed(cache, core) || cache.forwards_all {
                if command.shape().may_be_long && steps::may_be_long(cache, command, request) {
                    return owners::borrow(cache, CoreSet::only(core), prepared, request);
                }
                cache.clients.get_mut(client).begin(command, cache.dataset.now.mono_us);
                return Outcome::OtherCore { core, is_silent: false };
            }
        } else if let Some(outcome) = routing::route(cache, Context::new(client, prepared, request), command, reply) {
            return outcome;
        }
    }
    run_here(cache, client, command, prepared, request, reply)
}

/// Runs a request whose keys are local, or a part of one.
#[inline(always)]
pub(super) fn run_routed(
    cache: &mut Cache,
    client: ClientIndex,
    prepared: &Prepared,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    match prepared.lookup {
        Lookup::Command(command) if prepared.is_part => {
            run_part(cache, Context::new(client, prepared, request), command, reply)
        }
        Lookup::Command(command) => run_here(cache, client, command, prepared, request, reply),
        Lookup::Memcache(verb) => run_memcache_here(cache, client, verb, prepared, request, reply),
        Lookup::Invalid(_) => unreachable!("an invalid request is rejected before it is routed"),
    }
}

/// Runs a command whose keys are local.
#[inline(always)]
pub(super) fn run_here(
    cache: &mut Cache,
    client: ClientIndex,
    command: Command,
    prepared: &Prepared,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    run_command::<false>(cache, client, command, prepared, request, reply)
}

/// Runs the request for one key of a fan-out.
#[inline(never)]
fn run_part(cache: &mut Cache, cx: Context<'_>, command: Command, reply: &mut Reply<'_>) -> Outcome {
    run_command::<true>(cache, cx.client, command, cx.prepared, cx.request, reply)
}

#[inline(always)]
fn run_command<const IS_PART: bool>(
    cache: &mut Cache,
    client: ClientIndex,
    command: Command,
    prepared: &Prepared,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    if cache.fetches.is_gated()
        && command.shape().is_routed
        && let Some(outcome) = fetch::before_run(cache, Context::new(client, prepared, request), reply)
    {
        return outcome;
    }
    let session = cache.clients.get_mut(client);
    session.begin(command, cache.dataset.now.mono_us);
    let keyspace = cache.dataset.shards.keyspace(session.database());
    if cache.shards.observers.is_recorded() {
        cache.begin_group(client, command.spec().events);
    }
    let call = Call { client, command, keyspace, place: prepared.place, request, is_part: IS_PART };
    hotkeys::sample(cache, &call);
    let outcome = timing::run(cache, &call, prepared.is_timed, reply);
    if cache.shards.has_ready_keys() {
        blocking::serve_ready(cache);
    }
    outcome
}

/// How a client's reads are treated.
#[derive(Clone, Copy)]
pub(super) struct Reader {
    /// CLIENT NO-TOUCH is on.
    pub is_no_touch: bool,
    /// The client's id, if client tracking records the keys that it reads.
    pub tracked_id: Option<u64>,
}

impl Reader {
    #[inline]
    fn of(session: &Session) -> Reader {
        Reader { is_no_touch: session.is_no_touch(), tracked_id: session.tracks_reads().then(|| session.id()) }
    }
}

/// Calls `run` with the extra work for HOTKEYS START, client tracking and CLIENT NO-TOUCH.
#[inline(always)]
pub(super) fn observe(
    cache: &mut Cache,
    cx: Context<'_>,
    reader: Reader,
    reply: &mut Reply<'_>,
    run: impl FnOnce(&mut Cache, &mut Reply<'_>) -> Outcome,
) -> Outcome {
    cache.read_modes.set(read_mode::NO_TOUCH, reader.is_no_touch);
    if let (Some(id), Lookup::Command(command)) = (reader.tracked_id, cx.prepared.lookup) {
        tracking::record_reads(cache, id, cx.client, command, cx.request);
    }
    let measurement = hotkeys::begin_command(cache, reply);
    let outcome = run(cache, reply);
    hotkeys::end_command(cache, measurement, cx.prepared, cx.request, &outcome, reply);
    cache.read_modes.set(read_mode::NO_TOUCH, false);
    outcome
}

/// The slow path of `execute`, taken when any session mode or cache mode is set.
#[cold]
fn execute_slow(cache: &mut Cache, cx: Context<'_>, reply: &mut Reply<'_>) -> Outcome {
    let client = cx.client;
    if cache.replication.is_primary(client) && !cache.is_replaying() {
        return apply::without_expiry(cache, |cache| {
            apply::run(cache, cx.request, reply, |cache, reply| execute_slow(cache, cx, reply))
        });
    }
    if role::is_detaching(cache, client)
        || cache.replication.apply_state.has_stopped && cache.replication.is_primary(client)
        || cache.is_in_reserve(client) && !access::leave_reserve(cache, cx)
    {
        return Outcome::Close;
    }
    let start = reply.mark();
    let session = cache.clients.get_mut(client);
    let is_skipped = session.modes() & mode::SKIP_NEXT != 0;
    session.set_mode(mode::SKIP_NEXT, false);
    session.set_mode(mode::SKIPPED, is_skipped);
    let caching = session.tracking.as_ref().map(|tracking| tracking.caching);
    if session.modes() & mode::TRANSACTION == 0
        && let Some(tracking) = &mut session.tracking
        // As in Redis, CLIENT CACHING waits for a command other than CLIENT.
        && !(tracking.caching == Caching::Given
            && matches!(cx.prepared.lookup, Lookup::Command(command) if command.spec().name.starts_with("client|")))
    {
        tracking.begin_command();
    }
    let mut outcome = admit_and_run(cache, cx, reply);
    let session = cache.clients.get_mut(client);
    let is_silent = session.modes() & (mode::SILENT | mode::SKIPPED) != 0;
    session.set_mode(mode::SKIPPED, false);
    match &mut outcome {
        // A held command passes through here again when it is retried, so restore the flags that apply to one command
        // only (CLIENT REPLY SKIP and CLIENT CACHING).
        Outcome::Job(job) if job.is_postponed() => {
            session.set_mode(mode::SKIP_NEXT, is_skipped);
            if let Some((tracking, caching)) = session.tracking.as_mut().zip(caching) {
                tracking.caching = caching;
            }
        }
        Outcome::Job(job) if is_silent => job.silence(),
        Outcome::Job(_) => {}
        Outcome::OtherCore { is_silent: silent, .. }
        | Outcome::Queued { is_silent: silent, .. }
        | Outcome::OtherNode { is_silent: silent, .. } => *silent |= is_silent,
        Outcome::FanOut(fan_out) => {
            fan_out.is_silent = is_silent;
            if is_silent {
                reply.rewind(start);
            }
        }
        Outcome::Done | Outcome::Close if is_silent => reply.rewind(start),
        Outcome::Done | Outcome::Close => {}
    }
    outcome
}

/// Runs or queues a request if it passes the admission check.
fn admit_and_run(cache: &mut Cache, cx: Context<'_>, reply: &mut Reply<'_>) -> Outcome {
    let Context { client, prepared, request } = cx;
    if let Err(denial) = admission::admit(cache, cx) {
        return admission::deny(cache, cx, denial, reply);
    }
    match prepared.lookup {
        Lookup::Command(command) => {
            let is_queuing = cache.clients.get(client).modes() & mode::TRANSACTION != 0;
            if is_queuing && command.spec().flags & flag::NO_QUEUE == 0 {
                return queue(cache, client, command, request, reply);
            }
            if round::is_round(cache, cx) {
                return round::begin(cache, cx);
            }
            if let Some(wait) = cache.waits.hold(WaitReason::Replies)
                && command.spec().flags & flag::READONLY != 0
                && !prepared.is_barrier()
            {
                return try_read(cache, cx, command, wait, reply);
            }
            run_observed(cache, cx, command, reply)
        }
        Lookup::Memcache(verb) => {
            let reader = Reader::of(cache.clients.get(client));
            observe(cache, cx, reader, reply, |cache, reply| {
                run_memcache(cache, client, verb, prepared, request, reply)
            })
        }
        Lookup::Invalid(_) if cache.replication.is_in_batch(client) => {
            queue(cache, client, Command::PING, request, reply)
        }
        Lookup::Invalid(error) => {
            cache.clients.get_mut(client).abort_transaction();
            invalid::reject(cache, client, error, request, reply)
        }
    }
}

/// Runs a read while memory for replies is scarce, and holds it instead if its reply turns out large.
#[cold]
fn try_read(cache: &mut Cache, cx: Context<'_>, command: Command, wait: Wait, reply: &mut Reply<'_>) -> Outcome {
    if command.spec().flags & flag::RUNS_SCRIPT != 0 || !reply.lower_limit(LARGE_REPLY_BYTES) {
        return run_observed(cache, cx, command, reply);
    }
    cache.is_trying_read = true;
    let outcome = run_observed(cache, cx, command, reply);
    if std::mem::take(&mut cache.is_trying_read) { outcome } else { pause::hold(cache, cx, wait) }
}

/// Runs a command with the extra work for MONITOR, and that of `observe`.
fn run_observed(cache: &mut Cache, cx: Context<'_>, command: Command, reply: &mut Reply<'_>) -> Outcome {
    let Context { client, prepared, request } = cx;
    let is_shown = cache.modes.any(cache_mode::MONITORED);
    // As in Redis, EXEC is shown after the commands that it runs.
    let is_shown_last = is_shown && command == Command::EXEC;
    if is_shown && !is_shown_last {
        monitor::show(cache, client, command, request);
    }
    let reader = Reader::of(cache.clients.get(client));
    let outcome =
        observe(cache, cx, reader, reply, |cache, reply| run(cache, client, command, prepared, request, reply));
    if is_shown_last && !matches!(&outcome, Outcome::Job(job) if job.awaits_loan()) {
        monitor::show(cache, client, command, request);
    }
    outcome
}

/// Runs an admitted command once the shards that it needs have been borrowed.
pub(super) fn run_borrowed(cache: &mut Cache, cx: Context<'_>, reply: &mut Reply<'_>) -> Outcome {
    if cache.replication.is_primary(cx.client) {
        return apply::run(cache, cx.request, reply, |cache, reply| run_on_loan(cache, cx, reply));
    }
    run_on_loan(cache, cx, reply)
}

fn run_on_loan(cache: &mut Cache, cx: Context<'_>, reply: &mut Reply<'_>) -> Outcome {
    let Context { client, prepared, request } = cx;
    cache.fetches.is_done = true;
    let reader = Reader::of(cache.clients.get(client));
    let outcome = match prepared.lookup {
        Lookup::Command(_) if cache.shards.busy() != Busy::No => admission::deny(cache, cx, Denial::Busy, reply),
        _ => observe(cache, cx, reader, reply, |cache, reply| run_on_lenders(cache, cx, reply)),
    };
    cache.fetches.is_done = false;
    if cache.modes.any(cache_mode::MONITORED) && matches!(prepared.lookup, Lookup::Command(Command::EXEC)) {
        monitor::show(cache, client, Command::EXEC, request);
    }
    outcome
}

/// Runs a request whose shards this core has borrowed.
fn run_on_lenders(cache: &mut Cache, cx: Context<'_>, reply: &mut Reply<'_>) -> Outcome {
    if let Lookup::Command(command) = cx.prepared.lookup {
        if command.shape().may_be_long {
            steps::note_sizes(cache, cx.client, command, cx.request);
        }
        if command.spec().flags & flag::RUNS_SCRIPT != 0 {
            return script::run_or_borrow(cache, cx, command, reply);
        }
    }
    run_routed(cache, cx.client, cx.prepared, cx.request, reply)
}

/// Runs a held command, or returns why it must still be held.
pub(super) fn retry(cache: &mut Cache, cx: Context<'_>, reply: &mut Reply<'_>) -> Result<Outcome, Wait> {
    let Context { client, prepared, request } = cx;
    if let Some(wait) = admission::remaining_wait(cache, cx) {
        return Err(wait);
    }
    cache.clients.get_mut(client).set_waiting(None);
    // If shards are borrowed, the loan was not planned for this request.
    let was_sharing = std::mem::replace(&mut cache.is_sharing_loan, cache.dataset.shards.is_borrowing());
    let outcome = cache.execute(client, prepared, request, reply);
    cache.is_sharing_loan = was_sharing;
    Ok(outcome)
}

/// Queues a command between MULTI and EXEC.
fn queue(
    cache: &mut Cache,
    client: ClientIndex,
    command: Command,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    cache.timing.note_gap();
    let error = if command.spec().flags & flag::NO_MULTI != 0 && !cache.replication.is_in_batch(client) {
        CommandError::text("ERR Command not allowed inside a transaction")
    } else {
        let request = OwnedRequest::new(request);
        if cache.replication.is_primary(client) || transaction::may_hold(cache, request.held_bytes()) {
            cache.transaction_bytes += request.held_bytes();
            cache.clients.get_mut(client).queue(request, command);
            reply.simple("QUEUED");
            return Outcome::Done;
        }
        CommandError::NO_ROOM
    };
    cache.statistics.rejected[command.index()] += 1;
    cache.clients.get_mut(client).abort_transaction();
    cache.reply_error(&error, reply);
    Outcome::Done
}

fn run_queued(cache: &mut Cache, client: ClientIndex, request: Request<'_>, reply: &mut Reply<'_>) -> Outcome {
    let prepared = cache.prepare(client, request);
    let cx = Context::new(client, &prepared, request);
    if cache.clients.get(client).modes() & mode::RESTRICTED != 0
        && let Err(violation) = access::check(cache, cx)
    {
        access::deny_queued(cache, cx, violation, reply);
        return Outcome::Done;
    }
    let outcome = match prepared.lookup {
        Lookup::Command(command) => {
            let outcome = run_observed(cache, cx, command, reply);
            room::note_queued(cache, command);
            outcome
        }
        Lookup::Memcache(_) => unreachable!("only RESP has transactions"),
        Lookup::Invalid(error) => invalid::reject(cache, client, error, request, reply),
    };
    finish_now(cache, client, outcome, reply)
}

/// Runs a command's job to completion, since nothing may block inside a transaction or script. The exception is a job
/// that needs results from other cores. It is returned unfinished, because those cores cannot respond until they have
/// their shards back.
pub(super) fn finish_now(cache: &mut Cache, client: ClientIndex, outcome: Outcome, reply: &mut Reply<'_>) -> Outcome {
    let Outcome::Job(mut job) = outcome else { return outcome };
    job.wait_no_longer();
    loop {
        match timing::run_slice(cache, client, &mut job, reply) {
            JobState::Done => return Outcome::Done,
            JobState::Close => return Outcome::Close,
            JobState::More => {}
            JobState::Waits(_) => unreachable!("a job that has timed out finishes"),
            JobState::QueriesCores => return Outcome::Job(job),
            JobState::Borrows { .. } => unreachable!("EXEC has borrowed all its shards"),
        }
    }
}

/// The path of `execute` on a cluster node when no other mode is set. A single-key command skips the admission check if
/// its slot is open, that is, if every client may read and write it on this node.
#[inline(never)]
fn execute_in_cluster(
    cache: &mut Cache,
    client: ClientIndex,
    prepared: &Prepared,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    if let Lookup::Command(command) = prepared.lookup
        && command.shape().has_one_key
        && cache.cluster.is_open(prepared.place.slot)
        && !command.has(flag::IMPORTS)
    {
        return run(cache, client, command, prepared, request, reply);
    }
    admit_and_run(cache, Context::new(client, prepared, request), reply)
}

/// The path of `execute` for a restricted user when no other mode is set, apart from cluster mode. A permitted request
/// continues as that of an unrestricted user does.
#[inline(never)]
fn execute_restricted(
    cache: &mut Cache,
    client: ClientIndex,
    prepared: &Prepared,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let cx = Context::new(client, prepared, request);
    if let Err(violation) = access::check(cache, cx) {
        return admission::deny(cache, cx, Denial::Forbidden(violation), reply);
    }
    match prepared.lookup {
        _ if cache.is_clustered() => execute_in_cluster(cache, client, prepared, request, reply),
        Lookup::Command(command) => run(cache, client, command, prepared, request, reply),
        Lookup::Memcache(verb) => run_memcache(cache, client, verb, prepared, request, reply),
        Lookup::Invalid(error) => invalid::reject(cache, client, error, request, reply),
    }
}

/// The path of `execute` on a replica and for a tracking client. Neither mode can deny a read of one key.
#[inline(never)]
fn execute_read(
    cache: &mut Cache,
    client: ClientIndex,
    prepared: &Prepared,
    request: Request<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let (cx, session) = (Context::new(client, prepared, request), cache.clients.get(client));
    if let Lookup::Command(command) = prepared.lookup
        && command.shape().has_one_key
        && prepared.has_key
        && command.spec().flags & (flag::READONLY | flag::WRITE | flag::MAY_REPLICATE) == flag::READONLY
        && !cache.replication.is_primary(client)
        && (!cache.is_clustered() || cache.cluster.is_open(prepared.place.slot))
        && session.tracking.as_ref().is_none_or(|tracking| tracking.caching == Caching::NotGiven)
        && (session.modes() & mode::RESTRICTED == 0 || access::check(cache, cx).is_ok())
    {
        if session.tracks_reads() && cache.shards.holds_slot(prepared.place.slot) {
            let (id, keyspace) = (session.id(), cache.shards.keyspace(session.database()));
            let bytes = request.arg(command.shape().first_key.into());
            cache.shards.track_key(&item::Key { keyspace, place: prepared.place, bytes }, id);
        }
        return run(cache, client, command, prepared, request, reply);
    }
    execute_slow(cache, cx, reply)
}
