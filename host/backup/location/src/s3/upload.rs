//! A multipart upload. It holds at most [`PARTS_IN_FLIGHT`] parts, and is aborted if it is dropped
//! unfinished.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use nokv_core::vfs::{IoErrorKind, IoResult};
use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{Attribute, AttributeValue, Attributes, GetOptions, MultipartId, ObjectStore, PutPayload};
use tokio::task::JoinHandle;

use super::cause::Cause;
use super::{Bucket, Shared};

const PARTS_IN_FLIGHT: usize = 4;
/// How long a failed writer tries to make the server discard its parts.
const ABORT_TIMEOUT: Duration = Duration::from_secs(3);
const MARK: Attribute = Attribute::Metadata(Cow::Borrowed("nokv-upload"));

pub(super) struct Upload {
    bucket: Bucket,
    key: Path,
    id: MultipartId,
    /// A random value in the object's metadata, by which the upload recognizes its own result.
    mark: AttributeValue,
    sent: Vec<PartId>,
    in_flight: VecDeque<JoinHandle<Result<PartId, Cause>>>,
    is_complete: bool,
}

impl Upload {
    pub(super) fn begin(bucket: &Bucket, key: &Path) -> IoResult<Self> {
        let mark = AttributeValue::from(format!("{:016x}", RandomState::new().hash_one(key)));
        let metadata = Attributes::from_iter([(MARK, mark.clone())]);
        let id =
            bucket.request(|| bucket.0.clients.store.create_multipart_opts(key, metadata.clone().into()));
        let id = id.map_err(|cause| bucket.fail(cause))?;
        let bucket = bucket.clone();
        let key = key.clone();
        Ok(Self { bucket, key, id, mark, sent: Vec::new(), in_flight: VecDeque::new(), is_complete: false })
    }

    /// Starts to send the next part.
    pub(super) fn send(&mut self, part: Vec<u8>) -> IoResult<()> {
        self.wait_until_in_flight(PARTS_IN_FLIGHT - 1)?;
        let store = self.bucket.0.clients.uploader_of(&part).map_err(|cause| self.bucket.fail(cause))?;
        let key = self.key.clone();
        let id = self.id.clone();
        let index = self.sent.len() + self.in_flight.len();
        let retry = self.bucket.0.clients.retry.clone();
        let part = PutPayload::from(part);
        let request = async move { retry.run(|| store.put_part(&key, &id, index, part.clone())).await };
        self.in_flight.push_back(self.bucket.0.runtime.spawn(request));
        Ok(())
    }

    fn wait_until_in_flight(&mut self, parts: usize) -> IoResult<()> {
        while self.in_flight.len() > parts
            && let Some(oldest) = self.in_flight.pop_front()
        {
            let sent = self.bucket.0.runtime.block_on(oldest);
            let sent = sent.unwrap_or_else(|panic| Err(Cause::of(&object_store::Error::from(panic), true)));
            self.sent.push(sent.map_err(|cause| self.bucket.fail(cause))?);
        }
        Ok(())
    }

    /// Makes the object appear. `path` is its address.
    pub(super) fn complete(mut self, path: &str) -> IoResult<()> {
        self.wait_until_in_flight(0)?;
        let completed = self.bucket.complete_lock(path).and_then(|()| self.join_parts(path));
        // If the response to an attempt is lost, its retry fails although the object is there.
        self.is_complete = match &completed {
            Ok(()) => true,
            Err(cause) => self.has_appeared(cause.kind != IoErrorKind::Other),
        };
        let outcome = if self.is_complete { self.bucket.check_lock(path) } else { completed };
        outcome.map_err(|cause| self.bucket.fail(cause))
    }

    fn join_parts(&self, path: &str) -> Result<(), Cause> {
        let Shared { clients, conditions, .. } = &*self.bucket.0;
        let join = |client: &AmazonS3| {
            self.bucket
                .change(path, || client.complete_multipart(&self.key, &self.id, self.sent.clone()))
                .map(drop)
        };
        if !conditions.are_used() {
            return join(&clients.store);
        }
        match join(&clients.creator) {
            Err(cause) if cause.is_unsupported => Err(cause.of_refused_condition()),
            joined => joined,
        }
    }

    /// `may_retry` is false if the completion has used up the time for retries.
    fn has_appeared(&self, may_retry: bool) -> bool {
        let clients = &self.bucket.0.clients;
        let runtime = &self.bucket.0.runtime;
        let head = || clients.store.get_opts(&self.key, GetOptions { head: true, ..GetOptions::default() });
        let found = match may_retry {
            true => runtime.block_on(clients.retry.run(head)),
            false => runtime.block_on(clients.retry.once(head())),
        };
        // After an error, the caller reports that of the completion.
        found.is_ok_and(|object| object.attributes.get(&MARK) == Some(&self.mark))
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if !self.is_complete {
            for task in &self.in_flight {
                task.abort();
            }
            let clients = &self.bucket.0.clients;
            let abort = clients.retry.run(|| clients.store.abort_multipart(&self.key, &self.id));
            // The error that ended the upload has been reported. Parts that remain are invisible.
            let _ =
                self.bucket.0.runtime.block_on(async { tokio::time::timeout(ABORT_TIMEOUT, abort).await });
        }
    }
}
