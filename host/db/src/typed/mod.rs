//! Typed tables: named, ordered maps with [order-preserving keys](Key) and serde values. Needs the feature `typed`.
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
//! # Stored format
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
