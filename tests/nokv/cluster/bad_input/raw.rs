//! A gRPC client that sends any bytes, and reads only when it is asked to.

use std::future::poll_fn;

use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use nokv_proto::Bytes;
use nokv_proto::tonic::codegen::http::request::Builder;
use nokv_proto::tonic::codegen::http::{Request, Response};
use nokv_proto::tonic::{Code, Status};

pub const CALLS: &str = "/nokv.v1.Store/Calls";
pub const RAFT: &str = "/nokv.v1.Store/Raft";
pub const TRANSFER: &str = "/nokv.v1.Store/Transfer";

/// What announces a message of `len` bytes.
pub fn head(len: usize) -> Vec<u8> {
    [&[0], &(len as u32).to_be_bytes()[..]].concat()
}

pub fn framed(message: &[u8]) -> Vec<u8> {
    [&head(message.len()), message].concat()
}

/// The head of a correct request.
pub fn request(path: &str) -> Builder {
    Request::post(format!("http://localhost{path}")).header("content-type", "application/grpc")
}

pub struct Raw {
    pub requests: SendRequest<Bytes>,
    task: tokio::task::JoinHandle<Result<(), h2::Error>>,
}

pub struct Stream(SendStream<Bytes>, ResponseFuture);

impl Raw {
    pub async fn connect(address: &str) -> Self {
        let socket = tokio::net::TcpStream::connect(address).await.expect("a connection");
        socket.set_nodelay(true).expect("a socket");
        let shaken = h2::client::Builder::new()
            .initial_max_send_streams(1)
            .data_frame_budget(usize::MAX)
            .handshake(socket)
            .await;
        let (requests, connection) = shaken.expect("HTTP/2");
        Self { requests, task: tokio::spawn(connection) }
    }

    pub fn is_closed(&self) -> bool {
        self.task.is_finished()
    }

    pub async fn open(&self, path: &str) -> Stream {
        self.start(request(path)).await
    }

    pub async fn start(&self, request: Builder) -> Stream {
        let request = request.body(()).expect("a request");
        let mut requests = self.requests.clone().ready().await.expect("the connection is open");
        let (response, stream) = requests.send_request(request, false).expect("a stream");
        Stream(stream, response)
    }

    pub async fn call(&self, path: &str, bytes: impl Into<Bytes>) -> (Code, Vec<Bytes>) {
        self.open(path).await.finish(bytes.into()).await
    }
}

impl Stream {
    /// Waits until the node has taken the bytes, or has ended the stream.
    pub async fn send(&mut self, mut bytes: Bytes) {
        while !bytes.is_empty() {
            self.0.reserve_capacity(bytes.len());
            let Some(Ok(room)) = poll_fn(|cx| self.0.poll_capacity(cx)).await else { return };
            let _ = self.0.send_data(bytes.split_to(room.min(bytes.len())), false);
        }
    }

    /// Sends the last bytes.
    pub fn end(&mut self, last: Bytes) {
        let _ = self.0.send_data(last, true);
    }

    /// Waits for the response headers, and leaves the request open.
    pub async fn response(&mut self) -> Response<RecvStream> {
        (&mut self.1).await.expect("a response")
    }

    /// Sends the last bytes, and reads the status and all answers.
    pub async fn finish(mut self, last: Bytes) -> (Code, Vec<Bytes>) {
        self.end(last);
        let (parts, mut body) = self.1.await.expect("a response").into_parts();
        if let Some(status) = Status::from_header_map(&parts.headers) {
            return (status.code(), Vec::new());
        }
        let mut bytes = Vec::new();
        while let Some(data) = body.data().await.transpose().expect("data") {
            let _ = body.flow_control().release_capacity(data.len());
            bytes.extend_from_slice(&data);
        }
        let (mut bytes, mut answers) = (Bytes::from(bytes), Vec::new());
        while let [0, a, b, c, d, ..] = bytes[..] {
            answers.push(bytes.split_to(5 + u32::from_be_bytes([a, b, c, d]) as usize).slice(5..));
        }
        let trailers = body.trailers().await.expect("an end").expect("trailers");
        (Status::from_header_map(&trailers).expect("a status").code(), answers)
    }
}
