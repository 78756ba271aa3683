//! How the nodes of a cluster are, and what has happened to them.

use crate::spec::Spec;
use crate::spec::families::cluster::CLUSTER;

pub(crate) const CLUSTER_HEALTH: Spec = Spec {
    name: "cluster|health",
    arity: 2,
    since: "8.0.0",
    tips: &["nondeterministic_output"],
    summary: "Answers the state, score and signals of each node, the worst first.",
    complexity: "O(N), N nodes",
    ..CLUSTER
};

pub(crate) const CLUSTER_FAILOVERS: Spec = Spec {
    name: "cluster|failovers",
    summary: "Answers the last failovers, the newest first, and from when on each may have lost writes.",
    complexity: "O(1)",
    ..CLUSTER_HEALTH
};
