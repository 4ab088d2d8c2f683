//! What an address says about its last writer, and what a database remembers about its part in that.

use std::collections::BTreeSet;

use nokv_db::origin::Origin;
use nokv_db::{Db, Result, Vfs};
use serde::{Deserialize, Serialize};

use super::history::random;
use super::records;
use crate::files::{is_damage, write_file};
use crate::format::{Archive, BaseName, Format, SHARD_RUN, SHARDS, encode};

pub(super) const HOLDER_FILE: &str = "WRITER";
const MEMBERSHIP_FILE: &str = "BACKUP-WRITER";
const DATABASES_MAX: usize = 64;
const TENURES_MAX: usize = 256;

/// The last server, or `nokv backup`, that has taken an address. Releases up to 0.6 do not write it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holder {
    pub host: String,
    /// Drawn when a server takes the address from another. Its restarts keep it.
    pub tenure: u64,
    /// It waits for the previous writer to unlock the directory.
    pub awaits_lock: bool,
    /// It has the [successor's lock](super::handover) while it waits.
    #[serde(default)]
    pub has_successor_lock: bool,
    /// It changes with each write, so a writer that stores no changes can show that it lives.
    pub unix_ms: u64,
    /// Drawn at a clean stop, and cleared at the next start.
    pub stop: Option<u64>,
    /// How far the backup had come at that stop. `None` in a directory, and in release 0.7.
    #[serde(default)]
    pub end_at_stop: Option<End>,
    /// The ids of the databases that have had the address, the present one first.
    pub databases: Vec<u64>,
    pub is_replica: bool,
    /// The address holds a checkpoint, and the tenure is nobody's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_checkpoint: bool,
    pub replication_ids: Vec<String>,
}

/// Where the changes of a history end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct End {
    #[serde(default)]
    pub history: u64,
    /// The number of the next file.
    pub files: u64,
    pub stored_ms: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Membership {
    /// As in the [`Holder`] that this database wrote last.
    pub tenure: u64,
    pub stop: Option<u64>,
    /// The database of the last writer that this one has shared a replication stream with.
    pub partner: Option<u64>,
    /// Its tenures and stops at other addresses, the latest last.
    #[serde(default)]
    others: Vec<(u64, Option<u64>)>,
}

impl Holder {
    /// The value of [`Holder::databases`] for the writer `own`. `last` is the database of the last base.
    pub fn databases_after(previous: Option<&Self>, own: u64, last: Option<u64>) -> Vec<u64> {
        let mut databases = vec![own];
        for earlier in previous.into_iter().flat_map(|holder| &holder.databases).chain(&last) {
            if !databases.contains(earlier) && databases.len() < DATABASES_MAX {
                databases.push(*earlier);
            }
        }
        databases
    }
}

impl Membership {
    pub fn load<V: Vfs>(db: &Db<V>) -> Self {
        records::load(db.engine().fs(), db.engine().dir(), MEMBERSHIP_FILE).unwrap_or_default()
    }

    /// Returns whether it has succeeded. If not, the next start may wait for the operator.
    pub fn save<V: Vfs>(&self, db: &Db<V>) -> bool {
        records::save(db, MEMBERSHIP_FILE, self)
    }

    /// Turns to the address whose record is `holder`.
    pub fn turn_to(&mut self, holder: Option<&Holder>) {
        let found = self.others.iter().position(|(tenure, _)| holder.is_some_and(|of| of.tenure == *tenure));
        if let Some(index) = found {
            let (tenure, stop) = self.others.remove(index);
            self.set_aside();
            self.tenure = tenure;
            self.stop = stop;
        }
    }

    /// Draws the tenure for an address that it takes. Unless it is an original, its earlier ones are not its
    /// own.
    pub fn draw_tenure(&mut self, origin: Origin) {
        self.set_aside();
        if origin != Origin::Original {
            self.others.clear();
        }
        self.tenure = random();
        self.stop = None;
    }

    fn set_aside(&mut self) {
        if self.tenure != 0 {
            self.others.push((self.tenure, self.stop));
            self.others.drain(..self.others.len().saturating_sub(TENURES_MAX));
        }
    }

    /// Draws the token of a clean stop. `None` if it cannot be kept: an unknown token shows a stale copy.
    pub fn draw_stop<V: Vfs>(&mut self, db: &Db<V>) -> Option<u64> {
        self.stop = Some(random());
        if self.save(db) { self.stop } else { None }
    }
}

impl<D: Vfs> Archive<D> {
    /// A damaged record counts as absent.
    pub(super) fn holder(&self) -> Result<Option<Holder>> {
        match self.read(&self.dir, HOLDER_FILE) {
            Err(error) if is_damage(&error) => Ok(None),
            read => read.map(|(holder, _)| Some(holder)),
        }
    }

    pub(super) fn set_holder(&self, holder: &Holder) -> Result<()> {
        write_file(
            &self.fs,
            &self.dir,
            HOLDER_FILE,
            &encode(Format::First, HOLDER_FILE.to_owned(), holder, &[]),
        )
    }

    /// Whether a server has stored later changes. They would continue that history, begin another one, or
    /// follow the last base.
    pub(super) fn has_changes_after(&self, end: End, bases: &[BaseName]) -> Result<bool> {
        let numbers = [end.files, 0, bases.last().map_or(0, |base| base.first_changes)];
        let shards = BTreeSet::from(numbers.map(|number| number / SHARD_RUN % SHARDS));
        // An earlier history may have the times of a clock that was ahead.
        let is_recent = |history: u64| history == end.history || history >> 32 > end.history >> 32;
        Ok(self
            .changes_in(shards)?
            .iter()
            .any(|(name, _)| is_recent(name.history) && name.to_ms > end.stored_ms))
    }

    /// The number of change files that follow `base`, in its own history or in one that has no base yet.
    pub(super) fn count_changes_after(&self, base: Option<BaseName>) -> Result<usize> {
        let histories = base.map_or(0, |base| base.history >> 32);
        let mut first_runs = vec![0, base.map_or(0, |base| base.first_changes / SHARD_RUN)];
        first_runs.dedup();
        let mut count = 0;
        for first in first_runs {
            for run in first..first + SHARDS {
                let mut changes = self.changes_in([run % SHARDS])?;
                changes.retain(|(name, _)| match base {
                    Some(base) if base.history == name.history => name.number >= base.first_changes,
                    _ => name.history >> 32 >= histories,
                });
                count += changes.len();
                if changes.iter().all(|(name, _)| name.number + 1 != (run + 1) * SHARD_RUN) {
                    break;
                }
            }
        }
        Ok(count)
    }
}

/// Names a database for people: its machine and its directory.
pub(super) fn host_of<V: Vfs>(db: &Db<V>) -> String {
    // Tests tear and count the stored bytes, which must be the same on every machine.
    if cfg!(test) {
        return db.engine().dir().to_owned();
    }
    let machine = nokv_db::origin::machine();
    let dir = db.engine().dir();
    format!("{machine}:{}", std::path::absolute(dir).unwrap_or_else(|_| dir.into()).display())
}
