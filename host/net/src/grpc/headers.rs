//! Checks the headers of a request against gRPC's HTTP/2 protocol (PROTOCOL-HTTP2.md in the gRPC repository).

use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;
use tonic::codegen::http::header::{ALLOW, CONTENT_TYPE};
use tonic::codegen::http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};

/// Returns the deadline of a gRPC request, if it has one. Any other request gets a response with an HTTP
/// error, so that a plain HTTP client does not take it for a success.
pub(super) fn check<T>(request: &Request<T>) -> Result<Option<Instant>, Box<Response<()>>> {
    let refuse = |code, what| {
        let mut response = Status::internal(what).into_http();
        *response.status_mut() = code;
        Box::new(response)
    };
    if request.method() != Method::POST {
        let mut response = refuse(StatusCode::METHOD_NOT_ALLOWED, "the HTTP method must be POST");
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
        return Err(response);
    }
    if !request.headers().get(CONTENT_TYPE).is_some_and(is_grpc) {
        return Err(refuse(StatusCode::UNSUPPORTED_MEDIA_TYPE, "the content type must be application/grpc"));
    }
    let Some(header) = request.headers().get("grpc-timeout") else { return Ok(None) };
    let timeout =
        timeout(header).ok_or_else(|| refuse(StatusCode::BAD_REQUEST, "grpc-timeout is malformed"))?;
    Ok(Instant::now().checked_add(timeout))
}

fn is_grpc(content_type: &HeaderValue) -> bool {
    let name = content_type.as_bytes().split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
    name.eq_ignore_ascii_case(b"application/grpc") || name.eq_ignore_ascii_case(b"application/grpc+proto")
}

/// Parses one to eight digits and a unit.
fn timeout(header: &HeaderValue) -> Option<Duration> {
    let (unit, digits) = header.as_bytes().split_last()?;
    if !(1..=8).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let count = digits.iter().fold(0, |count, digit| 10 * count + u64::from(digit - b'0'));
    Some(match unit {
        b'H' => Duration::from_secs(3600 * count),
        b'M' => Duration::from_secs(60 * count),
        b'S' => Duration::from_secs(count),
        b'm' => Duration::from_millis(count),
        b'u' => Duration::from_micros(count),
        b'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

/// Returns whether the request names a compression algorithm. Each message still says whether it uses it.
pub(super) fn names_compression(headers: &HeaderMap) -> bool {
    headers.get("grpc-encoding").is_some_and(|name| name != "identity")
}

/// Returns the status for a compressed message, with the header that lists the supported algorithms.
pub(super) fn compression_is_unsupported() -> Status {
    let mut status = Status::unimplemented("compression is not supported");
    status
        .metadata_mut()
        .insert("grpc-accept-encoding", tonic::metadata::MetadataValue::from_static("identity"));
    status
}
