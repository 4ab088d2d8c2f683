//! Data that leaves a cluster or comes into it: backups, the change feed, export and promotion.

use std::collections::BTreeMap;

use nokv_client::{Bytes, Mutation, Span, delete, put};
use serde_json::Value as Json;

use crate::fixture::{Setup, World, client_options, nokv, ok, until};

mod embedded;
#[cfg(feature = "encryption")]
mod encrypted;
mod feed;
mod modes;
mod planned;
mod points;
mod recovered;
mod restored;
#[cfg(feature = "redis")]
mod role;
#[cfg(feature = "s3")]
mod s3;
mod take_and_restore;

/// Value, meta and expiry of each key.
type Content = BTreeMap<Bytes, (Bytes, u32, u64)>;

const DEADLINE_MS: u64 = 60_000;
/// The GC lifetime during [`World::collect_garbage`].
const SHORT_LIFETIME_MS: u64 = 1000;

fn key(n: u64) -> Bytes {
    format!("\x01key-{n:04}").into()
}

/// A transaction over several regions and key spaces, the same for each seed.
fn mutations(seed: u64) -> Vec<Mutation> {
    let one = |i: u64| {
        let random = (seed * 8 + i + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        let mut key = key(i * 100 + random % 23).to_vec();
        key[0] = [1, 1, 1, 8, 202][i as usize];
        let value = format!("{seed} ").repeat([0, 1, 50, 2000][random as usize % 4]);
        match random % 5 {
            0 => delete(key),
            1 => Mutation { meta: 9, expires_at: (1 << 44) + seed, ..put(key, value) },
            _ => put(key, value),
        }
    };
    (0..=seed % 5).map(one).collect()
}

impl World {
    /// Starts a cluster whose region boundary depends on `count`, so that a copy lands in other regions.
    fn for_copies(count: u64) -> Self {
        let setup = Setup {
            splits: vec![key(100 * count)],
            client: client_options(DEADLINE_MS),
            ..Setup::new(count)
        };
        Self::start(setup, |options| options)
    }

    fn address(&self) -> String {
        self.nodes[0].address().to_string()
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn now(&self) -> u64 {
        self.client.wait(self.client.cluster().timestamps(1)).unwrap()
    }

    fn write(&self, mutations: Vec<Mutation>) -> u64 {
        self.client.wait(self.client.cluster().write(mutations)).unwrap()
    }

    fn content(&self, at: u64) -> Content {
        let (mut rest, mut content) =
            (Some(Span { start: "\x01".into(), ..Span::default() }), Content::new());
        while let Some(span) = rest {
            let page = self.client.wait(self.client.cluster().scan(at, &span, 0)).unwrap();
            for pair in page.pairs {
                let value = pair.value.unwrap();
                content.insert(pair.key, (value.value, value.meta, value.expires_at));
            }
            rest = page.rest;
        }
        content
    }

    /// Shortens the GC lifetime until the store has removed all versions of a deleted key. The other steps of
    /// a test run under the default lifetime, so their snapshots do not expire on a loaded machine.
    fn collect_garbage(&self, key: &[u8]) {
        let set_lifetime = |ms| self.client.wait(self.client.cluster().configure("gc-lifetime", ms));
        until("the cluster version supports settings", || set_lifetime(Some(SHORT_LIFETIME_MS)).ok());
        until("garbage collection", || self.nodes[0].db().get(key).unwrap().is_none().then_some(()));
        set_lifetime(None).unwrap();
    }

    /// The lines of `nokv cluster ARGS --json`.
    fn json(&self, args: &[&str]) -> Vec<Json> {
        let out = ok(&[&["cluster"], args, &["--json", "--pd-addr", &self.address()]].concat());
        serde_json::Deserializer::from_slice(&out).into_iter().map(Result::unwrap).collect()
    }

    #[track_caller]
    fn refuses(&self, args: &[&str], words: &str) {
        let output = nokv(&[&["cluster"], args, &["--pd-addr", &self.address()]].concat());
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && said.contains(words), "{args:?}: {said}");
    }
}

#[cfg(feature = "redis")]
impl World {
    /// Asserts that a command for records, such as `get KEY`, fails with these words.
    #[track_caller]
    fn refuses_records(&self, line: &str, words: &str) {
        let line = format!("{line} --cluster {}", self.address());
        let output = nokv(&Vec::from_iter(line.split(' ')));
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(2) && said.contains(words), "{line}: {said}");
    }
}

/// Ends an operation in its middle, from its progress callback, once it has done a key.
fn interrupt<T>(work: impl FnOnce(&mut dyn FnMut(u64)) -> T) {
    let work = || work(&mut |_| std::panic::resume_unwind(Box::new(())));
    assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).is_err());
}

/// What a kill or a power cut leaves before each call of `work` that changes the disk, and a power cut after
/// the last one.
fn crashes(fs: &nokv_vfs_mem::MemFs, work: impl FnOnce()) -> Vec<nokv_vfs_mem::MemFs> {
    use nokv_vfs_mem::{CrashImage, CrashMode};
    let (disk, (images, taken)) = (fs.clone(), std::sync::mpsc::channel());
    fs.set_call_hook(Box::new(move |call, _, _| {
        images.send(disk.kill_clone()).unwrap();
        images.send(disk.crash_clone(call, CrashMode::Posix, CrashImage::Random)).unwrap();
    }));
    work();
    fs.clear_call_hook();
    taken.try_iter().chain([fs.crash_clone(0, CrashMode::Posix, CrashImage::None)]).collect()
}
