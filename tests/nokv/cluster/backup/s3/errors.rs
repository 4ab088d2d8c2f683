//! Which errors are retried, and what the others say. The server is a script of responses.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use super::fails;
use super::server::confined;

const LIST: [&str; 3] = ["cluster", "backups", "s3://bucket/orders"];
const RESTORE: [&str; 4] = ["restore", "s3://bucket/db", "--workdir", "db"];

fn refusal(status: u16, code: &str) -> String {
    let xml = format!("<Error><Code>{code}</Code><Message>Refused by the test.</Message></Error>");
    format!("HTTP/1.1 {status} Refused\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{xml}", xml.len())
}

/// Returns `nokv` with a server that sends `responses` in turn, and a channel with one message for each
/// request.
fn scripted(responses: Vec<String>) -> (Command, Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut nokv = confined(&format!("http://{}", listener.local_addr().unwrap()));
    nokv.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
    let (seen, requests) = channel();
    std::thread::spawn(move || {
        for response in responses {
            let (mut client, _) = listener.accept().unwrap();
            BufReader::new(&client).lines().map(Result::unwrap).find(String::is_empty).unwrap();
            seen.send(()).unwrap();
            client.write_all(response.as_bytes()).unwrap();
        }
    });
    (nokv, requests)
}

#[test]
fn reads_are_retried_after_every_transient_error() {
    let dir = tempfile::tempdir().unwrap();
    let cut = "HTTP/1.1 503 Refused\r\ncontent-length: 100\r\n\r\n<Err".to_owned();
    let transient = [refusal(503, "SlowDown"), refusal(400, "RequestTimeout"), String::new(), cut];
    for args in [&LIST[..], &RESTORE[..]] {
        let (mut nokv, requests) = scripted([&transient[..], &[refusal(400, "ExpiredToken")]].concat());
        fails(nokv.current_dir(dir.path()).env("AWS_MAX_ATTEMPTS", "6"), args, "ExpiredToken");
        assert_eq!(requests.try_iter().count(), 5, "{args:?}");
    }
}

#[test]
fn a_permanent_error_ends_at_once_and_names_the_setting() {
    for (status, code, advice) in [
        (403, "InvalidAccessKeyId", "check AWS_ACCESS_KEY_ID"),
        (403, "SignatureDoesNotMatch", "check AWS_SECRET_ACCESS_KEY"),
        (403, "AccessDenied", "may list, read, write"),
        (403, "RequestTimeTooSkewed", "clock"),
        (400, "ExpiredToken", "AWS_SESSION_TOKEN"),
        (400, "AuthorizationHeaderMalformed", "set AWS_REGION"),
        (301, "PermanentRedirect", "set AWS_REGION"),
        (404, "NoSuchBucket", "create the bucket"),
        (501, "NotImplemented", "AWS_CONDITIONAL_PUT"),
    ] {
        // A second attempt would find the port closed, and report that.
        let (mut nokv, _requests) = scripted(vec![refusal(status, code)]);
        fails(nokv.env("AWS_MAX_ATTEMPTS", "2"), &LIST, advice);
    }
}

#[test]
fn an_unusable_ca_bundle_is_named() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("text.pem"), "no certificate\n").unwrap();
    for name in ["text.pem", "missing.pem"] {
        let (mut nokv, _requests) = scripted(Vec::new());
        fails(nokv.env("AWS_CA_BUNDLE", dir.path().join(name)), &LIST, "AWS_CA_BUNDLE");
    }
}
