//! Has one region's leader delete expired keys: in a step of the [common cleanup](super::expiry), or in the
//! task of a [late region](super::late_regions).

use std::borrow::Cow;

use nokv_redis_data::unit::{Audience, Caller, SpaceKey, Unit, owned};
use nokv_redis_executor::batch::{Stop, UnitBatch, UnitReport};
use tokio::sync::oneshot;

use super::expiry::may_expire_actively;
use super::late_regions::{DueKey, Step, region_timeout_ms};
use super::router::Target;
use super::{Frontend, Task};
use crate::resp::reply::Protocol;
use crate::server::state::Server;

const REQUEST_KEYS: usize = 256;
/// Longer keys are left to transactions, so that a request stays small.
const KEY_BYTES_MAX: usize = 1024;
/// A step has at most this many rounds of requests. A leader ends a request at each key that it cannot
/// delete.
const ROUNDS_MAX: usize = 8;
/// The maximum number of keys in a late region's step. It matches what a gateway has in flight for one
/// region.
const LATE_STEP_KEYS: usize = 2048;
/// How often an empty queue is checked.
const POLL_MS: u64 = 100;

/// Why a step has ended early.
pub(super) enum Failure {
    /// The leader has not answered in time.
    Silent,
    /// A cleanup transaction deletes the keys instead, or reports the error.
    Refused,
}

/// The answer to one request.
struct Progress {
    handled: usize,
    /// The keys to send again.
    rest: Vec<Vec<u8>>,
}

impl Frontend {
    /// Whether one of the keys is in a late region that slows its writers.
    pub(super) fn touches_overflow(&self, keys: &[SpaceKey]) -> bool {
        let has_overflow = self.router.expiries().late_regions().has_overflow();
        let mut routes = keys.iter().filter_map(|(space, key)| self.router.locate(*space, key));
        has_overflow && routes.any(|route| self.router.expiries().late_regions().slows_writers(route.region))
    }

    /// Starts the tasks of the regions that have become late.
    pub(super) fn serve_late_regions(&self) {
        let new = self.router.expiries().late_regions().take_new();
        for region in new {
            self.spawn(|task| async move {
                task.drain_queue(region).await;
                task.router.expiries().late_regions().rejoin(region, task.router.now_ms());
            });
        }
    }
}

impl Task {
    /// Deletes the queued keys of a late region, until the region can rejoin the common cleanup.
    async fn drain_queue(&self, region: u64) {
        let mut is_reachable = false;
        while may_expire_actively(&self.server()) {
            let began_ms = self.router.now_ms();
            let step = self.router.expiries().late_regions().next_step(region, LATE_STEP_KEYS, began_ms);
            let keys = match step {
                Step::Delete(keys) => keys,
                Step::Wait => {
                    self.router.sleep(POLL_MS).await;
                    continue;
                }
                Step::Rejoin => return,
            };

            // A deletion that times out may still commit, and then has no event. So probe with reads until
            // the region answers.
            if !is_reachable {
                is_reachable = self.answers_read(region, &keys[0]).await;
                continue;
            }

            // The requests' own deadlines end the wait, so that they do not pile up.
            match self.expire_in_region(region, &keys, 2 * self.router.timeout_ms()).await {
                Ok(handled) => {
                    let mut late = self.router.expiries().late_regions();
                    late.finish_step(region, &keys, began_ms, self.router.now_ms());
                    if handled < keys.len() {
                        late.note_declined(region);
                    }
                }
                Err(Failure::Silent) => is_reachable = false,
                Err(Failure::Refused) => return self.router.expiries().late_regions().note_declined(region),
            }
        }
    }

    /// Probes the region with `TYPE`. Returns false only if that times out.
    async fn answers_read(&self, region: u64, key: &DueKey) -> bool {
        let names = [key.name.clone()];
        let Some((target, mut batch)) =
            expiry_batch(&self.server(), region, key.space, &names, self.deadline())
        else {
            return true;
        };
        let args = owned(&[b"TYPE", &key.name]);
        batch.units = vec![Cow::Owned(Unit { args, ..Unit::default() })];
        batch.writes = false;
        let sent_ms = self.router.now_ms();
        match self.router.evaluate(target, batch).await {
            Err(error) if self.is_timeout(&error, sent_ms) => {
                self.server().warn_of_cleanup(&error.into());
                false
            }
            _ => true,
        }
    }

    fn is_timeout(&self, error: &nokv_db::Error, sent_ms: u64) -> bool {
        // Only a transaction may use the reserve of a full disk.
        self.router.now_ms() >= sent_ms + region_timeout_ms(0) && !error.is_no_space()
    }

    /// Asks a region's leader to delete expired keys, all of one space. Waits up to `wait_ms` for each
    /// answer. Returns how many keys the leader has handled.
    pub(super) async fn expire_in_region(
        &self,
        region: u64,
        keys: &[DueKey],
        wait_ms: u64,
    ) -> Result<usize, Failure> {
        let Some(space) = keys.first().map(|key| key.space) else { return Ok(0) };

        let short_names = |keys: &[DueKey]| {
            Vec::from_iter(
                keys.iter().filter(|key| key.name.len() <= KEY_BYTES_MAX).map(|key| key.name.clone()),
            )
        };
        let mut unsent = Vec::from_iter(keys.chunks(REQUEST_KEYS).map(short_names));

        let mut handled = 0;
        for _ in 0..ROUNDS_MAX {
            let sent_ms = self.router.now_ms();
            let requests = Vec::from_iter(
                unsent.drain(..).filter_map(|names| self.request_expiry(region, space, names)),
            );
            for request in requests {
                match self.router.within(wait_ms, request).await {
                    Some(Ok(Ok(progress))) => {
                        handled += progress.handled;
                        unsent.push(progress.rest);
                    }
                    Some(Ok(Err(error))) => {
                        tracing::debug!(region, %error, "a leader did not delete expired keys");
                        let has_timed_out = self.is_timeout(&error, sent_ms);
                        return Err(if has_timed_out { Failure::Silent } else { Failure::Refused });
                    }
                    // The server is stopping.
                    Some(Err(_)) => return Err(Failure::Refused),
                    None => return Err(Failure::Silent),
                }
            }
        }
        Ok(handled)
    }

    /// Sends one request to delete expired keys. A separate task awaits the answer, so that the events are
    /// published even if the caller has left.
    fn request_expiry(
        &self,
        region: u64,
        space: u8,
        mut keys: Vec<Vec<u8>>,
    ) -> Option<oneshot::Receiver<nokv_db::Result<Progress>>> {
        let (target, batch) = expiry_batch(&self.server(), region, space, &keys, self.deadline())?;
        let db = batch.caller.db;
        let request = self.router.evaluate(target, batch);
        let (sender, receiver) = oneshot::channel();
        self.spawn(|task| async move {
            let progress = request.await.map(|report| {
                let handled = report.replies.len().min(keys.len());
                publish_expired(&mut task.server(), db, &keys[..handled], &report);
                // Unless the leader asks for a resend, it has stopped at a key that it cannot delete. Skip
                // that key.
                let is_declined = !matches!(report.stop, Stop::Resend);
                keys.drain(..keys.len().min(handled + usize::from(is_declined)));
                Progress { handled, rest: keys }
            });
            drop(sender.send(progress));
        });
        Some(receiver)
    }
}

fn expiry_batch<'k>(
    server: &Server,
    region: u64,
    space: u8,
    keys: &'k [Vec<u8>],
    deadline_ms: u64,
) -> Option<(Target<'k>, UnitBatch<Cow<'static, Unit>>)> {
    let key = (space, &keys.first()?[..]);
    let version = server.state.remote_status.version;
    let spaces = server.keys.spaces();

    let caller = Caller {
        db: spaces.iter().position(|other| *other == space)? as u8,
        spaces,
        protocol: Protocol::V2,
        settings: server.state.data_settings(),
        events: server.state.listened(),
        user: None,
        code: Vec::new(),
        audience: Audience::default(),
    };

    // Accessing an expired key deletes it. On a live key this write does nothing, because 0 is never
    // greater than its expiry time.
    let unit =
        |key: &Vec<u8>| Unit { args: owned(&[b"PEXPIREAT", key, b"0", b"XX", b"GT"]), ..Unit::default() };

    let batch = UnitBatch {
        caller,
        units: keys.iter().map(unit).map(Cow::Owned).collect(),
        writes: true,
        reports_writes: false,
        reply_bytes_max: 0,
    };
    Some((Target { region, key, needs_time: true, version, deadline_ms, client: None }, batch))
}

fn publish_expired(server: &mut Server, db: u8, keys: &[Vec<u8>], report: &UnitReport) {
    server.state.diagnostics.counters.keys.expired += report.expired;
    server.keys.counts().expired_fields += report.expired_fields;
    for notification in &report.notifications {
        server.state.publish_notification(notification);
    }
    // A client that is blocked in XREADGROUP must learn that its stream is gone.
    if report.expired > 0 && server.state.has_blocked() {
        server.state.wake(keys.iter().map(|key| (db, key.clone())).collect());
        server.serve_waiting();
    }
}
