//! Applies users to sessions: logging in, recording denials, and what a changed user means for its connections.
//!
//! Invariants
//! - Every session has a user. If that user is restricted, so is the session's mode.
//! - A core applies a change before it serves another tick. It closes the connections of deleted users, and those that
//!   receive what their user may no longer see.
//! - A node without a lease may have accepted a login that its cluster had already revoked. So a change that reaches
//!   such a node also closes the connections whose login it might refuse. A node gets a lease only after that.

use std::sync::Arc;

use cluster::NodeId;
use interface::CommandError;
use interface::spec::Command;
use keyspace::CoreSet;
use protocol::memcache::binary::{Header, Status};
use protocol::{Arg, Reply, Request};

use crate::acl::{Credential, LogEntry, NODE_NAME_PREFIX, NODE_USER, Reason, User, UserChange, Violation, equivalent};
use crate::dispatch::{Cache, Context, Effect, Event, FILE_POLL_US, JobState, Lookup, Outcome, blocking};
use crate::session::{ClientIndex, OwnedRequest, Session, SubscriptionKind, TrackingMode, mode};
use crate::stats::Incident;
use crate::verbs::Verb;
use crate::wait::{Wait, WaitReason};

impl Cache {
    /// Logs a client in without a password, as the first enabled user among the `names` in its certificate. If there is
    /// none, it records the failure, and the client stays like one that has no certificate.
    pub fn log_in_as(&mut self, client: ClientIndex, names: &[String]) {
        let user = names.iter().find_map(|name| self.acl.users.get(name.as_bytes()).filter(|user| user.is_on()));
        match user.cloned() {
            Some(user) => self.clients.get_mut(client).log_in(user),
            None => {
                let name = names.first().map_or(&[][..], String::as_bytes);
                note_failed_login(self, client, Credential::Certificate, b"", name);
            }
        }
    }

    /// Gives one of the server's own connections all permissions, whatever the users are.
    pub fn trust(&mut self, client: ClientIndex) {
        self.clients.get_mut(client).log_in(Arc::clone(&self.acl.node));
    }

    /// Applies `rename-command` to the requests with keys of a new memcached client.
    pub fn hide_renamed_verbs(&mut self, client: ClientIndex) {
        let renames = &self.settings.rename_command;
        let hides = [
            Command::APPEND,
            Command::DECRBY,
            Command::DEL,
            Command::EXPIRE,
            Command::GET,
            Command::GETEX,
            Command::INCRBY,
            Command::SET,
        ]
        .into_iter()
        .any(|it| renames.hides(it));
        self.clients.get_mut(client).set_mode(mode::HIDES_VERBS, hides);
    }

    /// Makes a client's next request close its connection, unless it logs in as a node of the cluster.
    pub fn put_in_reserve(&mut self, client: ClientIndex) {
        self.clients.get_mut(client).set_mode(mode::IN_RESERVE, true);
    }

    /// True from `put_in_reserve` until the client has logged in as a node.
    pub fn is_in_reserve(&self, client: ClientIndex) -> bool {
        self.clients.get(client).modes() & mode::IN_RESERVE != 0
    }

    /// True if new clients must authenticate, because the default user has a password or is off.
    #[inline]
    pub fn requires_auth(&self) -> bool {
        self.acl.requires_auth
    }

    /// True if there is a password, or another user than the default one.
    pub(crate) fn has_logins(&self) -> bool {
        self.requires_auth() || self.acl.users.names().len() > 1
    }

    /// True if a client must authenticate first. Removing the password also admits clients that connected earlier.
    #[inline]
    pub fn needs_auth(&self, client: ClientIndex) -> bool {
        self.acl.requires_auth && !self.clients.get(client).is_authenticated()
    }
}

/// Logs a client in with a password. `command` is the name under which ACL LOG records a failure.
pub fn authenticate(
    cache: &mut Cache,
    client: ClientIndex,
    command: &[u8],
    [name, password]: [&[u8]; 2],
) -> Result<(), CommandError> {
    const WRONG: CommandError = CommandError::text("WRONGPASS invalid username-password pair or user is disabled.");
    if name == NODE_USER.as_bytes() && cache.acl.shared.is_secret(password) {
        cache.trust(client);
        return Ok(());
    }
    if let Some(user) = cache.acl.users.authenticate(name, password) {
        cache.clients.get_mut(client).log_in(Arc::clone(user));
        return Ok(());
    }
    note_failed_login(cache, client, Credential::Password, command, name);
    Err(WRONG)
}

/// Reports a session's failed login in the log, INFO and ACL LOG.
fn note_failed_login(cache: &mut Cache, client: ClientIndex, credential: Credential, command: &[u8], name: &[u8]) {
    let counters = &mut cache.statistics.counters;
    let (incident, counter) = match credential {
        Credential::Password => (Incident::WrongPassword, &mut counters.acl_denied_auth),
        Credential::Certificate => (Incident::UnknownCertificate, &mut counters.acl_denied_certificate),
    };
    *counter += 1;
    cache.note_incident(incident, client);
    let session = cache.clients.get(client);
    add_to_log(cache, LogEntry::new(credential.reason(), context_of(session), command, name, session.line(cache.now)));
}

/// Takes a client out of the reserve if its request is a node's valid login. Returns false otherwise.
#[cold]
pub(super) fn leave_reserve(cache: &mut Cache, Context { client, prepared, request }: Context<'_>) -> bool {
    let is_login = prepared.is(Command::AUTH) && request.len() == 3 && request.arg(1) == NODE_USER.as_bytes();
    let is_node = is_login && cache.acl.shared.is_secret(request.arg(2));
    if is_login && !is_node {
        note_failed_login(cache, client, Credential::Password, b"AUTH", NODE_USER.as_bytes());
    }
    cache.clients.get_mut(client).set_mode(mode::IN_RESERVE, !is_node);
    is_node
}

/// Returns a client to the state of a new connection.
pub fn log_out(cache: &mut Cache, client: ClientIndex) {
    let session = cache.clients.get_mut(client);
    session.set_user(Arc::clone(cache.acl.default_user()));
    session.set_mode(mode::UNAUTHENTICATED, cache.acl.requires_auth);
}

/// Checks a request against its client's user. Invalid requests pass, since they have errors of their own.
#[inline]
pub(super) fn check(cache: &Cache, cx: Context<'_>) -> Result<(), Violation> {
    check_in(cache, cx, cache.clients.get(cx.client).database())
}

/// Like `check`, for a request that will run in `database`.
#[inline]
pub(super) fn check_in(cache: &Cache, cx: Context<'_>, database: usize) -> Result<(), Violation> {
    let (user, args) = (cache.clients.get(cx.client).user(), cx.request.args());
    match cx.prepared.lookup {
        Lookup::Command(command) => user.check(command, args, database),
        Lookup::Memcache(verb) => check_memcache(cache, cx.client, verb, args),
        Lookup::Invalid(_) => Ok(()),
    }
}

/// Checks a memcached request against `rename-command` and its client's user.
pub(crate) fn check_memcache(
    cache: &Cache,
    client: ClientIndex,
    verb: Verb,
    args: &[Arg<'_>],
) -> Result<(), Violation> {
    let session = cache.clients.get(client);
    if session.modes() & mode::HIDES_VERBS != 0
        && let Some((command, _)) = equivalent(verb, args)
        && cache.settings.rename_command.hides(command)
    {
        return Err(Violation::of(command));
    }
    session.user().check_memcache(verb, args)
}

/// Records that a client's request was denied, and returns the error reply.
#[cold]
pub(crate) fn deny(cache: &mut Cache, client: ClientIndex, violation: Violation, args: &[Arg<'_>]) -> CommandError {
    cache.clients.get_mut(client).set_last_command(violation.command);
    let session = cache.clients.get(client);
    let (user, context, line) = (Arc::clone(session.user()), context_of(session), session.line(cache.now));
    record(cache, &user, (context, line), violation, args);
    violation.error(&user)
}

/// Replies to a queued command that its user may no longer run.
#[cold]
pub(super) fn deny_queued(cache: &mut Cache, cx: Context<'_>, violation: Violation, reply: &mut Reply<'_>) {
    cache.clients.get_mut(cx.client).set_last_command(Command::EXEC);
    let session = cache.clients.get(cx.client);
    let (user, line) = (Arc::clone(session.user()), session.line(cache.now));
    record(cache, &user, ("multi", line), violation, cx.request.args());
    cache.statistics.rejected[violation.command.index()] += 1;
    let why = match violation.reason {
        Reason::Database => "no permission",
        Reason::Command => "no permission to execute the command or subcommand",
        Reason::Key | Reason::SortBy | Reason::SortGet => "no permission to touch the specified keys",
        Reason::Channel => "no permission to access one of the channels used as arguments",
    };
    let error = CommandError::new(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command \
         is no longer allowed for the following reason: {why}"
    ));
    cache.reply_error(&error, reply);
}

/// Records that a script's command was denied, and returns the error that `redis.call` raises.
#[cold]
pub(super) fn deny_in_script(
    cache: &mut Cache,
    (user, client_id): (&User, u64),
    violation: Violation,
    request: Request<'_>,
) -> CommandError {
    let home = cache.clients.core_of(client_id);
    if home == cache.shards.core() {
        record_in_script(cache, (user, client_id), violation, request);
    } else {
        // Only the client's core knows its address and name.
        let (user, request) = (user.clone(), OwnedRequest::new(request));
        cache.effects.run_on(CoreSet::only(home), move |cache| {
            request.with(|request| record_in_script(cache, (&user, client_id), violation, request));
        });
    }
    CommandError::new(format!("ERR ACL failure in script: {}", violation.text(user, None)))
}

fn record_in_script(cache: &mut Cache, (user, client_id): (&User, u64), violation: Violation, request: Request<'_>) {
    // The client of a slow script may have disconnected.
    let line = cache.clients.by_id(client_id).map(|client| cache.clients.get(client).line(cache.now));
    record(cache, user, ("lua", line.unwrap_or_default()), violation, request.args());
}

/// Applies the users in effect to this core's sessions, if they have changed.
#[cold]
pub fn refresh(cache: &mut Cache) {
    if !cache.acl.is_stale() {
        return;
    }
    let before = Arc::clone(&cache.acl.table);
    cache.acl.refresh();
    if before.version > 0 && !before.secrets().eq(cache.acl.table.secrets()) {
        close_former_nodes(cache);
    }
    let may_be_late = cache.acl.are_shared && lacks_lease(cache);
    let current = |user: &User| cache.acl.users.get(user.name().as_bytes()).filter(|it| it.is_same(user)).cloned();
    let sessions = cache.clients.iter().filter(|(_, session)| !session.user().is_node());
    let changed = sessions.map(|(client, session)| (client, current(session.user()), session.user()));
    let changed = changed.filter(|(_, new, old)| !new.as_ref().is_some_and(|new| Arc::ptr_eq(new, old)));
    for (client, user) in changed.map(|(client, new, _)| (client, new)).collect::<Vec<_>>() {
        let session = cache.clients.get(client);
        let is_revoked =
            |user: &User| may_be_late && session.is_authenticated() && !user.keeps_logins_of(session.user());
        let user = user.filter(|user| !is_revoked(user));
        let may_stay = user.as_ref().is_some_and(|user| may_keep_receiving(cache, session, user));
        let user = user.unwrap_or_else(|| Arc::new(session.user().deleted()));
        cache.clients.get_mut(client).set_user(user);
        blocking::unblock_if_denied(cache, client);
        if !may_stay {
            close(cache, client);
        }
    }
    cache.acl.confirm();
    if cache.is_clustered() && cache.shards.core().index() == 0 {
        // Only the first core polls often. The others may be asleep, and the cluster waits for all.
        cache.run_on_other_cores(refresh);
    }
}

/// Closes the connections of nodes that are not members. A login must not outlast the secret that it used.
fn close_former_nodes(cache: &mut Cache) {
    let Some(state) = cache.cluster.clustering().map(|it| it.cluster_state()) else { return };
    let node_of = |session: &Session| NodeId::parse(session.name().strip_prefix(NODE_NAME_PREFIX)?);
    let is_former = |session| node_of(session).is_some_and(|id| state.view.node(id).is_none());
    let former = cache.clients.iter().filter(|(_, session)| is_former(session)).map(|(client, _)| client);
    for client in Vec::from_iter(former) {
        close(cache, client);
    }
}

/// True if a client's login may rest on other users than the cluster's: this node has missed a change, or may yet join
/// another cluster. Other nodes are exempt once they have a secret to log in with.
pub fn is_login_unconfirmed(cache: &Cache, client: ClientIndex) -> bool {
    let may_yet_join = cache.cluster.clustering().is_some_and(|it| it.cluster_state().view.assigned_slots() == 0);
    !cache.clients.get(client).user().is_node() && (may_yet_join || cache.acl.table.version > 0 && lacks_lease(cache))
}

/// True if this node's cluster may confirm a change of the users without it.
fn lacks_lease(cache: &Cache) -> bool {
    cache.cluster.clustering().is_some_and(|it| it.leased_until_us() <= cache.now.mono_us)
}

/// Starts a change of the users by `client`, whose own connection then stays open until `end_change`.
pub fn begin_change(cache: &mut Cache, client: ClientIndex) {
    cache.clients.get_mut(client).closes_after_acl_reply.get_or_insert(false);
}

/// Replies to a command that has changed the users. True if the connection must be closed after the reply.
pub fn end_change(
    cache: &mut Cache,
    client: ClientIndex,
    command: Command,
    outcome: &Result<usize, String>,
    reply: &mut Reply<'_>,
) -> bool {
    match outcome {
        Ok(deleted) if command == Command::ACL_DELUSER => reply.integer(*deleted as i64),
        Ok(_) => reply.ok(),
        Err(error) => {
            cache.statistics.failed(command);
            cache.reply_error(&CommandError::new(error.clone()), reply);
        }
    }
    cache.clients.get_mut(client).closes_after_acl_reply.take() == Some(true)
}

/// A command that replies once the cluster has confirmed or refused its change of the users.
#[derive(Debug)]
pub struct UserChangeWait(pub Command, pub UserChange);

impl Event for UserChangeWait {
    fn poll(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        match self.1.outcome().map(|outcome| end_change(cache, client, self.0, outcome, reply)) {
            Some(true) => JobState::Close,
            Some(false) => JobState::Done,
            None => JobState::Waits(Wait::new(WaitReason::Node).retry_at(cache.now.mono_us + FILE_POLL_US)),
        }
    }
}

/// Closes a connection. One that is changing the users gets its reply first.
fn close(cache: &mut Cache, client: ClientIndex) {
    cache.stop_pushes(client);
    match &mut cache.clients.get_mut(client).closes_after_acl_reply {
        Some(closes) => *closes = true,
        None => cache.effects.push(Effect::Close(client)),
    }
}

/// True if `user` may see what a session receives without asking: messages, invalidations by prefix, and MONITOR.
fn may_keep_receiving(cache: &Cache, session: &Session, user: &User) -> bool {
    let has_channels = session.subscriptions.subscriber.is_none_or(|subscriber| {
        SubscriptionKind::ALL.into_iter().all(|kind| {
            let mut names = cache.pubsub.table.names(subscriber, kind);
            names.all(|name| user.may_stay_subscribed(&name.bytes, kind == SubscriptionKind::Pattern))
        })
    });
    let broadcast = session.tracking.as_ref().filter(|tracking| tracking.scope == TrackingMode::Broadcast);
    // A node that has logged in with a password reconnects, with the cluster's secret by now.
    let is_demoted_node = session.is_peer && user.is_restricted() && !session.user().is_restricted();
    has_channels
        && !is_demoted_node
        && broadcast.is_none_or(|tracking| tracking.prefixes.iter().all(|prefix| user.may_read_prefix(prefix)))
        && (!session.is_monitor || user.check(Command::MONITOR, &[], session.database()).is_ok())
}

fn context_of(session: &Session) -> &'static str {
    if session.modes() & mode::TRANSACTION != 0 { "multi" } else { "toplevel" }
}

/// Counts a denial and adds it to ACL LOG, with its context and its client's line.
fn record(
    cache: &mut Cache,
    user: &User,
    (context, line): (&'static str, String),
    violation: Violation,
    args: &[Arg<'_>],
) {
    let counters = &mut cache.statistics.counters;
    let (reason, counter) = match violation.reason {
        Reason::Database => ("database", &mut counters.acl_denied_database),
        Reason::Command => ("command", &mut counters.acl_denied_command),
        Reason::Key | Reason::SortBy | Reason::SortGet => ("key", &mut counters.acl_denied_key),
        Reason::Channel => ("channel", &mut counters.acl_denied_channel),
    };
    *counter += 1;
    add_to_log(cache, LogEntry::new(reason, context, violation.object(args), user.name().as_bytes(), line));
}

fn add_to_log(cache: &Cache, entry: LogEntry) {
    cache.acl.shared.log().add(entry, cache.clock_ms(), cache.settings.acllog_max_len as usize);
}

/// Refuses a binary memcached request for lack of a login or a permission. Clients take the error of a quiet read for
/// the end of their multi-get, and would match the responses after it to later requests, so its connection is closed.
pub(crate) fn deny_binary(header: Header, reply: &mut Reply<'_>) -> Outcome {
    reply.binary_status(header.always_answered(), Status::AUTH_ERROR);
    if header.is_quiet_read() { Outcome::Close } else { Outcome::Done }
}
