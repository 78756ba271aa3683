//! Client sessions, one per connection, and their CLIENT LIST output.
//!
//! Invariant: a `ClientIndex` is valid from `connect` to `disconnect`. Client ids are never reused.
//!
//! The server owns the sockets and buffers, and reports their sizes in `Session::buffers`.

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Arc;

use hashbrown::{HashMap, HashTable};
use interface::ClientIndex;
use interface::spec::{Command, keys};
use interface::time::Now;
use item::Keyspace;
use keyspace::{CoreId, DATABASE_COUNT};
use protocol::{Arg, Version};
use slab::Slab;

use super::activity::Activity;
use crate::acl::User;
use crate::session::{ClientTracking, OwnedRequest, StatsNeeded, Subscriptions, TrackingMode, Transaction, Watch};
use crate::wait::Wait;

/// The addresses of a connection.
#[derive(Clone, Debug, Default)]
pub struct ClientOrigin {
    /// The peer, as in `127.0.0.1:50000`; the path and `:0` for a unix socket.
    pub address: String,
    /// Our end of the connection.
    pub local_address: String,
    /// File descriptor.
    pub fd: i32,
    /// The client has connected to a TLS port, so it is sent to the TLS ports of other nodes.
    pub is_tls_port: bool,
}

impl ClientOrigin {
    /// The local IP address; `None` for a unix socket or an unspecified address.
    pub fn local_ip(&self) -> Option<String> {
        let address: SocketAddr = self.local_address.parse().ok()?;
        let ip = address.ip().to_canonical();
        (!ip.is_unspecified()).then(|| ip.to_string())
    }

    /// True if the peer is on this host.
    pub fn is_local(&self) -> bool {
        let is_loopback = |address: SocketAddr| address.ip().to_canonical().is_loopback();
        self.address.starts_with('/') || self.address.parse().is_ok_and(is_loopback)
    }
}

/// The buffer usage of a connection, in bytes unless noted.
#[derive(Clone, Copy, Debug, Default)]
pub struct BufferStats {
    /// Received and not yet executed.
    pub query_bytes: usize,
    /// Room left in the receive buffer.
    pub query_free_bytes: usize,
    /// Small replies not yet sent.
    pub output_bytes: usize,
    /// Number of large values not yet sent.
    pub output_values: usize,
    /// Total size of the large values not yet sent.
    pub output_value_bytes: usize,
    /// Everything that is allocated for the connection.
    pub total_bytes: usize,
    /// Received since it connected.
    pub received_bytes: u64,
    /// Sent since it connected.
    pub sent_bytes: u64,
}

/// Flags that send a client's commands to the slow path. They share one word, so ordinary clients pay a single test.
pub mod mode {
    interface::mode_bits! {
        /// The client has not authenticated.
        UNAUTHENTICATED = 0;
        /// Between MULTI and EXEC.
        TRANSACTION = 1;
        /// CLIENT REPLY OFF.
        SILENT = 2;
        /// CLIENT REPLY SKIP: the next command.
        SKIP_NEXT = 3;
        /// CLIENT REPLY SKIP: this command.
        SKIPPED = 4;
        /// CLIENT NO-TOUCH.
        NO_TOUCH = 5;
        /// The client has subscriptions.
        SUBSCRIBED = 6;
        /// CLIENT TRACKING.
        TRACKING = 7;
        /// The client's user may not send every request.
        RESTRICTED = 8;
        /// The client was admitted beyond `maxclients`, and may only log in as a node of the cluster.
        IN_RESERVE = 9;
        /// A memcached client, while `rename-command` hides the equivalent of some request with keys.
        HIDES_VERBS = 10;
    }
}

/// One client's state between commands.
#[derive(Debug)]
pub struct Session {
    database: u8,
    modes: u32,
    user: Arc<User>,
    version: Version,
    last_command: Option<Command>,
    active_us: u64,
    id: u64,
    connected_us: u64,
    origin: ClientOrigin,
    name: Box<str>,
    library_name: Box<str>,
    library_version: Box<str>,
    commands: u64,
    pub(super) activity: Cell<Activity>,
    transaction: Option<Box<Transaction>>,
    waiting: Option<BlockedOn>,
    was_unblocked: Option<UnblockReason>,
    /// What its next request waits for, and since when, in monotonic microseconds.
    wait: Option<(Wait, u64)>,
    /// What `option_bytes` was at the last `Clients::recount`.
    counted_bytes: usize,
    /// The watched keys.
    pub(crate) watches: HashTable<Watch>,
    /// The memory of `watches`.
    pub(crate) watch_bytes: usize,
    /// The client runs MONITOR.
    pub(crate) is_monitor: bool,
    /// Its pub/sub subscriptions.
    pub(crate) subscriptions: Subscriptions,
    /// Its CLIENT TRACKING options, if tracking is on.
    pub tracking: Option<Box<ClientTracking>>,
    /// The client is another node of the cluster.
    pub is_peer: bool,
    /// The client is another node that forwards its own clients' requests, and this node may forward them once more.
    pub may_relay: bool,
    /// READONLY: the client accepts reads from a replica.
    pub reads_replicas: bool,
    /// A write has gone to another node since its last WAIT or WAITAOF.
    pub(crate) has_forwarded_write: bool,
    /// CLIENT NO-EVICT. Only reported, since clients are never evicted.
    pub is_no_evict: bool,
    /// Set while the client waits for a change of the users: whether the change closes its own connection.
    pub(crate) closes_after_acl_reply: Option<bool>,
    /// It has sent `CLIENT CAPA redirect`.
    pub accepts_redirects: bool,
    /// Kept up to date by the server, for CLIENT LIST.
    pub buffers: BufferStats,
    /// The server's number for the connection.
    pub connection: u32,
}

/// What a blocked client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockedOn {
    /// The end of a pause.
    Pause,
    /// Acknowledgements, as in WAIT.
    Replicas,
    /// Data in a key, as in BLPOP.
    Keys,
}

/// Why a client was unblocked from outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnblockReason {
    /// CLIENT UNBLOCK TIMEOUT.
    Timeout,
    /// CLIENT UNBLOCK ERROR.
    Error,
    /// This server has become a replica.
    Demoted,
    /// The keys have moved to another node.
    Moved,
    /// Its user may no longer run the command.
    Denied,
}

impl Session {
    /// The client id, unique within the process and starting at 1.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The RESP version of its replies.
    #[inline]
    pub fn version(&self) -> Version {
        self.version
    }

    /// True once the client may run commands.
    #[inline]
    pub fn is_authenticated(&self) -> bool {
        self.modes & mode::UNAUTHENTICATED == 0
    }

    /// Its user, which is the default user until it authenticates.
    #[inline]
    pub fn user(&self) -> &Arc<User> {
        &self.user
    }

    /// Replaces its user, without authenticating it.
    pub(crate) fn set_user(&mut self, user: Arc<User>) {
        self.set_mode(mode::RESTRICTED, user.is_restricted());
        self.user = user;
    }

    /// Authenticates it as `user`.
    pub(crate) fn log_in(&mut self, user: Arc<User>) {
        self.set_user(user);
        self.set_mode(mode::UNAUTHENTICATED, false);
    }

    /// Bits of `mode`; usually 0.
    #[inline]
    pub fn modes(&self) -> u32 {
        self.modes
    }

    /// Sets or clears bits of `mode`.
    pub fn set_mode(&mut self, bits: u32, on: bool) {
        if on {
            self.modes |= bits;
        } else {
            self.modes &= !bits;
        }
    }

    /// True under CLIENT NO-TOUCH.
    #[inline]
    pub fn is_no_touch(&self) -> bool {
        self.modes & mode::NO_TOUCH != 0
    }

    /// The memory of its open transaction and of its watches, in bytes.
    pub(crate) fn transaction_bytes(&self) -> usize {
        self.transaction.as_ref().map_or(0, |transaction| transaction.held_bytes()) + self.watch_bytes
    }

    /// The slots of the keys that it watches.
    pub(crate) fn watched_slots(&self) -> impl Iterator<Item = u16> {
        self.watches.iter().map(Watch::slot)
    }

    /// The keys that it watches, with their keyspaces.
    pub(crate) fn watched_keys(&self) -> Vec<(Keyspace, Vec<u8>)> {
        self.watches.iter().map(Watch::named).collect()
    }

    /// The database it has selected.
    #[inline]
    pub fn database(&self) -> usize {
        usize::from(self.database)
    }

    /// True if it is another node of the cluster.
    pub fn is_peer(&self) -> bool {
        self.is_peer
    }

    /// False for a peer whose requests must not be forwarded again.
    pub(crate) fn may_forward(&self) -> bool {
        !self.is_peer || self.may_relay
    }

    /// True while it waits for its change of the users.
    pub fn is_changing_users(&self) -> bool {
        self.closes_after_acl_reply.is_some()
    }

    /// True if it runs MONITOR.
    pub fn is_monitor(&self) -> bool {
        self.is_monitor
    }

    /// True if it has subscriptions.
    pub fn is_subscriber(&self) -> bool {
        self.subscriptions.is_any()
    }

    /// True if client tracking records the keys that the running command reads.
    #[inline]
    pub(crate) fn tracks_reads(&self) -> bool {
        self.modes & mode::TRACKING != 0 && self.tracking.as_ref().is_some_and(|tracking| tracking.tracks_reads())
    }

    /// True for a RESP2 subscriber. It may run few commands, because it cannot distinguish messages from replies.
    pub fn is_in_subscriber_mode(&self) -> bool {
        self.modes & mode::SUBSCRIBED != 0 && self.version == Version::Resp2
    }

    /// When it last sent a command, in monotonic microseconds.
    pub fn active_us(&self) -> u64 {
        self.active_us
    }

    /// The addresses of its connection.
    pub fn origin(&self) -> &ClientOrigin {
        &self.origin
    }

    /// The name given by CLIENT SETNAME, or empty.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Records the start of a command.
    #[inline]
    pub(crate) fn begin(&mut self, command: Command, mono_us: u64) {
        self.last_command = Some(command);
        self.active_us = mono_us;
        self.commands += 1;
    }

    /// Restores the command that CLIENT LIST shows as the last one, after nested commands have overwritten it.
    pub(crate) fn set_last_command(&mut self, command: Command) {
        self.last_command = Some(command);
    }

    /// Undoes `begin` for a command that will start again.
    pub(crate) fn undo_begin(&mut self) {
        self.commands -= 1;
    }

    /// Records the start of a memcached request.
    #[inline]
    pub(crate) fn note_request(&mut self, mono_us: u64) {
        self.active_us = mono_us;
        self.commands += 1;
    }

    pub(super) fn command_count(&self) -> u64 {
        self.commands
    }

    pub(super) fn last_command(&self) -> Option<Command> {
        self.last_command
    }

    /// Selects a database.
    pub fn select(&mut self, database: usize) {
        assert!(database < DATABASE_COUNT, "SELECT checks the index");
        self.database = database as u8;
    }

    /// Its transaction, if it has begun one.
    pub(crate) fn transaction(&mut self) -> Option<&mut Transaction> {
        self.transaction.as_deref_mut()
    }

    /// Begins a transaction; false if there is one.
    pub(crate) fn begin_transaction(&mut self) -> bool {
        if self.transaction.is_some() {
            return false;
        }
        self.set_transaction(Transaction::default());
        true
    }

    /// Makes `transaction` its open transaction.
    pub(crate) fn set_transaction(&mut self, transaction: Transaction) {
        self.set_mode(mode::TRANSACTION, true);
        self.transaction = Some(Box::new(transaction));
    }

    /// Like `transaction`, read-only.
    pub(crate) fn open_transaction(&self) -> Option<&Transaction> {
        self.transaction.as_deref()
    }

    /// Queues a request in the transaction.
    pub(crate) fn queue(&mut self, request: OwnedRequest, command: Command) {
        let flags = command.spec().flags;
        let transaction = self.transaction.as_deref_mut().expect("only a client in a transaction queues");
        transaction.flags |= flags;
        transaction.missing_flags |= !flags;
        transaction.shows = transaction.shows.or(StatsNeeded::by(command));
        if command == Command::SELECT {
            transaction.database = keys::named_database(&Arg::new(request.arg(1))).or(transaction.database);
        }
        transaction.push(request);
    }

    /// The database that will be selected once the queued commands have run.
    pub(crate) fn database_after_queue(&self) -> usize {
        self.transaction.as_ref().and_then(|transaction| transaction.database).unwrap_or(self.database())
    }

    /// The flags that at least one queued command lacks.
    pub(crate) fn missing_queued_flags(&self) -> u64 {
        self.transaction.as_ref().map_or(0, |transaction| transaction.missing_flags)
    }

    /// The union of the flags of all queued commands.
    pub(crate) fn queued_flags(&self) -> u64 {
        self.transaction.as_ref().map_or(0, |transaction| transaction.flags)
    }

    /// The server statistics that the queued commands need.
    pub(crate) fn shows_at_exec(&self) -> StatsNeeded {
        self.transaction.as_ref().map_or(StatsNeeded::default(), |transaction| transaction.shows)
    }

    /// The flags of `command`; for EXEC, together with those of the queued commands.
    pub(crate) fn flags_of(&self, command: Command) -> u64 {
        command.spec().flags | if command == Command::EXEC { self.queued_flags() } else { 0 }
    }

    /// The commands that EXEC would run.
    pub(crate) fn queued(&self) -> &[OwnedRequest] {
        self.transaction.as_ref().map_or(&[], |transaction| &transaction.queued)
    }

    /// Makes EXEC fail, if a transaction is open.
    pub(crate) fn abort_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.aborted = true;
        }
    }

    /// Ends the transaction.
    pub(crate) fn take_transaction(&mut self) -> Option<Transaction> {
        self.set_mode(mode::TRANSACTION, false);
        self.transaction.take().map(|transaction| *transaction)
    }

    /// Records what the client is blocked on, or that it is not blocked.
    pub(crate) fn set_waiting(&mut self, waiting: Option<BlockedOn>) {
        self.waiting = waiting;
        self.was_unblocked = None;
    }

    /// Records what its next request waits for, for CLIENT LIST and the statistics.
    #[inline]
    pub fn show_wait(&mut self, wait: Option<Wait>, now_us: u64) {
        let since_us = |wait: Wait| self.wait.filter(|(old, _)| old.reason == wait.reason).map_or(now_us, |(_, us)| us);
        self.wait = wait.map(|wait| (wait, since_us(wait)));
    }

    /// What `show_wait` has recorded, and since when.
    pub(crate) fn wait(&self) -> Option<(Wait, u64)> {
        self.wait
    }

    /// The fields that CLIENT LIST appends to its line while it waits. Some libraries reject unknown fields in CLIENT
    /// INFO.
    pub fn wait_fields(&self, now: Now) -> String {
        let Some((Wait { reason, holder, until_us, .. }, since_us)) = self.wait else { return String::new() };
        let holder = holder.map(|holder| format!(" wait-holder={holder}")).unwrap_or_default();
        let left = until_us.map(|us| format!(" wait-left-ms={}", us.saturating_sub(now.mono_us) / 1000));
        let ms = now.mono_us.saturating_sub(since_us) / 1000;
        format!(" wait={} wait-ms={ms}{holder}{}", reason.name(), left.unwrap_or_default())
    }

    /// The memory of its names and tracking options, in bytes. Every field is listed, so that a new one needs an
    /// account.
    fn option_bytes(&self) -> usize {
        #[rustfmt::skip]
let Session {
            name, library_name, library_version, tracking,
            // In the account of requests.
            transaction: _, watches: _, watch_bytes: _,
            // In `PubSub::held_bytes`.
            subscriptions: _,
            // Of a fixed size, which the account of connections has.
            database: _, modes: _, user: _, version: _, last_command: _, active_us: _, id: _, connected_us: _,
            origin: _, commands: _, activity: _, waiting: _, was_unblocked: _, wait: _, counted_bytes: _, is_monitor: _,
            is_peer: _, may_relay: _, reads_replicas: _, has_forwarded_write: _, is_no_evict: _,
            closes_after_acl_reply: _, accepts_redirects: _, buffers: _, connection: _,
        } = self;
        name.len() + library_name.len() + library_version.len() + tracking.as_ref().map_or(0, |it| it.held_bytes())
    }

    /// True while the client is blocked.
    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// True if CLIENT UNBLOCK applies to it.
    pub fn can_be_unblocked(&self) -> bool {
        matches!(self.waiting, Some(BlockedOn::Replicas | BlockedOn::Keys)) && self.was_unblocked.is_none()
    }

    /// Records that it was unblocked from outside.
    pub(crate) fn unblock(&mut self, how: UnblockReason) {
        self.was_unblocked = Some(how);
    }

    /// Why it was unblocked from outside, if it was.
    pub(crate) fn was_unblocked(&self) -> Option<UnblockReason> {
        self.was_unblocked
    }

    /// When the client connected, in monotonic microseconds.
    pub fn connected_us(&self) -> u64 {
        self.connected_us
    }

    /// Switches between RESP2 and RESP3.
    pub fn set_version(&mut self, version: Version) {
        self.version = version;
    }

    /// For CLIENT SETNAME.
    pub fn set_name(&mut self, name: &str) {
        self.name = name.into();
        self.activity.set(self.activity.get().named(&self.origin.address, name));
    }

    /// The name and version of the client's library.
    pub fn library(&self) -> [&str; 2] {
        [&self.library_name, &self.library_version]
    }

    /// For CLIENT SETINFO LIB-NAME.
    pub fn set_library_name(&mut self, name: &str) {
        self.library_name = name.into();
    }

    /// For CLIENT SETINFO LIB-VER.
    pub fn set_library_version(&mut self, version: &str) {
        self.library_version = version.into();
    }

    /// The client's line in CLIENT LIST, with Redis's fields, without line end.
    pub fn line(&self, now: Now) -> String {
        let seconds_since = |us: u64| now.mono_us.saturating_sub(us) / 1_000_000;
        let BufferStats { query_bytes, query_free_bytes, output_bytes, output_values, output_value_bytes, .. } =
            self.buffers;
        let queued = self.transaction.as_ref().map_or(-1, |transaction| transaction.queued.len() as i64);
        let [channels, patterns, shards] = self.subscriptions.counts;
        let redirect = self.tracking.as_ref().map_or(-1, |tracking| tracking.redirect.unwrap_or_default() as i64);
        let queued_bytes = self.transaction.as_ref().map_or(0, |transaction| transaction.held_bytes());
        format!(
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} \
             ssub={shards} multi={queued} watch={} qbuf={query_bytes} qbuf-free={query_free_bytes} argv-mem=0 \
             multi-mem={queued_bytes} rbs=0 rbp=0 \
             obl={output_bytes} oll={output_values} omem={output_value_bytes} tot-mem={} events=r cmd={} user={} \
             redir={redirect} resp={} lib-name={} lib-ver={} tot-net-in={} tot-net-out={} tot-cmds={}",
            self.id,
            word(&self.origin.address),
            word(&self.origin.local_address),
            self.origin.fd,
            word(&self.name),
            seconds_since(self.connected_us),
            seconds_since(self.active_us),
            self.flags(),
            self.database,
            self.watches.len(),
            self.buffers.total_bytes + queued_bytes,
            self.last_command.map_or("NULL", Command::name),
            word(self.user.name()),
            match self.version {
                Version::Resp2 => 2,
                Version::Resp3 => 3,
            },
            word(&self.library_name),
            word(&self.library_version),
            self.buffers.received_bytes,
            self.buffers.sent_bytes,
            self.commands.saturating_sub((self.waiting == Some(BlockedOn::Keys)).into()),
        )
    }

    /// The `flags` field of CLIENT LIST.
    pub fn flags(&self) -> String {
        let states = [
            (self.is_monitor, 'O'),
            (self.subscriptions.is_any(), 'P'),
            (self.modes & mode::TRANSACTION != 0, 'x'),
            (self.tracking.is_some(), 't'),
            (self.tracking.as_ref().is_some_and(|tracking| tracking.is_redirect_broken), 'R'),
            (self.tracking.as_ref().is_some_and(|tracking| tracking.scope == TrackingMode::Broadcast), 'B'),
            (self.waiting.is_some(), 'b'),
            (self.origin.address.starts_with('/'), 'U'),
            (self.is_no_evict, 'e'),
            (self.modes & mode::NO_TOUCH != 0, 'T'),
        ];
        let flags: String = states.iter().filter(|(on, _)| *on).map(|(_, letter)| *letter).collect();
        if flags.is_empty() { "N".to_owned() } else { flags }
    }
}

/// A value in a line of CLIENT LIST.
fn word(value: impl std::fmt::Display) -> impl std::fmt::Display {
    interface::text::field::until(&[' '], value)
}

/// All sessions of a core. The first is the proxy session, which has no connection.
#[derive(Debug)]
pub struct Clients {
    sessions: Slab<Session>,
    by_id: HashMap<u64, ClientIndex>,
    /// The sessions that are not listed or counted, apart from the proxy.
    hidden: Vec<ClientIndex>,
    last_id: u64,
    /// The distance between this core's ids. The ids in between belong to the other cores.
    id_step: u64,
    /// The id of the client for which the proxy session acts.
    pub proxied_id: u64,
    /// The sum of `Session::counted_bytes`.
    option_bytes: usize,
}

/// An id that no client has.
const PROXY_ID: u64 = 0;

impl Clients {
    /// An empty table for `core`.
    pub fn new(core: CoreId, core_count: usize, proxy_user: Arc<User>) -> Clients {
        let mut clients = Clients {
            sessions: Slab::new(),
            by_id: HashMap::new(),
            hidden: Vec::new(),
            last_id: PROXY_ID,
            id_step: 0,
            proxied_id: 0,
            option_bytes: 0,
        };
        let proxy = clients.connect(ClientOrigin::default(), proxy_user, true, Now::default());
        assert_eq!(proxy, ClientIndex::PROXY, "the first session is the proxy's");
        // The first id is the core's index plus one.
        clients.id_step = core_count as u64;
        clients.last_id = (core.index() as u64 + 1).wrapping_sub(clients.id_step);
        clients
    }

    /// Creates a session for a new connection.
    pub fn connect(&mut self, origin: ClientOrigin, user: Arc<User>, authenticated: bool, now: Now) -> ClientIndex {
        self.last_id = self.last_id.wrapping_add(self.id_step);
        let restricted = if user.is_restricted() { mode::RESTRICTED } else { 0 };
        let index = self.sessions.insert(Session {
            database: 0,
            modes: restricted | if authenticated { 0 } else { mode::UNAUTHENTICATED },
            user,
            version: Version::Resp2,
            last_command: None,
            active_us: now.mono_us,
            id: self.last_id,
            connected_us: now.mono_us,
            activity: Cell::new(Activity::new(&origin.address, now.mono_us)),
            origin,
            name: Box::default(),
            library_name: Box::default(),
            library_version: Box::default(),
            commands: 0,
            transaction: None,
            waiting: None,
            was_unblocked: None,
            wait: None,
            counted_bytes: 0,
            watches: HashTable::new(),
            watch_bytes: 0,
            is_monitor: false,
            subscriptions: Subscriptions::default(),
            tracking: None,
            is_peer: false,
            may_relay: false,
            reads_replicas: false,
            has_forwarded_write: false,
            is_no_evict: false,
            accepts_redirects: false,
            closes_after_acl_reply: None,
            buffers: BufferStats::default(),
            connection: 0,
        });
        let client = ClientIndex(u32::try_from(index).expect("fewer connections than file descriptors"));
        self.by_id.insert(self.last_id, client);
        client
    }

    /// The core that issued an id.
    pub fn core_of(&self, id: u64) -> CoreId {
        CoreId((id.saturating_sub(1) % self.id_step) as u16)
    }

    /// Makes the proxy session act for the client with this id.
    #[inline]
    pub fn act_for(&mut self, id: u64, database: usize, version: Version) {
        let session = self.get_mut(ClientIndex::PROXY);
        session.select(database);
        session.set_version(version);
        self.proxied_id = id;
    }

    /// The id of the client on whose behalf a session runs its command.
    #[inline]
    pub fn acting_id(&self, client: ClientIndex) -> u64 {
        if client == ClientIndex::PROXY { self.proxied_id } else { self.get(client).id }
    }

    /// The client of this core with this id.
    pub fn by_id(&self, id: u64) -> Option<ClientIndex> {
        self.by_id.get(&id).copied().filter(|client| *client != ClientIndex::PROXY)
    }

    /// Hides a client from `by_id`.
    pub fn forget_id(&mut self, client: ClientIndex) {
        let id = self.get(client).id;
        self.by_id.remove(&id);
    }

    /// Hides one of the server's own connections from `iter` and `len`.
    pub fn hide(&mut self, client: ClientIndex) {
        self.hidden.push(client);
    }

    /// Keeps the session of a client that has disconnected, but hides it and unlinks it from its connection.
    pub fn detach(&mut self, client: ClientIndex) {
        self.forget_id(client);
        if !self.hidden.contains(&client) {
            self.hide(client);
        }
        self.get_mut(client).connection = u32::MAX;
    }

    /// Call after a change of a client's names or tracking options.
    pub fn recount(&mut self, client: ClientIndex) {
        let session = self.get_mut(client);
        let bytes = session.option_bytes();
        let before = std::mem::replace(&mut session.counted_bytes, bytes);
        self.option_bytes = self.option_bytes + bytes - before;
    }

    /// The memory of all clients' names and tracking options, in bytes.
    pub fn option_bytes(&self) -> usize {
        self.option_bytes
    }

    /// Ends a session.
    pub fn disconnect(&mut self, client: ClientIndex) {
        let session = self.sessions.remove(client.0 as usize);
        self.option_bytes -= session.counted_bytes;
        self.by_id.remove(&session.id);
        self.hidden.retain(|hidden| *hidden != client);
    }

    /// The session of a connected client.
    #[inline(always)]
    pub fn get(&self, client: ClientIndex) -> &Session {
        self.sessions.get(client.0 as usize).expect("the client is connected")
    }

    /// The session of a connected client.
    #[inline(always)]
    pub fn get_mut(&mut self, client: ClientIndex) -> &mut Session {
        self.sessions.get_mut(client.0 as usize).expect("the client is connected")
    }

    /// All clients with their sessions, in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = (ClientIndex, &Session)> {
        let all = self.sessions.iter().filter(|(_, session)| session.id != PROXY_ID);
        all.map(|(index, session)| (ClientIndex(index as u32), session)).filter(|(it, _)| !self.hidden.contains(it))
    }

    /// The clients whose indexes are in this range.
    pub fn in_range(&self, [from, to]: [usize; 2]) -> impl Iterator<Item = &Session> {
        let shown = (from..to).filter(|index| !self.hidden.contains(&ClientIndex(*index as u32)));
        shown.filter_map(|index| self.sessions.get(index)).filter(|session| session.id != PROXY_ID)
    }

    /// All indexes are below this.
    pub fn index_bound(&self) -> usize {
        self.sessions.capacity()
    }

    /// Number of connected clients.
    #[allow(clippy::len_without_is_empty, reason = "nothing asks")]
    pub fn len(&self) -> usize {
        self.sessions.len() - 1 - self.hidden.len()
    }
}
