//! Conditions, repeats and limits of `Commit`.

use nokv_proto::api::commit_response::Failed;

use super::*;

fn with_id(number: u32, request: CommitRequest) -> CommitRequest {
    CommitRequest { id: format!("{number:016}"), ..request }
}

#[test]
fn a_lease_has_one_holder_and_its_version_rises() {
    let world = two_regions(1);
    block_on(async {
        let kv = &mut connect(&world.addresses[0]).await;
        let take = |version, ttl_ms| CommitRequest {
            if_keys: vec![has_version("lock", version)],
            ..puts([Put { ttl_ms, ..put("lock", "me") }])
        };
        let first = commit(kv, take(0, 600_000)).await;
        let rival = commit(kv, take(0, 600_000)).await;
        assert_eq!((rival.committed, rival.failed), (false, Some(Failed::FailedKey(has_version("lock", 0)))));

        let renewed = commit(kv, take(first.version, 50)).await;
        until_expired(kv, "lock").await;
        assert!(!commit(kv, take(renewed.version, 50)).await.committed);
        let next = commit(kv, take(0, 50)).await;
        assert!(first.version < renewed.version && renewed.version < next.version);
    });
}

#[test]
fn a_range_condition_fails_after_a_put_a_delete_or_an_expiry() {
    let world = two_regions(1);
    block_on(async {
        let kv = &mut connect(&world.addresses[0]).await;
        let unchanged = |snapshot| RangeCondition { range: prefix("dir/"), snapshot };
        let rmdir = |snapshot| CommitRequest { if_ranges: vec![unchanged(snapshot)], ..puts([put("z", "")]) };
        let remove =
            CommitRequest { deletes: vec![Delete { key: "dir/a".into(), ..Delete::default() }], ..puts([]) };

        let mut snapshot = commit(kv, puts([put("dir0", "outside")])).await.version;
        for change in [puts([put("dir/a", "1")]), puts([put("dir/a", "1")]), remove] {
            assert!(commit(kv, rmdir(snapshot)).await.committed);
            let version = commit(kv, change).await.version;
            assert_eq!(
                commit(kv, rmdir(snapshot)).await.failed,
                Some(Failed::FailedRange(unchanged(snapshot)))
            );
            assert!(!commit(kv, CommitRequest { puts: Vec::new(), ..rmdir(snapshot) }).await.committed);
            snapshot = version;
        }

        let snapshot = commit(kv, puts([Put { ttl_ms: 1000, ..put("dir/lease", "") }])).await.version;
        until_expired(kv, "dir/lease").await;
        assert!(!commit(kv, rmdir(snapshot)).await.committed);
        refused(kv.commit(rmdir(0)).await, Code::InvalidArgument, "snapshot");
    });
}

#[test]
fn a_repeat_at_another_node_gets_the_first_response_and_writes_nothing() {
    let world = two_regions(3);
    block_on(async {
        let here = &mut connect(&world.addresses[0]).await;
        let there = &mut connect(&world.addresses[1]).await;
        let create = |key| CommitRequest { if_keys: vec![has_version(key, 0)], ..puts([put(key, "first")]) };
        let longest = puts([put(vec![b'k'; 65_534], "first")]);
        let across = puts([put("a", "first"), put("z", "first")]);

        for (number, request) in (0..).zip([puts([put("a", "first")]), across, create("new"), longest]) {
            let request = with_id(number, request);
            let first = commit(here, request.clone()).await;
            commit(here, puts([put("a", "later")])).await;
            assert!(first.committed);
            assert_eq!(commit(there, request).await, first);
            assert_eq!(get(here, keys(&["a"])).await.rows[0].value, "later");
        }

        // A refusal stands, also once its condition holds again.
        let refusal = commit(here, with_id(9, create("a"))).await;
        commit(
            here,
            CommitRequest { deletes: vec![Delete { key: "a".into(), ..Delete::default() }], ..puts([]) },
        )
        .await;
        assert!(!refusal.committed);
        assert_eq!(commit(there, with_id(9, create("a"))).await, refusal);

        // Other contents or another id make another commit.
        for (number, value) in [(0, "other"), (20, "first")] {
            commit(there, with_id(number, puts([put("a", value)]))).await;
            assert_eq!(get(here, keys(&["a"])).await.rows[0].value, value);
        }
    });
}

#[test]
fn a_large_commit_passes_and_one_past_a_limit_is_refused() {
    let world = two_regions(1);
    block_on(async {
        let kv = &mut connect(&world.addresses[0]).await;
        let many = |count: usize| puts((0..count).map(|n| put(format!("{}{n}", ["a", "z"][n % 2]), "v")));
        let mut request = with_id(1, many(10_000));
        request.if_keys = request
            .puts
            .iter()
            .map(|put| KeyCondition { key: put.key.clone(), ..KeyCondition::default() })
            .collect();
        let mut request = nokv_proto::tonic::Request::new(request);
        request.set_timeout(Duration::from_secs(60));
        assert!(kv.commit(request).await.expect("a response").get_ref().committed);
        assert_eq!(scan_all(kv, ScanRequest::default()).await.0.len(), 10_000);
        assert!(commit(kv, with_id(2, puts([put("big", vec![1; 8_126_397])]))).await.committed);

        for (request, code, words) in [
            (many(100_001), Code::ResourceExhausted, "limit is 100000"),
            (puts([put("big", vec![1; 8_126_398])]), Code::ResourceExhausted, "\"big\" has 8126401 bytes"),
            (puts([put(vec![1; 60_000], "1"), put(vec![1; 60_000], "2")]), Code::InvalidArgument, "..."),
            (puts([put(vec![1; 65_535], "")]), Code::InvalidArgument, "65534"),
            (puts([put("k", "1"), put("k", "2")]), Code::InvalidArgument, "twice"),
            (puts([Put { ttl_ms: -1_i64 as u64, ..put("k", "") }]), Code::InvalidArgument, "negative"),
            (CommitRequest { id: "7".to_owned(), ..puts([put("k", "")]) }, Code::InvalidArgument, "UUID"),
        ] {
            refused(kv.commit(request).await, code, words);
        }
        refused(kv.get(keys(&["big"; 10])).await, Code::ResourceExhausted, "64 MiB");
        assert_eq!(get(kv, GetRequest { keys_only: true, ..keys(&["big"; 20]) }).await.rows.len(), 20);
    });
}

#[test]
fn a_refused_commit_creates_no_family() {
    let world = two_regions(1);
    let of = |family: String| Put { family, ..put("k", "") };
    block_on(async {
        let kv = &mut connect(&world.addresses[0]).await;
        refused(kv.commit(puts((0..17).map(|n| of(format!("f{n}"))))).await, Code::InvalidArgument, "16");
        refused(
            kv.commit(puts(["a", "z z"].map(|name| of(name.into())))).await,
            Code::InvalidArgument,
            "name",
        );
        refused(
            kv.commit(puts(["a", "a"].map(|name| of(name.into())))).await,
            Code::InvalidArgument,
            "twice",
        );
    });
    assert_eq!(world.client.family("first"), Ok(nokv::CfId(100)));
}

#[test]
fn a_commit_with_an_id_waits_for_its_cluster_version() {
    let world =
        World::start(Setup::new(1), |options| nokv::cluster::NodeOptions { level: Some(8), ..options });
    block_on(async {
        let kv = &mut connect(&world.addresses[0]).await;
        refused(
            kv.commit(with_id(1, puts([put("k", "1")]))).await,
            Code::InvalidArgument,
            "cluster version 9",
        );
        assert!(commit(kv, puts([put("k", "1")])).await.committed);
    });
}
