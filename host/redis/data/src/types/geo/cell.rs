//! Geohash cells on a grid of 2^step columns and rows, for steps up to 26. A score interleaves the column and
//! row bits, column first, so a coarse cell is a contiguous score range.

use super::{GeoPoint, LATITUDE_MAX, LONGITUDE_MAX};

/// Bits of a score.
const SCORE_BITS: u32 = 52;
/// Digits of a geohash, five bits each.
const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// A cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cell {
    column: u32,
    row: u32,
    pub(super) step: u32,
}

/// The index of `value` among `2^step` equal intervals of `-max..max`. `max` itself gets index `2^step`.
fn part(value: f64, max: f64, step: u32) -> u32 {
    ((value + max) / (max + max) * f64::from(1u32 << step)) as u32
}

/// The lower and upper bound of interval number `part`, among `2^step` equal intervals of `-max..max`.
fn bounds(part: u32, max: f64, step: u32) -> (f64, f64) {
    let parts = f64::from(1u32 << step);
    let at = |part: f64| -max + part / parts * (max + max);
    (at(f64::from(part)), at(f64::from(part) + 1.0))
}

/// Interleaves the bits of `low` (even positions) and `high` (odd positions).
fn interleave(low: u32, high: u32) -> u64 {
    let spread = |bits: u32| {
        let masks = [
            0x0000_ffff_0000_ffff,
            0x00ff_00ff_00ff_00ff,
            0x0f0f_0f0f_0f0f_0f0f,
            0x3333_3333_3333_3333,
            0x5555_5555_5555_5555,
        ];
        let steps = masks.into_iter().zip([16, 8, 4, 2, 1]);
        steps.fold(u64::from(bits), |bits, (mask, by)| (bits | bits << by) & mask)
    };
    spread(low) | spread(high) << 1
}

/// Extracts the bits at even positions: the inverse of interleaving.
fn every_other(bits: u64) -> u32 {
    let masks = [
        0x3333_3333_3333_3333,
        0x0f0f_0f0f_0f0f_0f0f,
        0x00ff_00ff_00ff_00ff,
        0x0000_ffff_0000_ffff,
        0xffff_ffff,
    ];
    let steps = masks.into_iter().zip([1, 2, 4, 8, 16]);
    steps.fold(bits & 0x5555_5555_5555_5555, |bits, (mask, by)| (bits | bits >> by) & mask) as u32
}

impl Cell {
    /// The step at which scores are encoded.
    pub const FINEST: u32 = SCORE_BITS / 2;

    /// The cell that contains a point.
    pub fn of(place: GeoPoint, step: u32) -> Self {
        let column = part(place.longitude, LONGITUDE_MAX, step);
        Self { column, row: part(place.latitude, LATITUDE_MAX, step), step }
    }

    /// Returns the cell of a point like `of`, but clamps a point on the grid's northern or eastern edge to
    /// the last row or column.
    pub fn around(place: GeoPoint, step: u32) -> Self {
        let cell = Self::of(place, step);
        let last = (1 << step) - 1;
        Self { column: cell.column.min(last), row: cell.row.min(last), step }
    }

    /// This cell and any adjacent overflow cells. Points exactly on the northern or eastern edge are encoded
    /// one past the last row or column.
    pub fn with_edges(self) -> impl Iterator<Item = Self> {
        let last = (1 << self.step) - 1;
        let is_north = self.row == last;
        let is_east = self.column == last;
        let all = [(0, 0, true), (0, 1, is_north), (1, 0, is_east), (1, 1, is_north && is_east)];
        all.into_iter().filter(|(_, _, exists)| *exists).map(move |(east, north, _)| Self {
            column: self.column + east,
            row: self.row + north,
            ..self
        })
    }

    /// The finest cell with these bits.
    pub fn from_bits(bits: u64) -> Self {
        Self { column: every_other(bits >> 1), row: every_other(bits), step: Self::FINEST }
    }

    /// The longitudes of the cell's western and eastern edges.
    pub fn longitudes(self) -> (f64, f64) {
        bounds(self.column, LONGITUDE_MAX, self.step)
    }

    /// The latitudes of the cell's southern and northern edges.
    pub fn latitudes(self) -> (f64, f64) {
        bounds(self.row, LATITUDE_MAX, self.step)
    }

    /// The cell at an offset of `east` columns and `north` rows, wrapping around the grid.
    pub const fn neighbour(self, east: i32, north: i32) -> Self {
        let last = (1 << self.step) - 1;
        Self {
            column: self.column.wrapping_add_signed(east) & last,
            row: self.row.wrapping_add_signed(north) & last,
            step: self.step,
        }
    }

    /// The half-open score range of the points in this cell.
    pub fn scores(self) -> (f64, f64) {
        let bits = interleave(self.row, self.column);
        let shift = SCORE_BITS - 2 * self.step;
        ((bits << shift) as f64, ((bits + 1) << shift) as f64)
    }
}

/// The standard 11-character geohash of a point, over latitudes -90 to 90. The last character is always `0`.
pub fn hash_text(place: GeoPoint) -> String {
    let row = part(place.latitude, 90.0, Cell::FINEST);
    let bits = interleave(row, part(place.longitude, LONGITUDE_MAX, Cell::FINEST));
    let digits = (1..=10).map(|n| DIGITS[(bits >> (SCORE_BITS - 5 * n)) as usize % 32]);
    digits.chain([DIGITS[0]]).map(char::from).collect()
}
