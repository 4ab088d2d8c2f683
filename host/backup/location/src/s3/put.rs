//! Writes an object in one request.
//!
//! A request can arrive long after the check of the lock. So each write is conditional on the version that it
//! replaces, and fails if the next holder has written that object. Only `AWS_CONDITIONAL_PUT=disabled`
//! gives that up: a write whose condition the store refuses fails.

use std::sync::atomic::{AtomicBool, Ordering};

use nokv_core::vfs::IoErrorKind::{AlreadyExists, NotFound};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload, UpdateVersion};

use super::Bucket;
use super::cause::Cause;

/// A conditional write is repeated if it meets an existing object, a late write, or its own earlier attempt.
const CONFLICTS_MAX: usize = 8;
/// A store has no `If-Match` if it refuses the current ETag twice in each of its two spellings.
const REFUSALS_MAX: usize = 4;

/// What is known of a store's conditional writes.
pub(super) struct Conditions {
    are_used: bool,
    /// Ceph sends an ETag in quotes, but some of its releases match it only without them.
    is_unquoted: AtomicBool,
    has_warned: AtomicBool,
}

impl Conditions {
    pub(super) fn new(are_used: bool) -> Self {
        Self { are_used, is_unquoted: false.into(), has_warned: false.into() }
    }

    pub(super) const fn are_used(&self) -> bool {
        self.are_used
    }

    pub(super) fn warn_of_ignored(&self) {
        self.warn_once(
            "this store ignores a condition of writes, so a delayed upload of a replaced command can overwrite \
             a newer file; run one backup command at a time for this address",
        );
    }

    pub(super) fn warn_of_refused(&self) {
        self.warn_once(
            "this store refuses conditional writes, so uploads will fail; set AWS_CONDITIONAL_PUT=disabled, and \
             run one backup command at a time for this address",
        );
    }

    fn warn_once(&self, text: &str) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!("{text}");
        }
    }

    /// `replaced` is the ETag of the object, if it exists.
    fn mode(&self, replaced: Option<&str>) -> PutMode {
        let Some(e_tag) = replaced else { return PutMode::Create };
        let e_tag = if self.is_unquoted.load(Ordering::Relaxed) { e_tag.trim_matches('"') } else { e_tag };
        PutMode::Update(UpdateVersion { e_tag: Some(e_tag.to_owned()), version: None })
    }
}

impl Bucket {
    /// `path` is the address of `key`.
    pub(super) fn put_object(&self, path: &str, key: &Path, bytes: Vec<u8>) -> Result<(), Cause> {
        self.complete_lock(path)?;
        let conditions = &self.0.conditions;
        let client = self.0.clients.uploader_of(&bytes)?;
        let bytes = PutPayload::from(bytes);
        let put =
            |mode: PutMode| self.change(path, || client.put_opts(key, bytes.clone(), mode.clone().into()));

        let last_put = self.0.last_put.lock().take();
        let mut replaced = last_put.filter(|(last, _)| last == key).map(|(_, e_tag)| e_tag);
        let mut conflicts = 0;
        let mut refusals = 0;
        let written = loop {
            if !conditions.are_used() {
                break put(PutMode::Overwrite)?;
            }
            let cause = match put(conditions.mode(replaced.as_deref())) {
                Ok(written) => break written,
                Err(cause) if cause.kind == AlreadyExists => cause,
                Err(cause) if cause.is_unsupported && replaced.is_some() => cause,
                Err(cause) if cause.is_unsupported => return Err(cause.of_refused_condition()),
                Err(cause) => return Err(cause),
            };

            // ORDER: the next attempt checks the lock after this read, so it cannot replace a version of the
            // next holder.
            let current = self.e_tag_of(key)?;
            if current.is_some() && current == replaced {
                refusals += 1;
                conditions.is_unquoted.fetch_xor(true, Ordering::Relaxed);
            } else {
                conflicts += 1;
            }
            if refusals == REFUSALS_MAX {
                return Err(cause.of_refused_condition());
            }
            if conflicts == CONFLICTS_MAX {
                return Err(cause);
            }
            replaced = current;
        };

        *self.0.last_put.lock() = written.e_tag.map(|e_tag| (key.clone(), e_tag));
        // The next holder may have missed this write, and removed the files that it refers to.
        self.check_lock(path)
    }

    /// `None` if the object does not exist.
    fn e_tag_of(&self, key: &Path) -> Result<Option<String>, Cause> {
        match self.read(key, || self.0.clients.store.head(key)) {
            Ok(meta) => Ok(Some(meta.e_tag.unwrap_or_default())),
            Err(cause) if cause.kind == NotFound => Ok(None),
            Err(cause) => Err(cause),
        }
    }
}
