//! Turns the log and the timeline into the change files of one history.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. note the names and headers of the next files in the database's directory | the next start builds the same files |
//! | b. upload them | the same; it skips those that have arrived |
//! | c. release their part of the log | as after b |
//!
//! So the database knows every file that its log can have produced. Any other one is of a copy, and ends the history.

use std::hash::{BuildHasher, RandomState};

use nokv_core::engine::backup_notes::RETAINED_BYTES;
use nokv_core::vfs::join;
use nokv_db::{Db, Result, Seq, Vfs, WriteBatch};
use serde::{Deserialize, Serialize};

use super::records::{Destination, to_json};
use super::timeline::{Position, States, Timeline};
use super::{FILE_BYTES, Target, UPLOADS_MAX};
use crate::catalog::plan_of;
use crate::files::{create_dir, is_damage, missing};
use crate::format::{Archive, BaseName, Changes, ChangesName, Families, Mark, SHARD_RUN, encode};

/// How often new changes are stored.
const INTERVAL_MS: u64 = 1000;
/// An idle database records its time once soon after the last change, and then rarely.
const FIRST_IDLE_MS: u64 = 3000;
const IDLE_MS: u64 = 60_000;
pub(super) const LOG_LACKS_WRITES: &str = "the log lacks some writes";

#[derive(Serialize, Deserialize)]
pub(super) struct History {
    pub(super) id: u64,
    destination: Destination,
    /// The number of the next file.
    pub(super) files: u64,
    /// The stored ones are complete up to this time.
    pub(super) stored_ms: u64,
    pub(super) bytes_since_base: u64,
    /// The last operation and the last state that are in a file, and the writer of that file.
    seq: u64,
    state: Option<(Mark, Families)>,
    last_writer: u64,
    /// A failed write may have taken effect, so it is repeated with the same name and content.
    unsent: Vec<Unsent>,
    #[serde(skip, default = "random")]
    writer: u64,
    /// Its newest complete base.
    #[serde(skip)]
    pub(super) base: Option<BaseName>,
    /// Why no later change can be stored.
    #[serde(skip)]
    cut: Option<&'static str>,
    /// The last files have not reached the present.
    #[serde(skip)]
    pub(super) is_behind: bool,
    /// The last file had no new state.
    #[serde(skip)]
    is_idle: bool,
}

#[derive(Serialize, Deserialize)]
struct Unsent {
    name: ChangesName,
    header: Changes,
    /// Its last operation.
    until: u64,
    #[serde(skip)]
    bytes: Vec<u8>,
}

pub(super) fn random() -> u64 {
    RandomState::new().hash_one(0)
}

pub(super) fn read_log<V: Vfs>(db: &Db<V>, since: u64, until: u64) -> Result<WriteBatch> {
    match db.engine().read_changes(Seq(since), Seq(until), FILE_BYTES) {
        Err(error) if is_damage(&error) => {
            tracing::warn!(%error, "the backup cannot read the log");
            Ok(WriteBatch::new())
        }
        ops => ops,
    }
}

impl History {
    /// It continues a base that ends at `seq`, and has the time `base_ms`.
    pub(super) fn new(id: u64, destination: Destination, seq: Seq, base_ms: u64) -> Self {
        Self {
            id,
            destination,
            files: 0,
            stored_ms: base_ms - 1,
            bytes_since_base: 0,
            seq: seq.0,
            state: None,
            last_writer: 0,
            unsent: Vec::new(),
            writer: random(),
            base: None,
            cut: None,
            is_behind: false,
            is_idle: false,
        }
    }

    /// The history in the timeline's position. It has ended unless the archive ends there too.
    pub(super) fn resume<D: Vfs, V: Vfs>(
        target: &Target<D, V>,
        timeline: &Timeline,
        bases: &[BaseName],
    ) -> Result<Option<Self>> {
        let noted = timeline
            .0
            .lock()
            .position
            .as_ref()
            .and_then(|at| serde_json::from_slice::<Self>(&at.history).ok());
        let Some(mut own) = noted else { return Ok(None) };
        own.cut = own.reconcile(target, bases)?;
        match own.cut {
            None => own.base = bases.last().copied().filter(|base| base.history == own.id),
            Some(_) => own.unsent.clear(),
        }
        Ok(Some(own))
    }

    /// Builds the unsent files that have not arrived. Returns why the history cannot continue.
    fn reconcile<D: Vfs, V: Vfs>(
        &mut self,
        target: &Target<D, V>,
        bases: &[BaseName],
    ) -> Result<Option<&'static str>> {
        if self.destination != target.destination {
            return Ok(Some("its address or its encryption keys have changed"));
        }
        let first = self.files - self.unsent.len() as u64;
        let stored = target
            .archive
            .changes_around(self.id, first.saturating_sub(1)..=self.files + UPLOADS_MAX as u64)?;
        let stored = || stored.iter().map(|(name, _)| *name);
        let noted_ms =
            self.unsent.last().map_or(self.stored_ms + 1, |last| last.name.to_ms.max(self.stored_ms + 1));
        if stored().any(|name| name.number >= first && self.unsent.iter().all(|own| own.name != name))
            || bases.last().is_some_and(|base| base.history != self.id && base.history >> 32 >= self.id >> 32)
            || bases.iter().any(|base| base.history == self.id && base.unix_ms > noted_ms)
        {
            return Ok(Some("it has files of nokv backup, or of another copy of the database"));
        } else if first > 0
            && !stored()
                .any(|name| name.number == first || (name.number, name.to_ms) == (first - 1, self.stored_ms))
        {
            return Ok(Some("its last files are missing"));
        }
        // The destination may have lost power too.
        match stored().next_back().map(|last| target.archive.read_changes(last)).transpose() {
            Err(error) if is_damage(&error) => return Ok(Some("its last file is damaged")),
            read => drop(read?),
        }
        for file in self.unsent.iter_mut().filter(|own| stored().all(|name| own.name != name)) {
            let ops = read_log(&target.db, file.header.since, file.until)?;
            if file.header.since + ops.len() as u64 != file.until {
                return Ok(Some(LOG_LACKS_WRITES));
            }
            file.bytes = encode(file.name.file(), &file.header, ops.encoded());
        }
        self.is_behind = true;
        Ok(None)
    }

    /// Step a.
    pub(super) fn save<V: Vfs>(&self, db: &Db<V>, states: &mut States) {
        let seqs = (self.unsent.first().map_or(self.seq, |first| first.header.since), self.seq);
        states.position = Some(Position { seqs, history: to_json(self) });
        states.save(db);
    }

    /// Why the history has ended, once it has stored all that it can.
    pub(super) fn end(&self, timeline: &Timeline) -> Option<&'static str> {
        let states = timeline.0.lock();
        self.cut
            .or(states.end.filter(|_| self.stored_ms >= states.seen_ms))
            .filter(|_| self.unsent.is_empty())
    }

    /// The time up to which every state is stored.
    pub(super) fn complete_ms(&self, states: &States) -> u64 {
        if self.unsent.is_empty() && self.cut.is_none() {
            states.waiting.front().map_or(states.seen_ms, |next| next.ms - 1)
        } else {
            self.stored_ms
        }
    }

    pub(super) fn is_due(&self, timeline: &Timeline) -> bool {
        let states = timeline.0.lock();
        let interval_ms = match (states.waiting.is_empty(), self.is_idle) {
            (false, _) => INTERVAL_MS,
            (true, false) => FIRST_IDLE_MS,
            (true, true) => IDLE_MS,
        };
        !self.unsent.is_empty()
            || self.is_behind
            || states.end.is_some()
            || states.seen_ms >= self.stored_ms + interval_ms
    }

    /// Stores the next files.
    pub(super) fn store<D: Vfs, V: Vfs>(
        &mut self,
        target: &mut Target<D, V>,
        timeline: &Timeline,
    ) -> Result<()> {
        if self.unsent.is_empty() {
            self.build(target, timeline)?;
        }
        let mut files = Vec::new();
        for Unsent { name, bytes, .. } in &self.unsent {
            let dir = target.archive.shard_dir(name.shard());
            if name.number.is_multiple_of(SHARD_RUN) {
                create_dir(&target.archive.fs, &dir)?;
            }
            if bytes.is_empty() {
                // The last process may have died before its name was durable.
                crate::files::sync_dir(&target.archive.fs, &dir)?;
            } else {
                files.push((dir, name.file(), &bytes[..]));
            }
        }
        target.write(&files)?;
        self.stored_ms = self.unsent.drain(..).map(|file| file.name.to_ms).fold(self.stored_ms, u64::max);
        target.db.engine().retain_changes(Seq(self.seq), RETAINED_BYTES);
        Ok(())
    }

    fn build<D: Vfs, V: Vfs>(&mut self, target: &Target<D, V>, timeline: &Timeline) -> Result<()> {
        let until = timeline.0.lock().waiting.back().map_or(self.seq, |state| state.seq);
        let (mut bodies, mut seq) = (Vec::<WriteBatch>::new(), self.seq);
        while bodies.len() < target.uploads
            && bodies.last().is_none_or(|last| seq < until && last.bytes() >= FILE_BYTES)
        {
            let ops = read_log(&target.db, seq, until)?;
            seq += ops.len() as u64;
            bodies.push(ops);
        }
        self.is_behind = seq < until || bodies.len() > 1;
        let is_cut = seq < until && bodies.len() == 1 && bodies[0].bytes() < FILE_BYTES;
        {
            let states = &mut *timeline.0.lock();
            bodies.iter().for_each(|ops| self.add_file(ops, states));
            // ORDER: no file reaches the destination before the database knows of it.
            self.save(&target.db, states);
        }
        self.cut = is_cut.then_some(LOG_LACKS_WRITES);
        for (file, ops) in self.unsent.iter_mut().zip(bodies) {
            file.bytes = encode(file.name.file(), &file.header, ops.encoded());
        }
        Ok(())
    }

    fn add_file(&mut self, ops: &WriteBatch, states: &mut States) {
        let writers = (std::mem::replace(&mut self.last_writer, self.writer), self.writer);
        let (marks, families) = self.state.clone().into_iter().unzip();
        let mut header = Changes { since: self.seq, marks, families, writers };
        self.seq += ops.len() as u64;
        self.bytes_since_base += ops.bytes() as u64;
        let (from_ms, to_ms) = match self.unsent.last() {
            // It may arrive before its predecessor, so it promises nothing.
            Some(previous) => (previous.name.to_ms, previous.name.to_ms),
            None => {
                self.is_idle = states.waiting.is_empty();
                for state in
                    states.waiting.drain(..states.waiting.partition_point(|state| state.seq <= self.seq))
                {
                    if header.families.last() != Some(&state.families) {
                        header.families.push(Families::clone(&state.families));
                    }
                    header.marks.push(Mark {
                        ms: state.ms,
                        seq: state.seq,
                        families: header.families.len() - 1,
                    });
                }
                self.state = header
                    .marks
                    .last()
                    .map(|mark| Mark { families: 0, ..*mark })
                    .zip(header.families.last().cloned());
                (self.stored_ms, self.complete_ms(states))
            }
        };
        let name = ChangesName {
            history: self.id,
            number: self.files,
            from_ms,
            to_ms,
            has_base: self.base.is_some(),
        };
        self.files += 1;
        self.unsent.push(Unsent { name, header, until: self.seq, bytes: Vec::new() });
    }

    /// Asks the planner whether the listings have all files of the last stored moment. Returns the size of `base`.
    pub(super) fn check(&mut self, archive: &Archive<impl Vfs>, base: BaseName) -> Result<u64> {
        let changes =
            archive.changes_around(self.id, base.first_changes..=self.files + UPLOADS_MAX as u64)?;
        if changes.last().is_some_and(|(name, _)| name.number >= self.files) {
            self.cut = Some("another server has written to it");
        }
        let lost = || missing("find all changes in", join(&archive.dir, "changes"));
        plan_of(&[base], &changes).route(self.stored_ms.max(base.unix_ms)).ok_or_else(lost)?;
        archive.read_whole_base(base).map(|(base, _)| base.bytes())
    }
}
