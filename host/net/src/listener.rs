//! Listeners that stop listening when they are dropped.
//!
//! Closing is not enough. A child process that another thread is starting holds a copy of every descriptor
//! until its `exec`. Until then the port accepts connections and cannot be bound again. `shutdown` acts on
//! all copies.

#[cfg(not(unix))]
use std::marker::Sized as Socket;
#[cfg(unix)]
use std::os::fd::AsFd as Socket;

/// A TCP listener that is shut down before it is closed. Not for a socket that is shared on purpose.
#[derive(Debug)]
pub struct ShutdownOnDrop<L: Socket>(pub L);

impl<L: Socket> Drop for ShutdownOnDrop<L> {
    fn drop(&mut self) {
        // Only streams have `shutdown` in `std`. Where it fails on a listener, as on macOS, closing has to
        // do.
        #[cfg(unix)]
        if let Ok(copy) = self.0.as_fd().try_clone_to_owned() {
            let _ = std::net::TcpStream::from(copy).shutdown(std::net::Shutdown::Both);
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::ShutdownOnDrop;

    #[test]
    fn the_port_is_released_although_a_copy_of_the_socket_is_open() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        // An accepted connection keeps the port from being assigned to another test.
        let _reserved = (TcpStream::connect(address).unwrap(), listener.accept().unwrap());
        let _inherited = listener.try_clone().unwrap();
        drop(ShutdownOnDrop(listener));
        assert!(TcpStream::connect(address).is_err());
        TcpListener::bind(address).unwrap();
    }
}
