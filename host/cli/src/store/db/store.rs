//! Implements [`Store`] for an open local database.
//!
//! Called from one thread. Long operations run on a worker thread while the caller updates the progress bar.

use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use nokv_core::engine::{ReadMode, table_name};
use nokv_core::formats::redis;
use nokv_core::formats::vlog::SEGMENT_HEADER_BYTES;
use nokv_core::vlog::segment_path;
use nokv_db::internal::State;
use nokv_db::{CfId, Db, Error, Expiry, IterOptions, Seq, Version, WriteBatch, WriteOptions};
use nokv_metrics::internal::Handle;
use nokv_metrics::{MetricsOptions, MetricsServer};
use nokv_server::monitor::serve_source;
use serde_json::{Value as Json, json};

use super::failures::{NODE_FAMILY, announce, failure, is_running_node, notes_of, text_of};
use crate::output::progress::Progress;
use crate::store::{Failure, Form, Others, Result, Row, Store, Visit, Walk};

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

    /// Commits what `fill` puts into a batch.
    fn commit(&self, sync: bool, fill: impl FnOnce(&mut WriteBatch) -> nokv_db::Result<()>) -> Result<()> {
        let mut batch = WriteBatch::new();
        let options = WriteOptions { sync: Some(sync), ..WriteOptions::default() };
        fill(&mut batch).and_then(|()| self.db.write(batch, &options)).map(drop).map_err(|e| self.fail(&e))
    }

    /// Whether `cf` has a live stored key in `range`.
    fn has_keys(&self, cf: Option<CfId>, range: IterOptions) -> nokv_db::Result<bool> {
        let Some(cf) = cf else { return Ok(false) };
        let mut keys = self.db.iter_stored(IterOptions { cf, key_only: true, ..range })?;
        keys.rewind()?;
        while keys.valid() && (1..=self.db.engine().now_ms()).contains(&keys.expires_at()) {
            keys.next_entry()?;
        }
        Ok(keys.valid())
    }

    fn find_others(&self) -> nokv_db::Result<Others> {
        let mut families = Vec::new();
        for (name, cf) in self.db.cfs() {
            let is_own = cf != CfId::DEFAULT && !redis::families::NAMES.contains(&name.as_str());
            if is_own && self.has_keys(Some(cf), IterOptions::default())? {
                families.push(name);
            }
        }

        // Each Redis database is the column family `default`, or a prefix in that of the other keys.
        let with_prefix =
            |prefix: &[u8]| IterOptions { prefix: Some(prefix.to_vec()), ..IterOptions::default() };
        let (family, prefix) = self.db.stored_key(ReadMode::Latest, CfId::DEFAULT, b"")?;
        let mut has_redis_databases =
            family != CfId::DEFAULT && self.has_keys(Some(CfId::DEFAULT), IterOptions::default())?;
        for space in (1..redis::SPACES as u8).filter(|space| *prefix != [*space]) {
            has_redis_databases |= self.has_keys(self.db.cf(redis::FAMILY_KEYS), with_prefix(&[space]))?;
        }

        Ok(Others {
            families,
            has_redis_databases,
            is_swapped: false,
            has_redis_functions: self
                .has_keys(self.db.cf(redis::FAMILY_SYSTEM), with_prefix(redis::SYSTEM_FUNCTION))?,
            has_dumps: cfg!(feature = "redis"),
            whole_copy: "nokv checkpoint",
        })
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
        match self.db.get(key) {
            Ok(value) => Ok(value.map(|value| value.to_vec())),
            Err(error @ Error::RedisCollection(_)) => {
                let place = format!("key {} in {}", key.escape_ascii(), self.dir);
                let next = "run nokv redis on this directory and read it with redis-cli";
                Err(Failure::new(error.to_string(), place, next))
            }
            Err(error) => Err(self.fail(&error)),
        }
    }

    fn set(&self, key: &[u8], value: &[u8]) -> Result<()> {
        self.commit(true, |batch| batch.put(CfId::DEFAULT, key, value))
    }

    fn set_with_ttl(&self, key: &[u8], value: &[u8], ttl: Duration) -> Result<()> {
        let at = self.db.expires_at(Expiry::In(ttl));
        self.commit(true, |batch| batch.put_expiring(CfId::DEFAULT, key, value, at))
    }

    fn del(&self, key: &[u8]) -> Result<()> {
        self.commit(true, |batch| batch.delete(CfId::DEFAULT, key))
    }

    fn remove(&self, key: &[u8]) -> Result<()> {
        self.commit(false, |batch| batch.delete(CfId::DEFAULT, key))
    }

    fn write(&self, rows: &mut dyn Iterator<Item = Row<'_>>) -> Result<()> {
        self.commit(false, |batch| {
            for row in rows {
                batch.put_expiring(CfId::DEFAULT, row.key, row.value, row.expires_at)?;
            }
            Ok(())
        })
    }

    fn check_loaded(&self) -> Result<()> {
        match self.db.state().map_err(|e| self.fail(&e))? {
            State::Loading(_) | State::Importing => self.db.require_finished().map_err(|e| self.fail(&e)),
            _ => Ok(()),
        }
    }

    fn begin_import(&self, fingerprint: &[u8]) -> Result<()> {
        // An import may finish an interrupted one, but not a server's load.
        if self.db.state().map_err(|e| self.fail(&e))? != State::Importing {
            self.check_loaded()?;
        }
        self.db.begin_import(fingerprint).map_err(|e| self.fail(&e))
    }

    fn end_import(&self) -> Result<()> {
        self.db.end_import().map_err(|e| self.fail(&e))
    }

    fn mark(&self) -> Result<u64> {
        Ok(self.db.published_seq().0)
    }

    fn changed_since(&self, key: &[u8], mark: u64) -> Result<bool> {
        let touched = self.db.touched_since(CfId::DEFAULT, key, Seq(mark)).map_err(|e| self.fail(&e))?;
        Ok(touched.is_some())
    }

    fn scan(&self, range: IterOptions, visit: &mut Visit<'_>) -> Result<()> {
        let reverse = range.reverse;
        let is_of_redis = self.db.has_redis_keys(CfId::DEFAULT);
        let fail = |e: Error| self.fail(&e);
        let mut iter = self.db.iter(IterOptions { no_cache: true, ..range }).map_err(fail)?;
        iter.rewind().map_err(fail)?;
        while let (Some(key), Some(meta)) = (iter.key(), iter.meta()) {
            let form = match meta {
                0 if iter.version() == Some(Version::MAX) => Form::Plain,
                1.. if is_of_redis => Form::of_redis(meta),
                _ => Form::Tagged,
            };
            let value = if form == Form::RedisCollection { None } else { iter.value().map_err(fail)? };
            let row =
                Row { key, value: value.as_deref().unwrap_or_default(), expires_at: iter.expires_at(), form };
            if visit(row)? == Walk::Stop {
                break;
            }
            if reverse { iter.prev_entry() } else { iter.next_entry() }.map_err(fail)?;
        }
        Ok(())
    }

    fn others(&self) -> Result<Others> {
        self.find_others().map_err(|e| self.fail(&e))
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

        // A node keeps its regions in rows, not in the manifest. If they are unreadable, the other statistics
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
    fn redis(&self) -> Result<crate::store::RedisStore> {
        let backend = nokv_redis::store::embedded::on_files(self.db.clone());
        Ok((backend.map_err(|error| self.fail(&error))?, None))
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
