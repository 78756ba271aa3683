//! Observes the effects of a tick: the replies encoded and the connections closed.

use std::collections::BTreeSet;

use reactor::{COMMANDS_PER_TICK_MAX, Connection, State};
use uring::Socket;

use super::Simulation;
use super::core::SimulatedCore;
use crate::checker::Checker;
use crate::conversation::{Conversation, FinalReply};
use crate::coverage::Coverage;
use crate::history::Moment;
use crate::network::{Link, LinkId};
use crate::trace;

/// Time in which a drain must have sent everything to clients that read, in microseconds.
const DRAIN_US_MAX: u64 = 5_000_000;

impl Simulation {
    /// Reads what the server has encoded in this tick, sent or not, and notices the connections that it closes.
    pub(super) fn observe(&mut self, core: usize, turn: Moment) -> Result<(), String> {
        let parked_then = self.parked();
        self.read_encoded(core)?;
        let parked = self.parked();
        let closing = self.sockets_where(|connection| connection.state == State::Closing);
        let broken = self.sockets_where(|connection| connection.is_broken && connection.state != State::Closing);
        let is_full = self.count_connections() >= self.terms.clients_max;
        let now_us = self.time.us();
        let mut unexplained = Vec::new();
        for client in &mut self.clients {
            let Some(conversation) = &mut client.conversation else { continue };
            if conversation.is_dead {
                continue;
            }
            let link = self.network.link(conversation.link);
            let (parsed, was_refused) = (conversation.parsed(), conversation.final_reply.is_some());
            let replies = conversation.observe(link, &mut self.checker, turn, &mut self.summary.seen)?;
            // The per-tick command limit cannot be checked with several cores or an SSD, since replies to many older
            // requests may then arrive at once.
            let replies = if self.layout.runs_in_order() { replies } else { 0 };
            if replies > COMMANDS_PER_TICK_MAX as usize {
                return Err(format!("link {} was served {replies} commands in one tick", conversation.link.0));
            }
            // A lower bound on what the server believes to be unsent.
            let still_unsent = parsed - link.transferred.min(parsed);
            let pause_bytes = self.terms.unsent_pause_bytes;
            // A command that was blocked started before the replies piled up, so its reply is allowed.
            let has_waited = parked_then.contains(&conversation.link) && replies == 1;
            if replies > 0 && !has_waited && conversation.must_wait(still_unsent, pause_bytes) {
                return Err(format!("link {} was served although it does not read", conversation.link.0));
            }
            let is_held = parked.contains(&conversation.link) && !conversation.waits();
            self.summary.seen.held_ticks += u64::from(is_held);
            self.summary.seen.silent_held_ticks += u64::from(is_held && conversation.is_silent());
            conversation.note_unsent(link, now_us, pause_bytes);
            let is_refused = !was_refused && conversation.final_reply == Some(FinalReply::Refused);
            if is_refused && !is_full && !conversation.must_be_refused {
                return Err(format!("link {} was refused for no reason", conversation.link.0));
            }
            self.summary.digest = digest(self.summary.digest, &link.stream[parsed..]);
            self.summary.reply_bytes += (link.stream.len() - parsed) as u64;
            let is_closing = link.socket.is_some_and(|socket| closing.contains(&socket));
            if link.socket.is_some_and(|socket| broken.contains(&socket)) {
                note_broken(conversation, link, &mut self.checker, &mut self.summary.seen)?;
                continue;
            }
            if !link.server_closed && !is_closing {
                continue;
            }
            trace::line(|| format!("link {} is closed by the server", conversation.link.0));
            let was_parked = parked_then.contains(&conversation.link) || parked.contains(&conversation.link);
            match was_parked {
                true if conversation.waits() => self.summary.seen.waiting_clients_gone += 1,
                true => self.summary.seen.held_clients_gone += 1,
                false => {}
            }
            // A blocked command does not keep a connection open.
            let is_drained = self.drained_from_us.is_some() && (is_all_sent(link) || was_parked);
            let may_wait = was_parked || self.terms.is_rough || conversation.waits();
            let has_left = link.client_ended && may_wait;
            if !is_drained && !has_left && !may_close(conversation, link) {
                unexplained.push(conversation.link);
            }
            conversation.die(link.delivered, &mut self.checker, &mut self.summary.seen);
            self.checker.left(conversation.link.0);
        }
        self.explain(core, &unexplained)
    }

    /// The most connections that the server may have counted in this tick.
    fn count_connections(&mut self) -> usize {
        let open = self.cores.iter_mut().map(|core| core.node().connections.len()).sum::<usize>();
        let lingering = self.cores.iter_mut().map(|core| core.node().lingering.len()).sum::<usize>();
        let connection_count = (open - lingering).max(if self.cores.len() == 1 { 0 } else { self.loads.total() });
        // A connection that began lingering in this tick still counted when new ones arrived.
        let most = connection_count.max(self.connection_count).max(open.saturating_sub(self.lingering_count));
        (self.connection_count, self.lingering_count) = (connection_count, lingering);
        most
    }

    /// Connections with a blocked command.
    fn parked(&self) -> BTreeSet<LinkId> {
        self.cores.iter().flat_map(|core| core.parked.iter().copied()).collect()
    }

    /// Checks that each connection closed without a cause on its client's side hit a configured limit or was killed.
    fn explain(&mut self, core: usize, unexplained: &[LinkId]) -> Result<(), String> {
        let now_us = self.time.us();
        let counters = self.cores[core].node().counters;
        let before = std::mem::replace(&mut self.cores[core].counters, counters);
        let over_output = counters.output_limit_closes - before.output_limit_closes;
        let unread = counters.evicted_clients - before.evicted_clients;
        let idle = counters.idle_closes - before.idle_closes;
        self.has_resumed_client = counters.stalled_resumes > before.stalled_resumes || counters.probes > before.probes;
        if over_output > 0 && !self.terms.limits_output() || idle > 0 && self.terms.idle.is_none() {
            return Err("it closed a connection at a limit that is not set".to_owned());
        }
        if self.drained_from_us.is_some_and(|from_us| now_us > from_us + DRAIN_US_MAX) {
            return Ok(());
        }
        if self.cores.len() > 1 && self.terms.is_rough {
            // They may have been closed by a CLIENT KILL on another core, whose reply has not been seen yet.
            return Ok(());
        }
        let network = &self.network;
        let is_silent = |link: &Link| {
            self.terms.idle.is_some_and(|idle| u128::from(now_us - link.delivered_us) >= idle.as_micros())
        };
        let silent = unexplained.iter().filter(|id| is_silent(network.link(**id))).count() as u64;
        if unexplained.len() as u64 > (over_output + unread + idle.min(silent)).saturating_add(self.checker.kills) {
            return Err(format!("closed for no reason, one of {unexplained:?}"));
        }
        Ok(())
    }

    /// Appends replies that are encoded, and not handed to the ring, to the streams of their links.
    fn read_encoded(&mut self, core: usize) -> Result<(), String> {
        let (core, network) = (&mut self.cores[core], &mut self.network);
        core.parked.clear();
        let slots = u32::try_from(core.node().connections.slot_count()).expect("few slots");
        for slot in 0..slots {
            let Some(connection) = core.reactor.core().connections.at(slot) else { continue };
            self.summary.seen.long_commands += u64::from(connection.replies.is_waiting());
            self.summary.seen.long_replies +=
                u64::from(connection.replies.pieces().is_some_and(|it| it.due(false).is_some()));
            let (socket, is_parked, client) = (connection.transport.socket(), connection.is_parked, connection.client);
            if connection.state == State::Closing || connection.is_broken {
                core.parked.extend(network.of_socket(socket).filter(|_| is_parked));
                continue;
            }
            let mut owed = Vec::new();
            connection.replies.for_each_unsent(|piece| owed.extend_from_slice(piece));
            let Some(id) = network.of_socket(socket) else {
                return Err(format!("a connection on {socket:?}, which is not open"));
            };
            if is_parked {
                core.parked.insert(id);
            }
            if let Some(client) = client {
                self.checker.meet(id.0, core.reactor.core().cache.session(client).id());
            }
            let link = network.link_mut(id);
            let seen = link.stream.len() - link.pushed;
            if owed.len() < seen {
                return Err(format!("link {}: replies that were encoded have vanished", id.0));
            }
            link.stream.extend_from_slice(&owed[seen..]);
        }
        Ok(())
    }

    fn sockets_where(&mut self, is_it: impl Fn(&Connection) -> bool) -> Vec<Socket> {
        let of_core = |core: &mut SimulatedCore| -> Vec<Socket> {
            let node = core.node();
            let slots = u32::try_from(node.connections.slot_count()).expect("few slots");
            let socket_of = |slot| {
                let connection = node.connections.at(slot)?;
                is_it(connection).then_some(connection.transport.socket())
            };
            (0..slots).filter_map(socket_of).collect()
        };
        self.cores.iter_mut().flat_map(of_core).collect()
    }
}

/// True if the client gave the server a reason to close the connection, and no reply is pending.
fn may_close(conversation: &Conversation, link: &Link) -> bool {
    if link.client_reset {
        return true;
    }
    match conversation.final_reply {
        Some(FinalReply::Quit | FinalReply::Broken | FinalReply::Refused) => is_all_sent(link),
        None if conversation.has_quit(link) => is_all_sent(link),
        None => link.client_ended && is_all_sent(link) && conversation.is_answered(link) && link.to_server.is_empty(),
    }
}

fn is_all_sent(link: &Link) -> bool {
    link.transferred == link.stream.len()
}

/// FNV-1a.
fn digest(from: u64, bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(from ^ 0xcbf2_9ce4_8422_2325, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

/// Handles a connection that can get no more replies. Whatever its client has sent may still run.
fn note_broken(it: &mut Conversation, link: &Link, checker: &mut Checker, seen: &mut Coverage) -> Result<(), String> {
    if !link.client_reset {
        return Err(format!("link {} counts as broken without a reset", it.link.0));
    }
    seen.broken_with_requests += u64::from(it.owed > 0);
    it.die(u64::MAX, checker, seen);
    Ok(())
}
