//! Many keys that expire together.

use nokv_client::Span;
use nokv_proto::attached;

use super::lab::Lab;

#[test]
fn leaders_delete_most_keys_and_each_expires_once() {
    const KEYS: u64 = 2400;
    let mut lab = Lab::with_regions(3);
    let cluster = lab.cluster.clone();
    lab.wait(async move { cluster.allow_attached().await }).expect("the cluster version");
    let (process, redis) = lab.gateway();
    let at = lab.ask(&redis, "TIME").expect("the time").parts()[0].number() + 20;
    let name = |n: u64| format!("{}{n}", ["a", "b", "c"][n as usize % 3]);
    let commands = (0..KEYS).flat_map(|n| match n % 10 {
        0 => vec![format!("ZADD {} 1 x 2 y", name(n)), format!("EXPIREAT {} {at}", name(n))],
        _ => vec![format!("SET {} 1 EXAT {at}", name(n))],
    });
    for commands in commands.collect::<Vec<_>>().chunks(300) {
        assert!(lab.pipeline(&redis, commands).0.iter().all(Result::is_ok));
    }
    assert_eq!(lab.number(&redis, &format!("PERSIST {}", name(1001))), 1);
    assert_eq!(lab.number(&redis, &format!("EXPIRE {} 1000", name(2002))), 1);
    lab.ask(&redis, "CONFIG SET notify-keyspace-events Ex").expect("a reply");
    let subscriber = lab.connect();
    lab.ask(&subscriber, "SUBSCRIBE __keyevent@0__:expired").expect("a reply");
    process.start_trace();
    lab.clients.run(30_000);

    // Transactions alone would need ten commits, each with prewrites in two regions.
    let requests = process.trace().requests;
    assert!(requests.get("Prewrite").is_none_or(|count| *count <= 6) && requests["Run"] >= 8, "{requests:?}");
    assert_eq!(lab.number(&redis, "DBSIZE"), 3);
    // Each PING reads one message that came before its reply.
    let events = lab.pipeline(&subscriber, &vec!["PING"; KEYS as usize - 1]).0;
    let (mut expired, last): (Vec<_>, Vec<_>) =
        events.into_iter().map(|event| event.expect("a message")).partition(|event| event.parts().len() == 3);
    expired.sort_by_key(|event| event.parts()[2].word().to_owned());
    expired.dedup();
    assert_eq!((expired.len() as u64, last.len()), (KEYS - 2, 1));

    let cluster = lab.cluster.clone();
    let left = lab.wait(async move {
        let (mut rest, mut left) = (Some(Span { start: vec![1].into(), ..Span::default() }), 0);
        while let Some(span) = rest {
            let page = cluster.scan(0, &span, 0).await.expect("a page");
            left += page.pairs.iter().filter(|pair| attached::split(&pair.key).is_some()).count();
            rest = page.rest;
        }
        left
    });
    assert_eq!(left, 2, "only the expiry row and the index entry of the prolonged key stay");
}

#[test]
fn a_step_reaches_all_its_regions_in_one_round() {
    let mut lab = Lab::with_regions(3);
    let cluster = lab.cluster.clone();
    lab.wait(async move { cluster.allow_attached().await }).expect("the cluster version");
    let (process, redis) = lab.gateway();
    let at = lab.ask(&redis, "TIME").expect("the time").parts()[0].number() + 5;
    // A transaction deletes the first 256 keys. The others make one step.
    for (prefix, count) in [("a", 300), ("b", 30), ("c", 30), ("d", 30)] {
        let commands = Vec::from_iter((0..count).map(|n| format!("SET {prefix}{n} 1 EXAT {at}")));
        assert!(lab.pipeline(&redis, &commands).0.iter().all(Result::is_ok));
    }
    process.set_lag(200);
    process.start_trace();
    let first_requests = (0..10_000).find_map(|_| {
        lab.clients.run(1);
        process.trace().requests.get("Run").copied()
    });
    assert_eq!(first_requests, Some(4));
}

#[test]
fn expired_collections_share_their_rounds_and_their_commit() {
    let mut lab = Lab::new();
    let (process, redis) = lab.gateway();
    let at = lab.ask(&redis, "TIME").expect("the time").parts()[0].number() + 5;
    let fields: String = (0..40).map(|field| format!(" {field} $")).collect();
    lab.for_each(&redis, &format!("HSET cart:#{fields}"), 0..50);
    lab.for_each(&redis, &format!("EXPIREAT cart:# {at}"), 0..50);
    process.start_trace();
    lab.clients.run(8_000);
    let trace = process.trace();
    let commits: u64 = ["Write", "Prewrite"].iter().filter_map(|kind| trace.requests.get(*kind)).sum();
    assert!((1..=6).contains(&commits) && trace.rounds <= 40, "{trace:?}");
    let info = format!("{:?}", lab.ask(&redis, "INFO memory"));
    assert!(info.contains("lazyfree_pending_objects:0"), "{info}");
    let (cluster, all) = (lab.cluster.clone(), Span { start: vec![1].into(), ..Span::default() });
    let left = lab.wait(async move { cluster.scan(0, &all, 0).await.expect("a page") });
    assert!(left.rest.is_none() && left.pairs.len() < 40, "{} rows stay", left.pairs.len());
}

#[test]
fn expiry_keeps_up_with_writers_although_each_round_trip_is_slow() {
    let mut lab = Lab::with_regions(3);
    let cluster = lab.cluster.clone();
    lab.wait(async move { cluster.allow_attached().await }).expect("the cluster version");
    let (process, redis) = lab.gateway();
    let writers = Vec::from_iter((0..20).map(|_| lab.connect()));
    process.set_lag(500);
    // The writers add 1,000 keys a second. A round trip for each 256 keys would delete half as many.
    let mut pipelines = Vec::new();
    for round in 0..20 {
        for (number, writer) in writers.iter().enumerate() {
            let prefix = ["a", "b", "c", "d"][number % 4];
            let commands =
                Vec::from_iter((0..50).map(|n| format!("SET {prefix}{number}:{round}:{n} 1 PX 500")));
            pipelines.push(lab.start(writer, &commands));
        }
        lab.clients.run(1000);
    }
    let answers = pipelines.iter_mut().filter_map(|pipeline| pipeline.try_recv().ok());
    let written = answers.flat_map(|(answers, _)| answers).filter(Result::is_ok).count();
    let stored = lab.number(&redis, "DBSIZE");
    assert!(written >= 18_000 && stored < 6000, "{stored} of {written} keys are stored");
}
