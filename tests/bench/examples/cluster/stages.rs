//! CPU time by stage, and a projection to more cores. README.md states the model.

use std::fmt;

use crate::threads::{Stage, Thread};

const PROJECTED_CORES: [f64; 2] = [8.0, 32.0];

/// The CPU time of each thread of each node during one measurement.
pub struct Stages {
    pub what: &'static str,
    pub nodes: Vec<Vec<Thread>>,
    pub operations: u64,
    pub regions: usize,
}

/// The CPU seconds of a stage's threads on one node, highest first.
fn seconds(node: &[Thread], stage: Stage) -> Vec<f64> {
    let mut all: Vec<f64> =
        node.iter().filter(|thread| thread.stage == stage).map(|thread| thread.cpu_seconds).collect();
    all.sort_by(|a, b| b.total_cmp(a));
    all
}

fn total(node: &[Thread]) -> f64 {
    node.iter().map(|thread| thread.cpu_seconds).sum()
}

/// The mean divided by the highest: 1 if all threads are equally busy.
fn evenness(seconds: &[f64]) -> f64 {
    match seconds.first() {
        Some(highest) if *highest > 0.0 => seconds.iter().sum::<f64>() / seconds.len() as f64 / highest,
        _ => 1.0,
    }
}

fn name(stage: Stage) -> String {
    format!("{stage:?}").to_lowercase()
}

impl Stages {
    fn micros(&self, seconds: f64) -> f64 {
        seconds * 1e6 / self.operations as f64
    }

    /// The seconds that the stage would need on a node with `cores` cores, if it had them to itself.
    fn duration(&self, node: &[Thread], stage: Stage, cores: f64) -> f64 {
        let threads = seconds(node, stage);
        if stage.is_serial() {
            return threads.first().copied().unwrap_or(0.0);
        }
        // One region is never stepped by two workers at once.
        let width_max = if stage == Stage::Raft { self.regions as f64 } else { cores };
        threads.iter().sum::<f64>() / (cores * evenness(&threads)).min(width_max).max(1.0)
    }

    /// The seconds that the slowest node would need with `cores` cores, and what limits it.
    fn projection(&self, cores: f64) -> (f64, String) {
        let limits = self.nodes.iter().flat_map(|node| {
            let stages = Stage::ALL.map(|(stage, _)| (self.duration(node, stage, cores), name(stage)));
            stages.into_iter().chain([(total(node) / cores, "the number of cores".to_owned())])
        });
        limits.max_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or_default()
    }

    fn write_stage(&self, out: &mut fmt::Formatter<'_>, stage: Stage, prefix: &str) -> fmt::Result {
        let nodes: Vec<_> = self.nodes.iter().map(|node| seconds(node, stage)).collect();
        let sum = |threads: &[f64]| threads.iter().sum::<f64>();
        let busiest = nodes.iter().max_by(|a, b| sum(a).total_cmp(&sum(b)));
        let label = if prefix.is_empty() { name(stage) } else { format!("{} ({prefix}*)", name(stage)) };
        let Some(busiest) = busiest.filter(|threads| !threads.is_empty()) else {
            return writeln!(out, "  {label:27}no such thread");
        };
        let used = sum(&nodes.concat());
        let share = 100.0 * used / total(&self.nodes.concat());
        write!(out, "  {label:27}{:>8.2}{share:>7.1} %{:>9}", self.micros(used), busiest.len())?;
        if busiest.len() > 1 && !stage.is_serial() && sum(busiest) > 0.0 {
            write!(out, "{:>10.2} ", evenness(busiest))?;
            busiest.iter().try_for_each(|thread| write!(out, " {:.0}", 100.0 * thread / sum(busiest)))?;
        }
        writeln!(out)
    }
}

impl fmt::Display for Stages {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "  {:27}{:>8}{:>9}  threads  evenness  % of the stage by thread",
            "", "us each", "share"
        )?;
        Stage::ALL.iter().try_for_each(|(stage, prefix)| self.write_stage(out, *stage, prefix))?;
        let Some(busiest) = self.nodes.iter().max_by(|a, b| total(a).total_cmp(&total(b))) else {
            return Ok(());
        };
        let serial = Stage::ALL.into_iter().filter(|(stage, _)| stage.is_serial());
        let serial = serial.map(|(stage, _)| (self.duration(busiest, stage, 1.0), name(stage)));
        let (serial, stage) = serial.max_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or_default();
        let one_core = total(busiest);
        writeln!(
            out,
            "  serial share: {:.1} % of the busiest node's {:.2} us, in its busiest serial stage ({stage})",
            100.0 * serial / one_core,
            self.micros(one_core),
        )?;
        for cores in PROJECTED_CORES {
            let (seconds, limit) = self.projection(cores);
            writeln!(
                out,
                "  PROJECTION, not measured: {cores} cores a node give {:.1} times one core, {:.0} {} a second; limit: {limit}",
                one_core / seconds,
                self.operations as f64 / seconds,
                self.what,
            )?;
        }
        Ok(())
    }
}
