//! Operations that write.

use std::sync::Arc;
use std::time::Duration;

use nokv_db::core::engine::ReadMode;
use nokv_db::core::formats::batch::Op;
use nokv_db::core::formats::{KeyRef, Kind};
use nokv_db::{CfId, Error, Expiry, MemIndex, Result, Seq, Version, Vfs, WriteBatch, WriteOptions};

use super::choices::{self, pick};
use super::commits::{Change, Changes, Route};
use super::run::Run;

impl<V: Vfs, I: MemIndex> Run<V, I> {
    pub(super) fn version(&mut self) -> Version {
        Version(match self.course.below(20) {
            0 => 0,
            1 => u64::MAX - 1,
            _ => self.course.below(8),
        })
    }

    pub(super) fn expiry(&mut self) -> u64 {
        match self.course.below(10) {
            // In the past: a delete at once.
            0 => self.now_ms().saturating_sub(self.course.below(3)),
            1 => u64::MAX,
            _ => self.now_ms() + self.course.below(1_500),
        }
    }

    pub(super) fn set(&mut self) {
        let (cf, key, value) = (self.family(), self.key(), choices::value(&mut self.course));
        self.note(|_| format!("set {cf} {} {}B", short(&key), value.len()));
        match cf {
            CfId::DEFAULT => self.db().set(&key, &value).expect("set"),
            cf => self.db().set_cf(cf, &key, &value).expect("set_cf"),
        }
        self.model.put(cf, &key, Version::MAX, 0, 0, value);
    }

    pub(super) fn set_versioned(&mut self) {
        let (cf, key, version) = (self.family(), self.key(), self.version());
        let (value, meta) = (choices::value(&mut self.course), self.course.next() as u8);
        self.note(|_| format!("set version {version} of {cf} {} {}B", short(&key), value.len()));
        self.db().set_versioned_entry(cf, &key, version, &value, meta).expect("set_versioned_entry");
        self.model.put(cf, &key, version, meta, 0, value);
    }

    pub(super) fn set_expiring(&mut self) {
        let (key, value) = (self.key(), choices::value(&mut self.course));
        let expiry = if self.one_in(2) {
            Expiry::At(self.expiry())
        } else {
            Expiry::In(Duration::from_millis(self.course.below(1_500)))
        };
        let at = self.db().expires_at(expiry);
        self.note(|_| format!("set {} until {at} {}B", short(&key), value.len()));
        self.db().set_with_ttl(&key, &value, expiry).expect("set_with_ttl");
        self.model.put(CfId::DEFAULT, &key, Version::MAX, 0, at, value);
    }

    pub(super) fn delete(&mut self) {
        let (cf, key) = (self.family(), self.key());
        self.note(|_| format!("delete {cf} {}", short(&key)));
        match cf {
            CfId::DEFAULT => self.db().del(&key).expect("del"),
            cf => self.db().del_cf(cf, &key).expect("del_cf"),
        }
        self.model.delete(cf, &key, Version::MAX);
    }

    pub(super) fn delete_versioned(&mut self) {
        let (cf, key, version) = (self.family(), self.key(), self.version());
        self.note(|_| format!("delete up to {version} of {cf} {}", short(&key)));
        self.db().delete_versioned_entry(cf, &key, version).expect("delete_versioned_entry");
        self.model.delete(cf, &key, version);
    }

    pub(super) fn purge(&mut self) {
        let (cf, key) = (self.family(), self.key());
        let version = if self.one_in(3) { Version::MAX } else { self.version() };
        self.note(|_| format!("purge {version} of {cf} {}", short(&key)));
        self.db().purge(cf, &key, version).expect("purge");
        self.model.purge(cf, &key, version);
    }

    /// Two keys, mostly close to each other; the first is mostly the smaller one.
    pub(super) fn range(&mut self) -> (Vec<u8>, Vec<u8>) {
        let from = self.course.below(self.keys.len() as u64) as usize;
        let reach = if self.one_in(20) { self.keys.len() as u64 } else { 12 };
        let to = (from + self.course.below(reach) as usize).min(self.keys.len() - 1);
        let (mut start, mut end) = (self.keys[from].clone(), self.keys[to].clone());
        if self.one_in(4) {
            end.push(0);
        }
        if self.one_in(20) {
            std::mem::swap(&mut start, &mut end);
        }
        (start, end)
    }

    pub(super) fn delete_range(&mut self) {
        let (cf, (start, end)) = (self.family(), self.range());
        self.note(|_| format!("delete range {cf} {}..{}", short(&start), short(&end)));
        if cf == CfId::DEFAULT {
            self.db().del_range(&start..&end).expect("del_range");
        } else {
            let mut batch = WriteBatch::new();
            batch.del_range(cf, &start..&end).expect("a range");
            if !batch.is_empty() {
                self.db().write(batch, &WriteOptions::default()).expect("delete_range");
            }
        }
        if start < end {
            self.model.delete_range(cf, &start, &end);
        }
    }

    /// Operations for a batch.
    fn changes(&mut self) -> Changes {
        let count = if self.one_in(20) { 60 } else { 1 + self.course.below(6) };
        let same = self.one_in(4).then(|| self.key());
        (0..count)
            .map(|_| {
                let (cf, key) = (self.family(), same.clone().unwrap_or_else(|| self.key()));
                let version = if self.one_in(2) { Version::MAX } else { self.version() };
                match self.course.below(40) {
                    0 => {
                        let (start, end) = self.range();
                        (cf, start, Change::Range(end))
                    }
                    1..8 => (cf, key, Change::Delete(version)),
                    8..12 => (cf, key, Change::Purge(version)),
                    _ => {
                        let expires_at = if self.one_in(4) { self.expiry() } else { 0 };
                        let (meta, value) = (self.course.next() as u8, choices::value(&mut self.course));
                        (cf, key, Change::Put { version, meta, expires_at, value })
                    }
                }
            })
            .collect()
    }

    fn route(&mut self) -> Route {
        if self.one_in(10) {
            Route::Unlogged
        } else {
            pick(&mut self.course, &[Route::Logged, Route::Logged, Route::Synced])
        }
    }

    /// Commits a batch through any of the calls that take one.
    pub(super) fn write(&mut self, changes: Changes, route: Route) -> Result<()> {
        let (call, db, batch, options) =
            (self.course.below(4), self.db(), batch_of(&changes), options_of(route));
        let answer = match (call, route) {
            (0, Route::Unlogged) => match db.try_apply(&batch) {
                Err(Error::Busy(_)) => db.apply(batch),
                answer => answer,
            },
            (1, Route::Unlogged) => db.apply(batch),
            (0, _) => db.write_for_more(batch, &options).map(|(seq, _)| seq),
            (1, _) if batch.len().is_multiple_of(2) => {
                db.write_replicated(batch, &options).map(|(seq, _)| seq)
            }
            (1, _) => db.write_paced(batch, &options).map(|(seq, _)| seq),
            _ => db.write(
                batch,
                &WriteOptions { sync: options.sync.or((call == 2).then_some(false)), ..options },
            ),
        };
        self.committed(answer, changes, route)
    }

    /// Changes an expiry without writing the value again.
    pub(super) fn reuse_value(&mut self) -> Result<()> {
        let (db, cf, key, expires_at) = (self.db().clone(), self.family(), self.key(), self.expiry());
        let put = self.model.get(cf, &key, self.now(), Version::MAX);
        let Some(put) = put.filter(|put| put.version == Version::MAX) else { return Ok(()) };
        let change =
            Change::Put { version: put.version, meta: put.meta, expires_at, value: put.value.clone() };
        self.note(|_| format!("expire {cf} {} at {expires_at}", short(&key)));
        let (reuse, mut batch) = (db.engine().reuse_values(), WriteBatch::new());
        reuse.set_expiry(&mut batch, ReadMode::Latest, KeyRef::new(cf, &key), expires_at)?;
        self.committed(db.write(batch, &WriteOptions::default()), vec![(cf, key, change)], Route::Logged)
    }

    fn note_batch(&mut self, changes: &[(CfId, Vec<u8>, Change)], route: Route) {
        self.note(|_| {
            let ops: Vec<String> = changes
                .iter()
                .map(|(cf, key, change)| match change {
                    Change::Put { version, expires_at, value, .. } => {
                        format!("put {cf} {} at {version} until {expires_at} {}B", short(key), value.len())
                    }
                    Change::Delete(version) => format!("delete {cf} {} at {version}", short(key)),
                    Change::Purge(version) => format!("purge {cf} {} at {version}", short(key)),
                    Change::Range(end) => format!("range {cf} {}..{}", short(key), short(end)),
                })
                .collect();
            format!("batch, no log {}: {}", route == Route::Unlogged, ops.join(", "))
        });
    }

    pub(super) fn batch(&mut self) -> Result<()> {
        let (changes, route) = (self.changes(), self.route());
        self.note_batch(&changes, route);
        if self.is_compared() && batch_of(&changes).bytes() as u64 > ANY_LIMIT_BYTES {
            return Ok(());
        }
        match self.write(changes, route) {
            Err(Error::BatchTooLarge { bytes, limit, .. }) if bytes > limit => Ok(()),
            written => written,
        }
    }

    pub(super) fn batch_with_preconditions(&mut self) {
        let (changes, route) = (self.changes(), self.route());
        self.note_batch(&changes, route);
        let mut batch = batch_of(&changes);
        let (mut must, mut may) = (false, false);
        for _ in 0..1 + self.course.below(3) {
            let (cf, key) = (self.family(), self.key());
            let (touched, is_visible) = self.model.touched(cf, &key, self.now_ms());
            let since = match self.course.below(6) {
                0 => Seq(self.course.below(self.model.seq().0 + 1)),
                1 => Seq(self.model.seq().0.saturating_sub(self.course.below(100))),
                2 if !self.pasts.is_empty() => {
                    let at = self.course.below(self.pasts.len() as u64) as usize;
                    self.pasts[at].at.seq
                }
                3 => touched,
                _ => self.model.seq(),
            };
            let (now, since) = (self.now(), self.model.rounded(since).max(self.model.restarted_at));
            let plain =
                self.model.get(cf, &key, now, Version::MAX).is_some_and(|put| put.version == Version::MAX);
            if touched > since {
                may = true;
                // A purge of another version may have gone without a trace beside a plain value.
                must |= !plain || is_visible || self.pasts.iter().any(|past| past.at.seq <= since);
            }
            // A key without a plain value may have lost its last trace: then it counts as touched.
            may |= !plain && since < self.model.seq();
            batch.require_unchanged(cf, &key, since);
            self.note(|_| format!("require {cf} {} since {since}, touched {touched}", short(&key)));
        }
        if self.is_compared() && (may != must || batch.bytes() as u64 > ANY_LIMIT_BYTES) {
            return;
        }
        match self.committed(self.db().write(batch, &options_of(route)), changes, route) {
            Ok(()) => assert!(!must, "a batch was written whose preconditions do not hold"),
            Err(Error::Conflict) => {
                assert!(may, "a batch was refused whose preconditions hold");
                self.seen.count("conflicts");
            }
            Err(Error::BatchTooLarge { bytes, limit, .. }) if bytes > limit => {}
            Err(error) => panic!("write: {error}"),
        }
    }

    pub(super) fn transaction(&mut self) {
        let now = self.now();
        let db = self.db().clone();
        let mut tx = db.begin().expect("begin");
        assert_eq!(tx.seq(), self.model.seq());
        type Written = (CfId, Vec<u8>, Option<Arc<[u8]>>);
        let mut own: Vec<Written> = Vec::new();
        let mut read: Vec<(CfId, Vec<u8>)> = Vec::new();
        for _ in 0..1 + self.course.below(6) {
            let (cf, key) = (self.family(), self.key());
            match self.course.below(6) {
                0 => {
                    tx.del(cf, &key).expect("del");
                    own.push((cf, key, None));
                }
                1 | 2 => {
                    let value = choices::value(&mut self.course);
                    tx.set(cf, &key, &value).expect("set");
                    own.push((cf, key, Some(value)));
                }
                3 => {
                    tx.require_unchanged(cf, &key);
                    read.push((cf, key));
                }
                _ => {
                    let got = tx.get(cf, &key).expect("get").map(|v| v.to_vec());
                    let want = match own.iter().rev().find(|(c, k, _)| (*c, k) == (cf, &key)) {
                        Some((_, _, value)) => value.as_ref().map(|v| v.to_vec()),
                        None => {
                            read.push((cf, key.clone()));
                            self.model.get(cf, &key, now, Version::MAX).map(|put| put.value.to_vec())
                        }
                    };
                    assert!(got == want, "read in a transaction\n{}", self.story(cf, &key));
                }
            }
        }
        self.note(|_| format!("transaction, {} reads, {} writes", read.len(), own.len()));
        for _ in 0..self.course.below(4) {
            match self.course.below(4) {
                0 => self.delete(),
                1 => self.delete_range(),
                _ => self.set(),
            }
            if self.one_in(60) {
                self.flush().expect("flush");
            }
        }
        let bytes = |(_, key, value): &Written| key.len() + value.as_ref().map_or(0, |value| value.len());
        if self.is_compared() && own.iter().map(bytes).sum::<usize>() as u64 > ANY_LIMIT_BYTES {
            return;
        }
        let changed = read.iter().any(|(cf, key)| self.model.touched(*cf, key, self.now_ms()).0 > now.seq);
        match tx.commit(&WriteOptions::default()) {
            Ok(seq) if own.is_empty() => assert_eq!(seq, now.seq),
            Ok(seq) => {
                assert!(!changed, "a transaction was committed although what it read was changed");
                self.commits.groups.push(Seq(self.model.seq().0 + 1)..=seq);
                // A key is committed once, in the place of its last write.
                for (at, (cf, key, value)) in own.iter().enumerate() {
                    let is_same = |other: &Written| (&other.0, &other.1) == (cf, key);
                    if own[at + 1..].iter().any(is_same) {
                        continue;
                    }
                    if own.iter().any(|other| is_same(other) && other.2.is_none()) {
                        self.model.delete(*cf, key, Version::MAX);
                    }
                    if let Some(value) = value {
                        self.model.put(*cf, key, Version::MAX, 0, 0, value.clone());
                    }
                }
                assert_eq!(seq, self.model.seq());
                self.seen.count("commits");
            }
            Err(Error::Conflict) => assert!(changed, "a transaction was refused although nothing changed"),
            Err(Error::BatchTooLarge { bytes, limit, .. }) if bytes > limit => {}
            Err(error) => panic!("commit: {error}"),
        }
    }
}

/// Below the largest batch of any option set, with room for what each operation takes.
const ANY_LIMIT_BYTES: u64 = 30_000;

fn options_of(route: Route) -> WriteOptions {
    WriteOptions {
        sync: (route == Route::Synced).then_some(true),
        disable_wal: route == Route::Unlogged,
        deadline: None,
    }
}

fn batch_of(changes: &[(CfId, Vec<u8>, Change)]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for (cf, key, change) in changes {
        let result = match change {
            Change::Put { version, meta, expires_at, value } => batch.push(&Op {
                kind: Kind::Put,
                key: KeyRef::new(*cf, key),
                version: *version,
                meta: *meta,
                expires_at: *expires_at,
                value,
            }),
            Change::Delete(Version::MAX) => batch.delete(*cf, key),
            Change::Delete(version) => batch.delete_versioned(*cf, key, *version),
            Change::Purge(version) => batch.purge(*cf, key, *version),
            Change::Range(end) => batch.delete_range(*cf, key, end),
        };
        result.expect("an operation within the limits");
    }
    batch
}

/// A key, for a report.
pub(super) fn short(key: &[u8]) -> String {
    format!("\"{}\"({})", key[..key.len().min(12)].escape_ascii(), key.len())
}
