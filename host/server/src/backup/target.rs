//! The address of a database's backups, and its errors in the user's terms.

use std::path::Path;

use nokv_backup_embedded::{Archive, ENCRYPTED, Rivalry, UNMOUNTED};
use nokv_core::vfs::IoErrorKind;
use nokv_db::Error as DbError;
use nokv_location::{KEY_HINT, Location, is_url};

use crate::{Error, Result};

/// The backups of a database at one address.
pub struct BackupTarget {
    pub address: String,
    pub location: Location,
    pub archive: Archive<Location>,
}

impl BackupTarget {
    pub fn open(address: &str, key_file: Option<&Path>) -> Result<Self> {
        let location = Location::with_key(address, key_file)?;
        Ok(Self { address: address.to_owned(), archive: Archive::new(location.clone(), address), location })
    }

    pub fn fail(&self, error: &DbError) -> Error {
        // A restore also fails for the files that it writes.
        let kind_here = match error {
            DbError::Io { source, file, .. } if Path::new(file).starts_with(&self.address) => {
                Some(source.kind)
            }
            _ => None,
        };

        let (what, next) = match error {
            DbError::InvalidArgument(what) => (what.clone(), ""),
            DbError::Unsupported { what, .. } if what == ENCRYPTED => {
                ("this backup is encrypted".to_owned(), KEY_HINT)
            }
            DbError::Io { source, file, .. } if source.kind == IoErrorKind::WouldBlock => {
                (format!("another process holds {file}"), "each server needs an address of its own")
            }
            DbError::Io { op: UNMOUNTED, .. } => (
                "this database has had a backup here, but it is gone".to_owned(),
                "mount it; to start a new one, create the subdirectory pieces there",
            ),
            DbError::Io { source, file, .. }
                if source.kind == IoErrorKind::NotFound && *file == self.address =>
            {
                (error.to_string(), "check the address, and whether its disk is mounted")
            }
            _ if kind_here == Some(IoErrorKind::PermissionDenied) => {
                (error.to_string(), "give this process's user access to the backup's directory")
            }
            _ if kind_here == Some(IoErrorKind::NoSpace) => {
                (error.to_string(), "free some space on the backup's disk, or keep fewer backups")
            }
            DbError::Busy(what) => ((*what).to_owned(), "try again later"),
            error if nokv_backup_embedded::files::is_damage(error) => (
                error.to_string(),
                "replace the file with a good copy; nokv backups --verify lists what can be restored without it",
            ),
            error => (error.to_string(), "check the directory and its free space"),
        };

        self.location.explain(error).map_or_else(|| Error::new(what, &self.address, next), Error::from)
    }
}

/// Says what a restore does about the backup of a database whose history it does not take.
pub fn describe_rivalry(Rivalry { own, chosen }: &Rivalry) -> String {
    let otherwise = chosen.as_ref().map_or_else(|| "asks".to_owned(), |name| format!("takes history {name}"));
    format!("this database is backed up in history {own}, and without --history {own} a restore {otherwise}")
}

/// Fails if the loss of the database's directory would take the backup with it.
pub fn require_outside(address: &str, dir: &Path) -> Result<()> {
    let resolved = |path: &Path| {
        let path = std::path::absolute(path).ok()?;
        path.ancestors()
            .find_map(|known| Some(known.canonicalize().ok()?.join(path.strip_prefix(known).ok()?)))
    };
    match resolved(address.as_ref()).zip(resolved(dir)) {
        Some((backup, dir)) if !is_url(address.as_ref()) && backup.starts_with(&dir) => Err(Error::new(
            "the backup would be inside the database's directory",
            address,
            "choose another disk",
        )),
        _ => Ok(()),
    }
}
