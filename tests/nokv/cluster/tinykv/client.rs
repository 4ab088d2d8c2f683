//! A client that behaves like that of the Go original.

use std::collections::BTreeMap;

use nokv::cluster::NodeOptions;
use nokv_proto::pb::pd_client::PdClient;
use nokv_proto::pb::tiny_kv_client::TinyKvClient;
use nokv_proto::pb::{Context, GetRegionByKeyRequest, RegionEpoch, RegionError, RegionMeta, TsoRequest};
use nokv_proto::tonic::transport::Channel;

use crate::fixture::{Setup, World, with_network};

/// Tries of a request, as in the original.
pub const TRIES: usize = 5;

impl World {
    /// Starts a cluster that is split at `m`, and waits for its leaders.
    pub fn for_tinykv(count: u64) -> Self {
        Self::for_tinykv_with(count, |node| node)
    }

    pub fn for_tinykv_with(count: u64, change: impl Fn(NodeOptions) -> NodeOptions) -> Self {
        let setup =
            Setup { threads: with_network(2), splits: vec![b"\x01m"[..].into()], ..Setup::new(count) };
        let world = Self::start(setup, change);
        // The original's retries do not outlast the first elections.
        let client = &world.client;
        client.wait(client.cluster().get_many(&[b"\x01a"[..].into(), b"\x01m"[..].into()])).expect("leaders");
        world
    }

    /// Runs a client of the original against the nodes.
    pub fn run(&self, work: impl AsyncFnOnce(&mut Old)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let mut stores = BTreeMap::new();
            for (id, node) in (1..).zip(&self.nodes) {
                let address = format!("http://{}", node.address());
                stores.insert(id, TinyKvClient::connect(address).await.expect("a store"));
            }
            let pd = format!("http://{}", self.nodes[0].address());
            let pd = PdClient::connect(pd).await.expect("PD");
            work(&mut Old { stores, pd, regions: BTreeMap::new() }).await;
        });
    }
}

/// The client: it knows its stores from the start, and takes the first peer of a region for its leader.
pub struct Old {
    pub stores: BTreeMap<u64, TinyKvClient<Channel>>,
    pub pd: PdClient<Channel>,
    /// Regions by id, with the store that is asked.
    pub regions: BTreeMap<u64, (RegionMeta, u64)>,
}

pub fn covers(region: &RegionMeta, key: &[u8]) -> bool {
    region.start_key[..] <= *key && (region.end_key.is_empty() || *key < region.end_key[..])
}

pub fn context(region: &RegionMeta) -> Context {
    let region_epoch =
        Some(RegionEpoch { conf_ver: region.epoch_conf_version, version: region.epoch_version });
    Context { region_id: region.id, region_epoch, peer: None }
}

impl Old {
    pub async fn ts(&mut self) -> u64 {
        self.pd.tso(TsoRequest { count: 0 }).await.expect("a timestamp").into_inner().timestamp
    }

    fn learn(&mut self, region: RegionMeta) {
        let first = region.peers.first().expect("a region has peers").store_id;
        self.regions.insert(region.id, (region, first));
    }

    /// The id of the region of a key: the cache is asked first, then PD.
    pub async fn region(&mut self, key: &[u8]) -> u64 {
        if let Some((region, _)) = self.regions.values().find(|(region, _)| covers(region, key)) {
            return region.id;
        }
        let request = GetRegionByKeyRequest { key: key.to_vec().into() };
        let found = self.pd.get_region_by_key(request).await.expect("PD answers").into_inner();
        let region = found.region.expect("every key has a region");
        assert!(covers(&region, key) && !found.not_found);
        let id = region.id;
        self.learn(region);
        id
    }

    /// Does what the original does after a region error. True: it tries again.
    pub fn take(&mut self, id: u64, error: RegionError) -> bool {
        if let Some(not_leader) = error.not_leader {
            if let Some(leader) = not_leader.leader {
                self.regions.get_mut(&id).expect("it was asked").1 = leader.store_id;
            }
            return true;
        }
        let Some(changed) = error.epoch_not_match else { return false };
        self.regions.remove(&id);
        changed.regions.into_iter().for_each(|region| self.learn(region));
        true
    }
}

/// One request to the region of `$key`, with the tries of the original. Gives the response.
macro_rules! ask {
    ($old:expr, $key:expr, $method:ident, $message:ident, $request:expr) => {{
        let id = $old.region($key).await;
        let request = $request;
        let mut response = None;
        for _ in 0..crate::tinykv::client::TRIES {
            // Only the cache is looked at: a region that was not told again is lost.
            let (region, store) = $old.regions.get(&id).expect("the region is known").clone();
            let context = Some(crate::tinykv::client::context(&region));
            let message = nokv_proto::pb::$message { context, request: Some(request.clone()) };
            let store = $old.stores.get_mut(&store).expect("a listed store");
            let answer = store.$method(message).await.expect("no error of gRPC").into_inner();
            match answer.region_error {
                None => {
                    response = answer.response;
                    break;
                }
                Some(error) => {
                    assert!(answer.response.is_none());
                    assert!($old.take(id, error), "the client gives up");
                }
            }
        }
        response.expect("a response within five tries")
    }};
}
pub(crate) use ask;
