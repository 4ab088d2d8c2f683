//! Prints the medians of all rounds, and the ratios between the columns.

use std::collections::BTreeSet;

use nokv_bench::tsv::Tsv;

use crate::measure::{
    Figures, READ_CPU, SUSTAINED_P99, SUSTAINED_RATE, WRITE_CPU, WRITE_FOREGROUND_CPU, WRITE_P99, reads_row,
    writes_row,
};
use crate::stages::Stages;
use crate::{Args, Name};

/// One system with one number of regions.
pub struct Column {
    pub name: Name,
    pub regions: u64,
    pub title: String,
    /// Of all rounds.
    pub figures: Figures,
    /// Of the last round.
    pub stages: Vec<Stages>,
}

impl Column {
    fn median(&self, row: &str) -> Option<f64> {
        let mut all: Vec<f64> =
            self.figures.iter().filter(|(what, _)| what == row).map(|(_, figure)| *figure).collect();
        all.sort_by(f64::total_cmp);
        all.get(all.len() / 2).copied()
    }

    fn cell(&self, row: &str) -> String {
        match self.median(row) {
            None => format!("{:>10}", "-"),
            Some(median) if median >= 10.0 || median.fract() == 0.0 => format!("{median:>10.0}"),
            Some(median) => format!("{median:>10.3}"),
        }
    }
}

/// The columns that `args` asks for, without figures.
pub fn columns(args: &Args) -> Vec<Column> {
    let mut columns = Vec::new();
    for &name in &args.systems {
        let counts = if name == Name::Nokv { &args.regions[..] } else { &[1] };
        for &regions in counts {
            let suffix = if counts.len() > 1 { format!("/{regions}") } else { String::new() };
            let title = format!("{name:?}{suffix}").to_lowercase();
            columns.push(Column { name, regions, title, figures: Vec::new(), stages: Vec::new() });
        }
    }
    columns
}

pub fn tsv(columns: &[Column]) -> Tsv {
    let mut tsv = Tsv::default();
    for column in columns {
        let rows: BTreeSet<&str> = column.figures.iter().map(|(what, _)| what.as_str()).collect();
        for row in rows {
            let median = column.median(row).expect("the column has this row");
            tsv.add(&column.title, row.trim(), median);
        }
    }
    tsv
}

pub fn print(columns: &[Column], args: &Args) {
    let mut rows: Vec<&str> = Vec::new();
    for (what, _) in columns.iter().flat_map(|column| &column.figures) {
        if !rows.contains(&what.as_str()) {
            rows.push(what);
        }
    }
    let width = rows.iter().map(|row| row.len()).max().unwrap_or(0);
    let titles: String = columns.iter().map(|column| format!("{:>10}", column.title)).collect();
    println!("{:width$}{titles}", "");
    for row in rows {
        println!("{row:width$}{}", columns.iter().map(|column| column.cell(row)).collect::<String>());
    }
    println!(
        "\nEach measurement began after flushes and compactions had settled and the leaders were placed."
    );
    print_ratios(columns, args);
    for column in columns.iter().filter(|_| args.stages) {
        for stages in &column.stages {
            print!(
                "\nCPU time of {} by stage, {} regions, last round\n{stages}",
                stages.what, stages.regions
            );
        }
    }
}

fn print_ratios(columns: &[Column], args: &Args) {
    let print = |of: &Column, to: &Column, row: &str, what: String| {
        if let (Some(of), Some(to)) = (of.median(row), to.median(row)) {
            println!("{:>7.2}  {what}", of / to);
        }
    };
    let nokv: Vec<_> = columns.iter().filter(|column| column.name == Name::Nokv).collect();
    for (to, of) in nokv.iter().zip(nokv.iter().skip(1)) {
        for (row, what) in [
            (WRITE_CPU, "CPU per write"),
            (WRITE_FOREGROUND_CPU, "  without flushes and compactions,"),
            (READ_CPU, "CPU per read"),
        ] {
            print(of, to, row, format!("{what} with {} regions, to {}", of.regions, to.regions));
        }
    }
    let Some(etcd) = columns.iter().find(|column| column.name == Name::Etcd) else { return };
    for of in nokv {
        for (row, what) in [
            (writes_row(args.clients), "writes a second"),
            (reads_row(args.clients), "reads a second"),
            (WRITE_P99.to_owned(), "p99 of a write"),
            (SUSTAINED_RATE.to_owned(), "sustained writes a second"),
            (SUSTAINED_P99.to_owned(), "p99 of a sustained write"),
        ] {
            print(of, etcd, &row, format!("{what} with {} regions, to etcd", of.regions));
        }
    }
}
