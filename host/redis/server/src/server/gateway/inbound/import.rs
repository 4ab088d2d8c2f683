//! Adds the keys of a dump to a cluster, while its clients go on. It holds the writer's lease, so there is
//! one import at a time, and none during a restore or while the cluster follows a master. It deletes no other
//! keys, so it can be repeated.

use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::retry::{Retry, is_transient};
use super::role::{JOIN_POLL_MS, JOIN_WAIT_MS, check_joined};
use super::rows::{self, Lease, POLL_MS, Status, Watch};
use super::snapshot;
use crate::fail::{Answer, Fail};
use crate::rdb::file::Outcome;
use crate::rdb::load::{Expired, Loaded};
use crate::replication::new_id;
use crate::server::gateway::router::{Loader, Router};
use crate::server::gateway::shared::GUARD;
use crate::server::gateway::signals;
use crate::server::remote::Peer;
use crate::store::backend::Table;

/// An import fails if the cluster stores nothing for this long.
const OUTAGE_MS: u64 = 300_000;

/// Stores the keys of `input` that have not expired at `now`. `reopen` gives another reader of the same
/// bytes.
///
/// # Errors
/// The cluster has a master or another import; the dump is damaged; the cluster fails.
/// `loaded` says what was stored.
pub fn import(
    cluster: &Arc<dyn Router>,
    input: &mut dyn Read,
    reopen: &dyn Fn() -> Answer<Box<dyn Read>>,
    now: u64,
    loaded: &mut Loaded,
) -> Outcome<()> {
    let run_id = new_id();
    let plain = cluster.loader(None);
    snapshot::check_sizes(&*plain, reopen()?)?;

    // As a member of the message bus it learns whether it may co-locate rows.
    cluster.bus().register(&Peer { run_id: run_id.clone(), ..Peer::default() });
    let _member = LeaveOnDrop(&**cluster);
    for _ in 0..JOIN_WAIT_MS / JOIN_POLL_MS {
        if cluster.bus().is_joined() {
            break;
        }
        pause(cluster, &*plain, JOIN_POLL_MS);
    }
    check_joined(cluster.bus())?;

    let lease = Lease::new(&run_id, "nokv import");
    let fenced = cluster.loader(Some(lease.fence()));
    claim(cluster, &plain, &lease)?;

    let retry = Retry::while_held(cluster.clone(), lease.clone(), OUTAGE_MS);
    let is_done = AtomicBool::new(false);
    let stored = std::thread::scope(|scope| {
        scope.spawn(|| renew(cluster, &plain, &lease, &is_done));
        let _done = SetOnDrop(&is_done);
        snapshot::store(&fenced, input, reopen, now, Expired::LeftOut, loaded, &retry)
    });

    // A failed import does not wait for the cluster again.
    let retry = if stored.is_ok() { retry } else { Retry::new(|_| false) };
    let announced = if loaded.functions > 0 { retry.run(|| announce_functions(&plain)) } else { Ok(()) };
    let released = match retry.run(|| rows::release(plain.clone(), &lease, None, false)) {
        // The keys are stored, and a lease that is left behind expires.
        Err(fail) if stored.is_ok() && is_transient(&fail) => Ok(true),
        released => released,
    };

    // A lost lease explains the failure better than the error of the store.
    if stored.is_err() && matches!(released, Ok(false)) {
        return Err(Fail::of("ERR REPLICAOF or another import has taken over the cluster").into());
    }
    stored?;
    Ok(announced.and(released).map(drop)?)
}

struct LeaveOnDrop<'c>(&'c dyn Router);

impl Drop for LeaveOnDrop<'_> {
    fn drop(&mut self) {
        self.0.drain();
    }
}

struct SetOnDrop<'f>(&'f AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Waits, and discards the events of the message bus meanwhile.
fn pause(cluster: &Arc<dyn Router>, loader: &dyn Loader, ms: u64) {
    let cluster = cluster.clone();
    loader.wait(Box::pin(async move {
        let discard = async {
            loop {
                signals::dismiss(cluster.bus(), cluster.bus().receive().await.events);
            }
        };
        let _: Option<()> = cluster.within(ms, discard).await;
    }));
}

/// Takes the lease. If it has a holder, waits to see whether that is alive.
fn claim(cluster: &Arc<dyn Router>, loader: &Arc<dyn Loader>, lease: &Lease) -> Answer<()> {
    let mut watch = Watch::default();
    let first = rows::read_current(loader.clone())?;
    let mut seen = first.clone();
    loop {
        if seen.role.is_some() {
            return Err(Fail::of("ERR the cluster follows a master: end that with REPLICAOF NO ONE first"));
        }
        if seen.is_restoring {
            return Err(Fail::of(
                "LOADING a restore into the cluster is unfinished: wait for it, or run it again",
            ));
        }
        if seen.lease.is_some() && !seen.has_lease_of(&first) {
            return Err(Fail::of("ERR another import into this cluster is running"));
        }
        if watch.is_free(&seen) && rows::claim(loader.clone(), &seen, lease)?.is_some() {
            return Ok(());
        }
        pause(cluster, &**loader, POLL_MS);
        seen = rows::read_current(loader.clone())?;
    }
}

fn renew(cluster: &Arc<dyn Router>, loader: &Arc<dyn Loader>, lease: &Lease, is_done: &AtomicBool) {
    for step in 1_u64.. {
        pause(cluster, &**loader, JOIN_POLL_MS);
        if is_done.load(Ordering::Relaxed) {
            return;
        }
        if step.is_multiple_of(POLL_MS / JOIN_POLL_MS)
            && let Err(fail) = rows::renew(loader.clone(), lease, &Status::default())
        {
            tracing::debug!(error = %fail.line(), "cannot renew the lease of the import");
        }
    }
}

/// Makes the gateways load the function libraries again.
fn announce_functions(loader: &Arc<dyn Loader>) -> Answer<()> {
    let ((), version) = rows::transact(loader.clone(), |txn, _| {
        txn.set(Table::System, GUARD, Vec::new());
        Ok(())
    })?;
    Ok(loader.announce(version)?)
}
