//! Lets a feed that is caught up sleep until a store reports a change in its range.
//!
//! A report only starts the next round, which reads as always. So a lost or a wrong one costs time, and the
//! feed's guarantees do not depend on it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_channel::oneshot;
use futures_util::FutureExt;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{AwaitChange, Request};

use super::Feed;
use crate::cluster::Cluster;
use crate::net::{Net, within};

/// How long a store holds one request. It is below the timeout of an attempt.
const STORE_WAIT_MS: u32 = 1500;
/// The time between two rounds while a store fails to hold requests, as one of an earlier release does.
const POLL_MS: u64 = 50;
/// The least time from one wait's end to the next one's. Under constant writes, it keeps the rounds from
/// taking a whole core.
const ROUND_MS_MIN: u64 = 3;

/// A feed's requests that stores hold. They outlast a round, so that each store has at most one.
#[derive(Default)]
pub(super) struct Waits {
    /// By address: the commit timestamp that the store will report.
    reports: BTreeMap<Arc<str>, oneshot::Receiver<u64>>,
    /// The start of a wait whose future was dropped.
    begun_ms: Option<u64>,
    ended_ms: u64,
}

impl<N: Net> Cluster<N> {
    /// Returns the commit timestamp of a change at the store, or 0 if there was none for a while.
    async fn await_change(&self, address: &str, wait: AwaitChange) -> u64 {
        let request =
            Request { cluster: self.id(), command: Some(Command::AwaitChange(wait)), ..Request::default() };
        if let Ok(Answer::Awaited(awaited)) = self.call(address, request, &self.backoff()).await {
            return awaited.commit;
        }
        self.inner.net.sleep(POLL_MS).await;
        u64::MAX
    }
}

impl<N: Net> Feed<N> {
    /// Waits until [`Feed::next`] probably has changes, or for `ms_max` milliseconds. It returns at once unless
    /// the feed [is caught up](Feed::is_caught_up).
    ///
    /// The nodes report a change as soon as they have applied it. After a network failure, or if a client dies
    /// while it commits, the wait can last its full time, so choose about a second. If the future is dropped,
    /// the next call continues this wait.
    pub async fn wait(&mut self, ms_max: u64) {
        if !self.is_caught_up() {
            return;
        }
        let cluster = self.cluster.clone();
        let net = cluster.net();
        let begun_ms = *self.waits.begun_ms.get_or_insert_with(|| net.now_ms());
        within(net, begun_ms.saturating_add(ms_max).saturating_sub(net.now_ms()), async {
            // A store that is behind reports changes that the feed already has.
            while self.next_report().await <= self.at {}
        })
        .await;

        let pause_ms = (self.waits.ended_ms + ROUND_MS_MIN).saturating_sub(net.now_ms());
        if pause_ms > 0 {
            net.sleep(pause_ms).await;
        }
        self.waits.begun_ms = None;
        self.waits.ended_ms = net.now_ms();
    }

    /// Returns the next report from the stores that serve the feed.
    async fn next_report(&mut self) -> u64 {
        let (Some(first), Some(last)) = (self.parts.first(), self.parts.last()) else {
            return std::future::pending().await;
        };
        let wait = AwaitChange {
            start: first.start.clone(),
            end: last.end.clone(),
            after: self.at,
            ms: STORE_WAIT_MS,
        };

        let addresses: BTreeSet<_> = self.parts.iter().filter_map(|part| part.address.clone()).collect();
        let reports = &mut self.waits.reports;
        reports.retain(|address, _| addresses.contains(address));
        for address in addresses {
            reports.entry(address.clone()).or_insert_with(|| {
                let (sender, receiver) = oneshot::channel();
                let cluster = self.cluster.detached();
                let wait = wait.clone();
                let job = async move { _ = sender.send(cluster.await_change(&address, wait).await) };
                self.cluster.net().spawn(Box::pin(job));
                receiver
            });
        }

        poll_fn(|cx| {
            let mut newest = None;
            reports.retain(|_, report| {
                let Poll::Ready(commit) = report.poll_unpin(cx) else { return true };
                // The job is dropped only when the client ends. The next round reports that.
                newest = newest.max(Some(commit.unwrap_or(u64::MAX)));
                false
            });
            newest.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
