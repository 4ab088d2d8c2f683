//! Joins the Redis server's [chunked strings](chunked) for readers of the default column family. The head and
//! its chunks are read at one timestamp.

use nokv_formats::redis::value::StoredValue;
use nokv_formats::redis::{chunked, collection_prefix};
use nokv_proto::v1::Value;
use nokv_proto::{Bytes, attached};

use crate::cluster::{Cluster, Page, Span};
use crate::error::{ClusterError, Result};
use crate::net::Net;
use crate::space::{after_prefix, default_key, front};

/// A page of a scan ends once its joined strings have this size.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The location of a chunked string.
#[derive(Debug)]
pub struct Chunks {
    /// The length of the whole string, or `None` if the head is corrupt.
    len: Option<u64>,
    /// The string has at least this many chunks.
    stored: u32,
    /// The key range of the chunks. Each chunk's key is the start of this range, followed by the chunk's own
    /// suffix.
    pub span: Span,
}

fn corrupt<E>(_: E) -> ClusterError {
    ClusterError::Invalid(
        "a chunked string of the Redis server has an invalid length, or a chunk is invalid or missing"
            .to_owned(),
    )
}

impl Chunks {
    /// Returns `None` unless `key` is in the default column family and `value` is the head of a chunked
    /// string.
    pub fn of(key: &[u8], value: &Value) -> Option<Self> {
        if value.meta as u8 & !attached::HOMED_KIND != chunked::KIND as u8 {
            return None;
        }
        let (kind, head) = attached::without_home(key, value.meta as u8, &value.value)?;
        let StoredValue::ChunkedString { rows, len, stored } = StoredValue::collection(kind, head)? else {
            return None;
        };
        let name = default_key(key)?;
        let prefix = collection_prefix(0, rows.collection);
        let Some((home, _)) = attached::split_home(&value.value) else {
            return Some(Self { len, stored, span: front::ELEMENTS.span(&prefix, b"", None) });
        };
        let owner = [&key[..1], home.unwrap_or(name)].concat();
        let start = Bytes::from(attached::key(&owner, attached::ELEMENT, &prefix));
        let end = after_prefix(&start);
        Some(Self { len, stored, span: Span { start, end, with_attached: true, ..Span::default() } })
    }

    /// Returns the length of the string; 0 if the head is corrupt.
    pub(crate) fn string_bytes(&self) -> usize {
        self.len.map_or(0, |len| usize::try_from(len).unwrap_or(usize::MAX))
    }

    /// Returns whether any of the values of `keys` is a head.
    pub(crate) fn are_among(keys: &[Bytes], values: &[Option<Value>]) -> bool {
        keys.iter()
            .zip(values)
            .any(|(key, value)| value.as_ref().is_some_and(|value| Self::of(key, value).is_some()))
    }

    /// Begins to join the string.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the head is corrupt.
    pub fn joiner(&self) -> Result<Joiner> {
        let string = chunked::Joiner::new(self.len, self.stored).map_err(corrupt)?;
        Ok(Joiner { string, prefix_len: self.span.start.len() })
    }
}

/// Joins the rows of [`Chunks::span`].
#[derive(Debug)]
pub struct Joiner {
    string: chunked::Joiner,
    prefix_len: usize,
}

impl Joiner {
    /// Copies a row to its position in the string.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the row is corrupt.
    pub fn add(&mut self, key: &[u8], chunk: &[u8]) -> Result<()> {
        self.string.add(key.get(self.prefix_len..).unwrap_or_default(), chunk).map_err(corrupt)
    }

    /// Returns the string.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if a chunk is missing.
    pub fn finish(self) -> Result<Bytes> {
        self.string.finish().map(Bytes::from).map_err(corrupt)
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
        let mut string = chunks.joiner()?;
        let mut rest = Some(chunks.span.clone());
        while let Some(span) = rest {
            let page = self.scan_stored(at, &span, 0).await?;
            for pair in page.pairs {
                string.add(&pair.key, &pair.value.unwrap_or_default().value)?;
            }
            rest = page.rest;
        }
        Ok(Value { value: string.finish()?, meta: 0, ..value })
    }

    /// Joins the strings among the values of `keys`, which were read at `at`.
    pub(crate) async fn join_values(
        &self,
        at: u64,
        keys: &[Bytes],
        mut values: Vec<Option<Value>>,
    ) -> Result<Vec<Option<Value>>> {
        for (key, value) in keys.iter().zip(&mut values) {
            if let Some(stored) = value.take() {
                *value = Some(self.joined(at, key, stored).await?);
            }
        }
        Ok(values)
    }

    /// Joins the strings of a page of `span`. The page may become shorter.
    pub(crate) async fn join_page(&self, span: &Span, mut page: Page) -> Result<Page> {
        let mut bytes = 0;
        for at in 0..page.pairs.len() {
            let key = page.pairs[at].key.clone();
            if bytes >= PAGE_BYTES_MAX {
                page.rest = span.beyond(if span.reverse { page.pairs[at - 1].key.clone() } else { key });
                page.pairs.truncate(at);
                break;
            }
            if let Some(head) = page.pairs[at].value.take_if(|value| Chunks::of(&key, value).is_some()) {
                let string = Box::pin(self.joined(page.at, &key, head)).await?;
                bytes += string.value.len();
                page.pairs[at].value = Some(string);
            }
        }
        Ok(page)
    }
}
