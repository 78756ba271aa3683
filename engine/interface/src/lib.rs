//! pinion-interface: what a command sees, and how it is registered.
//!
//! A command is a `Spec` and a function that takes a `Dataset`, a `Call` and a `Reply`. A crate lists its commands in a
//! `Family`. This crate does not know the dispatcher, so such a command cannot reach sessions, users or other cores.
//!
//! ```text
//! family                                   registration
//! dataset                                  a core's keys, and long work on them
//! call, config, error, modes, spec         the request, the settings, and the metadata of commands
//! text, time                               parsers for arguments
//! ```
//!
//! Invariant: this crate uses no sockets, threads, files or clocks.
#![forbid(unsafe_code)]

mod call;
pub mod config;
mod dataset;
pub mod error;
mod family;
pub mod modes;
pub mod spec;
pub mod text;
pub mod time;

pub use call::{Call, ClientIndex, KEY_TOO_LONG};
pub use dataset::collections::{reply_value, with_names};
pub use dataset::strings::{Found, Text, source_of, value_of};
pub use dataset::{Dataset, ReadCounts, Verdict, payload, steps};
pub use error::CommandError;
pub use family::{Family, Handler, IntoResult, Module, Sample, categories, container, help, modules, register_modules};
