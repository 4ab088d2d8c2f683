//! Before `WATCH` replies, the other gateways deliver their pending invalidations for its keys. Otherwise
//! a program could compute a new value from a stale cache, and `EXEC` would accept it.
//!
//! ```text
//! query := "tracking" (1 | 0)                     whether clients of the sender track
//!        | "watched" swapped (version key)*       numbers are u64, big-endian; the answer is the peer's number
//! ```
//! 1. A gateway announces that it tracks. Until all peers have answered, its clients cannot cache.
//! 2. A peer counts as tracking if one of its requests was lost.
//! 3. A change that is older than [`PENDING_MS_MAX`] needs no query. By then each gateway has either delivered
//!    it, or has flushed the caches of its clients.
//! 4. If a peer that tracks does not answer, `EXEC` fails.

use nokv_percolator::unix_ms;
use nokv_redis_data::unit::SpaceKey;

use super::{Link, PEER_WAIT_MS, REQUEST_BYTES_MAX};
use crate::server::gateway::tracking::PENDING_MS_MAX;
use crate::server::gateway::{Frontend, Task};
use crate::server::state::State;

const TRACKING: &[u8] = b"tracking";
const WATCHED: &[u8] = b"watched";
/// A gateway that leaves the member list may be frozen, and then flushes no caches. It counts as silent for
/// as long as the changes before its departure are pending.
pub(super) const DEPARTURE_MS: u64 = PENDING_MS_MAX;

/// What a gateway knows of tracking beyond its own clients.
#[derive(Default)]
pub(super) struct Caches {
    /// The request that announced that this gateway tracks, or 0 if it does not or had no peers.
    announced: u64,
    /// A timestamp at or after the last `SWAPDB`.
    swapped: u64,
    /// A peer that has left the member list may have clients with caches until this time.
    pub(super) departed_until_ms: u64,
}

impl Link {
    pub(super) const fn may_track(&self) -> bool {
        self.tracks_since != 0 || !self.mirror.is_complete
    }
}

fn number_of(word: &[u8]) -> Option<u64> {
    word.try_into().ok().map(u64::from_be_bytes)
}

impl Frontend {
    /// Tells the peers whether clients of this gateway track.
    pub(in crate::server::gateway) fn announce_tracking(&self, is_on: bool) {
        let is_sent = self.send_query(&[TRACKING, &[is_on.into()]], true);
        self.peers.borrow_mut().caches.announced = if is_on && is_sent { self.last_request() } else { 0 };
    }

    /// Repeats the announcement that this gateway tracks, as part of a full resend of its counts.
    pub(super) fn repeat_tracking(&self) {
        if self.change_log.borrow().is_some() {
            self.send_query(&[TRACKING, &[1]], true);
        }
    }

    pub(in crate::server::gateway) fn is_tracking_announced(&self) -> bool {
        let peers = self.peers.borrow();
        peers.links.values().all(|link| link.answered >= peers.caches.announced)
    }

    pub(in crate::server::gateway) fn note_swap(&self, timestamp: u64) {
        self.peers.borrow_mut().caches.swapped = timestamp;
    }

    /// Answers a query of this module, and returns `None` for any other.
    pub(super) fn answer_for_caches(
        &self,
        state: &mut State,
        from: u64,
        request: u64,
        words: &[&[u8]],
    ) -> Option<String> {
        match *words {
            [TRACKING, is_on] => {
                self.peers.borrow_mut().links.get_mut(&from)?.tracks_since =
                    if is_on == [1] { request } else { 0 };
                Some(String::new())
            }
            [WATCHED, swapped, ref pairs @ ..] => {
                // Tracking goes by the name of a key, whatever its database.
                let version = |[version, key]: &[&[u8]; 2]| Some((number_of(version)?, (0, key.to_vec())));
                let versions = pairs.as_chunks().0.iter().map(version).collect::<Option<Vec<_>>>()?;
                self.deliver_swap(state, number_of(swapped)?);
                self.deliver_changes(state, versions);
                Some(self.peers.borrow().own.to_string())
            }
            _ => None,
        }
    }
}

impl Task {
    /// Has the peers deliver these versions of keys, which were read at the timestamp `at`. Returns false if
    /// one of their clients may still cache an older version.
    pub(in crate::server::gateway) async fn deliver_at_peers(
        &self,
        versions: &[(u64, SpaceKey)],
        at: u64,
    ) -> bool {
        let is_pending = |version: u64| version != 0 && unix_ms(at.saturating_sub(version)) <= PENDING_MS_MAX;
        let swapped = Some(self.peers.borrow().caches.swapped).filter(|swapped| is_pending(*swapped));
        let mut pending = versions.iter().filter(|(version, _)| is_pending(*version)).peekable();
        if pending.peek().is_none() && swapped.is_none() {
            return true;
        }

        while self.peers.borrow().links.values().any(Link::may_track) {
            let mut words = vec![WATCHED.to_vec(), swapped.unwrap_or(0).to_be_bytes().to_vec()];
            let mut bytes = 0;
            while let Some((version, (_, key))) = pending.next_if(|_| bytes < REQUEST_BYTES_MAX / 2) {
                bytes += 64 + key.len();
                words.extend([version.to_be_bytes().to_vec(), key.clone()]);
            }

            let query = crate::executor::borrowed(&words);
            let answers = self.ask_peers(&query, PEER_WAIT_MS).await.unwrap_or_default();
            let is_silent =
                |(number, link): (&u64, &Link)| link.may_track() && !answers.contains(&number.to_string());
            if self.peers.borrow().links.iter().any(is_silent) {
                return false;
            }

            if pending.peek().is_none() {
                break;
            }
        }

        self.router.now_ms() >= self.peers.borrow().caches.departed_until_ms
    }
}
