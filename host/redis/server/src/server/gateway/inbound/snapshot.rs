//! Stores a dump in a cluster. All calls block.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use nokv_core::formats::redis::{self, Followed, SPACES, SYSTEM_FUNCTION, SYSTEM_SPACES};

use super::retry::Retry;
use super::rows::{announce_position, committed};
use crate::fail::{Answer, Fail};
use crate::rdb::file::{FileReader, Outcome, Record};
use crate::rdb::load::{Expired, Loaded, load_from};
use crate::replication::load::check_snapshot;
use crate::server::gateway::router::Loader;
use crate::store::backend::{Backend, Table};
use crate::store::keyspace::Keyspace;

const BUFFER_BYTES: usize = 256 << 10;
/// The read-ahead limit in keys, and below in bytes. It covers one batch of the load.
const AHEAD_KEYS: usize = 2048;
const AHEAD_BYTES: u64 = 1 << 20;

/// Creates a file without a name in `dir`, or else among the system's temporary files. However the sync ends,
/// the system frees it.
pub(super) fn unnamed_file(dir: &Path) -> io::Result<File> {
    let create = crate::replication::dump::unnamed_file;
    if dir.as_os_str().is_empty() {
        create(&std::env::temp_dir())
    } else {
        create(dir).or_else(|error| create(&std::env::temp_dir()).map_err(|_| error))
    }
}

/// One of several readers of a file, all on one thread.
struct FileCursor<'f> {
    file: &'f File,
    offset: u64,
}

impl Read for FileCursor<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.file.seek(SeekFrom::Start(self.offset))?;
        let count = self.file.read(to)?;
        self.offset += count as u64;
        Ok(count)
    }
}

/// Begins a transaction in a new keyspace. Unlike [`Keyspace::open`], this does not disturb other writers.
pub(super) fn keyspace(backend: Arc<dyn Backend>) -> Answer<Keyspace> {
    let mut keys = Keyspace::transient(backend, std::array::from_fn(|space| space as u8), 0..0);
    if let Some(row) = keys.txn().get(Table::System, SYSTEM_SPACES)? {
        keys.set_spaces(redis::decode_spaces(&row.value)?);
    }
    Ok(keys)
}

/// Removes the elements of the large collections that committed transactions have deleted.
pub(super) fn sweep(keys: &mut Keyspace) -> Answer<()> {
    while keys.has_leftovers() {
        // After a conflict, the same snapshot would conflict again.
        keys.txn().backend().catch_up();
        keys.sweep()?;
    }
    Ok(())
}

/// Refuses a dump with a key or value that the cluster cannot store.
pub(super) fn check_sizes(loader: &dyn Loader, input: impl Read) -> Outcome<()> {
    let mut reader = FileReader::new(input)?;
    while let Some(record) = reader.next_record()? {
        let Record::Key(key) = record else { continue };
        let refused = |why: String| {
            let name = key.name[..key.name.len().min(64)].escape_ascii();
            Fail::text(format!("ERR {why} (key {name} of database {})", key.db))
        };
        // A key of an unsupported type is not stored.
        let key_bytes = key.kind.map_or(Ok(0), |_| loader.check_key(key.db, &key.name)).map_err(refused)?;
        reader.value(&key, &mut |element| match key.kind {
            Some(kind) => loader.check_element(key_bytes, kind, &element).map_err(refused),
            None => Ok(()),
        })?;
    }
    Ok(())
}

/// A second reader of a dump, which prefetches the keys of each batch in one round trip. The load would read
/// them one by one.
struct ReadAhead<R: Read> {
    reader: Option<FileReader<R>>,
    /// The end offset, the database and the name of the next keys.
    names: VecDeque<(u64, u8, Vec<u8>)>,
}

impl<R: Read> ReadAhead<R> {
    fn fetch(&mut self, backend: &dyn Backend, spaces: [u8; SPACES], offset: u64) -> Outcome<()> {
        self.names.retain(|(end, ..)| *end > offset);
        while let Some(reader) = &mut self.reader
            && self.names.len() < AHEAD_KEYS
            && reader.offset() < offset + AHEAD_BYTES
        {
            match reader.next_record()? {
                Some(Record::Key(key)) => {
                    reader.value(&key, &mut |_| Ok(()))?;
                    if reader.offset() > offset {
                        self.names.push_back((reader.offset(), key.db, key.name));
                    }
                }
                Some(_) => {}
                None => self.reader = None,
            }
        }
        for of_db in self.names.make_contiguous().chunk_by(|a, b| a.1 == b.1) {
            let names: Vec<&[u8]> = of_db.iter().map(|(.., name)| &name[..]).collect();
            backend.prefetch(Table::Keys(spaces[usize::from(of_db[0].1) % SPACES]), &names);
        }
        Ok(())
    }
}

/// Stores the keys of a dump, as [`load_from`] does. `reopen` gives another reader of the same bytes.
pub(super) fn store<R: Read>(
    loader: &Arc<dyn Loader>,
    input: impl Read,
    mut reopen: impl FnMut() -> Answer<R>,
    now: u64,
    expired: Expired,
    loaded: &mut Loaded,
    retry: &Retry,
) -> Outcome<()> {
    // All attempts share the keyspace, which knows the unfinished collections of the failed ones.
    let mut keys = retry.run(|| keyspace(loader.clone()))?;
    let spaces = keys.spaces();

    let mut input = Some(input);
    let mut stored = Loaded::default();
    retry.run_on_dump(|| {
        let input: Box<dyn Read + '_> = match input.take() {
            Some(input) => Box::new(input),
            None => Box::new(reopen()?),
        };
        let mut ahead = ReadAhead { reader: Some(FileReader::new(reopen()?)?), names: VecDeque::new() };

        loaded.clone_from(&stored);
        // A retry continues after the last batch that was stored.
        let from = stored.bytes;
        load_from(input, from, &mut keys, (now, expired), loaded, &mut |progress| {
            if progress.bytes > from {
                stored.clone_from(progress);
                retry.note_progress();
            }
            retry.check()?;
            ahead
                .fetch(&**loader, spaces, progress.bytes)
                .map_err(|trouble| Fail::text(format!("ERR {trouble}")))
        })
    })?;

    Ok(retry.run(|| sweep(&mut keys))?)
}

/// Deletes all keys and functions.
fn flush(loader: &Arc<dyn Loader>) -> Answer<()> {
    let mut keys = keyspace(loader.clone())?;
    keys.flush_all();
    let mut libraries = loader.scan(Table::System, SYSTEM_FUNCTION, None, false)?;
    while libraries.advance()? && libraries.key().starts_with(SYSTEM_FUNCTION) {
        keys.txn().delete(Table::System, libraries.key());
    }
    drop(libraries);
    committed(keys.commit()).map(drop)
}

/// Replaces all keys and functions by those of a master's dump, which is at `position`. Returns the stored
/// position.
pub(super) fn replace_all(
    loader: &Arc<dyn Loader>,
    file: &File,
    position: Followed,
    retry: &Retry,
    skips: bool,
) -> Answer<Followed> {
    let open = || BufReader::with_capacity(BUFFER_BYTES, FileCursor { file, offset: 0 });
    let failed = |trouble| Fail::text(format!("cannot load the master's snapshot: {trouble}"));
    check_snapshot(open(), skips).map_err(Fail::text)?;
    check_sizes(&**loader, open()).map_err(failed)?;
    // ORDER: no gateway serves the keys once they are partial.
    retry.run(|| announce_position(loader, None))?;
    retry.run(|| flush(loader))?;
    let mut loaded = Loaded::default();
    store(loader, open(), || Ok(open()), 0, Expired::Kept, &mut loaded, retry).map_err(failed)?;
    let position = Followed { db: loaded.stream_db, ..position };
    retry.run(|| announce_position(loader, Some(&position)))?;
    tracing::info!(keys = loaded.keys, "the master's snapshot is stored in the cluster");
    Ok(position)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use nokv_core::{Error, Result};

    use super::*;
    use crate::server::gateway::inbound::rows::read_current;
    use crate::server::gateway::router::Transaction;
    use crate::server::remote::Later;
    use crate::store::backend::{
        Admin, Clock, CommitError, Conditions, Cursor, Placement, Stored, Unchanged,
    };
    use crate::store::changes::Changes;

    const KEYS: usize = 5000;

    /// Of every three commits, the first is refused, and the second takes effect with an unknown outcome.
    struct Flaky {
        inner: Arc<dyn Backend>,
        commits: AtomicUsize,
        keys_sent: AtomicUsize,
    }

    impl Backend for Flaky {
        fn seq(&self) -> u64 {
            self.inner.seq()
        }

        fn get(&self, table: Table, key: &[u8]) -> Result<Option<Stored>> {
            self.inner.get(table, key)
        }

        fn expiry_of(&self, table: Table, key: &[u8]) -> Result<Option<u64>> {
            self.inner.expiry_of(table, key)
        }

        fn scan(
            &self,
            table: Table,
            lower: &[u8],
            upper: Option<&[u8]>,
            reverse: bool,
        ) -> Result<Box<dyn Cursor>> {
            self.inner.scan(table, lower, upper, reverse)
        }

        fn commit(&self, changes: &Changes, unchanged: &Conditions) -> std::result::Result<u64, CommitError> {
            for (_, writes) in changes.tables().filter(|(table, _)| *table == Table::Keys(0)) {
                self.keys_sent.fetch_add(writes.iter().count(), Ordering::Relaxed);
            }
            match self.commits.fetch_add(1, Ordering::Relaxed) % 3 {
                0 => Err(CommitError::Store(Error::Unavailable("paused".to_owned()))),
                1 => {
                    self.inner.commit(changes, unchanged)?;
                    Err(CommitError::Store(Error::OutcomeUnknown("paused".to_owned())))
                }
                _ => self.inner.commit(changes, unchanged),
            }
        }

        fn is_unchanged(&self, condition: &Unchanged) -> Result<bool> {
            self.inner.is_unchanged(condition)
        }
    }

    impl Placement for Flaky {}

    impl Clock for Flaky {
        fn keep_expired_from(&self, _: u64) {}
    }

    impl Admin for Flaky {
        fn sync(&self) -> Result<u64> {
            self.inner.sync()
        }

        fn failure(&self) -> Option<String> {
            None
        }
    }

    impl Loader for Flaky {
        fn transaction(&self) -> Result<Arc<dyn Transaction>> {
            Err(Error::Closed)
        }

        fn announce(&self, _: u64) -> Result<()> {
            Ok(())
        }

        fn check_key(&self, _: u8, name: &[u8]) -> std::result::Result<usize, String> {
            Ok(name.len())
        }

        fn check_element(
            &self,
            _: usize,
            _: redis::Kind,
            _: &crate::rdb::Element<'_>,
        ) -> std::result::Result<(), String> {
            Ok(())
        }

        fn wait(&self, _: Later<()>) {}
    }

    /// Loads a dump of [`KEYS`] strings, and waits at most `waits` times.
    fn full_sync(waits: usize) -> (Arc<Flaky>, Answer<Followed>) {
        let db = nokv_testkit::open_db(nokv_vfs_mem::MemFs::new(), nokv_db::Options::new("db"))
            .expect("a database");
        let inner = Arc::new(crate::store::embedded::Embedded::new(db).expect("the families"));
        let flaky = Arc::new(Flaky { inner, commits: AtomicUsize::new(0), keys_sent: AtomicUsize::new(0) });
        let mut dump = b"REDIS0009\xfe\x00".to_vec();
        for key in 0..KEYS {
            dump.extend_from_slice(format!("\x00\x04{key:04}\x01v").as_bytes());
        }
        dump.push(0xff);
        dump.extend_from_slice(&[0; 8]);
        let mut file = unnamed_file(Path::new("")).expect("a file");
        file.write_all(&dump).expect("a write");
        let waited = AtomicUsize::new(0);
        let retry = Retry::new(move |_| waited.fetch_add(1, Ordering::Relaxed) < waits);
        let loader: Arc<dyn Loader> = flaky.clone();
        let position = Followed { offset: 7, db: 0, history: [b'0'; 40] };
        (flaky, replace_all(&loader, &file, position, &retry, false))
    }

    #[test]
    fn a_full_sync_repeats_only_the_step_that_failed() {
        let (flaky, position) = full_sync(100);
        assert_eq!(
            read_current(flaky.inner.clone()).expect("rows").position,
            Some(position.expect("a full sync"))
        );
        assert_eq!(flaky.keys_sent.load(Ordering::Relaxed), 3 * KEYS);
        let mut cursor = flaky.scan_keys(Table::Keys(0), &[], None).expect("a cursor");
        for key in 0..KEYS {
            assert!(cursor.advance().expect("a read"));
            assert_eq!(cursor.key(), format!("{key:04}").as_bytes());
        }
    }

    #[test]
    fn a_full_sync_that_may_wait_no_longer_stores_no_position() {
        let (flaky, position) = full_sync(6);
        assert!(position.is_err());
        assert_eq!(read_current(flaky.inner.clone()).expect("rows").position, None);
    }
}
