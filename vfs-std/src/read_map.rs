//! [`ReadMap`]: a read-only map of a table, made at its first use.
#![allow(unsafe_code)]

use std::fs::File;
use std::sync::OnceLock;

use memmap2::{Advice, Mmap};

#[derive(Debug, Default)]
pub(crate) struct ReadMap(OnceLock<Option<Mmap>>);

impl ReadMap {
    /// Returns the mapped bytes of `file`, or `None` if the system refuses the map, for example for lack of
    /// address space. Read calls then work as well.
    #[inline]
    pub(crate) fn of(&self, file: &File) -> Option<&[u8]> {
        self.0.get_or_init(|| map(file)).as_deref()
    }
}

#[cold]
fn map(file: &File) -> Option<Mmap> {
    if crate::map::is_turned_off() {
        return None;
    }
    // SAFETY: the file must not change while it is mapped, which `VfsFile::map_for_reading` demands of its
    // caller. The engine maps only finished tables. It never writes to one, and truncates a deleted one only
    // after a lease has proved that no process has it open or mapped. Other programs are excluded by
    // `StdFs::with_mapped_tables`.
    let map = unsafe { Mmap::map(file) }.ok()?;
    // Without the hint, a page fault also reads its neighbours from the disk.
    let _ = map.advise(Advice::Random);
    Some(map)
}
