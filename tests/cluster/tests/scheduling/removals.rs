//! A model of an operator who removes, drains and adds stores: no region falls to one voter.

use super::voters::{cluster, join, roles, set, writes};
use super::*;

const STORES_MAX: u64 = 7;

struct Operator {
    clients: Clients,
    replicas: usize,
    /// The stores that run and are neither drained nor removed.
    working: Vec<u64>,
    /// The stores that are out of service, and may come back.
    retired: Vec<u64>,
    next_store: u64,
}

impl Operator {
    /// Runs for `ms` milliseconds, and checks all the while that each region has two voters or more.
    fn watch(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.clients.run(10);
            let roles = roles(&self.clients.world);
            assert!(roles.iter().all(|(voters, _)| voters.len() >= 2), "{roles:?}");
        }
    }

    /// Waits until the working stores hold all replicas, and as many of them vote as should.
    fn settle(&mut self) {
        let copies = self.working.len().min(self.replicas);
        let wanted = if copies == 4 { 3 } else { copies };
        for _ in 0..180 {
            self.watch(500);
            let roles = roles(&self.clients.world);
            let is_settled = |(voters, learners): &(Vec<u64>, Vec<u64>)| {
                voters.len() == wanted
                    && voters.len() + learners.len() == copies
                    && voters.iter().chain(learners).all(|store| self.working.contains(store))
            };
            if roles.len() == 6 && roles.iter().all(is_settled) {
                self.watch(3_000);
                return writes(&mut self.clients);
            }
        }
        panic!("{:?} on {:?}", roles(&self.clients.world), self.working);
    }

    /// Takes a store out of service: lost and removed, removed while it runs, or drained before.
    fn retire(&mut self, rng: &mut Rng) {
        let store = self.working.remove(rng.index(self.working.len()));
        self.retired.push(store);
        match rng.below(3) {
            0 => self.clients.world.kill(store),
            1 => set(&mut self.clients, store, StoreState::Leaving),
            _ => {}
        }
        self.watch(rng.choose(&[0, 2_000, 12_000]));
        set(&mut self.clients, store, StoreState::Gone);
    }

    /// Adds a new store, or returns a retired one to service.
    fn add(&mut self, rng: &mut Rng) {
        if self.next_store <= STORES_MAX && (self.retired.is_empty() || rng.chance(600)) {
            join(&mut self.clients, self.next_store, self.working[0]);
            self.working.push(self.next_store);
            self.next_store += 1;
        } else if let Some(store) = self.retired.pop() {
            join(&mut self.clients, store, self.working[0]);
            set(&mut self.clients, store, StoreState::Good);
            self.working.push(store);
        }
    }
}

fn remove_and_add(seed: u64) {
    let mut rng = Rng::new(seed);
    let (founders, replicas) = rng.choose(&[(3, 3), (3, 3), (4, 3), (5, 3), (5, 5)]);
    let mut operator = Operator {
        clients: cluster(founders, STORES_MAX, replicas),
        replicas: replicas as usize,
        working: Vec::from_iter(1..=founders),
        retired: Vec::new(),
        next_store: founders + 1,
    };
    operator.settle();

    for _ in 0..4 {
        let can_shrink = operator.working.len() > 2;
        if can_shrink {
            operator.retire(&mut rng);
        }
        if !can_shrink || rng.chance(250) {
            operator.watch(rng.below(8_000));
            operator.add(&mut rng);
        }
        // A new scheduler has to come to the same result.
        if rng.chance(300) {
            operator.watch(rng.below(8_000));
            let store = rng.choose(&operator.working);
            operator.clients.world.kill(store);
            operator.clients.world.start(store);
        }
        operator.settle();
    }
}

#[test]
fn regions_keep_two_voters_while_stores_leave_and_join() {
    for_seeds(remove_and_add);
}
