//! Stores the elements that the decoder of a payload or a dump passes on.

use nokv_core::formats::redis::Kind;

use super::transfer::Filling;
use crate::fail::Answer;
use crate::rdb::Element;
use crate::store::keyspace::{ChunkWriter, Keyspace, Slot};

/// A new value of any type. It may be larger than memory, unless it is a JSON document.
pub struct ValueWriter<'k> {
    db: u8,
    key: &'k [u8],
    kind: Kind,
    form: Form<'k>,
}

enum Form<'k> {
    Whole(Vec<u8>),
    Chunks(ChunkWriter<'k>),
    Collection(Filling<'k>),
}

impl<'k> ValueWriter<'k> {
    /// Starts a value. The transaction must have looked the key up, and removed its old value.
    pub fn new(keys: &mut Keyspace, db: u8, key: &'k [u8], kind: Kind) -> Self {
        let form = if kind.is_single() {
            Form::Whole(Vec::new())
        } else {
            Form::Collection(Filling::new(keys, db, key, kind))
        };
        Self { db, key, kind, form }
    }

    /// Adds the next element.
    ///
    /// # Errors
    /// A storage operation failed.
    pub fn add(&mut self, keys: &mut Keyspace, element: Element<'_>) -> Answer<()> {
        if let (Form::Whole(_), Element::Piece { len, .. }) = (&self.form, element) {
            self.form = Form::Chunks(ChunkWriter::new(keys, self.db, self.key, len));
        }
        match (&mut self.form, element) {
            (Form::Collection(collection), _) => collection.add(keys, element),
            (Form::Chunks(string), Element::Piece { at, bytes, .. }) => string.write(keys, at, bytes),
            (Form::Whole(value), Element::Single(bytes)) => {
                *value = bytes.to_vec();
                Ok(())
            }
            _ => unreachable!("a string or document comes whole or in pieces"),
        }
    }

    /// Stores the value under its key. `expires_at` is in Unix milliseconds, 0 for never.
    ///
    /// # Errors
    /// A storage operation failed.
    pub fn finish(self, keys: &mut Keyspace, expires_at: u64) -> Answer<()> {
        let Self { db, key, kind, form } = self;
        match form {
            Form::Whole(value) => keys.put_as(Slot { db, key, found: None }, kind, value, expires_at),
            Form::Chunks(string) => string.finish(keys, expires_at).map(drop),
            Form::Collection(collection) => collection.finish(keys, expires_at),
        }
    }
}
