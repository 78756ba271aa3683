//! The state of snapshots, the AOF and shutdown, shared between the cores and the threads that do the I/O.

mod aof;
mod backups;
mod reload;
mod saves;
mod shutdown;

pub use self::aof::{AofFlush, AofMailbox, AofStats, RewriteStats};
pub(crate) use self::backups::ReadSample;
pub use self::backups::{BackupJob, BackupRequest, BackupScope, BackupSnapshot, BackupStats, Backups};
pub use self::reload::Reload;
pub use self::saves::{LoadStats, SaveState, SaveStats, StreamPosition};
pub use self::shutdown::ShutdownGate;
