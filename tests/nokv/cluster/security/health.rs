//! The health service of a node with TLS.

use nokv_proto::tonic::client::Grpc;
use nokv_proto::tonic::codegen::http::uri::PathAndQuery;
use nokv_proto::tonic::{Code, Request};

use super::*;

#[test]
fn a_probe_needs_no_credentials_and_gains_none() {
    const SERVING: i32 = 1;
    let certs = CertDir::new();
    certs.token("app", &["read"]);
    let (nodes, _root) = certs.cluster(1);
    for ca in ["", "ca"] {
        over(&nodes[0], certs.files(ca, "", ""), async |connection| {
            let mut grpc = Grpc::new(connection);
            let mut call = async |path| {
                grpc.ready().await.expect("a connection");
                let (request, path) = (Request::new(String::new()), PathAndQuery::from_static(path));
                let answer =
                    grpc.unary(request, path, tonic_prost::ProstCodec::<String, i32>::default()).await;
                answer.map(|answer| answer.into_inner()).map_err(|status| status.code())
            };
            assert_eq!(call("/grpc.health.v1.Health/Check").await, Ok(SERVING));
            for path in ["/pb.PD/Tso", "/nokv.v1.Store/Calls"] {
                assert_eq!(call(path).await, Err(Code::Unauthenticated), "{path}");
            }
        });
    }
}
