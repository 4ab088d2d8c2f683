//! Nodes in this process, Redis servers as processes, and a small Redis client.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nokv::cluster::{Client, ClusterOptions, Node, NodeOptions, StoreInfo};
use nokv_client::Bytes;
use nokv_proto::v1::Region;
pub use nokv_testkit::resp::Client as Redis;
use tempfile::TempDir;

use crate::process::NOKV;

const TIMEOUT: Duration = Duration::from_secs(60);
/// A key of the control region.
pub const CONTROL: &[u8] = &[0];

/// Waits until `look` finds something.
pub fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < end, "waited in vain: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// The cluster's key for one of database 0.
pub fn key(name: &str) -> Bytes {
    [b"\x01", name.as_bytes()].concat().into()
}

/// Waits until the stores run programs.
pub fn await_programs(client: &Client) {
    until("programs run", || {
        client.wait(client.cluster().run_coprocessor(key(""), Bytes::new(), false, 0)).ok()?
    });
}

/// The region of a key, and which of `addresses` leads it.
pub fn leader(client: &Client, addresses: &[String], key: &[u8]) -> (Region, usize) {
    let led_by = |(node, address): (usize, &String)| {
        let status = client.wait(client.cluster().status(address)).ok()?;
        let covers = |r: &Region| *r.start <= *key && (r.end.is_empty() || *key < *r.end);
        Some((status.regions.into_iter().find(|r| covers(r) && status.led.contains(&r.id))?, node))
    };
    until("a leader", || addresses.iter().enumerate().find_map(led_by))
}

/// Lets the next store lead the region of a key.
pub fn move_leader(client: &Client, addresses: &[String], key: &[u8]) {
    let (region, node) = leader(client, addresses, key);
    let next = ((node + 1) % addresses.len() + 1) as u64;
    until("the leader moves", || client.wait(client.cluster().move_leader(region.id, next)).ok());
}

pub struct World {
    pub client: Client,
    pub addresses: Vec<String>,
    pub nodes: Vec<Node>,
    pub dir: TempDir,
}

impl World {
    pub fn start(count: u64) -> Self {
        let world = Self::at_level(count, None);
        await_programs(&world.client);
        world.await_colocated();
        world
    }

    pub fn await_colocated(&self) {
        until("level 3", || self.client.wait(self.client.cluster().allow_attached()).ok());
    }

    pub fn at_level(count: u64, level: Option<u32>) -> Self {
        Self::with(count, |options| NodeOptions { level, ..options })
    }

    pub fn with(count: u64, change: impl Fn(NodeOptions) -> NodeOptions) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut stores, mut nodes) = (Vec::<StoreInfo>::new(), Vec::new());
        for id in 1..=count {
            let options = NodeOptions::new(id, dir.path().join(id.to_string()));
            let node =
                Node::start(NodeOptions { others: stores.clone(), ..change(options) }).expect("a node");
            stores.push(StoreInfo { id, address: node.address().to_string(), ..StoreInfo::default() });
            nodes.push(node);
        }
        let addresses: Vec<String> = stores.iter().map(|store| store.address.clone()).collect();
        let options = ClusterOptions { deadline_ms: 30_000, ..ClusterOptions::default() };
        let client = Client::new(&addresses, options).expect("a client");
        client.wait(client.cluster().init(stores, Vec::new())).expect("a cluster");
        Self { client, addresses, nodes, dir }
    }

    pub fn server(&self) -> Server {
        Server::start("--pd-addr", &self.addresses.join(","))
    }

    /// Joins the region of a key to its left neighbour.
    pub fn merge(&self, at: &str) {
        let (region, _) = leader(&self.client, &self.addresses, &key(at));
        until("a merge", || self.client.wait(self.client.cluster().merge(region.id)).ok());
    }

    pub fn split(&self, at: &str) {
        until("a split", || self.client.wait(self.client.cluster().split_at(key(at))).ok());
    }
}

/// `nokv redis`. It is killed when it is dropped.
pub struct Server {
    process: Child,
    pub address: String,
}

impl Server {
    pub fn start(flag: &str, store: &str) -> Self {
        let server = Self::with_settings(flag, store, &[]);
        assert_eq!(server.connect().ask("PING"), "+PONG");
        server
    }

    pub fn with_settings(flag: &str, store: &str, settings: &[&str]) -> Self {
        let log = tempfile::NamedTempFile::new().expect("a file");
        let output = || Stdio::from(log.as_file().try_clone().expect("the file"));
        let mut command = Command::new(NOKV);
        command
            .args(["redis", "--addr", "127.0.0.1:0", flag, store])
            .args(settings)
            .stdout(output())
            .stderr(output());
        let mut server = Self { process: command.spawn().expect("nokv runs"), address: String::new() };
        server.address = until("the server listens", || {
            let text = std::fs::read_to_string(log.path()).ok()?;
            let ports = text
                .split("127.0.0.1:")
                .skip(1)
                .filter_map(|rest| rest.split_once(|c: char| !c.is_ascii_digit()));
            ports.map(|(port, _)| format!("127.0.0.1:{port}")).find(|address| !store.contains(address))
        });
        server
    }

    pub fn connect(&self) -> Redis {
        Redis::new(&self.address)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
