//! The lowest and highest key that each unit of a coprocessor request accessed. All keys share one buffer.

use std::ops::Range;

/// The positions of a unit's lowest and highest key in `Touched::keys`.
struct UnitKeys {
    lowest: Range<usize>,
    highest: Range<usize>,
    has_written: bool,
}

#[derive(Default)]
pub(super) struct Touched {
    keys: Vec<u8>,
    /// One element for each unit that accessed a key.
    units: Vec<UnitKeys>,
    /// Whether the last element of `units` belongs to the running unit.
    is_open: bool,
}

impl Touched {
    pub(super) const fn begin_unit(&mut self) {
        self.is_open = false;
    }

    /// Records that the running unit accessed `key`.
    pub(super) fn add(&mut self, key: &[u8]) {
        let at = self.keys.len()..self.keys.len() + key.len();
        if !std::mem::replace(&mut self.is_open, true) {
            self.units.push(UnitKeys { lowest: at.clone(), highest: at, has_written: false });
        } else if let Some(UnitKeys { lowest, highest, .. }) = self.units.last_mut() {
            if key < &self.keys[lowest.clone()] {
                *lowest = at;
            } else if key > &self.keys[highest.clone()] {
                *highest = at;
            } else {
                return;
            }
        }
        self.keys.extend_from_slice(key);
    }

    /// Records that the running unit wrote one of its keys.
    pub(super) fn note_write(&mut self) {
        if let Some(UnitKeys { has_written, .. }) = self.units.last_mut() {
            *has_written |= self.is_open;
        }
    }

    /// The lowest key of each unit that only read.
    pub(super) fn read_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.units
            .iter()
            .filter(|unit| !unit.has_written)
            .map(|UnitKeys { lowest, .. }| &self.keys[lowest.clone()])
    }

    pub(super) fn units(&self) -> Vec<(&[u8], &[u8])> {
        let key = |at: &Range<usize>| &self.keys[at.clone()];
        self.units.iter().map(|UnitKeys { lowest, highest, .. }| (key(lowest), key(highest))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unit_with_keys_has_its_own_bounds() {
        let mut touched = Touched::default();
        for unit in ["m zz b c", "", "k k"] {
            touched.begin_unit();
            unit.split_whitespace().for_each(|key| touched.add(key.as_bytes()));
        }
        assert_eq!(touched.units(), [(&b"b"[..], &b"zz"[..]), (&b"k"[..], &b"k"[..])]);
    }
}
