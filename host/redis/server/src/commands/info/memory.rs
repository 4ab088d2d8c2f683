//! The section `Memory`. `MEMORY STATS` has the same statistics.

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::{Bytes, Count, Millis, Share};
use nokv_db::internal::PROCESS_MEMORY;
use nokv_db::internal::system::Resident;

use super::process::system_memory_bytes;
use super::text::Info;
use crate::commands::{Answer, Call};

nokv_db::statistics! {
    /// The sizes that `INFO` also shows with a unit.
    pub(crate) struct Sizes {
        /// The memory of the store and the clients. With `maxmemory`, the size of the data.
        used: u64 = Bytes.info("used_memory"),
        /// Resident memory of the process.
        resident: Option<u64> = Bytes.info("used_memory_rss"),
        /// The most resident memory so far.
        resident_peak: Option<u64> = Bytes.info("used_memory_rss_peak"),
        /// The highest sample of the store and the clients.
        peak: u64 = Bytes.info("used_memory_peak"),
        /// Memory of the machine.
        system: Option<u64> = Bytes.info("total_system_memory"),
        /// Memory of the interpreter of scripts.
        lua: u64 = Bytes.info("used_memory_lua"),
        /// The setting `maxmemory`.
        limit: u64 = Bytes.info("maxmemory"),
    }

    pub(crate) struct Usage {
        /// Used memory as a share of its peak.
        of_peak: f64 = Share.info("used_memory_peak_perc"),
        /// Memory of the store at startup.
        at_start: u64 = Bytes.info("used_memory_startup"),
        /// That, and the memory of the clients.
        overhead: u64 = Bytes.info("used_memory_overhead"),
        /// Used memory without the overhead.
        dataset: u64 = Bytes.info("used_memory_dataset"),
        /// That as a share of the memory used since startup.
        dataset_share: f64 = Share.info("used_memory_dataset_perc"),
        /// Absent if the system does not report resident memory.
        fragmentation: Option<Fragmentation>,
        /// Memory of the interpreter of scripts.
        scripts_vm: usize = Bytes.info("used_memory_vm_eval"),
        /// Size of the cached scripts.
        scripts_texts: usize = Bytes.info("used_memory_scripts_eval"),
        /// Cached scripts.
        scripts: usize = Count.info("number_of_cached_scripts"),
        /// Functions in all libraries.
        functions: usize = Count.info("number_of_functions"),
        /// Libraries of functions.
        libraries: usize = Count.info("number_of_libraries"),
        /// Memory of the interpreter of functions.
        functions_vm: usize = Bytes.info("used_memory_vm_functions"),
        /// Memory of both interpreters.
        all_vms: usize = Bytes.info("used_memory_vm_total"),
        /// Size of the libraries.
        functions_texts: usize = Bytes.info("used_memory_functions"),
        /// Size of the scripts and the libraries.
        all_texts: usize = Bytes.info("used_memory_scripts"),
        /// Memory of the clients.
        clients: u64 = Bytes.info("mem_clients_normal"),
    }

    #[derive(Debug, Default, PartialEq)]
    pub(crate) struct Fragmentation {
        /// Resident memory divided by the memory in use.
        ratio: f64 = Count.info("mem_fragmentation_ratio"),
        /// Resident memory minus the memory in use.
        bytes: i64 = Bytes.info("mem_fragmentation_bytes"),
    }

    struct Cleanup {
        /// Deleted collections whose elements have yet to be reclaimed.
        pending: usize = Count.info("lazyfree_pending_objects"),
        /// Time for which the first expired key has waited for its deletion.
        expiry_lag_ms: u64 = Millis.info("nokv_expiry_lag_ms"),
        /// Deleted collections whose elements were left to the background.
        freed_lazily: u64 = Count.info("lazyfreed_objects"),
    }

    struct Process {
        /// The memory budget.
        budget: Option<u64> = Bytes.info("nokv_memory_budget"),
        /// Resident memory that no file backs.
        heap: Option<u64> = Bytes.info("nokv_memory_heap"),
    }

    struct Part {
        /// The memory of one part of the budget, or with `_limit` its limit.
        bytes: u64 = Bytes.info("nokv_memory_"),
    }
}

/// Sampled memory usage, in bytes.
#[derive(Debug, Default)]
pub struct Samples {
    /// The highest sample.
    pub peak: u64,
    /// The store's usage at startup.
    pub at_start: u64,
}

impl Samples {
    /// Records a sample of store and client memory.
    pub fn look(&mut self, store: u64, clients: u64) {
        if self.peak == 0 {
            self.at_start = store;
        }
        self.peak = self.peak.max(store + clients);
    }
}

fn share(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

/// The heap of the process, if it is known.
fn heap_bytes() -> Option<u64> {
    (PROCESS_MEMORY.get()?.heap_bytes)()
}

pub(super) fn section(call: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    let (sizes, usage) = measure(call);
    out.sizes(&sizes);
    out.field("maxmemory_policy", call.state.config.text_of("maxmemory-policy"));
    out.statistics(&usage);

    out.field("mem_not_counted_for_evict", 0);
    out.field("mem_clients_slaves", 0);
    out.field("mem_cluster_links", 0);
    out.field("mem_aof_buffer", 0);
    out.field("mem_allocator", "libc");
    out.field("active_defrag_running", 0);

    out.statistics(&cleanup(call));
    budget(call, out);
    Ok(())
}

pub(crate) fn measure(call: &mut Call<'_>) -> (Sizes, Usage) {
    let space = call.keys.txn().backend().space();
    let clients = call.state.clients.bytes as u64;
    // A gateway has no store that counts its memory, so the rest of the heap stands for it.
    let store = space.memory.unwrap_or_else(|| heap_bytes().unwrap_or(0).saturating_sub(clients));
    let allocated = clients + store;

    // With `maxmemory`, report the data size: monitoring compares `used_memory` with the limit.
    let is_limited = call.state.config.eviction.bytes_max != 0;
    let data = if is_limited {
        call.state.remote_statistics().and_then(|remote| remote.data_bytes).or_else(|| call.keys.size())
    } else {
        None
    };
    let used = match data {
        Some(bytes) => bytes,
        // Until the data is measured, a gateway's heap must not look like an excess over the limit.
        None if is_limited && space.memory.is_none() => clients,
        None => allocated,
    };

    call.state.diagnostics.memory.look(store, clients);
    let (scripts, scripts_texts, scripts_vm) = call.state.scripts.usage();
    let seen = &call.state.diagnostics.memory;
    let resident = Resident::now();
    let sizes = Sizes {
        used,
        resident: resident.total,
        resident_peak: resident.peak,
        peak: seen.peak,
        system: system_memory_bytes(),
        lua: scripts_vm as u64,
        limit: call.state.config.eviction.bytes_max,
    };

    let overhead = seen.at_start + clients;
    let dataset = used.saturating_sub(overhead);
    let libraries = &call.state.scripts.libraries;
    let (functions_vm, functions_texts) = libraries.usage();
    let usage = Usage {
        of_peak: share(used, seen.peak),
        at_start: seen.at_start,
        overhead,
        dataset,
        dataset_share: share(dataset, used.saturating_sub(seen.at_start)),
        fragmentation: fragmentation(resident, allocated),
        scripts_vm,
        scripts_texts,
        scripts,
        functions: libraries.functions(),
        libraries: libraries.all().len(),
        functions_vm,
        all_vms: scripts_vm + functions_vm,
        functions_texts,
        all_texts: scripts_texts + functions_texts,
        clients,
    };
    (sizes, usage)
}

fn fragmentation(resident: Resident, allocated: u64) -> Option<Fragmentation> {
    let rss = resident.total?;
    // The program's code and other mapped files are in use too, and dwarf what a small server allocates.
    let in_use = allocated + resident.mapped;
    Some(Fragmentation { ratio: rss as f64 / in_use.max(1) as f64, bytes: rss as i64 - in_use as i64 })
}

fn cleanup(call: &mut Call<'_>) -> Cleanup {
    // A scan that starts over is at time 0 until it has found its first key.
    let due = Some(call.keys.next_due()).filter(|due| *due != 0);
    let own_lag_ms = due.map_or(0, |due| call.keys.now().saturating_sub(due));
    Cleanup {
        pending: call.keys.leftovers() + call.state.diagnostics.health.swept_collections,
        expiry_lag_ms: call.state.remote_status.expiry_lag_ms.unwrap_or(own_lag_ms),
        freed_lazily: call.state.diagnostics.counters.freed_lazily,
    }
}

/// Writes how the memory budget is used.
fn budget(call: &mut Call<'_>, out: &mut Info) {
    let budget = PROCESS_MEMORY.get().map(|process| process.budget_bytes);
    out.statistics(&Process { budget, heap: heap_bytes() });

    let mut part = |name: &str, used: u64, limit: u64| {
        out.statistics_of(name, &Part { bytes: used });
        if limit != 0 {
            out.statistics_of(format_args!("{name}_limit"), &Part { bytes: limit });
        }
    };
    part("clients", call.state.clients.bytes as u64, call.state.config.clients_limit() as u64);
    for (name, memory) in call.keys.txn().backend().memory().unwrap_or_default().consumers {
        part(&name, memory.used_bytes, memory.budget_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_heap_counts_as_fragmentation() {
        let of = |heap_kib: u64, allocated_kib: u64| {
            let mapped = 20_000 * 1024;
            let resident = Resident { total: Some(heap_kib * 1024 + mapped), mapped, ..Resident::default() };
            fragmentation(resident, allocated_kib * 1024)
        };
        // A nearly empty server.
        assert_eq!(of(2_000, 0), Some(Fragmentation { ratio: 1.1, bytes: 2_048_000 }));
        assert_eq!(of(980_000, 480_000), Some(Fragmentation { ratio: 2.0, bytes: 512_000_000 }));
    }
}
