//! The polygon of GEOSEARCH BYPOLYGON. As in Valkey, its edges are straight lines in longitude and latitude.

use std::ops::Range;

use crate::geo::geohash::{Point, Window, scores_around};

/// At least three vertices, in order.
#[derive(Clone, Debug)]
pub(crate) struct Polygon(pub Vec<Point>);

impl Polygon {
    /// The mean of the vertices on the sphere. Distances are measured from here.
    pub fn center(&self) -> Point {
        let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
        for vertex in &self.0 {
            let (longitude, latitude) = (vertex.longitude.to_radians(), vertex.latitude.to_radians());
            x += latitude.cos() * longitude.cos();
            y += latitude.cos() * longitude.sin();
            z += latitude.sin();
        }
        Point { longitude: f64::atan2(y, x).to_degrees(), latitude: f64::atan2(z, f64::hypot(x, y)).to_degrees() }
    }

    /// Applies the even-odd rule: a point is inside if a ray cast east from it crosses an odd number of edges.
    pub fn contains(&self, point: Point) -> bool {
        let is_crossed = |(from, to): &(&Point, &Point)| {
            let share = (point.latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < from.longitude + share * (to.longitude - from.longitude)
        };
        self.0.iter().zip(self.0.iter().cycle().skip(1)).filter(is_crossed).count() % 2 == 1
    }

    /// A window that contains every point of the polygon.
    pub fn window(&self) -> Window {
        Window::around(self.span(|vertex| vertex.longitude), self.span(|vertex| vertex.latitude))
    }

    /// The score ranges to scan.
    pub fn scores(&self) -> Vec<Range<u64>> {
        let (longitudes, latitudes) = (self.span(|vertex| vertex.longitude), self.span(|vertex| vertex.latitude));
        // Clamp the center to the bounding box: near a pole or across the antimeridian it can lie outside.
        let Point { longitude, latitude } = self.center();
        let center = Point {
            longitude: longitude.clamp(longitudes.start, longitudes.end),
            latitude: latitude.clamp(latitudes.start, latitudes.end),
        };
        let corners = [longitudes.start, longitudes.end]
            .map(|longitude| [latitudes.start, latitudes.end].map(|latitude| Point { longitude, latitude }));
        let reach_m = corners.as_flattened().iter().map(|corner| center.distance_m(*corner)).fold(0.0, f64::max);
        // `distance_m` takes the shorter way around the globe, which is too small for a box that spans more than 180
        // degrees. Use an unlimited reach for such a box.
        let reach_m = if longitudes.end - longitudes.start > 180.0 { f64::MAX } else { reach_m };
        scores_around(center, reach_m, longitudes, latitudes)
    }

    fn span(&self, coordinate: fn(&Point) -> f64) -> Range<f64> {
        let values = self.0.iter().map(coordinate);
        values.clone().fold(f64::MAX, f64::min)..values.fold(f64::MIN, f64::max)
    }
}

#[cfg(test)]
mod tests {
    use rig::check;

    #[test]
    fn members_inside_a_polygon_are_found() {
        check(&[
            ("GEOADD g 1 1 a 2 2 b 0.2 2 c", ":3"),
            ("GEOSEARCH g BYPOLYGON 3 0 0 3 0 0 3 WITHDIST ASC", "[['a' '45.5731'] ['c' '142426.5540']]"),
            ("GEOSEARCHSTORE found g BYPOLYGON 4 -179 -80 179 -80 179 80 -179 80", ":3"),
            // A concave polygon whose southern notch excludes `a`.
            ("GEOSEARCHSTORE found g BYPOLYGON 5 0 0 1 1.5 3 0 3 3 0 3", ":2"),
            ("ZRANGE found 0 -1", "['c' 'b']"),
        ]);
    }

    #[test]
    fn invalid_polygons_are_rejected() {
        let too_few = "-ERR GEOSEARCH BYPOLYGON must have at least 3 vertices";
        check(&[
            ("GEOSEARCH g BYPOLYGON 2 0 0 3 0 ASC", too_few),
            ("GEOSEARCH g BYPOLYGON 4 0 0 3 0 0 3", too_few),
            ("GEOSEARCH g BYPOLYGON 9223372036854775807 0 0 3 0 0 3", too_few),
            ("GEOSEARCH g BYPOLYGON x 0 0 3 0 0 3", "-ERR invalid number of vertices"),
            ("GEOSEARCH g BYPOLYGON 3 0 0 3 0 0 99", "-ERR invalid longitude,latitude pair 0.000000,99.000000"),
            ("GEOSEARCH g FROMMEMBER a BYPOLYGON 3 0 0 3 0 0 3", "-ERR syntax error"),
            ("GEOSEARCH g BYPOLYGON 3 0 0 3 0 0 3 BYRADIUS 1 m", "-ERR syntax error"),
        ]);
    }
}
