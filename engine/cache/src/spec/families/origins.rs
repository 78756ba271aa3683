//! What operators see of origins.

use crate::spec::families::pinion::SUBCOMMAND;
use crate::spec::{Spec, flag};

pub(crate) const PINION_SLOW_QUERIES: Spec = Spec {
    name: "pinion|slow-queries",
    arity: 2,
    flags: flag::ADMIN | flag::LOADING | flag::STALE,
    summary: "Answers the last queries of origins that took long, newest first.",
    ..SUBCOMMAND
};
