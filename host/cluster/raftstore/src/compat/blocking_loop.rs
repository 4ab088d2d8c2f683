//! The former way to drive a store: `step`, `work`, `persist` and `finish` on one thread, which waits for
//! each sync.

use nokv_db::{MemIndex, Result, Vfs};

use crate::group::Now;
use crate::group::reads::confirm::ReadIndexBy;
use crate::store::stages::workers::Inline;
use crate::store::{Outbox, Store};

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Runs every group with pending work on the calling thread: queues its log records, and emits the
    /// messages that need not wait for the sync.
    ///
    /// # Errors
    /// Any error is fatal: the driver must drop the store.
    #[deprecated(note = "this loop blocks on every sync; run the store with `server::Server`")]
    pub fn work(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        self.run_raft_stage(&mut Inline, ReadIndexBy::Region, now, out)?;
        self.seal_log_batch(now, out);
        Ok(())
    }

    /// Writes this iteration's log records on the calling thread and makes them durable with one sync.
    /// Returns false if the disk is full; the driver must then do nothing but retry until it returns true.
    ///
    /// # Errors
    /// Any error is fatal, because it is unknown which records reached the disk.
    #[deprecated(note = "this loop blocks on every sync; run the store with `server::Server`")]
    pub fn persist(&mut self) -> Result<bool> {
        let db = self.db().clone();
        if let Some(batch) = self.sealed_log_batch()
            && !batch.write(&db)?
        {
            return Ok(false);
        }
        if let Some(batch) = self.take_log_batch() {
            self.on_log_written(batch);
        }
        Ok(true)
    }

    /// Completes an iteration after [`Store::persist`]: sends the remaining messages, applies committed
    /// entries and emits replies.
    ///
    /// # Errors
    /// Any error is fatal: the driver must drop the store.
    #[deprecated(note = "this loop blocks on every sync; run the store with `server::Server`")]
    pub fn finish(&mut self, now: Now, out: &mut Outbox<V, I>) -> Result<()> {
        self.on_synced(now);
        self.run_raft_stage(&mut Inline, ReadIndexBy::Region, now, out)?;
        self.apply_on(&mut Inline, now, out)
    }
}
