//! The Go original's requests with old timestamps.

use std::time::Duration;

use nokv::cluster::NodeOptions;
use nokv::cluster::backup::Backups;
use nokv_proto::pb::{GetRequest, KvGetRequest, KvScanRequest, ScanRequest};
use nokv_proto::tonic::Code;
use nokv_vfs_mem::MemFs;

use super::client::context;
use super::put;
use crate::fixture::World;

#[test]
fn a_read_below_the_history_is_out_of_range_but_version_0_finds_nothing() {
    let world =
        World::for_tinykv_with(1, |node| NodeOptions { history: Some(Duration::from_secs(2)), ..node });
    world.run(async |old| {
        let id = old.region(b"a").await;
        let (context, mut store) = (Some(context(&old.regions[&id].0)), old.stores[&1].clone());
        let get = KvGetRequest { context, request: Some(GetRequest { key: "a".into(), version: 1 }) };
        let refused = tokio::time::timeout(Duration::from_secs(60), async {
            loop {
                world.client.cluster().write(vec![nokv_client::put("\x01a", "1")]).await.expect("a write");
                if let Err(status) = store.kv_get(get.clone()).await {
                    break status.code();
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        assert_eq!(refused.await, Ok(Code::OutOfRange));
        let scan = KvScanRequest { context, request: Some(ScanRequest { version: 1, ..Default::default() }) };
        assert_eq!(store.kv_scan(scan).await.expect_err("too old").code(), Code::OutOfRange);
        assert!(old.get_at(0, "a").await.not_found);
    });
}

#[test]
fn a_commit_below_a_backup_is_in_the_next_one() {
    let (world, backups) = (World::for_tinykv(1), Backups::on(MemFs::new(), "backups"));
    let mut commit = 0;
    world.run(async |old| {
        old.write(vec![put("a", "old")], &["a"]).await;
        commit = old.ts().await;
    });
    backups.take(&world.client, &mut |_| {}).unwrap();
    // Below cluster version 4, a client of the Go original could leave such rows.
    let (mut batch, mut row) = (nokv::WriteBatch::new(), Vec::new());
    nokv::core::formats::cluster::Version::Value { value: b"late", expires_at: 0 }.encode(&mut row);
    for name in ["a", "b"] {
        let key = crate::fixture::key(name);
        batch.put_versioned(nokv::CfId::DEFAULT, &key, nokv::Version(commit), &row, 0).unwrap();
    }
    world.nodes[0].db().apply(batch).unwrap();
    for changes in [2, 0] {
        assert_eq!(backups.take(&world.client, &mut |_| {}).unwrap().changes, changes);
    }
    let target = World::for_tinykv(1);
    backups.restore(&target.client, None, &mut |_| {}).unwrap();
    target.run(async |old| {
        for key in ["a", "b"] {
            assert_eq!(old.get(key).await.as_deref(), Some(&b"late"[..]));
        }
    });
}
