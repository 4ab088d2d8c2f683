//! `Watch`: its events, positions and slow readers.

use nokv_proto::api::watch_request::After;
use nokv_proto::tonic::Streaming;

use super::*;

async fn watch(kv: &mut Kv, range: Option<Range>, after: Option<After>) -> Streaming<WatchResponse> {
    let mut stream = kv.watch(WatchRequest { range, after }).await.expect("a watch").into_inner();
    assert_eq!(stream.message().await.expect("a response").expect("the confirmation").events, []);
    stream
}

/// Reads `count` events. Returns their types and keys, and the last position.
async fn read(stream: &mut Streaming<WatchResponse>, count: usize) -> (Vec<(EventType, Bytes)>, String) {
    let mut events = Vec::new();
    loop {
        let response = stream.message().await.expect("a response").expect("no end");
        events
            .extend(response.events.into_iter().map(|event| (event.r#type(), event.row.expect("a row").key)));
        if events.len() >= count {
            return (events, response.position);
        }
    }
}

#[test]
fn a_watch_continues_a_snapshot_or_a_position_at_another_node() {
    let world = two_regions(3);
    block_on(async {
        let here = &mut connect(&world.addresses[0]).await;
        let there = &mut connect(&world.addresses[1]).await;
        let put_of = |key: &'static str| (EventType::Put, Bytes::from(key));
        let range = Some(Range { start: "b".into(), end: "y".into(), ..Range::default() });

        let snapshot = commit(here, puts([put("b0", "")])).await.version;
        commit(here, puts([put("x", ""), put("a", ""), put("c", "")])).await;
        let mut stream = watch(there, range.clone(), Some(After::Snapshot(snapshot))).await;
        let (events, position) = read(&mut stream, 2).await;
        assert_eq!(events, [put_of("c"), put_of("x")]);

        let mut from_now = watch(there, prefix("c"), None).await;
        commit(
            here,
            CommitRequest { deletes: vec![Delete { key: "c".into(), ..Delete::default() }], ..puts([]) },
        )
        .await;
        let mut resumed = watch(here, range.clone(), Some(After::Position(position))).await;
        for stream in [&mut stream, &mut from_now, &mut resumed] {
            assert_eq!(read(stream, 1).await.0, [(EventType::Delete, "c".into())]);
        }

        let foreign = Some(After::Position(format!("{snapshot}.00006e6f6b760000000000000102")));
        refused(
            here.watch(WatchRequest { range: range.clone(), after: foreign }).await,
            Code::OutOfRange,
            "changes",
        );
        let garbled = Some(After::Position("soon".to_owned()));
        refused(here.watch(WatchRequest { range, after: garbled }).await, Code::InvalidArgument, "position");
    });
}

#[test]
fn a_watcher_that_stops_reading_is_ended_with_a_position_and_delays_nobody() {
    let world = two_regions(1);
    block_on(async {
        let kv = &mut connect(&world.addresses[0]).await;
        let mut slow = watch(&mut connect(&world.addresses[0]).await, None, None).await;
        let mut quick = watch(&mut connect(&world.addresses[0]).await, None, None).await;
        let names = Vec::from_iter((0..240).map(|number| Bytes::from(format!("k{number:03}"))));
        for chunk in names.chunks(8) {
            commit(kv, puts(chunk.iter().map(|name| put(name.clone(), vec![0; 100 << 10])))).await;
            assert_eq!(read(&mut quick, 8).await.0.len(), 8);
        }
        // The node waits ten seconds for a reader.
        tokio::time::sleep(Duration::from_secs(12)).await;

        let mut got = Vec::new();
        let ended = loop {
            match slow.message().await {
                Ok(response) => got.extend(
                    response.expect("no end").events.into_iter().filter_map(|event| Some(event.row?.key)),
                ),
                Err(status) => break status,
            }
        };
        assert_eq!(ended.code(), Code::ResourceExhausted);
        let position = ended.message().rsplit(' ').next().expect("a position").to_owned();
        let mut resumed = watch(kv, None, Some(After::Position(position))).await;
        got.extend(read(&mut resumed, names.len() - got.len()).await.0.into_iter().map(|(_, key)| key));
        assert_eq!(got, names);
    });
}
