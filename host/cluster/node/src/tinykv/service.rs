//! The service `pb.TinyKv`: request validation, admission and dispatch to the handlers.

use nokv_net::Level::{Read, Write};
use nokv_net::{Call, Caller, Serving};
use nokv_proto::pb::tiny_kv_server::SERVICE_NAME;
use nokv_proto::pb::{
    BatchGetResponse, Context, KvBatchGetRequest, KvBatchGetResponse, KvBatchRollbackRequest,
    KvBatchRollbackResponse, KvCheckTxnStatusRequest, KvCheckTxnStatusResponse, KvCommitRequest,
    KvCommitResponse, KvGetRequest, KvGetResponse, KvPrewriteRequest, KvPrewriteResponse,
    KvResolveLockRequest, KvResolveLockResponse, KvScanRequest, KvScanResponse, RegionError,
};
use nokv_proto::tonic::Status;
use nokv_proto::{Bytes, pb};

use super::errors::{RequestError, RequestResult};
use super::local_store::LocalStore;
use super::unary;

/// The gRPC service `pb.TinyKv`.
pub struct Service(pub LocalStore);

/// Checks that a request has both a region context and a body.
fn parts<T>(context: Option<Context>, request: Option<T>) -> Result<(Context, T), Status> {
    let context = context.filter(|context| context.region_id != 0);
    let context = context.ok_or_else(|| Status::invalid_argument("the request has no region id"))?;
    let request = request.ok_or_else(|| Status::invalid_argument("the request is empty"))?;
    Ok((context, request))
}

/// Splits a result into the response and region error fields of a reply. Other errors become a gRPC status.
fn split<T>(answered: RequestResult<T>) -> Result<(Option<T>, Option<RegionError>), Status> {
    match answered {
        Ok(response) => Ok((Some(response), None)),
        Err(RequestError::Region(error)) => Ok((None, Some(*error))),
        Err(RequestError::Status(status)) => Err(status),
    }
}

impl Service {
    async fn get(
        &self,
        caller: Caller,
        context: &Context,
        request: &pb::GetRequest,
    ) -> RequestResult<pb::GetResponse> {
        self.0.enter(caller, Read, context, &[&request.key]).await?.get(request).await
    }

    async fn batch_get(
        &self,
        caller: Caller,
        context: &Context,
        request: &pb::BatchGetRequest,
    ) -> RequestResult<BatchGetResponse> {
        if request.requests.is_empty() {
            return Ok(BatchGetResponse::default());
        }
        let keys: Vec<&Bytes> = request.requests.iter().map(|get| &get.key).collect();
        self.0.enter(caller, Read, context, &keys).await?.batch_get(request).await
    }

    async fn scan(
        &self,
        caller: Caller,
        context: &Context,
        request: &pb::ScanRequest,
    ) -> RequestResult<pb::ScanResponse> {
        if request.reverse {
            return Err(Status::unimplemented("reverse scans are not supported").into());
        }
        self.0.enter(caller, Read, context, &[&request.start_key]).await?.scan(request).await
    }

    async fn prewrite(
        &self,
        caller: Caller,
        context: &Context,
        request: &pb::PrewriteRequest,
    ) -> RequestResult<pb::PrewriteResponse> {
        super::keys::require(&caller, Write, &[&request.primary_lock])?;
        let keys: Vec<&Bytes> = request.mutations.iter().map(|mutation| &mutation.key).collect();
        let admitted = self.0.enter(caller, Write, context, &keys).await?;
        admitted.confirm().await?;
        admitted.prewrite(request).await
    }

    async fn commit(
        &self,
        caller: Caller,
        context: &Context,
        request: &pb::CommitRequest,
    ) -> RequestResult<pb::CommitResponse> {
        let admitted = self.0.enter(caller, Write, context, &request.keys.iter().collect::<Vec<_>>()).await?;
        admitted.confirm().await?;
        admitted.commit(request).await
    }

    async fn rollback(
        &self,
        caller: Caller,
        context: &Context,
        request: &pb::BatchRollbackRequest,
    ) -> RequestResult<pb::BatchRollbackResponse> {
        let admitted = self.0.enter(caller, Write, context, &request.keys.iter().collect::<Vec<_>>()).await?;
        admitted.confirm().await?;
        admitted.rollback(request).await
    }

    async fn resolve(
        &self,
        caller: Caller,
        context: &Context,
        request: &pb::ResolveLockRequest,
    ) -> RequestResult<pb::ResolveLockResponse> {
        let admitted = self.0.enter(caller, Write, context, &request.keys.iter().collect::<Vec<_>>()).await?;
        admitted.confirm().await?;
        admitted.resolve(request).await
    }

    async fn check_txn(
        &self,
        caller: Caller,
        context: &Context,
        request: &pb::CheckTxnStatusRequest,
    ) -> RequestResult<pb::CheckTxnStatusResponse> {
        self.0.enter(caller, Write, context, &[&request.primary_key]).await?.check_txn(request).await
    }
}

/// Generates the gRPC dispatch from rows of method name, request type, response type and handler.
macro_rules! methods {
    ($($name:literal, $request:ident, $response:ident, $answer:ident;)*) => {
        impl nokv_net::Service for Service {
            fn name(&self) -> &'static str {
                SERVICE_NAME
            }

            fn message_bytes_max(&self) -> usize {
                unary::REQUEST_BYTES_MAX
            }

            fn serve<'a>(&'a self, method: &str, call: &'a Call) -> Option<Serving<'a>> {
                Some(match method {
                    $($name => Box::pin(unary::serve(call, move |$request { context, request }| async move {
                        let (context, request) = parts(context, request)?;
                        let answered = self.$answer(call.caller().clone(), &context, &request).await;
                        split(answered).map(|(response, region_error)| $response { response, region_error })
                    })),)*
                    _ => return None,
                })
            }
        }
    };
}

methods! {
    "KvGet", KvGetRequest, KvGetResponse, get;
    "KvBatchGet", KvBatchGetRequest, KvBatchGetResponse, batch_get;
    "KvScan", KvScanRequest, KvScanResponse, scan;
    "KvPrewrite", KvPrewriteRequest, KvPrewriteResponse, prewrite;
    "KvCommit", KvCommitRequest, KvCommitResponse, commit;
    "KvBatchRollback", KvBatchRollbackRequest, KvBatchRollbackResponse, rollback;
    "KvResolveLock", KvResolveLockRequest, KvResolveLockResponse, resolve;
    "KvCheckTxnStatus", KvCheckTxnStatusRequest, KvCheckTxnStatusResponse, check_txn;
}
