//! An S3 bucket as a [`Vfs`], for files that are written once from start to end. Paths are `s3://` addresses.
//!
//! 1. A new file appears, whole and durable, when it is synced. A small one replaces an object of the same
//!    name.
//! 2. A file named `*.tmp` stays in this process's memory until it is renamed, so an atomic replacement is
//!    one request. No other file can be renamed.
//! 3. Only the holder of a directory's [lock] changes it. A multipart upload replaces nothing.
//!
//! These are all the requests that a backup sends:
//!
//! | request | relies on | does not rely on |
//! |---|---|---|
//! | `ListObjectsV2` | prefix, delimiter, continuation token | the size of a page |
//! | `GetObject`, `HeadObject` | one range; reading the last write | `If-Match`; 404 for a missing object |
//! | `PutObject` | `Content-MD5`; [conditions](put), unless they are disabled | `x-amz-checksum-*` |
//! | multipart upload | the same; equal parts; user metadata | the same |
//! | `DeleteObject` | | `DeleteObjects`; the status for a missing object |

use std::collections::HashMap;
use std::sync::Arc;

use nokv_core::vfs::{Capabilities, DirEntry, IoError, IoErrorKind, IoResult, OpenMode, Vfs};
use nokv_db::Error;
use object_store::ObjectStoreExt;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};

use crate::error::{LocationError, Result};

mod cause;
mod config;
mod http;
mod lock;
mod object;
mod put;
mod retry;
#[cfg(test)]
mod tests;
mod upload;

use cause::Cause;
use config::{Clients, Variables};
use lock::{Held, Lock};
pub(crate) use object::Object;
use put::Conditions;

const TEMPORARY: &str = ".tmp";
const UNSUPPORTED: IoError = IoError::new(IoErrorKind::Unsupported);

/// The outcome of a request after its retries.
type Requested<T> = std::result::Result<T, Cause>;

#[derive(Clone)]
pub struct Bucket(Arc<Shared>);

struct Shared {
    clients: Clients,
    runtime: Runtime,
    /// `s3://BUCKET`.
    root: String,
    /// The synced `*.tmp` files, by path.
    temporary: Mutex<HashMap<String, Vec<u8>>>,
    /// By the directory that each is for.
    locks: Mutex<HashMap<String, Arc<Held>>>,
    conditions: Conditions,
    /// The object that was put last, and its ETag.
    last_put: Mutex<Option<(Path, String)>>,
    /// The cause of the last failed request, which an [`IoError`] cannot hold.
    last_error: Mutex<Option<Cause>>,
}

fn dir_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

impl Bucket {
    /// Prepares access to the bucket of `address`, as the environment says. Sends no request.
    pub(super) fn connect(address: &str) -> Result<Self> {
        Self::connect_with(address, &Variables::of_process())
    }

    fn connect_with(address: &str, variables: &Variables) -> Result<Self> {
        let rest = address.strip_prefix(crate::S3).unwrap_or_default();
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name =
            !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
        if !is_name || prefix.starts_with('/') || Path::parse(prefix).is_err() {
            return Err(LocationError::new("this is not an S3 address", address, "write s3://BUCKET/PREFIX"));
        }
        let clients = Clients::new(name, address, variables)?;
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
            conditions: Conditions::new(variables.allow_conditions()),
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
        Some(LocationError::new(what, file.trim_suffix(TEMPORARY), cause.next))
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
    fn request<T, F>(&self, request: impl Fn() -> F) -> Requested<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        self.0.runtime.block_on(self.0.clients.retry.run(request))
    }

    /// Runs a request that reads `key`.
    fn read<T, F>(&self, key: &Path, request: impl Fn() -> F) -> Requested<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        self.request(request).map_err(|cause| self.reveal_missing(key, cause))
    }

    /// Runs a request that changes `path`. Checks the lock before each attempt.
    fn change<T, F>(&self, path: &str, request: impl Fn() -> F) -> Requested<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let retry = &self.0.clients.retry;
        let mut backoff = retry.backoff();
        loop {
            self.check_lock(path)?;
            match self.0.runtime.block_on(retry.once(request())) {
                Ok(value) => return Ok(value),
                Err(cause) => std::thread::sleep(backoff.after(cause)?),
            }
        }
    }

    /// Under a policy for one prefix, a store may deny access to a missing object. Only a listing tells that
    /// from a true denial, which must never pass for a lost file.
    fn reveal_missing(&self, key: &Path, cause: Cause) -> Cause {
        if !cause.is_denied_by_policy() {
            return cause;
        }
        match self.list_below(dir_of(key.as_ref())) {
            Ok(entries) if entries.iter().any(|entry| Some(&*entry.name) == key.filename()) => cause,
            Ok(_) => Cause::missing(),
            Err(of_listing) => of_listing,
        }
    }

    /// Some stores refuse to delete a missing object, as when the response to an earlier attempt was lost.
    fn ignore_missing(&self, key: &Path, deleted: Requested<()>) -> Requested<()> {
        match deleted.map_err(|cause| self.reveal_missing(key, cause)) {
            Err(cause) if cause.kind == IoErrorKind::NotFound => Ok(()),
            deleted => deleted,
        }
    }

    /// `dir` is a key. Each page has its own retries, so that an error does not restart a long listing.
    fn list_below(&self, dir: &str) -> Requested<Vec<DirEntry>> {
        let prefix = (!dir.is_empty()).then(|| format!("{dir}/"));
        let entry = |path: &Path, size, is_dir| {
            Some(DirEntry { name: path.filename()?.to_owned(), size, is_dir, links: 1 })
        };
        let mut options = PaginatedListOptions { delimiter: Some("/".into()), ..Default::default() };
        let mut entries = Vec::new();
        loop {
            let page =
                self.request(|| self.0.clients.store.list_paginated(prefix.as_deref(), options.clone()))?;
            // Some tools create an empty object that stands for the directory itself.
            let files = page.result.objects.iter().filter(|object| object.location.as_ref() != dir);
            entries.extend(files.filter_map(|object| entry(&object.location, object.size, false)));
            entries.extend(page.result.common_prefixes.iter().filter_map(|path| entry(path, 0, true)));

            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                break;
            }
        }

        // A directory can appear on several pages.
        entries.sort_by(|a, b| (a.is_dir, &a.name).cmp(&(b.is_dir, &b.name)));
        entries.dedup_by(|a, b| a.is_dir == b.is_dir && a.name == b.name);
        Ok(entries)
    }

    fn put(&self, path: &str, bytes: Vec<u8>) -> IoResult<()> {
        if path.ends_with(TEMPORARY) {
            self.0.temporary.lock().insert(path.to_owned(), bytes);
            return Ok(());
        }
        self.put_object(path, &self.key(path)?, bytes).map_err(|cause| self.fail(cause))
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
        self.stop_last_holder(path).map_err(|cause| self.fail(cause))?;
        let deleted = self.change(path, || self.0.clients.store.delete(&key));
        self.ignore_missing(&key, deleted).map_err(|cause| self.fail(cause))
    }

    fn list(&self, dir: &str) -> IoResult<Vec<DirEntry>> {
        self.list_below(self.key(dir)?.as_ref()).map_err(|cause| self.fail(cause))
    }

    fn size(&self, path: &str) -> IoResult<u64> {
        let key = self.key(path)?;
        let found = self.read(&key, || self.0.clients.store.head(&key));
        found.map(|meta| meta.size).map_err(|cause| self.fail(cause))
    }

    fn sync_dir(&self, _: &str) -> IoResult<()> {
        Ok(())
    }

    fn lock(&self, path: &str) -> IoResult<Lock> {
        self.take_lock(path)
    }

    /// Unknown, except that there is none while the bucket refuses the token of the lock above `dir`.
    fn free_space(&self, dir: &str) -> IoResult<u64> {
        match self.complete_lock(dir) {
            Ok(()) => Ok(u64::MAX),
            Err(cause) if cause.kind == IoErrorKind::NoSpace => Ok(0),
            Err(cause) => Err(self.fail(cause)),
        }
    }
}
