//! pinion-reactor: the request path, from accepting a connection to sending its replies.
//!
//! A request passes through `reactor::clients` (receive, parse), `reactor::execute` and `connection` (reply order,
//! send). [`Reactor`] runs one tick, on any ring and clock. [`EventLoop`] ticks it on the host's ring. It is not
//! generic, so the whole path is compiled here, with full optimization.
//!
//! Absent on purpose: settings, data files, other threads and the process. This crate knows them only as the limits,
//! sinks and [`Host`] that it is given, and the [`CoreMessage`]s that it receives.

#![deny(unsafe_code)]

mod connection;
pub mod heap;
mod pace;
mod reactor;
mod serve;

// Running a core.
pub use crate::pace::clock::{Clock, HostClock};
pub use crate::pace::pulse::{Pulse, Pulses};
pub use crate::reactor::core::{Core, ShutdownRequest};
pub use crate::reactor::cores::loads::{Loads, MemoryLoad, Share};
pub use crate::reactor::cores::loan_table::LoanTable;
pub use crate::reactor::cores::mesh::Mesh;
pub use crate::reactor::cores::part::MeshPort;
pub use crate::reactor::{Listener, Progress, Reactor, Scope};
#[cfg(feature = "glommio")]
pub use crate::serve::glommio::GlommioLoop;
pub use crate::serve::{EventLoop, Host, HostRing, LateTicks, Maintenance, Pacing, ShutdownState, Signals};

// Limits on clients and on the SSD.
pub use crate::connection::{BYTES_PER_TICK_MAX, COMMANDS_PER_TICK_MAX, Connection, State};
pub use crate::pace::read_queue::{BURST_US, QueueLimit};
pub use crate::reactor::clients::limits::{BUDGET_NS, ConnectionLimits, SubscriberLimits};
pub use crate::reactor::clients::reserve::RESERVE;
pub use crate::reactor::fetch::disk::{Disk, DiskLimits, ssd_file_name};

// What other threads send to a core.
pub use crate::reactor::clients::tls::{TlsClient, Upgrade, UpgradeSink};
pub use crate::reactor::cluster::connect::{Connect, ConnectRequest, PeerProtocol, PeerSocket, Proposal};
pub use crate::reactor::doorbell::Doorbell;
pub use crate::reactor::message::{CoreMessage, WakingSender};
pub use crate::reactor::replication::{AofFiles, AofReload, PARTED, ReplicationEvent, ReplicationSink, SlotOwners};
pub use crate::reactor::snapshot::load::{LoadReport, Loaded, SnapshotInput};

// What a core hands to other threads.
pub use crate::reactor::cores::batches::Floor;
pub use crate::reactor::snapshot::save::{BACKLOG_BYTES, SnapshotSink};

// What the simulator checks.
pub use crate::reactor::clients::timeouts::STALL_US;
pub use crate::reactor::clients::waiting::wait_of;
