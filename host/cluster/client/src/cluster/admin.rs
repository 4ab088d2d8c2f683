//! Administrative operations: store and cluster status, initialisation, splits, merges and replica moves.

use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{
    Configure, Enlist, Erase, EraseProgress, Merge, MoveLeader, MoveReplica, NewStoreId, Overview,
    OverviewAnswer, Request, SetStore, SplitAt, Status, StatusAnswer, StoreInfo, StoreState,
};

use super::Cluster;
use super::routing::locate::CONTROL;
use super::routing::send::{TxnRefusal, protocol};
use crate::backoff::Backoff;
use crate::error::{ClusterError, Result};
use crate::net::Net;

impl<N: Net> Cluster<N> {
    /// Returns the status of the store at `address`.
    ///
    /// # Errors
    /// [`ClusterError::Unreachable`] if the store does not respond.
    pub async fn status(&self, address: &str) -> Result<StatusAnswer> {
        match self.ask(address, Command::Status(Status {}), &self.backoff()).await? {
            Answer::StatusAnswer(status) => Ok(status),
            _ => Err(protocol(address, "expected a node status")),
        }
    }

    /// Initialises a cluster from empty `stores`, by contacting the first one. The others join as soon as
    /// they are reachable. `cuts` are the keys at which the key space is pre-split into regions.
    ///
    /// Stores that list each other as peers form exactly one cluster, however often this is called. A
    /// majority of them must respond.
    ///
    /// # Errors
    /// [`ClusterError::OtherCluster`] if a store already belongs to a cluster; [`ClusterError::Unreachable`]
    /// if no majority responds; [`ClusterError::Invalid`] for invalid arguments.
    pub async fn init(&self, stores: Vec<StoreInfo>, cuts: Vec<Bytes>) -> Result<()> {
        self.init_with(stores, cuts, 0).await
    }

    /// Like [`Cluster::init`], with a replication factor of 1, 3 or 5. 0 selects 5 if there are at least five
    /// stores, otherwise 3.
    ///
    /// # Errors
    /// See [`Cluster::init`].
    pub async fn init_with(&self, stores: Vec<StoreInfo>, cuts: Vec<Bytes>, replicas: u32) -> Result<()> {
        self.form_from(stores, cuts, replicas).await
    }

    /// Returns the scheduler's view of all stores and regions. It may be a few seconds out of date.
    ///
    /// # Errors
    /// Fails if the control region's leader is unavailable until the deadline.
    pub async fn overview(&self) -> Result<OverviewAnswer> {
        match self.operate(Command::Overview(Overview {})).await? {
            Answer::OverviewAnswer(overview) => Ok(overview),
            _ => Err(protocol("the control region", "expected a cluster overview")),
        }
    }

    /// Splits the region that contains `key`. Returns once a region starts at `key`.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] if the scheduler rejects the request. After [`ClusterError::Busy`], the
    /// change may still complete.
    pub async fn split_at(&self, key: Bytes) -> Result<()> {
        self.operate(Command::SplitAt(SplitAt { key })).await.map(drop)
    }

    /// Merges a region into its left neighbour. Returns once the region no longer exists.
    ///
    /// # Errors
    /// See [`Cluster::split_at`].
    pub async fn merge(&self, region: u64) -> Result<()> {
        self.operate(Command::Merge(Merge { region })).await.map(drop)
    }

    /// Moves a region's replica to another store. Returns once the new replica is a caught-up voter and the
    /// old one is removed.
    ///
    /// # Errors
    /// See [`Cluster::split_at`].
    pub async fn move_replica(&self, region: u64, from_store: u64, to_store: u64) -> Result<()> {
        let wanted = MoveReplica { region, from_store, to_store };
        self.operate(Command::MoveReplica(wanted)).await.map(drop)
    }

    /// Transfers a region's leadership to its replica on `to_store`.
    ///
    /// # Errors
    /// See [`Cluster::split_at`].
    pub async fn move_leader(&self, region: u64, to_store: u64) -> Result<()> {
        self.operate(Command::MoveLeader(MoveLeader { region, to_store })).await.map(drop)
    }

    /// Sets a store's administrative state. A leaving store is drained of its replicas; the replicas of a
    /// store marked as gone are rebuilt on other stores.
    ///
    /// # Errors
    /// Fails if the scheduler rejects the change or is unavailable until the deadline.
    pub async fn set_store(&self, store: u64, state: StoreState) -> Result<()> {
        self.operate(Command::SetStore(SetStore { store, state: state.into() })).await.map(drop)
    }

    /// Changes a cluster setting: `replicas`, `gc-lifetime` (milliseconds), `split-size` (bytes),
    /// `split-load` (commands per second), `snapshot-rate` (bytes per second) or `replace-after`
    /// (milliseconds). `None` restores the default. [`Cluster::overview`] lists the values that are set.
    ///
    /// # Errors
    /// [`ClusterError::Invalid`] for an unknown name or a value out of range.
    pub async fn configure(&self, name: &str, value: Option<u64>) -> Result<()> {
        self.operate(Command::Configure(Configure { name: name.to_owned(), value })).await.map(drop)
    }

    async fn send_enlist(&self, address: &str, enlist: Enlist) -> Result<u64> {
        match self.ask(address, Command::Enlist(enlist), &self.backoff()).await? {
            Answer::StatusAnswer(status) => Ok(status.store.map_or(0, |store| store.id)),
            _ => Err(protocol(address, "expected a node status")),
        }
    }

    /// Sends an administrative command to the control region, with retries.
    async fn operate(&self, command: Command) -> Result<Answer> {
        let answer = self.send(&CONTROL, &command, &mut self.backoff()).await?;
        answer.map_err(TxnRefusal::into_error)
    }

    /// Sends `command` once to the store at `address`, and converts a refusal to an error.
    pub(super) async fn ask(&self, address: &str, command: Command, backoff: &Backoff) -> Result<Answer> {
        let request = Request { command: Some(command), ..Request::default() };
        match self.call(address, request, backoff).await.map_err(|(error, _)| error)? {
            Answer::Refusal(refusal) => Err(match refusal.why {
                Some(Why::OtherCluster(found)) => {
                    ClusterError::OtherCluster { address: address.to_owned(), expected: 0, found }
                }
                Some(Why::Invalid(why)) => ClusterError::Invalid(why),
                Some(Why::Failed(why)) => ClusterError::Failed { address: address.to_owned(), why },
                _ => ClusterError::Busy(address.to_owned()),
            }),
            answer => Ok(answer),
        }
    }
}

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// Sends one request of an erasure to the store at `address`.
    pub async fn erase(&self, address: &str, erase: Erase) -> Result<EraseProgress> {
        let request =
            Request { cluster: self.id(), command: Some(Command::Erase(erase)), ..Request::default() };
        match self.call(address, request, &self.backoff()).await.map_err(|(error, _)| error)? {
            Answer::EraseProgress(progress) => Ok(progress),
            Answer::Refusal(refusal) if matches!(refusal.why, Some(Why::Busy(_))) => {
                Err(ClusterError::Busy(address.to_owned()))
            }
            _ => Err(ClusterError::Invalid(format!("the node at {address} cannot erase data"))),
        }
    }

    /// Allocates a store id that the cluster has never used.
    pub async fn new_store_id(&self) -> Result<u64> {
        match self.operate(Command::NewStoreId(NewStoreId::default())).await? {
            Answer::IdRange(ids) if ids.first != 0 => Ok(ids.first),
            _ => Err(protocol("the control region", "expected a node id")),
        }
    }

    /// Offers the id `id` (0 = none) to the store at `address`, and has it announce itself to `peers`.
    /// Returns the id that the store has now, which differs if it had one before.
    pub async fn enlist(&self, address: &str, id: u64, peers: Vec<StoreInfo>) -> Result<u64> {
        self.send_enlist(address, Enlist { id, peers, duplicate_id: 0 }).await
    }

    /// Has the store at `address` give up the assigned id `id`, unless it belongs to a cluster.
    pub async fn withdraw_store_id(&self, address: &str, id: u64) -> Result<()> {
        self.send_enlist(address, Enlist { duplicate_id: id, ..Enlist::default() }).await.map(drop)
    }
}
