//! Queries about the clients of peers. The answers are gathered before a command runs, and its handler adds
//! them to its own result. A query has no side effects: the handlers of `KILL` and `UNBLOCK` send it again to
//! have it executed.
//!
//! | query | answer |
//! |---|---|
//! | `list ...`, as for `CLIENT` | the lines |
//! | `kill ...`, `unblock ...`, as for `CLIENT` | the number of matching clients |
//! | `counts` | the numbers of `INFO clients`, separated by spaces |
//! | `cursor NUMBER` | the position of that `SCAN` cursor, in hexadecimal |
//! | `named RUN_ID` | none; a Sentinel has named that server as the master |

use nokv_redis_data::cursors;

use crate::commands::{Call, Entry, clients, info};
use crate::server::state::State;

pub(crate) const COUNTS: &[&[u8]] = &[b"counts"];

/// The query that a command needs the peers to answer.
pub(crate) fn peer_query<'a>(entry: &Entry, args: &'a [&'a [u8]]) -> Option<&'a [&'a [u8]]> {
    match (entry.parent.map(|parent| parent.name), entry.command.name) {
        (Some("client"), "list" | "kill" | "unblock") => args.get(1..),
        (None, "info") if info::shows("clients", args) => Some(COUNTS),
        _ => None,
    }
}

impl State {
    /// Answers a peer's query, and carries it out if `acts`. An invalid query has an empty answer.
    pub(crate) fn answer_peer(&mut self, query: &[&[u8]], acts: bool) -> String {
        let Some((name, args)) = query.split_first() else { return String::new() };
        let answer = match name.to_ascii_lowercase().as_slice() {
            b"list" => clients::list_own(self, args),
            b"kill" => clients::kill_own(self, args, None, acts).map(|count| count.to_string()),
            b"unblock" => clients::unblock_own(self, args, acts).map(|found| u8::from(found).to_string()),
            b"cursor" => cursors::parse(args.first().unwrap_or(name)).map(|cursor| {
                base16ct::lower::encode_string(&self.cursors.share(cursor).unwrap_or_default())
            }),
            b"counts" => Ok(info::client_counts(self).map(|count| count.to_string()).join(" ")),
            _ => Ok(String::new()),
        };
        answer.unwrap_or_default()
    }

    /// Caches the position that the peers have answered for a cursor, or that none knows it.
    pub(crate) fn adopt_cursor(&self, cursor: u64, answers: &[String]) {
        let mut positions = answers.iter().filter_map(|answer| base16ct::lower::decode_vec(answer).ok());
        self.cursors.adopt(cursor, positions.find(|position| !position.is_empty()));
    }
}

impl Call<'_> {
    /// What the peers have answered to a query of this client's unit.
    pub(crate) fn peer_answers(&self, query: &[&[u8]]) -> Vec<String> {
        let query: Vec<Vec<u8>> = query.iter().map(|arg| arg.to_vec()).collect();
        self.client.borrow().routing.peer_answers.get(&query).cloned().unwrap_or_default()
    }

    /// Has the peers carry out this `CLIENT` command too. Returns the number of clients that it matched
    /// there.
    pub(crate) fn order_peers(&mut self) -> usize {
        let query = &self.args[1..];
        self.state.notify_remote(super::Event::Order(query));
        self.peer_answers(query)
            .iter()
            .filter_map(|count| count.parse::<usize>().ok())
            .fold(0, usize::saturating_add)
    }
}
