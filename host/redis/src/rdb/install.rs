//! Gives a finished dump its name, and takes that name from an outdated one. Only a dump that the server has
//! written is ever replaced; any other is renamed.
//!
//! ```text
//! a. the new dump is recorded, and that is synced      crash: the old dump is still known
//! b. an old dump of somebody else is renamed           crash: there is no dump
//! c. the new dump is renamed, the directory synced     crash: both are known
//! d. the old dump is forgotten
//! ```
//! So no crash leaves a dump at which the next start stops. Gateways share their directory and keep no
//! record: they replace any dump of NoKV.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::dump::not_written;
use super::known::{Fingerprint, Known, Origin, fingerprint};
use super::save::sync_dir;
use super::start::is_own_dump;
use crate::config::LOADED;
use crate::fail::Answer;
use crate::store::backend::Backend;

/// Renames the synced dump `temporary` to `path`. Returns its fingerprint.
pub(super) fn install(backend: &Arc<dyn Backend>, temporary: &Path, path: &Path) -> Answer<Fingerprint> {
    install_in_steps(backend, temporary, path, &mut || Ok(()))
}

/// `between` runs between two steps, where a test stops.
fn install_in_steps(
    backend: &Arc<dyn Backend>,
    temporary: &Path,
    path: &Path,
    between: &mut dyn FnMut() -> Answer<()>,
) -> Answer<Fingerprint> {
    let new = fingerprint(temporary)?;
    let old = path.is_file().then(|| fingerprint(path)).transpose()?;
    let is_foreign = old.map_or(Ok(false), |old| is_written(&**backend, path, &old).map(|is| !is))?;
    if !backend.is_shared() {
        Known::update(backend, |known| known.add(Origin::Written, &[new]))?;
        // ORDER: the record is durable before the dump has its name.
        backend.sync()?;
    }
    between()?;

    // A dump with the same contents loses nothing.
    if is_foreign && old != Some(new) {
        let kept = rename_to_free(path, "kept").map_err(|error| not_written(&error))?;
        tracing::info!(target: LOADED, "this server did not write {}: it is now {}", path.display(), kept.display());
    }
    between()?;

    std::fs::rename(temporary, path).and_then(|()| sync_dir(path.parent())).map_err(|e| not_written(&e))?;
    between()?;

    if !backend.is_shared() {
        Known::update(backend, |known| {
            // Whoever puts the old dump back wants it loaded, so a start must stop at it.
            old.iter().filter(|old| **old != new).for_each(|old| known.forget(old));
            known.is_dump_behind = false;
        })?;
    }
    Ok(new)
}

/// Returns whether the dump at `path` is the server's own.
pub(super) fn is_written(backend: &dyn Backend, path: &Path, file: &Fingerprint) -> Answer<bool> {
    Ok(if backend.is_shared() { is_own_dump(path) } else { Known::of(backend)?.has_written(path, file) })
}

/// Durably renames an outdated dump, and returns its new path. The server's own dump replaces its
/// predecessor, as a save would have.
pub(super) fn retire(path: &Path, is_own: bool) -> io::Result<PathBuf> {
    let outdated = labelled(path, "outdated");
    let renamed = if is_own && is_own_dump(&outdated) {
        std::fs::rename(path, &outdated)?;
        outdated
    } else {
        rename_to_free(path, if is_own { "outdated" } else { "kept" })?
    };
    sync_dir(path.parent())?;
    Ok(renamed)
}

/// Turns `dump.rdb` into `dump.LABEL.rdb`.
fn labelled(path: &Path, label: &str) -> PathBuf {
    path.with_extension(format!("{label}.rdb"))
}

fn rename_to_free(path: &Path, label: &str) -> io::Result<PathBuf> {
    let mut target = labelled(path, label);
    let mut number = 1;
    while target.try_exists()? || target.is_symlink() {
        number += 1;
        target = labelled(path, &format!("{label}-{number}"));
    }
    std::fs::rename(path, &target)?;
    Ok(target)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::fail::Fail;
    use crate::rdb::known::Imported;
    use crate::rdb::unread::plan;
    use crate::testing::Bench;

    #[test]
    fn after_a_crash_at_any_step_the_server_starts_and_the_users_dump_is_kept() {
        for steps in 0..4 {
            let dir = tempfile::tempdir().expect("a directory");
            let [path, temporary, kept] = ["dump.rdb", "new", "dump.kept.rdb"].map(|n| dir.path().join(n));
            std::fs::write(&path, "of the user").expect("a file");
            std::fs::write(&temporary, "of the server").expect("a file");
            let backend = Bench::new().server.keys.txn().backend().clone();
            Imported::of(&path).and_then(|files| files.record(&backend)).expect("a record");

            let mut left = 0..steps;
            let mut between = || left.next().map(drop).ok_or(Fail::of("ERR crash"));
            assert_eq!(install_in_steps(&backend, &temporary, &path, &mut between).is_ok(), steps == 3);

            let config = Config { dir: dir.path().to_owned(), ..Config::default() };
            assert_eq!(plan(&*backend, &config).expect("a start").load, None, "{steps}");
            let users = std::fs::read(if steps == 0 { &path } else { &kept }).expect("the dump");
            assert_eq!(users, b"of the user", "{steps}");
        }
    }
}
