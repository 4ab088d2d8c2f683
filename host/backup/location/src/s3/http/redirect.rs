//! Which redirects are followed, and with which headers.

use hyper::{StatusCode, Uri};
use object_store::client::{HttpError, HttpErrorKind};
use tower_http::follow_redirect::policy::{Action, Attempt, Policy};

use super::{Body, Request, TOO_MANY_REDIRECTS, failure};

const REDIRECTS_MAX: usize = 10;

/// These headers never go to another scheme, host or port.
const CREDENTIALS: [&str; 6] = [
    "authorization",
    "cookie",
    "x-amz-s3session-token",
    "x-amz-security-token",
    "x-amz-server-side-encryption-customer-key",
    "x-aws-ec2-metadata-token",
];

/// The redirects of one request.
#[derive(Clone, Default)]
pub(super) struct Redirects {
    followed: usize,
    has_left_origin: bool,
}

impl Policy<Body, HttpError> for Redirects {
    fn redirect(&mut self, attempt: &Attempt<'_>) -> Result<Action, HttpError> {
        // After any other status, the response may be that of a notice, which says nothing about a change.
        let repeats_request = attempt.previous_method().is_safe()
            || matches!(attempt.status(), StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
        if !repeats_request || !matches!(attempt.location().scheme_str(), Some("http" | "https")) {
            return Ok(Action::Stop);
        }
        if self.followed == REDIRECTS_MAX {
            return Err(failure(HttpErrorKind::Unknown, TOO_MANY_REDIRECTS));
        }

        let origin = |uri: &Uri| (uri.scheme().cloned(), uri.authority().cloned());
        self.followed += 1;
        self.has_left_origin |= origin(attempt.location()) != origin(attempt.previous());
        Ok(Action::Follow)
    }

    fn on_request(&mut self, request: &mut Request) {
        if self.has_left_origin {
            for name in CREDENTIALS {
                request.headers_mut().remove(name);
            }
        }
    }

    fn clone_body(&self, body: &Body) -> Option<Body> {
        Some(body.clone())
    }
}
