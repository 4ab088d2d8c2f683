//! Random transactions with range reads, and a checker of their serializability.
//!
//! A database states the position of each commit. [`check`] runs the committed transactions one after the
//! other in that order on a `BTreeMap`. If every read and the final state match, this order proves that the
//! history is serializable. Wrong positions can make a correct history fail, but cannot make a wrong one
//! pass.

use std::collections::BTreeMap;

use nokv_db::{CfId, CoreApi, CoreTransaction, ErrorKind, IterOptions, Result, WriteBatch};

use crate::Rng;

const CF: CfId = CfId::DEFAULT;
/// The number of keys. Few enough for conflicts, and enough for transactions that overlap and commit.
const KEYS: u64 = 60;
/// The transactions that one client keeps open, so that they overlap however the threads are scheduled.
const OPEN_MAX: usize = 3;

/// The prefix of all keys.
pub const PREFIX: &str = "r";

/// Keys with their values.
pub type Pairs = Vec<(String, String)>;

/// Steps, each with what it read.
pub type Steps = Vec<(Step, Pairs)>;

/// One operation of a transaction or a batch.
#[derive(Debug, Clone)]
pub enum Step {
    /// Reads a key.
    Get(String),
    /// Reads up to a number of pairs of a key range, in descending order if the flag is set.
    Scan(std::ops::Range<String>, usize, bool),
    /// Sets a key to a value that no other step writes.
    Put(String, String),
    /// Deletes a key.
    Delete(String),
    /// Deletes a key range.
    DeleteRange(std::ops::Range<String>),
}

/// A committed transaction or batch.
#[derive(Debug, Clone)]
pub struct Commit {
    /// Its position in commit order; that of its snapshot if it wrote nothing.
    pub position: u64,
    /// What it did.
    pub steps: Steps,
}

/// Returns key number `n`.
pub fn key(n: u64) -> String {
    format!("{PREFIX}{n:02}")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Step {
    /// Returns the steps of a random transaction.
    pub fn random_transaction(rng: &mut Rng) -> Vec<Self> {
        let step = |rng: &mut Rng| match rng.below(10) {
            0..2 => Self::Get(key(rng.below(KEYS))),
            2..6 => {
                let limit = if rng.chance(500) { usize::MAX } else { 1 + rng.below(2) as usize };
                Self::Scan(Self::random_range(rng), limit, rng.chance(500))
            }
            _ => Self::random_write(rng),
        };
        (0..2 + rng.below(4)).map(|_| step(rng)).collect()
    }

    fn random_write(rng: &mut Rng) -> Self {
        let key = key(rng.below(KEYS));
        if rng.chance(500) { Self::Put(key, format!("{:x}", rng.next())) } else { Self::Delete(key) }
    }

    fn random_range(rng: &mut Rng) -> std::ops::Range<String> {
        let start = rng.below(KEYS);
        key(start)..key(start + 1 + rng.below(8))
    }

    /// Returns whether the step writes.
    pub const fn is_write(&self) -> bool {
        !matches!(self, Self::Get(_) | Self::Scan(..))
    }

    fn run_on_model(&self, model: &mut BTreeMap<String, String>) -> Pairs {
        let owned = |(key, value): (&String, &String)| (key.clone(), value.clone());
        match self {
            Self::Get(key) => return model.get_key_value(key).map(owned).into_iter().collect(),
            Self::Scan(keys, limit, false) => {
                return model.range(keys.clone()).take(*limit).map(owned).collect();
            }
            Self::Scan(keys, limit, true) => {
                return model.range(keys.clone()).rev().take(*limit).map(owned).collect();
            }
            Self::Put(key, value) => drop(model.insert(key.clone(), value.clone())),
            Self::Delete(key) => drop(model.remove(key)),
            Self::DeleteRange(keys) => model.retain(|key, _| !keys.contains(key)),
        }
        Pairs::new()
    }

    fn run(&self, tx: &mut dyn CoreTransaction) -> Result<Pairs> {
        match self {
            Self::Get(key) => {
                Ok(tx.get(CF, key.as_bytes())?.iter().map(|v| (key.clone(), text(v))).collect())
            }
            Self::Scan(keys, limit, reverse) => {
                let [lower, upper] = [&keys.start, &keys.end].map(|key| Some(key.clone().into_bytes()));
                let iter =
                    tx.iter(IterOptions { lower, upper, reverse: *reverse, ..IterOptions::default() })?;
                iter.take(*limit).map(|pair| pair.map(|(key, value)| (text(&key), text(&value)))).collect()
            }
            Self::Put(key, value) => tx.set(CF, key.as_bytes(), value.as_bytes()).map(|()| Pairs::new()),
            Self::Delete(key) => tx.del(CF, key.as_bytes()).map(|()| Pairs::new()),
            Self::DeleteRange(_) => unreachable!("only batches delete ranges"),
        }
    }
}

/// Checks that `commits`, starting from no keys, are serializable and end in the state `last`.
///
/// # Errors
/// Describes the first read that the serial execution contradicts.
pub fn check(mut commits: Vec<Commit>, last: &Pairs) -> std::result::Result<(), String> {
    // A snapshot includes the writes at its position.
    commits.sort_by_key(|commit| (commit.position, !commit.steps.iter().any(|(step, _)| step.is_write())));
    let mut model = BTreeMap::new();
    for Commit { position, steps } in &commits {
        for (step, read) in steps {
            let serial = step.run_on_model(&mut model);
            if serial != *read {
                return Err(format!(
                    "not serializable: {step:?} at {position} read {read:?}, not {serial:?}"
                ));
            }
        }
    }
    let serial: Pairs = model.into_iter().collect();
    if serial == *last { Ok(()) } else { Err(format!("the final state is {last:?}, not {serial:?}")) }
}

/// One thread's random work on a database, and its record.
pub struct Client<'db> {
    db: &'db dyn CoreApi,
    rng: Rng,
    deletes_ranges: bool,
    open: Vec<(Box<dyn CoreTransaction + 'db>, Steps)>,
    /// What it has committed.
    pub commits: Vec<Commit>,
    /// How many of its transactions conflicted.
    pub conflicts: u64,
}

impl<'db> Client<'db> {
    /// Creates a client. With `deletes_ranges`, some of its batches do.
    pub const fn new(db: &'db dyn CoreApi, seed: u64, deletes_ranges: bool) -> Self {
        Self { db, rng: Rng::new(seed), deletes_ranges, open: Vec::new(), commits: Vec::new(), conflicts: 0 }
    }

    /// Writes a batch, or runs a transaction's steps and commits one of the open transactions.
    ///
    /// # Errors
    /// Any error of the database but a conflict.
    pub fn step(&mut self) -> Result<()> {
        if self.rng.chance(150) {
            return self.write_batch();
        }
        let mut tx = self.db.begin()?;
        let steps = Step::random_transaction(&mut self.rng).into_iter();
        let steps = steps.map(|step| step.run(&mut *tx).map(|read| (step, read))).collect::<Result<_>>()?;
        self.open.push((tx, steps));
        if self.open.len() < OPEN_MAX {
            return Ok(());
        }
        let (tx, steps) = self.open.swap_remove(self.rng.below(OPEN_MAX as u64) as usize);
        match tx.commit() {
            Ok(seq) => self.commits.push(Commit { position: seq.0, steps }),
            Err(error) if error.kind() == ErrorKind::Conflict => self.conflicts += 1,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn write_batch(&mut self) -> Result<()> {
        let (mut batch, mut steps) = (WriteBatch::new(), Vec::new());
        for _ in 0..=self.rng.below(2) {
            let step = if self.deletes_ranges && self.rng.chance(200) {
                Step::DeleteRange(Step::random_range(&mut self.rng))
            } else {
                Step::random_write(&mut self.rng)
            };
            match &step {
                Step::Put(key, value) => batch.put(CF, key.as_bytes(), value.as_bytes())?,
                Step::Delete(key) => batch.delete(CF, key.as_bytes())?,
                Step::DeleteRange(keys) => {
                    batch.delete_range(CF, keys.start.as_bytes(), keys.end.as_bytes())?
                }
                Step::Get(_) | Step::Scan(..) => unreachable!("a batch only writes"),
            }
            steps.push((step, Pairs::new()));
        }
        self.commits.push(Commit { position: self.db.write_batch(batch)?.0, steps });
        Ok(())
    }
}

/// Returns the keys of the workload that `db` holds, with their values.
///
/// # Errors
/// The database's.
pub fn state_of(db: &dyn CoreApi) -> Result<Pairs> {
    let iter = db.iter(IterOptions { prefix: Some(PREFIX.into()), ..IterOptions::default() })?;
    iter.map(|pair| pair.map(|(key, value)| (text(&key), text(&value)))).collect()
}
