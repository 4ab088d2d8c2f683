//! An S3 bucket as a [`Vfs`], for files that are written once from start to end. Paths are `s3://` addresses.
//!
//! 1. A new file appears, whole and durable, when it is synced. A small one replaces an object of the same
//!    name.
//! 2. A file named `*.tmp` stays in this process's memory until it is renamed, so an atomic replacement is
//!    one request. No other file can be renamed.
//! 3. A lock held by a dead process could never be told from a live one, so the latest caller gets the lock.
//!    Before each attempt at a change in or below the lock's directory, the holder checks that it still is
//!    the holder.
//! 4. A request can still arrive long after that check. So each write is conditional on the version that it
//!    replaces, and fails if the next holder has written that object. A multipart upload replaces nothing.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use nokv_core::vfs::{Capabilities, DirEntry, IoError, IoErrorKind, IoResult, OpenMode, Vfs};
use nokv_db::Error;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload, UpdateVersion};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};

use crate::error::{LocationError, Result};

mod cause;
mod config;
mod object;
mod retry;
mod upload;
mod upload_timeout;

use cause::Cause;
use config::Clients;
pub(crate) use object::Object;

const TEMPORARY: &str = ".tmp";
const UNSUPPORTED: IoError = IoError::new(IoErrorKind::Unsupported);
/// A conditional write is repeated if it meets an existing object, a late write, or its own earlier attempt.
const CONFLICTS_MAX: usize = 8;

#[derive(Clone)]
pub struct Bucket(Arc<Shared>);

struct Shared {
    clients: Clients,
    runtime: Runtime,
    /// `s3://BUCKET`.
    root: String,
    /// The synced `*.tmp` files, by path.
    temporary: Mutex<HashMap<String, Vec<u8>>>,
    /// For each locked directory: the lock object, and the content that this process gave it.
    locks: Mutex<HashMap<String, (Path, String)>>,
    /// The object that was put last, and its version.
    last_put: Mutex<Option<(Path, UpdateVersion)>>,
    /// The cause of the last failed request, which an [`IoError`] cannot hold.
    last_error: Mutex<Option<Cause>>,
}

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

fn dir_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

impl Bucket {
    /// Prepares access to the bucket of `address`, as the environment says. Sends no request.
    pub(super) fn connect(address: &str) -> Result<Self> {
        let rest = address.strip_prefix(crate::S3).unwrap_or_default();
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name =
            !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
        if !is_name || prefix.starts_with('/') || Path::parse(prefix).is_err() {
            return Err(LocationError::new("this is not an S3 address", address, "write s3://BUCKET/PREFIX"));
        }
        let clients = config::clients(name, address)?;
        // A worker thread sends the parts of an upload while the caller produces the next ones.
        let runtime =
            Builder::new_multi_thread().worker_threads(1).thread_name("nokv-s3").enable_all().build();
        let runtime = runtime.map_err(|error| LocationError::new(error.to_string(), address, "try again"))?;
        Ok(Self(Arc::new(Shared {
            clients,
            runtime,
            root: format!("{}{name}", crate::S3),
            temporary: Mutex::default(),
            locks: Mutex::default(),
            last_put: Mutex::default(),
            last_error: Mutex::default(),
        })))
    }

    pub(super) fn explain(&self, error: &Error) -> Option<LocationError> {
        let Error::Io { op, file, source } = error else { return None };
        if source.kind == IoErrorKind::WouldBlock {
            let next = "run only one such command for an address at a time";
            return Some(LocationError::new(
                "a later command has taken over this address",
                dir_of(file),
                next,
            ));
        }
        let cause = self.0.last_error.lock().clone().filter(|last| IoError::new(last.kind) == *source)?;
        let what = format!("cannot {op} ({})", cause.what);
        Some(LocationError::new(what, file.strip_suffix(TEMPORARY).unwrap_or(file), cause.next))
    }

    fn key(&self, path: &str) -> IoResult<Path> {
        let key = path.strip_prefix(&self.0.root).and_then(|key| Path::parse(key).ok());
        key.ok_or(IoError::new(IoErrorKind::InvalidInput))
    }

    /// Keeps `cause` for [`Self::explain`].
    fn fail(&self, cause: Cause) -> IoError {
        let error = IoError::new(cause.kind);
        *self.0.last_error.lock() = Some(cause);
        error
    }

    /// Runs a request, including its retries.
    fn request<T, F>(&self, request: impl Fn() -> F) -> IoResult<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        self.0.runtime.block_on(self.0.clients.retry.run(request)).map_err(|cause| self.fail(cause))
    }

    /// Fails if another process has taken this one's lock on the nearest locked directory above `path`.
    fn check_lock(&self, path: &str) -> IoResult<()> {
        let mut dirs = path.rmatch_indices('/').map(|(end, _)| &path[..end]);
        let Some((key, own)) = dirs.find_map(|dir| self.0.locks.lock().get(dir).cloned()) else {
            return Ok(());
        };
        let found = self.request(|| self.0.clients.store.get_range(&key, 0..own.len() as u64))?;
        if found == own.as_bytes() { Ok(()) } else { Err(IoError::new(IoErrorKind::WouldBlock)) }
    }

    /// Runs a request that changes `path`. Checks the lock before each attempt.
    fn change<T, F>(&self, path: &str, request: impl Fn() -> F) -> IoResult<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let retry = &self.0.clients.retry;
        let mut backoff = retry.backoff();
        loop {
            self.check_lock(path)?;
            match self.0.runtime.block_on(retry.once(request())) {
                Ok(value) => return Ok(value),
                Err(cause) => std::thread::sleep(backoff.after(cause).map_err(|cause| self.fail(cause))?),
            }
        }
    }

    fn put(&self, path: &str, bytes: Vec<u8>) -> IoResult<()> {
        if path.ends_with(TEMPORARY) {
            self.0.temporary.lock().insert(path.to_owned(), bytes);
            return Ok(());
        }
        let key = self.key(path)?;
        let bytes = PutPayload::from(bytes);
        let clients = &self.0.clients;
        let mut replaced =
            self.0.last_put.lock().take().filter(|(last, _)| *last == key).map(|(_, version)| version);
        for _ in 0..CONFLICTS_MAX {
            let mode = match replaced.take() {
                _ if !clients.is_conditional => PutMode::Overwrite,
                version => version.map_or(PutMode::Create, PutMode::Update),
            };
            let put = || clients.uploading.put_opts(&key, bytes.clone(), mode.clone().into());
            match self.change(path, || clients.upload_timeout.upload(bytes.content_length(), put())) {
                Err(error) if error.kind == IoErrorKind::AlreadyExists => {}
                put => {
                    *self.0.last_put.lock() = Some((key.clone(), put?.into()));
                    // The next holder may have missed this write, and removed the files that it refers to.
                    return self.check_lock(path);
                }
            }
            replaced = match self.request(|| clients.store.head(&key)) {
                Err(error) if error.kind == IoErrorKind::NotFound => None,
                found => {
                    found.map(|meta| Some(UpdateVersion { e_tag: meta.e_tag, version: meta.version }))?
                }
            };
        }
        Err(IoError::new(IoErrorKind::AlreadyExists))
    }
}

impl Vfs for Bucket {
    type File = Object;
    type Lock = Lock;

    fn capabilities(&self) -> Capabilities {
        Capabilities { maps: false, atomic_rename: true, directory_sync: false, hard_links: false }
    }

    fn create(&self, path: &str) -> IoResult<Object> {
        Object::create(self, path)
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoResult<Object> {
        if mode == OpenMode::Read { Object::open(self, path) } else { Err(UNSUPPORTED) }
    }

    /// Does nothing: a directory is only the common prefix of its files.
    fn create_dir_all(&self, _: &str) -> IoResult<()> {
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> IoResult<()> {
        let bytes = self.0.temporary.lock().remove(from).ok_or(UNSUPPORTED)?;
        self.put(to, bytes)
    }

    fn rename_noreplace(&self, _: &str, _: &str) -> IoResult<()> {
        Err(UNSUPPORTED)
    }

    fn link(&self, _: &str, _: &str) -> IoResult<()> {
        Err(UNSUPPORTED)
    }

    fn unlink(&self, path: &str) -> IoResult<()> {
        if path.ends_with(TEMPORARY) {
            self.0.temporary.lock().remove(path);
            return Ok(());
        }
        let key = self.key(path)?;
        self.change(path, || self.0.clients.store.delete(&key))
    }

    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        let own = self.key(dir)?;
        let found = self.request(|| self.0.clients.store.list_with_delimiter(Some(&own)))?;
        let entry = |path: &Path, size, is_dir| {
            Some(DirEntry { name: path.filename()?.to_owned(), size, is_dir, links: 1 })
        };
        // Some tools create an empty object that stands for the directory itself.
        let files = found.objects.iter().filter(|object| object.location != own);
        let files = files.filter_map(|object| entry(&object.location, object.size, false));
        Ok(files.chain(found.common_prefixes.iter().filter_map(|path| entry(path, 0, true))).collect())
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        let key = self.key(path)?;
        Ok(self.request(|| self.0.clients.store.head(&key))?.size)
    }

    fn sync_dir(&self, _: &str) -> IoResult<()> {
        Ok(())
    }

    fn lock(&self, path: &str) -> IoResult<Lock> {
        let key = self.key(path)?;
        let dir = dir_of(path).to_owned();
        let own = format!("{:016x}\n", RandomState::new().hash_one(path));
        self.request(|| self.0.clients.store.put(&key, own.clone().into()))?;
        self.0.locks.lock().insert(dir.clone(), (key, own));
        Ok(Lock { bucket: self.clone(), dir })
    }

    fn free_space(&self, _: &str) -> IoResult<u64> {
        Ok(u64::MAX)
    }
}
