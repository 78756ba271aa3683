//! The dispatcher's part of the commands that run in steps (`interface::steps`).

mod holds;
mod long;
mod lookups;
mod replies;

pub use interface::steps::LongReply;

pub(super) use self::holds::{key_wait, refresh_holds};
pub(crate) use self::long::{LongCommand, LongState};
pub(super) use self::long::{LongCommands, keys_of, may_be_long, note_sizes, run_again, start_job};
pub(crate) use self::lookups::{Lookups, Wanted};
pub(super) use self::replies::describe_deferred;
