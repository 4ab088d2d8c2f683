//! Stands in for `on_files` on targets without atomic compare-and-swap, which the code for tables and
//! manifests needs.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::convert::Infallible;
use core::marker::PhantomData;

use super::internal::ImportTarget;
use super::{Batch, Limits};
use crate::error::{Error, Result};
use crate::raw_store::{Pair, RawStore};

pub(super) struct FileStore<V>(Infallible, PhantomData<V>);
pub(super) type Scan<'a, V> = core::iter::Map<core::iter::Empty<&'a V>, fn(&V) -> Result<Pair>>;

fn unsupported(dir: &str) -> Error {
    Error::Unsupported { what: "atomic compare-and-swap".into(), file: dir.into() }
}

/// Refuses the files of a database.
pub fn import<V>(_: &V, dir: &str, _: Limits, _: Box<dyn ImportTarget>) -> Result<Box<dyn RawStore>> {
    Err(unsupported(dir))
}

impl<V> FileStore<V> {
    pub fn open(_: &V, dir: &str, _: Limits, _: &[u8]) -> Result<Self> {
        Err(unsupported(dir))
    }

    pub fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.0 {}
    }

    pub fn batch(&mut self, _: &Batch, _: usize) -> Result<()> {
        match self.0 {}
    }

    pub fn scan(&self, _: &[u8], _: Option<&[u8]>) -> Result<Scan<'_, V>> {
        match self.0 {}
    }

    pub fn maintain(&mut self) -> Result<bool> {
        match self.0 {}
    }
}
