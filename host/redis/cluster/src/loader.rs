//! A gateway as a [`Loader`], whose commits may depend on a fence.

use std::sync::Arc;

use nokv_client::BlockingNet;
use nokv_core::formats::redis::Kind;
use nokv_db::{Error, Result};
use nokv_redis::internal::Later;
use nokv_redis::internal::gateway::{Bus, BusEvent, Loader, Transaction};
use nokv_redis::rdb::Element;
use nokv_redis::store::backend::{Backend, Conditions, Table};

use crate::admission;
use crate::gateway::Gateway;

impl<N: BlockingNet> Gateway<N> {
    /// Returns `unchanged` with the condition of the fence, or `None` without a fence.
    pub(crate) fn fenced(&self, unchanged: &Conditions) -> Result<Option<Conditions>> {
        let Some(fence) = &self.fence else { return Ok(None) };
        if self.get(Table::System, fence.key)?.is_none_or(|row| row.value[..] != fence.value[..]) {
            let why = "REPLICAOF, another gateway or another import has taken over";
            return Err(Error::Unavailable(why.to_owned()));
        }
        let mut conditions = unchanged.clone();
        conditions.push(Table::System, fence.key, self.seq());
        Ok(Some(conditions))
    }
}

impl<N: BlockingNet> Loader for Gateway<N> {
    fn transaction(&self) -> Result<Arc<dyn Transaction>> {
        let shared = &self.shared;
        let deadline_ms = shared.now_ms() + shared.cluster().deadline_ms();
        let begun =
            self.reader.wait(async { shared.snapshots.begin(Vec::new(), None, deadline_ms, None).await })?;

        let transaction = Self::of(shared.clone(), begun, None, deadline_ms);
        Ok(Arc::new(transaction.into_loader(self.fence.clone())))
    }

    fn announce(&self, version: u64) -> Result<()> {
        self.reader.wait(self.shared.cluster().announce(version))?;
        self.shared.event_bus.publish(BusEvent::StateChanged);
        Ok(())
    }

    fn check_key(&self, space: u8, name: &[u8]) -> std::result::Result<usize, String> {
        admission::check_key(space, name)
    }

    fn check_element(
        &self,
        key_bytes: usize,
        kind: Kind,
        element: &Element<'_>,
    ) -> std::result::Result<(), String> {
        admission::check_element(key_bytes, kind, element)
    }

    fn wait(&self, work: Later<()>) {
        self.shared.cluster().net().block_on(work);
    }
}
