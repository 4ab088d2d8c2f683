//! The Redis server on a thread of the test's process.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;

use nokv_db::{Db, Options};
use nokv_redis::store::embedded::Embedded;
use nokv_redis::{Bound, Config};

/// Our server in this process, on a database of its own; ends with the value.
pub struct OurRedis {
    at: SocketAddr,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
    db: Db,
    dir: Option<tempfile::TempDir>,
}

impl OurRedis {
    /// Starts one on an empty directory.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start(config: Config) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut server = Self::start_on(Options::new(dir.path()), config);
        server.dir = Some(dir);
        server
    }

    /// Starts one on a database.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start_on(options: Options, config: Config) -> Self {
        let db = Db::open(options).expect("a database");
        let backend = Arc::new(Embedded::new(db.clone()).expect("its families"));
        let bound = Bound::bind(Config { port: 0, ..config }).expect("a free port");
        let at = bound.local_addrs()[0];
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let run = move || bound.run(backend, stopped).expect("it serves");
        let thread = std::thread::Builder::new().name("redis".to_owned()).spawn(run).expect("a thread");
        Self { at, stop: Some(stop), thread: Some(thread), db, dir: None }
    }

    /// Where it listens.
    pub const fn at(&self) -> SocketAddr {
        self.at
    }

    /// The database below.
    pub const fn db(&self) -> &Db {
        &self.db
    }
}

impl Drop for OurRedis {
    fn drop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        if let Some(thread) = self.thread.take() {
            let failed = thread.join().is_err();
            assert!(!failed || std::thread::panicking(), "the server panicked");
        }
    }
}
