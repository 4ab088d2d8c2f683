//! What gateways need beside transactions: programs that run at a leader, and the board of the control region.
//!
//! 1. A program keeps its start and its key through all tries, so it takes effect once.
//! 2. A program is reported as declined only when no earlier try can take effect any more.

use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{Heard, Listen, Lock, Post, Region, Request, Run};
use nokv_proto::{Bytes, attached};

use super::Cluster;
use super::locate::CONTROL;
use super::lock_resolver::StatusQuery;
use super::send::{AttemptError, TxnRefusal, protocol};
use crate::backoff::Backoff;
use crate::error::{ClusterError, Result};
use crate::net::Net;

impl<N: Net> Cluster<N> {
    /// The region of `key`, if this client knows one. It may have changed since.
    pub fn known_region(&self, key: &[u8]) -> Option<std::sync::Arc<Region>> {
        self.inner.region_cache.lock().find(key).map(|route| route.region)
    }

    /// Runs a program at the leader of the region of `key`, and gives its reply. `None`: the store declined it, and it has no
    /// effect. The program owns `timestamps` timestamps, from its start + 2 on.
    ///
    /// # Errors
    /// [`ClusterError`].
    pub async fn run_coprocessor(
        &self,
        key: Bytes,
        request: Bytes,
        writes: bool,
        timestamps: u32,
    ) -> Result<Option<Bytes>> {
        let mut backoff = self.backoff();
        let start = self.get_timestamps(timestamps.saturating_add(2), 0, &backoff).await?;
        let mut run = Run { start, key, program: request, writes, repeated: false };
        match self.retry_coprocessor(&mut run, &mut backoff).await {
            Err(why) if run.repeated => Err(ClusterError::OutcomeUnknown { start, why: Box::new(why) }),
            // A program needs rights to all keys; a transaction only to those that it uses.
            Err(ClusterError::Denied { .. }) => Ok(None),
            result => result,
        }
    }

    async fn retry_coprocessor(&self, run: &mut Run, backoff: &mut Backoff) -> Result<Option<Bytes>> {
        loop {
            let route = self.locate(&run.key, backoff).await?;
            let (command, clock_offset_ms) = (Some(Command::Run(run.clone())), self.clock_offset().0);
            match self
                .try_request(&route, Request { command, clock_offset_ms, ..Request::default() }, backoff)
                .await
            {
                Ok(answer) => {
                    // An error from here on does not mean that nothing was written.
                    run.repeated = run.writes;
                    let Answer::Ran(ran) = answer else {
                        return Err(protocol(&route.address, "no reply to a program"));
                    };
                    self.advance_tso(ran.pass, backoff).await?;
                    return Ok(Some(ran.reply));
                }
                Err(AttemptError::Retry(retry)) => {
                    run.repeated |= retry.lost && run.writes;
                    self.prepare_retry(retry, backoff).await?;
                }
                Err(AttemptError::Refused(_) | AttemptError::Fatal(_)) if !run.repeated => return Ok(None),
                Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
                Err(AttemptError::Fatal(error)) => {
                    let query =
                        StatusQuery { now: self.get_timestamps(1, 0, backoff).await?, push: 0, ttl_ms: 0 };
                    if let Status::RolledBack(_) = self.check_txn(&run.key, run.start, query, backoff).await?
                    {
                        return Ok(None);
                    }
                    backoff.wait(&self.inner.net, 0, error).await?;
                }
            }
        }
    }

    /// Waits until a lock that a program met is gone. It is removed if its transaction is over.
    ///
    /// # Errors
    /// [`ClusterError::Locked`] at the deadline; any other [`ClusterError`].
    pub async fn wait_for_lock(&self, lock: Lock) -> Result<()> {
        let mut backoff = self.backoff();
        while let Some(locked) = self.resolve_if_finished(lock.clone(), &mut backoff).await? {
            backoff.wait(&self.inner.net, 0, locked).await?;
        }
        Ok(())
    }

    /// Prepares the cluster for [`attached`] rows. It waits for their level, which a new cluster reaches in a moment.
    ///
    /// # Errors
    /// [`ClusterError`]; `Invalid` if the cluster stays below that level.
    pub async fn allow_attached(&self) -> Result<()> {
        let mut backoff = self.backoff();
        while self.post(Post::default()).await?.level < attached::LEVEL {
            let why =
                format!("this Redis data needs a cluster of level {}: upgrade all nodes", attached::LEVEL);
            backoff.wait(&self.inner.net, 0, ClusterError::Invalid(why)).await?;
        }
        if self.get(attached::FENCE.into()).await?.is_none() {
            self.write(vec![crate::put(attached::FENCE, "")]).await?;
        }
        Ok(())
    }

    /// Leaves notices on the board. They may arrive twice.
    ///
    /// # Errors
    /// [`ClusterError`]; `Invalid` from a store that has no board.
    pub async fn post(&self, post: Post) -> Result<Heard> {
        self.call_message_bus(Command::Post(post)).await
    }

    /// Waits for news on the board, for a second at most.
    ///
    /// # Errors
    /// As [`Cluster::post`].
    pub async fn listen(&self, listen: Listen) -> Result<Heard> {
        self.call_message_bus(Command::Listen(listen)).await
    }

    async fn call_message_bus(&self, command: Command) -> Result<Heard> {
        match self.send(&CONTROL, &command, &mut self.backoff()).await?.map_err(TxnRefusal::into_error)? {
            Answer::Heard(heard) => Ok(heard),
            _ => Err(protocol("the control region", "no board when asked for it")),
        }
    }
}
