//! Seeds that every change has to pass.

mod forwarding;
mod order;
mod regressions;
mod seeds;
