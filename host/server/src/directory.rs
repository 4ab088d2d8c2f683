//! Says what a directory holds. Every command that has to know asks [`contents`].
//!
//! Only file names count, so the answer needs no lock. Whether a database is sound, and whether a new one may
//! be created beside other files, is decided by the engine when it opens the directory.

use std::path::{Path, PathBuf};

use nokv_backup_embedded::HISTORIES_DIR;
use nokv_core::vfs::Vfs;
use nokv_db::StdFs;
use nokv_db::internal::SERVER_SUBDIR;

/// What a directory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contents {
    /// The directory is empty or missing, or cannot be listed.
    Nothing,
    /// A database, a checkpoint or a node. They have the same files; a node differs by a column family.
    Database,
    /// Files of a database, but no manifest.
    DamagedDatabase,
    /// The target of an interrupted `nokv restore`.
    UnfinishedRestore,
    /// The `dir` of a Redis server, with the database in a subdirectory.
    Server,
    /// The nodes of `nokv cluster`.
    LocalCluster,
    /// The target of `nokv backup`.
    Backup,
    /// The target of `nokv cluster backup`.
    ClusterBackup,
    /// Only other files.
    Foreign,
}

/// Returns what `dir` holds. If it holds several things, the first match wins.
pub fn contents(dir: &Path) -> Contents {
    let entries = dir.to_str().and_then(|dir| StdFs::new().list(dir).ok()).unwrap_or_default();
    let has = |name: &str| entries.iter().any(|entry| entry.name == name);
    let has_prefix = |prefix: &str| entries.iter().any(|entry| entry.name.starts_with(prefix));
    let has_suffix = |suffix: &str| entries.iter().any(|entry| entry.name.ends_with(suffix));

    if has_prefix("RESTORING-") && !has("CURRENT") {
        return Contents::UnfinishedRestore;
    }
    if entries.iter().any(|entry| !entry.is_dir && is_manifest_file(&entry.name)) {
        return Contents::Database;
    }
    if has("cluster.json") {
        return Contents::LocalCluster;
    }

    let below = dir.join(SERVER_SUBDIR);
    // A database that has lost its manifest still has its log, and a subdirectory must not hide it.
    if !dir.join("wal").is_dir() && below.is_dir() {
        let inner = contents(&below);
        if inner.has_database_files() || inner == Contents::LocalCluster {
            return Contents::Server;
        }
    }

    if has("wal") || has("tables") || has("vlog") || has_prefix("CURRENT") || has_prefix("MANIFEST-") {
        Contents::DamagedDatabase
    } else if has("pieces") && (has_suffix(".base") || has(HISTORIES_DIR)) {
        Contents::Backup
    } else if has_prefix("backup-") && has_suffix(".manifest") {
        Contents::ClusterBackup
    } else if entries.is_empty() {
        Contents::Nothing
    } else {
        Contents::Foreign
    }
}

impl Contents {
    /// Returns whether the directory itself holds a database, whole or in part.
    pub const fn has_database_files(self) -> bool {
        matches!(self, Self::Database | Self::DamagedDatabase | Self::UnfinishedRestore)
    }
}

fn is_manifest_file(name: &str) -> bool {
    ["CURRENT", "CURRENT-A", "CURRENT-B"].contains(&name) || name.starts_with("MANIFEST-")
}

pub fn is_database(dir: &Path) -> bool {
    contents(dir) == Contents::Database
}

/// Returns the subdirectory `nokv` if a Redis server has put the database of `dir` there, and otherwise
/// `dir`.
pub fn locate(dir: &Path) -> PathBuf {
    if contents(dir) == Contents::Server { dir.join(SERVER_SUBDIR) } else { dir.to_owned() }
}

/// Chooses the database directory when `dir` may hold other files: `dir` itself, or its subdirectory `nokv`.
/// An existing database in `dir` stays there.
#[cfg(feature = "redis")]
pub fn server_database_dir(dir: &Path, has_others: bool) -> PathBuf {
    let Some(name) = dir.to_str() else { return dir.to_owned() };
    let below = dir.join(SERVER_SUBDIR);
    let stays = match nokv_core::manifest::probe(&StdFs::new(), name) {
        Ok(exists) => exists || !has_others,
        // If `dir` is chosen, opening the database reports what is wrong.
        Err(_) => match contents(dir) {
            Contents::Nothing | Contents::Database | Contents::DamagedDatabase | Contents::LocalCluster => {
                true
            }
            Contents::UnfinishedRestore => !is_database(&below),
            Contents::Server | Contents::Backup | Contents::ClusterBackup | Contents::Foreign => false,
        },
    };
    if stays { dir.to_owned() } else { below }
}
