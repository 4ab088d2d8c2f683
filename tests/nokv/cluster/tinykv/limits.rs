//! Small requests that ask for large answers.

use nokv_proto::pb::{
    BatchGetRequest, GetRequest, KvBatchGetRequest, KvPrewriteRequest, KvScanRequest, Mutation,
    PrewriteRequest, ScanRequest,
};
use nokv_proto::tonic::{Code, Status};

use super::client::{ask, context};
use super::put;
use crate::fixture::World;

/// On a busy machine the node's deadline may come before the limit, so the request is repeated.
async fn assert_names_the_limit<T>(mut request: impl AsyncFnMut() -> Result<T, Status>) {
    let mut status = Status::internal("");
    for _ in 0..40 {
        status = request().await.err().expect("too large");
        if status.code() != Code::Internal {
            break;
        }
    }
    assert!(status.code() == Code::ResourceExhausted && status.message().contains("32 MiB"), "{status}");
}

#[test]
fn an_answer_above_the_limit_is_an_error_that_names_it() {
    let world = World::for_tinykv(1);
    for number in 0..9 {
        let large = nokv_client::put(format!("\x01a{number}"), vec![7; 4 << 20]);
        world.client.wait(world.client.cluster().write(vec![large])).expect("a write");
    }
    world.run(async |old| {
        let id = old.region(b"a").await;
        let (context, mut store) = (Some(context(&old.regions[&id].0)), old.stores[&1].clone());
        let requests = vec![GetRequest { key: "a0".into(), version: u64::MAX }; 10_000];
        let get = KvBatchGetRequest { context, request: Some(BatchGetRequest { requests }) };
        assert_names_the_limit(async || store.kv_batch_get(get.clone()).await).await;
        let request = Some(ScanRequest { limit: u32::MAX, ..ScanRequest::default() });
        let scan = KvScanRequest { context, request };
        assert_names_the_limit(async || store.kv_scan(scan.clone()).await).await;

        let absent = Mutation { assertion_not_exist: true, ..put("a0", "") };
        let start = old.ts().await;
        assert_eq!(old.prewrite(start, "a0", vec![absent; 2000]).await.len(), 2000);

        // Each error repeats the primary of the lock in the way.
        let mut prewrite = PrewriteRequest {
            mutations: vec![put("b", "1")],
            primary_lock: vec![b'c'; 60_000].into(),
            start_version: old.ts().await,
            ..PrewriteRequest::default()
        };
        assert_eq!(ask!(old, b"b", kv_prewrite, KvPrewriteRequest, prewrite.clone()).errors, []);
        (prewrite.mutations, prewrite.primary_lock) = (vec![put("b", ""); 10_000], "b".into());
        prewrite.start_version = old.ts().await;
        let prewrite = KvPrewriteRequest { context, request: Some(prewrite) };
        assert_names_the_limit(async || store.kv_prewrite(prewrite.clone()).await).await;
    });
}

#[test]
fn a_batch_of_repeated_keys_and_versions_is_whole_and_in_order() {
    World::for_tinykv(1).run(async |old| {
        let (_, first) = old.write(vec![put("a", "1")], &["a"]).await;
        old.write(vec![put("a", "2")], &["a"]).await;
        let large = "x".repeat(1 << 20);
        let (_, commit) = old
            .write(
                ["c", "d"].map(|key| Mutation { value: large.clone().into(), ..put(key, "") }).into(),
                &["c", "d"],
            )
            .await;
        let mut cases =
            [("a", u64::MAX, "2"), ("a", first, "1"), ("a", 0, ""), ("b", first, "")].repeat(1500);
        // These take several answers of the store.
        cases.extend([("d", commit, &*large), ("e", commit, ""), ("c", commit, &*large)]);
        let requests =
            cases.iter().map(|&(key, version, _)| GetRequest { key: key.into(), version }).collect();
        let found = ask!(old, b"a", kv_batch_get, KvBatchGetRequest, BatchGetRequest { requests }).responses;
        assert_eq!(found.len(), cases.len());
        assert!(
            found
                .iter()
                .zip(cases)
                .all(|(one, (.., value))| one.value == value && one.not_found == value.is_empty())
        );
    });
}
