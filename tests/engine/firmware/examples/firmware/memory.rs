//! The heap, and measurements of heap, stack and code. Unsafe code implements the allocator and reads the
//! unused stack.
#![allow(unsafe_code)]

use core::alloc::{GlobalAlloc, Layout};
use core::sync::atomic::{AtomicUsize, Ordering};

use linked_list_allocator::LockedHeap;

// Addresses from the linker scripts.
unsafe extern "C" {
    static mut __sheap: u8;
    static _heap_end: u8;
    static _stack_start: u32;
    static _stack_end: u32;
    static __sdata: u8;
    static __edata: u8;
    static __sidata: u8;
}

struct Measured {
    heap: LockedHeap,
    peak: AtomicUsize,
}

#[global_allocator]
static ALLOCATOR: Measured = Measured { heap: LockedHeap::empty(), peak: AtomicUsize::new(0) };

// SAFETY: every call goes to `LockedHeap` unchanged.
unsafe impl GlobalAlloc for Measured {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if self.heap.lock().size() == 0 {
            let start = &raw mut __sheap;
            // SAFETY: this runs once, and the linker puts nothing between the two addresses.
            unsafe { self.heap.lock().init(start, (&raw const _heap_end).addr() - start.addr()) };
        }
        // SAFETY: the caller's promise is that of this function.
        let block = unsafe { self.heap.alloc(layout) };
        self.peak.fetch_max(self.heap.lock().used(), Ordering::Relaxed);
        block
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller's promise is that of this function.
        unsafe { self.heap.dealloc(block, layout) }
    }
}

/// The most bytes that were allocated at once, with the allocator's rounding.
pub fn heap_peak() -> usize {
    ALLOCATOR.peak.load(Ordering::Relaxed)
}

/// The bytes of the stack that were ever written. `cortex-m-rt` paints it at reset.
pub fn stack_peak() -> usize {
    let words = ((&raw const _stack_end).addr()..(&raw const _stack_start).addr()).step_by(4);
    // SAFETY: the address is aligned, painted RAM, and there is no other thread.
    let read = |address| unsafe { core::ptr::with_exposed_provenance::<u32>(address).read_volatile() };
    4 * words.skip_while(|address| read(*address) == cortex_m_rt::STACK_PAINT_VALUE).count()
}

/// The size of the whole image, which starts at address 0: vectors, code, constants and initial data.
pub fn code_bytes() -> usize {
    (&raw const __sidata).addr() + (&raw const __edata).addr() - (&raw const __sdata).addr()
}
