//! Decides whether a request that did not finish inline waits in the query buffer and runs again, or goes to a worker.

use nokv_core::read::fetch::{Fetch, Missed, ROUNDS_MAX};

use crate::commands::Flags;
use crate::executor::borrowed;
use crate::server::admission::Need;
use crate::server::client::ClientRef;
use crate::server::dispatch::{Deferral, Deferred, TENTATIVE_BYTES};
use crate::server::exec::Server;

/// When a request runs again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Retry {
    Now,
    /// Once the blocks that it has missed are loaded.
    AfterLoad,
    /// Once there is memory for its reply.
    AfterAdmission,
}

/// `loads` counts the loads that the request has waited for. `None` means that a worker has to run it.
pub(super) fn retry_of(
    server: &mut Server,
    client: &ClientRef,
    deferred: &Deferred,
    loads: u32,
) -> Option<Retry> {
    if !matches!(deferred.deferral, Deferral::Slow) {
        return None;
    }
    let missed = Fetch::take_missed();
    if missed == Missed::Blocks && loads < ROUNDS_MAX {
        return Some(Retry::AfterLoad);
    }
    if missed != Missed::Nothing {
        return None;
    }
    // The request is too large for the connection thread, or for its ration.
    let (state, client) = (&mut server.state, &mut *client.borrow_mut());
    let wake = client.wake.clone();
    if state.is_rationed(client) {
        return Some(if state.admit(client, (Need::Reply, TENTATIVE_BYTES), &wake) {
            Retry::Now
        } else {
            Retry::AfterAdmission
        });
    }
    // Scripts may run for ever and writers may be parked, so neither may hold a reservation.
    let only_reads = |flags: Flags| !flags.has(Flags::WRITE) && !flags.has(Flags::SCRIPT);
    let mut queued = deferred.multi.iter().flat_map(|multi| &multi.commands);
    let is_reader = only_reads(deferred.entry.command.flags)
        && queued.all(|args| {
            state.table.named(&borrowed(args)).is_some_and(|entry| only_reads(entry.command.flags))
        });
    (is_reader && !state.admit_reply(client, &wake)).then_some(Retry::AfterAdmission)
}
