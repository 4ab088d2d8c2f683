//! Looks up a key's region on a region cache miss.
//!
//! Any replica of the control region can answer `Locate`. These requests are hedged:
//! stores are asked in quick succession and the first valid response wins, so a store that is down adds
//! little latency.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Locate, Request};

use super::region_cache::{Route, covers};
use super::send::protocol;
use crate::backoff::Backoff;
use crate::cluster::{Cluster, Inner};
use crate::error::{ClusterError, Result};
use crate::net::{Net, within};
use crate::options::HEDGE_MS;

/// The first key of the control region.
pub(in crate::cluster) const CONTROL: Bytes = Bytes::from_static(&[0]);

impl<N: Net> Inner<N> {
    /// Returns the addresses to ask for routing information: the control region's stores first, then all
    /// others.
    pub(super) fn routing_stores(&self) -> Vec<Arc<str>> {
        let mut addresses = self.region_cache.lock().addresses(&CONTROL);
        for address in &self.addresses {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }
}

impl<N: Net> Cluster<N> {
    /// Returns the addresses of the stores that this client has learned or was given.
    #[doc(hidden)]
    pub fn store_addresses(&self) -> Vec<String> {
        self.inner.routing_stores().iter().map(ToString::to_string).collect()
    }

    /// Returns the route to the region that contains `key`, from the cache if possible.
    pub(in crate::cluster) async fn locate(&self, key: &Bytes, backoff: &mut Backoff) -> Result<Route> {
        loop {
            // A separate statement, so that the mutex guard is dropped before the `await` below.
            let known = self.inner.region_cache.lock().find(key);
            if let Some(route) = known {
                return Ok(route);
            }
            // Boxed, because every operation would otherwise carry this large and rarely used future.
            if let Err(error) = Box::pin(self.ask_for_region(key, backoff)).await {
                backoff.wait(&self.inner.net, 0, error).await?;
            }
        }
    }

    pub(super) async fn ask_for_region(&self, key: &Bytes, backoff: &Backoff) -> Result<()> {
        if self.inner.id.load(Ordering::Relaxed) == 0 {
            self.ask_for_cluster(backoff).await?;
        }

        let request = Request {
            cluster: self.inner.id.load(Ordering::Relaxed),
            command: Some(Command::Locate(Locate { key: key.clone() })),
            ..Request::default()
        };
        self.ask_any(request, backoff, |address, answer| {
            let Answer::Location(location) = answer else {
                return Err(protocol(address, "expected a region location"));
            };
            let region = location.region.unwrap_or_default();
            if !covers(&region, key) {
                return Err(protocol(address, "the region does not contain the requested key"));
            }

            let id = region.id;
            let mut region_cache = self.inner.region_cache.lock();
            region_cache.learn_stores(&location.stores);
            // Reject a region descriptor that is older than the one in the region cache. The next store to be
            // asked may have a newer one.
            if region_cache.learn(region, location.leader) {
                Ok(())
            } else {
                Err(self.waiting_for(id, "changing its range or its replicas"))
            }
        })
        .await
    }

    /// Sends a hedged request to one store after another, until `accept` approves a response.
    pub(super) async fn ask_any<T>(
        &self,
        request: Request,
        backoff: &Backoff,
        accept: impl Fn(&str, Answer) -> Result<T> + Sync,
    ) -> Result<T> {
        let net = &self.inner.net;
        let addresses = self.inner.routing_stores();
        // Each retry starts with a different store, because the previous one may be lagging.
        let first = backoff.retries() % addresses.len().max(1);
        let mut open = addresses.iter().cycle().skip(first).take(addresses.len());
        let mut asked = FuturesUnordered::new();
        let mut error = match addresses.get(first) {
            Some(address) => ClusterError::Unreachable {
                address: address.to_string(),
                why: "no answer before the deadline".to_owned(),
            },
            None => ClusterError::Invalid("a client needs the address of at least one node".to_string()),
        };

        loop {
            let next = open.next();
            if let Some(address) = next {
                let request = request.clone();
                asked.push(async move { (address, self.call(address, request, backoff).await) });
            }

            let wait_ms = if next.is_some() { HEDGE_MS } else { backoff.left_ms(net) };
            match within(net, wait_ms, asked.next()).await {
                Some(Some((address, answer))) => match answer.map_err(|(error, _)| error) {
                    Ok(Answer::Refusal(refusal)) => error = self.refusal_error(address, refusal.why),
                    Ok(answer) => match accept(address, answer) {
                        Ok(answer) => return Ok(answer),
                        Err(other) => error = other,
                    },
                    Err(other) => error = other,
                },
                // Every store has been asked and has failed.
                Some(None) => return Err(error),
                None if next.is_none() => return Err(error),
                None => {}
            }
        }
    }

    /// Converts a store's rejection of a routing request to an error, and caches the leader address in it, if
    /// any.
    pub(super) fn refusal_error(&self, address: &str, why: Option<Why>) -> ClusterError {
        match why {
            Some(Why::NotLeader(hint)) => {
                self.inner.region_cache.lock().learn_stores(hint.store.as_slice());
                ClusterError::NoLeader(hint.region)
            }
            Some(Why::UnknownRegion(region)) => ClusterError::NoLeader(region),
            Some(Why::OtherCluster(found)) => {
                let expected = self.inner.id.load(Ordering::Relaxed);
                ClusterError::OtherCluster { address: address.to_string(), expected, found }
            }
            _ => ClusterError::Busy(address.to_string()),
        }
    }
}
