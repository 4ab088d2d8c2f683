//! Prevents standalone logs from writing to a database's directories.
//!
//! Checked before a log or segment is opened for writing. The engine does not take `walfs.lock`, and its
//! records carry their own position and number. A second writer would truncate the engine's latest appends,
//! and recovery could not read past its records. A directory belongs to a database if
//! 1. its first record is the engine's; or
//! 2. its parent has a `CURRENT` file (even if the log is still empty); or
//! 3. it is the database's own directory: it holds a `CURRENT` file or a manifest.

use alloc::format;
use alloc::string::String;

use nokv_formats::envelope::{ENVELOPE_BYTES, Envelope};
use nokv_formats::walfs::{FRAME_HEAD_BYTES, Position};

use crate::error::{Error, IoContext, IoOp, Result};
use crate::vfs::{IoErrorKind, OpenMode, Vfs, VfsFile, join};
use crate::wal::survey::{SegmentFile, list_segments};

/// The forms of the file that names a database's manifest.
const CURRENT_NAMES: [&str; 3] = ["CURRENT", "CURRENT-A", "CURRENT-B"];

/// How the names of manifests begin.
const MANIFEST_PREFIX: &str = "MANIFEST-";

/// Refuses the log directory of a database, and the database's own directory. Writes nothing.
pub(super) fn refuse_database_log<V: Vfs>(fs: &V, dir: &str, ext: &str) -> Result<()> {
    if let Some(current) = current_in_parent(fs, dir)?.or(database_file_in(fs, dir)?) {
        let text = format!("{dir} belongs to a database ({current}): only the database may write there");
        return Err(Error::InvalidArgument(text));
    }
    let segments = match list_segments(fs, dir, ext) {
        Err(Error::Io { source, .. }) if source.kind == IoErrorKind::NotFound => return Ok(()),
        listed => listed?,
    };
    for segment in &segments {
        match first_record(fs, segment)? {
            First::Engine => {
                let text = format!(
                    "{dir} holds the log of a database ({}): only the database may write there",
                    segment.path
                );
                return Err(Error::InvalidArgument(text));
            }
            First::Other => return Ok(()),
            First::Nothing => {}
        }
    }
    Ok(())
}

enum First {
    Engine,
    Other,
    Nothing,
}

/// Identifies the writer of a segment's first record from its envelope alone, so the rest may be corrupt.
fn first_record<V: Vfs>(fs: &V, segment: &SegmentFile) -> Result<First> {
    let file = fs.open(&segment.path, OpenMode::Read).at(IoOp::Open.name(), &segment.path)?;
    let start = Position::start_of(segment.number);
    let mut bytes = [0; FRAME_HEAD_BYTES + ENVELOPE_BYTES];
    let read = file.read_at(&mut bytes, start.offset).at("read", &segment.path)?;
    let head = bytes.get(..read.min(bytes.len())).unwrap_or_default();
    let payload = head.get(FRAME_HEAD_BYTES..).unwrap_or_default();
    if Envelope::decode(payload).is_ok_and(|(envelope, _)| envelope.at == start) {
        return Ok(First::Engine);
    }
    Ok(if head.iter().all(|byte| *byte == 0) { First::Nothing } else { First::Other })
}

/// The path of a `CURRENT` file or manifest in `dir` itself.
fn database_file_in<V: Vfs>(fs: &V, dir: &str) -> Result<Option<String>> {
    let entries = match fs.list(dir) {
        // If `dir` is not a directory, creating the log reports that.
        Err(e) if matches!(e.kind, IoErrorKind::NotFound | IoErrorKind::InvalidInput) => return Ok(None),
        listed => listed.at("list", dir)?,
    };
    let is_ours = |name: &str| CURRENT_NAMES.contains(&name) || name.starts_with(MANIFEST_PREFIX);
    let ours = entries.iter().filter(|entry| !entry.is_dir && is_ours(&entry.name));
    // CURRENT before the manifests.
    Ok(ours.map(|entry| &entry.name).min().map(|name| join(dir, name)))
}

/// The path of the `CURRENT` file in the directory that `dir` lies in.
fn current_in_parent<V: Vfs>(fs: &V, dir: &str) -> Result<Option<String>> {
    for name in CURRENT_NAMES {
        if let Some(parent) = parent_by_name(dir) {
            let path = join(parent, name);
            match fs.size(&path) {
                Ok(_) => return Ok(Some(path)),
                Err(e) if matches!(e.kind, IoErrorKind::NotFound | IoErrorKind::InvalidInput) => {}
                Err(e) => return Err(Error::io("size", path, e)),
            }
        }
        // A symlink, or a path ending in dots, has a different real parent. File systems without `..` have
        // neither.
        let path = join(&join(dir, ".."), name);
        if fs.size(&path).is_ok() {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// The lexical parent of `dir`, if it has one.
fn parent_by_name(dir: &str) -> Option<&str> {
    let (parent, name) = crate::vfs::split(dir)?;
    (!matches!(name, "." | "..")).then_some(parent)
}
