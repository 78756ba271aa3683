//! Forwarding of requests to other nodes, for clients that are not cluster-aware.
//!
//! ```text
//! memcached clients                    -> Outcome::OtherNode: the node that owns the key runs the request
//! RESP clients, with cluster-proxy     -> likewise, or Outcome::FanOut for keys on several nodes
//! READONLY clients of a replica        -> likewise, if a key's consistency class rules out the replica's copy
//! another node, for one of its clients -> forwarded once more if the slot has just moved
//! ```
//!
//! Permissions are checked on the client's node, and the other node trusts that. Only a script's commands cannot be
//! checked in advance, so the script of a restricted user is forwarded with that user's name as one more argument.

use std::sync::{Arc, OnceLock};

use interface::spec::{Command, Parts, flag};
use interface::{Call, CommandError};
use protocol::memcache::binary::Header;
use protocol::{Arg, Reply, Request};

use crate::acl::User;
use crate::cluster::SlotError;
use crate::dispatch::{Cache, Context, Effect, Event, Job, JobState, Outcome, owners, pause, slots};
use crate::session::{ClientIndex, mode};
use crate::verbs::{self, Verb};
use crate::wait::{Wait, WaitReason};

/// The most keys of a request that is split among nodes. Its core sends all parts in one tick.
const SPLIT_KEYS_MAX: usize = 100_000;

/// The start of the argument that names the user of a forwarded script.
const USER_MARK: &[u8] = b"\0pinion-user\0";

/// The reply to a forwarded request, shared by the waiting job and the peer link.
#[derive(Clone, Debug, Default)]
pub struct RemoteReply(Arc<OnceLock<Vec<u8>>>);

impl RemoteReply {
    /// The reply, if it has arrived.
    pub(super) fn get(&self) -> Option<&[u8]> {
        self.0.get().map(Vec::as_slice)
    }

    /// Stores the reply.
    pub fn set(&self, reply: &[u8]) {
        // Each request gets only one reply, so `set` cannot fail.
        let _ = self.0.set(reply.to_vec());
    }
}

impl Event for RemoteReply {
    fn poll(&mut self, _: &mut Cache, _: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let Some(bytes) = self.get() else { return JobState::Waits(Wait::new(WaitReason::Node)) };
        reply.raw(bytes);
        JobState::Done
    }

    fn has_arrived(&self, _: &Cache) -> bool {
        self.get().is_some()
    }
}

impl PartialEq for RemoteReply {
    fn eq(&self, other: &RemoteReply) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for RemoteReply {}

impl Cache {
    /// Records that a forwarded request was answered or abandoned.
    pub fn end_forward(&mut self, epoch: u64) {
        let Some(membership) = &mut self.cluster.membership else { return };
        if epoch == membership.cluster_state.view.epoch() {
            return membership.forwards -= 1;
        }
        membership.older_forwards -= 1;
        if membership.older_forwards == 0 {
            slots::refresh_open_slots(self);
        }
    }
}

/// Forwards a command that this node does not serve, if proxying applies to it and its client.
pub(super) fn try_forward(
    cache: &mut Cache,
    cx: Context<'_>,
    command: Command,
    slot_error: &SlotError,
    reply: &mut Reply<'_>,
) -> Option<Outcome> {
    const LOCAL: u64 = flag::BLOCKING | flag::NEEDS_SESSION | flag::PUBSUB | flag::NO_QUEUE;
    let Context { client, request, .. } = cx;
    let session = cache.clients.get(client);
    let is_bound = session.modes() & (mode::TRANSACTION | mode::TRACKING) != 0;
    // Only a consistency class keeps a replica from serving such a read.
    let is_too_stale = session.reads_replicas
        && command.spec().flags & flag::WRITE == 0
        && matches!(slot_error, SlotError::Moved { node, .. } if cache.cluster.has_copy_of(*node));
    let is_wanted = if session.is_peer { session.may_relay } else { cache.settings.cluster_proxy || is_too_stale };
    // VGET with options may block, which would delay all other requests on the shared connection to that node.
    let may_wait = command == Command::VGET && request.len() > 2;
    if !is_wanted || is_bound || may_wait || command.spec().flags & LOCAL != 0 {
        return None;
    }
    // A client's own last argument must not be taken for the name.
    let names_user = command.spec().flags & flag::RUNS_SCRIPT != 0
        && (session.user().is_restricted() || !session.is_peer && named_user(request).is_some());
    note_write(cache, cx, command, slot_error);
    match slot_error {
        // The other node may run an older version, which would give the script all permissions.
        SlotError::Moved { .. } if names_user && cache.acl.table.version == 0 => None,
        SlotError::Moved { node, .. } if names_user => {
            let (mut words, reply) = (args_of(request), RemoteReply::default());
            words.push([USER_MARK, cache.clients.get(client).user().name().as_bytes()].concat());
            owners::begin_remote(cache, client, command);
            let job = Job::event(reply.clone());
            cache.effects.push(Effect::Forward {
                client,
                node: *node,
                words,
                is_memcache: false,
                is_silent: false,
                reply,
            });
            Some(Outcome::Job(Box::new(job)))
        }
        SlotError::Moved { node, .. } => {
            owners::begin_remote(cache, client, command);
            Some(Outcome::OtherNode { node: *node, is_silent: false })
        }
        SlotError::CrossSlot if command.spec().parts != Parts::Whole => {
            let writes = command.spec().flags & flag::WRITE != 0;
            let keys = request.args()[usize::from(command.shape().first_key)..].iter();
            if keys.len() > SPLIT_KEYS_MAX {
                let why = format!("ERR a request across slots can have up to {SPLIT_KEYS_MAX} keys");
                cache.reply_error(&CommandError::new(why), reply);
                return Some(Outcome::Done);
            }
            for slot in keys.map(|key| keyspace::slot(key.bytes())) {
                match cache.cluster.check_slot(&cache.settings, slot, false, writes, false) {
                    Err(SlotError::Held) => return Some(pause::hold(cache, cx, Wait::new(WaitReason::Slot))),
                    Err(SlotError::Refused(error)) => {
                        cache.reply_error(&error, reply);
                        return Some(Outcome::Done);
                    }
                    Ok(()) | Err(SlotError::CrossSlot | SlotError::Moved { .. }) => {}
                }
            }
            Some(owners::fan_out(cache, client, command, reply, request))
        }
        SlotError::CrossSlot | SlotError::Refused(_) | SlotError::Held => None,
    }
}

/// Refuses a WAIT or WAITAOF that would confirm writes which other nodes have run.
pub fn check_wait(cache: &mut Cache, call: &Call<'_>) -> Result<(), CommandError> {
    const FORWARDED: CommandError =
        CommandError::text("ERR cannot wait for writes that cluster-proxy has forwarded; send them to their own node");
    if std::mem::take(&mut cache.clients.get_mut(call.client).has_forwarded_write) { Err(FORWARDED) } else { Ok(()) }
}

/// Records for `check_wait` that a command may write on another node.
fn note_write(cache: &mut Cache, cx: Context<'_>, command: Command, slot_error: &SlotError) {
    let spec = command.spec();
    let may_write = spec.flags & (flag::WRITE | flag::RUNS_SCRIPT) != 0 && spec.flags & flag::READONLY == 0;
    let is_split = matches!(slot_error, SlotError::CrossSlot) && spec.parts != Parts::Whole;
    let session = cache.clients.get_mut(cx.client);
    session.has_forwarded_write |=
        may_write && !session.is_peer && (is_split || matches!(slot_error, SlotError::Moved { .. }));
}

/// A script's own arguments, and the user whose permissions it has; `None` if that user is unrestricted.
pub(super) fn script_caller<'r>(
    cache: &Cache,
    call: &Call<'r>,
) -> Result<(Request<'r>, Option<Arc<User>>), CommandError> {
    const UNKNOWN: CommandError = CommandError::text("NOPERM The node that serves the keys does not know this user");
    let (session, args) = (cache.clients.get(call.client), call.request.args());
    let (request, user) = match named_user(call.request).filter(|_| session.is_peer) {
        None => (call.request, session.user()),
        Some(_) if session.user().is_restricted() => return Err(UNKNOWN),
        Some(name) => (Request::new(&args[..args.len() - 1]), cache.acl.users.get(name).ok_or(UNKNOWN)?),
    };
    Ok((request, user.is_restricted().then(|| Arc::clone(user))))
}

/// The name in the last argument of a script, after the script and the number of keys.
pub(super) fn named_user(request: Request<'_>) -> Option<&[u8]> {
    request.args().get(3..)?.last()?.bytes().strip_prefix(USER_MARK)
}

pub(super) fn args_of(request: Request<'_>) -> Vec<Vec<u8>> {
    request.args().iter().map(|arg| arg.bytes().to_vec()).collect()
}

/// The keys by which a memcached request is routed to a node; `None` if it is always answered locally.
fn memcache_keys<'r>(cache: &Cache, cx: Context<'r>, verb: Verb) -> Option<&'r [Arg<'r>]> {
    let Context { client, prepared, request } = cx;
    let (first, words_min) = verb.shape();
    if !prepared.has_key || request.len() < words_min && Header::of(request).is_none() || cache.needs_auth(client) {
        return None;
    }
    let words = &request.args()[verbs::keys_of(verb, request).unwrap_or(first..first + 1)];
    (verbs::are_keys_valid(words) && verbs::is_well_formed(verb, request)).then_some(words)
}

/// With `cluster-proxy`, loads a script on the other nodes too, since clients may call it for any key.
pub(crate) fn share_script(cache: &mut Cache, call: &Call<'_>) {
    if cache.settings.cluster_proxy {
        broadcast(cache, call);
    }
}

/// Sends a command to all other nodes, unless it came from one.
pub fn broadcast(cache: &mut Cache, call: &Call<'_>) {
    let is_own = !cache.clients.get(call.client).is_peer && !cache.is_replicated(call);
    if is_own
        && cache.cluster.membership.as_ref().is_some_and(|membership| membership.cluster_state.view.nodes().len() > 1)
    {
        let words = args_of(call.request);
        cache.effects.push(Effect::Broadcast(words));
    }
}

/// Checks that this node serves all keys of a memcached request.
/// Any other error takes precedence over `Moved`, unless the request cannot be forwarded.
pub(super) fn check_memcache(cache: &Cache, cx: Context<'_>, verb: Verb) -> Result<(), SlotError> {
    cache.cluster.check_keyless(!cx.prepared.has_key && verb.writes())?;
    let mut result = Ok(());
    for key in memcache_keys(cache, cx, verb).unwrap_or_default() {
        let may_be_stale = cache.cluster.reads_when_down(&cache.settings)
            && cache.cluster.classes().is_none_or(|classes| classes.bound_ms(key.bytes()).is_none());
        match cache.cluster.check_slot(&cache.settings, keyspace::slot(key.bytes()), false, verb.writes(), may_be_stale)
        {
            Err(moved @ SlotError::Moved { .. }) if cache.clients.get(cx.client).may_forward() => result = Err(moved),
            checked => checked?,
        }
    }
    result
}

/// Forwards a memcached request that failed `check_memcache`, or replies with the error.
pub(super) fn forward_memcache(
    cache: &mut Cache,
    cx: Context<'_>,
    verb: Verb,
    slot_error: SlotError,
    reply: &mut Reply<'_>,
) -> Outcome {
    let is_silent = verbs::is_silent(verb, protocol::memcache::split_value(cx.request).0);
    let line = match (slot_error, verbs::keys_of(verb, cx.request)) {
        (SlotError::Moved { .. }, _) if !cache.clients.get(cx.client).may_forward() => {
            "SERVER_ERROR another node serves the key, try again".to_owned()
        }
        (SlotError::Moved { node, .. }, None) => {
            cache.clients.get_mut(cx.client).note_request(cache.dataset.now.mono_us);
            return Outcome::OtherNode { node, is_silent };
        }
        (SlotError::Moved { .. }, Some(keys)) if keys.len() > SPLIT_KEYS_MAX => {
            format!("SERVER_ERROR the keys are on several nodes: ask for {SPLIT_KEYS_MAX} at a time")
        }
        (SlotError::Moved { .. }, Some(_)) => return owners::fan_out_memcache(cache, cx.client, verb.shape().0),
        (slot_error, _) => {
            let error = slot_error.into_error(&cache.cluster, &cache.settings, false);
            format!("SERVER_ERROR {}", error.as_str().split_once(' ').map_or("", |(_, why)| why))
        }
    };
    if is_silent {
        cache.effects.incidents.note_unseen_failure();
    } else {
        reply.memcache_status(Header::of(cx.request), line.as_bytes());
    }
    Outcome::Done
}
