//! Places on the earth.

use keyspace::Names;

use crate::spec::{ACCESS_OVERWRITE, ACCESS_READ, ACCESS_UPDATE, Keys, Spec, category, flag};

/// Reads places.
const READ: Spec = Spec {
    arity: -2,
    syntax: "key [member [member ...]]",
    flags: flag::READONLY | flag::GLANCES,
    categories: category::GEO,
    keys: Keys::one(ACCESS_READ),
    group: "geo",
    since: "3.2.0",
    complexity: "O(N), N members",
    ..Spec::PLAIN
};

pub(crate) const GEOADD: Spec = Spec {
    name: "geoadd",
    arity: -5,
    syntax: "key [condition: NX | XX] [change: CH] longitude/double latitude/double member [longitude/double \
             latitude/double member ...]",
    flags: flag::WRITE | flag::DENYOOM,
    keys: Keys::one(ACCESS_UPDATE),
    events: Names::stored("zadd"),
    summary: "Adds places to a sorted set, or moves them.",
    complexity: "O(N*log(M)), N places added to M",
    ..READ
};

pub(crate) const GEOPOS: Spec = Spec { name: "geopos", summary: "Answers where places are.", ..READ };

pub(crate) const GEOHASH: Spec =
    Spec { name: "geohash", summary: "Answers the names that geohash.org has for places.", ..READ };

pub(crate) const GEODIST: Spec = Spec {
    name: "geodist",
    arity: -4,
    syntax: "key member1 member2 [unit: M | KM | FT | MI]",
    summary: "Answers how far two places are from each other.",
    complexity: "O(log(N)), N places",
    ..READ
};

pub(crate) const GEOSEARCH: Spec = Spec {
    name: "geosearch",
    arity: -7,
    syntax: "key <area: centered: <from: FROMMEMBER member | fromlonlat: FROMLONLAT longitude/double \
             latitude/double> <by: circle: BYRADIUS radius/double unit | box: BYBOX width/double height/double unit> \
             | polygon: BYPOLYGON num-vertices/integer first-longitude/double first-latitude/double \
             longitude/double latitude/double [longitude/double latitude/double ...]> [order: ASC | DESC] \
             [count-block: COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
    since: "6.2.0",
    summary: "Answers the places in a circle, a box or a polygon.",
    complexity: "O(N+log(M)), N places around, M in all",
    ..READ
};

pub(crate) const GEOSEARCHSTORE: Spec = Spec {
    name: "geosearchstore",
    arity: -8,
    syntax: "destination source <area: centered: <from: FROMMEMBER member | fromlonlat: FROMLONLAT longitude/double \
             latitude/double> <by: circle: BYRADIUS radius/double unit | box: BYBOX width/double height/double unit> \
             | polygon: BYPOLYGON num-vertices/integer first-longitude/double first-latitude/double \
             longitude/double latitude/double [longitude/double latitude/double ...]> [order: ASC | DESC] \
             [count-block: COUNT count [ANY]] [STOREDIST]",
    flags: flag::WRITE | flag::DENYOOM,
    keys: Keys::two(ACCESS_OVERWRITE, ACCESS_READ),
    events: Names::stored("geosearchstore"),
    summary: "Stores the places in a circle, a box or a polygon.",
    ..GEOSEARCH
};

pub(crate) const GEORADIUS: Spec = Spec {
    name: "georadius",
    arity: -6,
    syntax: "key longitude/double latitude/double radius/double unit [WITHCOORD] [WITHDIST] [WITHHASH] [count-block: \
             COUNT count [ANY]] [order: ASC | DESC] [STORE destination] [STOREDIST destination]",
    flags: flag::WRITE | flag::DENYOOM | flag::MOVABLEKEYS | flag::AS_WHOLE,
    names_more_keys: |args| args.iter().any(|arg| arg.bytes().to_ascii_lowercase().starts_with(b"store")),
    events: Names::stored("georadiusstore"),
    since: "3.2.0",
    summary: "Answers or stores the places around a point.",
    ..GEOSEARCH
};

pub(crate) const GEORADIUS_RO: Spec = Spec {
    name: "georadius_ro",
    syntax: "key longitude/double latitude/double radius/double unit [WITHCOORD] [WITHDIST] [WITHHASH] [count-block: \
             COUNT count [ANY]] [order: ASC | DESC]",
    flags: READ.flags,
    names_more_keys: READ.names_more_keys,
    since: "3.2.10",
    summary: "Answers the places around a point.",
    ..GEORADIUS
};

pub(crate) const GEORADIUSBYMEMBER: Spec = Spec {
    name: "georadiusbymember",
    arity: -5,
    syntax: "key member radius/double unit [WITHCOORD] [WITHDIST] [WITHHASH] [count-block: COUNT count [ANY]] [order: \
             ASC | DESC] [STORE destination] [STOREDIST destination]",
    summary: "Answers or stores the places around another one.",
    ..GEORADIUS
};

pub(crate) const GEORADIUSBYMEMBER_RO: Spec = Spec {
    name: "georadiusbymember_ro",
    arity: -5,
    syntax: "key member radius/double unit [WITHCOORD] [WITHDIST] [WITHHASH] [count-block: COUNT count [ANY]] [order: \
             ASC | DESC]",
    summary: "Answers the places around another one.",
    ..GEORADIUS_RO
};
