//! Ports that concurrent tests cannot take from each other.

use std::io::Read;
use std::net::{SocketAddr, TcpListener, TcpStream};

/// Returns a loopback address for a server that cannot be given port 0 or an open socket.
///
/// The port is left in `TIME_WAIT`. For a minute Linux assigns it to no other socket, while a server that sets
/// `SO_REUSEADDR` can bind it by number.
pub fn reserve_address() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    if cfg!(target_os = "linux") {
        let mut client = TcpStream::connect(address).expect("a connection");
        // The side that closes first enters `TIME_WAIT`.
        drop(listener.accept().expect("a connection"));
        client.read_to_end(&mut Vec::new()).expect("the end of the stream");
    }
    address
}
