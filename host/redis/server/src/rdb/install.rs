//! Gives a finished dump its name. It replaces only a dump whose data the database has had.
//!
//! ```text
//! a. the new dump is recorded, and that is synced      crash: the old dump is still known
//! b. the new dump is renamed, the directory synced     crash: both are known
//! c. the old dump is forgotten
//! ```
//! So no crash leaves a dump at which the next start stops. Gateways share their directory and keep no
//! record: on request they replace any dump of NoKV, and at a save point only one of a gateway.

use std::path::Path;
use std::sync::Arc;

use super::dump::{ABOUT_GATEWAY, not_written};
use super::known::{Dump, Known};
use super::save::sync_dir;
use super::start::{about, is_own_dump};
use crate::fail::{Answer, Fail};
use crate::store::backend::Backend;

/// Returns whether a save may write to `path`.
pub(crate) fn may_replace(backend: &dyn Backend, path: &Path) -> Answer<bool> {
    let Some(old) = Dump::at(path)? else { return Ok(true) };
    Ok(if backend.is_shared() { is_own_dump(path) } else { Known::of(backend)?.may_replace(&old) })
}

pub(super) fn require_replaceable(backend: &dyn Backend, path: &Path) -> Answer<()> {
    if may_replace(backend, path)? { Ok(()) } else { Err(unread(path)) }
}

/// Fails unless a gateway's save point may write to `path`. The `dir` of its settings may have been that of a
/// standalone server.
pub(super) fn require_of_gateway(path: &Path) -> Answer<()> {
    if Dump::at(path)?.is_none() || about(path, ABOUT_GATEWAY).is_some() { Ok(()) } else { Err(unread(path)) }
}

fn unread(path: &Path) -> Fail {
    Fail::text(format!("ERR {} has data that this server has not read: move it away", path.display()))
}

/// Renames the synced dump `temporary` to `path`.
pub(super) fn install(backend: &Arc<dyn Backend>, temporary: &Path, path: &Path) -> Answer<()> {
    install_in_steps(backend, temporary, path, &mut || Ok(()))
}

/// `between` runs between two steps, where a test stops.
fn install_in_steps(
    backend: &Arc<dyn Backend>,
    temporary: &Path,
    path: &Path,
    between: &mut dyn FnMut() -> Answer<()>,
) -> Answer<()> {
    let new = Dump::of(temporary, path)?;
    if !backend.is_shared() {
        let old = Dump::at(path)?;
        Known::update(backend, |known| known.add_own(new, old))?;
        // ORDER: the record is durable before the dump has its name.
        backend.sync()?;
    }
    between()?;

    require_replaceable(&**backend, path)?;
    std::fs::rename(temporary, path).and_then(|()| sync_dir(path.parent())).map_err(|e| not_written(&e))?;
    between()?;

    if backend.is_shared() { Ok(()) } else { Known::update(backend, |known| known.set_own(path, Some(new))) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::rdb::known::Imported;
    use crate::rdb::unread::plan;
    use crate::testing::Bench;

    #[test]
    fn after_a_crash_at_any_step_the_server_starts_beside_a_whole_dump() {
        for steps in 0..3 {
            let dir = tempfile::tempdir().expect("a directory");
            let [path, temporary] = ["dump.rdb", "new"].map(|name| dir.path().join(name));
            std::fs::write(&path, "old").expect("a file");
            std::fs::write(&temporary, "new").expect("a file");
            let backend = Bench::new().server.keys.txn().backend().clone();
            Imported::of(&path).and_then(|files| files.record(&backend, false)).expect("a record");

            let mut left = 0..steps;
            let mut between = || left.next().map(drop).ok_or(Fail::of("ERR crash"));
            assert_eq!(install_in_steps(&backend, &temporary, &path, &mut between).is_ok(), steps == 2);

            let config = Config { dir: dir.path().to_owned(), ..Config::default() };
            assert_eq!(plan(&*backend, &config).expect("a start").load, None, "{steps}");
            assert_eq!(std::fs::read(&path).expect("the dump"), if steps == 0 { b"old" } else { b"new" });
        }
    }
}
