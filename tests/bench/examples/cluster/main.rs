//! `cluster NOKV`: three nodes of NoKV and three of etcd on loopback, in turns, under the same clients.
//! Prints one table and its ratios.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, ValueEnum};

use crate::table::Column;

mod allocations;
mod compaction;
mod data;
mod etcd;
mod measure;
mod nodes;
mod nokv;
mod settle;
mod stages;
mod system;
mod table;
mod threads;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Name {
    Nokv,
    Etcd,
}

/// The measurements, in the order in which they run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Measurement {
    /// Writes of one client.
    Latency,
    /// Writes of all clients.
    Writes,
    /// Writes with 1024 requests in flight.
    Pipelined,
    /// Reads of all clients.
    Reads,
    /// Reads at a fixed rate: at rest, and while flushes and compactions run. NoKV only.
    Compaction,
    /// Writes of all clients over at least three flushes of each node, with MVCC GC running. Only if named.
    Sustained,
    /// Increments of one key.
    Increments,
    /// NoKV only.
    Timestamps,
    /// Of the empty nodes, and after --writes writes.
    Memory,
    /// The time from killing a leader to the next write.
    Kills,
    /// Of all processes for a Redis SET, in one region. NoKV only, and only if named.
    Allocations,
}

/// A cluster of NoKV beside one of etcd: values of 1 KiB, synced writes, linearizable reads.
#[derive(Parser)]
struct Args {
    /// The program `nokv`, optimised and with the feature `cluster`.
    nokv: PathBuf,
    /// The program `etcd`.
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    #[arg(long, value_delimiter = ',', default_value = "nokv,etcd")]
    systems: Vec<Name>,
    /// Each round starts each system anew. The table has the medians.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Of each measurement.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// The least length of the measurement `sustained`.
    #[arg(long, default_value_t = 30)]
    sustained_seconds: u64,
    #[arg(long, default_value_t = 64, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    clients: usize,
    /// All of them are written before the measurements.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Regions of NoKV. Each of several numbers, such as 1,30,300, gets its own cluster and column.
    #[arg(long, value_delimiter = ',', default_value = "1", value_parser = clap::value_parser!(u64).range(1..))]
    regions: Vec<u64>,
    /// Runs only these measurements [default: all but `sustained` and `allocations`].
    #[arg(long, value_delimiter = ',')]
    only: Vec<Measurement>,
    /// Also prints NoKV's CPU time by stage for writes and reads, and a projection to more cores.
    #[arg(long)]
    stages: bool,
    /// More flags for each `nokv serve`, between spaces.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    serve_flags: String,
    /// Reads a second in the measurement `compaction`.
    #[arg(long, default_value_t = 4_000, value_parser = clap::value_parser!(u64).range(1..))]
    read_rate: u64,
    /// Keys written a second in the measurement `compaction`.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    write_rate: u64,
    /// The last round goes on to so many writes, and measures the memory; 0: it does not.
    #[arg(long, default_value_t = 1_000_000)]
    writes: u64,
    /// The last round kills so many leaders.
    #[arg(long, default_value_t = 20)]
    kills: u32,
    /// Where the data goes.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
    /// Also writes the medians to this file.
    #[arg(long)]
    tsv: Option<PathBuf>,
}

impl Args {
    fn measures(&self, measurement: Measurement) -> bool {
        let is_default = !matches!(measurement, Measurement::Sustained | Measurement::Allocations);
        (is_default && self.only.is_empty()) || self.only.contains(&measurement)
    }

    /// With the default GC lifetime, `sustained` would end before GC begins.
    fn node_flags(&self) -> String {
        let shortens = self.measures(Measurement::Sustained) && !self.serve_flags.contains("--history");
        format!("{} {}", self.serve_flags, if shortens { "--history 10s" } else { "" })
    }
}

/// The processes run in another directory, so a relative path must be resolved. A bare name is left to
/// `PATH`.
fn program(path: &Path) -> Result<PathBuf> {
    Ok(if path.components().count() > 1 { std::path::absolute(path)? } else { path.to_owned() })
}

/// Adds the figures of one round to `column`.
async fn round(column: &mut Column, args: &Args, last: bool) -> Result<()> {
    let dir = args.dir.join(format!("nokv-bench-cluster-{}", std::process::id()));
    std::fs::create_dir(&dir)?;
    let measured = async {
        match column.name {
            Name::Nokv => {
                let cuts: Vec<_> =
                    (1..column.regions).map(|n| data::key(n * args.keys / column.regions)).collect();
                let program = std::path::absolute(&args.nokv)?;
                let (flags, has_gateway) = (args.node_flags(), args.measures(Measurement::Increments));
                let setup = nokv::Setup { cuts: &cuts, flags: &flags, env: &[], has_gateway };
                let (mut figures, stages) =
                    measure::round(nokv::start(&program, &dir, setup).await?, args, last).await?;
                if args.measures(Measurement::Allocations) {
                    figures.extend(allocations::measure(&program, &dir.join("allocations"), args).await?);
                }
                Ok((figures, stages))
            }
            Name::Etcd => measure::round(etcd::start(&program(&args.etcd)?, &dir).await?, args, last).await,
        }
    };
    let (figures, stages) = measured
        .await
        .map_err(|error| format!("{}: {error}; its logs are in {}", column.title, dir.display()))?;
    column.figures.extend(figures);
    column.stages = stages;
    Ok(std::fs::remove_dir_all(&dir)?)
}

async fn rounds(columns: &mut [Column], args: &Args) -> Result<()> {
    for number in 1..=args.rounds {
        for column in &mut *columns {
            eprintln!("round {number}: {}", column.title);
            round(column, args, number == args.rounds).await?;
        }
    }
    Ok(())
}

async fn run(args: &Args) -> Result<()> {
    if args.regions.iter().any(|regions| *regions > args.keys) {
        return Err("--regions must not exceed --keys".into());
    }
    let mut columns = table::columns(args);
    let result = rounds(&mut columns, args).await;
    // A failed round does not discard the rounds before it.
    if columns.iter().any(|column| !column.figures.is_empty()) {
        table::print(&columns, args);
    }
    if let Some(path) = &args.tsv {
        table::tsv(&columns).save(path)?;
    }
    result
}

fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime
        .map_err(Into::into)
        .and_then(|runtime| tokio::task::LocalSet::new().block_on(&runtime, run(&args)))
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
