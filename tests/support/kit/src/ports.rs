//! Ports that concurrent tests cannot take from each other.

use std::io::Read;
use std::net::{SocketAddr, TcpListener, TcpStream};

/// Returns a loopback address for a server that cannot be given port 0 or an open socket.
///
/// The port is left in `TIME_WAIT`. For a minute Linux assigns it to no other socket, while a server that
/// sets `SO_REUSEADDR` can bind it by number.
pub fn reserve_address() -> SocketAddr {
    let [address] = reserve_addresses("127.0.0.1");
    address
}

/// Like [`reserve_address`], for `N` different ports of the loopback address `host`.
pub fn reserve_addresses<const N: usize>(host: &str) -> [SocketAddr; N] {
    [(); N].map(|()| TcpListener::bind((host, 0)).expect("a port")).map(close_and_reserve)
}

/// Closes a listener that has no pending connection, and reserves its address as [`reserve_address`] does.
pub fn close_and_reserve(listener: TcpListener) -> SocketAddr {
    let address = listener.local_addr().expect("an address");
    if cfg!(target_os = "linux") {
        let mut client = TcpStream::connect(address).expect("a connection");
        // The side that closes first enters `TIME_WAIT`.
        drop(listener.accept().expect("a connection"));
        client.read_to_end(&mut Vec::new()).expect("the end of the stream");
    }
    // A child process that another test is starting holds a copy of the socket, which would listen until its
    // `exec`.
    #[cfg(target_os = "linux")]
    {
        let socket = TcpStream::from(std::os::fd::OwnedFd::from(listener));
        socket.shutdown(std::net::Shutdown::Both).expect("a shutdown");
    }
    address
}
