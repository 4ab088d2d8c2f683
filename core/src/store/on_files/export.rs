//! Writes the keys of a store as the files of a new database.

use nokv_formats::Seq;
use nokv_formats::manifest::Edit;
use nokv_formats::walfs::Position;

use super::files::Files;
use super::limits::Limits;
use super::log::Log;
use super::manifest::{DB_ID, Manifest};
use super::work::{Output, write};
use crate::engine::{TABLE_DIR, WAL_DIR, open_dir, sync_parents, take_lock};
use crate::error::{IoContext, Result};
use crate::manifest::require_empty;
use crate::raw_store::Pair;
use crate::store;
use crate::store::internal::Pairs;
use crate::vfs::Vfs;

struct Ascending<'a, 'b> {
    current: Option<Pair>,
    rest: &'a mut Pairs<'b>,
}

impl super::work::Input for Ascending<'_, '_> {
    fn current(&self) -> Option<(&[u8], Option<&[u8]>)> {
        self.current.as_ref().map(|(key, value)| (&key[..], Some(&value[..])))
    }

    fn advance(&mut self) -> Result<()> {
        self.current = self.rest.next().transpose()?;
        Ok(())
    }
}

/// Writes `pairs` as the tables of a new database. It is incomplete until this returns.
pub fn write_database<V: Vfs>(fs: &V, dir: &str, limits: store::Limits, pairs: &mut Pairs<'_>) -> Result<()> {
    let (fs, _anchor) = &open_dir(fs, dir, true)?;
    // Also check before locking, to leave no lock file among other people's files.
    require_empty(fs, dir)?;
    let _lock = take_lock(fs, dir)?;
    require_empty(fs, dir)?;

    let files = Files { fs: fs.clone(), dir: dir.into() };
    let limits = Limits::new(limits);
    let mut manifest = Manifest::new(None);
    for dir in [WAL_DIR, TABLE_DIR].map(|name| files.path(name)) {
        fs.create_dir_all(&dir).at("create directory", &dir)?;
    }
    files.sync_dir(dir)?;
    sync_parents(fs, dir)?;

    let mut input = Ascending { current: pairs.next().transpose()?, rest: pairs };
    let mut edits = write(&files, &limits, &manifest, &mut input, &Output::base(limits.table_bytes))?;
    let log = Log::at(&files, DB_ID, Position::NIL).create_next(&files)?;
    edits.extend([Edit::WalFloor { segment: log.segment() }, Edit::FlushedSeq { seq: Seq(1) }]);
    manifest.commit(&files, &edits)
}
