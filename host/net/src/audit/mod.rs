//! The audit log: one `tracing` target for denials and for administrative commands. Any thread may write to
//! it.
//!
//! 1. Callers pass no secrets. This module bounds every field and reduces it to printable ASCII.
//! 2. Repeated records are summarised: see `flood.rs`. The counts of denials are exact.
//! 3. Requests that are neither denied nor administrative never call this module.

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flood::Flood;

mod flood;

/// The `tracing` target. Denials are warnings, and other records have the level `INFO`.
pub const TARGET: &str = "nokv::audit";

/// How long after the first record of an interval the repetitions are reported.
const INTERVAL: Duration = Duration::from_secs(5);
const WORD_BYTES_MAX: usize = 128;
const FIELD_BYTES_MAX: usize = 2048;

static DENIALS: [AtomicU64; Port::ALL.len()] = [const { AtomicU64::new(0) }; Port::ALL.len()];
static FLOOD: Mutex<Flood> = Mutex::new(Flood::new());

/// The port on which a request arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    /// The Redis protocol.
    Redis,
    /// gRPC.
    Native,
    /// The HTTP server for metrics.
    Metrics,
}

impl Port {
    /// All ports.
    pub const ALL: [Self; 3] = [Self::Redis, Self::Native, Self::Metrics];

    /// Returns the name in records and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Native => "native",
            Self::Metrics => "metrics",
        }
    }

    /// Returns the number of denials since the process started.
    pub fn denials(self) -> u64 {
        DENIALS[self as usize].load(Ordering::Relaxed)
    }
}

/// The sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Actor {
    port: Port,
    user: String,
    from: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Record {
    actor: Actor,
    action: String,
    result: &'static str,
    reason: String,
}

/// The result of a record that reports a denial.
const DENIED: &str = "denied";

/// The result of a command that was allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// It has succeeded.
    Ok,
    /// It continues in the background.
    Started,
    /// It has failed for this reason.
    Failed(&'a str),
    /// It may have taken effect.
    Unknown(&'a str),
}

impl Actor {
    /// Describes a sender. `user` is `None` if it has not authenticated, and `from` is its address.
    pub fn new(port: Port, user: Option<&str>, from: &str) -> Self {
        Self { port, user: field(user.unwrap_or("(anonymous)")), from: field(from) }
    }

    /// Returns the same sender under another name.
    #[must_use]
    pub fn named(&self, user: &str) -> Self {
        Self { port: self.port, user: field(user), from: self.from.clone() }
    }

    /// Counts and records a denial.
    #[cold]
    pub fn denied(&self, action: &str, reason: &str) {
        DENIALS[self.port as usize].fetch_add(1, Ordering::Relaxed);
        if tracing::enabled!(target: TARGET, tracing::Level::WARN) {
            self.submit(action, DENIED, reason);
        }
    }

    /// Records an administrative command.
    #[cold]
    pub fn ran(&self, action: &str, outcome: Outcome<'_>) {
        let (result, reason) = match outcome {
            Outcome::Ok => ("ok", ""),
            Outcome::Started => ("started", ""),
            Outcome::Failed(reason) => ("failed", reason),
            Outcome::Unknown(reason) => ("unknown", reason),
        };
        if tracing::enabled!(target: TARGET, tracing::Level::INFO) {
            self.submit(action, result, reason);
        }
    }

    fn submit(&self, action: &str, result: &'static str, reason: &str) {
        let record = Record { actor: self.clone(), action: field(action), result, reason: field(reason) };
        let (is_first, is_written) = {
            let mut flood = lock();
            (flood.is_empty(), flood.admit(&record))
        };
        if is_written {
            record.write(None);
        }
        if is_first {
            let timer = std::thread::Builder::new().name("nokv-audit".to_owned()).spawn(|| {
                std::thread::sleep(INTERVAL);
                flush();
            });
            // Without a timer the interval would never end.
            if timer.is_err() {
                flush();
            }
        }
    }
}

impl Record {
    /// Writes the record, or with `repeated` the summary of that many records.
    fn write(&self, repeated: Option<u64>) {
        let port = self.actor.port.name();
        let user = self.actor.user.as_str();
        let from = self.actor.from.as_str();
        let action = self.action.as_str();
        let result = self.result;
        let reason = Some(self.reason.as_str()).filter(|reason| !reason.is_empty());
        if result == DENIED {
            tracing::warn!(target: TARGET, port, user, from, action, result, reason, repeated, "audit");
        } else {
            tracing::info!(target: TARGET, port, user, from, action, result, reason, repeated, "audit");
        }
    }
}

fn lock() -> MutexGuard<'static, Flood> {
    FLOOD.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Ends the interval, and writes its summaries. A program calls it before it exits.
pub fn flush() {
    let summaries = lock().take();
    for (record, repeated) in summaries {
        record.write(Some(repeated));
    }
}

/// Formats a client's argument as one word of bounded length.
pub fn word(bytes: &[u8]) -> String {
    escaped(bytes, WORD_BYTES_MAX, |byte| byte.is_ascii_graphic() && byte != b'\\')
}

fn field(text: &str) -> String {
    escaped(text.as_bytes(), FIELD_BYTES_MAX, |byte| byte.is_ascii_graphic() || byte == b' ')
}

fn escaped(bytes: &[u8], bytes_max: usize, is_plain: impl Fn(u8) -> bool) -> String {
    let mut text = String::new();
    for &byte in bytes {
        if text.len() >= bytes_max {
            text.push_str("...");
            break;
        }
        if is_plain(byte) {
            text.push(char::from(byte));
        } else {
            // Writing to a string does not fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_leaves_only_printable_ascii_of_bounded_length() {
        assert_eq!(word(b"a b\\\n\x1b[2J\xff"), r"a\x20b\x5c\x0a\x1b[2J\xff");
        assert_eq!(field("a b\r\u{9b}"), r"a b\x0d\xc2\x9b");
        assert_eq!(word(&[b'a'; 1000]), "a".repeat(WORD_BYTES_MAX) + "...");
        assert_eq!(field(&"\n".repeat(10_000)).len(), FIELD_BYTES_MAX + 3);
    }
}
