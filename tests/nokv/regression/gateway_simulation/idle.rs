//! A cluster that is only watched pays for its nodes, not for its regions.

use nokv_client::{Net, Position, Span};
use nokv_sim::WorldOptions;

use super::lab::Lab;
use super::workload::key;

/// The messages of ten seconds with a monitor, `maxmemory`, a tracking client and a feed.
fn messages(regions: u64) -> u64 {
    let cuts = (1..regions).map(|number| key(&format!("{number:06}")).into()).collect();
    let mut lab = Lab::with(WorldOptions { cuts, ..WorldOptions::default() });
    let (_, redis) = lab.gateway();
    lab.for_each(&redis, "SET # 1", 0..regions);
    for command in ["DBSIZE", "CONFIG SET maxmemory 100gb", "CLIENT TRACKING ON", "GET first"] {
        lab.ask(&redis, command).expect(command);
    }
    let cluster = lab.cluster.clone();
    lab.clients.spawn(async move {
        let span = Span { start: key("0"), end: key("1"), ..Span::default() };
        let mut feed = cluster
            .changes_since(&span, Position::after(cluster.timestamps(1).await.expect("a timestamp")))
            .await
            .expect("a feed");
        loop {
            feed.next().await.expect("changes");
            cluster.net().sleep(100).await;
        }
    });
    lab.clients.run(10_000);
    let before = lab.clients.world.all_messages();
    for _ in 0..10 {
        let info = lab.ask(&redis, "INFO keyspace").expect("a reply").word().to_owned();
        assert!(info.contains(&format!("db0:keys={},", regions + 1)), "{info}");
        lab.clients.run(1000);
    }
    let messages = lab.clients.world.all_messages() - before;
    lab.ask(&redis, "DEL 000003").expect("a write");
    assert_eq!(lab.number(&redis, "DBSIZE"), regions);
    messages
}

#[test]
fn watching_ten_times_the_idle_regions_sends_at_most_50_percent_more_messages() {
    let regions = nokv_testkit::sampled(4, 12);
    let (few, many) = (messages(regions), messages(10 * regions));
    println!("{few} and {many} messages");
    assert!(2 * many <= 3 * few);
}
