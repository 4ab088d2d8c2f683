//! Active and lazy expiry of keys.

use std::time::{Duration, Instant};

use nokv_redis_data::unit::SpaceKey;

use crate::executor::{WOULD_BLOCK, would_block};
use crate::fail::Answer;
use crate::server::state::Server;
use crate::store::backend::CommitError;
use crate::store::keyspace::Keyspace;

/// The minimum interval between warnings about failed cleanups.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Rate-limits the warning that expired keys cannot be deleted, so that an outage does not flood the log.
#[derive(Default)]
pub(in crate::server) struct CleanupLog {
    last_warning: Option<Instant>,
}

impl CleanupLog {
    /// Returns whether a warning may be logged now, and if so starts the next interval.
    pub(in crate::server) fn admit_warning(&mut self) -> bool {
        let is_due = self.last_warning.is_none_or(|last| last.elapsed() >= WARN_EVERY);
        if is_due {
            self.last_warning = Some(Instant::now());
        }
        is_due
    }
}

impl Server {
    /// Returns whether keys written locally on a replica may be expired now.
    fn may_expire_own(&self) -> bool {
        self.state.config.active_expire
            && self.state.clients.pause.is_none()
            && self.state.persistence.loading.is_none()
            && !self.is_busy()
            && self.withheld_from().is_none()
    }

    /// Returns whether expired keys may be deleted now. On a replica, the master decides.
    pub(crate) fn may_expire(&self) -> bool {
        // A gateway that stops leaves the due keys to the others.
        let is_leaving = self.state.shutdown && self.state.is_gateway();
        self.state.clients.pause.is_none()
            && !self.state.is_replica()
            && self.state.persistence.loading.is_none()
            && !is_leaving
    }

    /// Returns whether keys may be evicted. A replica's master decides that too.
    pub(crate) fn may_evict(&self) -> bool {
        self.may_expire()
    }

    /// Deletes up to `limit` expired keys. Returns false if the caller should call again.
    ///
    /// # Errors
    /// A storage error.
    pub(crate) fn expire_due(&mut self, limit: usize) -> Answer<bool> {
        if self.keys.next_own().is_some_and(|time| time <= self.clock.unix_ms())
            && self.may_expire_own()
            && !self.are_writes_stopped()
        {
            self.begin();
            let taken = self.keys.expire_own(limit)?;
            return Ok(self.commit_deletions()? && taken < limit);
        }
        if self.keys.next_due() > self.clock.unix_ms()
            || !self.state.config.active_expire
            || !self.may_delete_now()
        {
            return Ok(true);
        }
        let started = Instant::now();
        let is_done = self.delete_or_clean_up(Vec::new(), |keys, _| Ok(keys.expire_due(limit)? < limit))?;
        self.state.note_spike("expire-cycle", started.elapsed());
        Ok(is_done)
    }

    fn may_delete_now(&self) -> bool {
        !self.is_busy() && self.may_expire() && !self.state.excludes_writers()
    }

    /// Deletes expired keys on this thread if that needs neither the disk nor the network, and otherwise on a
    /// worker. `delete` returns whether it has deleted all.
    fn delete_or_clean_up(
        &mut self,
        met: Vec<SpaceKey>,
        delete: impl FnOnce(&mut Keyspace, &[SpaceKey]) -> Answer<bool>,
    ) -> Answer<bool> {
        let scheduler = self.state.scheduler.as_ref();
        let result =
            if scheduler.is_some_and(|scheduler| self.state.is_gateway() || scheduler.is_cleaning.get()) {
                Err(WOULD_BLOCK)
            } else {
                self.without_blocking(|server| {
                    server.begin();
                    let is_done = delete(&mut server.keys, &met)?;
                    Ok(server.commit_deletions()? && is_done)
                })
            };
        if !would_block(&result) {
            return result;
        }
        self.clean_up(met);
        Ok(true)
    }

    /// Deletes the expired keys that the reads of the last transaction have found, as Redis does.
    pub(in crate::server) fn expire_lazily(&mut self) {
        if !self.is_busy() {
            let met = self.keys.take_met();
            self.delete_expired(met);
        }
    }

    /// Deletes keys that reads found expired. Any that remain stay hidden until active expiry reaches them.
    pub(crate) fn delete_expired(&mut self, met: Vec<SpaceKey>) {
        if !met.is_empty() && self.may_delete_now() {
            let _ = self.delete_or_clean_up(met, |keys, met| {
                met.iter().try_for_each(|(space, key)| keys.expire_in(*space, key)).map(|()| true)
            });
        }
    }

    /// Commits the deletions of [`expire_watched`] in the server's keyspace.
    pub(in crate::server) fn expire_watched(&mut self, db: u8, args: &[&[u8]]) -> Answer<()> {
        if !self.may_expire() || self.state.is_committing() || self.are_writes_stopped() {
            return Ok(());
        }
        self.begin();
        expire_watched(&mut self.keys, db, args)?;
        if self.has_seen_withheld_expiry() {
            return Err(WOULD_BLOCK);
        }
        self.commit_deletions().map(drop)
    }

    /// Commits the deletions and publishes their effects. Returns false on a conflict.
    pub(crate) fn commit_deletions(&mut self) -> Answer<bool> {
        match self.keys.commit() {
            Ok(seq) => {
                self.publish_own_commit(seq);
                Ok(true)
            }
            Err(CommitError::Conflict) => Ok(false),
            Err(CommitError::Store(error)) => Err(error.into()),
        }
    }
}

/// Deletes the expired keys among the arguments of a `WATCH`. The deletions must commit before it runs: a key
/// that has expired before `WATCH` must not count as changed when it is deleted later.
pub(in crate::server) fn expire_watched(keys: &mut Keyspace, db: u8, args: &[&[u8]]) -> Answer<()> {
    for key in &args[1..] {
        keys.expire_key(db, key)?;
    }
    Ok(())
}
