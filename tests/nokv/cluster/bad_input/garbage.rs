//! Sends random, mutated and endless byte streams to a node and a Redis gateway.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use nokv_proto::Message;
use nokv_proto::v1::Status;
use nokv_proto::v1::request::Command;

use super::generator::{Generator, rounds};
use super::raw::{CALLS, framed};
use super::{CLIENT_BYTES, MIB, Process, Site};

/// The start of HTTP/2, with empty settings.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const HEALTH: &[u8] = b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// The server may close the connection before it has all bytes.
pub fn send(address: &str, bytes: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(address).expect("a connection");
    socket.set_read_timeout(Some(Duration::from_secs(120))).expect("a timeout");
    socket.set_write_timeout(Some(Duration::from_secs(120))).expect("a timeout");
    let _ = socket.write_all(bytes);
    socket
}

/// What comes until the server closes the connection.
fn rest(mut socket: TcpStream) -> String {
    let mut bytes = Vec::new();
    if let Err(error) = socket.read_to_end(&mut bytes) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn spoil(address: &str, sound: &[u8]) {
    let mut rng = Generator::new(0);
    for _ in 0..rounds(100) {
        let socket = send(address, &rng.spoil(sound));
        let _ = socket.shutdown(Shutdown::Write);
        rest(socket);
    }
}

pub fn is_healthy(metrics: &str) -> bool {
    rest(send(metrics, HEALTH)).starts_with("HTTP/1.1 200")
}

fn try_metrics(process: &Process) {
    let metrics = process.metrics();
    spoil(&metrics, HEALTH);
    rest(send(&metrics, &[&b"GET /"[..], &vec![b'a'; MIB]].concat()));
    super::until("the node is healthy", || is_healthy(&metrics).then_some(()));
}

/// The HPACK block of a call: POST, http, the path and the content type.
pub fn headers(path: &str) -> Vec<u8> {
    [&[0x83, 0x86, 4, path.len() as u8], path.as_bytes(), b"\x0f\x10\x10application/grpc"].concat()
}

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

#[test]
fn a_node_survives_any_bytes() {
    let site = Site::start();
    let headers = headers(CALLS);
    let status = framed(&site.request(0, Command::Status(Status {})).encode_to_vec());
    spoil(&site.address, &[PREFACE, &frame(1, 4, 1, &headers), &frame(0, 1, 1, &status)].concat());
    // Headers without an end, streams beyond the limit, and empty frames: each ends its connection.
    for flood in [
        [frame(1, 0, 1, &headers), frame(9, 0, 1, &[0x90; 100]).repeat(2000)].concat(),
        (0..2000).flat_map(|stream| frame(1, 4, 2 * stream + 1, &headers)).collect(),
        [frame(1, 4, 1, &headers), frame(0, 0, 1, &[]).repeat(2000)].concat(),
    ] {
        rest(send(&site.address, &[PREFACE, &flood].concat()));
    }
    try_metrics(&site.node);
    site.check();
}

#[test]
fn a_gateway_survives_any_bytes() {
    let site = Site::start();
    let gateway = Process::start(&format!("redis --pd-addr {}", site.address));
    let address = gateway.address(" -p ");
    let ask = |line: &str| rest(send(&address, format!("{line}\r\nQUIT\r\n").as_bytes()));
    assert_eq!(ask(&format!("CONFIG SET maxmemory-clients {CLIENT_BYTES}")), "+OK\r\n+OK\r\n");
    spoil(&address, b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\nINCRBY a 5\r\nLRANGE l 0 -1\r\n");
    for absurd in ["*99999999999999999999", "*1\r\n$99999999999", "*1\r\n$-5"] {
        assert!(ask(absurd).starts_with("-ERR Protocol error"), "{absurd}");
    }
    // Errors name the limits of the cluster, not those of an embedded database.
    for large in [
        "SETRANGE r 500000000 x",
        "SETBIT r 4000000000 1",
        "EVAL \"redis.call('set', 'r', ('x'):rep(9e6))\" 0",
    ] {
        let said = ask(large);
        assert!(said.starts_with("-ERR") && said.contains("the cluster's limit of 8126464 bytes"), "{said}");
    }
    // A value without an end, and replies that nobody reads.
    rest(send(
        &address,
        &[&b"*2\r\n$3\r\nGET\r\n$500000000\r\n"[..], &vec![0; CLIENT_BYTES + 8 * MIB]].concat(),
    ));
    site.set("\x01large", vec![7; MIB].into());
    let deaf: Vec<_> = (0..2).map(|_| send(&address, &b"GET large\r\n".repeat(500))).collect();
    deaf.iter().for_each(|socket| drop(socket.peek(&mut [0])));
    try_metrics(&gateway);
    assert_eq!(ask("GET \"the witness\""), "$6\r\nintact\r\n+OK\r\n");
    assert_eq!(ask("CONFIG SET maxclients 8"), "+OK\r\n+OK\r\n");
    let _crowd: Vec<_> = (0..16).map(|_| send(&address, b"")).collect();
    assert!(rest(send(&address, b"")).contains("max number of clients"));
    gateway.check();
    site.check();
}
