//! `FAILOVER`: a master and its replica switch roles, and lose no write.
//!
//! ```text
//! a. pause writes                                                 waiting-for-sync
//! b. wait until the replica has acknowledged the whole stream
//! c. become its replica, and send PSYNC id offset FAILOVER        failover-in-progress
//! d. it becomes a master, and continues the stream; end the pause no-failover
//! ```
//! From c on, the replica may have been promoted. So the server takes writes again by itself only if it knows
//! that this has not happened. Otherwise it keeps asking, until `FAILOVER ABORT`.

use std::time::{Duration, Instant};

use super::replicas::{Replica, Stage, push_command};
use super::role::Role;
use crate::commands::Call;
use crate::commands::args::{integer, is};
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::server::exec::Server;
use crate::server::state::State;
use crate::store::keyspace::Keyspace;

/// The reply to `PSYNC ... FAILOVER` of a server that is a master already.
pub(super) const IS_MASTER: &str = "ERR PSYNC FAILOVER can't be sent to a master.";

type Address = (String, u16);

pub(crate) enum Failover {
    WaitingForSync(Options),
    InProgress {
        /// An earlier connection has asked the replica to take over, and got no reply.
        is_in_doubt: bool,
    },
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

impl Replica {
    /// Returns the replica's address, or `None` for a client that only reads the stream.
    fn server_address(&self) -> Option<Address> {
        let host = self.address.clone()?;
        (self.reads_stream() && self.port != 0).then_some((host, self.port))
    }

    pub(super) fn is_at(&self, (host, port): &Address) -> bool {
        self.server_address().is_some_and(|own| own.0.eq_ignore_ascii_case(host) && own.1 == *port)
    }
}

/// `FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`.
pub(crate) fn failover(call: &mut Call<'_>) -> Answer<Reply> {
    let state = &mut *call.state;
    if !state.is_standalone() {
        return Err(Fail::of("ERR FAILOVER is not supported on a cluster, which fails over by itself"));
    }
    if matches!(call.args, [_, word] if is(word, "abort")) {
        if state.resync.failover.is_none() {
            return Err(Fail::of("ERR No failover in progress."));
        }
        state.abort_failover(call.keys, "FAILOVER ABORT")?;
        return Ok(Reply::Ok);
    }

    let options = Options::parse(&call.args[1..])?;
    state.check_failover(&options)?;
    state.resync.failover = Some(Failover::WaitingForSync(options));
    state.pause_writes();

    // Without this, a replica acknowledges only once a second.
    let mut getack = Vec::new();
    push_command(&mut getack, &[&b"REPLCONF"[..], b"GETACK", b"*"]);
    state.push_stream(&getack);
    Ok(Reply::Ok)
}

/// The replica's side of step d. `id` is the replication id of the master that asks.
pub(super) fn take_over(call: &mut Call<'_>, id: &[u8]) -> Answer<()> {
    if !call.state.is_replica() {
        return Err(Fail::of(IS_MASTER));
    }
    if id != call.state.replication.id.as_bytes() || !call.state.has_whole_copy() {
        return Err(Fail::of("ERR PSYNC FAILOVER replid must match my replid."));
    }
    call.state.promote_on_request(call.keys)
}

impl State {
    fn check_failover(&self, options: &Options) -> Answer<()> {
        let target =
            options.target.as_ref().map(|target| self.replicas().find(|(_, replica)| replica.is_at(target)));
        let refusal = if self.resync.failover.is_some() {
            "ERR FAILOVER already in progress."
        } else if self.is_replica() {
            "ERR FAILOVER is not valid when server is a replica."
        } else if !self.replicas().any(|(_, replica)| replica.server_address().is_some()) {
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

    /// The state as `INFO` shows it.
    pub(crate) const fn failover_state(&self) -> &'static str {
        match self.resync.failover {
            None => "no-failover",
            Some(Failover::WaitingForSync(_)) => "waiting-for-sync",
            Some(Failover::InProgress { .. }) => "failover-in-progress",
        }
    }

    /// Stays a master, or becomes one again.
    fn abort_failover(&mut self, keys: &mut Keyspace, why: &str) -> Answer<()> {
        if self.is_replica() {
            self.set_role(keys, Role::Master)?;
        }
        tracing::warn!("the failover is aborted, and this server takes writes again: {why}");
        self.end_failover();
        Ok(())
    }

    /// Ends the pause, unless `CLIENT PAUSE` has asked for a longer one.
    pub(super) fn end_failover(&mut self) {
        if self.resync.failover.take().is_some() {
            self.end_pause_if_due();
        }
    }

    /// Returns `Some` if the next `PSYNC` must ask for the takeover, and notes that it may happen from now
    /// on. The flag says whether it was already in doubt.
    pub(super) fn ask_for_takeover(&mut self) -> Option<bool> {
        match &mut self.resync.failover {
            Some(Failover::InProgress { is_in_doubt }) => Some(std::mem::replace(is_in_doubt, true)),
            _ => None,
        }
    }
}

impl Server {
    /// Takes step c once it is due.
    pub(crate) fn advance_failover(&mut self) {
        let Some(Failover::WaitingForSync(options)) = &self.state.resync.failover else { return };
        // A script that began before the pause has yet to commit.
        if self.is_busy() || self.state.is_committing() {
            return;
        }

        let is_ready = |replica: &&Replica| {
            replica.stage == Stage::Online
                && replica.acked == self.state.replication.offset
                && options.target.as_ref().is_none_or(|target| replica.is_at(target))
        };
        let ready =
            self.state.replication.replicas.values().filter(is_ready).find_map(Replica::server_address);
        let is_late = options.deadline.is_some_and(|deadline| deadline <= Instant::now());
        let target = match ready {
            Some(target) => target,
            None if !is_late => return,
            None => match options.target.clone().filter(|_| options.is_forced) {
                Some(target) => target,
                None => return self.give_up_failover("no replica has caught up within its timeout"),
            },
        };

        tracing::info!(host = target.0, port = target.1, "this master hands its role over");
        match self.state.set_role(&mut self.keys, Role::Replica(target)) {
            Ok(()) => self.state.resync.failover = Some(Failover::InProgress { is_in_doubt: false }),
            Err(fail) => self.give_up_failover(&fail.line()),
        }
    }

    /// Handles a failure of the link to the replica. Aborts the failover, unless the replica may have taken
    /// over.
    pub(super) fn note_failed_handover(&mut self, error: &str) {
        if matches!(self.state.resync.failover, Some(Failover::InProgress { is_in_doubt: false })) {
            self.give_up_failover(error);
        }
    }

    pub(super) fn give_up_failover(&mut self, why: &str) {
        if let Err(fail) = self.state.abort_failover(&mut self.keys, why) {
            self.end_for(format!("cannot become a master again: {}", fail.line()));
        }
    }
}
