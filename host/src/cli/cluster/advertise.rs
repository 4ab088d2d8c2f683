//! Finds a node's own address among those of `--join`, so that all machines can use the same configuration.

use std::net::{IpAddr, ToSocketAddrs, UdpSocket};

/// Returns the one address in `join` that has this `port` and belongs to this machine.
pub(super) fn own_address(join: &[String], port: u16) -> Option<String> {
    // Only an address of this machine can be bound. Nothing is sent.
    find(join, port, |ip| UdpSocket::bind((ip, 0)).is_ok())
}

fn find(join: &[String], port: u16, is_local: impl Fn(IpAddr) -> bool) -> Option<String> {
    let is_own = |address: &&String| {
        // A name that stands for several nodes is not this node's.
        let all: Vec<_> = address.to_socket_addrs().into_iter().flatten().collect();
        !all.is_empty()
            && all.iter().all(|at| at.port() == port && !at.ip().is_unspecified() && is_local(at.ip()))
    };
    let mut own = join.iter().filter(is_own);
    own.next().filter(|first| own.all(|other| other == *first)).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unambiguous_address_is_taken() {
        let of = |join: &str| {
            let join: Vec<String> = join.split(' ').map(str::to_owned).collect();
            find(&join, 7, |ip| ["127.0.0.2", "127.0.0.4"].contains(&ip.to_string().as_str()))
        };
        assert_eq!(of("127.0.0.1:7 127.0.0.2:7 127.0.0.4:8 nonsense").as_deref(), Some("127.0.0.2:7"));
        assert_eq!(of("127.0.0.1:7 127.0.0.2:8"), None);
        assert_eq!(of("127.0.0.2:7 127.0.0.4:7"), None);
        assert_eq!(own_address(&["127.0.0.1:7".to_owned()], 7).as_deref(), Some("127.0.0.1:7"));
    }
}
