//! Runtimes: what puts a real ring, a real clock and signals around the reactor.

pub mod aof;
pub mod check;
pub mod companions;
pub mod consensus;
pub mod control;
mod core;
pub mod deal;
pub mod epoll;
pub mod farewell;
pub mod feed;
pub mod follow;
#[cfg(feature = "glommio")]
mod glommio;
mod health;
pub mod journal;
mod key_file;
pub mod listen;
pub mod load;
mod log_writer;
pub mod logs;
pub mod meeting;
pub mod metrics;
mod moves;
mod nodes_file;
pub mod notify;
pub mod numa;
mod peers;
pub mod process;
mod reload;
pub mod saves;
mod sealed;
mod seeds;
pub mod serve;
pub mod signals;
pub mod start;
pub mod storage;
pub mod uring;
