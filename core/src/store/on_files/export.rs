//! The keys of a raw store as the files of a database.

use alloc::string::String;
use alloc::vec::Vec;

use nokv_formats::manifest::Edit;
use nokv_formats::walfs::{Position, segment_file_name};
use nokv_formats::{Seq, current};

use super::files::Files;
use super::limits::Limits;
use super::log::{HEADER, Log};
use super::manifest::{DB_ID, Manifest};
use super::work::{Output, write};
use crate::engine::{TABLE_DIR, WAL_DIR};
use crate::error::{IoContext, Result};
use crate::manifest::manifest_name;
use crate::store::internal::{Pair, Pairs};
use crate::store::{self, Batch};
use crate::vfs::Vfs;
use crate::wal::batch_log::SEGMENT_EXT;

/// A record of the log ends with the entry that reaches this size.
const RECORD_BYTES: usize = 1024;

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
    let files = Files { fs: fs.clone(), dir: dir.into() };
    let limits = Limits::new(limits);
    let mut manifest = Manifest::new(None);
    for dir in [WAL_DIR, TABLE_DIR].map(|name| files.path(name)) {
        fs.create_dir_all(&dir).at("create directory", &dir)?;
    }
    let mut input = Ascending { current: pairs.next().transpose()?, rest: pairs };
    let mut edits = write(&files, &limits, &manifest, &mut input, &Output::base(limits.table_bytes))?;
    let log = Log::at(&files, DB_ID, Position::NIL).create_next(&files)?;
    edits.extend([Edit::WalFloor { segment: log.segment() }, Edit::FlushedSeq { seq: Seq(1) }]);
    manifest.commit(&files, &edits)
}

/// The names and contents of CURRENT and the manifest of a database that has only the log [`log_name`]. Does
/// no I/O.
pub fn metadata(fs: &impl Vfs) -> Result<[(String, Vec<u8>); 2]> {
    let current = current::Current { generation: 1, db_id: DB_ID, manifest: 1, clean: None };
    let mut manifest = Manifest::new(None);
    manifest.tree.wal_floor = 1;
    let state = manifest.encode_state(&Files { fs: fs.clone(), dir: String::new() })?;
    Ok([(current::NAME.into(), current.to_bytes()), (manifest_name(1), state)])
}

/// The name of the first WAL segment.
pub fn log_name() -> String {
    segment_file_name(1, SEGMENT_EXT)
}

/// Gives `put` the bytes of a first WAL segment that sets `pairs`.
pub fn encode_log(pairs: &mut Pairs<'_>, put: &mut dyn FnMut(&[u8])) -> Result<()> {
    put(&HEADER.to_bytes());
    let mut at = Position::start_of(1);
    let mut last_seq = Seq::ZERO;
    for number in 1.. {
        let mut batch = Batch::new();
        while batch.encoded.len() < RECORD_BYTES
            && let Some((key, value)) = pairs.next().transpose()?
        {
            batch.set(&key, &value);
        }
        if batch.is_empty() {
            break;
        }
        let record = super::log::record(DB_ID, at, number, last_seq, &batch);
        put(&record);
        at.offset += record.len() as u64;
        last_seq.0 += batch.len() as u64;
    }
    Ok(())
}
