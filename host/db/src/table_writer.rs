//! Writes SSTable files outside a database, for [`crate::Db::ingest`].

use std::path::Path;

use nokv_core::formats::vlog::record_len;
use nokv_core::formats::{CfId, EntryRef, KeyRef, Kind, Seq, Version};
use nokv_core::table::{Compression, TableBuilder, TableOptions};
use nokv_core::{Error, Result, Vfs};
use nokv_vfs_std::StdFs;

use crate::random::Ids;

/// Writes one SSTable. Keys must be added in ascending order of column family, then key bytes.
/// [`crate::Db::ingest`] assigns a single sequence number to all entries of the ingested tables.
///
/// ```
/// # use nokv_db as nokv;
/// # fn main() -> nokv::Result<()> {
/// # let dir = tempfile::tempdir().unwrap();
/// # let table = dir.path().join("t.sst");
/// # let table = table.to_str().unwrap();
/// let mut writer = nokv::TableWriter::create(table)?;
/// writer.put(nokv::CfId::DEFAULT, b"a", b"1")?;
/// writer.put(nokv::CfId::DEFAULT, b"b", b"2")?;
/// writer.finish()?;
/// let db = nokv::Db::open(nokv::Options::new(dir.path().join("db")))?;
/// db.ingest(&[table], None)?;
/// assert_eq!(db.get(b"b")?.as_deref(), Some(&b"2"[..]));
/// # Ok(())
/// # }
/// ```
pub struct TableWriter<V: Vfs = StdFs> {
    builder: TableBuilder<V::File>,
    last: Option<LastEntry>,
}

/// The entry that the next one must sort after.
struct LastEntry {
    cf: CfId,
    key: Vec<u8>,
    version: Version,
}

impl TableWriter {
    /// Creates a table file at `path`, which must not exist.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn create(path: impl AsRef<Path>) -> Result<Self> {
        let codec = if cfg!(feature = "lz4") { Compression::Lz4 } else { Compression::None };
        Self::create_on(&StdFs::new(), path, codec)
    }
}

impl<V: Vfs> TableWriter<V> {
    /// Creates a table file at `path` on the file system `fs`.
    ///
    /// # Errors
    /// [`Error::Io`]; [`Error::Unsupported`] for a codec that is not compiled in.
    pub fn create_on(fs: &V, path: impl AsRef<Path>, compression: Compression) -> Result<Self> {
        Self::create_seeded(fs, path, compression, None)
    }

    /// Like [`TableWriter::create_on`]. With a `seed`, the same entries produce a byte-identical file. The
    /// seed determines the table's unique id, so tables for the same database need different seeds.
    ///
    /// # Errors
    /// As [`TableWriter::create_on`].
    pub fn create_seeded(
        fs: &V,
        path: impl AsRef<Path>,
        compression: Compression,
        seed: Option<u64>,
    ) -> Result<Self> {
        let path = crate::admin::utf8(path.as_ref())?;
        let file = fs.create(path).map_err(|e| Error::io("create", path, e))?;
        let options =
            TableOptions { compression, seqs: (Seq::ZERO, Seq::ZERO), ..TableOptions::new(record_len) };
        let mut ids = Ids::new(seed);
        let uid = u128::from(ids.next()) << 64 | u128::from(ids.next());
        Ok(Self { builder: TableBuilder::new(file, path, options, uid)?, last: None })
    }

    /// Adds `key` with `value`.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the key does not sort after the previous one; [`Error::KeyTooLarge`],
    /// [`Error::ValueTooLarge`], [`Error::Io`].
    pub fn put(&mut self, cf: CfId, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        let (key, value) = (key.as_ref(), value.as_ref());
        self.add(cf, key, Version::MAX, Kind::Put, 0, 0, value)
    }

    /// Adds `key` with `value` and the expiry time `expires_at`, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// As [`TableWriter::put`].
    pub fn put_expiring(
        &mut self,
        cf: CfId,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        expires_at: u64,
    ) -> Result<()> {
        let (key, value) = (key.as_ref(), value.as_ref());
        self.add(cf, key, Version::MAX, Kind::Put, 0, expires_at, value)
    }

    /// Adds one MVCC version of `key`. Add a key's unversioned entry first, then its versions in descending
    /// order.
    ///
    /// # Errors
    /// As [`TableWriter::put`].
    pub fn put_versioned(
        &mut self,
        cf: CfId,
        key: impl AsRef<[u8]>,
        version: Version,
        value: impl AsRef<[u8]>,
        meta: u8,
    ) -> Result<()> {
        let (key, value) = (key.as_ref(), value.as_ref());
        self.add(cf, key, version, Kind::Put, meta, 0, value)
    }

    /// Adds a tombstone that deletes all versions of `key`.
    ///
    /// # Errors
    /// As [`TableWriter::put`].
    pub fn delete(&mut self, cf: CfId, key: impl AsRef<[u8]>) -> Result<()> {
        let key = key.as_ref();
        self.add(cf, key, Version::MAX, Kind::Delete, 0, 0, &[])
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of an entry")]
    fn add(
        &mut self,
        cf: CfId,
        key: &[u8],
        version: Version,
        kind: Kind,
        meta: u8,
        expires_at: u64,
        value: &[u8],
    ) -> Result<()> {
        if key.len() > nokv_core::limits::KEY_BYTES_MAX {
            return Err(Error::KeyTooLarge(key.len()));
        }
        if value.len() > nokv_core::limits::VALUE_BYTES_MAX {
            return Err(Error::ValueTooLarge(value.len()));
        }

        if let Some(last) = &self.last {
            let same_key = (last.cf, last.key.as_slice()) == (cf, key);
            let behind = (last.cf, last.key.as_slice()) < (cf, key) || (same_key && version < last.version);
            if !behind {
                return Err(Error::InvalidArgument(format!(
                    "key \"{}\" does not sort after \"{}\"",
                    key.escape_ascii(),
                    last.key.escape_ascii()
                )));
            }
        }

        let entry = EntryRef { version, seq: Seq::ZERO, kind, meta, expires_at, value };
        self.builder.add(KeyRef::new(cf, key), &entry)?;
        self.last = Some(LastEntry { cf, key: key.to_vec(), version });
        Ok(())
    }

    /// Finishes and syncs the file. Returns its length in bytes.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for a table without entries; [`Error::Io`].
    pub fn finish(self) -> Result<u64> {
        if self.builder.is_empty() {
            return Err(Error::InvalidArgument("a table must have at least one entry".to_string()));
        }
        Ok(self.builder.finish()?.file_bytes)
    }
}
