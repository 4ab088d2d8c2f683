//! One snapshot of all Redis tables, for a dump. The first scan takes it, because the connection thread must
//! not wait.

use std::sync::Once;

use nokv_client::BlockingNet;
use nokv_db::Result;
use nokv_redis::store::backend::{Backend, Cursor, Table, View};

use crate::gateway::Gateway;

/// A snapshot of all Redis tables for a dump, which the first scan takes.
pub(crate) struct DumpView<N: BlockingNet> {
    /// The backend that pins the snapshot, so a dump may take longer than the GC lifetime.
    gateway: Gateway<N>,
    begun: Once,
}

impl<N: BlockingNet> DumpView<N> {
    /// Creates a view. `gateway` must be a standalone one that nothing else uses.
    pub(crate) fn new(gateway: Gateway<N>) -> Self {
        gateway.layout.follow_scans();
        Self { gateway, begun: Once::new() }
    }
}

impl<N: BlockingNet> View for DumpView<N> {
    fn check_complete(&self) -> nokv_redis::fail::Answer<()> {
        nokv_redis::internal::gateway::check_complete(self)
    }

    fn scan(&self, table: Table, lower: &[u8], upper: Option<&[u8]>) -> Result<Box<dyn Cursor>> {
        self.begun.call_once(|| {
            self.gateway.begin();
        });
        self.gateway.scan(table, lower, upper, false)
    }
}
