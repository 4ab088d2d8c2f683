//! Configures the S3 client from the `AWS_` environment variables.
//!
//! Credentials come only from a source that the environment names. The crate's own fallback, the instance
//! metadata service, needs an explicit request: elsewhere it is a long wait, and on a cloud machine it may be
//! an identity that the user did not mean.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::header::{HeaderMap, HeaderName, HeaderValue, IF_NONE_MATCH};
use md5::{Digest, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::signer::Url;
use object_store::{ClientConfigKey, ClientOptions, RetryConfig};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

use super::cause::{Cause, describe};
use super::http::{Dialer, Proxies, Transport, Trust};
use super::retry::{ATTEMPTS, Retry};
use crate::error::{LocationError, Result};

/// The default of `AWS_CONNECT_TIMEOUT`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The `AWS_` variables, and those that name proxies. An empty one counts as unset.
pub(super) struct Variables(BTreeMap<String, String>);

impl Variables {
    pub(super) fn of_process() -> Self {
        let all = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self::of(all)
    }

    pub(super) fn of(all: impl Iterator<Item = (String, String)>) -> Self {
        let is_used = |name: &str| name.starts_with("AWS_") || name.to_ascii_lowercase().ends_with("_proxy");
        Self(all.filter(|(name, value)| is_used(name) && !value.is_empty()).collect())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn allow_conditions(&self) -> bool {
        self.get("AWS_CONDITIONAL_PUT").is_none_or(|value| value.trim() != "disabled")
    }

    /// Those that the crate knows.
    fn settings(&self) -> impl Iterator<Item = (Key, &str)> {
        self.0.iter().filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, &**value)))
    }
}

/// Clients of one bucket, which send each request once. They share their connections and credentials.
pub(super) struct Clients {
    pub(super) store: AmazonS3,
    /// Does not complete a multipart upload over an existing object.
    pub(super) creator: AmazonS3,
    pub(super) retry: Retry,
    /// The crate signs an extra header only if a client is built with it.
    template: AmazonS3Builder,
    options: ClientOptions,
    sends_md5: bool,
}

impl Clients {
    pub(super) fn new(bucket: &str, address: &str, variables: &Variables) -> Result<Self> {
        let attempts = variables.get("AWS_MAX_ATTEMPTS").map_or(Some(ATTEMPTS), |text| text.parse().ok());
        let attempts = attempts
            .filter(|attempts| *attempts > 0)
            .ok_or_else(|| LocationError::new("not a positive number", "AWS_MAX_ATTEMPTS", ""))?;
        let sends_checksums = variables
            .get("AWS_REQUEST_CHECKSUM_CALCULATION")
            .is_none_or(|value| !value.eq_ignore_ascii_case("when_required"));

        let mut builder = AmazonS3Builder::new();
        let mut options = ClientOptions::new().with_connect_timeout(CONNECT_TIMEOUT);
        for (key, value) in variables.settings() {
            match key {
                Key::Client(key) => options = options.with_config(key, value),
                key => builder = builder.with_config(key, value),
            }
        }
        let dialer =
            Dialer::new(Proxies::of(variables), trust(variables, &options)?, connect_timeout(&options)?);
        check_credentials(&builder, address, variables)?;
        if has_plain_endpoint(&builder)? {
            options = options.with_allow_http(true);
        }
        check_header_values(&builder)?;

        // S3 Express has no `Content-MD5`, and each new client would open a session of its own.
        let is_express = builder.get_config_value(&Key::S3Express).is_some_and(|value| is_true(&value));
        if is_express && sends_checksums && builder.get_config_value(&Key::Checksum).is_none() {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        let sends_md5 = sends_checksums && !is_express;

        let builder = builder
            .with_bucket_name(bucket)
            .with_client_options(options.clone())
            .with_http_connector(Transport::new(dialer))
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_disable_bulk_delete(true);
        let unusable = |error| LocationError::new(describe(&error), address, "check the AWS_ variables");
        let store = builder.clone().build().map_err(unusable)?;
        let template = builder.with_credentials(store.credentials().clone());
        let creator = with_header(&template, &options, IF_NONE_MATCH, HeaderValue::from_static("*"));
        let creator = creator.map_err(unusable)?;
        Ok(Self { store, creator, retry: Retry::new(attempts), template, options, sends_md5 })
    }

    /// The client that uploads `body`. A bucket with Object Lock refuses an upload without a checksum, and
    /// `Content-MD5` is the one that most stores accept.
    pub(super) fn uploader_of(&self, body: &[u8]) -> std::result::Result<AmazonS3, Cause> {
        if !self.sends_md5 {
            return Ok(self.store.clone());
        }
        let checksum = BASE64_STANDARD.encode(Md5::digest(body));
        let checksum = HeaderValue::try_from(checksum).expect("Base64 is ASCII");
        with_header(&self.template, &self.options, HeaderName::from_static("content-md5"), checksum)
            .map_err(|error| Cause::of(&error, true))
    }
}

fn with_header(
    template: &AmazonS3Builder,
    options: &ClientOptions,
    name: HeaderName,
    value: HeaderValue,
) -> object_store::Result<AmazonS3> {
    let options = options.clone().with_default_headers(HeaderMap::from_iter([(name, value)]));
    template.clone().with_client_options(options).build()
}

pub(super) fn is_on(options: &ClientOptions, key: ClientConfigKey) -> bool {
    options.get_config_value(&key).is_some_and(|value| is_true(&value))
}

/// Reads a switch as the crate does.
fn is_true(value: &str) -> bool {
    matches!(&*value.to_ascii_lowercase(), "1" | "true" | "on" | "yes" | "y")
}

fn connect_timeout(options: &ClientOptions) -> Result<Duration> {
    let text = options.get_config_value(&ClientConfigKey::ConnectTimeout).unwrap_or_default();
    humantime::parse_duration(&text).map_err(|_| {
        LocationError::new("this is no duration", "AWS_CONNECT_TIMEOUT", "write one such as 30s")
    })
}

/// As in the AWS command line, the certificates in `AWS_CA_BUNDLE` replace those of the system.
fn trust(variables: &Variables, options: &ClientOptions) -> Result<Trust> {
    let bundle = variables.get("AWS_CA_BUNDLE");
    let mut certificates = Vec::new();
    if let Some(path) = bundle {
        let unusable = |why| {
            let next = "name a PEM file with CA certificates";
            LocationError::new(format!("cannot use {path} ({why})"), "AWS_CA_BUNDLE", next)
        };
        let pem = std::fs::read(path).map_err(|error| error.to_string());
        let found = pem.and_then(|pem| certificates_in(&pem));
        certificates.extend(found.map_err(unusable)?);
    }
    if let Some(pem) = options.get_config_value(&ClientConfigKey::ProxyCaCertificate) {
        let found = certificates_in(pem.as_bytes());
        certificates.extend(found.map_err(|why| LocationError::new(why, "AWS_PROXY_CA_CERTIFICATE", ""))?);
    }

    Ok(if is_on(options, ClientConfigKey::AllowInvalidCertificates) {
        Trust::Any
    } else if bundle.is_some() || is_on(options, ClientConfigKey::NoSystemCertificates) {
        Trust::Only(certificates)
    } else {
        Trust::SystemAnd(certificates)
    })
}

fn certificates_in(pem: &[u8]) -> std::result::Result<Vec<CertificateDer<'static>>, String> {
    let mut certificates = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(pem) {
        let certificate = certificate.map_err(|error| error.to_string())?;
        RootCertStore::empty().add(certificate.clone()).map_err(|error| error.to_string())?;
        certificates.push(certificate);
    }
    if certificates.is_empty() { Err("it has no certificate".to_owned()) } else { Ok(certificates) }
}

fn check_credentials(builder: &AmazonS3Builder, address: &str, variables: &Variables) -> Result<()> {
    let has = |keys: &[Key]| keys.iter().all(|key| builder.get_config_value(key).is_some());
    let has_keys = has(&[Key::AccessKeyId, Key::SecretAccessKey]);
    let has_role = has(&[Key::WebIdentityTokenFile, Key::RoleArn])
        || has(&[Key::ContainerCredentialsRelativeUri])
        || has(&[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile])
        || variables
            .get("AWS_EC2_METADATA_DISABLED")
            .is_some_and(|value| value.eq_ignore_ascii_case("false"));
    if !has_keys && !has_role {
        let next = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_EC2_METADATA_DISABLED=false to use \
                    the role of this EC2 instance";
        return Err(LocationError::new("there are no credentials for S3", address, next));
    }
    Ok(())
}

/// Returns whether the endpoint is plain HTTP. The crate panics on one that is no URL.
fn has_plain_endpoint(builder: &AmazonS3Builder) -> Result<bool> {
    let endpoint = builder.get_config_value(&Key::S3Endpoint).or(builder.get_config_value(&Key::Endpoint));
    let Some(endpoint) = endpoint else { return Ok(false) };
    let url = if endpoint.parse::<hyper::Uri>().is_ok() { Url::parse(&endpoint).ok() } else { None };
    match url.as_ref().map(Url::scheme) {
        Some("https") => Ok(false),
        Some("http") => Ok(true),
        _ => {
            let what = format!("the endpoint {endpoint:?} is not a URL");
            Err(LocationError::new(what, "AWS_ENDPOINT_URL", "write https://HOST:PORT or http://HOST:PORT"))
        }
    }
}

/// The crate also panics on a value that cannot be part of an HTTP header.
fn check_header_values(builder: &AmazonS3Builder) -> Result<()> {
    for key in [Key::AccessKeyId, Key::Token, Key::Region] {
        if builder
            .get_config_value(&key)
            .is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic()))
        {
            let what = "the value has a space, a line break or a character that is not ASCII";
            return Err(LocationError::new(what, key.as_ref().to_ascii_uppercase(), "remove it"));
        }
    }
    Ok(())
}
