//! Takes an outdated dump away while `save` has save points. Redis would rewrite it, and a job may copy it as
//! a backup. That job must fail rather than copy old data for good.
//!
//! A dump that lacks writes is renamed:
//!
//! 1. at once, if the server did not write it;
//! 2. when it is older than the longest interval of `save`, so that a job has time to copy what `BGSAVE` wrote;
//! 3. at a shutdown, if `save` was set explicitly.
//!
//! A `dir` that `--workdir` overrides may belong to a server that still runs, or is the way back. A dump there
//! keeps its name, and counts as a failed save.
//!
//! The rename is durable before the dump is forgotten. A crash between them leaves only a needless record.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::install::{is_written, retire};
use super::known::{Fingerprint, Known, fingerprint};
use super::start::is_own_dump;
use crate::config::{Config, LOADED};
use crate::fail::{Answer, Fail};
use crate::server::state::Server;

/// The dump that the server has last read or written.
pub(super) struct Watched {
    path: PathBuf,
    file: Fingerprint,
    written_at: SystemTime,
    is_own: bool,
    /// Whether it is known to lack writes. A gateway does not see those of the others, and assumes so.
    is_behind: bool,
}

impl Watched {
    pub(super) fn just_written(path: PathBuf, file: Fingerprint, is_shared: bool) -> Self {
        Self { path, file, written_at: SystemTime::now(), is_own: true, is_behind: is_shared }
    }
}

/// The dump in a `dir` that `--workdir` overrides, if the settings suggest that a job copies it.
fn overridden_dump(config: &Config) -> Option<PathBuf> {
    let may_be_copied =
        config.is_chosen("save") && !config.save.is_empty() && config.replicated.master.is_none();
    let dir = config.overridden_dir.as_ref().filter(|dir| may_be_copied && !dir.as_os_str().is_empty())?;
    Some(dir.join(&config.dump_file)).filter(|path| path.is_file())
}

fn no_backup(path: &Path) -> String {
    format!("ERR {} lacks later writes, and is no backup: move it away, or set save \"\"", path.display())
}

impl Server {
    /// Finds the dump to watch, after a start or a load.
    pub(crate) fn watch_dump(&mut self) -> Answer<()> {
        let config = &self.state.config;
        self.state.persistence.saver.watched = None;
        let own = (!config.dir.as_os_str().is_empty()).then(|| config.dir.join(&config.dump_file));
        let Some(path) = own.filter(|path| path.is_file()).or_else(|| overridden_dump(config)) else {
            return Ok(());
        };

        let backend = self.keys.txn().backend().clone();
        if backend.is_shared() && !is_own_dump(&path) {
            tracing::warn!("{} is not loaded: a cluster takes a dump only by nokv import", path.display());
            return Ok(());
        }
        // A dump that cannot be read is not one that the server has read or written.
        let Ok(file) = fingerprint(&path) else { return Ok(()) };
        let (is_watched, is_behind) = if backend.is_shared() {
            (config.is_chosen("save"), true)
        } else {
            Known::of(&*backend).map(|known| (known.has(&file), known.is_dump_behind))?
        };
        if is_watched {
            let written_at = path.metadata().and_then(|about| about.modified());
            let written_at = written_at.map_err(|error| crate::aof::unreadable(&path, &error))?;
            let is_own = is_written(&*backend, &path, &file)?;
            self.state.persistence.saver.watched =
                Some(Watched { path, file, written_at, is_own, is_behind });
        }
        Ok(())
    }

    /// Called after a save. It has not replaced the dump in an overridden `dir`, which a job may copy next.
    pub(super) fn note_overridden_dump(&mut self) {
        let backend = self.keys.txn().backend().clone();
        // Any other file belongs to a server that still runs there.
        let was_read = |path: &PathBuf| {
            fingerprint(path).and_then(|file| Ok(Known::of(&*backend)?.has(&file))).unwrap_or(false)
        };
        if let Some(path) = overridden_dump(&self.state.config).filter(was_read) {
            let failure = no_backup(&path);
            tracing::error!(error = failure, "an outdated dump keeps its name");
            self.state.persistence.saver.failure = Some(failure);
        }
    }

    /// Renames the dump if it is outdated. A failure counts as that of a save.
    pub(crate) fn look_at_dump(&mut self, is_stopping: bool) {
        let saver = &self.state.persistence.saver;
        if saver.watched.is_none() || saver.is_busy() || self.state.persistence.loading.is_some() {
            return;
        }
        if self.are_writes_stopped() {
            return;
        }
        if let Err(fail) = self.retire_if_outdated(is_stopping) {
            tracing::error!(error = %fail.line(), "an outdated dump keeps its name");
            self.state.persistence.saver.watched = None;
            self.state.persistence.saver.failure = Some(fail.line().into_owned());
        }
    }

    fn retire_if_outdated(&mut self, is_stopping: bool) -> Answer<()> {
        let backend = self.keys.txn().backend().clone();
        let saver = &mut self.state.persistence.saver;
        let Some(dump) = &mut saver.watched else { return Ok(()) };
        if saver.changes > 0 && !dump.is_behind {
            Known::update(&backend, |known| known.is_dump_behind = true)?;
            dump.is_behind = true;
        }

        let config = &self.state.config;
        let Some(seconds) = config.save.iter().map(|(seconds, _)| seconds.unsigned_abs()).max() else {
            return Ok(());
        };
        let is_old = dump.written_at.elapsed().is_ok_and(|age| age >= Duration::from_secs(seconds));
        let is_last_chance = is_stopping && config.is_chosen("save");
        if !dump.is_behind || (dump.is_own && !is_old && !is_last_chance) {
            return Ok(());
        }

        let Some(Watched { path, file, is_own, .. }) = saver.watched.take() else { return Ok(()) };
        // A job may have moved it away, or another program may have replaced it.
        if !path.is_file() || fingerprint(&path)? != file {
            return Ok(());
        }
        if config.overridden_dir.as_ref().is_some_and(|dir| path == dir.join(&config.dump_file)) {
            return Err(Fail::text(no_backup(&path)));
        }
        let renamed = retire(&path, is_own)
            .map_err(|error| Fail::text(format!("ERR {} cannot be renamed: {error}", path.display())))?;
        tracing::info!(
            target: LOADED,
            "{} lacks later writes, and is now {}: only SAVE and BGSAVE write a dump",
            path.display(),
            renamed.display()
        );
        if backend.is_shared() { Ok(()) } else { Known::update(&backend, |known| known.forget(&file)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::known::Origin;
    use crate::testing::Bench;

    fn server(settings: &str) -> (tempfile::TempDir, Bench) {
        let dir = tempfile::tempdir().expect("a directory");
        let mut bench = Bench::new();
        crate::conf_file::read(settings, &mut bench.server.state.config).expect("settings");
        bench.server.state.config.dir = dir.path().to_owned();
        (dir, bench)
    }

    fn save(bench: &mut Bench) {
        bench.run("BGSAVE");
        while bench.server.state.persistence.saver.is_busy() {
            bench.server.look_at_saver();
            std::thread::yield_now();
        }
    }

    fn files_after_look(bench: &mut Bench, is_stopping: bool) -> String {
        bench.server.look_at_dump(is_stopping);
        let entries = std::fs::read_dir(&bench.server.state.config.dir).expect("a directory");
        let mut names = Vec::from_iter(entries.map(|entry| entry.expect("a file").file_name()));
        names.sort();
        names.join(" ".as_ref()).to_string_lossy().into_owned()
    }

    fn age(bench: &mut Bench, seconds: u64) {
        bench.server.state.persistence.saver.watched.as_mut().expect("a dump").written_at -=
            Duration::from_secs(seconds);
    }

    #[test]
    fn a_save_counts_as_failed_while_an_overridden_dir_keeps_its_old_dump() {
        let (_dir, mut bench) = server("save 60 1");
        let old = tempfile::tempdir().expect("a directory");
        bench.server.state.config.overridden_dir = Some(old.path().to_owned());
        std::fs::write(old.path().join("dump.rdb"), "loaded").expect("a file");
        let file = fingerprint(&old.path().join("dump.rdb")).expect("a file");
        let backend = bench.server.keys.txn().backend().clone();
        Known::update(&backend, |known| known.add(Origin::Read, &[file])).expect("a commit");
        save(&mut bench);
        assert!(
            bench
                .server
                .state
                .persistence
                .saver
                .failure
                .as_ref()
                .is_some_and(|text| text.contains("is no backup"))
        );

        std::fs::remove_file(old.path().join("dump.rdb")).expect("a removal");
        save(&mut bench);
        assert_eq!(bench.server.state.persistence.saver.failure, None);
    }

    #[test]
    fn a_loaded_dump_is_renamed_at_the_first_write_unless_there_are_no_save_points() {
        for (settings, after) in [("", "dump.kept.rdb"), ("save \"\"", "dump.rdb")] {
            let (dir, mut bench) = server(settings);
            std::fs::write(dir.path().join("dump.rdb"), "loaded").expect("a file");
            let file = fingerprint(&dir.path().join("dump.rdb")).expect("a file");
            let backend = bench.server.keys.txn().backend().clone();
            Known::update(&backend, |known| known.add(Origin::Read, &[file])).expect("a record");
            bench.server.watch_dump().expect("a dump");
            assert_eq!(files_after_look(&mut bench, true), "dump.rdb");
            bench.run("SET k 1");
            assert_eq!(files_after_look(&mut bench, false), after);
        }
    }

    #[test]
    fn a_dump_in_an_overridden_dir_keeps_its_name_and_ends_the_status_ok() {
        let (_dir, mut bench) = server("save 3600 1");
        let old = tempfile::tempdir().expect("a directory");
        let dump = old.path().join("dump.rdb");
        std::fs::write(&dump, "loaded").expect("a file");
        bench.server.state.config.overridden_dir = Some(old.path().to_owned());
        let file = fingerprint(&dump).expect("a file");
        let backend = bench.server.keys.txn().backend().clone();
        Known::update(&backend, |known| known.add(Origin::Read, &[file])).expect("a record");
        bench.server.watch_dump().expect("a dump");

        bench.run("SET k 1");
        bench.server.look_at_dump(true);
        assert!(dump.exists() && bench.run("INFO persistence").contains("rdb_last_bgsave_status:err"));
    }

    #[test]
    fn a_saved_dump_stays_for_the_longest_interval_and_replaces_the_last_outdated_one() {
        let (_dir, mut bench) = server("save 60 1 3600 1");
        save(&mut bench);
        age(&mut bench, 4000);
        assert_eq!(files_after_look(&mut bench, true), "dump.rdb", "it lacks nothing");
        for before in ["dump.rdb", "dump.outdated.rdb dump.rdb"] {
            save(&mut bench);
            bench.run("INCR k");
            age(&mut bench, 600);
            assert_eq!(files_after_look(&mut bench, false), before);
            age(&mut bench, 3000);
            assert_eq!(files_after_look(&mut bench, false), "dump.outdated.rdb");
        }
        assert_eq!(bench.server.state.persistence.saver.saves, 3);
    }

    #[test]
    fn a_restart_remembers_that_the_dump_lacks_writes() {
        let (_dir, mut bench) = server("save 3600 1");
        save(&mut bench);
        bench.run("SET k 1");
        assert_eq!(files_after_look(&mut bench, false), "dump.rdb");
        bench.server.state.persistence.saver = Default::default();
        bench.server.watch_dump().expect("a dump");
        assert_eq!(files_after_look(&mut bench, true), "dump.outdated.rdb");
    }

    #[test]
    fn a_save_keeps_each_file_that_it_did_not_write() {
        let (dir, mut bench) = server("");
        for text in ["first", "second"] {
            std::fs::write(dir.path().join("dump.rdb"), text).expect("a file");
            save(&mut bench);
            save(&mut bench);
        }
        assert_eq!(files_after_look(&mut bench, false), "dump.kept-2.rdb dump.kept.rdb dump.rdb");
        assert_eq!(std::fs::read(dir.path().join("dump.kept.rdb")).expect("a file"), b"first");
    }
}
