//! Scripts, transactions and WATCH on the core that owns their keys, with the part of the session that they need.
//!
//! ```text
//! client's core: route -> take_attachment --envelope--> owner: execute_attached, in the proxy session
//! ```
//!
//! Invariant: every watch that an attachment carries is ended exactly once, even if the request is refused.
//!
//! Absent on purpose: transactions that need more of the session, such as those with SELECT or of a tracking client.
//! They borrow the shards instead.

use std::sync::Arc;

use hashbrown::HashTable;
use interface::modes::cache_mode;
use interface::spec::{Command, flag};
use keyspace::Busy;
use protocol::{Reply, Request};

use crate::acl::User;
use crate::dispatch::{Cache, Caller, Context, Lookup, Outcome, Prepared, access, proxy, transaction};
use crate::scripting::ScriptCaller;
use crate::session::{ClientIndex, Transaction, Watch, mode};

/// A larger transaction borrows the shards, so that envelopes stay small.
const TRANSACTION_BYTES_MAX: usize = 256 * 1024;

/// The session state that travels with a request, in addition to its `Caller`.
#[derive(Debug)]
pub struct Attachment(Content);

#[derive(Debug)]
enum Content {
    /// A script's user, unless that is unrestricted.
    Script(Option<Arc<User>>),
    /// The commands and the watches of an EXEC.
    Exec(Option<Transaction>, HashTable<Watch>),
    /// The watches that WATCH has added to the session, to be registered with their shards.
    Watch(Vec<Watch>),
}

impl Attachment {
    /// True if a stand-in may run its request.
    pub fn allows_stand_in(&self) -> bool {
        match &self.0 {
            Content::Script(_) => false,
            Content::Exec(transaction, _) => transaction.as_ref().is_none_or(|it| it.flags & flag::NEEDS_OWNER == 0),
            Content::Watch(_) => true,
        }
    }

    /// Memory used, in bytes.
    pub fn held_bytes(&self) -> usize {
        match &self.0 {
            Content::Script(_) => 0,
            Content::Exec(transaction, watches) => {
                transaction.as_ref().map_or(0, Transaction::held_bytes)
                    + watches.iter().map(Watch::held_bytes).sum::<usize>()
            }
            Content::Watch(watches) => watches.iter().map(Watch::held_bytes).sum(),
        }
    }
}

impl Prepared {
    /// True if another core needs an `Attachment` to run the request.
    #[inline]
    pub fn needs_attachment(&self) -> bool {
        self.is_barrier && matches!(self.lookup, Lookup::Command(command) if needs_attachment(command))
    }
}

impl Cache {
    /// Takes the attachment of a request whose outcome was `Outcome::OtherCore` from its session.
    pub fn take_attachment(&mut self, client: ClientIndex, prepared: &Prepared, request: Request<'_>) -> Attachment {
        if prepared.is(Command::WATCH) {
            return Attachment(Content::Watch(transaction::watch_remote(self, client, &request.args()[1..])));
        }
        if prepared.is(Command::EXEC) {
            let (queued, watches) = (transaction::take(self, client), transaction::take_watches(self, client));
            return Attachment(Content::Exec(queued, watches));
        }
        let user = self.clients.get(client).user();
        Attachment(Content::Script(user.is_restricted().then(|| Arc::clone(user))))
    }

    /// Like `execute_for`, for a request with an attachment. With `Outcome::Queued`, the request has not run and the
    /// attachment is intact. `Outcome::Job` is a slow script: run the job with `finish_forwarded_script` once it ends.
    pub fn execute_attached(
        &mut self,
        (caller, attachment): (&Caller, &mut Attachment),
        prepared: &Prepared,
        request: Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        if self.must_wait_for_script(caller) {
            return self.execute_for(caller, prepared, request, reply);
        }
        match &mut attachment.0 {
            Content::Script(user) => {
                self.scripts.caller = Some(ScriptCaller { user: user.clone(), tracks_reads: caller.tracks_reads });
                if !self.scripts.has_slow_script() {
                    self.scripts.is_caller_on_tls_port = caller.is_tls_port;
                }
                let outcome = self.execute_slowly_for(caller, prepared, request, reply);
                self.scripts.caller = None;
                outcome
            }
            Content::Watch(watches) => {
                // Like any WATCH, it needs no access to values, so a slow script does not prevent it.
                self.clients.get_mut(ClientIndex::PROXY).select(caller.database());
                watches.iter().for_each(|watch| transaction::register(self, watch));
                self.timing.note(Command::WATCH);
                reply.ok();
                Outcome::Done
            }
            Content::Exec(queued, watches) => {
                transaction::adopt(self, ClientIndex::PROXY, queued.take(), std::mem::take(watches));
                if self.shards.busy() == Busy::No {
                    return self.execute_for(caller, prepared, request, reply);
                }
                let error = transaction::reject_exec(self, ClientIndex::PROXY, self.scripts.busy_error().as_str());
                self.reply_error(&error, reply);
                Outcome::Done
            }
        }
    }
}

/// True for the commands that run on another core only with an attachment.
pub(super) fn needs_attachment(command: Command) -> bool {
    matches!(command, Command::EXEC | Command::WATCH) || command.spec().flags & flag::RUNS_SCRIPT != 0
}

/// True if an attachment can carry everything that a request needs from its session.
pub(super) fn may_attach(cache: &Cache, cx: Context<'_>, command: Command) -> bool {
    let session = cache.clients.get(cx.client);
    // MONITOR and HOTKEYS attribute nested commands to their client, in order.
    if cache.modes.any(cache_mode::MONITORED | cache_mode::HOTKEYS) || cache.replication.is_primary(cx.client) {
        return false;
    }
    match command {
        Command::WATCH => transaction::may_watch(cache, &cx.request.args()[1..]),
        Command::EXEC => {
            let is_small = |transaction: &Transaction| transaction.held_bytes() <= TRANSACTION_BYTES_MAX;
            session.modes() & (mode::TRACKING | mode::NO_TOUCH) == 0
                && session.open_transaction().is_some_and(is_small)
                && session.queued().iter().all(|queued| queued.with(|request| may_run_elsewhere(cache, cx, request)))
        }
        _ => !(session.is_peer && proxy::named_user(cx.request).is_some()),
    }
}

/// True if a queued command needs nothing from its session but the database.
fn may_run_elsewhere(cache: &Cache, exec: Context<'_>, request: Request<'_>) -> bool {
    let Some(command) = Command::find(request.name()) else { return false };
    let spec = command.spec();
    let is_plain = command == Command::PUBLISH || !spec.keys.is_empty() && spec.flags & flag::NEEDS_SESSION == 0;
    // The user may have lost a permission since the command was queued.
    let is_permitted =
        || access::check(cache, Context::new(exec.client, &cache.prepare(exec.client, request), request));
    is_plain
        && !cache.flights.may_name_origin(request.args())
        && (cache.clients.get(exec.client).modes() & mode::RESTRICTED == 0 || is_permitted().is_ok())
}
