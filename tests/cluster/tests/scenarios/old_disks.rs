//! Scenarios in which a store restarts with lost or stale data while it is the only remaining replica of an
//! acknowledged write.

use nokv_client::ClusterOptions;
use nokv_db::core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_db::{Db, Options};
use nokv_raftstore::store::trust_disks;
use nokv_sim::{Clients, Disk, Rng, World, WorldOptions};
use nokv_vfs_mem::MemFs;

use super::{DATA, KEY, Lab, Outcome};

impl Lab {
    /// Does the cluster answer with the write that it acknowledged? An error if it answers anything else.
    fn finds_kept(&mut self) -> Result<bool, String> {
        let cluster = self.0.client(ClusterOptions { deadline_ms: 4_000, ..ClusterOptions::default() });
        match self.0.wait(20_000, async move { cluster.get(KEY).await }) {
            Some(Ok(Some(value))) if value.value == "kept" => Ok(true),
            Some(Ok(found)) => Err(format!("{found:?} was read")),
            _ => Ok(false),
        }
    }
}

/// Three stores that are all down. Of the two followers, one has the last write, and the other one missed it.
struct Outage {
    lab: Lab,
    /// Leader, the one with the write, the one without: each with its disk.
    disks: [(u64, MemFs); 3],
    /// The disk of the second one, some seconds before the third one failed.
    older: MemFs,
}

impl Outage {
    fn new() -> Self {
        Self::of(Lab::new())
    }

    fn of(mut lab: Lab) -> Self {
        let leader = lab.leader(DATA);
        let stores = [0, 1, 2].map(|step| (leader - 1 + step) % 3 + 1);
        lab.0.run(100);
        let older = lab.0.world.copy_disk(stores[1]);
        lab.0.run(6_000);
        lab.0.world.power_cut(stores[2]);
        lab.write("kept");
        let disks = stores.map(|store| (store, lab.0.world.copy_disk(store)));
        Self { lab, disks, older }
    }

    /// Starts the followers, the second store on `disk`. Gives whether they answer. With the leader back, the
    /// cluster must.
    fn answers_with(&mut self, disk: MemFs) -> Result<bool, String> {
        let (lab, [leader, second, third]) = (&mut self.lab, self.disks.each_ref().map(|(store, _)| *store));
        self.disks.iter().for_each(|(store, disk)| lab.0.world.replace_disk(*store, disk.kill_clone()));
        lab.0.world.replace_disk(second, disk);
        lab.0.world.start(third);
        let mut answers = false;
        // A service manager starts it again and again.
        for _ in 0..3 {
            answers = answers || lab.0.world.try_start(second).is_ok() && lab.finds_kept()?;
        }
        lab.0.world.start(leader);
        if lab.finds_kept()? { Ok(answers) } else { Err("two sound stores do not answer".to_owned()) }
    }
}

/// Yesterday's files, and those of another store, are refused. The store's own newest ones are taken.
pub fn a_stale_disk_does_not_count_for_a_quorum() -> Outcome {
    let mut outage = Outage::new();
    let disks = [&outage.older, &outage.disks[2].1, &outage.disks[1].1].map(MemFs::kill_clone);
    let answers = disks.into_iter().map(|disk| outage.answers_with(disk)).collect::<Result<Vec<_>, _>>()?;
    let is_reported = outage.lab.0.world.ended().iter().any(|why| why.contains("an older copy"));
    if answers == [false, false, true] && is_reported {
        Ok(())
    } else {
        Err(format!("answers: {answers:?}, told: {is_reported}"))
    }
}

/// A refusal outlives the process. An operator who has nothing but copies of different ages can lift it.
pub fn a_refused_disk_stays_refused_until_all_are_trusted() -> Outcome {
    let mut outage = Outage::new();
    outage.answers_with(outage.older.kill_clone())?;
    let (world, refused) = (&mut outage.lab.0.world, outage.disks[1].0);
    if world.try_start(refused).is_ok() {
        return Err("it starts again".to_owned());
    }
    for store in 1..=3 {
        let disk = world.copy_disk(store);
        let options =
            Options { background_threads: false, wal_segment_bytes: 256 << 10, ..Options::new("db") };
        let db: Db<MemFs> = Db::open_on(disk.clone(), options).map_err(|error| error.to_string())?;
        trust_disks(&db).map_err(|error| error.to_string())?;
        world.replace_disk(store, disk.kill_clone());
    }
    // These two are a majority only together.
    [outage.disks[0].0, refused].into_iter().for_each(|store| world.start(store));
    if outage.lab.finds_kept()? { Ok(()) } else { Err("the cluster does not answer".to_owned()) }
}

/// Of five, the candidate knows nothing of what an older disk has lost, and the one who knows cannot reach
/// that store.
pub fn an_older_disk_votes_only_before_witnesses() -> Outcome {
    let mut lab = Lab::with(WorldOptions { stores: 5, ..WorldOptions::default() });
    let (old, candidate, witness) = (3, 4, 5);
    lab.0.run(100);
    let disks = [old, candidate].map(|store| lab.0.world.copy_disk(store));
    lab.0.world.kill(candidate);
    lab.0.run(6_000);
    lab.0.world.kill(witness);
    lab.write("kept");
    [1, 2].into_iter().for_each(|store| lab.0.world.kill(store));
    [old, candidate].into_iter().zip(disks).for_each(|(store, disk)| lab.0.world.replace_disk(store, disk));
    lab.0.world.cut(witness, old);
    [old, candidate, witness].into_iter().for_each(|store| lab.0.world.start(store));
    lab.0.run(5_000);
    let mut groups = lab.0.world.running().flat_map(|store| store.groups());
    if groups.any(|group| group.leader_term().is_some()) {
        Err("a leader was elected without the write".to_owned())
    } else {
        Ok(())
    }
}

/// Two disks are rolled back in place and accept each other. Their only witness restarts at an address they
/// never knew.
pub fn a_witness_that_has_moved_stops_two_older_disks() -> Outcome {
    let mut lab = Lab::new();
    let (old, witness) = ([1, 2], 3);
    let disks = old.map(|store| lab.0.world.copy_disk(store));
    lab.0.run(8_000);
    lab.write("kept");
    lab.0.world.kill(witness);
    lab.0.world.move_store(witness);
    old.into_iter().zip(disks).for_each(|(store, disk)| lab.0.world.replace_disk(store, disk));
    (1..=3).for_each(|store| lab.0.world.start(store));
    lab.0.run(10_000);
    let world = &lab.0.world;
    let running: Vec<u64> = (1..=3).filter(|store| world.store(*store).is_some()).collect();
    if running == [witness] && world.ended().iter().all(|why| why.contains("an older copy")) {
        Ok(())
    } else {
        Err(format!("running: {running:?}, ended: {:?}", world.ended()))
    }
}

fn files(disk: &MemFs, dir: &str) -> Vec<String> {
    let entries = disk.list(dir).expect("a directory").into_iter();
    entries
        .flat_map(|entry| {
            let path = format!("{dir}/{}", entry.name);
            if entry.is_dir { files(disk, &path) } else { vec![path] }
        })
        .collect()
}

fn overwrite(disk: &MemFs, path: &str, bytes: &[u8]) {
    let file = disk.open(path, OpenMode::ReadWrite).expect("a file");
    file.set_len(0).and_then(|()| file.write_at(bytes, 0)).expect("room");
}

/// The log is whole, but the tables that hold the replicas are forgotten.
pub fn a_store_with_a_truncated_manifest_does_not_count_for_a_quorum() -> Outcome {
    // No compactions: a manifest that names deleted tables is refused for that alone.
    let mut world = World::new(WorldOptions { seed: 3, ..WorldOptions::default() });
    (1..=3).for_each(|store| world.set_disk(store, Disk::Stalled));
    let mut lab = Lab(Clients::new(world));
    lab.0.run(9000);
    lab.write("0");
    let mut outage = Outage::of(lab);
    let path =
        files(&outage.disks[1].1, "db").into_iter().find(|path| path.contains("MANIFEST")).expect("one");
    let bytes = outage.disks[1].1.contents(&path).expect("a file");
    // Steps that are smaller than its records.
    for thirtieths in 1..30 {
        let disk = outage.disks[1].1.kill_clone();
        overwrite(&disk, &path, &bytes[..bytes.len() * thirtieths / 30]);
        outage.answers_with(disk)?;
    }
    Ok(())
}

/// Each file in turn is missing, cut, zeroed from some byte on, rotten, or yesterday's.
pub fn a_damaged_disk_gives_no_wrong_answer() -> Outcome {
    let (mut outage, mut rng, mut refused) = (Outage::new(), Rng::new(1), 0);
    for path in files(&outage.disks[1].1, "db") {
        // What is lost reaches back to before the third store failed: nobody who is there can know of a
        // younger loss.
        let older = outage.older.contents(&path).unwrap_or_default();
        let Some(used) = older.iter().rposition(|byte| *byte != 0) else { continue };
        for damage in ["missing", "cut", "zeroed", "rotten", "older"] {
            let (disk, at) = (outage.disks[1].1.kill_clone(), rng.below(used as u64) as usize);
            let mut bytes = disk.contents(&path).expect("a file");
            match damage {
                "cut" => bytes.truncate(at),
                "zeroed" => bytes[at..].fill(0),
                "rotten" => bytes[at] ^= 0x10,
                _ => bytes.clone_from(&older),
            }
            overwrite(&disk, &path, &bytes);
            if damage == "missing" {
                disk.unlink(&path).expect("a file");
            }
            refused += u32::from(
                !outage.answers_with(disk).map_err(|what| format!("{path} {damage} at {at}: {what}"))?,
            );
        }
    }
    if refused >= 10 { Ok(()) } else { Err(format!("only {refused} damages were noticed")) }
}
