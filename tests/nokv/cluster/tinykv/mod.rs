//! Clients of the Go original on nodes of this release.

use nokv_client::Net;
use nokv_proto::pb::CheckTxnStatusAction as Action;
use nokv_proto::pb::mutation::Op;
use nokv_proto::pb::{
    AllocIdRequest, BatchGetRequest, BatchRollbackRequest, CheckTxnStatusRequest, CheckTxnStatusResponse,
    CommitRequest, CommitResponse, GetRequest, GetResponse, KeyError, Mutation, PrewriteRequest,
    ResolveLockRequest, ScanRequest, ScanResponse, TsoRequest,
};
use nokv_proto::v1;

pub mod client;
mod history;
mod isolation;
mod limits;
mod regions;

use client::{Old, ask};

use crate::fixture::World;

fn mutation(op: Op, key: &'static str, value: &'static str) -> Mutation {
    Mutation { op: op.into(), key: key.into(), value: value.into(), assertion_not_exist: false }
}

fn put(key: &'static str, value: &'static str) -> Mutation {
    mutation(Op::Put, key, value)
}

/// What a transaction is made of, for one region.
impl Old {
    async fn prewrite(
        &mut self,
        start: u64,
        primary: &'static str,
        mutations: Vec<Mutation>,
    ) -> Vec<KeyError> {
        self.prewrite_for(60_000, start, primary, mutations).await
    }

    async fn prewrite_for(
        &mut self,
        lock_ttl: u64,
        start_version: u64,
        primary: &'static str,
        mutations: Vec<Mutation>,
    ) -> Vec<KeyError> {
        let key = mutations[0].key.clone();
        let primary_lock = primary.into();
        let request =
            PrewriteRequest { mutations, primary_lock, start_version, lock_ttl, ..Default::default() };
        ask!(self, &key, kv_prewrite, KvPrewriteRequest, request).errors
    }

    async fn commit(&mut self, start: u64, commit: u64, keys: &[&'static str]) -> CommitResponse {
        let request = CommitRequest {
            keys: keys.iter().map(|key| (*key).into()).collect(),
            start_version: start,
            commit_version: commit,
        };
        ask!(self, keys[0].as_bytes(), kv_commit, KvCommitRequest, request)
    }

    async fn rollback(&mut self, start_version: u64, keys: &[&'static str]) {
        let request =
            BatchRollbackRequest { keys: keys.iter().map(|key| (*key).into()).collect(), start_version };
        let response = ask!(self, keys[0].as_bytes(), kv_batch_rollback, KvBatchRollbackRequest, request);
        assert_eq!(response.error, None);
    }

    async fn resolve(&mut self, start: u64, commit: u64, keys: &[&'static str]) -> u64 {
        let request = ResolveLockRequest {
            keys: keys.iter().map(|key| (*key).into()).collect(),
            start_version: start,
            commit_version: commit,
        };
        let response = ask!(self, keys[0].as_bytes(), kv_resolve_lock, KvResolveLockRequest, request);
        assert_eq!(response.error, None);
        response.resolved_locks
    }

    async fn check(
        &mut self,
        start: u64,
        caller: u64,
        rollback: bool,
        key: &'static str,
    ) -> CheckTxnStatusResponse {
        let request = CheckTxnStatusRequest {
            primary_key: key.into(),
            lock_ts: start,
            current_ts: self.ts().await,
            rollback_if_not_exist: rollback,
            caller_start_ts: caller,
            current_time: 0,
        };
        ask!(self, key.as_bytes(), kv_check_txn_status, KvCheckTxnStatusRequest, request)
    }

    async fn get_at(&mut self, version: u64, key: &'static str) -> GetResponse {
        ask!(self, key.as_bytes(), kv_get, KvGetRequest, GetRequest { key: key.into(), version })
    }

    /// The newest value; `None`: not found.
    async fn get(&mut self, key: &'static str) -> Option<Vec<u8>> {
        let version = self.ts().await;
        let found = self.get_at(version, key).await;
        assert_eq!(found.error, None, "{key}");
        (!found.not_found).then(|| found.value.to_vec())
    }

    async fn scan(&mut self, request: ScanRequest) -> ScanResponse {
        ask!(self, &request.start_key.clone(), kv_scan, KvScanRequest, request)
    }

    /// Writes keys of one region; gives start and commit.
    async fn write(&mut self, mutations: Vec<Mutation>, keys: &[&'static str]) -> (u64, u64) {
        let start = self.ts().await;
        assert_eq!(self.prewrite(start, keys[0], mutations).await, []);
        let commit = self.ts().await;
        assert_eq!(self.commit(start, commit, keys).await.error, None);
        (start, commit)
    }
}

fn keys_of(found: &ScanResponse) -> Vec<&[u8]> {
    found.kvs.iter().map(|kv| &kv.key[..]).collect()
}

#[test]
fn values_are_read_as_of_a_version() {
    World::for_tinykv(1).run(async |old| {
        let (start, commit) = old.write(vec![put("a", "1"), put("b", "")], &["a", "b"]).await;
        assert_eq!(old.get("a").await.as_deref(), Some(&b"1"[..]));
        assert_eq!(old.get("b").await.as_deref(), Some(&b""[..]), "an empty value is one");
        assert_eq!(old.get("c").await, None);
        for (version, is_there) in [(0, false), (start, false), (commit, true), (u64::MAX, true)] {
            let found = old.get_at(version, "a").await;
            assert_eq!((found.not_found, found.value.is_empty()), (!is_there, !is_there), "{version}");
        }
        old.write(vec![mutation(Op::Delete, "a", "")], &["a"]).await;
        assert_eq!(old.get("a").await, None);
        assert_eq!(&old.get_at(commit, "a").await.value[..], b"1");
        // A transaction that only locks, and one that was given up, hide nothing.
        old.write(vec![mutation(Op::Lock, "b", "")], &["b"]).await;
        let given_up = old.ts().await;
        assert_eq!(old.prewrite(given_up, "b", vec![put("b", "x")]).await, []);
        old.rollback(given_up, &["b"]).await;
        assert_eq!(old.get("b").await.as_deref(), Some(&b""[..]));
        let requests: Vec<GetRequest> =
            ["b", "a", "b"].map(|key| GetRequest { key: key.into(), version: u64::MAX }).into();
        let request = BatchGetRequest { requests };
        let found = ask!(old, b"a", kv_batch_get, KvBatchGetRequest, request).responses;
        assert_eq!(found.iter().map(|one| one.not_found).collect::<Vec<_>>(), [false, true, false]);
    });
}

#[test]
fn a_scan_ends_at_its_limit_or_the_end_of_the_region_and_reads_past_locks() {
    World::for_tinykv(1).run(async |old| {
        old.write(["a", "b", "c", "d"].map(|key| put(key, "v")).into(), &["a", "b", "c", "d"]).await;
        old.write(vec![mutation(Op::Delete, "b", "")], &["b"]).await;
        old.write(vec![put("m", "v"), put("n", "v")], &["m", "n"]).await;
        let from = |start_key: &'static str, limit, include_start| ScanRequest {
            start_key: start_key.into(),
            limit,
            include_start,
            ..ScanRequest::default()
        };
        let all = old.scan(from("", 100, true)).await;
        assert_eq!(keys_of(&all), [b"a", b"c", b"d"]);
        assert!(all.kvs.iter().all(|kv| kv.version == u64::MAX && &kv.value[..] == b"v"));
        assert_eq!(keys_of(&old.scan(from("a", 0, true)).await), [b"a"]);
        assert_eq!(keys_of(&old.scan(from("a", 2, false)).await), [b"c", b"d"]);
        assert_eq!(keys_of(&old.scan(from("m", 9, true)).await), [b"m", b"n"]);
        // A scan reads past a live lock. A get reports it.
        let start = old.ts().await;
        assert_eq!(old.prewrite_for(60_000, start, "bb", vec![put("bb", "v")]).await, []);
        let past = old.scan(from("", 100, true)).await;
        assert_eq!((keys_of(&past), &past.error), (keys_of(&all), &None));
        let requests = ["bb", "a"].map(|key| GetRequest { key: key.into(), version: u64::MAX }).into();
        let found = ask!(old, b"a", kv_batch_get, KvBatchGetRequest, BatchGetRequest { requests }).responses;
        assert!(!found[0].not_found && found[0].error.is_some() && found[1].value == "v", "{found:?}");
        let before = old.scan(ScanRequest { version: start - 1, ..from("", 100, true) }).await;
        assert_eq!((before.kvs.len(), before.error), (3, None), "a reader from before the lock");
        assert!(before.kvs.iter().all(|kv| kv.version == start - 1));
        // Its client dies after the commit of the first key, and another one before.
        assert_eq!(old.prewrite_for(60_000, start, "bb", vec![put("cc", "v")]).await, []);
        let (commit, dead) = (old.ts().await, old.ts().await);
        assert_eq!(old.commit(start, commit, &["bb"]).await.error, None);
        assert_eq!(old.prewrite_for(100, dead, "aa", vec![put("aa", "v")]).await, []);
        let whole = old.scan(from("", 100, true)).await;
        assert_eq!(keys_of(&whole), ["a", "bb", "c", "cc", "d"].map(str::as_bytes));
    });
}

#[test]
fn a_prewrite_locks_what_it_can_and_reports_the_rest() {
    World::for_tinykv(1).run(async |old| {
        let early = old.ts().await;
        let (_, commit) = old.write(vec![put("a", "1")], &["a"]).await;
        let other = old.ts().await;
        assert_eq!(old.prewrite(other, "b", vec![put("b", "2")]).await, []);
        let absent = |key| Mutation { assertion_not_exist: true, ..put(key, "3") };
        let start = old.ts().await;
        let all =
            vec![absent("a"), put("b", "3"), absent("c"), mutation(Op::Rollback, "d", ""), put("e", "3")];
        let errors = old.prewrite(start, "c", all.clone()).await;
        assert_eq!(errors.len(), 3, "{errors:?}");
        assert_eq!(errors[0].already_exists.as_ref().map(|found| &found.key[..]), Some(&b"a"[..]));
        let locked = errors[1].locked.as_ref().expect("a lock");
        assert_eq!(
            (&locked.primary_lock[..], locked.lock_version, locked.lock_ttl),
            (&b"b"[..], other, 60_000)
        );
        assert!(!errors[2].abort.is_empty());
        assert_eq!(old.prewrite(start, "c", all).await.len(), 3, "a repetition changes nothing");
        let read = old.ts().await;
        let found = old.get_at(read, "e").await;
        assert!(found.error.is_some_and(|error| error.locked.is_some()) && !found.not_found);
        let errors = old.prewrite(early, "a", vec![put("a", "0")]).await;
        let conflict = errors[0].write_conflict.as_ref().expect("a conflict");
        assert_eq!((conflict.conflict_ts, conflict.commit_ts), (commit, early));
    });
}

#[test]
fn commit_is_idempotent_and_refused_once_the_transaction_is_over() {
    World::for_tinykv(1).run(async |old| {
        let (start, commit) = old.write(vec![put("a", "1"), put("b", "1")], &["a", "b"]).await;
        assert_eq!(old.commit(start, commit, &["b", "a"]).await.error, None);
        old.rollback(start, &["a", "b"]).await;
        assert_eq!(old.get("b").await.as_deref(), Some(&b"1"[..]), "what is committed stays");

        let over = old.ts().await;
        assert_eq!(old.prewrite(over, "a", vec![put("a", "2")]).await, []);
        let aborted = |response: CommitResponse| response.error.is_some_and(|error| !error.abort.is_empty());
        assert!(aborted(old.commit(over, over, &["a"]).await), "a commit at the start");
        old.rollback(over, &["a"]).await;
        let commit = old.ts().await;
        assert!(aborted(old.commit(over, commit, &["a"]).await), "a commit after a rollback");
        let late = old.prewrite(over, "a", vec![put("a", "2")]).await;
        assert_eq!(late[0].write_conflict.as_ref().map(|conflict| conflict.conflict_ts), Some(over));
        assert_eq!(old.get("a").await.as_deref(), Some(&b"1"[..]));
    });
}

#[test]
fn the_status_of_a_transaction_is_reported_as_it_was() {
    World::for_tinykv(1).run(async |old| {
        let seen = |found: &CheckTxnStatusResponse| (found.action(), found.lock_ttl, found.commit_version);
        let (start, commit) = old.write(vec![put("a", "1")], &["a"]).await;
        assert_eq!(seen(&old.check(start, 0, true, "a").await), (Action::CheckTxnStatusNoAction, 0, commit));

        let start = old.ts().await;
        assert_eq!(old.prewrite_for(60_000, start, "a", vec![put("a", "2"), put("b", "2")]).await, []);
        assert_eq!(seen(&old.check(start, 0, true, "a").await), (Action::CheckTxnStatusNoAction, 60_000, 0));
        let reader = old.ts().await;
        let pushed = old.check(start, reader, true, "a").await;
        assert_eq!(seen(&pushed), (Action::CheckTxnStatusMinCommitTsPushed, 60_000, 0));
        assert_eq!(old.resolve(start, start + 1, &["b", "a", "c"]).await, 2);
        assert!(old.check(start, 0, true, "a").await.commit_version > reader);
        assert_eq!(old.resolve(start, reader + 1, &["a", "b", "c"]).await, 0);
        assert_eq!(old.get("b").await.as_deref(), Some(&b"2"[..]));

        // A lock that lives one millisecond.
        let start = old.ts().await;
        assert_eq!(old.prewrite_for(1, start, "a", vec![put("a", "3"), put("b", "3")]).await, []);
        while old.ts().await >> 18 <= (start >> 18) + 1 {}
        assert_eq!(
            seen(&old.check(start, 0, false, "a").await),
            (Action::CheckTxnStatusTtlExpireRollback, 0, 0)
        );
        let gone = (Action::CheckTxnStatusLockNotExistRollback, 0, 0);
        assert_eq!(seen(&old.check(start, 0, false, "a").await), gone);
        assert_eq!(old.resolve(start, 0, &["a", "b"]).await, 1);
        assert_eq!(old.get("b").await.as_deref(), Some(&b"2"[..]));

        let never = old.ts().await;
        assert_eq!(old.check(never, 0, false, "z").await, CheckTxnStatusResponse::default());
        assert_eq!(seen(&old.check(never, 0, true, "z").await), gone);
        assert!(old.prewrite(never, "z", vec![put("z", "1")]).await[0].write_conflict.is_some());
    });
}

#[test]
fn a_lock_that_these_clients_cannot_ask_about_is_removed_for_them() {
    let world = World::for_tinykv(1);
    world.run(async |old| {
        old.write(vec![put("a", "1")], &["a"]).await;
        // A client of this release died in a transaction that began in another family.
        let start = old.ts().await;
        let cluster = world.client.cluster();
        let address = world.nodes[0].address().to_string();
        let status = cluster.status(&address).await.expect("a status");
        let mut regions = status.regions.iter();
        let region = regions.find(|region| region.start[..] == [1]).expect("the first region of data");
        let held = nokv_client::put(&b"\x01a"[..], &b"2"[..]);
        let primary = b"\x02first"[..].into();
        let prewrite = v1::Prewrite { start, primary, mutations: vec![held], ttl_ms: 1 };
        let request = v1::Request {
            cluster: status.cluster,
            timeout_ms: 10_000,
            region: region.id,
            region_version: region.version,
            command: Some(v1::request::Command::Prewrite(prewrite)),
            ..v1::Request::default()
        };
        let mut answer = None;
        for _ in 0..10_000 {
            answer = cluster.net().call(&address, request.clone()).await.expect("an answer").answer;
            let Some(v1::response::Answer::Refusal(refusal)) = &answer else { break };
            let Some(v1::refusal::Why::Busy(ms)) = refusal.why else { break };
            cluster.net().sleep(ms.into()).await;
        }
        assert!(matches!(answer, Some(v1::response::Answer::Prewritten(_))), "{answer:?}");
        assert_eq!(old.get("a").await.as_deref(), Some(&b"1"[..]));
        old.write(vec![put("a", "3")], &["a"]).await;
    });
}

#[test]
fn pd_allocates_increasing_numbers() {
    World::for_tinykv(1).run(async |old| {
        let many = old.pd.tso(TsoRequest { count: 100 }).await.expect("timestamps").into_inner();
        assert_eq!(many.count, 100);
        assert!(old.ts().await >= many.timestamp + 100);
        let first = old.pd.alloc_id(AllocIdRequest { count: 0 }).await.expect("ids").into_inner();
        let next = old.pd.alloc_id(AllocIdRequest { count: 7 }).await.expect("ids").into_inner();
        assert_eq!((first.count, next.count), (1, 7));
        assert!(next.first_id > first.first_id);
        assert!(old.pd.tso(TsoRequest { count: u64::MAX }).await.is_err());
    });
}

#[test]
fn locks_of_all_kinds_are_reported_with_their_min_commit_ts() {
    World::for_tinykv(1).run(async |old| {
        let early = old.ts().await;
        let written = old.write(vec![put("a", "1"), put("b", "1")], &["a", "b"]).await;
        let pair = |errors: Vec<KeyError>| {
            errors[0].write_conflict.as_ref().map(|found| (found.start_ts, found.conflict_ts))
        };
        assert_eq!(pair(old.prewrite(early, "b", vec![put("b", "0")]).await), Some(written));

        let (start, reader, least) = (old.ts().await, old.ts().await, old.ts().await);
        let request = PrewriteRequest {
            mutations: vec![mutation(Op::Lock, "b", ""), mutation(Op::Delete, "c", "")],
            primary_lock: "b".into(),
            start_version: start,
            min_commit_ts: least,
            ..PrewriteRequest::default()
        };
        assert_eq!(ask!(old, b"b", kv_prewrite, KvPrewriteRequest, request).errors, []);
        let reported =
            |error: Option<KeyError>| error?.locked.map(|lock| (lock.lock_type(), lock.min_commit_ts));
        // The primary's minimum is a timestamp from after the prewrite.
        let (kind, minimum) = reported(old.get_at(least, "b").await.error).expect("a lock");
        assert!(kind == Op::Lock && minimum > least && minimum <= old.ts().await);
        for version in [reader, least] {
            assert_eq!(reported(old.get_at(version, "b").await.error), Some((Op::Lock, minimum)));
            assert_eq!(reported(old.get_at(version, "c").await.error), Some((Op::Delete, least)));
            let found = old.scan(ScanRequest { limit: 9, version, ..ScanRequest::default() }).await;
            assert_eq!((found.kvs.len(), found.error), (2, None));
        }
        assert_eq!(old.check(start, reader, true, "b").await.action(), Action::CheckTxnStatusNoAction);
        let commit = old.ts().await;
        assert_eq!(old.resolve(start, commit, &["b", "c"]).await, 2);

        // Two transactions that overlap cannot both lock a key, although neither writes it.
        assert_eq!(
            pair(old.prewrite(reader, "b", vec![mutation(Op::Lock, "b", "")]).await),
            Some((start, commit))
        );
        assert_eq!(old.get("b").await.as_deref(), Some(&b"1"[..]));
        assert_eq!(old.resolve(reader, 0, &["d"]).await, 0);
        assert_eq!(
            old.prewrite(reader, "d", vec![put("d", "1")]).await,
            [],
            "a key without a lock was skipped"
        );
    });
}
