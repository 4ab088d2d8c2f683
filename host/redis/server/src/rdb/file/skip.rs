//! The parts of a file that are read but not stored.
//!
//! ```text
//! array        := count length, (0 | 1, insert position length), { index length, element }
//! element      := 0 string | 1 i64 | 2 f64 | 3 string
//! path hash    := count length, { path string, count length, { field string, value string } }
//! slot import  := job string, ranges length, { first slot length, last slot length }
//! ```
//! Key metadata is described in [`unsupported`].

use std::io::Read;

use super::super::unsupported;
use super::{FileReader, Limit, Outcome};

impl<R: Read> FileReader<R> {
    /// Skips the opcode-tagged parts of a module value.
    pub(super) fn skip_module(&mut self) -> Outcome<()> {
        loop {
            let at = self.offset;
            match self.length()? {
                0 => return Ok(()),
                1 | 2 => drop(self.length()?),
                3 => drop(self.array::<4>()?),
                4 => drop(self.array::<8>()?),
                5 => {
                    self.raw.clear();
                    self.copy_string()?;
                }
                _ => return Err(self.damaged(at, "a module's value is damaged")),
            }
        }
    }

    pub(super) fn skip_array(&mut self) -> Outcome<()> {
        const DAMAGED: &str = "an array is damaged";
        let at = self.offset;
        let count = self.length()?;
        match self.length()? {
            0 => {}
            1 => drop(self.length()?),
            _ => return Err(self.damaged(at, DAMAGED)),
        }
        for _ in 0..count {
            let at = self.offset;
            let _index = self.length()?;
            match self.length()? {
                0 | 3 => self.copy_string()?,
                1 | 2 => self.copy(8)?,
                _ => return Err(self.damaged(at, DAMAGED)),
            }
        }
        Ok(())
    }

    pub(super) fn skip_path_hash(&mut self) -> Outcome<()> {
        for _ in 0..self.length()? {
            self.skip_string()?;
            for _ in 0..self.length()? {
                self.skip_string()?;
                self.skip_string()?;
            }
        }
        Ok(())
    }

    pub(super) fn skip_expiring_set(&mut self) -> Outcome<()> {
        let _earliest = self.array::<8>()?;
        for _ in 0..self.length()? {
            self.length()?;
            self.skip_string()?;
        }
        Ok(())
    }

    /// Skips a key's module metadata. Returns the first metadata class that is required to load the key, if
    /// any.
    pub(super) fn skip_key_metadata(&mut self) -> Outcome<Option<String>> {
        let mut required = None;
        for _ in 0..self.length()? {
            required = required.or(unsupported::required_class(self.array()?));
            self.skip_module()?;
        }
        Ok(required)
    }

    pub(super) fn skip_slot_import(&mut self) -> Outcome<()> {
        self.string(Limit::NAME)?;
        for _ in 0..self.length()? {
            self.length()?;
            self.length()?;
        }
        Ok(())
    }
}
