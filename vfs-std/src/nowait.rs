//! Reads that are served only if they need not wait for the disk.
//!
//! Linux answers exactly, through `preadv2(RWF_NOWAIT)`, on ext4, XFS, btrfs and f2fs. Without that call,
//! declining every read would send each page-cache hit to another thread, at many times its cost. So the kind
//! of file system decides:
//!
//! | file system | the read is served |
//! |---|---|
//! | tmpfs, ramfs | always |
//! | other local ones (overlayfs, ZFS); all on systems other than Linux | while recent reads of the file were fast |
//! | network, FUSE, unknown | never: one read can hang for good |
//!
//! The estimate of the second row can be wrong, but at most once in [`FAST_READS_MIN`] reads of a file.

use std::fs::File;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

/// Consecutive fast reads after which a file is taken to be in the page cache.
const FAST_READS_MIN: u8 = 32;

/// The longest that a page-cache hit of `len` bytes takes: a system call, and a copy at 2 GB/s.
fn fast_read_max(len: usize) -> Duration {
    Duration::from_micros(30) + Duration::from_nanos(len as u64 / 2)
}

/// Where a file system keeps its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux file systems are told apart"))]
enum Medium {
    Memory,
    Local,
    Remote,
}

impl Medium {
    #[cfg(target_os = "linux")]
    fn of(file: &File) -> Self {
        /// `f_type` of tmpfs, ramfs.
        const MEMORY: [u64; 2] = [0x0102_1994, 0x8584_58f6];
        /// `f_type` of overlayfs, ZFS, ext4, XFS, btrfs, f2fs, bcachefs.
        const LOCAL: [u64; 7] =
            [0x794c_7630, 0x2fc1_2fc1, 0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0xca45_1a4e];
        match rustix::fs::fstatfs(file).map(|stat| stat.f_type as u64 & 0xffff_ffff) {
            Ok(kind) if MEMORY.contains(&kind) => Self::Memory,
            Ok(kind) if LOCAL.contains(&kind) => Self::Local,
            _ => Self::Remote,
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn of(_file: &File) -> Self {
        Self::Local
    }
}

/// What is known about whether the reads of one file wait.
#[derive(Debug, Default)]
pub(crate) struct NoWait {
    /// Set when the system has refused `RWF_NOWAIT` for the file. Until then, blocking reads are not timed.
    unsupported: AtomicBool,
    /// The kind of file system. Set by the next blocking read, because `fstatfs` itself may wait.
    medium: OnceLock<Medium>,
    /// Consecutive fast reads, up to [`FAST_READS_MIN`].
    fast_reads: AtomicU8,
}

impl NoWait {
    /// Runs `read`, a blocking read of `len` bytes of `file`, and learns from it where that is needed.
    #[inline]
    pub(crate) fn observe<T>(&self, file: &File, len: usize, read: impl FnOnce() -> T) -> T {
        if !self.unsupported.load(Ordering::Relaxed)
            || *self.medium.get_or_init(|| Medium::of(file)) != Medium::Local
        {
            return read();
        }
        let started = Instant::now();
        let result = read();
        self.record(len, started.elapsed());
        result
    }

    fn record(&self, len: usize, took: Duration) {
        if took > fast_read_max(len) {
            self.fast_reads.store(0, Ordering::Relaxed);
        } else {
            let count = |fast: u8| (fast < FAST_READS_MIN).then_some(fast + 1);
            // An error means that the count is at its maximum.
            let _ = self.fast_reads.try_update(Ordering::Relaxed, Ordering::Relaxed, count);
        }
    }

    /// Asks the system to fill `buf` from the page cache. `None` if it has no such call for this file.
    pub(crate) fn read(&self, file: &File, buf: &mut [u8], offset: u64) -> Option<bool> {
        if self.unsupported.load(Ordering::Relaxed) {
            return None;
        }
        let filled = read_cached(file, buf, offset);
        if filled.is_none() {
            self.unsupported.store(true, Ordering::Relaxed);
        }
        filled
    }

    /// Whether an ordinary read is expected to return at once.
    pub(crate) fn expects_fast_read(&self) -> bool {
        match self.medium.get() {
            Some(Medium::Memory) => true,
            Some(Medium::Local) => self.fast_reads.load(Ordering::Relaxed) >= FAST_READS_MIN,
            Some(Medium::Remote) | None => false,
        }
    }
}

#[cfg(target_os = "linux")]
fn read_cached(file: &File, buf: &mut [u8], offset: u64) -> Option<bool> {
    use rustix::io::{Errno, ReadWriteFlags, preadv2};
    let len = buf.len();
    match preadv2(file, &mut [std::io::IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT) {
        Ok(read) => Some(read == len),
        // `PERM` comes from system-call filters that do not know the call.
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM) => None,
        // `AGAIN`, or an error that the blocking read will report.
        Err(_) => Some(false),
    }
}

#[cfg(not(target_os = "linux"))]
fn read_cached(_file: &File, _buf: &mut [u8], _offset: u64) -> Option<bool> {
    None
}

#[cfg(test)]
mod tests {
    use nokv_core::vfs::{Vfs, VfsFile};

    use super::*;
    use crate::StdFs;

    fn on(medium: Medium) -> NoWait {
        NoWait { unsupported: true.into(), medium: medium.into(), fast_reads: 0.into() }
    }

    #[test]
    fn one_slow_read_ends_the_trust_that_fast_reads_earned() {
        let local = on(Medium::Local);
        for _ in 0..2 {
            for _ in 0..FAST_READS_MIN {
                assert!(!local.expects_fast_read());
                local.record(4096, Duration::from_micros(2));
            }
            (0..1000).for_each(|_| local.record(1 << 20, Duration::from_micros(200)));
            assert!(local.expects_fast_read());
            local.record(4096, Duration::from_micros(200));
        }
    }

    #[test]
    fn memory_is_always_trusted_and_a_network_never() {
        assert!(on(Medium::Memory).expects_fast_read());
        let remote = on(Medium::Remote);
        (0..1000).for_each(|_| remote.record(4096, Duration::ZERO));
        assert!(!remote.expects_fast_read());
    }

    #[test]
    fn cached_bytes_are_served_and_bytes_past_the_end_are_not() {
        // The second directory is tmpfs on Linux, where most kernels refuse `RWF_NOWAIT`.
        for dir in std::iter::once(tempfile::tempdir().unwrap()).chain(tempfile::tempdir_in("/dev/shm")) {
            let path = dir.path().join("file");
            let file = StdFs::new().create(path.to_str().unwrap()).unwrap();
            file.write_at(b"0123456789", 0).unwrap();
            let mut buf = [0; 4];
            // As a caller does: a blocking read follows each refusal.
            let served = (0..100_000).any(|_| {
                file.try_read_exact_at(&mut buf, 3) || {
                    file.read_exact_at(&mut [0; 4], 3).unwrap();
                    false
                }
            });
            if served || Medium::of(&File::open(&path).unwrap()) != Medium::Remote {
                assert_eq!((served, &buf), (true, b"3456"), "{path:?}");
            }
            for offset in [7, 10, 1 << 40, u64::MAX] {
                assert!(!file.try_read_exact_at(&mut buf, offset), "{path:?} at {offset}");
            }
        }
    }
}
