//! `INFO` fields about the process, memory and files.

use std::path::Path;
use std::sync::{LazyLock, OnceLock};

use nokv_db::internal::PROCESS_MEMORY;
use nokv_net::internal::system::{CpuTimes, Resident, kernel_release, machine_memory};

use super::connection::REDIS_VERSION;
use super::info::line;
use super::{Answer, Call};
use crate::config::Supervised;
use crate::settings;

fn shown(name: &str, call: &Call<'_>) -> String {
    settings::find(name).map_or_else(String::new, |setting| setting.get(&call.state.config))
}

pub(super) fn server(call: &mut Call<'_>, out: &mut String) -> Answer<()> {
    let state = &call.state;
    let uptime = state.diagnostics.started.elapsed().as_secs();
    line(out, format_args!("redis_version:{REDIS_VERSION}"));
    line(out, format_args!("redis_git_sha1:00000000"));
    line(out, format_args!("redis_git_dirty:0"));
    line(out, format_args!("redis_build_id:{}", env!("CARGO_PKG_VERSION")));
    line(out, format_args!("nokv_version:{}", env!("CARGO_PKG_VERSION")));
    if let Some(version) = state.remote_statistics().and_then(|remote| remote.cluster_version) {
        let stores: Vec<String> = version.held_back_by.iter().map(u64::to_string).collect();
        line(out, format_args!("nokv_cluster_version:{}", version.current));
        line(out, format_args!("nokv_cluster_version_supported:{}", version.supported));
        line(out, format_args!("nokv_cluster_version_held_back_by:{}", stores.join(" ")));
    }

    line(out, format_args!("redis_mode:standalone"));
    let system = system();
    line(out, format_args!("os:{system} {}", std::env::consts::ARCH));
    line(out, format_args!("arch_bits:{}", usize::BITS));
    if cfg!(target_os = "linux") {
        line(out, format_args!("monotonic_clock:POSIX clock_gettime"));
        line(out, format_args!("multiplexing_api:epoll"));
    }

    line(out, format_args!("process_id:{}", std::process::id()));
    let supervised = match state.config.supervised {
        Supervised::No => "no",
        Supervised::Upstart => "upstart",
        Supervised::Systemd => "systemd",
        Supervised::Auto if std::env::var_os("NOTIFY_SOCKET").is_some() => "systemd",
        Supervised::Auto => "unknown",
    };
    line(out, format_args!("process_supervised:{supervised}"));

    line(out, format_args!("run_id:{}", state.run_id));
    line(out, format_args!("tcp_port:{}", state.access.tcp_port));
    line(out, format_args!("server_time_usec:{}", call.keys.wall_time(call.keys.now()) * 1000));
    line(out, format_args!("uptime_in_seconds:{uptime}"));
    line(out, format_args!("uptime_in_days:{}", uptime / 86_400));
    // The tick rate is fixed, regardless of the `hz` setting.
    line(out, format_args!("hz:10"));
    line(out, format_args!("configured_hz:{}", shown("hz", call)));
    line(out, format_args!("lru_clock:{}", (call.keys.now() / 1000) & 0xff_ffff));
    line(out, format_args!("executable:{}", *PROGRAM));
    let file = state.config.file.as_deref().map_or_else(String::new, |file| file.display().to_string());
    line(out, format_args!("config_file:{file}"));
    line(out, format_args!("io_threads_active:{}", u8::from(state.config.io_threads > 1)));

    if let Some(port) = state.access.listeners.port() {
        let at: String = state.config.bind.iter().map(|address| format!(",bind={address}")).collect();
        line(out, format_args!("listener0:name=tcp{at},port={port}"));
    }
    Ok(())
}

/// Formats a byte count such as `967.13K`.
fn human(bytes: u64) -> String {
    let units = ["B", "K", "M", "G", "T"];
    let mut size = bytes as f64;
    let mut unit = 0;
    while size >= 1024.0 && unit + 1 < units.len() {
        size /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes}B") } else { format!("{size:.2}{}", units[unit]) }
}

/// Returns what `read` has found before, or calls it. A failure is not kept: descriptors may be free again.
fn read_once<T>(kept: &OnceLock<T>, read: impl FnOnce() -> Option<T>) -> Option<&T> {
    kept.get().or_else(|| read().map(|value| kept.get_or_init(|| value)))
}

/// The name and release of the operating system.
fn system() -> &'static str {
    static SYSTEM: OnceLock<String> = OnceLock::new();
    let read = || Some(format!("Linux {}", kernel_release()?));
    read_once(&SYSTEM, read).map_or(std::env::consts::OS, String::as_str)
}

/// The path of the running program.
static PROGRAM: LazyLock<String> = LazyLock::new(|| {
    std::env::current_exe().map_or_else(|_| String::new(), |file| file.display().to_string())
});

/// The total memory of the system. As in Redis, it is read once.
fn system_memory_bytes() -> Option<u64> {
    static BYTES: OnceLock<u64> = OnceLock::new();
    read_once(&BYTES, || machine_memory(Path::new("/"))).copied()
}

fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 * 100.0 / whole as f64 }
}

/// The heap of the process, or 0 if it is unknown.
fn heap_bytes() -> u64 {
    PROCESS_MEMORY.get().and_then(|process| (process.heap_bytes)()).unwrap_or(0)
}

pub(super) fn memory(call: &mut Call<'_>, out: &mut String) -> Answer<()> {
    let space = call.keys.txn().backend().space();
    let clients = call.state.clients.bytes as u64;
    // A gateway has no store that counts its memory, so the rest of the heap stands for it.
    let store = space.memory.unwrap_or_else(|| heap_bytes().saturating_sub(clients));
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
    let (scripts, texts, vm) = call.state.scripts.usage();
    let seen = &call.state.diagnostics.memory;
    let resident = Resident::now();

    let mut figure = |name: &str, bytes: Option<u64>| {
        if let Some(bytes) = bytes {
            line(out, format_args!("{name}:{bytes}"));
            line(out, format_args!("{name}_human:{}", human(bytes)));
        }
    };
    figure("used_memory", Some(used));
    figure("used_memory_rss", resident.total);
    figure("used_memory_rss_peak", resident.peak);
    figure("used_memory_peak", Some(seen.peak));
    figure("total_system_memory", system_memory_bytes());
    figure("used_memory_lua", Some(vm as u64));
    figure("maxmemory", shown("maxmemory", call).parse().ok());

    let overhead = seen.at_start + clients;
    let dataset = used.saturating_sub(overhead);
    line(out, format_args!("used_memory_peak_perc:{:.2}%", percent(used, seen.peak)));
    line(out, format_args!("used_memory_startup:{}", seen.at_start));
    line(out, format_args!("used_memory_overhead:{overhead}"));
    line(out, format_args!("used_memory_dataset:{dataset}"));
    let free = used.saturating_sub(seen.at_start);
    line(out, format_args!("used_memory_dataset_perc:{:.2}%", percent(dataset, free)));
    line(out, format_args!("maxmemory_policy:{}", shown("maxmemory-policy", call)));
    fragmentation(resident, allocated, out);

    let libraries = &call.state.scripts.libraries;
    let (functions_vm, functions_texts) = libraries.usage();
    line(out, format_args!("used_memory_vm_eval:{vm}"));
    line(out, format_args!("used_memory_scripts_eval:{texts}"));
    line(out, format_args!("number_of_cached_scripts:{scripts}"));
    line(out, format_args!("number_of_functions:{}", libraries.functions()));
    line(out, format_args!("number_of_libraries:{}", libraries.all().len()));
    line(out, format_args!("used_memory_vm_functions:{functions_vm}"));
    line(out, format_args!("used_memory_vm_total:{}", vm + functions_vm));
    line(out, format_args!("used_memory_functions:{functions_texts}"));
    line(out, format_args!("used_memory_scripts:{}", texts + functions_texts));

    line(out, format_args!("mem_not_counted_for_evict:0"));
    line(out, format_args!("mem_clients_normal:{clients}"));
    line(out, format_args!("mem_clients_slaves:0"));
    line(out, format_args!("mem_cluster_links:0"));
    line(out, format_args!("mem_aof_buffer:0"));
    line(out, format_args!("mem_allocator:libc"));
    line(out, format_args!("active_defrag_running:0"));
    line(
        out,
        format_args!(
            "lazyfree_pending_objects:{}",
            call.keys.leftovers() + call.state.diagnostics.health.swept_collections
        ),
    );

    // A scan that starts over is at time 0 until it has found its first key.
    let due = Some(call.keys.next_due()).filter(|due| *due != 0);
    let own_ms = due.map_or(0, |due| call.keys.now().saturating_sub(due));
    line(
        out,
        format_args!("nokv_expiry_lag_ms:{}", call.state.remote_status.expiry_lag_ms.unwrap_or(own_ms)),
    );
    line(out, format_args!("lazyfreed_objects:{}", call.state.diagnostics.counters.freed_lazily));
    budget(call, out);
    Ok(())
}

/// Compares the resident size with the memory in use.
fn fragmentation(resident: Resident, allocated: u64, out: &mut String) {
    let Some(rss) = resident.total else { return };
    // The program's code and other mapped files are in use too, and dwarf what a small server allocates.
    let in_use = allocated + resident.mapped;
    line(out, format_args!("mem_fragmentation_ratio:{:.2}", rss as f64 / in_use.max(1) as f64));
    line(out, format_args!("mem_fragmentation_bytes:{}", rss as i64 - in_use as i64));
}

/// Writes the fields that show how the memory budget is used.
fn budget(call: &mut Call<'_>, out: &mut String) {
    if let Some(process) = PROCESS_MEMORY.get() {
        line(out, format_args!("nokv_memory_budget:{}", process.budget_bytes));
        if let Some(heap) = (process.heap_bytes)() {
            line(out, format_args!("nokv_memory_heap:{heap}"));
        }
    }
    let mut part = |name: &str, used: u64, limit: u64| {
        line(out, format_args!("nokv_memory_{name}:{used}"));
        if limit != 0 {
            line(out, format_args!("nokv_memory_{name}_limit:{limit}"));
        }
    };
    part("clients", call.state.clients.bytes as u64, call.state.config.clients_limit() as u64);
    for (name, memory) in call.keys.txn().backend().memory().unwrap_or_default().consumers {
        part(&name, memory.used_bytes, memory.budget_bytes);
    }
}

/// Sampled memory usage, in bytes.
#[derive(Debug, Default)]
pub struct Memory {
    /// The highest sample.
    pub peak: u64,
    /// The store's usage at startup.
    pub at_start: u64,
}

impl Memory {
    /// Records a sample of store and client memory.
    pub fn look(&mut self, store: u64, clients: u64) {
        if self.peak == 0 {
            self.at_start = store;
        }
        self.peak = self.peak.max(store + clients);
    }
}

/// The AOF fields. The time of a rewrite is not measured.
pub(super) fn files(call: &mut Call<'_>, out: &mut String) {
    line(out, format_args!("aof_last_rewrite_time_sec:-1"));
    line(out, format_args!("aof_current_rewrite_time_sec:-1"));
    line(out, format_args!("module_fork_in_progress:0"));
    if let Some(disk) = call.keys.txn().backend().space().disk {
        line(out, format_args!("aof_current_size:{disk}"));
        line(out, format_args!("nokv_disk_bytes:{disk}"));
    }
}

/// Recent network throughput.
pub(super) fn traffic(call: &Call<'_>, out: &mut String) {
    let counters = &call.state.diagnostics.counters;
    let kib = |bytes: f64| bytes / 1024.0;
    line(out, format_args!("instantaneous_input_kbps:{:.2}", kib(counters.rate_in.mean())));
    line(out, format_args!("instantaneous_output_kbps:{:.2}", kib(counters.rate_out.mean())));
}

pub(super) fn cpu(_: &mut Call<'_>, out: &mut String) -> Answer<()> {
    if let Some(CpuTimes { user, system, children_user, children_system }) = CpuTimes::of_process() {
        line(out, format_args!("used_cpu_sys:{system:.6}"));
        line(out, format_args!("used_cpu_user:{user:.6}"));
        line(out, format_args!("used_cpu_sys_children:{children_system:.6}"));
        line(out, format_args!("used_cpu_user_children:{children_user:.6}"));
    }
    // `INFO` runs on the connection thread, which counts as the main thread.
    if let Some(CpuTimes { user, system, .. }) = CpuTimes::of_thread() {
        line(out, format_args!("used_cpu_sys_main_thread:{system:.6}"));
        line(out, format_args!("used_cpu_user_main_thread:{user:.6}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_heap_counts_as_fragmentation() {
        let shown = |heap_kib: u64, allocated_kib: u64| {
            let mapped = 20_000 * 1024;
            let resident = Resident { total: Some(heap_kib * 1024 + mapped), mapped, ..Resident::default() };
            let mut out = String::new();
            fragmentation(resident, allocated_kib * 1024, &mut out);
            out
        };
        // A nearly empty server.
        assert_eq!(shown(2_020, 20), "mem_fragmentation_ratio:1.10\r\nmem_fragmentation_bytes:2048000\r\n");
        assert!(shown(980_000, 480_000).starts_with("mem_fragmentation_ratio:2.00\r\n"));
    }

    #[test]
    fn a_failed_read_is_tried_again_and_a_value_is_kept() {
        let kept = OnceLock::new();
        assert_eq!(read_once(&kept, || None), None);
        assert_eq!(read_once(&kept, || Some(1)), Some(&1));
        assert_eq!(read_once(&kept, || Some(2)), Some(&1));
    }
}
