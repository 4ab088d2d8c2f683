//! The settings of the continuous backup. The program `nokv` interprets them.

use super::values::text;
use super::{Setting, at_start};

macro_rules! backup {
    ($name:literal, $field:ident, $help:literal) => {
        field!(
            at_start,
            $name,
            concat!($help, "; not a setting of Redis"),
            backup.$field,
            text,
            String::clone
        )
    };
}

pub(super) const SETTINGS: &[Setting] = &[
    backup!("nokv-backup", address, "Directory or `s3://` address of a continuous backup"),
    backup!("nokv-backup-base-interval", base_interval, "The longest time between two base backups"),
    backup!("nokv-backup-encryption-key", key_file, "File with the age keys of the backup"),
    backup!(
        "nokv-backup-retention",
        retention,
        "How far back the backup must reach; older files are removed"
    ),
];
