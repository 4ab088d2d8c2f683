//! Records which state the database had at which time, because the log has no times. It never waits for the
//! destination, so the moments of an outage can be restored too.
//!
//! The states that are not stored yet also go to the engine's [notes](backup_notes), behind the chain's
//! position. Any prefix of that file is true, so appends are synced only now and then.

use std::collections::VecDeque;
use std::sync::Arc;

use nokv_core::engine::backup_notes::{self, NOTES_FILE};
use nokv_core::formats::redis::{FAMILY_EXPIRIES, FAMILY_SYSTEM, SPACES, SYSTEM_LOAD, expiry_key};
use nokv_core::sync::Mutex;
use nokv_core::vfs::{IoResult, OpenMode, VfsFile, join};
use nokv_db::{CfId, Db, Error, IterOptions, Result, Vfs};
use serde::{Deserialize, Serialize};

use super::chain::{LOG_LACKS_WRITES, read_log};
use super::records::to_json;
use crate::files::write_file;
use crate::format::Families;

/// With this many states waiting, one is recorded each second.
const DENSE_STATES_MAX: usize = 600;
/// More end the chain.
const STATES_MAX: usize = 100_000;
/// A noted state is synced after this time.
const UNSYNCED_MS_MAX: u64 = 2000;
const PAUSE_MS: u64 = 2000;
/// A larger step of the clock ends the chain.
const STEP_BACK_MS_MAX: u64 = 1000;
pub(super) const STEP_AHEAD_MS_MAX: u64 = 60_000;
/// A longer stop cannot be told from a wrong clock.
const DOWNTIME_MS_MAX: u64 = 7 * 86_400_000;

#[derive(Clone)]
pub(super) struct State {
    pub(super) ms: u64,
    pub(super) seq: u64,
    pub(super) families: Arc<Families>,
    /// What this process had written by then.
    pub(super) written_bytes: u64,
}

/// A state in the notes. It names its families only if they have changed.
#[derive(Serialize, Deserialize)]
struct Note<F>(u64, Option<F>);

/// How far a chain has come.
pub(super) struct Position {
    /// The last operation that is known to be stored, and the last one that may be.
    pub(super) seqs: (u64, u64),
    pub(super) chain: Vec<u8>,
}

#[derive(Default)]
pub(super) struct States {
    /// Those that are not in a file yet. Their times increase strictly.
    pub(super) waiting: VecDeque<State>,
    last: Option<State>,
    /// The time of the last sample.
    pub(super) seen_ms: u64,
    /// The wall clock minus the monotonic clock at that time.
    offset_ms: Option<i64>,
    /// Two samples were far apart, as around a snapshot of the machine. The writer resets it.
    pub(super) has_paused: bool,
    /// How long the database seems to have been closed.
    pub(super) downtime_ms: u64,
    /// Why the chain ends at `seen_ms`.
    pub(super) end: Option<&'static str>,
    pub(super) position: Option<Position>,
    /// The length of the notes, while they are complete.
    noted_bytes: Option<u64>,
    /// The time of the first state that is not synced.
    unsynced_ms: Option<u64>,
}

/// A handle that any thread can use. The default one continues no chain.
#[derive(Clone, Default)]
pub struct Timeline(pub(super) Arc<Mutex<States>>);

pub(super) fn clock_offset_ms<V: Vfs>(db: &Db<V>) -> i64 {
    db.engine().wall_ms() as i64 - (db.engine().monotonic_ns() / 1_000_000) as i64
}

/// The database's last write and its families; `None` while it holds a part of a Redis dump.
pub(super) fn present<V: Vfs>(db: &Db<V>) -> Result<Option<(u64, Families)>> {
    let (families, snapshot) = loop {
        let families = db.engine().families();
        let snapshot = db.snapshot()?;
        if Arc::ptr_eq(&families, &db.engine().families()) {
            break (families, snapshot);
        }
    };
    if let Some(cf) = db.cf(FAMILY_SYSTEM)
        && db.expiry_of_in(snapshot.read_mode(), cf, SYSTEM_LOAD)?.is_some()
    {
        return Ok(None);
    }
    let mut all = Vec::from_iter((0..).take_while(|id| families.was_made(CfId(*id))).map(|_| None));
    for (name, id) in families.iter() {
        all[id.0 as usize] = Some(name.to_owned());
    }
    Ok(Some((snapshot.seq().0, all)))
}

/// A Redis server deletes expired keys through the log. The compactions of other programs drop them without a
/// trace.
fn may_have_lost_expired_keys<V: Vfs>(db: &Db<V>) -> Result<bool> {
    let Some(cf) = db.cf(FAMILY_EXPIRIES) else { return Ok(false) };
    let kept_from_ms = db.engine().expiry_cut_ms().saturating_add(1);
    for space in 0..SPACES as u8 {
        let due = IterOptions {
            cf,
            lower: Some(vec![space]),
            upper: Some(expiry_key(space, kept_from_ms, &[])),
            ..IterOptions::default()
        };
        if db.iter(due)?.next().transpose()?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

const LOADING: &str = "a dump or a full sync is loading";

impl Timeline {
    /// Goes on where the last process has stopped. Call it right after the open.
    pub fn resume<V: Vfs>(db: &Db<V>) -> Result<Self> {
        // A load only ends the chain: see `present`.
        db.allow_partial();
        let mut states = States::decode(&db.engine().claim_backup()?).unwrap_or_default();
        if let Some(position) = &states.position {
            let noted = states.waiting.back().map_or(position.seqs.1, |state| state.seq);
            states.downtime_ms = db.engine().wall_ms().saturating_sub(states.seen_ms);
            if states.downtime_ms > DOWNTIME_MS_MAX {
                states.end = Some("the server was stopped for more than a week");
            } else if noted < db.published_seq().0
                // On a full disk the log is not open yet. Its first upload then finds any gap.
                && db.engine().batch_log().is_some()
                && !read_log(db, noted, db.published_seq().0).is_ok_and(|ops| !ops.is_empty())
            {
                states.end = Some(LOG_LACKS_WRITES);
            } else if may_have_lost_expired_keys(db)? {
                states.end = Some("another program may have dropped expired keys");
            }
        }
        states.save(db);
        states.sample(db);
        Ok(Self(Arc::new(Mutex::new(states))))
    }

    /// What the database has noted, for a look only.
    pub(super) fn noted<V: Vfs>(db: &Db<V>) -> Result<Self> {
        let notes = backup_notes::read(db.engine().fs(), db.engine().dir(), NOTES_FILE)?;
        Ok(Self(Arc::new(Mutex::new(States::decode(&notes).unwrap_or_default()))))
    }

    /// Ends the chain, and releases the log that was kept for it.
    pub(super) fn abandon<V: Vfs>(&self, db: &Db<V>, cause: &'static str) {
        let states = &mut *self.0.lock();
        if states.position.is_some() {
            states.drop_notes(db, None);
        }
        *states = States { end: Some(cause), downtime_ms: states.downtime_ms, ..States::default() };
        db.engine().retain_changes(nokv_db::Seq::MAX, 0);
    }

    /// A restore is as exact as these calls are frequent.
    pub fn sample<V: Vfs>(&self, db: &Db<V>) {
        let states = &mut *self.0.lock();
        let pause_ms = if states.waiting.len() < DENSE_STATES_MAX { 1 } else { 1000 };
        if !(states.seen_ms.saturating_sub(STEP_BACK_MS_MAX)..states.seen_ms + pause_ms)
            .contains(&db.engine().wall_ms())
        {
            states.sample(db);
        }
    }
}

impl State {
    fn encode(&self, previous: Option<&Self>, out: &mut Vec<u8>) {
        let is_new = previous.is_none_or(|previous| previous.families != self.families);
        backup_notes::append(out, self.seq, &to_json(&Note(self.ms, is_new.then_some(&*self.families))));
    }
}

impl States {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut notes = backup_notes::parse(bytes).take_while(|(_, payload)| !payload.is_empty());
        let (stored, seen_ms) = notes.next()?;
        let (sent, chain) = notes.next()?;
        let position = Some(Position { seqs: (stored, sent), chain: chain.to_vec() });
        let mut all = Self { position, seen_ms: serde_json::from_slice(seen_ms).ok()?, ..Self::default() };
        for (seq, note) in notes {
            let Note(ms, families) = serde_json::from_slice::<Note<Families>>(note).ok()?;
            let families = families.map(Arc::new).or_else(|| Some(all.waiting.back()?.families.clone()))?;
            all.waiting.push_back(State { ms, seq, families, written_bytes: 0 });
            all.seen_ms = all.seen_ms.max(ms);
        }
        Some(all)
    }

    /// Replaces the notes durably.
    pub(super) fn save<V: Vfs>(&mut self, db: &Db<V>) {
        let Some(position) = self.position.as_ref() else {
            return self.drop_notes(db, None);
        };
        if self.end.is_some() {
            return self.drop_notes(db, None);
        }
        let mut bytes = Vec::new();
        let mut previous = None;
        backup_notes::append(&mut bytes, position.seqs.0, &to_json(&self.seen_ms));
        backup_notes::append(&mut bytes, position.seqs.1, &position.chain);
        for state in &self.waiting {
            state.encode(previous.replace(state), &mut bytes);
        }
        match write_file(db.engine().fs(), db.engine().dir(), NOTES_FILE, &bytes) {
            Ok(()) => {
                self.noted_bytes = Some(bytes.len() as u64);
                self.unsynced_ms = None;
            }
            Err(error) => self.drop_notes(db, Some(error)),
        }
    }

    /// A full or failing disk must not stop the backup. Without notes, the next start begins a new chain.
    fn drop_notes<V: Vfs>(&mut self, db: &Db<V>, cause: Option<Error>) {
        let removed = backup_notes::remove(db.engine().fs(), db.engine().dir(), NOTES_FILE);
        if self.noted_bytes.take().is_some()
            && let Some(error) = cause.or(removed.err())
        {
            tracing::warn!(%error, "the backup cannot record its position, so a restart would leave a gap");
        }
    }

    /// Records the present state, or ends the chain. Returns the time of the last sample.
    pub(super) fn sample<V: Vfs>(&mut self, db: &Db<V>) -> u64 {
        if self.end.is_none()
            && let Err(cause) = self.try_sample(db)
        {
            self.end = Some(cause);
            if self.position.is_some() && !db.is_closed() {
                self.drop_notes(db, None);
            }
        }
        self.seen_ms
    }

    fn try_sample<V: Vfs>(&mut self, db: &Db<V>) -> std::result::Result<(), &'static str> {
        let engine = db.engine();
        let mut new = None;
        let has_family = |id, name: &Option<String>| engine.families().is_live(CfId(id)) == name.is_some();
        let is_same = |last: &State| {
            last.seq == engine.published().0
                && !engine.families().was_made(CfId(last.families.len() as u32))
                && (0..).zip(&*last.families).all(|(id, name)| has_family(id, name))
        };
        if !self.last.as_ref().is_some_and(is_same) {
            new = Some(present(db).map_err(|_| "the database cannot be read")?.ok_or(LOADING)?);
        }

        // ORDER: the time is read last, so that a restore never has a write from after its moment.
        let now = engine.wall_ms();
        let offset_ms = clock_offset_ms(db);
        let step_ms = self.offset_ms.replace(offset_ms).map_or(0, |before| before.abs_diff(offset_ms));
        if now + STEP_BACK_MS_MAX < self.seen_ms || step_ms > STEP_AHEAD_MS_MAX {
            return Err("the clock has stepped");
        } else if self.waiting.len() >= STATES_MAX {
            return Err("the destination was absent for too long");
        }

        self.has_paused |= now > self.seen_ms + PAUSE_MS;
        // Each sample gets a later time than the last, even within a millisecond or after a small step back.
        self.seen_ms = now.max(self.seen_ms + 1);

        if let Some((seq, families)) = new {
            let same = self.last.take().map(|last| last.families).filter(|last| **last == families);
            let state = State {
                ms: self.seen_ms,
                seq,
                families: same.unwrap_or_else(|| Arc::new(families)),
                written_bytes: engine.written_bytes(),
            };
            let mut bytes = Vec::new();
            state.encode(self.waiting.back(), &mut bytes);
            self.change_notes(db, |file, end| file.write_at(&bytes, end).map(|()| end + bytes.len() as u64));
            self.unsynced_ms.get_or_insert(state.ms);
            self.waiting.push_back(self.last.insert(state).clone());
        }

        if self.unsynced_ms.take_if(|ms| self.seen_ms >= *ms + UNSYNCED_MS_MAX).is_some() {
            self.change_notes(db, |file, end| file.sync().map(|()| end));
        }
        Ok(())
    }

    /// `change` takes and returns their length.
    fn change_notes<V: Vfs>(&mut self, db: &Db<V>, change: impl FnOnce(V::File, u64) -> IoResult<u64>) {
        let Some(end) = self.noted_bytes else { return };
        let path = join(db.engine().dir(), NOTES_FILE);
        match db.engine().fs().open(&path, OpenMode::ReadWrite).and_then(|file| change(file, end)) {
            Ok(end) => self.noted_bytes = Some(end),
            Err(error) => self.drop_notes(db, Some(Error::io("write", path, error))),
        }
    }
}
