//! Learns the cluster id from the seed addresses, of which some may have passed to another cluster.
//!
//! 1. The client takes the cluster that more than half of the addresses belong to.
//! 2. Without such a majority, all stores that answer must agree.
//! 3. The id never changes afterwards. Every request carries it, and stores of other clusters refuse it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{Request, Status, StatusAnswer};

use super::send::protocol;
use crate::backoff::Backoff;
use crate::cluster::Cluster;
use crate::error::{ClusterError, Result};
use crate::net::{Net, within};

/// How long to wait for a further answer, in milliseconds, while the stores that have answered agree but are
/// no majority.
const DISSENT_MS: u64 = 500;

/// Returns the status in the answer of the store at `address`, if that store belongs to a cluster.
fn member_status(address: &str, answer: Answer) -> Result<StatusAnswer> {
    match answer {
        Answer::StatusAnswer(status) if status.cluster != 0 => Ok(status),
        Answer::StatusAnswer(_) => Err(ClusterError::NoCluster(address.to_string())),
        _ => Err(protocol(address, "expected a node status")),
    }
}

/// Returns the error that names two of `members` that belong to different clusters, if there are any.
fn disagreement(members: &[(&str, StatusAnswer)]) -> Option<ClusterError> {
    let expected = members.first()?.1.cluster;
    let (address, other) = members.iter().find(|(_, status)| status.cluster != expected)?;
    Some(ClusterError::OtherCluster { address: (*address).to_owned(), expected, found: other.cluster })
}

impl<N: Net> Cluster<N> {
    pub(super) async fn ask_for_cluster(&self, backoff: &Backoff) -> Result<()> {
        let request = Request { command: Some(Command::Status(Status {})), ..Request::default() };
        let addresses = self.inner.routing_stores();
        let status = if addresses.len() < 2 || self.inner.net.has_one_cluster() {
            self.ask_any(request, backoff, member_status).await?
        } else {
            self.ask_all(&addresses, request, backoff).await?
        };
        // Concurrent callers may reach stores of different clusters. The first id wins.
        let _ = self.inner.id.compare_exchange(0, status.cluster, Ordering::Relaxed, Ordering::Relaxed);
        if self.id() == status.cluster {
            self.inner.region_cache.lock().learn_stores(status.store.as_slice());
        }
        Ok(())
    }

    /// Asks all `addresses` at once. Returns the status of the first store that answered for the chosen
    /// cluster.
    async fn ask_all(
        &self,
        addresses: &[Arc<str>],
        request: Request,
        backoff: &Backoff,
    ) -> Result<StatusAnswer> {
        let net = &self.inner.net;
        let mut asked = FuturesUnordered::new();
        for address in addresses.iter().map(|address| &address[..]) {
            let request = request.clone();
            asked.push(async move { (address, self.call(address, request, backoff).await) });
        }

        let mut members: Vec<(&str, StatusAnswer)> = Vec::new();
        let mut error = ClusterError::Unreachable {
            address: addresses.first().map(ToString::to_string).unwrap_or_default(),
            why: "no answer before the deadline".to_owned(),
        };

        loop {
            let left_ms = backoff.left_ms(net);
            let is_agreed = !members.is_empty() && disagreement(&members).is_none();
            let wait_ms = if is_agreed { DISSENT_MS.min(left_ms / 4) } else { left_ms };
            let Some(Some((address, answer))) = within(net, wait_ms, asked.next()).await else { break };

            let status = answer.map_err(|(error, _)| error).and_then(|answer| match answer {
                Answer::Refusal(refusal) => Err(self.refusal_error(address, refusal.why)),
                answer => member_status(address, answer),
            });
            match status {
                Ok(status) => {
                    let cluster = status.cluster;
                    members.push((address, status));
                    let votes = members.iter().filter(|(_, status)| status.cluster == cluster).count();
                    if votes * 2 > addresses.len() {
                        members.retain(|(_, status)| status.cluster == cluster);
                        break;
                    }
                }
                Err(other) => error = other,
            }
        }

        if let Some(error) = disagreement(&members) {
            return Err(error);
        }
        members.into_iter().next().map(|(_, status)| status).ok_or(error)
    }
}
