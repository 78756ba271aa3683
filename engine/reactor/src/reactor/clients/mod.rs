//! Client connections, from accept to close: admission, parsing, limits, and the I/O that is due on each.

pub(super) mod accept;
pub mod buffers;
pub mod bursts;
pub mod cork;
pub mod grants;
pub mod holders;
pub(super) mod input;
pub(super) mod lifecycle;
pub mod limits;
pub mod listeners;
pub mod long_replies;
pub mod overdraft;
pub mod progress;
mod protocols;
pub mod reserve;
pub mod run_list;
pub mod stalls;
pub mod survey;
pub mod suspects;
pub mod timeouts;
pub mod tls;
mod unauthenticated;
pub(super) mod unsynced;
pub mod waiting;
