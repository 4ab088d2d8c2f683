//! Turns the log and the timeline into the change files of one chain.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. note the names and headers of the next files in the database's directory | the next start builds the same files |
//! | b. upload them | the same; it skips those that have arrived |
//! | c. release their part of the log | as after b |
//!
//! So the database knows every file that its log can have produced. Any other one is of a copy, and ends the
//! chain.

use nokv_core::engine::backup_notes::RETAINED_BYTES;
use nokv_core::vfs::join;
use nokv_db::{Db, Kind, Result, Seq, Vfs, WriteBatch};
use serde::{Deserialize, Serialize};

use super::holder::host_of;
use super::records::{Destination, to_json};
use super::renewals::Renewals;
use super::target::taken;
use super::timeline::{Position, States, Timeline};
use super::{FILE_BYTES, Target, UPLOADS_MAX};
use crate::catalog::{longest_branches, plan_of};
use crate::files::{create_dir, is_damage, missing};
use crate::format::{
    Archive, Author, BaseName, Changes, ChangesName, Families, Format, Mark, SHARD_RUN, encode,
};

/// How often new changes are stored.
const INTERVAL_MS: u64 = 1000;
/// An idle database records its time once soon after the last change, and then rarely.
const FIRST_IDLE_MS: u64 = 3000;
const IDLE_MS: u64 = 60_000;
/// A smaller backlog is not worth a gap, and neither is one that is uploaded in this time.
const BACKLOG_BYTES_MIN: u64 = 16 * FILE_BYTES as u64;
const CATCH_UP_MS: u64 = 20_000;
pub(super) const LOG_LACKS_WRITES: &str = "the log lacks some writes";

#[derive(Serialize, Deserialize)]
pub(super) struct Chain {
    pub(super) id: u64,
    destination: Destination,
    /// The number of the next file.
    pub(super) files: u64,
    /// The stored ones are complete up to this time.
    pub(super) stored_ms: u64,
    pub(super) bytes_since_base: u64,
    /// The last operation and the last state that are in a file, and the id of that file.
    seq: u64,
    state: Option<(Mark, Families)>,
    pub(super) last_writer: u64,
    /// That of the last file.
    #[serde(default)]
    author: Option<Author>,
    /// A failed write may have taken effect, so it is repeated with the same name and content.
    unsent: Vec<Unsent>,
    #[serde(skip, default = "random")]
    writer: u64,
    #[serde(skip)]
    renewals: Renewals,
    /// Its newest complete base.
    #[serde(skip)]
    pub(super) base: Option<BaseName>,
    /// Why no later change can be stored.
    #[serde(skip)]
    cut: Option<&'static str>,
    /// The last files have not reached the present.
    #[serde(skip)]
    pub(super) is_behind: bool,
    #[serde(skip)]
    behind_since_ms: Option<u64>,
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
    /// A bit for each operation that has no value. The engine knows them only until it stops.
    #[serde(default)]
    kept_values: Vec<u64>,
    #[serde(skip)]
    bytes: Vec<u8>,
}

impl Unsent {
    fn keeps_value(&self, seq: Seq) -> bool {
        let index = (seq.0 - self.header.since - 1) as usize;
        self.kept_values.get(index / 64).is_some_and(|bits| (bits >> (index % 64)) & 1 == 1)
    }

    fn encode(&mut self, ops: &WriteBatch) {
        let format = if self.kept_values.is_empty() { Format::First } else { Format::KeptValues };
        self.bytes = encode(format, self.name.file(), &self.header, ops.encoded());
    }
}

fn kept_values(ops: &WriteBatch) -> Vec<u64> {
    let mut bits = Vec::new();
    for (index, _) in ops.iter().enumerate().filter(|(_, op)| op.kind == Kind::Pointer) {
        bits.resize(index / 64 + 1, 0);
        bits[index / 64] |= 1 << (index % 64);
    }
    bits
}

#[cfg(not(test))]
pub(crate) fn random() -> u64 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0)
}

#[cfg(test)]
pub(crate) use crate::tests::random;

pub(super) fn read_log<V: Vfs>(db: &Db<V>, since: u64, until: u64) -> Result<WriteBatch> {
    read_log_omitting(db, since, until, &|seq, pointer| db.engine().keeps_value(seq, pointer))
}

fn read_log_omitting<V: Vfs>(
    db: &Db<V>,
    since: u64,
    until: u64,
    omits: &dyn Fn(Seq, &[u8]) -> bool,
) -> Result<WriteBatch> {
    match db.engine().read_changes_omitting(Seq(since), Seq(until), FILE_BYTES, omits) {
        Err(error) if is_damage(&error) => {
            tracing::warn!(%error, "the backup cannot read the log");
            Ok(WriteBatch::new())
        }
        ops => ops,
    }
}

impl Chain {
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
            author: None,
            unsent: Vec::new(),
            writer: random(),
            renewals: Renewals::default(),
            base: None,
            cut: None,
            is_behind: false,
            behind_since_ms: None,
            is_idle: false,
        }
    }

    /// The chain in the timeline's position. It has ended unless the archive ends there too.
    pub(super) fn resume<D: Vfs, V: Vfs>(
        target: &Target<D, V>,
        timeline: &Timeline,
        bases: &[BaseName],
    ) -> Result<Option<Self>> {
        let Some(mut own) = Self::noted(timeline) else { return Ok(None) };
        own.renewals = Renewals::resume(&target.db);
        own.cut = own.reconcile(target, bases)?;
        match own.cut {
            None => own.base = bases.last().copied().filter(|base| base.chain == own.id),
            Some(_) => own.unsent.clear(),
        }
        Ok(Some(own))
    }

    pub(super) fn noted(timeline: &Timeline) -> Option<Self> {
        serde_json::from_slice(&timeline.0.lock().position.as_ref()?.chain).ok()
    }

    /// The number of the first file that may not have arrived.
    const fn first_unsent(&self) -> u64 {
        self.files - self.unsent.len() as u64
    }

    fn list_end(&self, archive: &Archive<impl Vfs>) -> Result<Vec<(ChangesName, u64)>> {
        archive
            .changes_around(self.id, self.first_unsent().saturating_sub(1)..=self.files + UPLOADS_MAX as u64)
    }

    /// Whether another server has stored something after this one. `changes` include the end of this chain.
    fn is_overtaken(&self, bases: &[BaseName], changes: &[(ChangesName, u64)]) -> bool {
        let noted_ms = self.unsent.iter().map(|file| file.name.to_ms).fold(self.stored_ms + 1, u64::max);
        let is_foreign = |name: &ChangesName| match name.chain == self.id {
            true => name.number >= self.first_unsent() && self.unsent.iter().all(|own| own.name != *name),
            false => name.chain >> 32 > self.id >> 32 && name.to_ms > noted_ms,
        };
        changes.iter().any(|(name, _)| is_foreign(name))
            || bases.last().is_some_and(|base| base.chain != self.id && base.chain >> 32 >= self.id >> 32)
            || bases.iter().any(|base| base.chain == self.id && base.unix_ms > noted_ms)
    }

    pub(super) fn is_at(&self, archive: &Archive<impl Vfs>) -> bool {
        self.destination.address == archive.dir
    }

    /// Whether the archive ends with this chain. It takes no lock.
    pub(super) fn is_latest(&self, archive: &Archive<impl Vfs>, bases: &[BaseName]) -> Result<bool> {
        if !self.is_at(archive) {
            return Ok(false);
        }
        // Every chain begins in the first shard.
        let changes = [self.list_end(archive)?, archive.changes_in([0])?].concat();
        Ok(!self.is_overtaken(bases, &changes))
    }

    /// Fails if the chain has gone on elsewhere under the same lock, as before a machine was reverted with
    /// its memory. Returns whether its last file is there.
    pub(super) fn check_end(&self, archive: &Archive<impl Vfs>) -> Result<bool> {
        let changes = self.list_end(archive)?;
        if self.is_overtaken(&[], &changes) {
            return Err(taken(&archive.dir));
        }
        Ok(self.first_unsent() == 0 || changes.iter().any(|(name, _)| name.number + 1 == self.first_unsent()))
    }

    /// Ends the chain if a base would reach the present sooner than its changes.
    fn end_if_far_behind<V: Vfs>(&mut self, db: &Db<V>, timeline: &Timeline) {
        let now_ms = db.engine().monotonic_ns() / 1_000_000;
        self.behind_since_ms = self.is_behind.then(|| self.behind_since_ms.unwrap_or(now_ms));
        let Some(oldest) = timeline.0.lock().waiting.front().cloned() else { return };
        let backlog_bytes = db.engine().written_bytes() - oldest.written_bytes;
        let base_bytes =
            || db.engine().view().tables.file_bytes() + db.engine().value_log_live().values().sum::<u64>();
        if self.base.is_some()
            && self.behind_since_ms.is_some_and(|since_ms| now_ms - since_ms > CATCH_UP_MS)
            && backlog_bytes > BACKLOG_BYTES_MIN
            && backlog_bytes > base_bytes()
        {
            self.cut = Some("the changes that wait are larger than a base");
        }
    }

    /// Builds the unsent files that have not arrived. Returns why the chain cannot continue.
    fn reconcile<D: Vfs, V: Vfs>(
        &mut self,
        target: &Target<D, V>,
        bases: &[BaseName],
    ) -> Result<Option<&'static str>> {
        if self.destination != target.destination {
            return Ok(Some("its address or its encryption keys have changed"));
        }

        let first = self.first_unsent();
        let end = self.list_end(&target.archive)?;
        let stored = || end.iter().map(|(name, _)| *name);
        if self.is_overtaken(bases, &end) {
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
            let ops = read_log_omitting(&target.db, file.header.since, file.until, &|seq, _| {
                file.keeps_value(seq)
            })?;
            if file.header.since + ops.len() as u64 != file.until {
                return Ok(Some(LOG_LACKS_WRITES));
            }
            file.encode(&ops);
        }

        self.is_behind = true;
        Ok(None)
    }

    /// Step a.
    pub(super) fn save<V: Vfs>(&self, db: &Db<V>, states: &mut States) {
        let seqs = (self.unsent.first().map_or(self.seq, |first| first.header.since), self.seq);
        states.position = Some(Position { seqs, chain: to_json(self) });
        states.save(db);
    }

    /// Why the chain has ended, once it has stored all that it can.
    pub(super) fn end(&self, timeline: &Timeline) -> Option<&'static str> {
        let states = timeline.0.lock();
        // These files are already noted (step a), so the chain lasts until they are uploaded.
        if !self.unsent.is_empty() {
            return None;
        }
        let timeline_end = if self.stored_ms >= states.seen_ms { states.end } else { None };
        self.cut.or(timeline_end)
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
        // After a failed upload, send the same files again: some may have arrived under their noted names.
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
        // ORDER: step c. Until the upload is complete, a restart needs the log to build the files again.
        target.db.engine().retain_changes(Seq(self.seq), RETAINED_BYTES);
        self.end_if_far_behind(&target.db, timeline);
        Ok(())
    }

    fn build<D: Vfs, V: Vfs>(&mut self, target: &Target<D, V>, timeline: &Timeline) -> Result<()> {
        debug_assert!(self.unsent.is_empty(), "noted files are uploaded before the next ones are built");
        let until = timeline.0.lock().waiting.back().map_or(self.seq, |state| state.seq);
        let mut bodies = Vec::<WriteBatch>::new();
        let mut seq = self.seq;
        while bodies.len() < target.window.files
            && bodies.last().is_none_or(|last| seq < until && last.bytes() >= FILE_BYTES)
        {
            let keeps_value = |seq, pointer: &[u8]| self.renewals.keeps_value(&target.db, seq, pointer);
            let ops = read_log_omitting(&target.db, seq, until, &keeps_value)?;
            seq += ops.len() as u64;
            bodies.push(ops);
        }

        self.is_behind = seq < until || bodies.len() > 1;
        // The read stopped before `until` although the file had space, so the log lacks the next write.
        let is_cut = seq < until && bodies.len() == 1 && bodies[0].bytes() < FILE_BYTES;

        // The chain may have begun on another machine, or in another directory.
        let host = host_of(&target.db);
        if self.author.as_ref().is_none_or(|author| author.host != host) {
            self.author = Some(Author { host, first_file: self.files });
        }

        {
            let states = &mut *timeline.0.lock();
            bodies.iter().for_each(|ops| self.add_file(ops, states));
            // ORDER: no file reaches the destination before the database knows of it.
            self.save(&target.db, states);
        }

        self.cut = is_cut.then_some(LOG_LACKS_WRITES);
        debug_assert_eq!(self.unsent.len(), bodies.len(), "each body has a noted file (step a)");
        for (file, ops) in self.unsent.iter_mut().zip(bodies) {
            file.encode(&ops);
        }
        Ok(())
    }

    fn add_file(&mut self, ops: &WriteBatch, states: &mut States) {
        // A reverted machine can repeat a file's name and its random numbers, but then not with other
        // operations.
        let id = xxhash_rust::xxh3::xxh3_64_with_seed(ops.encoded(), self.writer ^ self.last_writer);
        let writers = (std::mem::replace(&mut self.last_writer, id), id);

        let (marks, families) = self.state.clone().into_iter().unzip();
        let mut header = Changes { since: self.seq, marks, families, writers, author: self.author.clone() };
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

                // The next file begins with this state, so its families are the first of that file's list.
                self.state = header
                    .marks
                    .last()
                    .map(|mark| Mark { families: 0, ..*mark })
                    .zip(header.families.last().cloned());
                (self.stored_ms, self.complete_ms(states))
            }
        };

        let name =
            ChangesName { chain: self.id, number: self.files, from_ms, to_ms, has_base: self.base.is_some() };
        self.files += 1;
        self.unsent.push(Unsent {
            name,
            header,
            until: self.seq,
            kept_values: kept_values(ops),
            bytes: Vec::new(),
        });
    }

    /// Asks the planner whether the listings have all files of the last stored moment. Returns the size of
    /// `base`.
    pub(super) fn check(
        &self,
        archive: &Archive<impl Vfs>,
        base: BaseName,
        bases: &[BaseName],
    ) -> Result<u64> {
        let changes =
            archive.changes_around(self.id, base.first_changes..=self.files + UPLOADS_MAX as u64)?;
        if self.is_overtaken(bases, &changes) {
            return Err(taken(&archive.dir));
        }
        let changes = longest_branches(&changes);
        let lost = || missing("find all changes in", join(&archive.dir, "changes"));
        plan_of(&[base], &changes).route(self.stored_ms.max(base.unix_ms)).ok_or_else(lost)?;
        archive.read_whole_base(base).map(|(base, _)| base.bytes())
    }
}
