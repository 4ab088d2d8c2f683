//! The sections `Server` and `CPU`, and what else `INFO` asks the operating system.

use std::path::Path;
use std::sync::{LazyLock, OnceLock};

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::Seconds;
use nokv_db::internal::system::{CpuTimes, kernel_release, machine_memory};

use super::text::Info;
use crate::commands::connection::REDIS_VERSION;
use crate::commands::{Answer, Call};
use crate::config::Supervised;

pub(super) fn server(call: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    let state = &call.state;
    let uptime = state.diagnostics.started.elapsed().as_secs();
    out.field("redis_version", REDIS_VERSION);
    out.field("redis_git_sha1", "00000000");
    out.field("redis_git_dirty", 0);
    out.field("redis_build_id", env!("CARGO_PKG_VERSION"));
    out.field("nokv_version", env!("CARGO_PKG_VERSION"));
    if let Some(version) = state.remote_statistics().and_then(|remote| remote.cluster_version) {
        let stores: Vec<String> = version.held_back_by.iter().map(u64::to_string).collect();
        out.field("nokv_cluster_version", version.current);
        out.field("nokv_cluster_version_supported", version.supported);
        out.field("nokv_cluster_version_held_back_by", stores.join(" "));
    }

    out.field("redis_mode", "standalone");
    let system = system();
    out.field("os", format_args!("{system} {}", std::env::consts::ARCH));
    out.field("arch_bits", usize::BITS);
    if cfg!(target_os = "linux") {
        out.field("monotonic_clock", "POSIX clock_gettime");
        out.field("multiplexing_api", "epoll");
    }

    out.field("process_id", std::process::id());
    let supervised = match state.config.supervised {
        Supervised::No => "no",
        Supervised::Upstart => "upstart",
        Supervised::Systemd => "systemd",
        Supervised::Auto if std::env::var_os("NOTIFY_SOCKET").is_some() => "systemd",
        Supervised::Auto => "unknown",
    };
    out.field("process_supervised", supervised);

    out.field("run_id", &state.run_id);
    out.field("tcp_port", state.access.tcp_port);
    out.field("server_time_usec", call.keys.wall_time(call.keys.now()) * 1000);
    out.field("uptime_in_seconds", uptime);
    out.field("uptime_in_days", uptime / 86_400);
    // The tick rate is fixed, regardless of the `hz` setting.
    out.field("hz", 10);
    out.field("configured_hz", state.config.text_of("hz"));
    out.field("lru_clock", (call.keys.now() / 1000) & 0xff_ffff);
    out.field("executable", &*PROGRAM);
    let file = state.config.file.as_deref().map_or_else(String::new, |file| file.display().to_string());
    out.field("config_file", file);
    out.field("io_threads_active", u8::from(state.config.io_threads > 1));

    if let Some(port) = state.access.listeners.port() {
        let at: String = state.config.bind.iter().map(|address| format!(",bind={address}")).collect();
        out.field("listener0", format_args!("name=tcp{at},port={port}"));
    }
    Ok(())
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
pub(super) fn system_memory_bytes() -> Option<u64> {
    static BYTES: OnceLock<u64> = OnceLock::new();
    read_once(&BYTES, || machine_memory(Path::new("/"))).copied()
}

nokv_db::statistics! {
    struct Cpu {
        /// CPU time of the process in the kernel.
        system: Option<f64> = Seconds.info("used_cpu_sys"),
        /// CPU time of the process in user mode.
        user: Option<f64> = Seconds.info("used_cpu_user"),
        /// CPU time of child processes in the kernel.
        children_system: Option<f64> = Seconds.info("used_cpu_sys_children"),
        /// CPU time of child processes in user mode.
        children_user: Option<f64> = Seconds.info("used_cpu_user_children"),
        /// CPU time of the connection thread in the kernel.
        thread_system: Option<f64> = Seconds.info("used_cpu_sys_main_thread"),
        /// CPU time of the connection thread in user mode.
        thread_user: Option<f64> = Seconds.info("used_cpu_user_main_thread"),
    }
}

pub(super) fn cpu(_: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    let process = CpuTimes::of_process();
    // `INFO` runs on the connection thread.
    let thread = CpuTimes::of_thread();
    out.statistics(&Cpu {
        system: process.map(|times| times.system),
        user: process.map(|times| times.user),
        children_system: process.map(|times| times.children_system),
        children_user: process.map(|times| times.children_user),
        thread_system: thread.map(|times| times.system),
        thread_user: thread.map(|times| times.user),
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_read_is_tried_again_and_a_value_is_kept() {
        let kept = OnceLock::new();
        assert_eq!(read_once(&kept, || None), None);
        assert_eq!(read_once(&kept, || Some(1)), Some(&1));
        assert_eq!(read_once(&kept, || Some(2)), Some(&1));
    }
}
