//! Detects other users of a file on Linux. It needs `unsafe` because rustix has no file leases.
#![allow(unsafe_code)]

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

/// From `asm-generic/fcntl.h`; `libc` lacks it on most targets.
const F_SETSIG: libc::c_int = 10;

/// See [`nokv_core::vfs::VfsFile::is_exclusive`]. The kernel grants a write lease only if nobody else has the
/// file open or mapped.
pub(crate) fn is_exclusive(file: &File, names: u64) -> bool {
    // SAFETY: these commands take an integer, and `file` keeps the descriptor open.
    let set = |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) } == 0;
    file.metadata().is_ok_and(|metadata| metadata.nlink() == names)
        // An open during the lease signals its holder. The default, SIGIO, would end the process; SIGURG is
        // ignored.
        && set(F_SETSIG, libc::SIGURG)
        && set(libc::F_SETLEASE, libc::F_WRLCK)
        && set(libc::F_SETLEASE, libc::F_UNLCK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(miri, ignore = "Miri has no leases")]
    fn a_file_with_a_reader_or_a_hard_link_is_not_exclusive() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("file");
        let file = File::create(&path).expect("a file");
        assert!(is_exclusive(&file, 1));
        let reader = File::open(&path).expect("a reader");
        assert!(!is_exclusive(&file, 1));
        drop(reader);
        std::fs::hard_link(&path, dir.path().join("link")).expect("a link");
        assert!(!is_exclusive(&file, 1));
        std::fs::remove_file(&path).expect("a name");
        assert!(!is_exclusive(&file, 0));
        std::fs::remove_file(dir.path().join("link")).expect("a name");
        assert!(is_exclusive(&file, 0));
    }
}
