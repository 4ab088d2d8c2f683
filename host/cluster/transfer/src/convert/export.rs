//! Exports a key range of a cluster into a new embedded database, by the steps of
//! [`nokv_backup_embedded::staging`].

use std::path::Path;

use nokv_backup_embedded::staging::{Staging, check_target};
use nokv_client::space::Space;
use nokv_client::space::front::{ELEMENTS, EXPIRIES, KEYS, SCORES, SYSTEM};
use nokv_client::{Client, ClockOffset, Pair, Span};
use nokv_core::formats::KeyRef;
use nokv_core::formats::batch::Op;
use nokv_core::formats::redis::{self, FAMILY_SYSTEM, SYSTEM_SPACES};
use nokv_db::{CfId, Db, Error, Kind, Options, StdFs, Version, WriteBatch};
use nokv_redis_cluster::rows::is_optimized;

use crate::backup::restore::check_not_restoring;
use crate::convert::separate::{has_fence, rows_of, separated};
use crate::families::{REDIS, is_server_metadata, numbered};
use crate::role::{check_not_syncing, is_role};
use crate::shift_expiry::shift_expiry;
use crate::{BATCH_BYTES, BackupError, Progress, Result, pin, scan};

/// Copies a snapshot of the keys from `span.start` to `span.end` into a new database in `dir`, and returns
/// the snapshot's timestamp.
///
/// The elements of a Redis key are exported with it, even if they are stored outside `span`. Column families
/// keep their ids and names; one without a name is called `family-N`.
///
/// # Errors
/// Returns [`BackupError::Unfit`] unless `dir` is missing or empty, [`BackupError::BeingRestored`] during
/// a restore, [`BackupError::Syncing`] during a full sync, [`BackupError::Cluster`] if a read fails, and [`BackupError::Files`] if the database cannot be
/// written.
pub fn export(client: &Client, span: &Span, dir: &Path, progress: Progress<'_>) -> Result<u64> {
    let at = client.wait(client.cluster().timestamps(1))?;
    export_at(client, at, span, dir, progress)?;
    Ok(at)
}

/// Like [`export`], for the snapshot at timestamp `at`.
///
/// # Errors
/// The same as for [`export`]. A timestamp below the GC safe point gives [`BackupError::Cluster`].
pub fn export_at(client: &Client, at: u64, span: &Span, dir: &Path, progress: Progress<'_>) -> Result<()> {
    let files = StdFs::new();
    let occupied = |error| match error {
        Error::InvalidArgument(what) => BackupError::Unfit(what),
        error => error.into(),
    };
    let dir = dir.to_str().ok_or_else(|| BackupError::Unfit(format!("{} is not UTF-8", dir.display())))?;
    check_target(&files, dir).map_err(occupied)?;

    let (at, _hold) = pin(client, Some(at))?;
    check_not_restoring(client, at)?;
    check_not_syncing(client, at)?;

    let target = Staging::lock(&files, dir).map_err(occupied)?;
    target.begin()?;
    // The first error is the one to report.
    write_database(client, at, span, &target.path(), progress).inspect_err(|_| _ = target.discard())?;
    target.publish()?;
    // Only empty directories are left there, and they do no harm.
    let _ = std::fs::remove_dir_all(target.path());
    Ok(())
}

fn write_database(client: &Client, at: u64, span: &Span, dir: &str, progress: Progress<'_>) -> Result<()> {
    let db = Db::open(Options::new(dir))?;
    let offset = client.cluster().clock_offset();
    let mut copy = Export {
        client,
        at,
        offset,
        db: &db,
        families: Vec::new(),
        batch: WriteBatch::new(),
        keys: 0,
        has_packed: false,
        progress,
    };

    copy.range(span)?;
    if copy.has_packed {
        copy.mark_format()?;
    }

    db.flush()?;
    Ok(db.close()?)
}

fn all_of(space: Space) -> Span {
    space.span(b"", b"", None)
}

/// The intersection of `span` with the key space `space`.
fn within(span: &Span, space: Space) -> Span {
    let all = all_of(space);
    let end = if span.end.is_empty() { all.end } else { all.end.min(span.end.clone()) };
    Span { start: all.start.max(span.start.clone()), end, ..Span::default() }
}

/// The state of a running export.
struct Export<'a, 'p> {
    client: &'a Client,
    at: u64,
    offset: ClockOffset,
    db: &'a Db,
    /// The destination column family of each key space that has keys to export.
    families: Vec<(Space, CfId)>,
    batch: WriteBatch,
    keys: u64,
    /// Whether an exported row needs the optimized Redis format.
    has_packed: bool,
    progress: Progress<'p>,
}

impl Export<'_, '_> {
    /// Copies the keys in `span`, and the other rows that belong to its Redis keys.
    fn range(&mut self, span: &Span) -> Result<()> {
        self.create_families(span)?;
        let spaces: Vec<Space> = self.families.iter().map(|(space, _)| *space).chain([KEYS]).collect();

        // The Redis column families are created only if the cluster has Redis data.
        let mut has_redis = has_fence(self.client, self.at)?;
        for (_, space) in REDIS {
            has_redis = has_redis || self.has_keys(all_of(space))?;
        }
        if has_redis {
            for (name, space) in REDIS {
                self.families.push((space, self.db.create_cf(name)?));
            }
            self.copy(all_of(SYSTEM))?;
        }

        let is_whole = |space| within(span, space) == all_of(space);
        // When all Redis keys are exported, three full scans are cheaper than several scans per key.
        let has_all_keys = is_whole(Space::of_family(CfId::DEFAULT)?) && is_whole(KEYS);
        if has_all_keys {
            for space in [ELEMENTS, SCORES, EXPIRIES] {
                self.copy(all_of(space))?;
            }
        }

        for space in spaces {
            scan(
                self.client,
                self.at,
                Span { with_attached: has_all_keys, ..within(span, space) },
                |pair| {
                    if has_redis && !has_all_keys {
                        for rows in rows_of(&pair)? {
                            self.copy(rows)?;
                        }
                    }
                    self.put(pair)
                },
            )?;
        }
        self.apply()
    }

    /// Records that the database has Redis format 2, which packed rows need.
    fn mark_format(&mut self) -> Result<()> {
        let cf = self.db.cf(FAMILY_SYSTEM).map_or_else(|| self.db.create_cf(FAMILY_SYSTEM), Ok)?;
        let spaces = match self.db.get_cf(cf, SYSTEM_SPACES)? {
            Some(row) => redis::decode_spaces(&row).map_err(|m| Error::malformed("the row spaces", 0, m))?,
            None => std::array::from_fn(|space| space as u8),
        };
        let key = KeyRef::new(cf, SYSTEM_SPACES);
        let value = redis::packed::encode_spaces(&spaces);
        let op = Op { kind: Kind::Put, key, version: Version::MAX, meta: 0, expires_at: 0, value: &value };
        self.batch.push(&op)?;
        self.apply()
    }

    /// Creates the destination column families. Ids are assigned in creation order, so unused ids are skipped
    /// by creating and dropping a family.
    fn create_families(&mut self, span: &Span) -> Result<()> {
        let names = self.client.wait(self.client.cluster().family_names(self.at))?;
        let mut last = CfId::WRITE;
        for (family, space) in numbered() {
            if !self.has_keys(within(span, space))? {
                continue;
            }
            while last < family {
                let next = CfId(last.0 + 1);
                let name = names.get(&next).cloned().unwrap_or_else(|| format!("family-{next}"));
                last = self.db.create_cf(&name)?;
                if last < family {
                    self.db.drop_cf(&name)?;
                }
            }
            self.families.push((space, family));
        }
        Ok(())
    }

    fn has_keys(&self, span: Span) -> Result<bool> {
        let mut rest = Some(Span { keys_only: true, with_expired: true, ..span });
        while let Some(span) = rest {
            let page = self.client.wait(self.client.cluster().scan_stored(self.at, &span, 1))?;
            if !page.pairs.is_empty() {
                return Ok(true);
            }
            rest = page.rest;
        }
        Ok(false)
    }

    fn copy(&mut self, span: Span) -> Result<()> {
        scan(self.client, self.at, span, |pair| self.put(pair))
    }

    /// Converts a row to the embedded layout and to wall time, and adds it to the batch. Skips rows that are
    /// not exported.
    fn put(&mut self, pair: Pair) -> Result<()> {
        let Some(Pair { key, value: Some(value) }) = separated(pair) else { return Ok(()) };
        let (key, value) = shift_expiry(key, value, self.offset);
        self.has_packed |= is_optimized(&key, value.meta, &value.value);
        let target = self.families.iter().find_map(|(space, cf)| Some(KeyRef::new(*cf, space.strip(&key)?)));
        let Some(target) = target else { return Ok(()) };
        if is_server_metadata(&key) || is_role(&key) {
            return Ok(());
        }
        let key = target;
        let meta = value.meta as u8;
        let expires_at = value.expires_at;
        let value = &value.value[..];
        self.batch.push(&Op { kind: Kind::Put, key, version: Version::MAX, meta, expires_at, value })?;
        self.keys += 1;
        (self.progress)(self.keys);
        if self.batch.bytes() >= BATCH_BYTES { self.apply() } else { Ok(()) }
    }

    fn apply(&mut self) -> Result<()> {
        if !self.batch.is_empty() {
            self.db.apply(std::mem::take(&mut self.batch))?;
        }
        Ok(())
    }
}
