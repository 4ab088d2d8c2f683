//! Nodes as processes that keep their addresses over restarts.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value as Json;
use tempfile::TempDir;

use crate::process::{NOKV, nokv, ok};
use crate::redis::world::until;

/// The directories `n1`, `n2`, ... and the nodes that run on them. They are killed when this is dropped.
pub struct Nodes {
    pub dir: TempDir,
    /// Free ones. Node N has the Nth, unless it is started elsewhere.
    addresses: Vec<String>,
    running: BTreeMap<usize, Child>,
}

impl Nodes {
    /// `host` is a loopback address that no other test uses, so that none takes the port of a node that is down.
    pub fn new(host: &str) -> Self {
        let free = [(); 9].map(|()| TcpListener::bind((host, 0)).expect("a port"));
        let addresses = free.iter().map(|port| port.local_addr().expect("an address").to_string()).collect();
        Self { dir: tempfile::tempdir().expect("a directory"), addresses, running: BTreeMap::new() }
    }

    /// Replaces `@N` by the Nth address.
    pub fn expand(&self, line: &str) -> String {
        (1..).zip(&self.addresses).fold(line.to_owned(), |line, (n, at)| line.replace(&format!("@{n}"), at))
    }

    pub fn workdir(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("n{id}"))
    }

    /// Starts `nokv serve` with only these flags and the directory of node `id`, and does not wait for it.
    pub fn spawn(&mut self, id: usize, flags: &str) {
        let mut command = Command::new(NOKV);
        command.args(["serve", "--end-with-stdin", "--workdir"]).arg(self.workdir(id));
        command.args(self.expand(flags).split_whitespace()).stdin(Stdio::piped()).stdout(Stdio::piped());
        assert!(self.running.insert(id, command.spawn().expect("nokv runs")).is_none());
    }

    /// The same; waits until it listens, and returns its address.
    pub fn start_with(&mut self, id: usize, flags: &str) -> String {
        self.spawn(id, flags);
        let output = self.running.get_mut(&id).and_then(|node| node.stdout.as_mut()).expect("its output");
        let mut line = String::new();
        BufReader::new(output).read_line(&mut line).expect("a greeting");
        let address = line.trim_end().split_once("listens at ");
        address.unwrap_or_else(|| panic!("node {id} ended: {line:?}")).1.to_owned()
    }

    /// Starts node `id` at its usual address, with these hints.
    pub fn start(&mut self, id: usize, hints: &str) {
        self.start_with(id, &format!("--store-id {id} --addr @{id} {hints}"));
    }

    pub fn kill(&mut self, id: usize) {
        let mut node = self.running.remove(&id).expect("it runs");
        node.kill().expect("it is killed");
        node.wait().expect("it ends");
    }

    /// Sends SIGTERM, and waits until the node has exited successfully.
    pub fn terminate(&mut self, id: usize) {
        let mut node = self.running.remove(&id).expect("it runs");
        // `wait` closes standard input, which would end the node too.
        let _input = node.stdin.take();
        assert!(Command::new("kill").arg(node.id().to_string()).status().expect("kill runs").success());
        assert!(node.wait().expect("it ends").success());
    }

    pub fn kill_all(&mut self) {
        self.running.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.kill(id));
    }

    /// The output of a command that succeeds.
    pub fn ok(&self, line: &str) -> String {
        String::from_utf8(ok(&self.expand(line).split(' ').collect::<Vec<_>>())).expect("text")
    }

    /// The output of a command, or its error.
    pub fn run(&self, line: &str) -> Result<String, String> {
        let output = nokv(&self.expand(line).split(' ').collect::<Vec<_>>());
        let text = |bytes| String::from_utf8(bytes).expect("text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    pub fn json(&self, line: &str) -> Json {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).expect("JSON")
    }

    /// Waits until all is well, and every region has its voters and its learners on these stores.
    pub fn await_roles(&self, at: &str, voters: &[u64], learners: &[u64]) {
        let ids = |list: &Json| {
            let mut ids: Vec<u64> = list.as_array().into_iter().flatten().filter_map(Json::as_u64).collect();
            ids.sort_unstable();
            ids
        };
        let mut all = [voters, learners].concat();
        all.sort_unstable();
        until(&format!("voters on {voters:?} and learners on {learners:?}"), || {
            self.ok(&format!("cluster status --wait --pd-addr {at}"));
            let regions = self.json(&format!("cluster regions --pd-addr {at}"));
            let fits = |region: &Json| ids(&region["stores"]) == all && ids(&region["learners"]) == learners;
            regions["regions"].as_array()?.iter().all(fits).then_some(())
        });
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for node in self.running.values_mut() {
            // It may have ended by itself.
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

/// The bytes of all files below `dir`.
pub fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let of = |path: PathBuf| match path.is_dir() {
        true => files(&path),
        false => BTreeMap::from([(path.clone(), std::fs::read(path).expect("a file"))]),
    };
    std::fs::read_dir(dir)
        .expect("a directory")
        .flat_map(|entry| of(entry.expect("an entry").path()))
        .collect()
}

/// Starts node `id` as a cluster of its own.
pub fn start_alone(nodes: &mut Nodes, id: usize) {
    nodes.start(id, "");
    nodes.ok(&format!("cluster init --pd-addr @{id}"));
    nodes.ok(&format!("cluster status --wait --pd-addr @{id}"));
}
