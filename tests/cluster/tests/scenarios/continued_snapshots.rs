//! A snapshot file that several transfers have written installs the state of the last one.

use std::sync::{Arc, Mutex};

use nokv_client::delete;
use nokv_db::{CfId, Db, Error, Options, Vfs};
use nokv_proto::v1::{Peer, PeerState, SnapshotProgress};
use nokv_raftstore::rows::FAMILY_NAME;
use nokv_raftstore::snapshot::{self, Export, Install, Partial, Receive};
use nokv_sim::Rng;
use nokv_testkit::sampled;
use nokv_vfs_mem::{CrashImage, CrashMode};

use super::tap::same;
use super::*;

const PEER: u64 = 99;
const KEYS: u64 = 3000;
const VALUE_BYTES: usize = 2000;
/// A transfer that is cut sends this much of its rows, which is enough to record a progress.
const CUT_BYTES: u64 = 3 << 19;

type Exported = Export<MemFs, nokv_db::BuiltinIndex>;
type Row = (u32, Vec<u8>, u64, u8, Vec<u8>);

fn key(number: u64) -> Bytes {
    format!("\x01a{number:05}").into()
}

fn value(rng: &mut Rng) -> Vec<u8> {
    (0..VALUE_BYTES / 8).flat_map(|_| rng.next().to_le_bytes()).collect()
}

fn open(fs: MemFs) -> Db<MemFs> {
    let options = Options { mem_table_bytes: 1 << 20, background_threads: false, ..Options::new("db") };
    let db = Db::open_on(fs, options).expect("a database");
    if db.cf(FAMILY_NAME).is_none() {
        db.create_cf(FAMILY_NAME).expect("the family of replicas");
    }
    snapshot::sweep(&db).expect("a sweep");
    db
}

fn rows(db: &Db<MemFs>) -> Vec<Row> {
    let snapshot = db.snapshot().expect("a snapshot");
    let of_family = |family: CfId| {
        let versions = db.versions(&snapshot, family, &[1], None).expect("a scan");
        versions.map(move |row| {
            let row = row.expect("a row");
            (family.0, row.key, row.version.0, row.meta, row.value.into_vec())
        })
    };
    [CfId::DEFAULT, CfId::LOCK, CfId::WRITE].into_iter().flat_map(of_family).collect()
}

/// Sends an export as `file`. With `is_cut`, it stops early, unless little is left. Returns the bytes that it
/// has kept of a partial file, and whether the file is complete.
fn transfer(export: &Exported, to: &Db<MemFs>, file: u64, is_cut: bool) -> (u64, bool) {
    let progress = Partial::of_region(to, DATA).map(|(_, progress)| progress);
    let from = progress.filter(|progress| export.can_continue(progress).expect("an applied index"));
    let mut receive = match &from {
        Some(from) => Receive::resume(to, PEER, file, from),
        None => Receive::new(to, PEER, file),
    }
    .expect("a file");

    let kept = receive.bytes();
    let sent = export.frames(from.as_ref(), |frame, progress| {
        if is_cut && receive.bytes() > kept + CUT_BYTES {
            return Err(Error::Closed);
        }
        receive.piece(receive.bytes(), &frame)?;
        progress.map_or(Ok(()), |progress| receive.save_progress(&SnapshotProgress { file, ..progress }))
    });
    match sent {
        Ok(()) => receive.finish().expect("a complete file"),
        Err(error) => assert_eq!(error, Error::Closed),
    }
    (kept, snapshot::is_here(to, PEER, file))
}

fn installs(export: &Exported, to: &Db<MemFs>, file: u64, expected: &[Row]) -> Outcome {
    let old = PeerState { peer: Some(Peer { id: PEER, store: 9 }), ..PeerState::default() };
    let (_, applied) =
        Install::new(to.clone(), old, file, Default::default()).run().expect("an installation");
    same("the applied index", Some(applied.index), export.head().applied.map(|applied| applied.index))?;
    same("the rows are those of the last export", rows(to) == expected, true)?;
    same("files left", to.engine().fs().list("db/snapshots").expect("a list").len(), 0)
}

impl Lab {
    /// A region of 6 MB whose log is retained, because one member is down. Also returns the other two.
    fn for_transfers(rng: &mut Rng) -> Result<(Self, Vec<u64>), String> {
        let mut lab = Self::with(WorldOptions { history_ms: 2000, ..WorldOptions::default() });
        lab.0.world.retain_logs(16 << 10);
        for first in (0..KEYS).step_by(50) {
            let puts = (first..first + 50).map(|number| put(key(number), value(rng))).collect();
            lab.client(async |cluster| cluster.write(puts).await)?;
        }
        let away = lab.follower([CONTROL, DATA]);
        lab.0.world.kill(away);
        Ok((lab, (1..=3).filter(|store| *store != away).collect()))
    }

    /// Overwrites, deletes and locks random keys, and lets garbage collection remove old versions.
    fn change_keys(&mut self, rng: &mut Rng) -> Outcome {
        for _ in 0..40 {
            let key = key(rng.below(KEYS));
            let mutation = if rng.chance(500) { delete(key) } else { put(key, value(rng)) };
            self.client(async |cluster| cluster.write(vec![mutation]).await)?;
        }
        let start = self.times(1);
        let leader = self.leader(DATA);
        let primary = Bytes::from(format!("\x01a{:05}-locked", rng.below(KEYS)));
        let mutations = vec![put(primary.clone(), "")];
        self.ask(leader, DATA, Command::Prewrite(Prewrite { start, primary, mutations, ttl_ms: 6000 }));
        self.0.run(1000 + rng.below(8000));
        Ok(())
    }

    fn export(&self, store: u64) -> (Exported, Vec<Row>) {
        let store = self.0.world.store(store).expect("it runs");
        (store.export(DATA).expect("an export").expect("a replica"), rows(store.db()))
    }
}

pub fn a_snapshot_continues_from_any_store_after_restarts_of_both_sides() -> Outcome {
    for seed in 1..=sampled(1, 5) {
        let mut rng = Rng::new(seed);
        let (mut lab, senders) = Lab::for_transfers(&mut rng)?;
        let mut receiver = open(MemFs::new());
        let mut kept_before = None;
        for file in 1.. {
            let sender = senders[file as usize % 2];
            let (export, expected) = lab.export(sender);
            let (kept, is_complete) = transfer(&export, &receiver, file, true);
            same("each transfer keeps more", Some(kept) > kept_before, true)?;
            kept_before = Some(kept);
            if is_complete {
                same("it took several transfers", file >= 4, true)?;
                installs(&export, &receiver, file, &expected)?;
                break;
            }

            drop(export);
            receiver = open(receiver.engine().fs().crash_clone(seed, CrashMode::Posix, CrashImage::All));
            lab.change_keys(&mut rng)?;
            lab.0.world.power_cut(sender);
            lab.0.world.start(sender);
            lab.change_keys(&mut rng)?;
        }
    }
    Ok(())
}

pub fn a_power_failure_at_any_call_of_a_transfer_leaves_a_file_that_continues_or_starts_over() -> Outcome {
    let mut rng = Rng::new(1);
    let (mut lab, senders) = Lab::for_transfers(&mut rng)?;
    let receiver = open(MemFs::new());
    transfer(&lab.export(senders[0]).0, &receiver, 1, true);
    lab.change_keys(&mut rng)?;

    let fs = receiver.engine().fs().clone();
    let images = Arc::new(Mutex::new(Vec::new()));
    let taken = images.clone();
    let hooked = fs.clone();
    fs.sync_dir("db").and_then(|()| fs.sync_dir("db/snapshots")).expect("durable names");
    fs.set_call_hook(Box::new(move |seed, _, _| {
        let kept = [CrashImage::None, CrashImage::Random, CrashImage::All];
        taken
            .lock()
            .expect("no panic")
            .extend(kept.map(|kept| hooked.crash_clone(seed, CrashMode::Posix, kept)));
    }));
    transfer(&lab.export(senders[1]).0, &receiver, 2, true);
    fs.clear_call_hook();
    lab.change_keys(&mut rng)?;

    let (export, expected) = lab.export(senders[0]);
    let mut continued = 0;
    for image in images.lock().expect("no panic").drain(..).rev().step_by(sampled(11, 1)) {
        let receiver = open(image);
        continued += u32::from(transfer(&export, &receiver, 3, false).0 > 0);
        installs(&export, &receiver, 3, &expected)?;
    }
    same("some files were continued", continued > 0, true)
}

pub fn a_snapshot_starts_over_after_a_split_or_without_the_log() -> Outcome {
    for splits in [false, true] {
        let mut rng = Rng::new(1);
        let (mut lab, senders) = Lab::for_transfers(&mut rng)?;
        let receiver = open(MemFs::new());
        transfer(&lab.export(senders[0]).0, &receiver, 1, true);
        lab.change_keys(&mut rng)?;

        // Once the third member is back, the others discard their logs.
        if splits {
            lab.client(async |cluster| cluster.split_at(key(KEYS - 1)).await)?;
        } else {
            lab.0.world.start(6 - senders[0] - senders[1]);
            lab.0.run(10_000);
            lab.change_keys(&mut rng)?;
        }
        lab.0.run(1000);
        let (export, mut expected) = lab.export(senders[1]);
        expected.retain(|(_, name, ..)| !splits || *name < key(KEYS - 1));
        same("the bytes that were kept", transfer(&export, &receiver, 2, false).0, 0)?;
        installs(&export, &receiver, 2, &expected)?;
    }
    Ok(())
}

/// The leader has forgotten its commit index in a power failure, and cannot commit without the receiver.
pub fn a_snapshot_starts_over_if_its_leader_stays_behind_the_partial_file() -> Outcome {
    let mut rng = Rng::new(1);
    let (mut lab, senders) = Lab::for_transfers(&mut rng)?;
    let leader = lab.leader(DATA);
    lab.write("1");
    let receiver = open(MemFs::new());
    transfer(&lab.export(leader).0, &receiver, 1, true);
    let (_, progress) = Partial::of_region(&receiver, DATA).ok_or("no partial file")?;

    senders.iter().for_each(|store| lab.0.world.power_cut(*store));
    lab.0.world.start(leader);
    lab.0.world.start(6 - senders[0] - senders[1]);
    lab.until("it leads", |lab| lab.group(leader, DATA).is_some_and(|group| group.leader_term().is_some()))?;
    lab.0.world.set_disk(6 - senders[0] - senders[1], Disk::Slow(3500));
    same("it waits at first", lab.export(leader).0.can_continue(&progress).is_err(), true)?;
    lab.0.run(2500);
    same("it continues the file", lab.export(leader).0.can_continue(&progress), Ok(false))
}
