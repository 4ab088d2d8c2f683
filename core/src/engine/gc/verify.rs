//! Verifies each victim's live-byte accounting against a sample before collecting it.
//!
//! The live-byte counts in table properties decide which tables are rewritten and when a segment is deleted,
//! so an undercount would lose data. GC reads a contiguous run of records and looks each one up: it is live
//! if an entry in the same view points to it. With L accounted live bytes, l live bytes in the sample and r
//! bytes outside it, `l <= L` must hold. Several tables or memtables can count one record, so `L <= l + r`
//! must hold for each of them alone. Otherwise the segment is excluded from GC and shows in the health
//! report.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::ControlFlow;

use nokv_formats::key::key_hash;
use nokv_formats::vlog::{Record, SEGMENT_HEADER_BYTES};
use nokv_formats::{KeyRef, Kind, ValuePtr};

use super::{SegmentBatch, SegmentId, ValueLogStep, Victim};
use crate::engine::gc::Collector;
use crate::engine::state::{CurrentView, Health};
use crate::engine::{Engine, EngineOptions};
use crate::error::{Error, Result};
use crate::heat::Signals;
use crate::index::MemIndex;
use crate::read::view::View;
use crate::vfs::Vfs;
use crate::vlog::{SampleLimit, SegmentUse, ValueLog};

/// Why a segment failed verification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Contradiction {
    /// The sample alone has more live bytes than are accounted for.
    MoreLive,
    /// The unsampled part is too small to hold the remaining accounted live bytes.
    MoreDead,
    /// A record or the segment cannot be read.
    Damaged(String),
}

/// A segment that is not collected, and why. Sizes in bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Bucket.
    pub bucket: u16,
    /// Segment in the bucket.
    pub segment: u32,
    /// Total size of the segment's records.
    pub bytes: u64,
    /// The segment's live bytes according to table and memtable statistics.
    pub expected_live: u64,
    /// Size of the sampled records.
    pub sampled: u64,
    /// Size of the live records in the sample.
    pub measured_live: u64,
    /// What is wrong.
    pub what: Contradiction,
}

impl core::fmt::Display for Refusal {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "segment {} of bucket {} is not collected: ", self.segment, self.bucket)?;
        if let Contradiction::Damaged(what) = &self.what {
            return f.write_str(what);
        }
        write!(
            f,
            "{} of {} bytes are live according to the statistics, but {} of {} in a sample",
            self.expected_live, self.bytes, self.measured_live, self.sampled
        )
    }
}

/// Checks a sample (`measured` live of `sampled` bytes) against the accounting (`live` of `bytes`).
pub(super) const fn check_sample(
    bytes: u64,
    live: u64,
    sampled: u64,
    measured: u64,
) -> Option<Contradiction> {
    if measured > live {
        return Some(Contradiction::MoreLive);
    }
    if live - measured > bytes.saturating_sub(sampled) {
        return Some(Contradiction::MoreDead);
    }
    None
}

/// Samples victims and excludes those that fail. It changes no file.
pub(super) struct Verifier<'e, V: Vfs, I: MemIndex> {
    view: &'e CurrentView<V, I>,
    vlog: &'e ValueLog<V>,
    gc: &'e Collector,
    health: &'e Health,
    options: &'e EngineOptions<I::Config>,
    signals: &'e dyn Signals,
}

impl<'e, V: Vfs, I: MemIndex> Verifier<'e, V, I> {
    pub(super) fn new(engine: &'e Engine<V, I>) -> Self {
        let Engine { view, vlog, gc, health, options, signals, .. } = engine;
        Self { view, vlog, gc, health, options, signals: &**signals }
    }

    /// Verifies all victims, and drops those that fail.
    pub(super) fn verify(&self, job: &mut SegmentBatch) -> Result<()> {
        let mut passed = Vec::with_capacity(job.victims.len());
        for victim in &job.victims {
            match self.verify_segment(victim)? {
                None => passed.push(*victim),
                Some(refusal) => {
                    job.report.refused += 1;
                    self.refuse(refusal);
                }
            }
        }
        job.verified = true;
        job.victims = passed;
        self.signals.value_log(&ValueLogStep::Started {
            buckets: job.buckets.clone(),
            segments: job.victims.len(),
            bytes: job.victims.iter().map(|v| v.bytes).sum(),
        });
        Ok(())
    }

    fn verify_segment(&self, victim: &Victim) -> Result<Option<Refusal>> {
        let (bucket, segment) = victim.id;
        // Use one view for both counts. No new reference can appear.
        let view = self.view.load_full();
        let live = live_in(&view, victim.id);

        let mut measured = 0u64;
        let mut in_tree = None;
        let mut visit = |offset: u64, len: u64, record: &Record<'_>| -> Result<()> {
            if self.health.is_stopping() {
                return Err(Error::Busy("the database is closing"));
            }
            match is_referenced(&view, record.key, (victim.id, offset)) {
                Ok(true) => measured += len,
                Ok(false) => {}
                Err(error) => {
                    in_tree = Some(error.clone());
                    return Err(error);
                }
            }
            Ok(())
        };
        let limit = self.sample_limit(victim);
        let sampled = self.vlog.sample(bucket, segment, limit, &mut visit);
        let fails_again = || self.vlog.sample(bucket, segment, limit, &mut |_, _, _| Ok(())).is_err();

        let refuse = |sampled: u64, what| Refusal {
            bucket,
            segment,
            bytes: victim.bytes,
            expected_live: live,
            sampled,
            measured_live: measured,
            what,
        };
        match (sampled, in_tree) {
            (Ok(sampled), _) => {
                self.gc.note_sample(victim.id, sampled);
                let bytes = sampled.segment_bytes.saturating_sub(SEGMENT_HEADER_BYTES);
                let span = sampled.to - sampled.from;
                // Tables can share records, so the sum may overcount. Only the largest single count must fit.
                let distinct = live.min(measured.max(live_counts(&view, victim.id).max().unwrap_or(0)));
                Ok(check_sample(bytes, distinct, span, measured).map(|what| refuse(span, what)))
            }
            (Err(error), None) if self.vlog.is_damage(victim.id, &error, fails_again) => {
                // Damage that no entry points to is harmless. A power failure can leave a new segment without
                // its header.
                Ok((live > 0).then(|| refuse(0, Contradiction::Damaged(error.to_string()))))
            }
            (Err(error), _) => Err(error),
        }
    }

    fn sample_limit(&self, victim: &Victim) -> SampleLimit {
        let options = &self.options.gc;
        let turn = self.gc.next_sample_number();
        let records = match self.options.value_log_max_entries {
            0 => u64::MAX,
            most => (f64::from(most) * options.sample_count_ratio) as u64,
        };
        SampleLimit {
            bytes: (victim.bytes as f64 * options.sample_size_ratio) as u64,
            records,
            turn: (!options.sample_from_head).then_some(turn),
        }
    }

    fn refuse(&self, refusal: Refusal) {
        self.gc.counters.refused();
        self.signals.value_log(&ValueLogStep::Refused(refusal.clone()));
        self.gc.refuse(refusal);
    }

    /// Excludes a segment with an unreadable value from GC.
    pub(super) fn refuse_corrupt(&self, id: SegmentId, error: &Error) {
        let bytes = self.vlog.segments().iter().find(|s| (s.bucket, s.segment) == id).map_or(0, |s| s.size);
        self.refuse(Refusal {
            bucket: id.0,
            segment: id.1,
            bytes,
            expected_live: live_in(&self.view.load_full(), id),
            sampled: 0,
            measured_live: 0,
            what: Contradiction::Damaged(error.to_string()),
        });
    }

    /// Excludes a segment whose accounted live bytes exceed its size.
    pub(super) fn refuse_overcounted(&self, s: &SegmentUse) {
        if self.gc.is_refused((s.bucket, s.segment)) {
            return;
        }
        self.refuse(Refusal {
            bucket: s.bucket,
            segment: s.segment,
            bytes: s.bytes,
            expected_live: s.live,
            sampled: 0,
            measured_live: 0,
            what: Contradiction::MoreDead,
        });
    }
}

/// The segment's live bytes according to table and memtable statistics.
fn live_in<V: Vfs, I: MemIndex>(view: &View<V, I>, id: SegmentId) -> u64 {
    live_counts(view, id).fold(0, u64::saturating_add)
}

/// The segment's live bytes according to each table and each memtable.
fn live_counts<V: Vfs, I: MemIndex>(view: &View<V, I>, id: SegmentId) -> impl Iterator<Item = u64> {
    let in_memtables = view.memtables().filter_map(move |m| m.live().get(&id).copied());
    table_counts(view, id).chain(in_memtables)
}

pub(super) fn table_counts<V: Vfs, I: MemIndex>(
    view: &View<V, I>,
    id: SegmentId,
) -> impl Iterator<Item = u64> {
    view.tables
        .tables()
        .flat_map(|t| &t.meta().props.live)
        .filter(move |l| (l.bucket, l.segment) == id)
        .map(|l| l.bytes)
}

/// Does an entry of the view point to this record?
fn is_referenced<V: Vfs, I: MemIndex>(
    view: &View<V, I>,
    key: KeyRef<'_>,
    record: (SegmentId, u64),
) -> Result<bool> {
    let names = |kind: Kind, value: &[u8]| {
        kind == Kind::Pointer
            && ValuePtr::decode(value).is_ok_and(|ptr| ((ptr.bucket, ptr.segment), ptr.position()) == record)
    };

    for memtable in view.memtables() {
        if memtable.index().entries(key).any(|e| names(e.kind, e.value)) {
            return Ok(true);
        }
    }

    let mut found = false;
    let hash = key_hash(key);
    view.tables_for(key, |table| {
        table.find(key, hash, &mut |entry, _| {
            found |= names(entry.kind, entry.value);
            if found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(!found)
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_check_rejects_only_impossible_live_byte_counts() {
        // bytes, live by account, sampled, live in the sample
        for agreeing in
            [(100, 30, 10, 0), (100, 30, 10, 10), (100, 0, 10, 0), (100, 100, 100, 100), (100, 90, 10, 0)]
        {
            assert_eq!(check_sample(agreeing.0, agreeing.1, agreeing.2, agreeing.3), None, "{agreeing:?}");
        }
        assert_eq!(check_sample(100, 0, 10, 10), Some(Contradiction::MoreLive));
        assert_eq!(check_sample(100, 29, 30, 30), Some(Contradiction::MoreLive));
        assert_eq!(check_sample(100, 91, 10, 0), Some(Contradiction::MoreDead));
        assert_eq!(check_sample(100, 1, 100, 0), Some(Contradiction::MoreDead));
    }
}
