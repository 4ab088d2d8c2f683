//! Overwrites the memory from which Linux reads a process's command line.
#![allow(unsafe_code)]

use std::fs;

use nokv_db::internal::system::command_line_area;

/// Lets `change` edit the arguments, each of which ends with a zero byte. Does nothing without `/proc`, under
/// an emulator that shows another command line, or if the process has other threads.
pub(super) fn overwrite(change: fn(&mut [u8])) {
    let Ok(given) = fs::read("/proc/self/cmdline") else { return };
    let mut changed = given.clone();
    change(&mut changed);
    if changed == given || !fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1) {
        return;
    }
    let Some((start, len)) = command_line_area().filter(|(_, len)| *len == changed.len()) else { return };
    // SAFETY: the kernel has placed these `len` bytes on the initial stack, which is writable and lasts as
    // long as the process. The standard library keeps only raw pointers to them, and there is no other thread
    // that could read them.
    unsafe {
        std::ptr::copy_nonoverlapping(changed.as_ptr(), std::ptr::with_exposed_provenance_mut(start), len)
    };
}
