//! Follower reads. After any failure, the read falls back to the leader.

use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Get, Request};

use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::cluster::routing::region_cache::Route;
use crate::net::Net;
use crate::options::ReadFrom;

/// A replica that failed a read is avoided for this multiple of the time that the failed attempt took.
const EXCLUSION_FACTOR: u64 = 10;

impl<N: Net> Cluster<N> {
    /// Returns whether `request` is a read that [`ReadFrom`] lets another replica than the leader serve.
    pub(in crate::cluster) fn may_use_replica(&self, request: &Request) -> bool {
        self.inner.options.read_from != ReadFrom::Leader
            && matches!(request.command, Some(Command::Get(Get { ordered: false, .. }) | Command::Scan(_)))
    }

    /// Tries to serve a read from a non-leader replica, as [`ReadFrom`] allows. Returns `None` if the request
    /// should go to the leader.
    pub(in crate::cluster) async fn try_replica(
        &self,
        route: &Route,
        request: &Request,
        backoff: &Backoff,
    ) -> Option<Answer> {
        let net = &self.inner.net;
        let from = &self.inner.options.read_from;
        let began_ms = net.now_ms();
        let readers = self.inner.region_cache.lock().readers(route, from, began_ms);
        let chosen = readers.get(net.random() as usize % readers.len().max(1));
        let (store, address) = chosen.filter(|(store, _)| *store != route.store)?;

        // Keep half of the remaining time for the fallback to the leader.
        let half = Backoff::new(net, backoff.left_ms(net) / 2);
        match self.call(address, Request { any_replica: true, ..request.clone() }, &half).await {
            Ok(Answer::Refusal(refusal)) if matches!(refusal.why, Some(Why::Locked(_))) => None,
            Ok(Answer::Refusal(_)) | Err(_) => {
                let now_ms = net.now_ms();
                self.inner
                    .region_cache
                    .lock()
                    .exclude(*store, now_ms + (now_ms - began_ms + 1) * EXCLUSION_FACTOR);
                None
            }
            Ok(answer) => Some(answer),
        }
    }
}
