//! Joins the Redis server's [chunked strings](chunked) for readers of the default column family. The head and
//! its chunks are read at one timestamp.

use nokv_formats::redis::value::StoredValue;
use nokv_formats::redis::{chunked, collection_prefix};
use nokv_proto::v1::Value;
use nokv_proto::{Bytes, attached};

use crate::cluster::{Cluster, Span};
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::space::{after_prefix, default_key, front};

/// The location of a chunked string.
#[derive(Debug)]
pub struct Chunks {
    /// The length of the whole string, or `None` if the head is corrupt.
    len: Option<u64>,
    /// The key range of the chunks. Each chunk's key is the start of this range, followed by the chunk's own
    /// suffix.
    pub span: Span,
}

fn corrupt<E>(_: E) -> ClusterError {
    ClusterError::Invalid("a chunked string of the Redis server has an invalid length or chunk".to_owned())
}

impl Chunks {
    /// Returns `None` unless `key` is in the default column family and `value` is the head of a chunked
    /// string.
    pub fn of(key: &[u8], value: &Value) -> Option<Self> {
        if value.meta as u8 & !attached::HOMED_KIND != chunked::KIND as u8 {
            return None;
        }
        let (kind, head) = attached::without_home(key, value.meta as u8, &value.value)?;
        let StoredValue::ChunkedString { rows, len } = StoredValue::collection(kind, head)? else {
            return None;
        };
        let name = default_key(key)?;
        let prefix = collection_prefix(0, rows.collection);
        let Some((home, _)) = attached::split_home(&value.value) else {
            return Some(Self { len, span: front::ELEMENTS.span(&prefix, b"", None) });
        };
        let owner = [&key[..1], home.unwrap_or(name)].concat();
        let start = Bytes::from(attached::key(&owner, attached::ELEMENT, &prefix));
        let end = after_prefix(&start);
        Some(Self { len, span: Span { start, end, with_attached: true, ..Span::default() } })
    }

    /// Returns a zero-filled buffer of the string's length, for [`Chunks::copy`] to fill.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the head is corrupt.
    pub fn zeroed(&self) -> Result<Vec<u8>> {
        chunked::zeroed(self.len).map_err(corrupt)
    }

    /// Copies a row of [`Chunks::span`] to its position in `string`.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the row is corrupt.
    pub fn copy(&self, string: &mut [u8], key: &[u8], chunk: &[u8]) -> Result<()> {
        chunked::copy_chunk(string, key.get(self.span.start.len()..).unwrap_or_default(), chunk)
            .map_err(corrupt)
    }
}

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// Replaces the head of a chunked string, which was read at the timestamp `at`, by the string. Returns
    /// any other value unchanged.
    ///
    /// # Errors
    /// As [`Cluster::scan`]; [`ClusterError::Invalid`] if the string is corrupt.
    pub async fn joined(&self, at: u64, key: &[u8], value: Value) -> Result<Value> {
        let Some(chunks) = Chunks::of(key, &value) else { return Ok(value) };
        let mut string = chunks.zeroed()?;
        let mut rest = Some(chunks.span.clone());
        while let Some(span) = rest {
            let page = self.scan(at, &span, 0).await?;
            for pair in page.pairs {
                chunks.copy(&mut string, &pair.key, &pair.value.unwrap_or_default().value)?;
            }
            rest = page.rest;
        }
        Ok(Value { value: string.into(), meta: 0, ..value })
    }

    /// Reads `key` at the timestamp `at`, or its latest value if that is 0, and joins a chunked string.
    ///
    /// # Errors
    /// As [`Cluster::joined`].
    pub async fn get_joined(&self, mut at: u64, key: &Bytes) -> Result<Option<Value>> {
        if at == 0 {
            let found = self.get(key.clone()).await?;
            if found.as_ref().is_none_or(|found| Chunks::of(key, found).is_none()) {
                return Ok(found);
            }
            at = self.timestamps(1).await?;
        }
        let found = self.get_many_at(at, std::slice::from_ref(key)).await?.pop().flatten();
        let Some(found) = found else { return Ok(None) };
        self.joined(at, key, found).await.map(Some)
    }
}
