//! A cursor of the Redis server over pages of the cluster's rows.

use nokv_client::space::user_key;
use nokv_client::{Bytes, Value};
use nokv_db::{Error, Result};
use nokv_redis::store::backend::{Cursor, Stored, Table};

use super::{place_of, stored};

/// Keys of the cluster with their values; none is deleted.
type Page = Vec<(Bytes, Value)>;

/// See the module.
pub(super) struct Walk<F> {
    next_page: F,
    /// Bytes before each key of the front.
    skip: usize,
    page: std::vec::IntoIter<(Bytes, Value)>,
    current: Option<(Bytes, Value)>,
}

impl<F: FnMut() -> Result<Option<Page>> + Send + 'static> Walk<F> {
    /// Over pages of a table, until `next_page` gives none.
    pub(super) fn over(table: Table, next_page: F) -> Result<Box<dyn Cursor>> {
        let skip = usize::from(place_of(table)?.1.is_some());
        Ok(Box::new(Self { next_page, skip, page: Vec::new().into_iter(), current: None }))
    }
}

impl<F: FnMut() -> Result<Option<Page>> + Send> Cursor for Walk<F> {
    fn advance(&mut self) -> Result<bool> {
        loop {
            self.current = self.page.next().map(|(key, value)| (user_key(&key), value));
            if self.current.is_some() {
                return Ok(true);
            }
            let Some(page) = (self.next_page)()? else { return Ok(false) };
            self.page = page.into_iter();
        }
    }

    fn key(&self) -> &[u8] {
        self.current.as_ref().and_then(|(key, _)| key.get(self.skip..)).unwrap_or_default()
    }

    fn entry(&self) -> Result<Stored> {
        let on_nothing = || Error::InvalidArgument("a cursor that stands on nothing".to_owned());
        self.current.as_ref().map(|(_, value)| stored(value.clone())).ok_or_else(on_nothing)
    }

    fn expires_at(&self) -> Result<u64> {
        Ok(self.current.as_ref().map_or(0, |(_, value)| value.expires_at))
    }
}
