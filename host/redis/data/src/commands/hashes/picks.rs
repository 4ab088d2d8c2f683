//! Random fields of a hash that may still store expired ones.
//!
//! Picks that hit an expired field are dropped, and the next round draws more. So the cost depends on the
//! share of expired fields, and not on the size of the hash.

use nokv_core::read::point::Value;

use crate::commands::collections::Picks;
use crate::fail::Answer;
use crate::store::keyspace::{Collection, Keyspace, part_of};
use crate::types::{elements, hash, random};

/// Sampling a hash with expired fields takes rounds. The first draws twice the wanted count plus `SPARE`,
/// and each later one `GROWTH` times as many as the one before.
const SPARE: u64 = 8;
const GROWTH: u64 = 4;

/// Picks random unexpired fields with their values. The values are empty unless `with_values` is set.
pub(super) fn pick(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    picks: Picks,
    with_values: bool,
) -> Answer<Vec<(Vec<u8>, Value)>> {
    if !keys.has_due_fields(of) {
        return draw(keys, of, picks, with_values);
    }
    let before = keys.budget().usage();
    let fields = live(keys, of, picks)?;
    keys.budget().release(before);
    let mut picked = Vec::with_capacity(fields.len());
    for field in fields {
        let value = if with_values { hash::get(keys, of, &field)? } else { None };
        let value = value.unwrap_or_else(|| Value::owned(Vec::new()));
        keys.budget().reply_item(field.len() + value.len())?;
        picked.push((field, value));
    }
    Ok(picked)
}

/// Picks random stored fields, whether or not they have expired.
fn draw(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    picks: Picks,
    with_values: bool,
) -> Answer<Vec<(Vec<u8>, Value)>> {
    match picks {
        Picks::Distinct(count) => elements::pick_distinct_with(keys, of, count, with_values),
        Picks::Any(count) => elements::pick_any_with(keys, of, count, with_values),
    }
}

/// The names of random fields that have not expired.
fn live(keys: &mut Keyspace, of: &Collection<'_>, picks: Picks) -> Answer<Vec<Vec<u8>>> {
    let (Picks::Distinct(count) | Picks::Any(count)) = picks;
    let mut drawn = count.saturating_mul(2).saturating_add(SPARE);
    let before = keys.budget().usage();

    while drawn < of.head.count {
        let round = if matches!(picks, Picks::Any(_)) { Picks::Any(drawn) } else { Picks::Distinct(drawn) };
        let all = draw(keys, of, round, false)?;
        keys.prefetch_field_expiries(of, all.iter().map(|(field, _)| &field[..]));
        let mut fields = Vec::new();
        for (field, _) in all {
            if !keys.is_field_over(of, &field)? {
                fields.push(field);
            }
        }

        if fields.len() as u64 >= count {
            return Ok(some_of(fields, count));
        }
        keys.budget().release(before);
        drawn = drawn.saturating_mul(GROWTH);
    }

    // A further round would draw as many fields as the hash has, so read them all.
    let mut cursor = hash::walk(keys, of, &[])?;
    let mut fields = Vec::new();
    while cursor.advance()? {
        keys.budget().reply_item(part_of(cursor.key()).len())?;
        fields.push(part_of(cursor.key()).to_vec());
    }

    if matches!(picks, Picks::Distinct(_)) {
        return Ok(some_of(fields, count));
    }
    let any = (0..count).filter_map(|_| fields.get(random::below(fields.len() as u64) as usize));
    any.map(|field| keys.budget().reply_item(field.len()).map(|()| field.clone())).collect()
}

/// Returns up to `count` distinct random elements of `fields`.
fn some_of(mut fields: Vec<Vec<u8>>, count: u64) -> Vec<Vec<u8>> {
    let chosen = random::distinct(count, fields.len() as u64);
    chosen.into_iter().map(|at| std::mem::take(&mut fields[at as usize])).collect()
}
