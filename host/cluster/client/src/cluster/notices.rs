//! What a client tells the control region about its own work.
//!
//! A notice travels as further fields of [`Hold`], the command that pins a snapshot. Nodes that do not know
//! those fields ignore them, whereas they would refuse a new command.

use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Hold, Purpose};

use crate::cluster::Cluster;
use crate::cluster::routing::locate::CONTROL;
use crate::cluster::routing::send::TxnRefusal;
use crate::error::Result;
use crate::net::Net;

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// Reports that the backup follower with the id `follower`, which is not 0, has stored all changes up to
    /// timestamp `at`. The cluster warns once `at` is older than `lag_ms_max`.
    ///
    /// # Errors
    /// Fails if the token may not read all keys, or the control region is unavailable until the deadline.
    pub async fn report_follower(&self, follower: u64, at: u64, lag_ms_max: u64) -> Result<()> {
        self.notify(Hold { at, follower, lag_ms_max, ..Hold::default() }).await
    }

    /// Tells the audit log what this client is about to do. Nodes of earlier releases ignore it.
    pub async fn declare(&self, purpose: Purpose) -> Result<()> {
        self.notify(Hold { purpose: purpose.into(), ..Hold::default() }).await
    }

    async fn notify(&self, notice: Hold) -> Result<()> {
        self.send(&CONTROL, &Command::Hold(notice), &mut self.backoff())
            .await?
            .map(drop)
            .map_err(TxnRefusal::into_error)
    }
}
