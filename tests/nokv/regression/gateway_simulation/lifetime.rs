//! Three nodes grow to six and shrink to four, while two gateways serve batches, scripts, a shared counter
//! and sessions. In a second life, nodes and gateways are restarted while both gateways write the same keys.

use nokv_proto::v1::StoreState;
use nokv_sim::{Rng, WorldOptions};

use super::expiry_lag::Events;
use super::lab::{Lab, Shared};
use super::workload::key;

const REGIONS: u64 = 24;
const SCRIPT: &str = r#"EVAL "return redis.call('INCR', KEYS[1])" 1"#;

struct Shop {
    lab: Lab,
    /// A connection for each region.
    clients: Vec<Shared>,
    rounds: u64,
    orders: u64,
}

impl Shop {
    fn open() -> Self {
        let cuts = (1..REGIONS).map(|region| key(&format!("k{region:02}")).into()).collect();
        let options = WorldOptions { stores: 6, founders: 3, replicas: 3, cuts, ..WorldOptions::default() };
        let mut lab = Lab::prepared(options, |world| {
            (1..=6).for_each(|store| world.set_utilization(store, 10));
            (4..=6).for_each(|store| world.kill(store));
        });
        let cluster = lab.cluster.clone();
        lab.wait(async move { cluster.allow_attached().await }).expect("the cluster version");
        let mut clients = Vec::new();
        for _ in 0..2 {
            lab.gateway();
            clients.extend((0..REGIONS / 2).map(|_| lab.connect()));
        }
        Self { lab, clients, rounds: 0, orders: 0 }
    }

    /// About a second of load. Region `hot` gets 150 more reads.
    fn serve(&mut self, hot: Option<usize>) {
        self.rounds += 1;
        let mut batches = Vec::new();
        for (region, client) in self.clients.iter().enumerate() {
            let reads = if hot == Some(region) { 160 } else { 10 };
            let mut commands = vec![
                format!("{SCRIPT} k{region:02}:visits"),
                format!("SET k{region:02}:session:{} 1 EX 2", self.rounds),
            ];
            commands.extend(vec![format!("GET k{region:02}:visits"); reads]);
            batches.push(self.lab.start(client, &commands));
        }
        for _ in 0..4 {
            self.orders += 1;
            let client = self.clients[0].clone();
            let order = ["INCR count".to_owned(), format!("SET order:{} 1", self.orders)];
            let replies = self.lab.wait(async move { client.lock().await.multi(&order).await });
            assert_eq!(replies.expect("an order").parts()[0].number(), self.orders);
            self.lab.clients.run(200);
        }
        for batch in batches {
            let (mut answers, _) = self.lab.wait(batch).expect("answers");
            assert!(answers.remove(1).is_ok());
            assert!(answers.into_iter().all(|visits| visits.expect("a reply").number() == self.rounds));
        }
    }

    fn unix_seconds(&mut self) -> u64 {
        self.lab.ask(&self.clients[0], "TIME").expect("the time").parts()[0].number()
    }

    /// Takes the expiry of `name` away at one gateway, and sets it again at either.
    fn renew(&mut self, name: &str, deadline: u64, rng: &mut Rng) {
        let set = format!("SET {name} 1 EXAT {deadline}");
        let commands = if rng.next().is_multiple_of(2) {
            [set.clone(), format!("DEL {name}"), set]
        } else {
            [set, format!("PERSIST {name}"), format!("EXPIREAT {name} {deadline}")]
        };
        for command in commands {
            let client = &self.clients[(rng.next() % REGIONS) as usize];
            self.lab.ask(client, &command).expect("a reply");
        }
    }

    /// Stops the older gateway cleanly, and moves its clients to a new one.
    fn replace_gateway(&mut self) {
        drop(self.lab.ports.remove(0));
        self.lab.gateway();
        self.clients.drain(..REGIONS as usize / 2);
        self.clients.extend((0..REGIONS / 2).map(|_| self.lab.connect()));
    }

    /// Stops a store cleanly and starts it again, under load.
    fn restart_store(&mut self, store: u64) {
        self.lab.clients.world.terminate(store);
        for _ in 0..15 {
            if self.lab.clients.world.store(store).is_some() {
                self.serve(None);
            }
        }
        assert!(self.lab.clients.world.store(store).is_none(), "store {store} does not stop");
        self.lab.clients.world.start(store);
        (0..5).for_each(|_| self.serve(None));
    }

    fn copies(&self) -> u64 {
        self.lab.clients.world.counts().snapshots
    }

    /// Serves until no replica has moved for a while. Returns how many have.
    fn serve_until_calm(&mut self) -> u64 {
        let first = self.copies();
        for _ in 0..20 {
            let before = self.copies();
            (0..15).for_each(|_| self.serve(None));
            if self.copies() == before {
                return before - first;
            }
        }
        panic!("the moves do not end");
    }

    fn assert_leaders_spread(&self, stores: u64) {
        let running = self.lab.clients.world.running();
        let led = Vec::from_iter(running.map(|store| {
            store.groups().filter(|group| group.serves() && group.region().id != 1).count() as u64
        }));
        assert!(led.iter().all(|count| count * stores <= 2 * REGIONS), "{led:?}");
        assert_eq!(led[stores as usize..].iter().sum::<u64>(), 0);
    }
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn growing_and_shrinking_behind_gateways_spreads_leaders_with_few_copies() {
    let mut shop = Shop::open();
    assert_eq!(shop.serve_until_calm(), 0);

    (4..=6).for_each(|store| shop.lab.clients.world.start(store));
    let necessary = 3 * REGIONS / 2;
    let moved = shop.serve_until_calm();
    assert!((necessary * 3 / 4..=necessary * 3 / 2).contains(&moved), "{moved}");
    shop.assert_leaders_spread(6);

    let before = shop.copies();
    (0..45).for_each(|second| shop.serve(Some(3 + second / 15)));
    assert_eq!(shop.copies(), before, "a light hot spot is not worth a copy");

    for store in [5, 6] {
        let cluster = shop.lab.cluster.clone();
        shop.lab.wait(async move { cluster.set_store(store, StoreState::Leaving).await }).expect("a drain");
    }
    let moved = shop.serve_until_calm();
    assert!(moved <= REGIONS * 3 / 2, "{moved}");
    shop.assert_leaders_spread(4);

    // All sessions go. The counter and the gateways' first key stay.
    shop.lab.clients.run(5000);
    assert_eq!(shop.lab.number(&shop.clients[0], "DBSIZE"), REGIONS + shop.orders + 2);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn clean_stops_under_load_leave_one_event_for_each_key_that_several_gateways_wrote() {
    const STOPS: u64 = 6;
    const KEYS_PER_STOP: u64 = 10;
    let seeds = std::env::var("NOKV_STOP_SEEDS").map_or(2, |count| count.parse().expect("a number"));
    for seed in 1..=seeds {
        let mut rng = Rng::new(seed);
        let mut shop = Shop::open();
        // The subscriber has a gateway of its own, which is never stopped.
        shop.lab.gateway();
        let events = Events::subscribe(&mut shop.lab);
        let _port = shop.lab.ports.pop();

        let deadline = shop.unix_seconds() + 150;
        for stop in 0..STOPS {
            shop.serve(None);
            for nth in 0..KEYS_PER_STOP {
                shop.renew(&format!("k00:quota:{stop}:{nth}"), deadline, &mut rng);
            }
            if rng.next().is_multiple_of(2) {
                shop.replace_gateway();
            } else {
                shop.restart_store(1 + rng.next() % 3);
            }
        }

        let left = deadline.checked_sub(shop.unix_seconds()).expect("the stops end before the deadline");
        shop.lab.clients.run(1000 * (left + 10));
        assert_eq!(events.count("k00:quota:") as u64, STOPS * KEYS_PER_STOP, "seed {seed}");
    }
}
