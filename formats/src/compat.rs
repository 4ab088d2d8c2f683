//! Former names of renamed public items, kept so that existing programs compile. Types and functions are
//! re-exported from the modules that used to define them. Product code never imports this module.

use core::ops::Range;

use crate::block::{BlockRef, Entry};
use crate::cluster::set_change_position;
use crate::table::Index;
use crate::vlog::RecordLocation;
use crate::{KeyRef, Malformed};

/// Former name of [`RecordLocation`].
#[deprecated(note = "renamed to `RecordLocation`")]
pub type Place = RecordLocation;

/// Former name of [`set_change_position`].
#[deprecated(note = "renamed to `set_change_position`")]
pub fn place_change(change: &mut [u8], term: u64, index: u64) {
    set_change_position(change, term, index);
}

impl BlockRef<'_> {
    /// Former name of [`BlockRef::find_with_prefetch`].
    ///
    /// # Errors
    /// As [`BlockRef::find_with_prefetch`].
    #[deprecated(note = "renamed to `find_with_prefetch`")]
    pub fn find_telling(
        &self,
        key: KeyRef<'_>,
        hash: u64,
        next: impl Fn(Range<usize>),
    ) -> Result<Option<Entry>, Malformed> {
        self.find_with_prefetch(key, hash, next)
    }
}

impl Index {
    /// Former name of [`Index::find_with_prefetch`].
    #[deprecated(note = "renamed to `find_with_prefetch`")]
    pub fn find_telling(&self, key: KeyRef<'_>, near: impl FnOnce(Range<usize>)) -> usize {
        self.find_with_prefetch(key, near)
    }
}
