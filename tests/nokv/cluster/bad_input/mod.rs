//! Bad input on every port. Each test starts its own processes on loopback, and names no other address.
//!
//! `NOKV_EDGES_ROUNDS` multiplies the generated input, and `NOKV_EDGES_SEED` changes it.

use std::fs;
use std::process::Command as Program;
use std::time::Duration;

use nokv::cluster::{Client, ClusterOptions};
use nokv_client::put;
use nokv_proto::Bytes;
use nokv_proto::v1::Request;
use nokv_proto::v1::request::Command;
use nokv_testkit::process::TestProcess;
use tempfile::TempDir;

use crate::fixture::{NOKV, init, until};

mod absurd;
mod crowds;
mod garbage;
mod generator;
mod memory;
mod protocol;
mod raw;

const MIB: usize = 1 << 20;
/// `--client-bytes` of the nodes, and `maxmemory-clients` of the gateways.
const CLIENT_BYTES: usize = 128 * MIB;
/// What docs/reference/resources.md allows for those clients, and for the program with a nearly empty
/// database.
const PEAK_BYTES_MAX: usize = 2 * CLIENT_BYTES + 128 * MIB;
/// No generated message names this key.
const WITNESS: &str = "\x01the witness";

/// A server. It is killed when it is dropped.
struct Process {
    child: TestProcess,
    _dir: TempDir,
}

impl Process {
    /// Starts `nokv` with a limit of 1,024 open files.
    fn start(args: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut command = Program::new("sh");
        command
            .args(["-c", "ulimit -n 1024 && exec \"$@\"", "sh", NOKV])
            .args(args.split_whitespace())
            .args(["--addr", "127.0.0.1:0", "--metrics-addr", "127.0.0.1:0"])
            .current_dir(&dir);
        let child = TestProcess::spawn_with_log(&mut command, dir.path().join("out"));
        Self { child, _dir: dir }
    }

    fn said(&self) -> String {
        self.child.log()
    }

    /// The address whose port it prints behind these words.
    fn address(&self, words: &str) -> String {
        self.child.wait_for_log("an address", |said| {
            let (port, _) = said.split_once(words)?.1.split_once(|c: char| !c.is_ascii_digit())?;
            Some(format!("127.0.0.1:{port}"))
        })
    }

    fn metrics(&self) -> String {
        self.address("served: http://127.0.0.1:")
    }

    /// It runs, has not panicked, and never had too much memory.
    fn check(&self) {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("its status");
        let peak = status.split_once("VmHWM:").expect("it runs").1.split_whitespace().next();
        let peak = 1024 * peak.and_then(|kib| kib.parse::<usize>().ok()).expect("a number");
        println!("peak: {} MiB", peak / MIB);
        assert!(peak < PEAK_BYTES_MAX && !self.said().contains("panicked"));
    }
}

/// A cluster of one node, with a value that has to survive.
struct Site {
    node: Process,
    address: String,
    client: Client,
}

fn client(address: &str) -> Client {
    let options = ClusterOptions { deadline_ms: 120_000, try_ms: 60_000, ..ClusterOptions::default() };
    Client::new(&[address], options).expect("a client")
}

impl Site {
    fn start() -> Self {
        Self::with_network_threads(0)
    }

    fn with_network_threads(count: usize) -> Self {
        let node = Process::start(&format!(
            "serve --workdir n --store-id 1 --split-load 0 --client-bytes {CLIENT_BYTES} --network-threads {count} \
             --raft-workers 1"
        ));
        let address = node.address("listens at 127.0.0.1:");
        let client = client(&address);
        init(&client, &[&address], Vec::new());
        let site = Self { node, address, client };
        site.set(WITNESS, "intact".into());
        site
    }

    fn set(&self, key: &'static str, value: Bytes) {
        self.client.wait(self.client.cluster().write(vec![put(key, value)])).expect("a write");
    }

    fn now(&self) -> u64 {
        self.client.wait(self.client.cluster().timestamps(2)).expect("a timestamp")
    }

    /// A request to the control region (1) or the data (2), as they are at the start.
    fn request(&self, region: u64, command: Command) -> Request {
        let (cluster, command) = (self.client.cluster().id(), Some(command));
        Request { cluster, region, region_version: 1, timeout_ms: 60_000, command, ..Request::default() }
    }

    /// A new client is served, the data is intact, and the process is well.
    fn check(&self) {
        self.node.check();
        let client = client(&self.address);
        client.wait(client.cluster().write(vec![put("\x01afterwards", "1")])).expect("a write");
        let found = client.wait(client.cluster().get(WITNESS.into())).expect("a read");
        assert_eq!(found.expect("a value").value, "intact");
    }
}

fn run<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let timeout = Duration::from_secs(180) * generator::rounds(1) as u32;
    runtime.block_on(async { tokio::time::timeout(timeout, work).await.expect("it ends") })
}
