//! Typed tables: named, ordered maps with [order-preserving keys](Key) and serde values. Needs the feature
//! `typed`.
//!
//! ```
//! # use nokv_db as nokv;
//! # fn main() -> nokv::Result<()> {
//! # let dir = tempfile::tempdir().unwrap();
//! # let db = nokv::Db::open(nokv::Options::new(dir.path()))?;
//! let scores = db.open_table::<(String, u32), f64>("scores")?;
//! scores.insert(("ada", 1), &9.5)?;
//! scores.insert(("ada", 2), &7.0)?;
//! assert_eq!(scores.get(("ada", 1))?, Some(9.5));
//!
//! let latest = scores.prefix(("ada",))?.next_back().transpose()?;
//! assert_eq!(latest, Some((("ada".to_owned(), 2), 7.0)));
//! # Ok(())
//! # }
//! ```
//!
//! # Values
//!
//! Values are stored as CBOR (RFC 8949), written by the crate `ciborium`. A struct is a map from field names.
//! An enum's variant is its name, or a map from its name to its contents.
//!
//! - Field names are stored in every row. `#[serde(rename)]` shortens them.
//! - serde treats `Vec<u8>` as a list of numbers, which take up to two bytes each. Use the crate
//!   `serde_bytes` for large byte strings.
//!
//! `insert` decodes each value once before it stores it. A value that does not come back from CBOR is stored
//! as JSON, such as an `IpAddr` or `()` below `#[serde(flatten)]`, `untagged` or `tag = "..."`. These values
//! come back from neither, so `insert` fails with `InvalidArgument`:
//!
//! - `Some(None)`, `Some(())` and any other `Some` of null, which would be read as `None`. Use an enum, or a
//!   deserializer for double options.
//! - A 128-bit integer below `flatten`, `untagged` or `tag`.
//! - A value that needs JSON and has a part that JSON lacks, such as NaN or a map with tuples as keys.
//! - A value that is nested more than 128 levels deep.
//!
//! A type may still change its own values, for example with `skip` or with `untagged` variants that look
//! alike.
//!
//! # Changing a type
//!
//! A table stores the name of its key type, and fails to open with another. To change the key type, copy the
//! rows to a new table.
//!
//! The value type is checked as each row is read, so it can evolve. A row that does not fit gives
//! `WrongType`; an iterator then continues with the next row.
//!
//! | Change | Existing rows |
//! |---|---|
//! | Add a field that is an `Option` or has `#[serde(default)]` | are read with the default |
//! | Remove or reorder fields, add or reorder variants, rename the type | are read |
//! | Change an integer's type | are read if the number fits |
//! | Rename a field or variant, with `#[serde(alias = "old")]` | are read |
//! | Add a required field, or change a field from a number to a string | give `WrongType` |
//! | Rename an optional field without an alias | are read, but **the field gets its default** |
//!
//! `insert` does not check the existing rows. A program that reads and rewrites a row drops the fields that
//! it does not know, unless `#[serde(deny_unknown_fields)]` makes that read an error.
//!
//! # Stored format
//!
//! Checkpoints include the tables, and a build without the feature `typed` keeps them intact. Do not give
//! your own column families names that start with `table.`. An encoded key has at most 65,534 bytes.
//!
//! The table `NAME` is the column family `table.NAME`. It holds one descriptor and the rows:
//!
//! ```text
//! descriptor   00      ->  version:u8 (1)  key_type:utf8   (see Key::type_name)
//! row          01 key  ->  CBOR (RFC 8949), or ff and JSON  (see Key for the bytes of a key)
//! ```

mod bounds;
mod catalog;
mod digest;
mod key;
mod range;
mod table;
mod value;
mod views;

pub use bounds::{KeyPrefix, KeyRange};
pub use key::{AsKey, Key};
pub use range::Range;
pub use table::Table;
pub use views::{BatchTable, SnapshotTable, TransactionTable};

use crate::{Error, ErrorKind};

const DESCRIPTOR_KEY: &[u8] = &[0];
/// The first byte of every row's key.
const ROW: u8 = 1;

fn row_key<K>(key: &impl AsKey<K>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(32);
    bytes.push(ROW);
    key.encode_key(&mut bytes);
    bytes
}

fn wrong_type(table: &str, what: std::fmt::Arguments<'_>) -> Error {
    Error::Other { kind: ErrorKind::WrongType, message: format!("table {table}: {what}") }
}
