//! What `check` and `repair` advise. It depends on the kind of directory, because a repair must not replace
//! data that another node or server still has.

use nokv_core::formats::redis::FAMILY_SYSTEM;
use nokv_db::internal::State;
use nokv_db::{Db, Result};

use super::failures::{NODE_DAMAGE_ADVICE, NODE_FAMILY, looks_like_node};
use super::open_read_only;
use crate::store::{Finding, REPAIR_ADVICE};

/// False if the database does not open.
fn has_family(dir: &str, name: &str) -> bool {
    open_read_only(dir).is_ok_and(|db| db.cf(name).is_some())
}

fn is_node(dir: &str) -> bool {
    looks_like_node(dir) || has_family(dir, NODE_FAMILY)
}

/// The next step after `check` has found damage.
pub(super) fn on_damage(dir: &str) -> &'static str {
    let state = || open_read_only(dir).and_then(|db| db.state());
    match () {
        () if is_node(dir) => NODE_DAMAGE_ADVICE,
        () if matches!(state(), Ok(State::Loading(_) | State::Importing)) => "finish the load first",
        () => REPAIR_ADVICE,
    }
}

/// The note of a repair that has steps.
pub(super) fn before_repair(dir: &str) -> Option<String> {
    if is_node(dir) {
        return Some(format!("a repaired node cannot run again: {NODE_DAMAGE_ADVICE}"));
    }
    let of_pair =
        "if a master or a replica has this data, let that one be the master, and empty this directory";
    has_family(dir, FAMILY_SYSTEM).then(|| of_pair.to_owned())
}

/// What `check` finds in a database whose files are sound, but that cannot be used as it is.
pub(super) fn on_state(db: &Db) -> Result<Option<Finding>> {
    let dir = db.engine().dir();
    let what = match db.state()? {
        State::Loading(_) | State::Importing => db.require_finished().err().map(|error| error.to_string()),
        State::Repaired if is_node(dir) => Some("this node was repaired, and cannot run again".to_owned()),
        // The check of the Redis data lists what an unfinished repair has left.
        State::Repairing | State::Repaired | State::Restored | State::Whole => None,
    };
    Ok(what.map(|what| Finding { file: dir.to_owned(), offset: 0, what }))
}
