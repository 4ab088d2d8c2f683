//! Samples the candidates for an eviction, for a standalone server and for a cluster.
//!
//! It scans the keys cyclically in key order, or the expiry index for the `volatile-*` policies. This opens
//! few cursors, needs no in-memory key list, and eventually visits every key. The caller ranks the sample.

use nokv_core::formats::redis::{SPACES, split_expiry_key};

use super::super::backend::Table;
use super::super::field_expiry::INDEX_VALUE;
use super::super::txn::Txn;
use super::expiry::Due;
use crate::eviction::Policy;
use crate::fail::Answer;
use crate::unit::SpaceKey;

/// The position of the cyclic scan.
#[derive(Debug, Clone, Default)]
pub struct Sampler {
    space: u8,
    /// The key or expiry index row at which the scan resumes; empty at the start of the space.
    next: Vec<u8>,
}

/// What to sample.
#[derive(Debug, Clone, Copy)]
pub struct SampleSpec {
    /// Decides which keys are candidates.
    pub policy: Policy,
    /// The maximum number of keys.
    pub keys: usize,
    /// The sample ends once its keys have this many bytes.
    pub bytes: usize,
}

/// A sample that is being taken.
struct Sample<'a> {
    txn: &'a Txn,
    /// Where the expiry index of each space begins. Scans start there, to pass no tombstones of earlier rows.
    due: &'a mut Due,
    spec: SampleSpec,
    /// Each key with its expiry time, or with 0 if the policy is not volatile.
    keys: Vec<(u64, SpaceKey)>,
    bytes: usize,
}

impl Sampler {
    /// Returns the next candidates in `spaces`, or nothing if there is none. For `volatile-ttl` these are the
    /// keys that expire next, the earliest first.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails. The position then stays.
    pub fn sample(&mut self, txn: &Txn, spaces: Vec<u8>, spec: SampleSpec) -> Answer<Vec<SpaceKey>> {
        self.sample_from(txn, &mut Due::from(0), spaces, spec)
    }

    /// As [`Sampler::sample`], for a caller that knows where the expiry index begins.
    pub(super) fn sample_from(
        &mut self,
        txn: &Txn,
        due: &mut Due,
        spaces: Vec<u8>,
        spec: SampleSpec,
    ) -> Answer<Vec<SpaceKey>> {
        let mut sample = Sample { txn, due, spec, keys: Vec::new(), bytes: 0 };
        let keys = if spec.policy == Policy::VolatileTtl {
            sample.next_expiring(&spaces)?
        } else {
            *self = self.walk(&mut sample, spaces)?;
            sample.keys
        };
        Ok(keys.into_iter().map(|(_, key)| key).collect())
    }

    /// Fills `sample` in at most one cycle, and returns the position after it.
    fn walk(&self, sample: &mut Sample<'_>, mut spaces: Vec<u8>) -> Answer<Self> {
        spaces.sort_by_key(|space| space.wrapping_sub(self.space));
        for space in spaces {
            let from = if space == self.space { &self.next[..] } else { &[] };
            if let Some(next) = sample.scan(space, from, None)? {
                return Ok(Self { space, next });
            }
        }
        if self.next.is_empty() {
            return Ok(self.clone());
        }

        // The cycle ends with the keys before the starting position.
        Ok(match sample.scan(self.space, &[], Some(&self.next))? {
            Some(next) => Self { space: self.space, next },
            None => Self { space: (self.space + 1) % SPACES as u8, next: Vec::new() },
        })
    }
}

impl Sample<'_> {
    /// The keys that expire next are among the first ones of each space.
    fn next_expiring(mut self, spaces: &[u8]) -> Answer<Vec<(u64, SpaceKey)>> {
        let mut all = Vec::new();
        for space in spaces {
            self.scan(*space, &[], None)?;
            all.append(&mut self.keys);
            self.bytes = 0;
        }
        all.sort_by_key(|(time, _)| *time);
        all.truncate(self.spec.keys);
        Ok(all)
    }

    /// Adds the keys of a range of `space`. If the sample fills up, returns the first row that it leaves out.
    fn scan(&mut self, space: u8, from: &[u8], until: Option<&[u8]>) -> Answer<Option<Vec<u8>>> {
        let is_volatile = self.spec.policy.is_volatile();
        let mut cursor = if is_volatile {
            let lower = if from.is_empty() { self.due.resume_key(space) } else { from.to_vec() };
            self.txn.scan(Table::Expiries, &lower, Some(until.unwrap_or(&[space + 1])), false)?
        } else {
            self.txn.scan_keys(Table::Keys(space), from, until)?
        };

        let mut first_expiry = None;
        let mut rest = None;
        while cursor.advance()? {
            let row = cursor.key();
            let (time, key) = if is_volatile { split_expiry_key(row)? } else { (0, row) };
            if is_volatile && first_expiry.is_none() {
                first_expiry = Some((time, key.to_vec()));
            }
            if self.keys.len() == self.spec.keys || self.bytes >= self.spec.bytes {
                rest = Some(row.to_vec());
                break;
            }
            // A hash is not volatile because its fields are.
            if is_volatile && cursor.entry()?.value[..] == *INDEX_VALUE {
                continue;
            }
            self.bytes += key.len();
            self.keys.push((time, (space, key.to_vec())));
        }

        if is_volatile && from.is_empty() && until.is_none() {
            self.due.move_to(space, first_expiry.unwrap_or((u64::MAX, Vec::new())));
        }
        Ok(rest)
    }
}
