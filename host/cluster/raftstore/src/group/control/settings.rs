//! The rows of the cluster settings.
//!
//! ```text
//! 00 "o" name  -> u64   the value that an administrator set; no row if the default applies
//! ```
//! Each setting has its own row, so concurrent changes of different settings do not overwrite each other.

use nokv_db::Result;
use nokv_db::core::formats::{CfId, Kind, Version};
use nokv_proto::v1::{Configure, Settings};

use super::snapshot_pins;
use super::{CONTROL_BYTE, optional_number, put};
use crate::data::Data;
use crate::group::writes::evaluate::push_op;
use crate::scheduler::AdminStatus;
use crate::settings::Setting;

fn key(setting: Setting) -> Vec<u8> {
    [&[CONTROL_BYTE, b'o'], setting.name().as_bytes()].concat()
}

/// The value that an administrator has set for `setting`, if any.
pub(super) fn get(setting: Setting, data: &dyn Data) -> Result<Option<u64>> {
    optional_number(data, &key(setting))
}

/// All values that an administrator has set.
pub(crate) fn load(data: &dyn Data) -> Result<Settings> {
    let mut settings = Settings::default();
    for &setting in Setting::ALL {
        *setting.field(&mut settings) = get(setting, data)?;
    }
    Ok(settings)
}

/// Validates a change of a setting, and appends its writes to `ops`. `now` is the current timestamp.
pub(super) fn change(change: &Configure, now: u64, ops: &mut Vec<u8>) -> AdminStatus {
    let Some(setting) = Setting::named(&change.name) else {
        return AdminStatus::Invalid("the cluster has no such setting");
    };
    match change.value.map(|value| (value, setting.check(value))) {
        Some((_, Err(rule))) => return AdminStatus::Invalid(rule),
        Some((value, Ok(()))) => put(ops, &key(setting), &value.to_le_bytes()),
        None => push_op(ops, Kind::Delete, (CfId::DEFAULT, &key(setting)), Version::MAX, 0, &[]),
    }
    if setting == Setting::GcLifetime {
        snapshot_pins::pin_all(now, ops);
    }
    AdminStatus::Done
}
