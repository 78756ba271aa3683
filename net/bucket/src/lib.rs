//! Access to S3-compatible storage and shared file systems, for backups and for origins.
//!
//! Invariants
//! - Every request to S3 has a deadline.
//! - The cloud's metadata service is contacted only if `Access::instance_role` is set.
//! - No error message and no `Debug` output contains a secret.
//! - A missing bucket or directory is an error, and never looks like a missing object.
//!
//! Absent on purpose: threads. Requests run on the caller's tokio runtime.

#![forbid(unsafe_code)]

mod access;
mod credentials;
mod failure;
mod responses;
mod role;
mod store;
#[cfg(test)]
mod tests;
mod trust;
mod url;

pub use access::{Access, Hidden, RequestOptions, check_endpoint};
pub use failure::{Failure, FailureKind};
pub use object_store;
pub use store::{Bucket, Limits, open};
pub use url::Url;
