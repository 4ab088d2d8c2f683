//! Runs and supervises a cluster on this machine: one process per node, restarted when it exits.
//!
//! `nokv cluster` uses this module. The cluster directory holds a data directory and a log file for each
//! node, and `cluster.json`:
//!
//! ```text
//! {"pd": ["HOST:PORT"], "redis": "HOST:PORT", "nodes": [{"id": 1, "pid": 123, "addr": "HOST:PORT", "workdir": "..."}]}
//! ```
//! A node that serves metrics also has `"metrics": "HOST:PORT"`.
//!
//! 1. A node exits when its standard input closes, so no node outlives the supervisor, even if that is
//!    killed.
//! 2. A restarted node reuses its port if the port is free. `cluster.json` always has the current address.
//! 3. A lock on the file `LOCK` prevents two clusters from running in one directory.

use std::ffi::OsString;
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};

use nokv_core::vfs::{IoErrorKind, Vfs};
use nokv_net::internal::ShutdownOnDrop;
use nokv_vfs_std::StdFs;
use nokv_vfs_std::create::{self, Readers};
use serde_json::{Value as Json, json};

/// A node that exits within this time after its start is restarted only after a backoff.
const UPTIME_MIN: Duration = Duration::from_secs(2);
/// The initial restart backoff. It doubles while the node keeps failing.
const BACKOFF: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(16);
/// The timeout of the loopback connection that reserves a port.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of bytes at the end of a node's log that are searched for its last line.
const LOG_TAIL_BYTES: usize = 4096;
/// The default number of nodes in a new cluster.
const NODES: u64 = 3;
/// The name of the file that lists the addresses, process ids and directories of the nodes, for scripts.
pub const FILE: &str = "cluster.json";

/// The identity, addresses and directory of one local node.
#[derive(Debug, Clone)]
pub struct NodeSpec {
    /// The node's store id.
    pub id: u64,
    /// The address that the node listens on, as `HOST:PORT`.
    pub addr: String,
    /// The node's data directory.
    pub dir: PathBuf,
    /// The address of the node's metrics endpoint, if it has one.
    pub metrics: Option<String>,
}

impl NodeSpec {
    /// The file that receives the node's standard output and standard error.
    fn log(&self) -> PathBuf {
        self.dir.with_extension("log")
    }

    /// The last line of the node's log, unless it is the startup line with the listening address.
    fn last_log_line(&self) -> Option<String> {
        let log = fs::read(self.log()).unwrap_or_default();
        let end = log.get(log.len().saturating_sub(LOG_TAIL_BYTES)..).unwrap_or_default();
        let said = String::from_utf8_lossy(end).lines().last()?.to_owned();
        (!said.starts_with("nokv node ")).then_some(said)
    }
}

struct Process {
    spec: NodeSpec,
    child: Option<Child>,
    /// The time of the last start, or of the exit while the node waits for its backoff.
    since: Instant,
    /// The current restart backoff. Zero until the process has exited once.
    backoff: Duration,
}

/// The supervisor of a local cluster's node processes. Dropping it stops them.
pub struct Local {
    dir: PathBuf,
    /// The executable that is started for each node.
    program: PathBuf,
    /// Command-line arguments passed to every node.
    config: Vec<OsString>,
    /// The memory budget of each node.
    memory: Option<u64>,
    nodes: Vec<Process>,
    redis: Option<String>,
    _lock: <StdFs as Vfs>::Lock,
}

/// Returns a free loopback address, preferring the previous address `before` if it is still free.
fn free_port(before: Option<&str>) -> io::Result<String> {
    let listener = ShutdownOnDrop(match before.map(TcpListener::bind) {
        Some(Ok(listener)) => listener,
        _ => TcpListener::bind("127.0.0.1:0")?,
    });
    if cfg!(target_os = "linux") {
        // Ignore a failure: the port is usable without a reservation.
        let _ = reserve_port(&listener.0);
    }
    Ok(listener.0.local_addr()?.to_string())
}

/// Leaves the listener's port in `TIME_WAIT`, so that it stays free until the node binds it.
///
/// For a minute Linux assigns the port to no other socket. The node sets `SO_REUSEADDR` and can bind it by
/// number.
fn reserve_port(listener: &TcpListener) -> io::Result<()> {
    let client = TcpStream::connect_timeout(&listener.local_addr()?, RESERVE_TIMEOUT)?;
    let own = client.local_addr()?;
    loop {
        let (accepted, from) = listener.accept()?;
        // The side that closes first enters `TIME_WAIT`.
        drop(accepted);
        // The peers of a restarting node connect to its port too.
        if from == own {
            return Ok(());
        }
    }
}

/// Returns the node entries of [`FILE`] in `dir`. The result is empty if the file cannot be read.
pub fn read_nodes(dir: &Path) -> Vec<Json> {
    let text = fs::read(dir.join(FILE)).unwrap_or_default();
    let mut file: Json = serde_json::from_slice(&text).unwrap_or_default();
    match file.get_mut("nodes").map(Json::take) {
        Some(Json::Array(nodes)) => nodes,
        _ => Vec::new(),
    }
}

/// The id and address of each node, as last written to [`FILE`].
fn addresses(dir: &Path) -> Vec<(u64, String)> {
    let address = |node: &Json| Some((node["id"].as_u64()?, node["addr"].as_str()?.to_owned()));
    read_nodes(dir).iter().filter_map(address).collect()
}

fn wrong(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}

/// Returns the size of the cluster in `dir`, given the size that was asked for. See [`Local::start`].
#[doc(hidden)]
pub fn node_count(dir: &Path, nodes: Option<u64>) -> io::Result<u64> {
    let before = addresses(dir);
    // A power failure can leave `cluster.json` empty. In that case, count the node directories.
    let on_disk = (1..).take_while(|id| dir.join(format!("node-{id}")).is_dir()).count();
    let there = if before.is_empty() && !on_disk.is_multiple_of(2) { on_disk } else { before.len() };
    Ok(match (nodes, there as u64) {
        (Some(0), 0) => return Err(wrong("a cluster needs at least one node".to_owned())),
        (Some(nodes), 0) if nodes.is_multiple_of(2) => {
            return Err(wrong(format!(
                "{nodes} nodes tolerate no more failures than {}: use an odd number",
                nodes - 1
            )));
        }
        (Some(nodes), there) if there != 0 && nodes != there => {
            return Err(wrong(format!("the cluster in this directory has {there} nodes, not {nodes}")));
        }
        (nodes, 0) => nodes.unwrap_or(NODES),
        (_, there) => there,
    })
}

impl Local {
    /// Starts `nodes` processes of `program`, with their data under `dir`. If `nodes` is `None`, an existing
    /// cluster keeps its size and a new one gets three nodes. Every node gets the options files `configs`
    /// and the budget `memory`. With `metrics`, each serves its metrics on a free loopback port.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::InvalidInput`] if `nodes` is even for a new cluster or differs from the size
    /// of the existing one, or if a cluster already runs in `dir`. Other errors come from creating files and
    /// processes.
    pub fn start(
        dir: &Path,
        nodes: Option<u64>,
        program: &Path,
        configs: &[&Path],
        metrics: bool,
        memory: Option<u64>,
    ) -> io::Result<Self> {
        create::dirs(dir, Readers::Group)?;
        let dir = std::path::absolute(dir)?;
        let lock =
            StdFs::new().lock(&dir.join("LOCK").to_string_lossy()).map_err(|error| match error.kind {
                IoErrorKind::WouldBlock => wrong("another nokv cluster runs in this directory".to_owned()),
                _ => io::Error::other(error.to_string()),
            })?;

        let before = addresses(&dir);
        let nodes = node_count(&dir, nodes)?;
        let mut taken = Vec::new();
        for id in 1..=nodes {
            let old = before.iter().find(|(of, _)| *of == id).map(|(_, addr)| addr.as_str());
            let metrics = metrics.then(|| free_port(None)).transpose()?;
            taken.push(NodeSpec { id, addr: free_port(old)?, dir: dir.join(format!("node-{id}")), metrics });
        }
        let nodes = taken.into_iter().map(|spec| Process {
            spec,
            child: None,
            since: Instant::now(),
            backoff: Duration::ZERO,
        });

        let configs = configs.iter().map(std::path::absolute).collect::<io::Result<Vec<_>>>()?;
        let config = configs.into_iter().flat_map(|path| [OsString::from("--config"), path.into()]);
        let mut local = Self {
            dir,
            program: program.to_owned(),
            config: config.collect(),
            memory,
            nodes: nodes.collect(),
            redis: None,
            _lock: lock,
        };

        // ORDER: write `cluster.json` before creating any node directory, so that an interrupted start
        // records the cluster size.
        local.write()?;
        for at in 0..local.nodes.len() {
            local.spawn(at)?;
        }
        // Write the file again, now with the process ids.
        local.write()?;
        Ok(local)
    }

    /// Iterates over the nodes in id order.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeSpec> {
        self.nodes.iter().map(|node| &node.spec)
    }

    /// The number of nodes that have exited at least once since the cluster was started.
    pub fn ended(&self) -> usize {
        self.nodes.iter().filter(|node| !node.backoff.is_zero()).count()
    }

    fn spawn(&mut self, at: usize) -> io::Result<()> {
        let others: Vec<NodeSpec> = self.nodes().cloned().collect();
        let Some(node) = self.nodes.get_mut(at) else { return Ok(()) };
        create::dirs(&node.spec.dir, Readers::Group)?;
        let log = create::open(&node.spec.log(), fs::File::options().append(true), Readers::Group)?;

        let mut command = Command::new(&self.program);
        command.args(&self.config).arg("serve").arg("--workdir").arg(&node.spec.dir);
        command.args([
            "--store-id",
            &node.spec.id.to_string(),
            "--addr",
            &node.spec.addr,
            "--end-with-stdin",
        ]);
        // Unlike standard error, `--log-file` follows a rotation of the file.
        command.arg("--log-file").arg(node.spec.log());
        command.args(self.memory.map(|bytes| format!("--memory={bytes}")));
        if let Some(addr) = &node.spec.metrics {
            command.args(["--metrics-addr", addr]);
        }
        for other in others.iter().filter(|other| other.id != node.spec.id) {
            command.args(["--peer", &format!("{}={}", other.id, other.addr)]);
        }

        let nokv_net::CredentialFiles { ca, cert, key, token } =
            nokv_net::Credentials::of_process().files().clone();
        let files = [
            ("NOKV_CLUSTER_CA", ca),
            ("NOKV_CLUSTER_CERT", cert),
            ("NOKV_CLUSTER_KEY", key),
            ("NOKV_TOKEN_FILE", token),
        ];
        command.envs(files.into_iter().filter_map(|(name, path)| Some((name, path?))));

        command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        // Use a separate process group, so that Ctrl-C reaches only the supervisor, which then stops the
        // nodes cleanly.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);

        node.child = Some(command.spawn()?);
        node.since = Instant::now();
        Ok(())
    }

    /// Records the address of the Redis server in [`FILE`].
    ///
    /// # Errors
    /// Returns the I/O error if the file cannot be written.
    pub fn set_redis(&mut self, addr: String) -> io::Result<()> {
        self.redis = Some(addr);
        self.write()
    }

    /// Restarts nodes that have exited, and returns a message for each exit and restart. Call this
    /// periodically.
    ///
    /// # Errors
    /// Returns the I/O error if a process cannot be started or [`FILE`] cannot be written.
    pub fn watch(&mut self) -> io::Result<Vec<String>> {
        let mut events = Vec::new();
        for at in 0..self.nodes.len() {
            let Some(node) = self.nodes.get_mut(at) else { continue };
            if let Some(child) = &mut node.child {
                let Some(status) = child.try_wait()? else { continue };
                node.child = None;
                events.push(format!("node {} exited ({status})", node.spec.id));

                // A node that was killed by a signal does not increase the backoff: its next start may well
                // succeed.
                let fails = node.since.elapsed() < UPTIME_MIN && status.code().is_some();
                node.backoff = if fails { (2 * node.backoff).clamp(BACKOFF, BACKOFF_MAX) } else { BACKOFF };
                // After a short run, wait for the backoff. Otherwise restart the node at once.
                if node.since.elapsed() < UPTIME_MIN {
                    node.since = Instant::now();
                    events.extend(
                        node.spec.last_log_line().map(|words| format!("last line of its log: {words}")),
                    );
                    self.write()?;
                    continue;
                }
            } else if node.since.elapsed() < node.backoff {
                continue;
            }

            // Reset the timer first, so that a failed start is retried only after the backoff.
            node.since = Instant::now();
            node.spec.addr = free_port(Some(&node.spec.addr))?;
            if let Some(addr) = &mut node.spec.metrics {
                *addr = free_port(Some(addr))?;
            }

            let id = node.spec.id;
            self.spawn(at)?;
            events.push(format!("node {id} was restarted"));
            self.write()?;
        }
        Ok(events)
    }

    /// Replaces `cluster.json` atomically.
    fn write(&self) -> io::Result<()> {
        let nodes: Vec<Json> = self.nodes.iter().map(describe).collect();
        let pd: Vec<&str> = self.nodes().map(|spec| spec.addr.as_str()).collect();
        let file = json!({"pd": pd, "redis": self.redis, "nodes": nodes});
        let new = self.dir.join(format!("{FILE}.new"));
        create::fresh_file(&new, Readers::Group)?.write_all(format!("{file:#}\n").as_bytes())?;
        fs::rename(new, self.dir.join(FILE))
    }

    /// Stops all nodes and waits for them to exit. A node that takes more than 20 seconds is killed.
    pub fn stop(&mut self) {
        let children: Vec<Child> = self.nodes.iter_mut().filter_map(|node| node.child.take()).collect();
        // Close every node's standard input first, so that the nodes shut down in parallel.
        let waiting = children.into_iter().map(|mut child| {
            drop(child.stdin.take());
            child
        });
        for mut child in waiting.collect::<Vec<_>>() {
            let end = Instant::now() + Duration::from_secs(20);
            while child.try_wait().is_ok_and(|status| status.is_none()) {
                if Instant::now() > end {
                    let _ = child.kill();
                }
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        self.redis = None;
        // Clear the process ids in `cluster.json`, since the system may reuse them. If this fails, the next
        // start rewrites the file.
        let _ = self.write();
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        self.stop();
    }
}

fn describe(node: &Process) -> Json {
    let mut entry = json!({
        "id": node.spec.id,
        "pid": node.child.as_ref().map(Child::id),
        "addr": node.spec.addr,
        "workdir": node.spec.dir.to_string_lossy(),
    });
    if let Some(addr) = &node.spec.metrics {
        entry["metrics"] = addr.as_str().into();
    }
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cluster_needs_an_odd_number_of_nodes() {
        let count = |nodes| node_count(Path::new("missing"), nodes).map_err(|error| error.to_string());
        assert_eq!([count(None), count(Some(1)), count(Some(5))], [Ok(NODES), Ok(1), Ok(5)]);
        assert_eq!(count(Some(0)), Err("a cluster needs at least one node".to_owned()));
        assert_eq!(
            count(Some(4)),
            Err("4 nodes tolerate no more failures than 3: use an odd number".to_owned())
        );
    }
}
