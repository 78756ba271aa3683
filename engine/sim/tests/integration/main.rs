//! Seeds that every change has to pass.

mod forwarding;
mod large;
mod order;
mod regressions;
mod seeds;
mod sleep;
mod waits;
