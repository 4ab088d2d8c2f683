//! A store on files that becomes a raw store. It is read as it is, and imported before the first write, one
//! key range at a time. The raw store has the keys below its import position, and the files have the others.
//!
//! | step of an import | a power cut after it leaves |
//! |---|---|
//! | a. unlink the tables below the position | a manifest whose missing tables no read needs |
//! | b. write the next key range, and repeat | a later position |
//! | c. unlink all files, atomically | a raw store |

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::panic::AssertUnwindSafe;

use nokv_formats::current;

use super::FileStore;
use super::files::Files;
use crate::engine::{RESERVE_FILE, TABLE_DIR, WAL_DIR};
use crate::error::Result;
use crate::manifest::replay::parse_name;
use crate::raw_store::{Cursor, Limits, Pair, RawStore};
use crate::store::internal::{ImportTarget, pairs};
use crate::store::paging;
use crate::sync::Mutex;
use crate::vfs::Vfs;

enum Phase<V: Vfs> {
    Copying { source: Box<Mutex<FileStore<V>>>, position: Vec<u8> },
    Copied,
    Done,
}

/// A raw store with an import in progress. It is unwind-safe, because a panic leaves only states that a power
/// failure could leave too.
struct Import<V: Vfs> {
    raw: Box<dyn ImportTarget>,
    files: AssertUnwindSafe<Files<V>>,
    phase: AssertUnwindSafe<Phase<V>>,
}

/// The store that consists of `raw` and the files in `dir`.
pub fn import<V: Vfs>(
    fs: &V,
    dir: &str,
    limits: Limits,
    raw: Box<dyn ImportTarget>,
) -> Result<Box<dyn RawStore>> {
    let phase = match raw.import_position()? {
        Some(position) => Phase::Copying {
            source: Box::new(Mutex::new(FileStore::open(fs, dir, limits, &position)?)),
            position,
        },
        None => Phase::Copied,
    };
    let files = AssertUnwindSafe(Files { fs: fs.clone(), dir: dir.into() });
    Ok(Box::new(Import { raw, files, phase: AssertUnwindSafe(phase) }))
}

impl<V: Vfs> Import<V> {
    /// Does steps a and b, or c. Returns false if the import is already complete.
    fn step(&mut self) -> Result<bool> {
        match &mut *self.phase {
            Phase::Copying { source, position } => {
                source.lock().forget_before(position)?;
                self.raw.import(&|start, visit| {
                    for pair in source.lock().scan(start, None)? {
                        let (key, value) = pair?;
                        if !visit(&key, &value) {
                            break;
                        }
                    }
                    Ok(())
                })?;

                match self.raw.import_position()? {
                    Some(next) => *position = next,
                    None => *self.phase = Phase::Copied,
                }
            }
            Phase::Copied => {
                let files = &self.files;
                files.remove(&files.dir, &|name| {
                    [current::NAME, "LOCK", RESERVE_FILE].contains(&name) || parse_name(name).is_some()
                })?;
                for name in &[WAL_DIR, TABLE_DIR] {
                    files.remove(&files.path(name), &|_| true)?;
                }
                self.raw.finish_import()?;
                *self.phase = Phase::Done;
            }
            Phase::Done => return Ok(false),
        }
        Ok(true)
    }
}

impl<V: Vfs> RawStore for Import<V> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match &*self.phase {
            Phase::Copying { source, position } if key >= &position[..] => source.lock().get(key),
            _ => self.raw.get(key),
        }
    }

    fn next(&self, cursor: &mut Cursor) -> Result<Option<Pair>> {
        let Phase::Copying { source, position } = &*self.phase else { return self.raw.next(cursor) };
        paging::next(cursor, &|start, end| {
            let page =
                paging::fill(&mut pairs(&*self.raw, start, Some(end.unwrap_or(position).min(position))))?;
            if page.is_empty() {
                paging::fill(&mut source.lock().scan(start.max(position), end)?)
            } else {
                Ok(page)
            }
        })
    }

    fn batch(&mut self, encoded: &[u8]) -> Result<()> {
        while self.step()? {}
        self.raw.batch(encoded)
    }

    fn maintain(&mut self) -> Result<bool> {
        Ok(self.step()? || self.raw.maintain()?)
    }
}
