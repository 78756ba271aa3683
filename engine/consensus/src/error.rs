//! Why a member has stopped, or has not carried out an order.

use std::io;
use std::path::PathBuf;

use cluster::NodeId;

/// An error of a member. Its message is one line for the operator.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("cannot read {}: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    #[error("cannot write {}: {}; free space on its disk or repair it, and the node continues", .0.display(), .1)]
    Write(PathBuf, String),
    #[error("another process is node {}, and {} is a copy; start this one with an empty dir", .0, .1.display())]
    Duplicate(NodeId, PathBuf),
    #[error("it has been removed from its cluster, and asks to join again if it is restarted")]
    Removed,
    /// A stored or received message is missing or invalid.
    #[error("{0}")]
    Malformed(&'static str),
    /// From openraft or tonic.
    #[error(transparent)]
    Library(Box<dyn std::error::Error + Send + Sync>),
    /// The leader or the cache has said no.
    #[error("{0}")]
    Refused(String),
    /// A proposal may or may not take effect.
    #[error("{}", .0.message())]
    Unavailable(#[from] tonic::Status),
    #[error("this node is in a cluster of {0} nodes already")]
    InCluster(usize),
    #[error("this node is waiting for the cluster that admitted it; CLUSTER RESET cancels that")]
    AwaitsCluster,
    #[error("this node is still loading its data")]
    Loading,
    #[error("no other node became leader")]
    NoSuccessor,
    #[error("PINION RECOVER is not needed: {0} is in a cluster with a majority")]
    OtherHasMajority(String),
    #[error("PINION RECOVER is not needed: the cluster has a majority again")]
    HasMajority,
    #[error("PINION RECOVER cannot tell whether {0} is serving; stop it, or give it this node's version and password")]
    CannotSurvey(String),
}

impl Error {
    /// True if the Raft log cannot be read or written.
    pub fn is_of_disk(&self) -> bool {
        matches!(self, Error::Read(..) | Error::Write(..))
    }

    pub(crate) fn library(error: impl std::error::Error + Send + Sync + 'static) -> Error {
        Error::Library(Box::new(error))
    }
}
