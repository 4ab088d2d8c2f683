//! The reads that the Redis server and the cluster build on: stored entries, versions and sizes.

use std::sync::Arc;

use nokv_db::core::engine::ReadMode;
use nokv_db::core::read::ReadBudget;
use nokv_db::{Error, IterOptions, MemIndex, Result, Version, Vfs};

use super::run::Run;

impl<V: Vfs, I: MemIndex> Run<V, I> {
    /// A live plain value reads the same in every mode, unless a non-blocking read gives up.
    pub(super) fn get_stored(&mut self) -> Result<()> {
        let (cf, key, budget) = (self.family(), self.key(), Arc::new(ReadBudget::new(1000, 1 << 20)));
        let put = self.model.get(cf, &key, self.now(), Version::MAX);
        let Some(put) = put.filter(|put| put.version == Version::MAX) else { return Ok(()) };
        let (db, measure) = (self.db(), Some((put.expires_at, put.meta, put.value.len() as u64)));
        let from_key = || IterOptions { cf, lower: Some(key.clone()), ..IterOptions::default() };
        let read = |mode: ReadMode<'_, _, I>| {
            self.compare("get_stored_in", cf, &key, db.get_stored_in(mode, cf, &key)?.as_ref(), Some(put));
            assert_eq!(
                (db.measure_in(mode, cf, &key)?, db.expiry_of_in(mode, cf, &key)?),
                (measure, Some(put.expires_at))
            );
            let (inline, len) = db.get_inline_in(mode, cf, &key)?.expect("an entry");
            assert!(len == put.value.len() as u64 && (inline.value.is_empty() || inline.value == *put.value));
            assert!(db.iter_stored_in(mode, from_key())?.next().expect("a row")?.1 == *put.value);
            assert!(!db.changed_since_in(mode, cf, &key, self.model.seq())?);
            Ok(())
        };
        read(ReadMode::NonBlocking(&budget))
            .or_else(|error| if error == Error::WouldBlock { Ok(()) } else { Err(error) })?;
        read(db.snapshot()?.read_mode())?;
        let stored = db.get_stored(cf, &key)?;
        self.compare("get_stored", cf, &key, stored.as_ref(), Some(put));
        assert_eq!((db.measure(cf, &key)?, db.expiry_of(cf, &key)?), (measure, Some(put.expires_at)));
        assert!(db.iter_stored(from_key())?.next().expect("a row")?.1 == *put.value);
        assert!(db.changed_since(cf, &key, nokv_db::Seq(stored.expect("an entry").seq.0 - 1))?);
        Ok(())
    }

    pub(super) fn scan_versions(&mut self) -> Result<()> {
        let (cf, (lower, upper), bound) = (self.family(), self.range(), self.version());
        let (db, mut all, mut newest) = (self.db(), Vec::new(), Vec::new());
        let present = db.snapshot()?;
        let (snapshot, at) =
            self.pasts.first().map_or((&present, self.now()), |past| (&past.snapshot, past.at));
        for (key, _) in self.model.scan(cf, &lower, Some(&upper), at) {
            let below = |version| self.model.get(cf, key, at, version);
            let versions = std::iter::successors(below(Version::MAX), |put| {
                below(Version(put.version.0.checked_sub(1)?))
            });
            all.extend(versions.map(|put| (key.to_vec(), put.version, put.value.to_vec())));
            newest.extend(below(bound).map(|put| (key.to_vec(), put.value.to_vec())));
        }
        let got = db.versions(snapshot, cf, &lower, Some(&upper))?.collect::<Result<Vec<_>>>()?;
        assert!(got.into_iter().map(|got| (got.key, got.version, got.value.to_vec())).eq(all), "versions");
        let middle = db.middle_key(cf, &lower, Some(&upper))?;
        assert!(middle.is_none_or(|middle| lower < middle && middle < upper), "middle_key");
        let options = IterOptions { cf, lower: Some(lower), upper: Some(upper), ..IterOptions::default() };
        let got = db.iter_at_version(Some(snapshot), options, bound)?.collect::<Result<Vec<_>>>()?;
        assert!(got.into_iter().map(|(key, value)| (key, value.to_vec())).eq(newest), "iter_at_version");
        Ok(())
    }
}
