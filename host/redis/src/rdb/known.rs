//! Remembers the dump that the database last read or wrote, so that a start can name any other.
//!
//! ```text
//! fingerprint := SHA-256 of (length u64, first 4 KiB, last 4 KiB)      the value of the system row `started`
//! ```
//! A dump starts with its time and ends with its checksum. A load stores the fingerprint in its last batch,
//! and a save after its rename. A crash between those two steps causes only a needless warning.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use nokv_core::formats::redis::SYSTEM_STARTED;
use sha2::{Digest, Sha256};

use crate::fail::{Answer, Fail};
use crate::server::exec::Server;
use crate::store::backend::Table;

const END_BYTES: u64 = 4096;

pub(super) fn fingerprint(path: &Path) -> Answer<Vec<u8>> {
    let read = || -> io::Result<Vec<u8>> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        let mut bytes = length.to_be_bytes().to_vec();
        for offset in [0, length.saturating_sub(END_BYTES)] {
            file.seek(SeekFrom::Start(offset))?;
            (&mut file).take(END_BYTES).read_to_end(&mut bytes)?;
        }
        Ok(Sha256::digest(bytes).to_vec())
    };
    read().map_err(|error| Fail::text(format!("ERR {} cannot be read: {error}", path.display())))
}

impl Server {
    /// Stores the fingerprint of a dump; an empty one only marks the database as used. A failure is logged: a
    /// server with a full disk must still start and save.
    pub(super) fn record_dump(&mut self, fingerprint: Vec<u8>) {
        self.begin();
        self.keys.txn().set(Table::System, SYSTEM_STARTED, fingerprint);
        if let Err(fail) = self.commit_deletions() {
            tracing::warn!(error = %fail.line(), "cannot record which dump belongs to the database");
        }
    }

    /// For a start that loads nothing: returns a warning if `dir` has an unknown dump, and keeps later starts
    /// from loading it.
    pub(crate) fn ignore_dump(&mut self) -> Answer<Option<String>> {
        let path = self.state.config.dir.join(&self.state.config.dump_file);
        if self.state.config.dir.as_os_str().is_empty() || !path.is_file() {
            return Ok(None);
        }

        let shown = path.display();
        if self.keys.is_shared() {
            return Ok(Some(format!("{shown} is not loaded: a cluster takes a dump only by nokv import")));
        }

        let row = self.keys.txn().backend().get(Table::System, SYSTEM_STARTED)?;
        let known = row.map(|row| row.value.into_vec());
        if known.is_none() {
            self.record_dump(Vec::new());
        }

        let why = match fingerprint(&path) {
            Ok(found) if known.as_ref() == Some(&found) => return Ok(None),
            Ok(_) => "this database has no record of reading or writing it".to_owned(),
            Err(fail) => fail.line().into_owned(),
        };
        let next = "it may be older than the database: move it away, and start in a directory that has only the \
                    dump to see its keys, because nokv import would replace those of the same names";
        Ok(Some(format!(
            "{shown} is not loaded ({why}): only a new database loads a dump, and the next save replaces it; {next}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use crate::rdb::load::Expired;
    use crate::rdb::start::{Progress, fill, wanted};
    use crate::testing::Bench;

    const DUMP: &[u8] = b"REDIS0004\x00\x01k\x01v\xff";

    fn beside_dump() -> (tempfile::TempDir, Bench) {
        let dir = tempfile::tempdir().expect("a directory");
        let mut bench = Bench::new();
        std::fs::write(dir.path().join("dump.rdb"), DUMP).expect("a file");
        bench.server.state.config.dir = dir.path().to_owned();
        (dir, bench)
    }

    #[test]
    fn start_names_any_dump_but_the_one_last_read_or_written() {
        let (dir, mut bench) = beside_dump();
        let backend = bench.server.keys.txn().backend().clone();
        let file = (dir.path(), "dump.rdb");
        let filled = fill(backend, file, 1000, Expired::LeftOut, &Progress::default(), |_, _| {});
        bench.server.keys = filled.expect("a load").0;
        assert_eq!(bench.server.ignore_dump().expect("a store"), None);
        bench.run("BGSAVE");
        while bench.server.state.saver.is_busy() {
            bench.server.look_at_saver();
            std::thread::yield_now();
        }
        assert_eq!(bench.server.ignore_dump().expect("a store"), None);
        std::fs::write(dir.path().join("dump.rdb"), DUMP).expect("a file");
        let warning = bench.server.ignore_dump().expect("a store").expect("a warning");
        assert!(warning.contains("dump.rdb is not loaded"), "{warning}");
    }

    #[test]
    fn ignored_dump_is_not_loaded_after_flushall() {
        let (dir, mut bench) = beside_dump();
        assert_eq!(bench.run("SET own 1"), "+OK");
        assert!(bench.server.ignore_dump().expect("a store").is_some());
        assert_eq!(bench.run("FLUSHALL"), "+OK");
        let backend = bench.server.keys.txn().backend().clone();
        assert_eq!(wanted(&*backend, dir.path(), "dump.rdb").expect("a store"), None);
    }
}
