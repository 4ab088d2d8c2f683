//! Lets a region's leader take the timestamps of a request, if its store leads the control region too. For a
//! get, any other leader fetches them from that store.
//!
//! 1. Only a first attempt does so. After any failure, the caller asks the TSO and sends the command as
//!    usual.
//! 2. A write needs an id before it is sent. That is a spare timestamp of an earlier request, which orders
//!    nothing.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Request, Stamped, Value, Values, stamped};
use parking_lot::Mutex;

use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::cluster::routing::locate::CONTROL;
use crate::cluster::routing::region_cache::Route;
use crate::cluster::routing::send::AttemptError;
use crate::error::Result;
use crate::net::Net;

/// The maximum number of spare timestamps that are kept as ids for later writes.
const IDS_MAX: usize = 256;
/// The maximum age of a spare timestamp that is used as an id. A region refuses ids below its GC safe point.
const ID_AGE_MS_MAX: u64 = 1000;
/// The maximum number of keys that are read together with timestamps. For a read of more keys, a leader
/// returns only the timestamps.
const KEYS_MAX: usize = 16;
/// After a leader has failed to fetch timestamps, the client asks the TSO itself for this long. The nodes may
/// be too old, or unable to reach each other.
const FETCH_PAUSE_MS: u64 = 5000;

/// The client's state for requests whose timestamps the leader takes.
#[derive(Default)]
pub(in crate::cluster) struct Stamps {
    /// Spare timestamps, oldest first, each with the time at which it was requested.
    ids: Mutex<VecDeque<(u64, u64)>>,
    /// The time before which no leader is asked to fetch timestamps.
    fetches_from_ms: AtomicU64,
}

impl Stamps {
    pub(in crate::cluster) fn keep_id(&self, id: u64, requested_ms: u64) {
        let mut ids = self.ids.lock();
        if ids.len() == IDS_MAX {
            ids.pop_front();
        }
        ids.push_back((id, requested_ms));
    }

    pub(in crate::cluster) fn take_id(&self, now_ms: u64) -> Option<u64> {
        self.ids.lock().pop_back().filter(|(_, ms)| now_ms < ms + ID_AGE_MS_MAX).map(|(id, _)| id)
    }
}

/// The result of [`Cluster::try_stamped`].
pub(in crate::cluster) enum Attempt {
    /// The leader has taken the timestamps. Holds the first one, and the result if the command has run.
    Stamped(u64, Option<stamped::Result>),
    Failed {
        may_have_run: bool,
        /// The leader has not answered, or has had no timestamps. Otherwise it has refused the command itself.
        lacks_timestamps: bool,
    },
}

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// The route of `key`, if its leader is believed to issue the timestamps too.
    pub(in crate::cluster) fn route_with_tso(&self, key: &[u8]) -> Option<Route> {
        let cache = self.inner.region_cache.lock();
        let route = cache.find(key)?;
        let control = cache.find(&CONTROL)?;
        (route.store == control.store && !route.has_failed && !control.has_failed).then_some(route)
    }

    /// Sends `command` once, to run at `count` new timestamps.
    pub(in crate::cluster) async fn try_stamped(
        &self,
        route: &Route,
        command: Command,
        count: u32,
        backoff: &Backoff,
    ) -> Attempt {
        let last = self.last_timestamp();
        let request = Request { command: Some(command), take_timestamps: count, ..Request::default() };
        let (time, result) = match self.try_commit(route, request, None, backoff).await {
            Ok(Answer::Stamped(Stamped { time: Some(time), result })) => (time, result),
            Ok(Answer::TimeRange(time)) => (time, None),
            Ok(_) => return Attempt::Failed { may_have_run: true, lacks_timestamps: true },
            Err(AttemptError::Retry(retry)) => {
                return Attempt::Failed { may_have_run: retry.lost, lacks_timestamps: !retry.is_redirect() };
            }
            Err(_) => return Attempt::Failed { may_have_run: false, lacks_timestamps: false },
        };

        if time.count == count && self.accept_timestamps(&time, last) {
            Attempt::Stamped(time.first, result)
        } else {
            Attempt::Failed { may_have_run: result.is_some(), lacks_timestamps: true }
        }
    }

    /// The route of `key`, if its leader is likely to fetch timestamps.
    fn route_that_fetches(&self, key: &[u8]) -> Option<Route> {
        let is_paused = self.inner.net.now_ms() < self.inner.stamps.fetches_from_ms.load(Ordering::Relaxed);
        if is_paused || !self.reads_at_leader() {
            return None;
        }
        self.inner.region_cache.lock().find(key).filter(|route| !route.has_failed)
    }

    pub(in crate::cluster) fn route_of_read(&self, keys: &[Bytes]) -> Option<Route> {
        if keys.len() > KEYS_MAX {
            return None;
        }
        let first = keys.first()?;
        let route = self.route_with_tso(first).or_else(|| self.route_that_fetches(first))?;
        keys.iter().all(|key| route.covers(key)).then_some(route)
    }

    /// Whether [`Cluster::timestamps_and_rows`] is likely to return these rows.
    pub fn reads_with_timestamps(&self, keys: &[Bytes]) -> bool {
        self.route_of_read(keys).is_some()
    }

    /// Allocates `count` timestamps, and returns the first. Also returns the [stored](Cluster::stored)
    /// versions of `keys` at the last one, if that takes no further round trip.
    ///
    /// # Errors
    /// As [`Cluster::timestamps`].
    pub async fn timestamps_and_rows(&self, count: u32, keys: &[Bytes]) -> Result<(u64, Option<Vec<Value>>)> {
        let backoff = self.backoff();
        if let Some(route) = self.route_of_read(keys)
            && count > 0
            && let Some((first, found)) = self.try_stamped_get(&route, keys, count, false, &backoff).await
        {
            return Ok((first, found.map(|found| found.values)));
        }
        Ok((self.get_timestamps(count, 0, &backoff).await?, None))
    }

    /// Reads `keys` together with `count` timestamps. Returns the first, and the values if all have come.
    pub(in crate::cluster) async fn try_stamped_get(
        &self,
        route: &Route,
        keys: &[Bytes],
        count: u32,
        ordered: bool,
        backoff: &Backoff,
    ) -> Option<(u64, Option<Values>)> {
        let get = Command::Get(Get { keys: keys.to_vec(), ordered, ..Get::default() });
        match self.try_stamped(route, get, count, backoff).await {
            Attempt::Stamped(first, Some(stamped::Result::Values(found)))
                if found.values.len() == keys.len() =>
            {
                Some((first, Some(found)))
            }
            Attempt::Stamped(first, _) => Some((first, None)),
            Attempt::Failed { lacks_timestamps, .. } => {
                if lacks_timestamps && self.route_with_tso(&route.region.start).is_none() {
                    let from_ms = self.inner.net.now_ms() + FETCH_PAUSE_MS;
                    self.inner.stamps.fetches_from_ms.store(from_ms, Ordering::Relaxed);
                }
                None
            }
        }
    }
}
