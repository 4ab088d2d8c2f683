//! The service `nokv.v1.Store`.

use std::sync::Arc;

use nokv_db::{MemIndex, Vfs};
use nokv_net::{Call, Serving};
use nokv_proto::tonic::Status;
use nokv_proto::v1::{PartialSnapshot, RaftBatch, Received, store_server};

use super::calls::Calls;
use super::input::{Input, Inputs};
use super::messages::{RawMessage, not_unary, send};
use super::transfer::{Parts, check_cluster};
use super::validate;
use crate::limits;
use crate::store::Event;

/// Implements the gRPC service `nokv.v1.Store`.
pub(super) struct Service<V: Vfs, I: MemIndex> {
    pub inputs: Inputs,
    pub parts: Arc<Parts<V, I>>,
    pub calls: Arc<Calls<V, I>>,
}

impl<V: Vfs, I: MemIndex> nokv_net::Service for Service<V, I> {
    fn name(&self) -> &'static str {
        store_server::SERVICE_NAME
    }

    fn message_bytes_max(&self) -> usize {
        limits::MESSAGE_BYTES_MAX
    }

    fn serve<'a>(&'a self, method: &str, call: &'a Call) -> Option<Serving<'a>> {
        Some(match method {
            "Calls" => Box::pin(self.calls.serve(call)),
            "Raft" => Box::pin(self.raft(call)),
            "Transfer" => Box::pin(self.snapshot(call)),
            "Resume" => Box::pin(self.resume(call)),
            _ => return None,
        })
    }
}

impl<V: Vfs, I: MemIndex> Service<V, I> {
    async fn raft(&self, call: &Call) -> Result<(), Status> {
        call.require_store()?;
        while let Some(raw) = RawMessage::next(call, limits::BATCH_LISTS_BYTES_MAX).await? {
            let quota = self.inputs.messages.take(raw.weight()).await;
            let (batch, held) = raw.decode::<RaftBatch>()?;
            let own = self.inputs.cluster();
            // Cluster id 0 is allowed: a store that has not joined a cluster may announce its address.
            if batch.to_store != self.inputs.store() || (own != 0 && ![0, own].contains(&batch.cluster)) {
                return Err(Status::failed_precondition(
                    "the Raft batch is addressed to another node or cluster",
                ));
            }
            validate::check(&batch).map_err(Status::invalid_argument)?;
            if !self.inputs.send(Input::Event(Event::Raft(batch), Some((quota, held)))) {
                return Err(Status::unavailable("the node has stopped"));
            }
            // Let the thread's other tasks run during a long series of batches.
            tokio::task::coop::consume_budget().await;
        }
        send(call, &Received {})
    }

    async fn resume(&self, call: &Call) -> Result<(), Status> {
        call.require_store()?;
        let (wanted, _held) =
            RawMessage::next(call, 0).await?.ok_or_else(not_unary)?.decode::<PartialSnapshot>()?;
        check_cluster(&self.inputs, wanted.cluster)?;
        send(call, &self.parts.clone().suspend(wanted.region).await?)
    }

    /// Receives a snapshot. Acknowledges the last chunk once the file is durable, and every
    /// other chunk once it is written.
    async fn snapshot(&self, call: &Call) -> Result<(), Status> {
        call.require_store()?;
        call.accept()?;
        while !self.parts.clone().take(&self.inputs, call).await? {
            send(call, &Received {})?;
            call.drained().await?;
        }
        send(call, &Received {})
    }
}
