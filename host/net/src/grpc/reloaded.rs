//! A value made from files that may change while the process runs.
//!
//! 1. Contents are compared, not times: a swapped symbolic link counts, too.
//! 2. Files that make no sense, such as a new certificate beside the old key, leave the last good value in use.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

pub(super) struct Reloaded<T> {
    paths: Vec<PathBuf>,
    load: Box<dyn Fn() -> io::Result<T> + Send + Sync>,
    /// Held while files are read; taken before `value`.
    seen: Mutex<Seen>,
    value: Mutex<Arc<T>>,
}

struct Seen {
    /// Of the files that the value was made from.
    digests: Vec<Option<[u8; 32]>>,
    /// The error that was logged last.
    logged: String,
}

fn digests(paths: &[PathBuf]) -> Vec<Option<[u8; 32]>> {
    paths.iter().map(|path| std::fs::read(path).ok().map(|bytes| Sha256::digest(bytes).into())).collect()
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    pub fn new(
        paths: Vec<PathBuf>,
        load: impl Fn() -> io::Result<T> + Send + Sync + 'static,
    ) -> io::Result<Arc<Self>> {
        // ORDER: digests first, here and below. A change in between is then seen the next time.
        let seen = Mutex::new(Seen { digests: digests(&paths), logged: String::new() });
        let value = Mutex::new(Arc::new(load()?));
        Ok(Arc::new(Self { paths, load: Box::new(load), seen, value }))
    }

    /// The value as of the last look at the files.
    pub fn get(&self) -> Arc<T> {
        self.value.lock().clone()
    }

    /// The value after another look at the files.
    pub async fn fresh(self: &Arc<Self>) -> Arc<T> {
        let this = self.clone();
        // It fails only when the runtime ends.
        let _ = tokio::task::spawn_blocking(move || this.reload()).await;
        self.get()
    }

    fn reload(&self) {
        let mut seen = self.seen.lock();
        let digests = digests(&self.paths);
        if digests == seen.digests {
            return seen.logged.clear();
        }
        match (self.load)().map_err(|error| error.to_string()) {
            Ok(value) => {
                *self.value.lock() = Arc::new(value);
                *seen = Seen { digests, logged: String::new() };
                tracing::info!(files = ?self.paths, "changed files are in use");
            }
            Err(error) if error != seen.logged => {
                tracing::error!(error, "a changed file is not used: its last good content stays in force");
                seen.logged = error;
            }
            Err(_) => {}
        }
    }
}
