//! `nokv workload`: runs a seeded random mix of operations, to put a database under load and observe it.

use std::path::Path;
use std::str::FromStr;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use clap::Args;

use crate::output;
use crate::output::progress::{Progress, Unit};
use crate::process::interrupt::Watch;
use crate::process::service::ServiceArgs;
use crate::session::Session;
use crate::store::{Access, Backend, Exit, Failure, Result, Store, Walk};

/// The prefix of all workload keys.
const PREFIX: &str = "workload-";
/// Maximum number of records read by one scan.
const SCAN_RECORDS: u64 = 100;
/// Operations between progress bar updates.
const OPS_PER_TICK: u64 = 256;
/// How often `--hold` checks for an interrupt.
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// One key in this many is hot. Half of all operations go to the hot keys.
const HOT_ONE_IN: u64 = 100;

/// `nokv workload`.
#[derive(Debug, Args)]
pub struct WorkloadArgs {
    /// Number of operations
    #[arg(long, value_name = "N")]
    pub ops: u64,

    /// Relative weights of the operations read, write, delete and scan, as integers
    #[arg(long, value_name = "MIX", default_value = "read=50,write=40,delete=5,scan=5")]
    pub mix: Mix,

    /// Number of distinct keys
    ///
    /// Half of all operations go to the first 1% of the keys.
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,

    /// Size of each value
    #[arg(long, value_name = "SIZE", default_value_t = 100, value_parser = crate::args::quantity::size::<u32>(..=1 << 24))]
    pub value_bytes: u32,

    /// Random seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,

    /// Afterwards, keep the database open and serve metrics until standard input is closed
    #[arg(long)]
    pub hold: bool,

    /// Metrics and log.
    #[command(flatten)]
    pub service: ServiceArgs,
}

/// The relative weights of the operation types.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mix {
    read: u32,
    write: u32,
    delete: u32,
    scan: u32,
}

impl FromStr for Mix {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        let mut mix = Self::default();
        for part in text.split(',') {
            let (name, share) = part
                .split_once('=')
                .ok_or_else(|| format!("write KIND=WEIGHT, such as read=50, not {part:?}"))?;
            let share: u16 =
                share.parse().map_err(|_| format!("{share:?} is not a whole number up to 65535"))?;
            let place = match name {
                "read" => &mut mix.read,
                "write" => &mut mix.write,
                "delete" => &mut mix.delete,
                "scan" => &mut mix.scan,
                _ => return Err(format!("{name:?} is not one of read, write, delete, scan")),
            };
            *place = share.into();
        }
        if mix.total() == 0 { Err("all weights are 0".to_owned()) } else { Ok(mix) }
    }
}

impl Mix {
    const fn total(&self) -> u32 {
        self.read + self.write + self.delete + self.scan
    }
}

/// Numbers that follow from a seed (splitmix64).
struct Draw(u64);

impl Draw {
    fn next(&mut self) -> u64 {
        nokv_core::splitmix::next(&mut self.0)
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit.max(1)
    }
}

#[derive(Debug, Default)]
struct Done {
    /// The total number of operations.
    operations: u64,
    reads: u64,
    found: u64,
    writes: u64,
    deletes: u64,
    scans: u64,
    scanned: u64,
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn workload(&mut self, dir: &Path, args: &WorkloadArgs) -> Result<()> {
        args.service.start_log()?;
        let interrupt = Watch::start();
        // Track hot keys by default. An options file overrides this.
        let shown = || nokv_db::Options { hot_ring_enabled: true, ..nokv_db::Options::new(dir) };
        self.config.get_or_insert_with(shown);
        let store = self.open_records(dir, Access::Create)?;
        let server = self.serve(&store, &args.service)?;

        let start = Instant::now();
        let progress = Progress::on_stderr("workload", Unit::Records);
        let done = run(&store, args, &progress, &interrupt)?;
        drop(progress);
        store.sync()?;
        let seconds = start.elapsed().as_secs_f64();
        self.report(&done, seconds)?;

        if args.hold && !interrupt.is_interrupted() {
            self.note(
                "the workload is done and the database stays open: standard input: close it (Ctrl-D) to exit",
            )?;
            wait_for_end_of_input(&interrupt);
        }

        drop(server);
        store.close()?;
        if !interrupt.is_interrupted() {
            return Ok(());
        }
        let what =
            format!("interrupted after {} of {}", done.operations, output::plural(args.ops, "operation"));
        let next = "what was written is stored, and the database is closed";
        Err(Failure::new(what, dir.display().to_string(), next).with_exit(Exit::Interrupted))
    }

    fn report(&mut self, done: &Done, seconds: f64) -> Result<()> {
        let Done { operations: ops, reads, found, writes, deletes, scans, scanned } = done;
        let per_second = if seconds > 0.0 { *ops as f64 / seconds } else { 0.0 };
        let value = serde_json::json!({
            "operations": ops, "seconds": (seconds * 1e3).round() / 1e3, "operations_per_second": per_second.round() as u64,
            "reads": reads, "reads_found": found, "writes": writes, "deletes": deletes,
            "scans": scans, "scanned_records": scanned,
        });
        output::answer(self.out, &value, self.json).map_err(|e| Failure::output(&e))
    }
}

/// Blocks until standard input is closed or SIGINT arrives. A signal does not interrupt the read, so a
/// detached thread does the reading.
fn wait_for_end_of_input(interrupt: &Watch) {
    let (ended, end) = channel::<()>();
    std::thread::spawn(move || {
        // A read error counts as end of input.
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        drop(ended);
    });
    while end.recv_timeout(HOLD_POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        if interrupt.is_interrupted() {
            return;
        }
    }
}

fn run(store: &impl Store, args: &WorkloadArgs, progress: &Progress, interrupt: &Watch) -> Result<Done> {
    let mut draw = Draw(args.seed);
    let mut done = Done::default();
    let mut value = vec![0; args.value_bytes as usize];

    for op in 0..args.ops {
        if interrupt.is_interrupted() {
            break;
        }
        if op % OPS_PER_TICK == 0 {
            progress.at(op, Some(args.ops));
        }

        done.operations += 1;
        let hot = draw.next().is_multiple_of(2);
        let key = draw.below(if hot { args.keys / HOT_ONE_IN } else { args.keys });
        let key = format!("{PREFIX}{key:012}");

        let kind = u32::try_from(draw.below(args.mix.total().into())).unwrap_or(0);
        let Mix { read, write, delete, .. } = args.mix;
        if kind < read {
            done.reads += 1;
            done.found += u64::from(store.get(key.as_bytes())?.is_some());
        } else if kind < read + write {
            for chunk in value.chunks_mut(8) {
                let bytes = draw.next().to_le_bytes();
                chunk.iter_mut().zip(bytes).for_each(|(to, from)| *to = from);
            }
            done.writes += 1;
            store.put(key.as_bytes(), &value)?;
        } else if kind < read + write + delete {
            done.deletes += 1;
            store.remove(key.as_bytes())?;
        } else {
            done.scans += 1;
            let (prefix, _) = key.split_at(key.len().saturating_sub(2));
            let mut left = SCAN_RECORDS;
            let range = nokv_db::IterOptions { prefix: Some(prefix.into()), ..Default::default() };
            store.scan(range, &mut |_| {
                done.scanned += 1;
                left -= 1;
                Ok(if left == 0 { Walk::Stop } else { Walk::On })
            })?;
        }
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mix_parses_weights_and_rejects_invalid_ones() {
        let mix: Mix = "read=1,scan=3".parse().unwrap();
        assert_eq!(mix, Mix { read: 1, scan: 3, ..Mix::default() });
        for text in ["", "read", "read=", "read=-1", "jump=1", "read=0", "read=70000", "read=1;write=1"] {
            assert!(text.parse::<Mix>().is_err(), "{text}");
        }
    }
}
