//! A polygon whose edges are straight in longitude and latitude, as in Valkey's `GEOSEARCH BYPOLYGON`.

use super::{Area, EARTH_RADIUS, GeoPoint, Shape};

/// A polygon, given by at least three vertices in order.
pub(crate) struct Polygon(pub(crate) Vec<GeoPoint>);

impl Polygon {
    /// A circle that contains the polygon. Its middle, from which distances are measured, is the mean
    /// direction of the vertices.
    pub(crate) fn enclosing(&self) -> Area {
        let mut x = 0.0;
        let mut y = 0.0;
        let mut z = 0.0;
        for vertex in &self.0 {
            let longitude = vertex.longitude.to_radians();
            let latitude = vertex.latitude.to_radians();
            x += latitude.cos() * longitude.cos();
            y += latitude.cos() * longitude.sin();
            z += latitude.sin();
        }

        let middle = GeoPoint {
            longitude: f64::atan2(y, x).to_degrees(),
            latitude: f64::atan2(z, x.hypot(y)).to_degrees(),
        };

        let farthest = |degrees: fn(&GeoPoint) -> f64| {
            self.0
                .iter()
                .map(|vertex| (degrees(vertex) - degrees(&middle)).abs())
                .fold(0.0, f64::max)
                .to_radians()
        };

        // Upper bound on the distance to any point: follow the center's parallel, then a meridian.
        let arc =
            farthest(|at| at.longitude) * middle.latitude.to_radians().cos() + farthest(|at| at.latitude);
        Area { middle, shape: Shape::Circle(arc * EARTH_RADIUS) }
    }

    /// Returns whether `point` is inside: a ray from it to the east then crosses an odd number of edges.
    pub(crate) fn contains(&self, point: GeoPoint) -> bool {
        let crosses = |(a, b): &(&GeoPoint, &GeoPoint)| {
            let along = (point.latitude - a.latitude) / (b.latitude - a.latitude);
            (a.latitude > point.latitude) != (b.latitude > point.latitude)
                && point.longitude < a.longitude + along * (b.longitude - a.longitude)
        };
        self.0.iter().zip(self.0.iter().cycle().skip(1)).filter(crosses).count() % 2 == 1
    }
}
