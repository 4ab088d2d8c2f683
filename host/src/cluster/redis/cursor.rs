//! A cursor of the Redis server over pages of the cluster's rows.

use std::sync::Arc;

use nokv_client::{Bytes, Value};
use nokv_db::{Error, Result};
use nokv_proto::attached;
use nokv_redis::store::backend::{Cursor, Stored, Table};

use super::layout::Layout;

/// Keys of the cluster with their values; none is deleted.
type Page = Vec<(Bytes, Value)>;

/// See the module.
pub(super) struct PageCursor<F> {
    next_page: F,
    layout: Arc<Layout>,
    table: Table,
    /// Bytes before each key of the front.
    skip: usize,
    page: std::vec::IntoIter<(Bytes, Value)>,
    current: Option<(Bytes, Value)>,
}

impl<F: FnMut() -> Result<Option<Page>> + Send + 'static> PageCursor<F> {
    /// Over pages of a table, until `next_page` gives none.
    pub(super) fn over(layout: Arc<Layout>, table: Table, skip: usize, next_page: F) -> Box<dyn Cursor> {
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
        // A hint stands for its row.
        let key = if self.table == Table::Expiries { attached::owner(key) } else { key };
        key.get(self.skip..).unwrap_or_default()
    }

    fn entry(&self) -> Result<Stored> {
        let on_nothing = || Error::InvalidArgument("a cursor that stands on nothing".to_owned());
        let (_, value) = self.current.as_ref().ok_or_else(on_nothing)?;
        // A walk over keys meets any number of collections, and uses none.
        Ok(self.layout.open(self.table, self.key(), value.clone(), !matches!(self.table, Table::Keys(_))))
    }

    fn expires_at(&self) -> Result<u64> {
        Ok(self.current.as_ref().map_or(0, |(_, value)| value.expires_at))
    }
}
