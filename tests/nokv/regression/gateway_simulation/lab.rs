//! A simulated cluster with gateways, for scenarios that are written step by step.

use std::sync::Arc;

use nokv::cluster::redis::Commands;
use nokv_client::{Client, Cluster, ClusterOptions, Net};
use nokv_sim::{Clients, SimNet, World, WorldOptions};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::{Mutex, oneshot};

use super::gateway::{Answer, Connection, Port, serve};
use super::process::{IMMORTAL, Process};
use super::workload::key;

pub type Shared = Arc<Mutex<Connection>>;

/// A cluster without faults.
pub struct Lab {
    pub clients: Clients,
    pub cluster: Cluster<SimNet>,
    pub ports: Vec<Port>,
}

impl Lab {
    pub fn new() -> Self {
        Self::with(WorldOptions::default())
    }

    /// With a region for each of the prefixes `a` to `d`.
    pub fn with_regions(stores: u64) -> Self {
        let cuts = ["b", "c", "d"].map(|name| key(name).into()).into();
        Self::with(WorldOptions { cuts, stores, replicas: 3, ..WorldOptions::default() })
    }

    pub fn with(options: WorldOptions) -> Self {
        Self::prepared(options, |_| {})
    }

    /// `prepare` runs before any store has joined the founders.
    pub fn prepared(options: WorldOptions, prepare: impl FnOnce(&mut World)) -> Self {
        let options = WorldOptions { evaluator: Some(Arc::new(Commands)), ..options };
        let mut clients = Clients::new(World::new(options));
        prepare(&mut clients.world);
        clients.run(9_000);
        Self { cluster: clients.client(ClusterOptions::default()), clients, ports: Vec::new() }
    }

    pub fn wait<T: Send + 'static>(&mut self, work: impl Future<Output = T> + Send + 'static) -> T {
        self.clients.wait(60_000, work).expect("an end within a minute")
    }

    /// Starts a gateway, and connects to it.
    pub fn gateway(&mut self) -> (Process, Shared) {
        let addresses = self.addresses();
        let (net, (port, listener), (give, given)) =
            (self.cluster.net().clone(), unbounded_channel(), oneshot::channel());
        self.clients.spawn(async move {
            Process::run(&net, &addresses, IMMORTAL, move |client| {
                drop(give.send(client.cluster().net().clone()));
                serve(&client, listener, drop);
            })
            .await;
        });
        let connection = Arc::new(Mutex::new(Connection::to(&port).expect("it listens")));
        self.ports.push(port);
        let process = self.wait(given).expect("it has started");
        self.ask(&connection, "SET first 1").expect("a write");
        (process, connection)
    }

    /// Another connection to the newest gateway.
    pub fn connect(&self) -> Shared {
        Arc::new(Mutex::new(self.ports.last().and_then(Connection::to).expect("a gateway listens")))
    }

    /// Sends a pipeline now. Gives its answers, and the simulated milliseconds until the last one.
    pub fn start(
        &self,
        connection: &Shared,
        commands: &[impl ToString],
    ) -> oneshot::Receiver<(Vec<Answer>, u64)> {
        let (net, connection, (give, given)) =
            (self.cluster.net().clone(), connection.clone(), oneshot::channel());
        let commands: Vec<String> = commands.iter().map(ToString::to_string).collect();
        self.clients.spawn(async move {
            let sent_ms = net.now_ms();
            let answers = connection.lock().await.pipeline(&commands).await;
            drop(give.send((answers, net.now_ms() - sent_ms)));
        });
        given
    }

    /// As [`Lab::start`], and waits for the result.
    pub fn pipeline(&mut self, connection: &Shared, commands: &[impl ToString]) -> (Vec<Answer>, u64) {
        self.wait(self.start(connection, commands)).expect("answers")
    }

    /// Runs a program that blocks.
    pub fn program<T: Send + 'static>(
        &mut self,
        main: impl FnOnce(Client<Process>) -> T + Send + 'static,
    ) -> T {
        let (net, addresses) = (self.cluster.net().clone(), self.addresses());
        self.wait(async move { Process::run(&net, &addresses, IMMORTAL, main).await })
            .expect("it is immortal")
    }

    fn addresses(&self) -> Vec<String> {
        self.clients.world.stores().into_iter().map(|store| store.address).collect()
    }

    pub fn ask(&mut self, connection: &Shared, command: &str) -> Answer {
        self.wait(send(connection, command))
    }

    pub fn number(&mut self, connection: &Shared, command: &str) -> u64 {
        self.ask(connection, command).unwrap_or_else(|failed| panic!("{command}: {failed:?}")).number()
    }

    /// Runs `command` for each number, which replaces `#`. `$` stands for 128 random digits.
    pub fn for_each(&mut self, connection: &Shared, command: &str, numbers: impl Iterator<Item = u64>) {
        let mut rng = nokv_sim::Rng::new(1);
        let mut value = || (0..8).map(|_| format!("{:016x}", rng.next())).collect::<String>();
        let commands: Vec<String> =
            numbers.map(|n| command.replace('#', &format!("{n:06}")).replace('$', &value())).collect();
        for some in commands.chunks(100) {
            assert!(self.pipeline(connection, some).0.iter().all(Result::is_ok), "{command}");
        }
    }

    /// Moves the control region's leader to store 1, and all other leaders to `store`.
    pub fn place_leaders(&mut self, store: u64) {
        let wanted = move |region| if region == 1 { 1 } else { store };
        for _ in 0..100 {
            let misplaced = self.clients.world.running().find_map(|at| {
                let mut groups = at.groups().filter(|group| !group.serves());
                groups.find_map(|group| Some(group.region().id).filter(|id| wanted(*id) == at.info().id))
            });
            let (Some(region), cluster) = (misplaced, self.cluster.clone()) else { return };
            // The scheduler refuses a move while another is in progress.
            let _ = self.wait(async move { cluster.move_leader(region, wanted(region)).await });
            self.clients.run(200);
        }
        panic!("the leaders do not stay");
    }

    /// Kills all stores at once, and starts them again.
    pub fn restart_all(&mut self) {
        let stores = self.clients.world.stores();
        stores.iter().for_each(|store| self.clients.world.kill(store.id));
        stores.iter().for_each(|store| self.clients.world.start(store.id));
        self.clients.run(9_000);
    }

    /// Whether any replica has a range tombstone.
    pub fn has_tombstones(&self) -> bool {
        self.clients
            .world
            .running()
            .flat_map(|store| store.groups())
            .any(|group| !group.state().tombstones.is_empty())
    }

    pub fn version(&mut self, name: &str) -> u64 {
        let (cluster, key) = (self.cluster.clone(), key(name));
        self.wait(async move { cluster.get(key).await }).expect("a read").expect("a value").version
    }
}

/// The same command for [`send`], in a `MULTI` with a server command. That makes it a transaction of the
/// gateway.
pub fn in_transaction(command: &str) -> String {
    format!("MULTI {command}")
}

pub fn send(connection: &Shared, command: &str) -> impl Future<Output = Answer> + use<> {
    let (connection, command) = (connection.clone(), command.to_owned());
    async move {
        let mut connection = connection.lock().await;
        let Some(command) = command.strip_prefix("MULTI ") else { return connection.ask(command).await };
        Ok(connection.multi(&["CLIENT GETNAME".to_owned(), command.to_owned()]).await?.parts()[1].clone())
    }
}
