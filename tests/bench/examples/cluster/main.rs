//! `cluster NOKV`: three nodes of NoKV and three of etcd on loopback, in turns, under the same clients. Prints one table.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};

use crate::measure::Figures;

mod etcd;
mod measure;
mod nodes;
mod nokv;
mod system;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Name {
    Nokv,
    Etcd,
}

/// A cluster of NoKV beside one of etcd: values of 1 KiB, synced writes, linearizable reads.
#[derive(Parser)]
struct Args {
    /// The program `nokv`, optimised and with the feature `cluster`.
    nokv: PathBuf,
    #[arg(long, value_delimiter = ',', default_value = "nokv,etcd")]
    systems: Vec<Name>,
    /// Each round starts each system anew. The table has the medians.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Of each measurement.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    #[arg(long, default_value_t = 64, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..))]
    clients: usize,
    /// All of them are written before the measurements.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Regions that NoKV starts with.
    #[arg(long, default_value_t = 1)]
    regions: u64,
    /// The last round goes on to so many writes, and measures the memory; 0: it does not.
    #[arg(long, default_value_t = 1_000_000)]
    writes: u64,
    /// The last round kills so many leaders.
    #[arg(long, default_value_t = 20)]
    kills: u32,
    /// Where the data goes.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
}

async fn round(name: Name, args: &Args, last: bool) -> Result<Figures> {
    let dir = args.dir.join(format!("nokv-bench-cluster-{}", std::process::id()));
    std::fs::create_dir(&dir)?;
    let figures = match name {
        Name::Nokv => {
            let cuts: Vec<_> =
                (1..args.regions).map(|n| measure::key(n * args.keys / args.regions)).collect();
            let program = std::path::absolute(&args.nokv)?;
            measure::round(nokv::start(&program, &dir, &cuts).await?, args, last).await
        }
        Name::Etcd => measure::round(etcd::start("etcd".as_ref(), &dir).await?, args, last).await,
    };
    let figures = figures.map_err(|error| format!("{name:?}: {error}; its logs are in {}", dir.display()))?;
    std::fs::remove_dir_all(&dir)?;
    Ok(figures)
}

async fn run(args: &Args) -> Result<()> {
    let mut columns = vec![Figures::new(); args.systems.len()];
    for number in 1..=args.rounds {
        for (name, column) in args.systems.iter().zip(&mut columns) {
            eprintln!("round {number}: {name:?}");
            column.extend(round(*name, args, number == args.rounds).await?);
        }
    }
    let mut rows: Vec<&str> = Vec::new();
    for (what, _) in columns.iter().flatten() {
        if !rows.contains(&what.as_str()) {
            rows.push(what);
        }
    }
    let width = rows.iter().map(|row| row.len()).max().unwrap_or(0);
    let names: String =
        args.systems.iter().map(|name| format!("{:>10}", format!("{name:?}").to_lowercase())).collect();
    println!("{:width$}{names}", "");
    for row in rows {
        println!("{row:width$}{}", columns.iter().map(|column| cell(column, row)).collect::<String>());
    }
    Ok(())
}

/// The median of a row's figures.
fn cell(column: &Figures, row: &str) -> String {
    let mut all: Vec<f64> =
        column.iter().filter(|(what, _)| what == row).map(|(_, figure)| *figure).collect();
    all.sort_by(f64::total_cmp);
    match all.get(all.len() / 2) {
        None => format!("{:>10}", "-"),
        Some(median) if *median >= 10.0 || median.fract() == 0.0 => format!("{median:>10.0}"),
        Some(median) => format!("{median:>10.3}"),
    }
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
