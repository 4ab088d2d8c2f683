//! The task that every gateway runs while the cluster has a master. It watches the lease, and follows the
//! master when it gets the lease. It gives the lease up with its connection, so a gateway that cannot log in
//! does not keep others out.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use nokv_core::formats::redis::{Followed, SPACES};
use nokv_db::internal::BulkFile;

use super::retry::{Retry, is_transient};
use super::rows::{self, Lease, POLL_MS, Rows, Status, Watch};
use super::snapshot;
use super::stream::{self, BATCH_BYTES, Batches, Context, Unit};
use crate::fail::{Answer, Fail};
use crate::replication::LinkState;
use crate::replication::follow::{ACK_EVERY, Ended, Wire, handshake};
use crate::replication::pause::Pause;
use crate::replication::receive::{not_stored, receive};
use crate::server::gateway::Task;
use crate::server::gateway::inbound::role::new_lease;
use crate::server::gateway::router::Loader;
use crate::store::effects::Effects;

/// The task that competes for the writer's lease, and follows the master while it holds the lease. See the
/// module.
pub(in crate::server::gateway) struct Follower {
    pub(in crate::server::gateway) task: Task,
}

/// Stops the work on other threads when its task is dropped.
struct StopOnDrop(Arc<Retry>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

fn text(fail: &Fail) -> String {
    fail.line().into_owned()
}

impl Follower {
    /// Runs `work` on another thread, with a loader that is fenced by `lease`.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        lease: Option<&Lease>,
        work: impl FnOnce(Arc<dyn Loader>) -> Answer<T> + Send + 'static,
    ) -> Answer<T> {
        let loader = self.task.router.loader(lease.map(Lease::fence));

        let done = tokio::task::spawn_blocking(move || work(loader)).await;
        done.map_err(|error| Fail::text(format!("ERR {error}")))?
    }

    /// Takes part in following the master whenever the cluster is a replica. Runs as long as the server.
    pub(crate) async fn run(self) {
        let changed = self.task.server().state.replication.changed.clone();
        loop {
            let is_replica = self.task.server().state.is_replica();
            tokio::select! {
                biased;
                () = changed.notified() => {}
                never = self.stand_by(), if is_replica => match never {},
            }
        }
    }

    /// Polls the lease, and follows the master whenever this gateway gets it.
    async fn stand_by(&self) -> Infallible {
        let mut watch = Watch::default();
        let mut pause = Pause::NONE;
        let mut next_try = Instant::now();
        loop {
            match self.poll(&mut watch, next_try).await {
                Ok(Some((lease, rows))) => {
                    let wait = self.hold(lease, rows, &mut pause).await;
                    next_try = Instant::now() + wait;
                }
                Ok(None) => {}
                Err(fail) => {
                    let link = &mut self.task.server().state.replication.link;
                    link.state = LinkState::Down;
                    link.failure = Some(text(&fail));
                }
            }
            self.task.router.sleep(POLL_MS).await;
        }
    }

    /// Reads the rows for `INFO`, and takes the lease if it is free.
    async fn poll(&self, watch: &mut Watch, next_try: Instant) -> Answer<Option<(Lease, Rows)>> {
        let seen = self.blocking(None, |loader| rows::read_current(loader)).await?;
        self.task.load_newer_state().await?;
        let is_free = watch.is_free(&seen);
        let is_own = seen.lease.as_ref().is_some_and(|lease| lease.is_of(&self.task.server().state.run_id));
        let held = if is_free { None } else { seen.lease.as_ref() };
        self.show(&seen, held);
        if seen.role.is_none() || !(is_free || is_own) || Instant::now() < next_try {
            return Ok(None);
        }
        if !self.task.router.bus().is_joined() {
            return Ok(None);
        }
        let lease = new_lease(&self.task.server().state);
        self.blocking(None, move |loader| Ok(rows::claim(loader, &seen, &lease)?.map(|rows| (lease, rows))))
            .await
    }

    /// Shows the cluster's replication in `INFO` and `ROLE`. `lease` is that of a live writer.
    fn show(&self, rows: &Rows, lease: Option<&Lease>) {
        let state = &mut self.task.server().state;
        self.task.follower.replace(lease.map(|lease| lease.address().to_owned()));
        self.task.is_following.set(lease.is_some_and(|lease| lease.is_of(&state.run_id)));
        let of = &mut state.replication;
        of.link.state = if lease.is_some() { rows.status.link } else { LinkState::Down };
        of.link.failure.clone_from(&rows.status.failure);
        if of.link.state == LinkState::Up {
            of.link.down_since = None;
        } else {
            of.link.down_since.get_or_insert_with(Instant::now);
        }
        of.is_anchored = rows.position.is_some();
        if let Some(position) = &rows.position {
            if of.offset != position.offset || of.link.heard.is_none() {
                of.link.heard = Some(Instant::now());
            }
            of.id = String::from_utf8_lossy(&position.history).into_owned();
            of.offset = position.offset;
            of.link.read_offset = position.offset;
        }
    }

    /// Follows the master until that fails, and gives up the lease. Returns the pause before this gateway's
    /// next try.
    async fn hold(&self, lease: Lease, mut rows: Rows, pause: &mut Pause) -> Duration {
        rows.status.link = LinkState::Connecting;
        self.show(&rows, Some(&lease));

        let stop = StopOnDrop(Arc::new(Retry::while_held(self.task.router.clone(), lease.clone(), u64::MAX)));
        let (ended, needs_full_sync) = tokio::select! {
            Err(ended) = self.follow(&lease, &stop.0, rows) => {
                let is_rejected = matches!(ended, Ended::Rejected(..));
                (ended, is_rejected)
            }
            (error, is_tainted) = self.renew(&lease, &stop.0) => (Ended::Link(error), is_tainted),
        };
        drop(stop);
        self.task.is_following.set(false);

        let logged = match &ended {
            Ended::Rejected(error, _) => self.task.server().state.access.loggable(error).to_owned(),
            Ended::Link(error) => error.clone(),
        };
        let (wait, error) = {
            let link = &mut self.task.server().state.replication.link;
            let copied = link.copied.take().map(|at| at.elapsed());
            let (wait, error) = match ended {
                Ended::Rejected(error, up_for) => (pause.after_rejection(up_for), error),
                Ended::Link(error) => (pause.after(link.state, copied), error),
            };
            if link.failure.as_ref() != Some(&error) {
                tracing::warn!(error = logged, "this gateway has stopped following the cluster's master");
            }
            link.state = LinkState::Down;
            link.failure = Some(error.clone());
            (wait, error)
        };

        let release =
            self.blocking(None, move |loader| rows::release(loader, &lease, Some(&error), needs_full_sync));
        if let Err(fail) = release.await {
            tracing::warn!(error = %fail.line(), "cannot give up the lease of the follower; it will expire");
        }
        wait
    }

    /// Renews the lease until it is lost. Returns why, and whether others may have changed keys.
    async fn renew(&self, lease: &Lease, retry: &Retry) -> (String, bool) {
        loop {
            self.task.router.sleep(POLL_MS).await;
            let (lease, status) = {
                let link = &mut self.task.server().state.replication.link;
                if let Some(cause) = retry.cause() {
                    link.failure = Some(cause);
                }
                (lease.clone(), Status { link: link.state, failure: link.failure.clone() })
            };
            let renewed = self.blocking(None, move |loader| rows::renew(loader, &lease, &status)).await;
            if matches!(renewed, Ok(false)) {
                return ("another gateway has taken over".to_owned(), false);
            }
            // An outage does not end the lease: only another gateway's claim does.
            if let Err(fail) = renewed.and(self.task.load_newer_state().await) {
                tracing::debug!(error = %fail.line(), "cannot renew the lease of the follower");
            }
        }
    }

    async fn follow(&self, lease: &Lease, retry: &Arc<Retry>, rows: Rows) -> Result<Infallible, Ended> {
        let (host, port) = rows.role.ok_or("the cluster has no master".to_owned())?.master;
        let (mut wire, full_sync) = handshake(&self.task.host.shared, &host, port).await?;
        let position = match full_sync {
            Some((id, offset)) => self.full_sync(lease, retry, &mut wire, &id, offset).await?,
            None => rows.position.ok_or("the master continues a stream that has no position".to_owned())?,
        };
        self.take_stream(lease, retry, &mut wire, position).await
    }

    async fn full_sync(
        &self,
        lease: &Lease,
        retry: &Arc<Retry>,
        wire: &mut Wire,
        id: &str,
        offset: u64,
    ) -> Result<Followed, String> {
        let history = id.as_bytes().try_into().map_err(|_| format!("the master's id is invalid: {id}"))?;
        let dir = {
            let state = &mut self.task.server().state;
            state.replication.link.state = LinkState::Syncing;
            state.replication.link.copied = Some(Instant::now());
            state.dir().map_err(|error| error.to_string())?
        };

        let file = snapshot::unnamed_file(&dir).map_err(|error| not_stored(&dir, &error))?;
        let file = receive(&self.task.host.shared, wire, &dir, BulkFile::new(file)).await?.file;

        let skips = self.task.server().state.config.skips_unsupported;
        let retry = retry.clone();
        let position = Followed { offset, db: 0, history };
        let load = self.blocking(Some(lease), move |loader| {
            snapshot::replace_all(&loader, &file, position, &retry, skips)
        });

        let mut load = std::pin::pin!(load);
        // Without the master the snapshot is still worth storing: the stream may continue from it.
        let (loaded, link) = match wire.meanwhile(&mut load).await {
            Ok(loaded) => (loaded, Ok(())),
            Err(error) => (load.await, Err(error)),
        };

        let position = loaded.map_err(|fail| text(&fail))?;
        id.clone_into(&mut self.task.server().state.replication.id);
        let swapped = (0..SPACES as u8).map(|db| (db, db)).collect();
        let effects = Effects { swapped, is_flushed: true, ..Effects::default() };
        keep_alive(wire, self.publish(&position, effects, 0)).await?;
        link.map(|()| position)
    }

    /// Shows a commit to this gateway's clients, and passes its events on.
    async fn publish(&self, position: &Followed, mut effects: Effects, commit: u64) -> Result<(), String> {
        while let Err(fail) = self.task.load_newer_state().await {
            if !is_transient(&fail) {
                return Err(text(&fail));
            }
            self.task.router.sleep(POLL_MS).await;
        }
        if !effects.swapped.is_empty() {
            self.task.key_counts.borrow_mut().invalidate();
        }
        let server = &mut *self.task.server();
        server.state.replication.offset = position.offset;
        server.state.publish_effects(&mut effects, commit, None);
        server.serve_waiting();
        Ok(())
    }

    async fn take_stream(
        &self,
        lease: &Lease,
        retry: &Arc<Retry>,
        wire: &mut Wire,
        mut position: Followed,
    ) -> Result<Infallible, Ended> {
        self.task.server().state.replication.link.set_up();
        tracing::info!(offset = position.offset, "this gateway follows the cluster's master");

        let up_since = Instant::now();
        let mut heard = Instant::now();
        let mut batches = Batches::default();
        let mut units = Vec::new();
        loop {
            let rejected = |error: String, offset: u64| {
                Ended::Rejected(
                    format!("cannot apply the master's stream after offset {offset}: {error}"),
                    up_since.elapsed(),
                )
            };

            // The read below reports a broken connection, once all that it has brought is applied.
            let _ = wire.acknowledge(position.offset, position.offset).await;

            loop {
                read_ready(wire);
                if units.is_empty() {
                    let skips = self.task.server().state.config.skips_unsupported;
                    units = batches
                        .next(&mut wire.input, skips)
                        .map_err(|error| rejected(error, position.offset))?;
                }
                self.task.server().state.replication.link.read_offset =
                    position.offset + batches.bytes_with(&units) + wire.input.len() as u64;
                if !units.is_empty() || !wire.wait_for_stream(heard).await? {
                    break;
                }
                heard = Instant::now();
            }

            if units.is_empty() {
                continue;
            }
            let (applied, rest) = match self.apply(lease, retry, wire, units, &position).await {
                Ok(applied) => applied,
                Err(fail) if stream::is_permanent(&fail) => {
                    return Err(rejected(text(&fail), position.offset));
                }
                Err(fail) => return Err(text(&fail).into()),
            };

            position = applied.position;
            units = rest;
            heard = Instant::now();
            {
                let link = &mut self.task.server().state.replication.link;
                link.heard = Some(heard);
                link.failure = None;
            }

            keep_alive(wire, self.publish(&position, applied.effects, applied.commit)).await?;
        }
    }

    /// Applies a batch, and keeps the connection alive meanwhile. Also returns the units that are left.
    async fn apply(
        &self,
        lease: &Lease,
        retry: &Arc<Retry>,
        wire: &mut Wire,
        mut units: Vec<Unit>,
        from: &Followed,
    ) -> Answer<(stream::Applied, Vec<Unit>)> {
        let context = {
            let state = &self.task.server().state;
            let history = state.replication.id.as_bytes().try_into().unwrap_or(from.history);
            Context {
                from: from.clone(),
                history,
                settings: state.data_settings(),
                listened: state.listened(),
            }
        };

        let retry = retry.clone();
        let work = self.blocking(Some(lease), move |loader| {
            let applied = stream::apply(&loader, &units, &context, &retry)?;
            units.drain(..applied.units);
            Ok((applied, units))
        });
        keep_alive(wire, work).await
    }
}

/// Completes `work`. If that takes long, buffers the stream and sends keepalives meanwhile.
async fn keep_alive<T>(wire: &mut Wire, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    if let Ok(done) = tokio::time::timeout(ACK_EVERY, &mut work).await {
        return done;
    }
    match wire.meanwhile(&mut work).await {
        Ok(done) => done,
        // The next read reports the broken connection.
        Err(_) => work.await,
    }
}

/// Reads the input that has already arrived, up to the size of a batch. Does not wait.
fn read_ready(wire: &mut Wire) {
    if wire.input.is_empty() {
        wire.input.shrink_to(2 * BATCH_BYTES);
    }
    while wire.input.len() < BATCH_BYTES && wire.fill().now_or_never() == Some(Ok(())) {}
}
