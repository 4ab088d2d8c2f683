//! What a running cluster and a stopped node have in common as stores.

use nokv_client::space::front::{KEYS, SYSTEM};
use nokv_client::space::{self, Space};
use nokv_client::{Bytes, ClockOffset, Span, Value};
use nokv_core::formats::redis::{SYSTEM_FUNCTION, decode_spaces};
use nokv_db::CfId;
use nokv_proto::attached::HOMED_KIND;

use super::{Failure, Form, Others, Result, Row};

/// The row for a cluster key. A chunked string has been joined. The value is empty in a scan of keys.
pub(crate) fn row<'a>(key: &'a [u8], value: &'a Value, offset: ClockOffset) -> Row<'a> {
    let form = match Form::of_redis(value.meta as u8 & !HOMED_KIND) {
        // Another program may use the same metadata byte for a value that is no head.
        Form::RedisCollection if !value.value.is_empty() && space::redis_collection(key, value).is_none() => {
            Form::Tagged
        }
        Form::Plain if value.meta != 0 => Form::Tagged,
        form => form,
    };
    Row {
        key: key.get(1..).unwrap_or_default(),
        value: if form == Form::RedisCollection { &[] } else { &value.value },
        expires_at: if value.expires_at == 0 { 0 } else { offset.to_wall(value.expires_at) },
        form,
    }
}

/// Looks beyond the column family `default`. `first_key` returns the first live key of a range.
pub(crate) fn others(
    whole_copy: &'static str,
    first_key: impl Fn(Span) -> Result<Option<Bytes>>,
) -> Result<Others> {
    let start_of = |family| Space::of_family(CfId(family)).ok().map(|space| space.span(&[], &[], None).start);
    let end = KEYS.span(&[], &[], None).start;
    let mut families = Vec::new();
    let mut next = start_of(1);
    while let Some(start) = next
        && let Some(key) = first_key(Span { start, end: end.clone(), ..Span::default() })?
    {
        // The first byte is one more than the family's number.
        let after = key.first().map_or(u32::MAX, |space| u32::from(*space));
        families.push((after - 1).to_string());
        next = start_of(after);
    }

    Ok(Others {
        families,
        has_redis_databases: first_key(KEYS.span(&[], &[], None))?.is_some(),
        has_redis_functions: first_key(SYSTEM.span(SYSTEM_FUNCTION, &[], None))?.is_some(),
        is_swapped: false,
        has_dumps: false,
        whole_copy,
    })
}

/// The key of the row that numbers the Redis databases.
pub(crate) fn numbering_key() -> Bytes {
    Bytes::from_static(nokv_proto::spaces::NUMBERING_KEY)
}

/// Whether the row of [`numbering_key`] says that Redis database 0 is not the column family `default`.
pub(crate) fn is_swapped(numbering: Option<&Value>) -> bool {
    numbering.is_some_and(|row| decode_spaces(&row.value).is_ok_and(|spaces| spaces[0] != 0))
}

/// The refusal of a plain key while [`is_swapped`].
pub(crate) fn swapped(place: &str) -> Failure {
    let next =
        "use redis-cli, or swap it back; nokv export --format rdb and nokv cluster export copy all databases";
    Failure::new(
        "SWAPDB has replaced Redis database 0 of this cluster, which this command cannot follow",
        place,
        next,
    )
}
