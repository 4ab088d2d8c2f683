//! A gateway under the former [`Cluster`] interface.

use std::borrow::Cow;
use std::sync::Arc;

use nokv_client::BlockingNet;
use nokv_db::Result;
use nokv_redis::cluster::{Batch, Card, Cluster, Heard, KeyRoute, Later, News, Report};
use nokv_redis::internal::UnitBatch;
use nokv_redis::store::backend::Backend;

use crate::batcher::Wake;
use crate::gateway::Gateway;
use crate::messages::BusEvent;
use crate::services::{Location, Router, Target, Transaction};

impl<N: BlockingNet> Cluster for Gateway<N> {
    fn as_connector(self: Arc<Self>) -> Option<Box<dyn std::any::Any>> {
        self.connector()
    }

    fn steady_ms(&self) -> u64 {
        self.now_ms()
    }

    fn place(&self, space: u8, key: &[u8]) -> Option<KeyRoute> {
        self.locate(space, key).map(|Location { region, has_elements }| KeyRoute { region, has_elements })
    }

    fn forward(&self, region: u64, key: &[u8], writes: bool, batch: Batch) -> Later<Result<Report>> {
        let version = self.shared_version();
        let deadline_ms = self.now_ms() + self.timeout_ms();
        let target =
            Target { region, key: (batch.space, key), needs_time: true, version, deadline_ms, client: None };
        let UnitBatch { caller, units, reports_writes, .. } = batch.into();
        let units = units.into_iter().map(Cow::Owned).collect();
        let report = self.send(
            target,
            UnitBatch { caller, units, writes, reports_writes, reply_bytes_max: 0 },
            Wake::Now,
        );
        Box::pin(async { report.await.map(Report::from) })
    }

    fn rest(&self) {
        self.release_snapshot();
    }

    fn leave(&self) {
        self.drain();
    }

    fn new_expiries(&self) -> Vec<(u8, u64)> {
        self.take_new_expiries()
    }

    fn find_lost_expiries(&self) {
        self.recover_expiries();
    }

    fn used_spaces(&self) -> Result<Vec<u8>> {
        self.nonempty_spaces()
    }

    fn introduce(&self, card: &Card) {
        self.bus().register(&card.clone().into());
    }

    fn tell(&self, news: News) {
        self.bus().publish(match news {
            News::Message(to, channel, message) => BusEvent::Message(to, channel, message),
            News::Written(db, key) => BusEvent::Written(db, key),
            News::Swapped => BusEvent::StateChanged,
        });
    }

    fn hear(&self) -> Later<Heard> {
        let update = self.bus().receive();
        Box::pin(async {
            let update = update.await;
            let news = update.events.into_iter().filter_map(|event| match event {
                BusEvent::Message(to, channel, message) => Some(News::Message(to, channel, message)),
                BusEvent::Written(db, key) => Some(News::Written(db, key)),
                BusEvent::StateChanged => Some(News::Swapped),
                BusEvent::Signal(_) => None,
            });
            Heard {
                cards: update.peers.map(|peers| peers.into_iter().map(Card::from).collect()),
                news: news.collect(),
            }
        })
    }

    fn keep_note(&self, name: &[u8], note: &[u8], expires_at: u64) -> Result<()> {
        self.put_note(name, note, expires_at)
    }

    fn note(&self, name: &[u8]) -> Result<Option<Vec<u8>>> {
        self.get_note(name)
    }
}
