//! Reading and replacing `CURRENT`, in the form that the file system allows.
//!
//! Used by `store` and [`crate::Store`]. The engine calls [`probe`] before it opens or creates a database.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use nokv_formats::current::{self, BYTES_MAX, Current, NAME, SLOTS, UNKNOWN_FORMAT};

use super::replay::{is_fresh, parse_name, replay};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::frames::Frames;
use crate::planted::{self, Bug};
use crate::rewrite::rewrite_in_chunks;
use crate::vfs::{DirEntry, IoErrorKind, OpenMode, Vfs, VfsFile, join};

pub(crate) const TMP: &str = "CURRENT.tmp";
/// Enough for a slot with 120 value-log buckets, and small enough for a microcontroller.
const SLOT_PIECE_BYTES: usize = 2048;
/// Upper bound on the manifest size of a newly created database.
const FRESH_MANIFEST_BYTES_MAX: u64 = 4096;

/// Is there a database in `dir`? `false` means that one may be made there: `dir` is missing or empty, or
/// holds only what an unfinished [`super::Manifest::create`] leaves. Directories without files, lock files (`LOCK`,
/// `*.lock`), hidden names, `*.tmp` and dumps for the Redis server (`*.rdb`) do not count. Writes nothing.
///
/// # Errors
/// `Corrupt` if `CURRENT` is missing, empty or damaged beside other files: that is a damaged database, not a
/// new one.
pub fn probe<V: Vfs>(fs: &V, dir: &str) -> Result<bool> {
    let entries = match fs.list(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind == IoErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(Error::io("list", dir, error)),
    };
    let damage = match read_from(fs, dir, &entries) {
        Ok(Some(_)) => return Ok(true),
        Ok(None) => Error::missing(join(dir, NAME), "CURRENT is missing, but other database files exist"),
        // A single file is replaced by a rename, so it is whole or it is damaged. Slots may be torn by a
        // crash of `create`.
        Err(error) if entries.iter().any(|e| e.name == NAME) => return Err(error),
        Err(error) if error.is_corrupt() => error,
        Err(error) => return Err(error),
    };
    for entry in &entries {
        if !may_be_in_a_new_database(fs, dir, entry)? {
            return Err(damage);
        }
    }
    Ok(false)
}

/// Checks `dir` before its lock file is made. Files of something else, without any part of a database, are a
/// wrong argument and not damage, after which a program might delete the directory. Writes nothing.
pub(crate) fn refuse_other_files<V: Vfs>(fs: &V, dir: &str) -> Result<()> {
    let entries = match fs.list(dir) {
        // The open reports both.
        Err(error) if matches!(error.kind, IoErrorKind::NotFound | IoErrorKind::FlashStore) => return Ok(()),
        listed => listed.at("list", dir)?,
    };
    let has =
        |name: &str, is_dir: bool| entries.iter().any(|entry| entry.name == name && entry.is_dir == is_dir);
    let refuse =
        |what: &str| Err(Error::InvalidArgument(format!("{dir} holds {what}: use a dedicated directory")));
    let has_data = ["wal", "tables", "vlog"].into_iter().any(|name| has(name, true));

    // These stores use the same names, and write the name of their manifest into `CURRENT`.
    if !has_data && has(NAME, false) && read_whole(fs, &join(dir, NAME), BYTES_MAX)?.starts_with(b"MANIFEST-")
    {
        return refuse("a database of LevelDB, RocksDB or Pebble");
    }
    let has_manifest = entries.iter().any(|entry| parse_name(&entry.name).is_some());
    if has_data || has_manifest {
        // Without a lock file, no writer is changing the files. One that cannot open is to leave none behind.
        return if has("LOCK", false) { Ok(()) } else { probe(fs, dir).map(drop) };
    }
    match read_from(fs, dir, &entries) {
        Ok(None) | Err(Error::Corrupt { .. }) => {}
        found => return found.map(drop),
    }
    for entry in &entries {
        if !may_be_in_a_new_database(fs, dir, entry)? {
            return refuse("other files and no database");
        }
    }
    Ok(())
}

/// Fails unless a copy of a database may be made in `dir`, which is where [`probe`] allows a new one.
///
/// # Errors
/// [`Error::InvalidArgument`] names the entry that is in the way.
pub fn require_empty<V: Vfs>(fs: &V, dir: &str) -> Result<()> {
    let entries = match fs.list(dir) {
        Err(error) if error.kind == IoErrorKind::NotFound => return Ok(()),
        listed => listed.at("list", dir)?,
    };
    let refuse = |what: String| Err(Error::InvalidArgument(format!("{dir} is not empty: it holds {what}")));
    if entries.iter().any(|entry| entry.name == NAME || SLOTS.contains(&&*entry.name)) {
        return refuse(format!("a database, with the file {NAME}"));
    }
    for entry in &entries {
        if !may_be_in_a_new_database(fs, dir, entry)? {
            return refuse(entry.name.escape_debug().collect());
        }
    }
    Ok(())
}

fn has_no_file<V: Vfs>(fs: &V, dir: &str) -> Result<bool> {
    let mut unlisted = vec![String::from(dir)];
    while let Some(dir) = unlisted.pop() {
        for entry in fs.list(&dir).at("list", &dir)? {
            if !entry.is_dir {
                return Ok(false);
            }
            unlisted.push(join(&dir, &entry.name));
        }
    }
    Ok(true)
}

fn may_be_in_a_new_database<V: Vfs>(fs: &V, dir: &str, entry: &DirEntry) -> Result<bool> {
    let name = entry.name.as_str();
    let path = join(dir, &entry.name);
    if name == "lost+found" || name.starts_with('.') {
        return Ok(true);
    }
    if entry.is_dir {
        return has_no_file(fs, &path);
    }

    let is_ignored = [".lock", ".tmp", ".rdb"].iter().any(|end| name.ends_with(end));
    if ["LOCK", crate::engine::RESERVE_FILE].contains(&name) || is_ignored || SLOTS.contains(&name) {
        return Ok(true);
    }

    // Anything else must be a manifest that an unfinished `create` left.
    if parse_name(name).is_none() || entry.size > FRESH_MANIFEST_BYTES_MAX {
        return Ok(false);
    }
    let mut frames = Frames::open(fs, &path)?;
    if frames.len() > FRESH_MANIFEST_BYTES_MAX {
        return Ok(false);
    }

    // The id is in the first group; any will do.
    let db_id =
        frames.bytes(0, 24)?.get(16..24).and_then(|b| b.first_chunk().copied()).map_or(0, u64::from_le_bytes);
    Ok(match replay(&path, &mut frames, db_id) {
        Ok(replayed) => is_fresh(&replayed.state, replayed.next_group),
        Err(Error::Corrupt { .. }) => true,
        Err(error) => return Err(error),
    })
}

/// Reads `CURRENT` and the number of its format. Fails if it is missing.
pub(super) fn read<V: Vfs>(fs: &V, dir: &str) -> Result<(Current, u16)> {
    let entries = fs.list(dir).at("list", dir)?;
    match read_from(fs, dir, &entries)? {
        Some(current) => Ok(current),
        None => Err(Error::missing(join(dir, NAME), "CURRENT is missing")),
    }
}

pub(crate) fn read_from<V: Vfs>(fs: &V, dir: &str, entries: &[DirEntry]) -> Result<Option<(Current, u16)>> {
    let read_one = |name: &str| -> Result<Option<Vec<u8>>> {
        if entries.iter().any(|e| e.name == name && !e.is_dir) {
            read_whole(fs, &join(dir, name), BYTES_MAX).map(Some)
        } else {
            Ok(None)
        }
    };

    let single = match read_one(NAME)? {
        // This is no damage: a repair would build a database from half of the files.
        Some(bytes) if bytes.starts_with(current::PROMOTION_NOTE) => {
            let what = "the promotion of this database is not finished: run nokv cluster promote again";
            return Err(Error::InvalidArgument(what.into()));
        }
        Some(bytes) => Some(Current::decode_with_format(&bytes).map_err(|m| damaged(dir, NAME, m))?),
        None => None,
    };

    let a = read_one(SLOTS[0])?;
    let b = read_one(SLOTS[1])?;
    let slot = if a.is_none() && b.is_none() {
        None
    } else {
        for (bytes, name) in [(&a, SLOTS[0]), (&b, SLOTS[1])] {
            // A later format is not a torn slot.
            if let Some(Err(m)) = bytes.as_deref().map(Current::decode)
                && m.what == UNKNOWN_FORMAT
            {
                return Err(damaged(dir, name, m));
            }
        }
        let slots = [&a, &b].map(|bytes| bytes.as_deref().unwrap_or(&[]));
        match current::newest(slots[0], slots[1]).and_then(|(at, _)| Current::decode_with_format(slots[at])) {
            Ok(current) => Some(current),
            Err(_) if single.is_some() => None,
            Err(m) => return Err(damaged(dir, SLOTS[0], m)),
        }
    };

    // Both forms coexist only while a database moves between file systems with and without atomic rename.
    Ok(match (single, slot) {
        (Some(single), Some(slot)) if slot.0.generation > single.0.generation => Some(slot),
        (Some(single), _) => Some(single),
        (None, slot) => slot,
    })
}

fn damaged(dir: &str, name: &str, m: nokv_formats::Malformed) -> Error {
    if m.what == UNKNOWN_FORMAT {
        Error::Unsupported { what: alloc::format!("a CURRENT newer than {}", m.what), file: join(dir, name) }
    } else {
        Error::malformed(join(dir, name), 0, m)
    }
}

fn next_generation(current: &Current, dir: &str) -> Result<u64> {
    let next = current.generation.checked_add(1);
    next.ok_or_else(|| Error::corrupt(join(dir, NAME), 16, "expected a generation below 2^64"))
}

/// Replaces `CURRENT`, durably. `current.generation` is raised to be the highest.
///
/// # Errors
/// A full disk while the temporary file is written changed nothing. After any other error it is not known
/// which state is there.
pub(crate) fn write<V: Vfs>(fs: &V, dir: &str, current: &mut Current, format: u16) -> Result<()> {
    if fs.capabilities().atomic_rename {
        current.generation = next_generation(current, dir)?;
        let tmp = join(dir, TMP);
        let path = join(dir, NAME);
        unlink_if_exists(fs, &tmp)?;
        let file = fs.create(&tmp).at(IoOp::Create.name(), &tmp)?;

        // ORDER: sync the contents before the rename.
        let written = file.write_at(&current.to_bytes_in(format), 0).at(IoOp::Write.name(), &tmp);
        if let Err(error) = written {
            drop(file);
            if error.can_be_undone() {
                fs.unlink(&tmp).at(IoOp::Unlink.name(), &tmp)?;
            }
            return Err(error);
        }
        if !planted::is(Bug::CurrentNotSynced) {
            file.sync().at(IoOp::Sync.name(), &tmp)?;
        }
        drop(file);

        fs.rename(&tmp, &path).at(IoOp::Rename.name(), &path)?;
        sync_dir(fs, dir)?;
        // Leftover slots have a lower generation and are ignored, so failing to delete them must not fail the
        // update.
        let _ = unlink_all(fs, dir, &SLOTS);
        return Ok(());
    }

    // Overwrite the older slot first, so that one slot is always valid.
    let older = match SLOTS.map(|name| read_slot(fs, dir, name)) {
        [Some(a), Some(b)] if b < a => 1,
        [Some(_), None] => 1,
        _ => 0,
    };

    // ORDER: sync the newer slot before overwriting the older one. Its writer may have crashed before syncing
    // it.
    let stays = join(dir, SLOTS[1 - older]);
    match fs.open(&stays, OpenMode::ReadWrite) {
        Ok(file) => {
            rewrite_in_chunks(&file, &stays, 0, BYTES_MAX, SLOT_PIECE_BYTES)?;
            file.sync().at(IoOp::Sync.name(), &stays)?;
        }
        Err(error) if error.kind == IoErrorKind::NotFound => {}
        Err(error) => return Err(Error::io(IoOp::Open.name(), &stays, error)),
    }
    sync_dir(fs, dir)?;

    for index in [older, 1 - older] {
        current.generation = next_generation(current, dir)?;
        let path = join(dir, SLOTS[index]);
        let file = match fs.open(&path, OpenMode::ReadWrite) {
            Ok(file) => file,
            Err(error) if error.kind == IoErrorKind::NotFound => {
                fs.create(&path).at(IoOp::Create.name(), &path)?
            }
            Err(error) => return Err(Error::io(IoOp::Open.name(), &path, error)),
        };
        let bytes = current.to_bytes_in(format);
        // ORDER: this slot is durable before the other one is touched.
        file.write_at(&bytes, 0).at(IoOp::Write.name(), &path)?;
        file.set_len(bytes.len() as u64).at("set length of", &path)?;
        file.sync().at(IoOp::Sync.name(), &path)?;
        sync_dir(fs, dir)?;
    }

    let _ = unlink_all(fs, dir, &[NAME]);
    Ok(())
}

/// The generation of a valid slot.
fn read_slot<V: Vfs>(fs: &V, dir: &str, name: &str) -> Option<u64> {
    let bytes = read_whole(fs, &join(dir, name), BYTES_MAX).ok()?;
    Current::decode(&bytes).ok().map(|current| current.generation)
}

/// The highest generation of any `CURRENT` file that can be read; 0 if none can.
pub(super) fn highest_generation<V: Vfs>(fs: &V, dir: &str) -> u64 {
    [NAME, SLOTS[0], SLOTS[1]].iter().filter_map(|name| read_slot(fs, dir, name)).max().unwrap_or(0)
}

fn unlink_all<V: Vfs>(fs: &V, dir: &str, names: &[&str]) -> Result<()> {
    let mut any = false;
    for name in names {
        any |= unlink_if_exists(fs, &join(dir, name))?;
    }
    if any { sync_dir(fs, dir) } else { Ok(()) }
}

pub(crate) fn unlink_if_exists<V: Vfs>(fs: &V, path: &str) -> Result<bool> {
    match fs.unlink(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind == IoErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::io(IoOp::Unlink.name(), path, error)),
    }
}

pub(crate) fn sync_dir<V: Vfs>(fs: &V, dir: &str) -> Result<()> {
    if fs.capabilities().directory_sync { fs.sync_dir(dir).at(IoOp::SyncDir.name(), dir) } else { Ok(()) }
}

/// The whole file, which is refused as damaged if it is longer than `bytes_max`.
pub(crate) fn read_whole<V: Vfs>(fs: &V, path: &str, bytes_max: u64) -> Result<Vec<u8>> {
    let file = fs.open(path, OpenMode::Read).at(IoOp::Open.name(), path)?;
    let size = file.size().at("get size of", path)?;
    let size = match usize::try_from(size) {
        Ok(len) if size <= bytes_max => len,
        _ => return Err(Error::corrupt(path, bytes_max, "the file exceeds the maximum size")),
    };
    let mut bytes = vec![0; size];
    file.read_exact_at(&mut bytes, 0).at("read", path)?;
    Ok(bytes)
}
