//! What commands that run for long have in common: metrics while they run, and a log on standard error.

use clap::Args;
use tracing_subscriber::filter::{LevelFilter, Targets};

use super::store::{Backend, Failure, Result, Store};
use super::{Session, log};
use crate::metrics::{MetricsOptions, MetricsServer, ServeError};

/// The variable that --log overrides.
const LOG_VARIABLE: &str = "NOKV_LOG";
/// What is logged when nobody says anything.
const LOG_DEFAULT: &str = "warn";

/// Flags of commands that run for long.
#[derive(Debug, Clone, Default, Args)]
pub struct ServiceArgs {
    /// Serve metrics at this address while the command runs
    ///
    /// HOST:PORT, or just PORT for 127.0.0.1. Port 0 picks a free one.
    #[arg(long, value_name = "ADDR", help_heading = "Metrics and log")]
    pub metrics_addr: Option<String>,

    /// Let other machines read the metrics; there is no password
    ///
    /// The metrics contain the names of hot keys.
    #[arg(long, requires = "metrics_addr", help_heading = "Metrics and log")]
    pub metrics_allow_remote: bool,

    /// What to log to standard error [default: $NOKV_LOG, or warn; nokv redis: its loglevel]
    ///
    /// One of off, error, warn, info, debug and trace, or TARGET=LEVEL pairs separated by commas.
    #[arg(long, value_name = "LEVEL", help_heading = "Metrics and log")]
    pub log: Option<String>,

    /// Form of the lines of the log
    #[arg(long, value_enum, value_name = "FORM", default_value = "text", help_heading = "Metrics and log")]
    pub log_format: log::Format,
}

impl ServiceArgs {
    /// Starts the log. In a process that has one already nothing changes.
    ///
    /// # Errors
    /// The level makes no sense.
    pub fn start_log(&self) -> Result<()> {
        log::start(self.level()?, None, log::Lines { format: self.log_format, node: None });
        Ok(())
    }

    /// Starts the log of a node, whose number stands in every line. `raft`: with all that its replicas do.
    #[cfg(feature = "cluster")]
    pub(super) fn start_log_of_node(&self, node: u64, raft: bool) -> Result<()> {
        let level = self.level()?.with_targets(raft.then_some(("nokv_raftstore", LevelFilter::DEBUG)));
        log::start(level, None, log::Lines { format: self.log_format, node: Some(node) });
        Ok(())
    }

    /// Starts the log of a Redis server, whose settings say where to and how much unless the flags do.
    ///
    /// # Errors
    /// The level makes no sense; the file cannot be written.
    #[cfg(feature = "redis")]
    pub fn start_log_of(&self, config: &mut crate::redis::Config) -> Result<()> {
        let mut level = self.level()?;
        if self.log.is_none() && std::env::var_os(LOG_VARIABLE).is_none_or(|level| level.is_empty()) {
            level = log::level_of(config.log_level.unwrap_or_default());
            config.set_log_level = Some(log::set_level);
        }
        if let Some(file) = &config.log_file {
            log::check(file).map_err(|error| {
                let next = "change logfile, or let this user write there";
                Failure::new(error.to_string(), format!("logfile {}", file.display()), next)
            })?;
        }
        log::start(level, config.log_file.clone(), log::Lines { format: self.log_format, node: None });
        Ok(())
    }

    fn level(&self) -> Result<Targets> {
        let (from, text) = match (&self.log, std::env::var(LOG_VARIABLE)) {
            (Some(level), _) => ("--log", level.clone()),
            (None, Ok(level)) if !level.is_empty() => (LOG_VARIABLE, level),
            _ => ("--log", LOG_DEFAULT.to_owned()),
        };
        let wrong = || {
            let next = "use off, error, warn, info, debug or trace, or pairs such as --log nokv=debug,warn";
            Failure::new("this is not a log level", format!("{from} {text}"), next)
        };
        // A word alone is a level; the parser would take it for the name of a target.
        let is_level = |part: &str| part.contains('=') || part.parse::<LevelFilter>().is_ok();
        if !text.split(',').all(is_level) {
            return Err(wrong());
        }
        text.parse().map_err(|_| wrong())
    }
}

/// Why there are no metrics, and what to do.
pub(super) fn not_served(error: &ServeError) -> Failure {
    let next = match error {
        ServeError::NotLoopback(_) => "use 127.0.0.1, or add --metrics-allow-remote: there is no password",
        ServeError::Listen { .. } => "use another port; 0 takes a free one",
        _ => "use HOST:PORT, or PORT for 127.0.0.1",
    };
    Failure::new(error.to_string(), "--metrics-addr", next)
}

impl<B: Backend> Session<'_, B> {
    /// Serves the metrics of `store` as long as the guard lives, if the flags ask for it.
    pub(super) fn serve(&mut self, store: &B::Store, args: &ServiceArgs) -> Result<Option<MetricsServer>> {
        let Some(addr) = &args.metrics_addr else { return Ok(None) };
        let options = MetricsOptions { allow_remote: args.metrics_allow_remote };
        let server = store.serve(addr, options)?;
        self.announce_metrics(&server)?;
        Ok(Some(server))
    }

    /// Says where the page is.
    pub(super) fn announce_metrics(&mut self, server: &MetricsServer) -> Result<()> {
        let at = server.local_addr();
        self.note(&format!(
            "metrics are served: http://{at}: open it in a browser, or run nokv top --expvar {at}"
        ))
    }
}
