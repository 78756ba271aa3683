//! Routes slow and large commands to the command logs, which one core keeps for all.
//!
//! A request is measured on its client's core when it arrives. Time and reply are measured where the command runs.

use interface::Call;
use interface::spec::{Command, flag};
use keyspace::CoreSet;
use protocol::{Mark, Reply, Request};

use crate::dispatch::{Cache, Lookup, steps};
use crate::session::ClientIndex;
use crate::stats::{LOG_CORE, LogKind, LoggedRequest};

impl Cache {
    /// The size in bytes from which a request is logged as large.
    pub(super) fn large_request_bytes(&self) -> usize {
        // The cast turns -1, which disables the log, into a size that no request has.
        self.settings.commandlog_request_larger_than as usize
    }

    /// Adds a request to the log of large requests, if it belongs there.
    #[cold]
    pub fn log_if_large(&mut self, client: ClientIndex, request: Request<'_>) {
        let header_bytes = |length: usize| length.checked_ilog10().unwrap_or(0) as usize + 1 + "$\r\n".len();
        let args = request.args().iter().map(|arg| header_bytes(arg.bytes().len()) + arg.bytes().len() + "\r\n".len());
        let bytes = header_bytes(request.len()) + args.sum::<usize>();
        if bytes >= self.large_request_bytes()
            && !self.needs_auth(client)
            && let Lookup::Command(command) = self.prepare(client, request).lookup
        {
            add(self, LogKind::LargeRequest, command, bytes as u64, describe(self, command, request, client));
        }
    }
}

/// Adds a command to the log of large replies, if what it has written since `start` belongs there.
#[inline]
pub(super) fn check_reply(cache: &mut Cache, call: &Call<'_>, reply: &Reply<'_>, start: Mark) {
    if reply.may_have_grown_by(start, cache.settings.commandlog_reply_larger_than as usize) {
        check_reply_exactly(cache, call, reply, start);
    }
}

#[cold]
fn check_reply_exactly(cache: &mut Cache, call: &Call<'_>, reply: &Reply<'_>, start: Mark) {
    let bytes = reply.bytes_since(start);
    // A deferred reply is logged once it has been written.
    if !steps::describe_deferred(cache, call, reply, start) && is_large_reply(cache, bytes) {
        let request = describe(cache, call.command, call.request, call.client);
        add(cache, LogKind::LargeReply, call.command, bytes as u64, request);
    }
}

/// True if a reply belongs in the log. An empty one is that of a command that has not finished.
pub(super) fn is_large_reply(cache: &Cache, bytes: usize) -> bool {
    bytes >= (cache.settings.commandlog_reply_larger_than as usize).max(1)
}

/// Describes a request for the logs.
pub(super) fn describe(cache: &Cache, command: Command, request: Request<'_>, client: ClientIndex) -> LoggedRequest {
    let origin_id = (client == ClientIndex::PROXY).then_some(cache.clients.proxied_id);
    LoggedRequest { origin_id, ..LoggedRequest::new(command, request, cache.clients.get(client)) }
}

/// Adds a command to a log. If the client is connected to another core, the entry goes there first, to get the client's
/// address and name.
#[cold]
pub(super) fn add(cache: &mut Cache, kind: LogKind, command: Command, amount: u64, request: LoggedRequest) {
    if command.spec().flags & flag::SKIP_SLOWLOG == 0 {
        route(cache, RoutedEntry { kind, unix_seconds: cache.clock_ms() / 1000, amount, request });
    }
}

fn route(cache: &mut Cache, mut entry: RoutedEntry) {
    let origin = entry.request.origin_id.map(|id| cache.clients.core_of(id)).filter(|origin| *origin != cache.core);
    if origin.is_none() {
        add_client(cache, &mut entry.request);
    }
    let next = origin.unwrap_or(LOG_CORE);
    if next == cache.core {
        let RoutedEntry { kind, unix_seconds, amount, request } = entry;
        return cache.command_logs[kind as usize].add(unix_seconds, amount, request, kind.count_max(&cache.settings));
    }
    cache.effects.run_on(CoreSet::only(next), move |cache| route(cache, entry.clone()));
}

/// Fills in the client's address and name, if it is still connected.
fn add_client(cache: &Cache, asked: &mut LoggedRequest) {
    let Some(id) = asked.origin_id.take() else { return };
    if let Some((_, session)) = cache.clients.iter().find(|(_, session)| session.id() == id) {
        session.origin().address.clone_into(&mut asked.address);
        session.name().clone_into(&mut asked.client_name);
    }
}

/// An entry in transit between cores.
#[derive(Clone, Debug)]
struct RoutedEntry {
    kind: LogKind,
    unix_seconds: u64,
    amount: u64,
    request: LoggedRequest,
}
