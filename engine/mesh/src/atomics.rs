//! The atomics of the handshake and the tickets. Their tests replace this module with loom's.

pub(crate) use std::sync::Mutex;
pub(crate) use std::sync::atomic::{AtomicU32, AtomicU64, Ordering, fence};
