//! Runs the [clients of the gRPC API](crate::api_clients) under fault injection. Each simulated node is a
//! [`KvService`] on a client of its own.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::unfold;
use nokv_client::internal::{Access, Caller, KvService};
use nokv_client::{BoxedTask, Net};
use nokv_proto::api::{
    CommitRequest, CommitResponse, GetRequest, GetResponse, ScanRequest, ScanResponse, WatchRequest,
};
use nokv_proto::tonic::Status;
use nokv_raftstore::group::coprocessor::Evaluator;

use super::client::Appender;
use super::{Failure, Part, Plan, Report, Workload, WorkloadContext, options};
use crate::api_clients::{self, Nodes, Responses};
use crate::clients::SimNet;

const CALL_MS: u64 = 3000;

/// A caller with all rights.
#[derive(Debug)]
pub struct Anybody;

impl Caller for Anybody {
    fn require_key(&self, _: Access, _: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn require_range(&self, _: Access, _: &[u8], _: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn charge(&self, _: usize) {}
}

struct Services {
    context: WorkloadContext,
    services: [KvService<SimNet>; 3],
}

impl Services {
    fn any(&self) -> &KvService<SimNet> {
        &self.services[self.context.net.random() as usize % self.services.len()]
    }
}

impl Nodes for Services {
    /// Several times the GC lifetime of [`Part::ShortHistory`].
    const LATE_MS: u64 = 20_000;

    fn net(&self) -> &impl Net {
        &self.context.net
    }

    fn is_over(&self) -> bool {
        self.context.is_over()
    }

    fn count(&self, what: &str) {
        match what {
            "operations" => self.context.count_operation(),
            _ => self.context.count(&format!("api: {what}"), 1),
        }
    }

    async fn get(&self, request: GetRequest) -> Result<GetResponse, Status> {
        self.any().get(&request, Arc::new(Anybody), CALL_MS).await
    }

    async fn scan(&self, request: ScanRequest) -> Result<ScanResponse, Status> {
        self.any().scan(&request, Arc::new(Anybody), CALL_MS).await
    }

    async fn commit(&self, request: CommitRequest) -> Result<CommitResponse, Status> {
        let net = &self.context.net;
        if !net.random().is_multiple_of(40) {
            return self.any().commit(&request, Arc::new(Anybody), CALL_MS).await;
        }
        // This node dies in the middle of a two-phase commit.
        let dying = KvService::new(net.dying_after(1 + net.random() % 3).client(options()));
        dying.commit(&request, Arc::new(Anybody), CALL_MS / 10).await
    }

    async fn watch(&self, request: WatchRequest) -> Result<Responses, Status> {
        let watching = self.any().watch(&request, Arc::new(Anybody)).await?;
        Ok(unfold(watching, async |mut watching| Some((watching.next().await, watching))).boxed())
    }
}

struct ApiWorkload;

impl Workload for ApiWorkload {
    fn evaluator(&self) -> Arc<dyn Evaluator> {
        Arc::new(Appender)
    }

    fn work(&self, context: WorkloadContext) -> BoxedTask {
        let services = std::array::from_fn(|_| KvService::new(context.net.client(options())));
        Box::pin(async move {
            if let Err(what) = api_clients::run(Services { context: context.clone(), services }).await {
                context.fail("the history of the API is wrong", what);
            }
        })
    }
}

impl Plan {
    /// Runs the simulation with clients of the gRPC API, in place of the built-in lists.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub fn run_through_api(&self) -> Result<Report, Failure> {
        let mut plan = self.clone();
        plan.parts.retain(|part| *part != Part::Lists);
        plan.run_with(&ApiWorkload)
    }
}
