//! Replication state: the two roles, which all cores share with the server's threads, and each core's own part.

mod login;
mod primary_role;
mod replica_role;
mod tail;

use keyspace::Shards;

pub use self::primary_role::{
    AckCounts, Failover, JournalEvent, PendingReplica, PrimaryRole, PrimaryStats, ReplicaStats,
};
pub use self::replica_role::{LinkTarget, Primary, ReplicaLinkStats, ReplicaRole};
pub use self::tail::SharedTail;
use crate::session::{ClientIndex, Clients};

/// The reply to `REPLCONF capa pinion`, by which a replica knows that its primary is a Pinion server too.
pub const PINION_PRIMARY: &str = "OK pinion";
/// The reply to `REPLCONF capa ssd-tier` of a server with an SSD tier. Its stream removes every key that is written
/// while it is not in memory, so its replicas may keep items on their SSDs.
pub const HAS_SSD_TIER: &str = "OK ssd-tier";

/// The replication state of one core.
#[derive(Debug, Default)]
pub struct Replication {
    /// Clients in the replication handshake.
    pub(crate) pending_replicas: Vec<(ClientIndex, PendingReplica)>,
    /// Events for the replication thread, to be delivered after the commands that were journaled so far.
    pub(crate) journal_events: Vec<JournalEvent>,
    /// The replication thread has yet to take much of the journal. Background work must add nothing to it, because a
    /// full queue blocks the core.
    pub is_queue_long: bool,
    /// A primary's writes wait for a replica or the AOF. Reads must then add nothing to the stream either, so they
    /// neither promote items from the SSD nor store what origins return.
    pub(crate) is_stream_full: bool,
    /// Writes are paused until a failover ends.
    pub(crate) is_paused_for_failover: bool,
    /// Writes are paused while a shutdown waits for replicas.
    pub(crate) is_paused_for_shutdown: bool,
    /// The primary's connection.
    pub(crate) primary: Option<ClientIndex>,
    /// The former primary's connection, from a promotion until it is closed.
    pub(crate) former_primary: Option<ClientIndex>,
    pub(crate) apply_state: ApplyState,
}

impl Replication {
    /// Forgets a client that has disconnected.
    pub(crate) fn disconnect(&mut self, client: ClientIndex) {
        self.primary.take_if(|primary| *primary == client);
        self.pending_replicas.retain(|(other, _)| *other != client);
    }

    /// The handshake state of a client, created on first use.
    pub fn pending_replica(&mut self, client: ClientIndex) -> &mut PendingReplica {
        let known = self.pending_replicas.iter().position(|(other, _)| *other == client);
        let at = known.unwrap_or_else(|| {
            self.pending_replicas.push((client, PendingReplica::default()));
            self.pending_replicas.len() - 1
        });
        &mut self.pending_replicas[at].1
    }

    /// Starts counting the replicas that acknowledge all writes so far.
    pub(crate) fn request_acks(&mut self, shards: &Shards) -> AckCounts {
        let acknowledged = AckCounts::default();
        if shards.observers.is_journaled() {
            self.journal_events.push(JournalEvent::AckRequest(acknowledged.clone()));
        }
        acknowledged
    }

    /// Takes the events that follow the commands journaled so far.
    pub fn take_events(&mut self) -> Vec<JournalEvent> {
        std::mem::take(&mut self.journal_events)
    }

    /// Starts a failover. Writes must be paused on all cores.
    pub fn fail_over(&mut self, failover: Failover) {
        self.journal_events.push(JournalEvent::Failover(failover));
    }

    /// Starts a batch: the primary's next commands are queued until EXEC and then run in order; see `dispatch::apply`.
    pub fn begin_batch(&mut self, clients: &mut Clients, client: ClientIndex) {
        self.apply_state.is_batch = clients.get_mut(client).begin_transaction();
    }

    /// Ends the batch at EXEC. False if the client has an ordinary transaction.
    pub(crate) fn end_batch(&mut self, client: ClientIndex) -> bool {
        self.is_primary(client) && std::mem::take(&mut self.apply_state.is_batch)
    }

    /// True if the client is the primary's connection and has a batch open.
    pub(crate) fn is_in_batch(&self, client: ClientIndex) -> bool {
        self.apply_state.is_batch && self.is_primary(client)
    }

    /// True if a client of this core delivers the commands of a primary or of the AOF.
    #[inline]
    pub fn has_primary(&self) -> bool {
        self.primary.is_some()
    }

    /// True if this client is the primary's connection.
    #[inline]
    pub fn is_primary(&self, client: ClientIndex) -> bool {
        self.primary == Some(client)
    }
}

/// Bytes of an error reply besides its text: `-` and CRLF.
const ERROR_FRAMING_BYTES: usize = 3;

/// The state of the primary's connection.
#[derive(Debug, Default)]
pub(crate) struct ApplyState {
    /// The last error of the running command.
    pub error: Option<String>,
    /// A command has failed.
    pub has_stopped: bool,
    /// The open transaction is a batch.
    pub is_batch: bool,
}

impl ApplyState {
    /// Records an error reply to the running command.
    pub(crate) fn note_error(&mut self, text: &str) {
        self.error = Some(text.to_owned());
    }

    /// Takes the recorded error, and returns it only if it is the command's whole reply, which is `reply_bytes` long.
    /// An error that a script has caught is therefore ignored.
    pub fn take_error(&mut self, reply_bytes: usize) -> Option<String> {
        self.error.take().filter(|text| text.len() + ERROR_FRAMING_BYTES == reply_bytes)
    }
}
