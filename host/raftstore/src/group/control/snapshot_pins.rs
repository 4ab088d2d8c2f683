//! Snapshot pins: leases that keep the GC safe point below the timestamps of clients' open snapshots.
//!
//! ```text
//! 00 "h" timestamp u64 BE  -> u64   end of the lease, in milliseconds of cluster time
//! ```
//! Recent snapshots need no row. Snapshots of similar age share one.

use nokv_db::core::formats::{CfId, Kind, Version};
use nokv_db::{Error, Result};
use nokv_percolator::unix_ms;
use nokv_proto::v1::Held;

use super::{CONTROL_BYTE, COUNTER_BITS, put};
use crate::group::StoreContext;
use crate::group::evaluate::push_op;
use crate::limits::SNAPSHOT_PIN_MS_MAX;

const PINS: &[u8] = &[CONTROL_BYTE, b'h'];
/// Minimum lease of a snapshot pin, in milliseconds. It outlasts an election and some retries even if the GC lifetime
/// is short.
const LEASE_MS_MIN: u64 = 15_000;

/// Creates or renews the pin for the snapshot at timestamp `at`. `now` is the current timestamp.
pub fn pin(at: u64, now: u64, ctx: &StoreContext<'_>, ops: &mut Vec<u8>) -> Held {
    let (at_ms, now_ms) = (unix_ms(at), unix_ms(now));
    let again_ms = (ctx.history_ms / 4).max(1);
    if (again_ms..SNAPSHOT_PIN_MS_MAX).contains(&now_ms.saturating_sub(at_ms)) {
        let shared = (at_ms - at_ms % again_ms) << COUNTER_BITS;
        let until = now_ms.saturating_add(ctx.history_ms.max(LEASE_MS_MIN));
        put(ops, &[PINS, &shared.to_be_bytes()].concat(), &until.to_le_bytes());
    }
    Held { again_ms, lowest: now_ms.saturating_sub(SNAPSHOT_PIN_MS_MAX) << COUNTER_BITS }
}

/// Computes the GC safe point: the lowest timestamp that must stay readable. Appends deletes of expired pins to `ops`.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
pub fn safe_point(now: u64, ctx: &StoreContext<'_>, ops: &mut Vec<u8>) -> Result<u64> {
    let mut lowest = unix_ms(now).saturating_sub(ctx.history_ms) << COUNTER_BITS;
    for (key, row) in ctx.data.plain_rows(PINS)? {
        let (Ok(at), Ok(until)) = (key[PINS.len()..].try_into(), row.try_into()) else {
            return Err(Error::corrupt("control region", 0, "a snapshot pin"));
        };
        if u64::from_le_bytes(until) > unix_ms(now) {
            lowest = lowest.min(u64::from_be_bytes(at));
        } else {
            push_op(ops, Kind::Delete, (CfId::DEFAULT, &key), Version::MAX, 0, &[]);
        }
    }
    Ok(lowest)
}
