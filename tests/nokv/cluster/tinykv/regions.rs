//! The region descriptors that the Go original's clients receive, and how these clients find the leader.

use nokv_proto::pb::{
    Context, GetRequest, KvBatchGetRequest, KvGetRequest, KvScanRequest, RegionEpoch, RegionError,
    RegionHeartbeatRequest, RegionMeta, RemoveRegionRequest, ScanRequest, StoreHeartbeatRequest,
};
use nokv_proto::tonic::Code;

use super::client::{Old, context};
use super::put;
use crate::fixture::World;

async fn region_of(old: &mut Old, key: &[u8]) -> RegionMeta {
    let id = old.region(key).await;
    old.regions[&id].0.clone()
}

async fn refused(old: &mut Old, store: u64, context: Context, key: &'static str) -> RegionError {
    let request = Some(GetRequest { key: key.into(), version: 1 });
    let message = KvGetRequest { context: Some(context), request };
    let store = old.stores.get_mut(&store).expect("a store");
    let answer = store.kv_get(message).await.expect("an answer").into_inner();
    assert_eq!(answer.response, None);
    answer.region_error.expect("a region error")
}

#[test]
fn a_stale_epoch_is_answered_with_the_current_region() {
    World::for_tinykv(1).run(async |old| {
        let (left, right) = (region_of(old, b"a").await, region_of(old, b"z").await);
        assert_eq!((&left.start_key[..], &left.end_key[..]), (&b""[..], &b"m"[..]));
        assert_eq!((&right.start_key[..], &right.end_key[..]), (&b"m"[..], &b""[..]));
        let right_context = context(&left);
        let epoch = right_context.region_epoch.expect("an epoch");
        let with = |region_epoch| Context { region_epoch, ..right_context };
        for (context, key) in [
            (with(None), "a"),
            (with(Some(RegionEpoch { version: epoch.version + 1, ..epoch })), "a"),
            (with(Some(RegionEpoch { conf_ver: 0, ..epoch })), "a"),
            (right_context, "m"),
        ] {
            let found = refused(old, 1, context, key).await.epoch_not_match.expect("another epoch");
            assert_eq!(found.current_epoch, Some(epoch));
            assert_eq!(found.regions, [left.clone(), right.clone()]);
        }
        // No such region, and the control region, which is none of theirs.
        for region_id in [1, 99] {
            let found = refused(old, 1, Context { region_id, ..right_context }, "a").await;
            let found = found.epoch_not_match.expect("no such region");
            assert_eq!((found.current_epoch, found.regions.len()), (None, 0));
        }
    });
}

#[test]
fn an_invalid_request_gets_a_grpc_error() {
    World::for_tinykv(1).run(async |old| {
        let region = context(&region_of(old, b"a").await);
        let store = old.stores.get_mut(&1).expect("a store");
        let get = Some(GetRequest { key: "a".into(), version: 1 });
        let nowhere = Some(Context { region_id: 0, ..region });
        for (context, request) in [(None, get.clone()), (nowhere, get), (Some(region), None)] {
            let error = store.kv_get(KvGetRequest { context, request }).await.expect_err("refused");
            assert_eq!(error.code(), Code::InvalidArgument);
        }
        let back = Some(ScanRequest { reverse: true, ..ScanRequest::default() });
        let error = store.kv_scan(KvScanRequest { context: Some(region), request: back }).await;
        assert_eq!(error.expect_err("refused").code(), Code::Unimplemented);
        let empty = Some(GetRequest::default());
        let error = store.kv_get(KvGetRequest { context: Some(region), request: empty }).await;
        assert_eq!(error.expect_err("refused").code(), Code::Internal);
        // Nothing is asked of a region that does not exist.
        let nothing = KvBatchGetRequest {
            context: Some(Context { region_id: 99, ..region }),
            request: Some(Default::default()),
        };
        let answer = store.kv_batch_get(nothing).await.expect("an answer").into_inner();
        assert!(answer.response.is_some() && answer.region_error.is_none());
    });
}

#[test]
fn reports_of_foreign_stores_change_nothing() {
    World::for_tinykv(1).run(async |old| {
        let before = region_of(old, b"a").await;
        let store = StoreHeartbeatRequest { store_id: 9, leader_num: 50, ..Default::default() };
        let answer = old.pd.store_heartbeat(store).await.expect("accepted").into_inner();
        assert!(answer.accepted && answer.operations.is_empty());
        let foreign = RegionMeta { epoch_version: 99, end_key: "b".into(), ..before.clone() };
        let report = RegionHeartbeatRequest { region: Some(foreign) };
        assert!(old.pd.region_heartbeat(report).await.expect("accepted").into_inner().accepted);
        let remove = RemoveRegionRequest { region_id: before.id };
        assert!(!old.pd.remove_region(remove).await.expect("accepted").into_inner().removed);
        old.regions.clear();
        assert_eq!(region_of(old, b"a").await, before);
        let error = old.pd.store_heartbeat(StoreHeartbeatRequest::default()).await.expect_err("refused");
        assert_eq!(error.code(), Code::InvalidArgument);
        let error = old.pd.region_heartbeat(RegionHeartbeatRequest::default()).await.expect_err("refused");
        assert_eq!(error.code(), Code::InvalidArgument);
        assert!(old.pd.remove_region(RemoveRegionRequest::default()).await.is_err());
    });
}

#[test]
fn a_write_goes_on_when_its_region_splits_on_the_way() {
    let world = World::for_tinykv(1);
    world.run(async |old| {
        let start = old.ts().await;
        assert_eq!(old.prewrite(start, "a", vec![put("a", "1"), put("b", "1")]).await, []);
        let before = region_of(old, b"a").await;
        while world.client.cluster().split_at(b"\x01c"[..].into()).await.is_err() {}
        let commit = old.ts().await;
        assert_eq!(old.commit(start, commit, &["a", "b"]).await.error, None);
        let (left, right) = (region_of(old, b"a").await, region_of(old, b"d").await);
        assert_eq!((left.id, &left.end_key[..]), (before.id, &b"c"[..]));
        assert_eq!((&right.start_key[..], &right.end_key[..]), (&b"c"[..], &b"m"[..]));
        assert!(left.epoch_version > before.epoch_version && right.id != left.id);
        old.write(vec![put("d", "1")], &["d"]).await;
        assert_eq!(old.get("b").await.as_deref(), Some(&b"1"[..]));
    });
}

#[test]
fn a_client_follows_the_leader_within_its_tries() {
    let world = World::for_tinykv(3);
    world.run(async |old| {
        old.write(vec![put("a", "0")], &["a"]).await;
        let region = old.region(b"a").await;
        let cluster = world.client.cluster();
        for target in [1, 2, 3, 1] {
            // Asked for until it is done, while the client goes on.
            while cluster.move_leader(region, target).await.is_err() {
                assert!(old.get("a").await.is_some());
            }
            let (start, commit) = old.write(vec![put("a", "1"), put("b", "1")], &["a", "b"]).await;
            assert!(start < commit);
            assert_eq!(old.get("b").await.as_deref(), Some(&b"1"[..]));
            // A client that begins now, too.
            old.regions.clear();
            assert_eq!(old.get("a").await.as_deref(), Some(&b"1"[..]));
        }
    });
}
