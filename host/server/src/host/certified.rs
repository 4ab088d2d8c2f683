//! Finds a name for a gateway whose certificate does not cover its address. Clients verify the host that they
//! are sent to.
//!
//! The first of these that the certificate covers is taken:
//!
//! 1. The advertised name of the gateway's node.
//! 2. A name that resolves to the gateway.
//! 3. Any other name, such as that of a load balancer, or one that only the clients can resolve.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use nokv_net::internal::x509;
use nokv_net::pem::PemFile;
use nokv_redis::Config;

/// The DNS name that identifies a node to its cluster. It is not a host name.
const STORE_NAME: &str = "nokv-store";

/// Returns the name to announce instead of `host`, or of `bound` if there is no `host`. Returns `None` if no
/// replacement is needed or possible.
pub(super) fn replacement(
    config: &Config,
    bound: IpAddr,
    host: Option<&str>,
    node: Option<&str>,
) -> Option<String> {
    if config.tls.port == 0 || !config.announced.host.is_empty() {
        return None;
    }
    let path = config.tls.cert.as_deref()?;
    let names = x509::hosts_in(PemFile("tls-cert-file", path))
        .inspect_err(|error| tracing::warn!(%error, "cannot read the names in the certificate"))
        .ok()?;
    let host = host.map_or_else(|| bound.to_string(), str::to_owned);
    // Binding succeeds only for an address of this machine.
    let is_own = |ip: IpAddr| ip == bound || bound.is_unspecified() && UdpSocket::bind((ip, 0)).is_ok();
    let resolves_here = |name: &str| super::resolve(&format!("{name}:0")).iter().any(|at| is_own(at.ip()));
    let name = pick(&names, bound, &host, node, resolves_here);
    if name.is_none() && !covers(&names, &host) {
        tracing::warn!(
            "the certificate does not cover {host}: set cluster-announce-ip for Sentinel and Cluster clients"
        );
    }
    name
}

fn pick(
    names: &[String],
    bound: IpAddr,
    host: &str,
    node: Option<&str>,
    resolves_here: impl Fn(&str) -> bool,
) -> Option<String> {
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    // A gateway on all interfaces has clients that a loopback address does not serve.
    if covers(names, host) && !(bound.is_unspecified() && is_loopback) {
        return None;
    }

    let is_on_localhost = bound == Ipv4Addr::LOCALHOST || bound == Ipv6Addr::LOCALHOST;
    let is_usable = |name: &&str| {
        is_dns_name(name)
            && !name.contains('*')
            && *name != STORE_NAME
            && (is_on_localhost || *name != "localhost")
    };
    let usable: Vec<&str> = names.iter().map(String::as_str).filter(is_usable).collect();

    // A single usable name is taken in any case, so it needs no DNS lookup.
    node.filter(|name| is_usable(name) && covers(names, name))
        .or_else(|| usable.iter().copied().find(|name| usable.len() > 1 && resolves_here(name)))
        .or_else(|| usable.first().copied())
        .map(str::to_owned)
}

fn is_dns_name(host: &str) -> bool {
    host.parse::<IpAddr>().is_err()
}

/// Returns whether the certificate's `names` cover `host`. A wildcard stands for exactly one label (RFC
/// 6125).
fn covers(names: &[String], host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let parent = if is_dns_name(&host) { host.split_once('.') } else { None };
    names.contains(&host) || parent.is_some_and(|(_, parent)| names.contains(&format!("*.{parent}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pick_replaces_a_host_that_clients_could_not_verify() {
        for (names, bound, host, node, picked) in [
            ("db 10.0.0.2", "10.0.0.2", "10.0.0.2", None, None),
            ("db", "127.0.0.1", "127.0.0.1", None, None),
            ("db", "10.0.0.2", "10.0.0.2", Some("localhost"), Some("db")),
            ("db here", "10.0.0.2", "10.0.0.2", None, Some("here")),
            ("db", "0.0.0.0", "127.0.0.1", None, Some("db")),
            ("*.svc db", "0.0.0.0", "A.svc", Some("A.svc"), None),
            ("*.svc db", "0.0.0.0", "a.b.svc", Some("a.b.svc"), Some("db")),
            ("*.svc db", "10.0.0.2", "10.0.0.2", Some("a.svc"), Some("a.svc")),
            ("*.svc", "10.0.0.2", "10.0.0.2", None, None),
        ] {
            let all = [STORE_NAME, "localhost", "127.0.0.1"].into_iter().chain(names.split(' '));
            let all: Vec<String> = all.map(str::to_owned).collect();
            let found = pick(&all, bound.parse().unwrap(), host, node, |name| name == "here");
            assert_eq!(found.as_deref(), picked, "{names} at {host}");
        }
    }
}
