//! Three nodes grow to nine and shrink to five under load. All regions hold the same amount of data, so
//! replicas stand for bytes.

use std::collections::BTreeMap;
use std::ops::Range;

use super::*;

/// The regions in use, unless all are.
const HOT: u64 = 18;
/// A cluster cannot start with hundreds of regions, so further ones are split off.
const FIRST_REGIONS: u64 = 48;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Keys {
    Uniform,
    Skewed,
    Ascending,
}

struct Life {
    clients: Clients,
    cluster: Cluster<SimNet>,
    keys: Keys,
    regions: u64,
    zones: u64,
}

impl Life {
    fn used(&self) -> Range<u64> {
        match self.keys {
            Keys::Uniform => 0..self.regions,
            Keys::Skewed => 5..5 + HOT,
            Keys::Ascending => self.regions - HOT..self.regions,
        }
    }

    fn work<F: Future<Output = Result<(), ClusterError>> + Send + 'static>(
        &mut self,
        work: impl FnOnce(Cluster<SimNet>) -> F,
    ) {
        self.clients.wait(600_000, work(self.cluster.clone())).expect("an end").expect("no error");
    }

    /// Ten seconds with about 300 reads a second, and a write.
    fn serve(&mut self) {
        let used = self.used();
        self.work(async move |cluster| {
            let (end_ms, mut numbers) = (cluster.net().now_ms() + 10_000, used.clone().cycle());
            cluster.write(vec![put(key(used.end - 1), value(used.end - 1))]).await?;
            while cluster.net().now_ms() < end_ms {
                let some: Vec<u64> = numbers.by_ref().take(HOT as usize).collect();
                let found = cluster.get_many(&Vec::from_iter(some.iter().copied().map(key))).await?;
                assert!(found.into_iter().flatten().map(|found| found.value).eq(some.into_iter().map(value)));
                cluster.net().sleep(50).await;
            }
            Ok(())
        });
        assert_eq!(self.clients.world.ended(), [""; 0]);
    }

    /// Serves until nothing has moved for half a minute.
    fn settle(&mut self) {
        let (mut calm, end_ms) = (0, self.clients.world.time() + 1_200_000);
        while calm < 3 {
            let before = self.clients.world.counts().changes;
            self.serve();
            calm = if self.clients.world.counts().changes == before { calm + 1 } else { 0 };
            assert!(self.clients.world.time() < end_ms, "the moves do not end");
        }
    }

    fn assert_even(&self, stores: u64, moved: u64, necessary: u64) {
        let (used, mut shares) = (self.used(), BTreeMap::new());
        for store in self.clients.world.running().filter(|store| store.id() <= stores) {
            let members = store.groups().filter(|group| !group.is_removed());
            let led = store.groups().filter(|group| {
                let region = group.region();
                group.serves()
                    && region.start < key(used.end)
                    && (region.end.is_empty() || region.end > key(used.start))
            });
            shares.insert(store.id(), (members.count() as u64, led.count() as u64));
        }
        println!(
            "{:?}, {} zones, {} regions: {moved} moves for {necessary}; replicas and leaders in use {shares:?}",
            self.keys, self.zones, self.regions
        );
        assert!(2 * moved <= 3 * necessary);
        for (store, (replicas, led)) in &shares {
            let mut comparable = shares
                .iter()
                .filter(|(other, _)| other.checked_rem(self.zones) == store.checked_rem(self.zones));
            assert!(comparable.all(|(_, (other, _))| replicas * 100 <= other * 120));
            assert!(led * stores < 2 * (used.end - used.start));
        }
    }

    fn control_stores(&self) -> Vec<u64> {
        self.clients
            .world
            .running()
            .filter(|store| store.groups().any(|group| group.region().id == 1))
            .map(|store| store.id())
            .collect()
    }
}

fn live(keys: Keys, zones: u64, regions: u64) {
    let mut clients = Clients::new(World::new(WorldOptions {
        stores: 9,
        founders: 3,
        replicas: 3,
        cuts: (1..regions.min(FIRST_REGIONS)).map(|number| key(number).to_vec()).collect(),
        zones: (1..=9_u64).filter_map(|store| Some(store.checked_rem(zones)?.to_string())).collect(),
        ..WorldOptions::default()
    }));
    (1..=9).for_each(|store| clients.world.set_utilization(store, 10));
    (4..=9).for_each(|store| clients.world.kill(store));
    clients.run(10_000);
    let mut life = Life { cluster: clients.client(ClusterOptions::default()), clients, keys, regions, zones };
    for number in FIRST_REGIONS..regions {
        life.work(async move |cluster| cluster.split_at(key(number)).await);
    }
    life.work(async move |cluster| {
        cluster.write((0..regions).map(|number| put(key(number), value(number))).collect()).await.map(drop)
    });
    life.serve();
    assert!(
        (1..=3).any(|store| led(&life.clients.world, store) as u64 == 1 + regions),
        "the leaders are together"
    );

    let before = life.clients.world.counts().snapshots;
    (4..=9).for_each(|store| life.clients.world.start(store));
    for number in (regions..regions + HOT).take_while(|_| keys == Keys::Ascending) {
        life.work(async move |cluster| cluster.split_at(key(number)).await);
        life.regions += 1;
        life.serve();
    }
    life.settle();
    let grown = life.clients.world.counts().snapshots;
    life.assert_even(9, grown - before, 2 * life.regions);
    assert_eq!(life.control_stores(), [1, 2, 3]);

    let on_leaving =
        |world: &World| places(world).iter().flatten().filter(|store| **store > 5).count() as u64;
    let necessary = on_leaving(&life.clients.world);
    (6..=9).for_each(|store| {
        life.work(async move |cluster| cluster.set_store(store, StoreState::Leaving).await)
    });
    life.settle();
    assert_eq!(on_leaving(&life.clients.world), 0);
    life.assert_even(5, life.clients.world.counts().snapshots - grown, necessary);
}

#[test]
fn growing_and_shrinking_spreads_uniform_keys() {
    live(Keys::Uniform, 0, nokv_testkit::sampled(27, 48));
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn growing_and_shrinking_spreads_skewed_keys_within_zones() {
    live(Keys::Skewed, 3, 48);
}

#[test]
#[ignore = "long: .ci/run runs it"]
fn growing_and_shrinking_spreads_ascending_keys() {
    live(Keys::Ascending, 0, 48);
}

macro_rules! campaign {
    ($($name:ident: $life:expr;)+) => {$(
        #[test]
        #[ignore = "long: .ci/campaigns regions"]
        fn $name() {
            $life;
        }
    )+};
}

campaign! {
    skewed_keys_in_48_regions_spread_without_zones: live(Keys::Skewed, 0, 48);
    uniform_keys_in_48_regions_spread_within_zones: live(Keys::Uniform, 3, 48);
    ascending_keys_in_48_regions_spread_within_zones: live(Keys::Ascending, 3, 48);
    uniform_keys_in_480_regions_spread_without_zones: live(Keys::Uniform, 0, 480);
    skewed_keys_in_480_regions_spread_without_zones: live(Keys::Skewed, 0, 480);
    ascending_keys_in_480_regions_spread_without_zones: live(Keys::Ascending, 0, 480);
    uniform_keys_in_480_regions_spread_within_zones: live(Keys::Uniform, 3, 480);
    skewed_keys_in_480_regions_spread_within_zones: live(Keys::Skewed, 3, 480);
    ascending_keys_in_480_regions_spread_within_zones: live(Keys::Ascending, 3, 480);
}
