//! Prepared requests, the prefetch stages, and the outcomes of execution.
//!
//! Invariant: `prepare` and the prefetches have no side effects. State that earlier requests of the batch may change is
//! read when the request runs.

use cluster::NodeId;
use interface::spec::{Command, flag};
use item::{KEY_BYTES_MAX, KeyPlace, Keyspace};
use keyspace::CoreId;
use protocol::Request;

use crate::dispatch::{Cache, FanOut, Job, LONG_REQUEST_MIN, LookupError};
use crate::origins::FlightId;
use crate::session::{ClientIndex, Session, StatsNeeded};
use crate::verbs;
use crate::wait::WaitReason;

/// A request that was looked up and routed.
#[derive(Clone, Copy, Debug)]
pub struct Prepared {
    pub(crate) lookup: Lookup,
    pub(crate) has_key: bool,
    pub(crate) is_barrier: bool,
    /// The command is timed individually.
    pub(crate) is_timed: bool,
    /// The request has a key, and this core owns it and should prefetch it.
    pub(crate) is_home: bool,
    /// The key's value is always stored outside of its record.
    pub(crate) has_object: bool,
    /// The request handles one key of a multi-key command that was split by key. The statistics count only the whole
    /// command.
    pub(crate) is_part: bool,
    /// The command is already known not to have `flag::NEEDS_OWNER`, which saves a look at the command table.
    pub(crate) needs_only_shards: bool,
    /// Set if the request asks the key's owner for a copy: the reads from the last copy that were not reported yet.
    pub(crate) copy_reads: Option<u8>,
    pub(crate) keyspace: Keyspace,
    pub(crate) place: KeyPlace,
}

impl Prepared {
    /// A prepared memcached request.
    #[inline]
    pub(crate) fn memcache(
        verb: verbs::Verb,
        keyspace: Keyspace,
        place: Option<KeyPlace>,
        is_home: bool,
        is_barrier: bool,
    ) -> Prepared {
        let has_key = place.is_some();
        let place = place.unwrap_or(KeyPlace { slot: 0, hash: 0 });
        let lookup = Lookup::Memcache(verb);
        Prepared {
            lookup,
            has_key,
            is_barrier,
            is_timed: false,
            is_home,
            has_object: false,
            is_part: false,
            needs_only_shards: false,
            copy_reads: None,
            keyspace,
            place,
        }
    }

    /// True if the key's value is always stored outside of its record.
    #[inline]
    pub fn has_object(&self) -> bool {
        self.has_object
    }

    /// True for a memcached request.
    pub fn is_memcache(&self) -> bool {
        matches!(self.lookup, Lookup::Memcache(_))
    }

    /// The name of the command that runs (GET for a part of MGET); empty for memcached requests.
    pub fn name(&self) -> &'static str {
        match self.lookup {
            Lookup::Command(command) => command.name(),
            Lookup::Memcache(_) | Lookup::Invalid(_) => "",
        }
    }

    /// True if its cost depends on its data.
    #[inline]
    pub fn is_timed(&self) -> bool {
        self.is_timed
    }

    /// True if it is one key's part of a command.
    #[inline]
    pub fn is_part(&self) -> bool {
        self.is_part
    }

    /// True if it is one key's part of a write.
    #[inline]
    pub fn is_written_part(&self) -> bool {
        self.is_part && matches!(self.lookup, Lookup::Command(command) if command.spec().flags & flag::WRITE != 0)
    }

    /// True if it runs this command.
    pub(crate) fn is(&self, command: Command) -> bool {
        matches!(self.lookup, Lookup::Command(own) if own == command)
    }

    /// True if it runs a command with any of these bits of `flag`.
    pub(crate) fn has(&self, flags: u64) -> bool {
        matches!(self.lookup, Lookup::Command(command) if command.has(flags))
    }

    /// True if no other request may be in flight on any core while it runs.
    pub(crate) fn needs_quiet(&self, session: &Session) -> bool {
        matches!(self.lookup, Lookup::Command(command) if session.flags_of(command) & flag::QUIESCE != 0)
    }

    /// The request as the core that owns its key should see it. If that is this core, its batch has already
    /// prefetched the key, unless the request is a part.
    #[inline]
    #[must_use]
    pub fn for_owner(&self) -> Prepared {
        Prepared { is_home: self.has_key & (self.is_part | !self.is_home), ..*self }
    }

    /// True if the client's later requests must wait until this one has run, because it may take several ticks or they
    /// depend on it.
    #[inline]
    pub fn is_barrier(&self) -> bool {
        self.is_barrier
    }

    /// True if it can follow its connection's forwarded requests in their batch, even if its keys are on this core.
    #[inline]
    pub fn may_join_batch(&self) -> bool {
        !self.is_barrier || self.is(Command::MSET)
    }

    /// True for a script, a set operation or the like, which may take longer than a whole batch of other requests.
    #[inline]
    pub fn is_expensive(&self) -> bool {
        matches!(self.lookup, Lookup::Command(command) if command.shape().is_expensive)
    }

    /// True if the request may notify other clients, which must then see the client's earlier writes.
    pub fn may_notify_others(&self) -> bool {
        let Lookup::Command(command) = self.lookup else { return false };
        matches!(command, Command::PUBLISH | Command::SPUBLISH | Command::EXEC)
            || command.spec().flags & flag::RUNS_SCRIPT != 0
    }

    /// The server statistics that must be refreshed before `session` runs this request. Only barriers (see
    /// `is_barrier`) need any, so other commands pay for a single test.
    pub fn shows(&self, session: &Session) -> StatsNeeded {
        match self.lookup {
            Lookup::Command(Command::EXEC) => session.shows_at_exec(),
            Lookup::Command(command) => StatsNeeded::by(command),
            Lookup::Memcache(_) | Lookup::Invalid(_) => StatsNeeded::default(),
        }
    }
}

#[derive(Clone, Copy, Debug)]
// With a tag of its own, a match takes one comparison.
#[repr(u16)]
pub(crate) enum Lookup {
    Command(Command),
    /// A memcached request.
    Memcache(verbs::Verb),
    Invalid(LookupError),
}

/// A prepared request and its client. The hot path passes the three separately, to keep them in registers.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub client: ClientIndex,
    pub prepared: &'a Prepared,
    pub request: Request<'a>,
}

impl<'a> Context<'a> {
    #[inline]
    pub fn new(client: ClientIndex, prepared: &'a Prepared, request: Request<'a>) -> Context<'a> {
        Context { client, prepared, request }
    }
}

/// The result of executing a request.
#[derive(Debug)]
pub enum Outcome {
    /// The reply is complete.
    Done,
    /// The reply is complete, and the connection must be closed after it.
    Close,
    /// `Cache::run_job` writes the reply later, at this request's position in the reply order.
    Job(Box<Job>),
    /// Another core must run the request with `Cache::execute_for`.
    OtherCore {
        /// The owner of its keys.
        core: CoreId,
        /// The reply is suppressed.
        is_silent: bool,
    },
    /// The request must be forwarded to another cluster node.
    OtherNode {
        /// The node that serves its keys.
        node: NodeId,
        /// The reply is suppressed.
        is_silent: bool,
    },
    /// The request has to join a queue on this core, which has its key.
    Queued {
        /// That queue.
        queue: Queue,
        /// The reply is suppressed.
        is_silent: bool,
    },
    /// Each key must run as a separate request; see `Cache::prepare_part`. The reply's header is already written.
    FanOut(FanOut),
}

impl Outcome {
    /// The outcome of a request that has to join `queue`.
    pub fn queued(queue: Queue) -> Outcome {
        Outcome::Queued { queue, is_silent: false }
    }
}

/// A queue of requests that wait on the core of their key, whichever core has their client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Queue {
    /// The key with this ID is being read from the SSD. Run the request with `Cache::execute_fetched` after the read.
    Ssd(u64),
    /// A slow script has the shards, or the script lock is taken. Run the request again afterwards.
    Script,
    /// An origin is being queried. Call `Cache::answer_deferred` when `Cache::poll_origins` reports that flight. The
    /// request has already taken effect, so later requests need not wait.
    Origin(FlightId),
}

impl Queue {
    /// What its requests wait for.
    pub fn reason(self) -> WaitReason {
        match self {
            Queue::Ssd(_) => WaitReason::Ssd,
            Queue::Script => WaitReason::Script,
            Queue::Origin(_) => WaitReason::Origin,
        }
    }
}

impl Cache {
    /// Looks up the command and locates its first key. Has no side effects.
    #[inline(always)]
    pub fn prepare(&self, client: ClientIndex, request: Request<'_>) -> Prepared {
        let mut prepared = Prepared {
            lookup: Lookup::Invalid(LookupError::UnknownCommand),
            has_key: false,
            is_barrier: self.holds_commands(),
            is_timed: false,
            is_home: false,
            has_object: false,
            is_part: false,
            needs_only_shards: false,
            copy_reads: None,
            keyspace: Keyspace(0),
            place: KeyPlace { slot: 0, hash: 0 },
        };
        let Some((mut command, mut shape)) = Command::find_with_shape(request.name()) else { return prepared };
        if shape.is_container {
            match in_container(command, request) {
                Ok(found) => (command, shape) = (found, found.shape()),
                Err(error) => {
                    prepared.lookup = Lookup::Invalid(error);
                    return prepared;
                }
            }
        }
        if !shape.takes(request.len()) {
            prepared.lookup = Lookup::Invalid(LookupError::Arity(command));
            return prepared;
        }
        prepared.lookup = Lookup::Command(command);
        let is_long = shape.has_more_keys & (request.len() > LONG_REQUEST_MIN);
        let may_wait = !self.shards.is_single_core() | self.fetches.is_on;
        prepared.is_barrier |= shape.is_barrier | ((shape.may_wait | is_long) & may_wait);
        prepared.has_object = shape.has_object;
        prepared.is_timed = shape.is_timed(request.len());
        if shape.first_key > 0
            && let Some(key) = request.get(usize::from(shape.first_key))
        {
            let key = key.bytes();
            if key.len() > KEY_BYTES_MAX {
                // A script without keys has its first argument here.
                if command.spec().group != "scripting" || request.arg(2) != b"0" {
                    prepared.lookup = Lookup::Invalid(LookupError::KeyTooLong(command));
                }
                return prepared;
            }
            prepared.has_key = true;
            prepared.keyspace = keyspace_of(self, client);
            prepared.place = self.shards.place(key);
            prepared.is_home = self.shards.owner(prepared.place.slot) == self.shards.core();
        }
        prepared
    }

    /// Prefetches the index bucket and the record of each request's first key.
    #[inline]
    pub fn prefetch_items<T>(&self, requests: &[T], prepared_of: impl Fn(&T) -> &Prepared) {
        let key_of = |prepared: &Prepared| prepared.is_home.then_some((prepared.keyspace, prepared.place));
        self.shards.prefetch_items(requests, |request| key_of(prepared_of(request)));
    }

    /// Prefetches the table entry of a value stored outside of its record; call some time after `prefetch_items`.
    #[inline]
    pub fn prefetch_heap_entry(&self, prepared: &Prepared) -> Option<u32> {
        let may_be = prepared.is_home && prepared.has_object;
        may_be.then(|| self.shards.prefetch_heap_entry(prepared.keyspace, prepared.place)).flatten()
    }

    /// Prefetches the value whose number `prefetch_heap_entry` returned.
    #[inline]
    pub fn prefetch_object(&self, prepared: &Prepared, number: u32) {
        self.shards.prefetch_object(prepared.place, number);
    }
}

#[inline]
fn keyspace_of(cache: &Cache, client: ClientIndex) -> Keyspace {
    cache.shards.keyspace(cache.clients.get(client).database())
}

#[cold]
fn in_container(container: Command, request: Request<'_>) -> Result<Command, LookupError> {
    match request.get(1) {
        None => Ok(container),
        Some(name) => container.subcommand(name.bytes()).ok_or(LookupError::UnknownSubcommand),
    }
}
