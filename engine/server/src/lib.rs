//! The Pinion server: an event loop per core, and the threads around them.
//!
//! A request passes through `reactor::clients` (receive, parse), `reactor::execute` and `connection` (reply order,
//! send). `runtime` gives the reactor a real ring and clock and starts all threads; the simulator gives it fake ones.
//! `replication`, `persistence`, `backup`, `cluster`, `ssd`, `handshakes` and `admin` hold the slow work, which stays
//! off the cores.

#![deny(unsafe_code)]

pub mod admin;
mod backup;
pub mod cluster;
pub mod connection;
mod control;
mod handshakes;
pub mod heap;
mod link_tls;
pub mod notify;
pub mod pace;
pub mod persistence;
mod random;
pub mod reactor;
pub mod replication;
pub mod runtime;
pub mod settings;
pub mod ssd;
