//! Refuses a transaction if another one with the same [receipt](nokv_proto::receipt) has committed.
//!
//! A receipt is locked like any checked key. So while one transaction may still commit with it, no other
//! passes, and its commit leaves the status record in the Raft entry that removes the lock.

use nokv_percolator::FinalStatus;
use nokv_proto::receipt::{NOTE_BYTES_MAX, is_receipt};
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Mutation, Repeated};

use super::Refusal;
use crate::group::writes::evaluate::Evaluation;
use crate::planted::{self, Bug};

/// Returns the commit that `command` repeats, if any. A copy of the committed command itself is no repeat: the
/// usual rules answer it.
pub(super) fn check(rows: &Evaluation<'_>, command: &Command) -> Result<Option<Repeated>, Refusal> {
    let (start, primary, mutations) = match command {
        Command::Write(write) => (write.start, write.mutations.first().map(|m| &m.key), &write.mutations),
        Command::Prewrite(prewrite) if !planted::is(Bug::PrewritesIgnoreReceipts) => {
            (prewrite.start, Some(&prewrite.primary), &prewrite.mutations)
        }
        _ => return Ok(None),
    };
    let Some(Mutation { key, value: note, .. }) = mutations.iter().find(|mutation| mutation.is_receipt())
    else {
        return Ok(None);
    };
    // The status records of other keys hold the replies to Redis commands, which the caller must not see.
    if !is_receipt(key) || Some(key) != primary || note.len() > NOTE_BYTES_MAX {
        return Err(Refusal::Invalid(
            "a receipt must have the form of one and a short note, and be the primary key",
        ));
    }

    let record = match rows.overlay.committed_outcome(key) {
        Some(proposed) if !planted::is(Bug::ProposedReceiptsAreUnseen) => Some(proposed),
        _ => rows.data.committed_outcome(key)?,
    };
    Ok(record.and_then(|record| match record.status {
        FinalStatus::Committed(commit) if record.start != start => {
            Some(Repeated { commit, note: record.reply })
        }
        _ => None,
    }))
}
