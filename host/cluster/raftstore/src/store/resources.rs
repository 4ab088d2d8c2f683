//! The memory budget and the read pool that all groups of a store share. The driver sets them before the
//! first request.

use std::sync::Arc;

use crate::group::coprocessor::CacheMemory;
use crate::group::{ColdRead, Group, ReadPool};
use crate::memory::RaftMemory;

#[derive(Default)]
pub(super) struct Resources {
    memory: RaftMemory,
    cache_memory: CacheMemory,
    read_pool: Option<Arc<ReadPool>>,
}

impl Resources {
    pub fn limit_memory(&mut self, memory: RaftMemory) {
        self.memory = memory;
        self.cache_memory = CacheMemory::new(memory.cache_bytes());
    }

    /// Sets the read pool, unless there is one.
    pub fn enable_read_pool(&mut self, pool: ReadPool) {
        self.read_pool.get_or_insert(Arc::new(pool));
    }

    /// Gives a group access to the resources. Call it before each command.
    pub fn lend_to(&self, group: &mut Group) {
        group.cache().share(&self.cache_memory);
        group.limit_message_bus(self.memory);
        group.use_read_pool(self.read_pool.as_ref());
    }

    /// Whether any leader cache holds memory.
    pub fn has_cached(&self) -> bool {
        self.cache_memory.used() > 0
    }

    pub fn read_pool(&self) -> Option<&ReadPool> {
        self.read_pool.as_deref()
    }

    pub fn take_cold_reads(&self) -> Vec<ColdRead> {
        self.read_pool.as_ref().map(|pool| std::mem::take(&mut *pool.jobs())).unwrap_or_default()
    }
}
