//! Adapts paged cluster scans to the Redis server's cursor interface.

use std::sync::Arc;

use nokv_client::{Bytes, Value};
use nokv_db::{Error, Result};
use nokv_proto::attached;
use nokv_redis::store::backend::{Cursor, Stored, Table};

use crate::layout::Layout;

/// One page of a scan: cluster keys with their values, without tombstones.
type Page = Vec<(Bytes, Value)>;

/// A cursor over one Redis table that fetches pages on demand.
pub(crate) struct PageCursor<F> {
    next_page: F,
    layout: Arc<Layout>,
    table: Table,
    /// The length of the prefix that is stripped from a cluster key to get the table's key.
    skip: usize,
    page: std::vec::IntoIter<(Bytes, Value)>,
    current: Option<(Bytes, Value)>,
}

impl<F: FnMut() -> Result<Option<Page>> + Send + 'static> PageCursor<F> {
    /// Creates a cursor that calls `next_page` until it returns `None`.
    pub(crate) fn over(layout: Arc<Layout>, table: Table, skip: usize, next_page: F) -> Box<dyn Cursor> {
        Box::new(Self { next_page, layout, table, skip, page: Vec::new().into_iter(), current: None })
    }
}

impl<F: FnMut() -> Result<Option<Page>> + Send> Cursor for PageCursor<F> {
    fn advance(&mut self) -> Result<bool> {
        loop {
            self.current = self.page.next();
            if self.current.is_some() {
                return Ok(true);
            }
            let Some(page) = (self.next_page)()? else { return Ok(false) };
            self.page = page.into_iter();
        }
    }

    fn key(&self) -> &[u8] {
        let Some((key, _)) = &self.current else { return &[] };
        // An expiry index entry is presented under the key of the expiry row that it points to.
        let key = if self.table == Table::Expiries { attached::owner(key) } else { key };
        key.get(self.skip..).unwrap_or_default()
    }

    fn entry(&self) -> Result<Stored> {
        let on_nothing = || Error::InvalidArgument("the cursor is not positioned on an entry".to_owned());
        let (_, value) = self.current.as_ref().ok_or_else(on_nothing)?;
        // Do not cache home keys during a scan of Redis keys: it passes any number of collections and
        // accesses none of their rows.
        Ok(self.layout.open(self.table, self.key(), value.clone(), !matches!(self.table, Table::Keys(_))))
    }

    fn expires_at(&self) -> Result<u64> {
        Ok(self.current.as_ref().map_or(0, |(_, value)| value.expires_at))
    }
}
