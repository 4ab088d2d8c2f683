//! The checker of Redis data. It reads one snapshot of an embedded database or a cluster through a
//! [`Source`].
//!
//! ```text
//! rows       each head agrees with its rows; `streams` for those of a stream
//! expiries   each expiry has its row, and each row its key
//! numbers    each collection number has one owner
//! mod        drives them, and compares the counters with the keys
//! ```
//! Memory is bounded. Sets that must be equal are compared by sums of hashes in a fixed number of buckets,
//! and only the members of differing buckets are looked up. So sound data is read once.
//!
//! A missing chunk of a string is legal, and reads as zeros. Only a repair, which knows the losses, can tell
//! it from a lost one.

use nokv_core::Result;
use nokv_core::formats::redis::counters::Totals;
use nokv_core::formats::redis::value::{StoredValue, totals_of};
use nokv_core::formats::redis::{self, SPACES, SYSTEM_SPACES};

use self::buckets::Buckets;
use super::backend::Table;

mod buckets;
mod expiries;
pub(crate) mod finding;
mod losses;
mod numbers;
mod rows;
mod source;
mod streams;

pub(in crate::store) use finding::Remedy;
pub use finding::{Finding, Severity};
pub(in crate::store) use losses::Losses;
pub(in crate::store) use source::Tables;
pub use source::{Counters, Row, Rows, Source};

/// Receives the findings.
pub type Report<'r> = &'r mut dyn FnMut(Finding) -> Result<()>;

/// What a check has covered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    /// Keys, including expired ones that are still stored.
    pub keys: u64,
    /// Rows of collections.
    pub rows: u64,
    /// Findings of [`Severity::Fault`].
    pub faults: u64,
    /// Findings of [`Severity::Garbage`].
    pub garbage: u64,
    /// Whether there were valid counters to compare.
    pub has_counters: bool,
}

/// Checks all Redis data of `source`.
///
/// # Errors
/// A read or `report` failed.
pub fn check(source: &dyn Source, report: Report<'_>) -> Result<Summary> {
    check_after(source, &Losses::default(), report)
}

/// For tests: checks an embedded backend that only a Redis server has written to, and that is idle. Returns
/// its faults and leaks as text.
///
/// # Errors
/// A read failed.
pub fn faults_of(backend: &dyn super::backend::Backend, now_ms: u64) -> Result<Vec<String>> {
    faults(true, |report| check(&Tables::of(backend, now_ms, &|_| true)?, report))
}

/// For tests: runs a check, and returns its faults as text. `with_leaks` adds rows that belong to no key.
///
/// # Errors
/// Those of `check`.
pub fn faults(with_leaks: bool, check: impl FnOnce(Report<'_>) -> Result<Summary>) -> Result<Vec<String>> {
    let mut faults = Vec::new();
    check(&mut |finding| {
        if finding.severity == Severity::Fault || (with_leaks && finding.is_leak()) {
            faults.push(finding.to_string());
        }
        Ok(())
    })?;
    Ok(faults)
}

/// Checks all data like [`check`], and also reports the keys that `losses` concern.
pub(in crate::store) fn check_after(
    source: &dyn Source,
    losses: &Losses,
    report: Report<'_>,
) -> Result<Summary> {
    let mut findings =
        Findings { report, spaces: std::array::from_fn(|db| db as u8), summary: Summary::default() };
    match source.get(Table::System, SYSTEM_SPACES)?.map(|row| redis::decode_spaces(&row.value)) {
        Some(Ok(spaces)) => findings.spaces = spaces,
        Some(Err(_)) => {
            let remedy = Remedy::DeleteRow(Table::System, SYSTEM_SPACES.to_vec());
            findings.of_data("the order of the databases is invalid".to_owned(), remedy)?;
        }
        None => {}
    }
    losses.report(&mut findings)?;

    let mut expiries = Buckets::new();
    let mut numbers = numbers::Claims::new();
    let mut totals = [Totals::ZERO; SPACES];
    for_each_key(source, &mut |key| {
        findings.summary.keys += 1;
        totals[usize::from(key.space)] +=
            totals_of(&key.row.key, key.head.as_ref(), key.row.len, key.row.expires_at);
        expiries::expect(key, &mut expiries);
        numbers.add_head(key);
        rows::check(source, key, losses, &mut findings)
    })?;

    let index = expiries::check(source, expiries, &mut findings)?;
    numbers.check(source, &index, &mut findings)?;

    if let Some(Counters { totals: counters, are_all_exact }) = source.counters() {
        findings.summary.has_counters = true;
        for (space, (counters, totals)) in (0..).zip(counters.iter().zip(totals)) {
            let totals = if source.is_cluster() { totals } else { index.as_counted(space, totals, counters) };
            if totals.keys < counters.keys && source.may_have_lost_expired(space)? {
                findings.summary.has_counters = false;
            } else if totals.keys != counters.keys || (are_all_exact && totals != *counters) {
                let what = format!("the counters are {counters:?}, but the keys add up to {totals:?}");
                findings.add(Severity::Fault, Some(space), None, what, Remedy::Recount)?;
            }
        }
    }
    Ok(findings.summary)
}

/// A Redis key.
struct Key<'k> {
    space: u8,
    row: &'k Row,
    /// `None` unless the value is a valid head.
    head: Option<StoredValue<'k>>,
}

impl<'k> Key<'k> {
    fn new(space: u8, row: &'k Row) -> Self {
        Self { space, row, head: StoredValue::collection(row.kind, &row.value) }
    }

    /// The number of the collection whose rows the key owns.
    fn number(&self) -> Option<u64> {
        Some(self.head?.rows()?.collection)
    }
}

fn for_each_key(source: &dyn Source, visit: &mut dyn FnMut(&Key<'_>) -> Result<()>) -> Result<()> {
    for space in 0..SPACES as u8 {
        source.scan(Table::Keys(space))?.try_for_each(|row| visit(&Key::new(space, &row?)))?;
    }
    Ok(())
}

/// Counts the findings and passes them on.
struct Findings<'r> {
    report: Report<'r>,
    /// The space of each database.
    spaces: [u8; SPACES],
    summary: Summary,
}

impl Findings<'_> {
    fn add(
        &mut self,
        severity: Severity,
        space: Option<u8>,
        key: Option<&[u8]>,
        what: String,
        remedy: Remedy,
    ) -> Result<()> {
        self.summary.faults += u64::from(severity == Severity::Fault);
        self.summary.garbage += u64::from(severity == Severity::Garbage);
        let db = (0..).zip(self.spaces).find(|(_, of)| Some(*of) == space).map(|(db, _)| db);
        (self.report)(Finding { severity, db, key: key.map(<[u8]>::to_vec), what, remedy })
    }

    /// Reports a fault that makes a key's value wrong. The remedy is to delete the key.
    fn broken(&mut self, key: &Key<'_>, what: String) -> Result<()> {
        let rows = key.head.and_then(|head| head.rows());
        let remedy = Remedy::DeleteKey { space: key.space, rows };
        self.add(Severity::Fault, Some(key.space), Some(&key.row.key), what, remedy)
    }

    /// Reports a fault that belongs to no database.
    fn of_data(&mut self, what: String, remedy: Remedy) -> Result<()> {
        self.add(Severity::Fault, None, None, what, remedy)
    }
}
