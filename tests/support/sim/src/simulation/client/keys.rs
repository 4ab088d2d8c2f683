//! The register workload: reads, deletes and writes of unique values on single keys, and a change feed over
//! those keys.

use nokv_client::{Bytes, ClusterError, Position, Result, Span, delete, put};

use super::{Client, Part, is_outcome_unknown, key, number, number_in};
use crate::history::{Op, OpKind};
use crate::simulation::recorder::Get;

pub(super) const KEYS: u64 = 12;

impl Client {
    fn note(&self, at: u64, did: OpKind, begun: u64, is_answered: bool) {
        let mut observed = self.recorder.observed();
        let ended = is_answered.then(|| observed.tick());
        observed.keys.entry(at).or_default().push(Op { did, begun, ended });
    }

    pub async fn write_key(&mut self) -> Result<()> {
        let at = self.rng.below(KEYS);
        let begun = self.recorder.observed().tick();
        let value = if self.rng.chance(100) { 0 } else { begun };
        let mut bytes = value.to_le_bytes().to_vec();
        if self.plan.has(Part::LargeValues) && self.rng.chance(300) {
            bytes.resize(8 + self.rng.below(16 << 10) as usize, 7);
        }
        let write = if value == 0 { delete(key('k', at)) } else { put(key('k', at), bytes) };
        let result = self.cluster.write(vec![write]).await;
        // Record the write if it succeeded or its outcome is unknown. After any other error, no read may
        // return its value.
        if result.as_ref().err().is_none_or(is_outcome_unknown) {
            self.note(at, OpKind::Set(value), begun, result.is_ok());
        }
        self.recorder.observed().written.insert((result?, key('k', at)), value);
        Ok(())
    }

    pub(super) async fn read_any_key(&mut self) -> Result<()> {
        let at = self.rng.below(KEYS);
        self.read_key(at).await
    }

    pub async fn read_keys(&mut self) -> Result<()> {
        for at in 0..KEYS {
            self.read_key(at).await?;
        }
        Ok(())
    }

    async fn read_key(&mut self, at: u64) -> Result<()> {
        let begun = self.recorder.observed().tick();
        let found = if self.rng.chance(500) {
            self.get(key('k', at)).await?
        } else {
            self.read_twice(key('k', at)).await?
        };
        self.note(at, OpKind::Found(found), begun, true);
        Ok(())
    }

    /// Reads the latest value of a key, and records which snapshots came before.
    async fn get(&self, key: Bytes) -> Result<u64> {
        let begun_after = {
            let observed = self.recorder.observed();
            observed.written.last_key_value().map_or(0, |((commit, _), _)| *commit).max(observed.timestamp)
        };
        let found = self.cluster.get(key.clone()).await?;
        if let Some(value) = &found {
            self.recorder.observed().gets.push(Get { key, version: value.version, begun_after });
        }
        Ok(number(found))
    }

    /// Reads a key twice at the same timestamp, with a pause in between, and checks that the results agree.
    async fn read_twice(&mut self, key: Bytes) -> Result<u64> {
        let at = self.cluster.timestamps(1).await?;
        let keys = [key];
        let first = number(self.cluster.get_many_at(at, &keys).await?.remove(0));
        self.pause(50).await;
        let again = number(self.cluster.get_many_at(at, &keys).await?.remove(0));
        if first != again {
            self.recorder.fail("a snapshot changes", format!("{keys:?} at {at} was {first}, then {again}"));
        }
        Ok(first)
    }

    /// Consumes the change feed, starting after `timestamp`. At random times, the client closes the feed and
    /// opens a new one that resumes at the same position.
    pub async fn follow(mut self, timestamp: u64) {
        let mut position = Position::after(timestamp);
        while !self.has_followed() {
            self.rest(100).await;
            if let Err(ClusterError::HistoryGone(_)) = self.follow_from(&mut position).await {
                return self.recorder.count("clients: feeds that fell behind the history");
            }
        }
    }

    fn has_followed(&self) -> bool {
        let observed = self.recorder.observed();
        observed.is_over
            && observed
                .written
                .last_key_value()
                .is_none_or(|((commit, _), _)| *commit <= observed.feed_resolved_ts)
    }

    async fn follow_from(&mut self, position: &mut Position) -> Result<()> {
        let span = Span { start: key('k', 0), end: key('k', KEYS), ..Span::default() };
        let mut feed = self.cluster.changes_since(&span, position.clone()).await?;
        while self.rng.chance(950) && !self.has_followed() {
            for change in feed.next().await? {
                if Position::behind(&change) <= *position {
                    self.recorder
                        .fail("a feed goes back", format!("{} came after {position}", change.commit));
                }
                *position = Position::behind(&change);
                self.recorder
                    .observed()
                    .feed_changes
                    .insert((change.commit, change.key), number_in(&change.value));
            }
            position.clone_from(feed.position());
            self.recorder.observed().feed_resolved_ts = position.timestamp();
            self.rest(300).await;
        }
        Ok(())
    }
}
