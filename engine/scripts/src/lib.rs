//! pinion-scripts: the Lua environment of Redis scripts and functions.
//!
//! A `Vm` runs on its own stack. It suspends whenever a script calls the server, and also after a fixed number of
//! instructions; the caller then resumes it, with the reply if there is one. A `Vm` borrows nothing from its caller, so
//! the caller may leave it suspended.
//!
//! ```text
//!  caller --Instruction--> Vm ==coroutine==> interpreter: compile, run, load --> the script
//!         <-----Step------    <==suspend===  redis.call, or a periodic pause
//! ```
//!
//! Invariants
//! - A script changes nothing that another script sees, except the data that it changes through commands.
//! - A script's values, and the buffers that are filled for it, stay within its memory limit. Once it has written, the
//!   limit is twice as high.
//! - Only byte strings and encoded replies cross the boundary; no Lua type leaves this crate.
//!
//! Absent on purpose: commands, data, clients, clocks and the script cache.
#![forbid(unsafe_code)]

mod calls;
mod context;
mod exchange;
mod general;
mod instruction;
mod interpreter;
mod libraries;
mod natives;
mod registration;
mod replies;
mod sandbox;
mod vm;
mod words;

pub use exchange::{Flag, Flags, Registered};
pub use instruction::{Ending, Failure, OUT_OF_MEMORY, Program, Scope, Step, VmOptions};
pub use interpreter::hex_of_sha1;
pub use lua::Account;
pub use registration::is_name;
pub use vm::Vm;
pub use words::Words;
