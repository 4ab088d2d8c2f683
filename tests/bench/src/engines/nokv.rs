//! This database: `nokv-art`, `nokv-skiplist`, `nokv-art-hot` with hot rings, and `nokv-art-owned`, whose
//! scans return owned rows. `nokv-art-mapped` is the latter with mapped tables. Its defaults, but for cache,
//! sync and what `--nokv` says.

use nokv::{CfId, Db, IterOptions, MemTableEngine, Options, StdFs, WriteBatch, WriteOptions};

use super::{Config, Engine, Transactional, Write};

pub struct Nokv {
    db: Db,
    owns_rows: bool,
}

impl Nokv {
    pub fn open(name: &str, config: &Config) -> Result<Self, String> {
        let options = Options::from_toml_str(&config.nokv_toml, "--nokv").map_err(|e| e.to_string())?;
        let options = Options {
            work_dir: config.dir.clone(),
            block_cache_bytes: config.cache_bytes,
            sync_writes: config.sync,
            hot_ring_enabled: name.ends_with("-hot") || options.hot_ring_enabled,
            mem_table_engine: if name == "nokv-skiplist" {
                MemTableEngine::Skiplist
            } else {
                MemTableEngine::Art
            },
            ..options
        };
        let fs = match name {
            #[cfg(feature = "mapped")]
            "nokv-art-mapped" => StdFs::new().with_mapped_tables(),
            _ => StdFs::new(),
        };
        let owns_rows = matches!(name, "nokv-art-owned" | "nokv-art-mapped");
        Db::open_on(fs, options).map(|db| Self { db, owns_rows }).map_err(|e| e.to_string())
    }
}

impl Engine for Nokv {
    fn put(&self, key: &[u8], value: &[u8]) {
        self.db.set(key, value).expect("nokv set");
    }

    fn transactional(&mut self) -> Option<&mut dyn Transactional> {
        Some(self)
    }

    fn get(&self, key: &[u8], look: &mut dyn FnMut(&[u8])) -> bool {
        let value = self.db.get(key).expect("nokv get");
        value.inspect(|value| look(value)).is_some()
    }

    fn scan(&self, from: &[u8], count: usize, look: &mut dyn FnMut(&[u8], &[u8])) -> usize {
        if self.owns_rows {
            let rows = self.db.iter(IterOptions { lower: Some(from.to_vec()), ..IterOptions::default() });
            let rows = rows.expect("nokv iter").take(count).map(|row| row.expect("nokv row"));
            return rows.inspect(|(key, value)| look(key, value)).count();
        }
        let mut iter = self.db.iter(IterOptions::default()).expect("nokv iter");
        iter.seek(from, CfId::DEFAULT).expect("nokv seek");
        let mut seen = 0;
        while seen < count {
            let Some(key) = iter.key() else { break };
            let is_there = iter.with_value(&mut |value| look(key, value)).expect("nokv value");
            assert!(is_there, "the iterator stands on a key without a value");
            seen += 1;
            if seen < count {
                iter.next_entry().expect("nokv next");
            }
        }
        seen
    }

    fn settle(&self) {
        self.db.wait_idle().expect("nokv idle");
    }

    fn stats(&self) -> String {
        format!("{:#?}", self.db.stats())
    }
}

impl Transactional for Nokv {
    fn commit(&self, writes: &mut dyn Iterator<Item = Write>, sync: bool) {
        let mut tx = self.db.begin().expect("nokv transaction");
        writes.for_each(|(key, value)| match value {
            Some(value) => tx.set(CfId::DEFAULT, &key, &value).expect("nokv set"),
            None => tx.del(CfId::DEFAULT, &key).expect("nokv del"),
        });
        tx.commit(&WriteOptions { sync: Some(sync), ..WriteOptions::default() }).expect("nokv commit");
    }

    fn read_all(&self, keys: &mut dyn Iterator<Item = Vec<u8>>, count: usize) -> usize {
        let snapshot = self.db.snapshot().expect("nokv snapshot");
        let read = |key: Vec<u8>| match count {
            1 => self.db.get(&key[..]).expect("nokv get").map_or(0, |value| value.len()),
            _ => {
                let options = IterOptions { lower: Some(key), ..IterOptions::default() };
                let rows = self.db.iter_at(&snapshot, options).expect("nokv iter").take(count);
                rows.map(|row| row.expect("nokv row").1.len()).sum()
            }
        };
        keys.map(read).sum()
    }

    fn retain(&self, start: &[u8], keeps: fn(&[u8]) -> bool) -> Option<()> {
        let mut tx = self.db.begin().expect("nokv transaction");
        let options = IterOptions { lower: Some(start.to_vec()), ..IterOptions::default() };
        for row in tx.iter(options).expect("nokv iterator") {
            let (key, _) = row.expect("nokv scan");
            if !keeps(&key) {
                tx.del(CfId::DEFAULT, &key).expect("nokv del");
            }
        }
        tx.commit(&WriteOptions { sync: Some(true), ..WriteOptions::default() }).expect("nokv commit");
        Some(())
    }

    fn pop(&self, is_last: bool, count: u64) -> Option<()> {
        let mut tx = self.db.begin().expect("nokv transaction");
        for _ in 0..count {
            let options = IterOptions { reverse: is_last, ..IterOptions::default() };
            let first = tx.iter(options).expect("nokv iterator").next().expect("a row");
            tx.del(CfId::DEFAULT, &first.expect("nokv scan").0).expect("nokv del");
        }
        tx.commit(&WriteOptions { sync: Some(true), ..WriteOptions::default() }).expect("nokv commit");
        Some(())
    }

    fn delete_ranges(&self, ranges: &mut dyn Iterator<Item = [Vec<u8>; 2]>) -> bool {
        let mut batch = WriteBatch::new();
        ranges.for_each(|[start, end]| batch.delete_range(CfId::DEFAULT, &start, &end).expect("nokv range"));
        self.db.write(batch, &WriteOptions::default()).expect("nokv write");
        true
    }

    fn compact(&mut self) {
        self.db.compact().expect("nokv compact");
    }
}
