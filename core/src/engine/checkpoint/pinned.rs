//! Pins the files of all flushed data, so that a checkpoint or a backup can copy them without a lock.
//!
//! A pin keeps obsolete files on the disk. It is revoked when the disk needs their space, and the copy then
//! fails at a missing file: see [`PinnedFiles::explain`].

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::manifest::{Edit, Group};
use nokv_formats::versions::{CURRENT, CURRENT_COMPRESSED_VALUES};
use nokv_formats::{Seq, TableMeta};

use crate::engine::check::Checker;
use crate::engine::compaction::table_name;
use crate::engine::state::TablePin;
use crate::engine::{Engine, TABLE_DIR};
use crate::error::{Error, IoContext, Result};
use crate::index::MemIndex;
use crate::manifest::Manifest;
use crate::planted::{self, Bug};
use crate::sync::Arc;
use crate::table::{Table, TableShared};
use crate::vfs::{IoError, IoErrorKind, Vfs, join};
use crate::vlog::{SampleLimit, segment_path};

/// A table or a value-log segment.
#[derive(Debug, Clone)]
pub struct PinnedFile {
    /// The path relative to the database's directory.
    pub path: String,
    /// The number of leading bytes that a copy needs.
    pub bytes: u64,
    /// False if it can still grow.
    pub is_immutable: bool,
    content: Content,
}

impl PinnedFile {
    /// Returns a checksum that distinguishes a table from another one that has had its number. The numbers of
    /// sealed segments are never used again.
    #[doc(hidden)]
    pub fn fingerprint(&self) -> u32 {
        nokv_formats::crc::crc32c(alloc::format!("{:?}", self.content).as_bytes())
    }
}

#[derive(Debug, Clone)]
enum Content {
    Table(Arc<TableMeta>),
    /// The bucket and the segment.
    Values(u16, u32),
}

/// The pinned files and the manifest of a complete database, without a WAL.
pub struct PinnedFiles<V: Vfs> {
    /// The seq of the last write that the files contain.
    pub seq: Seq,
    /// The tables and value-log segments, ordered by path.
    pub files: Vec<PinnedFile>,
    /// For [`write_manifest`]: the format number of `CURRENT` as u16, little-endian, and one group of edits.
    pub manifest: Vec<u8>,
    pin: TablePin<V>,
    dir: String,
}

impl<V: Vfs> PinnedFiles<V> {
    /// Replaces the error for a missing file by its cause, if the pin was revoked.
    pub fn explain(&self, error: Error) -> Error {
        match error {
            Error::Io { source, .. } if source.kind == IoErrorKind::NotFound && self.pin.is_revoked() => {
                no_space_for_pin(&self.dir)
            }
            error => error,
        }
    }
}

fn no_space_for_pin(dir: &str) -> Error {
    Error::io("keep the files for a copy of", dir, IoError::new(IoErrorKind::NoSpace))
}

/// Turns durable copies of [`PinnedFiles`] in `dir` into a database.
///
/// # Errors
/// `manifest` is invalid or of a later release; I/O errors.
pub fn write_manifest<V: Vfs>(fs: &V, dir: &str, manifest: &[u8]) -> Result<()> {
    let (format, group) = manifest.split_first_chunk().ok_or_else(|| Error::corrupt(dir, 0, "a manifest"))?;
    let format = u16::from_le_bytes(*format);
    if ![CURRENT, CURRENT_COMPRESSED_VALUES].contains(&format) {
        return Err(Error::Unsupported { what: alloc::format!("engine format {format}"), file: dir.into() });
    }
    let (group, _) = Group::decode(group).map_err(|m| Error::malformed(dir, 0, m))?;
    Manifest::create_in(fs.clone(), dir, &group.edits, format).map(drop)
}

/// Whether `edit` is left out of a copy's manifest. Without a WAL floor, the first open creates a new WAL. A
/// copy has no Raft records, so it must not belong to any group: it would have lost its vote.
const fn is_source_only(edit: &Edit) -> bool {
    matches!(edit, Edit::WalFloor { .. } | Edit::RaftPointer(_) | Edit::RaftRemove { .. } | Edit::Region(_))
}

#[doc(hidden)]
impl<V: Vfs, I: MemIndex> Engine<V, I> {
    /// Verifies the checksums of one of the files of `pinned`.
    pub fn verify_pinned(&self, pinned: &PinnedFiles<V>, file: &PinnedFile) -> Result<()> {
        let open = |meta: &TableMeta| {
            let path = self.directory.table_path(meta.id);
            let uncached = Arc::new(TableShared::new(0, 1));
            Arc::new(Table::new(self.fs().clone(), &path, meta.clone(), uncached))
        };
        let id = match &file.content {
            Content::Table(meta) => return open(meta).verify(),
            Content::Values(bucket, segment) => (*bucket, *segment),
        };
        let all = SampleLimit { bytes: file.bytes, records: u64::MAX, turn: None };
        if self.vlog.sample(id.0, id.1, all, &mut |_, _, _| Ok(()))?.to >= file.bytes {
            return Ok(());
        }
        // A torn append leaves invalid bytes too, but nothing points to those.
        let checker = Checker::new(&self.directory, &self.vlog, self.bulk_cursor());
        pinned.files.iter().try_for_each(|file| match &file.content {
            Content::Table(meta) if meta.props.live.iter().any(|live| (live.bucket, live.segment) == id) => {
                checker.check_segment(&open(meta), id)
            }
            _ => Ok(()),
        })
    }

    /// Pins the files of all flushed data, and builds a manifest for them. The caller flushes first.
    pub fn pin_files(&self) -> Result<PinnedFiles<V>> {
        self.health.check_open()?;
        let synced = self.sync_values()?;
        // The pin and the manifest's state are taken under one lock, so that they name the same tables.
        let install = self.install.lock();
        let mut edits = Vec::new();
        if !self.watermarks.are_tables_whole() {
            return Err(no_space_for_pin(self.dir()));
        }
        let pin = self.retired.pin(self.view().tables.clone());
        let mut state = install.manifest.state().clone();
        let format = install.manifest.format();
        self.value_segments().push_edits(&install, &synced, &mut edits);
        drop(install);

        state.apply(&edits)?;

        // Only the segments that a pinned table points to outlast a collection.
        let live = state.tables().flat_map(|(_, _, meta)| &meta.props.live);
        let live: BTreeSet<_> = live.map(|live| (live.bucket, live.segment)).collect();
        state.vlog_segments.retain(|id, known| {
            live.contains(id) && (known.sealed || !planted::is(Bug::CheckpointWithoutHeads))
        });

        let mut files = Vec::from_iter(state.tables().map(|(_, _, meta)| PinnedFile {
            path: join(TABLE_DIR, &table_name(meta.id)),
            bytes: meta.file_bytes,
            is_immutable: true,
            content: Content::Table(meta.clone()),
        }));
        for (&(bucket, segment), known) in &state.vlog_segments {
            let own = segment_path(self.dir(), bucket, segment);
            let bytes =
                if known.sealed { known.size } else { self.fs().size(&own).at("get size of", &own)? };
            files.push(PinnedFile {
                path: segment_path("", bucket, segment),
                bytes,
                is_immutable: known.sealed,
                content: Content::Values(bucket, segment),
            });
        }
        files.sort_by(|a, b| a.path.cmp(&b.path));

        let mut edits = state.to_edits();
        let mut manifest = format.to_le_bytes().to_vec();
        edits.retain(|edit| !is_source_only(edit));
        Group { db_id: state.db_id, number: 0, durable: 0, edits }.encode(&mut manifest);
        Ok(PinnedFiles {
            seq: state.last_seq.max(state.flushed_seq),
            files,
            manifest,
            pin,
            dir: self.dir().into(),
        })
    }
}
