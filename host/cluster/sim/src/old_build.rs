//! Emulates a store of an older release: the current code at a lower cluster version, with newer message
//! fields removed.

use nokv_db::core::formats::cluster::{Change, decode_change};
use nokv_proto::Message;
use nokv_proto::v1::group_message::Note;
use nokv_proto::v1::order::What;
use nokv_proto::v1::region_step::Step;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Beat, GroupMessage, RaftBatch, RaftEntry, RegionReport, RegionStep, Request};

/// Clears the fields of a Raft batch that a build of cluster version `level` does not know.
pub(crate) fn strip(batch: &mut RaftBatch, level: u32) {
    for message in &mut batch.messages {
        if let Some(Note::ReadQuestion(question)) = &mut message.note {
            question.shared_version = 0;
        }
    }
    batch.beat.iter_mut().for_each(|beat| (beat.settings, beat.stopping) = (None, false));
    batch.log_offset = 0;
    batch.echoed_log_offset = 0;
    batch.beat.iter_mut().for_each(|beat| (beat.heard, beat.links, beat.lacks_links) = Default::default());

    if level >= 4 {
        return;
    }

    batch.clock = None;
    if level >= 3 {
        return;
    }

    batch.from_mark = None;
    batch.to_mark = None;
    for raft in batch.messages.iter_mut().flat_map(|message| &mut message.message) {
        raft.everywhere = 0;
    }
    if level >= 2 {
        return batch.beat.iter_mut().for_each(|beat| (beat.brief, beat.knows_all) = (false, false));
    }

    batch.level = 0;
    batch.orders.retain(|order| !matches!(order.what, Some(What::Judge(_) | What::Resolve(_))));
    for order in &mut batch.orders {
        order.automatic = false;
    }
    batch.beat = batch.beat.take().map(|Beat { led, reports, lost, replicas, stores, .. }| {
        let old = |RegionReport { members, ready, bytes, cut, .. }| RegionReport {
            members,
            ready,
            bytes,
            cut,
            ..RegionReport::default()
        };
        Beat {
            led,
            reports: reports.into_iter().map(old).collect(),
            lost,
            replicas,
            stores,
            ..Beat::default()
        }
    });
}

/// Clears the fields and commands of a client request that builds below cluster version 5 do not know.
pub(crate) fn strip_request(request: &mut Request) {
    request.shared_version = None;
    request.under_version = None;
    request.lease = 0;
    request.with_details = false;
    request.uses_reserve = false;
    request.take_timestamps = 0;
    request.run_at = 0;

    match &mut request.command {
        Some(Command::Scan(scan)) => scan.locks_of = 0,
        Some(
            Command::Announce(_)
            | Command::Crossing(_)
            | Command::LeaseRanges(_)
            | Command::DeferPushes(_)
            | Command::CountKeys(_)
            | Command::Poll(_)
            | Command::CountCopies(_)
            | Command::ClearSpaces(_)
            | Command::PrepareFlush(_)
            | Command::Configure(_)
            | Command::NewStoreId(_)
            | Command::Erase(_)
            | Command::Enlist(_),
        ) => request.command = None,
        _ => {}
    }
}

/// Returns whether a Raft batch holds data that a build of cluster version `level` would fail on or
/// misinterpret.
pub(crate) fn is_too_new(batch: &RaftBatch, level: u32) -> bool {
    let is_abridged = |message: &GroupMessage| message.message.is_some() && message.range.is_none();
    if level < 5
        && (batch.question.is_some() || batch.answer.is_some() || batch.messages.iter().any(is_abridged))
    {
        return true;
    }
    if level >= 2 {
        return batch.level > level;
    }
    let is_new = |entry: &RaftEntry| match decode_change(&entry.data) {
        Ok((.., Change::Region(step))) => RegionStep::decode(step).is_ok_and(|step| {
            step.outcomes_from != 0 || !matches!(step.step, Some(Step::Split(_) | Step::Forget(_)))
        }),
        _ => false,
    };
    let mut entries =
        batch.messages.iter().flat_map(|message| &message.message).flat_map(|raft| &raft.entries);
    batch.level > 1 || batch.messages.iter().any(|message| message.note.is_some()) || entries.any(is_new)
}
