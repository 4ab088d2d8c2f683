//! Followers catch up from the Raft log on disk, within the limits of its retention.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use nokv_db::core::vfs::{OpenMode, Vfs, VfsFile};
use nokv_proto::v1::ReplicaStatus;
use nokv_sim::Rng;
use nokv_testkit::sampled;
use nokv_vfs_mem::{CrashImage, CrashMode};

use super::*;

const MIB: usize = 1 << 20;
/// The bytes of values in one write.
const WRITE_BYTES: usize = 32 << 10;
const CACHE_BYTES: usize = 16 << 10;
/// Time for two cleanups of the log.
const CLEANUP_MS: u64 = 7_000;

fn at_most(what: &str, found: usize, limit: usize) -> Outcome {
    if found <= limit { Ok(()) } else { Err(format!("{what}: {found}, above {limit}")) }
}

impl Lab {
    /// A region of 2 MiB, in stores with a small log cache.
    fn retaining(options: WorldOptions) -> Result<Self, String> {
        let mut lab = Self::with(WorldOptions { mem_table_bytes: 256 << 10, ..options });
        lab.0.world.retain_logs(CACHE_BYTES);
        lab.fill(2 * MIB, 0)?;
        lab.0.run(CLEANUP_MS);
        Ok(lab)
    }

    /// Also returns a store that is down, and has missed 2 MiB.
    fn after_outage() -> Result<(Self, u64), String> {
        let mut lab = Self::retaining(WorldOptions::default())?;
        let away = lab.follower([CONTROL, DATA]);
        lab.0.world.kill(away);
        lab.fill(2 * MIB, 0)?;
        lab.0.run(CLEANUP_MS);
        Ok((lab, away))
    }

    /// Writes `bytes` of incompressible values to new keys.
    fn fill(&mut self, bytes: usize, pause_ms: u64) -> Outcome {
        for _ in 0..bytes / WRITE_BYTES {
            let time = self.0.world.time();
            let mut rng = Rng::new(time);
            let value: Vec<u8> = (0..WRITE_BYTES / 8).flat_map(|_| rng.next().to_le_bytes()).collect();
            let pieces = value.chunks(2048).enumerate();
            let puts =
                pieces.map(|(at, piece)| put(format!("\x01a{time:09}-{at}"), piece.to_vec())).collect();
            self.client(async |cluster| cluster.write(puts).await)?;
            self.0.run(pause_ms);
        }
        Ok(())
    }

    /// The size of the largest log of any running store.
    fn wal_bytes(&self) -> usize {
        let bytes = |store: &Store<MemFs>| store.db().wal().segments().iter().map(|s| s.bytes as usize).sum();
        self.0.world.running().map(bytes).max().unwrap_or(0)
    }

    fn disk(&self, store: u64) -> Result<MemFs, String> {
        Ok(self.0.world.store(store).ok_or("no store")?.db().engine().fs().clone())
    }

    fn leader_status(&mut self) -> Result<ReplicaStatus, String> {
        let leader = self.leader(DATA);
        let request = self.request(leader, 0, Command::Status(Default::default()));
        let call = self.0.world.call(leader, Request { with_details: true, ..request });
        match self.0.world.wait(call, 300) {
            Some(Answer::StatusAnswer(mut status)) => status.replicas.pop().ok_or("no replica".to_owned()),
            other => Err(format!("the status is {other:?}")),
        }
    }

    /// Starts `away`, which must need no snapshot, and at most 1.1 times the bytes that it missed.
    fn returns_by_log(
        &mut self,
        away: u64,
        meanwhile: impl FnOnce(&mut Self) -> Result<usize, String>,
    ) -> Outcome {
        let (snapshots, before) = (self.0.world.counts().snapshots, self.0.world.data_bytes_to(away));
        self.0.world.start(away);
        let missed = 2 * MIB + meanwhile(self)?;
        self.ends_with("0")?;
        at_most("snapshots", (self.0.world.counts().snapshots - snapshots) as usize, 0)?;
        at_most("received bytes", self.0.world.data_bytes_to(away) - before, missed * 11 / 10)
    }

    fn returns_by_snapshot(&mut self, away: u64) -> Outcome {
        let before = self.0.world.counts().snapshots;
        self.0.world.start(away);
        self.ends_with("0")?;
        let count = self.0.world.counts().snapshots - before;
        if count == 1 { Ok(()) } else { Err(format!("{count} snapshots, not one")) }
    }
}

pub fn a_restarted_store_receives_only_what_it_missed() -> Outcome {
    let (mut lab, away) = Lab::after_outage()?;
    let missing = lab.leader_status()?.missing_log_bytes.iter().sum::<u64>() as usize;
    at_most("error of the reported lag", missing.abs_diff(2 * MIB), MIB / 3)?;
    lab.returns_by_log(away, |lab| lab.fill(MIB, 10).map(|()| MIB))?;
    lab.0.run(CLEANUP_MS);
    at_most("log bytes afterwards", lab.wal_bytes(), MIB)
}

pub fn a_store_with_a_slow_disk_receives_no_entry_twice() -> Outcome {
    let (mut lab, away) = Lab::after_outage()?;
    lab.returns_by_log(away, |lab| {
        lab.0.world.set_disk(away, Disk::Slow(250));
        lab.0.run(3_000);
        lab.0.world.set_disk(away, Disk::Well);
        Ok(0)
    })
}

pub fn a_new_leader_serves_the_log_that_it_retained_as_a_follower() -> Outcome {
    let (mut lab, away) = Lab::after_outage()?;
    let old = lab.leader(DATA);
    lab.0.world.kill(old);
    lab.returns_by_log(away, |lab| {
        lab.next_leader(DATA, old);
        lab.0.world.start(old);
        Ok(0)
    })
}

pub fn a_restarted_leader_serves_its_log_without_loading_it() -> Outcome {
    let (mut lab, away) = Lab::after_outage()?;
    for id in (1..=3).filter(|id| *id != away) {
        lab.0.world.power_cut(id);
        // With a large cache, nothing that was loaded is evicted.
        lab.0.world.retain_logs(64 * MIB);
        lab.0.world.start(id);
        at_most("loaded bytes", lab.group(id, DATA).ok_or("no replica")?.raft().log_bytes(), MIB / 2)?;
    }
    lab.0.run(CLEANUP_MS);
    lab.returns_by_log(away, |_| Ok(0))
}

pub fn an_empty_store_receives_the_data_once() -> Outcome {
    copy_to_an_empty_store(Disk::Well)
}

pub fn a_leader_that_is_short_of_space_sends_the_data_once() -> Outcome {
    copy_to_an_empty_store(Disk::Free(300))
}

/// More than the region's size is written during the transfer.
fn copy_to_an_empty_store(leader_disk: Disk) -> Outcome {
    let mut lab =
        Lab::retaining(WorldOptions { stores: 4, founders: 3, replicas: 3, ..WorldOptions::default() })?;
    let to = (1..=4).find(|id| lab.group(*id, DATA).is_none()).ok_or("no empty store")?;
    let leader = lab.leader(DATA);
    let from = (1..=4).find(|id| ![to, leader].contains(id)).ok_or("no follower")?;
    let before = lab.0.world.data_bytes_to(to);
    lab.0.world.set_disk(leader, leader_disk);
    lab.0.world.delay_snapshots(CLEANUP_MS);
    let cluster = lab.0.client(ClusterOptions { deadline_ms: 20_000, ..ClusterOptions::default() });
    let moved = lab.start(async move { cluster.move_replica(DATA, from, to).await });
    lab.fill(3 * MIB, 50)?;
    if lab.leader_status()?.snapshot_peers.len() != 1 {
        return Err("the status shows no snapshot".to_owned());
    }
    lab.join(&moved)?.map_err(|error| error.to_string())?;
    at_most("received bytes", lab.0.world.data_bytes_to(to) - before, 5 * MIB * 11 / 10)?;
    lab.ends_with("0")
}

pub fn a_log_larger_than_its_region_is_released() -> Outcome {
    let mut lab = Lab::with(WorldOptions { mem_table_bytes: 256 << 10, ..WorldOptions::default() });
    lab.0.world.retain_logs(CACHE_BYTES);
    let away = lab.follower([CONTROL, DATA]);
    lab.0.world.kill(away);
    // 4 MiB of log, which leave no data.
    let leader = lab.leader(DATA);
    for _ in 0..4 * MIB / WRITE_BYTES {
        let (start, mutations) = (lab.times(1), vec![put(KEY, vec![0; WRITE_BYTES])]);
        lab.ask(leader, DATA, Command::Prewrite(Prewrite { start, primary: KEY, mutations, ttl_ms: 60_000 }));
        lab.ask(leader, DATA, Command::Rollback(Rollback { start, primary: KEY, keys: vec![KEY] }));
    }
    lab.0.run(CLEANUP_MS);
    at_most("log bytes", lab.wal_bytes(), 2 * MIB)?;
    lab.returns_by_snapshot(away)
}

/// A short disk waits for the next cleanup; a full one does not.
pub fn disk_pressure_releases_the_retained_log() -> Outcome {
    for (percent, ms) in [(300, CLEANUP_MS), (90, 300)] {
        let (mut lab, away) = Lab::after_outage()?;
        (1..=3).for_each(|id| lab.0.world.set_disk(id, Disk::Free(percent)));
        lab.0.run(ms);
        at_most("log bytes", lab.wal_bytes(), MIB)?;
        (1..=3).for_each(|id| lab.0.world.set_disk(id, Disk::Well));
        lab.returns_by_snapshot(away)?;
    }
    Ok(())
}

/// Like [`Lab::after_outage`], with damage in the first half of the missed log.
fn with_damaged_logs() -> Result<(Lab, u64), String> {
    let (lab, away) = Lab::after_outage()?;
    for id in (1..=3).filter(|id| *id != away) {
        let disk = lab.disk(id)?;
        let mut names: Vec<_> =
            disk.list("db/wal").expect("a log").into_iter().map(|file| file.name).collect();
        names.retain(|name| name.ends_with(".wal"));
        names.sort();
        let path = format!("db/wal/{}", names[3]);
        disk.open(&path, OpenMode::ReadWrite)
            .expect("a segment")
            .write_at(&[0xff; 64], 100_000)
            .expect("damage");
    }
    Ok((lab, away))
}

pub fn a_failed_log_read_falls_back_to_a_snapshot() -> Outcome {
    let (mut lab, away) = with_damaged_logs()?;
    lab.returns_by_snapshot(away)
}

pub fn a_failed_log_read_keeps_the_later_entries() -> Outcome {
    let (mut lab, away) = with_damaged_logs()?;
    let leader = lab.leader(DATA);
    lab.0.world.delay_snapshots(CLEANUP_MS);
    lab.0.world.start(away);
    lab.0.run(2_000);
    if lab.leader_status()?.snapshot_peers.len() != 1 {
        return Err("the status shows no snapshot".to_owned());
    }
    let raft = lab.group(leader, DATA).ok_or("no replica")?.raft();
    at_most("first index", raft.first_index() as usize, raft.last_index() as usize - MIB / 2 / WRITE_BYTES)
}

/// The power fails at each of the first disk operations of a release: in the manifest edit, and between
/// deletions.
pub fn a_crash_while_the_retained_log_is_released_loses_nothing() -> Outcome {
    for step in (0..8).step_by(sampled(4, 1)) {
        let (mut lab, away) = Lab::after_outage()?;
        let leader = lab.leader(DATA);
        let (disk, image, calls) = (lab.disk(leader)?, Arc::new(OnceLock::new()), AtomicU64::new(0));
        let taken = image.clone();
        lab.disk(leader)?.set_call_hook(Box::new(move |_, _, path| {
            let has_begun = path.contains("MANIFEST") || calls.load(Ordering::Relaxed) > 0;
            if has_begun && calls.fetch_add(1, Ordering::Relaxed) == step {
                taken.get_or_init(|| disk.crash_clone(step, CrashMode::Posix, CrashImage::Random));
            }
        }));
        lab.0.world.set_disk(leader, Disk::Free(90));
        lab.until("the log is released", |_| image.get().is_some())?;
        lab.0.world.replace_disk(leader, image.get().ok_or("no image")?.clone());
        // Only the crashed store can lead.
        lab.0.world.kill(6 - leader - away);
        [leader, away].into_iter().for_each(|id| lab.0.world.start(id));
        lab.write("1");
        lab.0.world.start(6 - leader - away);
        lab.ends_with("1")?;
    }
    Ok(())
}

/// A leader logs entries that never commit, overwrites them as a follower, and then serves those indexes from
/// its disk.
pub fn an_overwritten_entry_is_never_served() -> Outcome {
    [false, true].into_iter().try_for_each(serve_overwritten_indexes)
}

fn serve_overwritten_indexes(restarts: bool) -> Outcome {
    let mut lab = Lab::new();
    lab.0.world.retain_logs(0);
    let (old, start) = (lab.leader(DATA), lab.times(8));
    lab.cut_off(old);
    for start in start..start + 8 {
        lab.call(old, DATA, write_of(start, "never", true));
        lab.0.run(10);
    }
    let new = lab.next_leader(DATA, old);
    let away = 6 - old - new;
    lab.0.world.kill(away);
    lab.0.world.heal();
    lab.fill(10 * WRITE_BYTES, 0)?;
    lab.0.run(500);
    lab.0.world.kill(new);
    if restarts {
        lab.0.world.store(old).ok_or("no store")?.db().flush().map_err(|error| error.to_string())?;
        lab.0.world.power_cut(old);
        lab.0.world.start(old);
    }
    let snapshots = lab.0.world.counts().snapshots;
    let last = lab.group(old, DATA).ok_or("no replica")?.raft().last_index();
    lab.0.world.start(away);
    lab.until("the follower has caught up", |lab| {
        lab.group(away, DATA).is_some_and(|group| group.applied_position().index >= last)
    })?;
    lab.0.world.start(new);
    lab.ends_with("0")?;
    at_most("snapshots", (lab.0.world.counts().snapshots - snapshots) as usize, 0)
}
