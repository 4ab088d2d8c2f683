//! The number of keys in a database.

use crate::commands::{Answer, Call, Command, Fail, Flags, Reply};
use crate::store::backend::Table;
use crate::store::keyspace::Keyspace;

/// The commands.
pub const COMMANDS: &[Command] = &[Command {
    name: "dbsize",
    arity: 1,
    flags: Flags::READ.and(Flags::FAST).and(Flags::SCANS_KEYS),
    handler: dbsize,
    group: "server",
    summary: "Counts the keys of the selected database.",
    ..Command::NEW
}];

/// The key count on a single-writer backend, including uncommitted changes; `None` while the background count
/// runs.
///
/// # Errors
/// The background count failed, or the total is negative.
pub fn counted(keys: &mut Keyspace, db: u8) -> Answer<Option<u64>> {
    let space = keys.space(db);
    let pending = keys.effects().counts[usize::from(space)];
    let is_zeroed = keys.effects().counts.zeroed[usize::from(space)];
    let committed = if is_zeroed { Some(0) } else { keys.counts().of(space)? };
    let Some(committed) = committed else { return Ok(None) };
    let wrong = |_| Fail::text(format!("ERR storage: the count of keys is wrong: {committed} and {pending}"));
    u64::try_from(committed + pending).map(Some).map_err(wrong)
}

/// The number of keys in a database, if available. On a shared backend, a count up to a finite `enough` is a
/// short scan.
pub(in crate::commands) fn size(keys: &mut Keyspace, db: u8, enough: u64) -> Answer<Option<u64>> {
    if !keys.is_shared() {
        return counted(keys, db);
    }
    let table = Table::Keys(keys.space(db));
    let txn = keys.txn_ref();
    if enough == u64::MAX
        && let Some(count) = txn.count_keys(table)?
    {
        return Ok(Some(count));
    }
    let mut cursor = txn.scan_keys(table, &[], None)?;
    let mut count = 0;
    while count < enough && cursor.advance()? {
        count += u64::from(!txn.see(cursor.expires_at()?));
    }
    Ok(Some(count))
}

fn dbsize(call: &mut Call<'_>) -> Answer<Reply> {
    match size(call.keys, call.db, u64::MAX)? {
        Some(keys) => Ok(Reply::count(keys)),
        None => call.wait_for_count(),
    }
}
