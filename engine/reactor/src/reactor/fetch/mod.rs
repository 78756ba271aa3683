//! Requests whose values are not in memory, and must first be fetched from the SSD tier or from an origin.

pub mod disk;
pub(super) mod resume;
pub(super) mod ssd;
pub mod waiters;
