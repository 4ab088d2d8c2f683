//! Mass expiry on a cluster: the gateway reads the due keys from the expiry index, and their regions' leaders delete
//! them, without a transaction.
//!
//! 1. Any write command deletes an expired key before it looks at it. The leaders get one that changes no live key, so
//!    a stale index entry or a second gateway does no harm.
//! 2. The position of the expiry scan stays. The cleanup transactions that follow delete what the leaders could not,
//!    such as large collections.
//! 3. The work is paced, so that clients keep most of their speed.

use std::borrow::Cow;
use std::collections::BTreeMap;

use nokv_core::formats::redis::{expiry_key, split_expiry_key};
use nokv_redis_data::router::{Router, Stop, Target, UnitBatch, UnitReport};
use nokv_redis_data::unit::{Audience, Caller, Unit};

use super::Task;
use crate::fail::Answer;
use crate::resp::reply::Protocol;
use crate::server::exec::Server;
use crate::store::backend::{Backend, Table};

/// The index entries of one scan, and the keys that are deleted between two pauses.
const SCAN_KEYS: usize = 2048;
const STEP_KEYS: usize = 256;
/// Longer keys are left to transactions, so that a step fits one request.
const KEY_BYTES_MAX: usize = 1024;
/// A step sends at most this many requests to a region. A leader ends a request at each key that it cannot delete.
const ROUNDS_MAX: usize = 8;
/// Each step is followed by a pause of this many times its duration, up to `PAUSE_MS_MAX`.
const PAUSE_FACTOR: u64 = 3;
const PAUSE_MS_MAX: u64 = 1000;
/// There are no pauses while deletion lags behind by more than this, so that the backlog cannot grow for ever.
const LAG_MS_MAX: u64 = 300_000;

/// The expiry time and the name of a key.
type DueKey = (u64, Vec<u8>);

/// Reads the next entries of the expiry index from `from` on that are due at `now_ms`.
fn due_keys(snapshot: &dyn Backend, space: u8, from: &[u8], now_ms: u64) -> Answer<Vec<DueKey>> {
    let end = expiry_key(space, now_ms + 1, &[]);
    let (mut cursor, mut due) = (snapshot.scan_keys(Table::Expiries, from, Some(&end))?, Vec::new());
    while due.len() < SCAN_KEYS && cursor.advance()? {
        let (time, key) = split_expiry_key(cursor.key())?;
        due.push((time, key.to_vec()));
    }
    Ok(due)
}

impl Task {
    /// Pauses after a step that began at `began_ms`, and deleted keys that expired at `due_ms`.
    pub(super) async fn pace_expiry(&self, router: &dyn Router, began_ms: u64, due_ms: u64) {
        let lag_ms = self.server().clock.unix_ms().saturating_sub(due_ms);
        if lag_ms <= LAG_MS_MAX {
            let spent_ms = router.now_ms().saturating_sub(began_ms).max(1);
            router.sleep((PAUSE_FACTOR * spent_ms).min(PAUSE_MS_MAX)).await;
        }
    }

    /// Has the leaders delete due keys, for as long as there are many and most of them can be deleted there.
    pub(super) async fn expire_at_leaders(&self, router: &dyn Router) -> Option<Answer<()>> {
        let now_ms = self.server().clock.unix_ms();
        let positions = self.server().keys.due_positions(now_ms);
        for (space, from) in positions {
            if let Err(fail) = self.expire_space(router, space, from).await? {
                return Some(Err(fail));
            }
        }
        Some(Ok(()))
    }

    async fn expire_space(&self, router: &dyn Router, space: u8, mut from: Vec<u8>) -> Option<Answer<()>> {
        loop {
            let mut began_ms = router.now_ms();
            let snapshot = match self.cleanup_snapshot().await {
                Ok(snapshot) => snapshot,
                Err(fail) => return Some(Err(fail)),
            };
            let now_ms = snapshot.snapshot_ms()?;
            if from >= expiry_key(space, now_ms + 1, &[]) {
                return Some(Ok(()));
            }
            let scan = move || due_keys(&*snapshot, space, &from, now_ms);
            let due = match self.scheduler.worker(false).await?.run(scan).await? {
                Ok(due) => due,
                Err(fail) => return Some(Err(fail)),
            };
            let mut done = 0;
            for step in due.chunks(STEP_KEYS) {
                if !self.server().may_expire_actively() {
                    return Some(Ok(()));
                }
                done += self.expire_step(router, space, step).await;
                self.pace_expiry(router, began_ms, step[0].0).await;
                began_ms = router.now_ms();
            }
            // A failure is reported by the transaction that follows.
            let Some((time, key)) = due.last().filter(|_| due.len() == SCAN_KEYS && done >= SCAN_KEYS / 2)
            else {
                return Some(Ok(()));
            };
            from = [&expiry_key(space, *time, key)[..], &[0]].concat();
        }
    }

    /// Sends keys to their leaders, all regions at once. Returns the number of keys that the leaders have handled.
    async fn expire_step(&self, router: &dyn Router, space: u8, due: &[DueKey]) -> usize {
        let (mut by_region, mut done) = (self.server().by_region(space, due), 0);
        for _ in 0..ROUNDS_MAX {
            let mut requests = Vec::new();
            for (region, keys) in std::mem::take(&mut by_region) {
                let deadline_ms = router.now_ms() + router.timeout_ms();
                let Some((target, batch)) = self.server().expiry_batch(region, space, &keys, deadline_ms)
                else {
                    continue;
                };
                requests.push((region, batch.caller.db, keys, router.evaluate(target, batch)));
            }
            for (region, db, mut keys, request) in requests {
                let report = match request.await {
                    Ok(report) => report,
                    Err(error) => {
                        tracing::debug!(region, %error, "a leader did not delete expired keys");
                        continue;
                    }
                };
                let count = report.replies.len().min(keys.len());
                self.server().publish_expired(db, &keys[..count], &report);
                let is_declined = !matches!(report.stop, Stop::Resend);
                keys.drain(..keys.len().min(count + usize::from(is_declined)));
                by_region.insert(region, keys);
                done += count;
            }
        }
        done
    }
}

impl Server {
    fn may_expire_actively(&self) -> bool {
        self.state.config.active_expire && self.may_expire()
    }

    fn by_region<'a>(&self, space: u8, due: &'a [DueKey]) -> BTreeMap<u64, Vec<&'a [u8]>> {
        let mut by_region = BTreeMap::<u64, Vec<&[u8]>>::new();
        for (_, key) in due.iter().filter(|(_, key)| key.len() <= KEY_BYTES_MAX) {
            if let Some(route) =
                self.state.others.as_ref().and_then(|others| others.cluster.place(space, key))
            {
                by_region.entry(route.region).or_default().push(key);
            }
        }
        by_region
    }

    fn expiry_batch<'k>(
        &self,
        region: u64,
        space: u8,
        keys: &[&'k [u8]],
        deadline_ms: u64,
    ) -> Option<(Target<'k>, UnitBatch<Cow<'static, Unit>>)> {
        let (key, version) = ((space, *keys.first()?), self.state.shared_version());
        let spaces = self.keys.spaces();
        let caller = Caller {
            db: spaces.iter().position(|other| *other == space)? as u8,
            spaces,
            protocol: Protocol::V2,
            settings: self.state.data_settings(),
            events: self.state.listened(),
            user: None,
            code: Vec::new(),
            audience: Audience::default(),
        };
        // No expiry time is less than 0, so the condition never holds.
        let unit = |key: &&[u8]| Unit {
            args: [&b"PEXPIREAT"[..], key, b"0", b"XX", b"GT"].map(<[u8]>::to_vec).into(),
            ..Unit::default()
        };
        let batch = UnitBatch {
            caller,
            units: keys.iter().map(unit).map(Cow::Owned).collect(),
            writes: true,
            reports_writes: false,
        };
        Some((Target { region, key, needs_time: true, version, deadline_ms }, batch))
    }

    fn publish_expired(&mut self, db: u8, keys: &[&[u8]], report: &UnitReport) {
        self.state.counters.expired += report.expired;
        report.notifications.iter().for_each(|notification| self.state.publish_notification(notification));
        // A client that is blocked in XREADGROUP must learn that its stream is gone.
        if report.expired > 0 && self.state.has_blocked() {
            self.state.wake(keys.iter().map(|key| (db, key.to_vec())).collect());
            self.serve_waiting();
        }
    }
}
