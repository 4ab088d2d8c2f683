//! A node's port against gRPC's HTTP/2 protocol, and its health service.

use std::io::Read;
use std::net::TcpStream;

use h2::RecvStream;
use nokv::cluster::{Node, NodeOptions, StoreInfo};
use nokv_proto::tonic::codegen::http::{Method, Request};
use nokv_proto::tonic::{Code, Status};
use nokv_proto::{Bytes, Message};
use tempfile::TempDir;

use super::garbage::{PREFACE, frame, headers, send};
use super::raw::{CALLS, Raw, framed, head, request};
use super::{Process, client, run};

const CHECK: &str = "/grpc.health.v1.Health/Check";
const WATCH: &str = "/grpc.health.v1.Health/Watch";
const SERVING: [u8; 2] = [8, 1];
const NOT_SERVING: [u8; 2] = [8, 2];
const SERVICE_UNKNOWN: [u8; 2] = [8, 3];

/// Starts a node that belongs to no cluster.
fn start() -> (TempDir, Node, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let node = Node::start(NodeOptions::new(1, dir.path().join("node"))).expect("a node");
    let address = node.address().to_string();
    (dir, node, address)
}

fn health_request(service: &str) -> Bytes {
    framed(&service.to_owned().encode_to_vec()).into()
}

async fn final_code(body: &mut RecvStream) -> Code {
    assert!(body.data().await.is_none());
    let trailers = body.trailers().await.expect("an end").expect("trailers");
    Status::from_header_map(&trailers).expect("a status").code()
}

#[test]
fn a_request_that_is_not_grpc_gets_an_http_error() {
    let (_dir, _node, address) = start();
    run(async {
        let raw = Raw::connect(&address).await;
        let post = || Request::post(format!("http://localhost{CHECK}"));
        let typed = |name| post().header("content-type", name);
        let timed = |timeout| request(CHECK).header("grpc-timeout", timeout);
        let mut cases = vec![(request(CHECK).method(Method::GET), 405), (post(), 415)];
        cases.extend(
            ["application/json", "application/grpc+json", "application/grpc-web"]
                .map(|name| (typed(name), 415)),
        );
        cases.extend(
            ["application/grpc+proto", "application/grpc; charset=utf-8"].map(|name| (typed(name), 200)),
        );
        cases.extend(["", "S", "5", "5s", "+5S", "1.5S", "123456789m"].map(|timeout| (timed(timeout), 400)));
        cases.extend(["99999999H", "1M", "60S", "60000m", "60000000u"].map(|timeout| (timed(timeout), 200)));
        for (request, code) in cases {
            let name = format!("{request:?}");
            let mut stream = raw.start(request).await;
            stream.end(health_request(""));
            let response = stream.response().await;
            assert_eq!(response.status(), code, "{name}");
            assert_eq!(response.headers().contains_key("grpc-status"), code != 200, "{name}");
            assert_eq!(response.headers().contains_key("allow"), code == 405, "{name}");
        }
    });
}

#[test]
fn a_refused_call_gets_only_trailers_with_the_prescribed_code() {
    let (_dir, _node, address) = start();
    run(async {
        let raw = Raw::connect(&address).await;
        let gzip = || request(CHECK).header("grpc-encoding", "gzip");
        for (request, body, code) in [
            (request("/no.Such/Service"), head(0), Code::Unimplemented),
            (request("/grpc.health.v1.Health/Nothing"), head(0), Code::Unimplemented),
            (request(CHECK), Vec::new(), Code::Unimplemented),
            (request(CHECK), head(0).repeat(2), Code::Unimplemented),
            (request(CHECK), head(1025), Code::ResourceExhausted),
            (request(CHECK), head(3), Code::Internal),
            (request(CHECK), framed(&[0xff]), Code::Internal),
            (request("/pb.PD/Tso"), framed(&[0xff]), Code::Internal),
            (request(CHECK), vec![1, 0, 0, 0, 0], Code::Internal),
            (gzip(), vec![2, 0, 0, 0, 0], Code::Internal),
            (gzip(), vec![1, 0, 0, 0, 0], Code::Unimplemented),
            (request(CHECK).header("grpc-timeout", "0n"), head(0), Code::DeadlineExceeded),
        ] {
            let (name, is_compressed) = (format!("{request:?} {body:?}"), body.first() == Some(&1));
            let mut stream = raw.start(request).await;
            stream.end(body.into());
            let response = stream.response().await;
            let headers = response.headers();
            assert!(response.status() == 200 && response.body().is_end_stream(), "{name}");
            assert_eq!(headers["content-type"], "application/grpc");
            assert_eq!(Status::from_header_map(headers).map(|status| status.code()), Some(code), "{name}");
            assert!(headers["grpc-message"].to_str().expect("ASCII").contains("%20"), "{name}");
            if is_compressed && code == Code::Unimplemented {
                assert_eq!(headers["grpc-accept-encoding"], "identity");
            }
        }
        // Clients that enable compression send small messages uncompressed.
        assert_eq!(raw.start(gzip()).await.finish(health_request("")).await.0, Code::Ok);
    });
}

#[test]
fn a_call_ends_at_its_deadline_without_help_from_the_client() {
    let (_dir, _node, address) = start();
    run(async {
        let raw = Raw::connect(&address).await;
        let timed = |path| request(path).header("grpc-timeout", "200m");
        assert_eq!(raw.start(timed(WATCH)).await.finish(health_request("")).await.0, Code::DeadlineExceeded);
        let mut unfinished = raw.start(timed("/pb.PD/Tso")).await;
        let status = Status::from_header_map(unfinished.response().await.headers());
        assert_eq!(status.map(|status| status.code()), Some(Code::DeadlineExceeded));
    });
}

#[test]
fn health_follows_a_node_from_its_start_to_its_stop() {
    let (_dir, node, address) = start();
    run(async {
        let raw = Raw::connect(&address).await;
        let check = async |service| raw.call(CHECK, health_request(service)).await;
        let watch = async |service| {
            let mut stream = raw.open(WATCH).await;
            stream.end(health_request(service));
            stream.response().await.into_body()
        };
        let next = async |body: &mut RecvStream| body.data().await.expect("a message").expect("data");
        let (mut known, mut unknown) = (watch("").await, watch("no.Such").await);
        assert_eq!(next(&mut known).await, framed(&NOT_SERVING));
        assert_eq!(next(&mut unknown).await, framed(&SERVICE_UNKNOWN));
        assert_eq!(check("").await.1, [&NOT_SERVING[..]]);
        assert_eq!(check("no.Such").await.0, Code::NotFound);

        let own = StoreInfo { id: 1, address: address.clone(), ..StoreInfo::default() };
        let init = move || {
            let client = client(&own.address);
            client.wait(client.cluster().init(vec![own], Vec::new()))
        };
        tokio::task::spawn_blocking(init).await.expect("a thread").expect("a cluster");
        assert_eq!(next(&mut known).await, framed(&SERVING));
        for service in ["", "nokv.v1.Store", "pb.TinyKv"] {
            assert_eq!(check(service).await.1, [&SERVING[..]], "{service}");
        }

        let stopped = tokio::task::spawn_blocking(|| node.stop());
        assert_eq!(next(&mut known).await, framed(&NOT_SERVING));
        assert_eq!([final_code(&mut known).await, final_code(&mut unknown).await], [Code::Unavailable; 2]);
        stopped.await.expect("a thread").expect("a clean stop");
    });
}

/// Reads frames up to the first of type `kind`, and returns its payload. No stream may be reset before it.
fn read_until(socket: &mut TcpStream, kind: u8) -> Vec<u8> {
    const RST_STREAM: u8 = 3;
    loop {
        let mut head = [0; 9];
        socket.read_exact(&mut head).expect("a frame");
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        socket.read_exact(&mut payload).expect("a payload");
        assert_ne!(head[3], RST_STREAM);
        if head[3] == kind {
            return payload;
        }
    }
}

#[test]
fn goaway_names_the_last_stream_at_eviction_and_at_shutdown() {
    const HEADERS: u8 = 1;
    const GOAWAY: u8 = 7;
    let mut process = Process::start("serve --workdir n --store-id 1 --max-clients 16");
    let address = process.address("listens at 127.0.0.1:");
    let mut sockets: Vec<TcpStream> = (0..17)
        .map(|_| {
            let mut socket = send(&address, &[PREFACE, &frame(HEADERS, 4, 5, &headers(CALLS))].concat());
            read_until(&mut socket, HEADERS);
            socket
        })
        .collect();
    let last_stream_and_no_error = [0, 0, 0, 5, 0, 0, 0, 0];
    assert_eq!(read_until(&mut sockets[0], GOAWAY), last_stream_and_no_error);
    process.child.signal("TERM");
    assert_eq!(read_until(&mut sockets[16], GOAWAY), last_stream_and_no_error);
    assert!(process.child.wait().success());
}
