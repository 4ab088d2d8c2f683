//! Graceful shutdown of a Redis gateway.

use std::sync::Arc;

use futures_util::future::join;
use nokv::cluster::redis::Commands;
use nokv_proto::attached;
use nokv_sim::WorldOptions;
use tokio::sync::mpsc::unbounded_channel;

use super::HealthyCluster;
use super::backups::rows;
use super::gateway::{Connection, serve};
use super::workload::key;

#[test]
fn a_gateway_writes_its_expiry_index_entries_before_it_stops() {
    // The keys and their index entries are in different regions.
    let options = WorldOptions {
        cuts: vec![key("z").into()],
        evaluator: Some(Arc::new(Commands)),
        ..WorldOptions::default()
    };
    for keys in 2..6 {
        let rows = HealthyCluster::run(options.clone(), move |calm| async move {
            calm.cluster.allow_attached().await.expect("the level");
            let (port, listener) = unbounded_channel();
            let client = async move {
                let mut redis = Connection::to(&port).expect("a connection");
                for key in 0..keys {
                    redis.ask(format!("SET k{key} 1 EX 1000")).await.expect("a reply");
                }
            };
            join(calm.process(|client| serve(&client, listener, drop)), client).await;
            rows(&calm.cluster, 0).await.expect("a scan")
        });
        assert_eq!(rows.keys().filter(|key| attached::is_index_entry(key)).count(), keys);
    }
}
