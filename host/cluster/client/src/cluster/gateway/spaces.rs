//! Operations on whole Redis spaces, for gateways: counting and sampling their keys. A count reads only the
//! regions that have [changed](crate::cluster::reads::poll) since the last one.

use std::collections::BTreeMap;
use std::sync::Arc;

use nokv_formats::redis::SPACES;
use nokv_formats::redis::counters::Totals;
use nokv_proto::Bytes;
use nokv_proto::spaces::Selection;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::response::Answer;
use nokv_proto::v1::{CountKeys, Lock, Poll, Region, RegionMark, Scan};
use parking_lot::Mutex;

use crate::backoff::Backoff;
use crate::cluster::commit::lock_resolver::Reader;
use crate::cluster::routing::region_cache::Route;
use crate::cluster::routing::send::{AttemptError, TxnRefusal, protocol, run_all};
use crate::cluster::{Cluster, Span};
use crate::error::{ClusterError, Result};
use crate::net::Net;

/// The interval at which a region that is still counting its keys is asked again.
const POLL_MS: u64 = 25;
/// The longest total wait for regions that are counting their keys. This wait extends the deadline.
const COUNTING_MS_MAX: u64 = 60_000;

/// The counters of one region; see `KeyTotals` in `store.proto`.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct RegionTotals {
    pub region: Arc<Region>,
    pub totals: [Totals; SPACES],
    pub is_snapshot: bool,
    pub tombstones: u32,
}

/// Counters that hold from the timestamp `at` on, while their region stays at `mark`.
pub(in crate::cluster) struct MarkedTotals {
    at: u64,
    mark: RegionMark,
    totals: RegionTotals,
}

/// The cached counters, by region id and version.
type KnownTotals = BTreeMap<(u64, u64), Arc<MarkedTotals>>;
pub(in crate::cluster) type Counted = Mutex<KnownTotals>;

/// Collects one answer from each region of a selection.
pub(in crate::cluster) struct Gather {
    rows: Selection,
    /// The answers so far, by region id and version.
    answers: BTreeMap<(u64, u64), Answer>,
    pub(in crate::cluster) backoff: Backoff,
    /// The time spent waiting for regions that are counting their keys.
    counting_ms: u64,
}

pub(in crate::cluster) enum Gathered {
    /// The answers of regions that cover the selection without overlap.
    All(Vec<(Route, Answer)>),
    Locked(Vec<Lock>),
    /// A region has been counting its keys for too long.
    Counting(Route),
}

fn id_of(route: &Route) -> (u64, u64) {
    (route.region.id, route.region.version)
}

#[doc(hidden)]
impl<N: Net> Cluster<N> {
    /// Reads the counters of the regions with keys of `spaces`, which has a bit for each. Returns `None` if
    /// the token does not allow that, or the counters are not ready in time.
    pub async fn count_keys(&self, at: u64, spaces: u32) -> Result<Option<Vec<RegionTotals>>> {
        let mut gather = self.begin_gather(Selection::keys(spaces), self.backoff());
        let mut reader = Reader::at(at);

        // The placeholder answers keep `gather` from asking the unchanged regions.
        let known = self.unchanged_totals(at).await;
        gather.answers.extend(known.keys().map(|id| (*id, Answer::Done(Default::default()))));

        let answers = loop {
            let count = Command::CountKeys(CountKeys { at, spaces, pushed: reader.bypassed() });
            match self.gather(&mut gather, &count).await {
                Ok(Gathered::All(answers)) => break answers,
                Ok(Gathered::Locked(locks)) => {
                    self.resolve_for_read(locks, &mut reader, &gather.backoff).await?
                }
                Ok(Gathered::Counting(_)) | Err(ClusterError::Invalid(_) | ClusterError::Denied { .. }) => {
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
        };

        let decode = |(route, answer): (Route, Answer)| {
            let id = id_of(&route);
            if let Some(known) = known.get(&id) {
                return Ok(known.totals.clone());
            }

            let wrong = || protocol(&route.address, "expected the counters of a region");
            let Answer::KeyTotals(answer) = answer else { return Err(wrong()) };
            let totals: Option<Vec<_>> =
                answer.totals.iter().map(|totals| Totals::decode(totals).ok()).collect();
            let totals = totals.and_then(|totals| totals.try_into().ok()).ok_or_else(wrong)?;
            let totals = RegionTotals {
                region: route.region,
                totals,
                is_snapshot: answer.is_snapshot,
                tombstones: answer.tombstones,
            };

            if let Some(mark) = answer.mark {
                self.inner
                    .counted
                    .lock()
                    .insert(id, Arc::new(MarkedTotals { at, mark, totals: totals.clone() }));
            }
            Ok(totals)
        };
        answers.into_iter().map(decode).collect::<Result<_>>().map(Some)
    }

    /// Returns the earlier counts that hold at `at`, and forgets those that are outdated.
    async fn unchanged_totals(&self, at: u64) -> KnownTotals {
        let mut known = self.inner.counted.lock().clone();
        known.retain(|_, known| known.at <= at);
        let marks: Vec<_> = known.values().map(|known| &known.mark).collect();
        let mut unchanged = self.unchanged(Poll { at, ..Poll::default() }, &marks).await.into_iter();
        let mut counted = self.inner.counted.lock();
        known.retain(|id, _| {
            let holds = unchanged.next() == Some(true);
            if !holds {
                counted.remove(id);
            }
            holds
        });
        known
    }

    /// Draws a candidate for a random key from the first region of `span`.
    pub async fn sample_key(&self, span: &Span, seed: u64) -> Result<Option<Bytes>> {
        let start = span.start.clone();
        let end = span.end.clone();
        let scan =
            Scan { start, end, sample_seed: seed.max(1), with_attached: Some(false), ..Scan::default() };
        match self.send(&span.start, &Command::Scan(scan), &mut self.backoff()).await? {
            Ok(Answer::Pairs(mut found)) => Ok(found.pairs.pop().map(|pair| pair.key)),
            Ok(_) => Err(protocol("a node", "expected a scan result")),
            Err(refused) => Err(refused.into_error()),
        }
    }

    pub(super) const fn begin_gather(&self, rows: Selection, backoff: Backoff) -> Gather {
        Gather { rows, answers: BTreeMap::new(), backoff, counting_ms: 0 }
    }

    /// Sends `command` to the regions that have not answered in their current version.
    pub(super) async fn gather(&self, gather: &mut Gather, command: &Command) -> Result<Gathered> {
        loop {
            let routes = self.routes_of(gather.rows, &mut gather.backoff).await?;
            let backoff = &gather.backoff;
            let open = routes.iter().filter(|route| !gather.answers.contains_key(&id_of(route))).cloned();
            let tries: Vec<_> =
                open.map(|route| async move {
                    (self.try_command(&route, command.clone(), 0, backoff).await, route)
                })
                .collect();

            if tries.is_empty() {
                let answered =
                    |route: Route| gather.answers.remove(&id_of(&route)).map(|answer| (route, answer));
                return Ok(Gathered::All(routes.into_iter().filter_map(answered).collect()));
            }

            let mut retry = None;
            let mut locks = Vec::new();
            let mut counting = None;
            for (answer, route) in run_all(tries).await {
                match answer {
                    Ok(Answer::KeyTotals(answer)) if answer.totals.is_empty() => counting = Some(route),
                    Ok(answer) => drop(gather.answers.insert(id_of(&route), answer)),
                    Err(AttemptError::Retry(other)) => retry = Some(other.max_delay(retry)),
                    Err(AttemptError::Refused(TxnRefusal::Locked(lock))) => locks.push(lock),
                    Err(AttemptError::Refused(refused)) => return Err(refused.into_error()),
                    Err(AttemptError::Fatal(error)) => return Err(error),
                }
            }

            if let Some(retry) = retry {
                self.prepare_retry(retry, &mut gather.backoff).await?;
            } else if let Some(route) = counting {
                if gather.counting_ms >= COUNTING_MS_MAX {
                    return Ok(Gathered::Counting(route));
                }
                self.inner.net.sleep(POLL_MS).await;
                gather.counting_ms += POLL_MS;
                gather.backoff = self.backoff();
            }
            if !locks.is_empty() {
                return Ok(Gathered::Locked(locks));
            }
        }
    }

    /// The regions that hold `rows`, in key order and without overlap.
    pub(super) async fn routes_of(&self, rows: Selection, backoff: &mut Backoff) -> Result<Vec<Route>> {
        let mut routes = Vec::new();
        let mut from = Bytes::new();
        while let Some((key, _)) = rows.ranges(&from, &[]).into_iter().next() {
            let route = self.locate(&Bytes::from(key), backoff).await?;
            if route.region.start < from {
                // A merge has replaced regions that were already listed.
                backoff.wait(&self.inner.net, 0, ClusterError::Busy(route.address.to_string())).await?;
                (routes, from) = Default::default();
                continue;
            }
            from = route.region.end.clone();
            routes.push(route);
            if from.is_empty() {
                break;
            }
        }
        Ok(routes)
    }
}
