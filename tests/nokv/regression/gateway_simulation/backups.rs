//! Takes backups during a simulation run. Afterwards, each is restored into a new cluster and its contents
//! are checked.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv::cluster::backup::{BackupError, Backups};
use nokv_client::space::FIRST_KEY;
use nokv_client::space::front::{EXPIRIES, SCORES};
use nokv_client::{
    BlockingNet, Bytes, ClockOffset, Cluster, Net, NextStep, Result, Span, Value, delete, put,
};
use nokv_proto::attached;
use nokv_redis_cluster::rows::field_expiry;
use nokv_sim::{SimNet, WorldOptions};
use nokv_vfs_mem::MemFs;
use parking_lot::Mutex;

use super::process::{IMMORTAL, Process};
use super::workload::{GROUPS, WorkloadState, key, name};
use super::{HealthyCluster, Verdict, ensure};

/// Without versions: a restore gives new ones.
pub type Rows = BTreeMap<Bytes, Value>;

/// All rows at a timestamp; 0 is now.
pub async fn rows(cluster: &Cluster<SimNet>, mut at: u64) -> Result<Rows> {
    let (mut rest, mut rows) =
        (Some(Span { start: FIRST_KEY, with_expired: true, ..Span::default() }), Rows::new());
    while let Some(span) = rest {
        let page = cluster.scan(at, &span, 0).await?;
        rows.extend(
            page.pairs
                .into_iter()
                .map(|pair| (pair.key, Value { version: 0, ..pair.value.unwrap_or_default() })),
        );
        (at, rest) = (page.at, page.rest);
    }
    Ok(rows)
}

/// The rows as a restore into a new cluster writes them: expiries keep their wall time, also those inside
/// keys.
fn at_wall_time(rows: Rows, offset: ClockOffset) -> Rows {
    let shift = |(key, value): (Bytes, Value)| {
        let (key, value) = fields_at_wall_time(&key, &value, offset).unwrap_or((key, value));
        let time_at = match attached::expiry(&key) {
            Some(_) => Some(key.len() - 8),
            // The time follows the number of the key space.
            None => EXPIRIES.strip(&key).map(|row| key.len() - row.len() + 1),
        };
        let mut key = key.to_vec();
        if let Some(time) = time_at.and_then(|at| key.get_mut(at..)?.first_chunk_mut()) {
            *time = offset.to_wall(u64::from_be_bytes(*time)).to_be_bytes();
        }
        (key.into(), Value { expires_at: offset.to_wall(value.expires_at), ..value })
    };
    rows.into_iter().map(shift).collect()
}

/// The same for a row that holds expiries of hash fields.
fn fields_at_wall_time(key: &Bytes, value: &Value, offset: ClockOffset) -> Option<(Bytes, Value)> {
    let to_wall = |time| offset.to_wall(time);
    let replace_end =
        |bytes: &[u8], old: &[u8], new: &[u8]| [&bytes[..bytes.len() - old.len()], new].concat().into();
    let colocated = attached::split(key).and_then(|(_, row)| row.strip_prefix(&[attached::SCORE]));
    let (key, bytes) = match colocated.or_else(|| SCORES.strip(key)) {
        Some(row) => {
            let (new, bytes) = field_expiry::shift_row(row, &value.value, to_wall)?;
            (replace_end(key, row, &new), bytes.into())
        }
        None => {
            let (kind, head) = attached::without_home(key, value.meta as u8, &value.value)?;
            (key.clone(), replace_end(&value.value, head, &field_expiry::shift_head(kind, head, to_wall)?))
        }
    };
    Some((key, Value { value: bytes, ..value.clone() }))
}

/// The writes of one key; `None` deletes it.
#[derive(Debug, Default)]
struct Writes {
    by_commit: BTreeMap<u64, Option<Bytes>>,
    unknown: Vec<Option<Bytes>>,
}

/// The backups, and what they must hold.
pub struct Archive {
    backups: Backups<MemFs>,
    /// The timestamp and the wall time of each finished backup, and a scan at it unless the history ended
    /// first.
    taken: Mutex<Vec<(u64, u64, Option<Rows>)>>,
    ledger: Mutex<BTreeMap<Bytes, Writes>>,
}

impl Archive {
    pub fn new() -> Self {
        Self {
            backups: Backups::on(MemFs::new(), "backups"),
            taken: Mutex::default(),
            ledger: Mutex::default(),
        }
    }

    pub fn check(&self, seed: u64) -> Verdict {
        for (number, (at, wall_ms, snapshot)) in (1..).zip(&*self.taken.lock()) {
            let restored = self.restore(seed, number)?;
            if let Some(snapshot) = snapshot {
                let mut pairs = snapshot
                    .keys()
                    .chain(restored.keys())
                    .map(|key| (key, snapshot.get(key), restored.get(key)));
                // The scan came later. No hold keeps what had expired before its timestamp.
                let had_expired = |row: &Value| (1..=*wall_ms).contains(&row.expires_at);
                let other =
                    pairs.find(|(_, was, is)| was != is && !(was.is_none() && is.is_some_and(had_expired)));
                ensure(other.is_none(), "a backup differs from its snapshot", (number, other))?;
            }
            for (key, writes) in &*self.ledger.lock() {
                let found = restored.get(key).map(|row| row.value.clone());
                let last = writes.by_commit.range(..=at).next_back().and_then(|(_, value)| value.clone());
                let holds = found == last || writes.unknown.contains(&found);
                ensure(
                    holds,
                    "a backup differs from the acknowledged writes",
                    (number, at, key, found, writes),
                )?;
            }
            let accounts = (0..GROUPS).filter_map(|account| restored.get(&key(&name("account", account))));
            let accounts: Vec<i64> =
                accounts.map(|row| String::from_utf8_lossy(&row.value).parse().expect("a sum")).collect();
            ensure(
                accounts.iter().sum::<i64>() == 0,
                "the accounts of a backup do not add up",
                (number, accounts),
            )?;
        }
        Ok(())
    }

    fn restore(&self, seed: u64, number: u64) -> Verdict<Rows> {
        let backups = self.backups.clone();
        let options =
            WorldOptions { seed, stores: 1, cuts: vec![key("r3").into()], ..WorldOptions::default() };
        let restored = HealthyCluster::run(options, move |calm| async move {
            calm.process(move |client| backups.restore(&client, Some(number), &mut |_| {})).await?;
            Ok(rows(&calm.cluster, 0).await?)
        });
        restored.map_err(|error: BackupError| ("a backup cannot be restored", format!("{number}: {error}")))
    }
}

impl WorkloadState {
    /// Writes plain keys. Unlike a Redis client, it learns their commit timestamps.
    pub async fn write_ledger(&self) {
        while self.rest(300).await {
            let first = self.below(4 * GROUPS);
            let keys = [first, first + 1 + self.below(GROUPS)].map(|number| key(&self.name("plain", number)));
            let value = (self.below(3) > 0).then(|| Bytes::from(self.context.tick().to_string()));
            let mutations = keys.clone().map(|key| match value.clone() {
                Some(value) => put(key, value),
                None => delete(key),
            });
            let result = self.cluster.write(mutations.into()).await;
            let mut ledger = self.archive.ledger.lock();
            for key in keys {
                let writes = ledger.entry(key).or_default();
                match &result {
                    Ok(commit) => drop(writes.by_commit.insert(*commit, value.clone())),
                    Err(error) if error.next_step() == NextStep::Look => writes.unknown.push(value.clone()),
                    Err(_) => {}
                }
            }
        }
    }

    /// Takes backups until fault injection has ended, and one after it. The second is an incremental one.
    pub async fn back_up(self: &Arc<Self>) {
        loop {
            // Each backup is restored later, so a long run spaces them out.
            let taken = self.archive.taken.lock().len() as u64 * u64::from(!self.context.is_over());
            let rages = self.rest(1_500 + 1_500 * taken).await;
            if self.take_backup().await.is_some() && !rages && self.archive.taken.lock().len() >= 2 {
                return;
            }
        }
    }

    async fn take_backup(self: &Arc<Self>) -> Option<()> {
        let (context, scene, is_full) =
            (&self.context, self.clone(), self.archive.taken.lock().len() % 4 == 3);
        let requests = if self.below(6) == 0 && !context.is_over() { 1 + self.below(20) } else { IMMORTAL };
        context.set_backing_up(true);
        let result = Process::run(&context.net, &context.addresses, requests, move |client| {
            // A slow disk gives faults and garbage collection time to fall between two pages.
            let pause_ms = [10, 400, 1_500][scene.below(3) as usize];
            let progress = &mut |keys: u64| {
                if keys.is_power_of_two() && !scene.context.is_over() {
                    client.cluster().net().block_on(scene.rest(pause_ms));
                }
            };
            let backups = &scene.archive.backups;
            if is_full { backups.take_full(&client, progress) } else { backups.take(&client, progress) }
        })
        .await;
        context.set_backing_up(false);
        match &result {
            None => context.count("fault: backups that were killed", 1),
            Some(Ok(backup)) if backup.since.is_some() => context.count("backups: incremental", 1),
            Some(Ok(_)) => context.count("backups: full", 1),
            Some(Err(BackupError::Cluster(_))) => context.count("backups: given up", 1),
            Some(Err(error)) => context.fail("no fault explains why a backup fails", error.to_string()),
        }
        let backup = result?.ok()?;
        let (at, wall_ms) = (backup.timestamp, backup.unix_ms());
        let offset = ClockOffset(wall_ms as i64 - nokv_client::unix_ms(at) as i64);
        let snapshot = self.snapshot(at).await.map(|rows| at_wall_time(rows, offset));
        context.count("backups: compared with a scan", snapshot.is_some().into());
        self.archive.taken.lock().push((at, wall_ms, snapshot));
        Some(())
    }

    async fn snapshot(&self, at: u64) -> Option<Rows> {
        let _hold = self.cluster.pin_snapshot(at);
        loop {
            match rows(&self.cluster, at).await {
                Err(error) if error.next_step() == NextStep::TryAgain => self.context.net.sleep(100).await,
                result => return result.ok(),
            }
        }
    }
}
