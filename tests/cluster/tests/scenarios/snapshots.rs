//! Scenarios for Raft snapshots: the rows that they must transfer, and the rows and files that they must
//! remove.

use nokv_raftstore::snapshot::Receive;

use super::*;

/// While a store is away, one lock goes and another one comes.
pub fn a_snapshot_brings_all_rows_and_leaves_no_others() -> Outcome {
    // The last region is cleared in another way if it has keys at the very end.
    [b"\x01a", b"\xffa"].into_iter().try_for_each(|gone| snapshot_without(Bytes::from_static(gone)))
}

fn snapshot_without(gone: Bytes) -> Outcome {
    let mut lab = Lab::new();
    let (leader, away, start) = (lab.leader(DATA), lab.follower([DATA, CONTROL]), lab.times(1));
    let lock = |key: Bytes| {
        Command::Prewrite(Prewrite {
            start,
            primary: key.clone(),
            mutations: vec![put(key, "")],
            ttl_ms: 60_000,
        })
    };
    lab.ask(leader, DATA, lock(gone.clone()));
    lab.0.run(200);
    lab.cut_off(away);
    lab.ask(leader, DATA, Command::Rollback(Rollback { start, primary: gone.clone(), keys: vec![gone] }));
    lab.ask(leader, DATA, lock("\x01b".into()));
    lab.0.run(1_500);
    for _ in 0..8 {
        lab.client(async |cluster| cluster.write(vec![put(KEY, vec![b'x'; 8000])]).await)?;
    }
    let before = lab.0.world.counts().snapshots;
    lab.0.world.heal();
    lab.until("a snapshot is installed", |lab| lab.0.world.counts().snapshots > before)?;
    lab.0.run(500);
    lab.0.world.unfinished().map(drop)
}

/// The data of a snapshot arrives, and its message never does.
pub fn an_uninstalled_snapshot_is_deleted() -> Outcome {
    let mut lab = Lab::new();
    let db = lab.0.world.store(2).ok_or("no store")?.db();
    Receive::new(db, 999, 1).and_then(Receive::finish).map_err(|error| error.to_string())?;
    lab.0.run(10_000);
    lab.ends_with("0")
}
