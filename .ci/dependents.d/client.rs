//! `client ADDRESS`: writes a key to a cluster, and reads it back.

use nokv::CoreApi;
use nokv::cluster::{Client, ClusterOptions};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1).ok_or("usage: client ADDRESS")?;
    let client = Client::new(&[address], ClusterOptions::default())?;
    client.set(b"apple", b"red")?;
    let entry = client.get(b"apple")?.ok_or("the key is missing")?;
    assert_eq!(&entry.value[..], b"red");
    Ok(())
}
