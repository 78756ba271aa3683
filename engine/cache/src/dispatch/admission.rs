//! Admission: the one check that decides whether a request may run now, for RESP, memcached and `redis.call`.
//!
//! `admit` returns a `Denial`, which each protocol turns into its own error reply. A client's request is checked only
//! if a mode bit is set on its session or on the cache (see `modes`). An unrestricted client on a standalone server
//! therefore pays for a single test in `Cache::execute`.
//!
//! Invariant: the order of the checks decides which error a client sees, so it is part of each protocol.

use interface::CommandError;
use interface::modes::cache_mode;
use interface::spec::{Command, flag};
use keyspace::Busy;
use protocol::memcache::binary::Header;
use protocol::{Arg, Reply, Request};

use crate::acl::Violation;
use crate::cluster::SlotError;
use crate::disk_fault::DiskFault;
use crate::dispatch::{
    Cache, Context, Lookup, Outcome, access, full_accounts, pause, proxy, round, slots, steps, transaction,
};
use crate::session::{ClientIndex, mode};
use crate::verbs::{self, Verb};
use crate::wait::{Wait, WaitReason};

/// The memcached reply while a slow script holds the shards.
pub(super) const MEMCACHE_BUSY: &str = "SERVER_ERROR busy running a script";

const NO_REPLICAS: CommandError = CommandError::text("NOREPLICAS Not enough good replicas to write.");
const AOF_FAILED: CommandError =
    CommandError::text("MISCONF Errors writing to the AOF file; the log and INFO persistence say why");
const RAFT_LOG_FAILED: CommandError =
    CommandError::text("MISCONF this node cannot write its Raft log; the log says why");
const SAVE_FAILED: CommandError = CommandError::text(
    "MISCONF the last snapshot could not be saved, and stop-writes-on-bgsave-error is set; the log says why, and \
     BGSAVE tries again",
);
const OVERLOADED: CommandError =
    CommandError::text("TRYAGAIN The server is overloaded and did not run this command; retry after a delay");

impl Cache {
    /// Sets whether the expensive commands among the next requests are rejected because of overload.
    #[inline]
    pub fn shed_expensive(&mut self, sheds: bool) {
        self.modes.set(cache_mode::SHEDDING, sheds);
    }

    /// Whether a rejected memcached `set` may delete the old value right now. If it may not write at all, returns the
    /// error that any other `set` would get.
    pub(crate) fn admit_discard(&mut self, client: ClientIndex, key: &[u8]) -> Result<bool, &'static str> {
        let args = [Arg::new(protocol::memcache::DISCARD), Arg::new(key)];
        let prepared = self.prepare_memcache(Request::new(&args));
        match admit(self, Context::new(client, &prepared, Request::new(&args))) {
            Ok(()) => Ok(true),
            Err(Denial::Held(_) | Denial::Slot(_)) => Ok(false),
            Err(denial) => Err(memcache_error(&denial)),
        }
    }
}

/// Why a request may not run now.
#[derive(Debug)]
pub(super) enum Denial {
    /// The dataset is being loaded.
    Loading,
    /// The link to the primary is down, and stale data is not served.
    PrimaryDown,
    /// This node does not serve the keys.
    Slot(SlotError),
    /// A write on a read-only replica.
    ReadOnly,
    /// A write while there are too few replicas, or a write or PING while persistence is failing.
    WritesRefused(CommandError),
    /// The client must authenticate first.
    Unauthenticated,
    /// The client's user may not send the request.
    Forbidden(Violation),
    /// The command is not allowed for a RESP2 subscriber.
    SubscriberMode,
    /// A script has exceeded `busy-reply-threshold`.
    Busy,
    /// The command is expensive, and its client has waited too long on an overloaded core.
    Overloaded,
    /// The request must wait.
    Held(Wait),
}

/// The command flags that admission depends on.
#[derive(Clone, Copy)]
struct Flags {
    own: u64,
    /// For EXEC, also the flags that any queued command has.
    any: u64,
    /// For EXEC, only the flags that every queued command has too.
    all: u64,
}

impl Flags {
    /// The flags of a request; `None` if the request is invalid.
    fn of(cache: &Cache, cx: Context<'_>) -> Option<Flags> {
        let session = cache.clients.get(cx.client);
        let own = match cx.prepared.lookup {
            Lookup::Command(Command::EXEC) => {
                let own = Command::EXEC.spec().flags;
                return Some(Flags {
                    own,
                    any: own | session.queued_flags(),
                    all: own & !session.missing_queued_flags(),
                });
            }
            Lookup::Command(_) if round::is_round(cache, cx) => flag::WRITE,
            Lookup::Command(command) => command.spec().flags,
            Lookup::Memcache(verb) if verb.writes() => flag::WRITE,
            // Clients read the replies of a pipeline up to that of its `mn`, or up to the end of the stream.
            Lookup::Memcache(Verb::Noop | Verb::Quit) => flag::LOADING | flag::STALE | flag::ALLOW_BUSY,
            Lookup::Memcache(_) => 0,
            Lookup::Invalid(_) => return None,
        };
        Some(Flags { own, any: own, all: own })
    }
}

/// Checks whether a request may run now. Invalid requests pass, since they have errors of their own.
///
/// A request from `ClientIndex::PROXY` is treated as a script's `redis.call`. Requests from other cores use that
/// session too, but never get here: they were admitted on their client's core.
pub(super) fn admit(cache: &mut Cache, cx: Context<'_>) -> Result<(), Denial> {
    let Some(flags) = Flags::of(cache, cx) else { return Ok(()) };
    match cx.prepared.lookup {
        // A script sent by this server's primary: its commands run with the clock set to 0 (`apply::without_expiry`).
        Lookup::Command(_) if cx.client == ClientIndex::PROXY && cache.is_replaying() => check_durable(cache, flags),
        Lookup::Command(command) if cx.client == ClientIndex::PROXY => {
            if cache.is_clustered() {
                slots::check_script_call(cache, command, cx.request).map_err(Denial::Slot)?;
            }
            if cache.modes.any(cache_mode::STALE) {
                // The client's core has admitted the script, and this core may not have seen the link return.
                refresh_staleness(cache);
            }
            check_fresh(cache, flags)?;
            check_writable(cache, flags)
        }
        Lookup::Command(command) => {
            check_authenticated(cache, cx.client, flags)?;
            if cache.replication.is_primary(cx.client) {
                check_durable(cache, flags)?;
            } else {
                check_permitted(cache, cx)?;
                check_loaded(cache, cx, flags)?;
                if !cache.needs_auth(cx.client) {
                    check_slots(cache, cx).map_err(Denial::Slot)?;
                }
                check_writable(cache, flags)?;
                if command == Command::PING {
                    check_disk(cache)?;
                }
            }
            if cache.clients.get(cx.client).is_in_subscriber_mode() && !command.has(flag::WHILE_SUBSCRIBED) {
                return Err(Denial::SubscriberMode);
            }
            check_not_held(cache, cx, flags)?;
            check_not_shed(cache, cx.client, command, flags)
        }
        Lookup::Memcache(_) | Lookup::Invalid(_) => {
            check_authenticated(cache, cx.client, flags)?;
            check_permitted(cache, cx)?;
            check_loaded(cache, cx, flags)?;
            check_slots(cache, cx).map_err(Denial::Slot)?;
            check_writable(cache, flags)?;
            check_not_held(cache, cx, flags)
        }
    }
}

/// Holds, forwards or rejects a client's request that was not admitted.
#[cold]
pub(super) fn deny(cache: &mut Cache, cx: Context<'_>, denial: Denial, reply: &mut Reply<'_>) -> Outcome {
    match (denial, cx.prepared.lookup) {
        (Denial::Held(wait), _) => pause::hold(cache, cx, wait),
        (Denial::Slot(SlotError::Held), _) => pause::hold(cache, cx, Wait::new(WaitReason::Slot)),
        (denial, Lookup::Command(command)) => deny_resp(cache, cx, command, denial, reply),
        (denial, Lookup::Memcache(verb)) => deny_memcache(cache, cx, verb, denial, reply),
        (_, Lookup::Invalid(_)) => unreachable!("invalid requests are admitted"),
    }
}

/// Why a held request must keep waiting, unless only `admit` can tell.
pub(super) fn remaining_wait(cache: &Cache, cx: Context<'_>) -> Option<Wait> {
    Flags::of(cache, cx)
        .and_then(|flags| pause_wait(cache, flags).or_else(|| full_accounts::wait_of(cache, cx)))
        .or_else(|| script_wait(cache, cx.client))
        .or_else(|| slot_wait(cache, cx))
}

/// The wait of a client for the slow script that has the shards; `None` if there is none, or the client gets -BUSY. The
/// primary's stream always waits, since an error would stop the replica.
pub(super) fn script_wait(cache: &Cache, client: ClientIndex) -> Option<Wait> {
    let must_wait = match cache.shards.busy() {
        Busy::No => false,
        Busy::Held => true,
        Busy::Refused => cache.replication.is_primary(client),
    };
    must_wait.then(|| cache.script_wait())
}

/// The wait of a request while the slot of its keys is changing owners.
pub(super) fn slot_wait(cache: &Cache, cx: Context<'_>) -> Option<Wait> {
    cache.waits.hold(WaitReason::Slot).filter(|_| matches!(check_slots(cache, cx), Err(SlotError::Held)))
}

/// True if this server has stopped serving a request's keys, or accepting writes, while the request waited for a loan.
pub(super) fn is_revoked(cache: &Cache, cx: Context<'_>) -> bool {
    if cache.is_clustered() {
        return check_slots(cache, cx).is_err();
    }
    let Some(flags) = Flags::of(cache, cx).filter(|_| !cx.prepared.is_memcache()) else { return false };
    cache.replication.is_paused_for_failover && pause_wait(cache, flags).is_some()
        || is_read_only(cache, flags) && !cache.replication.is_primary(cx.client)
}

/// Updates the `WRITES_REFUSED` mode, and returns the error for writes if it is set.
pub(super) fn refresh_write_error(cache: &mut Cache) -> Option<CommandError> {
    let lacks_replicas = || cache.primary_role.good_replicas() < cache.settings.min_replicas_to_write as usize;
    let error = disk_error(cache).or_else(|| lacks_replicas().then_some(NO_REPLICAS));
    let is_refusing = error.is_some() || has_raft_log_failed(cache);
    cache.modes.set(cache_mode::WRITES_REFUSED, is_refusing);
    error
}

/// Requests for keys then get the cluster's errors, on which clients look for another node. Only PING names the cause.
fn has_raft_log_failed(cache: &Cache) -> bool {
    cache.cluster.clustering().and_then(|it| it.fault()).is_some_and(|fault| fault.is_of_disk)
}

impl Cache {
    /// True if this server cannot persist writes, and so refuses them whenever it is a primary.
    pub fn has_disk_error(&self) -> bool {
        disk_error(self).is_some()
    }
}

/// The error for writes while they cannot be persisted.
fn disk_error(cache: &Cache) -> Option<CommandError> {
    let (stops_writes, points) = (cache.settings.stop_writes_on_bgsave_error, &cache.settings.save);
    DiskFault::find(&cache.primary_role, &cache.saves, stops_writes, points).map(|fault| match fault {
        DiskFault::Aof => AOF_FAILED,
        DiskFault::Snapshot => SAVE_FAILED,
    })
}

impl Denial {
    /// The error that `redis.call` raises.
    #[cold]
    pub(super) fn into_script_error(self, cache: &Cache, command: Command) -> CommandError {
        CommandError::text(match self {
            Denial::PrimaryDown => "ERR Can not execute the command on a stale replica",
            Denial::Slot(SlotError::CrossSlot) => {
                "ERR Script attempted to access keys that do not hash to the same slot"
            }
            Denial::Slot(_) => "ERR Script attempted to access a non local key in a cluster node",
            denial => return denial.into_error(cache, command),
        })
    }

    fn into_error(self, cache: &Cache, command: Command) -> CommandError {
        match self {
            Denial::Loading => CommandError::LOADING,
            Denial::PrimaryDown => CommandError::PRIMARY_DOWN,
            Denial::Slot(error) => error.into_error(&cache.cluster, &cache.settings, false),
            Denial::ReadOnly => CommandError::text("READONLY You can't write against a read only replica."),
            Denial::WritesRefused(error) => error,
            Denial::Unauthenticated => CommandError::text("NOAUTH Authentication required."),
            Denial::SubscriberMode => CommandError::new(format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
                 this context",
                command.name()
            )),
            Denial::Busy => cache.scripts.busy_error(),
            Denial::Overloaded => OVERLOADED,
            Denial::Held(_) => unreachable!("a held request gets no reply"),
            Denial::Forbidden(_) => unreachable!("its error names the user, so `access::deny` makes it"),
        }
    }
}

/// Updates the `STALE` mode from the state of the link and `replica-serve-stale-data`.
pub(super) fn refresh_staleness(cache: &mut Cache) {
    let is_stale =
        cache.is_replica() && !cache.settings.replica_serve_stale_data && !cache.replica_role.stats().is_connected;
    cache.modes.set(cache_mode::STALE, is_stale);
}

fn deny_resp(cache: &mut Cache, cx: Context<'_>, command: Command, denial: Denial, reply: &mut Reply<'_>) -> Outcome {
    if let Denial::Slot(error) = &denial
        && let Some(outcome) = proxy::try_forward(cache, cx, command, error, reply)
    {
        return outcome;
    }
    let is_exec = command == Command::EXEC;
    // EXEC itself is allowed while the data is loading or stale. The denial is then due to a queued command, so it does
    // not count as a rejected EXEC.
    if !(is_exec && matches!(denial, Denial::Loading | Denial::PrimaryDown)) {
        cache.statistics.rejected[command.index()] += 1;
    }
    cache.clients.get_mut(cx.client).abort_transaction();
    let error = match denial {
        Denial::Forbidden(violation) => {
            let error = access::deny(cache, cx.client, violation, cx.request.args());
            if is_exec { transaction::reject_exec(cache, cx.client, error.as_str()) } else { error }
        }
        Denial::Slot(error) => {
            if is_exec {
                transaction::take(cache, cx.client);
                transaction::unwatch(cache, cx.client);
            }
            error.into_error(&cache.cluster, &cache.settings, cache.clients.get(cx.client).origin().is_tls_port)
        }
        Denial::Loading
        | Denial::PrimaryDown
        | Denial::ReadOnly
        | Denial::WritesRefused(_)
        | Denial::Busy
        | Denial::Overloaded
            if is_exec =>
        {
            let cause = denial.into_error(cache, command);
            transaction::reject_exec(cache, cx.client, cause.as_str())
        }
        denial => denial.into_error(cache, command),
    };
    cache.reply_error(&error, reply);
    Outcome::Done
}

fn deny_memcache(cache: &mut Cache, cx: Context<'_>, verb: Verb, denial: Denial, reply: &mut Reply<'_>) -> Outcome {
    // The client would take a reply to a `noreply` request for that of its next request.
    let is_silent = || verbs::is_silent(verb, protocol::memcache::split_value(cx.request).0);
    match denial {
        Denial::Slot(error) => return proxy::forward_memcache(cache, cx, verb, error, reply),
        Denial::Unauthenticated => return cache.authenticate_memcache(cx, verb, reply),
        Denial::Forbidden(violation) => {
            access::deny(cache, cx.client, violation, cx.request.args());
            if let Some(header) = Header::of(cx.request) {
                return access::deny_binary(header, reply);
            }
            if !is_silent() {
                reply.memcache_status(None, verbs::DENIED.as_bytes());
            }
        }
        _ if is_silent() => cache.effects.incidents.note_unseen_failure(),
        denial => reply.memcache_status(Header::of(cx.request), memcache_error(&denial).as_bytes()),
    }
    Outcome::Done
}

fn memcache_error(denial: &Denial) -> &'static str {
    match denial {
        Denial::Unauthenticated | Denial::Forbidden(_) => verbs::DENIED,
        Denial::Loading => "SERVER_ERROR loading the dataset in memory",
        Denial::PrimaryDown => "SERVER_ERROR the link with the master is down",
        Denial::ReadOnly => "SERVER_ERROR read only replica",
        Denial::WritesRefused(_) => "SERVER_ERROR writes are refused for now",
        Denial::Busy => MEMCACHE_BUSY,
        Denial::SubscriberMode | Denial::Overloaded | Denial::Held(_) | Denial::Slot(_) => {
            unreachable!("memcached has no pub/sub or expensive commands, and the other requests wait or are forwarded")
        }
    }
}

/// A client that has yet to authenticate passes, since it gets here only to do that. Scripts check their own commands.
fn check_permitted(cache: &Cache, cx: Context<'_>) -> Result<(), Denial> {
    if cache.clients.get(cx.client).modes() & (mode::RESTRICTED | mode::HIDES_VERBS) == 0 || cache.needs_auth(cx.client)
    {
        return Ok(());
    }
    access::check_in(cache, cx, cache.clients.get(cx.client).database_after_queue()).map_err(Denial::Forbidden)
}

fn check_loaded(cache: &mut Cache, cx: Context<'_>, flags: Flags) -> Result<(), Denial> {
    if !cache.modes.any(cache_mode::LOADING | cache_mode::STALE) {
        return Ok(());
    }
    // Loading may have finished, or the link to the primary may be back, since these modes were last updated.
    refresh_staleness(cache);
    cache.set_loading(cache.saves.is_loading());
    match cache.modes.any(cache_mode::LOADING) {
        true if flags.all & flag::LOADING == 0 && !abandons_sync(cache, cx) => Err(Denial::Loading),
        true => Ok(()),
        false => check_fresh(cache, flags),
    }
}

/// True if the request gives a new role to a cluster replica whose full sync was interrupted. Such a replica counts as
/// loading until its next sync, which may never come.
#[cold]
fn abandons_sync(cache: &Cache, cx: Context<'_>) -> bool {
    cx.prepared.has(flag::CHANGES_ROLE)
        && cache.cluster.clustering().is_some_and(|it| it.copy().is_loaded && !it.has_copy())
        && cache.is_replica()
        && !cache.replica_role.stats().is_syncing
}

fn check_fresh(cache: &Cache, flags: Flags) -> Result<(), Denial> {
    if cache.modes.any(cache_mode::STALE) && flags.all & flag::STALE == 0 { Err(Denial::PrimaryDown) } else { Ok(()) }
}

fn check_slots(cache: &Cache, cx: Context<'_>) -> Result<(), SlotError> {
    let checked = match cx.prepared.lookup {
        _ if !cache.is_clustered() || cache.replication.is_primary(cx.client) => return Ok(()),
        Lookup::Command(command) => slots::check_command(cache, cx.client, command, cx.request),
        Lookup::Memcache(verb) => proxy::check_memcache(cache, cx, verb),
        Lookup::Invalid(_) => return Ok(()),
    };
    if cache.acl.are_shared
        && let Err(no_lease) = cache.cluster.check_leased()
        && needs_current_users(cache, cx, &checked)
    {
        return Err(if cache.cluster.awaits_lease() { SlotError::Held } else { no_lease });
    }
    checked
}

/// True if a request would reach data or change users, here or by being forwarded. A node without a lease refuses it,
/// because its user may have been deleted. A replica still serves READONLY reads, and any node its operator's commands.
#[cold]
fn needs_current_users(cache: &Cache, cx: Context<'_>, checked: &Result<(), SlotError>) -> bool {
    const WRITES: u64 = flag::WRITE | flag::MAY_REPLICATE | flag::PUBSUB;
    let (session, flags) = (cache.clients.get(cx.client), Flags::of(cache, cx).map_or(0, |flags| flags.any));
    match (cx.prepared.lookup, checked) {
        _ if session.user().is_node() || cache.needs_auth(cx.client) => false,
        (Lookup::Command(command), _) if command.has(flag::CHANGES_USERS) => true,
        (_, Ok(())) if flags & WRITES == 0 && cache.cluster.reads_when_down(&cache.settings) => false,
        (Lookup::Memcache(_), _) => cx.prepared.has_key || flags & WRITES != 0,
        (_, Err(_)) => cache.settings.cluster_proxy || session.is_peer,
        (_, Ok(())) => flags & WRITES != 0 || flags & flag::READONLY != 0 && !cache.is_replica(),
    }
}

fn check_writable(cache: &mut Cache, flags: Flags) -> Result<(), Denial> {
    if is_read_only(cache, flags) { Err(Denial::ReadOnly) } else { check_durable(cache, flags) }
}

fn is_read_only(cache: &Cache, flags: Flags) -> bool {
    cache.is_replica() && cache.settings.replica_read_only && flags.any & flag::WRITE != 0
}

/// A primary refuses writes that it could not persist, or that too few replicas would receive.
fn check_durable(cache: &mut Cache, flags: Flags) -> Result<(), Denial> {
    if !cache.modes.any(cache_mode::WRITES_REFUSED) || cache.is_replica() || flags.any & flag::WRITE == 0 {
        return Ok(());
    }
    // The mode is only updated periodically, so check that the reason for refusing writes still exists.
    refresh_write_error(cache).map_or(Ok(()), |error| Err(Denial::WritesRefused(error)))
}

/// As in Redis, PING fails while a primary's disk makes it refuse writes, so that Sentinel replaces that primary.
fn check_disk(cache: &Cache) -> Result<(), Denial> {
    if !cache.modes.any(cache_mode::WRITES_REFUSED) {
        return Ok(());
    }
    let error = disk_error(cache).filter(|_| !cache.is_replica());
    error
        .or_else(|| has_raft_log_failed(cache).then_some(RAFT_LOG_FAILED))
        .map_or(Ok(()), |error| Err(Denial::WritesRefused(error)))
}

fn check_authenticated(cache: &Cache, client: ClientIndex, flags: Flags) -> Result<(), Denial> {
    if cache.needs_auth(client) && flags.own & flag::NO_AUTH == 0 { Err(Denial::Unauthenticated) } else { Ok(()) }
}

fn check_not_held(cache: &Cache, cx: Context<'_>, flags: Flags) -> Result<(), Denial> {
    if !cache.modes.any(cache_mode::HOLDS) {
        return Ok(());
    }
    if cache.modes.any(cache_mode::BUSY) && flags.own & flag::ALLOW_BUSY == 0 {
        return Err(script_wait(cache, cx.client).map_or(Denial::Busy, Denial::Held));
    }
    let may_change_keys = flags.any & (flag::WRITE | flag::MAY_REPLICATE) != 0
        && flags.own & flag::PUBSUB == 0
        && !cache.replication.is_primary(cx.client);
    let key_wait = may_change_keys.then(|| steps::key_wait(cache, cx)).flatten();
    let wait = pause_wait(cache, flags)
        .or(key_wait)
        .or_else(|| full_accounts::wait_of(cache, cx))
        .or_else(|| full_accounts::removal_wait(cache, cx).filter(|_| !cache.is_removal_checked));
    wait.map_or(Ok(()), |wait| Err(Denial::Held(wait)))
}

/// A transaction is rejected as a whole, at EXEC.
fn check_not_shed(cache: &mut Cache, client: ClientIndex, command: Command, flags: Flags) -> Result<(), Denial> {
    if !cache.modes.any(cache_mode::SHEDDING)
        || flags.any & (flag::EXPENSIVE | flag::RUNS_SCRIPT) == 0
        || command != Command::EXEC && cache.clients.get(client).modes() & mode::TRANSACTION != 0
    {
        return Ok(());
    }
    cache.statistics.counters.overload_rejections += 1;
    Err(Denial::Overloaded)
}

fn pause_wait(cache: &Cache, flags: Flags) -> Option<Wait> {
    let writes = flags.any & (flag::WRITE | flag::MAY_REPLICATE) != 0;
    let is_paused = flags.own & flag::PAUSE_EXEMPT == 0 && cache.pause.is_some_and(|pause| pause.all || writes);
    cache.waits.hold(WaitReason::Pause).filter(|_| is_paused)
}

#[cfg(test)]
mod tests {
    use rig::Rig;

    const NO_REPLICAS: &str = "-NOREPLICAS Not enough good replicas to write.";

    #[test]
    fn authentication_precedes_the_checks_of_the_servers_state() {
        Rig::with(&[("requirepass", "secret"), ("min-replicas-to-write", "1")]).check(&[
            ("SET k v", "-NOAUTH Authentication required."),
            ("GET k", "-NOAUTH Authentication required."),
            ("AUTH secret", "+OK"),
            ("SET k v", NO_REPLICAS),
            ("GET k", "nil"),
            ("EVAL 'return redis.pcall([[set]], [[k]], 1)' 0", NO_REPLICAS),
        ]);
    }

    #[test]
    fn shedding_rejects_only_expensive_commands_and_runs_none_of_them() {
        let overloaded = "-TRYAGAIN The server is overloaded and did not run this command; retry after a delay";
        let aborted = format!("-EXECABORT Transaction discarded because of: {}", &overloaded[1..]);
        let mut rig = Rig::new().alone();
        rig.cache().shed_expensive(true);
        rig.check(&[
            ("SADD s 1", ":1"),
            ("EVAL 'return redis.call([[set]], KEYS[1], 1)' 1 k", overloaded),
            ("SUNIONSTORE k s", overloaded),
            ("ZDIFFSTORE k 1 s", overloaded),
            ("SORT s STORE k", overloaded),
            ("KEYS *", overloaded),
            ("MULTI", "+OK"),
            ("SET k v", "+QUEUED"),
            ("KEYS *", "+QUEUED"),
            ("EXEC", &aborted),
            ("EXISTS k", ":0"),
            ("MULTI", "+OK"),
            ("SET k v", "+QUEUED"),
            ("EXEC", "[+OK]"),
        ]);
        assert_eq!(rig.cache().statistics.counters.overload_rejections, 6);
        rig.cache().shed_expensive(false);
        rig.check(&[("SUNIONSTORE k s", ":1")]);
    }

    #[test]
    fn denied_exec_discards_the_transaction() {
        let mut rig = Rig::new().alone();
        rig.check(&[("MULTI", "+OK"), ("SET k v", "+QUEUED")]);
        rig.change_setting("min-replicas-to-write", "1");
        let aborted = format!("-EXECABORT Transaction discarded because of: {}", &NO_REPLICAS[1..]);
        rig.check(&[("EXEC", &aborted), ("GET k", "nil")]);
    }

    #[test]
    fn ping_succeeds_while_writes_lack_replicas() {
        Rig::with(&[("min-replicas-to-write", "1")]).check(&[("SET k v", NO_REPLICAS), ("PING", "+PONG")]);
    }
}
