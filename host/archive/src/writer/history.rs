//! Turns the log and the timeline into the change files of one history.

use nokv_db::{CfId, Db, Result, Seq, Vfs, WriteBatch};

use super::timeline::{State, Timeline};
use super::{FILE_BYTES, Target};
use crate::files::{create_dir, idle_interval_ms, is_damage};
use crate::format::{BaseName, Changes, ChangesName, Families, Mark, SHARD_RUN, encode};

/// How often new changes are stored.
const INTERVAL_MS: u64 = 1000;
/// The most of the WAL that is kept for an absent destination. The next open reads all of it.
pub(super) const RETAINED_BYTES: u64 = 1 << 30;

pub(super) struct History {
    pub(super) id: u64,
    /// The number of stored files.
    pub(super) files: u64,
    /// They are complete up to this time.
    pub(super) stored_ms: u64,
    /// Its newest complete base.
    pub(super) base: Option<BaseName>,
    pub(super) bytes_since_base: u64,
    /// The log lacks the next change.
    pub(super) is_cut_off: bool,
    /// The last file was full.
    is_behind: bool,
    /// The last operation and the last state that are in a file.
    seq: u64,
    state: Option<State>,
    /// A failed write may have taken effect, so it is repeated with the same name and content.
    unsent: Option<(ChangesName, Vec<u8>)>,
}

fn families_of(state: &State) -> Families {
    let mut all = Vec::from_iter((0..).take_while(|id| state.families.was_made(CfId(*id))).map(|_| None));
    state.families.iter().for_each(|(name, id)| all[id.0 as usize] = Some(name.to_owned()));
    all
}

impl History {
    /// It continues a base that ends at `seq`, and has the time `base_ms`.
    pub(super) const fn new(id: u64, seq: Seq, base_ms: u64) -> Self {
        Self {
            id,
            files: 0,
            stored_ms: base_ms - 1,
            base: None,
            bytes_since_base: 0,
            is_cut_off: false,
            is_behind: false,
            seq: seq.0,
            state: None,
            unsent: None,
        }
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.is_cut_off && self.unsent.is_none()
    }

    /// The time up to which every state is stored.
    pub(super) fn complete_ms(&self, timeline: &Timeline) -> u64 {
        let states = timeline.0.lock();
        if self.unsent.is_some() {
            self.stored_ms
        } else {
            states.waiting.front().map_or(states.seen_ms, |next| next.ms - 1)
        }
    }

    pub(super) fn is_due(&self, timeline: &Timeline) -> bool {
        let states = timeline.0.lock();
        let idle_ms = self
            .state
            .as_ref()
            .filter(|_| states.waiting.is_empty())
            .map_or(0, |state| states.seen_ms - state.ms);
        self.unsent.is_some()
            || self.is_behind
            || states.seen_ms >= self.stored_ms + idle_interval_ms(idle_ms).max(INTERVAL_MS)
    }

    /// Stores one file.
    pub(super) fn store<D: Vfs, V: Vfs>(
        &mut self,
        target: &mut Target<D, V>,
        timeline: &Timeline,
    ) -> Result<()> {
        if self.unsent.is_none() {
            self.unsent = Some(self.next_file(&target.db, timeline)?);
            target.db.engine().retain_changes(Seq(self.seq), RETAINED_BYTES);
        }
        let Some((name, bytes)) = &self.unsent else { return Ok(()) };
        let dir = target.archive.shard_dir(name.shard());
        if name.number.is_multiple_of(SHARD_RUN) {
            create_dir(&target.archive.fs, &dir)?;
        }
        target.write(&dir, &name.file(), bytes)?;
        (self.files, self.stored_ms) = (self.files + 1, name.to_ms);
        self.unsent = None;
        Ok(())
    }

    fn next_file<V: Vfs>(&mut self, db: &Db<V>, timeline: &Timeline) -> Result<(ChangesName, Vec<u8>)> {
        let (since, until) = (self.seq, timeline.0.lock().waiting.back().map_or(self.seq, |state| state.seq));
        let ops = match db.engine().read_changes(Seq(since), Seq(until), FILE_BYTES) {
            Err(error) if is_damage(&error) => {
                tracing::warn!(%error, "the backup cannot read the log");
                WriteBatch::new()
            }
            ops => ops?,
        };
        self.seq += ops.len() as u64;
        self.bytes_since_base += ops.bytes() as u64;
        self.is_behind = self.seq < until;
        self.is_cut_off |= self.is_behind && ops.bytes() < FILE_BYTES;
        let mut states = Vec::from_iter(self.state.take());
        {
            let waiting = &mut timeline.0.lock().waiting;
            states.extend(waiting.drain(..waiting.partition_point(|state| state.seq <= self.seq)));
        }
        let mut header = Changes { since, marks: Vec::new(), families: Vec::new() };
        for same in states.chunk_by(|a, b| std::sync::Arc::ptr_eq(&a.families, &b.families)) {
            header.marks.extend(same.iter().map(|state| Mark {
                ms: state.ms,
                seq: state.seq,
                families: header.families.len(),
            }));
            header.families.push(families_of(&same[0]));
        }
        self.state = states.pop();
        let name = ChangesName {
            history: self.id,
            number: self.files,
            from_ms: self.stored_ms,
            to_ms: self.complete_ms(timeline),
            has_base: self.base.is_some(),
        };
        Ok((name, encode(name.file(), &header, ops.encoded())))
    }
}
