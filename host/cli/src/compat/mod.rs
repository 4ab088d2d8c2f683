//! The modules that `nokv::cli` had when it was released. The rest of this package never imports them.
//!
//! The argument types are frozen copies, filled from the program's parser. The other items are re-exported
//! while they still have their released form; to change one, leave an adapter here.
#![allow(deprecated, reason = "the adapters refer to each other")]

mod adapter;
pub mod args;
pub mod page;
#[cfg(test)]
mod tests;

/// Databases in local directories.
pub mod db {
    pub use crate::store::db::{FileStore, Files};
}

/// `nokv import`.
pub mod import {
    use super::adapter::same_name;
    use super::args::Import;
    pub use crate::commands::data::import::{BATCH_BYTES_MAX, Report, run};
    use crate::records::RecordReader;
    use crate::records::source::Source;
    use crate::store::Result;

    /// Returns a reader for `source`, in the given or the detected format.
    ///
    /// # Errors
    /// Fails if the flags do not fit the input, or if its first record is invalid.
    pub fn reader(args: &Import, source: Source) -> Result<Box<dyn RecordReader>> {
        let args = crate::commands::data::args::Import {
            format: args.format.and_then(same_name),
            key: args.key.clone(),
            escapes: args.escapes,
            max_record_bytes: args.max_record_bytes,
            file: args.file.clone(),
            service: args.service.current(),
            skip_unsupported: false,
        };
        crate::commands::data::import::reader(&args, source)
    }
}

/// `nokv stats`, `nokv hot` and `nokv pins`.
pub mod inspect {
    use super::adapter::arguments;

    arguments! {
        /// `nokv stats`.
        StatsArgs = crate::commands::monitor::inspect::StatsArgs {
            expvar: Option<String> = optional,
            no_region_metrics: bool = required,
        }

        /// `nokv hot` and `nokv pins`.
        RemoteArgs = crate::commands::monitor::inspect::RemoteArgs {
            expvar: Option<String> = optional,
        }
    }
}

/// Output formatting.
pub mod output {
    pub use crate::output::{answer, bytes, check, json_line, plural, repair, wal_record};

    /// The former name of [`plural`].
    #[deprecated(note = "renamed to `plural`")]
    pub fn things(n: u64, name: &str) -> String {
        plural(n, name)
    }
}

/// Progress bars.
pub mod progress {
    pub use crate::output::progress::{Progress, Unit};
}

/// Text formats for records.
pub mod records {
    pub use crate::records::{
        RECORD_BYTES_MAX, ReadError, Record, RecordReader, RecordWriter, csv, deb822, json, jsonl, source,
        text, tsv,
    };

    /// Format detection.
    pub mod detect {
        use crate::compat::adapter::same_name;
        use crate::compat::args::InputFormat;
        use crate::records::text::Head;

        /// Detects the format of an input from its start. `field` is the value of `--key`.
        pub fn format_of(head: &Head, field: Option<&str>) -> Option<InputFormat> {
            crate::records::detect::format_of(head, field).and_then(same_name)
        }
    }
}

/// `nokv redis`.
#[cfg(feature = "redis")]
pub mod redis {
    use std::path::PathBuf;

    use super::adapter::arguments;
    use super::service::ServiceArgs;
    pub use crate::commands::redis::{AuthClients, Sync};

    arguments! {
        /// `nokv redis`.
        RedisArgs = crate::commands::redis::RedisArgs {
            addr: Option<String> = optional,
            port: Option<u16> = optional,
            sync: Option<Sync> = optional,
            insecure: bool = required,
            tls_port: Option<u16> = optional,
            tls_cert_file: Option<PathBuf> = optional,
            tls_key_file: Option<PathBuf> = optional,
            tls_ca_cert_file: Option<PathBuf> = optional,
            tls_auth_clients: Option<AuthClients> = optional,
            raft_config: Option<PathBuf> = optional,
            addr_scope: String = required,
            pd_addr: Option<String> = optional,
            setting: Vec<String> = many,
            service: ServiceArgs = flatten,
        }
    }
}

/// Statistics of a running process.
pub mod remote {
    pub use crate::commands::monitor::remote::Endpoint;
}

/// Statistics as text.
pub mod screen {
    pub use crate::commands::monitor::screen::{WIDTH, is_empty, lines};
}

/// Metrics and logging flags.
pub mod service {
    use super::adapter::arguments;
    use crate::store::Result;

    arguments! {
        /// Flags of long-running commands.
        #[derive(Clone, Default)]
        ServiceArgs = crate::process::service::ServiceArgs {
            metrics_addr: Option<String> = optional,
            metrics_allow_remote: bool = required,
            log: Option<String> = optional,
            log_format: crate::process::log::Format = required,
        }
    }

    impl ServiceArgs {
        pub(super) fn current(&self) -> crate::process::service::ServiceArgs {
            let Self { metrics_addr, metrics_allow_remote, log, log_format } = self.clone();
            crate::process::service::ServiceArgs { metrics_addr, metrics_allow_remote, log, log_format }
        }

        /// Initializes logging, unless the process already has a global subscriber.
        ///
        /// # Errors
        /// Fails if the log level is invalid.
        pub fn start_log(&self) -> Result<()> {
            self.current().start_log()
        }

        /// Initializes logging for a Redis server.
        ///
        /// # Errors
        /// Fails if the log level is invalid or the log file is not writable.
        #[cfg(feature = "redis")]
        pub fn start_log_of(&self, config: &mut nokv_redis::Config) -> Result<()> {
            self.current().start_log_of(config)
        }
    }
}

/// The storage interface of the command line.
pub mod store {
    pub use crate::store::{
        Access, Backend, CheckReport, Exit, Failure, Finding, RepairReport, RepairStep, Result, Store, Visit,
        WalEnd, WalRecord, Walk,
    };
}

/// `nokv top`.
pub mod top {
    use std::time::Duration;

    use super::adapter::arguments;

    arguments! {
        /// `nokv top`.
        TopArgs = crate::commands::monitor::top::TopArgs {
            expvar: Option<String> = optional,
            interval: Duration = required,
            once: bool = required,
        }
    }
}

/// Numbers with units.
pub mod units {
    pub use crate::output::units::{
        Unit, WIDTH_MAX, amount, clip, count, has_time_unit, plain, show, whole_seconds,
    };

    /// The former name of [`has_time_unit`].
    #[deprecated(note = "renamed to `has_time_unit`")]
    pub fn tells_time_unit(name: &str) -> bool {
        has_time_unit(name)
    }
}

/// `nokv workload`.
pub mod workload {
    use super::adapter::arguments;
    use super::service::ServiceArgs;
    pub use crate::commands::tools::workload::Mix;

    arguments! {
        /// `nokv workload`.
        WorkloadArgs = crate::commands::tools::workload::WorkloadArgs {
            ops: u64 = required,
            mix: Mix = required,
            keys: u64 = required,
            value_bytes: u32 = required,
            seed: u64 = required,
            hold: bool = required,
            service: ServiceArgs = flatten,
        }
    }
}
