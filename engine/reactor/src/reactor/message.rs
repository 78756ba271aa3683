//! Messages from background threads to a core.
//!
//! A core reads its inbox when its doorbell rings. A runtime without doorbells reads it with every sweep.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use cache::Primary;
use cluster::View;
use uring::Token;

use crate::reactor::clients::tls::TlsClient;
use crate::reactor::cluster::connect::PeerSocket;
use crate::reactor::replication::{AofReload, SlotOwners};
use crate::reactor::snapshot::load::SnapshotInput;

/// A message in a core's inbox. Some carry a revision, which identifies the choice of primary that they were sent for.
/// They are ignored if the server's primary has changed since.
pub enum CoreMessage {
    /// A socket that carries the commands of the primary or of the AOF, and the revision that it belongs to.
    PrimaryLink(UnixStream, u64),
    /// A socket that carries the commands of the slot migration task.
    MigrationLink(UnixStream),
    /// Replicate this primary, or stop replicating.
    SetPrimary(Option<Primary>),
    /// Delete all data for a full sync at this revision. The reply says which core owns which slots; that stays fixed
    /// until the load ends. If there is data and the new snapshot has not arrived, nothing is deleted and no reply is
    /// sent.
    ClearForFullSync(Sender<SlotOwners>, u64),
    /// Delete all data to reload it from the AOF. If the AOF is incomplete, the data is kept and the reply is `None`.
    ClearForReload(Sender<Option<AofReload>>),
    /// The AOF has been replayed. The reply is true if writes are journaled from now on. It is false while values
    /// are still being compressed, and the request must then be repeated.
    EndReplay(Sender<bool>),
    /// Load this core's part of a snapshot.
    Load(Box<SnapshotInput>),
    /// The result of `Connect::connect`. The core takes ownership of the socket.
    PeerConnected(Token, io::Result<PeerSocket>),
    /// A new connection whose TLS handshake is complete, and the result of `Loads::add` for it.
    TlsClient(Box<TlsClient>, usize),
    /// Apply a new cluster view.
    View(Arc<View>),
}

/// Sends messages to a core, and wakes it through its `Doorbell`.
#[derive(Clone)]
pub struct WakingSender {
    inbox: Sender<CoreMessage>,
    doorbell: Option<Arc<UnixStream>>,
}

impl From<Sender<CoreMessage>> for WakingSender {
    /// A sender for a core without a doorbell.
    fn from(inbox: Sender<CoreMessage>) -> WakingSender {
        WakingSender { inbox, doorbell: None }
    }
}

impl WakingSender {
    /// Returns the sender, and the socket for the core's `Doorbell`.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn new(inbox: Sender<CoreMessage>) -> io::Result<(WakingSender, UnixStream)> {
        let (doorbell, cores_end) = UnixStream::pair()?;
        doorbell.set_nonblocking(true).map(|()| (WakingSender { inbox, doorbell: Some(doorbell.into()) }, cores_end))
    }

    /// Queues a message. It is dropped if the core has stopped.
    pub fn send(&self, message: CoreMessage) {
        let _ = self.inbox.send(message);
        self.wake();
    }

    /// Makes the core run a tick.
    pub fn wake(&self) {
        // If the socket is full, the core has not read the earlier bytes yet and will wake anyway.
        let _ = self.doorbell.as_deref().map(|mut doorbell| doorbell.write(&[0]));
    }
}
