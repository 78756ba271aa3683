//! Whether a request may start while earlier requests of its connection are on other cores, or during a loan.
//!
//! Forwarded requests stay in order by themselves, because their batches have tickets. That is not enough for a request
//! that cannot be forwarded, for a script that may access any key, or for a request that may notify other clients.

use interface::spec::flag;
use keyspace::{CoreId, CoreSet, Shards};
use protocol::Request;

use crate::dispatch::{Cache, Context, Lookup, Prepared, owners};
use crate::scripting::Reach;
use crate::session::{ClientIndex, mode};

impl Cache {
    /// True if the requests of several cores have to take effect in one order.
    #[inline]
    pub fn is_strictly_ordered(&self) -> bool {
        self.settings.strict_order & !self.shards.is_single_core()
    }

    /// True if a forwarded script has just failed to get the script lock, and the core must wait for it. Queuing the
    /// script would let later requests overtake it. That is left for a suspended holder, which may need this core.
    pub fn must_await_script_lock(&self) -> bool {
        self.scripts.awaits_lock() && self.is_strictly_ordered() && !self.scripts.script_cache.lock.is_suspended()
    }

    /// Makes commands see this time, until the next tick.
    pub fn set_time(&mut self, unix_ms: u64) {
        self.now.unix_ms = unix_ms;
        self.shards.set_time(unix_ms);
    }

    /// Takes this core's shards for a borrower.
    pub fn lend_shards(&mut self) -> Box<Shards> {
        self.dataset.shards.awaited_reads.clone_from(&self.fetches.awaited);
        self.shards.lend()
    }

    /// False if a request is certain to be forwarded, to become a job, or to change only its session.
    pub fn may_run_here(&mut self, client: ClientIndex, prepared: &Prepared, request: Request<'_>) -> bool {
        match prepared.lookup {
            _ if self.is_session_only(client, prepared) => false,
            Lookup::Command(command) if command.shape().is_routed => {
                let cores = owners::cores_needed(self, Context::new(client, prepared, request), command);
                cores.is_none_or(|cores| self.shards.held_cores().contains_all(cores))
            }
            _ => true,
        }
    }

    /// True if a request only changes its session, as PING and a command after MULTI do, so it may start at any time.
    pub fn is_session_only(&self, client: ClientIndex, prepared: &Prepared) -> bool {
        let Lookup::Command(command) = prepared.lookup else { return !prepared.is_memcache() };
        let (shape, is_queuing) = (command.shape(), self.clients.get(client).modes() & mode::TRANSACTION != 0);
        is_queuing && command.spec().flags & flag::NO_QUEUE == 0
            || !(shape.is_routed || shape.may_wait || shape.is_barrier)
    }

    /// True if a request is a script that may access keys on any core.
    pub fn may_access_any_key(&mut self, prepared: &Prepared, request: Request<'_>) -> bool {
        matches!(prepared.lookup, Lookup::Command(command) if command.spec().flags & flag::RUNS_SCRIPT != 0
            && owners::reach(self, command, request) != Reach::Declared)
    }

    /// True if a request must run after all earlier ones of its connection, whatever their keys.
    pub fn must_follow_all(&mut self, prepared: &Prepared, request: Request<'_>) -> bool {
        let Lookup::Command(command) = prepared.lookup else { return false };
        // Earlier requests may load or run the scripts that it checks or removes.
        let manages_scripts = command.spec().group == "scripting" && command.spec().flags & flag::RUNS_SCRIPT == 0;
        self.has_subscribers() && prepared.may_notify_others()
            || !self.shards.is_single_core() && (manages_scripts || self.may_access_any_key(prepared, request))
    }

    /// True if all keys of a request are on `core`.
    pub fn is_routed_to(
        &mut self,
        client: ClientIndex,
        prepared: &Prepared,
        request: Request<'_>,
        core: CoreId,
    ) -> bool {
        let Lookup::Command(command) = prepared.lookup else { return false };
        let cx = Context::new(client, prepared, request);
        command.shape().is_routed && owners::cores_needed(self, cx, command) == Some(CoreSet::only(core))
    }

    /// True if a request may run during a loan that was taken for an earlier one: it needs only keys, not the server.
    pub fn may_share_loan(&self, client: ClientIndex, prepared: &Prepared) -> bool {
        const SERVER_WIDE: u64 = flag::QUIESCE | flag::QUERIES_CORES | flag::QUERIES_SHARDS | flag::BORROWS_ALL;
        match prepared.lookup {
            Lookup::Command(command) => {
                command.shape().is_routed && self.clients.get(client).flags_of(command) & SERVER_WIDE == 0
                    || self.is_session_only(client, prepared)
            }
            Lookup::Memcache(_) => prepared.has_key,
            Lookup::Invalid(_) => true,
        }
    }

    /// Sets whether the next requests are served during a loan that was not taken for them. They use the borrowed
    /// shards where they can, and are routed as usual otherwise.
    pub fn share_loan(&mut self, is_shared: bool) {
        self.is_sharing_loan = is_shared;
    }

    /// The value set by `share_loan`.
    #[inline]
    pub fn is_sharing_loan(&self) -> bool {
        self.is_sharing_loan
    }

    /// The stopwatch that times commands, in nanoseconds.
    pub fn stopwatch_ns(&self) -> u64 {
        self.timing.read()
    }
}
