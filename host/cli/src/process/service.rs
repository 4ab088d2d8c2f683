//! Metrics and logging flags shared by long-running commands.

use clap::Args;
use nokv_metrics::{MetricsOptions, MetricsServer};
use tracing_subscriber::filter::{LevelFilter, Targets};

use super::log;
use crate::session::Session;
use crate::store::{Backend, Failure, Result, Store};

/// The environment variable for the log level. `--log` overrides it.
const LOG_VARIABLE: &str = "NOKV_LOG";
/// The default log level.
const LOG_DEFAULT: &str = "warn";

/// Flags of long-running commands.
#[derive(Debug, Clone, Default, Args)]
pub struct ServiceArgs {
    /// Serve metrics and a status page over HTTP at this address
    ///
    /// HOST:PORT, or just PORT for 127.0.0.1. Port 0 picks a free port. Paths: /metrics (Prometheus),
    /// /debug/vars (JSON), /health, /ready, /live, and / for browsers.
    #[arg(long, value_name = "ADDR", help_heading = "Metrics and log")]
    pub metrics_addr: Option<String>,

    /// Allow a non-loopback --metrics-addr; there is no authentication
    ///
    /// The statistics reveal the load and the database directory, and keys if hot_ring_enabled is set.
    #[arg(long, requires = "metrics_addr", help_heading = "Metrics and log")]
    pub metrics_allow_remote: bool,

    /// Log level [default: $NOKV_LOG, or warn; nokv redis: its loglevel]
    ///
    /// One of off, error, warn, info, debug and trace, or TARGET=LEVEL pairs separated by commas. The audit
    /// log is written at every level, unless you add nokv::audit=off.
    #[arg(long, value_name = "LEVEL", help_heading = "Metrics and log")]
    pub log: Option<String>,

    /// Log format
    #[arg(long, value_enum, value_name = "FORM", default_value = "text", help_heading = "Metrics and log")]
    pub log_format: log::Format,
}

impl ServiceArgs {
    /// Initializes logging, unless the process already has a global subscriber.
    ///
    /// # Errors
    /// Fails if the log level is invalid.
    pub fn start_log(&self) -> Result<()> {
        log::start(self.level()?, None, log::Lines { format: self.log_format, node: None });
        Ok(())
    }

    /// Initializes logging for a node, adding its store id to every line. `raft` enables Raft debug logging.
    #[cfg(feature = "cluster")]
    pub(crate) fn start_log_of_node(
        &self,
        node: u64,
        raft: bool,
        file: Option<&std::path::Path>,
    ) -> Result<()> {
        if let Some(file) = file {
            log::check(file).map_err(|error| {
                let next = "choose another file, or let this user write there";
                Failure::new(error.to_string(), format!("--log-file {}", file.display()), next)
                    .about_flag("log-file")
            })?;
        }
        let level = self.level()?.with_targets(raft.then_some(("nokv_raftstore", LevelFilter::DEBUG)));
        log::start(level, file.map(Into::into), log::Lines { format: self.log_format, node: Some(node) });
        Ok(())
    }

    /// Initializes logging for a Redis server from `logfile` and `loglevel`. `--log` and `NOKV_LOG` override
    /// the level.
    ///
    /// # Errors
    /// Fails if the log level is invalid or the log file is not writable.
    #[cfg(feature = "redis")]
    pub fn start_log_of(&self, config: &mut nokv_redis::Config) -> Result<()> {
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
            Failure::new("this is not a log level", format!("{from} {text}"), next).about_flag("log")
        };
        // A bare word must be a level; the parser would accept a misspelt one as a target name.
        let is_level = |part: &str| part.contains('=') || part.parse::<LevelFilter>().is_ok();
        if !text.split(',').all(is_level) {
            return Err(wrong());
        }
        text.parse().map_err(|_| wrong())
    }
}

impl<B: Backend> Session<'_, B> {
    /// Starts the metrics server if `--metrics-addr` is set. Dropping the returned guard stops it.
    pub(crate) fn serve(&mut self, store: &B::Store, args: &ServiceArgs) -> Result<Option<MetricsServer>> {
        self.serve_with(args, |addr, options| store.serve(addr, options))
    }

    pub(crate) fn serve_with(
        &mut self,
        args: &ServiceArgs,
        start: impl FnOnce(&str, MetricsOptions) -> Result<MetricsServer>,
    ) -> Result<Option<MetricsServer>> {
        let Some(addr) = &args.metrics_addr else { return Ok(None) };
        let options = MetricsOptions { allow_remote: args.metrics_allow_remote };
        let server = start(addr, options)?;
        self.announce_metrics(&server)?;
        Ok(Some(server))
    }

    /// Prints a note with the URL of the status page.
    pub(crate) fn announce_metrics(&mut self, server: &MetricsServer) -> Result<()> {
        let at = server.local_addr();
        self.note(&format!(
            "metrics are served: http://{at}: open it in a browser, or run nokv top --expvar {at}"
        ))
    }
}
