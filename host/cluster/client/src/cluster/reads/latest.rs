//! Starts a read of the latest values, with the fewest round trips.
//!
//! A one-phase write commits at the lowest timestamp that its region allows. If a read has missed it, that must
//! be above every snapshot from before the read. So the read either has a new timestamp, or its leader makes the
//! next writer fetch one.
//!
//! | State | Route |
//! |---|---|
//! | The region is read but not written, as its leader has reported | The read has no timestamp. |
//! | The leader issues the timestamps, or can fetch one | One request returns the timestamp and the values. |
//! | Otherwise | The timestamp comes first. While the oracle is silent, the first route is tried too. |

use std::pin::pin;

use futures_util::future::{Either, select};
use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Value};

use super::point::is_expired;
use crate::backoff::Backoff;
use crate::chunked::Chunks;
use crate::cluster::Cluster;
use crate::cluster::routing::group::check_key;
use crate::cluster::routing::region_cache::Route;
use crate::error::Result;
use crate::net::Net;
use crate::options::ReadFrom;

/// While a read waits for its timestamp, it tries without one at this interval.
const UNTIMED_EVERY_MS: u64 = 100;

/// The timestamp of a read, and the stored versions of its keys unless they have yet to be read at it.
type Started = (u64, Option<Vec<Value>>);

impl<N: Net> Cluster<N> {
    pub(super) async fn start_latest(&self, keys: &[Bytes], backoff: &Backoff) -> Result<Started> {
        keys.iter().try_for_each(check_key)?;
        if self.reads_at_leader() {
            let cached = keys.first().and_then(|key| self.inner.region_cache.lock().find(key));
            if let Some(route) = cached.filter(|route| route.admits_untimed_gets)
                && let Some(started) = self.try_untimed(&route, keys, backoff).await?
            {
                return Ok(started);
            }

            if let Some(route) = self.route_of_read(keys)
                && let Some((at, found)) = self.try_stamped_get(&route, keys, 1, true, backoff).await
            {
                self.note_untimed_gets(&route, found.as_ref().is_some_and(|found| found.admits_untimed));
                return Ok((at, found.map(|found| found.values)));
            }
        }
        Box::pin(self.wait_for_timestamp(keys, backoff)).await
    }

    pub(in crate::cluster) fn reads_at_leader(&self) -> bool {
        self.inner.options.read_from == ReadFrom::Leader
    }

    pub(super) fn note_untimed_gets(&self, route: &Route, admits: bool) {
        if admits != route.admits_untimed_gets {
            self.inner.region_cache.lock().record_untimed_gets(route, admits);
        }
    }

    /// Without the oracle nobody can write, so regions soon admit untimed gets.
    async fn wait_for_timestamp(&self, keys: &[Bytes], backoff: &Backoff) -> Result<Started> {
        let untimed = async {
            loop {
                self.inner.net.sleep(UNTIMED_EVERY_MS).await;
                let route = self.locate(&keys[0], &mut backoff.clone()).await?;
                if let Some(started) = self.try_untimed(&route, keys, backoff).await? {
                    return Result::Ok(started);
                }
            }
        };

        match select(pin!(self.get_timestamps(1, 0, backoff)), pin!(untimed)).await {
            Either::Right((Ok(started), _)) => Ok(started),
            Either::Right((Err(_), timestamp)) => Ok((timestamp.await?, None)),
            Either::Left((at, _)) => Ok((at?, None)),
        }
    }

    /// Makes one attempt without a timestamp. After `None`, the read at a timestamp deals with the cause.
    async fn try_untimed(&self, route: &Route, keys: &[Bytes], backoff: &Backoff) -> Result<Option<Started>> {
        // Only a timestamp proves that a shared-state version is current.
        if self.under.is_some() || !keys.iter().all(|key| route.covers(key)) {
            return Ok(None);
        }

        let get = Command::Get(Get { keys: keys.to_vec(), ordered: true, ..Get::default() });
        let Ok(Answer::Values(found)) = self.try_command(route, get, 0, backoff).await else {
            self.note_untimed_gets(route, false);
            return Ok(None);
        };
        self.note_untimed_gets(route, found.admits_untimed);

        // A head and its chunks must come from one snapshot.
        let has_chunks = keys.iter().zip(&found.values).any(|(key, value)| Chunks::of(key, value).is_some());
        if has_chunks || !found.admits_untimed || found.values.len() != keys.len() {
            return Ok(None);
        }
        if found.values.iter().all(|value| value.expires_at == 0) {
            self.advance_tso(found.pass, backoff).await?;
            return Ok(Some((self.last_timestamp(), Some(found.values))));
        }

        // An expired value is read again at that timestamp, so that no renewal can commit in its past.
        let now = self.get_timestamps(1, found.pass, backoff).await?;
        let are_alive = !found.values.iter().any(|value| is_expired(value, now));
        Ok(Some((now, are_alive.then_some(found.values))))
    }
}
