//! Resource limits of one client's gRPC stream.

use std::time::Duration;

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::store_client::StoreClient;
use nokv_proto::v1::{Get, Request};

use crate::fixture::World;

#[test]
fn a_caller_that_does_not_read_holds_up_only_itself() {
    let world = World::for_tinykv(1);
    world.run(async |_| {
        let (cluster, address) = (world.client.cluster(), world.nodes[0].address().to_string());
        let large = Bytes::from(vec![1; 1 << 20]);
        let write = || cluster.write(vec![nokv_client::put("\x01a", large.clone())]);
        write().await.expect("a write");
        let region = cluster.known_region(b"\x01a").expect("a region");
        let get = |key| Request {
            cluster: cluster.id(),
            region: region.id,
            region_version: region.version,
            timeout_ms: 60_000,
            command: Some(Command::Get(Get { keys: vec![key], ..Get::default() })),
            ..Request::default()
        };
        let (requests, mut queue) = tokio::sync::mpsc::channel(1);
        let mut store = StoreClient::connect(format!("http://{address}")).await.expect("a store");
        let stream = futures_util::stream::poll_fn(move |context| queue.poll_recv(context));
        let _unread = store.calls(stream).await.expect("a stream");
        // Large answers fill the connection. Then large requests pile up.
        for _ in 0..100 {
            requests.send(get("\x01a".into())).await.expect("room");
        }
        let mut mib = 0;
        while requests.send_timeout(get(large.clone()), Duration::from_secs(1)).await.is_ok() {
            mib += 1;
            assert!(mib < 250, "one stream takes the room of all");
        }
        write().await.expect("others are served");
    });
}
