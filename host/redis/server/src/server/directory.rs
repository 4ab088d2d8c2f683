//! The directory of the setting `dir`, where dumps are written. Like Redis, which makes it its working
//! directory, the server stays with the directory that it found at startup.

use std::io;
use std::path::{Path, PathBuf};

pub(crate) struct Directory {
    /// `None` if there was none at startup. Windows does not rename a directory with open files, and needs no
    /// handle.
    #[cfg(unix)]
    handle: Option<std::fs::File>,
}

#[cfg(unix)]
impl Directory {
    pub(crate) fn open(configured: &Path) -> Self {
        Self { handle: std::fs::File::open(configured).ok() }
    }

    /// Returns the directory's present path. Fails if it was deleted, or has moved and the system cannot say
    /// where.
    pub(crate) fn locate(&self, configured: &Path) -> io::Result<PathBuf> {
        use std::os::fd::AsRawFd;
        use std::os::unix::fs::MetadataExt;

        let Some(handle) = &self.handle else { return Ok(configured.to_owned()) };
        let ours = handle.metadata()?;
        let is_ours = |path: &PathBuf| {
            path.metadata().is_ok_and(|found| (found.dev(), found.ino()) == (ours.dev(), ours.ino()))
        };
        let moved =
            || std::fs::read_link(format!("/proc/self/fd/{}", handle.as_raw_fd())).ok().filter(is_ours);
        std::path::absolute(configured).ok().filter(is_ours).or_else(moved).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::NotFound,
                format!("{} was deleted or replaced", configured.display()),
            )
        })
    }
}

#[cfg(not(unix))]
impl Directory {
    pub(crate) fn open(_: &Path) -> Self {
        Self {}
    }

    pub(crate) fn locate(&self, configured: &Path) -> io::Result<PathBuf> {
        Ok(configured.to_owned())
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_directory_is_found_and_its_replacement_is_not_used() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let old = top.path().join("old");
        let new = top.path().canonicalize()?.join("new");
        std::fs::create_dir(&old)?;
        let directory = Directory::open(&old);
        assert_eq!(directory.locate(&old)?, old);
        std::fs::rename(&old, &new)?;
        std::fs::create_dir(&old)?;
        assert_eq!(directory.locate(&old)?, new);
        std::fs::remove_dir(&new)?;
        assert!(directory.locate(&old).is_err());
        Ok(())
    }
}
