//! Commits that can arrive as tables: ingests and oversized transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nokv_db::{
    Error, Expiry, IterOptions, MemIndex, ReplacedRange, Result, Seq, TableWriter, Version, Vfs, WriteOptions,
};

use super::choices::{self, pick};
use super::commits::{Change, Changes, Route};
use super::run::Run;

impl<V: Vfs, I: MemIndex> Run<V, I> {
    pub(super) fn ingest(&mut self) -> Result<()> {
        let (cf, (start, end), before) = (self.family(), self.range(), self.model.seq());
        let replace = (start < end && self.one_in(2)).then_some(ReplacedRange { cf, start, end });
        let mut keys: BTreeSet<_> = (0..40).map(|_| (self.family(), self.key())).collect();
        let (mut paths, mut changes) = (Vec::new(), Changes::new());
        if let Some(ReplacedRange { cf, start, end }) = &replace {
            keys.retain(|(family, key)| family == cf && (start..end).contains(&key));
            keys.insert((*cf, start.clone()));
            changes.push((*cf, start.clone(), Change::Range(end.clone())));
        }
        self.note(|_| format!("ingest of {} keys, replacing: {}", keys.len(), replace.is_some()));
        for part in Vec::from_iter(keys).chunks(10 + self.course.below(40) as usize) {
            let (seed, codec) = (self.course.next(), choices::codec(&mut self.course));
            let path = format!("{}/load{seed}", self.setup.dir);
            let mut table = TableWriter::create_seeded(&self.setup.fs, &path, codec, Some(seed))?;
            for (cf, key) in part {
                let (value, version, expires_at) =
                    (choices::value(&mut self.course), self.version(), self.expiry());
                let put = |version, meta, expires_at| Change::Put {
                    version,
                    meta,
                    expires_at,
                    value: value.clone(),
                };
                let change = match self.course.below(5) {
                    0 => table.delete(*cf, key).map(|()| Change::Delete(Version::MAX)),
                    1 => table.put_versioned(*cf, key, version, &value, 7).map(|()| put(version, 7, 0)),
                    2 => table
                        .put_expiring(*cf, key, &value, expires_at)
                        .map(|()| put(Version::MAX, 0, expires_at)),
                    _ => table.put(*cf, key, &value).map(|()| put(Version::MAX, 0, 0)),
                };
                changes.push((*cf, key.clone(), change?));
            }
            table.finish()?;
            paths.push(path);
        }
        let first = self.db().ingest(&Vec::from_iter(paths.iter().map(String::as_str)), replace.as_ref());
        paths.iter().for_each(|path| self.setup.fs.unlink(path).expect("unlink"));
        self.committed(first.map(|first| Seq(first.0 + u64::from(replace.is_some()))), changes, Route::Bulk)?;
        self.seen.count("ingests");
        self.assert_followed(before)
    }

    /// A transaction above the size of a memtable, which scans its own writes while another writer may cause
    /// a conflict.
    pub(super) fn large_transaction(&mut self) -> Result<()> {
        if self.is_compared() {
            return Ok(());
        }
        self.note(|_| "large transaction".to_owned());
        let (db, start) = (self.db().clone(), self.now());
        let (mut tx, mut changes, mut own) = (db.begin()?, Changes::new(), BTreeMap::new());
        let len = db.options().mem_table_bytes / pick(&mut self.course, &[30, 120]);
        let mut keys = BTreeSet::new();
        while keys.len() * len < db.options().mem_table_bytes * 3 / 2 {
            keys.insert((self.family(), self.key()));
        }
        for (cf, key) in keys {
            let roll = self.course.below(12);
            if roll < 2 {
                tx.del(cf, &key)?;
                own.insert((cf, key.clone()), None);
                changes.push((cf, key.clone(), Change::Delete(Version::MAX)));
            }
            if roll > 0 {
                let (value, expires_at) =
                    (choices::bytes(&mut self.course, len), if roll > 8 { self.expiry() } else { 0 });
                match expires_at {
                    0 => tx.set(cf, &key, &value)?,
                    at => tx.set_with_ttl(cf, &key, &value, Expiry::At(at))?,
                }
                own.insert(
                    (cf, key.clone()),
                    (expires_at == 0 || expires_at > start.now_ms).then(|| value.clone()),
                );
                changes.push((cf, key, Change::Put { version: Version::MAX, meta: 0, expires_at, value }));
            }
        }
        let (cf, (lower, upper)) = (self.family(), self.range());
        let stored = self.model.scan(cf, &lower, Some(&upper), start);
        let mut want = BTreeMap::from_iter(stored.map(|(key, put)| (key.to_vec(), Some(put.value.clone()))));
        let own =
            own.into_iter().filter(|((family, key), _)| *family == cf && (&lower..&upper).contains(&key));
        want.extend(own.map(|((_, key), value)| (key, value)));
        want.retain(|_, value| value.is_some());
        let (conflicts, reverse) = (lower < upper && self.one_in(8), self.one_in(2));
        let rows = tx.iter(IterOptions {
            cf,
            lower: Some(lower.clone()),
            upper: Some(upper),
            reverse,
            ..Default::default()
        })?;
        let mut got = rows
            .map(|row| row.map(|(key, value)| (key, Some(Arc::from(&*value)))))
            .collect::<Result<Vec<_>>>()?;
        if reverse {
            got.reverse();
        }
        assert!(got.into_iter().eq(want), "the scan of a transaction");
        if conflicts {
            self.write(vec![(cf, lower, Change::Delete(Version::MAX))], Route::Logged)?;
        }
        match tx.commit(&WriteOptions { sync: Some(true), ..WriteOptions::default() }) {
            Err(Error::Conflict) if conflicts => Ok(()),
            answer => {
                let ops = changes.len() as u64;
                self.committed(answer, changes, Route::Bulk)?;
                assert!(!conflicts, "a transaction was committed although its scanned range had changed");
                self.seen.count(if self.model.seq().0 == start.seq.0 + ops {
                    "large batches"
                } else {
                    "table commits"
                });
                self.assert_followed(start.seq)
            }
        }
    }

    /// A follower at `since` gets the whole commit that came next, or a refusal.
    fn assert_followed(&self, since: Seq) -> Result<()> {
        let changes = match self.db().changes_since(since) {
            Err(Error::InvalidArgument(_)) => return Ok(()),
            changes => changes?,
        };
        let count: u64 = changes.iter().map(|(_, batch)| batch.len() as u64).sum();
        assert_eq!(since.0 + count, self.model.seq().0, "a follower missed a commit");
        Ok(())
    }
}
