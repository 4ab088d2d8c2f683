//! `nokv wal`: operates on directories of log segments, whether a database's WAL or a standalone log.
//!
//! Only `append` writes to the log, through the public API and under the log's lock. The other commands take
//! no lock and can run alongside a writer. `dump` and `tail` share one output format.

use std::ffi::OsString;
use std::io::{self, BufRead, Read};
use std::time::Duration;

use nokv_core::formats::walfs::Position;
use nokv_core::vfs::Vfs;
use nokv_core::wal::{self, EndState, IndexState, Log, LogOptions, OpenReport, SegmentCheck, Verified};
use nokv_db::Error;
use nokv_db::wal_tail::FileTail;
use nokv_vfs_std::StdFs;
use output::plural;
use serde_json::{Value as Json, json};

use super::args::{Wal, WalAppend, WalBackup, WalDir, WalTail};
use crate::output;
use crate::session::Session;
use crate::store::db::{failure, is_database, text_of};
use crate::store::{Backend, Exit, Failure, Result, WalEnd, WalRecord};

/// The polling interval of `tail --follow`.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Converts a log error into a [`Failure`].
fn log_failure(dir: &str, error: &Error) -> Failure {
    match error {
        Error::Locked { file, pid } => {
            let who = pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"));
            Failure::new(format!("{who} has the log open"), file.clone(), "wait until it ends, or stop it")
        }
        Error::Corrupt { file, offset, what, .. } => {
            let place = format!("{file} byte {offset}");
            let next = "keep a copy of the directory; nokv wal verify shows all damage";
            Failure::new(format!("the log is damaged ({what})"), place, next).with_exit(Exit::Negative)
        }
        Error::BatchTooLarge { bytes, limit, .. } => {
            let what = format!(
                "the record of {bytes} bytes does not fit into a segment, which holds at most {limit}"
            );
            Failure::new(what, dir, "use larger segments with --segment-bytes")
        }
        Error::InvalidArgument(what) => Failure::new(what.clone(), dir, ""),
        other => failure(dir, other),
    }
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn wal(&mut self, command: &Wal) -> Result<()> {
        match command {
            Wal::Dump(log) => self.wal_dump(log),
            Wal::Append(args) => self.wal_append(args),
            Wal::Verify(log) => self.wal_verify(log),
            Wal::Tail(args) => self.wal_tail(args),
            Wal::Backup(args) => self.wal_backup(args),
        }
    }

    fn wal_dump(&mut self, log: &WalDir) -> Result<()> {
        let end = self.backend.wal_dump(&log.dir, &log.ext, &mut |record| {
            output::wal_record(self.out, record, self.json).map_err(|e| Failure::output(&e))
        })?;

        let dir = log.dir.display();
        match end {
            WalEnd::Clean => Ok(()),
            WalEnd::Empty => Err(no_segments(log)),
            WalEnd::Torn { segment, offset, what } => self.note(&format!(
                "the last write is incomplete ({what}): {dir} segment {segment} offset {offset}: opening the log \
                 for writing removes it"
            )),
            WalEnd::Damage { segment, offset, what, whole_behind } => {
                let behind = plural(whole_behind, "whole record");
                let follow = if whole_behind == 1 { "follows" } else { "follow" };
                let what = format!("the log is damaged ({what}), and {behind} {follow}");
                let place = format!("{dir} segment {segment} offset {offset}");
                // Only a database can be repaired. A standalone log can only be verified.
                let next = if is_database(&log.dir.join("..")) {
"keep a copy of the directory; nokv repair shows what can be saved"
} else {
"keep a copy of the directory; nokv wal verify shows all damage"
};
                Err(Failure::new(what, place, next).with_exit(Exit::Negative))
            }
        }
    }

    fn wal_append(&mut self, args: &WalAppend) -> Result<()> {
        let dir = text_of(&args.log.dir)?;
        let given = given_records(args)?;
        let options = LogOptions {
            ext: args.log.ext.clone(),
            segment_bytes: args.segment_bytes,
            clock: Some(nokv_db::system_clock()),
            ..LogOptions::default()
        };
        let fail = |e: Error| log_failure(dir, &e);
        let log = Log::open(StdFs::new(), dir, options).map_err(fail)?;

        if let OpenReport { cut_at: Some(at), cut_what, records_cut, .. } = log.report() {
            let what = cut_what.unwrap_or("a record");
            self.note(&format!(
                "the incomplete end of the log was cut off (expected {what}), and {} with it: {dir} segment {} offset {}",
                plural(*records_cut, "whole record"),
                at.segment,
                at.offset
            ))?;
        }

        let mut appender = Appender {
            index: args.index.unwrap_or_else(|| following(&log)),
            ..Appender::new(&log, args.sync)
        };
        let done = match given {
            Some(records) => records.iter().try_for_each(|r| appender.append(r).map_err(fail)),
            None => each_line(&mut io::stdin().lock(), |line| appender.append(line).map_err(fail)),
        };

        // Close and sync even after an error, so that the records appended so far are durable.
        let records = appender.records;
        let first = appender.first;
        let last = appender.last;
        let closed = log.close().map_err(fail);
        done.and(closed.map(|_| ())).map_err(|mut failure| {
            let were = if records == 1 { "was" } else { "were" };
            failure.what = format!("{}; {} {were} appended before", failure.what, plural(records, "record"));
            failure
        })?;

        let place = |p: Option<Position>| p.map_or(Json::Null, |p| p.to_string().into());
        let answer = json!({"records": records, "first": place(first), "last": place(last)});
        output::answer(self.out, &answer, self.json).map_err(|e| Failure::output(&e))
    }

    fn wal_verify(&mut self, log: &WalDir) -> Result<()> {
        let dir = text_of(&log.dir)?;
        let verified = wal::verify(listed(log)?, dir, &log.ext).map_err(|e| log_failure(dir, &e))?;
        if verified.segments.is_empty() {
            return Err(no_segments(log));
        }
        output::answer(self.out, &report_of(&verified), self.json).map_err(|e| Failure::output(&e))?;
        match &verified.end {
            EndState::TornTail { segment, offset, what, .. } => self.note(&format!(
                "the last write is incomplete ({what}): {dir} segment {segment} offset {offset}: opening the log \
                 for writing removes it"
            ))?,
            EndState::Clean | EndState::Damage { .. } => {}
        }
        if !verified.is_damaged() {
            return Ok(());
        }
        let next = "keep a copy of the directory; the records before and after the damage are intact; to give up a \
                    damaged last record, delete walfs.closed";
        Err(Failure::new("the log is damaged", dir, next).with_exit(Exit::Negative))
    }

    fn wal_tail(&mut self, args: &WalTail) -> Result<()> {
        let dir = text_of(&args.log.dir)?;
        let fail = |e: Error| log_failure(dir, &e);
        let after = args.after.map(|(segment, offset)| Position { segment, offset });
        let mut tail = FileTail::new(listed(&args.log)?, dir, &args.log.ext, after).map_err(fail)?;

        loop {
            while let Some(record) = tail.poll().map_err(fail)? {
                let record = WalRecord {
                    segment: record.position.segment,
                    offset: record.position.offset,
                    log_index: record.log_index,
                    data: record.payload,
                };
                output::wal_record(self.out, &record, self.json).map_err(|e| Failure::output(&e))?;
            }

            if !args.follow {
                let Position { segment, offset } = tail.position();
                return match segment {
                    // Not an error: the log may be about to be created.
                    0 => {
                        let Failure { what, place, next, .. } = no_segments(&args.log);
                        self.note(&format!("{what}: {place}: {next}"))
                    }
                    _ => self.note(&format!("no new data: {dir} segment {segment} offset {offset}")),
                };
            }

            self.out.flush().map_err(|e| Failure::output(&e))?;
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn wal_backup(&mut self, args: &WalBackup) -> Result<()> {
        let dir = text_of(&args.log.dir)?;
        let fail = |e: Error| log_failure(dir, &e);
        let options = LogOptions {
            ext: args.log.ext.clone(),
            read_only: true,
            create: false,
            log_index: false,
            ..LogOptions::default()
        };
        let log = Log::open(listed(&args.log)?, dir, options).map_err(fail)?;
        let copies = log.backup_segments_after(args.after, text_of(&args.to)?).map_err(fail)?;
        let row = |(segment, file): (u32, String)| json!({"segment": segment, "file": file});
        let rows: Vec<Json> = copies.into_iter().map(row).collect();
        if rows.is_empty() {
            self.note(&format!("no segment above {} is finished: {dir}", args.after))?;
        }
        output::answer(self.out, &json!({"segments": rows}), self.json).map_err(|e| Failure::output(&e))
    }
}

fn no_segments(log: &WalDir) -> Failure {
    let dir = log.dir.display();
    let next = if is_database(&log.dir) {
        format!("this is the directory of a database; its log is in {}", log.dir.join("wal").display())
    } else {
        "give the directory of a walfs log, and --ext if its files have another extension; \
                  logs of other formats, such as the Go original's, cannot be read"
            .to_owned()
    };
    Failure::new(format!("there are no log segments (NNNNNNNNN{})", log.ext), dir.to_string(), next)
}

/// Returns the file system, after checking that the log directory exists.
fn listed(log: &WalDir) -> Result<StdFs> {
    let fs = StdFs::new();
    let dir = text_of(&log.dir)?;
    match fs.list(dir) {
        Ok(_) => Ok(fs),
        Err(e) => Err(failure(dir, &Error::io("list", dir, e))),
    }
}

/// Returns the log index that follows the last record, or 0 if the log has no indexes.
fn following(log: &Log<StdFs>) -> u64 {
    let segments = log.segments();
    match segments.iter().rev().find(|s| s.entries > 0 || s.first_log_index != 0) {
        Some(s) if s.first_log_index != 0 => s.first_log_index.saturating_add(s.entries),
        _ => 0,
    }
}

struct Appender<'l> {
    log: &'l Log<StdFs>,
    sync: bool,
    /// Log index of the next record, 0 for none.
    index: u64,
    records: u64,
    first: Option<Position>,
    last: Option<Position>,
}

impl<'l> Appender<'l> {
    const fn new(log: &'l Log<StdFs>, sync: bool) -> Self {
        Self { log, sync, index: 0, records: 0, first: None, last: None }
    }

    fn append(&mut self, payload: &[u8]) -> std::result::Result<(), Error> {
        let position = self.log.append(payload, self.index)?;
        if self.index != 0 {
            self.index = self.index.saturating_add(1);
        }
        self.records += 1;
        self.first.get_or_insert(position);
        self.last = Some(position);
        if self.sync {
            self.log.sync()?;
        }
        Ok(())
    }
}

/// Returns the records from `--value` or `--hex`, or `None` to read standard input. Runs before the log is
/// opened.
fn given_records(args: &WalAppend) -> Result<Option<Vec<Vec<u8>>>> {
    if !args.value.is_empty() {
        let bytes = |value: &OsString| value.as_encoded_bytes().to_vec();
        return Ok(Some(args.value.iter().map(bytes).collect()));
    }
    if args.hex.is_empty() {
        return Ok(None);
    }
    let bytes = |text: &String| {
        if let Ok(bytes) = base16ct::mixed::decode_vec(text) {
            return Ok(bytes);
        }
        Err(Failure::new(
            "this is not hexadecimal",
            format!("argument {text}"),
            "use two digits for each byte",
        ))
    };
    args.hex.iter().map(bytes).collect::<Result<_>>().map(Some)
}

/// Calls `visit` for each line as it arrives. The last line needs no line feed.
fn each_line(input: &mut impl BufRead, mut visit: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    // A frame's length is 32 bits.
    const LINE_BYTES_MAX: u64 = u32::MAX as u64;
    let mut line = Vec::new();
    loop {
        line.clear();
        let read = input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line).map_err(|e| {
            Failure::new(format!("the input cannot be read ({e})"), "standard input", "run the command again")
        })?;
        if read == 0 {
            return Ok(());
        }
        visit(line.trim_suffix(b"\n"))?;
    }
}

/// The table of `verify`.
fn report_of(verified: &Verified) -> Json {
    let row = |s: &SegmentCheck| {
        let index = match s.index {
            IndexState::Absent => "-",
            IndexState::Good => "good",
            IndexState::Ignored => "ignored",
        };
        let header =
            s.header.as_ref().map_or_else(|m| format!("expected {}", m.what), |()| "good".to_owned());
        let damage = s.damage.map_or(Json::Null, |(offset, what, behind)| {
            format!("{offset}: expected {what}; {behind} whole behind").into()
        });
        json!({
            "segment": s.info.number,
            "state": if s.info.sealed { "sealed" } else { "active" },
            "records": s.info.entries,
            "log_index": s.info.first_log_index,
            "end": s.info.end,
            "size": s.info.file_bytes,
            "index": index,
            "header": header,
            "damage": damage,
        })
    };

    let end = match &verified.end {
        EndState::Clean => json!("clean"),
        EndState::TornTail { segment, offset, .. } => json!(format!("torn at {segment}:{offset}")),
        EndState::Damage { segment, offset, what, whole_records_behind } => {
            let behind = plural(*whole_records_behind, "whole record");
            json!(format!("damaged at {segment}:{offset}: expected {what}; {behind} behind it"))
        }
    };

    json!({
        "records": verified.segments.iter().map(|s| s.info.entries).sum::<u64>(),
        "end": end,
        "segments": verified.segments.iter().map(row).collect::<Vec<_>>(),
    })
}
