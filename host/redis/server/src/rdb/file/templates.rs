//! Keeps the templates of a file, and reads the hashes that use them: see [`templates`].
//!
//! ```text
//! template := 0xf2, id length, count length, strings: the names of the fields
//! ```

use std::io::Read;

use nokv_redis_data::rdb::templates::{
    self, NAMES_PACKED, NAMES_PLAIN, TYPE_ARRAY, TYPE_ARRAY_BY_ID, TYPE_LISTPACK, TYPE_LISTPACK_BY_ID,
};
use nokv_redis_data::rdb::value::one;

use super::{FileReader, Limit, Outcome, Taker};

/// The memory of all templates, and about what each takes beside its names.
const BYTES_MAX: usize = 256 << 20;
const ENTRY_BYTES: usize = 64;

const DAMAGED: &str = "a template of hashes is damaged";

impl<R: Read> FileReader<R> {
    /// Reads a template, after its opcode.
    pub(super) fn template(&mut self) -> Outcome<()> {
        let at = self.offset;
        let id = self.length()?;
        self.raw.clear();
        self.raw.push(NAMES_PLAIN);
        self.copy_plain_names()?;

        self.template_bytes += ENTRY_BYTES + self.raw.len();
        if self.template_bytes > BYTES_MAX {
            return Err(self.damaged(at, "the templates of hashes take more than 256 MiB"));
        }
        match self.templates.insert(id, self.raw.clone()) {
            Some(_) => Err(self.damaged(at, DAMAGED)),
            None => Ok(()),
        }
    }

    fn copy_plain_names(&mut self) -> Outcome<()> {
        (0..self.copy_length()?).try_for_each(|_| self.copy_limited(Limit::NAME))
    }

    /// Puts the names of a template in front of the current element.
    fn prepend_names(&mut self, at: u64, id: Option<u64>) -> Outcome<()> {
        let Some(names) = id.and_then(|id| self.templates.get(&id)) else {
            return Err(self.damaged(at, "the template of a hash is missing"));
        };
        self.raw.splice(..0, names.iter().copied());
        Ok(())
    }

    /// Reads a hash with a template, of the RDB type `of`, and passes its fields to `take`.
    pub(super) fn hash_of_template(&mut self, of: u8, take: Taker<'_>) -> Outcome<()> {
        let at = self.begin_piece();
        match of {
            TYPE_LISTPACK_BY_ID => {
                self.copy_string()?;
                self.prepend_names(at, templates::id_in(&self.raw))?;
            }
            TYPE_ARRAY_BY_ID => {
                let id = self.length()?;
                self.raw.clear();
                self.prepend_names(at, Some(id))?;
            }
            _ if self.copy_byte()? == NAMES_PACKED => self.copy_string()?,
            _ => self.copy_plain_names()?,
        }

        let strings = match of {
            TYPE_LISTPACK_BY_ID => 0,
            TYPE_LISTPACK => 1,
            _ => templates::count_names(&self.raw).ok_or_else(|| self.damaged(at, DAMAGED))?,
        };
        (0..strings).try_for_each(|_| self.copy_string())?;

        let of = if of < TYPE_ARRAY { TYPE_LISTPACK } else { TYPE_ARRAY };
        self.decode_element(at, take, |reader, mut take| one(reader, of, &mut take))
    }
}
