//! The script cache of a cluster. Each gateway compiles only the scripts that it needs, and looks up those
//! that it lacks.
//!
//! ```text
//! row  script/SHA1           text   SCRIPT LOAD; kept until SCRIPT FLUSH
//! note script/EPOCH SHA1     text   a script that a unit has used; kept for NOTE_MS
//! ```
//! 1. Adding a script does not change the version of the shared state.
//! 2. `SCRIPT FLUSH` deletes the rows and starts a new epoch, which hides all notes and empties the cache of
//!    every gateway.
//! 3. A unit waits at most [`NOTE_WAIT_MS`] for the note of its script, and not at all while notes are slow
//!    or fail.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use super::rows::SCRIPT_EPOCH;
use super::{SharedState, read_all};
use crate::commands::{Call, Entry, Flags};
use crate::executor::borrowed;
use crate::fail::Answer;
use crate::scripts::run::Source;
use crate::scripts::sha1::{Name, name_of};
use crate::server::gateway::refresh::Refresh;
use crate::server::gateway::router::Transaction;
use crate::server::gateway::{Frontend, Task};
use crate::server::pending::Pending;
use crate::server::state::State;
use crate::store::backend::Table;

pub(super) const PREFIX: &[u8] = b"script/";
/// The first key after all that start with [`PREFIX`].
const END: &[u8] = b"script0";
/// A gateway writes the note of a script that is in use once in each period.
const PERIOD_MS: u64 = 12 * 3_600_000;
const NOTE_MS: u64 = 2 * PERIOD_MS;
/// The most bytes of notes that a gateway writes in one period. Further scripts, and those above
/// `TEXT_BYTES_MAX`, stay in its own cache.
const PERIOD_BYTES_MAX: usize = 16 << 20;
const TEXT_BYTES_MAX: usize = 1 << 20;
/// The overhead that a note counts in addition to its text. This limits the number of notes too.
const NOTE_BYTES: usize = 1024;
const NOTES_AT_ONCE: usize = 4;
const NOTE_WAIT_MS: u64 = 1000;

/// The notes that a gateway has written in this period and epoch.
#[derive(Default)]
pub(super) struct Notes {
    written: BTreeSet<Name>,
    queued: BTreeMap<Name, Arc<[u8]>>,
    bytes: usize,
    period_ends_ms: u64,
    write: Rc<Refresh>,
}

impl Notes {
    /// Starts a new period if that is due.
    pub(super) fn tick(&mut self, now_ms: u64) {
        if now_ms >= self.period_ends_ms {
            self.forget();
            self.bytes = 0;
            self.period_ends_ms = now_ms + PERIOD_MS;
        }
    }

    pub(super) fn forget(&mut self) {
        self.written.clear();
        self.queued.clear();
    }

    fn is_wanted(&self, name: &Name, text: &[u8]) -> bool {
        let fits = text.len() <= TEXT_BYTES_MAX && self.bytes + NOTE_BYTES + text.len() <= PERIOD_BYTES_MAX;
        !self.written.contains(name) && (fits || self.queued.contains_key(name))
    }
}

impl SharedState {
    /// Runs `SCRIPT FLUSH`: deletes the stored scripts and starts a new epoch.
    pub(crate) fn delete_scripts(&mut self, call: &mut Call<'_>) -> Answer<()> {
        self.stage(call)?;
        let epoch = call.keys.txn().since().to_be_bytes().to_vec();
        self.store_row(call, SCRIPT_EPOCH.to_vec(), Some(epoch));
        call.keys.txn().delete_range(Table::System, PREFIX, Some(END));
        call.state.scripts.stage_flush();
        Ok(())
    }

    pub(super) fn script_epoch(&self) -> Vec<u8> {
        self.rows.get(SCRIPT_EPOCH).cloned().unwrap_or_default()
    }
}

fn row_key(name: &Name) -> Vec<u8> {
    [PREFIX, name].concat()
}

fn note_key(epoch: &[u8], name: &Name) -> Vec<u8> {
    [PREFIX, epoch, name].concat()
}

/// The texts of those `names` that are stored. `None` if the snapshot has another epoch.
fn read_scripts(
    transaction: &Arc<dyn Transaction>,
    epoch: &[u8],
    names: &[Name],
) -> Answer<Option<Vec<Vec<u8>>>> {
    let read = |name| {
        let row = transaction.get(Table::System, &row_key(name));
        let note = transaction.read_note(&note_key(epoch, name));
        row?.map_or(note, |row| Ok(Some(row.value.to_vec())))
    };
    // All reads are tried before one fails, so that one round fetches all that they miss.
    let texts: Vec<_> = names.iter().map(read).collect();
    if transaction.get(Table::System, SCRIPT_EPOCH)?.as_ref().map_or(&[][..], |row| &row.value) != epoch {
        return Ok(None);
    }
    Ok(Some(texts.into_iter().filter_map(Result::transpose).collect::<Result<_, _>>()?))
}

impl Frontend {
    /// Returns whether a script command depends on nothing that is shared: it brings its text, which needs no
    /// note.
    pub(crate) fn is_self_contained(&self, entry: &Entry, args: &[&[u8]]) -> bool {
        Source::of(entry.command.name) == Source::Text
            && !self.shared.borrow().notes.is_wanted(&name_of(args[1]), args[1])
    }
}

/// The scripts that a unit names and this gateway's cache lacks. The others are added to `pins`.
fn missing_scripts(state: &mut State, unit: &Pending, pins: &mut Vec<Arc<[u8]>>) -> Vec<Name> {
    let mut names = BTreeSet::new();
    for args in unit.unit.commands() {
        let args = borrowed(args);
        let named = match state.table.resolve(&args) {
            Ok(entry) if entry.full == "script|exists" => &args[2..],
            Ok(entry)
                if entry.command.flags.has(Flags::SCRIPT)
                    && Source::of(entry.command.name) == Source::Sha1 =>
            {
                &args[1..2]
            }
            _ => continue,
        };
        names.extend(named.iter().filter_map(|name| Name::try_from(name.to_ascii_lowercase()).ok()));
    }
    names.retain(|name| state.scripts.cache.pin(name).map(|text| pins.push(text)).is_none());
    names.into_iter().collect()
}

impl Task {
    /// Adds the stored scripts that a unit names to the cache. Returns whether any were missing.
    pub(in crate::server::gateway) async fn fetch_scripts(
        &self,
        unit: &Pending,
        deadline_ms: u64,
    ) -> Answer<bool> {
        // The pins keep one script of the unit from evicting another.
        let mut were_missing = false;
        let mut pins = Vec::new();
        loop {
            let names = missing_scripts(&mut self.server().state, unit, &mut pins);
            if names.is_empty() {
                return Ok(were_missing);
            }
            were_missing = true;

            let epoch = self.with_shared_state(|shared| shared.script_epoch());
            let transaction = self.begin_transaction(Vec::new(), deadline_ms).await?;
            let texts = read_all(&transaction, || read_scripts(&transaction, &epoch, &names)).await?;
            self.host.until_resumed(false).await;

            match texts {
                Some(texts) if epoch == self.with_shared_state(|shared| shared.script_epoch()) => {
                    for text in &texts {
                        pins.push(self.server().state.scripts.cache.load_stored(text)?);
                    }
                    return Ok(true);
                }
                // A `SCRIPT FLUSH` has changed the epoch. Load the shared state, and look again.
                _ => self.reload(deadline_ms).await?,
            }
        }
    }

    /// Lets other gateways find the scripts that units use. Returns whether there were new ones.
    pub(in crate::server::gateway) async fn note_scripts(&self, units: &[Pending]) -> bool {
        let mut write = None;
        for code in units.iter().flat_map(Pending::code) {
            let Some(name) = code.sha1 else { continue };
            self.with_shared_state(|SharedState { notes, .. }| {
                if notes.is_wanted(&name, &code.text) {
                    if notes.queued.insert(name, code.text.clone()).is_none() {
                        notes.bytes += NOTE_BYTES + code.text.len();
                    }
                    write = Some(notes.write.clone());
                }
            });
        }
        let Some(write) = write else { return false };
        Box::pin(write.run_briefly(self, NOTE_WAIT_MS, Self::write_notes)).await;
        true
    }

    /// Writes the queued notes. After a failure they stay queued, for the next unit that uses one of the
    /// scripts.
    async fn write_notes(self) -> Answer<()> {
        let (epoch, queued) =
            self.with_shared_state(|shared| (shared.script_epoch(), shared.notes.queued.clone()));
        for scripts in Vec::from_iter(queued).chunks(NOTES_AT_ONCE) {
            let notes = scripts.iter().map(|(name, text)| (note_key(&epoch, name), text.to_vec())).collect();
            self.router.keep_notes(notes, NOTE_MS, self.deadline()).await?;
            self.with_shared_state(|shared| {
                if shared.script_epoch() == epoch {
                    let Notes { queued, written, .. } = &mut shared.notes;
                    written.extend(
                        scripts.iter().map(|(name, _)| *name).filter(|name| queued.remove(name).is_some()),
                    );
                }
            });
        }
        Ok(())
    }
}

/// Stores a script for `SCRIPT LOAD`.
pub(crate) fn store_script(call: &mut Call<'_>, text: &[u8]) {
    call.keys.txn().set(Table::System, &row_key(&name_of(text)), text.to_vec());
}
