//! What a directory holds: a store, a database on files, or an interrupted export. Names are normalized.
//!
//! Releases 0.2.0 to 0.8.0 exported a store in place when `Db` opened it, and a chip may have stopped after
//! any step of that:
//!
//! | step | what a power cut after it has left |
//! |---|---|
//! | 1. write a database into the staging directory | the store; its next open removes that directory |
//! | 2. move the files into the store's directory, in one commit | the database; the next open or lock does steps 3 and 4 |
//! | 3. erase the store | the same |
//! | 4. remove the staging directory | the database |

use alloc::string::String;

use nokv_core::formats::current;
use nokv_core::formats::versions::FLASH_STORE;
use nokv_core::store::internal::{TABLE_DIR, WAL_DIR};
use nokv_core::vfs::{IoResult, join};

use super::Fault;
use super::block::BlockHeader;
use super::open::store_id;
use super::segment::Flash;
use crate::format::HEADER_BYTES;
use crate::names::{below, split};
use crate::pool::{HELD, STORE, USED};
use crate::shared::Shared;
use crate::survey::{read_header, repair_header};
use crate::volume::Volume;

pub(crate) const STAGING_NAME: &str = ".nokv-export";

fn staging_dir(name: &str) -> String {
    join(name, STAGING_NAME)
}

/// Returns the id of the store that owns `block`, or `None` if it has no valid store header.
fn owner(volume: &Shared<Volume>, block: u16) -> IoResult<Option<u32>> {
    match Flash::new(volume.clone()).header(block) {
        Err(Fault::Io(error)) => Err(error),
        header => Ok(header.ok().map(|header| header.store_id)),
    }
}

/// Whether the directory `name` holds a store that no export has replaced.
pub(crate) fn exists_on_volume(volume: &Shared<Volume>, name: &str) -> IoResult<bool> {
    let blocks = volume.lock().pool.blocks();
    for block in blocks {
        if owner(volume, block)? == Some(store_id(name)) {
            return Ok(!volume.lock().is_exported(name));
        }
    }
    Ok(false)
}

impl Volume {
    pub fn is_store_open(&self, name: &str) -> bool {
        self.stores.contains(&store_id(name))
    }

    /// Does the directory hold the files of a database?
    pub fn has_database(&self, name: &str) -> bool {
        let mut paths =
            self.entries.iter().filter(|entry| entry.has_name()).filter_map(|entry| below(&entry.path, name));
        paths.any(|path| path == current::NAME || [WAL_DIR, TABLE_DIR].contains(&split(path).0))
    }

    pub(super) fn has_staging(&self, name: &str) -> bool {
        self.find_directory(&staging_dir(name)).is_ok()
    }

    /// Whether an export has moved its files into place, and has not yet removed its staging directory.
    fn is_exported(&self, name: &str) -> bool {
        self.has_staging(name) && self.find_file(&join(name, current::NAME)).is_ok()
    }

    pub(super) fn remove_staging(&mut self, name: &str) -> IoResult<()> {
        let staging = staging_dir(name);
        for slot in 0..self.entries.len() {
            if self.entries[slot].has_name() && below(&self.entries[slot].path, &staging).is_some() {
                self.unlink(slot);
            }
        }
        self.commit()
    }
}

impl Shared<Volume> {
    /// Erases the store `name` if files have replaced it.
    pub(crate) fn finish_export(&self, name: &str) -> IoResult<()> {
        if !self.lock().is_exported(name) {
            return Ok(());
        }
        // ORDER: the files are stable before the store is erased.
        self.change(&mut Volume::commit)?;

        let id = store_id(name);
        let blocks = self.lock().pool.blocks();
        for block in blocks {
            self.change(&mut |Volume { chip, pool, .. }| {
                let mut header = read_header(chip, block)?;
                // Byte 4 of a header is its format version, which tells the blocks of stores from others.
                let is_intact = header.as_mut().and_then(repair_header).is_some();
                let must_erase = match header.filter(|bytes| is_intact && bytes[4] == FLASH_STORE) {
                    Some(bytes) => BlockHeader::decode(&bytes).store_id == id,
                    // A header whose erase was torn may be readable later.
                    None => {
                        (pool.has(block, STORE) || !pool.has(block, USED | HELD))
                            && !chip.is_blank(block, 0, HEADER_BYTES)?
                    }
                };
                if must_erase {
                    pool.erase(chip, block)?;
                    pool.clear(block, USED | STORE);
                }
                Ok(())
            })?;
        }

        self.lock().pool.reserves.remove(id);
        self.change(&mut |volume| volume.remove_staging(name))
    }
}
