//! Operations for Redis gateways: coprocessor requests, which run on a region's leader, and the control
//! region's message bus.
//!
//! 1. A coprocessor request keeps its start timestamp and key across retries, so it takes effect at most
//!    once.
//! 2. A coprocessor request is reported as declined only when no earlier attempt can still take effect.
//! 3. An untimed read does not wait for a timestamp. Its reply is shown only if one that was requested beside
//!    it confirms the shared-state version, and that no value has expired.

pub(crate) mod caller;
pub(super) mod copies;
pub(super) mod flush;
pub(super) mod shared_version;
pub(crate) mod spaces;

use futures_util::future::try_join;
use nokv_percolator::unix_ms;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::txn_status::Status;
use nokv_proto::v1::{Heard, Listen, Lock, Post, Ran, Region, Request, Run, stamped};
use nokv_proto::{Bytes, attached};

use super::Cluster;
use super::commit::lock_resolver::{StatusQuery, locked};
use super::commit::stamped::Attempt;
use super::routing::locate::CONTROL;
use super::routing::region_cache::Route;
use super::routing::send::{AttemptError, TxnRefusal, protocol};
use crate::backoff::Backoff;
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::options::TSO_BATCH_MAX;

impl<N: Net> Cluster<N> {
    /// Returns the cached region of `key`, if any. The entry may be stale.
    pub fn known_region(&self, key: &[u8]) -> Option<std::sync::Arc<Region>> {
        self.inner.region_cache.lock().find(key).map(|route| route.region)
    }

    /// Runs a coprocessor request on the leader of the region that contains `key`, and returns its reply.
    /// `None` means that the store declined the request and it had no effect. The request may use
    /// `timestamps` timestamps, beginning at its start timestamp + 2.
    ///
    /// # Errors
    /// [`ClusterError::OutcomeUnknown`] if a writing request may have been applied. After any other error it
    /// had no effect.
    pub async fn run_coprocessor(
        &self,
        key: Bytes,
        request: Bytes,
        writes: bool,
        timestamps: u32,
    ) -> Result<Option<Bytes>> {
        let run = Run { key, program: request, writes, ..Run::default() };
        self.execute_coprocessor(run, timestamps.saturating_add(2)).await
    }

    /// Like [`Cluster::run_coprocessor`], for a request that only reads, and uses the time only to tell
    /// whether values have expired. In a region that is rarely written this takes one round trip instead of
    /// two.
    ///
    /// # Errors
    /// Fails if the region or the TSO is unavailable until the deadline, or the shared-state version is
    /// outdated.
    #[doc(hidden)]
    pub async fn read_coprocessor(&self, key: Bytes, request: Bytes) -> Result<Option<Bytes>> {
        self.execute_coprocessor(Run { key, program: request, timeless: true, ..Run::default() }, 2).await
    }

    async fn execute_coprocessor(&self, mut run: Run, count: u32) -> Result<Option<Bytes>> {
        let mut backoff = self.backoff();
        let begun_ms = self.inner.net.now_ms();
        // One more timestamp becomes the id of a later write.
        let asked = if count < TSO_BATCH_MAX { count + 1 } else { count };

        let attempt = self.first_attempt(&mut run, asked, &backoff).await;
        if let (Ok((first, _)), true) = (&attempt, asked > count) {
            self.inner.stamps.keep_id(first + u64::from(count), begun_ms);
        }

        let result = match attempt {
            Ok((_, Some(ran))) => {
                run.repeated = run.writes;
                self.advance_tso(ran.pass, &backoff).await.map(|()| Some(ran.reply))
            }
            Ok((first, None)) => {
                // A write that was sent keeps its id.
                let run_at = if run.start == 0 { 0 } else { first };
                run.start = if run.start == 0 { first } else { run.start };
                self.retry_coprocessor(&mut run, count, run_at, &mut backoff).await
            }
            Err(why) if !run.repeated => return Err(why),
            Err(why) => Err(why),
        };

        let start = run.start;
        match result {
            // The leader has rolled the request back, so no earlier attempt can take effect.
            Err(why) if why.is_stale_state() || why == ClusterError::RolledBack && self.has_caller_left() => {
                Err(why)
            }
            Err(why) if run.repeated => Err(ClusterError::OutcomeUnknown { start, why: Box::new(why) }),
            // Report a denial as a declined request. A coprocessor request needs access to all keys, but the
            // caller can fall back to a transaction, which needs access only to the keys that it uses.
            Err(ClusterError::Denied { .. }) => Ok(None),
            result => result,
        }
    }

    /// Obtains `count` timestamps, and runs the request in the same round trip if it can. Returns the first
    /// timestamp.
    async fn first_attempt(
        &self,
        run: &mut Run,
        count: u32,
        backoff: &Backoff,
    ) -> Result<(u64, Option<Ran>)> {
        self.check_shared_version()?;

        let id = || if run.writes { self.inner.stamps.take_id(self.inner.net.now_ms()) } else { Some(0) };
        if let Some((route, id)) = self.route_with_tso(&run.key).and_then(|route| Some((route, id()?))) {
            run.start = id;
            let first = match self.try_stamped(&route, Command::Run(run.clone()), count, backoff).await {
                Attempt::Stamped(first, Some(stamped::Result::Ran(ran))) => return Ok((first, Some(ran))),
                Attempt::Stamped(first, _) => first,
                Attempt::Failed { may_have_run, .. } => {
                    run.repeated = may_have_run && run.writes;
                    self.get_timestamps(count, 0, backoff).await?
                }
            };
            // Only the leader can tell whether a write that was sent is stale.
            return if run.writes { Ok(()) } else { self.check_shared_version() }.map(|()| (first, None));
        }

        let route = run.timeless.then(|| self.inner.region_cache.lock().find(&run.key)).flatten();
        let Some(route) = route.filter(|route| route.admits_untimed) else {
            return Ok((self.checked_timestamps(count, backoff).await?, None));
        };

        let attempt = async { Ok(self.try_run(&route, run, 0, 0, backoff).await) };
        match try_join(self.checked_timestamps(count, backoff), attempt).await? {
            (first, Ok(Answer::Ran(ran))) if unix_ms(first) < ran.valid_until_ms => Ok((first, Some(ran))),
            // The attempt had no effect. If its error is lasting, the retry with the timestamp will report
            // it.
            (first, _) => {
                self.inner.region_cache.lock().record_untimed(&route, false);
                Ok((first, None))
            }
        }
    }

    fn try_run(
        &self,
        route: &Route,
        run: &Run,
        time_token: u64,
        run_at: u64,
        backoff: &Backoff,
    ) -> impl Future<Output = std::result::Result<Answer, AttemptError>> {
        let command = Some(Command::Run(run.clone()));
        let clock_offset_ms = self.clock_offset().0;
        self.try_commit(
            route,
            Request { command, clock_offset_ms, time_token, run_at, ..Request::default() },
            run.repeated.then_some((&run.key, run.start)),
            backoff,
        )
    }

    async fn retry_coprocessor(
        &self,
        run: &mut Run,
        timestamps: u32,
        run_at: u64,
        backoff: &mut Backoff,
    ) -> Result<Option<Bytes>> {
        let mut time_token = 0;
        loop {
            let route = self.locate(&run.key, backoff).await?;
            match self.try_run(&route, run, time_token, run_at, backoff).await {
                Ok(answer) => {
                    // The store has executed the coprocessor request. If the request writes, report any later
                    // error as an unknown outcome, since the write may have taken effect.
                    run.repeated = run.writes;
                    let Answer::Ran(ran) = answer else {
                        return Err(protocol(&route.address, "expected a coprocessor reply"));
                    };

                    let admits_untimed = ran.valid_until_ms != 0;
                    if admits_untimed != route.admits_untimed {
                        self.inner.region_cache.lock().record_untimed(&route, admits_untimed);
                    }

                    self.advance_tso(ran.pass, backoff).await?;
                    return Ok(Some(ran.reply));
                }
                Err(AttemptError::Retry(mut retry)) => {
                    run.repeated |= retry.lost && run.writes;
                    // A request that only reads can bring the fresh timestamp itself. That needs no write
                    // access.
                    if !run.writes
                        && let Some(challenge) = retry.challenges.pop()
                    {
                        run.start = self.checked_timestamps(timestamps, backoff).await?;
                        time_token = challenge.token;
                    }
                    Box::pin(self.prepare_retry(retry, backoff)).await?;
                }
                Err(AttemptError::Fatal(error))
                    if error.is_stale_state() || error == ClusterError::RolledBack =>
                {
                    return Err(error);
                }
                Err(AttemptError::Refused(_) | AttemptError::Fatal(_)) if !run.repeated => return Ok(None),
                Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
                Err(AttemptError::Fatal(error)) => {
                    // An earlier attempt may still take effect, so the request counts as declined only once
                    // it is rolled back.
                    let query =
                        StatusQuery { now: self.get_timestamps(1, 0, backoff).await?, push: 0, ttl_ms: 0 };
                    if let Status::RolledBack(_) =
                        Box::pin(self.check_txn(&run.key, run.start, query, backoff)).await?
                    {
                        return Ok(None);
                    }
                    backoff.wait(&self.inner.net, 0, error).await?;
                }
            }
        }
    }

    /// Waits until a lock that blocked a coprocessor request is gone. Resolves the lock if its transaction
    /// has finished.
    ///
    /// # Errors
    /// [`ClusterError::Locked`] if the transaction is still in progress at the deadline; other errors if a
    /// region is unavailable.
    pub async fn wait_for_lock(&self, lock: Lock) -> Result<()> {
        let mut backoff = self.backoff();
        while let Some(alive) = self.resolve_finished(vec![lock.clone()], &backoff).await?.pop() {
            backoff.wait(&self.inner.net, 0, locked(alive)).await?;
        }
        Ok(())
    }

    /// Enables [co-located rows](attached).
    ///
    /// # Errors
    /// Fails if the token may not write the fence, or its region is unavailable.
    pub async fn allow_attached(&self) -> Result<()> {
        if self.get(attached::FENCE.into()).await?.is_none() {
            self.write(vec![crate::put(attached::FENCE, "")]).await?;
        }
        Ok(())
    }

    /// Publishes messages on the control region's message bus. A retry may deliver them twice.
    ///
    /// # Errors
    /// Fails if the token may not write all keys, or the control region is unavailable.
    pub async fn post(&self, post: Post) -> Result<Heard> {
        self.call_message_bus(Command::Post(post)).await
    }

    /// Long-polls the message bus for events, for at most one second.
    ///
    /// # Errors
    /// See [`Cluster::post`].
    pub async fn listen(&self, listen: Listen) -> Result<Heard> {
        self.call_message_bus(Command::Listen(listen)).await
    }

    async fn call_message_bus(&self, command: Command) -> Result<Heard> {
        match self.send(&CONTROL, &command, &mut self.backoff()).await?.map_err(TxnRefusal::into_error)? {
            Answer::Heard(heard) => Ok(heard),
            _ => Err(protocol("the control region", "expected a message bus reply")),
        }
    }
}
