//! The sockets of a Redis server, with its share of the memory budget. Every kind of server starts with one,
//! so that a wrong setting leaves no files behind.

use std::net::SocketAddr;
use std::sync::Arc;

use nokv_core::table::TableShared;
use nokv_redis::internal::NativePort;
use nokv_redis::{Bound, Config};

use crate::memory::Shares;
use crate::{Error, Result, host};

pub struct Listener {
    config: Config,
    /// The memory limit of one request.
    request_bytes: usize,
    /// Whether an engine's caches may borrow the idle client buffers.
    lends: bool,
    /// The host under which other gateways list it.
    host: Option<String>,
    /// The first TCP address.
    address: Option<SocketAddr>,
    is_encrypted: bool,
    /// The native port of its process, unless the user leaves that open.
    native: Option<Arc<dyn NativePort>>,
    /// The sockets, until the first start.
    bound: Option<Bound>,
}

impl Listener {
    /// Listens at the addresses of `config`.
    pub fn bind(mut config: Config, shares: &Shares) -> Result<Self> {
        let request_bytes = shares.size_redis(&mut config);
        let bound = Bound::bind(config.clone()).map_err(|error| {
            let wanted = format!("{}:{}", config.bind.join(","), config.port);
            Error::new(error.to_string(), wanted, listen_hint(&error))
        })?;

        // A restart must keep a port that the system has picked.
        let address = bound.local_addrs().first().copied();
        let is_encrypted = bound.is_encrypted();
        if let Some(address) = address
            && !is_encrypted
        {
            config.port = address.port();
        }

        Ok(Self {
            config,
            request_bytes,
            lends: shares.redis_lends(),
            host: None,
            address,
            is_encrypted,
            native: None,
            bound: Some(bound),
        })
    }

    /// Chooses the name of a gateway. `node` is the address of the node that it runs in, and `seeds` are
    /// addresses of the cluster, separated by commas.
    pub(crate) fn choose_host(&mut self, node: Option<&str>, seeds: &str) {
        self.host = self.address.and_then(|at| host::choose(&self.config, at.ip(), node, seeds));
    }

    /// Closes `native` as far as the settings demand. The running server then follows its users.
    #[cfg(feature = "cluster")]
    pub(crate) fn close(&mut self, native: Arc<dyn NativePort>) -> std::result::Result<(), String> {
        self.native = Some(native.clone());
        nokv_redis::internal::Ports::beside(native, &self.config).map(drop)
    }

    /// Whether the operator has not said `--insecure`.
    #[cfg(feature = "cluster")]
    pub(crate) const fn is_protected(&self) -> bool {
        self.config.is_protected
    }

    pub const fn tcp_address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The first TCP address, or else the Unix socket.
    pub fn address(&self) -> String {
        match (self.address, &self.config.unix_socket) {
            (Some(address), _) => address.to_string(),
            (None, Some(file)) => file.display().to_string(),
            (None, None) => format!(":{}", self.config.port),
        }
    }

    /// Whether its only TCP ports speak TLS.
    pub const fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Returns a server that is ready to run. A further call binds the sockets again.
    pub(crate) fn server(&mut self, caches: Option<Arc<TableShared>>) -> std::io::Result<Bound> {
        let mut bound = self.bound.take().map_or_else(|| Bound::bind(self.config.clone()), Ok)?;
        bound.limit_requests(self.request_bytes);
        bound.set_host(self.host.clone());
        if let Some(native) = &self.native {
            bound.run_beside(native.clone());
        }
        if let Some(caches) = caches
            && self.lends
        {
            bound.lend_to(caches);
        }
        Ok(bound)
    }
}

/// Returns the hint for a failed bind.
fn listen_hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        _ if nokv_redis::internal::is_unix_socket_error(error) => {
            "choose another path with --unixsocket PATH, or none with --unixsocket \"\""
        }
        std::io::ErrorKind::AddrInUse => {
            "another program uses this port: choose another one with --addr HOST:PORT (--redis-addr for nokv cluster and nokv serve)"
        }
        std::io::ErrorKind::InvalidInput => "docs/security.md explains addresses, users and TLS",
        std::io::ErrorKind::PermissionDenied => {
            "ports below 1024 need special permissions: choose another one with --addr"
        }
        _ => "use an address of this machine, such as 127.0.0.1:6380",
    }
}
