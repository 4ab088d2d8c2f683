//! A store's part in the erasure of deleted data. An administrator's client drives it, by repeating `Erase`.
//!
//! ```text
//! a. collect   the scheduler shortens the history; each leader reports when GC has passed the timestamp
//! b. apply     the store waits until its replicas have applied those deletes
//! c. rewrite   the engine erases, one step at a time, and rests as long as each step took; the Raft log moves on
//! ```
//! Nothing is stored. After a restart, the next request begins step b again.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nokv_db::core::engine::{Erasure, ErasureStep};
use nokv_db::core::keys::prefix_end;
use nokv_db::internal::{kept_copies, remaining_copies};
use nokv_db::{Db, IterOptions, MemIndex, Vfs};
use nokv_proto::v1::{CollectedRegion, Erase, EraseProgress};

use crate::group::{Group, Now, control};
use crate::region::overlap;
use crate::snapshot::{self, Partial};
use crate::store::{Outbox, Reclaim, Store};

/// The ticks between two attempts of a step that has to wait.
const WAIT_TICKS: u64 = 4;

/// The state of an erasure between its steps.
#[derive(Default)]
struct State {
    erasure: Option<Erasure>,
    progress: EraseProgress,
}

/// The shared state of the engine's rewrite (step c). A task holds a clone while it runs.
#[derive(Clone, Default)]
pub(in crate::store) struct EraseJob(Arc<Mutex<State>>);

impl EraseJob {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs one step, which may wait for the disk.
    pub(in crate::store) fn step<V: Vfs, I: MemIndex>(&self, db: &Db<V, I>) {
        // The store reads the state meanwhile.
        let mut state = {
            let shared = &mut *self.state();
            let progress = shared.progress.clone();
            std::mem::replace(shared, State { progress, ..State::default() })
        };
        if let Err(error) = state.advance(db) {
            tracing::warn!(%error, "the erasure of deleted data has failed");
            state.progress.error = error.to_string();
        }
        *self.state() = state;
    }
}

impl State {
    fn advance<V: Vfs, I: MemIndex>(&mut self, db: &Db<V, I>) -> nokv_db::Result<()> {
        let erasure = match &mut self.erasure {
            Some(erasure) => erasure,
            None => self.erasure.insert(db.engine().begin_erasure()?),
        };
        let step = db.erase_step(erasure, &|| false)?;
        let progress = &mut self.progress;
        if step == ErasureStep::Done {
            let copies = kept_copies(db.engine().fs(), db.engine().dir())?;
            if !copies.is_empty() {
                progress.error = remaining_copies(&copies);
                return Ok(());
            }
        }
        progress.remaining_bytes = db.engine().bytes_to_erase(erasure);
        progress.total_bytes = progress.total_bytes.max(progress.remaining_bytes);
        progress.is_done = step == ErasureStep::Done;
        progress.waits_for = if let ErasureStep::Wait(what) = step { what.to_owned() } else { String::new() };
        Ok(())
    }
}

/// The store's last erasure.
pub(in crate::store) struct Erasing {
    up_to: u64,
    job: EraseJob,
    /// When the running step began, and when the next one may.
    began_tick: Option<u64>,
    next_tick: u64,
    /// Followers are not served from log segments before this one.
    pub(in crate::store) first_log_segment: u32,
}

/// Whether a replica lacks deletes that a leader has reported. The versions of a key's regions only grow.
fn is_behind(group: &Group, collected: &CollectedRegion) -> bool {
    collected.region.as_ref().is_some_and(|region| {
        let own = (group.region().version, group.applied_position().index);
        own.0 > 0 && overlap(group.region(), region) && own < (region.version, collected.index)
    })
}

impl<V: Vfs, I: MemIndex> Store<V, I> {
    pub(in crate::store) fn erase(&mut self, erase: &Erase, now: Now) -> EraseProgress {
        // Step a. A request without the leaders' reports asks for them.
        if erase.collected.is_empty() {
            if let Some(group) = self.groups.get_mut(&control::REGION)
                && erase.up_to != 0
            {
                group.shorten_history_for_erasure(now);
            }
            let leaders = self.groups().filter(|group| group.region().id != control::REGION);
            let mut collected =
                Vec::from_iter(leaders.filter_map(|group| group.collected_up_to(erase.up_to)));
            collected.retain(|of| {
                erase.up_to == 0 || of.region.as_ref().is_none_or(|region| self.erase_affinities(region.id))
            });
            return EraseProgress { collected, ..EraseProgress::default() };
        }

        if let Some(erasing) = self.erasing.as_ref().filter(|erasing| erasing.up_to == erase.up_to) {
            return erasing.job.state().progress.clone();
        }

        // Step c begins only once every replica has applied the deletes (step b). A snapshot file may hold
        // deleted rows, which its installation would write again.
        // ORDER: list the partial files first, because another thread renames them to complete ones.
        let has_snapshot =
            !Partial::all(&self.db).is_empty() || snapshot::received(&self.db).next().is_some();
        let lags = has_snapshot
            || self.groups.iter().any(|(id, group)| {
                self.snapshots.is_paused(id) || erase.collected.iter().any(|region| is_behind(group, region))
            });
        if !lags {
            tracing::info!(up_to = erase.up_to, "erasing deleted data from this node's files");
            let job = EraseJob::default();
            let up_to = erase.up_to;
            self.erasing = Some(Erasing { up_to, job, began_tick: None, next_tick: 0, first_log_segment: 0 });
        }
        let waits_for = if lags { "a replica is catching up" } else { "" }.to_owned();
        EraseProgress { waits_for, ..EraseProgress::default() }
    }

    /// Drops the region's affinities that have no rows, because an affinity can be the whole name of a key.
    /// Returns whether the stored ones are clean.
    fn erase_affinities(&mut self, region: u64) -> bool {
        let Some(group) = self.groups.get_mut(&region) else { return false };
        // An affinity is only a hint, so one whose rows cannot be read goes too.
        let has_rows = |prefix: &[u8]| {
            let range =
                IterOptions { lower: Some(prefix.to_vec()), upper: prefix_end(prefix), ..Default::default() };
            self.db.iter(range).is_ok_and(|mut rows| rows.rewind().is_ok() && rows.valid())
        };
        let Some(kept) = group.retain_affinities(has_rows) else { return true };
        if self.wake_all(region)
            && let Some(group) = self.groups.get_mut(&region)
        {
            group.propose_affinities(kept);
        }
        false
    }

    /// Starts the next step of the erasure, if one is due. Call it at each tick.
    pub(in crate::store) fn continue_erasure(&mut self, out: &mut Outbox<V, I>) {
        let Some(erasing) = self.erasing.as_mut().filter(|erasing| Arc::strong_count(&erasing.job.0) == 1)
        else {
            return;
        };
        let state = erasing.job.state();
        if state.progress.is_done || !state.progress.error.is_empty() {
            return;
        }
        erasing.first_log_segment = state.erasure.as_ref().map_or(0, Erasure::first_log_segment);
        if let Some(began) = erasing.began_tick.take() {
            let rest = if state.progress.waits_for.is_empty() { self.ticks - began - 1 } else { WAIT_TICKS };
            erasing.next_tick = self.ticks + rest;
        }
        if self.ticks >= erasing.next_tick {
            erasing.began_tick = Some(self.ticks);
            out.reclaims.push(Reclaim::of_erasure(self.db.clone(), erasing.job.clone()));
        }
    }
}
