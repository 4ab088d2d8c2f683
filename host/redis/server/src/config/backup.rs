//! The settings of the continuous backup, which Redis does not have. The program `nokv` runs the backup.

use std::time::Duration;

use crate::settings::declare::declare_settings;
use crate::settings::syntax::{Syntax, Text};

declare_settings! {
    /// The continuous backup.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct BackupConfig at [backup] {
        /// Directory or `s3://` address of the backup; `None` turns it off.
        pub address: Option<String> = None => at_start("nokv-backup", Text);
        /// The longest time between two base backups; `None`: no limit.
        pub base_interval: Option<Period> = Some(Period::day()) => at_start("nokv-backup-base-interval", Time);
        /// File with the age keys of the backup.
        pub key_file: Option<String> = None => at_start("nokv-backup-encryption-key", Text);
        /// How far back the backup must reach. Older files are removed; with `None`, all are kept.
        pub retention: Option<Period> = None => at_start("nokv-backup-retention", Time);
    }
}

/// A time of at least one second.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Period {
    /// Its length.
    pub time: Duration,
    /// `CONFIG GET` shows the time as it was written.
    text: String,
}

impl Period {
    fn day() -> Self {
        Self { time: Duration::from_secs(86_400), text: "1d".to_owned() }
    }
}

/// A time with its unit, or the empty text for none.
struct Time;

impl Syntax<Option<Period>> for Time {
    fn parse(&self, text: &str) -> Result<Option<Period>, String> {
        if text.is_empty() {
            return Ok(None);
        }
        Ok(Some(Period { time: nokv_db::internal::parse_period(text)?, text: text.to_owned() }))
    }

    fn show(&self, period: &Option<Period>) -> String {
        period.as_ref().map_or_else(String::new, |period| period.text.clone())
    }
}

#[cfg(test)]
mod tests {
    use crate::conf_file::read;
    use crate::config::Config;

    #[test]
    fn a_period_is_parsed_with_its_line_and_shown_as_written() {
        let mut config = Config::default();
        read("nokv-backup-retention 36H\nnokv-backup-base-interval ''", &mut config).expect("settings");
        assert_eq!(config.backup.retention.as_ref().map(|period| period.time.as_secs()), Some(36 * 3600));
        assert_eq!(config.text_of("nokv-backup-retention"), "36H");
        assert_eq!(config.backup.base_interval, None);

        let error = read("\nnokv-backup-retention 7", &mut config).expect_err("no unit");
        assert_eq!(error.line, 2);
        assert!(error.what.starts_with("nokv-backup-retention: write a time"), "{}", error.what);
    }
}
