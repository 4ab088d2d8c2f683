//! Idle regions send nothing, and never lack a leader for long.

use super::*;

const REGIONS: u64 = 12;

fn falls_silent(clients: &mut Clients) {
    clients.run(15_000);
    let before = clients.world.counts().messages;
    clients.run(5_000);
    assert_eq!(clients.world.counts().messages, before);
    assert_eq!(places(&clients.world).len() as u64, 1 + REGIONS, "each region has one leader");
}

#[test]
fn idle_regions_find_leaders_and_catch_up_though_nobody_asks() {
    let mut clients = regions(REGIONS, WorldOptions::default());
    falls_silent(&mut clients);
    assert!(led(&clients.world, 2) > 1);
    // No connection breaks: only the beats stop.
    for other in [1, 3] {
        clients.world.cut(2, other);
        clients.world.cut(other, 2);
    }
    until(&mut clients, 6, |world| that((led(world, 1) + led(world, 3)) as u64 > REGIONS, places(world)));
    let writes = (0..REGIONS).map(|number| put(key(number), "")).collect();
    with(&mut clients, async |cluster| cluster.write(writes).await).expect("written");
    clients.run(5_000);
    clients.world.heal();
    until(&mut clients, 10, is_whole);
    clients.world.kill(3);
    falls_silent(&mut clients);
    clients.world.start(3);
    falls_silent(&mut clients);
    until(&mut clients, 10, is_whole);
}

#[test]
fn an_idle_leader_replaced_during_a_pause_is_removed_on_its_return() {
    let mut clients = regions(4, WorldOptions { stores: 4, founders: 3, ..WorldOptions::default() });
    clients.run(20_000);
    let away = (2..=4).find(|store| led(&clients.world, *store) > 0).expect("leaders are spread");
    clients.world.pause(away);
    (1..=4).for_each(|store| clients.world.cut(store, away));
    clients.run(90_000);
    clients.world.heal();
    clients.world.resume(away);
    until(&mut clients, 60, is_whole);
}

fn read_everywhere(clients: &mut Clients, cluster: &Cluster<SimNet>) {
    let (cluster, keys) = (cluster.clone(), Vec::from_iter((0..REGIONS).map(key)));
    clients.wait(60_000, async move { cluster.get_many(&keys).await }).expect("an end").expect("read");
}

#[test]
fn reads_wake_no_region_and_a_silent_leader_is_replaced_within_a_second() {
    for victim in 1..=3 {
        let mut clients = regions(REGIONS, WorldOptions::default());
        let cluster = clients.client(ClusterOptions::default());
        clients.run(15_000);
        read_everywhere(&mut clients, &cluster);
        clients.run(5_000);
        let before = clients.world.counts().messages;
        for pause_ms in [10, 300, 8_000, 1_000, 100] {
            read_everywhere(&mut clients, &cluster);
            clients.run(pause_ms);
        }
        assert_eq!(clients.world.counts().messages, before);

        clients.world.pause(victim);
        clients.run(1000);
        let others = (1..=3).filter(|store| *store != victim);
        assert_eq!(others.map(|store| led(&clients.world, store) as u64).sum::<u64>(), 1 + REGIONS);
    }
}

#[test]
fn the_idle_regions_of_a_frozen_store_have_new_leaders_within_two_seconds() {
    for victim in 1..=3 {
        let mut clients = regions(REGIONS, WorldOptions::default());
        falls_silent(&mut clients);
        clients.world.pause(victim);
        clients.run(2000);
        let others = (1..=3).filter(|store| *store != victim);
        assert_eq!(others.map(|store| led(&clients.world, store) as u64).sum::<u64>(), 1 + REGIONS);
    }
}

#[test]
fn a_feed_and_a_count_see_the_writes_of_the_successor_of_an_idle_leader() {
    for victim in 1..=3 {
        let mut clients = regions(REGIONS, WorldOptions::default());
        let cluster = clients.client(ClusterOptions::default());
        let count = async |cluster: &Cluster<SimNet>| {
            let at = cluster.timestamps(1).await.expect("a timestamp");
            let regions = cluster.count_keys(at, 1).await.expect("a count").expect("counters");
            regions.iter().map(|region| region.totals[0].keys).sum::<i64>()
        };
        let opened = clients.wait(60_000, async move {
            let span = Span { start: key(0), end: key(ROWS), ..Span::default() };
            let mut feed = cluster
                .changes_since(
                    &span,
                    nokv_client::Position::after(cluster.timestamps(1).await.expect("a timestamp")),
                )
                .await
                .expect("a feed");
            for _ in 0..6 {
                assert_eq!((feed.next().await, count(&cluster).await), (Ok(Vec::new()), 0));
                cluster.net().sleep(5_000).await;
            }
            (cluster, feed)
        });
        let (cluster, mut feed) = opened.expect("an end");
        // The victim does not notice the time that passes, so it still believes that it leads.
        clients.world.pause(victim);
        for store in 1..=3 {
            clients.world.cut(store, victim);
            clients.world.cut(victim, store);
        }
        clients.run(6_000);
        let writes = (0..REGIONS).map(|number| put(key(number), "")).collect();
        let written = clients.wait(60_000, async move { cluster.write(writes).await.map(|_| cluster) });
        let cluster = written.expect("an end").expect("written");
        clients.world.resume(victim);
        let seen = clients.wait(60_000, async move {
            (feed.next().await.expect("changes").len() as u64, count(&cluster).await as u64)
        });
        assert_eq!(seen, Some((REGIONS, REGIONS)));
    }
}

#[test]
fn a_feed_delivers_writes_that_began_before_its_last_poll_also_across_splits() {
    let mut clients = regions(REGIONS, WorldOptions::default());
    let fed = with(&mut clients, async |cluster| {
        let span = Span { start: key(0), end: key(ROWS), ..Span::default() };
        let mut feed = cluster
            .changes_since(
                &span,
                nokv_client::Position::after(cluster.timestamps(1).await.expect("a timestamp")),
            )
            .await?;
        for number in REGIONS..REGIONS + 12 {
            let mut txn = cluster.begin().await?;
            txn.put(key(number), Bytes::new());
            if number % 3 == 0 {
                cluster.split_at(key(number)).await?;
            }
            for _ in 0..3 {
                assert_eq!(feed.next().await?, []);
            }
            txn.commit().await?;
            assert_eq!(
                Vec::from_iter(feed.next().await?.into_iter().map(|change| change.key)),
                [key(number)]
            );
        }
        Ok(())
    });
    assert_eq!(fed, Ok(()));
}
