//! What no store sends, whatever the state of the cluster. Such a batch could end its receiver, or spoil the map for good.
//!
//! This guards against faults, not against lies: stores trust each other. `group::raft` checks the Raft messages themselves.

use nokv_proto::v1::order::What;
use nokv_proto::v1::{Beat, GroupMessage, Order, Peer, RaftBatch, Region, StoreInfo};

use crate::limits::BOUNDARY_BYTES_MAX;

/// Ids, versions and timestamps stay below this, so that counting on cannot overflow.
const NUMBER_MAX: u64 = u64::MAX >> 1;
/// The same for sizes and milliseconds, which are summed up or shifted.
const AMOUNT_MAX: u64 = NUMBER_MAX >> 18;
/// An address, or the name of a zone.
const NAME_BYTES_MAX: usize = 4096;

/// Says what is wrong with a batch.
pub(super) fn check(batch: &RaftBatch) -> Result<(), &'static str> {
    let parts = [
        (batch.from.as_ref().is_some_and(is_store), "the sender makes no sense"),
        (batch.time_limit <= NUMBER_MAX && batch.unix_ms <= AMOUNT_MAX, "the time makes no sense"),
        (batch.clock.is_none_or(|clock| clock.time_ms <= AMOUNT_MAX), "the cluster time makes no sense"),
        (batch.messages.iter().all(is_message), "a message makes no sense"),
        (batch.orders.iter().all(is_operator), "an order makes no sense"),
        (batch.beat.iter().all(is_heartbeat), "the beat makes no sense"),
    ];
    parts.into_iter().try_for_each(|(is_sound, defect)| is_sound.then_some(()).ok_or(defect))
}

fn is_id(id: u64) -> bool {
    (1..=NUMBER_MAX).contains(&id)
}

fn is_store(store: &StoreInfo) -> bool {
    store.id != 0 && store.address.len().max(store.zone.len()) <= NAME_BYTES_MAX
}

fn is_peer(peer: &Peer) -> bool {
    is_id(peer.id) && peer.store != 0
}

fn is_region(region: &Region) -> bool {
    is_id(region.id)
        && region.version.max(region.members_version) <= NUMBER_MAX
        && !region.start.is_empty()
        && (region.end.is_empty() || region.start < region.end)
        && region.start.len().max(region.end.len()) <= BOUNDARY_BYTES_MAX
        && region.peers.iter().all(is_peer)
}

fn is_message(message: &GroupMessage) -> bool {
    message.from.iter().chain(&message.to).all(is_peer)
        && message.range.iter().all(|range| range.id == message.region && is_region(range))
}

fn is_operator(operator: &Order) -> bool {
    match &operator.what {
        // An honest order may be out of date, so the group judges its range.
        Some(What::Split(right)) => is_id(right.id) && right.peers.iter().all(is_peer),
        Some(What::Members(members)) => members.learners.iter().all(is_peer),
        Some(What::ReadableFrom(from)) => operator.outcomes_from.max(*from) <= NUMBER_MAX,
        _ => true,
    }
}

fn is_heartbeat(heartbeat: &Beat) -> bool {
    heartbeat.led.iter().chain(heartbeat.lost.iter().flat_map(|lost| &lost.region)).all(is_region)
        && heartbeat.stores.iter().all(|store| store.address.len() <= NAME_BYTES_MAX)
        && heartbeat.reports.iter().all(|report| report.bytes <= AMOUNT_MAX)
        && heartbeat.replicas.max(heartbeat.sync_ms) <= AMOUNT_MAX
}
