//! What stands in for the kernels of all hosts. Its state belongs to the one real thread of a run.

mod bucket;
mod calls;
mod events;
mod host;
#[allow(unsafe_code)]
mod libraries;
mod network;
mod random;
mod scheduler;
#[allow(unsafe_code)]
mod sockets;
#[allow(unsafe_code)]
mod threads;

pub use self::bucket::{bucket_objects, lose_object, set_bucket_faults};
pub(crate) use self::calls::{Kernel, kill};
pub use self::host::{Host, HostId, now};
pub use self::network::{LinkFault, heal_links, reset_connections, set_link};
pub(crate) use self::random::seed;
pub use self::random::{chance, pick, random};
pub(crate) use self::scheduler::run;
pub use self::threads::{ProcessId, digest, sleep, spawn};
pub(crate) use self::threads::{add_to_digest, await_sole_owner};
