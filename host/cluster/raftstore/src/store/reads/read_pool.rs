//! The driver's side of the read pool. Without one, commands and reads of the log wait for the disk on the
//! store's thread.

use std::sync::Arc;

use nokv_db::{MemIndex, Vfs};

use crate::group::{ColdRead, ColdReadId, ReadPool};
use crate::store::Store;

impl<V: Vfs, I: MemIndex> Store<V, I> {
    /// Promises that the driver runs the jobs of [`Store::take_cold_reads`]. Call it once, before the first
    /// request.
    ///
    /// A command that reads more than `rows_max` rows is treated as if it had missed the cache. A simulator
    /// imitates a small cache with that; other drivers pass `u64::MAX`.
    pub fn enable_read_pool(&mut self, rows_max: u64) {
        let pool = ReadPool::new(Arc::new(self.db.clone()), self.options.evaluator.clone(), rows_max);
        self.resources.enable_read_pool(pool);
    }

    /// The watchdog with which the driver must register each read that may wait for the disk.
    pub const fn read_watch(&self) -> &super::read_watch::ReadWatch {
        &self.health.reads
    }

    /// Takes the new jobs. Call it after [`Store::work_on`], and report each job with
    /// [`Store::cold_read_ended`].
    pub fn take_cold_reads(&self) -> Vec<ColdRead> {
        self.resources.take_cold_reads()
    }

    /// Reports that a job has ended. The next [`Store::work_on`] retries its request.
    pub fn cold_read_ended(&mut self, id: ColdReadId) {
        if id == ColdReadId::of_log(id.region) {
            self.log_read_ended(id.region);
        } else if let Some(group) = self.groups.get_mut(&id.region) {
            group.cold_read_ended(id);
            // A hibernating leader has parked only reads.
            if self.run_queue.idle().contains_key(&id.region) {
                self.run_queue.schedule(id.region);
            } else {
                self.wake(id.region);
            }
        }
    }
}
