//! The receiving side of snapshot transfers. Partial files outlive their connections, so that a transfer can
//! resume.
//!
//! 1. A replica has at most one partial file. The first chunk of another snapshot replaces it.
//! 2. A chunk may arrive twice, even on two connections at once. It is written only once.
//! 3. File I/O runs on blocking threads, not on the store's thread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use nokv_db::{Db, Error, MemIndex, Vfs};
use nokv_net::Call;
use nokv_proto::tonic::Status;
use nokv_proto::v1::SnapshotPiece;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::Budget;
use crate::limits;
use crate::server::input::Inputs;
use crate::server::messages::RawMessage;
use crate::snapshot::{self, Receive};

struct Part<V: Vfs> {
    file: u64,
    receive: Receive<V>,
    touched: Instant,
}

/// The snapshots that a store is receiving.
pub struct Parts<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    budget: Arc<Budget>,
    by_peer: Arc<Mutex<BTreeMap<u64, Part<V>>>>,
}

impl<V: Vfs, I: MemIndex> Parts<V, I> {
    pub fn new(db: Db<V, I>, budget: Arc<Budget>) -> Arc<Self> {
        Arc::new(Self { db, budget, by_peer: Arc::default() })
    }

    /// Receives and writes the next chunk of a call. Returns true if it was the last one.
    pub(in crate::server) async fn take(
        self: Arc<Self>,
        inputs: &Inputs,
        call: &Call,
    ) -> Result<bool, Status> {
        let raw =
            timeout(2 * self.budget.stall_timeout, RawMessage::next(call, 0)).await.unwrap_or(Ok(None))?;
        let raw = raw.ok_or_else(|| Status::data_loss("the snapshot ended too early"))?;
        let (piece, _held) = raw.decode::<SnapshotPiece>()?;
        let cluster = inputs.cluster();
        if piece.cluster != cluster || cluster == 0 {
            return Err(Status::failed_precondition("this node belongs to another cluster"));
        }
        self.budget.spend(piece.bytes.len(), &self.budget.counters.received).await;
        // Lock the partial files asynchronously, so that the wait occupies no thread and is cancelled if the
        // snapshot's sender disconnects.
        let mut parts = self.by_peer.clone().lock_owned().await;
        let written = spawn_blocking(move || self.write(&mut parts, &piece).map(|()| piece.last)).await;
        written.unwrap_or(Err(Error::Closed)).map_err(|error| Status::failed_precondition(error.to_string()))
    }

    fn write(&self, parts: &mut BTreeMap<u64, Part<V>>, piece: &SnapshotPiece) -> nokv_db::Result<()> {
        let peer = piece.to_peer;
        let file = piece.file;
        if parts.get(&peer).is_none_or(|part| part.file != file) {
            // The file is already complete, and the sender is retrying because the last acknowledgements were
            // lost.
            if snapshot::is_here(&self.db, peer, file) {
                return Ok(());
            }
            if piece.offset != 0 {
                return Err(Error::InvalidArgument(
                    "cannot resume the snapshot: its earlier chunks are missing".to_owned(),
                ));
            }
            if parts.remove(&peer).is_none() && parts.len() >= limits::SNAPSHOTS_RECEIVED_AT_ONCE {
                return Err(Error::Busy("too many snapshots are being received"));
            }
        }

        // Take the partial snapshot file out of the map. After an error it is not put back, and dropping it
        // deletes the file.
        let mut receive = match parts.remove(&peer) {
            Some(part) => part.receive,
            None => Receive::new(&self.db, peer, file)?,
        };
        if piece.last || piece.offset >= receive.bytes() {
            receive.piece(piece.offset, &piece.bytes)?;
        }

        if piece.last {
            // ORDER: finish under the lock, so that a duplicate chunk cannot see the file before it is
            // durable.
            return receive.finish();
        }
        parts.insert(peer, Part { file, receive, touched: Instant::now() });
        Ok(())
    }

    /// Periodically removes partial files that their senders have abandoned, until the runtime shuts down.
    pub async fn sweep(self: Arc<Self>) {
        let stall_timeout = self.budget.stall_timeout;
        loop {
            sleep(stall_timeout / 4).await;
            let this = self.clone();
            let sweep = move || {
                this.by_peer.blocking_lock().retain(|_, part| part.touched.elapsed() < 2 * stall_timeout)
            };
            let _ = spawn_blocking(sweep).await;
        }
    }
}
