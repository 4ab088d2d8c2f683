//! Classifies a failed request: whether it may succeed later, and which setting the user should check.
//!
//! The crate exposes status codes, S3 error codes and TLS errors only in the text of its errors.

use std::error::Error as _;

use nokv_core::vfs::IoErrorKind::{
    self, AlreadyExists, InvalidInput, NoSpace, NotFound, Other, PermissionDenied, WouldBlock,
};
use object_store::Error;

use super::http::{LISTING_CUT, MALFORMED_PROXY, PLAIN_HTTP_REFUSED, TOO_MANY_REDIRECTS};

/// Error codes of S3 and STS that are transient although their status may be 200, 400 or 409.
const TRANSIENT_CODES: &[&str] = &[
    // The upload was damaged on its way. Stores differ in the checksum that they check first.
    "BadDigest",
    "IncompleteBody",
    "XAmzContentChecksumMismatch",
    "XAmzContentSHA256Mismatch",
    // Another request was in the way, or the server failed.
    "ConditionalRequestConflict",
    "IDPCommunicationError",
    "InternalError",
    "OperationAborted",
    "PriorRequestNotComplete",
    "RequestTimeout",
    "RequestTimeoutException",
    "ServiceUnavailable",
    // The codes that AWS's SDKs repeat as throttling.
    "BandwidthLimitExceeded",
    "EC2ThrottledException",
    "LimitExceededException",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestThrottledException",
    "SlowDown",
    "ThrottledException",
    "Throttling",
    "ThrottlingException",
    "TooManyRequestsException",
    "TransactionInProgressException",
];

/// Parts of a response with the status 400, in lower case, which show that the store lacks a write's condition.
const REFUSED_CONDITION: [&str; 6] = [
    "<code>notimplemented<",
    "<code>notsupported<",
    "<code>unsupported",
    "conditional",
    "if-match",
    "if-none-match",
];

/// Parts of the errors of a full store or an exhausted quota: Ceph and MinIO, Ceph, MinIO, B2, and any store.
const FULL: [&str; 5] = [
    "QuotaExceeded<",
    "<Code>InsufficientCapacity<",
    "<Code>XMinioStorageFull<",
    "storage cap exceeded",
    "status code: 507",
];

const ACCESS: &str = "check that the credentials (AWS_ACCESS_KEY_ID or AWS_ROLE_ARN) may list, read, write and \
                      delete below this prefix";
const CONDITIONAL: &str = "if the server has no conditional writes, set AWS_CONDITIONAL_PUT=disabled";
const ENDPOINT: &str = "check the scheme, host and port in AWS_ENDPOINT_URL, and AWS_REGION";
const REGION: &str = "set AWS_REGION to the region of the bucket";
const ROLE: &str = "check AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE, or the AWS_CONTAINER_ variables";
const SPACE: &str = "raise the quota of the bucket, or shorten the retention period";
const TOKEN: &str = "renew the credentials and AWS_SESSION_TOKEN";
const TRANSIENT: &str = "check that the server is up and that AWS_ENDPOINT_URL and AWS_REGION name it, then run \
                         the command again";
const REDIRECTED: &str =
    "the store has not confirmed the request: check its proxy, or set AWS_ENDPOINT_URL to the new address";
const UNKNOWN: &str = "check the bucket and the AWS_ variables for endpoint, region and credentials, then run \
                       the command again";

/// Permanent errors by a part of their text, and the advice for each. The first match wins.
const PERMANENT: [(&str, &str); 21] = [
    ("<Code>InvalidAccessKeyId<", "check AWS_ACCESS_KEY_ID, and AWS_SESSION_TOKEN if the key is temporary"),
    ("<Code>SignatureDoesNotMatch<", "check AWS_SECRET_ACCESS_KEY"),
    ("<Code>ExpiredToken<", TOKEN),
    ("<Code>InvalidToken<", TOKEN),
    ("<Code>TokenRefreshRequired<", TOKEN),
    ("<Code>InvalidIdentityToken<", ROLE),
    ("token file '", ROLE),
    ("<Code>RequestTimeTooSkewed<", "correct the clock of this machine"),
    ("<Code>NoSuchBucket<", "create the bucket, or check its name in the address and AWS_ENDPOINT_URL"),
    ("<Code>AuthorizationHeaderMalformed<", REGION),
    ("<Code>IllegalLocationConstraintException<", REGION),
    ("redirect without LOCATION", REGION),
    ("certificate not valid for name", "use a host name from the server's certificate in AWS_ENDPOINT_URL"),
    (
        "CaUsedAsEndEntity",
        "give the server a certificate without CA:TRUE, and name its issuer in AWS_CA_BUNDLE",
    ),
    (
        "invalid peer certificate",
        "check the dates of the server's certificate, and set AWS_CA_BUNDLE to a PEM file with its CA",
    ),
    // The server does not speak TLS.
    ("received corrupt message", ENDPOINT),
    (PLAIN_HTTP_REFUSED, ENDPOINT),
    (TOO_MANY_REDIRECTS, ENDPOINT),
    (MALFORMED_PROXY, "write http://HOST:PORT in that variable, or unset it"),
    ("cannot load the CA certificates", "install the system's CA certificates, or set AWS_CA_BUNDLE"),
    (LISTING_CUT, "use a server that has ListObjectsV2"),
];

/// Why a request failed.
#[derive(Debug, Clone)]
pub(super) struct Cause {
    /// [`IoErrorKind::Other`] if and only if the error is transient.
    pub(super) kind: IoErrorKind,
    /// One line: the server's error code and message if there are any.
    pub(super) what: String,
    /// What the user should do.
    pub(super) next: &'static str,
    /// The server may lack a feature that the request uses.
    pub(super) is_unsupported: bool,
}

impl Cause {
    /// `was_reached` says that an earlier request has succeeded. Before that, an unknown host name is taken
    /// for a typo.
    pub(super) fn of(error: &Error, was_reached: bool) -> Self {
        let text = text_of(error);
        let (kind, next) = classify(error, &text, was_reached);
        let is_unsupported = next == CONDITIONAL || (next == UNKNOWN && refuses_condition(&text));
        Self { kind, what: summary(&text), next, is_unsupported }
    }

    fn plain(kind: IoErrorKind, what: &str, next: &'static str) -> Self {
        Self { kind, what: what.to_owned(), next, is_unsupported: false }
    }

    pub(super) fn missing() -> Self {
        Self::plain(NotFound, "the object does not exist", UNKNOWN)
    }

    pub(super) fn replaced() -> Self {
        Self::plain(AlreadyExists, "the object was replaced while it was read", "run the command again")
    }

    pub(super) fn taken() -> Self {
        Self::plain(WouldBlock, "another process has the lock", "")
    }

    /// This failure, for a write whose condition the store does not seem to have.
    pub(super) fn of_refused_condition(self) -> Self {
        Self { kind: InvalidInput, next: CONDITIONAL, ..self }
    }

    /// The credentials are valid, as far as the response shows.
    pub(super) fn is_denied_by_policy(&self) -> bool {
        self.next == ACCESS
    }

    pub(super) fn is_transient(&self) -> bool {
        self.kind == Other
    }
}

/// Whether a read asked for bytes that the object lacks. `object_store` gives the status only in its message.
pub(super) fn is_range_unsatisfiable(error: &Error) -> bool {
    error.to_string().contains("416 Range Not Satisfiable")
}

/// Describes an error in one line.
pub(super) fn describe(error: &Error) -> String {
    summary(&text_of(error))
}

/// The text of `error` and of its sources, without repetitions.
fn text_of(error: &Error) -> String {
    let sources = std::iter::successors(error.source(), |&error| error.source()).map(ToString::to_string);
    sources.fold(
        error.to_string(),
        |text, more| if text.contains(&more) { text } else { format!("{text}: {more}") },
    )
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

fn summary(text: &str) -> String {
    let line = match (between(text, "<Code>", "</Code>"), between(text, "<Message>", "</Message>")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        _ => text.to_owned(),
    };
    line.chars().take(500).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn status_of(text: &str) -> Option<u16> {
    text.split_once("status code: ")?.1.get(..3)?.parse().ok()
}

fn refuses_condition(text: &str) -> bool {
    // Skip the request's address, which may contain any word.
    let Some((_, response)) = text.split_once("status code: 400") else { return false };
    let response = response.to_ascii_lowercase();
    REFUSED_CONDITION.iter().any(|part| response.contains(part))
}

fn classify(error: &Error, text: &str, was_reached: bool) -> (IoErrorKind, &'static str) {
    let has = |part: &str| text.contains(part);

    // The text goes before the status, which would make a full store seem transient or a denial.
    if FULL.into_iter().any(has) {
        return (NoSpace, SPACE);
    }

    let code = between(text, "<Code>", "</Code>");
    if code.is_some_and(|code| TRANSIENT_CODES.contains(&code)) {
        return (Other, TRANSIENT);
    }

    let is_denied = matches!(error, Error::PermissionDenied { .. } | Error::Unauthenticated { .. });
    if let Some(&(_, next)) = PERMANENT.iter().find(|(part, _)| has(part)) {
        return (if is_denied { PermissionDenied } else { InvalidInput }, next);
    }

    // The last two are `EAI_AGAIN` in glibc and in musl.
    let is_unknown_host = has("failed to lookup address") && !has("Temporary failure") && !has("Try again");
    match (error, status_of(text)) {
        (Error::NotFound { .. }, _) => (NotFound, UNKNOWN),
        (Error::AlreadyExists { .. } | Error::Precondition { .. }, _) => (AlreadyExists, UNKNOWN),
        (_, Some(401 | 403)) => (PermissionDenied, ACCESS),
        _ if is_denied || code == Some("AccessDenied") => (PermissionDenied, ACCESS),
        (_, Some(501)) => (InvalidInput, CONDITIONAL),
        (_, Some(408 | 429 | 500..=599)) => (Other, TRANSIENT),
        (_, Some(301..=303)) => (InvalidInput, REDIRECTED),
        (_, Some(_)) => (InvalidInput, UNKNOWN),
        _ if is_unknown_host && !was_reached => (InvalidInput, ENDPOINT),
        // A web page in place of the first listing comes from a wrong port, such as that of a server's
        // console.
        _ if has("Got invalid list response") && !was_reached => (InvalidInput, ENDPOINT),
        // The connection failed, or the response is incomplete.
        _ if has("HTTP error: ") || has("Got invalid ") => (Other, TRANSIENT),
        _ => (InvalidInput, UNKNOWN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause(text: &str, was_reached: bool) -> Cause {
        Cause::of(&Error::Generic { store: "S3", source: text.into() }, was_reached)
    }

    #[test]
    fn errors_without_a_status_are_classified() {
        for (text, is_transient, setting) in [
            ("HTTP error: error sending request: Connection refused", true, "AWS_ENDPOINT_URL"),
            (
                "HTTP error: error sending request: invalid peer certificate: UnknownIssuer",
                false,
                "AWS_CA_BUNDLE",
            ),
            ("HTTP error: received corrupt message of type InvalidContentType", false, "AWS_ENDPOINT_URL"),
            (
                "Server returned error response: <Error><Code>SlowDown</Code></Error>",
                true,
                "AWS_ENDPOINT_URL",
            ),
            ("Failed to read token file '/token': No such file", false, "AWS_WEB_IDENTITY_TOKEN_FILE"),
        ] {
            let cause = cause(text, true);
            assert!(
                cause.is_transient() == is_transient && cause.next.contains(setting),
                "{text}: {cause:?}"
            );
        }
    }

    #[test]
    fn a_bad_request_is_classified_by_its_code_and_message() {
        for (code, message, is_transient, is_unsupported) in [
            ("XAmzContentSHA256Mismatch", "", true, false),
            ("ThrottlingException", "Rate exceeded", true, false),
            ("KMS.DisabledException", "The key is disabled", false, false),
            ("InvalidArgument", "Invalid storage class", false, false),
            ("InvalidArgument", "If-None-Match is not allowed", false, true),
            ("NotImplemented", "", false, true),
        ] {
            let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
            let cause = cause(&format!("PUT /conditional: status code: 400 Bad Request: {body}"), true);
            assert_eq!(
                (cause.is_transient(), cause.is_unsupported),
                (is_transient, is_unsupported),
                "{body}"
            );
        }
    }

    #[test]
    fn an_unknown_host_is_permanent_until_the_server_was_reached() {
        let lookup = |why| format!("HTTP error: dns error: failed to lookup address information: {why}");
        assert!(!cause(&lookup("Name or service not known"), false).is_transient());
        assert!(cause(&lookup("Name or service not known"), true).is_transient());
        assert!(cause(&lookup("Temporary failure in name resolution"), false).is_transient());
    }
}
