//! The API for applications enforces a token's rights, although the node's own client has all.

use nokv_proto::api::kv_service_client::KvServiceClient;
use nokv_proto::api::{CommitRequest, GetRequest, Put, RangeCondition, ScanRequest, WatchRequest};
use nokv_proto::tonic::Code::{PermissionDenied, Unauthenticated};

use super::{CertDir, over, set};
use crate::api::{has_version, keys, prefix, put, puts, refused};

#[test]
fn a_token_reaches_only_its_own_keys() {
    let certs = CertDir::new();
    let token = certs.token("app", &["write:app/*", "write:zone/*", "read:shared/*"]);
    let (nodes, root) = certs.cluster(1);
    set(&root, &["app/a", "secret", "shared/rules"], "1").expect("a write");
    root.family("users").expect("a family");

    over(&nodes[0], certs.files("ca", "", ""), async |connection| {
        refused(KvServiceClient::new(connection).get(keys(&["app/a"])).await, Unauthenticated, "token");
    });
    over(&nodes[0], token, async |connection| {
        let mut kv = KvServiceClient::new(connection);
        let read = kv.get(keys(&["app/a", "shared/rules"])).await.expect("rows").into_inner();
        let unchanged = |range| vec![RangeCondition { range, snapshot: read.snapshot }];
        let request = CommitRequest {
            id: "0123456789abcdef".to_owned(),
            if_keys: vec![has_version("shared/rules", read.rows[1].version)],
            if_ranges: unchanged(prefix("shared/")),
            ..puts([put("app/a", "2"), put("zone/a", "2")])
        };
        assert!(kv.commit(request).await.expect("a response").get_ref().committed);
        kv.watch(WatchRequest { range: prefix("shared/"), after: None }).await.expect("a watch");

        let own = || puts([put("app/a", "3")]);
        refused(kv.get(keys(&["app/a", "secret"])).await, PermissionDenied, "\"read\"");
        refused(
            kv.scan(ScanRequest { range: prefix("a"), ..Default::default() }).await,
            PermissionDenied,
            "\"read\"",
        );
        refused(
            kv.watch(WatchRequest { range: prefix("s"), after: None }).await,
            PermissionDenied,
            "\"read\"",
        );
        refused(kv.commit(puts([put("shared/rules", "2")])).await, PermissionDenied, "\"write\"");
        let guess = CommitRequest { if_keys: vec![has_version("secret", 0)], ..own() };
        refused(kv.commit(guess).await, PermissionDenied, "\"read\"");
        refused(
            kv.commit(CommitRequest { if_ranges: unchanged(prefix("s")), ..own() }).await,
            PermissionDenied,
            "\"read\"",
        );
        let in_users = GetRequest { family: "users".to_owned(), ..keys(&["app/a"]) };
        refused(kv.get(in_users).await, PermissionDenied, "has the number 100");
        let in_new = puts([Put { family: "new".to_owned(), ..put("app/a", "") }]);
        refused(kv.commit(in_new).await, PermissionDenied, "does not exist");

        // A page token cannot widen a range.
        for (reverse, bound) in [(false, &b""[..]), (true, b"zzz")] {
            let page_token = [&read.snapshot.to_be_bytes(), bound].concat().into();
            let request = ScanRequest { range: prefix("shared/"), reverse, page_token, ..Default::default() };
            assert_eq!(kv.scan(request).await.expect("a page").get_ref().rows.len(), 1);
        }
    });
}
