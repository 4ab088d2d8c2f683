//! `KvPrewrite`: locks each key independently, and reports the keys that could not be locked.
//!
//! The store locks all keys of a command or none. A rejected command is therefore resent without the
//! conflicting key, or split in half if the error names no key.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use nokv_proto::pb::mutation::Op;
use nokv_proto::pb::{KeyError, Mutation, PrewriteRequest, PrewriteResponse};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{self, CheckTxn, MutationKind, Prewrite};
use nokv_proto::{Bytes, Message};
use nokv_raftstore::limits::LOCK_MS_MAX;

use super::errors::{self, Refused, RequestResult, abort};
use super::local_store::RequestContext;
use super::unary::AnswerSize;
use super::{CONCURRENCY_MAX, KEYS_MAX, keys};

/// The maximum total size of the keys and values in one store command.
const BYTES_MAX: usize = 1 << 20;

/// A mutation that is not locked yet, with its index in the request.
type Pending = (usize, v1::Mutation);

/// The errors of a request, by mutation index. Their total size is limited, because each may repeat a long
/// primary key.
#[derive(Default)]
struct Errors {
    by_index: BTreeMap<usize, KeyError>,
    size: AnswerSize,
}

impl Errors {
    fn insert(&mut self, at: usize, error: KeyError) -> RequestResult<()> {
        self.size.add(error.encoded_len())?;
        self.by_index.insert(at, error);
        Ok(())
    }
}

/// Maps a client's mutation to the store's mutation kind, or returns why it is invalid.
fn translate(mutation: &Mutation) -> Result<MutationKind, &'static str> {
    if mutation.key.is_empty() {
        return Err("the key is empty");
    }
    match Op::try_from(mutation.op) {
        Ok(Op::Put) => Ok(MutationKind::Put),
        Ok(Op::Delete) => Ok(MutationKind::Delete),
        Ok(Op::Lock) => Ok(MutationKind::Check),
        Ok(Op::Rollback) | Err(_) => Err("a prewrite mutation must be Put, Delete or Lock"),
    }
}

/// Groups mutations into store commands that respect the limits on key count and size.
fn group_into_commands(pending: Vec<Pending>) -> Vec<Vec<Pending>> {
    let mut commands: Vec<Vec<Pending>> = Vec::new();
    let mut bytes = 0;
    for (at, mutation) in pending {
        let mutation_bytes = mutation.key.len() + mutation.value.len();
        bytes += mutation_bytes;
        match commands.last_mut() {
            Some(last) if last.len() < KEYS_MAX && bytes <= BYTES_MAX => last.push((at, mutation)),
            _ => {
                bytes = mutation_bytes;
                commands.push(vec![(at, mutation)]);
            }
        }
    }
    commands
}

/// Splits a rejected command into the commands to retry and the mutations that have failed.
fn split_rejected(refused: &Refused, mut command: Vec<Pending>) -> (Vec<Vec<Pending>>, Vec<Pending>) {
    let key = match refused {
        Refused::Locked(lock) => Some(&lock.key),
        Refused::Conflict(conflict) => Some(&conflict.key),
        _ => None,
    };
    if command.len() <= 1 {
        return (Vec::new(), command);
    }
    if let Some(key) = key {
        let (failed, rest): (Vec<Pending>, Vec<Pending>) =
            command.into_iter().partition(|(_, m)| m.key == *key);
        // If the error names a key outside the command, fail all its mutations: retrying the same command
        // would loop forever.
        return if failed.is_empty() { (Vec::new(), rest) } else { (vec![rest], failed) };
    }
    let second = command.split_off(command.len() / 2);
    (vec![second, command], Vec::new())
}

impl RequestContext<'_> {
    /// Handles `KvPrewrite`.
    pub async fn prewrite(&self, request: &PrewriteRequest) -> RequestResult<PrewriteResponse> {
        let start = request.start_version;
        let mut errors = Errors::default();
        let mut pending = Vec::with_capacity(request.mutations.len());

        let existing = self.failed_assertions(request).await?;
        for (at, mutation) in request.mutations.iter().enumerate() {
            match (translate(mutation), existing.get(&mutation.key)) {
                (Err(why), _) => errors.insert(at, abort(why))?,
                _ if start == 0 => errors.insert(at, abort("the start timestamp must not be 0"))?,
                (_, Some(error)) if mutation.assertion_not_exist => errors.insert(at, error.clone())?,
                (Ok(kind), _) => {
                    let value = if kind == MutationKind::Put { mutation.value.clone() } else { Bytes::new() };
                    let key = keys::to_cluster_key(&mutation.key)?;
                    pending.push((at, v1::Mutation { kind: kind.into(), key, value, ..Default::default() }));
                }
            }
        }

        let primary = keys::to_cluster_key(&request.primary_lock)?;
        let mut commands = group_into_commands(pending);
        while let Some(command) = commands.pop() {
            if command.is_empty() {
                continue;
            }

            let mutations = command.iter().map(|(_, mutation)| mutation.clone()).collect();
            let ttl_ms = match request.lock_ttl {
                0 => LOCK_MS_MAX,
                ttl => ttl.min(LOCK_MS_MAX),
            };
            let prewrite = Prewrite { start, primary: primary.clone(), mutations, ttl_ms };

            if let Err(refused) = self.ask(&Command::Prewrite(prewrite)).await? {
                let (rest, failed) = split_rejected(&refused, command);
                commands.extend(rest);
                // Build one error per distinct key: a request may repeat a key, and reading its lock may load
                // a large value.
                for same in failed.chunk_by(|a, b| a.1.key == b.1.key) {
                    let key = keys::to_client_key(&same[0].1.key);
                    let error = self.not_prewritten(&refused, key, request.primary_lock.clone(), start)?;
                    same.iter().try_for_each(|(at, _)| errors.insert(*at, error.clone()))?;
                }
            }
        }

        let locked: Vec<_> = request
            .mutations
            .iter()
            .enumerate()
            .filter(|(at, _)| !errors.by_index.contains_key(at))
            .collect();
        for chunk in locked.chunks(CONCURRENCY_MAX) {
            let settled =
                join_all(chunk.iter().map(|(_, mutation)| self.finish_prewrite(&mutation.key, request)))
                    .await;
            for ((at, _), error) in chunk.iter().zip(settled) {
                if let Some(error) = error? {
                    errors.insert(*at, error)?;
                }
            }
        }

        if errors.by_index.len() < request.mutations.len() {
            // ORDER: raise the minimum commit timestamp after writing the locks and before responding.
            self.raise_min_commit(&primary, start, request.min_commit_ts).await?;
        }
        Ok(PrewriteResponse { errors: errors.by_index.into_values().collect() })
    }

    /// Finishes the prewrite of a locked key: checks for conflicts that the store cannot see, and applies the
    /// client's minimum commit timestamp.
    async fn finish_prewrite(
        &self,
        client_key: &Bytes,
        request: &PrewriteRequest,
    ) -> RequestResult<Option<KeyError>> {
        let key = keys::to_cluster_key(client_key)?;
        let start = request.start_version;
        // A committed `Lock` mutation writes no version, so the store missed that conflict. No new one can
        // commit while this transaction holds the lock.
        let last = self.rows().last_commit(&key, u64::MAX)?;
        let mut conflict = last
            .filter(|(other_start, commit)| *other_start != start && *commit > start)
            .map(|(_, commit)| commit);

        // Prevent a lost update: a version that is newer than this connection's read is a conflict too.
        if let Some(read_at) = self.note_lock(&key) {
            conflict = conflict.or(Some(self.rows().newest(&key)?).filter(|newest| *newest > read_at));
        }

        if let Some(version) = conflict {
            self.roll_back_keys(std::slice::from_ref(&key), start).await?;
            let refused = Refused::Conflict(v1::Conflict { key, version });
            return self
                .not_prewritten(&refused, client_key.clone(), request.primary_lock.clone(), start)
                .map(Some);
        }

        if request.min_commit_ts > start.saturating_add(1) {
            let push = request.min_commit_ts - 1;
            let check = CheckTxn { primary: key, start, now: start, push, ttl_ms: u64::MAX };
            // If the transaction has already ended, its commit request will report that.
            let _ = self.ask(&Command::CheckTxn(check)).await?;
        }
        Ok(None)
    }

    /// Builds the key error for a failed prewrite, with details from the stored lock or transaction status
    /// record.
    fn not_prewritten(
        &self,
        refused: &Refused,
        key: Bytes,
        primary: Bytes,
        start: u64,
    ) -> RequestResult<KeyError> {
        let mut error = errors::not_prewritten(refused, key, primary, start);
        match (refused, &mut error.write_conflict) {
            (Refused::Locked(lock), _) => return self.rows().locked(lock),
            (Refused::Conflict(found), Some(conflict)) => {
                let last =
                    self.rows().last_commit(&found.key, u64::MAX)?.filter(|(_, at)| *at == found.version);
                conflict.start_ts = last.map_or(0, |(start, _)| start);
            }
            _ => {}
        }
        Ok(error)
    }

    /// Checks the "must not exist" assertions at the start timestamp, and returns the errors by key. Later
    /// writes fail the prewrite as conflicts.
    async fn failed_assertions(&self, request: &PrewriteRequest) -> RequestResult<BTreeMap<Bytes, KeyError>> {
        let start = request.start_version;
        let asserted =
            request.mutations.iter().filter(|m| m.assertion_not_exist && start != 0 && translate(m).is_ok());
        let client_keys =
            Vec::from_iter(asserted.map(|mutation| mutation.key.clone()).collect::<BTreeSet<_>>());
        let mut failed = BTreeMap::new();
        let mut size = AnswerSize::default();
        for chunk in client_keys.chunks(CONCURRENCY_MAX) {
            let keys = chunk.iter().map(|key| keys::to_cluster_key(key)).collect::<Result<Vec<_>, _>>()?;
            let found = join_all(keys.into_iter().map(|key| self.exists(key, start))).await;
            for (key, found) in chunk.iter().zip(found) {
                let error = match found? {
                    Ok(false) => continue,
                    Ok(true) => errors::already_exists(key.clone()),
                    Err(refused) => self.not_prewritten(&refused, key.clone(), Bytes::new(), start)?,
                };
                size.add(error.encoded_len())?;
                failed.insert(key.clone(), error);
            }
        }
        Ok(failed)
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::v1::Conflict;

    use super::*;

    fn open(keys: std::ops::Range<usize>, value: usize) -> Vec<Pending> {
        let of = |at: usize| {
            (
                at,
                v1::Mutation {
                    key: format!("{at}").into(),
                    value: vec![0; value].into(),
                    ..Default::default()
                },
            )
        };
        keys.map(of).collect()
    }

    fn indexes(commands: &[Vec<Pending>]) -> Vec<Vec<usize>> {
        commands.iter().map(|command| command.iter().map(|(at, _)| *at).collect()).collect()
    }

    #[test]
    fn operations_are_translated() {
        let of =
            |op: i32, key: &'static str| translate(&Mutation { op, key: key.into(), ..Default::default() });
        assert_eq!(of(0, "k"), Ok(MutationKind::Put));
        assert_eq!(of(1, "k"), Ok(MutationKind::Delete));
        assert_eq!(of(2, "k"), Ok(MutationKind::Check));
        for (op, key) in [(3, "k"), (4, "k"), (0, "")] {
            assert!(of(op, key).is_err(), "{op} {key}");
        }
    }

    #[test]
    fn commands_are_bounded() {
        assert_eq!(
            group_into_commands(open(0..3000, 1)).iter().map(Vec::len).collect::<Vec<_>>(),
            [1024, 1024, 952]
        );
        assert_eq!(indexes(&group_into_commands(open(0..3, BYTES_MAX / 2))), [vec![0], vec![1], vec![2]]);
        assert_eq!(indexes(&group_into_commands(open(0..2, 2 * BYTES_MAX))), [vec![0], vec![1]]);
    }

    #[test]
    fn a_refused_prewrite_drops_the_named_key_or_is_bisected() {
        let conflict = |key: &'static str| Refused::Conflict(Conflict { key: key.into(), version: 9 });
        let (rest, failed) = split_rejected(&conflict("1"), open(0..3, 1));
        assert_eq!((indexes(&rest), indexes(&[failed])), (vec![vec![0, 2]], vec![vec![1]]));
        let (rest, failed) = split_rejected(&Refused::RolledBack, open(0..3, 1));
        assert_eq!((indexes(&rest), failed.len()), (vec![vec![1, 2], vec![0]], 0));
        let (rest, failed) = split_rejected(&Refused::RolledBack, open(0..1, 1));
        assert_eq!((rest.len(), indexes(&[failed])), (0, vec![vec![0]]));
        let (rest, failed) = split_rejected(&conflict("x"), open(0..2, 1));
        assert_eq!((rest.len(), failed.len()), (0, 2), "it ends");
    }
}
