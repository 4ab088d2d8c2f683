//! Counts the followers that have this client's writes, for the Redis command `WAIT`.
//!
//! The client remembers the key ranges that it has written. Their leaders report how many followers have the
//! log up to an index that was committed after those writes. The result is the lowest count, so it is never
//! too high.

use std::collections::BTreeMap;

use nokv_proto::Bytes;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{CountCopies, Region};

use crate::cluster::Cluster;
use crate::cluster::routing::send::{AttemptError, protocol, run_all};
use crate::error::Result;
use crate::net::Net;
use crate::space::FIRST_KEY;

/// Beyond this many ranges, the whole key space counts as written.
const RANGES_MAX: usize = 4096;

/// The id and the version of a region.
type Epoch = (u64, u64);

/// Whether the answer to `command` can acknowledge a write.
pub(in crate::cluster) const fn is_write(command: &Command) -> bool {
    match command {
        Command::Run(run) => run.writes,
        Command::Write(_) | Command::Prewrite(_) | Command::Commit(_) | Command::CheckTxn(_) => true,
        Command::PrepareFlush(_) => true,
        _ => false,
    }
}

#[derive(Clone, Default)]
struct Range {
    start: Bytes,
    end: Bytes,
    /// The sequence number of the last write to this range.
    write: u64,
    /// The number of followers that are known to have that write; `None` until they are counted.
    followers: Option<u32>,
}

/// The ranges that a client has written.
#[derive(Default)]
pub(in crate::cluster) struct Written {
    ranges: BTreeMap<Epoch, Range>,
    writes: u64,
}

impl Written {
    pub(in crate::cluster) fn note_write(&mut self, region: &Region) {
        self.writes += 1;
        if self.ranges.len() >= RANGES_MAX {
            self.include_all();
        }
        let new = || Range { start: region.start.clone(), end: region.end.clone(), ..Range::default() };
        let range = self.ranges.entry((region.id, region.version)).or_insert_with(new);
        range.write = self.writes;
        range.followers = None;
    }

    fn include_all(&mut self) {
        self.ranges =
            BTreeMap::from([((0, 0), Range { start: FIRST_KEY, write: self.writes, ..Range::default() })]);
    }
}

/// The writes that a client had finished at some moment.
#[doc(hidden)]
pub struct WriteCopies<N: Net> {
    cluster: Cluster<N>,
    /// The written ranges. Each keeps the log index of its first count for each region, so that a lagging
    /// follower can reach that index.
    ranges: Vec<(Epoch, Range, BTreeMap<Epoch, u64>)>,
}

impl<N: Net> Cluster<N> {
    /// Returns the writes that this client and its clones have finished. If there are none, the whole key
    /// space counts as written.
    #[doc(hidden)]
    pub fn write_copies(&self) -> WriteCopies<N> {
        let mut written = self.inner.written.lock();
        if written.ranges.is_empty() {
            written.include_all();
        }
        let ranges = written.ranges.iter().map(|(epoch, range)| (*epoch, range.clone(), BTreeMap::new()));
        WriteCopies { cluster: self.clone(), ranges: ranges.collect() }
    }

    /// Asks the regions that now hold the range for their follower counts, and records the lowest.
    async fn count_followers(
        &self,
        (epoch, range, indexes): &mut (Epoch, Range, BTreeMap<Epoch, u64>),
    ) -> Result<()> {
        let mut key = range.start.clone();
        let mut lowest = u32::MAX;
        let mut backoff = self.backoff();
        loop {
            let route = self.locate(&key, &mut backoff).await?;
            let index = indexes.entry((route.region.id, route.region.version)).or_default();
            match self
                .try_command(&route, Command::CountCopies(CountCopies { index: *index }), 0, &backoff)
                .await
            {
                Ok(Answer::Copies(copies)) => {
                    *index = copies.index;
                    lowest = lowest.min(copies.followers);
                    key = route.region.end.clone();
                    if key.is_empty() || (!range.end.is_empty() && key >= range.end) {
                        break;
                    }
                }
                Ok(_) => return Err(protocol(&route.address, "expected a count of followers")),
                Err(AttemptError::Retry(retry)) => retry.wait(&self.inner.net, &mut backoff).await?,
                Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
                Err(AttemptError::Fatal(error)) => return Err(error),
            }
        }

        range.followers = Some(lowest);
        // The count does not hold for a write that the range has received in the meantime.
        if let Some(known) =
            self.inner.written.lock().ranges.get_mut(epoch).filter(|known| known.write == range.write)
        {
            known.followers = range.followers;
        }
        Ok(())
    }
}

impl<N: Net> WriteCopies<N> {
    /// Returns how many followers are known to have synced all of the writes. Asks again where fewer than
    /// `wanted` were.
    ///
    /// # Errors
    /// Fails if a region is unavailable, or its leader's release cannot count.
    pub async fn count(&mut self, wanted: u32) -> Result<u32> {
        let mut counts = Vec::new();
        for part in &mut self.ranges {
            if part.1.followers.unwrap_or(0) < wanted {
                counts.push(self.cluster.count_followers(part));
            }
        }
        run_all(counts).await.into_iter().collect::<Result<()>>()?;
        Ok(self.ranges.iter().map(|(_, range, _)| range.followers).min().flatten().unwrap_or(0))
    }
}
