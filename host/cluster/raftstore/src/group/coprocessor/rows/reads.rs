//! The newest version, from before a coprocessor request, of each key that the request has looked up.

use hashbrown::HashTable;
use nokv_db::CfId;
use nokv_db::core::formats::KeyRef;
use nokv_db::core::formats::key::key_print;
use nokv_proto::Bytes;
use nokv_proto::internal::Arena;
use nokv_proto::v1::Value;

/// A key, and its version if it has one.
type Row = (Bytes, Option<Value>);

pub(super) struct Reads {
    seed: u64,
    /// Never iterated, so its order affects nothing.
    rows: HashTable<Row>,
    /// Holds the short values.
    arena: Arena,
}

fn hash(key: &[u8], seed: u64) -> u64 {
    key_print(KeyRef::new(CfId::DEFAULT, key), seed).0
}

impl Reads {
    /// A client should not know `seed` in advance, or it could choose keys that collide.
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, rows: HashTable::new(), arena: Arena::default() }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Value>> {
        self.rows.find(hash(key, self.seed), |(known, _)| known == key).map(|(_, version)| version)
    }

    /// Remembers a key that [`Reads::get`] does not know.
    pub(super) fn insert(&mut self, key: Bytes, version: Option<&Value>) {
        let version = version.map(|read| Value { value: self.arena.duplicate(&read.value), ..*read });
        self.rows.insert_unique(hash(&key, self.seed), (key, version), |(key, _)| hash(key, self.seed));
    }
}
