//! What operators ask: the state of a store and of the cluster, and changes of its shape.

use nokv_proto::Bytes;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{
    Merge, MoveLeader, MoveReplica, Overview, OverviewAnswer, Request, SetStore, SplitAt, Status,
    StatusAnswer, StoreInfo, StoreState,
};

use super::Cluster;
use super::locate::CONTROL;
use super::send::{TxnRefusal, protocol};
use crate::backoff::Backoff;
use crate::error::{ClusterError, Result};
use crate::net::Net;

impl<N: Net> Cluster<N> {
    /// What the store at `address` says of itself.
    ///
    /// # Errors
    /// [`ClusterError::Unreachable`].
    pub async fn status(&self, address: &str) -> Result<StatusAnswer> {
        match self.ask(address, Command::Status(Status {}), &self.backoff()).await? {
            Answer::StatusAnswer(status) => Ok(status),
            _ => Err(protocol(address, "no status when asked for one")),
        }
    }

    /// Makes a cluster of `stores`, none of which has been part of one, by way of the first of them. The others join as soon as
    /// they are reached. `cuts` are keys at which the data is cut into regions from the start.
    ///
    /// Stores that name each other form one cluster, however often this is called: a majority of them must answer.
    ///
    /// # Errors
    /// [`ClusterError::OtherCluster`] if one of these stores is part of a cluster; [`ClusterError::Unreachable`] without that
    /// majority; [`ClusterError::Invalid`] for what cannot be.
    pub async fn init(&self, stores: Vec<StoreInfo>, cuts: Vec<Bytes>) -> Result<()> {
        self.init_with(stores, cuts, 0).await
    }

    /// [`Cluster::init`] with so many replicas of each region: 1, 3 or 5. 0 stands for 5 with five stores or more, else 3.
    ///
    /// # Errors
    /// As [`Cluster::init`].
    pub async fn init_with(&self, stores: Vec<StoreInfo>, cuts: Vec<Bytes>, replicas: u32) -> Result<()> {
        self.form_from(stores, cuts, replicas).await
    }

    /// What the leader of the control region knows of stores and regions. It may be some seconds old.
    ///
    /// # Errors
    /// [`ClusterError`].
    pub async fn overview(&self) -> Result<OverviewAnswer> {
        match self.operate(Command::Overview(Overview {})).await? {
            Answer::OverviewAnswer(overview) => Ok(overview),
            _ => Err(protocol("the control region", "no overview when asked for one")),
        }
    }

    /// Cuts the region of `key` there. Done when a region starts at it.
    ///
    /// # Errors
    /// [`ClusterError`]; after [`ClusterError::Busy`] it may still happen.
    pub async fn split_at(&self, key: Bytes) -> Result<()> {
        self.operate(Command::SplitAt(SplitAt { key })).await.map(drop)
    }

    /// Joins a region to its left neighbour. Done when there is no such region any more.
    ///
    /// # Errors
    /// As [`Cluster::split_at`].
    pub async fn merge(&self, region: u64) -> Result<()> {
        self.operate(Command::Merge(Merge { region })).await.map(drop)
    }

    /// Moves a replica of a region from one store to another. Done when the new one has all data and a vote, and the old one has none.
    ///
    /// # Errors
    /// As [`Cluster::split_at`].
    pub async fn move_replica(&self, region: u64, from_store: u64, to_store: u64) -> Result<()> {
        let wanted = MoveReplica { region, from_store, to_store };
        self.operate(Command::MoveReplica(wanted)).await.map(drop)
    }

    /// Has a region led by the replica on another store.
    ///
    /// # Errors
    /// As [`Cluster::split_at`].
    pub async fn move_leader(&self, region: u64, to_store: u64) -> Result<()> {
        self.operate(Command::MoveLeader(MoveLeader { region, to_store })).await.map(drop)
    }

    /// Says what a store is good for: one that is leaving gives away its replicas, one that is gone has them made anew elsewhere.
    ///
    /// # Errors
    /// [`ClusterError`].
    pub async fn set_store(&self, store: u64, state: StoreState) -> Result<()> {
        self.operate(Command::SetStore(SetStore { store, state: state.into() })).await.map(drop)
    }

    async fn operate(&self, command: Command) -> Result<Answer> {
        let answer = self.send(&CONTROL, &command, &mut self.backoff()).await?;
        answer.map_err(TxnRefusal::into_error)
    }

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
