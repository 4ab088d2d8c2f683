//! An erasure beside writes leaves a replaced value in no file.

use nokv_db::core::engine::ErasureStep;
use nokv_db::core::vfs::{OpenMode, VfsFile};
use nokv_db::{MemIndex, Result, Version, Vfs};

use super::commits::{Change, Route};
use super::run::Run;
use crate::small_db::files;

impl<V: Vfs, I: MemIndex> Run<V, I> {
    pub(super) fn erase(&mut self) -> Result<()> {
        self.note(|_| "erase".to_owned());
        // Random bytes, so that most codecs store them as they are.
        let secret =
            Vec::from_iter((0..4 + self.course.below(300)).flat_map(|_| self.course.next().to_le_bytes()));
        let (cf, key) = (self.family(), self.keys[self.course.below(20) as usize].clone());
        let put =
            |value: &[u8]| Change::Put { version: Version::MAX, meta: 0, expires_at: 0, value: value.into() };
        self.write(vec![(cf, key.clone(), put(&secret))], Route::Logged)?;
        if self.one_in(2) {
            self.maintain()?;
        }
        let mut removals =
            vec![put(b""), Change::Delete(Version::MAX), Change::Range([&key[..], &[0]].concat())];
        let removal = removals.swap_remove(self.course.below(3) as usize);
        self.write(vec![(cf, key.clone(), removal)], Route::Logged)?;
        self.pasts.clear();
        self.held.clear();
        let (mut erasure, mut step) = (self.db().engine().begin_erasure()?, ErasureStep::Again);
        for _ in 0..self.course.below(4) {
            self.write(vec![(cf, key.clone(), put(b"again"))], Route::Logged)?;
            step = self.db().erase_step(&mut erasure, &|| false)?;
        }
        while step != ErasureStep::Done {
            self.db().wait_idle()?;
            step = self.db().erase_step(&mut erasure, &|| false)?;
        }
        for path in files(&self.setup.fs, &self.dir) {
            // Background threads delete and truncate files.
            let Ok(file) = self.setup.fs.open(&path, OpenMode::Read) else { continue };
            let mut bytes = vec![0; file.size().expect("size") as usize];
            file.read_at(&mut bytes, 0).expect("read");
            assert!(!has_part_of(&bytes, &secret[..32]), "{path} has the erased value");
        }
        self.seen.count("erasures");
        Ok(())
    }
}

/// Wherever 32 bytes lie, they cover the start of an aligned chunk of 16.
fn has_part_of(bytes: &[u8], secret: &[u8]) -> bool {
    let word = |bytes: &[u8]| bytes.first_chunk().map(|word| u64::from_le_bytes(*word));
    let parts = Vec::from_iter(secret.windows(16).filter_map(word));
    bytes
        .as_chunks::<16>()
        .0
        .iter()
        .filter_map(|part| word(part))
        .any(|word| word != 0 && parts.contains(&word))
}
