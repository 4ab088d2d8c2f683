//! Names the rows of a cluster as users know them: a row of the Redis server by the Redis key that it belongs
//! to.

use nokv_client::space::{self, front};
use nokv_core::formats::redis::value::StoredValue;
use nokv_core::formats::redis::{self, COLLECTION_PREFIX_BYTES, Kind};
use nokv_proto::attached;
use nokv_redis_cluster::rows::name_of;

/// The size of the score that precedes the member in a score row.
const SCORE_BYTES: usize = 8;

fn quoted(text: &str) -> String {
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

fn quoted_name(name: &[u8]) -> String {
    quoted(&space::describe(&[&space::FIRST_KEY[..], name].concat()))
}

/// Describes an element or score row of a collection.
fn part_text(tag: u8, row: &[u8]) -> String {
    let after = |bytes: usize| quoted_name(row.get(bytes..).unwrap_or_default());
    match tag {
        attached::ELEMENT => format!("element {}", after(COLLECTION_PREFIX_BYTES)),
        attached::SCORE if row.len() == COLLECTION_PREFIX_BYTES => "order of elements".to_owned(),
        attached::SCORE => format!("score of {}", after(COLLECTION_PREFIX_BYTES + SCORE_BYTES)),
        _ => "expiry".to_owned(),
    }
}

/// Returns the Redis database and key that a row belongs to, and which part of the key it is.
fn redis_key(key: &[u8]) -> Option<(u8, &[u8], Option<String>)> {
    let owner = attached::owner(key);
    if let Some(row) = front::EXPIRIES.strip(owner) {
        let (_, name) = redis::split_expiry_key(row).ok()?;
        return Some((*row.first()?, name, Some("expiry".to_owned())));
    }
    let (db, name) = name_of(owner)?;
    let part = attached::split(key).and_then(|(_, rest)| rest.split_first());
    Some((db, name, part.map(|(tag, row)| part_text(*tag, row))))
}

/// Formats a cluster key for one line of text, such as `"cart" (Redis database 2, element "sku-1")`.
pub(crate) fn key_text(key: &[u8]) -> String {
    let Some((db, name, part)) = redis_key(key) else { return quoted(&space::describe(key)) };
    let details: Vec<String> =
        (db != 0).then(|| format!("Redis database {db}")).into_iter().chain(part).collect();
    let name = quoted_name(name);
    if details.is_empty() { name } else { format!("{name} ({})", details.join(", ")) }
}

/// Whether `value` is an internal encoding of the Redis server, which tells its users nothing.
pub(crate) fn is_internal_value(key: &[u8], value: &[u8]) -> bool {
    match redis_key(key) {
        Some((_, _, None)) => {
            // The type byte is unknown, but any head decodes as that of any type of collection.
            let head = attached::split_home(value).map_or(value, |(_, head)| head);
            StoredValue::collection(Kind::Hash as u8, head).is_some()
        }
        Some(_) => attached::split(key).is_none_or(|(_, rest)| rest.first() != Some(&attached::ELEMENT)),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redis_rows_are_named_by_their_keys() {
        let row = |part: &[u8]| [&redis::collection_prefix(0, 7)[..], part].concat();
        let element = attached::key(b"\x01cart", attached::ELEMENT, &row(b"sku"));
        let index = attached::index_entry(&[&b"\xcc"[..], &redis::expiry_key(2, 5, b"cart")[..]].concat());
        assert!(is_internal_value(&index, b"") && !is_internal_value(&element, b"3"));
        assert!(!is_internal_value(b"\x01cart", b"3"));
        for (key, text) in [
            (b"\x01cart".to_vec(), r#""cart""#),
            (b"\x04cart".to_vec(), r#""family 3: cart""#),
            (b"\xc9".to_vec(), r#""redis""#),
            (b"\xc9\x02cart".to_vec(), r#""cart" (Redis database 2)"#),
            (element, r#""cart" (element "sku")"#),
            (attached::key(b"\x01top", attached::SCORE, &row(b"12345678ann")), r#""top" (score of "ann")"#),
            (attached::key(b"\x01cart", attached::EXPIRY, &[0; 8]), r#""cart" (expiry)"#),
            (attached::key(b"\x01cart", attached::SCORE, &row(b"")), r#""cart" (order of elements)"#),
            (index, r#""cart" (Redis database 2, expiry)"#),
        ] {
            assert_eq!(key_text(&key), text);
        }
    }
}
