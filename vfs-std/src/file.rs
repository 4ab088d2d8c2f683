//! [`StdFile`]: positional reads and writes of one open file.
//!
//! Invariants:
//! 1. Interrupted and short transfers go on where they stopped; a sync is called once and never repeated.
//! 2. A call that ends in [`IoErrorKind::NoSpace`] leaves no length behind that it did not have before, as
//!    far as the system lets it.

use std::fs::File;
use std::io;
use std::sync::Arc;

use nokv_core::vfs::{IoError, IoErrorKind, IoResult, VfsFile, VfsMap};

use crate::nowait::NoWait;
use crate::root::Root;
use crate::sys::{self, from_io};

/// The bytes of zeros that are written at a time where the file system cannot preallocate.
const ZEROS: usize = 64 << 10;
/// The unit in which `write_zeros` looks for holes.
const BLOCK: usize = 4 << 10;
/// No file is longer than this.
const MAX_LEN: u64 = i64::MAX as u64;

/// An open file.
#[derive(Debug)]
pub struct StdFile {
    file: Arc<File>,
    writable: bool,
    maps: bool,
    #[cfg(all(feature = "mmap", target_os = "linux"))]
    read_map: Option<crate::read_map::ReadMap>,
    nowait: NoWait,
    /// The anchored directory that the file is in.
    root: Option<Arc<Root>>,
}

const fn fail<T>(kind: IoErrorKind) -> IoResult<T> {
    Err(IoError::new(kind))
}

pub(crate) fn write_all(file: &File, mut bytes: &[u8], mut offset: u64) -> IoResult<()> {
    while !bytes.is_empty() {
        match sys::write_at(file, bytes, offset) {
            Ok(0) => return fail(IoErrorKind::Other),
            Ok(n) => {
                bytes = &bytes[n..];
                offset += n as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(from_io(error)),
        }
    }
    Ok(())
}

impl StdFile {
    pub(crate) fn new(file: File, writable: bool, maps: bool, root: Option<Arc<Root>>) -> Self {
        Self {
            file: Arc::new(file),
            writable,
            maps,
            #[cfg(all(feature = "mmap", target_os = "linux"))]
            read_map: None,
            nowait: NoWait::default(),
            root,
        }
    }

    /// Enables [`VfsFile::map_for_reading`], where the build has it.
    pub(crate) fn with_read_map(self) -> Self {
        Self {
            #[cfg(all(feature = "mmap", target_os = "linux"))]
            read_map: Some(crate::read_map::ReadMap::default()),
            ..self
        }
    }

    fn check_writable(&self) -> IoResult<()> {
        if self.writable { Ok(()) } else { fail(IoErrorKind::PermissionDenied) }
    }

    fn len(&self) -> IoResult<u64> {
        self.file.metadata().map(|meta| meta.len()).map_err(from_io)
    }

    fn read_all(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        let mut done = 0;
        while done < buf.len() {
            match sys::read_at(&self.file, &mut buf[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(from_io(error)),
            }
        }
        Ok(done)
    }

    /// Reserves space by writing zeros: past the end, and over earlier blocks that read as zeros, as those
    /// may be holes. Nobody else may write there meanwhile.
    pub(crate) fn write_zeros(&self, offset: u64, end: u64, old_len: u64) -> IoResult<()> {
        let zeros = vec![0u8; ZEROS];
        let mut block = vec![0u8; BLOCK];
        let mut at = offset;
        while at < end.min(old_len) {
            let n = (BLOCK as u64).min(end.min(old_len) - at) as usize;
            self.read_exact_at(&mut block[..n], at)?;
            if block[..n].iter().all(|b| *b == 0) {
                write_all(&self.file, &zeros[..n], at)?;
            }
            at += n as u64;
        }
        at = at.max(old_len);
        while at < end {
            let n = (ZEROS as u64).min(end - at) as usize;
            write_all(&self.file, &zeros[..n], at)?;
            at += n as u64;
        }
        Ok(())
    }
}

impl VfsFile for StdFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        if offset > MAX_LEN {
            return Ok(0);
        }
        self.nowait.observe(&self.file, buf.len(), || self.read_all(buf, offset))
    }

    fn try_read_exact_at(&self, buf: &mut [u8], offset: u64) -> bool {
        // `preadv2` takes the offset `u64::MAX` to mean the file position.
        if offset > MAX_LEN {
            return false;
        }
        self.nowait
            .read(&self.file, buf, offset)
            .unwrap_or_else(|| self.nowait.expects_fast_read() && self.read_exact_at(buf, offset).is_ok())
    }

    #[cfg(target_os = "linux")]
    fn start_read(&self, offset: u64, len: u64) -> bool {
        // To the system, a length of 0 means the rest of the file.
        std::num::NonZeroU64::new(len).is_none_or(|len| {
            rustix::fs::fadvise(&*self.file, offset, Some(len), rustix::fs::Advice::WillNeed).is_ok()
        })
    }

    #[cfg(target_os = "linux")]
    fn expect_random_reads(&self) {
        // Without the hint, reads only cost more.
        let _ = rustix::fs::fadvise(&*self.file, 0, None, rustix::fs::Advice::Random);
    }

    #[cfg(all(feature = "mmap", target_os = "linux"))]
    fn map_for_reading(&self) -> Option<&[u8]> {
        self.read_map.as_ref()?.of(&self.file)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> IoResult<()> {
        self.check_writable()?;
        match offset.checked_add(bytes.len() as u64) {
            Some(end) if end <= MAX_LEN => write_all(&self.file, bytes, offset),
            _ => fail(IoErrorKind::InvalidInput),
        }
    }

    fn set_len(&self, len: u64) -> IoResult<()> {
        self.check_writable()?;
        self.file.set_len(len).map_err(from_io)
    }

    fn allocate(&self, offset: u64, len: u64) -> IoResult<()> {
        self.check_writable()?;
        let end = match offset.checked_add(len) {
            Some(end) if end <= MAX_LEN => end,
            _ => return fail(IoErrorKind::InvalidInput),
        };
        if len == 0 {
            return Ok(());
        }
        let old_len = self.len()?;
        let result = match sys::reserve(&self.file, offset, len) {
            Ok(true) => Ok(()),
            Ok(false) => self.write_zeros(offset, end, old_len),
            Err(error) => Err(error),
        };
        // Part of it may have been added before the space ran out. If cutting that off fails too, the file
        // is longer than before but holds the same bytes and zeros.
        if result.is_err() && self.len().is_ok_and(|now| now > old_len) {
            let _ = self.file.set_len(old_len);
        }
        result
    }

    fn preallocate(&self, offset: u64, len: u64) -> IoResult<()> {
        self.check_writable()?;
        // Unix kills a process that exceeds its limit for the size of a file.
        if offset.checked_add(len).is_none_or(|end| end > MAX_LEN.min(sys::file_bytes_max())) {
            return fail(IoErrorKind::InvalidInput);
        }
        #[cfg(target_os = "linux")]
        if crate::btrfs::would_exhaust_quota(&self.file, len)? {
            return fail(IoErrorKind::NoSpace);
        }
        if len == 0 || sys::reserve(&self.file, offset, len)? {
            Ok(())
        } else {
            fail(IoErrorKind::Unsupported)
        }
    }

    #[cfg(unix)]
    fn allocated_bytes(&self) -> Option<u64> {
        use std::os::unix::fs::MetadataExt;
        self.file.metadata().ok().map(|meta| meta.blocks().saturating_mul(512))
    }

    #[cfg(target_os = "linux")]
    fn write_back(&self) -> IoResult<()> {
        crate::write_back::write_back(&self.file).map_err(from_io)
    }

    #[cfg(target_os = "linux")]
    fn is_exclusive(&self) -> bool {
        crate::exclusive::is_exclusive(&self.file, 1)
    }

    #[cfg(target_os = "linux")]
    fn is_last_reference(&self) -> bool {
        crate::exclusive::is_exclusive(&self.file, 0)
    }

    /// `fdatasync` on Linux, `fcntl(F_FULLFSYNC)` on macOS, `FlushFileBuffers` on Windows.
    fn sync(&self) -> IoResult<()> {
        if self.writable {
            sys::sync_data(&self.file)?
        } else {
            sys::sync_read_only(&self.file)?
        }
        // The system also syncs a deleted file without complaint.
        self.root.as_deref().map_or(Ok(()), Root::check)
    }

    fn size(&self) -> IoResult<u64> {
        self.len()
    }

    fn map(&self, len: u64) -> IoResult<Box<dyn VfsMap>> {
        if !self.maps {
            return fail(IoErrorKind::Unsupported);
        }
        self.check_writable()?;
        if len == 0 || len > self.len()? {
            return fail(IoErrorKind::InvalidInput);
        }
        #[cfg(all(feature = "mmap", target_os = "linux"))]
        return Ok(Box::new(crate::map::StdMap::new(&self.file, len, self.root.clone())?));
        #[cfg(not(all(feature = "mmap", target_os = "linux")))]
        return fail(IoErrorKind::Unsupported);
    }
}
