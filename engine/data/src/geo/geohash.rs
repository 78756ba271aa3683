//! Geohash encoding of coordinates as sorted set scores, and the cells that a search must scan.
//!
//! A score interleaves 26 bits of longitude and 26 of latitude, longitude first. Each bit halves its coordinate's
//! range, so the points of a cell with `step` bits per coordinate form one contiguous range of scores. Latitude is
//! limited to 85.05112878 degrees, which makes the Mercator projection square.
//!
//! Invariant: results are bit-identical to Redis's, so both find the same members in the same data.

use std::ops::{Range, RangeInclusive};

/// A position in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

const LATITUDE_MAX: f64 = 85.051_128_78;
const LONGITUDE_MAX: f64 = 180.0;
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// Half the Earth's circumference in the Mercator projection, in metres.
const MERCATOR_MAX_M: f64 = 20_037_726.37;
/// Bits per coordinate at full precision.
const STEP_MAX: u32 = 26;

/// A search area, in metres.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Shape {
    Circle { radius_m: f64 },
    Box { width_m: f64, height_m: f64 },
}

/// A geohash cell with `step` bits per coordinate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell {
    column: u32,
    row: u32,
    step: u32,
}

/// The full-precision columns and rows that contain a search area. Testing a score against them needs no trigonometry.
#[derive(Clone, Debug)]
pub(crate) struct Window {
    columns: RangeInclusive<u32>,
    rows: RangeInclusive<u32>,
}

/// Moves the bits of `number` to the even bit positions.
fn spread(number: u32) -> u64 {
    const STEPS: [(u32, u64); 5] = [
        (16, 0x0000_ffff_0000_ffff),
        (8, 0x00ff_00ff_00ff_00ff),
        (4, 0x0f0f_0f0f_0f0f_0f0f),
        (2, 0x3333_3333_3333_3333),
        (1, 0x5555_5555_5555_5555),
    ];
    STEPS.iter().fold(u64::from(number), |bits, (shift, mask)| (bits | bits << shift) & mask)
}

/// Extracts the even bits of `bits`; the inverse of `spread`.
fn squash(bits: u64) -> u32 {
    const STEPS: [(u32, u64); 5] = [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0f0f_0f0f_0f0f_0f0f),
        (4, 0x00ff_00ff_00ff_00ff),
        (8, 0x0000_ffff_0000_ffff),
        (16, 0x0000_0000_ffff_ffff),
    ];
    STEPS.iter().fold(bits & 0x5555_5555_5555_5555, |bits, (shift, mask)| (bits | bits >> shift) & mask) as u32
}

impl Cell {
    /// The cell that contains `point`, on a grid whose latitudes span `-latitude_max..latitude_max`.
    fn of(point: Point, latitude_max: f64, step: u32) -> Cell {
        let cells = (1_u64 << step) as f64;
        let index = |at: f64, max: f64| ((at + max) / (max + max) * cells) as u32;
        Cell { column: index(point.longitude, LONGITUDE_MAX), row: index(point.latitude, latitude_max), step }
    }

    /// The full-precision cell that a score encodes.
    fn of_score(bits: u64) -> Cell {
        Cell { column: squash(bits >> 1), row: squash(bits), step: STEP_MAX }
    }

    fn bits(self) -> u64 {
        spread(self.row) | spread(self.column) << 1
    }

    fn edges(self, at: u32, max: f64) -> Range<f64> {
        let cells = (1_u64 << self.step) as f64;
        let edge = |at: f64| -max + (at / cells) * (max + max);
        edge(f64::from(at))..edge(f64::from(at) + 1.0)
    }

    fn longitudes(self) -> Range<f64> {
        self.edges(self.column, LONGITUDE_MAX)
    }

    fn latitudes(self) -> Range<f64> {
        self.edges(self.row, LATITUDE_MAX)
    }

    /// The cell at an offset in columns and rows, wrapping around at the edges. A coordinate without an offset is
    /// kept, because the largest longitude or latitude encodes as one cell past the edge.
    fn offset_by(self, columns: i32, rows: i32) -> Cell {
        let mask = ((1_u64 << self.step) - 1) as u32;
        let by = |at: u32, distance: i32| if distance == 0 { at } else { at.wrapping_add_signed(distance) & mask };
        Cell { column: by(self.column, columns), row: by(self.row, rows), step: self.step }
    }

    /// The range of scores inside the cell.
    fn scores(self) -> Range<u64> {
        let shift = 2 * (STEP_MAX - self.step);
        self.bits() << shift..(self.bits() + 1) << shift
    }
}

impl Window {
    /// The window around a bounding box in degrees. One that crosses the antimeridian gets all columns.
    pub fn around(longitudes: Range<f64>, latitudes: Range<f64>) -> Window {
        /// Far more than any rounding error, in degrees.
        const MARGIN: f64 = 1e-6;
        let corner = |longitude, latitude| Cell::of(Point { longitude, latitude }, LATITUDE_MAX, STEP_MAX);
        let first = corner(longitudes.start - MARGIN, latitudes.start - MARGIN);
        let last = corner(longitudes.end + MARGIN, latitudes.end + MARGIN);
        let wraps = longitudes.start - MARGIN <= -LONGITUDE_MAX || longitudes.end + MARGIN >= LONGITUDE_MAX;
        Window { columns: if wraps { 0..=u32::MAX } else { first.column..=last.column }, rows: first.row..=last.row }
    }

    /// Whether the position that `score` encodes is in the window.
    pub fn contains(&self, score: f64) -> bool {
        let cell = Cell::of_score(score as u64);
        self.columns.contains(&cell.column) && self.rows.contains(&cell.row)
    }

    /// Narrows the scores of a cell to those between the corners of its overlap with the window; `None` if there is
    /// none. A score grows with both its column and its row.
    pub fn clip(&self, scores: Range<u64>) -> Option<Range<u64>> {
        let (first, last) = (Cell::of_score(scores.start), Cell::of_score(scores.end - 1));
        let (columns, rows) = (&self.columns, &self.rows);
        let first = Cell { column: first.column.max(*columns.start()), row: first.row.max(*rows.start()), ..first };
        let last = Cell { column: last.column.min(*columns.end()), row: last.row.min(*rows.end()), ..last };
        (first.column <= last.column && first.row <= last.row).then(|| first.bits()..last.bits() + 1)
    }
}

impl Point {
    /// Whether the point is within the range that a score can encode.
    pub fn is_on_map(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    pub fn to_score(self) -> f64 {
        Cell::of(self, LATITUDE_MAX, STEP_MAX).bits() as f64
    }

    /// The center of the full-precision cell that `score` encodes.
    pub fn from_score(score: f64) -> Point {
        let cell = Cell::of_score(score as u64);
        let center = |edges: Range<f64>, max: f64| ((edges.start + edges.end) / 2.0).clamp(-max, max);
        Point { longitude: center(cell.longitudes(), LONGITUDE_MAX), latitude: center(cell.latitudes(), LATITUDE_MAX) }
    }

    /// The standard 11-character geohash string. The last character is always `0`.
    pub fn to_geohash(self) -> String {
        const LETTERS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        const POLE: f64 = 90.0;
        const BITS: u32 = 2 * STEP_MAX;
        let bits = Cell::of(self, POLE, STEP_MAX).bits();
        let letter = |number: u32| LETTERS[(bits >> (BITS - 5 * number) & 31) as usize] as char;
        (1..=10).map(letter).chain(std::iter::once('0')).collect()
    }

    /// The great-circle distance in metres (haversine formula).
    pub fn distance_m(self, other: Point) -> f64 {
        let v = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if v == 0.0 {
            return self.latitude_distance_m(other);
        }
        let (from, to) = (self.latitude.to_radians(), other.latitude.to_radians());
        let u = ((to - from) / 2.0).sin();
        let a = u * u + from.cos() * to.cos() * v * v;
        2.0 * EARTH_RADIUS_M * a.sqrt().asin()
    }

    fn latitude_distance_m(self, other: Point) -> f64 {
        EARTH_RADIUS_M * (other.latitude.to_radians() - self.latitude.to_radians()).abs()
    }
}

impl Shape {
    /// The distance of `point` from `center`, or `None` if it is outside the shape.
    pub fn distance_m(self, center: Point, point: Point) -> Option<f64> {
        match self {
            Shape::Circle { radius_m } => Some(center.distance_m(point)).filter(|distance_m| *distance_m <= radius_m),
            Shape::Box { width_m, height_m } => {
                let beside = Point { longitude: center.longitude, latitude: point.latitude };
                let is_inside =
                    point.latitude_distance_m(center) <= height_m / 2.0 && point.distance_m(beside) <= width_m / 2.0;
                is_inside.then(|| center.distance_m(point))
            }
        }
    }

    /// The half-width, the half-height, and the distance from the center to the farthest point.
    fn reach_m(self) -> [f64; 3] {
        match self {
            Shape::Circle { radius_m } => [radius_m; 3],
            Shape::Box { width_m, height_m } => {
                let (width_m, height_m) = (width_m / 2.0, height_m / 2.0);
                [width_m, height_m, (width_m * width_m + height_m * height_m).sqrt()]
            }
        }
    }

    /// A window that contains every point of the shape.
    pub fn window(self, center: Point) -> Window {
        let [width, height, _] = self.reach_m().map(|m| (m / EARTH_RADIUS_M).to_degrees());
        // No path that is measured gets nearer to a pole than this, where a metre spans the most longitude.
        let nearest = center.latitude.abs() + height + width;
        let width = if nearest < 90.0 { width / nearest.to_radians().cos() } else { f64::INFINITY };
        let Point { longitude, latitude } = center;
        Window::around(longitude - width..longitude + width, latitude - height..latitude + height)
    }

    /// The score ranges to scan, in Redis's order: the center's cell, then its neighbours.
    pub fn scores(self, center: Point) -> Vec<Range<u64>> {
        let [width_m, height_m, reach_m] = self.reach_m();
        let height = (height_m / EARTH_RADIUS_M).to_degrees();
        // The edge nearer to a pole spans more degrees of longitude.
        let nearest = if center.latitude < 0.0 { center.latitude - height } else { center.latitude + height };
        let width = (width_m / EARTH_RADIUS_M / nearest.to_radians().cos()).to_degrees();
        let longitudes = center.longitude - width..center.longitude + width;
        let latitudes = center.latitude - height..center.latitude + height;
        scores_around(center, reach_m, longitudes, latitudes)
    }
}

/// The score ranges of the cells that cover a bounding box whose corners are within `reach_m` of `center`.
pub(crate) fn scores_around(
    center: Point,
    reach_m: f64,
    longitudes: Range<f64>,
    latitudes: Range<f64>,
) -> Vec<Range<u64>> {
    let mut cell = Cell::of(center, LATITUDE_MAX, step_for(reach_m, center.latitude));
    let is_covered = cell.offset_by(0, 1).latitudes().end >= latitudes.end
        && cell.offset_by(0, -1).latitudes().start <= latitudes.start
        && cell.offset_by(1, 0).longitudes().end >= longitudes.end
        && cell.offset_by(-1, 0).longitudes().start <= longitudes.start;
    if cell.step > 1 && !is_covered {
        cell = Cell::of(center, LATITUDE_MAX, cell.step - 1);
    }
    let may_skip = cell.step >= 2;
    let is_needed = |columns: i32, rows: i32| {
        let (own_longitudes, own_latitudes) = (cell.longitudes(), cell.latitudes());
        let is_inside = rows < 0 && own_latitudes.start < latitudes.start
            || rows > 0 && own_latitudes.end > latitudes.end
            || columns < 0 && own_longitudes.start < longitudes.start
            || columns > 0 && own_longitudes.end > longitudes.end;
        !(may_skip && is_inside)
    };
    const ORDER: [(i32, i32); 9] = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
    let needed = ORDER.into_iter().filter(|(columns, rows)| is_needed(*columns, *rows));
    // On a coarse grid, neighbours wrap around and repeat.
    let mut cells: Vec<Cell> = Vec::new();
    for other in needed.map(|(columns, rows)| cell.offset_by(columns, rows)) {
        if !cells.contains(&other) {
            cells.push(other);
        }
    }
    cells.into_iter().map(Cell::scores).collect()
}

/// The precision at which a 3x3 block of cells covers `reach_m` around a point.
fn step_for(mut reach_m: f64, latitude: f64) -> u32 {
    if reach_m == 0.0 {
        return STEP_MAX;
    }
    let mut step = 1;
    while reach_m < MERCATOR_MAX_M {
        reach_m *= 2.0;
        step += 1;
    }
    // Cells get narrower towards the poles.
    step -= 2 + i32::from(latitude.abs() > 66.0) + i32::from(latitude.abs() > 80.0);
    step.clamp(1, STEP_MAX as i32) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_and_geohashes_match_redis() {
        let palermo = Point { longitude: 13.361389, latitude: 38.115556 };
        assert_eq!(palermo.to_score(), 3_479_099_956_230_698.0);
        let again = Point::from_score(palermo.to_score());
        assert_eq!(
            format!("{:.17} {:.17}", again.longitude, again.latitude),
            "13.36138933897018433 38.11555639549629859"
        );
        assert_eq!(again.to_geohash(), "sqc8b49rny0");
    }

    #[test]
    fn a_window_excludes_no_point_of_its_shape() {
        let mut random = keyspace::Random::new(6);
        let mut within = |max: f64| (random.below(1 << 40) as f64 / (1_u64 << 40) as f64 * 2.0 - 1.0) * max;
        let mut inside = 0;
        for round in 0..50_000 {
            let center = Point { longitude: within(LONGITUDE_MAX), latitude: within(LATITUDE_MAX) };
            let spread = 10_f64.powf(within(4.0) - 2.0);
            let longitude = (center.longitude + within(spread) + 540.0) % 360.0 - 180.0;
            let latitude = (center.latitude + within(spread)).clamp(-LATITUDE_MAX, LATITUDE_MAX);
            let score = Point { longitude, latitude }.to_score();
            let point = Point::from_score(score);
            // The point is on the shape's edge.
            let shape = if round % 2 == 0 {
                Shape::Circle { radius_m: center.distance_m(point) }
            } else {
                let width_m = 2.0 * point.distance_m(Point { latitude: point.latitude, ..center });
                Shape::Box { width_m, height_m: 2.0 * point.latitude_distance_m(center) }
            };
            assert!(shape.distance_m(center, point).is_some());
            let (window, has_score) = (shape.window(center), |scores: Range<u64>| scores.contains(&(score as u64)));
            assert!(window.contains(score), "{point:?} in {shape:?} around {center:?}");
            for scores in shape.scores(center).into_iter().filter(|scores| has_score(scores.clone())) {
                assert!(window.clip(scores).is_some_and(has_score), "{point:?} in {shape:?} around {center:?}");
                inside += 1;
            }
        }
        assert!(inside > 40_000);
    }

    /// Every point inside a shape must be in one of the scanned cells.
    #[test]
    fn scanned_cells_cover_the_search_area() {
        let mut random = keyspace::Random::new(5);
        let mut below = |max: f64| (random.below(1 << 40) as f64 / (1_u64 << 40) as f64 * 2.0 - 1.0) * max;
        for _ in 0..20_000 {
            let center = Point { longitude: below(170.0), latitude: below(80.0) };
            let size_m = 10_f64.powf(below(3.0) + 3.0);
            let shape = if below(1.0) > 0.0 {
                Shape::Circle { radius_m: size_m }
            } else {
                Shape::Box { width_m: size_m, height_m: size_m * 2.0 }
            };
            let spread = size_m / 50_000.0;
            let point =
                Point { longitude: center.longitude + below(spread), latitude: center.latitude + below(spread) };
            if point.is_on_map() && shape.distance_m(center, point).is_some() {
                let score = point.to_score() as u64;
                let is_found = shape.scores(center).iter().any(|scores| scores.contains(&score));
                assert!(is_found, "{point:?} in {shape:?} around {center:?}");
            }
        }
    }
}
