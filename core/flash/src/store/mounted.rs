//! The store behind [`nokv_core::Store`], on a chip that it shares with files and other stores.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::Cell;
use core::panic::AssertUnwindSafe;

use nokv_core::error::IoContext;
use nokv_core::store::Batch;
use nokv_core::store::internal::{Cursor, Limits, Pair, RawStore, Source, encoded};
use nokv_core::vfs::{IoErrorKind, IoResult, join};
use nokv_core::{Error, Result};

use super::open::store_id;
use super::segment::{Device, Flash};
use super::{Fault, Tree};
use crate::chip::{Chip, Driver};
use crate::entry::Kind;
use crate::journal::Journal;
use crate::names::{fail, normalize};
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
        if volume.has_files() { volume.available() } else { volume.pool.free() }
    }

    fn take(&self, prefer: Prefer) -> IoResult<u16> {
        let mut block = 0;
        self.change(&mut |volume| {
            volume.settle()?;
            // A store moves its own cold blocks, within its bound of erases.
            let moves_allowed = volume.moves_allowed;
            block = volume.take_block(prefer)?;
            volume.moves_allowed = moves_allowed;
            Ok(())
        })?;
        Ok(block)
    }
}

/// No panic leaves the chip in a state that a power cut could not.
struct Mounted {
    tree: AssertUnwindSafe<Tree<Shared<Volume>>>,
    name: String,
}

pub(crate) fn open_on_volume(
    volume: Shared<Volume>,
    dir: &str,
    limits: Limits,
    has_files: bool,
) -> Result<Box<dyn RawStore>> {
    let name = normalize(dir).at("open", dir)?;
    let id = store_id(&name);
    {
        let volume = &mut *volume.lock();
        let lock = normalize(&join(&name, LOCK_NAME)).and_then(|path| volume.find_file(&path));
        if volume.stores.contains(&id) || lock.is_ok_and(|slot| volume.entries[slot].is_locked) {
            return Err(Error::Locked { file: dir.into(), pid: None });
        }
        volume.stores.push(id);
    }
    let mut store = Box::new(Mounted { tree: AssertUnwindSafe(Tree::new(volume, id, limits)), name });
    store.tree.open(has_files)?;
    Ok(store)
}

pub(crate) fn exists_on_volume(volume: &Shared<Volume>, dir: &str) -> bool {
    let (flash, id) = (Flash::new(volume.clone()), normalize(dir).ok().map(|name| store_id(&name)));
    (0..flash.geometry.blocks as u16)
        .any(|block| flash.header(block).is_ok_and(|header| Some(header.store_id) == id))
}

/// Fails if a store has the normalized name `dir`. A database on files would miss its keys, or write beside its import.
pub(crate) fn check_unclaimed(volume: &Shared<Volume>, dir: &str) -> IoResult<()> {
    if volume.lock().stores.contains(&store_id(dir)) {
        return fail(IoErrorKind::WouldBlock);
    }
    if exists_on_volume(volume, dir) { fail(IoErrorKind::Unsupported) } else { Ok(()) }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        self.tree.flash.device.lock().stores.retain(|id| *id != self.tree.id);
    }
}

impl Volume {
    /// Voids the journal if it has only the directories of the store `name`. The next header of a store makes that durable.
    fn drop_journal(&mut self, name: &str) -> bool {
        let is_below = |path: &str, dir: &str| {
            dir.is_empty() || path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'))
        };
        let is_unused = self.entries.iter().all(|entry| match entry.kind {
            Kind::Directory => {
                *entry.path == *name || is_below(&entry.path, name) || is_below(name, &entry.path)
            }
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
            self.journal.header.blocks().iter().for_each(|block| self.pool.set(*block, AVOIDED));
            (self.entries, self.journal) = (Vec::new(), Journal::default());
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

    fn batch(&mut self, batch: &Batch) -> Result<()> {
        self.tree.change(|tree| tree.write(encoded(batch)))
    }

    fn maintain(&mut self) -> Result<bool> {
        self.tree.change(Tree::maintain)
    }

    fn import_position(&self) -> Result<Option<Vec<u8>>> {
        Ok(match self.tree.leaves.last() {
            _ if !self.tree.is_importing => None,
            Some(leaf) => self.tree.bounds(leaf.segment.head)?.high,
            None => Some(Vec::new()),
        })
    }

    fn import(&mut self, source: &Source<'_>) -> Result<()> {
        let Some(low) = self.import_position()? else { return Ok(()) };
        let (cause, buffers) = (Cell::new(None), self.tree.buffers);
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
