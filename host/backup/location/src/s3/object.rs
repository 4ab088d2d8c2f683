//! An open S3 object: either read in windows, or written in the parts of a multipart upload.
//!
//! A reader holds at most [`WINDOWS`] windows, and a writer one part besides those of its [`Upload`].

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use nokv_core::vfs::{IoResult, Vfs, VfsFile, VfsMap};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore};
use parking_lot::Mutex;

use super::cause::{Cause, is_range_unsatisfiable};
use super::upload::Upload;
use super::{Bucket, TEMPORARY, UNSUPPORTED};

/// Opening an object reads this much. Files that are replaced while they may be read are smaller, so that one
/// request returns all of one version.
const FIRST_WINDOW_BYTES: u64 = 256 << 10;
const WINDOW_BYTES: u64 = 4 << 20;
/// A table is read in two places: its data, and its index at the end.
const WINDOWS: usize = 2;
const PART_BYTES: usize = 8 << 20;

/// An object that is being read or written.
pub struct Object {
    bucket: Bucket,
    path: String,
    key: Path,
    state: Mutex<(u64, State)>,
}

enum State {
    /// `windows` holds offsets and bytes, the most recently used first.
    Reading { e_tag: Option<String>, windows: VecDeque<(u64, Bytes)> },
    /// `buffer` holds what has not been sent. The upload begins when it exceeds one part.
    Writing { buffer: Vec<u8>, upload: Option<Upload> },
    /// The object was synced, or writing it failed.
    Closed,
}

impl Object {
    fn new(bucket: &Bucket, path: &str, size: u64, state: State) -> IoResult<Self> {
        let state = Mutex::new((size, state));
        Ok(Self { bucket: bucket.clone(), path: path.to_owned(), key: bucket.key(path)?, state })
    }

    pub(super) fn create(bucket: &Bucket, path: &str) -> IoResult<Self> {
        Self::new(bucket, path, 0, State::Writing { buffer: Vec::new(), upload: None })
    }

    pub(super) fn open(bucket: &Bucket, path: &str) -> IoResult<Self> {
        let key = bucket.key(path)?;
        let options = GetOptions::new().with_range(Some(0..FIRST_WINDOW_BYTES));
        let found = bucket.read(&key, || async {
            let found = match bucket.0.clients.store.get_opts(&key, options.clone()).await {
                // An empty object satisfies no range.
                Err(error) if is_range_unsatisfiable(&error) => return Ok(None),
                found => found?,
            };
            let meta = found.meta.clone();
            found.bytes().await.map(|first| Some((meta, first)))
        });
        let (size, e_tag, first) = match found.map_err(|cause| bucket.fail(cause))? {
            Some((meta, first)) => (meta.size, meta.e_tag, first),
            None => (bucket.size(path)?, None, Bytes::new()),
        };
        Self::new(bucket, path, size, State::Reading { e_tag, windows: [(0, first)].into() })
    }

    /// Fails if the object no longer has the ETag `opened`. Stores disagree on the form of `If-Match`.
    fn read_window(&self, range: Range<u64>, opened: Option<&str>) -> IoResult<Bytes> {
        let options = GetOptions::new().with_range(Some(range));
        let read = self.bucket.read(&self.key, || async {
            let found = self.bucket.0.clients.store.get_opts(&self.key, options.clone()).await?;
            Ok((found.meta.e_tag.clone(), found.bytes().await?))
        });
        let (e_tag, bytes) = read.map_err(|cause| self.bucket.fail(cause))?;
        if opened.is_some() && e_tag.as_deref() != opened {
            return Err(self.bucket.fail(Cause::replaced()));
        }
        Ok(bytes)
    }

    fn append(&self, state: &mut State, mut bytes: &[u8]) -> IoResult<()> {
        let State::Writing { buffer, upload } = state else { return Err(UNSUPPORTED) };
        while buffer.len() + bytes.len() > PART_BYTES && !self.path.ends_with(TEMPORARY) {
            let (fill, rest) = bytes.split_at(PART_BYTES - buffer.len());
            buffer.extend_from_slice(fill);
            bytes = rest;
            let begun = upload.take().map_or_else(|| Upload::begin(&self.bucket, &self.key), Ok)?;
            upload.insert(begun).send(std::mem::take(buffer))?;
        }
        buffer.extend_from_slice(bytes);
        Ok(())
    }
}

impl VfsFile for Object {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> IoResult<usize> {
        let (size, State::Reading { e_tag, windows }) = &mut *self.state.lock() else {
            return Err(UNSUPPORTED);
        };

        let mut done = 0;
        while done < buf.len() && offset.saturating_add(done as u64) < *size {
            let at = offset + done as u64;
            let held =
                windows.iter().position(|(start, bytes)| (*start..start + bytes.len() as u64).contains(&at));
            let (start, bytes) = match held.and_then(|index| windows.remove(index)) {
                Some(window) => window,
                None => {
                    (at, self.read_window(at..at.saturating_add(WINDOW_BYTES).min(*size), e_tag.as_deref())?)
                }
            };

            let rest = &bytes[(at - start) as usize..];
            let count = rest.len().min(buf.len() - done);
            if count == 0 {
                break;
            }
            buf[done..done + count].copy_from_slice(&rest[..count]);
            done += count;

            windows.push_front((start, bytes));
            windows.truncate(WINDOWS);
        }
        Ok(done)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> IoResult<()> {
        let (size, state) = &mut *self.state.lock();
        if offset != *size {
            return Err(UNSUPPORTED);
        }
        *size += bytes.len() as u64;
        self.append(state, bytes).inspect_err(|_| *state = State::Closed)
    }

    fn set_len(&self, _: u64) -> IoResult<()> {
        Err(UNSUPPORTED)
    }

    fn allocate(&self, _: u64, _: u64) -> IoResult<()> {
        Err(UNSUPPORTED)
    }

    fn sync(&self) -> IoResult<()> {
        let state = std::mem::replace(&mut self.state.lock().1, State::Closed);
        match state {
            State::Writing { buffer, upload: None } => self.bucket.put(&self.path, buffer),
            State::Writing { buffer, upload: Some(mut upload) } => {
                upload.send(buffer)?;
                upload.complete(&self.path)
            }
            State::Reading { .. } | State::Closed => Err(UNSUPPORTED),
        }
    }

    fn size(&self) -> IoResult<u64> {
        Ok(self.state.lock().0)
    }

    fn map(&self, _: u64) -> IoResult<Box<dyn VfsMap>> {
        Err(UNSUPPORTED)
    }
}
