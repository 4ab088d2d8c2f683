//! The scheduler alone, with regions that carry out each operator before the next pass.

use nokv_proto::v1::RaftMembers;

use super::*;

const BYTES: u64 = 8 << 20;
const HOT_COMMANDS: u32 = 1000;

#[derive(Default)]
struct Model {
    scheduler: Scheduler,
    stores: Vec<StoreInfo>,
    states: BTreeMap<u64, StoreState>,
    dead: Option<u64>,
    now_ms: u64,
    /// The region of each replica that was added.
    moved: Vec<u64>,
}

impl Model {
    /// The first `founders` stores hold the regions. The last `hot` regions have all the load.
    fn new(founders: u64, stores: u64, zones: u64, regions: u64, hot: u64) -> Self {
        let zone = |id: u64| id.checked_rem(zones).map(|zone| zone.to_string()).unwrap_or_default();
        let store =
            |id: u64| StoreInfo { id, address: id.to_string(), zone: zone(id), ..StoreInfo::default() };
        let mut model = Self { stores: (1..=stores).map(store).collect(), ..Self::default() };
        (model.scheduler.replicas, model.scheduler.ids) = (3, 1 << 32..1 << 33);
        let key = |id: u64| Bytes::copy_from_slice(&id.to_be_bytes());
        for id in 1..=regions {
            let peers: Vec<_> =
                (0..3).map(|n| Peer { id: id * 3 + n, store: 1 + (id + n) % founders }).collect();
            let voters: Vec<_> = peers.iter().map(|peer| peer.id).collect();
            let commands = if id > (regions - hot).max(1) { HOT_COMMANDS } else { 0 };
            let report = RegionReport {
                ready: voters.clone(),
                members: Some(RaftMembers { voters, ..RaftMembers::default() }),
                bytes: BYTES / 2 + nokv_db::core::splitmix::nth(1, id) % BYTES,
                serving_work: Some(commands),
                applying_work: commands,
                ..RegionReport::default()
            };
            let region =
                Region { id, start: key(id), end: key(id + 1), version: 1, members_version: 1, peers };
            model.scheduler.on_region_report(region.peers[0].store, &region, &report, 0);
        }
        model
    }

    fn views(&self) -> plan::Stores {
        self.scheduler.views(&self.stores, &self.states, self.now_ms)
    }

    /// Returns the number of operators.
    fn pass(&mut self) -> usize {
        self.now_ms += OPERATOR_COOLDOWN_MS;
        for store in self.stores.iter().filter(|store| Some(store.id) != self.dead) {
            self.scheduler.on_store_heartbeat(
                store,
                &StoreHeartbeat { has_capacity: true, ..StoreHeartbeat::default() },
                self.now_ms,
            );
        }
        self.scheduler.update_loads(self.now_ms);
        self.scheduler.plan_regions(self.views(), self.now_ms);
        let operators = self.scheduler.take_operators();
        for (_, operator) in &operators {
            let RegionStatus { region, report, leader, version_ms, .. } =
                self.scheduler.regions.get_mut(&operator.region).expect("a region");
            match &operator.what {
                Some(What::Leader(id)) => {
                    *leader = region.peers.iter().find(|peer| peer.id == *id).expect("a peer").store
                }
                Some(What::Members(change)) => {
                    self.moved.extend(change.learners.iter().map(|_| region.id));
                    region.peers.extend(&change.learners);
                    region.peers.retain(|peer| !change.removed.contains(&peer.id));
                    let members = report.members.as_mut().expect("members");
                    let votes = |id: &u64| members.voters.contains(id) || change.voters.contains(id);
                    (members.voters, members.learners) =
                        region.peers.iter().map(|peer| peer.id).partition(votes);
                    report.ready = region
                        .peers
                        .iter()
                        .filter(|peer| Some(peer.store) != self.dead)
                        .map(|peer| peer.id)
                        .collect();
                    *version_ms = self.now_ms;
                }
                other => panic!("{other:?}"),
            }
        }
        operators.len()
    }

    /// Gives each of `hot` this work, and the other regions none.
    fn set_work(&mut self, hot: &[u64], serving: u32, applying: u32) {
        for (id, status) in &mut self.scheduler.regions {
            let factor = u32::from(hot.contains(id));
            status.report.serving_work = Some(factor * serving);
            status.report.applying_work = factor * applying;
        }
    }

    fn converge(&mut self) {
        while (0..10).map(|_| self.pass()).sum::<usize>() > 0 {
            assert!(self.now_ms < 4_000_000, "the moves do not end");
        }
    }
}

fn grows_evenly(founders: u64, stores: u64, zones: u64, regions: u64, hot: u64) {
    let mut model = Model::new(founders, stores, zones, regions, hot);
    model.converge();
    let views = model.views();
    let necessary = 3 * regions * (stores - founders) / stores;
    println!(
        "{stores} stores, {zones} zones, {regions} regions, {hot} hot: {} moves for {necessary}",
        model.moved.len()
    );
    assert!(model.moved.len() as u64 * 2 <= necessary * 3 && !model.moved.contains(&control::REGION));
    let share = hot * u64::from(HOT_COMMANDS) * crate::work::COMMAND / stores;
    for store in views.values() {
        let least = views.values().filter(|other| other.zone == store.zone).map(|other| other.bytes).min();
        assert!(Some(store.bytes * 100 / 120) <= least, "{store:?} beside {least:?}");
        assert!(
            store.load.serving <= 2 * share && store.load.applying <= 2 * 3 * share,
            "{store:?} with a share of {share}"
        );
    }
}

#[test]
fn growth_spreads_bytes_and_load_with_few_moves_and_then_rests() {
    for (stores, zones) in [(9, 0), (9, 3), (7, 3)] {
        for (regions, hot) in [(60, 0), (60, 12), (60, 60), (600, 18), (600, 300)] {
            grows_evenly(3, stores, zones, regions, hot);
        }
    }
}

#[test]
#[ignore = "slow: .ci/full slow"]
fn growth_to_100_stores_with_20000_regions_converges() {
    grows_evenly(90, 100, 3, 20_000, 1000);
}

#[test]
fn a_new_store_that_dies_blocks_no_moves_to_the_others() {
    let mut model = Model::new(3, 6, 0, 200, 0);
    model.pass();
    model.dead = Some(6);
    (0..12).for_each(|_| assert!(model.pass() > 0));
    assert!(model.moved.len() > 60, "{}", model.moved.len());
    (0..8).for_each(|_| assert!(model.pass() > 0));
    assert!(model.scheduler.regions.values().all(|status| status.copying().next().is_none()));
}

#[test]
fn repairs_go_before_drains_and_drains_before_balance() {
    let mut model = Model::new(8, 9, 0, 200, 0);
    model.states.extend([(1, StoreState::Gone), (5, StoreState::Leaving)]);
    let on = |store| {
        Vec::from_iter(
            model
                .scheduler
                .regions
                .values()
                .filter(|status| crate::region::is_on(&status.region, store))
                .map(|status| status.region.id),
        )
    };
    let (lost, drained) = (on(1), on(5));
    model.converge();
    assert!(model.moved[..8].iter().all(|region| lost.contains(region)));
    assert!(model.moved[..100].iter().all(|region| lost.contains(region) || drained.contains(region)));
}

#[test]
fn a_silent_store_is_gone_after_five_minutes_or_the_set_time() {
    for (setting, gone_ms) in [(None, 300_000), (Some(20_000), 20_000)] {
        let mut model = Model::new(4, 4, 0, 12, 0);
        model.converge();
        (model.dead, model.scheduler.replace_after_ms) = (Some(4), setting);
        let died_ms = model.now_ms;
        while model.views()[&4].state == StoreState::Good {
            model.pass();
        }
        assert_eq!(model.now_ms - died_ms, gone_ms);
    }
}

/// Nine stores at rest, and nine regions that all lie on the first three.
fn balanced_with_neighbours() -> (Model, Vec<u64>) {
    let mut model = Model::new(9, 9, 0, 90, 0);
    model.scheduler.regions.values_mut().for_each(|status| status.report.bytes = BYTES);
    model.converge();
    assert_eq!(model.moved, [0_u64; 0]);
    (model, (1..=9).map(|n| 9 * n).collect())
}

#[test]
fn a_light_hot_spot_that_moves_around_copies_no_replica() {
    for applying in [0, 50] {
        let (mut model, hot) = balanced_with_neighbours();
        for shift in 0..9 {
            model.set_work(&Vec::from_iter(hot.iter().map(|id| id + shift)), 50, applying);
            model.converge();
        }
        assert_eq!(model.moved, [0_u64; 0]);
    }
}

#[test]
fn heavy_reads_move_only_leaders_where_followers_can_take_them() {
    let (mut model, hot) = balanced_with_neighbours();
    model.set_work(&hot[..3], 5000, 0);
    model.converge();
    assert_eq!(model.moved, [0_u64; 0]);
    assert_eq!(model.views().values().filter(|store| store.load.serving > 0).count(), 3);
}

#[test]
fn heavy_load_on_three_stores_spreads_to_the_others_and_then_rests() {
    for applying in [0, 5000] {
        let (mut model, hot) = balanced_with_neighbours();
        model.set_work(&hot, 5000, applying);
        model.converge();
        let loads = Vec::from_iter(model.views().values().map(|store| store.load.total()));
        let mean = loads.iter().sum::<u64>() / 9;
        assert!(loads.iter().all(|load| *load <= 2 * mean), "{loads:?}");
        let hot_moves = model.moved.iter().filter(|id| hot.contains(id)).count();
        assert!(hot_moves <= if applying == 0 { 9 } else { 27 }, "{hot_moves}");
    }
}

#[test]
fn the_cluster_version_rises_once_every_store_supports_it_or_was_removed() {
    let mut model = Model::new(3, 3, 0, 1, 0);
    let db = nokv_db::Db::<_>::open_on(nokv_vfs_mem::MemFs::new(), nokv_db::Options::new("db"))
        .expect("a database");
    let version_with = |model: &mut Model, levels: [u32; 3]| {
        model.stores.iter_mut().zip(levels).for_each(|(store, level)| store.level = level);
        model.pass();
        let ctx = StoreContext {
            log_stalls: false,
            now: crate::group::Now { mono_ms: model.now_ms, unix_ms: 0 },
            time_limit: 0,
            fence: &Default::default(),
            recent_writes: &Default::default(),
            level: 8,
            data: &db,
            evaluator: None,
            history_ms: 0,
            full: &[],
            heard: &BTreeMap::new(),
        };
        model.scheduler.schedule(&model.stores, &model.states, &ctx, 3);
        model.scheduler.cluster_version()
    };

    assert_eq!(version_with(&mut model, [9, 9, 0]), 0, "a store has not reported");
    assert_eq!(version_with(&mut model, [9, 9, 8]), 8);
    model.dead = Some(3);
    model.now_ms += 24 * 3_600_000;
    assert_eq!(version_with(&mut model, [9, 9, 8]), 8, "a dead store may return");
    model.states.insert(3, StoreState::Gone);
    assert_eq!(version_with(&mut model, [9, 9, 8]), 9);
}
