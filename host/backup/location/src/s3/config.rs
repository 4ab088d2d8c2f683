//! Configures the S3 client from the `AWS_` environment variables.
//!
//! Credentials come only from a source that the environment names. The crate's own fallback, the instance
//! metadata service, needs an explicit request: elsewhere it is a long wait, and on a cloud machine it may be
//! an identity that the user did not mean.

use std::env;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::{Certificate, ClientConfigKey, ClientOptions, RetryConfig};
use reqwest::header::{HeaderMap, HeaderValue, IF_NONE_MATCH};

use super::cause::describe;
use super::retry::{ATTEMPTS, Retry};
use super::upload_timeout::{SILENCE_MAX, UploadTimeout};
use crate::error::{LocationError, Result};

/// A server may take long to join the parts of an upload.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(120);

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Clients of one bucket, which send each request once. The crate fixes headers when it builds a client.
pub(super) struct Clients {
    /// For requests without much of a body. They time out when their response makes no progress.
    pub(super) store: AmazonS3,
    /// Leaves the timeout to `upload_timeout`.
    pub(super) uploading: AmazonS3,
    pub(super) upload_timeout: UploadTimeout,
    /// Does not complete a multipart upload over an existing object.
    pub(super) creating: AmazonS3,
    pub(super) retry: Retry,
    /// False for a server without conditional writes.
    pub(super) is_conditional: bool,
}

pub(super) fn clients(bucket: &str, address: &str) -> Result<Clients> {
    let attempts = variable("AWS_MAX_ATTEMPTS").map_or(Some(ATTEMPTS), |text| text.parse().ok());
    let attempts = attempts
        .filter(|attempts| *attempts > 0)
        .ok_or_else(|| LocationError::new("not a positive number", "AWS_MAX_ATTEMPTS", ""))?;
    let is_conditional = variable("AWS_CONDITIONAL_PUT").is_none_or(|value| value.trim() != "disabled");
    // This fails only if a provider is installed already, which serves as well.
    #[allow(deprecated, reason = "the provider that all TLS connections use")]
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let build = |builder: AmazonS3Builder| {
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        let built = builder.with_bucket_name(bucket).with_retry(retry).build();
        built.map_err(|error| LocationError::new(describe(&error), address, "check the AWS_ variables"))
    };
    let options = client_options()?.with_timeout_disabled();
    let store = build(builder(address, options.clone().with_read_timeout(SILENCE_MAX))?)?;
    let uploading = build(builder(address, options.clone())?.with_credentials(store.credentials().clone()))?;
    let if_absent = is_conditional.then(|| (IF_NONE_MATCH, HeaderValue::from_static("*")));
    let headers: HeaderMap = if_absent.into_iter().collect();
    let creating = builder(address, options.with_timeout(COMPLETION_TIMEOUT).with_default_headers(headers))?;
    let creating = build(creating.with_credentials(store.credentials().clone()))?;
    Ok(Clients {
        store,
        uploading,
        upload_timeout: UploadTimeout::default(),
        creating,
        retry: Retry::new(attempts),
        is_conditional,
    })
}

/// As in the AWS command line, the certificates in `AWS_CA_BUNDLE` replace those of the system.
fn client_options() -> Result<ClientOptions> {
    let Some(path) = variable("AWS_CA_BUNDLE") else { return Ok(ClientOptions::new()) };
    let unusable = |why: String| {
        LocationError::new(
            format!("cannot use {path} ({why})"),
            "AWS_CA_BUNDLE",
            "name a PEM file with CA certificates",
        )
    };
    let pem = std::fs::read(&path).map_err(|error| unusable(error.to_string()))?;
    let certificates = Certificate::from_pem_bundle(&pem).map_err(|error| unusable(describe(&error)))?;
    if certificates.is_empty() {
        return Err(unusable("it has no certificate".to_owned()));
    }
    let options = ClientOptions::new().with_no_system_certificates(true);
    Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
}

fn builder(address: &str, options: ClientOptions) -> Result<AmazonS3Builder> {
    let mut builder = AmazonS3Builder::new().with_client_options(options);
    // A bucket with Object Lock refuses an upload without a checksum. The signature needs this hash anyway.
    if variable("AWS_REQUEST_CHECKSUM_CALCULATION")
        .is_none_or(|value| !value.eq_ignore_ascii_case("when_required"))
    {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    // Unlike `from_env`, this treats an empty variable as unset.
    for name in
        env::vars_os().filter_map(|(name, _)| name.into_string().ok()).filter(|n| n.starts_with("AWS_"))
    {
        if let (Ok(key), Some(value)) = (name.to_ascii_lowercase().parse(), variable(&name)) {
            builder = builder.with_config(key, value);
        }
    }
    let has = |keys: &[Key]| keys.iter().all(|key| builder.get_config_value(key).is_some());
    let has_keys = has(&[Key::AccessKeyId, Key::SecretAccessKey]);
    let has_role = has(&[Key::WebIdentityTokenFile, Key::RoleArn])
        || has(&[Key::ContainerCredentialsRelativeUri])
        || has(&[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile])
        || variable("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("false"));
    if !has_keys && !has_role {
        let next = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_EC2_METADATA_DISABLED=false to use \
                    the role of this EC2 instance";
        return Err(LocationError::new("there are no credentials for S3", address, next));
    }
    if let Some(endpoint) =
        builder.get_config_value(&Key::S3Endpoint).or(builder.get_config_value(&Key::Endpoint))
    {
        // The crate panics on an endpoint that is no URL.
        let url =
            if endpoint.parse::<hyper::Uri>().is_ok() { reqwest::Url::parse(&endpoint).ok() } else { None };
        match url.as_ref().map(reqwest::Url::scheme) {
            Some("https") => {}
            Some("http") => {
                builder = builder.with_allow_http(true);
                // No request needs TLS then, so the machine need not have any CA certificates.
                if has_keys {
                    builder = builder.with_config(Key::Client(ClientConfigKey::NoSystemCertificates), "true");
                }
            }
            _ => {
                let what = format!("the endpoint {endpoint:?} is not a URL");
                return Err(LocationError::new(
                    what,
                    "AWS_ENDPOINT_URL",
                    "write https://HOST:PORT or http://HOST:PORT",
                ));
            }
        }
    }
    // It also panics on a value that cannot be part of an HTTP header.
    for key in [Key::AccessKeyId, Key::Token, Key::Region] {
        if builder
            .get_config_value(&key)
            .is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic()))
        {
            let what = "the value has a space, a line break or a character that is not ASCII";
            return Err(LocationError::new(what, key.as_ref().to_ascii_uppercase(), "remove it"));
        }
    }
    Ok(builder)
}
