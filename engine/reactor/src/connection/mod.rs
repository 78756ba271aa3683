//! A client connection: its transport, its unprocessed input and its unsent replies.
//!
//! ```text
//!          end of stream, QUIT,            replies flushed,
//!          protocol error, reset           or hard limit
//!   Open ----------------------> Draining -------------------> Lingering ----> Closing ----> (slot free)
//!     |                             |     shutdown(SHUT_WR)       peer closed     ^   nothing in flight:
//!     +-----------------------------+--------------------------   or timeout      |   close(2), generation + 1
//!                 hard limit, idle timeout ---------------------------------------+
//! ```
//! No transition leads back: a connection that has left `Open` never serves a request again.
//!
//! Invariants
//! - `backlog` (unserved input) is non-empty only while the connection is in `Core::run_list`, waits for replies, or
//!   waits for the client to read.
//! - After the end of the stream or a reset, the connection stays `Open` until all that was received has run.
//!
//! Absent on purpose: parsing, and deciding when to do I/O. Both are in `reactor::clients`.

pub mod assembler;
pub mod backlog;
pub mod connections;
mod encryption;
pub mod in_flight;
pub mod pieces;
pub mod reading;
pub mod reorder;
pub mod replies;
pub mod transport;
pub mod unanswered;
pub mod window;

use cache::{ClientIndex, PendingReplica, Wait, WaitReasons};
use protocol::Protocol;
use uring::{Ring, Socket, Token};

use self::reading::Reading;
use self::window::SizeEstimate;
use crate::connection::assembler::Assembler;
use crate::connection::backlog::Backlog;
use crate::connection::in_flight::InFlight;
use crate::connection::replies::Replies;
use crate::connection::transport::Transport;
use crate::connection::unanswered::Unanswered;

/// The most requests served per connection and tick. The rest wait for a later tick.
pub const COMMANDS_PER_TICK_MAX: u32 = 1024;
/// The most request bytes served per connection and tick. The rest wait for a later tick.
pub const BYTES_PER_TICK_MAX: u32 = 64 * 1024;
/// Each time `extend_limits` raises a stalled client's output limit, it is multiplied by this. Many clients write a
/// whole pipeline before they read.
const OUTPUT_EXTENSION_FACTOR: usize = 8;
/// Each time `extend_limits` raises a stalled client's limit on unserved input, it is multiplied by this.
const BACKLOG_EXTENSION_FACTOR: usize = 64;
/// The limit on a client's unsent replies, and on its unserved input, while output memory is full.
pub const SCARCE_BYTES: usize = 2048;
/// Idle time after which a connection's empty buffers are freed.
const SHRINK_AFTER_US: u64 = 1_000_000;

/// The stage of a connection's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Requests are served.
    Open,
    /// No more requests are served, but outstanding replies are still sent.
    Draining,
    /// All replies are sent and our side is closed. Input is read and discarded: closing with unread bytes would make
    /// the kernel reset the connection and drop replies that are still in transit.
    Lingering,
    /// The socket is shut down, and is closed once the operations in flight have completed.
    Closing,
}

/// Who is at the other end of a connection, as far as overload is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// An ordinary client.
    Client,
    /// A client of the admin port. It receives into its own memory, since the ring's buffers run out under load.
    Admin,
    /// The primary's stream, or the slot migration task.
    Internal,
}

/// Why a connection was closed, for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The client closed its side.
    PeerClosed,
    /// A send or a receive failed.
    IoError,
    /// The client exceeded its output buffer limit.
    OutputLimit,
    /// The client was not reading when the limit on all clients' output buffers was reached.
    TotalOutputLimit,
    /// The client was reading, but held the most of a full account.
    LargestHolder,
    /// The client had stopped in the middle of a request whose memory other clients were waiting for.
    StalledRequest,
    /// The idle timeout expired.
    Idle,
    /// The client violated the protocol.
    Protocol,
    /// The client had not authenticated when the limits on such clients were reached.
    Unauthenticated,
    /// Another client killed the connection.
    Killed,
    /// The server is shutting down.
    Shutdown,
    /// This node lost its cluster lease, so another node may be serving its keys.
    LeaseLost,
}

impl CloseReason {
    /// The text for the log. `None` means that the client sent a command such as QUIT.
    pub fn describe(reason: Option<CloseReason>) -> &'static str {
        match reason {
            None => "requested by the client",
            Some(CloseReason::PeerClosed) => "closed by the client",
            Some(CloseReason::IoError) => "the connection broke",
            Some(CloseReason::OutputLimit) => "over client-output-buffer-limit",
            Some(CloseReason::TotalOutputLimit) => "not reading, and the total output buffer limit is reached",
            Some(CloseReason::LargestHolder) => "it held the most of a full account",
            Some(CloseReason::StalledRequest) => "its unfinished request held memory that other clients needed",
            Some(CloseReason::Idle) => "idle for longer than timeout",
            Some(CloseReason::Protocol) => "protocol error",
            Some(CloseReason::Unauthenticated) => "over the limits of unauthenticated clients",
            Some(CloseReason::Killed) => "CLIENT KILL",
            Some(CloseReason::Shutdown) => "the server is shutting down",
            Some(CloseReason::LeaseLost) => "this node lost contact with the majority of its cluster",
        }
    }
}

/// How far a connection's unfinished request or transaction has got in asking for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    /// It is too small to need a grant.
    Unneeded,
    /// Nothing is received until it has one.
    Waiting,
    /// It may take this many bytes.
    UpTo(usize),
    /// It may exceed the bound of the account, as one request of the whole server does at a time.
    Unbounded,
}

/// Why a connection leaves its core.
pub enum Handover {
    /// The client has sent PSYNC, so the replication thread takes it.
    Replica(PendingReplica),
    /// Another node has begun a TLS handshake on a plain port.
    Tls,
}

/// A client connection. Times are monotonic microseconds.
pub struct Connection {
    /// The socket and the operations in flight on it.
    pub transport: Transport,
    /// The client's session in the cache. `None` for a rejected client, and once the connection is `Closing`.
    pub client: Option<ClientIndex>,
    /// The stage of the connection's life.
    pub state: State,
    /// Whether the connection is exempt from overload control.
    pub lane: Lane,
    /// The first reason that was recorded for closing the connection.
    pub close_reason: Option<CloseReason>,
    /// How many more receives are small single ones (`Receiving::Head`) instead of multishot, because the client
    /// recently sent a large value.
    pub heads_left: u8,
    /// The client sends faster than it is served. It gets single receives, and none while it waits for a turn, so its
    /// input stays in the kernel, where TCP's window slows it down.
    pub is_throttled: bool,
    /// The client's last request was expensive and ended its budget, so its next one queues with the heavy senders.
    pub is_costly: bool,
    /// The client has closed its side. The connection drains once all requests are served.
    pub peer_ended: bool,
    /// A send or a receive has failed. Its requests still run, and their replies are discarded.
    pub is_broken: bool,
    /// The client is not reading its replies. Until it does, its input is queued in `backlog` and not parsed.
    pub paused: bool,
    /// How often the output limit was raised because the client had stalled.
    pub output_extensions: u32,
    /// How often the backlog limit was raised because the client had stalled.
    pub backlog_extensions: u32,
    /// Close the connection without sending outstanding replies.
    pub close_asap: bool,
    /// The first queued job waits, and does not run until it is woken.
    pub is_parked: bool,
    /// The tick in which a job last ran.
    pub job_tick: u64,
    /// The first queued job has requested a loan, and does not run until that is granted.
    pub awaits_loan: bool,
    /// Once all replies are sent, the socket moves to another thread.
    pub handover: Option<Box<Handover>>,
    /// The client has to authenticate, and had not at its last request.
    pub is_unauthenticated: bool,
    /// When the connection was opened.
    pub opened_us: u64,
    /// The client is a subscriber, so the pub/sub output limits apply.
    pub is_subscriber: bool,
    /// The lists of `Core::waiting` that have the connection.
    pub listed: WaitReasons,
    /// If true, receive once although the backlog is full: that is the only way to notice that a blocked client has
    /// disconnected.
    pub is_probing: bool,
    /// Total bytes received.
    pub received_bytes: u64,
    /// Total bytes sent.
    pub sent_bytes: u64,
    /// The connection is in `Core::dirty`.
    pub dirty: bool,
    /// The connection is in `Core::unsettled`.
    pub is_unsettled: bool,
    /// The connection is in `Core::run_list`.
    pub on_run_list: bool,
    /// Requests left in this tick's quota.
    pub commands_left: u32,
    /// Request bytes left in this tick's quota.
    pub bytes_left: u32,
    /// The tick that the quota belongs to.
    pub served_in_tick: u64,
    /// When a send last completed or a pause began. The idle timeout counts this as activity, since a client that is
    /// reading a long reply is not idle.
    pub progress_us: u64,
    /// Since when the unsent replies have been above the soft output limit.
    pub over_soft_since_us: Option<u64>,
    /// When input last arrived, for the idle timeout.
    pub active_us: u64,
    /// When the receive was last restarted to detect a connection reset that it may have missed.
    pub rearmed_us: u64,
    /// The socket is a Unix domain socket.
    pub is_unix: bool,
    /// When `Lingering` times out.
    pub linger_until_us: u64,
    /// Collects a request that spans receives or has a large value. Its variant is the connection's protocol.
    pub assembler: Assembler,
    /// Input that has not been served yet.
    pub backlog: Backlog,
    /// Outstanding replies, in request order.
    pub replies: Replies,
    /// When their requests arrived.
    pub unanswered: Unanswered,
    /// Where the requests for the pending replies are.
    pub in_flight: InFlight,
    /// Until when finished replies are held back, to be sent together with those from other cores.
    pub corked_until_us: Option<u64>,
    /// Buffer bytes currently charged to the memory limit.
    pub charged_bytes: usize,
    /// The part of `charged_bytes` that would be freed if the client read its replies.
    pub unread_bytes: usize,
    /// Bytes of an announced large value that have not arrived, as last counted in the core's total.
    pub promised_bytes: usize,
    /// The part of `charged_bytes` that is in the account of messages.
    pub message_bytes: usize,
    /// The size of the large values that its unsent replies refer to, as last counted in the core's total.
    pub referenced_bytes: usize,
    /// It had something to send when those were counted.
    pub is_sendable: bool,
    /// Eviction has made room for so many bytes of its unfinished request.
    pub cleared_bytes: usize,
    /// Since when it has waited for that, in monotonic microseconds.
    pub clearing_since_us: Option<u64>,
    /// Its unsent output includes pub/sub messages or invalidations.
    pub has_messages: bool,
    /// The size of those since then, in bytes.
    pub pushed_bytes: usize,
    /// They and not its replies make up its output, which therefore counts towards the account of messages.
    pub holds_messages: bool,
    /// When the send in flight began or last advanced.
    pub sending_since_us: u64,
    /// How the client has read since its socket's buffer became full.
    pub reading: Option<Reading>,
    /// Its limits stay as they are while the account of replies is full: see `clients::overdraft`.
    pub may_overdraw: bool,
    /// The part of `charged_bytes` that belongs to a request which waits for a grant.
    pub waiting_bytes: usize,
    /// The memory that its unfinished request may take.
    pub grant: Grant,
    /// When that request first asked for memory.
    pub asked_us: u64,
    /// When it last got some.
    pub granted_us: u64,
    /// The recent size of its large requests and of its replies that arrive later.
    pub size_estimate: SizeEstimate,
    /// It counts among the connections that have requests in flight.
    pub is_awaiting: bool,
}

impl Connection {
    /// Creates an open connection with nothing in flight.
    pub fn new(socket: Socket, token: Token, protocol: Protocol, client: Option<ClientIndex>, now_us: u64) -> Self {
        Connection {
            transport: Transport::new(socket, token),
            client,
            state: State::Open,
            lane: Lane::Client,
            close_reason: None,
            heads_left: 0,
            is_throttled: false,
            is_costly: false,
            peer_ended: false,
            is_broken: false,
            paused: false,
            output_extensions: 0,
            backlog_extensions: 0,
            close_asap: false,
            is_parked: false,
            job_tick: 0,
            awaits_loan: false,
            handover: None,
            is_unauthenticated: false,
            opened_us: now_us,
            is_subscriber: false,
            listed: WaitReasons::default(),
            is_probing: false,
            received_bytes: 0,
            sent_bytes: 0,
            dirty: false,
            is_unsettled: false,
            on_run_list: false,
            commands_left: COMMANDS_PER_TICK_MAX,
            bytes_left: BYTES_PER_TICK_MAX,
            served_in_tick: 0,
            progress_us: now_us,
            over_soft_since_us: None,
            active_us: now_us,
            rearmed_us: now_us,
            is_unix: false,
            linger_until_us: 0,
            assembler: Assembler::new(protocol),
            backlog: Backlog::default(),
            replies: Replies::default(),
            unanswered: Unanswered::default(),
            in_flight: InFlight::default(),
            corked_until_us: None,
            charged_bytes: 0,
            unread_bytes: 0,
            promised_bytes: 0,
            message_bytes: 0,
            referenced_bytes: 0,
            is_sendable: false,
            cleared_bytes: 0,
            clearing_since_us: None,
            has_messages: false,
            pushed_bytes: 0,
            holds_messages: false,
            sending_since_us: now_us,
            reading: None,
            may_overdraw: false,
            waiting_bytes: 0,
            grant: Grant::Unneeded,
            asked_us: 0,
            granted_us: 0,
            size_estimate: SizeEstimate::default(),
            is_awaiting: false,
        }
    }

    /// Identifies this connection. Its generation distinguishes it from earlier connections at the same index.
    #[inline]
    pub fn token(&self) -> Token {
        self.transport.token()
    }

    /// Records why the connection is closed. The first reason is kept, as later ones are its consequences.
    pub fn set_close_reason(&mut self, reason: CloseReason) {
        self.close_reason.get_or_insert(reason);
    }

    /// Drops all buffered input and output, and shuts the socket down.
    pub fn begin_close(&mut self, ring: &mut impl Ring) {
        if self.state == State::Closing {
            return;
        }
        self.state = State::Closing;
        self.replies.clear();
        self.backlog = Backlog::default();
        self.transport.shut_down(ring);
    }

    /// Records `reason` and begins to close the connection.
    #[cold]
    pub fn abort(&mut self, ring: &mut impl Ring, reason: CloseReason) {
        self.set_close_reason(reason);
        self.begin_close(ring);
    }

    /// What the first queued job waits for.
    pub fn job_wait(&mut self) -> Option<Wait> {
        self.replies.job().filter(|_| self.is_parked)?.wait()
    }

    /// True if the first queued job waits for something that may never happen.
    pub fn is_blocked_indefinitely(&mut self) -> bool {
        self.job_wait().is_some_and(|wait| wait.reason.ends_with_client())
    }

    /// True if waiting is the purpose of the first queued job, as for BLPOP.
    pub fn is_blocked_as_asked(&mut self) -> bool {
        self.job_wait().is_some_and(|wait| wait.reason.is_asked_for())
    }

    /// True if the connection is being closed without regard to its requests and replies.
    pub fn is_closing(&self) -> bool {
        self.state == State::Closing || self.close_asap
    }

    /// Resets the quota if `tick` is a new tick.
    #[inline]
    pub fn begin_tick(&mut self, tick: u64) {
        if self.served_in_tick != tick {
            self.served_in_tick = tick;
            self.commands_left = COMMANDS_PER_TICK_MAX;
            self.bytes_left = BYTES_PER_TICK_MAX;
        }
    }

    /// True if a request of this connection has been served in `tick`.
    pub fn was_served_in(&self, tick: u64) -> bool {
        self.served_in_tick == tick && self.commands_left < COMMANDS_PER_TICK_MAX
    }

    /// True if the connection is runnable and has quota left in this tick.
    #[inline]
    pub fn may_serve(&self, pending_max: usize) -> bool {
        self.commands_left > 0 && self.bytes_left > 0 && self.is_runnable(pending_max)
    }

    /// True if the next request may run. At most `pending_max` requests may wait for other cores or a disk.
    #[inline]
    pub fn is_runnable(&self, pending_max: usize) -> bool {
        // No request runs while a job is queued, because the job must not see the effects of later requests.
        let pending_max = if self.in_flight.is_congested { 1 } else { pending_max };
        let may_run = !self.replies.is_blocked() && self.replies.pending_count() < pending_max;
        self.state == State::Open && !self.paused && may_run
    }

    /// Reply bytes that the kernel has not accepted yet.
    #[inline(always)]
    pub fn unsent_bytes(&mut self) -> usize {
        self.replies.encoded_bytes() + self.replies.job_reply_bytes() + self.transport.unsent_bytes()
    }

    /// The unsent bytes above which the client is paused: `limit`, raised by `extend_limits`, or far less if output
    /// memory is full.
    #[inline]
    pub fn pause_bytes(&self, limit: usize, is_output_full: bool) -> usize {
        extended(limit, OUTPUT_EXTENSION_FACTOR, self.output_extensions, is_output_full && !self.may_overdraw)
    }

    /// The backlog size at which receiving stops, in the same way.
    #[inline]
    pub fn backlog_bytes_max(&self, limit: usize, is_output_full: bool) -> usize {
        extended(limit, BACKLOG_EXTENSION_FACTOR, self.backlog_extensions, is_output_full && !self.may_overdraw)
    }

    /// Unblocks a client that wants to send more before it reads. If its requests have been smaller than its replies,
    /// raises the limit on buffered requests; otherwise raises the limit on buffered replies.
    pub fn extend_limits(&mut self) {
        let served_bytes = self.received_bytes.saturating_sub(self.backlog.len() as u64);
        if self.sent_bytes + self.unsent_bytes() as u64 > served_bytes {
            self.backlog_extensions += 1;
        } else {
            self.output_extensions += 1;
        }
    }

    /// True if `extend_limits` has been called since the client last caught up.
    pub fn has_extended_limits(&self) -> bool {
        self.output_extensions + self.backlog_extensions > 0
    }

    /// Frees the empty buffers of an idle connection, so that ten thousand idle connections cost little memory.
    pub fn shrink_if_idle(&mut self, now_us: u64) {
        if now_us - self.active_us < SHRINK_AFTER_US {
            return;
        }
        if self.assembler.is_idle() {
            self.assembler = Assembler::new(self.assembler.protocol());
        }
        self.replies.shrink();
        self.unanswered.shrink();
        self.transport.shrink();
    }

    /// Bytes allocated for an incomplete request or TLS record, and for the backlog, jobs and unsent replies. Every
    /// field is listed, so that a new one needs an account.
    #[inline]
    pub fn held_bytes(&mut self) -> [usize; 2] {
        let request_bytes = self.waiting_request_bytes();
        #[rustfmt::skip]
        let Connection {
            assembler, transport, backlog, replies, unanswered,
            // Of a fixed size, which the account of connections has.
            client: _, state: _, lane: _, close_reason: _, heads_left: _, is_throttled: _, is_costly: _, peer_ended: _,
            is_broken: _, paused: _, output_extensions: _, backlog_extensions: _, close_asap: _, is_parked: _,
            job_tick: _, awaits_loan: _, handover: _, is_unauthenticated: _, opened_us: _, is_subscriber: _, listed: _,
            is_probing: _, received_bytes: _, sent_bytes: _, dirty: _, on_run_list: _, commands_left: _, bytes_left: _,
            served_in_tick: _, progress_us: _, over_soft_since_us: _, active_us: _, rearmed_us: _, is_unix: _,
            linger_until_us: _, in_flight: _, corked_until_us: _, charged_bytes: _, unread_bytes: _, promised_bytes: _,
            is_sendable: _, cleared_bytes: _, clearing_since_us: _, pushed_bytes: _, holds_messages: _,
            message_bytes: _, referenced_bytes: _, has_messages: _, sending_since_us: _, reading: _, may_overdraw: _,
            waiting_bytes: _, grant: _, asked_us: _, granted_us: _, size_estimate: _, is_awaiting: _, is_unsettled: _,
        } = self;
        [
            assembler.held_bytes()
                + transport.session().map_or(0, |session| session.incomplete_bytes())
                + request_bytes,
            backlog.held_bytes() + replies.held_bytes() + replies.job_bytes() - request_bytes
                + transport.held_bytes()
                + unanswered.held_bytes(),
        ]
    }

    /// The size of its next request, if that has needed a grant and has yet to finish. It keeps the grant until then.
    #[inline]
    pub fn waiting_request_bytes(&mut self) -> usize {
        if self.grant == Grant::Unneeded {
            return 0;
        }
        self.replies.job().map_or(0, |job| job.request_bytes())
    }
}
#[inline]
fn extended(limit: usize, factor: usize, extensions: u32, is_output_full: bool) -> usize {
    match extensions {
        _ if is_output_full => limit.min(SCARCE_BYTES),
        0 => limit,
        _ => limit.saturating_mul(factor.saturating_pow(extensions)),
    }
}
