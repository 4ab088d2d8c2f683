//! Assembles NoKV's servers from their settings. The program `nokv` adds arguments, output and signals. This
//! package has no API for other programs.
//!
//! | module | contents |
//! |---|---|
//! | `settings` | reads each source once, and resolves them in one pure function |
//! | `redis` | the assembly of a Redis server: standalone, or a gateway in a process of its own |
//! | `node`, `gateway` | the assembly of a cluster's node, and the gateway inside it |
//! | `native_port` | closes a node's own port when its gateway asks for credentials |
//! | `listener`, `host` | the sockets of all Redis servers, and the name under which a gateway is listed |
//! | `memory`, `backup`, `monitor` | the memory budget, the continuous backup, metrics and health |
//! | `certs` | the certificate authority that secures the servers |
//! | `directory` | what a directory holds |
#![doc(hidden)]

pub mod backup;
#[cfg(feature = "tls")]
pub mod certs;
pub mod directory;
#[cfg(all(feature = "cluster", feature = "redis"))]
pub mod gateway;
#[cfg(feature = "redis")]
mod host;
#[cfg(feature = "redis")]
pub mod listener;
#[cfg(any(feature = "redis", feature = "cluster"))]
pub mod memory;
pub mod monitor;
#[cfg(all(feature = "cluster", feature = "redis"))]
mod native_port;
#[cfg(feature = "cluster")]
pub mod node;
#[cfg(feature = "redis")]
pub mod redis;
pub mod settings;

/// Why a server cannot start, in the user's terms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    pub what: String,
    /// A file and line, a flag, or a directory. May be empty.
    pub place: String,
    /// What to do next. May be empty.
    pub next: String,
    /// The long name of the flag whose value is wrong. If a file has set it, the program names that line instead.
    pub flag: Option<&'static str>,
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn new(what: impl Into<String>, place: impl Into<String>, next: impl Into<String>) -> Self {
        Self { what: what.into(), place: place.into(), next: next.into(), flag: None }
    }

    /// Sets [`Self::flag`].
    #[must_use]
    pub fn about_flag(self, flag: &'static str) -> Self {
        Self { flag: Some(flag), ..self }
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts = [&self.what, &self.place, &self.next].map(String::as_str);
        f.write_str(&Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(": "))
    }
}

impl std::error::Error for Error {}

impl From<nokv_location::LocationError> for Error {
    fn from(error: nokv_location::LocationError) -> Self {
        Self::new(error.what, error.place, error.next)
    }
}
