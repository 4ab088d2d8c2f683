//! Expiry across an outage of all stores, which return one by one.

use std::sync::{Arc, Mutex};

use nokv_client::{Mutation, unix_ms};

use super::*;

const HOUR_MS: i64 = 3_600_000;
/// A key may outlive its TTL by this long. The two clocks that bound the outage may each be a second off.
const LATE_MS: u64 = 2_000;
/// Readings of wall clocks are a message old, at the start of the outage too.
const EARLY_MS: u64 = 50;

/// A key with a TTL, and the true times between which its TTL began.
#[derive(Debug, Clone, Copy)]
struct Lease {
    number: u64,
    ttl_ms: u64,
    sent: u64,
    acknowledged: u64,
}

#[derive(Default)]
struct History {
    leases: Vec<Lease>,
    reads: u64,
    violations: Vec<String>,
}

/// A cluster, and an application that writes keys with a TTL and checks them against true time.
struct Site {
    clients: Clients,
    stores: u64,
    history: Arc<Mutex<History>>,
}

async fn write_lease(cluster: &Cluster<SimNet>, history: &Mutex<History>, number: u64, ttl_ms: u64) {
    let sent = cluster.net().now_ms();
    let Ok(now) = cluster.timestamps(1).await else { return };
    let lease = Mutation { expires_at: unix_ms(now) + ttl_ms, ..put(key(number), "") };
    if cluster.write(vec![lease]).await.is_ok() {
        let acknowledged = cluster.net().now_ms();
        history.lock().unwrap().leases.push(Lease { number, ttl_ms, sent, acknowledged });
    }
}

async fn check_leases(cluster: &Cluster<SimNet>, history: &Mutex<History>) {
    let leases = history.lock().unwrap().leases.clone();
    let keys: Vec<Bytes> = leases.iter().map(|lease| key(lease.number)).collect();
    let sent = cluster.net().now_ms();
    let Ok(values) = cluster.get_many(&keys).await else { return };
    let answered = cluster.net().now_ms();

    let mut history = history.lock().unwrap();
    history.reads += 1;
    for (lease, value) in leases.iter().zip(values) {
        if value.is_none() && answered + EARLY_MS + lease.ttl_ms / 1000 < lease.sent + lease.ttl_ms {
            history.violations.push(format!("{lease:?} has expired at {answered}"));
        }
        if value.is_some() && sent > lease.acknowledged + lease.ttl_ms + LATE_MS {
            history.violations.push(format!("{lease:?} is valid at {sent}"));
        }
    }
}

impl Site {
    /// Writes keys that expire during an outage, soon after it and long after it. The application then keeps
    /// reading all keys, and writing new ones.
    fn new(stores: u64, replicas: u32, seed: u64) -> Self {
        let mut clients =
            Clients::new(World::new(WorldOptions { stores, replicas, seed, ..Default::default() }));
        clients.run(3_000);
        let history = Arc::new(Mutex::new(History::default()));
        let options = ClusterOptions { deadline_ms: 2_000, try_ms: 500, ..ClusterOptions::default() };
        let cluster = clients.client(options);
        let shared = history.clone();
        clients.spawn(async move {
            for (number, ttl_ms) in (0..).zip([5_000, 20_000, 40_000, 80_000, 1_800_000]) {
                write_lease(&cluster, &shared, number, ttl_ms).await;
            }
            for number in 100..u64::MAX {
                check_leases(&cluster, &shared).await;
                write_lease(&cluster, &shared, number, 25_000).await;
                cluster.net().sleep(700).await;
            }
        });
        clients.run(2_000);
        assert!(history.lock().unwrap().leases.len() > 5);
        Self { clients, stores, history }
    }

    fn cut_power(&mut self, ms: u64) {
        for store in 1..=self.stores {
            self.clients.world.power_cut(store);
        }
        self.clients.run(ms);
    }

    /// Starts these stores, and returns how many reads are answered in the next `ms` milliseconds.
    fn start(&mut self, stores: &[u64], ms: u64) -> u64 {
        let before = self.history.lock().unwrap().reads;
        for store in stores {
            self.clients.world.start(*store);
        }
        self.clients.run(ms);

        let history = self.history.lock().unwrap();
        let events: Vec<&str> = self.clients.world.history().collect();
        assert_eq!(history.violations.first(), None, "{events:#?}");
        assert_eq!(self.clients.world.ended(), [""; 0]);
        history.reads - before
    }
}

#[test]
fn half_of_the_stores_count_the_outage_and_serve() {
    for (stores, early) in [(4, &[1, 2][..]), (2, &[1])] {
        let mut site = Site::new(stores, 3, 1);
        site.cut_power(18_000);
        assert!(site.start(early, 10_000) > 0);
        assert!(site.start(&Vec::from_iter(1..=stores), 30_000) > 0);
    }
}

#[test]
fn a_minority_with_the_same_wrong_clock_serves_nothing_although_it_has_elected_a_leader() {
    for skew_ms in [HOUR_MS, -HOUR_MS] {
        let mut site = Site::new(5, 3, 1);
        site.cut_power(18_000);
        site.clients.world.skew(1, skew_ms);
        site.clients.world.skew(2, skew_ms);
        assert_eq!(site.start(&[1, 2], 20_000), 0);
        assert_eq!(site.start(&[3], 10_000), 0);
        assert!(site.start(&[4, 5], 10_000) > 0);
    }
}

#[test]
fn the_clock_of_a_removed_store_has_no_say() {
    let mut site = Site::new(4, 3, 1);
    let admin = site.clients.client(ClusterOptions::default());
    site.clients.wait(60_000, async move { admin.set_store(4, StoreState::Gone).await }).unwrap().unwrap();
    site.clients.run(20_000);
    site.cut_power(18_000);
    site.clients.world.skew(3, HOUR_MS);
    site.clients.world.skew(4, HOUR_MS);
    assert_eq!(site.start(&[1, 3, 4], 20_000), 0);
    assert!(site.start(&[2], 10_000) > 0);
}

#[test]
fn two_clocks_that_disagree_settle_the_outage_once_one_is_corrected() {
    for skew_ms in [HOUR_MS, -HOUR_MS, -18_000] {
        let mut site = Site::new(3, 3, 1);
        site.cut_power(18_000);
        site.clients.world.skew(1, skew_ms);
        assert_eq!(site.start(&[1, 2], 20_000), 0);
        site.clients.world.skew(1, 0);
        assert!(site.start(&[], 10_000) > 0);
    }
}

#[test]
fn stores_that_never_return_delay_the_others_until_they_count_as_gone() {
    let mut site = Site::new(5, 3, 1);
    site.cut_power(18_000);
    assert_eq!(site.start(&[1, 2], 290_000), 0);
    assert!(site.start(&[], 30_000) > 0);
}

/// Draws the cluster, a minority of wrong clocks, the order and delays of the starts, and further outages
/// before most stores are back.
fn stagger_starts(seed: u64) {
    let mut rng = Rng::new(seed);
    let (stores, replicas) = rng.choose(&[(2, 3), (3, 1), (3, 3), (4, 3), (5, 3), (5, 5), (6, 3)]);
    let mut site = Site::new(stores, replicas, seed);
    let outage_ms = 10_000 + rng.below(20_000);
    site.cut_power(outage_ms);

    let skews_ms = [HOUR_MS, 8_760 * HOUR_MS, -HOUR_MS, -outage_ms.cast_signed()];
    let common_ms = rng.choose(&skews_ms);
    for _ in 0..rng.below(stores.div_ceil(2)) {
        let skew_ms = if rng.chance(700) { common_ms } else { rng.choose(&skews_ms) };
        site.clients.world.skew(1 + rng.below(stores), skew_ms);
    }

    let mut down = Vec::from_iter(1..=stores);
    let mut outages_left = rng.below(3);
    while !down.is_empty() {
        // The first stores hold the control region, so they can elect a leader without the rest.
        let next = if rng.chance(500) { 0 } else { rng.index(down.len()) };
        let delay_ms = rng.choose(&[0, 500, 4_000, 9_000]) + rng.below(500);
        site.start(&[down.remove(next)], delay_ms);
        if outages_left > 0 && down.len() as u64 * 2 >= stores && rng.chance(400) {
            outages_left -= 1;
            site.cut_power(rng.below(5_000));
            down = Vec::from_iter(1..=stores);
        }
    }
    assert!(site.start(&[], 30_000) > 0, "the cluster does not serve");
}

#[test]
fn keys_expire_on_time_after_staggered_starts() {
    for_seeds(stagger_starts);
}
