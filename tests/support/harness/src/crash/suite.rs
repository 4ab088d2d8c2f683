//! Runs every crash workload on every type of simulated disk.

use nokv_core::engine::EngineOptions;
use nokv_core::vfs::Capabilities;
use nokv_db::MemTableEngine;
use nokv_testkit::AnyFs;
use nokv_vfs_mem::CrashMode;

use super::drive::{Drive, tiny};
use super::{USUAL, Workload, run, workloads};
use crate::campaign::Scale;
use crate::foreign::SmallestPort;

/// How a host without maps, links and atomic renames looks.
pub(super) const PLAIN: Capabilities =
    Capabilities { maps: false, atomic_rename: false, directory_sync: true, hard_links: false };
/// A usual host that maps nothing.
pub(super) const WITHOUT_MAPS: Capabilities = Capabilities { maps: false, ..USUAL };
/// A host that maps files, and can do nothing else.
pub(super) const HOSTILE_WITH_MAPS: Capabilities = Capabilities { maps: true, ..PLAIN };

fn usual(name: &'static str, f: fn(Drive)) -> Workload {
    Workload {
        name,
        capabilities: USUAL,
        port: AnyFs::new,
        mode: CrashMode::Posix,
        options: tiny(MemTableEngine::Skiplist),
        run: f,
    }
}

fn hostile(name: &'static str, f: fn(Drive)) -> Workload {
    Workload { capabilities: PLAIN, mode: CrashMode::Hostile, ..usual(name, f) }
}

fn hostile_with_maps(name: &'static str, f: fn(Drive)) -> Workload {
    Workload { capabilities: HOSTILE_WITH_MAPS, ..hostile(name, f) }
}

fn on_smallest_port(name: &'static str, f: fn(Drive)) -> Workload {
    Workload { port: |fs| AnyFs::new(SmallestPort(fs)), ..hostile(name, f) }
}

/// With compressed values, and a block cache of a few blocks.
fn compressed(mut workload: Workload) -> Workload {
    workload.options.table.compression = nokv_db::Compression::Lz4;
    workload.options.block_cache_bytes = 4 << 10;
    workload
}

/// The workloads with their disks.
pub fn all() -> Vec<Workload> {
    vec![
        usual("writes", workloads::writes),
        hostile("writes-hostile", workloads::writes),
        hostile_with_maps("writes-hostile-maps", workloads::writes),
        Workload { capabilities: WITHOUT_MAPS, ..usual("writes-without-maps", workloads::writes) },
        usual("levels", workloads::levels),
        usual("reclaim", workloads::reclaim),
        usual("collection", workloads::collection),
        hostile("collection-hostile", workloads::collection),
        compressed(usual("writes-compressed", workloads::writes)),
        compressed(hostile("collection-compressed", workloads::collection)),
        usual("numbers", workloads::numbers),
        usual("families", workloads::families),
        Workload {
            options: EngineOptions { manifest_rewrite_bytes: 600, ..tiny(MemTableEngine::Skiplist) },
            ..usual("log", workloads::log)
        },
        Workload {
            options: EngineOptions { manifest_sync: false, ..tiny(MemTableEngine::Skiplist) },
            ..usual("log-lazy", workloads::log)
        },
        hostile_with_maps("log-hostile-maps", workloads::log),
        Workload {
            options: EngineOptions { memtable_bytes: 1 << 20, ..tiny(MemTableEngine::Skiplist) },
            ..usual("recycling", workloads::recycling)
        },
        usual("checkpoint", workloads::checkpoint),
        hostile("checkpoint-hostile", workloads::checkpoint),
        usual("ingest", workloads::ingest),
        usual("unlogged", workloads::unlogged),
        hostile_with_maps("unlogged-hostile-maps", workloads::unlogged),
        on_smallest_port("writes-smallest-port", workloads::writes),
        on_smallest_port("collection-smallest-port", workloads::collection),
        on_smallest_port("checkpoint-smallest-port", workloads::checkpoint),
    ]
}

/// Runs one by its name; gives the number of images.
///
/// # Panics
/// When a rule does not hold of an image, or there is no such workload.
pub fn run_named(name: &str, scale: Scale) -> u64 {
    let all = all();
    let workload = all.iter().find(|w| w.name == name).unwrap_or_else(|| panic!("no workload {name}"));
    run(workload, scale)
}

/// Runs all; gives the number of images.
///
/// # Panics
/// When a rule does not hold of an image.
pub fn run_all(scale: Scale) -> u64 {
    all().iter().map(|workload| run(workload, scale)).sum()
}
