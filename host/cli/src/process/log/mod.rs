//! Logging for long-running commands, to standard error or a file.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nokv_net::internal::audit;
use tracing_subscriber::Registry;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload::{Handle, Layer};

mod lines;
pub(crate) mod stderr;

pub use lines::Format;
pub(crate) use lines::Lines;
#[cfg(feature = "cluster")]
pub(crate) use lines::set_node;

/// The handle for changing the log level at run time.
static LEVEL: OnceLock<Handle<Targets, Registry>> = OnceLock::new();

/// The log file, if there is one.
static FILE: OnceLock<PathBuf> = OnceLock::new();

/// The log file, or else standard error. The file is reopened for each line, so it can be rotated at any
/// time.
struct Destination;

impl<'a> MakeWriter<'a> for Destination {
    type Writer = Box<dyn Write + 'a>;

    fn make_writer(&'a self) -> Self::Writer {
        match FILE.get().map(|file| open(file)) {
            Some(Ok(file)) => Box::new(file),
            _ => Box::new(stderr::Stderr),
        }
    }
}

fn open(file: &Path) -> io::Result<File> {
    use nokv_vfs_std::create::{self, Readers};

    create::open(file, File::options().append(true), Readers::Group)
}

/// Checks that the log file can be opened for appending.
///
/// # Errors
/// Returns the error of the open.
pub(crate) fn check(file: &Path) -> io::Result<()> {
    open(file).map(drop)
}

/// Creates the log file if it has been moved away.
///
/// # Errors
/// Returns the error of the open.
#[cfg(unix)]
pub(crate) fn reopen() -> io::Result<()> {
    FILE.get().map_or(Ok(()), |file| check(file))
}

/// Enables the audit log whatever the level, unless the filter names its target.
fn with_audit(level: Targets) -> Targets {
    let is_named = level.iter().any(|(target, _)| target == audit::TARGET);
    if is_named { level } else { level.with_target(audit::TARGET, LevelFilter::INFO) }
}

/// Installs the global log subscriber, unless the embedding program already has one.
pub(crate) fn start(level: Targets, file: Option<PathBuf>, lines: Lines) {
    let (level, handle) = Layer::new(with_audit(level));
    let lines =
        tracing_subscriber::fmt::layer().with_writer(Destination).with_ansi(false).event_format(lines);
    if tracing::subscriber::set_global_default(Registry::default().with(level).with(lines)).is_ok() {
        let _ = LEVEL.set(handle);
        let _ = file.map(|file| FILE.set(file));
    }
}

/// Converts a `redis.conf` log level to a filter.
#[cfg(feature = "redis")]
pub(crate) fn level_of(level: nokv_redis::config::LogLevel) -> Targets {
    use nokv_redis::config::{LOADED, LogLevel};
    let level = match level {
        LogLevel::Debug | LogLevel::Verbose => LevelFilter::DEBUG,
        LogLevel::Notice => LevelFilter::INFO,
        LogLevel::Warning => LevelFilter::WARN,
        LogLevel::Nothing => return Targets::new(),
    };
    Targets::new().with_default(level).with_target(LOADED, level.max(LevelFilter::INFO))
}

/// Changes the level while the server runs.
#[cfg(feature = "redis")]
pub(crate) fn set_level(level: nokv_redis::config::LogLevel) {
    if let Some(handle) = LEVEL.get() {
        // The reload fails only if the subscriber was dropped at process exit.
        let _ = handle.reload(with_audit(level_of(level)));
    }
}
