//! TCP listeners, and rebinding when `bind` or `port` changes at runtime.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::rc::Rc;
use std::task::Poll;

use nokv_net::internal::ShutdownOnDrop;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

use crate::config::Config;

/// A resolved entry of `bind`.
pub(in crate::server) struct Host {
    pub(in crate::server) addresses: Vec<SocketAddr>,
    /// Skip this entry if its address is unavailable.
    pub(super) is_optional: bool,
}

/// Parses a `bind` entry into its host and whether it is optional (prefix `-`).
pub(super) fn host_of(address: &str) -> (&str, bool) {
    let (host, is_optional) = address.strip_prefix('-').map_or((address, false), |host| (host, true));
    let host = match host {
        "*" => "0.0.0.0",
        "::*" => "::",
        host => host,
    };
    (host, is_optional)
}

/// Resolves the hosts of `bind`.
///
/// # Errors
/// A required host does not resolve.
pub(in crate::server) fn hosts(config: &Config) -> io::Result<Vec<Host>> {
    let mut hosts = Vec::new();
    for (host, is_optional) in config.bind.iter().map(|host| host_of(host)) {
        let addresses = match (host, config.port).to_socket_addrs() {
            Err(_) if is_optional => continue,
            addresses => addresses?.collect(),
        };
        hosts.push(Host { addresses, is_optional });
    }
    Ok(hosts)
}

/// Binds the first usable address of each host.
///
/// # Errors
/// A required host cannot be bound, an address is in use, or no host is available.
pub(in crate::server) fn listen(
    hosts: &[Host],
    port: u16,
    backlog: i32,
) -> io::Result<Vec<std::net::TcpListener>> {
    let mut listeners: Vec<std::net::TcpListener> = Vec::new();
    for Host { addresses, is_optional } in hosts {
        // With port 0, try to use the same ephemeral port for all hosts.
        let first = listeners.first().and_then(|first| first.local_addr().ok()).map_or(port, |at| at.port());
        let mut opened = listen_at(addresses, first, backlog);
        if opened.is_err() && port == 0 && first != 0 {
            opened = listen_at(addresses, 0, backlog);
        }
        match opened {
            Err(error) if *is_optional && error.kind() != io::ErrorKind::AddrInUse => {}
            listener => listeners.push(listener?),
        }
    }
    if listeners.is_empty() {
        Err(io::Error::new(io::ErrorKind::AddrNotAvailable, "this machine has none of the addresses"))
    } else {
        Ok(listeners)
    }
}

fn listen_at(addresses: &[SocketAddr], port: u16, backlog: i32) -> io::Result<std::net::TcpListener> {
    let mut last = io::Error::new(io::ErrorKind::AddrNotAvailable, "the name has no address");
    for address in addresses {
        let at = SocketAddr::new(address.ip(), port);
        let open = || {
            let socket = Socket::new(Domain::for_address(at), Type::STREAM, Some(Protocol::TCP))?;
            // Not on Windows, where `SO_REUSEADDR` would let another program take the port.
            #[cfg(not(windows))]
            socket.set_reuse_address(true)?;
            if at.is_ipv6() {
                // As in Redis, `::` does not open IPv4. An IPv4-mapped address names IPv4 explicitly.
                socket.set_only_v6(at.ip().to_canonical().is_ipv6())?;
            }
            socket.bind(&at.into())?;
            socket.listen(backlog)?;
            socket.set_nonblocking(true)?;
            Ok(socket.into())
        };

        match open() {
            Ok(listener) => return Ok(listener),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// A listener that can be closed during a pending accept.
#[derive(Clone)]
pub(in crate::server) struct Listening(Rc<RefCell<Option<ShutdownOnDrop<TcpListener>>>>);

impl Listening {
    /// Registers `listener` with the Tokio runtime. Must be called inside that runtime.
    pub(in crate::server) fn new(listener: std::net::TcpListener) -> io::Result<Self> {
        Ok(Self(Rc::new(RefCell::new(Some(ShutdownOnDrop(TcpListener::from_std(listener)?))))))
    }

    pub(in crate::server) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|cx| match &*self.0.borrow() {
            Some(listener) => listener.0.poll_accept(cx),
            // `Listeners::close` also aborts this task.
            None => Poll::Pending,
        })
        .await
    }
}

/// The plaintext TCP listeners.
#[derive(Default)]
pub struct Listeners {
    /// Listeners with an accept task.
    open: Vec<(Listening, AbortHandle)>,
    /// Listeners without an accept task yet.
    fresh: Vec<std::net::TcpListener>,
    port: Option<u16>,
}

impl Listeners {
    /// Registers newly bound listeners.
    pub(in crate::server) fn add(&mut self, fresh: Vec<std::net::TcpListener>) {
        self.port = fresh.first().and_then(|listener| listener.local_addr().ok()).map(|at| at.port());
        self.fresh = fresh;
    }

    /// Takes the listeners that need an accept task.
    pub(in crate::server) fn take_fresh(&mut self) -> Vec<std::net::TcpListener> {
        std::mem::take(&mut self.fresh)
    }

    /// Registers a listener with its accept task.
    pub(in crate::server) fn serve(&mut self, listening: Listening, task: AbortHandle) {
        self.open.push((listening, task));
    }

    /// The port of the first listener.
    pub const fn port(&self) -> Option<u16> {
        self.port
    }

    /// Closes all listeners and aborts their tasks.
    pub(in crate::server) fn close(&mut self) {
        for (listening, task) in self.open.drain(..) {
            *listening.0.borrow_mut() = None;
            task.abort();
        }
        self.fresh.drain(..).map(ShutdownOnDrop).for_each(drop);
    }

    /// Rebinds to the addresses in `config` and closes the old listeners.
    ///
    /// # Errors
    /// Resolving or binding fails. The old addresses are then kept, or rebound if possible.
    pub(crate) fn listen_again(&mut self, config: &Config) -> Result<(), String> {
        if config.port == 0 {
            self.close();
            self.port = None;
            return Ok(());
        }
        let wrong = |error: io::Error| format!("Unable to listen on this port. The system says: {error}");
        let hosts = hosts(config).map_err(wrong)?;
        let fresh = listen(&hosts, config.port, config.backlog).or_else(|error| {
            let old = self.addresses();
            if old.iter().all(|at| at.port() != config.port) {
                return Err(error);
            }
            // The old sockets may be in the way.
            self.close();
            listen(&hosts, config.port, config.backlog).inspect_err(|_| self.return_to(old, config.backlog))
        });
        let fresh = fresh.map_err(wrong)?;
        self.close();
        self.add(fresh);
        Ok(())
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        let open =
            self.open.iter().filter_map(|(listening, _)| listening.0.borrow().as_ref()?.0.local_addr().ok());
        open.chain(self.fresh.iter().filter_map(|listener| listener.local_addr().ok())).collect()
    }

    /// Binds the previous addresses again, after a failed change.
    fn return_to(&mut self, addresses: Vec<SocketAddr>, backlog: i32) {
        let port = addresses.first().map_or(0, SocketAddr::port);
        let host = |address| Host { addresses: vec![address], is_optional: false };
        let hosts: Vec<Host> = addresses.into_iter().map(host).collect();
        match listen(&hosts, port, backlog) {
            Ok(old) => self.add(old),
            Err(error) => tracing::error!(%error, "the server does not listen any more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv4_and_ipv6_share_a_port() {
        // Loopback addresses stand in for `* -::*`.
        let config = Config { bind: vec!["127.0.0.1".into(), "-::1".into()], port: 0, ..Config::default() };
        let listeners = listen(&hosts(&config).expect("hosts"), 0, 8).expect("sockets");
        let ports: Vec<u16> = listeners.iter().map(|l| l.local_addr().expect("an address").port()).collect();
        assert!(ports.iter().all(|port| *port == ports[0]), "{ports:?}");
    }

    #[test]
    fn the_ipv6_wildcard_does_not_open_ipv4() {
        if std::net::TcpListener::bind("[::1]:0").is_err() {
            return eprintln!("NOT run: this machine has no IPv6");
        }
        for (bind, has_ipv4) in
            [("::", false), ("::*", false), ("* -::*", true), ("0.0.0.0 ::", true), (":: *", true)]
        {
            let config = Config { bind: bind.split(' ').map(str::to_owned).collect(), ..Config::default() };
            let listeners = listen(&hosts(&config).expect("hosts"), 0, 8).expect("sockets");
            let (v4, v6): (Vec<_>, Vec<_>) =
                listeners.iter().partition(|l| l.local_addr().expect("an address").is_ipv4());
            assert_eq!((v4.len(), v6.len()), (usize::from(has_ipv4), 1), "{bind}");
            assert!(socket2::SockRef::from(v6[0]).only_v6().expect("an option"), "{bind}");
        }
    }

    #[test]
    fn bind_does_not_change_under_a_tls_port() {
        let mut bench = crate::testing::Bench::new();
        bench.server.state.config.tls.port = 6381;
        let reply = bench.run("CONFIG SET bind ::1");
        assert!(reply.ends_with("tls-port keeps its addresses until a restart"), "{reply}");
        assert_eq!(bench.run("CONFIG GET bind"), "[bind 127.0.0.1]");
    }

    #[test]
    fn binding_a_used_port_fails_and_the_old_port_can_be_rebound() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let mut config = Config { port: taken.local_addr().expect("an address").port(), ..Config::default() };
        let mut listeners = Listeners::default();
        assert!(
            listeners.listen_again(&config).expect_err("taken").starts_with("Unable to listen on this port")
        );
        nokv_testkit::close_and_reserve(taken);
        assert_eq!((listeners.listen_again(&config), listeners.port()), (Ok(()), Some(config.port)));
        config.port = 0;
        assert_eq!((listeners.listen_again(&config), listeners.port()), (Ok(()), None));
    }
}
