//! The process of one engine. For each line of its input, it runs the next step and prints
//! `CPU_SECONDS DIGEST`.

use std::hint::black_box;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use nokv_bench::engines::{Transactional, Write};
use nokv_bench::workload::dist::{Scrambled, YCSB_ITEMS};
use nokv_bench::workload::record::{Key, Rng, fill_value};
use rustix::time::{ClockId, clock_gettime};

use crate::Result;
use crate::plan::{self, Step};

const VALUE_BYTES: usize = 256;
const ROWS_PER_COMMIT: usize = 1000;
const OVERWRITTEN_PERCENT: u64 = 15;
/// Often enough that no engine takes the time in between for a pause.
const WRITE_INTERVAL: Duration = Duration::from_millis(300);

/// Makes the value of a key's hash and a nonce.
type Fill = fn(u64, u64, &mut [u8]);

pub fn serve(db: &dyn Transactional, rows: u64, is_json: bool) -> Result<()> {
    let fill: Fill = if is_json { crate::json::fill } else { fill_value };
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || std::io::stdin().lines().try_for_each(|line| sender.send(line)));

    let mut rng = Rng(1);
    let mut is_writing = false;
    let mut previous = cpu_seconds(ClockId::ProcessCPUTime);
    for step in plan::all_steps(rows) {
        loop {
            if is_writing {
                write(db, &[Key::of(0)], 1, fill);
            }
            match requests.recv_timeout(WRITE_INTERVAL) {
                Ok(line) => break drop(line?),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }

        let before_keys = cpu_seconds(ClockId::ThreadCPUTime);
        let keys = keys_of(step, rows, &mut rng);
        let key_seconds = cpu_seconds(ClockId::ThreadCPUTime) - before_keys;
        let digest = run(db, step, &keys, rows, fill);
        is_writing = matches!(step, Step::Fill) || (is_writing && !matches!(step, Step::StopWrites));

        // Counting from the previous reply includes background work during the other engines' turns.
        let now = cpu_seconds(ClockId::ProcessCPUTime);
        println!("{} {digest}", now - previous - key_seconds);
        previous = now;
    }
    Ok(())
}

fn cpu_seconds(clock: ClockId) -> f64 {
    let time = clock_gettime(clock);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn keys_of(step: Step, rows: u64, rng: &mut Rng) -> Vec<Key> {
    let distribution = match step {
        Step::UniformScans { .. } => Scrambled::uniform(rows),
        _ => Scrambled::new(YCSB_ITEMS, rows),
    };
    let count = match step {
        Step::Fill => rows * OVERWRITTEN_PERCENT / 100,
        _ => step.operations(),
    };
    (0..count).map(|_| Key::of(distribution.next(rng))).collect()
}

/// Returns a digest of the values that were read, and of their order.
fn run(db: &dyn Transactional, step: Step, keys: &[Key], rows: u64, fill: Fill) -> u64 {
    let mut reader = Reader { copy: [0; VALUE_BYTES], digest: 0 };
    match step {
        Step::Fill => {
            let all: Vec<Key> = (0..rows).map(Key::of).collect();
            write(db, &all, 0, fill);
            db.settle();
            write(db, keys, 1, fill);
        }
        Step::StopWrites | Step::Wait => {}
        Step::Settle => db.settle(),
        Step::ScanAll => {
            db.scan(&[0], usize::MAX, &mut |_, value| reader.read(value));
        }
        Step::Gets { .. } => {
            for key in keys {
                let is_found = db.get(&key.bytes, &mut |value| reader.read(value));
                assert!(is_found, "a key is missing");
            }
        }
        Step::Scans { length, .. } | Step::UniformScans { length, .. } => {
            for key in keys {
                db.scan(&key.bytes, length, &mut |_, value| reader.read(value));
            }
        }
    }
    reader.digest
}

fn write(db: &dyn Transactional, keys: &[Key], nonce: u64, fill: Fill) {
    for batch in keys.chunks(ROWS_PER_COMMIT) {
        db.commit(&mut batch.iter().map(|key| row(key, nonce, fill)), false);
    }
}

fn row(key: &Key, nonce: u64, fill: Fill) -> Write {
    let mut value = vec![0; VALUE_BYTES];
    fill(key.hash, nonce, &mut value);
    (key.bytes.to_vec(), Some(value))
}

/// Copies each value, because an engine that lends a mapped page has not read it yet.
struct Reader {
    copy: [u8; VALUE_BYTES],
    digest: u64,
}

impl Reader {
    fn read(&mut self, value: &[u8]) {
        self.copy.copy_from_slice(value);
        black_box(&self.copy);
        // This word depends on both the key and the nonce.
        let word = u64::from_le_bytes(value[16..24].try_into().expect("eight bytes"));
        self.digest = self.digest.rotate_left(7).wrapping_add(word);
    }
}
