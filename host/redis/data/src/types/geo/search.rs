//! Search areas and the cells that cover them: the center's cell and its neighbours.

use std::f64::consts::{FRAC_PI_2, PI};

use super::{Cell, EARTH_RADIUS, GeoPoint, LATITUDE_MAX};

/// Half of the earth's circumference in Mercator's projection, in meters.
const HALF_ROUND: f64 = 20_037_726.37;

/// The shape of an area, in meters.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Shape {
    /// A circle with this radius.
    Circle(f64),
    /// A box centered on the search point.
    Box {
        /// From west to east.
        width: f64,
        /// From south to north.
        height: f64,
    },
}

/// A search area around a point.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Area {
    /// The center.
    pub middle: GeoPoint,
    /// The shape.
    pub shape: Shape,
}

/// The bounding box of an area, in degrees.
struct Frame {
    west: f64,
    east: f64,
    south: f64,
    north: f64,
}

impl Area {
    /// The distance of a point from the center, if it is inside the area.
    pub fn distance(&self, to: GeoPoint) -> Option<f64> {
        match self.shape {
            Shape::Circle(radius) => Some(self.middle.distance(to)).filter(|distance| *distance <= radius),
            Shape::Box { width, height } => {
                let beside = GeoPoint { longitude: self.middle.longitude, latitude: to.latitude };
                let is_in =
                    to.distance_north(self.middle) <= height / 2.0 && to.distance(beside) <= width / 2.0;
                is_in.then(|| self.middle.distance(to))
            }
        }
    }

    /// Half the width, half the height, and the distance to the farthest point.
    fn reach(&self) -> (f64, f64, f64) {
        match self.shape {
            Shape::Circle(radius) => (radius, radius, radius),
            Shape::Box { width, height } => {
                let side = width / 2.0;
                let up = height / 2.0;
                (side, up, (side * side + up * up).sqrt())
            }
        }
    }

    /// The degrees of longitude that the area extends to each side of its center.
    fn half_width(&self) -> f64 {
        let (side, up, _) = self.reach();
        let latitude = self.middle.latitude.abs().to_radians();
        let arc = side / EARTH_RADIUS;
        let angle = match self.shape {
            Shape::Circle(_) if latitude + arc >= FRAC_PI_2 => PI,
            Shape::Circle(_) => (arc.sin() / latitude.cos()).min(1.0).asin(),
            // The width of a box is measured along great circles, which leave the parallel and, for a wide
            // box, cross the pole.
            Shape::Box { .. } => {
                let narrow = (latitude + up / EARTH_RADIUS).min(LATITUDE_MAX.to_radians());
                2.0 * ((arc.min(PI) / 2.0).sin() / narrow.cos()).min(1.0).asin()
            }
        };
        angle.to_degrees()
    }

    /// The bounding box that Redis estimates, widened where that is too narrow.
    fn frame(&self) -> Frame {
        let (side, up, _) = self.reach();
        let GeoPoint { longitude, latitude } = self.middle;
        let up = (up / EARTH_RADIUS).to_degrees();
        // Meridians are closest to each other at the end that is nearer to a pole.
        let narrow = if latitude < 0.0 { latitude - up } else { latitude + up };
        let side = (side / EARTH_RADIUS / narrow.to_radians().cos()).to_degrees().max(self.half_width());
        Frame { west: longitude - side, east: longitude + side, south: latitude - up, north: latitude + up }
    }

    /// Returns whether a cell and its neighbours span the area's width, continuing past the 180th meridian.
    fn fits_around(&self, cell: Cell) -> bool {
        let (west, east) = cell.longitudes();
        let longitude = self.middle.longitude;
        (longitude - west).min(east - longitude) + (east - west) >= self.half_width()
    }

    /// The geohash precision (step) whose cells are about as large as the area, or larger.
    fn step(&self) -> u32 {
        let (_, _, mut reach) = self.reach();
        if reach == 0.0 {
            return Cell::FINEST;
        }
        let mut step = 0i32;
        while reach < HALF_ROUND && step < 64 {
            reach *= 2.0;
            step += 1;
        }
        // A cell is narrower the nearer it is to a pole.
        let by_latitude = match self.middle.latitude.abs() {
            latitude if latitude > 80.0 => 2,
            latitude if latitude > 66.0 => 1,
            _ => 0,
        };
        // One step coarser than most locations need.
        (step - 1 - by_latitude).clamp(1, Cell::FINEST as i32) as u32
    }

    /// The cells that cover the area, starting with the center's.
    pub fn cells(&self) -> Vec<Cell> {
        let frame = self.frame();
        let mut middle = Cell::around(self.middle, self.step());
        if !covers(middle, &frame) && middle.step > 1 {
            middle = Cell::around(self.middle, middle.step - 1);
        }
        // Redis uses the cell size chosen so far, and the order of unsorted results depends on it. Use
        // coarser cells only if these are too narrow, as can happen near a pole.
        while !self.fits_around(middle) && middle.step > 1 {
            middle = Cell::around(self.middle, middle.step - 1);
        }

        let (west, east) = middle.longitudes();
        let (south, north) = middle.latitudes();
        // Skip the neighbours on a side that the area does not reach. On the coarsest grid all are needed.
        let skips = |east_by: i32, north_by: i32| {
            middle.step > 1
                && (east_by < 0 && west < frame.west
                    || east_by > 0 && east > frame.east
                    || north_by < 0 && south < frame.south
                    || north_by > 0 && north > frame.north)
        };

        let around = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let mut cells = Vec::with_capacity(around.len());
        for (east_by, north_by) in around {
            let cell = middle.neighbour(east_by, north_by);
            if !skips(east_by, north_by) && !cells.contains(&cell) {
                cells.extend(cell.with_edges());
            }
        }
        cells
    }
}

/// Returns whether a cell and its neighbours cover the bounding box.
fn covers(cell: Cell, frame: &Frame) -> bool {
    cell.neighbour(0, 1).latitudes().1 >= frame.north
        && cell.neighbour(0, -1).latitudes().0 <= frame.south
        && cell.neighbour(1, 0).longitudes().1 >= frame.east
        && cell.neighbour(-1, 0).longitudes().0 <= frame.west
}
