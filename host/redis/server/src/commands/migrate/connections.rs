//! The connection pool of `MIGRATE`, which is usually called many times in a row.
//!
//! A connection is reused only for the same server and credentials. The peer may have closed it, so send an
//! idempotent command first.

use std::io::BufReader;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

/// Maximum pooled connections.
const KEPT_MAX: usize = 64;
/// The idle timeout.
const IDLE: Duration = Duration::from_secs(10);

/// A server address with credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// A name or an address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The arguments of AUTH, if there are any.
    pub login: Vec<Vec<u8>>,
}

/// A connection with its read buffer.
pub type Line = BufReader<TcpStream>;

/// Idle connections, the most recently used last.
#[derive(Debug, Default)]
pub struct Connections(Mutex<Vec<(Target, Instant, Line)>>);

impl Connections {
    fn kept(&self) -> MutexGuard<'_, Vec<(Target, Instant, Line)>> {
        self.0.lock()
    }

    /// Takes a pooled connection to `target`, if any.
    pub fn take(&self, target: &Target) -> Option<Line> {
        let mut kept = self.kept();
        let at = kept.iter().rposition(|(of, ..)| of == target)?;
        Some(kept.remove(at).2)
    }

    /// Returns a connection to the pool, evicting the oldest if it is full.
    pub fn keep(&self, target: Target, now: Instant, line: Line) {
        let mut kept = self.kept();
        if kept.len() == KEPT_MAX {
            kept.remove(0);
        }
        kept.push((target, now, line));
    }

    /// Closes connections that have reached the idle timeout.
    pub(crate) fn close_idle(&self, now: Instant) {
        self.kept().retain(|(_, used, _)| now.saturating_duration_since(*used) < IDLE);
    }

    /// The number of pooled connections.
    pub fn count(&self) -> usize {
        self.kept().len()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn target(port: u16, login: &[&str]) -> Target {
        let login = login.iter().map(|word| word.as_bytes().to_vec()).collect();
        Target { host: "127.0.0.1".to_owned(), port, login }
    }

    #[test]
    fn connections_are_pooled_by_target_and_user_until_they_expire() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a socket");
        let address = listener.local_addr().expect("an address");
        let line = || BufReader::new(TcpStream::connect(address).expect("a connection"));
        let of = Connections::default();
        let now = Instant::now();
        let anybody = target(address.port(), &[]);
        let ann = target(address.port(), &["ann", "secret"]);
        of.keep(ann.clone(), now, line());
        assert!(of.take(&anybody).is_none() && of.take(&target(1, &["ann", "secret"])).is_none());
        assert!(of.take(&ann).is_some() && of.take(&ann).is_none());
        of.keep(anybody.clone(), now, line());
        of.keep(ann.clone(), now + IDLE / 2, line());
        of.close_idle(now + IDLE);
        assert!(of.count() == 1 && of.take(&anybody).is_none() && of.take(&ann).is_some());
    }
}
