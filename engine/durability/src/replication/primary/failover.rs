//! Picks the replica to promote in a planned failover.
//!
//! ```text
//!   writes pause --> a replica catches up --> this server sends it PSYNC ... FAILOVER --> it is the primary
//!                \--timeout without FORCE--> writes resume
//! ```
//!
//! Invariant: without FORCE, only a replica that has acknowledged every write is promoted.

use std::sync::mpsc::Sender;

use cache::{Failover, Primary, PrimaryRole};
use reactor::CoreMessage;
use reactor::WakingSender;

use super::backlog::Backlog;
use super::replica::{GET_ACK, Replica, Stage};

/// A replica's host and port.
type Address = (String, u16);

/// A cluster's request for a replica that has acknowledged the stream up to `offset`.
struct SuccessorRequest {
    target: Option<Address>,
    offset: u64,
    reply: Sender<Address>,
}

/// The failovers in progress.
pub struct Failovers {
    /// The FAILOVER command of a standalone server.
    command: Option<Failover>,
    /// A cluster's pending request for a replica to promote. The nodes agree on the promotion itself, so only the
    /// choice of the replica is made here.
    request: Option<SuccessorRequest>,
    primary_role: PrimaryRole,
    first_core: WakingSender,
}

impl Failovers {
    /// Creates the idle state.
    pub fn new(primary_role: PrimaryRole, first_core: WakingSender) -> Failovers {
        Failovers { command: None, request: None, primary_role, first_core }
    }

    /// Starts a FAILOVER command. Writes are already paused.
    pub fn start(&mut self, command: Failover, backlog: &mut Backlog) {
        backlog.push(GET_ACK);
        self.command = Some(command);
    }

    /// Completes or aborts the FAILOVER command, if it is time to.
    pub fn advance(&mut self, replicas: &[Replica], backlog: &Backlog, now_us: u64) {
        let Some(command) = &self.command else { return };
        if !self.primary_role.is_failing_over() {
            return self.abort("FAILOVER was aborted");
        }
        // The stream ends with the GETACK, which a replica need not count in its acknowledgement.
        let end = backlog.end() - GET_ACK.len() as u64;
        let candidates = || candidates(replicas, command.target.as_ref());
        let is_expired = command.until_us.is_some_and(|until_us| now_us >= until_us);
        let chosen = match (candidates().find(|replica| replica.acked_offset >= Some(end)), is_expired) {
            (Some(replica), _) => Ok(replica),
            (None, true) if command.is_forced => candidates().next().ok_or("the failover target has disconnected"),
            (None, true) => Err("no replica caught up before the failover timeout"),
            (None, false) => return,
        };
        match chosen.map(successor_address) {
            Ok((host, port)) => {
                tracing::info!("failing over to replica {host}:{port}");
                self.command = None;
                self.first_core.send(CoreMessage::SetPrimary(Some(Primary { host, port })));
            }
            Err(reason) => self.abort(reason),
        }
    }

    /// Asks the replicas for their offsets. `reply` gets the address of the first eligible one that catches up.
    pub fn request_successor(
        &mut self,
        target: Option<Address>,
        reply: Sender<Address>,
        replicas: &[Replica],
        backlog: &mut Backlog,
    ) {
        if candidates(replicas, target.as_ref()).next().is_some() {
            backlog.push(GET_ACK);
            self.request = Some(SuccessorRequest { target, offset: backlog.end(), reply });
        }
    }

    /// Answers the request for a successor, if a replica has caught up.
    pub fn report_successor(&mut self, replicas: &[Replica]) {
        let Some(SuccessorRequest { target, offset, reply }) = &self.request else { return };
        let found = candidates(replicas, target.as_ref()).find(|replica| replica.acked_offset >= Some(*offset));
        if let Some(successor) = found {
            // The requester may have timed out.
            let _ = reply.send(successor_address(successor));
            self.request = None;
        }
    }

    /// Drops the pending request for a successor. Called when the replication stream is discarded, since the request's
    /// offset refers to that stream.
    pub fn cancel_request(&mut self) {
        self.request = None;
    }

    fn abort(&mut self, reason: &str) {
        tracing::warn!("{reason}: this server remains the primary");
        self.command = None;
        self.primary_role.set_failing_over(false);
    }
}

fn successor_address(replica: &Replica) -> Address {
    if replica.lacks_ssd_items {
        tracing::warn!(
            "replica {} has not received all items from the SSD; the failover loses the rest",
            replica.name()
        );
    }
    replica.address()
}

/// The online replicas at `target`. Without one, those that have all items from the SSD, or else all.
fn candidates<'a>(replicas: &'a [Replica], target: Option<&Address>) -> impl Iterator<Item = &'a Replica> {
    let has_complete = replicas.iter().any(|replica| replica.stage == Stage::Online && !replica.lacks_ssd_items);
    let is_target = move |replica: &Replica| match target {
        Some((host, port)) => replica.is_at(host, *port),
        None => !(has_complete && replica.lacks_ssd_items),
    };
    replicas.iter().filter(move |replica| replica.stage == Stage::Online && is_target(replica))
}
