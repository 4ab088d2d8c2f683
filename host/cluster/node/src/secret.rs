//! The secret that closes a native port without TLS. A node requires it as soon as its file exists, and
//! presents it to other nodes. Clients pass the file as `--token-file`.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use nokv_db::Db;
use nokv_raftstore::group::control;
use nokv_raftstore::rows;
use nokv_vfs_std::create::{Readers, fresh_file};

use crate::{local, tokens};

/// The name of the file in the directory of a node or a local cluster.
pub const FILE: &str = "SECRET";

/// The file of the node in `dir`. The nodes of a local cluster share the one in the cluster's directory.
pub fn of_node(dir: &Path) -> PathBuf {
    let is_numbered = dir.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"node-"));
    let cluster = dir.parent().filter(|parent| is_numbered && parent.join(local::FILE).is_file());
    cluster.unwrap_or(dir).join(FILE)
}

/// Creates `file` with a new secret, atomically and durably.
///
/// # Errors
/// The file cannot be written, or the system's random number generator fails.
pub fn create(file: &Path) -> io::Result<()> {
    write(file, &tokens::random_secret().map_err(io::Error::other)?)
}

/// Copies the secret in the file `given` to `file`, so that a later start without it stays closed.
pub(crate) fn keep(given: &Path, file: &Path) -> io::Result<()> {
    let secret = fs::read_to_string(given)?;
    let is_kept = fs::read_to_string(file).is_ok_and(|kept| kept.trim() == secret.trim());
    if is_kept { Ok(()) } else { write(file, secret.trim()) }
}

fn write(file: &Path, secret: &str) -> io::Result<()> {
    let file = std::path::absolute(file)?;
    // The nodes of a local cluster write the same file.
    let temporary = file.with_extension(format!("{}.tmp", std::process::id()));
    let mut new = fresh_file(&temporary, Readers::Owner)?;
    writeln!(new, "{secret}")?;
    new.sync_all()?;
    fs::rename(&temporary, &file)?;
    file.parent().map_or(Ok(()), |dir| fs::File::open(dir)?.sync_all())?;
    nokv_net::reloaded::check_now();
    Ok(())
}

/// Whom a new secret of a node would shut out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Membership {
    /// The node has no cluster, and so no data. `nokv cluster init` has yet to reach it.
    New,
    /// It has always been the only node.
    Alone,
    /// Other nodes would not know the secret.
    WithOthers,
}

impl Membership {
    /// Reads it from a node's database.
    ///
    /// # Errors
    /// The engine's error.
    pub fn of(db: &Db) -> nokv_db::Result<Self> {
        let stored = rows::load(db)?;
        let Some(own) = stored.identity else { return Ok(Self::New) };
        let regions = stored.peers.iter().filter_map(|(state, _)| state.region.as_ref());
        let replicas = regions.flat_map(|region| &region.peers).map(|peer| peer.store);
        // Right after `init`, only the control region's rows name the others.
        let listed = control::map::stores(db)?.into_iter().map(|store| store.id);
        let mut stores = replicas.chain(stored.disks.iter().map(|disk| disk.store)).chain(listed);
        Ok(if stores.all(|store| store == own.store) { Self::Alone } else { Self::WithOthers })
    }
}
