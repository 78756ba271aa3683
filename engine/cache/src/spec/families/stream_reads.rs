//! XREAD and XREADGROUP.

use keyspace::Names;

use super::streams::READ;
use crate::spec::{ACCESS_READ, ACCESS_UPDATE, Keys, Spec, flag};

pub(crate) const XREAD: Spec = Spec {
    name: "xread",
    syntax: "[COUNT count] [BLOCK milliseconds] <streams: STREAMS key [key ...] id [id ...]>",
    flags: flag::READONLY | flag::BLOCKING | flag::MOVABLEKEYS | flag::BARRIER | flag::AS_WHOLE,
    keys: Keys::behind("streams", ACCESS_READ),
    summary: "Answers the entries of several streams behind ids, or waits until there is one.",
    ..READ
};

pub(crate) const XREADGROUP: Spec = Spec {
    name: "xreadgroup",
    arity: -7,
    syntax: "<group-block: GROUP group consumer> [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time/integer] \
             [NOACK] <streams: STREAMS key [key ...] id [id ...]>",
    flags: flag::WRITE | flag::BLOCKING | flag::MOVABLEKEYS | flag::BARRIER | flag::AS_WHOLE,
    keys: Keys::behind("streams", ACCESS_UPDATE),
    events: Names::SILENT,
    summary: "Answers entries that no other consumer of the group gets, or waits until there is one.",
    ..XREAD
};
