//! The arguments of `nokv cluster certs`, which creates a certificate authority (CA) and certificates.
//!
//! The command needs the feature `tls` but not `cluster`, because a standalone Redis server uses its
//! certificates too.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};

use super::{ClusterArgs, ClusterCommand};
use crate::args::Command;

#[cfg(feature = "tls")]
mod run;

const DAY_SECONDS: u64 = 86_400;

/// `nokv cluster certs`.
#[derive(Debug, Args)]
#[cfg_attr(not(feature = "tls"), allow(dead_code, reason = "the command only fails"))]
pub struct CertsArgs {
    /// Directory of the CA and the certificates; created if it does not exist
    #[arg(value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,

    /// Host name or IP address at which Redis clients reach a server; localhost is always included
    #[arg(value_name = "HOST", value_delimiter = ',', value_parser = host)]
    pub hosts: Vec<String>,

    /// Issue the node certificate NAME.pem instead of node.pem and client.pem; can be repeated
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub node: Vec<String>,

    /// Issue the client certificate NAME.pem instead of node.pem and client.pem; can be repeated
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub client: Vec<String>,

    /// Lifetime of new certificates, such as 90d or 2y; a new CA lasts at least 20 years
    #[arg(long, value_name = "TIME", default_value = "5y", value_parser = lifetime)]
    pub valid: Duration,

    /// Reissue certificates with the same keys and hosts: those of --node, --client and --app, or else all in
    /// DIR
    #[arg(long)]
    pub renew: bool,

    /// Issue NAME.pem for an application from redis-ca.pem, so that it opens only the Redis port; can be
    /// repeated
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub(crate) app: Vec<String>,

    /// Revoke all certificates ever issued as NAME, or those in FILE, by a list in their CA's file; can be
    /// repeated
    #[arg(long, value_name = "NAME|FILE", conflicts_with_all = ["hosts", "node", "client", "app", "renew"])]
    pub(crate) revoke: Vec<String>,
}

/// Returns the arguments of `nokv cluster certs`; `None` for any other command.
pub(crate) const fn requested(command: &Command) -> Option<&CertsArgs> {
    match command {
        Command::Cluster(ClusterArgs { command: Some(ClusterCommand::Certs(args)), .. }) => Some(args),
        _ => None,
    }
}

/// Parses a host into the form in which certificates are compared. A port is dropped, so node addresses can
/// be passed.
fn host(text: &str) -> Result<String, &'static str> {
    let ip = |text: &str| text.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>().ok();
    let host = text.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let host = host.map_or(text, |(host, _)| host);
    if let Some(ip) = ip(text).or_else(|| ip(host)) {
        return if ip.is_unspecified() {
            Err("pass the address that clients connect to, not the wildcard address")
        } else {
            Ok(ip.to_string())
        };
    }

    let host = host.trim_suffix('.');
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            && label.trim_matches('-') == label
    };
    let labels = host.trim_prefix("*.").split('.');
    // A name that ends in a number is a mistyped IP address.
    let is_numeric = labels.clone().next_back().is_some_and(|last| last.parse::<u64>().is_ok());
    if host.len() > 253 || is_numeric || !labels.into_iter().all(is_label) {
        return Err("it must be an IP address or a DNS name");
    }
    Ok(host.to_ascii_lowercase())
}

fn name(text: &str) -> Result<String, &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !(1..=64).contains(&text.len()) || text.starts_with(['.', '-']) || !text.bytes().all(is_plain) {
        return Err(
            "use up to 64 letters, digits, dots, hyphens and underscores, starting with a letter or digit",
        );
    }
    // Some file systems ignore case.
    if text.eq_ignore_ascii_case("ca") {
        return Err("that is the name of the certificate authority");
    }
    Ok(text.to_owned())
}

fn lifetime(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    // `3m` is more likely meant as months than as minutes.
    let is_sound = (3600..=36_525 * DAY_SECONDS).contains(&time.as_secs());
    is_sound.then_some(time).ok_or_else(|| "it must be between 1h and 100y".to_owned())
}

#[cfg(not(feature = "tls"))]
impl<B: crate::store::Backend> crate::session::Session<'_, B> {
    pub(crate) fn certs(&mut self, _: &CertsArgs) -> crate::store::Result<()> {
        let next = "build nokv with the feature tls: cargo build --release --features cluster,tls";
        Err(crate::store::Failure::new("this build of nokv does not support TLS", "nokv cluster certs", next))
    }
}
