//! Opening a log, for reading and for writing.
//!
//! Implements [`Log::open`] under the invariants of [`super::log`]. The engine's WAL and [`super::truncate`]
//! share the helpers.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec::Vec;

use nokv_formats::walfs::{
    FRAME_OVERHEAD_BYTES, HEADER_BYTES, Position, SegmentHeader, parse_segment_file_name, segment_file_name,
};

use super::close_mark;
use super::log::{LOCK_FILE_NAME, Log, Mode, OpenReport};
use super::options::{LogOptions, OnDamage, check_marker};
use super::owner::refuse_database_log;
use super::truncate::{apply_in_memory, finish, pending};
use crate::error::{Error, IoContext, IoOp, Result};
use crate::planted::{self, Bug};
use crate::sync::Arc;
use crate::vfs::{IoErrorKind, OpenMode, Vfs, join};
use crate::wal::origin::{MAGIC_BYTES, copy_unknown};
use crate::wal::segment::{Segment, copy_before_write, make_dir, zero_file};
use crate::wal::survey::{
    SegmentInfo, Surveyed, Verdict, classify, list_segments, log_index_of, survey_segment,
};
use crate::wal::tail::{Config, Rotated, Tail, remove_segment};

impl<V: Vfs> Log<V> {
    pub(super) fn open_read_only(fs: V, dir: &str, options: LogOptions) -> Result<Self> {
        let (fs, anchor) = fs.anchor(dir).at(IoOp::Open.name(), dir)?;
        let mut surveyed = survey(&fs, dir, &options.ext)?;
        check_markers(&surveyed, &options)?;
        if let Some(truncation) = pending(&fs, dir)? {
            apply_in_memory(&mut surveyed, &truncation);
        }
        close_mark::apply(&fs, dir, &mut surveyed)?;
        let report = rebuild_headers(&mut surveyed, options.marker);
        let damage = match classify(&surveyed) {
            Verdict::Corrupt { segment, damage, behind } => Some((segment, damage, behind)),
            // Readers stop where recovery would cut.
            Verdict::Torn { segment, .. } => {
                surveyed.retain(|s| s.number <= segment);
                None
            }
            Verdict::Clean => None,
        };
        let segments = surveyed.iter().map(Surveyed::info).collect();
        let mode = Mode::Reading { segments, damage };
        let log = Self::assemble(fs, anchor, dir, options, mode, report);
        log.load_positions()?;
        Ok(log)
    }

    pub(super) fn open_writing(fs: V, dir: &str, options: LogOptions) -> Result<Self> {
        let config = config_of(dir, &options)?;
        refuse_database_log(&fs, dir, &options.ext)?;
        if options.create {
            make_dir(&fs, dir)?;
        }

        let (fs, anchor) = fs.anchor(dir).at(IoOp::Open.name(), dir)?;
        let lock_path = join(dir, LOCK_FILE_NAME);
        let lock = fs.lock(&lock_path).map_err(|e| match e.kind {
            IoErrorKind::WouldBlock => Error::Locked {
                file: lock_path.clone(),
                pid: u32::try_from(e.code).ok().filter(|pid| *pid != 0),
            },
            _ => Error::io("lock", &lock_path, e),
        })?;

        let mut surveyed = survey(&fs, dir, &options.ext)?;
        check_markers(&surveyed, &options)?;
        for s in &surveyed {
            s.origin.refuse_foreign(&s.path)?;
        }

        if let Some(truncation) = pending(&fs, dir)? {
            copy_unknown(&fs, &surveyed)?;
            // ORDER: the truncation intent is durable before anything is removed.
            fs.sync_dir(dir).at(IoOp::SyncLogDir.name(), dir)?;
            finish(&fs, &config, &truncation)?;
            surveyed = survey(&fs, dir, &options.ext)?;
        }

        close_mark::apply(&fs, dir, &mut surveyed)?;
        let mut report = rebuild_headers(&mut surveyed, options.marker);
        let (segment, damage, behind) = match classify(&surveyed) {
            Verdict::Clean => (0, None, 0),
            Verdict::Corrupt { segment, damage, behind } if options.on_damage == OnDamage::Refuse => {
                return Err(damage.error(&join(dir, &segment_file_name(segment, &options.ext)), behind));
            }
            Verdict::Torn { segment, damage, behind } | Verdict::Corrupt { segment, damage, behind } => {
                (segment, Some(damage), behind)
            }
        };

        copy_unknown(&fs, &surveyed)?;
        if damage.is_none() {
            remove_temporaries(&fs, dir, &options.ext)?;
        }
        // ORDER: sync directory entries left unsynced by the previous process before depending on them.
        fs.sync_dir(dir).at(IoOp::SyncLogDir.name(), dir)?;

        if let Some(damage) = damage {
            report.cut_at = Some(Position { segment, offset: damage.offset });
            report.cut_what = Some(damage.what);
            report.records_cut = behind;
            remove_after(&fs, dir, &options.ext, &mut surveyed, segment)?;
        }

        let (active, settled) = resume(&fs, &config, surveyed, options.create)?;
        let tail = Box::new(Tail::new(fs.clone(), config, active, settled));
        let mode = Mode::Writing { tail, _lock: lock };
        let log = Self::assemble(fs, anchor, dir, options, mode, report);
        log.load_positions()?;
        Ok(log)
    }
}

/// Is `name` that of a segment, its index file, or one of these that was still being made?
pub(crate) fn is_own_file_name(name: &str, ext: &str) -> bool {
    let name = name.trim_suffix(".tmp");
    parse_segment_file_name(name.trim_suffix(".idx"), ext).is_some()
}

/// Deletes temporary files left by a crash and returns their count. Do not call it from an open that
/// truncates the log.
pub(crate) fn remove_temporaries<V: Vfs>(fs: &V, dir: &str, ext: &str) -> Result<u64> {
    let mut removed = 0;
    for entry in fs.list(dir).at("list", dir)? {
        if !entry.is_dir && entry.name.ends_with(".tmp") && is_own_file_name(&entry.name, ext) {
            let path = join(dir, &entry.name);
            fs.unlink(&path).at(IoOp::Unlink.name(), &path)?;
            removed += 1;
        }
    }
    Ok(removed)
}

fn survey<V: Vfs>(fs: &V, dir: &str, ext: &str) -> Result<Vec<Surveyed>> {
    list_segments(fs, dir, ext)?.iter().map(|f| survey_segment(fs, f, true)).collect()
}

/// Validates the options and builds the writer's configuration.
pub(super) fn config_of(dir: &str, options: &LogOptions) -> Result<Config> {
    let minimum = (HEADER_BYTES + FRAME_OVERHEAD_BYTES) as u64;
    if options.segment_bytes < minimum || !options.segment_bytes.is_multiple_of(8) {
        return Err(Error::InvalidArgument(
            "a segment size must be a multiple of 8 and at least 80 bytes".into(),
        ));
    }
    Ok(Config {
        dir: dir.to_string(),
        ext: options.ext.clone(),
        segment_bytes: options.segment_bytes,
        first_segment_bytes: options.segment_bytes,
        segment_bytes_min: options.segment_bytes,
        marker: options.marker,
        write_index: true,
        strict_first_index: true,
        only_headers_prove: true,
        recycle: false,
        clock: options.clock.clone(),
    })
}

fn check_markers(surveyed: &[Surveyed], options: &LogOptions) -> Result<()> {
    let validator = options.marker_validator.as_ref();
    let headers = surveyed.iter().filter_map(|s| Some((s, s.header.as_ref().ok()?)));
    for (s, header) in headers {
        check_marker(validator, &s.path, header.marker)?;
    }
    Ok(())
}

/// Rebuilds torn headers from the records. The first log index is derived from the previous segment, or else
/// read from the raw header, where a torn write leaves it unchanged.
pub(crate) fn rebuild_headers(surveyed: &mut [Surveyed], marker: u32) -> OpenReport {
    let mut report = OpenReport::default();
    let mut follows = None;
    for s in surveyed {
        if s.header.is_err() {
            report.headers_rebuilt.push(s.number);
            let index = follows.unwrap_or(s.raw_first_index);
            // Discard a first index that would overflow.
            let index = log_index_of(index, s.entries.saturating_sub(1)).map_or(0, |_| index);
            s.header = Ok(SegmentHeader::new(0, index, marker));
            s.header_rebuilt = true;
        }
        follows = s.header.as_ref().ok().map(|h| match h.first_log_index {
            0 => 0,
            first => first.saturating_add(s.entries),
        });
    }
    report
}

/// Zeroes and deletes the segments after `segment`, newest first, so that a crash midway recovers to the same
/// end.
pub(crate) fn remove_after<V: Vfs>(
    fs: &V,
    dir: &str,
    ext: &str,
    surveyed: &mut Vec<Surveyed>,
    segment: u32,
) -> Result<()> {
    while let Some(last) = surveyed.pop_if(|s| s.number > segment) {
        if last.links > 1 {
            copy_before_write(fs, dir, &last.path)?;
        }
        let file = fs.open(&last.path, OpenMode::ReadWrite).at(IoOp::Open.name(), &last.path)?;
        // The magic number stays, or a crash could leave what looks like a foreign file.
        zero_file(&file, &last.path, last.file_bytes.min(MAGIC_BYTES as u64), last.file_bytes)?;
        remove_segment(fs, dir, ext, last.number)?;
    }
    Ok(())
}

fn resume<V: Vfs>(
    fs: &V,
    config: &Config,
    mut surveyed: Vec<Surveyed>,
    create: bool,
) -> Result<(Rotated<V>, VecDeque<SegmentInfo>)> {
    let last = surveyed.pop();
    let mut settled: VecDeque<_> = VecDeque::new();

    // Seal earlier segments that a crash left unsealed.
    for s in surveyed {
        if !s.is_sealed() {
            open_surveyed(fs, config, &s)?.segment.seal(s.end, s.entries, config.now_ns())?;
            crate::wal::tail::write_index(fs, config, s.number)?;
        }
        settled.push_back(SegmentInfo { sealed: true, ..s.info() });
    }

    match last {
        None if !create => Err(Error::InvalidArgument(alloc::format!("no log in {}", config.dir))),
        None => Ok((fresh(config.create_segment(fs, 1, 0)?), settled)),
        Some(last) if last.is_sealed() && last.damage.is_none() => {
            let follows = match last.info().first_log_index {
                0 => 0,
                first => first.saturating_add(last.entries),
            };
            let number = last.number.saturating_add(1);
            settled.push_back(last.info());
            Ok((fresh(config.create_segment(fs, number, follows)?), settled))
        }
        Some(last) => Ok((open_surveyed(fs, config, &last)?, settled)),
    }
}

pub(crate) fn fresh<V: Vfs>(segment: Segment<V>) -> Rotated<V> {
    Rotated { segment: Arc::new(segment), end: HEADER_BYTES as u64, entries: 0 }
}

/// Opens a segment for appends, zeroes the space after its records and syncs it.
pub(super) fn open_surveyed<V: Vfs>(fs: &V, config: &Config, s: &Surveyed) -> Result<Rotated<V>> {
    if s.links > 1 {
        copy_before_write(fs, &config.dir, &s.path)?;
    }
    let old = s.header.as_ref().map_or_else(|_| config.header(s.raw_first_index), |h| *h);
    let header = SegmentHeader {
        write_offset: s.end,
        entry_count: s.entries,
        flags: nokv_formats::walfs::FLAG_ACTIVE,
        ..old
    };
    // A file cut short by a failing disk gets its full size back; a larger one keeps its own.
    let capacity =
        if s.file_bytes < HEADER_BYTES as u64 { config.first_segment_bytes } else { s.file_bytes / 8 * 8 };
    let segment = Segment::open(fs, s.path.clone(), s.number, capacity, header)?;
    segment.rewrite_range(old.write_offset.min(s.end), s.end)?;
    if !planted::is(Bug::CutBytesStay) {
        segment.zero_from(s.end)?;
    }
    segment.sync_all(s.end)?;
    segment.update_header(|_| {})?;
    segment.flush_header()?;
    Ok(Rotated { segment: Arc::new(segment), end: s.end, entries: s.entries })
}
