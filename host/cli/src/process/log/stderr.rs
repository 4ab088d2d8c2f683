//! Standard error that cannot block a server, for example on a pipe that nobody reads or a paused terminal.
//!
//! After [`decouple`], one thread does the writing.
//!
//! 1. A writer waits until its line is out, so lines keep their order with other output and survive a crash.
//! 2. If that takes longer than [`WAIT`], no writer waits again until the queue has drained.
//! 3. When the queue is full, lines are dropped. A note then says how many.

use std::fmt;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

const WAIT: Duration = Duration::from_millis(50);
/// How long an exiting process waits for its last lines.
const WAIT_AT_EXIT: Duration = Duration::from_secs(2);
const QUEUE_BYTES_MAX: usize = 1 << 20;

static RELAY: OnceLock<Arc<Relay>> = OnceLock::new();

#[derive(Default)]
struct Queue {
    bytes: Vec<u8>,
    dropped: u64,
    is_writing: bool,
    is_stalled: bool,
}

#[derive(Default)]
struct Relay {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl Relay {
    fn start(sink: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let relay = Arc::new(Self::default());
        let own = relay.clone();
        std::thread::Builder::new().name("nokv-stderr".to_owned()).spawn(move || own.run(sink))?;
        Ok(relay)
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self, mut sink: impl Write) {
        loop {
            let waited = self.changed.wait_while(self.lock(), |queue| queue.bytes.is_empty());
            let mut queue = waited.unwrap_or_else(PoisonError::into_inner);
            let mut bytes = std::mem::take(&mut queue.bytes);
            if let count @ 1.. = std::mem::take(&mut queue.dropped) {
                bytes.extend(
                    format!("nokv: note: {count} lines were dropped: standard error was not read\n").bytes(),
                );
            }
            queue.is_writing = true;
            drop(queue);
            // There is nowhere to report a failure to print.
            let _ = sink.write_all(&bytes);
            let mut queue = self.lock();
            queue.is_writing = false;
            queue.is_stalled &= !queue.bytes.is_empty();
            self.changed.notify_all();
        }
    }

    fn send(&self, line: &[u8]) {
        let mut queue = self.lock();
        if queue.bytes.len() >= QUEUE_BYTES_MAX {
            queue.dropped += 1;
            return;
        }
        queue.bytes.extend_from_slice(line);
        self.changed.notify_all();
        if !queue.is_stalled {
            self.drain(queue, WAIT);
        }
    }

    fn drain(&self, queue: MutexGuard<'_, Queue>, timeout: Duration) {
        let is_busy = |queue: &mut Queue| queue.is_writing || !queue.bytes.is_empty();
        let waited = self.changed.wait_timeout_while(queue, timeout, is_busy);
        let (mut queue, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        queue.is_stalled = waited.timed_out();
    }
}

/// Moves all further writes of [`Stderr`] to a thread.
pub(crate) fn decouple() -> io::Result<()> {
    if RELAY.get().is_none() {
        let relay = Relay::start(io::stderr())?;
        RELAY.get_or_init(|| relay);
    }
    Ok(())
}

/// Waits briefly for the lines that are still queued. Call it before the process exits.
pub(crate) fn finish() {
    if let Some(relay) = RELAY.get() {
        relay.drain(relay.lock(), WAIT_AT_EXIT);
    }
}

/// Standard error: direct before [`decouple`], and queued after it.
pub(crate) struct Stderr;

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(relay) = RELAY.get() else { return io::stderr().write(bytes) };
        relay.send(bytes);
        Ok(bytes.len())
    }

    /// Writes the text in one piece, so that it is neither interleaved nor dropped in part.
    fn write_fmt(&mut self, text: fmt::Arguments<'_>) -> io::Result<()> {
        self.write_all(text.to_string().as_bytes())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn an_unread_pipe_drops_lines_and_counts_them() {
        let (reader, writer) = io::pipe().expect("a pipe");
        let relay = Relay::start(writer).expect("a thread");
        let sent = 4 * QUEUE_BYTES_MAX / 1000;
        (0..sent).for_each(|number| relay.send(format!("{number:0999}\n").as_bytes()));
        let mut seen = 0;
        let mut last = None;
        let mut lines = BufReader::new(reader).lines();
        while seen < sent {
            let line = lines.next().expect("a line").expect("text");
            if let Some(note) = line.strip_prefix("nokv: note: ") {
                seen +=
                    note.split(' ').next().and_then(|count| count.parse::<usize>().ok()).expect("a count");
                continue;
            }
            let number = line.parse::<usize>().ok();
            assert!(line.len() == 999 && number > last, "{line}");
            seen += 1;
            last = number;
        }
        assert!(seen == sent && last < Some(sent - 1), "{seen} {last:?}");
    }
}
