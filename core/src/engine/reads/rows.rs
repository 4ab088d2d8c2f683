//! A range of keys as a Rust iterator.

use alloc::vec::Vec;

use nokv_formats::CfId;

use crate::engine::Engine;
use crate::error::Result;
use crate::index::MemIndex;
use crate::keys::KeyRange;
use crate::read::point::Value;
use crate::read::scan::{Ends, Scan};
use crate::table::CursorOptions;
use crate::vfs::Vfs;

/// The keys and values of [`Engine::range`], as of its call.
pub struct Rows<'e, V: Vfs, I: MemIndex> {
    engine: &'e Engine<V, I>,
    ends: Ends<V, I>,
}

impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Iterates over the keys of `cf` in `range`, from either end. For a cursor, which copies no key, use
    /// [`Engine::scan`].
    ///
    /// # Errors
    /// As [`Engine::scan`].
    pub fn range(&self, cf: CfId, range: impl KeyRange) -> Result<Rows<'_, V, I>> {
        let (lower, upper) = range.bounds();
        let scan = self.scan(cf, &lower, upper.as_deref(), None, CursorOptions::SCAN)?;
        Ok(Rows { engine: self, ends: Ends::new(scan, false) })
    }

    fn row_of(&self, scan: Result<Option<&Scan<V, I>>>) -> Result<Option<(Vec<u8>, Value)>> {
        let Some(scan) = scan? else { return Ok(None) };
        Ok(scan.key().map(|key| key.user_key.to_vec()).zip(self.scan_value(scan)?))
    }
}

impl<V: Vfs, I: MemIndex> Iterator for Rows<'_, V, I> {
    type Item = Result<(Vec<u8>, Value)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.engine.row_of(self.ends.next_front()).transpose()
    }
}

impl<V: Vfs, I: MemIndex> DoubleEndedIterator for Rows<'_, V, I> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.engine.row_of(self.ends.next_back()).transpose()
    }
}

impl<V: Vfs, I: MemIndex> Drop for Rows<'_, V, I> {
    fn drop(&mut self) {
        self.ends.scans_mut().for_each(|scan| self.engine.recycle(scan));
    }
}

impl<V: Vfs, I: MemIndex> core::fmt::Debug for Rows<'_, V, I> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Rows").field("seq", &self.ends.cursor().seq()).finish_non_exhaustive()
    }
}
