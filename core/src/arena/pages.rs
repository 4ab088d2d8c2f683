//! Transparent huge pages for large arena chunks.
//!
//! Memtable lookups chase pointers, and with 4 KiB pages each hop costs a TLB miss on top of the cache miss.
//! Linux provides huge pages through `madvise` if they are enabled.
//!
//! They are mapped directly. For this alignment, an allocator may reserve as much again, which the kernel may
//! back with huge pages too.
#![allow(unsafe_code)]

use core::ptr::NonNull;

pub(super) use system::{map, unmap};

/// Size and alignment of a large page: that of x86-64, and of AArch64 with small pages of 4 KiB.
pub(super) const LARGE_PAGE_BYTES: usize = 2 << 20;
const SMALL_PAGE_BYTES: usize = 4 << 10;

/// A large page that is faulted in and not in use yet.
pub(super) struct ReadyPage(NonNull<u8>);

impl ReadyPage {
    pub fn new() -> Option<Self> {
        let page = map()?;
        // The kernel may back it with small pages.
        for offset in (0..LARGE_PAGE_BYTES).step_by(SMALL_PAGE_BYTES) {
            // SAFETY: the offset lies within the new, writable page, which nobody else knows.
            unsafe { page.add(offset).write_volatile(0) };
        }
        Some(Self(page))
    }

    /// Releases ownership of the page. The caller must [`unmap`] it.
    pub fn into_raw(self) -> NonNull<u8> {
        core::mem::ManuallyDrop::new(self).0
    }
}

impl Drop for ReadyPage {
    fn drop(&mut self) {
        // SAFETY: the page came from `map`, and was not handed out.
        unsafe { unmap(self.0.as_ptr()) };
    }
}

#[cfg(all(feature = "std", target_os = "linux", not(any(miri, loom, shuttle))))]
mod system {
    use core::ptr::{NonNull, null_mut};

    use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};

    use super::LARGE_PAGE_BYTES;

    /// Maps one huge page, backed by normal pages if the kernel has none.
    pub fn map() -> Option<NonNull<u8>> {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        let flags = MapFlags::PRIVATE;
        // SAFETY: a new anonymous mapping at an address that the kernel chooses.
        let whole = unsafe { mmap_anonymous(null_mut(), 2 * LARGE_PAGE_BYTES, access, flags) };
        let whole = whole.ok()?.cast::<u8>();
        let before = whole.align_offset(LARGE_PAGE_BYTES);
        // SAFETY: `before` is less than a huge page, so the aligned page lies within the mapping. The trimmed
        // ends are whole, unused normal pages. The advice changes no content, and its failure is harmless.
        unsafe {
            let page = whole.add(before);
            if before > 0 {
                let _ = munmap(whole.cast(), before);
            }
            let _ = munmap(page.add(LARGE_PAGE_BYTES).cast(), LARGE_PAGE_BYTES - before);
            let _ = madvise(page.cast(), LARGE_PAGE_BYTES, Advice::LinuxHugepage);
            NonNull::new(page)
        }
    }

    /// Unmaps a page returned by `map`.
    ///
    /// # Safety
    /// `page` came from [`map`], and nobody uses it any more.
    pub unsafe fn unmap(page: *mut u8) {
        // SAFETY: the caller's promise.
        let _ = unsafe { munmap(page.cast(), LARGE_PAGE_BYTES) };
    }
}

#[cfg(not(all(feature = "std", target_os = "linux", not(any(miri, loom, shuttle)))))]
mod system {
    use core::ptr::NonNull;

    /// Huge pages are not supported in this build.
    pub fn map() -> Option<NonNull<u8>> {
        None
    }

    /// Never called.
    ///
    /// # Safety
    /// None is needed.
    pub unsafe fn unmap(_page: *mut u8) {}
}
