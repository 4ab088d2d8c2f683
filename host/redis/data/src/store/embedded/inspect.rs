//! Checks the Redis data of an embedded database, which may be read-only or lack column families.

use nokv_core::formats::CfId;
use nokv_core::formats::redis::families::{NAMES, can_hold};
use nokv_core::formats::redis::value::{StoredValue, has_head};
use nokv_core::formats::redis::{FAMILY_SYSTEM, SPACES};
use nokv_core::{MemIndex, Result, Vfs};
use nokv_db::{Db, Iter, IterOptions};

use super::Embedded;
use super::layout::ColumnFamilies;
use crate::store::backend::Table;
use crate::store::check::{self, Finding, Losses, Report, Source, Summary, Tables};

/// The message for a database that [`lacks_system_family`].
pub(super) const NO_SYSTEM_FAMILY: &str =
    "there is Redis data, but its column family redis.system is missing";

/// The start of the names that a repair makes up for column families.
const RECOVERED: &str = "recovered-";

fn first_of<V: Vfs, I: MemIndex>(db: &Db<V, I>, cf: CfId) -> Result<Iter<V, I>> {
    let mut iter = db.iter_stored(IterOptions { cf, no_cache: true, ..IterOptions::default() })?;
    iter.rewind()?;
    Ok(iter)
}

/// Returns whether a family has a head that `is_wanted`. Reads no other value.
pub(super) fn has_head_in<V: Vfs, I: MemIndex>(
    db: &Db<V, I>,
    cf: CfId,
    is_wanted: impl Fn(&StoredValue<'_>) -> bool,
) -> Result<bool> {
    let mut iter = first_of(db, cf)?;
    while let Some(meta) = iter.meta() {
        if has_head(meta)
            && let Some(entry) = iter.entry()?
            && StoredValue::collection(meta, &entry.value).is_some_and(|head| is_wanted(&head))
        {
            return Ok(true);
        }
        iter.next_entry()?;
    }
    Ok(false)
}

/// Returns whether the database has Redis data without the family that says which collection numbers are
/// taken. A crash during the first start leaves only empty families.
pub(super) fn lacks_system_family<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<bool> {
    if db.cf(FAMILY_SYSTEM).is_some() {
        return Ok(false);
    }
    let mut may_have_heads = false;
    for (id, family) in &db.manifest().families {
        let is_redis = NAMES.contains(&family.name.as_str());
        let is_recovered = family.name.starts_with(RECOVERED);
        may_have_heads |= is_redis || is_recovered;
        if (is_redis || is_recovered)
            && family.dropped_at.is_none()
            && first_of(db, *id)?.key().is_some_and(|key| is_redis || matches!(can_hold(key), [.., true]))
        {
            return Ok(true);
        }
    }
    Ok(may_have_heads && has_head_in(db, CfId::DEFAULT, |_| true)?)
}

/// The database's Redis tables, and where a repair of the engine has lost entries.
pub(super) struct Inspection<V: Vfs, I: MemIndex> {
    pub(super) backend: Embedded<V, I>,
    pub(super) losses: Losses,
}

impl<V: Vfs, I: MemIndex> Inspection<V, I> {
    pub(super) fn new(db: &Db<V, I>) -> Result<Self> {
        let backend = Embedded::over(db.clone(), ColumnFamilies::existing(db));
        let others = [Table::Elements, Table::Scores, Table::System];
        let tables = (0..SPACES as u8).map(Table::Keys).chain(others).map(|table| {
            let location = backend.location_of(table);
            (table, location.cf, location.prefix)
        });
        let losses = Losses::new(db.engine().repair_losses()?.unwrap_or_default(), tables.collect());
        Ok(Self { backend, losses })
    }

    /// Checks the current state. `report` also gets the snapshot that is being checked.
    pub(super) fn run(&self, report: &mut dyn FnMut(&dyn Source, Finding) -> Result<()>) -> Result<Summary> {
        let exists = |table| self.backend.places.has(table);
        let tables = Tables::of(&self.backend, self.backend.db.engine().now_ms(), &exists)?;
        check::check_after(&tables, &self.losses, &mut |finding| report(&tables, finding))
    }
}

/// Checks the Redis data of `db`, and writes nothing. Returns `None` if no Redis server has used it.
///
/// # Errors
/// A read or `report` failed.
pub fn check<V: Vfs, I: MemIndex>(db: &Db<V, I>, report: Report<'_>) -> Result<Option<Summary>> {
    let lacks_system = lacks_system_family(db)?;
    if lacks_system {
        report(Finding::missing_family(NO_SYSTEM_FAMILY))?;
    } else if db.cf(FAMILY_SYSTEM).is_none() {
        return Ok(None);
    }
    let summary = Inspection::new(db)?.run(&mut |_, finding| report(finding))?;
    Ok(Some(Summary { faults: summary.faults + u64::from(lacks_system), ..summary }))
}

/// Checks the data like [`check()`], for tests: returns the faults and leaks as text.
///
/// # Errors
/// A read failed.
pub fn faults<V: Vfs, I: MemIndex>(db: &Db<V, I>) -> Result<Vec<String>> {
    check::faults(true, |report| check(db, report).map(Option::unwrap_or_default))
}
