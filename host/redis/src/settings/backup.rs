//! The settings of the continuous backup. The program `nokv` interprets them.

use super::values::keep_as_text;
use super::{Setting, at_start};

macro_rules! text {
    ($name:literal, $default:literal, $help:literal) => {
        at_start(
            $name,
            concat!($help, "; not a setting of Redis"),
            |c| c.noted.get($name).map_or($default, String::as_str).to_owned(),
            |c, v| {
                keep_as_text(c, $name, Some(v).filter(|v| *v != $default));
                Ok(())
            },
        )
    };
}

pub(super) const SETTINGS: &[Setting] = &[
    text!("nokv-backup", "", "Directory or `s3://` address of a continuous backup"),
    text!("nokv-backup-base-interval", "1d", "The longest time between two base backups"),
    text!("nokv-backup-encryption-key", "", "File with the age keys of the backup"),
    text!("nokv-backup-retention", "", "How far back the backup must reach; older files are removed"),
];
