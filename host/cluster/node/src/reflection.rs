//! gRPC server reflection, with which tools such as `grpcurl` need no `.proto` file. It describes the API for
//! applications and the health service. `tonic-reflection` answers, and this file passes each message to it.

use std::convert::Infallible;

use http_body_util::{BodyExt, Full};
use nokv_net::{Call, ResponseBuffer, Serving};
use nokv_proto::Bytes;
use nokv_proto::api::DESCRIPTORS;
use nokv_proto::tonic::body::Body;
use nokv_proto::tonic::codegen::http::{Request, Response};
use nokv_proto::tonic::server::NamedService;
use nokv_proto::tonic::{Code, Status};
use tonic_reflection::server::Builder;
use tower::{Service, ServiceExt};

const REQUEST_BYTES_MAX: usize = 4096;
/// The size of the header before a gRPC message.
const HEAD_BYTES: usize = 5;

/// Returns both versions of the service, because older tools know only the first.
pub(super) fn services() -> [Box<dyn nokv_net::Service>; 2] {
    let builder = || Builder::configure().register_encoded_file_descriptor_set(DESCRIPTORS);
    [
        Box::new(Reflection(builder().build_v1alpha().expect("the descriptors are generated"))),
        Box::new(Reflection(builder().build_v1().expect("the descriptors are generated"))),
    ]
}

struct Reflection<S>(S);

impl<S> Reflection<S>
where
    S: Service<Request<Full<Bytes>>, Response = Response<Body>, Error = Infallible, Future: Send> + Clone,
{
    async fn answer(&self, call: &Call) -> Result<(), Status> {
        call.accept()?;
        while let Some(message) = call.receive().await {
            let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
            let request = Request::post(call.path()).body(Full::from(framed));
            let request = request.map_err(|error| Status::internal(error.to_string()))?;
            let Ok(response) = self.0.clone().oneshot(request).await;

            let (head, body) = response.into_parts();
            let body = body.collect().await?;
            let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers));
            if let Some(failed) = status.filter(|status| status.code() != Code::Ok) {
                return Err(failed);
            }

            let framed = body.to_bytes();
            let message = framed.get(HEAD_BYTES..).unwrap_or_default();
            let mut buffer = ResponseBuffer::new(call.account());
            buffer.push(message.len(), |bytes| bytes.extend_from_slice(message));
            call.send(buffer)?;
            call.drained().await?;
        }
        Ok(())
    }
}

impl<S> nokv_net::Service for Reflection<S>
where
    S: Service<Request<Full<Bytes>>, Response = Response<Body>, Error = Infallible, Future: Send>,
    S: NamedService + Clone + Send + Sync,
{
    fn name(&self) -> &'static str {
        S::NAME
    }

    fn message_bytes_max(&self) -> usize {
        REQUEST_BYTES_MAX
    }

    fn serve<'a>(&'a self, method: &str, call: &'a Call) -> Option<Serving<'a>> {
        (method == "ServerReflectionInfo").then(|| Box::pin(self.answer(call)) as Serving<'a>)
    }
}
