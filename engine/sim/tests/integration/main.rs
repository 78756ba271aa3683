//! Seeds that every change has to pass.

mod forwarding;
mod large;
mod order;
mod regressions;
mod search;
mod seeds;
mod sleep;
mod waits;
