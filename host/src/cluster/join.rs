//! How a node comes into a cluster that runs.
//!
//! Who may call it: [`super::Node`], before and after it starts its store.
//!
//! 1. A store with a new directory says hello to those that it was told of, and belongs to the cluster that first writes to it.
//! 2. What was asked before the start counts only if the directory is new.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use nokv_proto::v1::StatusAnswer;

use super::{Client, ClusterError, ClusterOptions, Credentials, NodeError, StoreInfo};

/// How long the cluster may take until one of the addresses answers: it may be starting, too.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long the leader of the control region may take to say who the others are.
const OVERVIEW_MS: u64 = 10_000;
/// How often the addresses are asked.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A store that was heard of so lately runs.
const ALIVE_MS: u64 = 5_000;

/// The cluster that is to be joined.
pub(super) struct Found {
    cluster: u64,
    /// Its other stores, as far as they are known.
    pub(super) others: Vec<StoreInfo>,
    /// Where a store with the number of the new one runs.
    namesake: Option<String>,
    addresses: String,
    credentials: Credentials,
}

fn refused(addresses: &str, why: impl ToString) -> NodeError {
    NodeError::Join { addresses: addresses.to_owned(), why: why.to_string() }
}

fn client(addresses: &[impl AsRef<str>], credentials: &Credentials) -> Result<Client, ClusterError> {
    let options = ClusterOptions { deadline_ms: OVERVIEW_MS, ..ClusterOptions::default() };
    Client::with_credentials(addresses, options, credentials.clone())
}

/// Asks until a store answers that belongs to a cluster.
fn any_status(client: &Client, addresses: &[String]) -> Result<Vec<StatusAnswer>, ClusterError> {
    let end = Instant::now() + PATIENCE;
    loop {
        let mut error = ClusterError::NoCluster(addresses.join(","));
        let mut answers = Vec::new();
        let mut denials = 0;
        for address in addresses {
            match client.wait(client.cluster().status(address)) {
                Ok(status) if status.cluster != 0 => answers.push(status),
                Ok(_) => {}
                Err(other) => {
                    denials += usize::from(matches!(other, ClusterError::Denied { .. }));
                    error = other;
                }
            }
        }
        if !answers.is_empty() {
            return Ok(answers);
        }
        if Instant::now() >= end || denials == addresses.len() {
            return Err(error);
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

/// Looks for the cluster of the nodes at `addresses`, for store `own`.
pub(super) fn find(addresses: &[String], own: u64, credentials: &Credentials) -> Result<Found, NodeError> {
    let names = addresses.join(",");
    let client = client(addresses, credentials).map_err(|error| refused(&names, error))?;
    let answers = any_status(&client, addresses).map_err(|error| refused(&names, error))?;
    let cluster = answers.first().map_or(0, |status| status.cluster);
    let mut others: Vec<StoreInfo> = answers.into_iter().filter_map(|status| status.store).collect();
    let mut namesake = None;
    // Without a majority nobody can tell: this node may be what is missing.
    match client.wait(client.cluster().overview()) {
        Ok(overview) => {
            for store in overview.stores {
                let Some(info) = store.store else { continue };
                if info.id == own && store.silent_ms < ALIVE_MS {
                    namesake = Some(info.address.clone());
                }
                if others.iter().all(|known| known.id != info.id) {
                    others.push(info);
                }
            }
        }
        Err(error) => tracing::warn!(%error, "the cluster does not say which nodes it has"),
    }
    others.retain(|store| store.id != own);
    client.close();
    Ok(Found { cluster, others, namesake, addresses: names, credentials: credentials.clone() })
}

/// Makes the store at `address`, which is this process's own, part of the cluster, unless it belongs to one.
pub(super) fn enter(found: &Found, id: u64, address: SocketAddr) -> Result<(), NodeError> {
    let address = super::node::from_inside(address);
    let failed = |error: ClusterError| refused(&found.addresses, error);
    let client = client(&[&address], &found.credentials).map_err(failed)?;
    let status = || client.wait(client.cluster().status(&address));
    let own = status().map_err(failed)?;
    if own.cluster == found.cluster {
        return Ok(());
    }
    if !own.empty {
        return Err(refused(&found.addresses, "this directory belongs to another cluster"));
    }
    if let Some(namesake) = &found.namesake {
        return Err(NodeError::Taken { id, address: namesake.clone() });
    }
    let end = Instant::now() + PATIENCE;
    while status().map_err(failed)?.cluster != found.cluster {
        if Instant::now() >= end {
            return Err(refused(&found.addresses, "its nodes do not answer the new one"));
        }
        std::thread::sleep(LOOK_EVERY);
    }
    client.close();
    wait_for_others(found, id, end);
    Ok(())
}

/// Waits until the cluster counts with the new store. Without a majority that takes longer than anybody should wait here.
fn wait_for_others(found: &Found, id: u64, end: Instant) {
    let addresses: Vec<&str> = found.others.iter().map(|store| &store.address[..]).collect();
    let Ok(client) = client(&addresses, &found.credentials) else { return };
    while let Ok(overview) = client.wait(client.cluster().overview()) {
        let is_known = overview.stores.iter().any(|s| s.store.as_ref().is_some_and(|info| info.id == id));
        if is_known || Instant::now() >= end {
            break;
        }
        std::thread::sleep(LOOK_EVERY);
    }
    client.close();
}
