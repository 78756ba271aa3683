//! Geospatial commands. An index is a sorted set whose scores encode coordinates (see `geohash`).

mod geohash;
mod polygon;

use std::ops::{ControlFlow, Range};

use interface::spec::{
    ACCESS_OVERWRITE, ACCESS_READ, ACCESS_UPDATE, Keys, LONG_BUILD_BYTES, Spec, category, flag, keys,
};
use interface::steps::{Cost, Output, reply_in_steps};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
use item::Key;
use keyspace::{Builder, Built, Elements, EventNames, LOOKUP_WORK, Source, Stepper, Type};
use protocol::{Arg, Reply, Version};

use crate::geo::geohash::{Point, Shape, Window};
use crate::geo::polygon::Polygon;
use crate::set::REPLY_TOO_LARGE;
use crate::zset::{NOT_A_FLOAT, ZaddOptions, put_with_options};

fn float(arg: &Arg<'_>, error: CommandError) -> Result<f64, CommandError> {
    number::parse_float(arg.bytes()).ok_or(error)
}

fn point(longitude: &Arg<'_>, latitude: &Arg<'_>) -> Result<Point, CommandError> {
    let point = Point { longitude: float(longitude, NOT_A_FLOAT)?, latitude: float(latitude, NOT_A_FLOAT)? };
    if point.is_on_map() {
        return Ok(point);
    }
    let Point { longitude, latitude } = point;
    Err(CommandError::new(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}")))
}

/// Parses a distance unit and returns its length in metres.
fn unit_m(word: &Arg<'_>) -> Result<f64, CommandError> {
    match word.bytes().to_ascii_lowercase().as_slice() {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err(CommandError::text("ERR unsupported unit provided. please use M, KM, FT, MI")),
    }
}

fn position_of(members: Option<Elements<'_>>, name: &[u8]) -> Option<Point> {
    members?.get(name, 0).map(|member| Point::from_score(member.score()))
}

/// Writes a coordinate with 17 decimal places, less trailing zeros.
fn reply_degrees(reply: &mut Reply<'_>, degrees: f64) {
    let text = format!("{degrees:.17}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    match reply.version() {
        Version::Resp2 => reply.bulk(text.as_bytes()),
        Version::Resp3 => reply.raw(format!(",{text}\r\n").as_bytes()),
    }
}

fn reply_point(reply: &mut Reply<'_>, point: Point) {
    reply.array(2);
    reply_degrees(reply, point.longitude);
    reply_degrees(reply, point.latitude);
}

fn reply_distance(reply: &mut Reply<'_>, distance: f64) {
    reply.bulk(format!("{distance:.4}").as_bytes());
}

/// Base spec of the commands that read an index.
const READ: Spec = Spec {
    arity: -2,
    syntax: "key [member [member ...]]",
    flags: flag::READONLY | flag::COPY_READABLE,
    categories: category::GEO,
    keys: Keys::one(ACCESS_READ),
    group: "geo",
    since: "3.2.0",
    complexity: "O(N) where N is the number of members",
    ..Spec::PLAIN
};

pub(crate) const GEOADD: Spec = Spec {
    name: "geoadd",
    arity: -5,
    syntax: "key [condition: NX | XX] [change: CH] longitude/double latitude/double member [longitude/double \
             latitude/double member ...]",
    flags: flag::WRITE | flag::DENYOOM,
    keys: Keys::one(ACCESS_UPDATE),
    events: EventNames::stored("zadd"),
    summary: "Adds members with coordinates to a geospatial index, or updates them.",
    complexity: "O(N*log(M)) where N is the number of members added and M the size of the index",
    ..READ
};

pub(crate) fn geoadd(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (mut rules, mut args) = (ZaddOptions::default(), call.args_from(2));
    while let [word, rest @ ..] = args
        && [&b"nx"[..], b"xx", b"ch"].iter().any(|name| word.bytes().eq_ignore_ascii_case(name))
    {
        rules.take(word.bytes());
        args = rest;
    }
    let (members, odd) = args.as_chunks::<3>();
    if !odd.is_empty() || rules.only_new && rules.only_existing {
        return Err(CommandError::SYNTAX);
    }
    let mut scores = Vec::with_capacity(members.len());
    for [longitude, latitude, name] in members {
        scores.push((name.bytes(), point(longitude, latitude)?.to_score()));
    }
    let outcome = put_with_options(dataset, call, rules, &scores)?.0;
    reply.integer(if rules.counts_changes { outcome.changed } else { outcome.added } as i64);
    Ok(())
}

pub(crate) const GEOPOS: Spec =
    Spec { name: "geopos", summary: "Returns the longitude and latitude of members.", ..READ };

pub(crate) fn geopos(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let members = dataset.elements(&call.key(), Type::SortedSet)?;
    let names = call.args_from(2);
    reply.array(names.len());
    for name in names {
        match position_of(members, name.bytes()) {
            Some(point) => reply_point(reply, point),
            None => reply.null_array(),
        }
    }
    Ok(())
}

pub(crate) const GEOHASH: Spec = Spec { name: "geohash", summary: "Returns the geohash strings of members.", ..READ };

pub(crate) fn geohash(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let members = dataset.elements(&call.key(), Type::SortedSet)?;
    let names = call.args_from(2);
    reply.array(names.len());
    for name in names {
        match position_of(members, name.bytes()) {
            Some(point) => reply.bulk(point.to_geohash().as_bytes()),
            None => reply.null(),
        }
    }
    Ok(())
}

pub(crate) const GEODIST: Spec = Spec {
    name: "geodist",
    arity: -4,
    syntax: "key member1 member2 [unit: M | KM | FT | MI]",
    summary: "Returns the distance between two members.",
    complexity: "O(log(N)) where N is the size of the index",
    ..READ
};

pub(crate) fn geodist(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let unit_m = match call.args_from(4) {
        [] => 1.0,
        [unit] => unit_m(unit)?,
        _ => return Err(CommandError::SYNTAX),
    };
    let members = dataset.elements(&call.key(), Type::SortedSet)?;
    match (position_of(members, call.arg(2)), position_of(members, call.arg(3))) {
        (Some(from), Some(to)) => reply_distance(reply, from.distance_m(to) / unit_m),
        _ => reply.null(),
    }
    Ok(())
}

/// The syntax variants of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    /// GEORADIUS.
    Radius,
    /// GEORADIUSBYMEMBER.
    RadiusOfMember,
    /// GEOSEARCH and GEOSEARCHSTORE.
    Search,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SortOrder {
    None,
    Nearest,
    Farthest,
}

/// The center of a search.
#[derive(Clone, Copy, Debug)]
enum Center<'a> {
    Point(Point),
    Member(&'a [u8]),
}

/// A parsed search.
struct Query<'a> {
    center: Option<Center<'a>>,
    shape: Option<Shape>,
    /// BYPOLYGON, which replaces both `center` and `shape`.
    polygon: Option<Polygon>,
    unit_m: f64,
    order: SortOrder,
    /// The maximum number of results; 0 means no limit.
    count: usize,
    /// ANY: stop at the first `count` matches instead of finding the nearest.
    takes_any: bool,
    with_distance: bool,
    with_score: bool,
    with_point: bool,
    /// The key to store the results in.
    target: Option<&'a Arg<'a>>,
    stores_distances: bool,
}

/// A member that matched the search.
struct Match<'c> {
    name: &'c [u8],
    score: f64,
    distance: f64,
    /// Its position in the scan, which orders members at equal distances.
    number: usize,
}

/// The work of testing a member, and the most members that are tested before a search starts again in steps.
const TEST_WORK: usize = 4;
const TESTED_AT_ONCE_MAX: usize = 1024;

const NO_RADIUS: CommandError = CommandError::text("ERR need numeric radius");

impl<'a> Query<'a> {
    const NONE: Query<'static> = Query {
        center: None,
        shape: None,
        polygon: None,
        unit_m: 1.0,
        order: SortOrder::None,
        count: 0,
        takes_any: false,
        with_distance: false,
        with_score: false,
        with_point: false,
        target: None,
        stores_distances: false,
    };

    fn parse_radius(&mut self, radius: &Arg<'_>, unit: &Arg<'_>) -> Result<(), CommandError> {
        let radius = float(radius, NO_RADIUS)?;
        if radius < 0.0 {
            return Err(CommandError::text("ERR radius cannot be negative"));
        }
        self.unit_m = unit_m(unit)?;
        self.shape = Some(Shape::Circle { radius_m: radius * self.unit_m });
        Ok(())
    }

    fn parse_box(&mut self, [width, height, unit]: [&Arg<'_>; 3]) -> Result<(), CommandError> {
        let width = float(width, CommandError::text("ERR need numeric width"))?;
        let height = float(height, CommandError::text("ERR need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err(CommandError::text("ERR height or width cannot be negative"));
        }
        self.unit_m = unit_m(unit)?;
        self.shape = Some(Shape::Box { width_m: width * self.unit_m, height_m: height * self.unit_m });
        Ok(())
    }

    /// Parses the vertices of BYPOLYGON and returns the arguments after them.
    fn parse_polygon(&mut self, count: &Arg<'_>, args: &'a [Arg<'a>]) -> Result<&'a [Arg<'a>], CommandError> {
        const TOO_FEW: CommandError = CommandError::text("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
        let count = number::parse(count.bytes()).ok_or(CommandError::text("ERR invalid number of vertices"))?;
        let count = usize::try_from(count).ok().filter(|count| (3..=args.len() / 2).contains(count)).ok_or(TOO_FEW)?;
        let (coordinates, rest) = args.split_at(2 * count);
        let vertices = coordinates.as_chunks::<2>().0.iter().map(|[longitude, latitude]| point(longitude, latitude));
        self.polygon = Some(Polygon(vertices.collect::<Result<_, _>>()?));
        Ok(rest)
    }

    /// Parses the arguments after the source key. `may_store` allows the STORE and STOREDIST options.
    fn parse(
        call: &Call<'a>,
        args: &'a [Arg<'a>],
        variant: Variant,
        may_store: bool,
    ) -> Result<Query<'a>, CommandError> {
        let mut query = Query::NONE;
        let mut options = match (variant, args) {
            (Variant::Radius, [longitude, latitude, radius, unit, rest @ ..]) => {
                query.center = Some(Center::Point(point(longitude, latitude)?));
                query.parse_radius(radius, unit)?;
                rest
            }
            (Variant::RadiusOfMember, [member, radius, unit, rest @ ..]) => {
                query.center = Some(Center::Member(member.bytes()));
                query.parse_radius(radius, unit)?;
                rest
            }
            (_, rest) => rest,
        };
        while let [word, rest @ ..] = options {
            options = query.parse_option(word, rest, variant, may_store)?;
        }
        query.check(call)?;
        Ok(query)
    }

    /// Parses one option and returns the remaining arguments.
    fn parse_option(
        &mut self,
        word: &Arg<'_>,
        rest: &'a [Arg<'a>],
        variant: Variant,
        may_store: bool,
    ) -> Result<&'a [Arg<'a>], CommandError> {
        let searches = variant == Variant::Search;
        match (word.bytes().to_ascii_lowercase().as_slice(), rest) {
            (b"bypolygon", [count, rest @ ..]) if searches => return self.parse_polygon(count, rest),
            (b"withdist", _) => self.with_distance = true,
            (b"withhash", _) => self.with_score = true,
            (b"withcoord", _) => self.with_point = true,
            (b"any", _) => self.takes_any = true,
            (b"asc", _) => self.order = SortOrder::Nearest,
            (b"desc", _) => self.order = SortOrder::Farthest,
            (b"storedist", _) if searches && may_store => self.stores_distances = true,
            (b"count", [count, rest @ ..]) => {
                let count = number::parse(count.bytes()).ok_or(CommandError::NOT_INTEGER)?;
                let count = usize::try_from(count).ok().filter(|count| *count > 0);
                self.count = count.ok_or(CommandError::text("ERR COUNT must be > 0"))?;
                return Ok(rest);
            }
            (name @ (b"store" | b"storedist"), [target, rest @ ..]) if !searches && may_store => {
                (self.target, self.stores_distances) = (Some(target), name == b"storedist");
                return Ok(rest);
            }
            (b"frommember", [member, rest @ ..]) if searches && !matches!(self.center, Some(Center::Point(_))) => {
                self.center = Some(Center::Member(member.bytes()));
                return Ok(rest);
            }
            (b"fromlonlat", [longitude, latitude, rest @ ..])
                if searches && !matches!(self.center, Some(Center::Member(_))) =>
            {
                self.center = Some(Center::Point(point(longitude, latitude)?));
                return Ok(rest);
            }
            (b"byradius", [radius, unit, rest @ ..]) if searches && !matches!(self.shape, Some(Shape::Box { .. })) => {
                self.parse_radius(radius, unit)?;
                return Ok(rest);
            }
            (b"bybox", [width, height, unit, rest @ ..])
                if searches && !matches!(self.shape, Some(Shape::Circle { .. })) =>
            {
                self.parse_box([width, height, unit])?;
                return Ok(rest);
            }
            _ => return Err(CommandError::SYNTAX),
        }
        Ok(rest)
    }

    fn check(&self, call: &Call<'_>) -> Result<(), CommandError> {
        let has_extras = self.with_distance || self.with_score || self.with_point;
        let name = String::from_utf8_lossy(call.arg(0));
        let stores = call.is(&GEOSEARCHSTORE);
        if has_extras && (self.target.is_some() || stores) {
            let what = if stores { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            let text = format!("ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
            return Err(CommandError::new(text));
        }
        if self.polygon.is_some() && (self.center.is_some() || self.shape.is_some()) {
            return Err(CommandError::SYNTAX);
        }
        if self.center.is_none() && self.polygon.is_none() {
            let text = format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}");
            return Err(CommandError::new(text));
        }
        if self.shape.is_none() && self.polygon.is_none() {
            return Err(CommandError::new(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
            )));
        }
        if self.takes_any && self.count == 0 {
            return Err(CommandError::text("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    /// The query with its center as a point and without its target, so that it borrows nothing.
    fn resolved(self, members: Elements<'_>) -> Result<Query<'static>, CommandError> {
        let center = match self.center {
            Some(Center::Point(point)) => Some(point),
            Some(Center::Member(name)) => position_of(Some(members), name),
            None => self.polygon.as_ref().map(Polygon::center),
        };
        let center = center.ok_or(CommandError::text("ERR could not decode requested zset member"))?;
        let Query { shape, polygon, unit_m, order, count, takes_any, stores_distances, .. } = self;
        let Query { with_distance, with_score, with_point, .. } = self;
        let (center, target) = (Some(Center::Point(center)), None);
        Ok(Query {
            center,
            shape,
            polygon,
            unit_m,
            order,
            count,
            takes_any,
            with_distance,
            with_score,
            with_point,
            target,
            stores_distances,
        })
    }

    /// The center and shape of a resolved query, and the cells and the window that enclose its area.
    fn area(&self) -> (Point, Shape, Vec<Range<u64>>, Window) {
        let Some(Center::Point(center)) = self.center else { unreachable!("the query is resolved") };
        let shape = self.shape.unwrap_or(Shape::Circle { radius_m: 0.0 });
        match &self.polygon {
            Some(polygon) => (center, shape, polygon.scores(), polygon.window()),
            None => (center, shape, shape.scores(center), shape.window(center)),
        }
    }

    /// The number of members in the cells that a resolved query searches.
    fn candidate_count(&self, members: Elements<'_>) -> usize {
        let (.., cells, window) = self.area();
        let rank = |bound: u64| members.rank_by_score(|score| score < bound as f64);
        cells
            .into_iter()
            .filter_map(|scores| window.clip(scores))
            .map(|it| rank(it.end).saturating_sub(rank(it.start)))
            .sum()
    }

    /// Adds the matches of a resolved query to `found`, in reply order. Gives up and returns false if that would test
    /// more than `tested_max` members.
    fn find<'c>(
        &self,
        members: Elements<'c>,
        mut tested_max: usize,
        found: &mut Vec<Match<'c>>,
        stepper: &Stepper<'_>,
    ) -> bool {
        let (center, shape, cells, window) = self.area();
        let enough = if self.takes_any { self.count } else { usize::MAX };
        let distance_inside_m = |point| match &self.polygon {
            Some(polygon) => polygon.contains(point).then(|| center.distance_m(point)),
            None => shape.distance_m(center, point),
        };
        let len = members.len(0);
        for scores in cells.into_iter().filter_map(|scores| window.clip(scores)) {
            let (start, end) = (scores.start as f64, scores.end as f64);
            let _ = members.try_ranked(members.rank_by_score(|score| score < start)..len, false, |name, score| {
                if score >= end || tested_max == 0 {
                    return ControlFlow::Break(());
                }
                tested_max -= 1;
                stepper.spend(TEST_WORK);
                if window.contains(score)
                    && let Some(distance_m) = distance_inside_m(Point::from_score(score))
                {
                    found.push(Match { name, score, distance: distance_m / self.unit_m, number: found.len() });
                }
                if found.len() < enough { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            if found.len() == enough {
                break;
            }
            if tested_max == 0 {
                return false;
            }
        }
        self.sort_and_limit(found, stepper);
        true
    }

    /// Like `find`, for a search with this many candidates.
    fn find_all<'c>(&self, members: Elements<'c>, candidate_count: usize, stepper: &Stepper<'_>) -> Vec<Match<'c>> {
        // With room for the most matches, the vector is never copied. Its unused pages cost nothing.
        let mut found = Vec::with_capacity(candidate_count);
        self.find(members, usize::MAX, &mut found, stepper);
        found
    }

    fn build(&self, found: &[Match<'_>], builder: Builder, stepper: &Stepper<'_>) -> Built {
        let score = |member: &Match<'_>| if self.stores_distances { member.distance } else { member.score };
        builder.sorted(found.iter().inspect(|_| stepper.spend(1)).map(|it| (it.name, score(it))).collect(), stepper)
    }

    fn sort_and_limit(&self, found: &mut Vec<Match<'_>>, stepper: &Stepper<'_>) {
        // COUNT without an order returns the nearest members.
        if self.order == SortOrder::None && (self.count == 0 || self.takes_any) {
            return;
        }
        let compare = |a: &Match<'_>, b: &Match<'_>| {
            stepper.spend(1);
            let nearer = a.distance.total_cmp(&b.distance);
            (if self.order == SortOrder::Farthest { nearer.reverse() } else { nearer }).then(a.number.cmp(&b.number))
        };
        if (1..found.len()).contains(&self.count) {
            found.select_nth_unstable_by(self.count, compare);
            found.truncate(self.count);
        }
        found.sort_unstable_by(compare);
    }

    fn write_reply(&self, found: &[Match<'_>], reply: &mut Output<'_, '_>) -> Result<(), CommandError> {
        let extras = [self.with_distance, self.with_score, self.with_point].into_iter().filter(|with| *with).count();
        reply.array(found.len());
        for member in found {
            if extras > 0 {
                reply.array(extras + 1);
            }
            reply.bulk(member.name);
            if self.with_distance {
                reply_distance(reply, member.distance);
            }
            if self.with_score {
                reply.integer(member.score as i64);
            }
            if self.with_point {
                reply_point(reply, Point::from_score(member.score));
            }
            reply.stepper.spend(LOOKUP_WORK * (1 + extras));
            reply.check(REPLY_TOO_LARGE)?;
        }
        Ok(())
    }
}

/// As in Redis, a source of the wrong type takes precedence over an error in the arguments.
fn wrong_type_or(dataset: &mut Dataset, source: &Key<'_>, error: CommandError) -> CommandError {
    dataset.elements(source, Type::SortedSet).err().unwrap_or(error)
}

fn search(
    dataset: &mut Dataset,
    call: &Call<'_>,
    (source, target): (&Key<'_>, Option<&Key<'_>>),
    query: Query<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let (builder, steps) = (dataset.builder(Type::SortedSet), dataset.steps(call));
    let Some(members) = dataset.elements(source, Type::SortedSet)? else {
        match target {
            Some(target) => reply.integer(dataset.store_built(target, Built::Empty)? as i64),
            None => reply.array(0),
        }
        return Ok(());
    };
    let (query, mut found, at_once) = (query.resolved(members)?, Vec::new(), Stepper::at_once());
    let is_found = query.find(members, TESTED_AT_ONCE_MAX, &mut found, &at_once);
    let count = if is_found { found.len() } else { query.candidate_count(members) };
    let (sources, work) = ([Source::Ranks(members)], count * (TEST_WORK + LOOKUP_WORK));
    let built = match target {
        None if is_found => return query.write_reply(&found, &mut Output::at_once(reply, &at_once)),
        None => {
            let cost =
                Cost { work, kept: count, ..Cost::of(if query.count > 0 { count.min(query.count) } else { count }) };
            return reply_in_steps(reply, &sources, cost, move |sources, out| {
                query.write_reply(&query.find_all(sources[0].elements(), count, out.stepper), out)
            });
        }
        Some(_) if is_found => query.build(&found, builder, &at_once),
        Some(_) => steps.compute(&sources, work, move |sources, stepper| {
            query.build(&query.find_all(sources[0].elements(), count, stepper), builder, stepper)
        })?,
    };
    let count = target.map_or(Ok(0), |target| dataset.store_built(target, built))?;
    reply.integer(count as i64);
    Ok(())
}

pub(crate) const GEOSEARCH: Spec = Spec {
    name: "geosearch",
    arity: -7,
    syntax: "key <area: centered: <from: FROMMEMBER member | fromlonlat: FROMLONLAT longitude/double \
             latitude/double> <by: circle: BYRADIUS radius/double unit | box: BYBOX width/double height/double unit> \
             | polygon: BYPOLYGON num-vertices/integer first-longitude/double first-latitude/double \
             longitude/double latitude/double [longitude/double latitude/double ...]> [order: ASC | DESC] \
             [count-block: COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
    since: "6.2.0",
    summary: "Returns the members inside a circle, box or polygon.",
    complexity: "O(N+log(M)) where N is the number of members near the area and M the size of the index",
    ..READ
};

pub(crate) fn geosearch(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let query = Query::parse(call, call.args_from(2), Variant::Search, false);
    let query = query.map_err(|error| wrong_type_or(dataset, &call.key(), error))?;
    search(dataset, call, (&call.key(), None), query, reply)
}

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
    events: EventNames::stored("geosearchstore"),
    summary: "Stores the members inside a circle, box or polygon.",
    may_be_long: Some(|_, bytes| bytes >= LONG_BUILD_BYTES),
    ..GEOSEARCH
};

pub(crate) fn geosearchstore(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let source = dataset.key_of(call, &call.args_from(2)[0])?;
    let query = Query::parse(call, call.args_from(3), Variant::Search, true);
    let query = query.map_err(|error| wrong_type_or(dataset, &source, error))?;
    search(dataset, call, (&source, Some(&call.key())), query, reply)
}

/// The index of the destination key of a request whose options begin at `first`.
fn store_target(args: &[Arg<'_>], first: usize) -> Option<usize> {
    let value_count = |word: &[u8]| usize::from(keys::is_any(word, &["store", "storedist"]));
    keys::store_target(keys::options(args, first, value_count), args)
}

pub(crate) const GEORADIUS: Spec = Spec {
    name: "georadius",
    arity: -6,
    syntax: "key longitude/double latitude/double radius/double unit [WITHCOORD] [WITHDIST] [WITHHASH] [count-block: \
             COUNT count [ANY]] [order: ASC | DESC] [STORE destination] [STOREDIST destination]",
    flags: flag::WRITE | flag::DENYOOM | flag::MOVABLEKEYS | flag::COMPLEX_ROUTING,
    has_undeclared_keys: |args| args.iter().any(|arg| arg.bytes().to_ascii_lowercase().starts_with(b"store")),
    events: EventNames::stored("georadiusstore"),
    since: "3.2.0",
    summary: "Returns or stores the members within a radius of a point.",
    store_target: Some(|args| store_target(args, 6)),
    ..GEOSEARCH
};

pub(crate) fn georadius(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    search_radius(dataset, call, Variant::Radius, true, reply)
}

pub(crate) const GEORADIUS_RO: Spec = Spec {
    name: "georadius_ro",
    syntax: "key longitude/double latitude/double radius/double unit [WITHCOORD] [WITHDIST] [WITHHASH] [count-block: \
             COUNT count [ANY]] [order: ASC | DESC]",
    flags: READ.flags,
    has_undeclared_keys: READ.has_undeclared_keys,
    store_target: None,
    since: "3.2.10",
    summary: "Returns the members within a radius of a point.",
    ..GEORADIUS
};

pub(crate) fn georadius_ro(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    search_radius(dataset, call, Variant::Radius, false, reply)
}

pub(crate) const GEORADIUSBYMEMBER: Spec = Spec {
    name: "georadiusbymember",
    arity: -5,
    syntax: "key member radius/double unit [WITHCOORD] [WITHDIST] [WITHHASH] [count-block: COUNT count [ANY]] [order: \
             ASC | DESC] [STORE destination] [STOREDIST destination]",
    summary: "Returns or stores the members within a radius of a member.",
    store_target: Some(|args| store_target(args, 5)),
    ..GEORADIUS
};

pub(crate) fn georadiusbymember(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    search_radius(dataset, call, Variant::RadiusOfMember, true, reply)
}

pub(crate) const GEORADIUSBYMEMBER_RO: Spec = Spec {
    name: "georadiusbymember_ro",
    arity: -5,
    syntax: "key member radius/double unit [WITHCOORD] [WITHDIST] [WITHHASH] [count-block: COUNT count [ANY]] [order: \
             ASC | DESC]",
    summary: "Returns the members within a radius of a member.",
    ..GEORADIUS_RO
};

pub(crate) fn georadiusbymember_ro(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    search_radius(dataset, call, Variant::RadiusOfMember, false, reply)
}

fn search_radius(
    dataset: &mut Dataset,
    call: &Call<'_>,
    variant: Variant,
    may_store: bool,
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let query = Query::parse(call, call.args_from(2), variant, may_store);
    let query = query.map_err(|error| wrong_type_or(dataset, &call.key(), error))?;
    let target = query.target.map(|target| dataset.key_of(call, target)).transpose()?;
    search(dataset, call, (&call.key(), target.as_ref()), query, reply)
}

#[cfg(test)]
mod tests {
    use rig::check;

    #[test]
    fn members_are_found_by_position() {
        check(&[
            ("GEOADD p 13.361389 38.115556 Palermo 15.087269 37.502669 Catania", ":2"),
            ("GEOADD p NX 0 0 Palermo 12.758489 38.788135 edge", ":1"),
            ("GEOADD p XX CH 12.7 38.7 edge 1 1 other", ":1"),
            ("GEOPOS p Palermo x", "[['13.36138933897018433' '38.11555639549629859'] nil]"),
            ("GEOPOS none x", "[nil]"),
            ("GEOHASH p Palermo Catania x", "['sqc8b49rny0' 'sqdtr74hyu0' nil]"),
            ("GEODIST p Palermo Catania", "'166274.1516'"),
            ("GEODIST p Palermo Catania km", "'166.2742'"),
            ("GEODIST p Palermo x", "nil"),
            ("GEODIST none a b", "nil"),
            ("GEOSEARCH p FROMLONLAT 15 37 BYRADIUS 200 km ASC", "['Catania' 'Palermo']"),
            (
                "GEOSEARCH p FROMLONLAT 15 37 BYBOX 400 400 km ASC COUNT 1 WITHDIST WITHHASH WITHCOORD",
                "[['Catania' '56.4413' :3479447370796909 ['15.08726745843887329' '37.50266842333162032']]]",
            ),
            ("GEOSEARCH p FROMMEMBER Palermo BYRADIUS 100 km DESC", "['edge' 'Palermo']"),
            ("GEORADIUS p 15 37 200 km ASC COUNT 1 ANY", "..."),
            ("GEORADIUSBYMEMBER_RO p Palermo 10 mi", "['Palermo']"),
            ("GEORADIUS p 15 37 200 km STORE near", ":2"),
            ("ZCARD near", ":2"),
            ("GEOSEARCHSTORE far p FROMMEMBER Catania BYRADIUS 500 km STOREDIST", ":3"),
            ("ZRANGE far 0 0 WITHSCORES", "['Catania' '0']"),
            ("GEOSEARCHSTORE far none FROMMEMBER Catania BYRADIUS 500 km", ":0"),
            ("EXISTS far", ":0"),
        ]);
    }

    #[test]
    fn invalid_searches_are_rejected() {
        check(&[
            ("GEOADD p 181 0 a", "-ERR invalid longitude,latitude pair 181.000000,0.000000"),
            ("GEOADD p x 0 a", "-ERR value is not a valid float"),
            ("GEOADD p 1 0", "-ERR wrong number of arguments for 'geoadd' command"),
            ("GEOADD p 1 0 a b", "-ERR syntax error"),
            ("GEOADD p 1 0 a", ":1"),
            ("GEOSEARCH p FROMMEMBER x BYRADIUS 1 km", "-ERR could not decode requested zset member"),
            (
                "GEOSEARCH p BYRADIUS 1 km ASC COUNT 1",
                "-ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for GEOSEARCH",
            ),
            ("GEOSEARCH p FROMMEMBER a FROMLONLAT 1 1 BYRADIUS 1 km", "-ERR syntax error"),
            ("GEOSEARCH p FROMMEMBER a BYRADIUS 1 parsec", "-ERR unsupported unit provided. please use M, KM, FT, MI"),
            ("GEOSEARCH p FROMMEMBER a BYRADIUS 1 km COUNT 0", "-ERR COUNT must be > 0"),
            ("GEOSEARCH p FROMMEMBER a BYRADIUS 1 km ANY", "-ERR the ANY argument requires COUNT argument"),
            ("GEORADIUS_RO p 1 1 1 km STORE q", "-ERR syntax error"),
            ("GEORADIUS p 1 1 -1 km", "-ERR radius cannot be negative"),
            (
                "GEORADIUS p 1 1 1 km WITHDIST STORE q",
                "-ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options",
            ),
        ]);
    }

    #[test]
    fn searches_handle_ties_the_edge_of_the_map_and_other_types() {
        rig::check(&[
            ("GEOADD g 10 10 a 10 10 b 10 10 c 10.1 10 far 180 20 edge", ":5"),
            ("GEOSEARCH g FROMMEMBER a BYRADIUS 50 km COUNT 2", "['a' 'b']"),
            ("GEOSEARCH g FROMMEMBER a BYRADIUS 50 km DESC COUNT 3", "['far' 'a' 'b']"),
            ("GEOSEARCH g FROMMEMBER a BYRADIUS 50 km COUNT 1 ANY", "['a']"),
            ("GEOSEARCH g FROMMEMBER edge BYRADIUS 1 km", "['edge']"),
            ("SET s text", "+OK"),
            (
                "GEOSEARCH s FROMMEMBER a BYRADIUS -1 km",
                "-WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
        ]);
    }
}
