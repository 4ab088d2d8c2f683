//! Computes the counters by a scan of all keys, on a background thread. It reads no string from the value
//! log.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Weak};

use nokv_core::Error;
use nokv_core::formats::redis::counters::Totals;
use nokv_core::formats::redis::value::has_head;
use nokv_core::formats::redis::{self, SPACES};

use crate::fail::{Answer, Fail};
use crate::store::backend::{Backend, Cursor, Table};
use crate::store::field_expiry::{self, INDEX_VALUE};
use crate::store::sizes;

/// The result of the background count.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counted {
    pub(super) totals: [Totals; SPACES],
    /// Whether space 0 has keys with an expiry but no expiry index row, written by another program.
    pub(super) has_strays: bool,
}

/// Cursors over one state of the database.
pub(super) struct Recount {
    keys: Vec<Box<dyn Cursor>>,
    expiries: Box<dyn Cursor>,
    /// Weak, so that the backend can be closed before the count ends.
    backend: Weak<dyn Backend>,
}

fn fingerprint(time: u64, key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((time, key))
}

impl Recount {
    /// Opens the cursors. The caller must not commit meanwhile.
    pub(super) fn open(backend: &Arc<dyn Backend>) -> Answer<Self> {
        let view = backend.view()?;
        let scan = |table| match &view {
            Some(view) => view.scan(table, &[], None),
            None => backend.scan(table, &[], None, false),
        };
        let keys = (0..SPACES as u8).map(|space| scan(Table::Keys(space))).collect::<Result<_, _>>()?;
        Ok(Self { keys, expiries: scan(Table::Expiries)?, backend: Arc::downgrade(backend) })
    }

    /// Counts on a new thread. With the `ticket` of the backend's [`CounterStore`](super::CounterStore), also
    /// stores the result.
    pub(super) fn spawn(self, ticket: Option<u64>) -> Answer<Receiver<Answer<Counted>>> {
        let (sender, receiver) = channel();
        let count = move || {
            let backend = self.backend.clone();
            let counted = self.run();
            // The engine drops an expired stray without a write, so counters that include one are not stored.
            if let (Ok(Counted { totals, has_strays: false }), Some(ticket)) = (&counted, ticket)
                && let Some(backend) = backend.upgrade()
                && let Some(Err(error)) =
                    backend.counter_store().map(|store| store.finish_recount(ticket, totals))
            {
                tracing::warn!(%error, "the numbers of keys were not stored: the next start counts them");
            }
            // The receiver may have been dropped.
            let _ = sender.send(counted);
        };
        std::thread::Builder::new()
            .name("nokv-redis-count".to_owned())
            .spawn(count)
            .map_err(|error| Fail::text(format!("ERR the keys cannot be counted: {error}")))?;
        Ok(receiver)
    }

    pub(super) fn run(mut self) -> Answer<Counted> {
        let mut totals = [Totals::ZERO; SPACES];
        // Zero if the expiring keys of space 0 match its index rows, which saves a lookup for each.
        let mut unmatched = 0;

        for (space, (sum, mut cursor)) in totals.iter_mut().zip(self.keys).enumerate() {
            while cursor.advance()? {
                let measure = cursor.measure()?;
                if !has_head(measure.kind) {
                    sum.bytes += (sizes::of_key(cursor.key()) + measure.len) as i64;
                } else {
                    let head = cursor.entry()?;
                    sum.bytes += sizes::of_entry(cursor.key(), &head) as i64;
                    sum.volatile_hashes +=
                        i64::from(field_expiry::first_of(head.kind, &head.value).is_some());
                }
                if measure.expires_at == 0 {
                    sum.keys += 1;
                } else if space == 0 {
                    unmatched ^= fingerprint(measure.expires_at, cursor.key());
                }
            }
        }

        // A key with an expiry is counted by its index row, so the loop above left it out.
        while self.expiries.advance()? {
            if self.expiries.entry()?.value[..] != *INDEX_VALUE {
                let (time, key) = redis::split_expiry_key(self.expiries.key())?;
                let space = usize::from(self.expiries.key()[0]) % SPACES;
                totals[space] += Totals { keys: 1, ..Totals::of_expiry(time) };
                unmatched ^= if space == 0 { fingerprint(time, key) } else { 0 };
            }
        }

        Ok(Counted { totals, has_strays: unmatched != 0 && has_strays(&self.backend)? })
    }
}

/// Returns whether space 0 still has a key with an expiry but no index row.
fn has_strays(backend: &Weak<dyn Backend>) -> Answer<bool> {
    let backend = || backend.upgrade().ok_or(Error::Closed);
    let mut cursor = backend()?.scan_keys(Table::Keys(0), &[], None)?;
    while cursor.advance()? {
        let time = cursor.expires_at()?;
        let key = cursor.key();
        // The second lookup excludes a key that was deleted with its row during this scan.
        if time != 0
            && backend()?.expiry_of(Table::Expiries, &redis::expiry_key(0, time, key))?.is_none()
            && backend()?.expiry_of(Table::Keys(0), key)? == Some(time)
        {
            return Ok(true);
        }
    }
    Ok(false)
}
