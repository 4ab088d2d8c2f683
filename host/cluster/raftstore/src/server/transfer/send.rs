//! The sending side of a snapshot transfer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nokv_db::{Error, MemIndex, Vfs};
use nokv_net::{Connection, Credentials};
use nokv_proto::tonic::{Code, Status};
use nokv_proto::v1::store_client::StoreClient;
use nokv_proto::v1::{PartialSnapshot, RaftBatch, SnapshotPiece, SnapshotProgress};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::{Budget, SnapshotCounters, WINDOW};
use crate::limits::PIECE_BYTES;
use crate::server::links::connect;
use crate::snapshot::Export;

/// Number of chunks that are read ahead of the network.
const AHEAD: usize = 4;
/// Delay before reconnecting.
const PAUSE: Duration = Duration::from_millis(100);

type Pieces = mpsc::Receiver<nokv_db::Result<SnapshotPiece>>;

/// Sends the data of the snapshot message in `batch`, and waits until it is durable on the receiver.
pub async fn send<V: Vfs, I: MemIndex>(
    address: &str,
    credentials: &Credentials,
    budget: &Budget,
    batch: &RaftBatch,
    export: Export<V, I>,
) -> Result<(), Status> {
    let message = batch.messages.first().ok_or_else(|| Status::internal("a snapshot without a message"))?;
    let snapshot = message.message.as_ref().and_then(|message| message.snapshot.as_ref());
    let label = SnapshotPiece {
        cluster: batch.cluster,
        to_peer: message.to.unwrap_or_default().id,
        file: snapshot.map_or(0, |snapshot| snapshot.file),
        ..SnapshotPiece::default()
    };

    let _slot = budget.senders.acquire().await;
    let mut partial = SnapshotProgress::default();
    if export.has_history() {
        let wanted = PartialSnapshot { cluster: batch.cluster, region: message.region };
        let asked = timeout(budget.stall_timeout, ask_for_partial(address, credentials, wanted)).await;
        partial = asked.map_err(|_| Status::deadline_exceeded("the receiver does not answer"))??;
    }
    let pieces = read(export, label, partial, budget.counters.clone());
    let mut transfer = Transfer { budget, pieces, open: VecDeque::new(), progress: None };

    loop {
        let result = match connect(credentials, address).await {
            Ok(client) => transfer.over(client).await,
            Err(error) => Err(Status::unavailable(error.to_string())),
        };

        // Reconnect and resume the snapshot transfer only if the receiver has acknowledged a chunk recently.
        let is_worth_it = transfer.progress.is_some_and(|at| at.elapsed() < budget.stall_timeout);
        match result {
            Err(status) if is_worth_it && status.code() != Code::FailedPrecondition => sleep(PAUSE).await,
            result => return result,
        }
    }
}

async fn ask_for_partial(
    address: &str,
    credentials: &Credentials,
    wanted: PartialSnapshot,
) -> Result<SnapshotProgress, Status> {
    let mut client =
        connect(credentials, address).await.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(client.resume(wanted).await?.into_inner())
}

/// Reads the snapshot's chunks on a blocking thread, until the returned receiver is dropped. They continue
/// the receiver's `partial` file if that is possible.
fn read<V: Vfs, I: MemIndex>(
    export: Export<V, I>,
    label: SnapshotPiece,
    partial: SnapshotProgress,
    counters: Arc<SnapshotCounters>,
) -> Pieces {
    let (sender, receiver) = mpsc::channel(AHEAD);
    tokio::task::spawn_blocking(move || {
        let send = |piece| sender.blocking_send(Ok(piece)).map_err(|_| Error::Closed);
        let read = export.can_continue(&partial).and_then(|continues| {
            if continues {
                tracing::info!(
                    region = partial.region,
                    bytes = partial.bytes,
                    "continuing a partial snapshot"
                );
                counters.resumed.fetch_add(1, Ordering::Relaxed);
            }
            cut_into_pieces(&export, label, continues.then_some(&partial), send)
        });
        if let Err(error) = read {
            let _ = sender.blocking_send(Err(error));
        }
    });
    receiver
}

fn cut_into_pieces<V: Vfs, I: MemIndex>(
    export: &Export<V, I>,
    label: SnapshotPiece,
    from: Option<&SnapshotProgress>,
    send: impl Fn(SnapshotPiece) -> nokv_db::Result<()>,
) -> nokv_db::Result<()> {
    let mut offset = from.map_or(0, |from| from.bytes);
    let mut continues = from.cloned();
    export.frames(from, |mut frame, mut progress| {
        // Split a large snapshot frame into several chunks, so that limiting the number of unacknowledged
        // chunks also limits their bytes.
        while !frame.is_empty() {
            let len = if frame.len() < 2 * PIECE_BYTES { frame.len() } else { PIECE_BYTES };
            let bytes = frame.split_to(len);
            let progress = if frame.is_empty() { progress.take() } else { None };
            send(SnapshotPiece { offset, bytes, progress, continues: continues.take(), ..label.clone() })?;
            offset += len as u64;
        }
        Ok(())
    })?;
    send(SnapshotPiece { offset, last: true, ..label })
}

struct Transfer<'a> {
    budget: &'a Budget,
    pieces: Pieces,
    /// Unacknowledged chunks, at most [`WINDOW`].
    open: VecDeque<SnapshotPiece>,
    /// When the receiver last acknowledged a snapshot chunk.
    progress: Option<Instant>,
}

impl Transfer<'_> {
    /// Sends the remaining chunks over one connection. [`Code::FailedPrecondition`] means that reconnecting
    /// would not help.
    async fn over(&mut self, mut client: StoreClient<Connection>) -> Result<(), Status> {
        let (wire, receiver) = mpsc::channel(WINDOW);
        let mut acks = client.transfer(ReceiverStream::new(receiver)).await?.into_inner();

        let budget = self.budget;
        let mut is_resuming = self.progress.is_some();
        // The number of unacknowledged chunks that have been sent on this connection.
        let mut sent = 0;

        loop {
            let is_all_sent = sent == self.open.len() && self.open.back().is_some_and(|piece| piece.last);
            tokio::select! {
                biased;
                ack = timeout(budget.stall_timeout, acks.message()), if sent > 0 => {
                    let ack = ack.map_err(|_| Status::deadline_exceeded("the receiver stopped acknowledging snapshot chunks"))?;
                    ack?.ok_or_else(|| Status::unavailable("the receiver ended the stream"))?;
                    budget.counters.resumed.fetch_add(std::mem::take(&mut is_resuming).into(), Ordering::Relaxed);
                    self.progress = Some(Instant::now());
                    sent -= 1;
                    if self.open.pop_front().is_some_and(|piece| piece.last) {
                        return Ok(());
                    }
                }
                piece = self.piece(sent), if sent < WINDOW && !is_all_sent => {
                    let piece = piece?;
                    budget.spend(piece.bytes.len(), &budget.counters.sent).await;
                    // Ignore a send error: if the stream has ended, reading the next acknowledgement reports
                    // why.
                    let _ = wire.send(piece).await;
                    sent += 1;
                }
            }
        }
    }

    /// Returns the unacknowledged chunk at `index`, reading it first if it is the next one. Cancel-safe.
    async fn piece(&mut self, index: usize) -> Result<SnapshotPiece, Status> {
        if index == self.open.len() {
            let piece = self.pieces.recv().await.unwrap_or(Err(Error::Closed));
            self.open.push_back(piece.map_err(|error| Status::failed_precondition(error.to_string()))?);
        }
        Ok(self.open[index].clone())
    }
}
