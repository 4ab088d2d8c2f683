//! Room for new data: keys go before a command that adds some, for a short time, and the rest of them between commands.

use std::time::{Duration, Instant};

use nokv_core::formats::redis::SYSTEM_SIZES;

use super::client::ClientRef;
use super::exec::{Server, now_ms};
use crate::commands::{Command, Flags};
use crate::config::Config;
use crate::eviction::{Eviction, Policy};
use crate::fail::{Answer, Fail};
use crate::store::backend::{Backend, CommitError, Table};
use crate::store::keyspace::Keyspace;
use crate::store::uses::Noted;

/// No key takes less: where there is room for less, nothing fits.
const KEY_BYTES_MIN: u64 = 8;
/// Keys that go with one commit.
const AT_ONCE: usize = 16;
/// How much of `maxmemory` is free after keys went.
const SLACK_PARTS: u64 = 256;
const SLACK_BYTES_MAX: u64 = 1 << 20;

/// No room, and none to be had.
pub(crate) const NO_ROOM: Fail = Fail::of("OOM command not allowed when used memory > 'maxmemory'.");
/// The same for a transaction that would add data.
pub(crate) const NO_ROOM_FOR_ALL: Fail = Fail::of(
    "EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.",
);

/// What came of making room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Room {
    /// The data fits.
    Enough,
    /// Keys go, and more will have to.
    Later,
    /// No key may go.
    None,
}

impl Server {
    /// Makes room for a command, if it may add data.
    ///
    /// # Errors
    /// There is more data than `maxmemory`, and no key may go.
    pub(super) fn admit_data(&mut self, client: &ClientRef, command: &Command, args: &[&[u8]]) -> Answer<()> {
        // A script that takes long has a transaction open; and what a master took in, its replicas do, too.
        if self.is_busy() || client.borrow().is_master {
            return Ok(());
        }
        self.state.scripts.lacks_room = false;
        // A gateway admits data on its way to the cluster, where it can wait.
        if self.state.config.eviction.bytes_max == 0 || self.state.is_routed() {
            return Ok(());
        }
        let is_exec = command.name == "exec";
        let (grows, runs_script) = if is_exec {
            self.queue_grows(client)
        } else {
            (self.state.flags_of(command, args).has(Flags::GROWS), command.runs_script())
        };
        if !grows && !runs_script || self.make_room(self.state.config.eviction.patience()) != Room::None {
            return Ok(());
        }
        if !grows {
            self.state.scripts.lacks_room = true;
            return Ok(());
        }
        if is_exec {
            let mut client = client.borrow_mut();
            client.queue = None;
            client.watched.clear();
            return Err(NO_ROOM_FOR_ALL);
        }
        Err(NO_ROOM)
    }

    /// Does a transaction add data, and does it run scripts?
    fn queue_grows(&self, client: &ClientRef) -> (bool, bool) {
        let client = client.borrow();
        let queued = client.queue.iter().flat_map(|queue| &queue.commands);
        let commands = queued.filter_map(|args| Some((self.state.table.find(args.first()?)?, args)));
        commands.fold((false, false), |(grows, runs_script), (command, args)| {
            let flags = self.state.flags_of(command, args);
            (grows || flags.has(Flags::GROWS), runs_script || command.runs_script())
        })
    }

    /// Is there more data than there may be? Then commands run one by one, and each makes room.
    pub(super) fn is_full(&mut self) -> bool {
        let most = self.state.config.eviction.bytes_max;
        most != 0 && self.keys.size().is_some_and(|size| !fits(size, most))
    }

    /// Lets some more keys go between commands; true if there is nothing to do.
    pub(super) fn make_more_room(&mut self) -> bool {
        // The master of a replica says what goes.
        let is_quiet = self.state.config.eviction.bytes_max == 0
            || self.state.is_routed()
            || self.state.pause.is_some()
            || self.state.is_replica();
        is_quiet || self.make_room(Some(Duration::ZERO)) != Room::Later
    }

    /// Notes the size of the data, for the next start.
    pub(super) fn note_size(&mut self) {
        self.keys.begin(now_ms());
        let seq = self.keys.txn().backend().seq();
        if let Some(sizes) = self.keys.size_to_store(seq) {
            self.keys.txn().set(Table::System, SYSTEM_SIZES, sizes);
            if self.keys.commit().is_err() {
                tracing::warn!("the size of the data was not stored: the next start measures it");
            }
        }
    }

    fn make_room(&mut self, patience: Option<Duration>) -> Room {
        // A script's transaction is open; a copy is loaded; or a master says which keys go.
        if self.is_busy() || self.state.loading.is_some() || self.state.is_replica() {
            return Room::Enough;
        }
        let eviction = self.state.config.eviction;
        let most = eviction.bytes_max;
        let started = Instant::now();
        loop {
            self.begin();
            // While the data is measured nothing is known, and nothing is refused.
            if self.keys.size().is_none_or(|size| fits(size, most)) {
                return Room::Enough;
            }
            if eviction.policy == Policy::NoEviction {
                return Room::None;
            }
            // A unit has the turn to commit. The next tick goes on.
            if self.state.excludes_writers() {
                return Room::Enough;
            }
            // A little more, so that not every command has to wait for one.
            let wanted = most - (most / SLACK_PARTS).min(SLACK_BYTES_MAX);
            let gone = self.keys.evict(eviction.policy, eviction.samples, wanted, AT_ONCE);
            match gone.and_then(|gone| self.keys.commit().map(|seq| (gone, seq)).map_err(failure)) {
                Ok((0, _)) => return Room::None,
                Ok((_, seq)) => self.tell(seq),
                Err(fail) => {
                    // The command meets the same trouble, and says so.
                    tracing::debug!(error = %fail.line(), "no keys were evicted");
                    return Room::Enough;
                }
            }
            if patience.is_some_and(|patience| started.elapsed() >= patience) {
                return Room::Later;
            }
        }
    }
}

const fn fits(size: u64, most: u64) -> bool {
    size <= most && most >= KEY_BYTES_MIN
}

fn failure(error: CommitError) -> Fail {
    match error {
        CommitError::Store(error) => error.into(),
        CommitError::Conflict => nokv_core::Error::Conflict.into(),
    }
}

/// May a server on this store have these settings?
///
/// # Errors
/// `maxmemory` on a store that other servers write to. A gateway with a router has no such restriction.
pub fn check(backend: &dyn Backend, eviction: &Eviction) -> Answer<()> {
    if eviction.bytes_max != 0 && backend.is_shared() {
        return Err(Fail::of("ERR maxmemory is not available on this store: other servers write to it"));
    }
    Ok(())
}

/// The settings are these from now on.
///
/// # Errors
/// What the store met.
pub fn follow(keys: &mut Keyspace, eviction: &Eviction) -> Answer<()> {
    let now = keys.now();
    keys.uses().note(eviction.noted(), now);
    if eviction.bytes_max == 0 { Ok(()) } else { keys.need_size() }
}

/// Applies the eviction settings of `config` to the server's keys.
pub(crate) fn configure(keys: &mut Keyspace, config: &Config) -> Answer<()> {
    let backend = keys.txn().backend().clone();
    // A gateway follows the settings once they are committed.
    if backend.clone().cluster().and_then(|cluster| cluster.router()).is_some() {
        return Ok(());
    }
    check(&*backend, &config.eviction)?;
    keys.uses().ignore_reads(config.evicts_by_modification());
    follow(keys, &config.eviction)
}

/// Makes a gateway record the uses of keys that its policy needs.
pub(crate) fn follow_uses(keys: &mut Keyspace, config: &Config, now_ms: u64) {
    keys.uses().ignore_reads(config.evicts_by_modification());
    keys.uses().note(config.eviction.noted(), now_ms);
}

/// A command begins: does it use the keys that it finds, or only ask about them?
pub fn look_at_uses(keys: &mut Keyspace, command: &Command, client: &ClientRef) {
    if keys.uses().noted() == Noted::Nothing {
        return;
    }
    if !crate::executor::is_use(command, client.borrow().no_touch) {
        keys.spare_uses();
    }
}

#[cfg(test)]
mod tests;
