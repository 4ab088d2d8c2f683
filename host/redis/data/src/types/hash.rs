//! Hashes, stored as one element per field. A field may have an expiry, after which all functions here treat
//! it as missing.

use nokv_core::Result;
use nokv_core::read::point::Value;

use super::elements::{self, check_name};
use crate::fail::Answer;
use crate::store::backend::{Cursor, Stored, Table};
use crate::store::field_expiry::{by_field, first, time_of};
use crate::store::keyspace::{Collection, Keyspace, part_of};
use crate::store::txn::Txn;

/// How setting a field affects its expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expiry {
    Keep,
    /// A time on the backend's clock; 0 means no expiry.
    At(u64),
}

/// The value of a field.
///
/// # Errors
/// A storage operation failed, or the field name is too long.
pub fn get(keys: &mut Keyspace, of: &Collection<'_>, field: &[u8]) -> Answer<Option<Value>> {
    check_name(field)?;
    match keys.get_element(of, field)? {
        Some(stored) if !keys.is_field_over(of, field)? => Ok(Some(stored.value)),
        _ => Ok(None),
    }
}

/// The expiry of a field (0 for none), if the field exists.
pub(crate) fn expiry_of(keys: &mut Keyspace, of: &Collection<'_>, field: &[u8]) -> Answer<Option<u64>> {
    Ok(stored_expiry(keys, of, field)?.filter(|time| *time == 0 || *time > keys.now()))
}

/// Returns the expiry like [`expiry_of`], but also for a field that has expired.
fn stored_expiry(keys: &mut Keyspace, of: &Collection<'_>, field: &[u8]) -> Answer<Option<u64>> {
    check_name(field)?;
    if keys.has_element(of, field)? { keys.field_expiry(of, field).map(Some) } else { Ok(None) }
}

/// Sets a field, and removes its expiry; true if it is new.
///
/// # Errors
/// As [`get`].
pub fn set(keys: &mut Keyspace, of: &mut Collection<'_>, field: &[u8], value: Vec<u8>) -> Answer<bool> {
    set_with(keys, of, field, &value, Expiry::At(0)).map(|(is_new, _)| is_new)
}

/// Sets a field. Returns whether it is new, and the expiry that it has now.
pub(crate) fn set_with(
    keys: &mut Keyspace,
    of: &mut Collection<'_>,
    field: &[u8],
    value: &[u8],
    expiry: Expiry,
) -> Answer<(bool, u64)> {
    check_name(field)?;
    // A packed hash has no field expiries, so one search is enough.
    if matches!(expiry, Expiry::Keep | Expiry::At(0))
        && let Some(is_new) = of.set_packed_field(field, value)
    {
        of.head.count += u64::from(is_new);
        of.note_pair(field.len(), value.len());
        return Ok((is_new, 0));
    }

    let stored = stored_expiry(keys, of, field)?;
    let old = stored.unwrap_or(0);
    let is_over = old != 0 && old <= keys.now();
    if is_over {
        // Replicate the expiry of the old field first, so that a replica also treats the field as new.
        keys.report_expired_fields(of, std::iter::once(field.to_vec()));
    }

    let new = match expiry {
        Expiry::At(time) => time,
        Expiry::Keep if is_over => 0,
        Expiry::Keep => old,
    };

    of.head.count += u64::from(stored.is_none());
    of.note_pair(field.len(), value.len());
    keys.put_element(of, field, value, stored.is_some());
    keys.set_field_expiry(of, field, old, new);
    Ok((stored.is_none() || is_over, new))
}

/// Removes a field; false if it was not there.
///
/// # Errors
/// As [`get`].
pub fn remove(keys: &mut Keyspace, of: &mut Collection<'_>, field: &[u8]) -> Answer<bool> {
    let Some(expiry) = expiry_of(keys, of, field)? else { return Ok(false) };
    of.head.count = of.head.count.saturating_sub(1);
    keys.delete_element(of, field);
    keys.set_field_expiry(of, field, expiry, 0);
    Ok(true)
}

/// Opens a cursor like [`elements::walk`], without expired fields. It takes a collection of any type. If
/// `from` is empty, a packed one comes in Redis's order.
pub(crate) fn walk(keys: &mut Keyspace, of: &Collection<'_>, from: &[u8]) -> Result<Box<dyn Cursor>> {
    let fields = if from.is_empty() { keys.all_elements(of)? } else { elements::walk(keys, of, from)? };
    if !keys.has_due_fields(of) {
        return Ok(fields);
    }
    let expiries = keys.txn().scan(Table::Scores, &of.element(&by_field(from)), Some(&of.end()), false)?;
    Ok(Box::new(Live { fields, expiries: Expiries::new(expiries)?, now: keys.now() }))
}

/// Looks up the expiries of fields that come in ascending order.
pub(crate) struct Expiries {
    /// Positioned on a by-field row; `None` once exhausted.
    rows: Option<Box<dyn Cursor>>,
}

impl Expiries {
    /// Wraps `rows`, a cursor over the by-field expiry rows that has not been advanced yet.
    pub(crate) fn new(mut rows: Box<dyn Cursor>) -> Result<Self> {
        Ok(Self { rows: rows.advance()?.then_some(rows) })
    }

    /// Opens the expiry lookup for a whole collection. It finds nothing unless the collection is a hash with
    /// field expiries.
    pub(crate) fn all(txn: &Txn, of: &Collection<'_>) -> Result<Self> {
        if first(&of.head).is_none() {
            return Ok(Self { rows: None });
        }
        Self::new(txn.scan(Table::Scores, &of.element(&by_field(&[])), Some(&of.end()), false)?)
    }

    /// The expiry of a field; 0 for none.
    pub(crate) fn of(&mut self, field: &[u8]) -> Result<u64> {
        while let Some(rows) = &mut self.rows {
            let other = part_of(rows.key()).get(1..).unwrap_or_default();
            if other > field {
                break;
            }
            if other == field {
                let time = time_of(&rows.entry()?.value);
                return time.map_err(|malformed| nokv_core::Error::malformed("a hash", 0, malformed));
            }
            if !rows.advance()? {
                self.rows = None;
            }
        }
        Ok(0)
    }
}

/// A cursor that skips expired fields.
struct Live {
    fields: Box<dyn Cursor>,
    expiries: Expiries,
    now: u64,
}

impl Cursor for Live {
    fn advance(&mut self) -> Result<bool> {
        while self.fields.advance()? {
            let time = self.expiries.of(part_of(self.fields.key()))?;
            if time == 0 || time > self.now {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn key(&self) -> &[u8] {
        self.fields.key()
    }

    fn entry(&self) -> Result<Stored> {
        self.fields.entry()
    }
}
