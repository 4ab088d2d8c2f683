//! What precedes the end of the server, after `SHUTDOWN` or a signal.
//!
//! ```text
//! a. pause writes
//! b. wait until the replicas have them all      not with NOW; at most shutdown-timeout
//!    and until a failover has ended              not with NOW; at most SWITCH_GRACE longer
//! c. write a dump                               with SAVE, or with save points and without NOSAVE
//! ```
//! If c fails without `FORCE`, the command fails and the server goes on. After a signal it ends with an error
//! instead: its data is durable without the dump.

use std::time::{Duration, Instant};

use super::state::State;
use crate::commands::Call;
use crate::commands::args::is;
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::server::clients::client::Unblock;

const FAILED: &str = "ERR Errors trying to SHUTDOWN. Check logs.";
/// The time for a handover that becomes possible only at the end of `shutdown-timeout`.
const SWITCH_GRACE: Duration = Duration::from_secs(2);

/// A shutdown in progress. Writes stay paused while it exists.
#[derive(Default)]
pub(super) struct Stopping {
    /// The clients that are blocked in `SHUTDOWN`.
    clients: Vec<u64>,
    /// The deadline of step b, until that step ends.
    replicas_until: Option<Instant>,
    /// The deadline for a failover.
    switch_until: Option<Instant>,
    saves: bool,
    is_save_scheduled: bool,
    is_forced: bool,
    is_signalled: bool,
}

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT]`.
pub(crate) fn shutdown(call: &mut Call<'_>) -> Answer<Reply> {
    let args = call.args;
    let has = |name: &'static str| args[1..].iter().any(|word| is(word, name));
    if args.len() == 2 && has("abort") {
        if call.state.stopping.as_ref().is_none_or(|stopping| stopping.is_signalled) {
            return Err(Fail::of("ERR No shutdown in progress."));
        }
        call.state.cancel_shutdown();
        return Ok(Reply::Ok);
    }
    let is_known = |word: &&[u8]| ["nosave", "save", "now", "force"].iter().any(|known| is(word, known));
    if !args[1..].iter().all(is_known) || (has("save") && has("nosave")) {
        return Err(Fail::SYNTAX);
    }
    if call.state.can_stop_at_once(has) {
        call.state.shutdown = true;
        return Ok(Reply::None);
    }
    let id = call.client.borrow().id;
    call.state.begin_shutdown(has).clients.push(id);
    Ok(call.wait(0.0, Reply::Error(FAILED.into())))
}

impl State {
    /// Returns whether the server can stop without waiting for replicas or a dump. `has` says whether the
    /// request has an option. A script that does not end must not delay the stop.
    fn can_stop_at_once(&self, has: impl Fn(&'static str) -> bool) -> bool {
        let saves = self.saves_at_stop(&has);
        let is_alone =
            self.replication.replicas().next().is_none() && self.replication.resync.failover.is_none();
        !saves && (has("now") || is_alone || self.slow_script().is_some())
    }

    fn saves_at_stop(&self, has: impl Fn(&'static str) -> bool) -> bool {
        // A cluster outlives its gateways. Redis does not save during a load or a script either.
        let is_due = || {
            self.has_save_points()
                && !self.is_gateway()
                && self.persistence.loading.is_none()
                && self.slow_script().is_none()
                && (self.is_committing() || !self.persistence.saver.is_current())
        };
        if has("save") || has("nosave") {
            return has("save");
        }
        self.stopping.as_ref().is_some_and(|stopping| stopping.saves) || is_due()
    }

    /// Returns whether a shutdown has begun.
    pub(crate) const fn is_stopping(&self) -> bool {
        self.stopping.is_some() || self.shutdown
    }

    fn begin_shutdown(&mut self, has: impl Fn(&'static str) -> bool) -> &mut Stopping {
        let seconds = self.config.shutdown_seconds;
        let saves = self.saves_at_stop(&has);
        self.clients.pause_writes();
        let stopping = self.stopping.get_or_insert_default();
        stopping.replicas_until = (!has("now")).then(|| Instant::now() + Duration::from_secs(seconds));
        stopping.switch_until = stopping.replicas_until.map(|until| until + SWITCH_GRACE);
        stopping.saves = saves;
        stopping.is_forced |= has("force");
        stopping
    }

    pub(super) fn stop_for_signal(&mut self) {
        let options = self.config.shutdown_on_sigterm.clone();
        let has = |name: &'static str| options.split(' ').any(|word| word == name);
        if has("safe") || has("failover") {
            tracing::warn!("shutdown-on-sigterm: safe and failover apply only to a Valkey cluster");
        }
        if self.can_stop_at_once(has) {
            self.shutdown = true;
        } else {
            self.begin_shutdown(has).is_signalled = true;
        }
    }

    /// Takes the next step of a shutdown in progress, and sets `shutdown` after the last.
    pub(super) fn advance_shutdown(&mut self) {
        if self.stopping.is_none() {
            return;
        }

        let is_behind = self.is_committing()
            || self
                .replication
                .replicas_shown()
                .iter()
                .any(|replica| replica.offset < self.replication.offset);
        let cannot_save = self.persistence.loading.is_some() || self.slow_script().is_some();
        let Some(stopping) = &mut self.stopping else { return };
        if self.replication.resync.failover.is_some() {
            if stopping.switch_until.is_some_and(|until| Instant::now() < until) {
                return;
            }
            if stopping.switch_until.take().is_some() {
                tracing::warn!("shutdown-timeout has passed, and the failover has not ended");
            }
        }
        if is_behind && stopping.replicas_until.is_some_and(|until| Instant::now() < until) {
            return;
        }
        if stopping.replicas_until.take().is_some() && is_behind {
            tracing::warn!("shutdown-timeout has passed, and a replica may lack the last writes");
        }

        let failure = if !stopping.saves {
            None
        } else if cannot_save {
            Some("a load or a script is running".to_owned())
        } else {
            if !std::mem::replace(&mut stopping.is_save_scheduled, true) {
                self.persistence.saver.schedule_at_once();
            }
            if self.persistence.saver.is_busy() {
                return;
            }
            self.persistence.saver.failure.clone()
        };

        if let Some(error) = failure {
            let error = format!("no dump was written for the shutdown: {error}");
            tracing::error!("{error}");
            match (stopping.is_forced, stopping.is_signalled) {
                (true, _) => {}
                // A failure during a load would mean that the load has ended.
                (false, true) if self.persistence.loading.is_some() => {}
                (false, true) => self.persistence.saver.failure_at_stop = Some(error),
                (false, false) => return self.cancel_shutdown(),
            }
        }

        let clients = std::mem::take(&mut stopping.clients);
        self.answer_shutdown(&clients, || Reply::None);
        self.shutdown = true;
    }

    /// Cancels the shutdown, and fails the waiting `SHUTDOWN` commands. The next tick ends the write pause,
    /// unless `CLIENT PAUSE` has asked for a longer one.
    fn cancel_shutdown(&mut self) {
        if let Some(stopping) = self.stopping.take() {
            self.answer_shutdown(&stopping.clients, || Reply::Error(FAILED.into()));
        }
    }

    fn answer_shutdown(&mut self, clients: &[u64], reply: fn() -> Reply) {
        for id in clients {
            if let Some(client) = self.clients.by_id.get(id).cloned() {
                self.stop_waiting(&client, Unblock::With(reply()));
            }
        }
    }
}
