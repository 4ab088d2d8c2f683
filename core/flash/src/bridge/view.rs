//! A closed store as a read-only database: CURRENT, a manifest without tables, and one WAL segment with all
//! keys.
//!
//! The size of the segment costs a scan. Opening it takes a snapshot in RAM.

use alloc::string::String;
use alloc::vec::Vec;

use nokv_core::store::internal::export::{encode_log, log_name, metadata};
use nokv_core::store::internal::{TABLE_DIR, WAL_DIR, pairs};
use nokv_core::vfs::{DirEntry, IoErrorKind, IoResult};

use super::export::{io_error, with_enough_ram};
use super::{RamFile, directory};
use crate::files::Files;
use crate::names::{fail, normalize, split};
use crate::store::{exists_on_volume, open_on_volume};

/// Whether the store `name` has a view: it exists, is closed, and no database on files has its name.
fn is_shown(files: &Files, name: &str) -> IoResult<bool> {
    let is_hidden = {
        let volume = files.shared.lock();
        volume.is_store_open(name) || volume.has_database(name)
    };
    Ok(!is_hidden && exists_on_volume(&files.shared, name)?)
}

fn file(name: String, len: usize) -> DirEntry {
    DirEntry { name, size: len as u64, is_dir: false, links: 1 }
}

/// Encodes the store as a WAL segment, and passes the bytes to `fold` piece by piece.
fn fold_log<T: Default>(files: &Files, name: &str, fold: fn(&mut T, &[u8])) -> IoResult<T> {
    with_enough_ram(files, &|limits| {
        let store = open_on_volume(files, name, limits)?;
        let mut folded = T::default();
        encode_log(&mut pairs(&*store, &[], None), &mut |bytes| fold(&mut folded, bytes))?;
        Ok(folded)
    })
}

/// Lists the entries of `dir`, or returns `None` if it is not a directory of a view.
pub(crate) fn list(files: &Files, dir: &str) -> IoResult<Option<Vec<DirEntry>>> {
    let dir = normalize(dir)?;
    Ok(match split(&dir) {
        (name, WAL_DIR) if is_shown(files, name)? => Some([file(log_name(), log_len(files, name)?)].into()),
        (name, TABLE_DIR) if is_shown(files, name)? => Some(Vec::new()),
        _ if is_shown(files, &dir)? => {
            let metadata = metadata(files).map_err(io_error)?.map(|(name, bytes)| file(name, bytes.len()));
            Some([metadata, [WAL_DIR, TABLE_DIR].map(directory)].concat())
        }
        _ => None,
    })
}

fn log_len(files: &Files, name: &str) -> IoResult<usize> {
    fold_log(files, name, |len, bytes| *len += bytes.len())
}

/// A file of a view.
pub(crate) enum Computed {
    Metadata(Vec<u8>),
    /// The WAL segment of the store with this name.
    Log(String),
}

impl Computed {
    pub fn find(files: &Files, path: &str) -> IoResult<Option<Self>> {
        let path = normalize(path)?;
        let (dir, file) = split(&path);
        if let (name, WAL_DIR) = split(dir)
            && file == log_name()
        {
            return Ok(is_shown(files, name)?.then(|| Self::Log(name.into())));
        }
        let Some((_, bytes)) = metadata(files).map_err(io_error)?.into_iter().find(|(name, _)| name == file)
        else {
            return Ok(None);
        };
        Ok(is_shown(files, dir)?.then_some(Self::Metadata(bytes)))
    }

    pub fn size(&self, files: &Files) -> IoResult<u64> {
        match self {
            Self::Metadata(bytes) => Ok(bytes.len() as u64),
            Self::Log(name) => Ok(log_len(files, name)? as u64),
        }
    }

    pub fn open(self, files: &Files) -> IoResult<RamFile> {
        let (bytes, lacks_ram) = match self {
            Self::Metadata(bytes) => (bytes, false),
            Self::Log(name) => fold_log(files, &name, |(log, lacks_ram): &mut (Vec<u8>, bool), bytes| {
                match log.try_reserve(bytes.len()) {
                    Ok(()) => log.extend_from_slice(bytes),
                    Err(_) => *lacks_ram = true,
                }
            })?,
        };
        if lacks_ram { fail(IoErrorKind::Other) } else { Ok(RamFile::new(bytes, None)) }
    }
}
