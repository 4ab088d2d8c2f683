//! Clients that choose their commit timestamp too early, as the Go client does.

use nokv_client::{Bytes, ClusterError, Position, Span};
use nokv_proto::pb::{Mutation, TsoRequest};

use super::client::Old;
use super::put;
use crate::fixture::World;

impl Old {
    /// A start timestamp, with the next one reserved for the commit.
    async fn ts_pair(&mut self) -> u64 {
        self.pd.tso(TsoRequest { count: 2 }).await.expect("timestamps").into_inner().timestamp
    }

    /// Locks "a" and "z", which lie in two regions. The primary is "a".
    async fn lock_both(&mut self, start: u64, value: &'static str) {
        for key in ["a", "z"] {
            assert_eq!(self.prewrite_for(60_000, start, "a", vec![put(key, value)]).await, []);
        }
    }
}

fn key(name: &str) -> Bytes {
    [b"\x01", name.as_bytes()].concat().into()
}

/// The commit timestamp of "a" and "z", which must have this value and one timestamp.
async fn common_commit(world: &World, value: &str) -> u64 {
    let found = world.client.cluster().stored(0, &[key("a"), key("z")]).await.expect("values");
    assert!(found.iter().all(|one| one.value == value && one.version == found[0].version), "{found:?}");
    found[0].version
}

#[test]
fn an_early_commit_timestamp_changes_no_snapshot_and_reaches_the_feed() {
    let world = World::for_tinykv(1);
    let cluster = world.client.cluster();
    world.run(async |old| {
        let start = old.ts_pair().await;
        let mut feed = cluster.changes_since(&Span::default(), Position::after(start)).await.expect("a feed");
        assert_eq!(feed.next().await, Ok(Vec::new()));
        let mut txn = cluster.begin().await.expect("a transaction");
        assert_eq!(txn.get(key("z")).await, Ok(None));
        old.lock_both(start, "1").await;
        // The last two are retries.
        for name in ["a", "z", "a", "z"] {
            assert_eq!(old.commit(start, start + 1, &[name]).await.error, None);
        }
        let commit = common_commit(&world, "1").await;
        assert_eq!(old.check(start, 0, true, "a").await.commit_version, commit);
        assert_eq!(txn.get(key("z")).await, Ok(None));
        txn.put(key("z"), "lost update".into());
        assert_eq!(txn.commit().await, Err(ClusterError::Conflict { key: key("z") }));
        let changes = feed.next().await.expect("changes");
        assert_eq!(changes.iter().map(|change| change.commit).collect::<Vec<_>>(), [commit; 2]);
    });
}

#[test]
fn a_commit_timestamp_is_kept_only_if_it_follows_the_last_prewrite() {
    let world = World::for_tinykv(1);
    world.run(async |old| {
        for order in [["a", "z"], ["z", "a"]] {
            for is_early in [true, false] {
                let start = old.ts().await;
                assert_eq!(old.prewrite_for(60_000, start, "a", vec![put(order[0], "1")]).await, []);
                let (early, reader) = (old.ts().await, old.ts().await);
                assert_eq!(old.prewrite_for(60_000, start, "a", vec![put(order[1], "1")]).await, []);
                let asked = if is_early { early } else { old.ts().await };
                for name in order {
                    assert_eq!(old.commit(start, asked, &[name]).await.error, None);
                }
                let commit = common_commit(&world, "1").await;
                assert!(commit > reader && (is_early || commit == asked), "{order:?} {is_early}");
            }
        }
    });
}

#[test]
fn a_secondary_gets_the_timestamp_of_its_primary_whoever_resolves_it() {
    let world = World::for_tinykv(1);
    world.run(async |old| {
        for way in ["native reader", "resolve", "resolve as rollback", "rollback"] {
            let start = old.ts_pair().await;
            old.lock_both(start, way).await;
            assert_eq!(old.commit(start, start + 1, &["a"]).await.error, None);
            match way {
                "native reader" => assert!(common_commit(&world, way).await > start + 1),
                "resolve" => assert_eq!(old.resolve(start, start + 1, &["z"]).await, 1),
                "resolve as rollback" => assert_eq!(old.resolve(start, 0, &["z"]).await, 1),
                _ => old.rollback(start, &["z"]).await,
            }
            common_commit(&world, way).await;
            // The client's own commit comes after a later write of the key.
            world.client.cluster().write(vec![nokv_client::put(key("z"), "later")]).await.expect("a write");
            assert_eq!(old.commit(start, start + 1, &["z"]).await.error, None, "{way}");
            assert_eq!(old.get("z").await.as_deref(), Some(&b"later"[..]));
        }
    });
}

#[test]
fn no_key_commits_without_its_primary_or_its_lock() {
    World::for_tinykv(1).run(async |old| {
        let start = old.ts_pair().await;
        old.lock_both(start, "1").await;
        old.rollback(start, &["a"]).await;
        assert!(old.commit(start, start + 1, &["z"]).await.error.is_some());
        old.rollback(start, &["z"]).await;
        assert_eq!(old.get("z").await, None);

        let start = old.ts_pair().await;
        old.write(vec![put("b", "another transaction")], &["b"]).await;
        assert_eq!(old.prewrite(start, "a", vec![put("a", "2"), put("b", "2")]).await.len(), 1);
        assert!(old.commit(start, start + 1, &["a", "b"]).await.error.is_some());
        old.rollback(start, &["a"]).await;
        assert_eq!(old.get("a").await, None);
    });
}

/// One try. True if it was acknowledged.
async fn increment(old: &mut Old, starts_after_read: bool) -> bool {
    let mut start = old.ts_pair().await;
    let found = old.get_at(start, "a").await;
    if found.error.is_some() {
        return false;
    }
    if starts_after_read {
        start = old.ts_pair().await;
    }
    let number: u32 = String::from_utf8_lossy(&found.value).parse().expect("a number");
    let next = Mutation { value: (number + 1).to_string().into(), ..put("a", "") };
    old.prewrite_for(60_000, start, "a", vec![next]).await.is_empty()
        && old.commit(start, start + 1, &["a"]).await.error.is_none()
}

#[test]
fn concurrent_increments_lose_nothing() {
    let world = World::for_tinykv(1);
    world.run(async |old| {
        old.write(vec![put("a", "0")], &["a"]).await;
    });
    std::thread::scope(|threads| {
        for starts_after_read in [false, false, true, true] {
            let world = &world;
            threads.spawn(move || {
                world.run(async |old| {
                    for _ in 0..10 {
                        while !increment(old, starts_after_read).await {}
                    }
                });
            });
        }
    });
    world.run(async |old| assert_eq!(old.get("a").await.as_deref(), Some(&b"40"[..])));
}

#[test]
fn a_write_that_starts_after_its_read_conflicts_with_another_update_in_between() {
    let world = World::for_tinykv(1);
    world.run(async |old| {
        // A plain write in between is no reason to refuse one.
        old.get("a").await;
        world.client.cluster().write(vec![nokv_client::put(key("a"), "5")]).await.expect("a write");
        old.write(vec![put("a", "0")], &["a"]).await;

        old.get("a").await;
        let other = || world.run(async |other| assert!(increment(other, true).await));
        std::thread::scope(|threads| threads.spawn(other).join().expect("an increment"));
        let start = old.ts_pair().await;
        let errors = old.prewrite(start, "a", vec![put("a", "1")]).await;
        assert!(errors.len() == 1 && errors[0].write_conflict.is_some(), "{errors:?}");
        assert!(increment(old, true).await);
        assert_eq!(old.get("a").await.as_deref(), Some(&b"2"[..]));
    });
}
