//! Helpers shared by collection commands.

use nokv_core::formats::redis::Kind;

use super::args::{float, integer};
use super::{Answer, Call, Fail};
use crate::resp::reply::Protocol;
use crate::store::keyspace::Collection;

/// Maximum count for random picks with repetition. It bounds the reply size.
const REPEATED_PICKS_MAX: u64 = 1 << 22;

/// The collection of a key, for a command that only reads.
///
/// # Errors
/// A storage error, or [`Fail::WRONG_TYPE`].
pub fn read<'k>(call: &mut Call<'_>, key: &'k [u8], kind: Kind) -> Answer<Option<Collection<'k>>> {
    let Some(found) = call.read_metadata(key)? else { return Ok(None) };
    if found.visible_kind() != kind {
        return Err(Fail::WRONG_TYPE);
    }
    call.keys.collection_of(call.db, key, &found).map(Some)
}

/// Parses a non-negative integer.
///
/// # Errors
/// The argument is not an integer or is out of range.
pub fn positive(arg: &[u8]) -> Answer<u64> {
    at_least(arg, 0, "ERR value is out of range, must be positive")
}

/// Parses an integer that is at least `least`.
///
/// # Errors
/// Returns `otherwise` for any invalid argument.
pub fn at_least(arg: &[u8], least: i64, otherwise: &'static str) -> Answer<u64> {
    let number = integer(arg).ok().filter(|number| *number >= least);
    number.and_then(|number| u64::try_from(number).ok()).ok_or(Fail::of(otherwise))
}

/// Parses an integer that can be negated, which excludes `i64::MIN`.
///
/// # Errors
/// The argument is not an integer or is out of range.
pub fn opposable(arg: &[u8]) -> Answer<i64> {
    let number = integer(arg)?;
    if number == i64::MIN {
        let most = i64::MAX;
        return Err(Fail::text(format!("ERR value is out of range, value must between -{most} and {most}")));
    }
    Ok(number)
}

/// How many random elements to return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Picks {
    /// Up to this many distinct elements.
    Distinct(u64),
    /// Exactly this many, with repetition allowed.
    Any(u64),
}

/// Interprets the count of `SRANDMEMBER` and similar commands. A negative count allows repetition.
///
/// # Errors
/// A negative count exceeds the limit on repeated picks.
pub fn picks(count: i64) -> Answer<Picks> {
    let number = count.unsigned_abs();
    if count >= 0 {
        return Ok(Picks::Distinct(number));
    }
    if number > REPEATED_PICKS_MAX {
        return Err(Fail::text(format!(
            "ERR value is out of range, at most {REPEATED_PICKS_MAX} may repeat"
        )));
    }
    Ok(Picks::Any(number))
}

/// Returns whether pairs are sent as two-element arrays, as in RESP3.
pub fn takes_pairs(call: &Call<'_>) -> bool {
    call.session.protocol == Protocol::V3
}

/// Parses a blocking timeout in seconds; 0 means no timeout.
///
/// # Errors
/// The argument is not a number, is negative or is too large.
pub fn timeout(arg: &[u8]) -> Answer<f64> {
    let seconds = float(arg).map_err(|_| Fail::of("ERR timeout is not a float or out of range"))?;
    if seconds < 0.0 {
        return Err(Fail::of("ERR timeout is negative"));
    }
    // The deadline in milliseconds must fit in 64 bits.
    if seconds * 1000.0 > i64::MAX as f64 / 2.0 {
        return Err(Fail::of("ERR timeout is out of range"));
    }
    Ok(seconds)
}
