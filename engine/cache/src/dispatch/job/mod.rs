//! Jobs: commands that take more than one tick, because they wait or because they scan the keyspace in slices.
//!
//! Invariants
//! - A slice visits at most `SLICE_KEYS` keys, plus the overshoot that SCAN has.
//! - No part of the reply is written before the job is done, unless it `is_streamed`.
//!
//! As with SCAN, concurrent changes may or may not be seen. Keys that exist throughout are always found.

mod key_scan;
mod keys_turn;
mod listing;
mod long;
mod run;
mod ssd_scan;
mod waits;

use std::sync::Arc;

use interface::spec::Command;
use item::Keyspace;
use keyspace::{CoreId, CoreSet, SsdScan};
use protocol::{Reply, Request};

use self::key_scan::KeyScan;
use self::keys_turn::KeysRequest;
pub use self::keys_turn::KeysTurn;
pub use self::listing::CursorForm;
use self::listing::Found;
pub use self::listing::Listing;
use self::ssd_scan::{Goal, KeyFilter, SsdKeyScan};
pub use self::waits::AckWait;
pub use self::waits::FILE_POLL_US;
pub use self::waits::SaveWait;
pub use self::waits::WaitTarget;
use crate::dispatch::steps::LongCommand;
use crate::dispatch::{
    BlockedCommand, Cache, Context, CoreTask, FanOut, Gather, PendingExec, Prefetch, Prepared, TaskResult, blocking,
};
use crate::origins::Flight;
use crate::session::{ClientIndex, OwnedRequest};
use crate::stats::LoggedRequest;
use crate::wait::Wait;

/// Keys per slice, which takes some tens of microseconds.
pub const SLICE_KEYS: usize = 1000;

/// What the server must do next for a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// The reply is written.
    Done,
    /// The reply is written, and the connection must be closed after it.
    Close,
    /// Call `Cache::run_job` again.
    More,
    /// Call `Cache::run_job` again once `Waits::take_due` has the reason, or `Effect::Wake` names its client.
    Waits(Wait),
    /// Borrow the shards of these cores, then call `Cache::run_job` again.
    Borrows {
        /// The lenders; may include the job's own core.
        cores: CoreSet,
        /// No request may be in flight on any core, because the command changes how requests are routed.
        is_quiet: bool,
    },
    /// Send `Job::take_task` to its cores and pass the results to `Job::put_result`. When that returns true, call
    /// `Cache::run_job` again.
    QueriesCores,
}

/// Something in the background that a command's reply waits for.
pub trait Event: std::fmt::Debug {
    /// Writes the reply if the event has happened, or else says what it waits for.
    fn poll(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState;

    /// True if `poll` would reply. Only a wait without `Wait::retry_us` needs this.
    fn has_arrived(&self, _: &Cache) -> bool {
        false
    }

    /// Makes the next `poll` reply, because nothing blocks inside a transaction or script.
    fn wait_no_longer(&mut self) {}

    /// True if the reply contains values of keys.
    fn reads_keys(&self) -> bool {
        false
    }

    /// The memory that grows with its request, in bytes.
    fn held_bytes(&self) -> usize {
        0
    }
}

/// Where a request goes once it is no longer held, as with the `Outcome` of the same name.
#[derive(Clone, Copy, Debug)]
pub enum Reroute {
    /// To the core that owns its keys.
    OtherCore {
        /// That core.
        core: CoreId,
        /// The reply is suppressed.
        is_silent: bool,
    },
    /// To the owner of each key separately.
    FanOut(FanOut),
}

/// A command in progress. The default job is a KEYS that matches nothing.
#[derive(Debug, Default)]
pub struct Job {
    kind: Kind,
    /// The reply is suppressed.
    pub(crate) is_silent: bool,
    /// The reply is sent regardless of CLIENT REPLY.
    ignores_reply_mode: bool,
    /// The reply confirms a subscription.
    subscribes: bool,
    /// What it was waiting for when it last ran.
    wait: Option<Wait>,
    /// Its request has just been found to remove no value that a reply refers to.
    is_removal_checked: bool,
    /// Set if the job's request, after being held, has to be sent elsewhere; see `take_reroute`.
    reroute: Option<Reroute>,
    /// The job starts only once no request is in flight, even on a single core.
    pub needs_quiesce_first: bool,
    /// The value of `fetch::hit_count` when it began to wait for the SSD.
    ssd_hits: Option<u64>,
    /// The origin flights that it waits for.
    prefetch: Prefetch,
    /// The state of its command, if that runs in steps.
    long: Option<Box<LongCommand>>,
    /// Total time of its slices so far.
    pub(crate) spent_ns: u64,
    /// The command and its slow log description, once it has been dispatched.
    pub(crate) asked: Option<(Command, LoggedRequest)>,
}

#[derive(Debug)]
enum Kind {
    /// KEYS.
    Keys(KeyScan),
    /// SCAN, KEYS or RANDOMKEY, while it reads the SSD.
    SsdKeys(SsdKeyScan),
    /// A command that is held by a pause, a script or a slot migration.
    Postponed(Prepared, OwnedRequest),
    /// A command that runs on borrowed shards.
    Loan {
        cores: CoreSet,
        /// The value of `Shards::moves` when `cores` was computed.
        moves: u64,
        prepared: Prepared,
        request: OwnedRequest,
        /// When it began to wait for the SSD, in monotonic microseconds.
        fetching_since_us: Option<u64>,
    },
    /// A command that runs in steps, between the runs of its handler.
    Long(Prepared, OwnedRequest),
    /// A blocking command that is tried on the core of its keys.
    Attempt(Prepared, OwnedRequest, Gather),
    /// A command that waits for results from other cores.
    Gather(Gather),
    /// An EXEC with commands that wait for results from other cores.
    PendingExec(PendingExec),
    /// A command that has run, and whose reply waits for a background event.
    Event(Box<dyn Event>),
    /// A request that was held or waited for a loan, and now waits for the result of an origin query.
    Deferred(Prepared, OwnedRequest, Arc<Flight>),

    /// A slow script, or a suspended transaction.
    Script,
    /// A blocking command.
    Awaiting {
        wait: Arc<BlockedCommand>,
        /// When it began to wait for the SSD, in monotonic microseconds.
        fetching_since_us: Option<u64>,
    },
}

impl Default for Kind {
    fn default() -> Kind {
        Kind::Keys(KeyScan::default())
    }
}

impl From<Kind> for Job {
    fn from(kind: Kind) -> Job {
        Job { kind, ..Job::default() }
    }
}

impl Job {
    /// Lists the keys of `keyspace` that match `pattern`.
    pub(crate) fn keys(keyspace: Keyspace, pattern: &[u8], scans_ssd: bool) -> Job {
        Kind::Keys(KeyScan::of(Box::new(KeysRequest::new(keyspace, pattern, scans_ssd)))).into()
    }

    /// Lists the items of memcached clients.
    pub(crate) fn listing(cache: &Cache, listing: Listing) -> Job {
        let keyspace = cache.shards.keyspace(crate::verbs::DATABASE);
        let mut scan = KeyScan::new(keyspace, b"*", cache.settings.l2_scan && cache.has_tiers());
        scan.found.listing = listing;
        Kind::Keys(scan).into()
    }

    /// True if each step writes a part of the reply, so that the job should wait while the client does not read.
    pub fn is_streamed(&self) -> bool {
        matches!(&self.kind, Kind::Keys(scan) if scan.found.listing != Listing::Array)
            || matches!(&self.kind, Kind::SsdKeys(scan) if scan.is_streamed)
    }

    /// A SCAN call that visits `count` keys on the SSD.
    pub(crate) fn ssd_scan(
        keyspace: Keyspace,
        scan: SsdScan,
        filter: KeyFilter,
        count: usize,
        form: CursorForm,
    ) -> Job {
        Kind::SsdKeys(SsdKeyScan::new(keyspace, scan, filter, Goal::Count(count, form), Found::default())).into()
    }

    /// RANDOMKEY on the SSD. `fallback` is a key in memory.
    pub(crate) fn ssd_sample(keyspace: Keyspace, scan: SsdScan, fallback: Option<Vec<u8>>) -> Job {
        let goal = Goal::Any { fallback, may_restart: true };
        Kind::SsdKeys(SsdKeyScan::new(keyspace, scan, Box::new(|_, _| true), goal, Found::default())).into()
    }

    /// Runs `request` once it is no longer held.
    pub fn postponed(prepared: Prepared, request: Request<'_>) -> Job {
        Kind::Postponed(prepared, OwnedRequest::new(request)).into()
    }

    /// Records why its request was held.
    pub(super) fn waiting(self, wait: Wait) -> Job {
        Job { wait: Some(wait), ..self }
    }

    /// Replies once `event` has happened.
    pub fn event(event: impl Event + 'static) -> Job {
        Kind::Event(Box::new(event)).into()
    }

    /// Runs `request` on the borrowed shards of `cores`. `moves` is the value of `Shards::moves` when they were
    /// computed.
    pub(crate) fn loan(cores: CoreSet, moves: u64, prepared: Prepared, request: Request<'_>) -> Job {
        let request = OwnedRequest::new(request);
        Kind::Loan { cores, moves, prepared, request, fetching_since_us: None }.into()
    }

    /// Tries a blocking command on the core that owns its keys.
    pub(super) fn attempt(cache: &Cache, cx: Context<'_>, owner: CoreId) -> Job {
        let gather = blocking::remote::attempt(cache, cx.client, owner, cx.prepared, cx.request);
        Kind::Attempt(*cx.prepared, OwnedRequest::new(cx.request), gather).into()
    }

    /// Waits until a blocking command is served or times out.
    pub(crate) fn awaiting(wait: Arc<BlockedCommand>) -> Job {
        Kind::Awaiting { wait, fetching_since_us: None }.into()
    }

    /// Waits for the reply of a slow script or a suspended transaction.
    pub(crate) fn script() -> Job {
        Kind::Script.into()
    }

    /// Completes the reply to an EXEC.
    pub(crate) fn pending_exec(pending_exec: PendingExec) -> Job {
        Job { subscribes: pending_exec.has_job(Job::subscribes), ..Kind::PendingExec(pending_exec).into() }
    }

    /// Waits for results from other cores.
    pub(crate) fn gather(gather: Gather) -> Job {
        Kind::Gather(gather).into()
    }

    /// The task to send and its cores; `None` if it was already taken.
    pub fn take_task(&mut self) -> Option<(CoreSet, CoreTask)> {
        self.pending_gather()?.take_task()
    }

    /// True if it lacks the result of a core.
    pub fn awaits_cores(&mut self) -> bool {
        self.pending_gather().is_some_and(|gather| !gather.is_complete())
    }

    /// Stores the result of a core; true if it was the last one.
    pub fn put_result(&mut self, core: CoreId, answer: TaskResult) -> bool {
        let gather = self.pending_gather().expect("only a job with a task gets results");
        gather.put_result(core, answer);
        gather.is_complete()
    }

    fn pending_gather(&mut self) -> Option<&mut Gather> {
        match &mut self.kind {
            Kind::Gather(gather) | Kind::Attempt(.., gather) => Some(gather),
            Kind::Long(..) => self.long.as_mut().map(|long| &mut long.holding),
            Kind::Keys(scan) => scan.remote_slice.as_mut(),
            Kind::SsdKeys(scan) => scan.remote_slice.as_mut(),
            Kind::PendingExec(pending_exec) => pending_exec.awaited()?.pending_gather(),
            _ => None,
        }
    }

    /// True if its command has yet to run, on borrowed shards.
    pub(super) fn awaits_loan(&self) -> bool {
        matches!(self.kind, Kind::Loan { .. })
    }

    /// Exempts the reply from CLIENT REPLY.
    pub(crate) fn ignoring_reply_mode(self) -> Job {
        Job { ignores_reply_mode: true, ..self }
    }

    /// Marks the reply as the confirmation of a subscription.
    pub(crate) fn subscribing(self) -> Job {
        Job { subscribes: true, ..self }
    }

    /// True if the reply confirms a subscription, so that the client's pub/sub messages must follow it.
    pub fn subscribes(&self) -> bool {
        self.subscribes
    }

    /// Suppresses the reply, unless it is exempt.
    pub(crate) fn silence(&mut self) {
        self.is_silent = !self.ignores_reply_mode;
    }

    /// True if the reply contains, or will contain, values that other clients may have changed since.
    pub fn may_have_read(&self) -> bool {
        match &self.kind {
            Kind::Postponed(..) | Kind::Long(..) => false,
            Kind::Event(event) => event.reads_keys(),
            Kind::Deferred(..) | Kind::Attempt(..) | Kind::SsdKeys(_) => true,
            Kind::Awaiting { wait, .. } => wait.has_run(),
            Kind::Keys(_) | Kind::Loan { .. } | Kind::Gather(_) | Kind::PendingExec(_) | Kind::Script => true,
        }
    }

    /// If the job has ended without running its held request, returns that request and where it goes. The job has
    /// written at most the header of the reply.
    pub fn take_reroute(&mut self) -> Option<(Prepared, OwnedRequest, Reroute)> {
        let (Some(reroute), Kind::Postponed(prepared, request)) = (self.reroute.take(), &mut self.kind) else {
            return None;
        };
        Some((*prepared, std::mem::take(request), reroute))
    }

    /// True if the job's request is held.
    pub fn is_postponed(&self) -> bool {
        matches!(self.kind, Kind::Postponed(..))
    }

    /// The request, if it has not run yet because it is held or waits for a loan.
    pub fn held_request(&self) -> Option<Prepared> {
        match &self.kind {
            Kind::Postponed(prepared, _) | Kind::Loan { prepared, .. } => Some(*prepared),
            _ => None,
        }
    }

    /// What it was waiting for when it last ran.
    pub fn wait(&self) -> Option<Wait> {
        self.wait
    }

    /// Makes the job time out the next time it runs, and not wait for memory.
    pub(crate) fn wait_no_longer(&mut self) {
        if let Kind::Event(event) = &mut self.kind {
            event.wait_no_longer();
        } else if let Kind::Keys(scan) = &mut self.kind {
            scan.request = None;
        }
    }

    /// The size of the reply so far, for output limits.
    pub fn reply_bytes(&self) -> usize {
        match &self.kind {
            Kind::Keys(scan) => scan.found.bytes,
            Kind::SsdKeys(scan) => scan.found_bytes,
            Kind::PendingExec(pending_exec) => pending_exec.held_bytes(),
            Kind::Postponed(..)
            | Kind::Long(..)
            | Kind::Loan { .. }
            | Kind::Attempt(..)
            | Kind::Gather(_)
            | Kind::Event(_)
            | Kind::Deferred(..)
            | Kind::Awaiting { .. }
            | Kind::Script => 0,
        }
    }

    /// The part of `held_bytes` that belongs to the account of requests, until the command runs for the last time.
    pub fn request_bytes(&self) -> usize {
        match &self.kind {
            Kind::Postponed(..) | Kind::Loan { .. } => self.held_bytes(),
            // The values that it has read are part of its reply.
            Kind::Long(_, request) => request.held_bytes(),
            _ => 0,
        }
    }

    /// Memory used, in bytes.
    pub fn held_bytes(&self) -> usize {
        size_of::<Job>()
            + match &self.kind {
                Kind::Keys(scan) => scan.found.bytes + 2 * scan.pattern.capacity(),
                Kind::SsdKeys(scan) => scan.found_bytes,
                Kind::Postponed(_, request)
                | Kind::Long(_, request)
                | Kind::Loan { request, .. }
                | Kind::Attempt(_, request, _)
                | Kind::Deferred(_, request, _) => {
                    request.held_bytes() + self.long.as_ref().map_or(0, |it| it.held_bytes())
                }
                Kind::PendingExec(pending_exec) => pending_exec.held_bytes(),
                Kind::Event(event) => event.held_bytes(),
                // `BlockedClients` accounts for blocking commands.
                Kind::Gather(_) | Kind::Awaiting { .. } | Kind::Script => 0,
            }
    }
}
