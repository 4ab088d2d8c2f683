//! A replica's connection to its master.
//!
//! ```text
//! PING, AUTH, REPLCONF, INFO cluster modules, PSYNC id offset
//!   +CONTINUE     the stream resumes
//!   +FULLRESYNC   a dump, then the stream
//! ```

use std::convert::Infallible;
use std::rc::Rc;
use std::time::{Duration, Instant};

use nokv_db::internal::{WritePace, within_budget};

use super::apply::{Applied, Master};
use super::handover::psync;
use super::pause::Pause;
use super::read_ahead::ReadAhead;
use super::receive::full_sync;
use super::report::Outage;
use super::role::UNSTORED_BYTES_MAX;
pub use super::wire::Wire;
use super::{LinkState, room};
use crate::config::SyncPolicy;
use crate::server::net::tls_client::TlsClient;
use crate::server::state::Server;
use crate::server::state::Shared;

/// Maximum stream bytes buffered during `CLIENT PAUSE`.
const PAUSED_BYTES_MAX: usize = 64 << 20;
/// The RDB file of a full sync.
pub(crate) const SYNC_FILE: &str = "replica.rdb";

const LOOK_EVERY: Duration = Duration::from_millis(100);
pub(crate) const ACK_EVERY: Duration = Duration::from_secs(1);
pub(super) const READ_BYTES: usize = 64 << 10;
/// A larger buffer is freed once it is empty.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// The polling interval while waiting for a script to end.
pub(super) const BUSY_PAUSE: Duration = Duration::from_millis(10);
/// The length of a diskless transfer's EOF mark, and of a replication id.
pub(super) const MARK_BYTES: usize = 40;

/// Precedes the master's error reply to `AUTH`.
const AUTH_REFUSED: &str = "the master refuses masterauth: ";
/// Precedes its error reply to any other command of the handshake.
pub(super) const REFUSED: &str = "the master refuses: ";

pub(super) type Followed<T> = Result<T, String>;

/// Whether the link has failed because `masterauth` is wrong or missing.
fn is_login_failure(failure: &str) -> bool {
    failure.starts_with(AUTH_REFUSED)
        || failure.strip_prefix(REFUSED).is_some_and(|reply| reply.starts_with("NOAUTH"))
}

/// Why a connection to the master ended.
pub enum Ended {
    /// The network, the handshake or a full sync failed.
    Link(String),
    /// A command could not be applied. Holds the error and the stream's uptime.
    Rejected(String, Duration),
}

impl From<String> for Ended {
    fn from(error: String) -> Self {
        Self::Link(error)
    }
}

/// Replicates from the configured master, reconnecting as needed, for the life of the server.
pub(crate) async fn run(shared: Rc<Shared>) {
    let changed = shared.server.borrow().state.replication.changed.clone();
    let mut pause = Pause::NONE;
    // The command at which the stream stopped. INFO shows it until the replica follows again.
    let mut rejected = None::<String>;
    loop {
        if shared.server.borrow().state.persistence.loading.is_some() {
            tokio::time::sleep(LOOK_EVERY).await;
            continue;
        }

        let master = shared.server.borrow().state.config.replicated.master.clone();
        let Some((host, port)) = master else {
            changed.notified().await;
            continue;
        };

        let outage = shared.server.borrow().state.replication.outage();
        let ended = tokio::select! {
            // ORDER: after a change of the role, the old link must not run once more.
            biased;
            () = changed.notified() => {
                rejected = None;
                continue;
            }
            Err(ended) = follow(&shared, &host, port) => ended,
        };

        if matches!(ended, Ended::Rejected(..)) {
            shared.server.borrow_mut().state.replication.continue_outage_if_stuck(outage);
        }
        if let Ended::Link(error) = &ended {
            shared.server.borrow_mut().note_failed_handover(error);
        }
        if !shared.server.borrow().state.is_replica() {
            continue;
        }

        let lacks_space = shared.server.borrow().state.replication.resync.lacks_space;
        let logged = match &ended {
            Ended::Rejected(error, _) => shared.server.borrow().state.access.loggable(error).to_owned(),
            Ended::Link(error) => error.clone(),
        };
        let wait = {
            let link = &mut shared.server.borrow_mut().state.replication.link;
            let copied = link.copied.take().map(|at| at.elapsed());
            link.outage = Some(match &ended {
                Ended::Rejected(..) => Outage::Rejected,
                Ended::Link(error) if is_login_failure(error) => Outage::Login,
                Ended::Link(_) if link.state == LinkState::Syncing => Outage::Sync,
                Ended::Link(error) => Outage::Connection(error.clone()),
            });
            let (wait, error) = match ended {
                Ended::Rejected(error, up_for) => {
                    let wait = pause.after_rejection(up_for).min(if lacks_space {
                        room::RETRY_MAX
                    } else {
                        Duration::MAX
                    });
                    let wait_seconds = wait.as_secs();
                    tracing::error!(
                        host,
                        port,
                        error = logged,
                        wait_seconds,
                        "this replica stops following its master"
                    );
                    (wait, rejected.insert(error).clone())
                }
                Ended::Link(error) => {
                    let wait = pause.after(link.state, copied);
                    if link.state == LinkState::Up {
                        rejected = None;
                    }
                    let error =
                        rejected.as_ref().map_or(error.clone(), |first| format!("{first}; then: {error}"));
                    if link.failure.as_ref() != Some(&error) {
                        let wait_seconds = wait.as_secs();
                        let said = "the connection to the master ended; it is tried again";
                        tracing::warn!(host, port, error = logged, wait_seconds, "{said}");
                    }
                    (wait, error)
                }
            };
            link.state = LinkState::Down;
            link.down_since.get_or_insert_with(Instant::now);
            link.failure = Some(error);
            wait
        };

        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = changed.notified() => {
                pause = Pause::NONE;
                rejected = None;
            }
        }
    }
}

async fn follow(shared: &Rc<Shared>, host: &str, port: u16) -> Result<Infallible, Ended> {
    shared.server.borrow_mut().undo_unused_history();
    let (mut wire, dump_position) = handshake(shared, host, port).await?;
    if let Some((id, offset)) = dump_position {
        full_sync(shared, &mut wire, &id, offset).await?;
    }
    take_stream(shared, &mut wire).await
}

/// Authenticates and sends `PSYNC`. For a full sync, also returns the replication id and offset.
pub(crate) async fn handshake(
    shared: &Rc<Shared>,
    host: &str,
    port: u16,
) -> Followed<(Wire, Option<(String, u64)>)> {
    let (own_host, own_port) = shared.server.borrow().state.announced_address();
    let (tls, timeout, user, password) = {
        let state = &mut shared.server.borrow_mut().state;
        state.replication.link.state = LinkState::Connecting;
        state.replication.link.down_since.get_or_insert_with(Instant::now);
        let of = &state.config.replicated;
        let tls = state.config.tls.for_replication.then(|| TlsClient::new(&state.config));
        (tls, Duration::from_secs(of.timeout_seconds), of.user.clone(), of.password.clone())
    };

    let mut wire = Wire::open(host, port, tls, timeout).await?;
    if let Some(password) = password {
        let said = match &user {
            Some(user) => wire.call(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await?,
            None => wire.call(&[b"AUTH", password.as_bytes()]).await?,
        };
        if !said.starts_with('+') {
            return Err(format!("{AUTH_REFUSED}{}", said.trim_start_matches('-')));
        }
    }

    // Old masters reject these options, which is harmless.
    let said = wire.call(&[b"REPLCONF", b"listening-port", own_port.to_string().as_bytes()]).await?;
    if said.starts_with('+') {
        // The login succeeded, so clear a login error. Other errors stay until the replica is in sync: this
        // connection may fail in the same way.
        let link = &mut shared.server.borrow_mut().state.replication.link;
        if link.failure.as_deref().is_some_and(is_login_failure) {
            link.failure = None;
            link.outage = None;
        }
    }

    if !own_host.is_empty() {
        wire.call(&[b"REPLCONF", b"ip-address", own_host.as_bytes()]).await?;
    }
    wire.call(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"]).await?;
    // Valkey writes the RDB version of this release, and fails a sync whose keys do not fit it. Redis refuses
    // the option.
    wire.call(&[b"REPLCONF", b"version", b"9.2.0"]).await?;

    let info = wire.describe().await?;
    let shard = info.contains("cluster_enabled:1").then(|| (host.to_owned(), port));
    shared.server.borrow_mut().state.diagnostics.health.shard = shard;
    shared.server.borrow_mut().state.replication.link.deletes_empty_json = deletes_empty_json_by(&info);

    let has_shrunk = room::has_master_shrunk(shared, &mut wire).await?;
    shared.server.borrow_mut().state.replication.resync.expects_smaller_copy = has_shrunk;

    let (id, from) = {
        let of = &shared.server.borrow().state.replication;
        if of.is_anchored && !has_shrunk {
            (of.id.clone(), (of.offset + 1).to_string())
        } else {
            ("?".to_owned(), "-1".to_owned())
        }
    };

    let said = psync(shared, &mut wire, &id, &from).await?;
    let words: Vec<&str> = said.split_whitespace().collect();
    match words[..] {
        ["+CONTINUE", ..] if id == "?" => {
            return Err("the master answered a request for a full sync with CONTINUE".to_owned());
        }
        ["+CONTINUE"] => {}
        ["+CONTINUE", id] if id.len() == MARK_BYTES => {
            shared.server.borrow_mut().state.continue_history_as(id)
        }
        ["+FULLRESYNC", id, offset] if id.len() == MARK_BYTES => {
            let offset =
                offset.parse().map_err(|_| format!("the master's offset makes no sense: {offset}"))?;
            return Ok((wire, Some((id.to_owned(), offset))));
        }
        _ => return Err(format!("{REFUSED}{}", said.trim_start_matches('-'))),
    }
    Ok((wire, None))
}

/// The line of `INFO modules` by which a replica of Redis 8 tells its own replicas.
pub(crate) const DELETES_EMPTY_JSON: &str = "nokv_master_deletes_empty_json:1";

/// Whether a master with this `INFO modules` has RedisJSON 8 or later, or passes on the commands of one.
fn deletes_empty_json_by(info: &str) -> bool {
    let version_in =
        |line: &str| line.strip_prefix("module:name=ReJSON,ver=")?.split(',').next()?.parse().ok();
    info.lines().any(|line| line == DELETES_EMPTY_JSON || version_in(line) >= Some(80_000u32))
}

/// An offset awaiting a sync, and the seq that must be durable for it.
struct PendingSync {
    offset: u64,
    seq: u64,
}

/// How much of the stream is durable here.
#[derive(Default)]
struct Synced {
    /// The durable replication offset.
    offset: u64,
    next: Option<PendingSync>,
}

impl Synced {
    /// Returns the applied and the durable offset. `is_asked`: the master sent `GETACK`.
    fn poll_offsets(&mut self, server: &mut Server, is_asked: bool) -> (u64, u64) {
        let offset = server.state.replication.offset;
        let seq = server.keys.txn().backend().seq();
        let Some(sync) = &server.state.persistence.sync else { return (offset, self.offset) };
        let durable = sync.durable().seq;
        if let Some(PendingSync { offset: until, .. }) = self.next.take_if(|next| next.seq <= durable) {
            self.offset = until;
        }
        if seq <= durable {
            self.offset = offset;
        } else {
            self.next.get_or_insert(PendingSync { offset, seq });
            // No client reply triggers a sync for replicated writes, so request one here.
            if is_asked || server.state.config.sync == SyncPolicy::Always {
                sync.now();
            }
        }
        (offset, self.offset)
    }
}

/// Stores the replication position if that is due, because otherwise only writes store it. `stored` is the
/// offset at which this last did; `None` on a new link, which may have brought a new id.
fn store_position_if_due(server: &mut Server, stored: &mut Option<u64>) -> Followed<()> {
    let offset = server.state.replication.offset;
    if stored.is_none_or(|stored| offset - stored >= UNSTORED_BYTES_MAX) && !server.are_writes_stopped() {
        server.store_position().map_err(|error| format!("cannot store the replication offset: {error}"))?;
        *stored = Some(offset);
    }
    Ok(())
}

/// Applies the master's stream as it arrives. `CLIENT PAUSE` delays it.
async fn take_stream(shared: &Rc<Shared>, wire: &mut Wire) -> Result<Infallible, Ended> {
    let mut master = {
        let server = &mut *shared.server.borrow_mut();
        let of = &mut server.state.replication;
        debug_assert!(of.is_anchored && of.backlog.is_some());
        of.link.set_up();
        of.confirm_copy();
        let db = *of.db.get_or_insert(0);
        tracing::info!(offset = of.offset, "this replica follows its master");
        server.state.publish_standing(|_| {});
        Master::new(server, db)
    };

    let up_since = Instant::now();
    let rejected = |error| Ended::Rejected(error, up_since.elapsed());
    let mut acked = None::<Instant>;
    let mut heard = Instant::now();
    let mut synced = Synced::default();
    // Consumed bytes of the input. They are removed once they reach half of it, to amortize copying.
    let mut taken = 0;
    let mut read_ahead = ReadAhead::default();
    let mut stored = None;

    loop {
        let unapplied = wire.input.get(taken..).unwrap_or_default();
        let bytes = read_ahead.prepare(shared, &master, unapplied).await;
        let is_cut = bytes.len() < unapplied.len();
        let is_paused = shared.server.borrow().state.clients.pause.is_some();
        let is_stalled = shared.server.borrow().keys.txn_ref().backend().write_pace() != WritePace::Free;
        let mut applied = Applied { taken: 0, is_more: false };
        if !is_paused && !is_stalled && !shared.server.borrow().is_busy() {
            let server = &mut *shared.server.borrow_mut();
            applied = master.apply(server, bytes).map_err(rejected)?;
            applied.is_more |= is_cut;
            server.state.replication.resync.lacks_space &= applied.taken == 0;
            store_position_if_due(server, &mut stored).map_err(rejected)?;
        }

        taken += applied.taken;
        {
            let of = &mut shared.server.borrow_mut().state.replication;
            of.link.read_offset = of.offset + (wire.input.len() - taken) as u64;
        }
        if taken == wire.input.len() && wire.input.capacity() > KEPT_BYTES_MAX {
            wire.input = Vec::new();
            taken = 0;
        } else if taken * 2 >= wire.input.len() {
            wire.input.drain(..std::mem::take(&mut taken));
        }

        let is_asked = std::mem::take(&mut master.wants_ack);
        if is_asked || acked.is_none_or(|last| last.elapsed() >= ACK_EVERY) {
            let now = *acked.insert(Instant::now());
            shared.server.borrow_mut().state.replication.link.saturation.advance(now);
            let (offset, durable) = synced.poll_offsets(&mut shared.server.borrow_mut(), is_asked);
            wire.acknowledge(offset, durable).await?;
        }

        if applied.is_more {
            tokio::task::yield_now().await;
            continue;
        }
        if is_stalled || shared.server.borrow().is_busy() {
            // Neither apply nor read during a write stall, or while a script is paused.
            tokio::time::sleep(BUSY_PAUSE).await;
            heard = Instant::now();
            continue;
        }

        if is_paused && wire.input.len() >= within_budget(PAUSED_BYTES_MAX) {
            heard = Instant::now();
            tokio::time::sleep(ACK_EVERY).await;
            continue;
        }

        // `repl-timeout` may have changed.
        wire.timeout = Duration::from_secs(shared.server.borrow().state.config.replicated.timeout_seconds);
        let idle_since = (wire.input.len() == taken).then(Instant::now);
        let has_arrived = wire.wait_for_stream(heard).await?;
        let (now, link) = (Instant::now(), &mut shared.server.borrow_mut().state.replication.link);
        link.saturation.note_idle(idle_since.map_or(Duration::ZERO, |since| now - since));
        if has_arrived {
            heard = now;
            link.heard = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_authentication_errors_are_login_failures() {
        assert!(is_login_failure(&format!("{AUTH_REFUSED}WRONGPASS invalid password")));
        assert!(is_login_failure(&format!("{REFUSED}NOAUTH Authentication required.")));
        assert!(!is_login_failure(&format!("{REFUSED}LOADING")));
    }

    #[test]
    fn only_redis_json_8_deletes_emptied_documents() {
        let info = |module: &str| format!("# Modules\r\nmodule:name=bf,ver=80200,api=1\r\n{module}\r\n");
        assert!(deletes_empty_json_by(&info("module:name=ReJSON,ver=80200,api=1,filters=0")));
        assert!(deletes_empty_json_by(&info(DELETES_EMPTY_JSON)));
        for other in ["module:name=ReJSON,ver=20808,api=1", "module:name=json,ver=10010,api=1", ""] {
            assert!(!deletes_empty_json_by(&info(other)), "{other}");
        }
    }
}
