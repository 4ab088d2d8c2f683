//! Converts Redis data for export to an embedded database, which stores elements and expiries in separate
//! column families instead of co-locating them with their key.

use nokv_client::space::front::{ELEMENTS, EXPIRIES, SCORES, SYSTEM};
use nokv_client::{BlockingNet, Bytes, Client, Pair, Span};
use nokv_core::formats::redis::{self, SYSTEM_BUILDING};
use nokv_db::Result;
use nokv_proto::attached;
use nokv_redis_cluster::rows::{
    COLOCATED, CollectionRef, Expiry, collection_of, elements_of, field_expiry, homed_kind, name_of,
    number_of_row,
};

/// Byte offsets of the collection number in a collection's header and in the value of an expiry row.
const NUMBER_IN_HEAD: usize = 8;
const NUMBER_IN_EXPIRY: usize = 1;

/// Returns whether the cluster may hold co-located Redis rows at timestamp `at`. The fence key is written
/// before the first such row.
pub(crate) fn has_fence(client: &Client<impl BlockingNet>, at: u64) -> crate::Result<bool> {
    let fence = client.wait(client.cluster().get_many_at(at, &[attached::FENCE.into()]))?;
    Ok(fence.iter().any(Option::is_some))
}

/// Returns the key ranges of the other rows that belong to a Redis key: its elements, their scores and its
/// expiry.
pub(crate) fn rows_of(pair: &Pair) -> Result<Vec<Span>> {
    let (Some((space, key)), Some(value)) = (name_of(&pair.key), &pair.value) else { return Ok(Vec::new()) };
    let span = |start, end| Span { start, end, with_attached: true, ..Span::default() };
    let mut rows = Vec::new();
    let head = collection_of(&pair.key, value.meta as u8, &value.value);
    let first_field = head.and_then(|head| head.field_expiries()).map(|expiries| expiries.first_ms);
    let times = field_expiry::index_time(first_field, value.expires_at).into_iter().chain([value.expires_at]);
    for time in times.filter(|time| *time != 0 && key.len() <= redis::NAME_BYTES_MAX) {
        let Expiry { colocated, separate } = Expiry::of(&redis::expiry_key(space, time, key))?;
        rows.extend([colocated, separate].map(|row| span(row.clone(), [&row[..], &[0]].concat().into())));
    }
    rows.extend(elements_of(space, key, value)?.into_iter().flat_map(|elements| elements.spans));
    Ok(rows)
}

/// Rewrites a row from the co-located layout to the separate layout. Returns `None` for an expiry index
/// entry, which is not exported.
pub(crate) fn separated(Pair { mut key, value }: Pair) -> Option<Pair> {
    let mut value = value?;
    if let Some((_, rest)) = attached::split(&key) {
        key = match rest.split_first()? {
            (&attached::EXPIRY, _) => Expiry::of_colocated(&key)?.separate,
            (&tag, row) => {
                let table = if tag == attached::SCORE { SCORES } else { ELEMENTS };
                table.key(&replaced(row, 1, (number_of_row(row)? ^ COLOCATED).to_be_bytes())).ok()?
            }
        };
    }

    let head = name_of(&key).map(|(_, name)| (CollectionRef::Head(name), NUMBER_IN_HEAD));
    let expiry = EXPIRIES.strip(&key).map(|row| (CollectionRef::Expiry(row), NUMBER_IN_EXPIRY));
    if let Some((reference, at)) = head.or(expiry)
        && let Some((number, _, plain)) = reference.homed(&value)
    {
        value.value = replaced(&plain, at, (number ^ COLOCATED).to_le_bytes());
        value.meta = homed_kind(&value).map_or(value.meta, u32::from);
    } else if let Some((number, _, plain)) =
        SYSTEM.strip(&key).and_then(|name| CollectionRef::Build(name).homed(&value))
    {
        key = replaced(&key, 1 + SYSTEM_BUILDING.len(), (number ^ COLOCATED).to_be_bytes());
        value.value = plain;
    }

    Some(Pair { key, value: Some(value) })
}

/// Returns `bytes` with the 8 bytes at offset `at` replaced by `number`.
fn replaced(bytes: &[u8], at: usize, number: [u8; 8]) -> Bytes {
    [&bytes[..at], &number, &bytes[at + number.len()..]].concat().into()
}
