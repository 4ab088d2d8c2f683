//! Recovers the best available state from a corrupt `CURRENT` or manifest. Writes nothing.
//!
//! Used only by repair. A normal open fails instead.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use nokv_formats::CfId;
use nokv_formats::current::{CleanClose, Current, NAME, SLOTS};

use super::correct::{corrected, family_names, read_rest};
use super::current_file;
use super::replay::{Prefix, parse_name, replay_prefix};
use super::state::ManifestState;
use super::store::{Manifest, manifest_name, open_frames};
use crate::error::{Error, IoContext, Result};
use crate::vfs::{IoErrorKind, Vfs, join};

/// A file of `CURRENT` or of the manifest that cannot be used as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    /// Its path.
    pub file: String,
    /// What will be done about it.
    pub what: String,
    /// What that loses.
    pub lost: String,
    /// Whether the file exists and should be backed up.
    pub keep: bool,
}

/// The salvaged database state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Found {
    /// The state; `None` if no manifest has a readable start.
    pub state: Option<ManifestState>,
    /// The clean shutdown record, if `CURRENT` is readable and has one.
    pub clean: Option<CleanClose>,
    /// The database id, if `CURRENT` is readable.
    pub db_id: Option<u64>,
    /// Whether the state is older than the files, because a manifest was truncated or is lost.
    pub cut: bool,
    /// Whether the manifest has a torn tail.
    pub torn: bool,
    /// What is wrong; empty if the manifest opens.
    pub problems: Vec<Problem>,
    /// The names of column families in the unreadable parts of manifests. No checksum confirms them.
    pub family_names: BTreeMap<CfId, String>,
}

/// Finds the newest state that can be read.
///
/// # Errors
/// `Unsupported` for a later format; I/O errors.
pub(crate) fn find_state<V: Vfs>(fs: &V, dir: &str) -> Result<Found> {
    let cause = match Manifest::open(fs.clone(), dir, true) {
        Ok(opened) => {
            let state = Some(opened.manifest.state().clone());
            let found = Found { state, clean: opened.clean, ..Found::default() };
            let Some(at) = opened.torn_at else { return Ok(found) };
            let path = join(dir, &manifest_name(current_file::read(fs, dir)?.0.manifest));
            let tail = read_rest(&mut open_frames(fs, &path)?, at)?;
            if corrected(&tail).is_none() {
                return Ok(Found { torn: true, family_names: family_names(&tail), ..found });
            }
            // A torn write lacks more than one bit.
            Error::corrupt(path, at, "the last edit group has a wrong bit")
        }
        Err(error) if is_damage(&error) => error,
        Err(error) => return Err(error),
    };

    let mut found = Found::default();
    let current = match current_file::read(fs, dir) {
        Ok((current, _)) => Some(current),
        Err(error) if is_damage(&error) => {
            found.problems.extend(damaged_current(fs, dir, &error)?);
            None
        }
        Err(error) => return Err(error),
    };
    found.db_id = current.as_ref().map(|current| current.db_id);
    let of_current = found.problems.len();
    found.clean = current.as_ref().and_then(|current| current.clean.clone());

    // Try the manifest that CURRENT names first, then the others from the newest.
    let mut numbers: Vec<u64> =
        fs.list(dir).at("list", dir)?.iter().filter_map(|entry| parse_name(&entry.name)).collect();
    numbers.sort_unstable_by(|a, b| b.cmp(a));
    if let Some(current) = &current {
        numbers.retain(|n| *n != current.manifest);
        numbers.insert(0, current.manifest);
    }

    for number in numbers {
        let named = current.as_ref().is_some_and(|current| current.manifest == number);
        if let Some(state) = try_manifest(fs, dir, number, current.as_ref(), &cause, &mut found)? {
            if !named && current.is_some() {
                let path = join(dir, &manifest_name(number));
                found.problems.push(Problem {
                    file: path,
                    what: "use this older manifest".to_string(),
                    lost: "all later changes to the LSM tree".to_string(),
                    keep: true,
                });
            }
            found.state = Some(state);
            break;
        }
    }

    found.cut = found.state.is_none() || found.problems.iter().skip(of_current).any(|it| !it.lost.is_empty());
    if let Some(state) = &mut found.state
        && let Some(clean) = &found.clean
    {
        state.last_seq = state.last_seq.max(clean.last_seq);
    }
    Ok(found)
}

fn is_damage(error: &Error) -> bool {
    match error {
        Error::Corrupt { .. } => true,
        Error::Io { source, .. } => source.kind == IoErrorKind::NotFound,
        _ => false,
    }
}

fn damaged_current<V: Vfs>(fs: &V, dir: &str, cause: &Error) -> Result<Vec<Problem>> {
    let entries = fs.list(dir).at("list", dir)?;
    let mut problems = Vec::new();
    for name in [NAME, SLOTS[0], SLOTS[1]] {
        if !entries.iter().any(|e| e.name == name) {
            continue;
        }

        let path = join(dir, name);
        let whole = current_file::read_whole(fs, &path, nokv_formats::current::BYTES_MAX)
            .is_ok_and(|bytes| Current::decode(&bytes).is_ok());
        if !whole {
            problems.push(Problem {
                file: path,
                what: format!("replace it: {cause}"),
                lost: String::new(),
                keep: true,
            });
        }
    }

    if problems.is_empty() {
        let what = "recreate it: it is missing".to_string();
        problems.push(Problem { file: join(dir, NAME), what, lost: String::new(), keep: false });
    }
    Ok(problems)
}

/// Replays one manifest's valid prefix and records its problems.
fn try_manifest<V: Vfs>(
    fs: &V,
    dir: &str,
    number: u64,
    current: Option<&Current>,
    cause: &Error,
    found: &mut Found,
) -> Result<Option<ManifestState>> {
    let problems = &mut found.problems;
    let path = join(dir, &manifest_name(number));
    let problem =
        |what: String, lost: &str, keep| Problem { file: path.clone(), what, lost: lost.to_string(), keep };

    let mut frames = match open_frames(fs, &path) {
        Ok(frames) => frames,
        Err(error) if is_damage(&error) => {
            let lost = "all changes to the LSM tree that no other manifest records";
            problems.push(problem(format!("leave it out: {error}"), lost, false));
            return Ok(None);
        }
        Err(error) => return Err(error),
    };

    let Prefix { state, groups, whole_bytes, problem: broken, corrected } =
        replay_prefix(&path, &mut frames, current.map(|current| current.db_id))?;
    for (id, name) in family_names(&read_rest(&mut frames, whole_bytes)?) {
        found.family_names.entry(id).or_insert(name);
    }

    if groups == 0 {
        let what = broken.map_or("at least one group", |(_, what)| what);
        let lost = "all changes to the LSM tree that no other manifest records";
        problems.push(problem(format!("leave it out: expected {what} at byte 0"), lost, true));
        return Ok(None);
    }

    let named = current.is_some_and(|current| current.manifest == number);
    if let Some(at) = corrected.first() {
        let what = match corrected.len() {
            1 => format!("correct one wrong bit in the edit group at byte {at}"),
            n => format!("correct one wrong bit in each of {n} edit groups, from byte {at} on"),
        };
        problems.push(problem(what, "", true));
    }

    let clean = current.and_then(|current| current.clean.as_ref());
    let is_restored = !corrected.is_empty() && clean.is_none_or(|clean| clean.manifest_bytes == whole_bytes);
    if let Some((at, what)) = broken {
        let behind = frames.len().saturating_sub(whole_bytes);
        let what = format!("use its first {groups} edit groups: expected {what} at byte {at}");
        problems.push(problem(what, &format!("the edits in the {behind} bytes from there on"), true));
    } else if named && !is_restored {
        // All groups are valid but opening failed, so the file does not match the clean shutdown record.
        let what = format!("use its {groups} edit groups: {cause}");
        problems.push(problem(what, "later edits, if any", true));
    }
    Ok(Some(state))
}
