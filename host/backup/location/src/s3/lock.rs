//! The lock on a directory of a bucket: an object with a random token. Earlier releases use the same form.
//!
//! 1. A lock held by a dead process could never be told from a live one, so the latest caller gets the lock.
//!    Before each attempt at a change in or below the lock's directory, the holder checks that it still is
//!    the holder.
//! 2. A full bucket refuses the token, but must be pruned. So the caller deletes the lock object, which stops
//!    the last holder as well. While that object is absent, the caller may delete files. It stores its token
//!    before it writes any.
//!
//! | step on a full bucket | state after a crash following this step |
//! |---|---|
//! | a. delete the lock object | nobody has the lock; the next caller takes it |
//! | b. delete files | as after a |
//! | c. store the token | as for any dead holder |

use std::hash::{BuildHasher, RandomState};

use nokv_core::vfs::IoErrorKind::{AlreadyExists, NoSpace, NotFound};
use nokv_core::vfs::IoResult;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};

use super::cause::Cause;
use super::{Bucket, dir_of};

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
#[derive(Clone)]
pub(super) struct Held {
    key: Path,
    token: String,
    /// False while the bucket has no space for the token.
    is_stored: bool,
}

impl Bucket {
    pub(super) fn take_lock(&self, path: &str) -> IoResult<Lock> {
        let token = format!("{:016x}\n", RandomState::new().hash_one(path));
        let mut held = Held { key: self.key(path)?, token, is_stored: true };
        let taken = match self.store_token(&held) {
            Err(cause) if cause.kind == NoSpace => {
                held.is_stored = false;
                let deleted = self.request(|| self.0.clients.store.delete(&held.key));
                self.ignore_missing(&held.key, deleted)
            }
            stored => stored,
        };
        taken.map_err(|cause| self.fail(cause))?;

        let dir = dir_of(path).to_owned();
        self.0.locks.lock().insert(dir.clone(), held);
        Ok(Lock { bucket: self.clone(), dir })
    }

    /// Also finds out whether the store has conditional writes, before any file depends on them.
    fn store_token(&self, held: &Held) -> Result<(), Cause> {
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
            Err(cause) if cause.kind == AlreadyExists => {}
            Err(cause) if !cause.is_unsupported => return Err(cause),
            _ => self.0.conditions.give_up(),
        }
        Ok(())
    }

    /// The nearest locked directory above `path`, and its lock.
    fn lock_above<'p>(&self, path: &'p str) -> Option<(&'p str, Held)> {
        let locks = self.0.locks.lock();
        let mut dirs = path.rmatch_indices('/').map(|(end, _)| &path[..end]);
        dirs.find_map(|dir| Some((dir, locks.get(dir)?.clone())))
    }

    /// Fails if another process has taken this one's lock on the nearest locked directory above `path`.
    pub(super) fn check_lock(&self, path: &str) -> Result<(), Cause> {
        let Some((_, Held { key, token, is_stored })) = self.lock_above(path) else { return Ok(()) };
        match self.read(&key, || self.0.clients.store.get_range(&key, 0..token.len() as u64)) {
            Ok(found) if found == token.as_bytes() => Ok(()),
            Ok(_) => Err(Cause::taken()),
            Err(cause) if cause.kind == NotFound && !is_stored => Ok(()),
            Err(cause) => Err(cause),
        }
    }

    /// Step c. Call it before `path` is written.
    pub(super) fn complete_lock(&self, path: &str) -> Result<(), Cause> {
        let Some((dir, held)) = self.lock_above(path).filter(|(_, held)| !held.is_stored) else {
            return Ok(());
        };
        // Another process may have found space first.
        self.check_lock(path)?;
        self.store_token(&held)?;
        if let Some(held) = self.0.locks.lock().get_mut(dir) {
            held.is_stored = true;
        }
        Ok(())
    }
}
