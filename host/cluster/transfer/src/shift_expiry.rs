//! Converts expiries from one clock to another. Each cluster stores expiries in its own cluster time.

use nokv_client::space::front::{EXPIRIES, SCORES};
use nokv_client::{Bytes, ClockOffset, Value};
use nokv_core::formats::redis;
use nokv_proto::attached;
use nokv_redis_cluster::rows::field_expiry;

/// Shifts the expiry of a row by `shift`. Redis expiry rows and expiry index entries hold the time in their
/// keys, which are rewritten too.
pub(super) fn shift_expiry(key: Bytes, value: Value, shift: ClockOffset) -> (Bytes, Value) {
    if shift == ClockOffset::default() {
        return (key, value);
    }
    let (key, value) = shift_fields(&key, &value, shift).unwrap_or((key, value));
    let key = if let Some(time) = attached::expiry(&key) {
        attached::key(attached::owner(&key), attached::EXPIRY, &shift.to_wall(time).to_be_bytes()).into()
    } else if let Some(row) = EXPIRIES.strip(&key)
        && let Ok((time, name)) = redis::split_expiry_key(row)
    {
        // The suffix that marks an expiry index entry is part of `name`, so it is preserved.
        [&key[..key.len() - row.len()], &redis::expiry_key(row[0], shift.to_wall(time), name)].concat().into()
    } else {
        key
    };
    (key, Value { expires_at: shift.to_wall(value.expires_at), ..value })
}

/// Shifts the expiry of hash fields in a row. Returns `None` if the row holds none.
fn shift_fields(key: &Bytes, value: &Value, shift: ClockOffset) -> Option<(Bytes, Value)> {
    let to_wall = |time| shift.to_wall(time);
    let colocated = attached::split(key).and_then(|(_, rest)| rest.strip_prefix(&[attached::SCORE]));
    if let Some(row) = colocated.or_else(|| SCORES.strip(key)) {
        let (new_row, bytes) = field_expiry::shift_row(row, &value.value, to_wall)?;
        let key = [&key[..key.len() - row.len()], &new_row].concat();
        return Some((key.into(), Value { value: bytes.into(), ..value.clone() }));
    }
    let (kind, head) = attached::without_home(key, value.meta as u8, &value.value)?;
    let home = &value.value[..value.value.len() - head.len()];
    let bytes = [home, &field_expiry::shift_head(kind, head, to_wall)?].concat();
    Some((key.clone(), Value { value: bytes.into(), ..value.clone() }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nokv_redis_cluster::rows::Expiry;

    #[test]
    fn all_rows_of_an_expiry_move_together() {
        let rows = |time| {
            let Expiry { colocated, separate } =
                Expiry::of(&redis::expiry_key(3, time, b"k")).expect("a row");
            [attached::index_entry(&separate).into(), colocated, separate, Bytes::from_static(b"\x01k")]
        };
        let moved =
            |key, expires_at| shift_expiry(key, Value { expires_at, ..Value::default() }, ClockOffset(-400));
        assert_eq!(rows(1_000).map(|key| moved(key, 0).0), rows(600));
        assert_eq!([0, 100, 1_000].map(|at| moved("\x01k".into(), at).1.expires_at), [0, 1, 600]);
    }
}
