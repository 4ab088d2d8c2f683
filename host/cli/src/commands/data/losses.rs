//! What a copy in some format would leave out. A command that copies data looks before it writes anything.

use nokv_db::IterOptions;

use crate::output::plural;
use crate::records::spreadsheet;
use crate::store::{Failure, Form, Result, Row, Store, Walk};

/// What a format holds besides the plain keys and values of the column family `default`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Carries {
    /// Not even all of those: only what a spreadsheet shows as it is.
    Text,
    Nothing,
    Expiry,
    /// All data of the Redis server, with its expiry times.
    Redis,
}

impl Carries {
    /// The least that a format needs for `row`; `None` if none holds it.
    fn needed_by(row: &Row<'_>) -> Option<Self> {
        match row.form {
            Form::Tagged => None,
            Form::RedisJson | Form::RedisCollection => Some(Self::Redis),
            Form::Plain if row.expires_at != 0 => Some(Self::Expiry),
            Form::Plain => Some(Self::Text),
        }
    }

    pub(crate) fn holds(self, row: &Row<'_>) -> bool {
        Self::needed_by(row).is_some_and(|needed| needed <= self) && self.changed_cells(row) == 0
    }

    fn changed_cells(self, row: &Row<'_>) -> u64 {
        if self == Self::Text { spreadsheet::changed_cells(row) } else { 0 }
    }
}

/// Fails if a format that `carries` so much would leave data of `store` out. With `accepts_loss`, returns a note
/// about that data instead.
pub(crate) fn check(store: &impl Store, carries: Carries, accepts_loss: bool) -> Result<Option<String>> {
    let (mut expiring, mut of_redis, mut tagged, mut cells) = (0, 0, 0, 0);
    let mut count = |row: Row<'_>| {
        match Carries::needed_by(&row) {
            None => tagged += 1,
            Some(Carries::Redis) => of_redis += 1,
            Some(Carries::Expiry) => expiring += 1,
            Some(Carries::Nothing | Carries::Text) => {}
        }
        cells += carries.changed_cells(&row);
        Ok(Walk::On)
    };
    let others = store.others()?;
    // A dump follows the numbering itself.
    if !(others.is_swapped && carries == Carries::Redis) {
        store
            .scan(IterOptions { key_only: carries != Carries::Text, ..IterOptions::default() }, &mut count)?;
    }

    // Each part, with the least that a format needs for it.
    let parts = [
        (
            cells > 0,
            format!("the exact bytes of {} with a formula or binary data", plural(cells, "cell")),
            Some(Carries::Nothing),
        ),
        (expiring > 0, format!("the expiry of {}", plural(expiring, "key")), Some(Carries::Expiry)),
        (
            of_redis > 0,
            format!("{} of Redis types other than string", plural(of_redis, "key")),
            Some(Carries::Redis),
        ),
        (others.has_redis_databases, "the Redis databases above 0".to_owned(), Some(Carries::Redis)),
        (others.has_redis_functions, "the Redis functions".to_owned(), Some(Carries::Redis)),
        (tagged > 0, format!("the version or metadata byte of {}", plural(tagged, "key")), None),
        (!others.families.is_empty(), format!("the column families {}", others.families.join(", ")), None),
    ];
    let lost =
        parts.iter().filter(|(exists, _, needed)| *exists && needed.is_none_or(|needed| needed > carries));
    let lost = Vec::from_iter(lost);
    if lost.is_empty() {
        return Ok(None);
    }

    let list = Vec::from_iter(lost.iter().map(|(_, what, _)| what.as_str())).join("; ");
    if accepts_loss {
        return Ok(Some(format!("the copy leaves out {list}")));
    }
    let whole = match lost.iter().try_fold(carries, |most, (.., needed)| Some(most.max((*needed)?))) {
        Some(Carries::Nothing | Carries::Expiry) => "nokv export --format jsonl",
        Some(Carries::Redis) if others.has_dumps => "nokv export --format rdb",
        _ => others.whole_copy,
    };
    let next = format!("{whole} copies everything; or pass --accept-loss");
    Err(Failure::new(format!("this format would leave out {list}"), "nothing was written", next))
}
