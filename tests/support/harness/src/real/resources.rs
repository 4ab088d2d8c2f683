//! Leaks of open files, threads, memory and space, sought after each of many rounds of open, work, kill and
//! open again.
//!
//! How far a child gets before its kill depends on timing, so no figure is compared between rounds.
//!
//! 1. A child works on the database. Stopped under way, its open files, threads and resident memory must be
//!    within fixed bounds. Then it is killed.
//! 2. This process opens what was left, works on it and closes it. No open file or thread of the database may
//!    remain, and no heap if the program counts its heap.
//! 3. In a copy of the directory, all keys are deleted and compacted away. Only the files of an empty
//!    database may remain.

use std::path::Path;
use std::time::{Duration, Instant};

use nokv_db::{Db, IterOptions, Options};
use nokv_testkit::Rng;

use super::child::ChildArgs;
use super::image::{Image, temp_dir};
use super::mix;
use super::model::Model;
use super::options::{file_system, options};
use super::process::Process;
use super::record::Record;
use super::script::Shape;
use super::verify::Question;
use crate::campaign::Scale;

/// Threads of a child that are not its own: the first one.
const THREADS_OF_PROCESS: u64 = 1;
/// Background threads of a database under the options of these suites: flush, compactions, log, collections,
/// heat, and the timer of the process.
const THREADS_OF_DB: u64 = 9;
/// Open files of a process without a database: three streams and the record.
const FILES_OF_PROCESS: u64 = 4;
/// Open files of a database besides its tables: lock, manifest, log segments (active, next, sealed and live
/// ones), and one for each value-log segment.
const FILES_OF_DB: u64 = 16;

/// Most memory of a child, in KiB: the caches and memtables of these options, stacks, and what the allocator
/// keeps.
const MEMORY_OF_CHILD_KIB: u64 = 32 << 10;
/// The heap that a round may leave in this process: the test runner's other threads allocate too.
const HEAP_SLACK_BYTES: usize = 4 << 10;
/// The files of a closed database without keys, with `#` for a number. It may also have a `RESERVE`.
const FILES_WHEN_EMPTY: [&str; 4] = ["CURRENT", "LOCK", "MANIFEST-#", "wal/#.wal"];

/// The most that a child had at any of its stops.
#[derive(Debug, Clone, Copy, Default)]
struct Round {
    child_files: u64,
    child_threads: u64,
    /// In KiB.
    child_memory: u64,
    /// The files of the value log and of the WAL, each of which the child may have open.
    segments: u64,
    log_files: u64,
}

impl Round {
    /// Takes in what the stopped child has now.
    fn measure(&mut self, pid: u32, dir: &Path) -> Result<(), String> {
        self.child_files = self.child_files.max(entries(&format!("/proc/{pid}/fd"))?);
        self.child_threads = self.child_threads.max(entries(&format!("/proc/{pid}/task"))?);
        self.child_memory = self.child_memory.max(memory_kib(pid)?);
        self.segments = self.segments.max(files_below(&dir.join("vlog"))?);
        self.log_files = self.log_files.max(files_below(&dir.join("wal"))?);
        Ok(())
    }
}

fn entries(path: &str) -> Result<u64, String> {
    Ok(std::fs::read_dir(path).map_err(|e| format!("{path}: {e}"))?.count() as u64)
}

/// What a process has resident of its own, in KiB.
fn memory_kib(pid: u32) -> Result<u64, String> {
    let path = format!("/proc/{pid}/status");
    let status = std::fs::read_to_string(&path).map_err(|e| format!("{path}: {e}"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse().ok());
    kib.ok_or_else(|| format!("{path} does not tell what is resident:\n{status}"))
}

/// Names of what this process has open in or below `dir`.
fn open_below(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir("/proc/self/fd").expect("the system tells");
    entries
        .filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok())
        .filter(|target| target.starts_with(dir))
        .map(|target| target.display().to_string())
        .collect()
}

/// Threads of this process that a database started and that do not end. The system lists a thread for a
/// moment after `join` has returned.
fn threads_that_stay() -> Vec<String> {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let threads = threads_of_db();
        if threads.is_empty() || Instant::now() >= deadline {
            return threads;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn threads_of_db() -> Vec<String> {
    let tasks = std::fs::read_dir("/proc/self/task").expect("the system tells");
    tasks
        .filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("comm")).ok())
        .filter(|name| name.starts_with("nokv-"))
        .collect()
}

/// Rounds of open, work, kill and open again. Gives their number. It does not look at this process's heap.
///
/// # Panics
/// When anything is left behind, or is not as it must be.
pub fn resources(scale: Scale) -> u64 {
    resources_and_heap(scale, || 0)
}

/// Like [`resources`], in a program whose allocator counts the `heap_bytes` in use.
///
/// # Panics
/// When anything is left behind, or is not as it must be.
pub fn resources_and_heap(scale: Scale, heap_bytes: fn() -> usize) -> u64 {
    let rounds = scale.pick(10, 100);
    let seed = super::entry::seed();
    let shape = Shape { seed, threads: 2, keys: 60, large: 6000, large_one_in: 8 };
    let temp_dir = temp_dir("nokv-real-loops-");
    let dir = temp_dir.path().join("db");
    let mut model = Model::new(shape);
    let mut first = vec![1; shape.threads as usize + 1];
    for round in 0..rounds {
        let result = work_and_kill(&mut model, &first, temp_dir.path(), &dir, round)
            .and_then(|()| reopen(&mut model, &mut first, &dir, round, heap_bytes))
            .and_then(|()| check_emptied_copy(&dir, seed, round));
        if let Err(error) = result {
            panic!(
                "round {round}: {error}\n    NOKV_REAL_SEED={seed} cargo run --release -p nokv-engine-tests --example campaigns resources"
            );
        }
    }
    rounds
}

fn work_and_kill(
    model: &mut Model,
    first: &[u64],
    temp_dir: &Path,
    dir: &Path,
    n: u64,
) -> Result<(), String> {
    let shape = model.shape;
    let mut rng = Rng::new(mix(mix(shape.seed, 8), n));
    let record_path = temp_dir.join("record");
    let record = Record::create(&record_path).map_err(|e| e.to_string())?;
    let mut figures = Round::default();
    let child_args = ChildArgs {
        dir: dir.to_owned(),
        record: record_path,
        shape,
        generation: n,
        first: first.to_vec(),
        ballast: Vec::new(),
    };
    let mut child = Process::start(&child_args.to_args(), &temp_dir.join("errors"));
    // Until it has done something.
    let mut steps = 0;
    while steps < 2_000 {
        std::thread::sleep(Duration::from_millis(1 + rng.below(4)));
        child.stop()?;
        steps += model.follow(&record, first).map_err(|e| e.to_string())?;
        if model.created {
            figures.measure(child.id(), dir).map_err(|error| format!("{error}\n{}", child.describe()))?;
        }
        child.go_on()?;
    }
    child.kill()?;
    // A thread may have panicked just before the kill, or without ending the process.
    if !child.said().is_empty() {
        return Err(child.describe());
    }
    model.follow(&record, first).map_err(|e| e.to_string())?;
    let child_options = options(dir, shape.seed, n * 2);
    check_child(&figures, &child_options)
}

/// Checks the contents of what the child has left, and that nothing of the database outlives its close.
fn reopen(
    model: &mut Model,
    first: &mut Vec<u64>,
    dir: &Path,
    n: u64,
    heap_bytes: fn() -> usize,
) -> Result<(), String> {
    let heap_before = heap_bytes();
    let resolved = Question { dir, model, n }.verify()?;
    let (files, threads) = (open_below(dir), threads_that_stay());
    if !files.is_empty() || !threads.is_empty() {
        return Err(format!("left behind by a closed database: {files:?} {threads:?}"));
    }
    let leaked = heap_bytes().saturating_sub(heap_before);
    // The first database also sets up what all databases of the process share.
    if n > 0 && leaked > HEAP_SLACK_BYTES {
        return Err(format!("left behind by a closed database: {leaked} bytes of heap"));
    }

    model.resolve(&resolved);
    *first = model.threads.iter().map(|reach| reach.acked + 1).collect();
    first.push(resolved.unlogged + 1);
    Ok(())
}

fn files_below(dir: &Path) -> Result<u64, String> {
    if !dir.exists() {
        return Ok(0);
    }
    Ok(Image::take(dir).map_err(|e| e.to_string())?.files() as u64)
}

fn check_child(figures: &Round, options: &Options) -> Result<(), String> {
    let logs = 2 * figures.segments + figures.log_files;
    let most = FILES_OF_PROCESS + FILES_OF_DB + options.open_files_max as u64 + logs;
    if figures.child_files > most {
        return Err(format!("{} open files of a child, more than {most}", figures.child_files));
    }
    // Two writers, one without a log, and one that maintains.
    let most = THREADS_OF_PROCESS + THREADS_OF_DB + 4;
    if figures.child_threads > most {
        return Err(format!("{} threads of a child, more than {most}", figures.child_threads));
    }
    if figures.child_memory > MEMORY_OF_CHILD_KIB {
        return Err(format!(
            "{} KiB of memory of a child, more than {MEMORY_OF_CHILD_KIB}",
            figures.child_memory
        ));
    }
    Ok(())
}

/// Checks that all space of the database comes back with its keys. The original keeps them for the next round.
fn check_emptied_copy(dir: &Path, seed: u64, n: u64) -> Result<(), String> {
    let copy = temp_dir("nokv-real-emptied-");
    Image::take(dir).and_then(|image| image.put(copy.path())).map_err(|e| format!("copy: {e}"))?;
    delete_all(copy.path(), seed, n).map_err(|e| format!("emptying a copy: {e}"))?;

    let image = Image::take(copy.path()).map_err(|e| e.to_string())?;
    let mut names: Vec<String> =
        image.paths().map(without_numbers).filter(|name| name != "RESERVE").collect();
    names.sort_unstable();
    if names != FILES_WHEN_EMPTY {
        return Err(format!("left behind after all keys were deleted: {:?}", Vec::from_iter(image.paths())));
    }
    Ok(())
}

fn delete_all(dir: &Path, seed: u64, n: u64) -> nokv_db::Result<()> {
    let db = Db::open_on(file_system(seed, n), options(dir, seed, 0))?;
    for (_, cf) in db.cfs() {
        for item in db.iter(IterOptions { cf, ..IterOptions::default() })? {
            db.del_cf(cf, &item?.0)?;
        }
    }
    db.compact()?;
    db.wait_idle()?;
    db.close()
}

/// Replaces each run of digits by `#`.
fn without_numbers(path: &Path) -> String {
    let mut name: Vec<char> =
        path.to_string_lossy().chars().map(|c| if c.is_ascii_digit() { '#' } else { c }).collect();
    name.dedup_by(|a, b| *a == '#' && *b == '#');
    String::from_iter(name)
}
