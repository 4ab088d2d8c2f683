//! Connects the clients inside a node (its Redis gateway, lock resolver and gRPC services) to
//! the node's own store, without the network.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use nokv_client::Unreachable;
use nokv_client::internal::{LocalStore, Respond};
use nokv_proto::v1::{Request, Sender};
use nokv_raftstore::internal::LocalCalls;

use super::node::self_address;

pub(super) struct OwnStore {
    calls: LocalCalls,
    /// The address at which this process could connect to the store. Routes have the advertised address
    /// instead.
    address: String,
}

impl OwnStore {
    /// Returns the store that listens on `address`.
    pub fn shared(calls: &LocalCalls, address: SocketAddr) -> Arc<dyn LocalStore> {
        Arc::new(Self { calls: calls.clone(), address: self_address(address) })
    }
}

impl LocalStore for OwnStore {
    fn is_at(&self, address: &str) -> bool {
        address == self.address || address == self.calls.advertised()
    }

    fn sender(&self, request: &Request) -> Option<Sender> {
        self.calls.terms().sender(request)
    }

    fn serve(
        &self,
        requests: BoxStream<'static, Request>,
        respond: Respond,
    ) -> BoxFuture<'static, Unreachable> {
        let served = self.calls.serve(requests, respond);
        Box::pin(async move {
            match served {
                Ok(served) => Unreachable { sent: true, why: served.await.message().to_owned() },
                Err(refusal) => Unreachable { sent: false, why: refusal.message().to_owned() },
            }
        })
    }
}
