//! `nokv import`: writes records to the database in input order.
//!
//! 1. Records are written in sequential atomic batches of at most [`BATCH_BYTES_MAX`], so an interrupted
//!    import leaves a prefix of the input.
//! 2. The command syncs before it exits, even after an invalid line or a full disk.
//! 3. The count of repeated keys is exact: it is the number of records whose key occurred earlier in the same
//!    input. Keys that were already in the database do not count.
//!
//! For 3, a set of 64-bit key hashes rules out most keys. The others (a known hash, or any key once the set
//! is full) are looked up in the current batch and then in the database, which knows whether the key was
//! written since the import began. Memory is bounded by one batch, its index and the set (about 38 MiB).

use std::cell::Cell;
use std::collections::HashSet;
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher};
use std::rc::Rc;
use std::time::Instant;

use super::args;
use crate::output::progress::Progress;
use crate::records::source::Source;
use crate::records::text::Head;
use crate::records::{ReadError, Record, RecordReader, csv, deb822, detect, json, jsonl, limits, tsv};
use crate::store::{Failure, Result, Row, Store};

/// Maximum bytes of keys and values in a batch. A larger record gets a batch of its own.
pub const BATCH_BYTES_MAX: usize = 512 << 10;
/// Maximum number of records in a batch.
const BATCH_RECORDS_MAX: usize = 4096;

/// Maximum number of key hashes: 7/8 of a power of two, the load factor at which the hash table would grow.
const SEEN_MAX: usize = (4 << 20) / 8 * 7;

/// The result of an import.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Report {
    /// Records read and written.
    pub records: u64,
    /// Records whose key occurred earlier in the input.
    pub repeated: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
    /// Wall-clock time.
    pub seconds: f64,
}

/// Returns a reader for `source`, in the format given in `args` or detected from the first lines. The first
/// record is parsed immediately, so that invalid input fails before a database is created.
///
/// # Errors
/// Fails on conflicting flags, an undetectable format or an invalid first record.
pub fn reader(args: &args::Import, source: Source) -> Result<Box<dyn RecordReader>> {
    let input_bytes = source.bytes_read();
    let max = args.max_record_bytes;
    let Source { reader: input, head, name, .. } = source;

    let field = args.key.as_deref();
    let detect = || detect::format_of(&head, field).or_else(|| detect::nearest_format(&head, field));
    let format = args.format.or_else(detect).ok_or_else(|| {
        if head.bytes.trim_ascii().is_empty() {
            let next = "check the file, or pass --format to accept empty input";
            return Failure::new("the input is empty", name.clone(), next);
        }
        let next = match field {
            Some(_) => "check the field name, or pass --format",
            None => "pass the key field with --key, or the format with --format",
        };
        Failure::new("cannot detect the input format", name.clone(), next)
    })?;

    if args.escapes.is_some() && (format != args::InputFormat::Tsv || field.is_some()) {
        let next = "omit the flag: it applies only to tsv without --key";
        return Err(Failure::new("this format has no escapes", "--escapes", next));
    }

    let table = |input, separator| csv::Reader::new(input, separator, field).limited(max);
    let lines = |input| head.with_line_feeds(input);
    let mut reader: Box<dyn RecordReader> = match (format, field) {
        (args::InputFormat::Jsonl, field) => Box::new(jsonl::Reader::new(lines(input), field).limited(max)),
        (args::InputFormat::Json, field) => Box::new(json::Reader::new(lines(input), field).limited(max)),
        (args::InputFormat::Csv, field) => Box::new(table(input, csv::separator(&head, field))),
        (args::InputFormat::Tsv, None) => match (header(args, &head), args.escapes) {
            (Some(tsv::Header::Table), _) => Box::new(table(input, b'\t')),
            (Some(tsv::Header::KeyValue), escapes) => {
                Box::new(tsv::Table::new(table(input, b'\t'), escapes, head.had_mark))
            }
            (Some(tsv::Header::Possible), None) => {
                let next = "pass the key column with --key, or add --escapes yes or --escapes no if all lines are records";
                return Err(Failure::new("the first pair may be a header", name, next));
            }
            (_, escapes) => {
                let reader = tsv::Reader::new(lines(input), escapes, head.had_mark);
                Box::new(reader.with_line_ends_of(&head).limited(max))
            }
        },
        (args::InputFormat::Tsv, Some(_)) => Box::new(table(input, b'\t')),
        (args::InputFormat::Deb822, Some(field)) => {
            Box::new(deb822::Reader::new(lines(input), field).limited(max))
        }
        #[cfg(feature = "redis")]
        (args::InputFormat::Rdb, _) => {
            return Err(Failure::new(
                "an RDB file has no fields to use as the key",
                "--format rdb",
                "leave out --key",
            ));
        }
        (args::InputFormat::Deb822, None) => {
            let next = "pass the key field, for example --key Package";
            return Err(Failure::new("deb822 needs a key", "--key", next));
        }
    };

    let first = match reader.next() {
        Ok(first) => first.map(|record| OwnedRecord {
            key: record.key.to_vec(),
            value: record.value.to_vec(),
            expires_at: record.expires_at,
            line: record.line,
        }),
        Err(ReadError { line, what, next }) => {
            let next = format!("{next} (nothing was stored)");
            return Err(Failure::new(what, format!("{name} line {line}"), next));
        }
    };
    Ok(Box::new(FirstRead { first, given: None, reader, records: 0, input_bytes }))
}

/// Returns whether the input may be TSV with a header. `--escapes yes` announces an export, which has none.
fn may_have_header(args: &args::Import) -> bool {
    let is_tsv = args.key.is_none() && args.format.is_none_or(|format| format == args::InputFormat::Tsv);
    is_tsv && args.escapes != Some(tsv::Escapes::Yes)
}

/// Returns how the first line of TSV input resembles a header.
fn header(args: &args::Import, head: &Head) -> Option<tsv::Header> {
    if may_have_header(args) { tsv::Header::find(head) } else { None }
}

/// Returns a note if the first line may be misread. An earlier release may have exported a header as a
/// record.
pub(crate) fn header_note(args: &args::Import, head: &Head) -> Option<&'static str> {
    match header(args, head) {
        Some(tsv::Header::KeyValue | tsv::Header::Table) => Some(
            "the line of key and value is read as a header, and any above it as titles: add --escapes yes if they are records",
        ),
        None if may_have_header(args) && tsv::first_record_stands_out(head) => {
            Some("the first line is read as a record: pass the key column with --key if it is a header")
        }
        _ => None,
    }
}

/// A [`Record`] that outlives the reader's buffer.
struct OwnedRecord {
    key: Vec<u8>,
    value: Vec<u8>,
    expires_at: u64,
    line: u64,
}

/// Wraps a reader whose first record was read ahead. Also limits the number of records relative to the input
/// size.
struct FirstRead {
    first: Option<OwnedRecord>,
    /// Owns the first record while the caller borrows it.
    given: Option<OwnedRecord>,
    reader: Box<dyn RecordReader>,
    records: u64,
    /// Input bytes consumed so far, before decompression.
    input_bytes: Rc<Cell<u64>>,
}

impl RecordReader for FirstRead {
    fn next(&mut self) -> std::result::Result<Option<Record<'_>>, ReadError> {
        self.given = self.first.take();
        let record = match &self.given {
            Some(OwnedRecord { key, value, expires_at, line }) => {
                Some(Record { key, value, expires_at: *expires_at, line: *line })
            }
            None => self.reader.next()?,
        };
        if let Some(record) = &record {
            self.records += 1;
            limits::check_records(self.records, self.input_bytes.get(), record.line)?;
        }
        Ok(record)
    }
}

/// Writes all records of `reader` and syncs. `name` identifies the input in messages. `tick` is called after
/// each batch.
///
/// # Errors
/// Fails on an invalid record or a failed write. The message says which prefix of the input was stored.
pub fn run(
    store: &impl Store,
    reader: &mut dyn RecordReader,
    name: &str,
    progress: &Progress,
    tick: &mut dyn FnMut(&Progress),
) -> Result<Report> {
    let start = Instant::now();
    let mut writer = Writer::new(store, SEEN_MAX)?;
    let read_error = match writer.take_all(reader, progress, tick) {
        Ok(read_error) => read_error,
        Err(failure) => return Err(writer.stopped(failure, name)),
    };

    let report = Report { seconds: start.elapsed().as_secs_f64(), ..writer.report };
    match read_error {
        None => Ok(report),
        Some(ReadError { line, what, next }) => {
            let before = match report.records {
                1 => "the 1 record before it is stored".to_owned(),
                n => format!("the {n} records before it are stored"),
            };
            let next = format!("{next} ({before})");
            Err(Failure::new(what, format!("{name} line {line}"), next))
        }
    }
}

/// Collects records into batches.
struct Writer<'s, S> {
    store: &'s S,
    /// The sequence number or timestamp at the start of the import.
    mark: u64,
    seen: Seen,
    bytes: Vec<u8>,
    entries: Vec<Pending>,
    report: Report,
    /// The line of the last record in the current batch. `written_line` is that of the last record written.
    line: u64,
    written_line: u64,
}

/// The offsets of one record in the batch buffer.
struct Pending {
    start: usize,
    key_end: usize,
    end: usize,
    expires_at: u64,
    may_repeat: bool,
}

impl<'s, S: Store> Writer<'s, S> {
    fn new(store: &'s S, seen_max: usize) -> Result<Self> {
        Ok(Self {
            store,
            mark: store.mark()?,
            seen: Seen::new(seen_max),
            bytes: Vec::new(),
            entries: Vec::new(),
            report: Report { records: 0, repeated: 0, bytes: 0, seconds: 0.0 },
            line: 0,
            written_line: 0,
        })
    }

    /// Writes all records and syncs. Returns the parse error, if one ended the input early.
    fn take_all(
        &mut self,
        reader: &mut dyn RecordReader,
        progress: &Progress,
        tick: &mut dyn FnMut(&Progress),
    ) -> Result<Option<ReadError>> {
        let read_error = loop {
            match reader.next() {
                Ok(Some(record)) => {
                    if self.push(record)? {
                        tick(progress);
                    }
                }
                Ok(None) => break None,
                Err(read_error) => break Some(read_error),
            }
        };
        self.flush()?;
        self.store.sync()?;
        Ok(read_error)
    }

    /// Extends a write error with the number of records that were stored.
    fn stopped(&self, failure: Failure, name: &str) -> Failure {
        let after = if failure.is_unknown { "perhaps some" } else { "none" };
        let up_to = |verb: &str| {
            let first = match self.report.records {
                1 => "the first record".to_owned(),
                n => format!("the first {n} records"),
            };
            format!("{first} (up to line {} of {name}) {verb}, and {after} after that", self.written_line)
        };
        let stored = match self.report.records {
            0 => format!("{after} of the records of {name} were stored"),
            // The batches are not yet synced. A sync needs no space, so it can succeed on a full disk.
            _ if self.store.sync().is_ok() => up_to("were stored"),
            _ => up_to("were written but may not survive power loss"),
        };
        let next = if failure.next.is_empty() { stored } else { format!("{stored}; {}", failure.next) };
        Failure { next, ..failure }
    }

    /// Adds a record. Returns true if the previous batch was written to make space.
    fn push(&mut self, record: Record<'_>) -> Result<bool> {
        let bytes = record.key.len() + record.value.len();
        let is_full = self.entries.len() == BATCH_RECORDS_MAX || self.bytes.len() + bytes > BATCH_BYTES_MAX;
        let flushed = is_full && !self.entries.is_empty();
        if flushed {
            self.flush()?;
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(record.key);
        self.bytes.extend_from_slice(record.value);
        let may_repeat = self.seen.may_hold(record.key);
        self.line = record.line;
        let key_end = start + record.key.len();
        self.entries.push(Pending {
            start,
            key_end,
            end: self.bytes.len(),
            expires_at: record.expires_at,
            may_repeat,
        });
        Ok(flushed)
    }

    /// Writes the batch.
    fn flush(&mut self) -> Result<()> {
        if self.entries.is_empty() {
            return Ok(());
        }
        let repeated = self.count_repeated()?;
        let bytes = &self.bytes;
        let mut rows = self.entries.iter().map(|e| Row {
            expires_at: e.expires_at,
            ..Row::new(&bytes[e.start..e.key_end], &bytes[e.key_end..e.end])
        });
        self.store.write(&mut rows)?;
        self.report.records += self.entries.len() as u64;
        self.report.repeated += repeated;
        self.report.bytes += self.bytes.len() as u64;
        self.written_line = self.line;
        self.entries.clear();
        self.bytes.clear();
        self.bytes.shrink_to(2 * BATCH_BYTES_MAX);
        Ok(())
    }

    /// Counts the records in the batch that repeat a key. Must be called before the batch is written.
    fn count_repeated(&self) -> Result<u64> {
        if self.entries.iter().all(|e| !e.may_repeat) {
            return Ok(0);
        }
        let mut in_batch = HashSet::with_capacity(self.entries.len());
        let mut repeated = 0;
        let mut open = Vec::new();
        for entry in &self.entries {
            let key = &self.bytes[entry.start..entry.key_end];
            match (in_batch.insert(key), entry.may_repeat) {
                (true, true) => open.push(key),
                (false, true) => repeated += 1,
                (_, false) => {}
            }
        }
        Ok(repeated + self.store.count_changed(&open, self.mark)?)
    }
}

/// A filter of the keys seen so far, without false negatives. The hash is randomly keyed, so input cannot
/// force collisions.
struct Seen {
    keys: RandomState,
    hashes: HashSet<u64, BuildHasherDefault<AsIs>>,
    max: usize,
}

impl Seen {
    fn new(max: usize) -> Self {
        Self { keys: RandomState::new(), hashes: HashSet::default(), max }
    }

    /// Inserts `key`. Returns false only if the key is certainly new.
    fn may_hold(&mut self, key: &[u8]) -> bool {
        let hash = self.keys.hash_one(key);
        // Once the set is full, keys are no longer recorded, so any key may be a repeat.
        if self.hashes.len() >= self.max {
            return true;
        }
        !self.hashes.insert(hash)
    }
}

/// An identity hasher: the set's elements are already hashes.
#[derive(Default)]
struct AsIs(u64);

impl Hasher for AsIs {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0 << 8 | u64::from(*byte);
        }
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::testing::MapStore;

    fn repeated(keys: &[u8], seen_max: usize, before: &[u8]) -> u64 {
        let store = MapStore::default();
        for key in before {
            store.set(&[*key], b"before").unwrap();
        }
        let mut writer = Writer::new(&store, seen_max).unwrap();
        for (i, key) in keys.iter().enumerate() {
            writer.push(Record { key: &[*key], value: b"v", expires_at: 0, line: i as u64 }).unwrap();
            if i % 3 == 2 {
                writer.flush().unwrap();
            }
        }
        writer.flush().unwrap();
        writer.report.repeated
    }

    #[test]
    fn repeated_keys_are_counted_exactly_at_any_bound_of_the_set() {
        for seen_max in [0, 1, 2, 3, 100] {
            assert_eq!(repeated(b"abcdef", seen_max, b""), 0);
            assert_eq!(repeated(b"aa", seen_max, b""), 1);
            assert_eq!(repeated(b"abcabcdda", seen_max, b""), 5);
            assert_eq!(repeated(b"abcda", seen_max, b"abcd"), 1, "keys of before do not count");
        }
    }

    #[test]
    fn import_on_a_full_disk_reports_its_progress_and_how_to_resume() {
        let records = 2 * BATCH_RECORDS_MAX + 100;
        let lines: String = (0..records).map(|i| format!("{i:05}\tv\n")).collect();
        for (batches, is_unknown, said) in [
            (0, false, "none of the records of in.tsv were stored; free some space"),
            (
                1,
                false,
                "the first 4096 records (up to line 4096 of in.tsv) were stored, and none after that; free",
            ),
            (
                2,
                false,
                "the first 8192 records (up to line 8192 of in.tsv) were stored, and none after that; free",
            ),
            (2, true, "(up to line 8192 of in.tsv) were stored, and perhaps some after that; free"),
        ] {
            let store = MapStore::default();
            store.fill_after(batches, is_unknown);
            let mut reader = tsv::Reader::new(std::io::Cursor::new(&lines), None, false);
            let failure = run(&store, &mut reader, "in.tsv", &Progress::hidden(), &mut |_| {}).unwrap_err();
            assert_eq!((failure.what.as_str(), failure.place.as_str()), ("the disk is full", "the map"));
            assert!(failure.next.contains(said), "{batches}: {}", failure.next);
            assert!(failure.next.ends_with("run the same command again"), "{}", failure.next);
            assert_eq!(store.pairs().len(), batches * BATCH_RECORDS_MAX);
            assert!(store.is_synced());
        }
    }

    #[test]
    fn batches_are_bounded_and_large_records_stand_alone() {
        let store = MapStore::default();
        let mut writer = Writer::new(&store, SEEN_MAX).unwrap();
        let large = vec![b'x'; 2 * BATCH_BYTES_MAX];
        for (key, value) in [("a", &large[..10]), ("b", &large[..]), ("c", &large[..10]), ("d", &large[..10])]
        {
            writer.push(Record { key: key.as_bytes(), value, expires_at: 0, line: 1 }).unwrap();
        }
        writer.flush().unwrap();
        assert_eq!(store.batches(), [1, 1, 2]);
        for i in 0..=BATCH_RECORDS_MAX as u64 {
            writer.push(Record { key: &i.to_be_bytes(), value: b"", expires_at: 0, line: 1 }).unwrap();
        }
        writer.flush().unwrap();
        assert_eq!(store.batches()[3..], [BATCH_RECORDS_MAX, 1]);
    }
}
