//! The store behind [`nokv_core::Store`], on a chip that it shares with files and other stores.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::Cell;
use core::panic::AssertUnwindSafe;

use nokv_core::error::IoContext;
use nokv_core::raw_store::{Cursor, Limits, Pair, RawStore};
use nokv_core::store::internal::{ImportTarget, Source, import};
use nokv_core::vfs::{IoErrorKind, IoResult, join};
use nokv_core::{Error, Result};

use super::open::store_id;
use super::segment::Device;
use super::{Fault, Tree};
use crate::FlashVfs;
use crate::chip::{Chip, Driver};
use crate::entry::Kind;
use crate::journal::Journal;
use crate::names::{below, normalize};
use crate::pool::{AVOIDED, HELD, NEWER, Pool, Prefer, STORE, USED};
use crate::shared::Shared;
use crate::volume::Volume;

/// The file by which a database on files locks its directory.
pub(crate) const LOCK_NAME: &str = "LOCK";

impl Device for Shared<Volume> {
    type Driver = dyn Driver + Send;

    fn with<T>(&self, work: impl FnOnce(&mut Chip, &mut Pool) -> T) -> T {
        let volume = &mut *self.lock();
        work(&mut volume.chip, &mut volume.pool)
    }

    fn available(&self) -> usize {
        let volume = self.lock();
        if volume.has_files() { volume.unclaimed() } else { volume.pool.free() }
    }

    fn on_loan(&self, id: u32) -> usize {
        let volume = self.lock();
        usize::from(volume.has_files()) + volume.merge_reserve(&|dir| store_id(dir) == id)
    }

    fn take(&self, prefer: Prefer) -> IoResult<u16> {
        let mut block = 0;
        self.change(&mut |volume| {
            // A store moves its own cold blocks, within its bound of erases.
            let moves_allowed = volume.moves_allowed;
            block = volume.take_block(prefer)?;
            volume.moves_allowed = moves_allowed;
            Ok(())
        })?;
        Ok(block)
    }
}

/// An open store on a shared volume. It is unwind-safe: no panic leaves the chip in a state that a power cut
/// could not.
struct Mounted {
    tree: AssertUnwindSafe<Tree<Shared<Volume>>>,
    name: String,
}

/// Opens or creates a store. It imports the files of a database in `dir`.
pub(crate) fn open_on_volume(files: &FlashVfs, dir: &str, limits: Limits) -> Result<Box<dyn RawStore>> {
    let store = Mounted::open(&files.shared, dir, limits)?;
    if store.tree.is_importing { import(files, dir, limits, store) } else { Ok(store) }
}

impl Mounted {
    fn open(shared: &Shared<Volume>, dir: &str, limits: Limits) -> Result<Box<Self>> {
        let name = normalize(dir).at("open", dir)?;
        let id = store_id(&name);
        let has_files = {
            let volume = &mut *shared.lock();
            if volume.is_store_open(&name)
                || volume.find_file(&join(&name, LOCK_NAME)).is_ok_and(|slot| volume.entries[slot].is_locked)
            {
                return Err(Error::Locked { file: dir.into(), pid: None });
            }
            if let Err(error) = volume.find_directory(&name)
                && error.kind != IoErrorKind::NotFound
            {
                return Err(Error::io("open", dir, error));
            }
            volume.stores.push(id);
            volume.has_database(&name)
        };

        let mut store =
            Box::new(Self { tree: AssertUnwindSafe(Tree::new(shared.clone(), id, limits)), name });
        shared.finish_export(&store.name).at("open", dir)?;
        store.tree.open(has_files)?;
        if !has_files && shared.lock().has_staging(&store.name) {
            store.abort_export()?;
        }
        Ok(store)
    }

    /// Removes the files of an incomplete export, and the journal if nothing else needs it.
    fn abort_export(&mut self) -> Result<()> {
        let volume = &self.tree.flash.device;
        let name = &self.name;
        if !volume.lock().has_files() {
            return Ok(());
        }
        volume.change(&mut |volume| volume.remove_staging(name)).at("unlink", name)?;
        self.finish_import()
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        self.tree.flash.device.lock().stores.retain(|id| *id != self.tree.id);
    }
}

impl Volume {
    /// Voids the journal if it has only the directories of the store `name`. The next header of a store makes
    /// that durable.
    fn drop_journal(&mut self, name: &str) -> bool {
        let is_unused = self.entries.iter().all(|entry| match entry.kind {
            Kind::Directory => below(&entry.path, name).or(below(name, &entry.path)).is_some(),
            kind => kind == Kind::Vacant,
        });
        if is_unused {
            // One more, as at a mount: an unreadable header may have the next generation.
            self.pool.journal_floor = self.journal.header.generation.saturating_add(1);
            for block in self.pool.blocks() {
                if !self.pool.has(block, STORE) {
                    self.pool.clear(block, USED | HELD | NEWER);
                }
            }
            for block in self.journal.header.blocks() {
                self.pool.set(*block, AVOIDED);
            }
            self.entries = Vec::new();
            self.journal = Journal::default();
            self.journal.header.generation = self.pool.journal_floor;
        }
        is_unused
    }
}

impl RawStore for Mounted {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.tree.get(key)?)
    }

    fn next(&self, cursor: &mut Cursor) -> Result<Option<Pair>> {
        Ok(self.tree.next(cursor)?)
    }

    fn batch(&mut self, encoded: &[u8]) -> Result<()> {
        self.tree.change(|tree| tree.write(encoded))
    }

    fn maintain(&mut self) -> Result<bool> {
        self.tree.change(Tree::maintain)
    }
}

impl ImportTarget for Mounted {
    fn import_position(&self) -> Result<Option<Vec<u8>>> {
        Ok(match self.tree.leaves.last() {
            _ if !self.tree.is_importing => None,
            Some(leaf) => self.tree.bounds(leaf.segment.head)?.high,
            None => Some(Vec::new()),
        })
    }

    fn import(&mut self, source: &Source<'_>) -> Result<()> {
        let Some(low) = self.import_position()? else { return Ok(()) };
        let cause = Cell::new(None);
        let buffers = self.tree.buffers;
        let checked: &super::pack::Source<'_> = &|start, visit| {
            let mut fits = true;
            let visited = source(start, &mut |key, value| {
                fits = key.len() <= buffers.key_bytes && buffers.holds(key.len() + value.len());
                fits && visit(key, value)
            });
            visited.map_err(|error| cause.set(Some(error))).map_err(|()| Fault::Damaged(0))?;
            if fits { Ok(()) } else { Err(Fault::NoMemory) }
        };
        self.tree.change(|tree| tree.extend(checked, &low)).map_err(|error| cause.take().unwrap_or(error))
    }

    fn finish_import(&mut self) -> Result<()> {
        let name = &self.name;
        self.tree.change(|tree| {
            tree.flash
                .device
                .change(&mut |volume| if volume.drop_journal(name) { Ok(()) } else { volume.commit() })?;
            tree.is_importing = false;
            tree.refresh(0, Prefer::LeastWorn).map(drop)
        })
    }
}
