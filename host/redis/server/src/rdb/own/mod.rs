//! Follows the dump in a server's directory, so that a start can tell it from one that somebody has put there.
//!
//! 1. The dump that a server has loaded becomes its own, and its saves replace that.
//! 2. A dump that has left the directory is forgotten. If it returns, it stops the start.
//! 3. A `dir` that `--workdir` overrides may belong to a server that still runs, so no save writes there.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::known::{Dump, Known, fingerprint};
use super::start::{has_no_keys, is_own_dump};
use super::{Target, points};
use crate::config::Config;
use crate::fail::Answer;
use crate::server::state::Server;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// A dump that is known to be the server's own.
pub(super) struct OwnDump {
    path: PathBuf,
    /// When it was last seen, and [`Saver::changes`](super::save::Saver::changes) then.
    seen: (Instant, u64),
}

impl OwnDump {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, seen: (Instant::now(), 0) }
    }

    pub(super) fn is_present(&self) -> bool {
        !matches!(self.path.try_exists(), Ok(false))
    }
}

/// Gives a server that began from a dump the settings with which its predecessor can take over again.
fn derive_settings(config: &mut Config, known: &Known) {
    if known.began_from_dump && !known.has_skipped && !config.is_chosen("save") {
        config.derive("save", |config| config.save = points::OF_REDIS.to_vec());
    }
    if known.began_from_valkey && !config.is_chosen("nokv-rdb-target") {
        config.derive("nokv-rdb-target", |config| config.rdb_target = Target::Valkey);
    }
}

impl Server {
    /// Takes the dump in the directory as the server's own, after a start or a load.
    pub(crate) fn adopt_dump(&mut self) -> Answer<()> {
        let saver = &mut self.state.persistence.saver;
        saver.own = None;
        saver.may_lack_writes = false;
        let config = &mut self.state.config;
        if config.dir.as_os_str().is_empty() {
            return Ok(());
        }
        let path = config.dir.join(&config.dump_file);

        let backend = self.keys.txn().backend().clone();
        if backend.is_shared() {
            if path.is_file() && !is_own_dump(&path) {
                tracing::warn!(
                    "{} is not loaded: a cluster takes a dump only by nokv import",
                    path.display()
                );
            }
            return Ok(());
        }
        let known = Known::of(&*backend)?;
        derive_settings(config, &known);
        // An empty database may be new, or have given up a load. Only a write lets it replace a dump.
        saver.may_lack_writes = config.save.is_empty() || !has_no_keys(&*backend)?;

        // A dump that cannot be read is not the server's own.
        let own = Dump::at(&path).unwrap_or_default().filter(|dump| known.may_replace(dump));
        saver.own = own.map(|_| OwnDump::new(path.clone()));
        let mut adopted = known.clone();
        adopted.set_own(&path, own);
        if adopted != known {
            self.record_dump(&path, own);
        }
        Ok(())
    }

    /// A full disk must not stop the server for this. The old record only accepts one more dump.
    fn record_dump(&mut self, path: &Path, own: Option<Dump>) {
        let backend = self.keys.txn().backend().clone();
        if let Err(fail) = Known::update(&backend, |known| known.set_own(path, own)) {
            tracing::warn!(error = %fail.line(), "the record of {} is not up to date", path.display());
        }
    }

    /// Applies rule 2. While nothing changes, it is of no consequence, so an idle server does not look.
    pub(crate) fn look_at_dump(&mut self, is_stopping: bool) {
        let saver = &self.state.persistence.saver;
        let Some(OwnDump { seen: (at, changes), .. }) = saver.own else { return };
        let is_due = is_stopping || (changes != saver.changes && at.elapsed() >= LOOK_INTERVAL);
        if !is_due || saver.is_busy() || self.state.persistence.loading.is_some() || self.are_writes_stopped()
        {
            return;
        }

        let saver = &mut self.state.persistence.saver;
        if let Some(gone) = saver.own.take_if(|own| !own.is_present()) {
            self.record_dump(&gone.path, None);
        } else if let Some(own) = &mut saver.own {
            own.seen = (Instant::now(), saver.changes);
        }
    }

    /// Returns why a save has not reached the file that a job may copy next (rule 3).
    pub(super) fn stale_dump(&mut self) -> Option<String> {
        let config = &self.state.config;
        if config.save.is_empty() || config.replicated.master.is_some() {
            return None;
        }
        let path = config.overridden_dir.as_ref()?.join(&config.dump_file);
        // Any other file belongs to a server that still runs there.
        let was_read = Known::of(&**self.keys.txn().backend()).ok()?.has(&fingerprint(&path).ok()?);
        was_read
            .then(|| format!("{} lacks later writes: dumps go to {}", path.display(), config.dir.display()))
    }
}

#[cfg(test)]
mod tests;
