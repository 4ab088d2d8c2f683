//! Decides which records of one interval are written, and counts the others. It reads no clock.
//!
//! 1. Records that differ only in the client's port number form a group. Its first [`LINES_MAX`] are written.
//! 2. Denials beyond the limits on groups join one group for their host, or else one for all hosts.
//! 3. Other records have groups of their own, and are all written beyond the limit. So only a repetition of a
//!    command is ever left out, and no flood hides a different command.

use super::{Actor, DENIED, Record};

/// The number of records of one group that are written in an interval.
const LINES_MAX: u64 = 10;
/// The limit on groups of denials, and on other groups.
const GROUPS_MAX: usize = 64;
/// The limit on groups of denials from one host.
const HOST_GROUPS_MAX: usize = 16;
/// Stands for the fields in which the denials of a group differ.
const VARIOUS: &str = "(various)";

/// A record with a host in place of the address, and the number of its occurrences.
type Group = (Record, u64);

pub(super) struct Flood {
    denials: Vec<Group>,
    commands: Vec<Group>,
}

/// Counts an occurrence, and returns whether to write it; `None` if that needs a new group and there is no
/// room.
fn count(groups: &mut Vec<Group>, key: &Record, has_room: bool) -> Option<bool> {
    if let Some((_, count)) = groups.iter_mut().find(|(known, _)| known == key) {
        *count += 1;
        return Some(*count <= LINES_MAX);
    }
    if has_room {
        groups.push((key.clone(), 1));
    }
    has_room.then_some(true)
}

impl Flood {
    pub const fn new() -> Self {
        Self { denials: Vec::new(), commands: Vec::new() }
    }

    pub const fn is_empty(&self) -> bool {
        self.denials.is_empty() && self.commands.is_empty()
    }

    /// Counts a record, and returns whether to write it.
    pub fn admit(&mut self, record: &Record) -> bool {
        let mut key = record.clone();
        let host = &mut key.actor.from;
        host.truncate(host.rfind(':').unwrap_or(host.len()));
        if key.result != DENIED {
            let has_room = self.commands.len() < GROUPS_MAX;
            return count(&mut self.commands, &key, has_room).unwrap_or(true);
        }
        let groups = &mut self.denials;
        let has_room = groups.len() < GROUPS_MAX;
        let of_host = groups.iter().filter(|(known, _)| known.actor.from == key.actor.from).count();
        if let Some(is_written) = count(groups, &key, has_room && of_host < HOST_GROUPS_MAX) {
            return is_written;
        }
        let actor = Actor { user: VARIOUS.to_owned(), ..key.actor };
        let mut key = Record { actor, action: VARIOUS.to_owned(), result: DENIED, reason: String::new() };
        if let Some(is_written) = count(groups, &key, has_room) {
            return is_written;
        }
        VARIOUS.clone_into(&mut key.actor.from);
        count(groups, &key, true) == Some(true)
    }

    /// Ends the interval. Returns each group that has unwritten records, with their number.
    pub fn take(&mut self) -> Vec<Group> {
        let Self { denials, commands } = std::mem::replace(self, Self::new());
        let flooded = denials.into_iter().chain(commands).filter(|(_, count)| *count > LINES_MAX);
        flooded.map(|(record, count)| (record, count - LINES_MAX)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Port;
    use super::*;

    fn record(from: &str, action: &str, result: &'static str) -> Record {
        let actor = Actor::new(Port::Redis, Some("app"), from);
        Record { actor, action: action.to_owned(), result, reason: String::new() }
    }

    #[test]
    fn repetitions_from_one_host_become_one_summary() {
        let mut flood = Flood::new();
        let written = (0..102).filter(|port| flood.admit(&record(&format!("[::1]:{port}"), "auth", DENIED)));
        assert_eq!(written.count(), 10);
        assert_eq!(flood.take(), [(record("[::1]", "auth", DENIED), 92)]);
        assert!(flood.is_empty() && flood.admit(&record("[::1]:1", "auth", DENIED)));
    }

    #[test]
    fn varied_denials_of_one_host_do_not_hide_another_host() {
        let mut flood = Flood::new();
        for key in 0..1000 {
            flood.admit(&record("a:1", &format!("get {key}"), DENIED));
        }
        assert_eq!(flood.denials.len(), HOST_GROUPS_MAX + 1);
        assert!(flood.admit(&record("b:1", "auth", DENIED)));
    }

    #[test]
    fn denials_of_many_hosts_are_all_counted_in_bounded_memory() {
        let mut flood = Flood::new();
        let written = (0..1000).filter(|host| flood.admit(&record(&format!("{host}:1"), "auth", DENIED)));
        let written = written.count() as u64;
        assert_eq!(flood.denials.len(), GROUPS_MAX + 1);
        assert_eq!(written + flood.take().iter().map(|(_, count)| count).sum::<u64>(), 1000);
    }

    #[test]
    fn no_flood_hides_a_different_command() {
        let mut flood = Flood::new();
        for number in 0..1000 {
            flood.admit(&record(&format!("{number}:1"), "auth", DENIED));
            assert_eq!(flood.admit(&record("a:1", "flushall", "ok")), number < LINES_MAX);
            assert!(flood.admit(&record("a:1", &format!("acl deluser {number}"), "ok")));
        }
        assert_eq!(flood.commands.len(), GROUPS_MAX);
    }
}
