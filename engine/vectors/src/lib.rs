//! pinion-vectors: exact search for the nearest vectors, at a quarter of the cost of reading them all.
//!
//! A `Table` keeps one byte per dimension of each vector, and the length of the rounding error. That gives bounds
//! on its distance from a query. The caller computes the true distance only if they cannot exclude it.
//!
//! ```text
//! table      the codes of vectors, and the scan
//! probe      a query vector, its true distances and its bounds
//! space      element types and metrics
//! kernels    integer dot products
//! ```
//!
//! Invariant: the distance that `Probe::distance` returns is within its bounds. A test checks this on random vectors.
#![deny(unsafe_code)]

mod kernels;
mod probe;
mod space;
mod table;

pub use self::kernels::kernel_name;
pub use self::probe::Probe;
pub use self::space::{Element, Metric, Space};
pub use self::table::Table;
