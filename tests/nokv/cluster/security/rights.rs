//! Enforcement of the permissions of access tokens.

use nokv::cluster::tokens;
use nokv_client::{Net, Span};
use nokv_net::{Caller, Level};
use nokv_proto::tonic::Code;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{self, Request};
use nokv_proto::{attached, pb};

use super::*;
use crate::fixture::wait_until;

/// Sends one command to the region of `at`: why it was refused, if it was.
fn refusal(client: &Client, node: &Node, at: &str, command: Command) -> Option<Why> {
    let address = node.address().to_string();
    let status = client.wait(client.cluster().status(&address)).expect("a status");
    let region = status
        .regions
        .iter()
        .filter(|region| region.start <= key(at))
        .max_by_key(|region| &region.start)
        .expect("a region");
    let request = Request {
        cluster: status.cluster,
        region: region.id,
        region_version: region.version,
        timeout_ms: 60_000,
        command: Some(command),
        ..Request::default()
    };
    match client
        .wait(async { Ok(client.cluster().net().call(&address, request).await.expect("an answer").answer) })
    {
        Ok(Some(Answer::Refusal(refusal))) => refusal.why,
        _ => None,
    }
}

/// Locks `primary` and `other` for the value "new", as a client does that then dies.
fn abandon(root: &Client, node: &Node, [primary, other]: [&str; 2], ttl_ms: u64) -> u64 {
    let start = root.wait(root.cluster().timestamps(1)).expect("a timestamp");
    for at in [primary, other] {
        let prewrite =
            v1::Prewrite { start, primary: key(primary), mutations: vec![put(key(at), "new")], ttl_ms };
        wait_until("it is locked", || refusal(root, node, at, Command::Prewrite(prewrite.clone())).is_none());
    }
    start
}

#[test]
fn rights_are_read_as_written_and_mistakes_are_refused() {
    let token = tokens::make("t", &["read:a..c", "write:c..e", "admin@3:\\xff*", "read:k", "read:x.."])
        .expect("a token");
    let list = tokens::parse(&format!("# ours\n\n{}\r\n", token.line)).expect("a list");
    let caller = Caller::Token(list[&nokv_net::hash_token(&token.secret)].clone());
    for (level, start, end) in [
        (Level::Read, &b"\x01a"[..], Some(&b"\x01e"[..])),
        (Level::Write, b"\x01a", None),
        (Level::Read, b"\x01e", None),
        (Level::Read, b"\x01k", Some(b"\x01k\0")),
        (Level::Read, b"\x01y", Some(b"\x02")),
        (Level::Write, b"\x04\xff", Some(b"\x05")),
        (Level::Read, b"", None),
    ] {
        assert_eq!(caller.reach(level, start), end, "{level} {start:?}");
    }
    for right in [
        "",
        "all",
        "read:",
        "read@3",
        "read@200:*",
        "read:b..a",
        "read:a b",
        "read:a\nb",
        "read:a*b",
        "read:a..b*",
        "read:\\x1",
    ] {
        assert!(tokens::make("t", &[right]).is_err(), "{right}");
    }
    assert!(tokens::make("#t", &["read"]).is_err());
    for line in [token.secret.clone(), format!("t {} read", token.secret), token.line.clone()] {
        let error = tokens::parse(&format!("{}\n{line}", token.line)).expect_err("a mistake");
        assert!(error.starts_with("line 2") && !error.contains(&token.secret), "{error}");
    }
}

#[test]
fn a_token_works_within_its_rights_until_it_is_revoked() {
    let certs = CertDir::new();
    let files = certs.token("shop", &["write:b*", "admin:s*", "read:p*"]);
    let (nodes, root) = certs.cluster(1);
    let shop = client(&nodes[0], files.clone());
    let shown = format!("{shop:?} {:?} {}", Credentials::load(files), certs.read("tokens"));
    assert!(!shown.contains(&certs.read("shop.token")));

    set(&shop, &["s1"], "1").expect("the first write of a leader");
    set(&shop, &["b1", "s1"], "2").expect("a write to two regions");
    set(&root, &["p1"], "3").expect("a write");
    assert_eq!(get(&shop, "p1").expect("a read"), "3");
    denied(get(&shop, "q"), "token shop lacks the right \"read\"");
    for keys in [&["p1"][..], &["b1", "c"], &["b1", "p1"], &["a", "s1"]] {
        denied(set(&shop, keys, "4"), "\"write\"");
    }
    assert_eq!(["b1", "s1", "p1"].map(|at| get(&root, at).expect("a read")), ["2", "2", "3"]);
    let at = shop.wait(shop.cluster().timestamps(1)).expect("a timestamp");
    let scan = |start, end| shop.wait(shop.cluster().scan(at, &Span { start, end, ..Span::default() }, 9));
    assert_eq!(scan(key("p"), key("q")).expect("a page").pairs.len(), 1);
    denied(scan(key("p"), key("t")), "\"read\"");
    denied(scan(key("s"), Bytes::new()), "\"read\"");
    let row = Bytes::from(attached::key(&key("b1"), attached::EXPIRY, &[1; 8]));
    denied(shop.wait(shop.cluster().get(row.clone())), "whole cluster");
    denied(shop.wait(shop.cluster().write(vec![put(row, "")])), "whole cluster");
    let rows = Span { start: key("p"), end: key("q"), with_attached: true, ..Span::default() };
    denied(shop.wait(shop.cluster().scan(at, &rows, 9)), "whole cluster");
    denied(shop.wait(shop.cluster().split_at(key("b5"))), "\"admin\"");
    denied(shop.wait(shop.cluster().move_leader(2, 1)), "whole cluster");
    denied(shop.wait(shop.cluster().announce(1)), "whole cluster");
    denied(shop.wait(shop.cluster().configure("replicas", Some(1))), "\"admin\"");
    denied(shop.wait(shop.cluster().new_store_id()), "\"admin\"");
    let lease =
        |start, end| shop.wait(shop.cluster().lease_ranges(&[Span { start, end, ..Span::default() }], at, 1));
    lease(key("b"), key("c")).expect("a lease");
    denied(lease(key("p"), key("q")), "\"write\"");
    shop.wait(shop.cluster().split_at(key("s5"))).expect("a split");
    denied(get(&client(&nodes[0], certs.files("ca", "client", "")), "p1"), "requires a token");

    certs.write("tokens", &certs.read("tokens").replace("read:p*", ""));
    wait_until("the open stream loses a right", || get(&shop, "p1").is_err());
    assert_eq!(get(&shop, "b1").expect("a read"), "2");
    certs.write("tokens", "");
    wait_until("the open stream ends", || get(&shop, "b1").is_err());
    denied(set(&shop, &["b1"], "5"), "revoked");
    certs.token("shop", &["read"]);
    wait_until("the client uses its new token", || get(&shop, "q").is_ok());
}

#[test]
fn a_token_sees_no_region_bound_beyond_its_rights() {
    let certs = CertDir::new();
    let files = certs.token("shop", &["write:b*", "write:s*"]);
    let (nodes, root) = certs.cluster(1);
    let shop = client(&nodes[0], files.clone());
    set(&shop, &["b1", "b7", "s1"], "1").expect("a write before the splits");
    for at in ["a-secret", "b5", "d-secret", "e-secret", "x-secret"] {
        root.wait(root.cluster().split_at(key(at))).expect("a split");
    }

    set(&shop, &["b1", "b7", "s1"], "2").expect("a write with outdated routes");
    for reverse in [false, true] {
        let mut rest = Some(Span { start: key("b"), end: key("c"), reverse, ..Span::default() });
        let mut pairs = 0;
        while let Some(span) = rest {
            let page = shop.wait(shop.cluster().scan(0, &span, 0)).expect("a page");
            pairs += page.pairs.len();
            rest = page.rest;
        }
        assert_eq!(pairs, 2);
    }
    denied(get(&shop, "d-secret"), "\"read\"");

    let address = nodes[0].address().to_string();
    let listed = |client: &Client| {
        let status = client.wait(client.cluster().status(&address)).expect("a status");
        let overview = client.wait(client.cluster().overview()).expect("an overview");
        format!("{:?} {:?}", status.regions, overview.regions)
    };
    assert!(listed(&root).contains("secret"));
    let shown = listed(&shop);
    assert!(shown.contains("b5") && !shown.contains("secret"), "{shown}");

    // Hidden keys share one answer, so that no search finds the bounds between them.
    over(&nodes[0], files, async |connection| {
        let mut pd = pb::pd_client::PdClient::new(connection);
        let mut regions = Vec::new();
        for at in ["d", "d-secret", "f", "s1"] {
            let found = pd.get_region_by_key(pb::GetRegionByKeyRequest { key: at.into() }).await;
            regions.push(found.expect("an answer").into_inner().region.expect("a region"));
        }
        regions.dedup();
        let bounds: Vec<_> = regions.into_iter().map(|region| (region.start_key, region.end_key)).collect();
        assert_eq!(bounds, [("c".into(), "t".into())]);
    });
}

#[test]
fn a_token_for_some_keys_is_refused_while_the_cluster_follows_a_master() {
    let certs = CertDir::new();
    let files = certs.token("shop", &["write:b*"]);
    let (nodes, root) = certs.cluster(1);
    let role = put(Bytes::from_static(nokv_proto::ROLE_KEY), &b"\0\0\x01h"[..]);
    let version = root.wait(root.cluster().write(vec![role])).expect("a role");
    root.wait(root.cluster().announce(version)).expect("an announcement");

    let shop = client(&nodes[0], files);
    assert_eq!(set(&shop, &["b1"], "1").err(), Some(nokv_client::ClusterError::Following));
    assert_eq!(shop.wait(shop.cluster().get(key("b1"))), Ok(None));
}

#[test]
fn the_node_resolves_locks_whose_first_key_is_beyond_a_token() {
    let certs = CertDir::new();
    let files = [certs.token("reader", &["read:s*"]), certs.token("writer", &["write:s*"])];
    let (nodes, root) = certs.cluster(1);
    let node = &nodes[0];
    let [reader, writer] = files.map(|files| client(node, files));
    set(&root, &["s1", "s2"], "old").expect("a write");

    let start = abandon(&root, node, ["a1", "s1"], 300_000);
    let commit = root.wait(root.cluster().timestamps(1)).expect("a timestamp");
    let commit = |at| {
        Command::Commit(v1::Commit {
            start,
            primary: key("a1"),
            keys: vec![key(at)],
            commit,
            ..v1::Commit::default()
        })
    };
    for client in [&reader, &writer] {
        let read = Command::Get(v1::Get { keys: vec![key("s1")], ..Default::default() });
        assert!(
            matches!(refusal(client, node, "s1", read), Some(Why::Busy(_))),
            "the first key stays unknown"
        );
        for (at, command) in [
            ("a1", Command::CheckTxn(v1::CheckTxn { primary: key("a1"), start, ..Default::default() })),
            ("s1", Command::Rollback(v1::Rollback { primary: key("a1"), start, keys: vec![key("s1")] })),
            ("s1", commit("s1")),
        ] {
            assert!(matches!(refusal(client, node, at, command), Some(Why::Denied(_))));
        }
    }
    wait_until("the first key commits", || refusal(&root, node, "a1", commit("a1")).is_none());
    assert_eq!(get(&reader, "s1").expect("a read"), "new");

    abandon(&root, node, ["a2", "s2"], 200);
    assert_eq!(get(&reader, "s2").expect("a read"), "old");
    abandon(&root, node, ["a3", "s3"], 200);
    set(&writer, &["s3"], "mine").expect("a write");
}

#[test]
fn the_services_of_nokv_0_7_keep_to_the_same_rights() {
    let certs = CertDir::new();
    let files = certs.token("shop", &["write:s*", "read:p*"]);
    let (nodes, root) = certs.cluster(1);
    set(&root, &["p1", "p2", "q", "s1"], "old").expect("a write");
    abandon(&root, &nodes[0], ["a", "s1"], 1);
    over(&nodes[0], certs.files("ca", "", ""), async |connection| {
        let refused = pb::pd_client::PdClient::new(connection).tso(pb::TsoRequest::default()).await;
        assert_eq!(refused.expect_err("no token").code(), Code::Unauthenticated);
    });
    over(&nodes[0], files, async |connection| {
        let mut pd = pb::pd_client::PdClient::new(connection.clone());
        let mut kv = pb::tiny_kv_client::TinyKvClient::new(connection);
        let version = pd.tso(pb::TsoRequest::default()).await.expect("a timestamp").into_inner().timestamp;
        let found = pd.get_region_by_key(pb::GetRegionByKeyRequest { key: "p".into() }).await;
        let region = found.expect("an answer").into_inner().region.expect("a region");
        let region_epoch =
            Some(pb::RegionEpoch { conf_ver: region.epoch_conf_version, version: region.epoch_version });
        let context = Some(pb::Context { region_id: region.id, region_epoch, peer: None });
        macro_rules! call {
            ($method:ident, $outer:ident, $request:expr) => {
                kv.$method(pb::$outer { context, request: Some($request) })
                    .await
                    .map(|answer| answer.into_inner().response.expect("a response"))
                    .map_err(|status| status.code())
            };
        }
        let get = |key: &'static str| pb::GetRequest { key: key.into(), version };
        let scan =
            |key: &'static str| pb::ScanRequest { start_key: key.into(), limit: 9, ..Default::default() };
        let prewrite = |primary: &'static str, key: &'static str| pb::PrewriteRequest {
            mutations: vec![pb::Mutation { key: key.into(), ..Default::default() }],
            primary_lock: primary.into(),
            start_version: version,
            ..Default::default()
        };
        assert_eq!(call!(kv_get, KvGetRequest, get("s1")).expect("a read behind a lock").value, "old");
        assert_eq!(call!(kv_scan, KvScanRequest, scan("p")).expect("a scan").kvs.len(), 2);
        assert_eq!(call!(kv_prewrite, KvPrewriteRequest, prewrite("s2", "s2")).expect("a lock").errors, []);
        let keys = || vec![Bytes::from("s2"), Bytes::from("p1")];
        let errors = [
            call!(kv_get, KvGetRequest, get("q")).err(),
            call!(
                kv_batch_get,
                KvBatchGetRequest,
                pb::BatchGetRequest { requests: vec![get("p1"), get("q")] }
            )
            .err(),
            call!(kv_scan, KvScanRequest, scan("")).err(),
            call!(kv_prewrite, KvPrewriteRequest, prewrite("s2", "p1")).err(),
            call!(kv_prewrite, KvPrewriteRequest, prewrite("p1", "s3")).err(),
            call!(kv_commit, KvCommitRequest, pb::CommitRequest { keys: keys(), ..Default::default() }).err(),
            call!(
                kv_batch_rollback,
                KvBatchRollbackRequest,
                pb::BatchRollbackRequest { keys: keys(), ..Default::default() }
            )
            .err(),
            call!(
                kv_resolve_lock,
                KvResolveLockRequest,
                pb::ResolveLockRequest { keys: keys(), ..Default::default() }
            )
            .err(),
            call!(
                kv_check_txn_status,
                KvCheckTxnStatusRequest,
                pb::CheckTxnStatusRequest { primary_key: "p1".into(), ..Default::default() }
            )
            .err(),
            pd.remove_region(pb::RemoveRegionRequest { region_id: 2 })
                .await
                .err()
                .map(|status| status.code()),
        ];
        assert_eq!(errors, [Some(Code::PermissionDenied); 10]);
    });
}
