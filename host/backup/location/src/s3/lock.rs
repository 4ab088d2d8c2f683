//! The lock on a directory of a bucket: an object with a random token.
//!
//! 1. A lock held by a dead process could never be told from a live one, so the latest caller gets the lock.
//!    Before each attempt at a change in or below the lock's directory, the holder checks that it still is
//!    the holder.
//! 2. A full bucket refuses the token, but must be pruned. So before the caller deletes its first file, it
//!    deletes the lock object, which stops the last holder as well. It stores its token before it writes any.
//! 3. Several processes can take an absent object for their lock, and a token can come and go. So such a lock
//!    is watched, and is lost for good after a foreign token or a gap in the watch.
//!
//! | step on a full bucket | state after a crash following this step |
//! |---|---|
//! | a. read the last holder's token | unchanged |
//! | b. delete the lock object, if it still has that token | nobody has the lock; the next caller takes it |
//! | c. delete files | as after b |
//! | d. store the token | as for any dead holder |

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use nokv_core::vfs::IoErrorKind::{AlreadyExists, NoSpace, NotFound};
use nokv_core::vfs::IoResult;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use parking_lot::Mutex;

use super::cause::Cause;
use super::{Bucket, Requested, dir_of};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long an absent lock object may go unchecked.
pub(super) const UNCHECKED_MAX: Duration = Duration::from_secs(8);

/// The lock on an address in a bucket.
pub struct Lock {
    bucket: Bucket,
    dir: String,
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.bucket.0.locks.lock().remove(&self.dir);
    }
}

/// A lock that this process has taken.
pub(super) struct Held {
    key: Path,
    token: String,
    /// Locked during the requests that may change it.
    pub(super) state: Mutex<State>,
}

pub(super) enum State {
    Stored,
    /// The bucket is full, and the object has this token of the last holder.
    Foreign(Bytes),
    /// The bucket is full, and there was no object at that time.
    Absent(Instant),
    Lost,
}

impl Bucket {
    pub(super) fn take_lock(&self, path: &str) -> IoResult<Lock> {
        let token = format!("{:016x}\n", RandomState::new().hash_one(path));
        let held = Arc::new(Held { key: self.key(path)?, token, state: Mutex::new(State::Stored) });
        match self.store_token(&held) {
            Err(cause) if cause.kind == NoSpace => {
                let began = Instant::now();
                let found = self.read_token(&held).map_err(|cause| self.fail(cause))?;
                *held.state.lock() = found.map_or(State::Absent(began), State::Foreign);
                self.watch(Arc::downgrade(&held));
            }
            stored => stored.map_err(|cause| self.fail(cause))?,
        }

        let dir = dir_of(path).to_owned();
        self.0.locks.lock().insert(dir.clone(), held);
        Ok(Lock { bucket: self.clone(), dir })
    }

    /// Also warns of a store without conditional writes, before any file depends on them.
    fn store_token(&self, held: &Held) -> Requested<()> {
        let client = self.0.clients.uploader_of(held.token.as_bytes())?;
        let put = |mode: PutMode| {
            self.request(|| client.put_opts(&held.key, held.token.clone().into(), mode.clone().into()))
        };
        put(PutMode::Overwrite)?;
        if !self.0.conditions.are_used() {
            return Ok(());
        }

        // The object exists now. A store that ignores the condition only takes the lock once more.
        match put(PutMode::Create) {
            Ok(_) => self.0.conditions.warn_of_ignored(),
            Err(cause) if cause.is_unsupported => self.0.conditions.warn_of_refused(),
            Err(cause) if matches!(cause.kind, AlreadyExists | NoSpace) => {}
            Err(cause) => return Err(cause),
        }
        Ok(())
    }

    fn read_token(&self, held: &Held) -> Requested<Option<Bytes>> {
        match self.read(&held.key, || async { self.0.clients.store.get(&held.key).await?.bytes().await }) {
            Err(cause) if cause.kind == NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// Checks an unstored lock until it is stored, lost or dropped, so that it outlasts a slow listing.
    fn watch(&self, held: Weak<Held>) {
        let bucket = self.clone();
        let watch = move || {
            loop {
                std::thread::sleep(WATCH_INTERVAL);
                let Some(held) = held.upgrade() else { return };
                let mut state = held.state.lock();
                if matches!(*state, State::Stored | State::Lost) {
                    return;
                }
                // The next change finds the lock lost or expired.
                let _ = bucket.check_unstored(&held, &mut state);
            }
        };
        if let Err(error) = std::thread::Builder::new().name("nokv-s3-lock".to_owned()).spawn(watch) {
            tracing::warn!(%error, "the lock of a full bucket is not watched, and may expire");
        }
    }

    /// The lock of the nearest locked directory above `path`.
    fn lock_above(&self, path: &str) -> Option<Arc<Held>> {
        let locks = self.0.locks.lock();
        path.rmatch_indices('/').find_map(|(end, _)| locks.get(&path[..end]).cloned())
    }

    /// Fails if another process has taken this one's lock on the nearest locked directory above `path`.
    pub(super) fn check_lock(&self, path: &str) -> Requested<()> {
        let Some(held) = self.lock_above(path) else { return Ok(()) };
        match &mut *held.state.lock() {
            State::Stored => {}
            state => return self.check_unstored(&held, state),
        }

        let Held { key, token, .. } = &*held;
        match self.read(key, || self.0.clients.store.get_range(key, 0..token.len() as u64)) {
            Ok(found) if found == token.as_bytes() => Ok(()),
            Err(cause) if cause.kind != NotFound => Err(cause),
            _ => Err(Cause::taken()),
        }
    }

    fn check_unstored(&self, held: &Held, state: &mut State) -> Requested<()> {
        let began = Instant::now();
        *state = match (&*state, self.read_token(held)?) {
            (State::Lost, _) => State::Lost,
            // The response to an attempt to store it was lost.
            (_, Some(found)) if found == held.token.as_bytes() => State::Stored,
            (State::Foreign(seen), Some(found)) if found == seen => State::Foreign(found),
            (State::Absent(checked), None) if checked.elapsed() < UNCHECKED_MAX => State::Absent(began),
            _ => State::Lost,
        };
        if matches!(state, State::Lost) { Err(Cause::taken()) } else { Ok(()) }
    }

    /// Step b. Call it before `path` is deleted.
    pub(super) fn stop_last_holder(&self, path: &str) -> Requested<()> {
        let Some(held) = self.lock_above(path) else { return Ok(()) };
        let mut state = held.state.lock();
        if !matches!(*state, State::Foreign(_)) {
            return Ok(());
        }
        self.check_unstored(&held, &mut state)?;

        let retry = &self.0.clients.retry;
        let mut backoff = retry.backoff();
        while matches!(*state, State::Foreign(_)) {
            let began = Instant::now();
            let deleted = self.0.runtime.block_on(retry.once(self.0.clients.store.delete(&held.key)));
            if let Err(cause) = self.ignore_missing(&held.key, deleted) {
                std::thread::sleep(backoff.after(cause)?);
                // The attempt may have taken effect, and another process may have stored its token since.
                if self.read_token(&held)?.is_some() {
                    self.check_unstored(&held, &mut state)?;
                    continue;
                }
            }
            *state = State::Absent(began);
        }
        Ok(())
    }

    /// Step d. Call it before `path` is written.
    pub(super) fn complete_lock(&self, path: &str) -> Requested<()> {
        let Some(held) = self.lock_above(path) else { return Ok(()) };
        let mut state = held.state.lock();
        if matches!(*state, State::Stored) {
            return Ok(());
        }

        // Another process may have found space first.
        self.check_unstored(&held, &mut state)?;
        self.store_token(&held)?;
        *state = State::Stored;
        Ok(())
    }
}
