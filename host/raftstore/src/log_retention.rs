//! What of the log the replicas still need.
//!
//! Who may call it: the store. A record of entries is needed until what they did is flushed; a vote, until a row with a copy of it
//! is. Everything before the first such record may go.

use std::collections::{BTreeMap, VecDeque};

use nokv_db::{Position, Seq};

#[derive(Debug, Default)]
struct Need {
    /// The last index of each record of entries, and where it stands.
    entries: VecDeque<(u64, Position)>,
    /// Where the newest vote stands, unless a flushed row has it.
    vote: Option<Position>,
    /// Which seq made which index applied; each of these rows has a copy of the vote.
    rows: VecDeque<(Seq, u64, Option<Position>)>,
}

/// See the module.
#[derive(Debug, Default)]
pub struct LogRetention {
    peers: BTreeMap<u64, Need>,
}

impl LogRetention {
    /// A record was written with entries up to `last`, a vote, or both.
    pub fn stored(&mut self, peer: u64, at: Position, last: Option<u64>, vote: bool) {
        let need = self.peers.entry(peer).or_default();
        if let Some(last) = last {
            need.entries.push_back((last, at));
        }
        if vote {
            need.vote = Some(at);
        }
    }

    /// The write `seq` applied entries up to `index`; was the newest vote copied into its row?
    pub fn applied(&mut self, peer: u64, seq: Seq, index: u64, vote: bool) {
        let need = self.peers.entry(peer).or_default();
        let vote = need.vote.filter(|_| vote);
        need.rows.push_back((seq, index, vote));
    }

    /// Everything up to `seq` is in tables.
    pub fn flushed(&mut self, seq: Seq) {
        for need in self.peers.values_mut() {
            while need.rows.front().is_some_and(|(at, ..)| *at <= seq) {
                let Some((_, index, vote)) = need.rows.pop_front() else { break };
                while need.entries.front().is_some_and(|(last, _)| *last <= index) {
                    need.entries.pop_front();
                }
                if vote.is_some() && need.vote == vote {
                    need.vote = None;
                }
            }
        }
    }

    /// The first record that a replica needs.
    fn first_of(need: &Need) -> Option<Position> {
        [need.entries.front().map(|(_, at)| *at), need.vote].into_iter().flatten().min()
    }

    /// The first record that anyone needs; `None`: none is.
    pub fn first(&self) -> Option<Position> {
        self.peers.values().filter_map(Self::first_of).min()
    }

    /// The replicas that need something before `place`, and that no flush will free of it.
    pub fn behind(&self, position: Position) -> Vec<u64> {
        let is_behind =
            |need: &Need| need.rows.is_empty() && Self::first_of(need).is_some_and(|at| at < position);
        let needs = self.peers.iter().filter(|(_, need)| is_behind(need));
        needs.map(|(peer, _)| *peer).collect()
    }

    /// What a replica needs is written again behind all this.
    pub fn forget(&mut self, peer: u64) {
        self.peers.remove(&peer);
    }
}
