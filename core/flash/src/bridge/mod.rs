//! A store for callers that know only files.
//!
//! | caller | gets |
//! |---|---|
//! | `Store` on a wrapper | the store itself, through the device file of [`channel`] |
//! | a reader, such as a read-only `Db` | the files of a database, computed from the closed store (`view.rs`) |
//! | a writer, which locks the directory | real files in place of the store (`export.rs`) |

#[cfg(target_has_atomic = "ptr")]
pub(crate) mod export;
mod ram_file;
#[cfg(target_has_atomic = "ptr")]
pub(crate) mod view;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use nokv_core::store::channel::{self, Server};
use nokv_core::vfs::{DirEntry, IoResult};

pub(crate) use ram_file::RamFile;

use crate::files::Files;
use crate::names::normalize;
use crate::store::{exists_on_volume, open_on_volume};

fn directory(name: &str) -> DirEntry {
    DirEntry { name: name.into(), size: 0, is_dir: true, links: 1 }
}

/// If `path` is a device file: the name of its store, and whether that exists.
fn device(files: &Files, path: &str) -> IoResult<Option<(String, bool)>> {
    let Some(dir) = path.strip_suffix(channel::PATH).filter(|dir| dir.is_empty() || dir.ends_with('/'))
    else {
        return Ok(None);
    };
    let name = normalize(dir)?;
    let exists = exists_on_volume(&files.shared, &name)?;
    Ok((exists || !files.shared.lock().has_database(&name)).then_some((name, exists)))
}

pub(crate) fn list_device(files: &Files, path: &str) -> IoResult<Option<Vec<DirEntry>>> {
    Ok(device(files, path)?
        .map(|(_, exists)| vec![directory(if exists { channel::EXISTING } else { channel::NEW })]))
}

pub(crate) fn open_device(files: &Files, path: &str, creates: bool) -> IoResult<Option<RamFile>> {
    Ok(device(files, path)?.filter(|(_, exists)| creates != *exists).map(|(name, _)| {
        let files = files.clone();
        RamFile::new(
            Vec::new(),
            Some(Server::new(creates, Box::new(move |limits| open_on_volume(&files, &name, limits)))),
        )
    }))
}
