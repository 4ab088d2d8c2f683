//! The rows of [`Table::System`] that describe a move into the cluster, and the transactions on them. All
//! calls block, unless their transaction does not.
//!
//! ```text
//! shared/master         is_partial:u8 port:u16be host    the role; part of the state that gateways share
//! writer                run_id " " token " " address     the lease
//! writer-status         beat:u64be link:u8 failure       renews the lease; link: 0 down, 1 connecting, 2 syncing, 3 up
//! master                see `Followed`                   the position in the master's stream
//! replicaof/HOST PORT   empty                            the cluster has followed this master
//! ```

use std::sync::Arc;

use nokv_core::Error;
use nokv_core::formats::redis::{Followed, SYSTEM_MASTER};

use crate::fail::{Answer, Fail};
use crate::replication::{LinkState, new_id};
use crate::server::dispatch::{CONTENDED, TRIES};
use crate::server::gateway::SharedRow;
use crate::server::gateway::router::{Fence, Loader};
use crate::server::gateway::shared::GUARD;
use crate::store::backend::{Backend, CommitError, Table, Unchanged, View};
use crate::store::txn::Txn;

/// The key of the role.
pub const ROLE: &[u8] = b"shared/master";
pub(super) const LEASE: &[u8] = b"writer";
const STATUS: &[u8] = b"writer-status";
/// The rows that exist only while the cluster follows a master.
const OF_ROLE: [&[u8]; 4] = [ROLE, LEASE, STATUS, SYSTEM_MASTER];

/// The interval at which the writer renews its lease and others poll it.
pub(super) const POLL_MS: u64 = 500;
/// A lease is free after this many polls without a renewal. Counting polls instead of time keeps a cluster
/// outage from expiring it.
const POLLS_MAX: u32 = 10;

const LINKS: [LinkState; 4] = [LinkState::Down, LinkState::Connecting, LinkState::Syncing, LinkState::Up];

/// The replica role of a cluster, which is stored while it follows a master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Role {
    pub(super) master: (String, u16),
    /// The data is incomplete: it matches no state of the master.
    pub(super) is_partial: bool,
}

impl Role {
    pub(super) fn decode(row: &[u8]) -> Answer<Self> {
        let [is_partial @ (0 | 1), high, low, host @ ..] = row else {
            return Err(Fail::of("ERR storage: the record of the cluster's master is damaged"));
        };
        let master = (String::from_utf8_lossy(host).into_owned(), u16::from_be_bytes([*high, *low]));
        Ok(Self { master, is_partial: *is_partial == 1 })
    }

    fn store(&self, txn: &mut Txn) {
        let (host, port) = &self.master;
        let row = [&[u8::from(self.is_partial)][..], &port.to_be_bytes(), host.as_bytes()].concat();
        txn.set(Table::System, ROLE, row);
        txn.set(Table::System, GUARD, Vec::new());
    }
}

/// Whether a row makes the cluster a replica, or says how far it has followed. No copy of the data takes those.
pub fn is_of_role(key: &[u8]) -> bool {
    OF_ROLE.contains(&key)
}

/// Whether a value of the role's row says that a full sync is unfinished.
pub fn is_partial_role(row: &[u8]) -> bool {
    Role::decode(row).is_ok_and(|role| role.is_partial)
}

/// The value of the lease row. No two are equal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lease(String);

impl Lease {
    pub(super) fn new(run_id: &str, address: &str) -> Self {
        Self(format!("{run_id} {} {address}", new_id()))
    }

    pub(super) fn is_of(&self, run_id: &str) -> bool {
        self.0.split(' ').next() == Some(run_id)
    }

    pub(super) fn address(&self) -> &str {
        self.0.splitn(3, ' ').nth(2).unwrap_or_default()
    }

    pub(super) fn fence(&self) -> Fence {
        Fence { key: LEASE, value: self.0.clone().into_bytes() }
    }
}

/// The link status last reported by the writer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) link: LinkState,
    pub(super) failure: Option<String>,
}

impl Status {
    fn store(&self, txn: &mut Txn) {
        let link = LINKS.iter().position(|link| *link == self.link).unwrap_or_default() as u8;
        let failure = self.failure.as_deref().unwrap_or_default();
        let row = [&txn.since().to_be_bytes()[..], &[link], failure.as_bytes()].concat();
        txn.set(Table::System, STATUS, row);
    }

    fn decode(row: &[u8]) -> Option<(u64, Self)> {
        let (beat, rest) = row.split_first_chunk()?;
        let (link, failure) = rest.split_first()?;
        let failure = (!failure.is_empty()).then(|| String::from_utf8_lossy(failure).into_owned());
        Some((u64::from_be_bytes(*beat), Self { link: *LINKS.get(usize::from(*link))?, failure }))
    }
}

/// The rows at one snapshot.
#[derive(Debug, Clone, Default)]
pub(super) struct Rows {
    pub(super) role: Option<Role>,
    pub(super) lease: Option<Lease>,
    /// The writer's heartbeat: the snapshot timestamp of the transaction that last stored the status.
    beat: u64,
    pub(super) status: Status,
    pub(super) position: Option<Followed>,
    pub(super) is_restoring: bool,
}

impl Rows {
    pub(super) fn read(txn: &mut Txn) -> Answer<Self> {
        txn.backend().prefetch(Table::System, &[&OF_ROLE[..], &[SharedRow::RESTORING]].concat());
        let mut get = |key: &[u8]| txn.get(Table::System, key).map(|row| row.map(|row| row.value));
        let damaged = || Fail::of("ERR storage: the status of the cluster's replication is damaged");
        let status = get(STATUS)?.map(|row| Status::decode(&row).ok_or_else(damaged)).transpose()?;
        let (beat, status) = status.unwrap_or_default();
        Ok(Self {
            role: get(ROLE)?.map(|row| Role::decode(&row)).transpose()?,
            lease: get(LEASE)?.map(|row| Lease(String::from_utf8_lossy(&row).into_owned())),
            beat,
            status,
            position: get(SYSTEM_MASTER)?.map(|row| Followed::decode(&row)).transpose()?,
            is_restoring: get(SharedRow::RESTORING)?.is_some(),
        })
    }

    /// Returns whether the lease was neither renewed nor passed on since `earlier`.
    pub(super) fn has_lease_of(&self, earlier: &Self) -> bool {
        (&self.lease, self.beat) == (&earlier.lease, earlier.beat)
    }

    /// Makes the cluster follow `master`, and fences the writer. The holder of `lease` gets the first try.
    pub(super) fn start(&self, txn: &mut Txn, master: (String, u16), lease: &Lease) {
        require(txn, &[ROLE, LEASE]);
        if self.role.is_none() {
            // A promoted embedded database may have left a position, and clients have written since.
            txn.delete(Table::System, SYSTEM_MASTER);
        }
        Role { master, is_partial: self.role.as_ref().is_some_and(|role| role.is_partial) }.store(txn);
        txn.set(Table::System, LEASE, lease.fence().value);
        Status::default().store(txn);
    }

    /// Makes the cluster a master, and fences the writer.
    pub(super) fn stop(&self, txn: &mut Txn) {
        if self.role.is_some() {
            require(txn, &[ROLE, LEASE]);
            for key in OF_ROLE {
                txn.delete(Table::System, key);
            }
        }
    }

    /// Stores the data's position in the master's stream. `None` marks the data as partial.
    pub(super) fn set_position(&self, txn: &mut Txn, position: Option<&Followed>) {
        require(txn, &[SYSTEM_MASTER]);
        match position {
            Some(position) => txn.set(Table::System, SYSTEM_MASTER, position.to_bytes()),
            None => txn.delete(Table::System, SYSTEM_MASTER),
        }
        if let Some(role) = self.role.as_ref().filter(|role| role.is_partial != position.is_none()) {
            Role { is_partial: position.is_none(), ..role.clone() }.store(txn);
        }
    }
}

/// Makes the commit depend on some rows.
fn require(txn: &mut Txn, keys: &[&[u8]]) {
    for key in keys {
        txn.require(Unchanged { table: Table::System, key: key.to_vec(), since: txn.since() });
    }
}

/// Converts the result of a commit.
pub(super) fn committed(result: Result<u64, CommitError>) -> Answer<u64> {
    result.map_err(|error| match error {
        CommitError::Conflict => Error::Conflict.into(),
        CommitError::Store(error) => error.into(),
    })
}

/// Runs and commits `work` until it meets no conflict. Returns its result and the commit timestamp.
pub(super) fn transact<T>(
    backend: Arc<dyn Backend>,
    mut work: impl FnMut(&mut Txn, Rows) -> Answer<T>,
) -> Answer<(T, u64)> {
    for _ in 0..TRIES {
        let mut txn = Txn::new(backend.clone());
        let rows = Rows::read(&mut txn)?;
        let result = work(&mut txn, rows)?;
        match committed(txn.commit()) {
            Err(Fail::Store(Error::Conflict)) => {}
            commit => return Ok((result, commit?)),
        }
    }
    Err(CONTENDED)
}

pub(super) fn read_current(backend: Arc<dyn Backend>) -> Answer<Rows> {
    Rows::read(&mut Txn::new(backend))
}

/// Takes the lease, unless it, the role or a restore has changed since `seen`. Returns the rows as they were.
pub(super) fn claim(backend: Arc<dyn Backend>, seen: &Rows, lease: &Lease) -> Answer<Option<Rows>> {
    let claimed = transact(backend, |txn, rows| {
        if !rows.has_lease_of(seen) || rows.role != seen.role || rows.is_restoring != seen.is_restoring {
            return Ok(None);
        }
        require(txn, &[ROLE, LEASE, SharedRow::RESTORING]);
        txn.set(Table::System, LEASE, lease.fence().value);
        Status { link: LinkState::Connecting, ..rows.status.clone() }.store(txn);
        Ok(Some(rows))
    });
    Ok(claimed?.0)
}

/// Renews a lease. Returns false if it is lost. This commit is not fenced, so that it does not delay the
/// writer's.
pub(super) fn renew(backend: Arc<dyn Backend>, lease: &Lease, status: &Status) -> Answer<bool> {
    let renewed = transact(backend, |txn, rows| {
        let is_held = rows.lease.as_ref() == Some(lease);
        if is_held {
            status.store(txn);
        }
        Ok(is_held)
    });
    Ok(renewed?.0)
}

/// Gives up a lease. With `needs_full_sync`, the next writer cannot continue the stream. Returns false if it
/// was lost.
pub(super) fn release(
    backend: Arc<dyn Backend>,
    lease: &Lease,
    failure: Option<&str>,
    needs_full_sync: bool,
) -> Answer<bool> {
    let released = transact(backend, |txn, rows| {
        if rows.lease.as_ref() != Some(lease) {
            return Ok(false);
        }
        require(txn, &[LEASE]);
        txn.delete(Table::System, LEASE);
        Status { link: LinkState::Down, failure: failure.map(str::to_owned) }.store(txn);
        if needs_full_sync {
            txn.delete(Table::System, SYSTEM_MASTER);
        }
        Ok(true)
    });
    Ok(released?.0)
}

/// Stores or deletes the position, and announces that to all gateways: steps d and f of the crash table.
pub(super) fn announce_position(loader: &Arc<dyn Loader>, position: Option<&Followed>) -> Answer<()> {
    let ((), version) = transact(loader.clone(), |txn, rows| {
        rows.set_position(txn, position);
        txn.set(Table::System, GUARD, Vec::new());
        Ok(())
    })?;
    Ok(loader.announce(version)?)
}

/// Writes the position again, so that no earlier commit that depends on it can still take effect. Returns the
/// position and the commit timestamp.
pub(super) fn settle_position(backend: Arc<dyn Backend>) -> Answer<(Option<Followed>, u64)> {
    transact(backend, |txn, rows| {
        rows.set_position(txn, rows.position.as_ref());
        Ok(rows.position)
    })
}

/// Fails if a snapshot holds only a part of a master's keys.
pub fn check_complete(view: &dyn View) -> Answer<()> {
    let mut cursor = view.scan(Table::System, ROLE, Some(&[ROLE, b"\0"].concat()))?;
    if cursor.advance()? && Role::decode(&cursor.entry()?.value)?.is_partial {
        return Err(Fail::of("LOADING the cluster holds only a part of its master's data"));
    }
    Ok(())
}

/// Detects a free or expired lease from successive polls.
#[derive(Default)]
pub(super) struct Watch {
    last: Rows,
    polls: u32,
}

impl Watch {
    /// Records a poll, and returns whether the lease is free or has expired. Call it every [`POLL_MS`].
    pub(super) fn is_free(&mut self, rows: &Rows) -> bool {
        self.polls = if rows.has_lease_of(&self.last) { self.polls.saturating_add(1) } else { 0 };
        self.last = rows.clone();
        rows.lease.is_none() || self.polls >= POLLS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backend() -> Arc<dyn Backend> {
        let db = nokv_testkit::open_db(nokv_vfs_mem::MemFs::new(), nokv_db::Options::new("db"))
            .expect("a database");
        Arc::new(crate::store::embedded::Embedded::new(db).expect("the families"))
    }

    fn change(backend: &Arc<dyn Backend>, work: impl Fn(&mut Txn, &Rows)) -> Rows {
        let changed = transact(backend.clone(), |txn, rows| {
            work(txn, &rows);
            Ok(())
        });
        changed.and_then(|_| read_current(backend.clone())).expect("rows")
    }

    fn master(port: u16) -> (String, u16) {
        ("h".to_owned(), port)
    }

    #[test]
    fn a_lease_passes_on_only_when_it_is_not_renewed() {
        let backend = backend();
        let first = Lease::new("a", "10.0.0.1:1");
        let second = Lease::new("b", "nokv import");
        let mut seen = change(&backend, |txn, rows| rows.start(txn, master(1), &first));
        let mut watch = Watch::default();
        for _ in 0..2 * POLLS_MAX {
            assert!(renew(backend.clone(), &first, &Status::default()).expect("a renewal"));
            assert!(claim(backend.clone(), &seen, &second).expect("a claim").is_none());
            seen = read_current(backend.clone()).expect("rows");
            assert!(!watch.is_free(&seen));
        }
        assert_eq!((1..100).find(|_| watch.is_free(&seen)), Some(POLLS_MAX));
        assert!(claim(backend.clone(), &seen, &second).expect("a claim").is_some());
        assert!(!renew(backend.clone(), &first, &Status::default()).expect("a renewal"));
        assert!(!release(backend.clone(), &first, None, true).expect("a release"));
        assert_eq!(
            read_current(backend).expect("rows").lease.as_ref().map(Lease::address),
            Some("nokv import")
        );
    }

    #[test]
    fn a_new_master_keeps_the_position_or_the_partial_state_and_a_cutover_forgets_them() {
        let backend = backend();
        let lease = Lease::new("a", "");
        let position = Followed { offset: 7, db: 1, history: [b'0'; 40] };
        change(&backend, |txn, rows| rows.set_position(txn, Some(&position)));
        assert_eq!(change(&backend, |txn, rows| rows.start(txn, master(1), &lease)).position, None);

        change(&backend, |txn, rows| rows.set_position(txn, None));
        change(&backend, |txn, rows| rows.start(txn, master(0x102), &lease));
        assert_eq!(
            &backend.get(Table::System, ROLE).expect("a read").expect("a row").value[..],
            b"\x01\x01\x02h"
        );
        assert!(check_complete(&*backend.view().expect("a view").expect("a view")).is_err());

        change(&backend, |txn, rows| rows.set_position(txn, Some(&position)));
        let rows = change(&backend, |txn, rows| rows.start(txn, master(3), &lease));
        assert_eq!(rows.role, Some(Role { master: master(3), is_partial: false }));
        assert_eq!(rows.position.map(|position| position.offset), Some(7));

        let rows = change(&backend, |txn, rows| rows.stop(txn));
        assert_eq!((rows.role, rows.lease, rows.position), (None, None, None));
    }
}
