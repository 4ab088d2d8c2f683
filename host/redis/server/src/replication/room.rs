//! A replica whose disk is full keeps serving its older data, and catches up by itself.
//!
//! 1. It asks for the same command again, until space has been freed.
//! 2. Deletions on the master cannot free it, because they stand behind that command. So once the master has
//!    shrunk to half of the replica, the replica asks for a full sync.
//! 3. A full sync deletes the old data only if the new is expected to fit.

use std::cell::Cell;
use std::io::{self, Read};
use std::time::Duration;

use nokv_core::formats::redis::{Kind, SPACES};

use super::follow::{Followed, Wire};
use crate::rdb::file::Record;
use crate::server::state::Shared;

/// The longest pause between two attempts. Unlike a full sync, one costs the master little.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(4);

/// Returns whether a full sync would free the space that this replica lacks.
pub(super) async fn has_master_shrunk(shared: &Shared, wire: &mut Wire) -> Followed<bool> {
    if !shared.server.borrow().state.replication.resync.lacks_space {
        return Ok(false);
    }
    let master_keys = keys_in(&wire.info("keyspace").await?);
    let master_bytes = field(&wire.info("persistence").await?, "nokv_disk_bytes:");

    let server = &mut *shared.server.borrow_mut();
    let own_bytes = server.keys.txn_ref().backend().space().disk;
    let counts = server.keys.counts();
    let own_keys =
        (0..SPACES as u8).map(|space| u64::try_from(counts.of(space).ok()??).ok()).sum::<Option<u64>>();
    let is_half =
        |master: Option<u64>, own: Option<u64>| master.zip(own).is_some_and(|(master, own)| master < own / 2);
    let has_shrunk = is_half(master_keys, own_keys) || is_half(master_bytes, own_bytes);
    if has_shrunk {
        tracing::warn!(
            "this replica has no room for the master's next writes, but the master has shrunk: asking for all its data"
        );
    }
    Ok(has_shrunk)
}

/// The keys of all databases, by the section `keyspace` of `INFO`.
fn keys_in(info: &str) -> Option<u64> {
    let counts =
        info.lines().filter_map(|line| line.split_once(":keys=")?.1.split(',').next()?.parse::<u64>().ok());
    info.starts_with("# Keyspace").then(|| counts.fold(0, u64::saturating_add))
}

fn field(info: &str, name: &str) -> Option<u64> {
    info.lines().find_map(|line| line.strip_prefix(name)?.parse().ok())
}

/// Estimates how much larger than its dump the stored data is, while the dump is read.
#[derive(Default)]
pub(super) struct Growth {
    read: Cell<u64>,
    /// The bytes of sorted sets. Each member is stored twice: by name and by score.
    doubled: Cell<u64>,
    /// Where the sorted set starts that is being read.
    set_from: Cell<Option<u64>>,
}

impl Growth {
    pub fn reader<R: Read>(&self, input: R) -> impl Read {
        Counting { input, read: &self.read }
    }

    /// Notes the start of a record. Call it for each record, and with `None` at the end.
    pub fn note(&self, record: Option<&Record>) {
        let read = self.read.get();
        let is_set = matches!(record, Some(Record::Key(key)) if key.kind == Some(Kind::SortedSet));
        if let Some(from) = self.set_from.replace(is_set.then_some(read)) {
            self.doubled.set(self.doubled.get() + read - from);
        }
    }

    /// The stored size of a dump that has compressed to `file_bytes`.
    pub fn stored_bytes(&self, file_bytes: u64) -> u64 {
        let share = self.doubled.get() as f64 / self.read.get().max(1) as f64;
        (file_bytes as f64 * (1.0 + share)) as u64
    }
}

struct Counting<'c, R> {
    input: R,
    read: &'c Cell<u64>,
}

impl<R: Read> Read for Counting<'_, R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let bytes = self.input.read(to)?;
        self.read.set(self.read.get() + bytes as u64);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replication::load::check_and_measure;

    #[test]
    fn a_master_that_refuses_info_does_not_count_as_empty() {
        assert_eq!(keys_in(""), None);
        assert_eq!(keys_in("# Keyspace\r\n"), Some(0));
        assert_eq!(keys_in("# Keyspace\r\ndb0:keys=3,expires=1\r\ndb5:keys=4,expires=0\r\n"), Some(7));
    }

    #[test]
    fn only_sorted_sets_are_expected_to_double() {
        let member = [&[60][..], &[b'm'; 60]].concat();
        let string = [&b"REDIS0004\x00\x01k"[..], &member, b"\xff"].concat();
        let set = [&b"REDIS0004\x03\x01k\x01"[..], &member, b"\x011\xff"].concat();
        let stored =
            [string, set].map(|dump| check_and_measure(&dump[..], false).expect("a dump").stored_bytes(100));
        assert!(stored[0] == 100 && (180..=200).contains(&stored[1]), "{stored:?}");
    }
}
