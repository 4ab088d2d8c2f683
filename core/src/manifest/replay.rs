//! Manifest replay: reads the edit groups and distinguishes a torn tail from corruption.
//!
//! Read-only. Used by `store`, `salvage`, `current_file` and [`crate::Store`].

use alloc::format;
use alloc::vec::Vec;

use nokv_formats::manifest::{Group, UNKNOWN_EDIT, UNKNOWN_FORMAT};
use nokv_formats::{Malformed, TableId};

use super::correct::{corrected, read_rest};
use super::state::ManifestState;
use crate::error::{Error, Result};
use crate::frames::{Frames, ParsedFrame};
use crate::vfs::VfsFile;

/// The result of replaying a manifest.
pub(super) struct Replayed {
    pub state: ManifestState,
    /// Number of the next group.
    pub next_group: u64,
    /// Total length of the valid groups.
    pub whole_bytes: u64,
    /// Whether a torn tail follows them.
    pub torn: bool,
}

/// The result of [`replay_prefix`].
pub(super) struct Prefix {
    pub state: ManifestState,
    /// Number of valid groups.
    pub groups: u64,
    /// Their length.
    pub whole_bytes: u64,
    /// Why it ends there, if not at the end of the file.
    pub problem: Option<(u64, &'static str)>,
    /// The offsets of the groups in which one bit was corrected.
    pub corrected: Vec<u64>,
}

/// Folds the groups of the manifest `file` of the database `db_id`.
///
/// # Errors
/// `Corrupt` for damage that a crash cannot leave; `Unsupported` for groups of a later format.
pub(super) fn replay<F: VfsFile>(file: &str, frames: &mut Frames<F>, db_id: u64) -> Result<Replayed> {
    let mut state = ManifestState::default();
    let end = walk(file, frames, db_id, &mut |data, at, number| {
        let group = Group::decode_data(data).map_err(|m| undecodable(file, at, m))?;
        check_group_identity(file, &group, db_id, at, number)?;
        state
            .fold(&group.edits)
            .map_err(|(_, what)| Error::corrupt(file, at, format!("rule broken: {what}")))?;
        state.check_database(db_id).map_err(|what| Error::corrupt(file, at, format!("expected {what}")))?;
        if number == 0 {
            state.retired.clear();
        }
        Ok(())
    })?;
    Ok(Replayed { state, next_group: end.next_group, whole_bytes: end.whole_bytes, torn: end.torn })
}

/// The end of the valid groups of edits in a manifest file. The fields mean the same as in [`Replayed`].
pub(crate) struct End {
    pub next_group: u64,
    pub whole_bytes: u64,
    pub torn: bool,
}

/// Takes the data of a frame, its offset, and the number that its group must have.
type Visit<'v> = &'v mut dyn FnMut(&[u8], u64, u64) -> Result<()>;

/// Passes each whole frame to `visit`, and decides whether what follows them is torn or corrupt.
pub(crate) fn walk<F: VfsFile>(
    file: &str,
    frames: &mut Frames<F>,
    db_id: u64,
    visit: Visit<'_>,
) -> Result<End> {
    let mut at = 0u64;
    let mut next_group = 0u64;
    while at < frames.len() {
        let (data, end) = match frame(frames, at)? {
            Ok(frame) => frame,
            Err(what) => {
                check_torn(file, frames, at, db_id, next_group, what)?;
                return Ok(End { next_group, whole_bytes: at, torn: true });
            }
        };
        visit(data, at, next_group)?;
        next_group += 1;
        at = end;
    }

    if next_group == 0 {
        return Err(Error::corrupt(file, 0, "the manifest has no edit group"));
    }
    Ok(End { next_group, whole_bytes: at, torn: false })
}

/// The error for a frame at `at` that has a valid checksum but does not decode.
pub(crate) fn undecodable(file: &str, at: u64, m: Malformed) -> Error {
    match m.what {
        UNKNOWN_EDIT | UNKNOWN_FORMAT => {
            Error::Unsupported { what: format!("a manifest newer than {}", m.what), file: file.into() }
        }
        // The frame's checksum holds, so this was written: never a torn end.
        _ => Error::malformed(file, at, m),
    }
}

/// Checks that the group at `at` is group `number` of the database `db_id`.
pub(crate) fn check_group_identity(
    file: &str,
    group: &Group,
    db_id: u64,
    at: u64,
    number: u64,
) -> Result<()> {
    let corrupt = |what: &'static str| Error::corrupt(file, at, what);
    if group.db_id != db_id {
        return Err(corrupt("an edit group belongs to another database"));
    }
    if group.number != number {
        return Err(corrupt("there is a gap in the edit group numbers"));
    }
    if group.durable > at {
        return Err(corrupt("the recorded durable length is outside the file"));
    }
    Ok(())
}

/// Replays the longest prefix that [`replay`] would accept, for repair. Without `db_id`, uses the id in
/// group 0. A group with one wrong bit is corrected.
///
/// # Errors
/// `Unsupported` for groups of a later format.
pub(super) fn replay_prefix<F: VfsFile>(
    file: &str,
    frames: &mut Frames<F>,
    db_id: Option<u64>,
) -> Result<Prefix> {
    let mut state = ManifestState::default();
    let mut at = 0u64;
    let mut groups = 0u64;
    let mut problem = None;
    let mut corrections = Vec::new();
    while at < frames.len() {
        let decoded = match frame(frames, at)? {
            Ok((data, end)) => Group::decode_data(data).map(|group| (group, end)).map_err(|m| m.what),
            Err(what) => corrected(&read_rest(frames, at)?)
                .and_then(|(data, len)| Some((Group::decode_data(&data).ok()?, at + len as u64)))
                .inspect(|_| corrections.push(at))
                .ok_or(what),
        };

        let (group, end) = match decoded {
            Ok(decoded) => decoded,
            Err(what @ (UNKNOWN_EDIT | UNKNOWN_FORMAT)) => {
                let what = format!("a manifest newer than {what}");
                return Err(Error::Unsupported { what, file: file.into() });
            }
            Err(what) => {
                problem = Some((at, what));
                break;
            }
        };
        if group.number != groups || db_id.is_some_and(|id| id != group.db_id) {
            problem = Some((at, "the next group of this database"));
            break;
        }

        // Fold into a copy, because a group that breaks a rule leaves the state half changed.
        let mut next = state.clone();
        let folded = next.fold(&group.edits).map_err(|(_, what)| what);
        if let Err(what) = folded.and_then(|()| next.check_database(group.db_id)) {
            problem = Some((at, what));
            break;
        }
        state = next;
        if groups == 0 {
            state.retired.clear();
        }
        groups += 1;
        at = end;
    }

    // A corrected group that was then rejected is not part of the prefix.
    corrections.retain(|start| *start < at);
    Ok(Prefix { state, groups, whole_bytes: at, problem, corrected: corrections })
}

/// Classifies the invalid frame at `at`. It is a torn tail unless a later valid group records it as synced.
///
/// Group 0 is synced before `CURRENT` names the file, so it cannot be torn.
fn check_torn<F: VfsFile>(
    file: &str,
    frames: &mut Frames<F>,
    at: u64,
    db_id: u64,
    next: u64,
    what: &'static str,
) -> Result<()> {
    if next == 0 {
        return Err(Error::corrupt(file, at, format!("expected {what}")));
    }
    let mut from = at + 8;
    let mut budget = frames.len().saturating_mul(8);
    while let Some(location) = frames.find(from, &mut budget)? {
        if let Some(data) = frames.payload(&location)?
            && let Ok(group) = Group::decode_data(data)
            && (group.db_id, group.number >= next, group.durable > at) == (db_id, true, true)
        {
            return Err(Error::corrupt(file, at, format!("expected {what}")));
        }
        from = location.end;
    }
    Ok(())
}

/// The data of the frame at `at`, and where it ends; or what was expected there.
type Framed<'a> = core::result::Result<(&'a [u8], u64), &'static str>;

fn frame<F: VfsFile>(frames: &mut Frames<F>, at: u64) -> Result<Framed<'_>> {
    let location = match frames.parse_at(at)? {
        ParsedFrame::Record(location) => location,
        ParsedFrame::End => return Ok(Err("a whole record")),
        ParsedFrame::Damage(what) => return Ok(Err(what)),
    };
    Ok(frames.payload(&location)?.map(|data| (data, location.end)).ok_or("the checksum of a record"))
}

/// The number in `name`, if it is a manifest's.
pub(crate) fn parse_name(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("MANIFEST-")?;
    let plain = digits.len() >= 6 && digits.bytes().all(|b| b.is_ascii_digit());
    if plain { digits.parse().ok() } else { None }
}

/// Is the state that of a database in which nothing was ever stored?
pub(super) fn is_fresh(state: &ManifestState, next_group: u64) -> bool {
    next_group == 1
        && state.tables().next().is_none()
        && state.vlog_segments.is_empty()
        && state.raft.is_empty()
        && state.regions.is_empty()
        && state.last_seq.0 == 0
        && TableId(state.next_file_id) <= TableId(1)
}
