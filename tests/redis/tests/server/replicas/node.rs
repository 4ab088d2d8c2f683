//! A server that keeps its address and its disk across restarts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nokv_db::core::vfs::{OpenMode, VfsFile};
use nokv_db::{Options, Vfs, repair};
use nokv_redis::store::embedded::Embedded;
use nokv_redis::{Bound, Config, conf_file};
use nokv_testkit::resp::Client;
use nokv_testkit::{TestDb, open_db};
use nokv_vfs_mem::MemFs;

pub struct Node {
    pub at: SocketAddr,
    pub disk: MemFs,
    /// For dumps and the backlog.
    pub dir: tempfile::TempDir,
    running: Option<Running>,
}

struct Running {
    db: TestDb,
    client: Client,
    thread: JoinHandle<()>,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
}

pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(120);
    while !holds() {
        assert!(Instant::now() < end, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

pub fn field<'t>(info: &'t str, name: &str) -> &'t str {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default()
}

impl Node {
    pub fn new(conf: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut node = Self { at: nokv_testkit::reserve_address(), disk: MemFs::new(), dir, running: None };
        node.start(conf);
        node
    }

    /// The setting, and the command, that make another server follow this one.
    pub fn as_master(&self) -> String {
        format!("replicaof {} {}", self.at.ip(), self.at.port())
    }

    pub fn open_db(&self) -> TestDb {
        let options = Options {
            mem_table_bytes: 4 << 20,
            wal_segment_bytes: 1 << 20,
            keep_expired: true,
            ..Options::new("db")
        };
        open_db(self.disk.clone(), options).unwrap()
    }

    pub fn start(&mut self, conf: &str) {
        let mut config =
            Config { port: self.at.port(), dir: self.dir.path().to_owned(), ..Config::default() };
        conf_file::read(format!("repl-ping-replica-period 3600\n{conf}"), &mut config).unwrap();
        let db = self.open_db();
        let backend = Arc::new(Embedded::new(db.clone()).unwrap());
        let bound = Bound::bind(config).unwrap();
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let thread = std::thread::spawn(move || bound.run(backend, stopped).unwrap());
        self.running = Some(Running { db, client: Client::new(self.at), thread, stop: Some(stop) });
    }

    /// A clean stop that does not wait for replicas.
    pub fn stop(&mut self) {
        if let Some(running) = &mut self.running {
            assert!(running.client.call("SHUTDOWN NOW").is_err());
            self.await_end();
        }
    }

    /// Asks for a clean stop, as SIGTERM does.
    pub fn signal(&mut self) {
        self.running.as_mut().unwrap().stop.take().unwrap().send(()).unwrap();
    }

    /// Waits for a server that is stopping.
    pub fn await_end(&mut self) {
        let running = self.running.take().unwrap();
        running.thread.join().unwrap();
        running.db.close().unwrap();
    }

    /// Restarts with the database that a killed process would leave.
    pub fn crash(&mut self, conf: &str) {
        let disk = self.disk.kill_clone();
        self.stop();
        self.disk = disk;
        self.start(conf);
    }

    /// Damages the middle of each table of the stopped server, and repairs the database.
    pub fn damage_and_repair(&mut self) {
        let db = self.open_db();
        db.allow_partial();
        db.set(b"flushed", b"").and_then(|()| db.flush()).and_then(|()| db.close()).unwrap();
        for table in self.disk.list("db/tables").unwrap().iter().filter(|file| file.name.ends_with(".sst")) {
            let file = self.disk.open(&format!("db/tables/{}", table.name), OpenMode::ReadWrite).unwrap();
            file.write_at(b"damage", table.size / 2).unwrap();
        }
        let plan = repair::plan(&self.disk, "db").unwrap();
        assert!(!plan.is_empty());
        repair::apply(&self.disk, "db", &plan).unwrap();
    }

    /// Whether this replica's master refuses it because of a repair.
    pub fn is_refused_for_repair(&mut self) -> bool {
        self.info("nokv_master_link_error").contains("was repaired")
    }

    pub fn client(&mut self) -> &mut Client {
        &mut self.running.as_mut().unwrap().client
    }

    /// Repeats the command while the server is loading.
    pub fn ask(&mut self, command: &str) -> String {
        let mut reply = String::new();
        until(command, || {
            reply = self.client().ask(command);
            !reply.starts_with("-LOADING")
        });
        reply
    }

    pub fn info(&mut self, name: &str) -> String {
        let info = self.client().call("INFO replication stats persistence").unwrap().parts().concat();
        field(&info, name).to_owned()
    }

    pub fn catch_up(&mut self, master: &mut Self) {
        let position = |node: &mut Self| [node.info("master_replid"), node.info("master_repl_offset")];
        until("a replica catches up", || {
            self.info("master_link_status") == "up" && position(self) == position(master)
        });
    }

    /// The names in `dir`.
    pub fn files(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.dir.path()).unwrap();
        entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .filter(|name| name != "CURRENT")
            .collect()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.stop();
        }
    }
}

/// A master with a key, and a replica that has caught up.
pub fn pair(conf: &str) -> (Node, Node) {
    let mut master = Node::new(conf);
    let mut replica = Node::new(&master.as_master());
    replica.catch_up(&mut master);
    assert_eq!(master.ask("INCR count"), ":1");
    replica.catch_up(&mut master);
    assert_eq!(master.ask("WAIT 1 0"), ":1");
    (master, replica)
}
