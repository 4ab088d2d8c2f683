//! Snapshot pins: leases that keep the GC safe point below the timestamps of clients' open snapshots.
//!
//! ```text
//! 00 "h" timestamp u64 BE  -> u64   end of the lease, in milliseconds of cluster time
//! 00 "u"                   -> u64   unused; releases up to 0.8.0 may have written it
//! ```
//! Recent snapshots need no row. Snapshots of similar age share one.

use nokv_db::core::formats::{CfId, Kind, Version};
use nokv_db::{Error, Result};
use nokv_percolator::unix_ms;
use nokv_proto::v1::Held;

use super::{CONTROL_BYTE, COUNTER_BITS, put};
use crate::group::StoreContext;
use crate::group::writes::evaluate::push_op;
use crate::limits::SNAPSHOT_PIN_MS_MAX;

const PINS: &[u8] = &[CONTROL_BYTE, b'h'];
/// Minimum lease of a snapshot pin, in milliseconds. It outlasts an election and some retries even if the GC
/// lifetime is short.
const LEASE_MS_MIN: u64 = 15_000;
/// Maximum lease of a snapshot pin, in milliseconds. It bounds how long an abandoned pin overrides a lowered
/// lifetime.
const LEASE_MS_MAX: u64 = 900_000;
/// Clients report an open snapshot at least this often, in milliseconds, because the GC lifetime can be
/// lowered at any time.
const REPORT_MS_MAX: u64 = 2_000;
/// After a change of the GC lifetime, clients have this many milliseconds to report their open snapshots
/// again.
pub const GRACE_MS: u64 = 2 * REPORT_MS_MAX + 1_000;

fn lease_ms(history_ms: u64) -> u64 {
    history_ms.clamp(LEASE_MS_MIN, LEASE_MS_MAX)
}

/// Creates or renews the pin for the snapshot at timestamp `at`. `now` is the current timestamp.
pub fn pin(at: u64, now: u64, history_ms: u64, ops: &mut Vec<u8>) -> Held {
    let at_ms = unix_ms(at);
    let now_ms = unix_ms(now);
    let step_ms = (history_ms / 4).max(1);
    if (step_ms..SNAPSHOT_PIN_MS_MAX).contains(&now_ms.saturating_sub(at_ms)) {
        let shared = (at_ms - at_ms % step_ms) << COUNTER_BITS;
        let until = now_ms.saturating_add(lease_ms(history_ms));
        put(ops, &[PINS, &shared.to_be_bytes()].concat(), &until.to_le_bytes());
    }
    let lowest = now_ms.saturating_sub(SNAPSHOT_PIN_MS_MAX) << COUNTER_BITS;
    Held { again_ms: step_ms.min(REPORT_MS_MAX), lowest }
}

/// Pins every timestamp until all clients have reported again. Open snapshots that needed no row under the
/// old GC lifetime may need one now.
pub(super) fn pin_all(now: u64, ops: &mut Vec<u8>) {
    let until = unix_ms(now) + GRACE_MS;
    put(ops, &[PINS, &0_u64.to_be_bytes()].concat(), &until.to_le_bytes());
}

/// Computes the GC safe point: the lowest timestamp that must stay readable. Appends deletes of expired pins
/// to `ops`. While `history_ms` is below the configured GC lifetime, also shortens the leases from before.
///
/// # Errors
/// Returns the engine's error if a read fails or a row is corrupt.
pub fn safe_point(now: u64, history_ms: u64, ctx: &StoreContext<'_>, ops: &mut Vec<u8>) -> Result<u64> {
    let mut lowest = unix_ms(now).saturating_sub(history_ms) << COUNTER_BITS;
    for (key, row) in ctx.data.plain_rows(PINS)? {
        let (Ok(at), Ok(until)) = (key[PINS.len()..].try_into(), row.try_into()) else {
            return Err(Error::corrupt("control region", 0, "a snapshot pin"));
        };
        let until = u64::from_le_bytes(until);
        let until_max = unix_ms(now) + lease_ms(history_ms);
        if history_ms < ctx.history_ms && until > until_max {
            put(ops, &key, &until_max.to_le_bytes());
        }
        if until > unix_ms(now) {
            lowest = lowest.min(u64::from_be_bytes(at));
        } else {
            push_op(ops, Kind::Delete, (CfId::DEFAULT, &key), Version::MAX, 0, &[]);
        }
    }
    Ok(lowest)
}
