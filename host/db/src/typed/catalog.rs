//! Creates, opens, lists and drops tables.
//!
//! Creation has two steps: the column family, then its descriptor. A crash between them leaves an empty
//! family, which the next open completes. The descriptor needs no sync: it precedes every row in commit
//! order.

use nokv_core::formats::versions::TYPED_TABLE;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{DESCRIPTOR_KEY, Key, Table, wrong_type};
use crate::family::TABLE_PREFIX;
use crate::{CfId, Db, Error, IterOptions, MemIndex, Result, Vfs};

fn family_name(table: &str) -> Result<String> {
    if table.is_empty() {
        return Err(Error::InvalidArgument("the name of a table cannot be empty".to_owned()));
    }
    Ok(format!("{TABLE_PREFIX}{table}"))
}

/// # Typed tables
impl<V: Vfs, I: MemIndex> Db<V, I> {
    /// Opens the [typed table](crate::typed) `name`, with keys `K` and values `T`. Creates it if it is
    /// missing. A name has 1 to 122 ASCII letters, digits, `_`, `-` and `.`.
    ///
    /// # Errors
    /// [`WrongType`](crate::ErrorKind::WrongType) if the table was created with another key type.
    /// [`Error::InvalidArgument`] for an invalid name. [`Error::UnknownFamily`] if the table is missing and
    /// the database was opened read-only. Otherwise as [`Db::set`].
    pub fn open_table<K: Key, T: Serialize + DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Table<K, T, V, I>> {
        let cf = self.open_table_family(name, &K::type_name())?;
        Ok(Table::new(self.clone(), name, cf))
    }

    /// Drops a typed table with all its rows. The change is durable on return. The table's handles then fail
    /// with [`Error::UnknownFamily`], even if the name is used again.
    ///
    /// # Errors
    /// [`Error::UnknownFamily`] if the table does not exist; otherwise as [`Db::drop_cf`].
    pub fn drop_table(&self, name: &str) -> Result<()> {
        let _catalog = self.inner.table_catalog.lock();
        self.drop_cf(&family_name(name)?)
    }

    /// The names of all typed tables, sorted.
    pub fn table_names(&self) -> Vec<String> {
        self.cfs().iter().filter_map(|(name, _)| name.strip_prefix(TABLE_PREFIX)).map(str::to_owned).collect()
    }

    fn open_table_family(&self, name: &str, key_type: &str) -> Result<CfId> {
        let family = family_name(name)?;
        let may_create = !self.options().read_only;
        let _catalog = self.inner.table_catalog.lock();
        let cf = match self.cf(&family) {
            Some(cf) => cf,
            None if may_create => self.create_cf(&family)?,
            None => return Err(Error::UnknownFamily(family)),
        };
        if let Some(descriptor) = self.get_cf(cf, DESCRIPTOR_KEY)? {
            check_descriptor(name, &descriptor, key_type)?;
            return Ok(cf);
        }
        let mut keys = self.iter(IterOptions { cf, key_only: true, ..IterOptions::default() })?;
        if keys.next().transpose()?.is_some() {
            return Err(wrong_type(name, format_args!("column family {family} holds untyped data")));
        }
        if !may_create {
            return Err(Error::UnknownFamily(family));
        }
        self.set_cf(cf, DESCRIPTOR_KEY, [&[TYPED_TABLE], key_type.as_bytes()].concat())?;
        Ok(cf)
    }
}

fn check_descriptor(table: &str, descriptor: &[u8], key_type: &str) -> Result<()> {
    match descriptor {
        [TYPED_TABLE, stored @ ..] if stored == key_type.as_bytes() => Ok(()),
        [TYPED_TABLE, stored @ ..] => {
            let stored = String::from_utf8_lossy(stored);
            Err(wrong_type(table, format_args!("its keys are of type {stored}, not {key_type}")))
        }
        [version, ..] => Err(Error::Unsupported {
            what: format!("table format {version}"),
            file: format!("table {table}"),
        }),
        [] => Err(wrong_type(table, format_args!("its descriptor is empty"))),
    }
}
