//! Turns a request into the one that a redirect asks for.

use hyper::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use hyper::{Method, Response};
use object_store::client::{HttpRequest, HttpRequestBody};
use object_store::signer::Url;

/// These headers never go to another scheme, host or port.
const CREDENTIALS: [&str; 6] = [
    "authorization",
    "cookie",
    "x-amz-s3session-token",
    "x-amz-security-token",
    "x-amz-server-side-encryption-customer-key",
    "x-aws-ec2-metadata-token",
];

/// If `response` redirects `request` from `url`, adapts its method, headers and body, and returns its new
/// address.
pub(super) fn follow<B>(request: &mut HttpRequest, url: &Url, response: &Response<B>) -> Option<Url> {
    let becomes_read = match response.status().as_u16() {
        301 | 302 => request.method() == Method::POST,
        303 => request.method() != Method::HEAD,
        307 | 308 => false,
        _ => return None,
    };
    let next = url.join(response.headers().get(LOCATION)?.to_str().ok()?).ok()?;
    if !matches!(next.scheme(), "http" | "https") {
        return None;
    }

    if becomes_read {
        *request.method_mut() = Method::GET;
        *request.body_mut() = HttpRequestBody::empty();
        for name in [CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE] {
            request.headers_mut().remove(name);
        }
    }
    if next.origin() != url.origin() {
        for name in CREDENTIALS {
            request.headers_mut().remove(name);
        }
    }
    Some(next)
}
