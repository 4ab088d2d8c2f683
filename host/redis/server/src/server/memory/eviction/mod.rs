//! Eviction for `maxmemory`. It runs for a bounded time before a command that adds data, and continues
//! between commands. Victims that need the disk go to a worker, and the command waits for it.

use std::time::{Duration, Instant};

use crate::commands::{Command, Flags};
use crate::config::Config;
use crate::eviction::{Eviction, Policy};
use crate::fail::{Answer, Fail};
use crate::server::access::may_write;
use crate::server::clients::client::ClientRef;
use crate::server::clients::client::take_multi;
use crate::server::state::Server;
use crate::store::backend::{Backend, CommitError};
use crate::store::keyspace::Keyspace;

/// The minimum size of a key. Nothing fits under a lower limit.
const KEY_BYTES_MIN: u64 = 8;
/// Keys evicted per commit.
const AT_ONCE: usize = 16;
/// Eviction frees an extra `maxmemory / SLACK_PARTS` bytes, at most `SLACK_BYTES_MAX`.
const SLACK_PARTS: u64 = 256;
const SLACK_BYTES_MAX: u64 = 1 << 20;

/// The error when `maxmemory` is exceeded and nothing can be evicted.
pub use nokv_redis_executor::executor::NO_ROOM;
/// The `maxmemory` error for an `EXEC` whose transaction would add data.
pub(crate) const NO_ROOM_FOR_ALL: Fail = Fail::of(
    "EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.",
);

/// The result of an eviction run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::server) enum Evicted {
    /// The data fits, or the limit cannot be enforced now.
    Enough,
    /// The time limit was reached; eviction continues later.
    OutOfTime,
    /// A cleanup is loading the victims.
    Loading,
    /// No key can be evicted.
    NoCandidate,
}

/// What `maxmemory` means for an admitted command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::server) enum Room {
    Enough,
    /// Nothing can be evicted, so a script may run only until it adds data.
    Lacking,
    /// The command waits for a cleanup that loads the victims. If nothing can go, one that `grows` fails.
    Evicting {
        grows: bool,
    },
}

impl Server {
    /// Evicts keys before a command that may add data.
    ///
    /// # Errors
    /// `maxmemory` is exceeded and no key can be evicted.
    pub(in crate::server) fn admit_data(
        &mut self,
        client: &ClientRef,
        command: &Command,
        args: &[&[u8]],
    ) -> Answer<Room> {
        // A paused script has a transaction open, and a replica must accept every write of its master.
        if self.is_busy() || client.borrow().replication.is_master {
            return Ok(Room::Enough);
        }

        // A gateway checks `maxmemory` later, when it sends the command to the cluster, because it can wait
        // there.
        if self.state.config.eviction.bytes_max == 0 || self.state.is_gateway() {
            return Ok(Room::Enough);
        }

        let is_exec = command.name == "exec";
        let (grows, runs_script) = if is_exec {
            self.queue_grows(client)
        } else {
            (self.state.flags_of(command, args).has(Flags::GROWS), command.runs_script())
        };
        if !grows && !runs_script {
            return Ok(Room::Enough);
        }

        match self.evict_to_limit(self.state.config.eviction.patience()) {
            Evicted::Loading if is_exec || may_write(&self.state, command, args) => {
                Ok(Room::Evicting { grows })
            }
            Evicted::Enough | Evicted::OutOfTime | Evicted::Loading => Ok(Room::Enough),
            Evicted::NoCandidate if grows => {
                Err(take_multi(client, command).map_or(NO_ROOM, |_| NO_ROOM_FOR_ALL))
            }
            Evicted::NoCandidate => Ok(Room::Lacking),
        }
    }

    /// The bytes that eviction is to free now.
    pub(in crate::server) fn excess_bytes(&mut self) -> u64 {
        let Eviction { bytes_max, policy, .. } = self.state.config.eviction;
        self.without_blocking(Self::begin);
        let size = self
            .keys
            .size()
            .filter(|size| bytes_max != 0 && policy != Policy::NoEviction && !fits(*size, bytes_max));
        size.map_or(0, |size| size.saturating_sub(target(bytes_max)))
    }

    /// Returns whether the queued transaction adds data, and whether it runs scripts.
    fn queue_grows(&self, client: &ClientRef) -> (bool, bool) {
        let client = client.borrow();
        let queued = client.queue.iter().flat_map(|queue| &queue.commands);
        let commands = queued.filter_map(|args| Some((self.state.table.find(args.first()?)?, args)));
        commands.fold((false, false), |(grows, runs_script), (command, args)| {
            let flags = self.state.flags_of(command, args);
            (grows || flags.has(Flags::GROWS), runs_script || command.runs_script())
        })
    }

    /// Returns whether `maxmemory` is exceeded. Commands that add data then run individually, each evicting
    /// first.
    pub(in crate::server) fn is_full(&mut self) -> bool {
        let most = self.state.config.eviction.bytes_max;
        most != 0 && self.keys.size().is_some_and(|size| !fits(size, most))
    }

    /// Evicts one batch between commands. Returns true if there is nothing more to do.
    pub(in crate::server) fn evict_in_background(&mut self) -> bool {
        // On a replica, the master controls eviction.
        let is_quiet = self.state.config.eviction.bytes_max == 0
            || self.state.is_gateway()
            || self.state.clients.pause.is_some()
            || self.state.is_replica();
        is_quiet || self.evict_to_limit(Some(Duration::ZERO)) != Evicted::OutOfTime
    }

    /// Corrects the data size if keys of unknown size have been removed.
    pub(in crate::server) fn recount_if_inexact(&mut self) {
        if !self.state.is_committing()
            && !self.are_writes_stopped()
            && let Err(fail) = self.keys.recount_if_inexact()
        {
            tracing::warn!(error = %fail.line(), "the size of the data is too high until the next start");
        }
    }

    /// Evicts keys in batches until the data fits `maxmemory`, or `time_limit` has passed.
    pub(in crate::server) fn evict_to_limit(&mut self, time_limit: Option<Duration>) -> Evicted {
        // Do not evict during a paused script, during a load, or on a replica.
        if self.is_busy() || self.state.persistence.loading.is_some() || self.state.is_replica() {
            return Evicted::Enough;
        }

        let eviction = self.state.config.eviction;
        let most = eviction.bytes_max;
        let started = Instant::now();
        loop {
            self.without_blocking(Self::begin);
            // Writes are admitted while the size is still being measured.
            if self.keys.size().is_none_or(|size| fits(size, most)) {
                return Evicted::Enough;
            }
            if eviction.policy == Policy::NoEviction {
                return Evicted::NoCandidate;
            }
            if self.state.scheduler.as_ref().is_some_and(|scheduler| scheduler.is_evicting.get()) {
                return Evicted::Loading;
            }
            // A unit holds the commit lock, or nobody can write. Eviction resumes at the next tick.
            if self.state.excludes_writers() || self.are_writes_stopped() {
                return Evicted::Enough;
            }

            let evicted = self.without_blocking(|server| {
                let gone = server.keys.evict(eviction.policy, eviction.samples, target(most), AT_ONCE)?;
                server.keys.commit().map(|seq| (gone, seq)).map_err(failure)
            });
            match evicted {
                Err(Fail::Store(nokv_core::Error::WouldBlock)) => {
                    // The size includes the open transaction.
                    self.without_blocking(Self::begin);
                    if let Some(scheduler) = &self.state.scheduler {
                        scheduler.is_evicting.set(true);
                    }
                    self.clean_up(Vec::new());
                    return Evicted::Loading;
                }
                Ok((0, _)) => return Evicted::NoCandidate,
                Ok((_, seq)) => self.publish_own_commit(seq),
                Err(fail) => {
                    // The command will hit the same error and report it.
                    tracing::debug!(error = %fail.line(), "no keys were evicted");
                    return Evicted::Enough;
                }
            }

            if time_limit.is_some_and(|time_limit| started.elapsed() >= time_limit) {
                return Evicted::OutOfTime;
            }
        }
    }
}

/// Returns the size down to which keys are evicted. It is a little below the limit `most`, so that not every
/// command has to evict.
fn target(most: u64) -> u64 {
    most - (most / SLACK_PARTS).min(SLACK_BYTES_MAX)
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

/// Checks that the store supports these eviction settings.
///
/// # Errors
/// `maxmemory` on a store that other servers write to. A gateway with a router has no such restriction.
pub fn check(backend: &dyn Backend, eviction: &Eviction) -> Answer<()> {
    if eviction.bytes_max != 0 && backend.is_shared() {
        return Err(Fail::of("ERR maxmemory is not available on this store: other servers write to it"));
    }
    Ok(())
}

/// Applies new eviction settings.
///
/// # Errors
/// A storage error.
pub fn follow(keys: &mut Keyspace, eviction: &Eviction) -> Answer<()> {
    let now = keys.now();
    keys.uses().note(eviction.noted(), now);
    if eviction.bytes_max == 0 { Ok(()) } else { keys.need_size() }
}

/// Applies the eviction settings of `config` to the server's keys.
pub(crate) fn configure(keys: &mut Keyspace, config: &Config, is_gateway: bool) -> Answer<()> {
    // A gateway follows the settings once they are committed.
    if is_gateway {
        return Ok(());
    }
    check(&**keys.txn().backend(), &config.eviction)?;
    keys.uses().ignore_reads(config.evicts_by_modification);
    follow(keys, &config.eviction)
}

/// Configures a gateway's LRU/LFU access tracking for its eviction policy.
pub(crate) fn follow_uses(keys: &mut Keyspace, config: &Config, now_ms: u64) {
    keys.uses().ignore_reads(config.evicts_by_modification);
    keys.uses().note(config.eviction.noted(), now_ms);
}

#[cfg(test)]
mod tests;
