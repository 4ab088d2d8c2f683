//! `Get` and `Scan`: the live rows of one snapshot, with chunked strings joined.
//!
//! ```text
//! page token := snapshot u64, key      big-endian; the key is the bound of the rest of the range
//! ```

use std::sync::Arc;

use nokv_proto::api::{GetRequest, GetResponse, Row, ScanRequest, ScanResponse};
use nokv_proto::tonic::Status;
use nokv_proto::v1::{Pair, Value};
use nokv_proto::{Bytes, api};

use super::catalog::Catalog;
use super::{
    Access, Call, Caller, Failure, KEYS_MAX, KvService, RESPONSE_BYTES_MAX, ROW_BYTES, Result, check_count,
    invalid,
};
use crate::chunked::Chunks;
use crate::cluster::Span;
use crate::cluster::commit::lock_resolver::Reader;
use crate::cluster::reads::point::is_visible;
use crate::net::Net;
use crate::space::{Space, USER_KEY_BYTES_MAX, redis_collection};

/// A page ends before the row that would take it past this size. gRPC clients accept 4 MiB by default.
const PAGE_BYTES: usize = 1 << 20;
/// The least number of rows to ask for if the first request has not filled a page.
const LATER_ROWS_MIN: usize = 256;

impl<N: Net> KvService<N> {
    /// Serves `Get`.
    ///
    /// # Errors
    /// The status for the client.
    pub async fn get(
        &self,
        request: &GetRequest,
        caller: Arc<dyn Caller>,
        ms: u64,
    ) -> std::result::Result<GetResponse, Status> {
        loop {
            match self.call(caller.clone(), ms).get(request).await {
                Err(Failure::OldCatalog) => {}
                result => return Ok(result?),
            }
        }
    }

    /// Serves `Scan`.
    ///
    /// # Errors
    /// The status for the client.
    pub async fn scan(
        &self,
        request: &ScanRequest,
        caller: Arc<dyn Caller>,
        ms: u64,
    ) -> std::result::Result<ScanResponse, Status> {
        loop {
            match self.call(caller.clone(), ms).scan(request).await {
                Err(Failure::OldCatalog) => {}
                result => return Ok(result?),
            }
        }
    }
}

fn too_much() -> Failure {
    let why = format!(
        "the response would exceed {} MiB: ask for fewer keys, or only for keys",
        RESPONSE_BYTES_MAX >> 20
    );
    Status::resource_exhausted(why).into()
}

/// Where a read takes place.
enum Source {
    /// The space, and the snapshot, or 0 for a new one.
    Space(Space, u64),
    /// The family does not exist in this snapshot.
    Nothing(u64),
}

impl<N: Net> Call<N> {
    async fn source(&self, catalog: &Catalog, family: &str, snapshot: u64) -> Result<Source> {
        self.check_snapshot(snapshot).await?;
        if let Some(space) = self.find_space(catalog, family).await? {
            return Ok(Source::Space(space, snapshot));
        }

        // ORDER: a family is missing from a snapshot only if it is still missing after that was taken.
        let snapshot = if snapshot == 0 { self.cluster.timestamps(1).await? } else { snapshot };
        if let Some(space) = self.find_space(catalog, family).await? {
            return Ok(Source::Space(space, snapshot));
        }
        self.require_all(Access::Read, family)?;
        Ok(Source::Nothing(snapshot))
    }

    async fn get(&self, request: &GetRequest) -> Result<GetResponse> {
        let GetRequest { family, keys, snapshot, keys_only } = request;
        check_count(keys.len(), KEYS_MAX, "keys")?;
        let absent = |key: &Bytes| Row { key: key.clone(), family: family.clone(), ..Row::default() };
        let catalog = self.catalog().await?;
        let (space, snapshot) = match self.source(&catalog, family, *snapshot).await? {
            Source::Space(space, snapshot) => (space, snapshot),
            Source::Nothing(snapshot) => {
                return Ok(GetResponse { rows: keys.iter().map(absent).collect(), snapshot });
            }
        };

        let stored_keys = keys.iter().map(|key| self.key(Access::Read, space, family, key));
        let stored_keys = stored_keys.collect::<Result<Vec<_>>>()?;
        let read = self.read(&stored_keys, snapshot, *keys_only).await;
        let (snapshot, values) = if self.memory.is_exceeded() { Err(too_much()) } else { read }?;
        self.confirm(&catalog)?;

        let mut rows = Vec::with_capacity(keys.len());
        for ((key, stored_key), value) in keys.iter().zip(&stored_keys).zip(values) {
            rows.push(if !is_visible(&value, snapshot) {
                absent(key)
            } else if *keys_only {
                self.row(family, stored_key, Value { value: Bytes::new(), ..value })
            } else {
                let whole = self.joined(snapshot, stored_key, value).await?;
                if let Some(kind) = redis_collection(stored_key, &whole) {
                    let why =
                        format!("key \"{}\" holds {kind} of Redis: use a Redis client", key.escape_ascii());
                    return Err(Status::failed_precondition(why).into());
                }
                self.row(family, stored_key, whole)
            });
        }
        Ok(GetResponse { rows, snapshot })
    }

    /// Returns the snapshot, which is a new one for 0, and the stored versions of `keys` in it.
    async fn read(&self, keys: &[Bytes], snapshot: u64, keys_only: bool) -> Result<(u64, Vec<Value>)> {
        let memory = self.memory.clone();
        let cluster = self.cluster.clone().metered(Some(Arc::new(move |bytes| memory.take(bytes))));
        let (snapshot, values) = match snapshot {
            0 => cluster.timestamps_and_rows(1, keys).await?,
            _ => (snapshot, None),
        };
        if let Some(values) = values {
            return Ok((snapshot, values));
        }
        let mut reader = Reader::at(snapshot);
        reader.keys_only = keys_only;
        Ok((snapshot, Box::pin(cluster.find(keys, &mut reader, &mut cluster.backoff())).await?))
    }

    /// Returns `value`, or the whole string if it is the head of a chunked one.
    async fn joined(&self, snapshot: u64, key: &[u8], value: Value) -> Result<Value> {
        match Chunks::of(key, &value) {
            None => Ok(value),
            Some(chunks) if !self.memory.take(chunks.string_bytes()) => Err(too_much()),
            Some(_) => Ok(Box::pin(self.cluster.joined(snapshot, key, value)).await?),
        }
    }

    async fn scan(&self, request: &ScanRequest) -> Result<ScanResponse> {
        let range = request.range.clone().unwrap_or_default();
        let (snapshot, bound) = match request.page_token.split_first_chunk() {
            None if request.page_token.is_empty() => (request.snapshot, None),
            Some((snapshot, key)) if key.len() <= USER_KEY_BYTES_MAX + 1 => {
                (u64::from_be_bytes(*snapshot), Some(key))
            }
            _ => return Err(invalid("the page token is not from a scan")),
        };
        let catalog = self.catalog().await?;
        let (space, snapshot) = match self.source(&catalog, &range.family, snapshot).await? {
            Source::Space(space, 0) => (space, self.cluster.timestamps(1).await?),
            Source::Space(space, snapshot) => (space, snapshot),
            Source::Nothing(snapshot) => return Ok(ScanResponse { snapshot, ..ScanResponse::default() }),
        };
        self.confirm(&catalog)?;

        // A token can only narrow the range that the caller may read.
        let mut span =
            Span { reverse: request.reverse, keys_only: request.keys_only, ..self.span(space, &range)? };
        if let Some(bound) = bound.map(|key| space.span(key, b"", None).start) {
            if span.reverse {
                span.end = span.end.min(bound);
            } else {
                span.start = span.start.max(bound);
            }
        }

        let (rows, rest) = self.page(&range.family, snapshot, span, request.limit).await?;
        let bound = rest.map(|rest| if rest.reverse { rest.end } else { rest.start });
        let token = bound.map(|key| [&snapshot.to_be_bytes(), &key[1..]].concat());
        Ok(ScanResponse { rows, snapshot, next_page_token: token.unwrap_or_default().into() })
    }

    /// Reads a page of `span` from as many regions as it takes. Also returns the rest of the span.
    async fn page(
        &self,
        family: &str,
        snapshot: u64,
        span: Span,
        limit: u32,
    ) -> Result<(Vec<api::Row>, Option<Span>)> {
        let limit = if limit == 0 { u32::MAX } else { limit } as usize;
        let mut reader = Reader::at(snapshot);
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut wanted = limit;
        let mut rest = Some(span);

        // A store's page is about as large as ours, so most of a further one would be read in vain.
        while rows.len() < limit
            && bytes < PAGE_BYTES / 2
            && let Some(span) = rest.take()
        {
            let page = self.cluster.scan_page(&mut reader, &span, wanted as u32).await?;
            rest = page.rest;

            for Pair { key, value } in page.pairs {
                let value = value.unwrap_or_default();
                let chunks = Chunks::of(&key, &value);
                if chunks.is_none() && redis_collection(&key, &value).is_some() {
                    continue;
                }

                let row_bytes = ROW_BYTES
                    + family.len()
                    + key.len()
                    + chunks.map_or(value.value.len(), |of| of.string_bytes());
                bytes = row_bytes.saturating_add(bytes);
                if rows.len() == limit || (bytes > PAGE_BYTES && !rows.is_empty()) {
                    let bound = if span.reverse { [&key[..], &[0]].concat().into() } else { key };
                    return Ok((rows, span.beyond(bound)));
                }
                rows.push(self.row(family, &key, self.joined(snapshot, &key, value).await?));
            }

            // Expired rows count against a store's limit, so a small one could take a request for each of them.
            wanted = (limit - rows.len()).max(LATER_ROWS_MIN);
        }
        Ok((rows, rest))
    }
}
