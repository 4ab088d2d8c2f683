//! The store's state that groups and workers may read.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_db::{Db, MemIndex, Vfs};
use nokv_proto::v1::Fence;

use super::StoreOptions;
use super::disk::health::Health;
use crate::group::{Now, StoreContext};
use crate::recent_writes::RecentWrites;

/// The store-wide state that groups read. Unlike a [`StoreContext`], it can be shared between threads.
pub(super) struct Shared<'a, V: Vfs, I: MemIndex> {
    pub db: &'a Db<V, I>,
    pub options: &'a StoreOptions,
    pub health: &'a Health,
    pub heard: &'a BTreeMap<u64, Now>,
    pub now: Now,
    pub time_limit: u64,
    pub fence: &'a Fence,
    pub recent_writes: &'a Arc<RecentWrites>,
    pub cluster_version: u32,
    pub log_stalls: bool,
}

impl<'a, V: Vfs, I: MemIndex> Shared<'a, V, I> {
    pub fn context(&self) -> StoreContext<'a> {
        StoreContext {
            now: self.now,
            time_limit: self.time_limit,
            fence: self.fence,
            recent_writes: self.recent_writes,
            level: self.cluster_version,
            log_stalls: self.log_stalls,
            full: &self.health.full,
            heard: self.heard,
            data: self.db,
            evaluator: self.options.evaluator.as_deref(),
            history_ms: self.options.history_ms,
        }
    }
}
