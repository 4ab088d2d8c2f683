//! Geographic points as sorted set scores, using Redis's 52-bit geohash.
//!
//! The grid divides longitudes from -180 to 180 and latitudes from -85.05112878 to 85.05112878 (the Web
//! Mercator limits) into 2^26 columns and rows.

mod cell;
mod polygon;
mod search;

pub use cell::{Cell, hash_text};
pub(crate) use polygon::Polygon;
pub use search::{Area, Shape};

/// The mean radius of the earth, in meters.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
const LONGITUDE_MAX: f64 = 180.0;
const LATITUDE_MAX: f64 = 85.051_128_78;

/// A point, in degrees.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GeoPoint {
    /// East of Greenwich.
    pub longitude: f64,
    /// North of the equator.
    pub latitude: f64,
}

impl GeoPoint {
    /// Returns whether the coordinates are within the supported range.
    pub fn is_on_grid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    /// The point's sorted set score: the geohash of the finest cell that contains it.
    pub fn to_score(self) -> f64 {
        Cell::of(self, Cell::FINEST).scores().0
    }

    /// The center of the cell that a score encodes. Every score decodes to a valid point.
    pub fn from_score(score: f64) -> Self {
        let cell = Cell::from_bits(score as u64);
        let (west, east) = cell.longitudes();
        let (south, north) = cell.latitudes();
        Self {
            longitude: ((west + east) / 2.0).clamp(-LONGITUDE_MAX, LONGITUDE_MAX),
            latitude: ((south + north) / 2.0).clamp(-LATITUDE_MAX, LATITUDE_MAX),
        }
    }

    /// Great-circle distance in meters, by the haversine formula.
    pub fn distance(self, to: Self) -> f64 {
        let across = ((to.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if across == 0.0 {
            return self.distance_north(to);
        }
        let latitude = self.latitude.to_radians();
        let other = to.latitude.to_radians();
        let along = ((other - latitude) / 2.0).sin();
        let square = along * along + latitude.cos() * other.cos() * across * across;
        2.0 * EARTH_RADIUS * square.sqrt().asin()
    }

    /// North-south distance in meters.
    fn distance_north(self, to: Self) -> f64 {
        EARTH_RADIUS * (to.latitude.to_radians() - self.latitude.to_radians()).abs()
    }
}

#[cfg(test)]
mod tests;
