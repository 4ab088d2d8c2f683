//! What a history says about its last writer, and what a database remembers about its part in that.

use std::collections::BTreeSet;

use nokv_db::origin::Origin;
use nokv_db::{Db, Result, Vfs};
use serde::{Deserialize, Serialize};

use super::chain::random;
use super::records;
use crate::files::{is_damage, write_file};
use crate::format::{Archive, BaseName, ChangesName, Format, SHARD_RUN, SHARDS, encode};

pub(crate) const HOLDER_FILE: &str = "WRITER";
const MEMBERSHIP_FILE: &str = "BACKUP-WRITER";
const DATABASES_MAX: usize = 64;
const TENURES_MAX: usize = 256;

/// The last server, or `nokv backup`, that has taken a history. Releases up to 0.6 do not write it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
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
    /// `nokv backup` has written last, so the notes of an earlier server prove nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_single: bool,
    /// The address holds a checkpoint, and the tenure is nobody's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_checkpoint: bool,
    pub replication_ids: Vec<String>,
}

/// Where the changes of a chain end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct End {
    #[serde(default, rename = "history")]
    pub chain: u64,
    /// The number of the next file.
    pub files: u64,
    pub stored_ms: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// As in the [`Holder`] that this database wrote last.
    pub tenure: u64,
    pub stop: Option<u64>,
    /// The database of the last writer that this one has shared a replication stream with.
    pub partner: Option<u64>,
    /// Its tenures and stops at other addresses, the latest last.
    #[serde(default)]
    others: Vec<(u64, Option<u64>)>,
    /// It has begun a history as a copy, and has not replaced its original since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
    /// The history that it was restored from, until it has a tenure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<String>,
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

    pub fn of_restore(history: &str) -> Self {
        Self { restored_from: Some(history.to_owned()), ..Self::default() }
    }

    /// Returns whether it has succeeded. If not, the next start may begin a separate history.
    pub fn save<V: Vfs>(&self, db: &Db<V>) -> bool {
        records::save(db, MEMBERSHIP_FILE, self)
    }

    /// `None` unless `tenure` is one of this database. A later one has a higher number.
    pub fn recency_of(&self, tenure: u64) -> Option<usize> {
        let all = self.others.iter().map(|(other, _)| *other).chain([self.tenure]);
        all.enumerate().filter(|(_, own)| *own == tenure && tenure != 0).map(|(index, _)| index).last()
    }

    /// Gives up the present tenure if `holder` has it.
    pub fn forget(&mut self, holder: Option<&Holder>) {
        if holder.is_some_and(|holder| holder.tenure == self.tenure) {
            self.tenure = 0;
        }
    }

    /// Turns to the history whose record is `holder`.
    pub fn turn_to(&mut self, holder: Option<&Holder>) {
        let found = self.others.iter().position(|(tenure, _)| holder.is_some_and(|of| of.tenure == *tenure));
        if let Some(index) = found {
            let (tenure, stop) = self.others.remove(index);
            self.set_aside();
            self.tenure = tenure;
            self.stop = stop;
        }
    }

    /// Draws the tenure for a history that it takes. Unless it is an original, its earlier ones are not its
    /// own.
    pub fn draw_tenure(&mut self, origin: Origin) {
        self.set_aside();
        if origin != Origin::Original {
            self.others.clear();
        }
        self.tenure = random();
        self.stop = None;
        self.restored_from = None;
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
    pub(crate) fn holder(&self) -> Result<Option<Holder>> {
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

    /// Whether a server has stored later changes. They would continue that chain, begin another one, or
    /// follow the last base.
    pub(super) fn has_changes_after(&self, end: End, bases: &[BaseName]) -> Result<bool> {
        let numbers = [end.files, 0, bases.last().map_or(0, |base| base.first_changes)];
        let shards = BTreeSet::from(numbers.map(|number| number / SHARD_RUN % SHARDS));
        // An earlier chain may have the times of a clock that was ahead.
        let is_recent = |chain: u64| chain == end.chain || chain >> 32 > end.chain >> 32;
        Ok(self
            .changes_in(shards)?
            .iter()
            .any(|(name, _)| is_recent(name.chain) && name.to_ms > end.stored_ms))
    }

    /// The change files that follow `base`, in its own chain or in one that has no base yet.
    pub(crate) fn changes_after(&self, base: Option<BaseName>) -> Result<Vec<ChangesName>> {
        let chains = base.map_or(0, |base| base.chain >> 32);
        let mut first_runs = vec![0, base.map_or(0, |base| base.first_changes / SHARD_RUN)];
        first_runs.dedup();
        let mut found = Vec::new();
        for first in first_runs {
            for run in first..first + SHARDS {
                let mut changes = self.changes_in([run % SHARDS])?;
                changes.retain(|(name, _)| match base {
                    Some(base) if base.chain == name.chain => name.number >= base.first_changes,
                    _ => name.chain >> 32 >= chains,
                });
                found.extend(changes.iter().map(|(name, _)| *name));
                if changes.iter().all(|(name, _)| name.number + 1 != (run + 1) * SHARD_RUN) {
                    break;
                }
            }
        }
        // Both searches may have passed the first shard.
        found.sort_unstable();
        found.dedup();
        Ok(found)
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
