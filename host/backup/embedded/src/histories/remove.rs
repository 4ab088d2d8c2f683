//! Removes a history that has ended, at the operator's command.
//!
//! | step | state after a crash following this step |
//! |---|---|
//! | a. remove the bases; sync the directory | the history is listed, and has no restorable moment |
//! | b. remove the changes and the pieces | the same |
//! | c. remove its records | it is gone |

use nokv_core::vfs::join;
use nokv_db::{Error, Result, Vfs};

use super::{FIRST_HISTORY, History, LINEAGE_FILE};
use crate::files::{at_once, list, lock, remove, sync_dir};
use crate::format::{Archive, BaseName, ChangesName, is_piece_name};
use crate::writer::{HOLDER_FILE, PREDECESSOR_FILE, QUIET_MS, SUCCESSOR_FILE, is_taken};

/// The paths and sizes of the files in one directory.
type Files = (String, Vec<(String, u64)>);

impl<D: Vfs> History<D> {
    /// The size of its bases, changes and pieces.
    pub fn bytes(&self) -> Result<u64> {
        Ok(self.data()?.iter().flat_map(|(_, files)| files).map(|(_, bytes)| bytes).sum())
    }

    /// The bases come first. Files that are not of the backup are left out.
    fn data(&self) -> Result<Vec<Files>> {
        let archive = &self.archive;
        let files_in = |dir: String, is_own: fn(&str) -> bool| {
            let entries = list(&archive.fs, &dir)?;
            let own = entries.iter().filter(|entry| is_own(entry.name.trim_suffix(".tmp")));
            let files = own.map(|entry| (join(&dir, &entry.name), entry.size)).collect();
            Ok((dir, files))
        };
        let bases = files_in(archive.dir.clone(), |name| BaseName::parse(name).is_some());
        let shards = archive.shards()?.into_iter().map(|shard| archive.shard_dir(shard));
        let changes = shards.map(|dir| files_in(dir, |name| ChangesName::parse(name).is_some()));
        [bases].into_iter().chain(changes).chain([files_in(archive.pieces_dir(), is_piece_name)]).collect()
    }

    /// A bucket's lock would stop a live writer, so only the times can tell.
    fn may_have_writer(&self, now_ms: u64) -> bool {
        let is_recent = |ms: u64| ms.abs_diff(now_ms) < QUIET_MS;
        self.holder.as_ref().is_some_and(|holder| {
            holder.stop.is_none()
                && self.closed_for().is_none()
                && (is_recent(holder.unix_ms) || self.last_ms.is_some_and(is_recent))
        })
    }
}

impl<D: Vfs> Archive<D> {
    /// Removes the history `name` from this address, and returns its size.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if there is none, if a server writes to it, or if a restore needs it.
    pub fn remove_history(&self, name: &str, now_ms: u64) -> Result<u64> {
        let refusal = |why: &str| Error::InvalidArgument(format!("history {} {why}", name.escape_debug()));
        let in_use = || refusal("is in use: stop its server first; after a crash, wait two minutes");
        let survey = self.survey()?;
        let history = survey.find(name).ok_or_else(|| refusal("does not exist: nokv backups lists all"))?;
        if survey.chosen().is_some_and(|chosen| chosen.name() == name) {
            return Err(refusal("is the one that a restore takes: let another server take over first"));
        }
        let has_base = |history: &History<D>| history.extent.base.is_some();
        let mut others = survey.histories().iter().filter(|other| other.name() != name);
        if has_base(history) && !survey.chosen().map_or_else(|| others.any(has_base), has_base) {
            return Err(refusal("is still needed: its successor has not finished a base"));
        }

        let Archive { fs, dir, .. } = &history.archive;
        if !fs.capabilities().directory_sync && history.may_have_writer(now_ms) {
            return Err(in_use());
        }
        let locked = lock(fs, dir).map_err(|error| if is_taken(&error) { in_use() } else { error })?;

        let mut bytes = 0;
        for (dir, files) in history.data()?.iter().filter(|(_, files)| !files.is_empty()) {
            at_once(files, |(path, _)| remove(fs, path))?;
            // ORDER: no base outlasts the files that it needs, and no file the records that list its history.
            sync_dir(fs, dir)?;
            bytes += files.iter().map(|(_, bytes)| bytes).sum::<u64>();
        }
        for record in [SUCCESSOR_FILE, PREDECESSOR_FILE, LINEAGE_FILE, HOLDER_FILE] {
            remove(fs, &join(dir, record))?;
        }

        // Nobody uses the name of a separate history again, so nobody can be waiting for its lock.
        drop(locked);
        if name != FIRST_HISTORY {
            remove(fs, &join(dir, "LOCK"))?;
        }
        sync_dir(fs, dir).map(|()| bytes)
    }
}
