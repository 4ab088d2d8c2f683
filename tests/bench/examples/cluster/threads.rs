//! The threads of a node, from `/proc/PID/task`, and the stage that each belongs to.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::Result;

/// A kind of work that has its own threads in a node of NoKV.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Coordinator,
    Log,
    Raft,
    Network,
    Read,
    Flush,
    Compaction,
    Other,
}

impl Stage {
    /// Each stage and the prefix of its threads' names. The first match counts.
    pub const ALL: [(Self, &str); 8] = [
        (Self::Coordinator, "nokv-store"),
        (Self::Log, "nokv-wal"),
        (Self::Raft, "nokv-raft"),
        (Self::Network, "nokv-net"),
        (Self::Read, "nokv-read"),
        (Self::Flush, "nokv-flush"),
        (Self::Compaction, "nokv-compact"),
        (Self::Other, ""),
    ];

    fn of(name: &str) -> Self {
        Self::ALL.iter().find(|(_, prefix)| name.starts_with(prefix)).map_or(Self::Other, |(stage, _)| *stage)
    }

    /// Whether more cores cannot give the stage more threads.
    pub fn is_serial(self) -> bool {
        matches!(self, Self::Coordinator | Self::Log | Self::Flush | Self::Other)
    }

    pub fn is_background(self) -> bool {
        matches!(self, Self::Flush | Self::Compaction)
    }
}

#[derive(Clone)]
pub struct Thread {
    dir: PathBuf,
    pub stage: Stage,
    pub cpu_seconds: f64,
}

/// Returns `None` if the thread has ended.
fn read(dir: &Path, file: &str) -> Result<Option<String>> {
    match std::fs::read_to_string(dir.join(file)) {
        Ok(text) => Ok(Some(text)),
        Err(error) if Errno::from_io_error(&error) == Some(Errno::SRCH) => Ok(None),
        Err(error) if error.kind() == ErrorKind::NotFound && !dir.exists() => Ok(None),
        Err(error) => Err(format!("{}/{file}: {error}", dir.display()).into()),
    }
}

fn cpu_seconds(dir: &Path) -> Result<Option<f64>> {
    let Some(text) = read(dir, "schedstat")? else { return Ok(None) };
    Ok(Some(text.split_whitespace().next().ok_or("an empty schedstat")?.parse::<f64>()? / 1e9))
}

/// Lists the threads in `tasks`, each with its CPU time so far.
pub fn list(tasks: &Path) -> Result<Vec<Thread>> {
    let mut threads = Vec::new();
    for entry in std::fs::read_dir(tasks)? {
        let dir = entry?.path();
        if let (Some(name), Some(cpu_seconds)) = (read(&dir, "comm")?, cpu_seconds(&dir)?) {
            threads.push(Thread { dir, stage: Stage::of(&name), cpu_seconds });
        }
    }
    Ok(threads)
}

/// The threads of `after`, each with the CPU time that it used since `before`.
pub fn since(before: &[Thread], mut after: Vec<Thread>) -> Vec<Thread> {
    let before: BTreeMap<_, _> = before.iter().map(|thread| (&thread.dir, thread.cpu_seconds)).collect();
    for thread in &mut after {
        thread.cpu_seconds -= before.get(&thread.dir).unwrap_or(&0.0);
    }
    after
}

/// Watches the flush and compaction threads of all nodes, without a request that would disturb the nodes.
pub struct Background {
    threads: Vec<Thread>,
    sampled: std::time::Instant,
}

impl Background {
    /// An idle thread that is merely woken uses less than this share of a core.
    const BUSY_SHARE: f64 = 0.1;

    pub fn new(nodes: Vec<Vec<Thread>>) -> Self {
        let threads = nodes.into_iter().flatten().filter(|thread| thread.stage.is_background()).collect();
        Self { threads, sampled: std::time::Instant::now() }
    }

    /// Whether one of the threads has worked since the last call, or is waiting for the disk now.
    pub fn was_busy(&mut self) -> Result<bool> {
        let busy_seconds = self.sampled.elapsed().as_secs_f64() * Self::BUSY_SHARE;
        self.sampled = std::time::Instant::now();
        let mut is_busy = false;
        for thread in &mut self.threads {
            let now = cpu_seconds(&thread.dir)?.ok_or("a flush or compaction thread has ended")?;
            is_busy |= now - std::mem::replace(&mut thread.cpu_seconds, now) >= busy_seconds;
            is_busy = is_busy || read(&thread.dir, "stat")?.is_some_and(|stat| stat.contains(") D "));
        }
        Ok(is_busy)
    }
}
