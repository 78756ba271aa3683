//! Reads a core's inbox and passes each message to its subsystem.
//!
//! Messages that affect all cores are stored, and applied during a loan of all shards.

use std::os::fd::IntoRawFd;

use uring::{Errno, Ring, Socket};

use crate::reactor::clients::accept;
use crate::reactor::cluster::forward;
use crate::reactor::core::Core;
use crate::reactor::cores::loans::Purpose;
use crate::reactor::message::CoreMessage;

/// During a load, a postponed view is retried this often. Each attempt stops all cores, which slows the load.
const VIEW_RETRY_US: u64 = 100_000;

/// Handles all messages that have arrived.
#[inline(never)]
pub fn read<R: Ring>(core: &mut Core, ring: &mut R) {
    while let Some(message) = core.inbox.as_ref().and_then(|inbox| inbox.try_recv().ok()) {
        match message {
            CoreMessage::PrimaryLink(stream, revision) if core.cache.replica_role.is_current(revision) => {
                accept::admit_primary(core, ring, Socket(stream.into_raw_fd()));
            }
            CoreMessage::PrimaryLink(..) => {}
            CoreMessage::MigrationLink(stream) => accept::admit_migration(core, ring, Socket(stream.into_raw_fd())),
            CoreMessage::TlsClient(client, others) => accept::admit_tls(core, ring, *client, others),
            CoreMessage::PeerConnected(token, result) => forward::on_connected(core, ring, token, result),
            CoreMessage::Load(source) => core.snapshot_input = Some(*source),
            CoreMessage::View(view) => (core.pending_view, core.view_postponed_us) = (Some(view), None),
            CoreMessage::SetPrimary(primary) => {
                core.replication.set_primary = Some(primary);
                request_loan(core);
            }
            CoreMessage::EndReplay(reply) => {
                core.replication.end_replay = Some(reply);
                request_loan(core);
            }
            CoreMessage::ClearForFullSync(reply, revision) => {
                core.replication.clear_for_full_sync = Some((reply, revision));
                request_loan(core);
            }
            CoreMessage::ClearForReload(reply) => {
                core.replication.clear_for_reload = Some(reply);
                request_loan(core);
            }
        }
    }
    if is_view_due(core) && !core.loans.is_requested_for(Purpose::Reconfigure) {
        request_loan(core);
    }
}

/// Handles a completion of the doorbell's receive.
#[cold]
pub fn on_doorbell<R: Ring>(core: &mut Core, ring: &mut R, result: Result<usize, Errno>) {
    if let Some(doorbell) = core.doorbell {
        doorbell.on_filled(ring, result);
    }
    core.periodic.note_event();
    read(core, ring);
}

fn is_view_due(core: &Core) -> bool {
    let must_wait = |at_us: u64| core.now.mono_us < at_us + VIEW_RETRY_US && core.cache.saves.is_loading();
    core.pending_view.is_some() && !core.view_postponed_us.is_some_and(must_wait)
}

fn request_loan(core: &mut Core) {
    // The other cores may have drained. They need their shards to write them to the SSD.
    if !core.stopping {
        core.loans.request_all(Purpose::Reconfigure, &core.cache, true);
    }
}
