//! Single keys, written with values that are all different; and the change feed of these keys.

use nokv_client::{Bytes, ClusterError, Position, Result, Span, delete, put};

use super::{Client, Part, is_open, key, number, number_in};
use crate::history::{Did, Op};

pub(super) const KEYS: u64 = 12;

impl Client {
    fn note(&self, at: u64, did: Did, begun: u64, is_answered: bool) {
        let mut seen = self.notes.seen();
        let ended = is_answered.then(|| seen.tick());
        seen.keys.entry(at).or_default().push(Op { did, begun, ended });
    }

    pub async fn write_key(&mut self) -> Result<()> {
        let (at, begun) = (self.dice.below(KEYS), self.notes.seen().tick());
        let value = if self.dice.chance(100) { 0 } else { begun };
        let mut bytes = value.to_le_bytes().to_vec();
        if self.plan.has(Part::LargeValues) && self.dice.chance(300) {
            bytes.resize(8 + self.dice.below(16 << 10) as usize, 7);
        }
        let write = if value == 0 { delete(key('k', at)) } else { put(key('k', at), bytes) };
        let result = self.cluster.write(vec![write]).await;
        // After any other error nobody may find it.
        if result.as_ref().err().is_none_or(is_open) {
            self.note(at, Did::Set(value), begun, result.is_ok());
        }
        self.notes.seen().written.insert((result?, key('k', at)), value);
        Ok(())
    }

    pub(super) async fn read_any_key(&mut self) -> Result<()> {
        let at = self.dice.below(KEYS);
        self.read_key(at).await
    }

    pub(super) async fn read_keys(&mut self) -> Result<()> {
        for at in 0..KEYS {
            self.read_key(at).await?;
        }
        Ok(())
    }

    async fn read_key(&mut self, at: u64) -> Result<()> {
        let begun = self.notes.seen().tick();
        let found = if self.dice.chance(500) {
            number(self.cluster.get(key('k', at)).await?)
        } else {
            self.read_twice(key('k', at)).await?
        };
        self.note(at, Did::Found(found), begun, true);
        Ok(())
    }

    /// Reads a key at one moment, and later at the same moment again.
    async fn read_twice(&mut self, key: Bytes) -> Result<u64> {
        let (at, keys) = (self.cluster.timestamps(1).await?, [key]);
        let first = number(self.cluster.get_many_at(at, &keys).await?.remove(0));
        self.pause(50).await;
        let again = number(self.cluster.get_many_at(at, &keys).await?.remove(0));
        if first != again {
            self.notes.wrong("a snapshot changes", format!("{keys:?} at {at} was {first}, then {again}"));
        }
        Ok(first)
    }

    /// Follows the changes after `timestamp`, and now and then starts a new feed where the last one stopped.
    pub async fn follow(mut self, timestamp: u64) {
        let mut position = Position::after(timestamp);
        while !self.has_followed() {
            self.rest(100).await;
            if let Err(ClusterError::HistoryGone(_)) = self.follow_from(&mut position).await {
                return self.notes.count("clients: feeds that fell behind the history");
            }
        }
    }

    fn has_followed(&self) -> bool {
        let seen = self.notes.seen();
        seen.is_over && seen.written.last_key_value().is_none_or(|((commit, _), _)| *commit <= seen.fed_to)
    }

    async fn follow_from(&mut self, position: &mut Position) -> Result<()> {
        let span = Span { start: key('k', 0), end: key('k', KEYS), ..Span::default() };
        let mut feed = self.cluster.changes_since(&span, position.clone()).await?;
        while self.dice.chance(950) && !self.has_followed() {
            for change in feed.next().await? {
                if Position::behind(&change) <= *position {
                    self.notes.wrong("a feed goes back", format!("{} came after {position}", change.commit));
                }
                *position = Position::behind(&change);
                self.notes.seen().fed.insert((change.commit, change.key), number_in(&change.value));
            }
            position.clone_from(feed.position());
            self.notes.seen().fed_to = position.timestamp();
            self.rest(300).await;
        }
        Ok(())
    }
}
