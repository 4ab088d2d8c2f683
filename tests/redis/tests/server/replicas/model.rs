//! Three servers go through random writes, changes of role, planned switches and faults.
//!
//! 1. Whenever two servers report the same replication id and offset, even at different times, they have the
//!    same data.
//! 2. A switch ends with one master, whatever is lost, and that has each write that was acknowledged.
//! 3. Once the faults end, all catch up.
//!
//! The seed fixes the events, but not the schedule of the threads. `NOKV_REPLICA_SEEDS` sets the number of
//! seeds, and `NOKV_REPLICA_FIRST` the first one.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_testkit::resp::Client;
use nokv_testkit::{Rng, sampled};
use nokv_vfs_mem::{CrashImage, CrashMode, MemFs};

use super::doubt::abort;
use super::node::{Node, field, until};
use super::relay::{Loss, Relay};

const NODES: usize = 3;
const EVENTS: usize = 40;
/// All keys that never expire.
const READS: &str = "MGET count text offline visitors\nLRANGE list 0 -1\nHGET hash field\nZRANGE scores 0 -1 WITHSCORES\nXLEN events";

struct World {
    rng: Rng,
    nodes: [Node; NODES],
    masters: [Option<usize>; NODES],
    copies: Vec<MemFs>,
    has_repaired: bool,
    /// The data at each id and offset.
    seen: BTreeMap<[String; 2], Vec<String>>,
    events: Vec<String>,
}

/// Most are not idempotent, so one that is repeated or lost shows.
fn random_write(rng: &mut Rng) -> String {
    let n = rng.below(100);
    match rng.below(12) {
        0 => format!("APPEND text {n}"),
        1 => format!("RPUSH list {n}"),
        2 => "LPOP list".to_owned(),
        3 => format!("HINCRBY hash field {n}"),
        4 => format!("MULTI\nZINCRBY scores {n} m{}\nINCR count\nEXEC", n % 3),
        5 => format!("SELECT {}", n % 2),
        6 => format!("INCR session\nPEXPIRE session {}", 1 + n % 5),
        7 => "PERSIST session\nPUBLISH news x".to_owned(),
        8 => format!("PFADD visitors {n}\nPFCOUNT visitors\nPFADD visitors {n}+"),
        9 => format!("XADD events IDMP producer {n} * n {n}"),
        _ => "INCR count".to_owned(),
    }
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            rng: Rng::new(seed),
            nodes: std::array::from_fn(|_| Node::new("")),
            masters: [None; NODES],
            copies: Vec::new(),
            has_repaired: false,
            seen: BTreeMap::new(),
            events: vec![format!("seed {seed}")],
        }
    }

    fn any_node(&mut self) -> usize {
        self.rng.below(NODES as u64) as usize
    }

    /// The node, its master, and so on.
    fn upstream(&self, node: usize) -> Vec<usize> {
        std::iter::successors(Some(node), |node| self.masters[*node]).collect()
    }

    fn role(&self, node: usize) -> String {
        self.masters[node].map_or("replicaof no one".to_owned(), |master| self.nodes[master].as_master())
    }

    fn choose_role(&mut self, node: usize) {
        let master = self.any_node();
        self.masters[node] = (!self.upstream(master).contains(&node)).then_some(master);
    }

    fn apply_role(&mut self, node: usize) {
        let role = self.role(node);
        assert!(self.nodes[node].ask(&role).starts_with("+OK"));
    }

    /// Cuts the link until the role is applied again.
    fn cut_link(&mut self, node: usize) {
        if self.masters[node].is_some() {
            let itself = self.nodes[node].as_master();
            self.nodes[node].ask(&itself);
        }
    }

    /// A load that a fault interrupts needs its file, which is not on the simulated disk.
    fn pause_syncs(&mut self, node: usize) {
        if self.nodes[node].info("master_link_status") != "up" {
            self.cut_link(node);
        }
    }

    fn restart(&mut self, node: usize, meanwhile: impl FnOnce(&mut Node)) {
        self.pause_syncs(node);
        self.nodes[node].stop();
        meanwhile(&mut self.nodes[node]);
        if self.rng.below(2) == 0 {
            self.choose_role(node);
        }
        let role = self.role(node);
        self.nodes[node].start(&role);
        // The role from an earlier switch may have won.
        self.apply_role(node);
    }

    /// Connects `node` and all above it, without the pause between two attempts.
    fn heal(&mut self, node: usize) {
        let Some(master) = self.masters[node] else { return };
        self.heal(master);
        let id = self.nodes[master].info("master_replid");
        if self.nodes[node].info("master_link_status") != "up" {
            self.cut_link(node);
            self.apply_role(node);
        }
        self.events.push(format!("{node} waits for {master} with {id}"));
        let role = self.role(node);
        let [replica, master] = self.nodes.get_disjoint_mut([node, master]).unwrap();
        until("an answer", || replica.info("master_link_status") == "up" || replica.is_refused_for_repair());
        if replica.info("master_link_status") != "up" {
            // The operator chooses the repaired data.
            assert!(self.has_repaired);
            assert_eq!(master.ask("REPLICAOF NO ONE"), "+OK");
            replica.ask(&replica.as_master());
            replica.ask(&role);
        }
        replica.catch_up(master);
    }

    fn step(&mut self) {
        let node = self.any_node();
        // The event meets these writes on their way.
        let count = [0, 0, 3, 30, 300][self.rng.below(5) as usize];
        let writes = Vec::from_iter((0..count).map(|_| random_write(&mut self.rng)));
        let mut writer = Client::new(self.nodes[*self.upstream(node).last().unwrap()].at);
        writer.send(&format!("PING\n{}\nQUIT", writes.join("\n")));
        writer.reply();
        let event = self.fault(node);
        self.events.push(format!("{count} writes, {event} of {node}: {:?}", self.masters));
        while writer.read().is_ok() {}
        (0..NODES).for_each(|node| self.observe(node));
    }

    fn fault(&mut self, node: usize) -> &'static str {
        match self.rng.below(23) {
            0..=2 => {
                self.choose_role(node);
                self.apply_role(node);
                "new role"
            }
            3 => {
                self.cut_link(node);
                "cut link"
            }
            4 | 5 => {
                let mut copy = None;
                self.restart(node, |node| copy = Some(node.disk.kill_clone()));
                self.copies.extend(copy);
                "restart"
            }
            6 => {
                self.pause_syncs(node);
                let disk = self.nodes[node].disk.crash_clone(
                    self.rng.below(1000),
                    CrashMode::Posix,
                    CrashImage::Random,
                );
                self.restart(node, |node| node.disk = disk);
                "power failure"
            }
            7 if !self.copies.is_empty() => {
                let disk = self.copies[self.rng.below(self.copies.len() as u64) as usize].kill_clone();
                self.restart(node, |node| node.disk = disk);
                "restored copy"
            }
            8 => {
                let value = self.events.len().to_string();
                self.restart(node, |node| node.open_db().set(b"offline", value.as_bytes()).unwrap());
                "offline write"
            }
            9 => {
                let ttl = nokv_db::Expiry::In(Duration::from_secs(1));
                self.restart(node, |node| node.open_db().set_with_ttl(b"session", b"9", ttl).unwrap());
                "offline write that expires"
            }
            10 => {
                self.fill_disk(node);
                "full disk"
            }
            11 | 12 if self.upstream(node).len() == 2 => {
                self.switch_to(node);
                "planned switch"
            }
            13..=15 if self.upstream(node).len() == 2 => {
                self.switch_in_doubt(node);
                "switch in doubt"
            }
            16 if self.upstream(node).len() == 2 => {
                self.switch_and_stop(node);
                "switch and clean stop"
            }
            17 => {
                self.has_repaired = true;
                self.restart(node, Node::damage_and_repair);
                "repair"
            }
            _ => {
                self.heal(node);
                "healing"
            }
        }
    }

    /// Leaves `node` without space while its master takes more than a log segment of writes.
    fn fill_disk(&mut self, node: usize) {
        let master = *self.upstream(node).last().unwrap();
        self.pause_syncs(node);
        self.nodes[node].disk.set_capacity(self.nodes[node].disk.used());
        let writes = format!("SET large {}\nINCR count\n", "x".repeat(30_000)).repeat(50);
        self.nodes[master].client().pipeline(&writes);
        self.observe(node);
        self.nodes[node].disk.set_capacity(u64::MAX);
    }

    /// Makes `node` the master of its master, with `FAILOVER`.
    fn switch_to(&mut self, node: usize) {
        let old = self.upstream(node)[1];
        let command = format!("FAILOVER TO {} {}", self.nodes[node].at.ip(), self.nodes[node].at.port());
        if self.nodes[node].info("master_link_status") != "up" {
            self.heal(node);
        }
        let full_syncs = self.nodes[node].info("sync_full");
        until("the master accepts the switch", || self.nodes[old].ask(&command) == "+OK");
        until("the switch ends", || self.nodes[old].info("master_failover_state") == "no-failover");

        assert_eq!([self.nodes[old].info("role"), self.nodes[node].info("role")], ["slave", "master"]);
        if self.masters.iter().all(|master| *master != Some(node)) {
            assert_eq!(self.nodes[node].info("sync_full"), full_syncs);
        }
        self.masters[old] = Some(node);
        self.masters[node] = None;
    }

    /// Restarts both servers of a switch with the roles that they have now, as configured ones.
    fn configure_pair(&mut self, node: usize, settings: &str) -> [String; 2] {
        let old = self.upstream(node)[1];
        [(old, ""), (node, settings)].map(|(node, settings)| {
            let conf = format!("{}\n{settings}", self.role(node));
            self.pause_syncs(node);
            self.nodes[node].stop();
            let _ = std::fs::remove_file(self.nodes[node].dir.path().join("replica.role"));
            self.nodes[node].start(&conf);
            self.heal(node);
            conf
        })
    }

    /// Starts a switch to `node` that loses its request or its reply, and lets something happen in the doubt.
    fn switch_in_doubt(&mut self, node: usize) {
        let old = self.upstream(node)[1];
        let loss = [Loss::Request, Loss::Reply][self.rng.below(2) as usize];
        let relay = Relay::to(self.nodes[node].at, loss);
        let [old_conf, new_conf] = self.configure_pair(node, &relay.announcement());
        let retried = format!("XADD events IDMP switch {} * n 0", self.events.len());
        let entry = self.nodes[old].ask(&retried);
        relay.switch(&mut self.nodes[old], "");

        let keys = ["old", "new"].map(|side| format!("{side}{}", self.events.len()));
        let mut writer = Client::new(self.nodes[old].at);
        writer.send(&format!("SET {} 1", keys[0]));
        let second_reply = self.nodes[node].ask(&format!("SET {} 1", keys[1]));

        let meanwhile = self.rng.below(6);
        self.events.push(format!("{loss:?} to {node} is lost, then {meanwhile}"));
        match (meanwhile, loss) {
            (0, _) => self.nodes[old].crash(&old_conf),
            (1, _) => self.nodes[node].crash(&new_conf),
            (2 | 3, Loss::Request) => {
                abort(&mut self.nodes[old]);
                assert!(relay.deliver_late().starts_with('-'));
            }
            (2 | 3, Loss::Reply) => {
                relay.heal();
                abort(&mut self.nodes[old]);
            }
            (4, Loss::Request) => assert!(relay.deliver_late().starts_with('+')),
            _ => {}
        }
        relay.heal();
        until("the switch ends", || self.nodes[old].info("master_failover_state") == "no-failover");

        let is_aborted = matches!((meanwhile, loss), (2 | 3, Loss::Request));
        let [master, replica] = if is_aborted { [old, node] } else { [node, old] };
        assert_eq!([self.nodes[master].info("role"), self.nodes[replica].info("role")], ["master", "slave"]);
        let first_reply = writer.read().map(|reply| reply.parts().concat()).unwrap_or_default();
        for (key, reply) in keys.iter().zip([first_reply, second_reply]) {
            let is_stored = self.nodes[master].ask(&format!("EXISTS {key}")) == ":1";
            assert_eq!(is_stored, reply.ends_with("OK"), "{key}: {reply}");
        }
        assert_eq!(self.nodes[master].ask(&retried), entry);

        self.masters[master] = None;
        self.masters[replica] = Some(master);
        self.nodes[node].ask("CONFIG SET replica-announce-port 0");
        self.cut_link(replica);
        self.apply_role(replica);
    }

    /// Stops the master of `node` right after it has accepted a switch, and starts it with its old settings.
    fn switch_and_stop(&mut self, node: usize) {
        let old = self.upstream(node)[1];
        let [old_conf, _] = self.configure_pair(node, "");
        let command = format!("FAILOVER TO {} {}", self.nodes[node].at.ip(), self.nodes[node].at.port());
        until("the master accepts the switch", || self.nodes[old].ask(&command) == "+OK");
        self.nodes[old].signal();
        self.nodes[old].await_end();
        assert_eq!(self.nodes[node].info("role"), "master");

        self.nodes[old].start(&old_conf);
        assert_eq!(self.nodes[old].info("role"), "slave");
        self.masters[old] = Some(node);
        self.masters[node] = None;
    }

    fn observe(&mut self, node: usize) {
        let is_replica = self.masters[node].is_some();
        let client = self.nodes[node].client();
        if is_replica {
            client.ask("PFCOUNT visitors");
        }
        client.pipeline(&format!("MULTI\nINFO replication\nSELECT 1\n{READS}\nSELECT 0\n{READS}"));
        let mut data = client.call("EXEC").unwrap().parts();
        let info = data.remove(0);
        // Otherwise it is loading, or claims no position.
        if field(&info, "repl_backlog_active") == "1" {
            let position = ["master_replid", "master_repl_offset"].map(|name| field(&info, name).to_owned());
            let first = self.seen.entry(position).or_insert_with(|| data.clone());
            assert_eq!(*first, data, "node {node}: {info}");
        }
    }

    /// Makes a star or a chain.
    fn unite(&mut self) {
        let first = self.any_node();
        let [second, third] = [1, 2].map(|n| (first + n) % NODES);
        self.masters[first] = None;
        self.masters[second] = Some(first);
        self.masters[third] = Some([first, second][self.rng.below(2) as usize]);
        for node in [first, second, third] {
            self.apply_role(node);
            self.heal(node);
        }
        until("all have the same data", || {
            let reads = format!("SELECT 1\n{READS}\nGET session\nSELECT 0\n{READS}\nGET session");
            let [a, b, c] = self.nodes.each_mut().map(|node| node.client().pipeline(&reads));
            a == b && b == c
        });
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.events.join("\n"));
        }
    }
}

#[test]
fn servers_at_one_position_have_equal_data_and_all_catch_up() {
    let seeds = std::env::var("NOKV_REPLICA_SEEDS").map_or(sampled(3, 12), |seeds| seeds.parse().unwrap());
    let first = std::env::var("NOKV_REPLICA_FIRST").map_or(0, |seed| seed.parse().unwrap());
    for seed in first..first + seeds {
        let mut world = World::new(seed);
        world.unite();
        (0..EVENTS).for_each(|_| world.step());
        world.unite();
        assert!(world.seen.len() > 1);
    }
}
