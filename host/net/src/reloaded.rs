//! A value that is loaded from files, and reloaded when they change.
//!
//! 1. Changes are detected by content, not by modification time, so swapping a symbolic link is noticed.
//! 2. If the new files are invalid, such as a new certificate with the old key, the last valid value stays in
//!    use.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nokv_db::internal::conditions::{Condition, Reporter, Severity};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

/// The interval at which a server checks its files for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Signals that the files should be checked at once. It is process-wide, like the signal that it relays.
static REQUESTED: Notify = Notify::const_new();

/// Waits until a server should check its files again.
pub async fn next_check() {
    // The timeout is the regular case.
    let _ = tokio::time::timeout(CHECK_INTERVAL, REQUESTED.notified()).await;
}

/// Ends the wait of every [`next_check`] in this process.
pub fn check_now() {
    REQUESTED.notify_waiters();
}

/// The value that was last loaded successfully.
pub struct Reloaded<T> {
    paths: Vec<PathBuf>,
    load: Box<dyn Fn() -> io::Result<T> + Send + Sync>,
    /// The state of the last reload. This lock is held while the files are read, and is taken before the lock
    /// on `value`.
    seen: Mutex<Seen>,
    value: Mutex<Arc<T>>,
    /// Held by the task that repeats a failed reload.
    retrying: Arc<tokio::sync::Mutex<()>>,
}

struct Seen {
    /// SHA-256 digests of the files from which the current value was loaded.
    digests: Vec<Option<[u8; 32]>>,
    reporter: Reporter,
}

fn digests(paths: &[PathBuf]) -> Vec<Option<[u8; 32]>> {
    paths.iter().map(|path| std::fs::read(path).ok().map(|bytes| Sha256::digest(bytes).into())).collect()
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Loads the value. `load` runs again when the content of one of `paths` has changed.
    ///
    /// # Errors
    /// Returns the error of `load`.
    pub fn new(
        paths: Vec<PathBuf>,
        load: impl Fn() -> io::Result<T> + Send + Sync + 'static,
    ) -> io::Result<Arc<Self>> {
        // ORDER: hash the files before loading them, here and in `reload`, so that a change in between is
        // noticed by the next check.
        let seen = Mutex::new(Seen { digests: digests(&paths), reporter: Reporter::default() });
        let value = Mutex::new(Arc::new(load()?));
        Ok(Arc::new(Self { paths, load: Box::new(load), seen, value, retrying: Arc::default() }))
    }

    /// Returns the current value without checking the files.
    pub fn get(&self) -> Arc<T> {
        self.value.lock().clone()
    }

    /// Reloads the value if the files have changed, and returns it.
    pub async fn fresh(self: &Arc<Self>) -> Arc<T> {
        if !self.clone().is_valid_after_reload().await
            && let Ok(turn) = self.retrying.clone().try_lock_owned()
        {
            // A client asks only when it connects, but the warning must end when the files are corrected.
            let this = Arc::downgrade(self);
            tokio::spawn(async move {
                let _turn = turn;
                loop {
                    next_check().await;
                    let Some(this) = this.upgrade() else { break };
                    if this.is_valid_after_reload().await {
                        break;
                    }
                }
            });
        }
        self.get()
    }

    async fn is_valid_after_reload(self: Arc<Self>) -> bool {
        // The task fails only when the runtime is shutting down.
        tokio::task::spawn_blocking(move || self.reload()).await.unwrap_or(true)
    }

    /// Reloads the value if the files have changed. Returns whether the files are valid.
    fn reload(&self) -> bool {
        let mut seen = self.seen.lock();
        let digests = digests(&self.paths);
        if digests == seen.digests {
            seen.reporter.report([]);
            return true;
        }

        match (self.load)() {
            Ok(value) => {
                *self.value.lock() = Arc::new(value);
                seen.digests = digests;
                seen.reporter.report([]);
                tracing::info!(files = ?self.paths, "reloaded changed credential files");
                true
            }
            Err(error) => {
                let cause = format!(
                    "cannot reload a changed credential file, so the last valid version holds: {error}"
                );
                let action = "correct the file: the process would not start with it";
                seen.reporter.report([Condition::new("reload", Severity::Warning, cause, action)]);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_warning_of_a_failed_reload_ends_without_another_call() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_owned();
        let load =
            move || std::fs::read(&path)?.is_empty().then_some(()).ok_or(io::Error::other("not empty"));
        let reloaded = Reloaded::new(vec![file.path().to_owned()], load).unwrap();
        let warns =
            || nokv_db::internal::conditions::of_process().iter().any(|one| one.cause.ends_with("not empty"));
        std::fs::write(&file, "junk").unwrap();
        reloaded.fresh().await;
        assert!(warns());
        std::fs::write(&file, "").unwrap();
        drop(reloaded.retrying.lock().await);
        assert!(!warns());
    }
}
