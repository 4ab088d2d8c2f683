//! How many files are uploaded at once. Parallel uploads hide latency, but on a slow link they only make each
//! other time out.

/// A full round that is faster than the first widens the window, and any that is slower than the second
/// halves it.
const FAST_MS: u64 = 1500;
const SLOW_MS: u64 = 10_000;

pub(super) struct Window {
    /// In files of the full size.
    pub files: usize,
    pub files_max: usize,
    fastest_ms: u64,
}

impl Window {
    pub const fn new(files_max: usize) -> Self {
        Self { files: 1, files_max, fastest_ms: SLOW_MS }
    }

    pub fn note_round(&mut self, is_full: bool, ms: u64) {
        if ms > SLOW_MS {
            self.files = self.files.div_ceil(2);
        } else if is_full {
            self.fastest_ms = self.fastest_ms.min(ms);
            // If more files took hardly longer, the link has room.
            if ms < FAST_MS.max(self.fastest_ms / 4 * 5) {
                self.files = self.files_max.min(self.files + 1);
            }
        }
    }

    pub const fn note_failure(&mut self) {
        self.files = 1;
    }
}

#[cfg(test)]
mod tests {
    use super::Window;

    #[test]
    fn the_window_widens_with_latency_and_shrinks_with_bandwidth() {
        // latency, time of one file on the link, the first window, the last
        for (latency_ms, file_ms, first, last) in
            [(50, 40, 1, 8), (4000, 40, 1, 8), (50, 22_000, 8, 1), (50, 3000, 1, 2)]
        {
            let mut window = Window { files: first, ..Window::new(8) };
            (0..20).for_each(|_| window.note_round(true, latency_ms + file_ms * window.files as u64));
            assert_eq!(window.files, last, "{latency_ms} ms and {file_ms} ms");
        }
    }
}
