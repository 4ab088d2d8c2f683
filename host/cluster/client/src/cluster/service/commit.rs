//! `Commit`: one transaction reads the conditions, checks them again when it commits, and writes. It starts
//! again after a conflict, so the caller learns only whether its conditions held.
//!
//! A commit with an id has a [receipt](nokv_proto::receipt). A refusal commits the receipt alone, with a note:
//!
//! ```text
//! note := ""                   the commit was applied
//!       | 1 index u32          this key condition failed; big-endian
//!       | 2 index u32          this range condition failed
//!       | 3                    the disks were full
//! ```
//! So all attempts get the same verdict, and a delayed one cannot commit after its caller was refused.

use std::sync::Arc;

use nokv_percolator::unix_ms;
use nokv_proto::api::commit_response::Failed;
use nokv_proto::api::{CommitRequest, CommitResponse};
use nokv_proto::tonic::{Code, Status};
use nokv_proto::v1::{Mutation, MutationKind, Repeated};
use nokv_proto::{Bytes, Message, receipt};
use sha2::{Digest, Sha256};

use super::catalog::Catalog;
use super::commit_checks::{check, families_of};
use super::failure::disks_full;
use super::{Access, Call, Caller, Failure, KvService, Result};
use crate::cluster::commit::lock_resolver::Reader;
use crate::cluster::commit::range_check::RangeCheck;
use crate::error::ClusterError;
use crate::net::Net;

/// Why a commit was not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Refusal {
    /// The condition with this index has failed.
    Key(u32),
    Range(u32),
    DisksFull,
}

/// The version of a commit, or its refusal.
type Verdict = std::result::Result<u64, Refusal>;

impl Refusal {
    fn note(self) -> Vec<u8> {
        match self {
            Self::Key(index) => [&[1][..], &index.to_be_bytes()].concat(),
            Self::Range(index) => [&[2][..], &index.to_be_bytes()].concat(),
            Self::DisksFull => vec![3],
        }
    }
}

fn verdict_of(Repeated { commit, note }: &Repeated) -> Result<Verdict> {
    Ok(match note[..] {
        [] => Ok(*commit),
        [1, a, b, c, d] => Err(Refusal::Key(u32::from_be_bytes([a, b, c, d]))),
        [2, a, b, c, d] => Err(Refusal::Range(u32::from_be_bytes([a, b, c, d]))),
        [3] => Err(Refusal::DisksFull),
        _ => return Err(Status::unknown("the record of this commit is from a later release").into()),
    })
}

/// A request in terms of cluster keys.
struct Plan {
    /// The puts and deletes. `expires_at` holds the TTL.
    writes: Vec<Mutation>,
    /// The keys of the conditions, and the version that each must have.
    keys: Vec<Bytes>,
    versions: Vec<u64>,
    ranges: Vec<RangeCheck>,
    receipt: Option<Bytes>,
}

impl Plan {
    fn receipt(&self, note: Vec<u8>) -> Option<Mutation> {
        let key = self.receipt.clone()?;
        Some(Mutation { kind: MutationKind::Receipt.into(), key, value: note.into(), ..Mutation::default() })
    }

    /// The mutations of an attempt with the start timestamp `start`.
    fn mutations(&self, start: u64) -> impl Iterator<Item = Mutation> {
        let timed = self.writes.iter().map(move |write| match write.expires_at {
            0 => write.clone(),
            ttl_ms => Mutation { expires_at: unix_ms(start) + ttl_ms, ..write.clone() },
        });
        timed.chain(self.receipt(Vec::new()))
    }
}

impl<N: Net> KvService<N> {
    /// Serves `Commit`. If the future is dropped, its locks may stay until they expire.
    ///
    /// # Errors
    /// The status for the client.
    pub async fn commit(
        &self,
        request: &CommitRequest,
        caller: Arc<dyn Caller>,
        ms: u64,
    ) -> std::result::Result<CommitResponse, Status> {
        check(request)?;
        let call = self.call(caller, ms);
        let verdict = loop {
            match call.commit(request).await {
                Ok(verdict) => break verdict,
                Err(Failure::OldCatalog) => {}
                Err(failure) => return Err(status_of(failure, request)),
            }
        };

        let failed = match verdict {
            Ok(version) => return Ok(CommitResponse { committed: true, version, failed: None }),
            Err(Refusal::Key(index)) => request.if_keys.get(index as usize).cloned().map(Failed::FailedKey),
            Err(Refusal::Range(index)) => {
                request.if_ranges.get(index as usize).cloned().map(Failed::FailedRange)
            }
            Err(Refusal::DisksFull) => return Err(disks_full()),
        };
        Ok(CommitResponse { committed: false, version: 0, failed })
    }
}

fn status_of(failure: Failure, request: &CommitRequest) -> Status {
    let status = match failure {
        Failure::Cluster(ClusterError::RolledBack) => {
            Status::aborted("the commit was rolled back until the deadline")
        }
        failure => failure.into(),
    };
    // With an id, an unknown outcome is only a reason to repeat the call, which is what clients do for this code.
    if status.code() == Code::Unknown && !request.id.is_empty() {
        Status::unavailable(status.message())
    } else {
        status
    }
}

impl<N: Net> Call<N> {
    async fn commit(&self, request: &CommitRequest) -> Result<Verdict> {
        let catalog = self.catalog().await?;
        let plan = self.plan(&catalog, request).await?;
        let cluster = &self.cluster;
        let mut backoff = cluster.backoff();
        // The transaction compares the ranges anyway. Only a conflict makes it necessary to know which has changed.
        let mut compares_first = plan.writes.is_empty();

        loop {
            match self.attempt(&catalog, &plan, compares_first).await {
                Err(Failure::Cluster(ClusterError::Repeated(earlier))) => {
                    // The node that made the commit may have died before it advanced the oracle.
                    let advanced = cluster.advance_tso(earlier.commit, &backoff).await;
                    advanced.map_err(|why| ClusterError::OutcomeUnknown {
                        start: earlier.commit,
                        why: Box::new(why),
                    })?;
                    return verdict_of(&earlier);
                }
                Err(Failure::Cluster(error)) if error.is_contention() => {
                    backoff.redirect(cluster.net(), error).await?
                }
                result => return result,
            }
            compares_first = true;
        }
    }

    /// Finds or creates the request's families, and checks the caller's rights.
    async fn plan(&self, catalog: &Catalog, request: &CommitRequest) -> Result<Plan> {
        let CommitRequest { id, puts, deletes, if_keys, if_ranges } = request;
        self.check_new_families(catalog, families_of(request)).await?;
        let key = async |access, family: &str, key: &[u8]| {
            self.key(access, self.space(catalog, family).await?, family, key)
        };

        let mut writes = Vec::with_capacity(puts.len() + deletes.len());
        for put in puts {
            let key = key(Access::Write, &put.family, &put.key).await?;
            writes.push(Mutation { expires_at: put.ttl_ms, ..crate::put(key, put.value.clone()) });
        }
        for delete in deletes {
            writes.push(crate::delete(key(Access::Write, &delete.family, &delete.key).await?));
        }
        let receipt = match writes.iter().map(|write| &write.key).min() {
            Some(first_key) if !id.is_empty() => Some(receipt::key(first_key, &digest_of(request))),
            _ => None,
        };

        let mut keys = Vec::with_capacity(if_keys.len());
        for condition in if_keys {
            keys.push(key(Access::Read, &condition.family, &condition.key).await?);
        }
        let mut ranges = Vec::with_capacity(if_ranges.len());
        for condition in if_ranges {
            let range = condition.range.clone().unwrap_or_default();
            self.check_snapshot(condition.snapshot).await?;
            let span = self.span(self.space(catalog, &range.family).await?, &range)?;
            ranges.push(RangeCheck { span, read_at: condition.snapshot, expiry_is_change: true });
        }

        let versions = if_keys.iter().map(|condition| condition.version).collect();
        Ok(Plan { writes, keys, versions, ranges, receipt })
    }

    /// Runs one transaction.
    async fn attempt(&self, catalog: &Catalog, plan: &Plan, compares_first: bool) -> Result<Verdict> {
        let cluster = &self.cluster;
        let begun_ms = cluster.net().now_ms();
        let start = cluster.timestamps(2).await?;
        self.confirm(catalog)?;

        let committed = if plan.keys.is_empty() && plan.ranges.is_empty() && !plan.writes.is_empty() {
            // A blind write meets no conflict.
            cluster.write_at(start, begun_ms, plan.mutations(start).collect(), &mut cluster.backoff()).await
        } else {
            let mut txn = cluster.txn_at(start, begun_ms);
            let mut reader = Reader::at(start);
            reader.keys_only = true;
            let found = cluster.read(&plan.keys, &mut reader, &mut cluster.backoff()).await?;
            for (index, ((key, expected), found)) in
                (0..).zip(plan.keys.iter().zip(&plan.versions).zip(found))
            {
                let found = found.unwrap_or_default();
                if found.version != *expected {
                    return self.refuse(plan, Refusal::Key(index), start, begun_ms).await;
                }
                txn.check(key.clone());
                if found.expires_at != 0 {
                    txn.commit_before(found.expires_at);
                }
            }

            for (index, range) in (0..).zip(&plan.ranges) {
                if compares_first && Box::pin(self.has_changed(range, start)).await? {
                    return self.refuse(plan, Refusal::Range(index), start, begun_ms).await;
                }
                txn.add_range_check(range.clone());
            }
            plan.mutations(start).for_each(|mutation| txn.write(mutation));
            txn.commit().await
        };

        match committed {
            Err(ClusterError::DisksFull(_)) => {
                // The start timestamp has been used.
                let begun_ms = cluster.net().now_ms();
                self.refuse(plan, Refusal::DisksFull, cluster.timestamps(2).await?, begun_ms).await
            }
            committed => Ok(Ok(committed?)),
        }
    }

    /// Returns whether the range differs at `now`. One whose snapshot is too old to tell counts as changed.
    async fn has_changed(&self, range: &RangeCheck, now: u64) -> Result<bool> {
        match self.cluster.compare(range, &Reader::at(now), 0).await {
            Ok(()) => Ok(false),
            Err(ClusterError::Conflict { .. } | ClusterError::RolledBack) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Makes `refusal` the verdict, unless an earlier attempt has reached one. `start` must be unused.
    async fn refuse(&self, plan: &Plan, refusal: Refusal, start: u64, begun_ms: u64) -> Result<Verdict> {
        if let Some(receipt) = plan.receipt(refusal.note()) {
            let mut backoff = self.cluster.backoff();
            Box::pin(self.cluster.write_at(start, begun_ms, vec![receipt], &mut backoff)).await?;
        }
        Ok(Err(refusal))
    }
}

/// Hashes the request as this node encodes it, because clients may encode one message in several ways.
///
/// SHA-256 of large values would take longer than their commit. It covers the id, which others cannot guess, so only
/// the sender could make two of its own commits collide.
fn digest_of(request: &CommitRequest) -> receipt::Digest {
    let contents = xxhash_rust::xxh3::xxh3_128(&request.encode_to_vec());
    let hash = Sha256::new_with_prefix(contents.to_le_bytes()).chain_update(&request.id).finalize();
    std::array::from_fn(|at| hash[at])
}
