//! Where the rows of the sixteen Redis spaces lie among a cluster's keys.
//!
//! ```text
//! 1, name                  keys of space 0, each followed by its co-located rows
//! 201, space, name         the same for the other spaces
//! 202..=204, space, ...    elements, scores and expiries that are not co-located
//! ```

use crate::attached;

const COUNT: u8 = 16;
const DEFAULT: u8 = 1;
const KEYS: u8 = 201;
const ELEMENTS: u8 = 202;
const EXPIRIES: u8 = 204;

/// The key of the row that says which space each Redis database has. `SWAPDB` writes it.
pub const NUMBERING_KEY: &[u8] = b"\xcdspaces";

/// The space and the name of a Redis key. `None` for any other row.
pub fn key_of(row: &[u8]) -> Option<(u8, &[u8])> {
    let named = match row {
        [DEFAULT, name @ ..] => (0, name),
        [KEYS, space @ 1..COUNT, name @ ..] => (*space, name),
        _ => return None,
    };
    attached::split(row).is_none().then_some(named)
}

/// Appends the row key of a Redis key, without validating its name. The inverse of [`key_of`].
pub fn push_key(row: &mut Vec<u8>, space: u8, name: &[u8]) {
    if space == 0 {
        row.push(DEFAULT);
    } else {
        row.extend([KEYS, space]);
    }
    row.extend_from_slice(name);
}

/// One kind of row in some spaces.
#[derive(Debug, Clone, Copy)]
pub struct Selection {
    /// A bit for each space.
    pub spaces: u32,
    /// The Redis keys, or else their elements and expiries.
    pub of_keys: bool,
}

impl Selection {
    /// The keys of all spaces.
    pub const ALL_KEYS: Self = Self::keys((1 << COUNT) - 1);

    /// The keys of some spaces.
    pub const fn keys(spaces: u32) -> Self {
        Self { spaces, of_keys: true }
    }

    /// The elements and expiries of some spaces. Their ranges include those of the keys.
    pub const fn rows(spaces: u32) -> Self {
        Self { spaces, of_keys: false }
    }

    /// Returns whether `space` is selected.
    pub const fn has_space(self, space: u8) -> bool {
        space < COUNT && self.spaces >> space & 1 == 1
    }

    /// Returns whether the row with this key is in a selected space, whatever its kind.
    pub const fn is_in_spaces(self, row: &[u8]) -> bool {
        match row {
            [DEFAULT, ..] => self.has_space(0),
            [KEYS, space @ 1..COUNT, ..] | [ELEMENTS..=EXPIRIES, space, ..] => self.has_space(*space),
            _ => false,
        }
    }

    /// Returns whether the row with this key is selected.
    pub fn contains(self, row: &[u8]) -> bool {
        self.is_in_spaces(row) && key_of(row).is_some() == self.of_keys
    }

    /// The ranges within `start..end` that hold the selected rows, in order. An empty `end` is no bound.
    pub fn ranges(self, start: &[u8], end: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut ranges = Vec::from_iter(self.has_space(0).then(|| (vec![DEFAULT], vec![DEFAULT + 1])));
        for table in KEYS..=if self.of_keys { KEYS } else { EXPIRIES } {
            for space in (u8::from(table == KEYS)..COUNT).filter(|space| self.has_space(*space)) {
                match ranges.last_mut() {
                    Some((_, upper)) if *upper == [table, space] => upper[1] += 1,
                    _ => ranges.push((vec![table, space], vec![table, space + 1])),
                }
            }
        }
        let clip = |(lower, upper): (Vec<u8>, Vec<u8>)| {
            (lower.max(start.to_vec()), if end.is_empty() { upper } else { upper.min(end.to_vec()) })
        };
        ranges.into_iter().map(clip).filter(|(lower, upper)| lower < upper).collect()
    }
}
