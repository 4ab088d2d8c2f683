//! Implements [`Store`] for an open local database.
//!
//! Called from one thread. Long operations run on a worker thread while the caller updates the progress bar.

use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use nokv_core::engine::table_name;
use nokv_core::formats::redis::value::{StoredValue, has_head};
use nokv_core::formats::redis::{self, FAMILY_ELEMENTS};
use nokv_core::formats::vlog::SEGMENT_HEADER_BYTES;
use nokv_core::vlog::segment_path;
use nokv_db::internal::State;
use nokv_db::{BuiltinIndex, CfId, Db, Error, Expiry, Iter, IterOptions, Seq, WriteBatch, WriteOptions};
use nokv_metrics::internal::Handle;
use nokv_metrics::{MetricsOptions, MetricsServer};
use nokv_server::monitor::serve_source;
use nokv_vfs_std::StdFs;
use serde_json::{Value as Json, json};

use super::failures::{NODE_FAMILY, announce, failure, is_running_node, notes_of, text_of};
use crate::output::progress::Progress;
use crate::store::{Failure, Result, Store, Visit, Walk};

/// Interval between progress bar updates.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An open database in a directory.
pub struct FileStore {
    pub(super) db: Db,
    pub(super) dir: String,
}

impl FileStore {
    /// Records a region in the manifest's region catalog.
    pub(crate) fn set_region(&self, region: &nokv_db::RegionMeta) -> Result<()> {
        self.db.set_region(region).map_err(|error| self.fail(&error))
    }

    fn fail(&self, error: &Error) -> Failure {
        failure(&self.dir, error)
    }

    /// Adds the format of the Redis data to `stats`. In a node's directory, the cluster version determines
    /// it.
    fn add_format(&self, stats: &mut Json) -> nokv_db::Result<()> {
        if self.db.cf(NODE_FAMILY).is_some() {
            #[cfg(feature = "cluster")]
            if let Some(identity) = nokv_raftstore::rows::identity(&self.db)? {
                stats["cluster_version"] = identity.form.into();
            }
            return Ok(());
        }
        let row = self.db.cf(redis::FAMILY_SYSTEM).map(|cf| self.db.get_cf(cf, redis::SYSTEM_SPACES));
        let is_optimized = row.transpose()?.flatten().is_some_and(|row| redis::packed::is_allowed_by(&row));
        stats["redis_format"] = json!(if is_optimized { "optimized" } else { "compatible" });
        Ok(())
    }

    /// Returns whether the meta byte marks a Redis collection, whose value is an internal head. If no Redis
    /// server ever used the database, the byte is application-defined.
    fn is_collection(&self, meta: u8) -> bool {
        has_head(meta) && self.db.cf(FAMILY_ELEMENTS).is_some()
    }
}

/// Runs `work` on another thread, while this thread updates the progress bar from `measure`.
fn watch<T: Send>(
    progress: &Progress,
    total: u64,
    measure: impl Fn() -> u64,
    work: impl FnOnce() -> T + Send,
) -> T {
    std::thread::scope(|scope| {
        let (ended, end) = channel::<()>();
        let worker = scope.spawn(move || {
            let result = work();
            drop(ended);
            result
        });
        while end.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            progress.at(measure().min(total), Some(total));
        }
        match worker.join() {
            Ok(result) => result,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}

/// Returns the total size of the files under `dir`, skipping unreadable entries.
fn bytes_below(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let of = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => bytes_below(&entry.path()),
        Ok(meta) => meta.len(),
        Err(_) => 0,
    };
    entries.flatten().map(of).sum()
}

impl Store for FileStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some(entry) = self.db.get_entry(CfId::DEFAULT, key).map_err(|e| self.fail(&e))? else {
            return Ok(None);
        };
        if self.is_collection(entry.meta) {
            let name = StoredValue::collection(entry.meta, &entry.value)
                .map_or("a collection", |it| it.description());
            let place = format!("key {} in {}", key.escape_ascii(), self.dir);
            return Err(Failure::new(
                format!("the key holds {name} of the Redis server"),
                place,
                "run nokv redis on this directory and read it with redis-cli",
            ));
        }
        Ok(Some(entry.value.to_vec()))
    }

    fn set(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.replace(key, true, |batch| batch.put(CfId::DEFAULT, key, value))
    }

    fn set_with_ttl(&self, key: &[u8], value: &[u8], ttl: Duration) -> Result<()> {
        let at = self.db.expires_at(Expiry::In(ttl));
        self.replace(key, true, |batch| batch.put_expiring(CfId::DEFAULT, key, value, at))
    }

    fn del(&self, key: &[u8]) -> Result<()> {
        self.replace(key, true, |batch| batch.delete(CfId::DEFAULT, key))
    }

    fn remove(&self, key: &[u8]) -> Result<()> {
        self.replace(key, false, |batch| batch.delete(CfId::DEFAULT, key))
    }

    fn write(&self, pairs: &mut dyn Iterator<Item = (&[u8], &[u8])>) -> Result<()> {
        let mut batch = WriteBatch::new();
        let has_redis = self.db.cf(FAMILY_ELEMENTS).is_some();
        for (key, value) in pairs {
            let old = if has_redis {
                self.db.measure(CfId::DEFAULT, key).map_err(|e| self.fail(&e))?
            } else {
                None
            };
            if old.is_some_and(|(expires_at, meta, _)| expires_at != 0 || self.is_collection(meta)) {
                // In its own batch, because the deletes for many keys could exceed the size limit.
                self.replace(key, false, |own| own.put(CfId::DEFAULT, key, value))?;
            } else {
                batch.put(CfId::DEFAULT, key, value).map_err(|e| self.fail(&e))?;
            }
        }
        let unsynced = WriteOptions { sync: Some(false), ..WriteOptions::default() };
        if !batch.is_empty() {
            self.db.write(batch, &unsynced).map_err(|e| self.fail(&e))?;
        }
        Ok(())
    }

    fn check_loaded(&self) -> Result<()> {
        match self.db.state().map_err(|e| self.fail(&e))? {
            State::Loading(_) | State::Importing => self.db.require_finished().map_err(|e| self.fail(&e)),
            _ => Ok(()),
        }
    }

    fn set_importing(&self, is_importing: bool) -> Result<()> {
        // Another import may finish an interrupted one, but not a server's load.
        if self.db.state().map_err(|e| self.fail(&e))? != State::Importing {
            self.check_loaded()?;
        }
        self.db.set_importing(is_importing).map_err(|e| self.fail(&e))
    }

    fn mark(&self) -> Result<u64> {
        Ok(self.db.published_seq().0)
    }

    fn changed_since(&self, key: &[u8], mark: u64) -> Result<bool> {
        let touched = self.db.touched_since(CfId::DEFAULT, key, Seq(mark)).map_err(|e| self.fail(&e))?;
        Ok(touched.is_some())
    }

    fn scan(&self, prefix: &[u8], reverse: bool, visit: &mut Visit<'_>) -> Result<()> {
        let prefix = (!prefix.is_empty()).then(|| prefix.to_vec());
        self.scan_range(IterOptions { prefix, reverse, ..IterOptions::default() }, visit)
    }

    fn scan_range(&self, range: IterOptions, visit: &mut Visit<'_>) -> Result<()> {
        let IterOptions { reverse, key_only, .. } = range;
        let fail = |e: Error| self.fail(&e);
        let mut iter = self.db.iter(IterOptions { no_cache: true, ..range }).map_err(fail)?;
        iter.rewind().map_err(fail)?;
        while let Some(key) = iter.key() {
            let is_shown = |meta: u8| key_only || !self.is_collection(meta);
            if iter.meta().is_some_and(is_shown)
                && let Some(entry) = iter.entry().map_err(fail)?
                && visit(key, &entry.value)? == Walk::Stop
            {
                break;
            }
            if reverse { iter.prev_entry() } else { iter.next_entry() }.map_err(fail)?;
        }
        Ok(())
    }

    fn other_families(&self) -> Vec<String> {
        self.db.cfs().into_iter().filter(|(_, cf)| *cf > CfId::WRITE).map(|(name, _)| name).collect()
    }

    fn entries_about(&self) -> Option<u64> {
        u64::try_from(self.db.stats().entries).ok()
    }

    fn sync(&self) -> Result<()> {
        self.db.sync().map_err(|e| self.fail(&e))?;
        Ok(())
    }

    fn stats(&self) -> Result<Json> {
        let stats = self.db.stats();
        // In a read-only open, counters would describe this command instead of the database's owner, so omit
        // them.
        let mut stats = if self.db.options().read_only { stats.of_files() } else { stats };

        if self.is_cluster_node() {
            // A node's log is meant to consist of Raft records.
            stats.wal.typed_record_warning = false;
            stats.wal.typed_record_reason.clear();
        }

        // A node keeps its regions in rows, not in the manifest. If they are unreadable, the other figures
        // still help.
        #[cfg(feature = "cluster")]
        if let Ok(Some(replicas)) = super::replicas(&self.db) {
            let running =
                replicas.iter().filter(|region| region.state == nokv_db::RegionState::Running).count();
            stats.region = Default::default();
            stats.region.total = replicas.len() as i64;
            stats.region.running = running as i64;
            stats.region.new = stats.region.total - stats.region.running;
        }

        let mut stats = serde_json::to_value(stats)
            .map_err(|e| Failure::new(format!("statistics cannot be shown ({e})"), &self.dir, ""))?;
        self.add_format(&mut stats).map_err(|e| self.fail(&e))?;
        Ok(stats)
    }

    fn regions(&self) -> Result<Json> {
        let regions: Vec<Json> =
            self.db.regions().iter().map(crate::commands::monitor::regions::to_json).collect();
        Ok(json!({ "regions": regions }))
    }

    fn original_regions(&self) -> Result<Json> {
        let regions = self.db.regions();
        #[cfg(feature = "cluster")]
        let regions = super::replicas(&self.db).map_err(|error| self.fail(&error))?.unwrap_or(regions);
        let regions: Vec<Json> =
            regions.iter().map(crate::commands::monitor::regions::to_original_json).collect();
        Ok(json!({ "regions": regions }))
    }

    fn is_cluster_node(&self) -> bool {
        self.db.cf(NODE_FAMILY).is_some()
    }

    fn announce(&self, url: &str) {
        announce(&self.dir, url);
    }

    fn notes(&self) -> Vec<String> {
        notes_of(&self.dir, self.db.engine().open_report(), self.db.options().read_only)
    }

    fn serve(&self, addr: &str, options: MetricsOptions) -> Result<MetricsServer> {
        Ok(serve_source(Handle::new(self.db.clone()), addr, options)?)
    }

    fn database(&self) -> Option<Db> {
        Some(self.db.clone())
    }

    #[cfg(feature = "redis")]
    fn redis(&self) -> Result<std::sync::Arc<dyn nokv_redis::store::backend::Backend>> {
        nokv_redis::store::embedded::on_files(self.db.clone()).map_err(|error| self.fail(&error))
    }

    fn caches(&self) -> Option<std::sync::Arc<nokv_db::core::table::TableShared>> {
        Some(self.db.engine().caches().clone())
    }

    fn manifest(&self) -> Result<Json> {
        let state = self.db.manifest();
        let families: Vec<Json> = state
            .families
            .iter()
            .map(|(id, f)| json!({"number": id.0, "name": f.name, "dropped_at_seq": f.dropped_at.map(|s| s.0)}))
            .collect();

        let tables: Vec<Json> = state
            .tables()
            .map(|(level, ingest, meta)| {
                let first = &meta.props.smallest;
                let last = &meta.props.largest;
                json!({
                    "level": level,
                    "ingest": ingest,
                    "file": format!("tables/{}", table_name(meta.id)),
                    "file_bytes": meta.file_bytes,
                    "entries": meta.props.entries(),
                    "seq_max": meta.props.seq_max.0,
                    "smallest_key": first.user_key.escape_ascii().to_string(),
                    "largest_key": last.user_key.escape_ascii().to_string(),
                })
            })
            .collect();

        let heads: Vec<Json> = state
            .vlog_heads
            .iter()
            .map(|(bucket, segment)| json!({"bucket": bucket, "segment": segment}))
            .collect();

        Ok(json!({
            "database_id": format!("{:016x}", state.db_id),
            "log_floor_segment": state.wal_floor,
            "flushed_seq": state.flushed_seq.0,
            "last_seq": state.last_seq.0,
            "next_file_id": state.next_file_id,
            "families": families,
            "tables": tables,
            "value_log_heads": heads,
        }))
    }

    fn vlog(&self) -> Result<Json> {
        let live = self.db.engine().value_log_live();
        // Entries that a node has not flushed may refer to any value.
        let is_unknown = is_running_node(&self.dir);

        let segments: Vec<Json> = self
            .db
            .engine()
            .value_log()
            .segments()
            .iter()
            .map(|s| {
                let live = live.get(&(s.bucket, s.segment)).copied().unwrap_or(0);
                let live = if is_unknown { s.size.saturating_sub(SEGMENT_HEADER_BYTES) } else { live };
                json!({
                    "bucket": s.bucket,
                    "segment": s.segment,
                    "file": segment_path("", s.bucket, s.segment),
                    "file_bytes": s.size,
                    "live_bytes": live,
                    "dead_bytes": s.size.saturating_sub(live + SEGMENT_HEADER_BYTES),
                })
            })
            .collect();
        Ok(json!({ "segments": segments }))
    }

    fn compact(&self, progress: &Progress) -> Result<Json> {
        let fail = |e: Error| self.fail(&e);
        let size = || {
            let stats = self.db.stats();
            (stats.table_bytes(), stats.engine.space.value_log_bytes)
        };
        self.db.flush().map_err(fail)?;
        let before = size();
        let measure = || self.db.stats().counter("compaction_read_bytes");
        let segments = self.db.engine().value_log().segments();
        watch(progress, before.0, measure, || self.db.compact()).map_err(fail)?;
        self.db.wait_idle().map_err(fail)?;
        let after = size();
        let left = self.db.engine().value_log().segments();
        let collected =
            segments.iter().filter(|old| left.iter().all(|segment| segment.id() != old.id())).count();
        Ok(json!({
            "tables_before_bytes": before.0,
            "tables_after_bytes": after.0,
            "value_log_before_bytes": before.1,
            "value_log_after_bytes": after.1,
            "value_log_segments_collected": collected,
        }))
    }

    fn checkpoint(&self, to: &Path, progress: &Progress) -> Result<Json> {
        let target = text_of(to)?;
        self.db.require_finished().map_err(|e| self.fail(&e))?;
        let stats = self.db.stats();
        let total = stats.table_bytes() + stats.engine.space.value_log_bytes;
        let made = watch(progress, total, || bytes_below(to), || self.db.checkpoint_as_copy(target));
        let seq = made.map_err(|error| match error {
            Error::InvalidArgument(what) => Failure::new(what, target, "use a new or empty directory"),
            error => self.fail(&error),
        })?;
        Ok(json!({ "to": target, "seq": seq.0, "bytes": bytes_below(to) }))
    }

    fn close(self) -> Result<()> {
        self.db.close().map_err(|e| self.fail(&e))
    }
}

impl FileStore {
    /// Writes or deletes `key` by `fill`, atomically with the removal of the Redis rows of its old value.
    fn replace(
        &self,
        key: &[u8],
        sync: bool,
        fill: impl FnOnce(&mut WriteBatch) -> nokv_db::Result<()>,
    ) -> Result<()> {
        let mut batch = WriteBatch::new();
        fill(&mut batch).and_then(|()| self.delete_redis_rows(key, &mut batch)).map_err(|e| self.fail(&e))?;
        let options = WriteOptions { sync: Some(sync), ..WriteOptions::default() };
        self.db.write(batch, &options).map_err(|e| self.fail(&e))?;
        Ok(())
    }

    /// Deletes the elements and the expiry row that belong to `key`. Nothing could find them once its value
    /// is gone.
    fn delete_redis_rows(&self, key: &[u8], batch: &mut WriteBatch) -> nokv_db::Result<()> {
        /// The Redis key space of the column family `default`.
        const SPACE: u8 = 0;
        let families =
            [FAMILY_ELEMENTS, redis::FAMILY_SCORES, redis::FAMILY_EXPIRIES].map(|name| self.db.cf(name));
        let [Some(elements), Some(scores), Some(expiries)] = families else { return Ok(()) };
        // The value of a string is not read, so that a corrupt one can be replaced.
        let old = self.rows(CfId::DEFAULT, key, &[key, &[0]].concat())?;
        let Some(meta) = old.stored_meta() else { return Ok(()) };
        if old.expires_at() != 0 && key.len() <= redis::NAME_BYTES_MAX {
            batch.delete(expiries, &redis::expiry_key(SPACE, old.expires_at(), key))?;
        }
        // Another program may use the same meta byte for a value that is no head.
        if has_head(meta)
            && let Some(head) = self.db.get_stored(CfId::DEFAULT, key)?
            && let Some(rows) = StoredValue::collection(meta, &head.value).and_then(|head| head.rows())
        {
            let (lower, upper) = rows.bounds(SPACE);
            self.delete_rows(elements, &lower, &upper, batch)?;
            self.delete_rows(scores, &lower, &upper, batch)?;
        }
        Ok(())
    }

    /// Deletes the first rows of `lower..upper` one by one, and any others as a range. Each range tombstone
    /// slows down later writes, so small collections must not leave one.
    fn delete_rows(
        &self,
        cf: CfId,
        lower: &[u8],
        upper: &[u8],
        batch: &mut WriteBatch,
    ) -> nokv_db::Result<()> {
        const POINT_DELETES_MAX: usize = 128;
        let mut rows = self.rows(cf, lower, upper)?;
        for _ in 0..POINT_DELETES_MAX {
            let Some(key) = rows.key() else { break };
            batch.delete(cf, key)?;
            rows.next_entry()?;
        }
        rows.key().map_or(Ok(()), |rest| batch.delete_range(cf, rest, upper))
    }

    /// Returns an iterator over the keys of `lower..upper`, positioned at the first.
    fn rows(&self, cf: CfId, lower: &[u8], upper: &[u8]) -> nokv_db::Result<Iter<StdFs, BuiltinIndex>> {
        let lower = Some(lower.to_vec());
        let upper = Some(upper.to_vec());
        let mut iter =
            self.db.iter(IterOptions { cf, lower, upper, key_only: true, ..IterOptions::default() })?;
        iter.rewind()?;
        Ok(iter)
    }
}
