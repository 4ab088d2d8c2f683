//! Rejects Raft batches that no correct store would send, and that could crash the receiver or permanently
//! corrupt the region map.
//!
//! This guards against bugs, not attacks: stores trust each other. `group::raft` validates the Raft messages
//! themselves.

use nokv_proto::v1::order::What;
use nokv_proto::v1::{
    Beat as StoreHeartbeat, GroupMessage, LeaderCheck, Order, Peer, RaftBatch, Region, Settings, StoreInfo,
    TimeAnswer,
};

use crate::limits::BOUNDARY_BYTES_MAX;
use crate::settings::Setting;

/// Upper limit for ids, versions and timestamps in a received Raft batch, so that incrementing them cannot
/// overflow.
const NUMBER_MAX: u64 = u64::MAX >> 1;
/// Upper limit for sizes and millisecond values in a received Raft batch, so that summing or shifting them
/// cannot overflow.
const AMOUNT_MAX: u64 = NUMBER_MAX >> 18;
/// Maximum length of an address or a zone name, in bytes.
const NAME_BYTES_MAX: usize = 4096;

/// Validates a Raft batch. The error names the invalid part.
pub(super) fn check(batch: &RaftBatch) -> Result<(), &'static str> {
    let parts = [
        (batch.from.as_ref().is_some_and(is_store), "invalid sender in Raft batch"),
        (batch.time_limit <= NUMBER_MAX && batch.unix_ms <= AMOUNT_MAX, "invalid timestamp in Raft batch"),
        (batch.clock.is_none_or(|clock| clock.time_ms <= AMOUNT_MAX), "invalid cluster time in Raft batch"),
        (batch.messages.iter().all(is_message), "invalid message in Raft batch"),
        (batch.question.iter().chain(&batch.answer).all(is_check), "invalid leader check in Raft batch"),
        (batch.time_answers.iter().all(is_time_answer), "invalid timestamps in Raft batch"),
        (batch.orders.iter().all(is_operator), "invalid operator in Raft batch"),
        (batch.beat.iter().all(is_heartbeat), "invalid node heartbeat in Raft batch"),
    ];
    parts.into_iter().try_for_each(|(is_sound, defect)| is_sound.then_some(()).ok_or(defect))
}

fn is_id(id: u64) -> bool {
    (1..=NUMBER_MAX).contains(&id)
}

fn is_time_answer(answer: &TimeAnswer) -> bool {
    answer.time.is_none_or(|time| time.first <= NUMBER_MAX)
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

fn is_check(check: &LeaderCheck) -> bool {
    [&check.peers, &check.terms, &check.rounds].iter().all(|column| column.len() == check.regions.len())
}

fn is_operator(operator: &Order) -> bool {
    match &operator.what {
        // The split key is not validated here but by the replica, because a correct scheduler may send a
        // stale split operator.
        Some(What::Split(right)) => is_id(right.id) && right.peers.iter().all(is_peer),
        Some(What::Members(members)) => members.learners.iter().all(is_peer),
        Some(What::ReadableFrom(from)) => operator.outcomes_from.max(*from) <= NUMBER_MAX,
        _ => true,
    }
}

fn are_settings(settings: Settings) -> bool {
    Setting::ALL.iter().all(|setting| setting.get(settings).is_none_or(|value| setting.check(value).is_ok()))
}

fn is_heartbeat(heartbeat: &StoreHeartbeat) -> bool {
    heartbeat.led.iter().chain(heartbeat.lost.iter().flat_map(|lost| &lost.region)).all(is_region)
        && heartbeat.stores.iter().all(|store| store.address.len() <= NAME_BYTES_MAX)
        && heartbeat.reports.iter().all(|report| report.bytes <= AMOUNT_MAX)
        && heartbeat.settings.is_none_or(are_settings)
        && heartbeat.replicas.max(heartbeat.sync_ms) <= AMOUNT_MAX
}
