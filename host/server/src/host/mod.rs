//! Chooses the host under which other gateways list this one to Sentinel and Redis Cluster clients.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use nokv_redis::Config;

#[cfg(feature = "tls")]
mod certified;

fn resolve(address: &str) -> Vec<SocketAddr> {
    address.trim().to_socket_addrs().into_iter().flatten().collect()
}

/// The source address of the route to `to`. Connecting a UDP socket sends nothing.
fn source_of_route(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).and_then(|()| socket.local_addr()).ok().map(|own| own.ip())
}

/// Chooses the gateway's host. A result of `None` stands for `bound`, the address that the gateway listens
/// on. `node` is the advertised address of the node that it runs in, and `seeds` are addresses of the
/// cluster, separated by commas.
pub(crate) fn choose(config: &Config, bound: IpAddr, node: Option<&str>, seeds: &str) -> Option<String> {
    let node_host = node.and_then(|at| at.rsplit_once(':')).map(|(host, _)| host.trim_matches(['[', ']']));
    let node_host = node_host
        .filter(|host| !host.is_empty() && !host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()));
    let host = by_address(config, bound, node_host, seeds);
    #[cfg(feature = "tls")]
    if let Some(name) = certified::replacement(config, bound, host.as_deref(), node_host) {
        return Some(name);
    }
    host
}

/// Chooses a host without regard to the names in the certificate.
fn by_address(config: &Config, bound: IpAddr, node_host: Option<&str>, seeds: &str) -> Option<String> {
    if bound.is_unspecified() {
        return node_host.map(str::to_owned).or_else(|| {
            let sources = seeds.split(',').flat_map(resolve).filter_map(source_of_route);
            let usable = sources.filter(|ip| ip.is_ipv4() || bound.is_ipv6());
            usable.min_by_key(IpAddr::is_loopback).map(|ip| ip.to_string())
        });
    }
    if config.tls.port == 0 {
        return None;
    }
    // A certificate is issued for the name by which the machine is configured.
    let names = config.bind.iter().map(String::as_str).chain(node_host);
    names
        .filter(|name| name.parse::<IpAddr>().is_err())
        .find(|name| resolve(&format!("{name}:0")).iter().any(|at| at.ip() == bound))
        .map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_is_listed_under_the_name_of_its_node_or_its_route() {
        let any = IpAddr::from([0, 0, 0, 0]);
        let local = IpAddr::from([127, 0, 0, 1]);
        let mut config = Config { bind: Vec::new(), ..Config::default() };
        assert_eq!(choose(&config, any, Some("db1:7"), "").as_deref(), Some("db1"));
        assert_eq!(choose(&config, any, Some("[fd00::1]:7"), "").as_deref(), Some("fd00::1"));
        assert_eq!(choose(&config, any, Some("0.0.0.0:7"), ""), None);
        assert_eq!(choose(&config, any, None, "127.0.0.1:7").as_deref(), Some("127.0.0.1"));
        assert_eq!(choose(&config, local, Some("localhost:7"), ""), None);
        config.tls.port = 1;
        assert_eq!(choose(&config, local, Some("localhost:7"), "").as_deref(), Some("localhost"));
    }
}
