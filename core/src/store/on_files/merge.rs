//! Merges the memtable and sorted tables into one sequence of keys, for scans and for background work.

use alloc::vec::Vec;

use nokv_formats::TableId;

use super::files::Files;
use super::manifest::{Table, Tree};
use super::memtable::{Entry, Memtable};
use super::table::{Cursor, TableFile};
use crate::error::Result;
use crate::vfs::{Vfs, VfsFile};

/// Disjoint tables in key order, of which one is open.
struct Source<F> {
    /// `None` at the end.
    cursor: Option<Cursor<F>>,
    /// The tables that follow, the next one last.
    rest: Vec<TableId>,
}

impl<F: VfsFile> Source<F> {
    fn current(&self) -> Option<(&[u8], Option<&[u8]>)> {
        self.cursor.as_ref()?.current()
    }

    /// Opens further tables until the cursor is on a key.
    fn open_until_valid<V: Vfs<File = F>>(&mut self, files: &Files<V>, start: &[u8]) -> Result<()> {
        while self.current().is_none() {
            self.cursor = None;
            let Some(id) = self.rest.pop() else { break };
            self.cursor = Some(Cursor::new(TableFile::open(files, id)?, start)?);
        }
        Ok(())
    }
}

/// The newest entry of each key. After an error it must not be used.
pub(super) struct Merge<'a, V: Vfs> {
    files: &'a Files<V>,
    memory: &'a [Entry],
    /// Newest first, and older than `memory`.
    sources: Vec<Source<V::File>>,
    key: Vec<u8>,
}

impl<'a, V: Vfs> Merge<'a, V> {
    /// Merges `memory` with the keys of `runs` from `start` on, and has space for one [`Merge::push`].
    pub fn new(files: &'a Files<V>, memory: &'a [Entry], runs: &[Table], start: &[u8]) -> Result<Self> {
        let mut merge = Self { files, memory, sources: Vec::with_capacity(runs.len() + 1), key: Vec::new() };
        for run in runs.chunks(1) {
            merge.push(run, start)?;
        }
        Ok(merge)
    }

    /// Adds disjoint, sorted tables as the oldest source.
    pub fn push(&mut self, tables: &[Table], start: &[u8]) -> Result<()> {
        let mut source = Source { cursor: None, rest: tables.iter().rev().map(|table| table.id).collect() };
        source.open_until_valid(self.files, start)?;
        self.sources.push(source);
        Ok(())
    }

    /// Removes the oldest source.
    pub fn pop(&mut self) {
        self.sources.pop();
    }

    /// The smallest key, and its value unless it is deleted.
    pub fn current(&self) -> Option<(&[u8], Option<&[u8]>)> {
        let mut best = self.memory.first().map(|entry| (entry.key(), entry.value()));
        for entry in self.sources.iter().filter_map(Source::current) {
            if best.is_none_or(|(key, _)| entry.0 < key) {
                best = Some(entry);
            }
        }
        best
    }

    /// Moves every source past the current key.
    pub fn advance(&mut self) -> Result<()> {
        let mut key = core::mem::take(&mut self.key);
        key.clear();
        key.extend_from_slice(self.current().map_or(&[], |(key, _)| key));
        if let [first, rest @ ..] = self.memory
            && first.key() == key
        {
            self.memory = rest;
        }
        for source in &mut self.sources {
            if let Some(cursor) = &mut source.cursor
                && cursor.current().is_some_and(|(other, _)| other == key)
            {
                cursor.advance()?;
                source.open_until_valid(self.files, &[])?;
            }
        }
        self.key = key;
        Ok(())
    }
}

/// The keys and values of a range.
pub(crate) struct Scan<'a, V: Vfs> {
    /// `None` after the end or an error.
    merge: Option<Merge<'a, V>>,
    end: Option<Vec<u8>>,
    /// Whether the current key has been returned. The merge advances only when the next one is asked for.
    is_yielded: bool,
}

impl<'a, V: Vfs> Scan<'a, V> {
    pub(super) fn new(
        files: &'a Files<V>,
        memtable: &'a Memtable,
        tree: &Tree,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Result<Self> {
        let mut merge = Merge::new(files, memtable.entries_from(start), &tree.runs, start)?;
        merge.push(tree.base_from(start), start)?;
        Ok(Self { merge: Some(merge), end: end.map(<[u8]>::to_vec), is_yielded: false })
    }

    fn step(&mut self) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        let Some(mut merge) = self.merge.take() else { return Ok(None) };
        loop {
            if core::mem::replace(&mut self.is_yielded, true) {
                merge.advance()?;
            }
            match merge.current().filter(|(key, _)| self.end.as_deref().is_none_or(|end| *key < end)) {
                None => return Ok(None),
                Some((_, None)) => {}
                Some((key, Some(value))) => {
                    let pair = (key.to_vec(), value.to_vec());
                    self.merge = Some(merge);
                    return Ok(Some(pair));
                }
            }
        }
    }
}

impl<V: Vfs> Iterator for Scan<'_, V> {
    type Item = Result<(Vec<u8>, Vec<u8>)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}
