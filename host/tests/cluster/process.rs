//! A cluster of real processes in a directory of its own.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use nokv::cluster::{Client, ClusterOptions};
use serde_json::Value as Json;

pub const NOKV: &str = env!("CARGO_BIN_EXE_nokv");
/// Longer than anything here takes on a slow machine.
const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Cluster {
    dir: PathBuf,
    parent: Child,
    /// What it printed before it served.
    pub greeting: Vec<String>,
}

pub fn nokv(args: &[&str]) -> Output {
    Command::new(NOKV).args(args).output().expect("nokv runs")
}

/// What a command printed that went well.
pub fn ok(args: &[&str]) -> Vec<u8> {
    let output = nokv(args);
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

impl Cluster {
    pub fn start(dir: &Path) -> Self {
        Self::start_with(dir, &[], 4)
    }

    /// With more arguments, and so many lines of greeting.
    pub fn start_with(dir: &Path, args: &[&str], lines: usize) -> Self {
        let mut parent = Command::new(NOKV)
            .args(["cluster", "--redis-addr", "127.0.0.1:0", "--workdir"])
            .arg(dir)
            .args(args)
            .stdout(Stdio::piped())
            .spawn()
            .expect("nokv runs");
        let output = BufReader::new(parent.stdout.take().expect("its output"));
        let greeting: Vec<String> = output.lines().map_while(Result::ok).take(lines).collect();
        assert_eq!(greeting.len(), lines, "the cluster ended: {greeting:?}");
        Self { dir: dir.to_owned(), parent, greeting }
    }

    fn file(&self) -> Json {
        let text = std::fs::read(self.dir.join("cluster.json")).expect("cluster.json");
        serde_json::from_slice(&text).expect("JSON")
    }

    /// Address and process of each node.
    pub fn nodes(&self) -> Vec<(String, u64)> {
        let file = self.file();
        let nodes = file["nodes"].as_array().expect("nodes");
        let of = |node: &Json| {
            (node["addr"].as_str().expect("addr").to_owned(), node["pid"].as_u64().unwrap_or(0))
        };
        nodes.iter().map(of).collect()
    }

    /// The process id of the supervisor.
    pub fn pid(&self) -> u64 {
        self.parent.id().into()
    }

    pub fn redis(&self) -> String {
        self.file()["redis"].as_str().expect("redis").to_owned()
    }

    /// The argument of `--pd-addr`.
    pub fn addresses(&self) -> String {
        self.nodes().into_iter().map(|(addr, _)| addr).collect::<Vec<_>>().join(",")
    }

    pub fn client(&self) -> Client {
        let addresses: Vec<String> = self.nodes().into_iter().map(|(addr, _)| addr).collect();
        let options = ClusterOptions { deadline_ms: 30_000, ..ClusterOptions::default() };
        Client::new(&addresses, options).expect("a client")
    }

    /// Kills a node, and waits until it was started again.
    pub fn kill(&self, node: usize) {
        let (_, pid) = self.nodes()[node].clone();
        kill(pid, "-KILL");
        let end = Instant::now() + TIMEOUT;
        while self.nodes()[node].1 == pid || self.nodes()[node].1 == 0 {
            assert!(Instant::now() < end, "node {node} was not started again");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Kills everything at the same moment.
    pub fn kill_all(mut self) {
        let nodes = self.nodes();
        self.parent.kill().expect("the parent runs");
        nodes.iter().for_each(|(_, pid)| kill(*pid, "-KILL"));
        self.parent.wait().expect("it ends");
    }

    /// Ends it as Ctrl-C does; gives its exit code.
    pub fn stop(mut self) -> Option<i32> {
        kill(self.parent.id().into(), "-INT");
        self.parent.wait().expect("it ends").code()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // After a failed test; the nodes end with it.
        let _ = self.parent.kill();
        let _ = self.parent.wait();
    }
}

fn kill(pid: u64, signal: &str) {
    // A node that is down has 0, which would mean the group of this process.
    if pid == 0 {
        return;
    }
    // It may have ended by itself.
    let _ = Command::new("kill").args([signal, &pid.to_string()]).stderr(Stdio::null()).status();
}
