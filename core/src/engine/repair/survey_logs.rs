//! Plans the repair of the WAL and of the value log.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::redis::losses::LostRange;
use nokv_formats::vlog::SEGMENT_HEADER_BYTES;
use nokv_formats::walfs::segment_file_name;
use nokv_formats::{EntryRef, Kind, Seq};

use super::LogBounds;
use super::log::read_log;
use super::survey::{LostKeys, Survey, segments_of};
use crate::engine::WAL_DIR;
use crate::error::{Error, Result};
use crate::manifest::VlogSegmentState;
use crate::vfs::{Vfs, join};
use crate::vlog::list_segments;
use crate::wal::batch_log::SEGMENT_EXT;

impl<V: Vfs> Survey<'_, V> {
    pub(super) fn check_log(&mut self, bounds: LogBounds) -> Result<()> {
        if bounds.floor == 0 {
            return Ok(());
        }

        let state = &self.plan.work.state;
        let db_id = state.db_id;
        let flushed = state.flushed_seq;
        let mut last = state.last_seq;
        let values = &mut self.values;
        let families = &mut self.families;
        let losses = &mut self.plan.work.losses;
        let mut lost = LostKeys::default();
        let mut first_lost = None;
        let log = read_log(self.fs, self.dir, db_id, &bounds, &mut |start, op, seq| {
            last = last.max(seq);
            if op.kind == Kind::RangeDelete {
                families.note_id(op.key.cf);
            } else {
                families.note(op.key);
            }

            let entry = EntryRef {
                version: op.version,
                seq,
                kind: op.kind,
                meta: op.meta,
                expires_at: op.expires_at,
                value: op.value,
            };
            if op.kind == Kind::Pointer && seq > flushed && values.is_lost(op.key, &entry)? {
                lost.add(op.key, losses);
                first_lost.get_or_insert(start);
            }
            Ok(())
        })?;
        self.plan.cut = log.cut;

        let wal_dir = join(self.dir, WAL_DIR);
        let gap = log.first_seq.filter(|first| *first > Seq(flushed.0.saturating_add(1)));
        // Typed records are lost when the WAL is converted to a table.
        let groups = state.raft.len();
        let typed = (log.typed > 0 || groups > 0).then(|| {
            let records = log.typed;
            format!("{records} records of raft groups, and the log pointers of {groups} groups: this store must leave its groups")
        });
        let mut parts = Vec::new();
        if let Some(first) = gap
            && !self.plan.steps.is_empty()
        {
            parts.push(format!("the earlier writes {} to {}", flushed.0 + 1, first.0 - 1));
            self.plan.work.losses.add(LostRange::everything());
        }

        // `what` is true if the log cannot be replayed as it is, and must become a table.
        let what = match log.corruption {
            Some(Error::Corrupt { file, offset, what, .. }) => {
                let (done, gone) = match (log.end, log.batches) {
                    (Some(end), 1) => {
                        (format!("keep the log up to {end} (1 batch) as a table"), "after that position")
                    }
                    (Some(end), n) => {
                        (format!("keep the log up to {end} ({n} batches) as a table"), "after that position")
                    }
                    (None, _) => ("start a new, empty log".to_string(), "that were not flushed to a table"),
                };
                let is_gone = segments_of(self.fs, self.dir)?.is_empty();
                parts.push(if is_gone {
                    format!("all writes {gone}")
                } else {
                    format!("all writes {gone}: {what}")
                });
                parts.extend(typed);
                let what = if is_gone {
                    format!("{done}: {what}")
                } else {
                    format!("{done}; it is damaged at byte {offset}")
                };
                self.step(file, what, parts.join("; "));
                true
            }
            // A value lost after the durable mark of an unclosed WAL needs no repair: open truncates there.
            _ if lost.count > 0
                && (bounds.clean.is_some()
                    || first_lost.is_none_or(|at| at < log.durable_mark)
                    || list_segments(self.fs, self.dir)?.is_empty()) =>
            {
                parts.push(lost.text());
                parts.extend(typed);
                let what =
                    format!("keep it as a table without {} entries whose values cannot be read", lost.count);
                self.step(wal_dir.clone(), what, parts.join("; "));
                true
            }
            _ => false,
        };

        if !what {
            if !parts.is_empty() {
                self.step(wal_dir, "replay it although earlier writes are lost", parts.join("; "));
            }
            return Ok(());
        }

        // Include segments below the floor, or the next open would reject them as an unknown WAL.
        for number in segments_of(self.fs, self.dir)? {
            self.plan.work.aside.push(join(&wal_dir, &segment_file_name(number, SEGMENT_EXT)));
        }
        let state = &mut self.plan.work.state;
        state.last_seq = last;
        // Without a floor the next open makes a new log.
        state.wal_floor = 0;
        state.raft.clear();
        state.raft_removed.clear();
        self.plan.work.fold = Some(bounds);
        Ok(())
    }

    pub(super) fn check_value_log(&mut self) -> Result<()> {
        let found = list_segments(self.fs, self.dir)?;
        // One that is shorter than its header gets a new one, below.
        let size_of = |id: (u16, u32)| {
            let file = found.iter().find(|(b, s, _)| (*b, *s) == id);
            file.map(|(.., size)| (*size).max(SEGMENT_HEADER_BYTES))
        };

        let named: Vec<_> = self.plan.work.state.vlog_segments.iter().map(|(at, s)| (*at, *s)).collect();
        for (at, segment) in named {
            let path = self.values.path(at);
            let lost = match self.values.lost.get(&at) {
                Some(n) => format!("{n} values stored in it"),
                None => String::new(),
            };
            match size_of(at) {
                None => {
                    self.step(path, "leave it out: it is missing", lost);
                    self.plan.work.state.vlog_segments.remove(&at);
                }
                Some(size) if size < segment.size || (segment.sealed && size > segment.size) => {
                    let what = format!("accept its length of {size} bytes instead of {}", segment.size);
                    self.step(path, what, lost);
                    let fixed = VlogSegmentState { size, ..segment };
                    self.plan.work.state.vlog_segments.insert(at, fixed);
                }
                Some(_) => {}
            }
        }

        let state = &self.plan.work.state;
        let segment_ids: BTreeSet<_> =
            state.vlog_segments.keys().chain(self.values.used.keys()).copied().collect();
        let db_id = state.db_id;
        for at in segment_ids {
            if !self.values.header_is_whole(at, db_id)? {
                let path = self.values.path(at);
                self.step(path.clone(), "rewrite its header: it is damaged", "");
                self.plan.work.copied.push(path);
                self.plan.work.headers.push(at);
            }
        }
        Ok(())
    }
}
