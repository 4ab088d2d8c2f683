//! Checks a whole file without storing it.

use std::io::Read;

use nokv_redis_data::rdb::unsupported::shown;

use super::{Checked, FileReader, Key, Outcome, Record, Trouble};
use crate::fail::{Answer, Fail};
use crate::rdb::rules;

/// Validates a whole file, including that its supported keys can be stored.
///
/// # Errors
/// As [`FileReader`]; a key that cannot be stored, with its name.
pub fn check(input: impl Read) -> Outcome<Checked> {
    check_with(input, &mut |_| Ok(()))
}

/// Validates a file like [`check`], and passes each record to `accept`, which may refuse it.
///
/// # Errors
/// As [`check`], or the error of `accept`.
pub fn check_with(mut input: impl Read, accept: &mut dyn FnMut(&Record) -> Answer<()>) -> Outcome<Checked> {
    check_records(&mut input, accept)
}

/// Does the work of `check_with`. Not generic, so that the decoders are compiled once.
fn check_records(input: &mut dyn Read, accept: &mut dyn FnMut(&Record) -> Answer<()>) -> Outcome<Checked> {
    let mut reader = FileReader::new(input)?;
    let mut checked = Checked::default();
    while let Some(record) = reader.next_record()? {
        accept(&record)?;
        if let Record::Key(key) = record {
            if key.kind.is_some() {
                rules::value(&mut reader, &key, &mut |_| Ok(()))
                    .map_err(|trouble| with_key_name(&key, trouble))?;
            } else {
                reader.value(&key, &mut |_| Ok(()))?;
            }
            checked.keys += 1;
            checked.unknown += u64::from(key.kind.is_none());
        }
    }
    Ok(checked)
}

/// For [`check_with`]: refuses a key of an unsupported type, or logs it if `skips` (`nokv-skip-unsupported`).
///
/// # Errors
/// Names the key and its type.
pub(crate) fn check_supported(record: &Record, skips: bool) -> Answer<()> {
    let Record::Key(key) = record else { return Ok(()) };
    match key.unsupported() {
        Some(what) if skips => tracing::warn!("skipped: {what}"),
        Some(what) => return Err(refusal(&what)),
        None => {}
    }
    Ok(())
}

/// The end of the server's error for data of an unsupported type.
pub const SKIP_ADVICE: &str = "set nokv-skip-unsupported to yes to skip such keys";

/// The server's error for data of an unsupported type.
pub(crate) fn refusal(what: &str) -> Fail {
    Fail::text(format!("ERR {what}; {SKIP_ADVICE}"))
}

/// Adds the key's name and database to a consumer's error.
fn with_key_name(key: &Key, trouble: Trouble) -> Trouble {
    let Trouble::Taker(fail) = trouble else { return trouble };
    let line = fail.line();
    let name = shown(&key.name);
    Trouble::Taker(Fail::text(format!("{line} (key {name} of database {})", key.db)))
}
