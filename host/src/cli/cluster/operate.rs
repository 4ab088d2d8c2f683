//! `nokv cluster COMMAND`: what operators ask of a cluster that runs.
//!
//! The client asks for a change again and again until it is done or the time is over. A change that was given up may still
//! happen.

use std::time::{Duration, Instant};

use nokv_client::{StatusAnswer, StoreState, space};
use serde_json::{Value as Json, json};

use super::commands::{ClusterCommand, LeaveArgs, PatienceArgs, SplitArgs, StatusArgs};
use super::shape::Shape;
use super::store::{REFUSED_FOR, next_step, wait_for_listener};
use super::waiting::Waiting;
use crate::CfId;
use crate::cli::progress::{Progress, Unit};
use crate::cli::store::{Backend, Exit, Failure, Result};
use crate::cli::top::TopArgs;
use crate::cli::units::whole_seconds;
use crate::cli::{Session, bytes_of, output};
use crate::cluster::{Client, ClusterError, ClusterOptions};

mod changes;
mod data;

/// How often a command that waits looks at the cluster.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// All members of a region know of a change after this time. Until then, some may still count on the store that left.
const SETTLED_AFTER: Duration = Duration::from_secs(2);
/// Two notes about progress are so far apart.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// A cluster, and the time that there is for it.
struct Asked {
    client: Client,
    addresses: Vec<String>,
    waiting: Waiting,
    until: Instant,
    patience: Duration,
}

impl Asked {
    fn new(addresses: &[String], patience: PatienceArgs) -> Result<Self> {
        let patience = patience.timeout;
        let deadline_ms = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
        let options = ClusterOptions { deadline_ms, ..ClusterOptions::default() };
        let client = Client::new(addresses, options)
            .map_err(|error| Failure::new(error.to_string(), "--pd-addr", "use HOST:PORT of a node"))?;
        let waiting = Waiting::new(addresses.join(","));
        let list: Vec<&str> = addresses.iter().map(String::as_str).collect();
        wait_for_listener(&list, REFUSED_FOR.min(patience), &waiting)?;
        let until = Instant::now() + patience;
        Ok(Self { client, addresses: addresses.to_vec(), waiting, until, patience })
    }

    /// As [`Asked::new`], for a cluster that was formed before: new nodes would be asked until the time is over.
    fn of_cluster(addresses: &[String], patience: PatienceArgs) -> Result<Self> {
        let asked = Self::new(addresses, patience)?;
        let status = |address: &String| asked.client.wait(asked.client.cluster().status(address)).ok();
        if addresses.iter().map(status).all(|answer| answer.is_some_and(|status| status.cluster == 0)) {
            return Err(asked.fail(&ClusterError::NoCluster(addresses.join(","))));
        }
        Ok(asked)
    }

    /// Asks a store until `accept` takes its answer.
    fn status(&self, address: &str, accept: impl Fn(&StatusAnswer) -> bool) -> Result<StatusAnswer> {
        loop {
            let answer = self.client.wait(self.client.cluster().status(address));
            match answer {
                Ok(status) if accept(&status) => return Ok(status),
                Err(error @ ClusterError::Denied { .. }) => return Err(self.fail(&error)),
                Err(error) if Instant::now() >= self.until => return Err(self.fail(&error)),
                Ok(_) if Instant::now() >= self.until => {
                    return Err(self.late(&format!("{address} is not part of the cluster yet")));
                }
                _ => std::thread::sleep(LOOK_EVERY),
            }
        }
    }

    fn wait<T>(&self, operation: impl Future<Output = nokv_client::Result<T>>) -> Result<T> {
        let _slow = self.waiting.begin();
        self.client.wait(operation).map_err(|error| self.fail(&error))
    }

    fn fail(&self, error: &ClusterError) -> Failure {
        match error {
            ClusterError::Busy(_) => self.late("this is not done yet"),
            ClusterError::NoCluster(_) => {
                let next = "form one from all new nodes: nokv cluster init --pd-addr HOST:PORT,...";
                Failure::new(error.to_string(), self.addresses.join(","), next)
            }
            ClusterError::Invalid(_) => {
                let next = "nokv cluster stores and nokv cluster regions list what there is";
                Failure::new(error.to_string(), self.addresses.join(","), next)
            }
            error => Failure::new(error.to_string(), self.addresses.join(","), next_step(error)),
        }
    }

    /// The time is over.
    fn late(&self, what: &str) -> Failure {
        let what = format!("{what} after {}", whole_seconds(self.patience.as_secs()));
        let next =
            "look with nokv cluster status; the cluster goes on with it. To wait longer, use --timeout";
        Failure::new(what, self.addresses.join(","), next)
    }

    fn shape(&self) -> Result<Shape> {
        self.wait(self.client.cluster().overview()).map(Shape)
    }

    /// The shape, with a store that must be part of it.
    fn shape_with(&self, store: u64) -> Result<Shape> {
        let shape = self.shape()?;
        if shape.store(store).is_some() {
            return Ok(shape);
        }
        let what = format!("the cluster has no store {store}");
        Err(Failure::new(what, self.addresses.join(","), "nokv cluster stores lists them"))
    }

    fn set_store(&self, store: u64, state: StoreState) -> Result<()> {
        self.wait(self.client.cluster().set_store(store, state))
    }
}

impl<B: Backend> Session<'_, B> {
    /// Runs a command on the cluster that has nodes at these addresses.
    pub(super) fn operate(&mut self, addresses: &[String], command: &ClusterCommand) -> Result<()> {
        let open = |patience: &PatienceArgs| Asked::of_cluster(addresses, *patience);
        match command {
            // The nodes of a topology form their cluster by themselves.
            ClusterCommand::Status(args) if args.wait => {
                self.cluster_status(&Asked::new(addresses, args.patience)?, args)
            }
            ClusterCommand::Status(args) => self.cluster_status(&open(&args.patience)?, args),
            ClusterCommand::Stores(patience) => {
                let shape = open(patience)?.shape()?;
                match self.json {
                    true => self.answer(&shape.stores_json()),
                    false => shape.stores(self.out).map_err(|error| Failure::output(&error)),
                }
            }
            ClusterCommand::Regions(patience) => {
                let shape = open(patience)?.shape()?;
                match self.json {
                    true => self.answer(&shape.regions_json()),
                    false => shape.regions(self.out).map_err(|error| Failure::output(&error)),
                }
            }
            ClusterCommand::Init(args) => self.init(&Asked::new(addresses, args.patience)?, args.replicas),
            ClusterCommand::Merge(args) => self.merge(&open(&args.patience)?, args.region),
            ClusterCommand::Data(command) => self.copy_data(addresses, command),
            ClusterCommand::Split(args) => self.split(&open(&args.patience)?, args),
            ClusterCommand::Move(args) => {
                let &super::commands::MoveArgs { region, from, to, .. } = args;
                let asked = open(&args.patience)?;
                asked.wait(asked.client.cluster().move_replica(region, from, to))?;
                let text = format!("region {region} has its replica on store {to} now, not on store {from}");
                self.done(text, json!({"region": region, "from": from, "to": to}))
            }
            ClusterCommand::Lead(args) => {
                let (region, store) = (args.region, args.store);
                let asked = open(&args.patience)?;
                asked.wait(asked.client.cluster().move_leader(region, store))?;
                let text = format!("store {store} leads region {region}");
                self.done(text, json!({"region": region, "leader": store}))
            }
            ClusterCommand::Drain(args) => {
                let asked = open(&args.patience)?;
                if let Some(region) = asked.shape_with(args.store)?.stuck(args.store) {
                    let what = format!("no other store has room for the replicas of store {}", args.store);
                    let next = "add a node first: nokv serve --join";
                    return Err(Failure::new(what, format!("region {region}"), next));
                }
                self.leave(&asked, args, StoreState::Leaving)
            }
            ClusterCommand::Remove(args) => {
                let asked = open(&args.patience)?;
                let shape = asked.shape_with(args.store)?;
                if shape.stuck(args.store).is_some() {
                    self.note(
                        "no other store has room for its replicas: regions have fewer until you add a node with \
                         nokv serve --join",
                    )?;
                }
                self.leave(&asked, args, StoreState::Gone)
            }
            ClusterCommand::Add(args) => {
                let asked = open(&args.patience)?;
                asked.shape_with(args.store)?;
                asked.set_store(args.store, StoreState::Good)?;
                let text = format!("store {} takes replicas again", args.store);
                self.done(text, json!({"store": args.store, "state": "good"}))
            }
        }
    }

    /// `nokv top`. No note of a slow answer disturbs its screen.
    pub(super) fn top_of_cluster(&mut self, addresses: &[String], args: &TopArgs) -> Result<()> {
        let asked = Asked::of_cluster(addresses, PatienceArgs { timeout: REFUSED_FOR })?;
        let overview = || asked.client.wait(asked.client.cluster().overview());
        self.watch_cluster(&|| overview().map(Shape).map_err(|error| asked.fail(&error)), args)
    }

    /// Says what was done.
    fn done(&mut self, text: String, json: Json) -> Result<()> {
        if self.json {
            return self.answer(&json);
        }
        writeln!(self.out, "{text}").map_err(|error| Failure::output(&error))
    }

    fn cluster_status(&mut self, asked: &Asked, args: &StatusArgs) -> Result<()> {
        let begun = Instant::now();
        let shape = loop {
            let waited_ms = begun.elapsed().as_millis() as u64;
            let shape = asked.shape()?;
            // A node that has just died still looks well.
            let is_well = shape.troubles().is_empty();
            if !args.wait || is_well && shape.is_newer_than(waited_ms) {
                break shape;
            }
            match Instant::now() < asked.until {
                true => std::thread::sleep(LOOK_EVERY),
                false if is_well => return Err(asked.late("not all stores were heard of")),
                false => break shape,
            }
        };
        self.check_not_restoring(asked, &shape)?;
        match self.json {
            true => self.answer(&shape.status_json())?,
            false => shape.status(self.out).map_err(|error| Failure::output(&error))?,
        }
        match shape.troubles().is_empty() {
            true => Ok(()),
            // All is said.
            false => Err(Failure { quiet: true, ..Failure::new("", "", "") }.with_exit(Exit::Negative)),
        }
    }

    fn init(&mut self, asked: &Asked, replicas: Option<u32>) -> Result<()> {
        let slow = asked.waiting.begin();
        let formed = asked.client.wait(asked.client.cluster().form(&asked.addresses, replicas.unwrap_or(0)));
        drop(slow);
        let ids = formed.map_err(|error| match error {
            ClusterError::OtherCluster { address, .. } => {
                let next = "a cluster is formed once; new nodes join it with nokv serve --join";
                Failure::new("this node is part of a cluster already", address, next)
            }
            ClusterError::Unreachable { .. } => Failure::new(
                error.to_string(),
                asked.addresses.join(","),
                "start that node, then run init again",
            ),
            error => asked.fail(&error),
        })?;
        // Whichever is asked next knows it.
        for address in &asked.addresses {
            asked.status(address, |status| status.cluster != 0)?;
        }
        let text = format!("a cluster of {}", output::things(ids.len() as u64, "store"));
        self.done(text, json!({ "stores": ids }))
    }

    fn split(&mut self, asked: &Asked, args: &SplitArgs) -> Result<()> {
        let key = bytes_of(&args.key, args.escaped)?;
        let border = space::cluster_key(CfId::DEFAULT, &key).map_err(|error| asked.fail(&error))?;
        asked.wait(asked.client.cluster().split_at(border.clone()))?;
        let shape = asked.shape()?;
        let starts = |r: &&nokv_proto::v1::Region| r.start == border;
        let region = shape.0.regions.iter().filter_map(|r| r.region.as_ref()).find(starts).map(|r| r.id);
        let name = region.map_or_else(|| "a region".to_owned(), |id| format!("region {id}"));
        self.done(format!("{name} starts at this key"), json!({ "region": region }))
    }

    fn merge(&mut self, asked: &Asked, region: u64) -> Result<()> {
        // To the cluster, a region that never was looks like one that is merged already.
        let shape = asked.shape()?;
        if shape.is_whole() && shape.0.regions.iter().flat_map(|r| &r.region).all(|r| r.id != region) {
            return Err(asked.fail(&ClusterError::Invalid(format!("the cluster has no region {region}"))));
        }
        asked.wait(asked.client.cluster().merge(region))?;
        self.done(format!("region {region} is part of its left neighbour now"), json!({ "region": region }))
    }

    /// A store is to have no replicas; says how many it still has.
    fn leave(&mut self, asked: &Asked, args: &LeaveArgs, state: StoreState) -> Result<()> {
        let store = args.store;
        asked.set_store(store, state)?;
        let name = if state == StoreState::Gone { "gone" } else { "leaving" };
        let mut left = asked.shape()?.regions_on(store);
        if args.wait {
            let total = left;
            let progress = Progress::on_stderr("replicas", Unit::Steps);
            let mut told = (left, None::<Instant>);
            let mut empty_since = None::<Instant>;
            loop {
                empty_since = (left == Some(0)).then(|| empty_since.unwrap_or_else(Instant::now));
                if empty_since.is_some_and(|since| since.elapsed() >= SETTLED_AFTER) {
                    break;
                }
                if Instant::now() >= asked.until {
                    let left = left.map_or_else(|| "some".to_owned(), |left| left.to_string());
                    return Err(asked.late(&format!("store {store} still has {left} replicas")));
                }
                if let (Some(left), Some(total)) = (left, total) {
                    progress.at(total.saturating_sub(left) as u64, Some(total as u64));
                }
                if left.is_some()
                    && told.0 != left
                    && told.1.is_none_or(|at: Instant| at.elapsed() >= TELL_EVERY)
                {
                    told = (left, Some(Instant::now()));
                    let left = output::things(left.unwrap_or(0) as u64, "replica");
                    self.note(&format!("store {store} has {left} left"))?;
                }
                std::thread::sleep(LOOK_EVERY);
                left = asked.shape()?.regions_on(store);
            }
        }
        let text = match left {
            Some(0) => format!("store {store} has no replicas: its node can be stopped for good"),
            Some(left) => {
                let left = output::things(left as u64, "replica");
                format!("store {store} is {name} and has {left} left: nokv cluster stores shows the progress")
            }
            None => format!("store {store} is {name}: nokv cluster stores shows the progress"),
        };
        self.done(text, json!({"store": store, "state": name, "replicas": left}))
    }
}
