//! `FAILOVER`: a master and its replica switch roles, and lose no write.
//!
//! ```text
//! a. pause writes                                                 waiting-for-sync
//! b. wait until the replica has acknowledged the whole stream
//! c. become its replica, and send PSYNC id offset FAILOVER        failover-in-progress
//! d. it becomes a master, and continues the stream; end the pause no-failover
//! ```
//! From c on, the replica may have been promoted: see [`super::handover`]. Both servers keep their new roles
//! over a restart: see [`super::stored_role`].

use std::time::{Duration, Instant};

use super::handover::{self, Handover};
use super::replicas::{Replica, Stage, push_command};
use super::role::Role;
use crate::ServeError;
use crate::commands::Call;
use crate::commands::args::{integer, is};
use crate::fail::{Answer, Fail};
use crate::replication::Replication;
use crate::resp::reply::Reply;
use crate::server::clients::client::Unblock;
use crate::server::state::Server;
use crate::server::state::State;
use crate::store::keyspace::Keyspace;

pub(super) type Address = (String, u16);

pub(crate) enum Failover {
    WaitingForSync(Options, Option<Probe>),
    InProgress(Handover),
}

/// Two `REPLCONF GETACK` at the end of the stream. Without them, a replica acknowledges only once a second.
/// Redis answers each with the offset before it, so only its answer to the second one differs from what it
/// says when it has neither.
#[derive(Clone, Copy)]
pub(crate) struct Probe {
    /// The offset between the two.
    middle: u64,
    end: u64,
}

#[derive(Default)]
pub(crate) struct Options {
    /// The replica to promote. Without one, it is the first replica that has caught up.
    target: Option<Address>,
    deadline: Option<Instant>,
    /// At the deadline, switch although the target is behind.
    is_forced: bool,
}

impl Options {
    fn parse(mut args: &[&[u8]]) -> Answer<Self> {
        let mut options = Self::default();
        loop {
            args = match args {
                [] => return Ok(options),
                [word, ms, rest @ ..] if is(word, "timeout") && options.deadline.is_none() => {
                    let ms = u64::try_from(integer(ms)?).ok().filter(|ms| *ms > 0);
                    let ms = ms.ok_or(Fail::of("ERR FAILOVER timeout must be greater than 0"))?;
                    options.deadline = Some(
                        Instant::now().checked_add(Duration::from_millis(ms)).ok_or(Fail::OUT_OF_RANGE)?,
                    );
                    rest
                }
                [word, host, port, rest @ ..] if is(word, "to") && options.target.is_none() => {
                    // No replica has the port 0.
                    let port = u16::try_from(integer(port)?).unwrap_or(0);
                    options.target = Some((String::from_utf8_lossy(host).into_owned(), port));
                    rest
                }
                [word, rest @ ..] if is(word, "force") && !options.is_forced => {
                    options.is_forced = true;
                    rest
                }
                _ => return Err(Fail::SYNTAX),
            };
        }
    }
}

/// `FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`.
pub(crate) fn failover(call: &mut Call<'_>) -> Answer<Reply> {
    let state = &mut *call.state;
    if !state.is_standalone() {
        return Err(Fail::of("ERR FAILOVER is not supported on a cluster, which fails over by itself"));
    }
    if matches!(call.args, [_, word] if is(word, "abort")) {
        if state.replication.resync.failover.is_none() {
            return Err(Fail::of("ERR No failover in progress."));
        }
        if state.replication.is_switch_in_doubt() {
            return Ok(handover::abort_in_doubt(call));
        }
        state.abort_failover(call.keys, "FAILOVER ABORT")?;
        return Ok(Reply::Ok);
    }

    let options = Options::parse(&call.args[1..])?;
    state.check_failover(&options)?;
    state.replication.resync.failover = Some(Failover::WaitingForSync(options, None));
    state.clients.pause_writes();
    state.jobs.done.notify_one();
    Ok(Reply::Ok)
}

impl Replication {
    /// The state as `INFO` shows it.
    pub(crate) const fn failover_state(&self) -> &'static str {
        match self.resync.failover {
            None => "no-failover",
            Some(Failover::WaitingForSync(..)) => "waiting-for-sync",
            Some(Failover::InProgress(_)) => "failover-in-progress",
        }
    }

    /// Returns whether a failover holds the writes of clients back.
    pub(crate) fn pauses_for_failover(&self) -> bool {
        self.resync.failover.is_some() && !self.handover().is_some_and(|handover| handover.is_resumed)
    }
}

impl State {
    fn check_failover(&self, options: &Options) -> Answer<()> {
        let target = options
            .target
            .as_ref()
            .map(|target| self.replication.replicas().find(|(_, replica)| replica.is_at(target)));
        let refusal = if self.replication.resync.failover.is_some() {
            "ERR FAILOVER already in progress."
        } else if self.is_replica() {
            "ERR FAILOVER is not valid when server is a replica."
        } else if !self.replication.replicas().any(|(_, replica)| replica.server_address().is_some()) {
            "ERR FAILOVER requires connected replicas."
        } else if options.is_forced && (options.deadline.is_none() || target.is_none()) {
            "ERR FAILOVER with force option requires both a timeout and target HOST and IP."
        } else {
            match target {
                Some(None) => "ERR FAILOVER target HOST and PORT is not a replica.",
                Some(Some((_, replica))) if replica.stage != Stage::Online => {
                    "ERR FAILOVER target replica is not online."
                }
                _ => return Ok(()),
            }
        };
        Err(Fail::of(refusal))
    }

    /// Stays a master, or becomes one again.
    pub(crate) fn abort_failover(&mut self, keys: &mut Keyspace, why: &str) -> Answer<()> {
        if let Some(next_id) = self.replication.handover().map(|handover| handover.ids.next.clone()) {
            self.set_role(keys, Role::Master)?;
            // The target may have this id already.
            self.replication.id = next_id;
        }
        tracing::warn!("the failover is aborted, and this server takes writes again: {why}");
        self.end_failover();
        Ok(())
    }

    /// Ends a failover with the present role. The pause ends too, unless `CLIENT PAUSE` has asked for a longer
    /// one.
    pub(crate) fn end_failover(&mut self) {
        if self.replication.resync.failover.take().is_none() {
            return;
        }
        // ORDER: before any write, which a restart as a replica would lose.
        self.update_stored_role();

        let aborting = self.clients.by_id.values().filter(|client| client.borrow().is_blocked_in("failover"));
        for client in aborting.cloned().collect::<Vec<_>>() {
            let reply = if self.is_replica() {
                Reply::Error("ERR The failover cannot be aborted: the other server is the master now.".into())
            } else {
                Reply::Ok
            };
            self.stop_waiting(&client, Unblock::With(reply));
        }
        self.end_pause_if_due();
    }

    /// Returns the probe at the end of the stream. Sends a new one if anything has followed `last`.
    fn probe_replicas(&mut self, last: Option<Probe>) -> Probe {
        if let Some(probe) = last.filter(|probe| probe.end == self.replication.offset) {
            return probe;
        }
        let mut getack = Vec::new();
        push_command(&mut getack, &[&b"REPLCONF"[..], b"GETACK", b"*"]);
        let middle = self.replication.offset + getack.len() as u64;
        self.push_stream(&getack.repeat(2));

        let probe = Probe { middle, end: self.replication.offset };
        if let Some(Failover::WaitingForSync(_, last)) = &mut self.replication.resync.failover {
            *last = Some(probe);
        }
        probe
    }
}

impl Server {
    /// Takes the next step of a failover once it is due.
    pub(crate) fn advance_failover(&mut self) {
        if self.state.replication.is_role_unwritten() {
            self.state.write_stored_role();
        }
        // A script that began before the pause has yet to commit.
        if self.is_busy() || self.state.is_committing() {
            return;
        }
        match &self.state.replication.resync.failover {
            Some(Failover::WaitingForSync(_, last)) => {
                let probe = self.state.probe_replicas(*last);
                self.hand_over_if_due(probe);
            }
            Some(Failover::InProgress(handover)) if handover.is_revoked() => {
                self.give_up_failover("FAILOVER ABORT, which the replica has confirmed");
            }
            _ => {}
        }
    }

    fn hand_over_if_due(&mut self, probe: Probe) {
        let Some(Failover::WaitingForSync(options, _)) = &self.state.replication.resync.failover else {
            return;
        };
        let is_ready = |replica: &&Replica| {
            replica.stage == Stage::Online
                && replica.acked >= probe.middle
                && options.target.as_ref().is_none_or(|target| replica.is_at(target))
        };
        let ready =
            self.state.replication.replicas.values().filter(is_ready).find_map(Replica::server_address);
        let is_late = options.deadline.is_some_and(|deadline| deadline <= Instant::now());
        let forced = options.target.clone().filter(|_| is_late && options.is_forced);
        match (ready, forced) {
            (Some(target), _) => self.hand_over(target, false),
            (None, Some(target)) => self.hand_over(target, true),
            (None, None) if is_late => self.give_up_failover("no replica has caught up within its timeout"),
            (None, None) => {}
        }
    }

    /// Step c.
    fn hand_over(&mut self, target: Address, is_forced: bool) {
        tracing::info!(host = target.0, port = target.1, "this master hands its role over");
        for client in self.state.clients.by_id.values() {
            let mut client = client.borrow_mut();
            client.replication.expects_master |=
                client.is_in_flight() || client.blocked.is_some() || client.queue.is_some();
        }
        if let Err(fail) = self.state.set_role(&mut self.keys, Role::Replica(target)) {
            return self.give_up_failover(&fail.line());
        }
        let handover = Handover::new(self.state.replication.id.clone(), is_forced);
        self.state.replication.resync.failover = Some(Failover::InProgress(handover));

        // ORDER: before the request, which the link sends only after this returns.
        self.state.store_switched_role(None);
        if !self.are_writes_stopped()
            && let Err(error) = self.store_position()
        {
            tracing::warn!(%error, "the replication position was not stored: a crash may cost a full sync");
        }
    }

    pub(super) fn give_up_failover(&mut self, why: &str) {
        if let Err(fail) = self.state.abort_failover(&mut self.keys, why) {
            self.end_for(ServeError::Store(format!("cannot become a master again: {}", fail.line())));
        }
    }
}
