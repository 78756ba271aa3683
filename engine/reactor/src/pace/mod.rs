//! Timing policies without I/O: the clock, spinning, wake-up coalescing, budgets, overload, SSD queue timeouts and
//! tick stats.

pub mod budget;
pub mod clock;
pub mod coalesce;
pub mod cost;
pub mod idle;
pub mod late;
pub mod lender;
pub mod overload;
pub mod pulse;
pub mod read_queue;
pub mod responses;
pub mod tick;
