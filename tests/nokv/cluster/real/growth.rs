//! Detects resource leaks of the server processes during a soak test.
//!
//! The first quarter of the run fills the caches. The median of the last quarter may exceed that of the
//! second by a quarter plus a fixed slack, because replicas come and go.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::hosts::{Hosts, STORES, workdir};

/// The name of a figure, and its slack.
type Figure = (&'static str, u64);

const MEMORY: Figure = ("memory, KiB", 8 << 10);
const OPEN_FILES: Figure = ("open files", 8);
const THREADS: Figure = ("threads", 2);
const DISK: Figure = ("disk, KiB", 16 << 10);
const FILES: Figure = ("files on disk", 8);

/// The samples of each figure of each host.
#[derive(Default)]
pub struct Growth(BTreeMap<(Figure, u64), Vec<u64>>);

impl Growth {
    pub fn sample(&mut self, hosts: &Hosts) {
        let mut note = |figure: Figure, host, value| {
            hosts.sandbox.note("growth", &format!("host {host} {} {value}", figure.0));
            self.0.entry((figure, host)).or_default().push(value);
        };
        for &host in hosts.spared {
            let status = fs::read_to_string(hosts.proc(host, "status")).expect("a process");
            let field = |name| status.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok();
            note(MEMORY, host, field("RssAnon:").expect("memory") + field("VmSwap:").unwrap_or(0));
            note(THREADS, host, field("Threads:").expect("threads"));
            note(OPEN_FILES, host, fs::read_dir(hosts.proc(host, "fd")).expect("files").count() as u64);
        }
        for store in STORES {
            let sizes = file_sizes_kib(workdir(store).as_ref());
            note(DISK, store, sizes.iter().sum());
            note(FILES, store, sizes.len() as u64);
        }
    }

    /// Prints the figures, and returns those that grew.
    pub fn report(&self) -> Vec<String> {
        println!(
            "\n| median of each quarter | 1 | 2 | 3 | 4 | allowed | peak |\n|---|---|---|---|---|---|---|"
        );
        let mut grown = Vec::new();
        for (((name, slack), host), samples) in &self.0 {
            let ([first, second, third, last], allowed) = trend(samples, *slack);
            let (what, peak) = (format!("host {host}: {name}"), samples.iter().max().expect("samples"));
            println!("| {what} | {first} | {second} | {third} | {last} | {allowed} | {peak} |");
            grown.extend((last > allowed).then_some(what));
        }
        grown
    }
}

/// The median of each quarter, and how high the last may be.
fn trend(samples: &[u64], slack: u64) -> ([u64; 4], u64) {
    assert!(samples.len() >= 4, "the soak is too short");
    let medians = [0, 1, 2, 3].map(|at| {
        let mut quarter = samples[samples.len() * at / 4..samples.len() * (at + 1) / 4].to_vec();
        quarter.sort_unstable();
        quarter[quarter.len() / 2]
    });
    (medians, medians[1] + medians[1] / 4 + slack)
}

/// Files may vanish meanwhile.
fn file_sizes_kib(path: &Path) -> Vec<u64> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| file_sizes_kib(&entry.path())).collect(),
        Err(_) => fs::metadata(path).iter().map(|file| file.blocks() / 2).collect(),
    }
}

#[test]
fn a_leak_is_growth_and_a_cache_or_a_sawtooth_is_not() {
    let grows = |at: fn(u64) -> u64| {
        let (medians, allowed) = trend(&(0..400).map(at).collect::<Vec<_>>(), 8);
        medians[3] > allowed
    };
    assert!(grows(|round| 30 + round / 5));
    assert!(!grows(|round| round.min(100)));
    assert!(!grows(|round| 30 + round % 20 * 10));
}
