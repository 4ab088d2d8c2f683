//! The storage interface of the command line.
//!
//! Most commands access a database only through these traits. `store/db` implements them for directories,
//! `commands/cluster/client/store.rs` for clusters, and `store/testing.rs` for an in-memory map. All calls
//! come from one thread. (`wal`, `serve` and `cluster` call the library directly.)

use std::path::Path;
use std::time::Duration;

use nokv_core::formats::redis;
use nokv_db::{IterOptions, Options};
use nokv_metrics::{MetricsOptions, MetricsServer};
use serde_json::Value as Json;

pub use self::failure::{Exit, Failure, Result};
pub use self::reports::{CheckReport, Finding, RepairReport, RepairStep, WalEnd, WalRecord};
use crate::output::progress::Progress;

pub(crate) mod db;
mod failure;
pub(crate) mod location;
#[cfg(feature = "cluster")]
pub(crate) mod of_cluster;
mod reports;
#[cfg(test)]
pub(crate) mod testing;

/// What to do with a damaged database that is not a cluster's node.
const REPAIR_ADVICE: &str = "use a replica or a backup if there is one; otherwise nokv repair shows what can be \
     saved, and changes nothing";

/// The mode in which a command opens the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Like `Read`, but allowed while another process has the database open and may be changing it.
    Look,
    /// Reads only: nothing in the directory changes. A missing database is an error, and so is a process that
    /// has it open.
    Read,
    /// Writes to an existing database.
    Write,
    /// Writes, and creates the database if the directory is missing or empty.
    Create,
    /// Like `Create`, for a long-running server: background value-log GC is enabled.
    Serve,
}

impl Access {
    /// Returns whether a missing database is created.
    pub const fn creates(self) -> bool {
        matches!(self, Self::Create | Self::Serve)
    }
}

/// Whether a scan continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Walk {
    /// Continue with the next entry.
    On,
    /// Stop the scan.
    Stop,
}

/// What a key holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// Only bytes.
    Plain,
    /// Bytes with an application's MVCC version or metadata byte.
    Tagged,
    /// A JSON document of the Redis server, as text.
    RedisJson,
    /// A collection of the Redis server. Its value is empty.
    RedisCollection,
}

impl Form {
    /// The form of a value with this metadata byte, in a database that the Redis server may have used. A
    /// chunked string has the byte 0.
    pub(crate) const fn of_redis(meta: u8) -> Self {
        match redis::Kind::from_byte(meta) {
            Some(redis::Kind::String) => Self::Plain,
            Some(redis::Kind::Json) => Self::RedisJson,
            Some(_) => Self::RedisCollection,
            None => Self::Tagged,
        }
    }
}

/// A key that is scanned or written.
#[derive(Debug, Clone, Copy)]
pub struct Row<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// Unix milliseconds; 0 if it never expires.
    pub expires_at: u64,
    /// Writes ignore it.
    pub form: Form,
}

impl<'a> Row<'a> {
    /// A plain value without an expiry.
    pub const fn new(key: &'a [u8], value: &'a [u8]) -> Self {
        Self { key, value, expires_at: 0, form: Form::Plain }
    }
}

/// The data of a store that a scan does not cover.
#[derive(Debug, Default)]
pub struct Others {
    /// The names of the application's other column families that have keys.
    pub families: Vec<String>,
    /// A Redis database above 0 has keys.
    pub has_redis_databases: bool,
    /// The Redis server has libraries of functions.
    pub has_redis_functions: bool,
    /// `SWAPDB` has replaced Redis database 0, and the store refuses a scan for that reason.
    pub is_swapped: bool,
    /// Whether the store can be exported as an RDB file.
    pub has_dumps: bool,
    /// The command that copies all data of this kind of store.
    pub whole_copy: &'static str,
}

/// The callback for each key of a scan.
pub type Visit<'a> = dyn FnMut(Row<'_>) -> Result<Walk> + 'a;

/// Opens databases, and checks and repairs directories that may be corrupt.
pub trait Backend {
    /// An open database.
    type Store: Store;

    /// Opens the database in `dir`.
    ///
    /// # Errors
    /// Fails if there is no database, it is corrupt, or another process has it open.
    fn open(&self, dir: &Path, access: Access) -> Result<Self::Store>;

    /// Like [`Backend::open`], with explicit options. A backend without options ignores them.
    ///
    /// # Errors
    /// As [`Backend::open`].
    fn open_with(&self, dir: &Path, access: Access, options: &Options) -> Result<Self::Store> {
        let _ = options;
        self.open(dir, access)
    }

    /// Runs `ask` on the database in `dir`, even if another process has it open. Implementations retry if
    /// that process changes the files meanwhile.
    ///
    /// # Errors
    /// As [`Backend::open`], or the error of `ask`.
    fn look(&self, dir: &Path, ask: &dyn Fn(&Self::Store) -> Result<Json>) -> Result<Json> {
        let store = self.open(dir, Access::Look)?;
        let value = ask(&store)?;
        store.close()?;
        Ok(value)
    }

    /// Verifies every checksum and invariant and lists all damage. Writes nothing.
    ///
    /// # Errors
    /// Fails only if the check cannot run. Corruption is returned in the report.
    fn check(&self, dir: &Path, progress: &Progress) -> Result<CheckReport>;

    /// Plans the steps needed to open a corrupt database again, and performs them if `apply` is set.
    ///
    /// # Errors
    /// The directory cannot be read, or a step of the plan failed.
    fn repair(&self, dir: &Path, apply: bool, progress: &Progress) -> Result<RepairReport>;

    /// What to do after [`Backend::check`] has found damage.
    fn advice_on_damage(&self, _dir: &Path) -> &'static str {
        REPAIR_ADVICE
    }

    /// Visits the records of a log directory in order, up to the end or the first corruption. Writes nothing.
    ///
    /// # Errors
    /// Fails if the directory cannot be read or `visit` fails. Corruption is returned as a [`WalEnd`].
    fn wal_dump(
        &self,
        dir: &Path,
        extension: &str,
        visit: &mut dyn FnMut(&WalRecord<'_>) -> Result<()>,
    ) -> Result<WalEnd>;
}

/// The backend of a Redis server, and its router if it is a cluster.
#[cfg(feature = "redis")]
pub(crate) type RedisStore = (
    std::sync::Arc<dyn nokv_redis::store::backend::Backend>,
    Option<std::sync::Arc<dyn nokv_redis::internal::Router>>,
);

/// An open database as the commands see it. All keys are in the default column family.
pub trait Store {
    /// The live value of `key`.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Sets `key`; the write survives power loss when this returns.
    ///
    /// # Errors
    /// Fails on an oversized key or value, corruption or an I/O error.
    fn set(&self, key: &[u8], value: &[u8]) -> Result<()>;

    /// Like [`Store::set`], for a key that expires after `ttl`.
    ///
    /// # Errors
    /// As [`Store::set`]. The default implementation always fails.
    fn set_with_ttl(&self, _key: &[u8], _value: &[u8], _ttl: Duration) -> Result<()> {
        Err(Failure::new("this database has no expiry times", "--ttl", "leave it out"))
    }

    /// Deletes `key`, synced as [`Store::set`].
    ///
    /// # Errors
    /// As [`Store::set`].
    fn del(&self, key: &[u8]) -> Result<()>;

    /// Sets a key of `nokv workload`, unsynced as [`Store::write`], without looking at its old value.
    ///
    /// # Errors
    /// As [`Store::set`].
    fn put(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.write(&mut std::iter::once(Row::new(key, value)))
    }

    /// Deletes `key`, unsynced as [`Store::write`].
    ///
    /// # Errors
    /// As [`Store::set`].
    fn remove(&self, key: &[u8]) -> Result<()>;

    /// Deletes `keys`, neither synced nor atomically.
    ///
    /// # Errors
    /// As [`Store::set`].
    fn remove_many(&self, keys: &[Vec<u8>]) -> Result<()> {
        keys.iter().try_for_each(|key| self.remove(key))
    }

    /// Writes all rows atomically and without a sync. For duplicate keys, the last row wins. A row that
    /// exceeds the batch size limit must be passed alone.
    ///
    /// # Errors
    /// As [`Store::set`].
    fn write(&self, rows: &mut dyn Iterator<Item = Row<'_>>) -> Result<()>;

    /// Returns the current sequence number or timestamp, for [`Store::changed_since`].
    ///
    /// # Errors
    /// The database is closed.
    fn mark(&self) -> Result<u64>;

    /// Was `key` written after `mark` was taken?
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    fn changed_since(&self, key: &[u8], mark: u64) -> Result<bool>;

    /// How many of `keys` were written after `mark` was taken?
    ///
    /// # Errors
    /// As [`Store::changed_since`].
    fn count_changed(&self, keys: &[&[u8]], mark: u64) -> Result<u64> {
        keys.iter().try_fold(0, |count, key| Ok(count + u64::from(self.changed_since(key, mark)?)))
    }

    /// Visits all live keys of `range`, from one snapshot. With `key_only`, the values may be empty.
    ///
    /// # Errors
    /// Fails on corruption, an I/O error or an error from `visit`.
    fn scan(&self, range: IterOptions, visit: &mut Visit<'_>) -> Result<()>;

    /// Says what else the store holds.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    fn others(&self) -> Result<Others> {
        Ok(Others::default())
    }

    /// Estimates the number of pairs in a full scan, for the progress bar.
    fn entries_about(&self) -> Option<u64> {
        None
    }

    /// Makes everything written so far survive power loss.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn sync(&self) -> Result<()>;

    /// The statistics, as `nokv stats` shows them.
    ///
    /// # Errors
    /// The database is closed.
    fn stats(&self) -> Result<Json>;

    /// Returns the manifest: SSTables by level, the oldest needed WAL segment, and the active value-log
    /// segments.
    ///
    /// # Errors
    /// The database is closed.
    fn manifest(&self) -> Result<Json>;

    /// The value-log segments with their live and dead bytes.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    fn vlog(&self) -> Result<Json>;

    /// The regions that the store holds.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    fn regions(&self) -> Result<Json>;

    /// The regions, or the replicas of a node, with the JSON names of the Go original if the backend has
    /// those.
    ///
    /// # Errors
    /// As [`Store::regions`].
    fn original_regions(&self) -> Result<Json> {
        self.regions()
    }

    /// Returns whether this is the database of a cluster node, whose records are in the cluster's internal
    /// encoding.
    fn is_cluster_node(&self) -> bool {
        false
    }

    /// Publishes the URL at which this process serves the database, for other processes that find it locked.
    fn announce(&self, url: &str) {
        let _ = url;
    }

    /// Returns notes about the recovery performed by the open, such as a truncated WAL tail.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }

    /// Serves metrics until the guard is dropped.
    ///
    /// # Errors
    /// The address cannot be used.
    fn serve(&self, addr: &str, options: MetricsOptions) -> Result<MetricsServer>;

    /// Returns a storage backend for a Redis server.
    ///
    /// # Errors
    /// Returns the engine's error if the backend cannot be set up.
    #[cfg(feature = "redis")]
    fn redis(&self) -> Result<RedisStore>;

    /// The embedded database, if this is one.
    fn database(&self) -> Option<nokv_db::Db> {
        None
    }

    /// The caches of an engine in this process.
    fn caches(&self) -> Option<std::sync::Arc<nokv_db::core::table::TableShared>> {
        None
    }

    /// Checks that no server or import has stopped in the middle of loading a file.
    ///
    /// # Errors
    /// Fails if a load was interrupted. The keys are incomplete.
    fn check_loaded(&self) -> Result<()> {
        Ok(())
    }

    /// Records that an import of a dump begins, so that nobody takes its part for the whole.
    ///
    /// # Errors
    /// Fails if a server's load or the import of another dump is unfinished, or on an I/O error.
    fn begin_import(&self, _fingerprint: &[u8]) -> Result<()> {
        Ok(())
    }

    /// Records that the import is complete.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn end_import(&self) -> Result<()> {
        Ok(())
    }

    /// Flushes the memtables and runs a full compaction. Returns a summary.
    ///
    /// # Errors
    /// Fails on corruption or an I/O error.
    fn compact(&self, progress: &Progress) -> Result<Json>;

    /// Creates a checkpoint, an independent database, in the directory `to`. Returns a summary.
    ///
    /// # Errors
    /// Fails if `to` is not empty, or on an I/O error.
    fn checkpoint(&self, to: &Path, progress: &Progress) -> Result<Json>;

    /// Closes cleanly, so that the next open has nothing to replay.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn close(self) -> Result<()>;
}
