//! Implements [`Backend`] and [`Store`] on the directory of a stopped cluster node, for `get`, `scan` and
//! `export`.

use std::cell::Cell;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use nokv_client::internal::Chunks;
use nokv_client::{Value, space};
use nokv_core::vfs::IoErrorKind;
use nokv_db::{CfId, Error, IterOptions};
use nokv_metrics::{MetricsOptions, MetricsServer};
use nokv_transfer::internal::CREATE_SCRATCH_FILE;
use nokv_transfer::{BackupError, KeyRange, Survivors};
use serde_json::Value as Json;

use super::failures::not_a_database;
use super::key_names::key_text;
use super::{failure, is_database, node_failure, text_of};
use crate::args::Command;
use crate::output::meter;
use crate::output::progress::Progress;
use crate::session::Session;
use crate::store::{
    Access, Backend, CheckReport, Exit, Failure, Others, RepairReport, Result, Row, Store, Visit, WalEnd,
    WalRecord, Walk, of_cluster,
};

/// The number of missing ranges that the notes name.
const RANGES_SHOWN_MAX: usize = 20;

/// Opens the directories of stopped nodes and replays their logs.
pub(crate) fn open_survivors(dirs: &[impl AsRef<Path>]) -> Result<Survivors> {
    for dir in dirs.iter().map(AsRef::as_ref) {
        let name = text_of(dir)?;
        if !is_database(dir) {
            let next = "pass the --workdir of nokv serve, or the subdirectories node-N of a local cluster";
            let what =
                not_a_database(name).map_or_else(|| "there is no node here".to_owned(), |other| other.what);
            return Err(Failure::new(what, name, next));
        }
    }

    meter::during("replaying logs", || Survivors::open(dirs)).map_err(|error| match error {
        BackupError::Files(Error::Io { op, source, .. })
            if source.kind == IoErrorKind::NoSpace || op == CREATE_SCRATCH_FILE =>
        {
            let next = "set TMPDIR to a writable directory with room for a copy of the nodes' logs";
            let what = format!("cannot write a scratch file ({source})");
            Failure::new(what, std::env::temp_dir().display().to_string(), next)
        }
        BackupError::Files(error @ Error::Locked { .. }) => {
            Failure { next: "stop that node first".to_owned(), ..failure("", &error) }
        }
        BackupError::Files(error) => failure(&dirs[0].as_ref().to_string_lossy(), &error),
        error => Failure::new(error.to_string(), "", "pass the directories of stopped nodes of one cluster"),
    })
}

/// Formats a range of cluster keys for one line of text.
pub(crate) fn range_text(range: &KeyRange) -> String {
    let start =
        if range.start == space::FIRST_KEY { "the first key".to_owned() } else { key_text(&range.start) };
    let end = if range.end.is_empty() { "the end".to_owned() } else { key_text(&range.end) };
    format!("from {start} to {end}")
}

impl<B: Backend> Session<'_, B> {
    /// Runs a command that has refused `dir` as a node's directory again on the node's data, if it only
    /// reads.
    pub(crate) fn retry_on_node(&mut self, dir: &Path, command: &Command, refusal: Failure) -> Result<()> {
        if !matches!(command, Command::Get(_) | Command::Scan(_) | Command::Export(_))
            || refusal != node_failure(dir)
        {
            return Err(refusal);
        }
        let survivors = open_survivors(&[dir])?;
        self.note("this is the copy of one stopped node: it may be behind the cluster, and have parts of transactions")?;
        let missing = survivors.missing();
        for range in missing.iter().take(RANGES_SHOWN_MAX) {
            self.note(&format!("the node has no copy of the keys {}", range_text(range)))?;
        }
        if let more @ 1.. = missing.len().saturating_sub(RANGES_SHOWN_MAX) {
            self.note(&format!("it lacks {more} more ranges: nokv regions lists those that it has"))?;
        }

        let lacks_data = Cell::new(false);
        let node = StoppedNode { survivors: &survivors, dir, lacks_data: &lacks_data };
        Session::new(&node, &mut *self.out, &mut *self.err, self.json, self.draw).run_in(dir, command)?;
        if lacks_data.get() {
            let what = "the result may lack keys or have old values: this node was repaired, or is no voter for all of them";
            let next = "read the running cluster, or pass all nodes to nokv cluster recover";
            // For `get`, 1 means that the key does not exist.
            let exit = if matches!(command, Command::Get(_)) { Exit::Error } else { Exit::Negative };
            return Err(Failure::new(what, dir.display().to_string(), next).with_exit(exit));
        }
        Ok(())
    }
}

/// The user's keys in the directory of one stopped node.
#[derive(Clone, Copy)]
struct StoppedNode<'a> {
    survivors: &'a Survivors,
    dir: &'a Path,
    /// Set once a read has covered keys of which the node has no whole copy.
    lacks_data: &'a Cell<bool>,
}

impl StoppedNode<'_> {
    fn refuse<T>(&self) -> Result<T> {
        Err(node_failure(self.dir))
    }

    fn fail(&self, error: &Error) -> Failure {
        failure(&self.dir.to_string_lossy(), error)
    }

    fn note_read(&self, range: &KeyRange) {
        if self.survivors.lacks_data_in(range) {
            self.lacks_data.set(true);
        }
    }

    /// Returns a test for values that have not expired by this machine's clock.
    fn is_live(&self) -> impl Fn(&Value) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = self.survivors.clock_offset().to_cluster(now.as_millis() as u64);
        move |value| value.expires_at == 0 || value.expires_at > now_ms
    }

    /// Replaces the head of a chunked string by the string. Returns any other value unchanged.
    fn joined(&self, key: &[u8], value: Value) -> Result<Value> {
        let Some(chunks) = Chunks::of(key, &value) else { return Ok(value) };
        let rows = KeyRange { start: chunks.span.start.clone(), end: chunks.span.end.clone() };
        // The head need not count all chunks, so a missing one could read as zeros.
        if self.survivors.missing().iter().any(|gap| gap.contains(&rows.start) || rows.contains(&gap.start)) {
            let what = "this node has no copy of a part of the value";
            let place = format!("key {} in {}", key_text(key), self.dir.display());
            return Err(Failure::new(what, place, "read the directory of another node"));
        }
        let mut string = chunks.joiner().map_err(|error| self.fail(&error.into()))?;
        let mut pairs = self.survivors.pairs(&rows, false);
        while let Some((row, chunk)) = pairs.next().map_err(|error| self.fail(&error))? {
            string.add(&row, &chunk.value).map_err(|error| self.fail(&error.into()))?;
        }
        let string = string.finish().map_err(|error| self.fail(&error.into()))?;
        Ok(Value { value: string, meta: 0, ..value })
    }

    /// Returns the cluster keys of a range in the default column family.
    fn range(&self, IterOptions { prefix, lower, upper, .. }: &IterOptions) -> Result<KeyRange> {
        let [prefix, lower] = [prefix, lower].map(|key| key.as_deref().unwrap_or_default());
        let span = space::family_span(CfId::DEFAULT, prefix, lower, upper.as_deref());
        let span = span.map_err(|error| self.fail(&error.into()))?;
        Ok(KeyRange { start: span.start, end: span.end })
    }
}

impl Backend for StoppedNode<'_> {
    type Store = Self;

    fn open(&self, _: &Path, _: Access) -> Result<Self> {
        let numbering =
            self.survivors.get(&of_cluster::numbering_key()).map_err(|error| self.fail(&error))?;
        if of_cluster::is_swapped(numbering.as_ref()) {
            return Err(Failure {
                next: "use nokv cluster recover".to_owned(),
                ..of_cluster::swapped(&self.dir.to_string_lossy())
            });
        }
        Ok(*self)
    }

    fn check(&self, _: &Path, _: &Progress) -> Result<CheckReport> {
        self.refuse()
    }

    fn repair(&self, _: &Path, _: bool, _: &Progress) -> Result<RepairReport> {
        self.refuse()
    }

    fn wal_dump(&self, _: &Path, _: &str, _: &mut dyn FnMut(&WalRecord<'_>) -> Result<()>) -> Result<WalEnd> {
        self.refuse()
    }
}

impl Store for StoppedNode<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let place = || format!("key {} in {}", key.escape_ascii(), self.dir.display());
        let key =
            space::cluster_key(CfId::DEFAULT, key).map_err(|e| Failure::new(e.to_string(), place(), ""))?;
        if self.survivors.missing().iter().any(|range| range.contains(&key)) {
            let what = "this node has no copy of the key's region";
            return Err(Failure::new(what, place(), "read the directory of another node"));
        }
        self.note_read(&KeyRange { start: key.clone(), end: [&key[..], &[0]].concat().into() });
        let found = self.survivors.get(&key).map_err(|error| self.fail(&error))?;
        let Some(found) = found.filter(self.is_live()) else {
            // "Does not exist" would be a claim.
            let what = "this node has no whole copy of the key's region";
            let unknown = Failure::new(what, place(), "read the directory of another node");
            return if self.lacks_data.get() { Err(unknown) } else { Ok(None) };
        };
        let found = self.joined(&key, found)?;
        if let Some(name) = space::redis_collection(&key, &found) {
            let next = "read it from the running cluster with redis-cli, or use nokv cluster recover";
            return Err(Failure::new(format!("the key holds {name} of the Redis server"), place(), next));
        }
        Ok(Some(found.value.into()))
    }

    fn scan(&self, range: IterOptions, visit: &mut Visit<'_>) -> Result<()> {
        let keys = self.range(&range)?;
        self.note_read(&keys);
        let mut pairs = self.survivors.pairs(&keys, range.reverse);
        let is_live = self.is_live();
        while let Some((key, value)) = pairs.next().map_err(|error| self.fail(&error))? {
            if space::default_key(&key).is_none() || !is_live(&value) {
                continue;
            }
            let value = match range.key_only {
                true if Chunks::of(&key, &value).is_some() => Value { meta: 0, ..value },
                true => value,
                false => self.joined(&key, value)?,
            };
            if visit(of_cluster::row(&key, &value, self.survivors.clock_offset()))? == Walk::Stop {
                break;
            }
        }
        Ok(())
    }

    fn others(&self) -> Result<Others> {
        let is_live = self.is_live();
        of_cluster::others("nokv cluster recover", |span| {
            let mut pairs = self.survivors.pairs(&KeyRange { start: span.start, end: span.end }, false);
            while let Some((key, value)) = pairs.next().map_err(|error| self.fail(&error))? {
                if is_live(&value) {
                    return Ok(Some(key));
                }
            }
            Ok(None)
        })
    }

    fn close(self) -> Result<()> {
        Ok(())
    }

    fn set(&self, _: &[u8], _: &[u8]) -> Result<()> {
        self.refuse()
    }

    fn del(&self, _: &[u8]) -> Result<()> {
        self.refuse()
    }

    fn remove(&self, _: &[u8]) -> Result<()> {
        self.refuse()
    }

    fn write(&self, _: &mut dyn Iterator<Item = Row<'_>>) -> Result<()> {
        self.refuse()
    }

    fn mark(&self) -> Result<u64> {
        self.refuse()
    }

    fn changed_since(&self, _: &[u8], _: u64) -> Result<bool> {
        self.refuse()
    }

    fn sync(&self) -> Result<()> {
        self.refuse()
    }

    fn stats(&self) -> Result<Json> {
        self.refuse()
    }

    fn manifest(&self) -> Result<Json> {
        self.refuse()
    }

    fn vlog(&self) -> Result<Json> {
        self.refuse()
    }

    fn regions(&self) -> Result<Json> {
        self.refuse()
    }

    fn serve(&self, _: &str, _: MetricsOptions) -> Result<MetricsServer> {
        self.refuse()
    }

    #[cfg(feature = "redis")]
    fn redis(&self) -> Result<crate::store::RedisStore> {
        self.refuse()
    }

    fn compact(&self, _: &Progress) -> Result<Json> {
        self.refuse()
    }

    fn checkpoint(&self, _: &Path, _: &Progress) -> Result<Json> {
        self.refuse()
    }
}
