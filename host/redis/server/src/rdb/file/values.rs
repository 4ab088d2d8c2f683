//! Reads the value of a key, one element or packed block at a time.

use std::borrow::Cow;
use std::io::Read;

use nokv_core::formats::redis::Kind;
use nokv_redis_data::rdb::reader::Reader;
use nokv_redis_data::rdb::unsupported::{TYPE_ARRAY, TYPE_GCRA, TYPE_PATH_HASH, shown};
use nokv_redis_data::rdb::value::{Element, TOO_MANY, elements_max, exceeded_limit, kind_of, one};
use nokv_redis_data::rdb::{
    TYPE_BITMAP, TYPE_HASH, TYPE_LIST, TYPE_LIST_QUICKLIST, TYPE_LIST_QUICKLIST_2, TYPE_MODULE, TYPE_SET,
    TYPE_SORTED_SET, TYPE_SORTED_SET_TEXT, TYPE_STRING, set_expiry, templates,
};

use super::{FileReader, Key, Limit, Outcome, PIECE_BYTES, Taker, Trouble};
use crate::fail::Answer;

impl<R: Read> FileReader<R> {
    /// Passes the value of `key` to `take`, element by element. A value without a [`Key::kind`] is skipped.
    ///
    /// # Errors
    /// [`Trouble::File`], or the error of `take`.
    pub fn value(&mut self, key: &Key, take: &mut impl FnMut(Element<'_>) -> Answer<()>) -> Outcome<()> {
        self.elements(key, take).map_err(|trouble| match trouble {
            Trouble::File { offset, what } => {
                let what = format!("{what}, in key {} of database {}", shown(&key.name), key.db);
                Trouble::File { offset, what: what.into() }
            }
            Trouble::Taker(_) => trouble,
        })
    }

    fn elements(&mut self, key: &Key, take: &mut impl FnMut(Element<'_>) -> Answer<()>) -> Outcome<()> {
        match key.of {
            TYPE_MODULE if key.kind.is_some() => return self.module(key.first_number, take),
            TYPE_MODULE => return self.skip_module(),
            TYPE_BITMAP if key.kind.is_some() => return self.bitmap(key.first_number as usize, take),
            TYPE_BITMAP => return self.skip_string(),
            TYPE_ARRAY => return self.skip_array(),
            TYPE_GCRA => return self.length().map(drop),
            TYPE_PATH_HASH => return self.skip_path_hash(),
            set_expiry::TYPE_TABLE => return self.skip_expiring_set(),
            // The record of its key has read this value already.
            set_expiry::TYPE_LISTPACK if key.kind.is_none() => return Ok(()),
            set_expiry::TYPE_LISTPACK => {
                let at = self.offset - self.raw.len() as u64;
                return self.decode_element(at, take, |reader, mut take| one(reader, key.of, &mut take));
            }
            of if templates::is_type(of) => return self.hash_of_template(of, take),
            of if kind_of(of) == Some(Kind::Stream) => return self.stream(of, take),
            of if nokv_redis_data::rdb::hash_expiry::is_type(of) => return self.expiring_hash(of, take),
            _ => {}
        }

        let count = match key.of {
            TYPE_LIST
            | TYPE_SET
            | TYPE_HASH
            | TYPE_SORTED_SET_TEXT
            | TYPE_SORTED_SET
            | TYPE_LIST_QUICKLIST
            | TYPE_LIST_QUICKLIST_2 => self.length()?,
            _ => 1,
        };

        for _ in 0..count {
            let at = self.offset;
            self.raw.clear();
            match key.of {
                TYPE_STRING => {
                    if self.long_string(take)? {
                        break;
                    }
                }
                TYPE_SET => self.copy_limited(Limit::NAME)?,
                TYPE_HASH => {
                    self.copy_limited(Limit::NAME)?;
                    self.copy_string()?;
                }
                TYPE_SORTED_SET => {
                    self.copy_limited(Limit::NAME)?;
                    self.copy(8)?;
                }
                TYPE_SORTED_SET_TEXT => {
                    self.copy_limited(Limit::NAME)?;
                    let len = self.copy_byte()?;
                    if len < 253 {
                        self.copy(u64::from(len))?;
                    }
                }
                TYPE_LIST_QUICKLIST_2 => {
                    self.copy_length()?;
                    self.copy_string()?;
                }
                _ => self.copy_string()?,
            }
            self.decode_element(at, take, |reader, mut take| one(reader, key.of, &mut take))?;
        }

        // Release the memory of a huge element.
        self.raw.clear();
        self.raw.shrink_to(PIECE_BYTES);
        Ok(())
    }

    /// Decodes the current element, which began at `at`, with `read` and passes the results to `take`.
    pub(super) fn decode_element<T>(
        &self,
        at: u64,
        take: Taker<'_>,
        read: impl FnOnce(&mut Reader<'_>, Taker<'_>) -> Answer<T>,
    ) -> Outcome<T> {
        let mut failed = false;
        let mut reader = Reader::new(&self.raw);
        let mut left = elements_max(self.raw.len());
        let given = read(&mut reader, &mut |element| {
            left = left.checked_sub(1).ok_or(TOO_MANY)?;
            take(element).inspect_err(|_| failed = true)
        });

        match given {
            Ok(found) if reader.is_at_end() => Ok(found),
            Err(fail) if failed => Err(Trouble::Taker(fail)),
            given => {
                let limit = given.err().and_then(|fail| exceeded_limit(&fail));
                Err(Trouble::File {
                    offset: at,
                    what: limit.map_or("an element is damaged".into(), Cow::Owned),
                })
            }
        }
    }
}
