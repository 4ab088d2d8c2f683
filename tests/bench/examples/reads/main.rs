//! `reads`: the CPU time of gets and scans beside LMDB's, for several cache sizes. Prints a Markdown table.
//!
//! Each engine has its own process, so that its background work counts. All must return the same values.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use clap::Parser;
use nokv_bench::engines::{self, Config};
use nokv_bench::tsv::Tsv;

mod json;
mod plan;
mod worker;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Within this time, NoKV flushes a memtable that has stopped growing, and notices a pause in the writes.
const IDLE_WAIT: Duration = Duration::from_secs(12);

/// CPU time of gets and scans, with background work, relative to the first engine.
#[derive(Parser)]
struct Args {
    /// Each is NAME[:CACHE_MIB][@PROGRAM]. The default cache has 1024 MiB. PROGRAM is this one, built for
    /// another revision.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "lmdb,nokv-art-owned:1024,nokv-art-owned:256,nokv-art-owned:32"
    )]
    engines: Vec<String>,
    /// Rows of 280 bytes. The numbers of operations are proportional.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    rows: u64,
    /// Values of JSON text. Otherwise half of a value is random, and the rest is zero.
    #[arg(long)]
    json: bool,
    /// Where the data goes.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Also writes the CPU times in microseconds to this file.
    #[arg(long)]
    tsv: Option<PathBuf>,
    /// Runs as the process of this engine.
    #[arg(long, hide = true)]
    worker: Option<String>,
}

/// The parent's handle of an engine's process.
struct Worker {
    engine: String,
    child: Child,
    requests: ChildStdin,
    replies: BufReader<ChildStdout>,
    /// Of the current workload.
    cpu_seconds: f64,
}

impl Worker {
    fn start(engine: &str, args: &Args, dir: &Path) -> Result<Self> {
        std::fs::create_dir(dir)?;
        let (name, program) = match engine.split_once('@') {
            Some((name, program)) => (name, program.into()),
            None => (engine, std::env::current_exe()?),
        };
        let mut command = Command::new(program);
        command.arg("--worker").arg(name);
        command.arg("--rows").arg(args.rows.to_string());
        command.args(args.json.then_some("--json"));
        command.arg("--dir").arg(dir);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let requests = child.stdin.take().expect("stdin is piped");
        let replies = BufReader::new(child.stdout.take().expect("stdout is piped"));
        Ok(Self { engine: engine.to_owned(), child, requests, replies, cpu_seconds: 0.0 })
    }

    /// Runs the next step of the plan, and returns its digest.
    fn step(&mut self) -> Result<u64> {
        self.requests.write_all(b"\n")?;
        let mut reply = String::new();
        self.replies.read_line(&mut reply)?;
        let Some((seconds, digest)) = reply.trim_end().split_once(' ') else {
            return Err(format!("{} failed", self.engine).into());
        };
        self.cpu_seconds += seconds.parse::<f64>()?;
        Ok(digest.parse::<u64>()?)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs each step on every engine in turn. They must be the next ones of [`plan::all_steps`].
fn take_turns(workers: &mut [Worker], steps: &[plan::Step]) -> Result<()> {
    for worker in workers.iter_mut() {
        worker.cpu_seconds = 0.0;
    }
    for step in steps {
        if matches!(step, plan::Step::Wait) {
            std::thread::sleep(IDLE_WAIT);
        }
        let digests = workers.iter_mut().map(Worker::step).collect::<Result<Vec<u64>>>()?;
        if digests.iter().any(|digest| *digest != digests[0]) {
            return Err(format!("the engines returned different values in {step:?}").into());
        }
    }
    Ok(())
}

fn compare(args: &Args) -> Result<()> {
    let dir = tempfile::tempdir_in(&args.dir)?;
    let mut workers: Vec<Worker> = Vec::new();
    for (number, engine) in args.engines.iter().enumerate() {
        workers.push(Worker::start(engine, args, &dir.path().join(number.to_string()))?);
    }

    println!("| CPU time, µs (to the first engine's) | {} |", args.engines.join(" | "));
    println!("|---|{}", "---:|".repeat(workers.len()));
    let mut tsv = Tsv::default();
    for workload in plan::workloads(args.rows) {
        take_turns(&mut workers, &workload.unmeasured)?;
        take_turns(&mut workers, &workload.steps)?;
        let operations = workload.operations;
        print!("| {} |", workload.name);
        for worker in &workers {
            let micros = worker.cpu_seconds * 1e6 / operations as f64;
            let ratio = worker.cpu_seconds / workers[0].cpu_seconds;
            print!(" {micros:.2} ({ratio:.2}) |");
            tsv.add(&worker.engine, &workload.name, micros);
        }
        println!();
    }
    if let Some(path) = &args.tsv {
        tsv.save(path)?;
    }
    Ok(())
}

fn serve(args: &Args, engine: &str) -> Result<()> {
    let (name, cache_mib) = engine.split_once(':').unwrap_or((engine, "1024"));
    let cache_mib = cache_mib.parse::<usize>().map_err(|error| format!("the cache of {engine}: {error}"))?;
    let config = Config {
        dir: args.dir.clone(),
        cache_bytes: cache_mib << 20,
        sync: false,
        data_bytes_max: args.rows * 400,
        nokv_toml: String::new(),
    };
    let mut opened = engines::open(name, &config)?;
    let db = opened.transactional().ok_or("this engine has no transactions here")?;
    worker::serve(db, args.rows, args.json)
}

fn main() -> Result<()> {
    let args = Args::parse();
    match &args.worker {
        Some(engine) => serve(&args, engine),
        None => compare(&args),
    }
}
