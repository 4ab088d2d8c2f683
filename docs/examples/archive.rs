//! A text file as a database, without `std` or threads. Each paragraph is a row, whose key is its number.

extern crate alloc;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use nokv_core::engine::{Engine, EngineOptions, Environment};
use nokv_core::formats::CfId;
use nokv_core::write::WriteBatch;
use nokv_core::{Clock, Result, Vfs};
use nokv_index_skiplist::Skiplist;

/// A longer paragraph takes several rows.
const ROW_BYTES_MAX: usize = 64 << 10;

pub struct Archive<V: Vfs>(Arc<Engine<V, Skiplist>>);

impl<V: Vfs> Archive<V> {
    /// Opens or creates the database. A new one stores `random_id`, which tells its files from those of any
    /// other.
    pub fn open(fs: V, clock: Arc<dyn Clock>, random_id: u64) -> Result<Self> {
        let options = EngineOptions::new((), random_id); // the skiplist has no settings
        Engine::open(fs, "archive", options, Environment::new(clock)).map(Self)
    }

    /// Replaces the rows one by one. Each is durable before the next.
    pub fn import(&self, mut text: &[u8]) -> Result<()> {
        let mut batch = WriteBatch::new();
        let mut number = 0u32;
        while !text.is_empty() {
            let window = &text[..text.len().min(ROW_BYTES_MAX)];
            let len = window.windows(2).position(|pair| pair == b"\n\n").map_or(window.len(), |at| at + 2);
            batch.put(CfId::DEFAULT, number.to_be_bytes(), &text[..len])?;
            self.0.write(&batch)?;

            batch.clear();
            text = &text[len..];
            number += 1;
        }
        // The rest of a longer text.
        batch.del_range(CfId::DEFAULT, number.to_be_bytes()..u32::MAX.to_be_bytes())?;
        self.0.write(&batch).map(drop)
    }

    pub fn export(&self) -> Result<Vec<u8>> {
        let mut text = Vec::new();
        for row in self.0.range(CfId::DEFAULT, ..)? {
            text.extend_from_slice(&row?.1);
        }
        Ok(text)
    }

    /// Call it when the device has time. Returns how long it may then sleep.
    pub fn maintain(&self) -> Result<Duration> {
        while let Some(work) = self.0.next_work(false) {
            self.0.run_work(work)?;
        }
        Ok(self.0.time_until_work())
    }

    pub fn close(self) -> Result<()> {
        self.0.close()
    }
}
