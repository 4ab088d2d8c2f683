//! The engines under test, behind one small trait. One file an engine; README.md lists the settings of each.
//!
//! An error of an engine ends the run: a bench has nothing to do about it.

use std::path::PathBuf;

mod disk;
#[cfg(feature = "fjall")]
mod fjall;
#[cfg(feature = "lmdb")]
mod lmdb;
#[cfg(feature = "nokv")]
mod nokv;
mod null;
#[cfg(feature = "redb")]
mod redb;
#[cfg(feature = "rocksdb")]
mod rocksdb;
#[cfg(feature = "sled")]
mod sled;

/// What is done to an engine. Any thread may call any of it.
///
/// - A `put` that returned survives the death of the process or, with [`Config::sync`], a power cut.
///   README.md tells which engines promise less without `sync`.
/// - Reads lend their bytes to `look`: no engine copies more than it must.
pub trait Engine: Send + Sync {
    fn put(&self, key: &[u8], value: &[u8]);

    /// Gives the value to `look`; false if there is none.
    fn get(&self, key: &[u8], look: &mut dyn FnMut(&[u8])) -> bool;

    /// Gives up to `count` keys and values from `from` on to `look`, in order; how many it gave.
    fn scan(&self, from: &[u8], count: usize, look: &mut dyn FnMut(&[u8], &[u8])) -> usize;

    /// Its transactions, if `phases` can measure it.
    fn transactional(&mut self) -> Option<&mut dyn Transactional> {
        None
    }

    /// Returns when background work is done.
    fn settle(&self) {}

    /// What the engine says about itself, for a person to read.
    fn stats(&self) -> String {
        String::new()
    }
}

/// A key with its new value; `None` deletes it.
pub type Write = (Vec<u8>, Option<Vec<u8>>);

/// An engine with atomic writes of any size.
pub trait Transactional: Engine {
    fn commit(&self, writes: &mut dyn Iterator<Item = Write>, sync: bool);

    /// Reads `count` rows from each key on, in one read transaction if that is faster. Returns the bytes of
    /// their values.
    fn read_all(&self, keys: &mut dyn Iterator<Item = Vec<u8>>, count: usize) -> usize {
        let mut bytes = 0;
        keys.for_each(|key| match count {
            1 => _ = self.get(&key, &mut |value| bytes += value.len()),
            _ => _ = self.scan(&key, count, &mut |_, value| bytes += value.len()),
        });
        bytes
    }

    /// The exact number of keys.
    fn count(&self) -> u64 {
        self.scan(&[0], usize::MAX, &mut |_, _| {}) as u64
    }

    /// Deletes the ranges atomically. Returns false if the engine has no range deletes.
    fn delete_ranges(&self, _ranges: &mut dyn Iterator<Item = [Vec<u8>; 2]>) -> bool {
        false
    }

    /// In one transaction, scans the rows from `start` on, and deletes those that `keeps` rejects. `None` if that is not
    /// measured.
    fn retain(&self, _start: &[u8], _keeps: fn(&[u8]) -> bool) -> Option<()> {
        None
    }

    /// In one transaction, finds and deletes the first or the last row `count` times. `None` if that is not measured.
    fn pop(&self, _is_last: bool, _count: u64) -> Option<()> {
        None
    }

    /// Shrinks the files in place, if the engine can.
    fn compact(&mut self) {}
}

/// How engines are opened: the same for all.
#[derive(Debug, Clone)]
pub struct Config {
    /// An empty directory.
    pub dir: PathBuf,
    /// Bytes of the block or page cache.
    pub cache_bytes: usize,
    /// Is a write durable when it returns?
    pub sync: bool,
    /// The most bytes of keys and values that will be in it: LMDB must know.
    pub data_bytes_max: u64,
    /// Further options of `nokv`, as TOML.
    pub nokv_toml: String,
}

/// Names of the engines in this build.
pub fn names() -> Vec<&'static str> {
    let mut names = vec!["null", "spin", "disk"];
    #[cfg(feature = "nokv")]
    names.extend(["nokv-art", "nokv-skiplist", "nokv-art-hot", "nokv-art-owned"]);
    #[cfg(feature = "mapped")]
    names.push("nokv-art-mapped");
    #[cfg(feature = "rocksdb")]
    names.extend(["rocksdb", "rocksdb-tuned", "rocksdb-blob"]);
    #[cfg(feature = "fjall")]
    names.extend(["fjall", "fjall-blob"]);
    #[cfg(feature = "lmdb")]
    names.extend(["lmdb", "lmdb-map"]);
    #[cfg(feature = "redb")]
    names.push("redb");
    #[cfg(feature = "sled")]
    names.push("sled");
    names
}

/// Opens an engine by its name.
///
/// # Errors
/// A name that is not in this build, or options that are none.
pub fn open(name: &str, config: &Config) -> Result<Box<dyn Engine>, String> {
    Ok(match name {
        "null" => Box::new(null::Null),
        "spin" => Box::new(null::Spin),
        "disk" => Box::new(disk::Disk::open(config)),
        #[cfg(feature = "nokv")]
        "nokv-art" | "nokv-skiplist" | "nokv-art-hot" | "nokv-art-owned" => {
            Box::new(nokv::Nokv::open(name, config)?)
        }
        #[cfg(feature = "mapped")]
        "nokv-art-mapped" => Box::new(nokv::Nokv::open(name, config)?),
        #[cfg(feature = "rocksdb")]
        "rocksdb" | "rocksdb-tuned" | "rocksdb-blob" => Box::new(rocksdb::Rocks::open(name, config)),
        #[cfg(feature = "fjall")]
        "fjall" | "fjall-blob" => Box::new(fjall::Fjall::open(name, config)),
        #[cfg(feature = "lmdb")]
        "lmdb" | "lmdb-map" => Box::new(lmdb::Lmdb::open(name, config)),
        #[cfg(feature = "redb")]
        "redb" => Box::new(redb::Redb::open(config)),
        #[cfg(feature = "sled")]
        "sled" => Box::new(sled::Sled::open(config)),
        _ => return Err(format!("no engine {name} in this build; there are {}", names().join(", "))),
    })
}

/// Engines that hold no data: nothing read from them is checked.
pub fn is_hollow(name: &str) -> bool {
    matches!(name, "null" | "spin" | "disk")
}
