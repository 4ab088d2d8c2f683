//! `node CLIENT`: embeds a cluster of one node in the current directory, and runs the program `CLIENT`
//! against it.

use std::error::Error;
use std::process::Command;

use nokv::cluster::{Client, ClusterOptions, Node, NodeOptions, StoreInfo};
use protobuf::Message;
use raft_proto::eraftpb::ConfChangeV2;

/// Membership changes are stored in Raft logs, so their bytes must not depend on the protobuf crate.
fn check_encoding() -> Result<(), Box<dyn Error>> {
    let bytes = [0x08, 2, 0x12, 2, 0x10, 4];
    let mut change = ConfChangeV2::default();
    assert!(change.write_to_bytes()?.is_empty());
    change.merge_from_bytes(&bytes)?;
    assert_eq!((change.changes[0].node_id, change.compute_size()), (4, 6));
    assert_eq!(change.write_to_bytes()?, bytes);
    assert!(change.merge_from_bytes(&bytes[..5]).is_err());
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let program = std::env::args().nth(1).ok_or("usage: node CLIENT")?;
    check_encoding()?;

    let node = Node::start(NodeOptions::new(1, "data"))?;
    let address = node.own_address();
    let client = Client::new(&[&address], ClusterOptions::default())?;
    let store = StoreInfo { id: 1, address: address.clone(), ..StoreInfo::default() };
    client.wait(client.cluster().init(vec![store], Vec::new()))?;
    assert!(Command::new(program).arg(&address).status()?.success());
    client.close();
    Ok(node.stop()?)
}
