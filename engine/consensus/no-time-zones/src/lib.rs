//! Replaces the time zone database that openraft's `display-more` depends on, but never uses.
//!
//! The real crate and its generator take 2% of the time of a release build.
#![forbid(unsafe_code)]
