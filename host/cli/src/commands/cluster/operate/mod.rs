//! The `nokv cluster` subcommands that administer a running cluster.
//!
//! The client retries a change until it completes or the deadline passes. A change that timed out may still
//! take effect.

use std::time::{Duration, Instant};

use nokv_client::{Client, ClusterError, ClusterOptions, StatusAnswer, StoreState, space};
use nokv_db::CfId;
use serde_json::json;

use super::client::store::{REFUSED_TIMEOUT, next_step, wait_for_listener};
use super::client::waiting::Waiting;
use super::operate::overview::Overview;
use super::subcommands::{ClusterCommand, DeadlineArgs, MoveArgs, SplitArgs};
use crate::args::bytes_of;
use crate::output;
use crate::output::units::whole_seconds;
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

mod backups;
mod changes;
mod data;
mod erase;
mod follower_reports;
mod membership;
pub(crate) mod overview;
mod recover;
mod removal;
mod retention;
mod settings;
mod status;

/// How often a waiting command polls the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An admin client for a cluster, with the deadline of the command.
struct Admin {
    client: Client,
    addresses: Vec<String>,
    waiting: Waiting,
    until: Instant,
    timeout: Duration,
}

impl Admin {
    /// The cluster cannot distinguish an unknown region from one that is merged or has not reported yet, so
    /// check here.
    fn require_region(&self, region: u64) -> Result<()> {
        let overview = self.overview()?;
        if region != nokv_raftstore::group::control::REGION
            && overview.covers_all_keys()
            && overview.0.regions.iter().flat_map(|r| &r.region).all(|r| r.id != region)
        {
            return Err(self.fail(&ClusterError::Invalid(format!("the cluster has no region {region}"))));
        }
        Ok(())
    }

    fn new(addresses: &[String], deadline: DeadlineArgs) -> Result<Self> {
        let timeout = deadline.timeout;
        let deadline_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let options = ClusterOptions { deadline_ms, ..ClusterOptions::default() };
        let client = Client::new(addresses, options)
            .map_err(|error| Failure::new(error.to_string(), "--cluster", "use HOST:PORT of a node"))?;
        let waiting = Waiting::new(addresses.join(","));
        let list: Vec<&str> = addresses.iter().map(String::as_str).collect();
        wait_for_listener(&list, REFUSED_TIMEOUT.min(timeout), &waiting)?;
        let until = Instant::now() + timeout;
        Ok(Self { client, addresses: addresses.to_vec(), waiting, until, timeout })
    }

    /// Like [`Admin::new`], but fails at once if no node is bootstrapped, instead of retrying until the
    /// deadline.
    fn of_cluster(addresses: &[String], deadline: DeadlineArgs) -> Result<Self> {
        let admin = Self::new(addresses, deadline)?;
        let status = |address: &String| admin.client.wait(admin.client.cluster().status(address)).ok();
        if addresses.iter().map(status).all(|answer| answer.is_some_and(|status| status.cluster == 0)) {
            return Err(admin.fail(&ClusterError::NoCluster(addresses.join(","))));
        }
        Ok(admin)
    }

    /// Polls the status of a store until `accept` returns true or the deadline passes.
    fn status(&self, address: &str, accept: impl Fn(&StatusAnswer) -> bool) -> Result<StatusAnswer> {
        loop {
            let answer = self.client.wait(self.client.cluster().status(address));
            match answer {
                Ok(status) if accept(&status) => return Ok(status),
                Err(error @ ClusterError::Denied { .. }) => return Err(self.fail(&error)),
                Err(error) if Instant::now() >= self.until => return Err(self.fail(&error)),
                Ok(_) if Instant::now() >= self.until => {
                    return Err(self.timed_out(&format!("{address} is not part of the cluster yet")));
                }
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    fn wait<T>(&self, operation: impl Future<Output = nokv_client::Result<T>>) -> Result<T> {
        let _slow = self.waiting.begin();
        self.client.wait(operation).map_err(|error| self.fail(&error))
    }

    fn fail(&self, error: &ClusterError) -> Failure {
        match error {
            ClusterError::Busy(_) => self.timed_out("the operation has not completed"),
            ClusterError::NoCluster(_) => {
                let next = "bootstrap one from the new nodes: nokv cluster init --cluster HOST:PORT,...";
                Failure::new(error.to_string(), self.addresses.join(","), next)
            }
            ClusterError::Invalid(_) => {
                let next = "nokv cluster stores and nokv cluster regions list the valid ids";
                Failure::new(error.to_string(), self.addresses.join(","), next)
            }
            error => Failure::new(error.to_string(), self.addresses.join(","), next_step(error)),
        }
    }

    /// The error for a missed deadline.
    fn timed_out(&self, what: &str) -> Failure {
        let what = format!("{what} after {}", whole_seconds(self.timeout.as_secs()));
        let next =
            "the operation may still complete: check nokv cluster status. To wait longer, use --timeout";
        Failure::new(what, self.addresses.join(","), next)
    }

    fn overview(&self) -> Result<Overview> {
        self.wait(self.client.cluster().overview()).map(Overview)
    }

    /// Fetches the overview, and fails if it does not contain `store`.
    fn overview_with(&self, store: u64) -> Result<Overview> {
        let overview = self.overview()?;
        if overview.store(store).is_some() {
            return Ok(overview);
        }
        let what = format!("the cluster has no node {store}");
        Err(Failure::new(what, self.addresses.join(","), "nokv cluster stores lists them"))
    }

    fn set_store(&self, store: u64, state: StoreState) -> Result<()> {
        self.wait(self.client.cluster().set_store(store, state))
    }
}

impl<B: Backend> Session<'_, B> {
    /// Runs a command on the cluster that has nodes at these addresses.
    pub(super) fn operate(&mut self, addresses: &[String], command: &ClusterCommand) -> Result<()> {
        let open = |deadline: &DeadlineArgs| Admin::of_cluster(addresses, *deadline);
        match command {
            ClusterCommand::Certs(args) => self.certs(args),
            ClusterCommand::Status(args) => {
                self.cluster_status(&Admin::new(addresses, args.deadline)?, args.wait)
            }
            ClusterCommand::Stores(deadline) => self.list_stores(&Admin::new(addresses, *deadline)?),
            ClusterCommand::Regions(deadline) => self.list_regions(&Admin::new(addresses, *deadline)?),
            ClusterCommand::Init(args) => self.init(&Admin::new(addresses, args.deadline)?, args.replicas),
            ClusterCommand::Merge(args) => self.merge(&open(&args.deadline)?, args.region),
            ClusterCommand::Set(args) => self.set_setting(addresses, args),
            ClusterCommand::Settings(deadline) => self.list_settings(&open(deadline)?),
            ClusterCommand::Erase(args) => self.erase(&open(&DeadlineArgs { timeout: args.timeout })?),
            ClusterCommand::Data(command) => self.copy_data(addresses, command),
            ClusterCommand::Split(args) => self.split(&open(&args.deadline)?, args),
            ClusterCommand::Move(args) => self.move_replica(&open(&args.deadline)?, args),
            ClusterCommand::Lead(args) => self.move_leader(&open(&args.deadline)?, args.region, args.store),
            ClusterCommand::Drain(args) => self.drain(&open(&args.deadline)?, args),
            ClusterCommand::Remove(args) => self.remove(&open(&args.leave.deadline)?, args),
            ClusterCommand::Add(args) => self.readmit(&open(&args.deadline)?, args.store),
        }
    }

    fn init(&mut self, admin: &Admin, replicas: Option<u32>) -> Result<()> {
        let slow = admin.waiting.begin();
        let formed = admin.client.wait(admin.client.cluster().form(&admin.addresses, replicas.unwrap_or(0)));
        drop(slow);
        let ids = formed.map_err(|error| match error {
            ClusterError::OtherCluster { address, .. } => {
                let next = "a cluster is bootstrapped only once; new nodes join it with nokv serve --join";
                Failure::new("this node is part of a cluster already", address, next)
            }
            ClusterError::Unreachable { .. } => Failure::new(
                error.to_string(),
                admin.addresses.join(","),
                "start that node, then run init again",
            ),
            error => admin.fail(&error),
        })?;
        // Wait until every given node knows the cluster, so that the next command can use any of them. A single
        // node does, and may ask for its secret from now on.
        for address in admin.addresses.iter().filter(|_| ids.len() > 1) {
            admin.status(address, |status| status.cluster != 0)?;
        }
        let text = format!("a cluster of {}", output::plural(ids.len() as u64, "node"));
        self.done(text, json!({ "stores": ids }))
    }

    fn split(&mut self, admin: &Admin, args: &SplitArgs) -> Result<()> {
        let key = bytes_of(&args.key, args.escaped)?;
        let boundary = space::cluster_key(CfId::DEFAULT, &key).map_err(|error| admin.fail(&error))?;
        admin.wait(admin.client.cluster().split_at(boundary.clone()))?;
        let overview = admin.overview()?;
        let starts = |r: &&nokv_proto::v1::Region| r.start == boundary;
        let region = overview.0.regions.iter().filter_map(|r| r.region.as_ref()).find(starts).map(|r| r.id);
        let name = region.map_or_else(|| "a region".to_owned(), |id| format!("region {id}"));
        self.done(format!("{name} starts at this key"), json!({ "region": region }))
    }

    fn merge(&mut self, admin: &Admin, region: u64) -> Result<()> {
        admin.require_region(region)?;
        admin.wait(admin.client.cluster().merge(region))?;
        self.done(format!("region {region} is part of its left neighbour now"), json!({ "region": region }))
    }

    fn move_replica(&mut self, admin: &Admin, args: &MoveArgs) -> Result<()> {
        let &MoveArgs { region, from, to, .. } = args;
        admin.require_region(region)?;
        admin.wait(admin.client.cluster().move_replica(region, from, to))?;
        let text = format!("region {region} has its replica on node {to} now, not on node {from}");
        self.done(text, json!({"region": region, "from": from, "to": to}))
    }

    fn move_leader(&mut self, admin: &Admin, region: u64, store: u64) -> Result<()> {
        admin.require_region(region)?;
        admin.wait(admin.client.cluster().move_leader(region, store))?;
        self.done(format!("node {store} leads region {region}"), json!({"region": region, "leader": store}))
    }
}
