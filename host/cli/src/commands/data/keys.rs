//! The commands on keys: `get`, `set`, `del`, `scan` and `export`.

use std::ffi::OsStr;
use std::io::{self, IsTerminal, Read, Write};
use std::path::Path;

use nokv_db::IterOptions;
use serde_json::json;

use super::args;
use super::losses::{self, Carries};
use crate::args::bytes_of;
use crate::output;
use crate::output::meter::Meter;
use crate::output::progress::Unit;
use crate::records::limits::RECORD_BYTES_DEFAULT;
use crate::records::{RecordWriter, jsonl, spreadsheet, tsv};
use crate::session::Session;
use crate::store::{Access, Backend, Exit, Failure, Form, Result, Row, Store, Walk};

/// Records between progress bar updates.
const RECORDS_PER_TICK: u64 = 1024;
/// `del --prefix` deletes keys in batches of at most this many, or about this many bytes.
const DELETE_KEYS: usize = 1000;
const DELETE_BYTES: usize = 256 << 10;

/// Prints keys without values, as JSON or with the escapes of TSV.
struct KeyWriter(Option<jsonl::Writer>);

impl RecordWriter for KeyWriter {
    fn write(&mut self, out: &mut dyn Write, Row { key, .. }: Row<'_>) -> io::Result<()> {
        match &mut self.0 {
            Some(json) => json.write_key(out, key),
            None => tsv::write_escaped(out, key).and_then(|()| out.write_all(b"\n")),
        }
    }
}

/// Prints nothing, for `scan --count`.
struct Discard;

impl RecordWriter for Discard {
    fn write(&mut self, _: &mut dyn Write, _: Row<'_>) -> io::Result<()> {
        Ok(())
    }
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn get(&mut self, dir: &Path, args: &args::Key) -> Result<()> {
        let key = bytes_of(&args.key, args.escaped)?;
        let store = self.open_records(dir, Access::Read)?;
        let value = store.get(&key)?;
        store.close()?;
        let Some(value) = value else {
            let place = format!("key {} in {}", key.escape_ascii(), dir.display());
            let next = if !args.escaped && is_escaped(&key) {
                "KEY was used literally; if it has escapes, as scan prints them, add --escaped"
            } else {
                "nokv scan --prefix lists the keys that exist"
            };
            return Err(Failure::new("there is no such key", place, next).with_exit(Exit::Negative));
        };
        let printed = if self.json {
            jsonl::Writer.write(self.out, Row::new(&key, &value))
        } else {
            self.out.write_all(&value).and_then(|()| self.out.write_all(b"\n"))
        };
        printed.map_err(|e| Failure::output(&e))
    }

    pub(crate) fn set(&mut self, dir: &Path, args: &args::Set) -> Result<()> {
        let key = bytes_of(&args.key, args.escaped)?;
        let value = match &args.value {
            None => value_from_stdin()?,
            Some(value) => bytes_of(value, args.escaped)?,
        };
        let store = self.open_records(dir, Access::Create)?;
        match args.ttl {
            Some(ttl) => store.set_with_ttl(&key, &value, ttl)?,
            None => store.set(&key, &value)?,
        }
        store.close()
    }

    pub(crate) fn del(&mut self, dir: &Path, args: &args::Del) -> Result<()> {
        if let Some(prefix) = &args.prefix {
            return self.del_prefix(dir, bytes_of(prefix, args.escaped)?);
        }
        let key = bytes_of(args.key.as_deref().unwrap_or_default(), args.escaped)?;
        let store = self.open_records(dir, Access::Write)?;
        store.del(&key)?;
        store.close()
    }

    fn del_prefix(&mut self, dir: &Path, prefix: Vec<u8>) -> Result<()> {
        if prefix.is_empty() {
            // Most likely a shell variable that was not set.
            return Err(Failure::new("an empty prefix would delete every key", "--prefix", "pass a prefix"));
        }

        let store = self.open_records(dir, Access::Write)?;
        let mut progress = Meter::new("del", Unit::Records);
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut deleted = 0;
        let range = IterOptions { prefix: Some(prefix), key_only: true, ..IterOptions::default() };

        store.scan(range, &mut |Row { key, .. }| {
            batch.push(key.to_vec());
            bytes += key.len();
            deleted += 1;
            if batch.len() >= DELETE_KEYS || bytes >= DELETE_BYTES {
                store.remove_many(&std::mem::take(&mut batch))?;
                bytes = 0;
                progress.at(deleted, None);
            }
            Ok(Walk::On)
        })?;

        store.remove_many(&batch)?;
        store.sync()?;
        drop(progress);
        store.close()?;
        self.print_count("deleted", deleted)
    }

    pub(crate) fn scan(&mut self, dir: &Path, args: &args::Listing) -> Result<()> {
        let bound = |key: Option<&OsStr>| key.map(|key| bytes_of(key, args.escaped)).transpose();
        let range = IterOptions {
            prefix: Some(bytes_of(&args.prefix, args.escaped)?).filter(|prefix| !prefix.is_empty()),
            lower: bound(args.start.as_deref())?,
            upper: bound(args.end.as_deref())?.filter(|end| !end.is_empty()),
            key_only: args.keys_only || args.count,
            reverse: args.reverse,
            ..IterOptions::default()
        };

        if range.upper.is_some() && range.lower > range.upper {
            let next = "--start is the lower bound, also with --reverse";
            return Err(Failure::new("--start is greater than --end", "command line", next));
        }

        let writer: &mut dyn RecordWriter = match (args.count, args.keys_only, self.json) {
            (true, ..) => &mut Discard,
            (_, true, json) => &mut KeyWriter(json.then(jsonl::Writer::default)),
            (.., true) => &mut jsonl::Writer,
            (.., false) => &mut tsv::Writer,
        };

        let store = self.open_records(dir, Access::Read)?;
        // A progress bar would garble records that are printed to the same terminal.
        let progress = (self.draw || args.count).then(|| Meter::new("scan", Unit::Records));
        let count = self.print_records(store, range, args.limit, None, progress, writer)?;
        if args.count { self.print_count("count", count) } else { Ok(()) }
    }

    pub(crate) fn export(&mut self, dir: &Path, args: &args::Export) -> Result<()> {
        let (writer, header, carries): (&mut dyn RecordWriter, _, _) = match args.format {
            args::OutputFormat::Jsonl => (&mut jsonl::Writer, "", Carries::Expiry),
            args::OutputFormat::Tsv => (&mut tsv::Export::default(), "", Carries::Nothing),
            args::OutputFormat::Csv => {
                (&mut spreadsheet::Writer::default(), spreadsheet::HEADER, Carries::Text)
            }
            #[cfg(feature = "redis")]
            args::OutputFormat::Rdb => return self.export_rdb(dir, args),
        };
        let store = self.open_records(dir, Access::Read)?;
        if let Some(note) = losses::check(&store, carries, args.accept_loss)? {
            self.note(&note)?;
        }
        self.out.write_all(header.as_bytes()).map_err(|e| Failure::output(&e))?;
        let progress = self.draw.then(|| Meter::new("export", Unit::Records));
        let whole = (!args.accept_loss).then_some(carries);
        self.print_records(store, IterOptions::default(), None, whole, progress, writer).map(drop)
    }

    /// Prints up to `limit` records of `range`, closes the store, and returns the number of records. With
    /// `whole`, fails at a record that such a format does not hold.
    fn print_records(
        &mut self,
        store: B::Store,
        range: IterOptions,
        limit: Option<u64>,
        whole: Option<Carries>,
        mut progress: Option<Meter>,
        writer: &mut dyn RecordWriter,
    ) -> Result<u64> {
        let is_all = range.prefix.is_none() && range.lower.is_none() && range.upper.is_none();
        let total = limit.or_else(|| if is_all { store.entries_about() } else { None });
        let mut printed = 0;

        if limit != Some(0) && (range.upper.is_none() || range.lower < range.upper) {
            let key_only = range.key_only;
            store.scan(range, &mut |row| {
                // A cluster goes on changing after the check.
                if whole.is_some_and(|carries| !carries.holds(&row)) {
                    let what = "a key that this format cannot carry was written during the export";
                    return Err(Failure::new(
                        what,
                        "the output is incomplete",
                        "discard it, and export again",
                    ));
                }
                if row.form == Form::RedisCollection && !key_only {
                    return Ok(Walk::On);
                }
                writer.write(self.out, row).map_err(|e| Failure::output(&e))?;
                printed += 1;
                if let Some(progress) = progress.as_mut()
                    && printed % RECORDS_PER_TICK == 0
                {
                    progress.at(printed, total.map(|total| total.max(printed)));
                }
                Ok(if limit == Some(printed) { Walk::Stop } else { Walk::On })
            })?;
        }

        store.close().map(|()| printed)
    }

    fn print_count(&mut self, name: &str, count: u64) -> Result<()> {
        self.answer(&if self.json { json!({ name: count }) } else { json!(count) })
    }
}

/// Reads the value of `set`, byte for byte.
fn value_from_stdin() -> Result<Vec<u8>> {
    let fail = |what: String, next| Failure::new(what, "standard input", next);
    let stdin = io::stdin().lock();
    let mut value = Vec::new();
    if !stdin.is_terminal() {
        let read = stdin.take(RECORD_BYTES_DEFAULT + 1).read_to_end(&mut value);
        read.map_err(|error| fail(format!("the value cannot be read ({error})"), "check the input"))?;
    }
    if value.len() as u64 > RECORD_BYTES_DEFAULT {
        let what = format!("the value is larger than {}", output::bytes(RECORD_BYTES_DEFAULT));
        return Err(fail(what, "split it over several keys"));
    }
    // Refuse empty input, so that an unset shell variable in place of VALUE does not erase a value.
    if value.is_empty() {
        return Err(fail(
            "no VALUE was given".to_owned(),
            "pass it after KEY ('' if it is empty), or pipe it in",
        ));
    }
    Ok(value)
}

/// Returns whether `arg` contains TSV escapes, all of them valid.
fn is_escaped(arg: &[u8]) -> bool {
    let mut plain = Vec::new();
    arg.contains(&b'\\') && tsv::unescape(arg, &mut plain).is_ok()
}
