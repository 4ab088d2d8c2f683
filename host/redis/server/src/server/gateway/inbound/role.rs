//! `REPLICAOF` and the setting `replicaof` on a cluster, and what the recorded role means for every gateway.

use std::collections::BTreeMap;

use nokv_core::formats::redis::SPACES;

use super::follower::Follower;
use super::rows::{self, Lease, ROLE, Role, Rows};
use crate::commands::Call;
use crate::commands::args::is;
use crate::fail::{Answer, Fail};
use crate::replication::Link;
use crate::server::gateway::Task;
use crate::server::gateway::router::Bus;
use crate::server::pending::Pending;
use crate::server::state::{Server, State};
use crate::store::backend::Table;

/// How long `REPLICAOF` or an import waits for the message bus.
pub(super) const JOIN_WAIT_MS: u64 = 8000;
pub(super) const JOIN_POLL_MS: u64 = 50;

/// The writer of a cluster that loads needs the message bus, to reach the clients of the other gateways.
pub(super) fn check_joined(bus: &dyn Bus) -> Answer<()> {
    const NOT_JOINED: Fail = Fail::of(
        "TRYAGAIN cannot list the cluster's gateways: the control region is unavailable, or the token may not \
         write all keys",
    );
    if bus.is_joined() { Ok(()) } else { Err(NOT_JOINED) }
}

/// Returns the key of the row that records that the cluster has followed `master`.
fn followed_key((host, port): &(String, u16)) -> Vec<u8> {
    format!("replicaof/{host} {port}").into_bytes()
}

/// Runs `REPLICAOF host port`. Returns whether the cluster follows that master already.
pub(crate) fn follow(call: &mut Call<'_>, master: (String, u16), bus: &dyn Bus) -> Answer<bool> {
    let rows = Rows::read(call.keys.txn())?;
    if rows.role.as_ref().is_some_and(|role| role.master == master) {
        return Ok(true);
    }
    check_joined(bus)?;
    call.keys.txn().set(Table::System, &followed_key(&master), Vec::new());
    rows.start(call.keys.txn(), master, &new_lease(call.state));
    Ok(false)
}

/// Runs `REPLICAOF NO ONE`, or `REPLICAOF ABORT SYNC` if `is_forced` is set.
pub(crate) fn stop(call: &mut Call<'_>, is_forced: bool) -> Answer<()> {
    let rows = Rows::read(call.keys.txn())?;
    if !is_forced && rows.role.as_ref().is_some_and(|role| role.is_partial) {
        return Err(Fail::of(
            "LOADING the cluster holds only a part of its master's data: wait for the full sync, or keep that part \
             with REPLICAOF ABORT SYNC",
        ));
    }
    rows.stop(call.keys.txn());
    Ok(())
}

impl Follower {
    /// Applies the setting `replicaof`, unless the cluster has followed that master before. Otherwise a
    /// restart after the cutover would replace all data with that of the old master.
    pub(crate) async fn apply_setting(&self, master: (String, u16)) -> Answer<()> {
        let key = followed_key(&master);
        let known = key.clone();
        let is_applied = self.blocking(None, move |loader| {
            loader.begin();
            Ok(loader.get(Table::System, &known)?.is_some())
        });
        if is_applied.await? {
            tracing::info!("the setting replicaof was applied to this cluster before, and is ignored");
            return Ok(());
        }

        self.task.wait_for_bus().await;
        check_joined(self.task.router.bus())?;
        let lease = new_lease(&self.task.server().state);

        let start = self.blocking(None, move |loader| {
            let ((), version) = rows::transact(loader.clone(), |txn, rows| {
                // Check again within the transaction, because another gateway may have applied the setting
                // meanwhile.
                if txn.get(Table::System, &key)?.is_none() {
                    txn.set(Table::System, &key, Vec::new());
                    if rows.role.as_ref().is_none_or(|role| role.master != master) {
                        rows.start(txn, master.clone(), &lease);
                    }
                }
                Ok(())
            })?;
            Ok(loader.announce(version)?)
        });
        start.await?;
        self.task.load_newer_state().await
    }
}

impl Task {
    async fn wait_for_bus(&self) {
        let end_ms = self.router.now_ms() + JOIN_WAIT_MS;
        while !self.router.bus().is_joined() && self.router.now_ms() < end_ms {
            self.router.sleep(JOIN_POLL_MS).await;
        }
    }

    /// Before `REPLICAOF host port`: gives a new cluster or gateway time to join the message bus.
    pub(in crate::server::gateway) async fn prepare_replicaof(&self, unit: &Pending) {
        if !is(&unit.unit.args[1], "no") && !is(&unit.unit.args[1], "abort") {
            self.wait_for_bus().await;
        }
    }

    /// Loads the shared state if a timestamp has come with a newer version.
    pub(crate) async fn load_newer_state(&self) -> Answer<()> {
        if self.server().state.remote_status.version >= self.router.shared_version() {
            return Ok(());
        }
        self.catch_up(self.deadline()).await
    }
}

pub(super) fn new_lease(state: &State) -> Lease {
    let own = &state.remote_status.own;
    Lease::new(
        &state.run_id,
        &format!("{}:{}", own.host, if own.port == 0 { own.tls_port } else { own.port }),
    )
}

/// Takes the role from newly loaded rows of the shared state.
pub(in crate::server::gateway) fn apply_role(server: &mut Server, rows: &BTreeMap<Vec<u8>, Vec<u8>>) {
    // If the row is corrupt, assume that the data is partial.
    let damaged = |_| Role { master: (String::new(), 0), is_partial: true };
    let role = rows.get(ROLE).map(|row| Role::decode(row).unwrap_or_else(damaged));

    let state = &mut server.state;
    if role.as_ref().is_some_and(|role| role.is_partial) {
        state.persistence.loading.get_or_insert_default();
    } else {
        state.persistence.loading = None;
    }

    let master = role.map(|role| role.master);
    if master == state.config.replicated.master {
        return;
    }

    state.config.replicated.master = master;
    state.replication.link = Link::default();
    state.replication.changed.notify_one();
    if state.is_replica() {
        state.unblock_for_master();
    } else {
        state.replication.begin_history();
        // The cluster deletes expired keys itself again, so scan each expiry index from its start.
        for space in 0..SPACES as u8 {
            server.keys.expect_expiry(space, 0);
        }
    }
}
