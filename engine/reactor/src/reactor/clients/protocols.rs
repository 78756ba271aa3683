//! The differences between serving RESP and serving the memcached protocol.
//!
//! `input` is generic over `ClientProtocol`, so its loop does not branch on the protocol.
//!
//! Absent on purpose: the commands themselves, which are in the cache.

use cache::{Cache, ClientIndex, Incident, Prepared};
use protocol::memcache::binary;
use protocol::memcache::{self, Fault, Unreadable};
use protocol::resp::{self, Fed, Parsed, ProtocolError};
use protocol::{Arg, Foreign, Parts, Reply, Request, Version};

use crate::connection::assembler::Assembler;
use crate::reactor::core::Core;
use crate::reactor::execute::batch::execute_alone;

/// A protocol that clients speak.
pub trait ClientProtocol {
    /// The parser's limits.
    type Limits;
    /// A protocol error, after which the input cannot be parsed.
    type Error;

    /// The limits for a connection's next request.
    fn limits(core: &mut Core, index: u32) -> Self::Limits;

    /// The limits for a request that cannot be parsed in place.
    fn assembly_limits(core: &mut Core, index: u32) -> Self::Limits {
        Self::limits(core, index)
    }

    /// True if the client has authenticated. Until then, any request may change the limits, so each request is executed
    /// before the next is parsed.
    fn is_authenticated(limits: &Self::Limits) -> bool;

    /// Parses one request in place.
    fn parse<'t>(input: &'t [u8], limits: &Self::Limits, args: &mut Vec<Arg<'t>>) -> Parsed;

    /// Looks up a request's command and routes it.
    fn prepare(cache: &Cache, client: ClientIndex, request: Request<'_>) -> Prepared;

    /// Passes the request in `args[from..]` to COMMANDLOG and `rename-command`, which have RESP commands only.
    fn inspect(_core: &mut Core, _index: u32, _args: &mut Vec<Arg<'_>>, _from: usize) {}

    /// Appends input to the request being assembled.
    fn feed(cache: &Cache, assembler: &mut Assembler, input: &[u8], limits: &Self::Limits) -> Result<Fed, Self::Error>;

    /// Executes the complete request in `assembler`, which has been moved out of its connection.
    fn execute_assembled(core: &mut Core, index: u32, client: ClientIndex, assembler: &Assembler);

    /// Resets the assembler for the next request.
    fn clear(assembler: &mut Assembler);

    /// Writes the reply to a protocol error in `input`.
    fn write_error(error: &Self::Error, input: &[u8], reply: &mut Reply<'_>);

    /// The incident to log for a protocol error. Most errors have none.
    fn incident(error: &Self::Error) -> Option<Incident>;
}

/// The Redis protocol.
pub struct Resp;

/// memcached's text and binary protocols.
pub struct Memcache;

/// Writes a reply for a request that is rejected before it reaches a command.
fn write_reply(core: &mut Core, index: u32, client: ClientIndex, write: impl FnOnce(&mut Cache, &mut Reply<'_>)) {
    let Some(connection) = core.connections.at(index) else { return };
    let version = core.cache.session(client).version();
    let tail = connection.replies.tail();
    write(&mut core.cache, &mut Reply::new(&mut tail.bytes, &mut tail.splices, version));
    core.mark_dirty(index);
}

/// Allocates a large value on the NUMA node of its key's core, which stores it without a copy.
fn place(cache: &Cache, before: &Parts, allocate: &mut dyn FnMut()) {
    let mut args =
        before.args().map(|arg| arg.bytes()).take_while(|_| cache.shards.memory().numa_territory().is_some());
    let has_pairs = |name: &[u8]| name.get(..4).is_some_and(|start| start.eq_ignore_ascii_case(b"MSET"));
    let key = if args.next().is_some_and(has_pairs) { before.last_small() } else { args.next() };
    let _visit = key.and_then(|key| cache.shards.visit_owner(cache.shards.slot(key)));
    allocate();
}

impl Resp {
    fn of(assembler: &mut Assembler) -> &mut resp::Assembler {
        match assembler {
            Assembler::Resp(assembler) => assembler,
            Assembler::Memcache(_) => unreachable!("a connection keeps its protocol"),
        }
    }
}

impl ClientProtocol for Resp {
    type Limits = resp::Limits;
    type Error = ProtocolError;

    #[inline]
    fn limits(core: &mut Core, index: u32) -> resp::Limits {
        core.resp_limits(index)
    }

    /// A protocol error would close another node's link for all its clients. That node may allow longer values, which
    /// `large_bytes_max` then refuses with an ordinary error, and it adds an argument to some scripts.
    fn assembly_limits(core: &mut Core, index: u32) -> resp::Limits {
        let limits = core.resp_limits(index);
        if !core.client(index).is_some_and(|client| core.cache.session(client).is_peer()) {
            return limits;
        }
        let (bulk_bytes_max, args_max) = (resp::Limits::NONE.bulk_bytes_max, limits.args_max.saturating_add(1));
        resp::Limits { bulk_bytes_max, args_max, ..limits }
    }

    #[inline]
    fn is_authenticated(limits: &resp::Limits) -> bool {
        limits.authenticated
    }

    #[inline(always)]
    fn parse<'t>(input: &'t [u8], limits: &resp::Limits, args: &mut Vec<Arg<'t>>) -> Parsed {
        resp::parse(input, limits, args)
    }

    #[inline(always)]
    fn prepare(cache: &Cache, client: ClientIndex, request: Request<'_>) -> Prepared {
        cache.prepare(client, request)
    }

    #[cold]
    fn inspect(core: &mut Core, index: u32, args: &mut Vec<Arg<'_>>, from: usize) {
        if let Some(client) = core.client(index) {
            core.cache.inspect(client, args, from);
        }
    }

    fn feed(
        cache: &Cache,
        assembler: &mut Assembler,
        input: &[u8],
        limits: &resp::Limits,
    ) -> Result<Fed, ProtocolError> {
        Resp::of(assembler).feed_placed(input, limits, &|before, allocate| place(cache, before, allocate))
    }

    fn execute_assembled(core: &mut Core, index: u32, client: ClientIndex, assembler: &Assembler) {
        let Assembler::Resp(assembler) = assembler else { return };
        if assembler.was_oversized() {
            core.cache.note_incident(Incident::RequestTooLong, client);
            let limits = [core.limits.requests.large_bytes_max, core.limits.requests.request_bytes_max];
            return write_reply(core, index, client, |cache, reply| cache.refuse_oversized(client, limits, reply));
        }
        let mut args = std::mem::take(&mut core.assembled_args);
        assembler.with_request(&mut args, |request| {
            let mut inspected;
            let request = if core.cache.inspected_bytes_min() == 0 {
                inspected = request.args().to_vec();
                core.cache.inspect(client, &mut inspected, 0);
                Request::new(&inspected)
            } else {
                core.cache.log_if_large(client, request);
                request
            };
            let prepared = Resp::prepare(&core.cache, client, request);
            execute_alone(core, index, &prepared, request);
        });
        core.assembled_args = args;
    }

    fn clear(assembler: &mut Assembler) {
        Resp::of(assembler).clear();
    }

    fn write_error(error: &ProtocolError, input: &[u8], reply: &mut Reply<'_>) {
        match error {
            ProtocolError::Foreign(Foreign::BinaryMemcache) if input.len() >= binary::HEADER_BYTES => {
                reply.refuse_binary(input, "This is the Redis port; use memcached-port");
            }
            _ => reply.error(&format!("ERR {error}")),
        }
    }

    fn incident(error: &ProtocolError) -> Option<Incident> {
        match error {
            ProtocolError::Foreign(foreign) => Some(incident_of(*foreign)),
            _ => None,
        }
    }
}

impl Memcache {
    fn of(assembler: &mut Assembler) -> &mut memcache::Assembler {
        match assembler {
            Assembler::Memcache(assembler) => assembler,
            Assembler::Resp(_) => unreachable!("a connection keeps its protocol"),
        }
    }
}

impl ClientProtocol for Memcache {
    type Limits = memcache::Limits;
    type Error = Unreadable;

    #[inline]
    fn limits(core: &mut Core, index: u32) -> memcache::Limits {
        core.memcache_limits(index)
    }

    #[inline]
    fn is_authenticated(limits: &memcache::Limits) -> bool {
        limits.authenticated
    }

    #[inline]
    fn parse<'t>(input: &'t [u8], limits: &memcache::Limits, args: &mut Vec<Arg<'t>>) -> Parsed {
        memcache::parse(input, limits, args)
    }

    #[inline]
    fn prepare(cache: &Cache, _: ClientIndex, request: Request<'_>) -> Prepared {
        cache.prepare_memcache(request)
    }

    fn feed(
        cache: &Cache,
        assembler: &mut Assembler,
        input: &[u8],
        limits: &memcache::Limits,
    ) -> Result<Fed, Unreadable> {
        Memcache::of(assembler).feed_placed(input, limits, &|before, allocate| place(cache, before, allocate))
    }

    fn execute_assembled(core: &mut Core, index: u32, client: ClientIndex, assembler: &Assembler) {
        let Assembler::Memcache(assembler) = assembler else { return };
        let mut args = std::mem::take(&mut core.assembled_args);
        assembler.with_request(&mut args, |request| match assembler.fault() {
            Some(fault) => refuse_memcache(core, index, client, fault, request),
            None => {
                let prepared = Memcache::prepare(&core.cache, client, request);
                execute_alone(core, index, &prepared, request);
            }
        });
        core.assembled_args = args;
    }

    fn clear(assembler: &mut Assembler) {
        Memcache::of(assembler).clear();
    }

    /// Like memcached, closes silently on a line that cannot be a command, and replies to one with too many keys.
    fn write_error(error: &Unreadable, _: &[u8], reply: &mut Reply<'_>) {
        match error {
            Unreadable::Line | Unreadable::Foreign(_) => {}
            Unreadable::Packet(header) => reply.binary_status(*header, binary::Status::INVALID),
            Unreadable::Keys => reply.memcache_line(b"SERVER_ERROR out of memory reading request"),
        }
    }

    fn incident(error: &Unreadable) -> Option<Incident> {
        match error {
            Unreadable::Foreign(foreign) => Some(incident_of(*foreign)),
            Unreadable::Line | Unreadable::Packet(_) | Unreadable::Keys => None,
        }
    }
}

fn incident_of(foreign: Foreign) -> Incident {
    match foreign {
        Foreign::BinaryMemcache => Incident::BinaryMemcache,
        Foreign::Tls => Incident::Tls,
    }
}

/// Rejects a memcached request that could not be read completely.
///
/// A rejected `set` deletes the old item. If the cache cannot do that on the spot, a delete takes its place
/// in the request order. The error follows it, so that nobody reads the old item once the client has its reply.
#[cold]
fn refuse_memcache(core: &mut Core, index: u32, client: ClientIndex, fault: Fault, request: Request<'_>) {
    if fault == Fault::NoRoom {
        core.cache.note_incident(Incident::RequestTooLong, client);
    }
    let has_unanswered = core.connections.at(index).is_some_and(|it| it.replies.is_waiting());
    let (mut error, mut splices) = (Vec::new(), Vec::new());
    let mut reply = Reply::new(&mut error, &mut splices, Version::Resp2);
    if core.cache.refuse_memcache(client, fault, request, has_unanswered, &mut reply) {
        let args = [Arg::new(memcache::DISCARD), request.args()[1], Arg::new(b"noreply")];
        execute_alone(core, index, &core.cache.prepare_memcache(Request::new(&args)), Request::new(&args));
    }
    let Some(connection) = core.connections.at(index) else { return };
    connection.replies.tail().extend(&error, splices.into_iter());
    core.mark_dirty(index);
}
