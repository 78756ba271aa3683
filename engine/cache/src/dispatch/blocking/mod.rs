//! Blocking commands, such as BLPOP.
//!
//! ```text
//! client's core:  the command finds nothing -> a `BlockedCommand` is queued on each of its keys; its job sleeps
//! any core:       a command or EXEC changes a key -> the first in the queue runs there, and its core is woken
//! client's core:  writes the reply; or on timeout, CLIENT UNBLOCK or disconnect, removes it from all queues
//! ```
//!
//! Invariants
//! - A blocked command is claimed exactly once before it is served or cancelled, so no element is popped for a client
//!   that has stopped waiting.
//! - Nothing is popped for a blocked client whose close has reached this host. Its core may not have seen the close
//!   yet, so the serving core asks the kernel first.
//! - Blocked clients are served in queue order, before any other client sees the key. A command that also needs keys of
//!   other cores is recalled instead: it borrows those shards, and keeps its position in the queue.
//! - A blocked command is not a request in flight: shards can move, and their queues move with them.

pub(super) mod remote;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use hashbrown::HashMap;
use interface::spec::{Command, flag, keys};
use interface::{Call, CommandError, Dataset};
use item::{Key, Keyspace};
use keyspace::{Busy, CoreId, CoreSet, ReadyKey, Type, Waiter};
use protocol::{Piece, Reply, Request};

use self::remote::Unserved;
use crate::cluster::SlotError;
use crate::dispatch::{
    Cache, Caller, Context, Effect, Job, JobState, Outcome, access, admission, fetch, owners, slots, tracking,
};
use crate::session::{BlockedOn, ClientIndex, OwnedRequest, UnblockReason};
use crate::wait::{Wait, WaitReason};

/// What a key costs apart from its name: its entry in a table that may be half empty, its queues, and their
/// allocations.
const BLOCKING_KEY_BYTES: usize = 432;

/// The condition that a blocking command waits for.
pub(crate) struct BlockCondition {
    /// The keys; one ready key is enough.
    pub names: Vec<Box<[u8]>>,
    /// The type that the key must have.
    pub kind: Type,
    /// Checks whether the command can be served from the local keys.
    pub is_ready: fn(&Dataset, &Call<'_>, &BlockCondition) -> bool,
    /// The timeout, in monotonic microseconds; `None`: no timeout.
    pub until_us: Option<u64>,
    /// For a command that can become ready with time alone: in how many milliseconds to check it again.
    pub recheck_in_ms: Option<fn(&Dataset, &Call<'_>) -> u64>,
}

impl BlockCondition {
    /// Waits until any of these keys exists with type `kind`.
    pub fn any<'a>(names: impl Iterator<Item = &'a [u8]>, kind: Type, until_us: Option<u64>) -> BlockCondition {
        let is_ready = |dataset: &Dataset, call: &Call<'_>, condition: &BlockCondition| {
            let is_there = |key: Key<'_>| {
                let item =
                    dataset.shards.holds_slot(key.place.slot).then(|| dataset.shards.peek_stored(&key)).flatten();
                item.and_then(|item| Type::of(&item)) == Some(condition.kind)
            };
            condition.names.iter().any(|name| is_there(dataset.shards.key_of(call.keyspace, name)))
        };
        BlockCondition { names: names.map(Box::from).collect(), kind, is_ready, until_us, recheck_in_ms: None }
    }
}

/// A blocked command, shared by its client's core and the cores of its keys.
pub(crate) struct BlockedCommand {
    client: ClientIndex,
    home: CoreId,
    /// The client's socket. It is closed only after the command has been claimed.
    fd: i32,
    caller: Caller,
    command: Command,
    request: OwnedRequest,
    condition: BlockCondition,
    /// It is a write that has blocked on a primary.
    needs_primary: bool,
    // These fields are atomic because the client's core and the keys' cores race to serve or cancel the command.
    is_claimed: AtomicBool,
    is_recalled: AtomicBool,
    /// The command was cancelled because its client has closed the connection.
    has_hung_up: AtomicBool,
    reply: OnceLock<Piece>,
}

impl fmt::Debug for BlockedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wait").field("client", &self.client).field("command", &self.command).finish_non_exhaustive()
    }
}

impl BlockedCommand {
    /// True once the command has been claimed, on any core.
    pub fn has_run(&self) -> bool {
        self.is_claimed.load(Ordering::Acquire)
    }

    /// True if `resume` would end its wait for data.
    pub(super) fn is_due(&self, now_us: u64) -> bool {
        let is_late = self.condition.until_us.is_some_and(|us| us <= now_us);
        is_late || self.has_run() || self.is_recalled.load(Ordering::Acquire)
    }

    /// Claims the right to serve or cancel the command; false if it is already claimed.
    fn claim(&self) -> bool {
        !self.is_claimed.swap(true, Ordering::AcqRel)
    }

    fn held_bytes(&self) -> usize {
        let names = &self.condition.names;
        size_of::<BlockedCommand>()
            + self.request.held_bytes()
            + queued_bytes(names.len(), names.iter().map(|it| it.len()).sum())
    }
}

/// The memory that a command takes in the queues of `count` keys, whose names have `name_bytes` together.
pub(super) fn queued_bytes(count: usize, name_bytes: usize) -> usize {
    count * BLOCKING_KEY_BYTES + 2 * name_bytes
}

/// The blocked clients of one core.
#[derive(Default)]
pub struct BlockedClients {
    by_client: HashMap<ClientIndex, Arc<BlockedCommand>>,
    /// The timeouts of the blocked clients, in monotonic microseconds, earliest first.
    deadlines: BTreeSet<(u64, ClientIndex)>,
    /// When to check commands again that can become ready with time alone: sorted by time here, and indexed by client
    /// in `recheck_us`.
    rechecks: BTreeSet<(u64, ClientIndex)>,
    recheck_us: HashMap<ClientIndex, u64>,
    /// A blocked command is being served, and must not block again.
    is_serving: bool,
    /// A command of another core's client is running. Instead of blocking, it leaves its condition in `unserved`.
    is_attempting: bool,
    unserved: Option<Unserved>,
    /// Tells whether the peer of a socket has closed it.
    hang_up_probe: Option<fn(i32) -> bool>,
    /// Memory used, in bytes.
    pub held_bytes: usize,
}

impl BlockedClients {
    /// Number of blocked clients with a timeout.
    pub fn deadline_count(&self) -> usize {
        self.deadlines.len()
    }

    /// True if the running command will block on another core, which then counts it with this time when it ends.
    pub fn defers_count(&mut self, spent_ns: u64) -> bool {
        self.unserved.as_mut().map(|unserved| unserved.spent_ns = Some(spent_ns)).is_some()
    }

    /// The earliest timeout or recheck, in monotonic microseconds.
    #[inline]
    pub fn next_deadline_us(&self) -> Option<u64> {
        if self.deadlines.is_empty() && self.rechecks.is_empty() { None } else { self.first_deadline_us() }
    }

    #[inline(never)]
    fn first_deadline_us(&self) -> Option<u64> {
        self.deadlines.first().into_iter().chain(self.rechecks.first()).map(|(us, _)| *us).min()
    }

    fn cancel_recheck(&mut self, client: ClientIndex) {
        if let Some(us) = self.recheck_us.remove(&client) {
            self.rechecks.remove(&(us, client));
        }
    }
}

/// The result of trying to serve a blocked command.
enum Served {
    /// The command has left the queue: it was served, or was already claimed.
    Dequeued,
    /// Its keys are not ready.
    NotYet,
    /// The command needs keys from another core or the SSD, so its client's core must get them and run it.
    Recalled,
}

impl Cache {
    /// Sets the function that tells whether the client on a socket (`ClientOrigin::fd`) has closed it. It is called for
    /// the clients of any core, before an element is popped for a blocked one.
    pub fn set_hang_up_probe(&mut self, probe: fn(i32) -> bool) {
        self.blocked.hang_up_probe = Some(probe);
    }

    /// True if the running command may block, which it may not inside a transaction or script.
    pub fn may_block(&self) -> bool {
        !self.shards.is_group_held()
    }
}

/// Blocks the command of `call`. It runs again once its condition holds.
pub(crate) fn block(cache: &mut Cache, call: &Call<'_>, condition: BlockCondition) -> Outcome {
    block_with(cache, call, OwnedRequest::new(call.request), condition)
}

/// Like `block`, but `request` is run instead of the original request.
pub(crate) fn block_with(
    cache: &mut Cache,
    call: &Call<'_>,
    request: OwnedRequest,
    condition: BlockCondition,
) -> Outcome {
    if cache.blocked.is_serving {
        return Outcome::Done;
    }
    if cache.blocked.is_attempting {
        let recheck_in_ms =
            condition.recheck_in_ms.map(|in_ms| request.with(|request| in_ms(cache, &Call { request, ..*call })));
        cache.blocked.unserved = Some(Unserved { request, condition, recheck_in_ms, spent_ns: None });
        return Outcome::Done;
    }
    let blocked = register(cache, call.client, call.command, request, condition);
    let waiter: Waiter = blocked.clone();
    for name in &blocked.condition.names {
        let key = cache.shards.key_of(call.keyspace, name);
        cache.shards.block_on_key(&key, blocked.condition.kind, &waiter);
    }
    schedule_recheck(cache, &blocked);
    Outcome::Job(Box::new(Job::awaiting(blocked)))
}

/// Records that a client is blocked. The caller queues the command on its keys.
fn register(
    cache: &mut Cache,
    client: ClientIndex,
    command: Command,
    request: OwnedRequest,
    condition: BlockCondition,
) -> Arc<BlockedCommand> {
    cache.blocked.deadlines.extend(condition.until_us.map(|us| (us, client)));
    let blocked = Arc::new(BlockedCommand {
        client,
        home: cache.core,
        fd: cache.clients.get(client).origin().fd,
        caller: cache.caller(client),
        command,
        request,
        condition,
        needs_primary: command.spec().flags & flag::WRITE != 0 && !cache.is_replica(),
        is_claimed: AtomicBool::new(false),
        is_recalled: AtomicBool::new(false),
        has_hung_up: AtomicBool::new(false),
        reply: OnceLock::new(),
    });
    cache.blocked.held_bytes += blocked.held_bytes();
    cache.blocked.by_client.insert(client, blocked.clone());
    cache.clients.get_mut(client).set_waiting(Some(BlockedOn::Keys));
    blocked
}

/// Serves a recalled command once its keys are in memory. Returns its job's state if it has to wait, or has failed.
fn fetch_and_serve(
    cache: &mut Cache,
    client: ClientIndex,
    blocked: &Arc<BlockedCommand>,
    fetching_since_us: &mut Option<u64>,
    reply: &mut Reply<'_>,
) -> Option<JobState> {
    let mut fetched = fetch::Fetch::Ready;
    let wait_of = |request: Request<'_>| {
        let prepared = cache.prepare(client, request);
        let cx = Context::new(client, &prepared, request);
        admission::slot_wait(cache, cx).or_else(|| {
            fetched = fetch::poll(cache, cx, fetching_since_us);
            (fetched == fetch::Fetch::Pending).then(|| fetch::wait(cache, *fetching_since_us))
        })
    };
    if let Some(wait) = blocked.request.with(wait_of) {
        return Some(JobState::Waits(wait));
    }
    *fetching_since_us = None;
    let is_refused = fetched == fetch::Fetch::TimedOut && blocked.claim();
    serve_recalled(cache, blocked);
    if !is_refused {
        schedule_recheck(cache, blocked);
        return None;
    }
    remove(cache, client, true);
    cache.reply_error(&fetch::TIMED_OUT, reply);
    Some(JobState::Done)
}

/// Resumes the job of a blocked client, and writes the reply if there is one.
pub(super) fn resume(
    cache: &mut Cache,
    client: ClientIndex,
    blocked: &Arc<BlockedCommand>,
    fetching_since_us: &mut Option<u64>,
    reply: &mut Reply<'_>,
) -> JobState {
    if blocked.is_recalled.load(Ordering::Acquire) && blocked.reply.get().is_none() {
        let cores = cores_needed(cache, blocked);
        if !cache.shards.held_cores().contains_all(cores) {
            return JobState::Borrows { cores, is_quiet: false };
        }
        if let Some(state) = fetch_and_serve(cache, client, blocked, fetching_since_us, reply) {
            return state;
        }
    }
    if let Some(piece) = blocked.reply.get() {
        remove(cache, client, blocked.condition.names.len() > 1);
        reply.put(piece.clone());
        return JobState::Done;
    }
    if blocked.has_hung_up.load(Ordering::Acquire) {
        remove(cache, client, true);
        return JobState::Close;
    }
    let unblocked = cache.clients.get(client).was_unblocked();
    let is_late = blocked.condition.until_us.is_some_and(|us| us <= cache.now.mono_us);
    // Keep waiting unless the client was unblocked (`unblock` has then claimed the command), or has timed out and no
    // other core has claimed the command first.
    if unblocked.is_none() && !(is_late && blocked.claim()) {
        return JobState::Waits(Wait::new(WaitReason::Data).until(blocked.condition.until_us));
    }
    let is_moved = cache.is_clustered() && matches!(unblocked, Some(UnblockReason::Moved | UnblockReason::Demoted));
    let check = |request: Request<'_>| slots::check_command(cache, client, blocked.command, request).err();
    let slot_error = if is_moved { blocked.request.with(check) } else { None };
    if matches!(slot_error, Some(SlotError::Held)) {
        // The client is redirected once the new owner serves.
        return JobState::Waits(Wait::new(WaitReason::Slot));
    }
    remove(cache, client, true);
    if matches!(unblocked, Some(UnblockReason::Error | UnblockReason::Moved | UnblockReason::Demoted)) {
        cache.statistics.failed(blocked.command);
    }
    match unblocked {
        Some(UnblockReason::Demoted) if !is_moved => cache.reply_error(&CommandError::UNBLOCKED_BY_DEMOTION, reply),
        Some(UnblockReason::Error | UnblockReason::Moved | UnblockReason::Demoted) => {
            let is_tls_port = cache.clients.get(client).origin().is_tls_port;
            let redirect = slot_error.map(|it| it.into_error(&cache.cluster, &cache.settings, is_tls_port));
            let error = redirect.unwrap_or(CommandError::UNBLOCKED);
            cache.reply_error(&error, reply);
        }
        Some(UnblockReason::Denied) => reply_denied(cache, client, blocked, reply),
        Some(UnblockReason::Timeout) | None => reply.null_array(),
    }
    JobState::Done
}

/// Unblocks a client from outside; false if its command was already served or cancelled.
pub fn unblock(cache: &mut Cache, client: ClientIndex, how: UnblockReason) -> bool {
    match cache.blocked.by_client.get(&client) {
        None => cache.waits.wake(WaitReason::Replicas),
        Some(blocked) if blocked.claim() => cache.effects.push(Effect::Wake(client)),
        Some(_) => return false,
    }
    cache.clients.get_mut(client).unblock(how);
    true
}

/// Unblocks the clients in write commands, because this server has become a replica.
pub(super) fn unblock_writers(cache: &mut Cache) {
    let writes = |blocked: &BlockedCommand| blocked.command.spec().flags & flag::WRITE != 0;
    let clients: Vec<ClientIndex> =
        cache.blocked.by_client.iter().filter(|(_, blocked)| writes(blocked)).map(|(client, _)| *client).collect();
    clients.into_iter().for_each(|client| _ = unblock(cache, client, UnblockReason::Demoted));
}

fn reply_denied(cache: &mut Cache, client: ClientIndex, blocked: &BlockedCommand, reply: &mut Reply<'_>) {
    blocked.request.with(|request| {
        cache.statistics.rejected[blocked.command.index()] += 1;
        // The permission may have been granted again since.
        let violation =
            cache.clients.get(client).user().check(blocked.command, request.args(), blocked.caller.database()).err();
        let error = violation.map_or(CommandError::UNBLOCKED, |it| access::deny(cache, client, it, request.args()));
        cache.reply_error(&error, reply);
    });
}

/// Unblocks a client whose user may no longer run its command.
pub(super) fn unblock_if_denied(cache: &mut Cache, client: ClientIndex) {
    let (Some(blocked), user) = (cache.blocked.by_client.get(&client), cache.clients.get(client).user()) else {
        return;
    };
    if blocked.request.with(|request| user.check(blocked.command, request.args(), blocked.caller.database()).is_err()) {
        unblock(cache, client, UnblockReason::Denied);
    }
}

/// Unblocks the clients whose keys have moved to another node.
pub(super) fn unblock_moved(cache: &mut Cache) {
    let waits: Vec<Arc<BlockedCommand>> = cache.blocked.by_client.values().cloned().collect();
    waits.iter().for_each(|blocked| unblock_if_moved(cache, blocked));
}

fn unblock_if_moved(cache: &mut Cache, blocked: &BlockedCommand) {
    let checked = blocked.request.with(|request| slots::check_command(cache, blocked.client, blocked.command, request));
    if checked.is_err_and(|slot_error| !matches!(slot_error, SlotError::Held)) {
        unblock(cache, blocked.client, UnblockReason::Moved);
    }
}

/// Unblocks a command that has just blocked, if a change of the role, the slots or the users has missed it because it
/// was on its way between cores.
fn unblock_if_revoked(cache: &mut Cache, blocked: &BlockedCommand) {
    unblock_if_denied(cache, blocked.client);
    if cache.is_replica() && cache.settings.replica_read_only && blocked.command.spec().flags & flag::WRITE != 0 {
        unblock(cache, blocked.client, UnblockReason::Demoted);
    } else if cache.is_clustered() {
        unblock_if_moved(cache, blocked);
    }
}

/// Cancels the blocked command of a disconnecting client, so that nothing is popped for it.
pub(super) fn abandon(cache: &mut Cache, client: ClientIndex) {
    if let Some(blocked) = cache.blocked.by_client.get(&client) {
        blocked.claim();
        remove(cache, client, true);
    }
}

/// Wakes the clients whose timeout or recheck is due.
pub(super) fn expire(cache: &mut Cache) {
    while let Some(&(us, client)) = cache.blocked.deadlines.first()
        && us <= cache.now.mono_us
    {
        cache.blocked.deadlines.pop_first();
        cache.effects.push(Effect::Wake(client));
    }
    while let Some(&(us, client)) = cache.blocked.rechecks.first()
        && us <= cache.now.mono_us
    {
        cache.blocked.cancel_recheck(client);
        if let Some(blocked) = cache.blocked.by_client.get(&client) {
            blocked.is_recalled.store(true, Ordering::Release);
            cache.effects.push(Effect::Wake(client));
        }
    }
}

/// Sets the timer of a command that can become ready with time alone. Its keys must be on this core.
fn schedule_recheck(cache: &mut Cache, blocked: &BlockedCommand) {
    let Some(recheck_in_ms) = blocked.condition.recheck_in_ms else { return };
    let ms = blocked.request.with(|request| recheck_in_ms(cache, &call_of(cache, blocked, request)));
    set_recheck(cache, blocked.client, ms);
}

fn set_recheck(cache: &mut Cache, client: ClientIndex, in_ms: u64) {
    let us = cache.now.mono_us.saturating_add(in_ms.saturating_mul(1000));
    cache.blocked.cancel_recheck(client);
    cache.blocked.recheck_us.insert(client, us);
    cache.blocked.rechecks.insert((us, client));
}

fn call_of<'a>(cache: &Cache, blocked: &BlockedCommand, request: Request<'a>) -> Call<'a> {
    let first_key = request.arg(blocked.command.shape().first_key.into());
    Call {
        client: ClientIndex::PROXY,
        command: blocked.command,
        keyspace: cache.shards.keyspace(blocked.caller.database()),
        place: cache.shards.place(first_key),
        request,
        is_part: false,
    }
}

/// Removes a client's blocked command. `is_queued`: it may still be queued on some key.
fn remove(cache: &mut Cache, client: ClientIndex, is_queued: bool) {
    let Some(blocked) = cache.blocked.by_client.remove(&client) else { return };
    cache.blocked.held_bytes -= blocked.held_bytes();
    cache.blocked.cancel_recheck(client);
    if let Some(us) = blocked.condition.until_us {
        cache.blocked.deadlines.remove(&(us, client));
    }
    cache.clients.get_mut(client).set_waiting(None);
    if !is_queued {
        return;
    }
    dequeue(cache, &blocked);
    if blocked.condition.names.iter().any(|name| !cache.shards.holds_slot(cache.shards.slot(name))) {
        // Ask all other cores to dequeue the command, not just the keys' owners: shards may move before the task runs.
        let cores = cache.shards.all_cores().without(cache.shards.core());
        let leave = move |cache: &mut Cache| {
            dequeue(cache, &blocked);
            serve_ready(cache);
        };
        cache.effects.run_on(cores, leave);
    }
    serve_ready(cache);
}

/// Removes a blocked command from the queues of its local keys.
fn dequeue(cache: &mut Cache, blocked: &Arc<BlockedCommand>) {
    let waiter: Waiter = blocked.clone();
    let keyspace = cache.shards.keyspace(blocked.caller.database());
    for name in &blocked.condition.names {
        let key = cache.shards.key_of(keyspace, name);
        if cache.shards.holds_slot(key.place.slot) {
            cache.shards.unblock_from_key(&key, &waiter);
        }
    }
}

/// Serves the clients that are blocked on changed keys.
#[cold]
pub(super) fn serve_ready(cache: &mut Cache) {
    serve_queues(cache, None);
}

/// Only `fetched` has had its keys read from the SSD. What the waking command has read says nothing about the others.
fn serve_queues(cache: &mut Cache, fetched: Option<&Arc<BlockedCommand>>) {
    let is_inside = cache.blocked.is_serving || cache.shards.has_overlay();
    let is_paused = cache.pause.is_some() || cache.saves.is_loading();
    if is_inside || is_paused || cache.shards.busy() != Busy::No || !cache.may_block() {
        return;
    }
    while cache.shards.has_ready_keys() {
        for ReadyKey { keyspace, bytes } in cache.shards.take_ready_keys() {
            let key = cache.shards.key_of(keyspace, &bytes);
            for kind in [Type::List, Type::SortedSet] {
                while let Some(waiter) = cache.shards.waiter(&key, kind, 0)
                    && let Ok(blocked) = waiter.downcast::<BlockedCommand>()
                    && matches!(serve(cache, &blocked, fetched), Served::Dequeued)
                {}
            }
            // Stream reads are independent, so a client that is not ready does not block those after it.
            let mut place = 0;
            while let Some(waiter) = cache.shards.waiter(&key, Type::Stream, place)
                && let Ok(blocked) = waiter.downcast::<BlockedCommand>()
            {
                place += usize::from(!matches!(serve(cache, &blocked, fetched), Served::Dequeued));
            }
        }
    }
    cache.timing.note_gap();
}

/// Serves a command that was handed back to its client's core (`Served::Recalled`), now that this core holds all the
/// shards that it needs.
fn serve_recalled(cache: &mut Cache, blocked: &Arc<BlockedCommand>) {
    blocked.is_recalled.store(false, Ordering::Release);
    let keyspace = cache.shards.keyspace(blocked.caller.database());
    for name in &blocked.condition.names {
        let key = cache.shards.key_of(keyspace, name);
        cache.shards.signal_key_ready(&key);
    }
    let has_fetched = std::mem::replace(&mut cache.fetches.is_done, true);
    serve_queues(cache, Some(blocked));
    cache.fetches.is_done = has_fetched;
}

/// Runs the next command in a queue, if it is ready.
fn serve(cache: &mut Cache, blocked: &Arc<BlockedCommand>, fetched: Option<&Arc<BlockedCommand>>) -> Served {
    if blocked.is_claimed.load(Ordering::Acquire) {
        dequeue(cache, blocked);
        return Served::Dequeued;
    }
    if blocked.needs_primary && cache.is_replica() {
        // Its client's core has yet to see that the FAILOVER has ended.
        return Served::NotYet;
    }
    blocked.request.with(|request| {
        let call = call_of(cache, blocked, request);
        let is_ready = |cache: &Cache| (blocked.condition.is_ready)(cache, &call, &blocked.condition);
        // XREADGROUP is ready, with an error, if its stream is not in memory.
        let may_be_on_disk = blocked.command == Command::XREADGROUP || !is_ready(cache);
        let is_on_disk = may_be_on_disk && has_key_on_disk(cache, blocked, call.keyspace);
        if may_be_on_disk && !is_on_disk && !is_ready(cache) {
            return Served::NotYet;
        }
        let must_fetch = cache.fetches.is_on && !fetched.is_some_and(|it| Arc::ptr_eq(it, blocked));
        if is_on_disk || lacks_key(cache, blocked, &call, must_fetch) {
            if !blocked.is_recalled.swap(true, Ordering::AcqRel) {
                wake(cache, blocked);
            }
            return Served::Recalled;
        }
        // Probe before claiming: if the socket was closed and its number reused, the claim fails.
        let has_hung_up = is_consumer_gone(cache, blocked);
        if blocked.claim() {
            if has_hung_up {
                blocked.has_hung_up.store(true, Ordering::Release);
                wake(cache, blocked);
            } else if !run_blocked(cache, blocked, &call) {
                return Served::NotYet;
            }
        }
        dequeue(cache, blocked);
        Served::Dequeued
    })
}

/// True if the command would consume something, and its client has closed the connection.
fn is_consumer_gone(cache: &Cache, blocked: &BlockedCommand) -> bool {
    let consumes = blocked.command.spec().flags & flag::WRITE != 0;
    consumes && cache.blocked.hang_up_probe.is_some_and(|probe| probe(blocked.fd))
}

/// True if an awaited key must be read from the SSD, as after its eviction or SWAPDB. One in a write buffer returns to
/// memory at once.
fn has_key_on_disk(cache: &mut Cache, blocked: &BlockedCommand, keyspace: Keyspace) -> bool {
    cache.fetches.is_on
        && blocked.condition.names.iter().any(|name| {
            let key = cache.shards.key_of(keyspace, name);
            cache.shards.holds_slot(key.place.slot) && cache.shards.fetch(&key, true)
        })
}

/// True if the command needs another key, such as a destination, that is on another core or on the SSD.
/// XREAD needs all its keys: it must not return an entry without the earlier ones of its other streams.
fn lacks_key(cache: &mut Cache, blocked: &BlockedCommand, call: &Call<'_>, must_fetch: bool) -> bool {
    let positions = keys::positions(blocked.command.spec().keys, call.request.args()).unwrap_or_default();
    let writes = blocked.command != Command::XREAD;
    let is_other = |name: &&[u8]| !writes || blocked.condition.names.iter().all(|condition| **condition != **name);
    positions.iter().map(|&at| call.arg(at)).filter(is_other).any(|name| {
        let key = cache.shards.key_of(call.keyspace, name);
        !cache.shards.holds_slot(key.place.slot) || must_fetch && cache.shards.fetch(&key, writes)
    })
}

/// Runs a claimed command; false if it found nothing after all.
fn run_blocked(cache: &mut Cache, blocked: &BlockedCommand, call: &Call<'_>) -> bool {
    let (mut bytes, mut splices) = (Vec::new(), Vec::new());
    let mut reply = Reply::new(&mut bytes, &mut splices, blocked.caller.version());
    let start = reply.mark();
    if cache.shards.observers.is_recorded() {
        cache.clients.proxied_id = blocked.caller.id;
        cache.begin_group(ClientIndex::PROXY, call.command.spec().events);
    }
    if blocked.caller.tracks_reads {
        let proxy = cache.clients.get_mut(ClientIndex::PROXY);
        proxy.select(blocked.caller.database());
        tracking::record_reads(cache, blocked.caller.id, ClientIndex::PROXY, call.command, call.request);
    }
    cache.blocked.is_serving = true;
    cache.perform(call, &mut reply);
    cache.blocked.is_serving = false;
    if reply.bytes_since(start) == 0 {
        // The command wrote no reply: making room for one of its keys has evicted the other. Release the claim, and
        // wake the client's core, which may have seen the claim and be waiting for a reply.
        blocked.is_claimed.store(false, Ordering::Release);
        wake(cache, blocked);
        return false;
    }
    let is_first = blocked.reply.set(reply.take_since(start)).is_ok();
    debug_assert!(is_first, "a blocked command is claimed once");
    wake(cache, blocked);
    true
}

/// Wakes the job of a blocked command, on its client's core.
fn wake(cache: &mut Cache, blocked: &BlockedCommand) {
    let client = blocked.client;
    let wake = move |cache: &mut Cache| {
        if cache.blocked.by_client.contains_key(&client) {
            cache.effects.push(Effect::Wake(client));
        }
    };
    if blocked.home == cache.core {
        return wake(cache);
    }
    cache.effects.run_on(CoreSet::only(blocked.home), wake);
}

fn cores_needed(cache: &Cache, blocked: &BlockedCommand) -> CoreSet {
    let cores = blocked.request.with(|request| owners::cores_of(cache, blocked.command, request));
    cores.unwrap_or_default().with(cache.shards.core())
}

/// True if a queued waiter is blocked in this command.
pub(crate) fn is_blocked_in(waiter: &Waiter, command: Command) -> bool {
    waiter.downcast_ref::<BlockedCommand>().is_some_and(|blocked| blocked.command == command)
}
