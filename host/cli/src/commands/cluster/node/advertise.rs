//! Chooses the address that a node advertises if it listens on all interfaces, so that all machines can use
//! the same configuration. The first of these is taken:
//!
//! 1. The one seed (`--join` or `--peer`) that has the node's port and belongs to this machine.
//! 2. The address stored in the node's directory, unless it now belongs to another machine. This covers a
//!    restart while DNS is down.
//! 3. The source address of the route to a seed on another machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use nokv_node::NodeOptions;

use super::launch;
use crate::store::{Failure, Result};

/// The questions that are put to the operating system.
trait Network {
    /// Returns no address if the lookup fails.
    fn resolve(&self, address: &str) -> Vec<SocketAddr>;
    fn is_local(&self, ip: IpAddr) -> bool;
    fn source_of_route(&self, to: SocketAddr) -> Option<IpAddr>;
}

/// Binding and connecting a UDP socket sends nothing.
struct System;

impl Network for System {
    fn resolve(&self, address: &str) -> Vec<SocketAddr> {
        let all = address.to_socket_addrs();
        let all = all.inspect_err(|error| tracing::warn!(address, %error, "cannot resolve an address"));
        all.into_iter().flatten().collect()
    }

    fn is_local(&self, ip: IpAddr) -> bool {
        !ip.is_unspecified() && UdpSocket::bind((ip, 0)).is_ok()
    }

    fn source_of_route(&self, to: SocketAddr) -> Option<IpAddr> {
        let any: IpAddr =
            if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(to).and_then(|()| socket.local_addr()).ok().map(|own| own.ip())
    }
}

/// Sets the advertised address of a node that listens on all interfaces and has none. Fails if the node is to
/// join other machines, which could not reach it.
pub(crate) fn complete(options: &mut NodeOptions) -> Result<()> {
    let listen = options.listen;
    if !listen.ip().is_unspecified() || listen.port() == 0 || !options.address.is_empty() {
        return Ok(());
    }
    let peers = options.others.iter().map(|peer| &peer.address);
    let seeds: Vec<&str> = options.join.iter().chain(peers).map(String::as_str).collect();
    let stored = launch::stored_address(&options.database.work_dir)?;
    let is_loopback = |seed: &String| {
        let all = System.resolve(seed);
        !all.is_empty() && all.iter().all(|at| at.ip().is_loopback())
    };
    match find(&System, listen, &seeds, stored.as_deref()) {
        Some(address) => options.address = address,
        None if options.join.iter().all(is_loopback) => {}
        None => {
            let what = "cannot determine the address at which other machines reach this node";
            let next = "check the addresses of --join, or pass --advertise HOST:PORT";
            return Err(Failure::new(what, format!("--addr {listen}"), next).about_flag("addr"));
        }
    }
    Ok(())
}

fn find(network: &impl Network, listen: SocketAddr, seeds: &[&str], stored: Option<&str>) -> Option<String> {
    let port = listen.port();
    // A name that stands for several nodes is not this node's.
    let is_own = |all: &[SocketAddr]| all.iter().all(|at| at.port() == port && network.is_local(at.ip()));
    let seeds: Vec<_> = seeds.iter().map(|seed| (*seed, network.resolve(seed))).collect();
    let mut own = seeds.iter().filter(|(_, all)| !all.is_empty() && is_own(all)).map(|(seed, _)| *seed);
    let listed = own.next().filter(|first| own.all(|other| other == *first));
    // A node that used to listen on loopback must not send other machines there.
    let is_loopback = |at: &str| {
        at.starts_with("localhost:") || at.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback())
    };
    let last = || {
        stored.filter(|at| {
            at.ends_with(&format!(":{port}")) && !is_loopback(at) && is_own(&network.resolve(at))
        })
    };
    let routed = || {
        let remote = seeds.iter().flat_map(|(_, all)| all).filter(|at| !network.is_local(at.ip()));
        let mut sources = remote.filter_map(|at| network.source_of_route(*at));
        let ip = sources.find(|ip| !ip.is_loopback() && (ip.is_ipv4() || listen.is_ipv6()))?;
        Some(SocketAddr::new(ip, port).to_string())
    };
    listed.or_else(last).map(str::to_owned).or_else(routed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A machine with the addresses 10.0.0.2 and 10.0.1.2, a route to 10.0.0.0/24, and no DNS.
    struct Machine;

    impl Network for Machine {
        fn resolve(&self, address: &str) -> Vec<SocketAddr> {
            address.parse().into_iter().collect()
        }

        fn is_local(&self, ip: IpAddr) -> bool {
            ip.is_loopback() || ["10.0.0.2", "10.0.1.2"].contains(&ip.to_string().as_str())
        }

        fn source_of_route(&self, to: SocketAddr) -> Option<IpAddr> {
            to.to_string().starts_with("10.0.0.").then(|| IpAddr::from([10, 0, 0, 2]))
        }
    }

    #[test]
    fn a_seed_is_preferred_to_the_stored_address_and_that_to_a_route() {
        for (seeds, stored, found) in [
            ("10.0.0.1:7 10.0.1.2:7 10.0.0.2:8 db:7", Some("old:7"), Some("10.0.1.2:7")),
            ("10.0.0.2:7 10.0.1.2:7", None, None),
            ("db1:7 db2:7", Some("db2:7"), Some("db2:7")),
            ("10.0.0.1:7", Some("10.0.1.2:7"), Some("10.0.1.2:7")),
            ("10.0.0.1:7", Some("10.0.0.9:7"), Some("10.0.0.2:7")),
            ("10.0.0.1:7", Some("0.0.0.0:7"), Some("10.0.0.2:7")),
            ("10.0.0.1:7", Some("127.0.0.1:7"), Some("10.0.0.2:7")),
            ("db1:7", Some("localhost:7"), None),
            ("10.9.0.1:7 10.0.0.1:8", None, Some("10.0.0.2:7")),
            ("db1:7 10.9.0.1:7", Some("db2:8"), None),
        ] {
            let all: Vec<&str> = seeds.split(' ').collect();
            let listen = SocketAddr::from(([0, 0, 0, 0], 7));
            assert_eq!(find(&Machine, listen, &all, stored).as_deref(), found, "{seeds} {stored:?}");
        }
    }

    #[test]
    fn peers_are_searched_and_a_node_that_nobody_could_reach_does_not_join() {
        let dir = tempfile::tempdir().unwrap();
        let of = |join: &[&str], peers: &[&str]| {
            let peer =
                |at: &&str| nokv_proto::v1::StoreInfo { address: (*at).to_owned(), ..Default::default() };
            let mut options = NodeOptions {
                listen: SocketAddr::from(([0, 0, 0, 0], 7)),
                join: join.iter().map(|at| (*at).to_owned()).collect(),
                others: peers.iter().map(peer).collect(),
                ..NodeOptions::new(0, dir.path())
            };
            complete(&mut options).map(|()| options.address)
        };
        assert_eq!(of(&[], &["127.0.0.1:8", "127.0.0.1:7"]).unwrap(), "127.0.0.1:7");
        assert_eq!(of(&["127.0.0.1:8"], &[]).unwrap(), "");
        assert!(of(&["no port"], &[]).unwrap_err().next.contains("--advertise"));
    }
}
