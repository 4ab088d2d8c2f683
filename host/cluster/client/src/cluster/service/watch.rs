//! `Watch`: turns the changes of a [shared feed](crate::cluster::feed::shared) into responses.

use std::collections::VecDeque;
use std::sync::Arc;

use nokv_proto::api::watch_request::After;
use nokv_proto::api::{Event, EventType, WatchRequest, WatchResponse};
use nokv_proto::tonic::Status;
use nokv_proto::v1::{Change, Value};

use super::{Call, Caller, Failure, KvService, ROW_BYTES, Result, invalid};
use crate::cluster::Position;
use crate::cluster::feed::shared::Watch;
use crate::net::Net;
use crate::space::Space;

/// A response ends before the event that would take it past this size.
const RESPONSE_BYTES: usize = 256 << 10;

fn bytes_of(change: &Change) -> usize {
    ROW_BYTES + change.key.len() + change.value.len()
}

/// A running `Watch` call.
pub struct Watching<N: Net> {
    call: Call<N>,
    family: String,
    space: Space,
    watch: Watch<N>,
    /// The changes before the watch's position that no response has had yet.
    unsent: VecDeque<Change>,
    is_confirmed: bool,
}

impl<N: Net> KvService<N> {
    /// Starts to serve `Watch`.
    ///
    /// # Errors
    /// The status for the client.
    pub async fn watch(
        &self,
        request: &WatchRequest,
        caller: Arc<dyn Caller>,
    ) -> std::result::Result<Watching<N>, Status> {
        loop {
            // A watch has no end, so each of its operations gets the usual deadline.
            let call = Call { cluster: self.cluster.clone(), ..self.call(caller.clone(), 0) };
            match self.start_watch(call, request).await {
                Err(Failure::OldCatalog) => {}
                result => return Ok(result?),
            }
        }
    }

    async fn start_watch(&self, call: Call<N>, request: &WatchRequest) -> Result<Watching<N>> {
        let range = request.range.clone().unwrap_or_default();
        let catalog = call.catalog().await?;
        let space = call.space(&catalog, &range.family).await?;
        let span = call.span(space, &range)?;
        if span.is_empty() {
            return Err(invalid("the range to watch is empty"));
        }

        let from = match &request.after {
            Some(After::Position(text)) => text.parse()?,
            Some(After::Snapshot(0)) => {
                return Err(invalid("0 is not a snapshot: leave the field unset to start now"));
            }
            Some(After::Snapshot(snapshot)) => Position::after(*snapshot),
            None => Position::after(self.cluster.timestamps(1).await?).in_cluster(self.cluster.id()),
        };
        let watch = self.feeds.watch(&span, from).await?;
        call.confirm(&catalog)?;
        Ok(Watching {
            call,
            family: range.family,
            space,
            watch,
            unsent: VecDeque::new(),
            is_confirmed: false,
        })
    }
}

impl<N: Net> Watching<N> {
    /// Waits for the next response.
    ///
    /// # Errors
    /// The status that ends the call.
    pub async fn next(&mut self) -> std::result::Result<WatchResponse, Status> {
        if self.is_confirmed && self.unsent.is_empty() {
            self.unsent = self.watch.next().await.map_err(Failure::from)?.into();
            // ORDER: after the changes were read, so that none from behind a swap or a restore is sent.
            self.check_family().await?;
        }
        self.is_confirmed = true;

        let mut bytes = 0;
        let fitting = self.unsent.iter().take_while(|change| {
            bytes += bytes_of(change);
            bytes <= RESPONSE_BYTES
        });
        let count = fitting.count().max(1).min(self.unsent.len());
        let events =
            self.unsent.drain(..count).map(|change| event_of(&self.call, &self.family, change)).collect();

        let position = match self.unsent.front() {
            Some(next) => Position::before(next).in_cluster(self.call.cluster.id()),
            None => self.watch.position(),
        };
        Ok(WatchResponse { events, position: position.to_string(), snapshot: position.timestamp() })
    }

    /// The memory of the changes that wait for later responses.
    pub fn waiting_bytes(&self) -> usize {
        self.unsent.iter().map(bytes_of).sum::<usize>() + self.watch.buffered_bytes()
    }

    /// Fails unless the family's name still means the watched keys.
    async fn check_family(&self) -> Result<()> {
        let catalog = self.call.catalog().await?;
        if self.call.find_space(&catalog, &self.family).await? != Some(self.space) {
            return Err(Status::out_of_range("a restore has replaced the family").into());
        }
        Ok(())
    }
}

fn event_of<N: Net>(call: &Call<N>, family: &str, change: Change) -> Event {
    let Change { key, commit, deleted, value, meta, expires_at, collection } = change;
    let kind = match (deleted, collection) {
        (true, _) => EventType::Delete,
        (false, true) => EventType::Update,
        (false, false) => EventType::Put,
    };
    let row = call.row(family, &key, Value { value, version: commit, meta, expires_at, deleted });
    Event { r#type: kind.into(), row: Some(row) }
}
