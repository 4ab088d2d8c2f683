//! The receiving side of snapshot transfers. Partial files outlive their connections and the process, so that
//! a transfer can resume.
//!
//! 1. A replica has at most one partial file. The first chunk of another snapshot replaces it.
//! 2. A chunk may arrive twice, even on two connections at once. It is written only once.
//! 3. A file has one writer. A transfer that continues it ends the earlier one.
//! 4. File I/O runs on blocking threads, not on the store's thread.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Instant;

use nokv_db::{Db, Error, MemIndex, Vfs};
use nokv_net::Call;
use nokv_proto::tonic::Status;
use nokv_proto::v1::{SnapshotPiece, SnapshotProgress};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::Budget;
use crate::limits;
use crate::server::input::Inputs;
use crate::server::messages::RawMessage;
use crate::snapshot::{self, Partial, Receive};

struct Part<V: Vfs> {
    file: u64,
    receive: Receive<V>,
    touched: Instant,
}

struct State<V: Vfs> {
    by_peer: BTreeMap<u64, Part<V>>,
    /// The partial files that no transfer is writing, each with the time since which that is known.
    unused: BTreeMap<Partial, Instant>,
}

/// The snapshots that a store is receiving.
pub struct Parts<V: Vfs, I: MemIndex> {
    db: Db<V, I>,
    budget: Arc<Budget>,
    state: Arc<Mutex<State<V>>>,
}

pub(in crate::server) fn check_cluster(inputs: &Inputs, cluster: u64) -> Result<(), Status> {
    if cluster != inputs.cluster() || cluster == 0 {
        return Err(Status::failed_precondition("this node belongs to another cluster"));
    }
    Ok(())
}

impl<V: Vfs, I: MemIndex> Parts<V, I> {
    pub fn new(db: Db<V, I>, budget: Arc<Budget>) -> Arc<Self> {
        let state = State { by_peer: BTreeMap::new(), unused: BTreeMap::new() };
        Arc::new(Self { db, budget, state: Arc::new(Mutex::new(state)) })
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
        check_cluster(inputs, piece.cluster)?;
        self.budget.spend(piece.bytes.len(), &self.budget.counters.received).await;
        self.locked(move |this, state| this.write(&mut state.by_peer, &piece).map(|()| piece.last)).await
    }

    /// Ends the transfer that is writing a region's partial file, if any. Returns that file's progress, which
    /// then stays as it is.
    pub(in crate::server) async fn suspend(self: Arc<Self>, region: u64) -> Result<SnapshotProgress, Status> {
        let suspend = move |this: &Self, state: &mut State<V>| {
            let Some((partial, progress)) = Partial::of_region(&this.db, region) else {
                return Ok(SnapshotProgress::default());
            };
            state.by_peer.retain(|_, part| *part.receive.partial() != partial);
            state.unused.insert(partial, Instant::now());
            Ok(progress)
        };
        self.locked(suspend).await
    }

    /// Runs `work` on a blocking thread. The wait for the lock occupies no thread, and is cancelled if the
    /// snapshot's sender disconnects.
    async fn locked<T: Send + 'static>(
        self: Arc<Self>,
        work: impl FnOnce(&Self, &mut State<V>) -> nokv_db::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let mut state = self.state.clone().lock_owned().await;
        let result = spawn_blocking(move || work(&self, &mut state)).await;
        result.unwrap_or(Err(Error::Closed)).map_err(|error| Status::failed_precondition(error.to_string()))
    }

    fn write(&self, parts: &mut BTreeMap<u64, Part<V>>, piece: &SnapshotPiece) -> nokv_db::Result<()> {
        let peer = piece.to_peer;
        let file = piece.file;
        let mut receive = match parts.entry(peer) {
            Entry::Occupied(part) if part.get().file == file => part.remove().receive,
            // The sender is retrying because the last acknowledgements were lost.
            _ if snapshot::is_here(&self.db, peer, file) => return Ok(()),
            _ => self.begin(parts, piece)?,
        };

        if let Err(error) = append(&mut receive, piece) {
            receive.discard();
            return Err(error);
        }
        if piece.last {
            // ORDER: finish under the lock, so that a duplicate chunk cannot see the file before it is
            // durable.
            return receive.finish();
        }
        parts.insert(peer, Part { file, receive, touched: Instant::now() });
        Ok(())
    }

    /// Opens the file for the first chunk of a transfer.
    fn begin(
        &self,
        parts: &mut BTreeMap<u64, Part<V>>,
        piece: &SnapshotPiece,
    ) -> nokv_db::Result<Receive<V>> {
        if piece.offset != piece.continues.as_ref().map_or(0, |progress| progress.bytes) {
            return Err(Error::InvalidArgument(
                "the receiver has restarted or dropped this transfer; the next one continues from what it has kept".to_owned(),
            ));
        }
        if parts.remove(&piece.to_peer).is_none() && parts.len() >= limits::SNAPSHOTS_RECEIVED_AT_ONCE {
            return Err(Error::Busy("too many snapshots are being received"));
        }

        let Some(progress) = &piece.continues else {
            return Receive::new(&self.db, piece.to_peer, piece.file);
        };
        let receive = Receive::resume(&self.db, piece.to_peer, piece.file, progress)?;
        parts.retain(|_, part| part.receive.partial() != receive.partial());
        Ok(receive)
    }

    /// Periodically removes partial files that their senders have abandoned, until the runtime shuts down.
    pub async fn sweep(self: Arc<Self>) {
        loop {
            sleep(self.budget.stall_timeout / 4).await;
            let sweep = |this: &Self, state: &mut State<V>| {
                this.remove_abandoned(state);
                Ok(())
            };
            let _ = self.clone().locked(sweep).await;
        }
    }

    fn remove_abandoned(&self, state: &mut State<V>) {
        let is_abandoned = |since: Instant| since.elapsed() >= 2 * self.budget.stall_timeout;
        for (_, part) in state.by_peer.extract_if(.., |_, part| is_abandoned(part.touched)) {
            part.receive.discard();
        }

        let mut before = std::mem::take(&mut state.unused);
        for partial in Partial::all(&self.db) {
            if state.by_peer.values().any(|part| *part.receive.partial() == partial) {
                continue;
            }
            let since = before.remove(&partial).unwrap_or_else(Instant::now);
            if is_abandoned(since) {
                partial.remove(self.db.engine().fs());
            } else {
                state.unused.insert(partial, since);
            }
        }
    }
}

/// Writes a chunk, unless it has arrived before.
fn append<V: Vfs>(receive: &mut Receive<V>, piece: &SnapshotPiece) -> nokv_db::Result<()> {
    if !piece.last && piece.offset < receive.bytes() {
        return Ok(());
    }
    receive.piece(piece.offset, &piece.bytes)?;
    match &piece.progress {
        Some(progress) => receive.save_progress(&SnapshotProgress { file: piece.file, ..progress.clone() }),
        None => Ok(()),
    }
}
