//! One snapshot of a cluster, as the checker of Redis data reads it.

use nokv_client::space::front::{EXPIRIES, KEYS};
use nokv_client::space::{RESTORE_MARK, Space};
use nokv_client::{BlockingNet, Bytes, Client, Cluster, Net, Position, Span, Value, unix_ms};
use nokv_core::formats::redis::COLLECTION_PREFIX_BYTES;
use nokv_core::formats::redis::value::{OwnedRows, has_head};
use nokv_db::{CfId, Error, Result};
use nokv_proto::attached;
use nokv_proto::spaces::Selection;
use nokv_redis::store::backend::Table;
use nokv_redis::store::check::{self, Counters, Report, Row, Rows, Source, Summary};

use super::{CollectionRef, Expiry, homed_kind, owner_of};
use crate::counts::sum;
use crate::layout::{Layout, key_of};

/// Checks the Redis data of a cluster at a new timestamp. Clients may keep writing.
///
/// # Errors
/// A read or `report` failed, or a restore is running.
pub fn check<N: BlockingNet>(client: &Client<N>, report: Report<'_>) -> Result<Summary> {
    let cluster = client.cluster();
    let at = client.wait(cluster.timestamps(1))?;
    let _pin = cluster.pin_snapshot(at);
    let snapshot = Snapshot { client, at, counters: client.wait(counters_at(cluster, at))? };
    if snapshot.read(RESTORE_MARK)?.is_some() {
        return Err(Error::InvalidArgument("a restore has not finished".to_owned()));
    }
    check::check(&snapshot, report)
}

/// Sums the counters of the regions. They remember the numbers of keys at `at` only for a moment, and their
/// other totals include later commits.
async fn counters_at<N: Net>(cluster: &Cluster<N>, at: u64) -> nokv_client::Result<Option<Counters>> {
    let regions = cluster.count_keys(at, Selection::ALL_KEYS.spaces).await?;
    let Some(regions) = regions.filter(|regions| regions.iter().all(|region| region.is_snapshot)) else {
        return Ok(None);
    };
    let mut are_all_exact = true;
    // ORDER: after the count, so that the feed has every commit that the count includes.
    for space in [Space::of_family(CfId::DEFAULT)?, KEYS] {
        let mut feed = cluster.changes_since(&space.span(b"", b"", None), Position::after(at)).await?;
        are_all_exact &= feed.next().await?.is_empty();
    }
    Ok(Some(Counters { totals: std::array::from_fn(|space| sum(&regions, space as u8)), are_all_exact }))
}

/// Runs [`check()`] for tests, and returns the faults as text.
///
/// # Errors
/// As [`check()`].
pub fn faults<N: BlockingNet>(client: &Client<N>) -> Result<Vec<String>> {
    check::faults(false, |report| check(client, report))
}

struct Snapshot<'c, N: BlockingNet> {
    client: &'c Client<N>,
    at: u64,
    counters: Option<Counters>,
}

/// Builds the row `key` of a table, without the home that its value may start with.
fn row_of(table: Table, key: &[u8], stored: &Value) -> Row {
    let reference = match table {
        Table::Keys(_) => Some(CollectionRef::Head(key)),
        Table::Expiries => Some(CollectionRef::Expiry(key)),
        Table::System => Some(CollectionRef::Build(key)),
        Table::Elements | Table::Scores => None,
    };
    let homed = reference.and_then(|reference| reference.homed(stored));

    let kind = match homed_kind(stored) {
        Some(kind) if homed.is_some() => kind,
        _ => stored.meta as u8,
    };

    let (home, value) =
        homed.map_or((None, stored.value.clone()), |(_, home, plain)| (Some(home.to_vec()), plain));
    let is_wanted = !matches!(table, Table::Keys(_)) || has_head(kind);
    let value = if is_wanted { value.into() } else { Vec::new() };
    Row {
        key: key.to_vec(),
        kind,
        expires_at: stored.expires_at,
        len: stored.value.len() as u64,
        value,
        home,
    }
}

impl<N: BlockingNet> Snapshot<'_, N> {
    /// Scans a span, with expired values, and keeps what `convert` turns into a row.
    fn rows<'s>(&'s self, span: Span, convert: impl Fn(&[u8], &Value) -> Option<Row> + 's) -> Rows<'s> {
        let mut rest = Some(Span { with_expired: true, ..span });
        let mut page = Vec::new().into_iter();
        Box::new(std::iter::from_fn(move || {
            loop {
                let Some(nokv_client::Pair { key, value }) = page.next() else {
                    match self.client.wait(self.client.cluster().scan_stored(self.at, &rest.take()?, 0)) {
                        Ok(next) => {
                            rest = next.rest;
                            page = next.pairs.into_iter();
                        }
                        Err(error) => return Some(Err(error.into())),
                    }
                    continue;
                };
                if let Some(row) = convert(&key, &value.unwrap_or_default()) {
                    return Some(Ok(row));
                }
            }
        }))
    }

    fn read(&self, key: Bytes) -> Result<Option<Value>> {
        let end = [&key[..], &[0]].concat().into();
        let span = Span { start: key, end, with_attached: true, with_expired: true, ..Span::default() };
        let page = self.client.wait(self.client.cluster().scan_stored(self.at, &span, 0))?;
        Ok(page.pairs.into_iter().next().map(|pair| pair.value.unwrap_or_default()))
    }

    /// The co-located rows of a table that lie in one key space.
    fn colocated(&self, table: Table, space: Space) -> Rows<'_> {
        let span =
            Span { with_attached: true, keys_only: table != Table::Expiries, ..space.span(b"", b"", None) };
        self.rows(span, move |key, value| match (table, attached::split(key)?.1.split_first()?) {
            (Table::Elements, (&attached::ELEMENT, row)) | (Table::Scores, (&attached::SCORE, row)) => {
                Some(row_of(table, row, value))
            }
            (Table::Expiries, (&attached::EXPIRY, _)) => {
                Some(row_of(table, EXPIRIES.strip(&Expiry::of_colocated(key)?.separate)?, value))
            }
            _ => None,
        })
    }
}

impl<N: BlockingNet> Source for Snapshot<'_, N> {
    fn is_cluster(&self) -> bool {
        true
    }

    fn now_ms(&self) -> u64 {
        unix_ms(self.at)
    }

    fn scan(&self, table: Table) -> Result<Rows<'_>> {
        let (span, skip) = Layout::default().span(table, &[], None)?;
        let span = Span { keys_only: matches!(table, Table::Elements | Table::Scores), ..span };
        // An index entry for a co-located expiry may be missing or stale.
        let separate = self.rows(span, move |key, value| {
            if attached::is_index_entry(key) {
                return None;
            }
            Some(row_of(table, key.get(skip..)?, value))
        });
        if matches!(table, Table::Keys(_) | Table::System) {
            return Ok(separate);
        }
        let [first, others] =
            [Space::of_family(CfId::DEFAULT)?, KEYS].map(|space| self.colocated(table, space));
        Ok(Box::new(separate.chain(first).chain(others)))
    }

    fn parts(
        &self,
        table: Table,
        space: u8,
        (head, rows): (&Row, OwnedRows),
        with_values: bool,
    ) -> Result<Rows<'_>> {
        let (lower, upper) = rows.bounds(space);
        let tag = if table == Table::Scores { attached::SCORE } else { attached::ELEMENT };
        let locate = |row: &[u8]| match &head.home {
            Some(home) => Ok(attached::key(&owner_of(space, home)?, tag, row).into()),
            None => key_of(table, row),
        };
        let start: Bytes = locate(&lower)?;
        let end: Bytes = locate(&upper)?;
        let skip = start.len() - lower.len() + COLLECTION_PREFIX_BYTES;
        let span = Span { start, end, with_attached: true, keys_only: !with_values, ..Span::default() };
        Ok(self.rows(span, move |key, value| Some(row_of(table, key.get(skip..)?, value))))
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Row>> {
        let mut found = if table == Table::Expiries { self.read(Expiry::of(key)?.colocated)? } else { None };
        if found.is_none() {
            found = self.read(key_of(table, key)?)?;
        }
        Ok(found.map(|value| row_of(table, key, &value)))
    }

    fn counters(&self) -> Option<Counters> {
        self.counters
    }

    /// Returns whether the expiries of `space` have changed since the snapshot. GC removes expired keys
    /// whatever snapshots are open, and subtracts them from the counters.
    fn may_have_lost_expired(&self, space: u8) -> Result<bool> {
        let cluster = self.client.cluster();
        let now = self.client.wait(async { counters_at(cluster, cluster.timestamps(1).await?).await })?;
        let expiries =
            |counters: Option<Counters>| Some(counters?.totals.get(usize::from(space))?.expiry_sum);
        Ok(expiries(now) != expiries(self.counters))
    }
}
