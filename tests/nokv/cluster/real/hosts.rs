//! The test's machines. Each has a network namespace, a wall clock and one process; a store also has a disk.
//!
//! Host N is 10.77.N.2. The sandbox routes between the hosts, and the clients run in it.

use std::collections::BTreeMap;
use std::fs::{self, File, FileTimes};
use std::ops::RangeInclusive;
use std::os::unix::process::ExitStatusExt;
use std::process::Child;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use nokv::cluster::{Client, ClusterOptions};
use rustix::process::{Pid, Signal, kill_process};

use super::sandbox::{Sandbox, command, libfaketime, run, try_run};
use super::{in_seconds, until};

pub const STORES: RangeInclusive<u64> = 1..=5;
pub const GATEWAYS: RangeInclusive<u64> = 6..=7;
pub const PORT: u16 = 20160;
pub const RESERVE_BYTES: u64 = 64 << 20;

/// Small files and caches, so that a light load fills them within minutes.
const OPTIONS: &str = r#"
wal_segment_bytes = "8MiB"
value_log_segment_bytes = "1MiB"
table_bytes = "2MiB"
level_base_bytes = "8MiB"
block_cache_bytes = "4MiB"
"#;

pub fn ip(host: u64) -> String {
    format!("10.77.{host}.2")
}

pub fn address(host: u64) -> String {
    format!("{}:{PORT}", ip(host))
}

fn stores() -> Vec<String> {
    STORES.map(address).collect()
}

pub fn disk(store: u64) -> String {
    format!("/run/disk-{store}")
}

pub fn workdir(store: u64) -> String {
    format!("{}/data", disk(store))
}

pub fn client(options: ClusterOptions) -> Client {
    Client::new(&stores(), options).expect("a client")
}

/// Runs `nokv cluster`.
pub fn operate(words: &str) -> Result<String, String> {
    try_run(&format!("/run/nokv cluster {words} --pd-addr {}", stores().join(",")))
}

/// Sets how far the wall clock of a host is ahead. Its process follows within two seconds.
pub fn set_clock(host: u64, seconds: i64) {
    fs::write("/run/clock", format!("{seconds:+}\n")).expect("a file");
    let unread = FileTimes::new().set_accessed(UNIX_EPOCH);
    File::open("/run/clock").and_then(|file| file.set_times(unread)).expect("its times");
    fs::rename("/run/clock", format!("/run/clock-{host}")).expect("a new name");
}

pub fn has_read_clock(host: u64) -> bool {
    fs::metadata(format!("/run/clock-{host}")).and_then(|file| file.accessed()).expect("a time") > UNIX_EPOCH
}

/// The start of a command line that runs on a host.
fn on(host: u64) -> String {
    format!(
        "nsenter --net=/run/netns/h{host} env LD_PRELOAD={} FAKETIME_TIMESTAMP_FILE=/run/clock-{host} \
         FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1",
        libfaketime().expect("libfaketime")
    )
}

fn build(host: u64) {
    run(&format!("ip netns add h{host}"));
    run(&format!("ip link add h{host} up type veth peer name eth0 netns h{host}"));
    run(&format!("ip address add 10.77.{host}.1/24 dev h{host}"));
    run(&format!("ip -n h{host} address add {}/24 dev eth0", ip(host)));
    run(&format!("ip -n h{host} link set lo up"));
    run(&format!("ip -n h{host} link set eth0 up"));
    run(&format!("ip -n h{host} route add 10.77.0.0/16 via 10.77.{host}.1"));
    set_clock(host, 400 * 86_400);
    assert_ne!(run(&format!("{} date +%Y", on(host))), run("date +%Y"), "libfaketime moves the clock");
    set_clock(host, 0);
    if STORES.contains(&host) {
        run(&format!("mkfs.ext4 -q -m 0 -b 4096 -J size=4 /run/image-{host} 768M"));
        fs::create_dir(disk(host)).expect("a directory");
        run(&format!("mount -o loop,noatime,discard /run/image-{host} {}", disk(host)));
    }
}

pub struct Hosts {
    pub sandbox: Arc<Sandbox>,
    /// Those that no fault restarts.
    pub spared: &'static [u64],
    processes: BTreeMap<u64, Child>,
}

impl Hosts {
    /// A running cluster with three replicas of each region.
    pub fn new(sandbox: Sandbox, spared: &'static [u64]) -> Self {
        // A copy, so that a build beside the run does not change it.
        let program = std::env::var("NOKV").unwrap_or(crate::fixture::NOKV.to_owned());
        fs::copy(&program, "/run/nokv").expect(&program);
        fs::write("/run/options.toml", OPTIONS).expect("a file");
        fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("the sandbox routes");
        STORES.chain(GATEWAYS).for_each(build);
        let mut hosts = Self { sandbox: Arc::new(sandbox), spared, processes: BTreeMap::new() };
        STORES.for_each(|store| hosts.start(store));
        operate("init --replicas 3").expect("a cluster");
        operate("status --wait").expect("a cluster that is well");
        GATEWAYS.for_each(|gateway| hosts.start(gateway));
        hosts
    }

    pub fn start(&mut self, host: u64) {
        let role = if STORES.contains(&host) {
            let others = STORES.filter(|other| *other != host);
            let peers: String = others.map(|other| format!(" --peer {other}={}", address(other))).collect();
            // Every other store runs with the threads of a larger machine.
            let threads = if host.is_multiple_of(2) { "--network-threads 2 --raft-workers 2" } else { "" };
            format!(
                "serve --store-id {host} --workdir {} --config /run/options.toml --history 10s \
                 --reserve-bytes {RESERVE_BYTES} {threads} {peers}",
                workdir(host)
            )
        } else {
            format!("redis --pd-addr {}", stores().join(","))
        };
        let line = format!("{} /run/nokv {role} --addr {} --insecure --log info", on(host), address(host));
        let log = || self.sandbox.log(&format!("host-{host}"));
        let process = command(&line).current_dir("/run").stdout(log()).stderr(log()).spawn();
        assert!(self.processes.insert(host, process.expect("nokv runs")).is_none());
    }

    pub fn signal(&self, host: u64, signal: Signal) {
        kill_process(Pid::from_child(&self.processes[&host]), signal).expect("a child");
    }

    /// Waits for the end of a process that was sent `signal`.
    pub fn reap(&mut self, host: u64, signal: Signal) {
        let mut process = self.processes.remove(&host).expect("a process");
        let ended = || process.try_wait().expect("a child").ok_or(format!("host {host} ignores {signal:?}"));
        let status = until(in_seconds(60), "a process ends", ended);
        for kind in ["faketime_shm", "sem.faketime_sem"] {
            // libfaketime leaves these after a kill, and a long run uses process ids again.
            let _ = fs::remove_file(format!("/dev/shm/{kind}_{}", process.id()));
        }
        let obeyed = status.signal() == Some(signal.as_raw()) || (signal == Signal::TERM && status.success());
        assert!(obeyed, "host {host} was sent {signal:?} and ended with {status}");
    }

    pub fn assert_alive(&mut self) {
        for (host, process) in &mut self.processes {
            assert_eq!(process.try_wait().expect("a child"), None, "host {host} ended by itself");
        }
    }

    /// The path of something that the kernel tells about a host's process.
    pub fn proc(&self, host: u64, name: &str) -> String {
        format!("/proc/{}/{name}", self.processes[&host].id())
    }

    /// Is a thread in this state? `T` is stopped, `D` waits for a disk.
    pub fn has_thread_in(&self, host: u64, state: char) -> bool {
        let threads = fs::read_dir(self.proc(host, "task")).expect("threads").flatten();
        let mut stats = threads.flat_map(|thread| fs::read_to_string(thread.path().join("stat")));
        stats.any(|stat| stat.contains(&format!(") {state} ")))
    }

    /// How often a host has logged these words.
    pub fn said(&self, host: u64, words: &str) -> usize {
        let log = fs::read(self.sandbox.log_path(&format!("host-{host}"))).expect("a log");
        String::from_utf8_lossy(&log).matches(words).count()
    }
}
