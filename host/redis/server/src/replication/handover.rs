//! The part of a [`super::failover`] in which the former master asks its replica, the target, to take over.
//!
//! 1. A request without a clear reply leaves the outcome in doubt: the target may be the master, or become it
//!    when the request arrives. The former master takes no writes then, also after a restart.
//! 2. It repeats the request, and follows the target once that has a history that continues its own. A target
//!    that has lost writes in a restart catches up first.
//! 3. A target takes over only under the replication id that the request names. So an abort first moves the
//!    target to a new id, by a resync. Its acknowledgement proves that it is a replica, and that it
//!    refuses every request that is still on its way. This needs nothing that Redis lacks.
//! 4. `REPLICAOF` ends a doubt by force.

use std::time::{Duration, Instant};

use super::failover::Failover;
use super::follow::{Followed, Wire};
use super::{master, new_id};
use crate::commands::Call;
use crate::fail::{Answer, Fail};
use crate::replication::Replication;
use crate::resp::reply::Reply;
use crate::server::state::Server;
use crate::server::state::Shared;

/// The reply to `PSYNC ... FAILOVER` of a server that is a master already.
const IS_MASTER: &str = "ERR PSYNC FAILOVER can't be sent to a master.";
const FAILING_OVER: Fail = Fail::of("NOMASTERLINK Can't SYNC while failing over");
const UNKNOWN: &str = "ERR The replica may have taken over, so this server takes no writes until it knows. \
                       To decide by force, send REPLICAOF host port or REPLICAOF NO ONE.";

/// Writes are paused, so a request is repeated after this silence, and not only after `repl-timeout`.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `FAILOVER ABORT` waits for the outcome. A replica reconnects and acknowledges within two seconds.
const ABORT_SECONDS: f64 = 5.0;

/// The replication ids of a handover.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ids {
    /// The id that the request names.
    pub old: String,
    /// The id under which this server goes on if it stays the master.
    pub next: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No request has been sent.
    Connecting,
    InDoubt,
    /// `FAILOVER ABORT` has arrived in doubt. No further request can promote the target.
    Aborting,
    /// The target has been offered the next id, on the connection of this client.
    Offered(u64),
    /// It has acknowledged that.
    Revoked,
}

#[derive(Clone)]
pub(crate) struct Handover {
    pub(super) ids: Ids,
    phase: Phase,
    /// The target may take over although it is behind.
    is_forced: bool,
    /// An earlier process began it, so no client waits for its end.
    pub(super) is_resumed: bool,
}

impl Handover {
    pub(super) fn new(id: String, is_forced: bool) -> Self {
        Self { ids: Ids { old: id, next: new_id() }, phase: Phase::Connecting, is_forced, is_resumed: false }
    }

    pub(super) const fn resumed(ids: Ids) -> Self {
        Self { ids, phase: Phase::InDoubt, is_forced: false, is_resumed: true }
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.phase == Phase::Revoked
    }

    const fn is_aborting(&self) -> bool {
        !matches!(self.phase, Phase::Connecting | Phase::InDoubt)
    }
}

impl Replication {
    pub(super) const fn handover(&self) -> Option<&Handover> {
        match &self.resync.failover {
            Some(Failover::InProgress(handover)) => Some(handover),
            _ => None,
        }
    }

    fn enter_phase(&mut self, phase: Phase) {
        if let Some(Failover::InProgress(handover)) = &mut self.resync.failover {
            handover.phase = phase;
        }
    }

    /// Returns whether the target of a failover has been asked to take over, and the outcome is still open.
    pub(crate) fn is_switch_in_doubt(&self) -> bool {
        self.handover().is_some_and(|handover| handover.phase != Phase::Connecting)
    }

    /// Notes that the replica on the connection of `client` has sent an acknowledgement.
    pub(super) fn note_handover_ack(&mut self, client: u64) {
        if self.handover().is_some_and(|handover| handover.phase == Phase::Offered(client)) {
            self.enter_phase(Phase::Revoked);
        }
    }
}

impl Server {
    /// Handles a failure of the link to the target. Aborts the failover, unless the target may have taken
    /// over.
    pub(super) fn note_failed_handover(&mut self, error: &str) {
        if self.state.replication.handover().is_some() && !self.state.replication.is_switch_in_doubt() {
            self.give_up_failover(error);
        }
    }
}

/// `FAILOVER ABORT` in doubt. The client waits for the outcome, and the abort goes on if that wait times out.
pub(super) fn abort_in_doubt(call: &mut Call<'_>) -> Reply {
    let state = &mut *call.state;
    if state.replication.handover().is_some_and(|handover| !handover.is_aborting()) {
        state.replication.enter_phase(Phase::Aborting);
        // Both connections start anew: ours learns whether the target is a master, and its own gets the next id.
        state.replication.end_link();
        let target = state.config.replicated.master.as_ref();
        let links = state
            .replication
            .replicas()
            .filter(|(_, replica)| target.is_some_and(|target| replica.is_at(target)));
        for client in links.filter_map(|(id, _)| state.clients.by_id.get(id)) {
            client.borrow_mut().drop_now();
        }
    }
    call.wait(ABORT_SECONDS, Reply::Error(UNKNOWN.into()))
}

/// The former master's answer to `PSYNC` or `SYNC`. Returns `None` if it goes on as a master.
pub(super) fn answer_sync(call: &mut Call<'_>) -> Answer<Option<Reply>> {
    let Some(handover) = call.state.replication.handover() else { return Ok(None) };
    let client = call.client.borrow().id;
    let replica = call.state.replication.replicas.get(&client).ok_or(FAILING_OVER)?;
    let target = call.state.config.replicated.master.as_ref().ok_or(FAILING_OVER)?;
    let [_, id, from] = call.args else { return Err(FAILING_OVER) };
    if !replica.announces(&call.client.borrow(), target) {
        return Err(FAILING_OVER);
    }

    if *id != handover.ids.old.as_bytes() {
        // Under a third id, the target may have taken writes before it became a replica again.
        if *id != handover.ids.next.as_bytes() && !handover.is_aborting() {
            return Err(FAILING_OVER);
        }
        call.state.abort_failover(call.keys, "the target is a replica, and can no longer take over")?;
        return Ok(None);
    }

    // Under the old id, the target has no writes of its own, so even a full sync loses nothing.
    let has_old_history = call.state.has_whole_copy() && call.state.replication.id == handover.ids.old;
    if !has_old_history || !replica.knows_names {
        return Err(FAILING_OVER);
    }
    let is_aborting = handover.is_aborting();
    let history = if is_aborting { &handover.ids.next } else { &handover.ids.old }.clone();
    let reply = match master::continued_offset(call.state, id, from) {
        Some(offset) => master::partial_sync(call, client, offset, &history),
        None => {
            master::start_dump(call, client, true)?;
            master::full_resync(&history, call.state.replication.offset)
        }
    };
    if is_aborting {
        call.state.replication.enter_phase(Phase::Offered(client));
    }
    Ok(Some(reply))
}

/// The target's side. `id` is the replication id of the master that asks.
pub(super) fn take_over(call: &mut Call<'_>, id: &[u8]) -> Answer<()> {
    let state = &mut *call.state;
    if !state.is_replica() {
        let is_repeated = state.replication.has_taken_over_from(id);
        return if is_repeated { Ok(()) } else { Err(Fail::of(IS_MASTER)) };
    }
    if id != state.replication.id.as_bytes() || !state.has_whole_copy() {
        return Err(Fail::of("ERR PSYNC FAILOVER replid must match my replid."));
    }
    if state.is_stopping() {
        return Err(Fail::of("ERR PSYNC FAILOVER can't be sent to a server that is shutting down."));
    }

    let predecessor = state.replication.id.clone();
    state.promote_on_request(call.keys)?;
    // ORDER: before the reply, and before any write.
    state.store_switched_role(Some(predecessor));
    Ok(())
}

/// What one exchange with the target has shown.
enum Verdict {
    /// It is the new master, and has answered `PSYNC` with this line.
    TakenOver(String),
    /// This exchange has not promoted it.
    Refused(String),
    Unknown(String),
}

/// Sends `PSYNC id from`, and returns the reply. During a handover, it also asks the target to take over, and
/// fails unless that is the master then.
pub(super) async fn psync(shared: &Shared, wire: &mut Wire, id: &str, from: &str) -> Followed<String> {
    let Some(handover) = shared.server.borrow().state.replication.handover().cloned() else {
        return wire.call(&[b"PSYNC", id.as_bytes(), from.as_bytes()]).await;
    };
    // A power failure may have taken the position. No server can continue from -1.
    let from = if id == handover.ids.old { from } else { "-1" };
    let is_first = handover.phase == Phase::Connecting;

    let timeout = wire.timeout;
    wire.timeout = timeout.min(REPLY_TIMEOUT);
    if is_first {
        shared.server.borrow_mut().state.replication.enter_phase(Phase::InDoubt);
    } else {
        check_repeat(shared, wire, &handover, from).await?;
        // An abort may have arrived during that check.
        let now = shared.server.borrow().state.replication.handover().map(|handover| handover.phase);
        if now != Some(handover.phase) {
            return Err("the failover has changed meanwhile".to_owned());
        }
    }
    let verdict = ask(wire, &handover.ids, from).await?;
    wire.timeout = timeout;

    let server = &mut *shared.server.borrow_mut();
    match verdict {
        Verdict::TakenOver(said) => {
            server.state.end_failover();
            Ok(said)
        }
        Verdict::Refused(why) if is_first => {
            let error = format!("the replica has not taken over: {why}");
            server.give_up_failover(&error);
            Err(error)
        }
        Verdict::Refused(why) | Verdict::Unknown(why) => {
            Err(format!("it is unknown whether the replica has taken over: {why}"))
        }
    }
}

/// Fails if another request could promote a target that must not take over now.
async fn check_repeat(shared: &Shared, wire: &mut Wire, handover: &Handover, from: &str) -> Followed<()> {
    let info = wire.info("replication").await?;
    let is_master = match field(&info, "role") {
        Some(role) => role == "master",
        // A replication user may lack `INFO`. No replica has this id, so the request promotes none.
        None => {
            let said = wire.call(&[b"PSYNC", new_id().as_bytes(), b"-1", b"FAILOVER"]).await?;
            said.strip_prefix('-') == Some(IS_MASTER)
        }
    };
    if is_master {
        return Ok(());
    }
    if handover.is_aborting() {
        return Err("the failover is being aborted, which the replica has yet to confirm".to_owned());
    }

    let Some(from) = from.parse::<u64>().ok().filter(|_| !handover.is_forced) else { return Ok(()) };
    let offset = match field(&info, "master_repl_offset").and_then(|offset| offset.parse::<u64>().ok()) {
        Some(offset) => Some(offset),
        None => next_acknowledgement(shared).await,
    };
    if offset.is_none_or(|offset| offset + 1 < from) {
        return Err("the replica has to catch up again before it takes over".to_owned());
    }
    Ok(())
}

/// The offset that the target acknowledges next on its own link. An earlier one may be from before a restart.
async fn next_acknowledgement(shared: &Shared) -> Option<u64> {
    const POLL: Duration = Duration::from_millis(50);
    let since = Instant::now();
    while since.elapsed() < REPLY_TIMEOUT {
        tokio::time::sleep(POLL).await;
        let state = &shared.server.borrow().state;
        let target = state.config.replicated.master.as_ref()?;
        let mut links = state.replication.replicas().map(|(_, replica)| replica);
        if let Some(link) = links.find(|link| link.is_at(target) && link.has_acked && link.heard > since) {
            return Some(link.acked);
        }
    }
    None
}

async fn ask(wire: &mut Wire, ids: &Ids, from: &str) -> Followed<Verdict> {
    let request: [&[u8]; 4] = [b"PSYNC", ids.old.as_bytes(), from.as_bytes(), b"FAILOVER"];
    let mut said = wire.call(&request).await?;

    // A server that was a master before may be a stranger, or have lost its data in a restart.
    let mut is_successor = true;
    if said.strip_prefix('-') == Some(IS_MASTER) {
        match field(&wire.info("replication").await?, "master_replid2") {
            Some(before) if before != ids.old => {
                return Ok(Verdict::Refused("it is a master with another history".to_owned()));
            }
            before => is_successor = before.is_some(),
        }
        said = wire.call(&request[..3]).await?;
        if is_successor && said.starts_with('-') {
            return Ok(Verdict::Unknown(answers(&said)));
        }
    }

    // A promotion draws a new id. A server that ignores the request answers as a replica, with one of ours.
    let is_new = |id: &str| id != ids.old && id != ids.next;
    let words: Vec<&str> = said.split_whitespace().collect();
    Ok(match words[..] {
        ["+CONTINUE", id] if is_new(id) => Verdict::TakenOver(said),
        ["+FULLRESYNC", id, _] if is_new(id) && is_successor => Verdict::TakenOver(said),
        ["-ERR", "PSYNC", "FAILOVER", ..] => Verdict::Refused(answers(&said)),
        // The sync that follows a promotion can fail too.
        ["-ERR", ..] if field(&wire.info("replication").await?, "role") != Some("slave") => {
            Verdict::Unknown(answers(&said))
        }
        _ => Verdict::Refused(answers(&said)),
    })
}

fn answers(said: &str) -> String {
    format!("it answers {}", said.trim_start_matches(['-', '+']))
}

/// A field of a reply to `INFO`. A target that refuses the command has none.
fn field<'i>(info: &'i str, name: &str) -> Option<&'i str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}
