//! Overwrites the memory from which Linux reads a process's command line.
#![allow(unsafe_code)]

use std::fs;

/// Returns the start and the length of that memory: `arg_start` and `arg_end` in `proc_pid_stat(5)`.
fn area() -> Option<(usize, usize)> {
    let stat = fs::read("/proc/self/stat").ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The second field is the program's name in parentheses, which may contain anything.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(48 - 3).map(str::parse::<usize>);
    let start = fields.next()?.ok()?;
    let end = fields.next()?.ok()?;
    (start != 0).then_some((start, end.checked_sub(start)?))
}

/// Lets `change` edit the arguments, each of which ends with a zero byte. Does nothing without `/proc`, under
/// an emulator that shows another command line, or if the process has other threads.
pub(super) fn overwrite(change: fn(&mut [u8])) {
    let Ok(given) = fs::read("/proc/self/cmdline") else { return };
    let mut changed = given.clone();
    change(&mut changed);
    if changed == given || !fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1) {
        return;
    }
    let Some((start, len)) = area().filter(|(_, len)| *len == changed.len()) else { return };
    // SAFETY: the kernel has placed these `len` bytes on the initial stack, which is writable and lasts as
    // long as the process. The standard library keeps only raw pointers to them, and there is no other thread
    // that could read them.
    unsafe {
        std::ptr::copy_nonoverlapping(changed.as_ptr(), std::ptr::with_exposed_provenance_mut(start), len)
    };
}
