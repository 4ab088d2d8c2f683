//! Tracks the first base that has all its pieces, which is the oldest restorable moment.

use nokv_db::{Result, Vfs};

use crate::files::is_damage;
use crate::format::{Archive, BaseName};

#[derive(Default)]
pub(super) struct OldestBase {
    name: Option<BaseName>,
    /// Its pieces, once they were read. Downloads are billed, and a base never changes.
    pieces: Option<Vec<String>>,
}

impl OldestBase {
    pub(super) const fn name(&self) -> Option<BaseName> {
        self.name
    }

    /// Records that the bases before `name` are gone.
    pub(super) fn advance_to(&mut self, name: Option<BaseName>) {
        if name > self.name {
            *self = Self { name, pieces: None };
        }
    }

    /// Skips the bases that have lost a file. `newest` is known to be whole.
    pub(super) fn check(
        &mut self,
        archive: &Archive<impl Vfs>,
        bases: &[BaseName],
        newest: Option<BaseName>,
    ) -> Result<()> {
        for &base in bases {
            if Some(base) < self.name {
                continue;
            }
            self.advance_to(Some(base));
            if Some(base) == newest || self.is_whole(archive, base)? {
                return Ok(());
            }
        }
        *self = Self::default();
        Ok(())
    }

    fn is_whole(&mut self, archive: &Archive<impl Vfs>, name: BaseName) -> Result<bool> {
        if self.pieces.is_none() {
            match archive.read_base(name) {
                Ok((base, _)) => self.pieces = Some(base.pieces().cloned().collect()),
                Err(error) if is_damage(&error) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        let stored = archive.piece_names()?;
        Ok(self.pieces.iter().flatten().all(|piece| stored.contains(piece)))
    }
}
