//! Scenarios for clients of a cluster that is being restored, or follows a Redis master.

use nokv_client::space::RESTORE_MARK;
use nokv_client::{Cluster, ClusterError, Span, delete};
use nokv_proto::ROLE_KEY;

use super::tap::{Tap, count, key, left_and_right, same};
use super::*;

const ROLE: Bytes = Bytes::from_static(ROLE_KEY);

/// The error of a get, a scan, a transaction's read, a write and a commit; `None` for a success.
async fn errors(cluster: Cluster<Tap>) -> nokv_client::Result<Vec<Option<ClusterError>>> {
    let span = Span { start: key("a"), end: key("z"), ..Span::default() };
    let mut errors = vec![cluster.get(KEY).await.err(), cluster.scan(0, &span, 0).await.err()];
    let mut txn = cluster.begin().await?;
    errors.push(txn.get(KEY).await.err());
    errors.push(cluster.write(vec![put(key("a"), "")]).await.err());
    txn.put(key("b"), "".into());
    errors.push(txn.commit().await.err());
    Ok(errors)
}

impl Lab {
    /// Changes a row as a restore or a gateway does.
    fn announce(&mut self, row: Mutation) -> Outcome {
        let loader = self.tapped().unfenced();
        self.must(&loader, async move |c| c.announce(c.write(vec![row]).await?).await)
    }
}

pub fn a_restore_or_a_master_stops_other_clients() -> Outcome {
    let all = |error: ClusterError| vec![Some(error); 5];
    let writes = vec![None, None, None, Some(ClusterError::Following), Some(ClusterError::Following)];
    let states = [
        (put(RESTORE_MARK, "backup 1"), all(ClusterError::Restoring)),
        (delete(RESTORE_MARK), vec![None; 5]),
        (put(ROLE, &b"\x01\0\x01h"[..]), all(ClusterError::Syncing)),
        (put(ROLE, &b"\0\0\x01h"[..]), writes),
        (delete(ROLE), vec![None; 5]),
    ];

    let mut lab = Lab::with(left_and_right());
    let running = lab.tapped();
    for (row, wanted) in states {
        lab.announce(row)?;
        for client in [running.clone(), lab.tapped()] {
            same("errors", &lab.must(&client, errors)?, &wanted)?;
        }
        same("errors of a loader", lab.must(&running.unfenced(), errors)?, vec![None; 5])?;
    }

    running.net().take_sent();
    lab.must(&running, errors)?;
    let reads_role = |command: &Command| matches!(command, Command::Get(get) if get.keys.contains(&ROLE));
    same("further reads of the state", count(&running.net().take_sent(), reads_role), 0)
}

pub fn a_snapshot_is_judged_by_its_own_state() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let client = lab.tapped();
    let read_at = |lab: &mut Lab, at: u64| {
        let client = client.clone();
        lab.done(async move { client.get_many_at(at, &[KEY]).await.err() })
    };

    let before = lab.times(1);
    lab.announce(put(ROLE, &b"\x01\0\x01h"[..]))?;
    let during = lab.must(&client, async |c| c.timestamps(1).await)?;
    same("before the sync", read_at(&mut lab, before), None)?;

    lab.announce(delete(ROLE))?;
    same("after the sync", read_at(&mut lab, 0), None)?;
    same("during the sync", read_at(&mut lab, during), Some(ClusterError::Syncing))
}

/// Neither client would take a timestamp by itself.
pub fn an_idle_client_learns_of_a_sync() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (writer, reader) = (lab.tapped(), lab.tapped());
    let mut txn = lab.must(&writer, async |c| c.begin().await)?;
    txn.put(key("a"), "".into());
    lab.0.run(1100);
    for _ in 0..8 {
        lab.must(&reader, async |c| c.get(KEY).await)?;
    }

    lab.announce(put(ROLE, &b"\x01\0\x01h"[..]))?;
    let loader = lab.tapped().unfenced();
    lab.must(&loader, async |c| c.write(vec![delete(KEY)]).await)?;
    lab.0.run(600);
    for _ in 0..8 {
        lab.must(&loader, async |c| c.get(KEY).await)?;
    }

    same("the commit", lab.done(txn.commit()), Err(ClusterError::Syncing))?;
    same("the get", lab.done(async move { reader.get(KEY).await }), Err(ClusterError::Syncing))
}

/// Its region admits untimed gets, and hears nothing of the end.
pub fn a_polling_client_learns_that_a_restore_has_ended() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let client = lab.tapped();
    let get = |lab: &mut Lab| {
        let client = client.clone();
        lab.done(async move { client.get(key("a")).await.err() })
    };
    let control = lab.leader(CONTROL);
    lab.client(async move |c| c.move_leader(DATA, control).await)?;

    lab.announce(put(RESTORE_MARK, "backup 1"))?;
    for _ in 0..10 {
        lab.0.run(100);
        same("during the restore", get(&mut lab), Some(ClusterError::Restoring))?;
    }
    lab.announce(delete(RESTORE_MARK))?;
    same("after it", get(&mut lab), None)
}

pub fn a_write_that_waits_for_a_lock_does_not_commit_in_a_sync() -> Outcome {
    let mut lab = Lab::with(left_and_right());
    let (holder, writer) = (lab.tapped(), lab.tapped());
    holder.net().hold(|command| matches!(command, Command::Commit(_)));
    let locking = holder.clone();
    lab.start(async move { locking.write(vec![put(key("a"), ""), put(KEY, "")]).await });
    lab.until_held(&holder)?;
    let write = lab.start(async move { writer.write(vec![put(KEY, "late")]).await });
    lab.0.run(200);

    lab.announce(put(ROLE, &b"\x01\0\x01h"[..]))?;
    lab.0.run(1100);
    holder.net().release();
    same("the write", lab.join(&write)?, Err(ClusterError::Syncing))
}
