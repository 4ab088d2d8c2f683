//! Clients of the gRPC API, which check their own history. They run in the simulator and against real nodes.
//!
//! | property | how it is checked |
//! |---|---|
//! | transactions are strictly serializable, also over ranges | the dependency graph of list appends |
//! | no outcome stays unknown | each commit is repeated until it has a response |
//! | a commit takes effect once | all its attempts get one response, also those that come late |
//! | a watch has no gap and no repeat | its events equal the commits, though it keeps changing its node |

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::{join, join_all};
use futures_util::stream::{BoxStream, StreamExt};
use nokv_client::{Bytes, Net};
use nokv_proto::api::watch_request::After;
use nokv_proto::api::{
    CommitRequest, CommitResponse, Delete, GetRequest, GetResponse, KeyCondition, Put, Range, RangeCondition,
    Row, ScanRequest, ScanResponse, WatchRequest, WatchResponse,
};
use nokv_proto::tonic::{Code, Status};

use crate::history::lists::{self, Constraints, End, Step, Txn};

/// The number of lists in use at a time. After every `TURN` transactions, new lists replace them.
const LISTS: u64 = 10;
const TURN: u64 = 60;
const WRITERS: usize = 4;
/// The longest pause between two operations of a writer.
const PAUSE_MS: u64 = 30;

/// The responses of a `Watch` call.
pub type Responses = BoxStream<'static, Result<WatchResponse, Status>>;

/// A cluster as the clients see it. Each call goes to a random node.
pub trait Nodes: Send + Sync + 'static {
    /// The longest delay of an attempt that its client has given up, in milliseconds.
    const LATE_MS: u64;

    /// The clock, the random numbers and the executor.
    fn net(&self) -> &impl Net;
    /// Whether the clients should finish.
    fn is_over(&self) -> bool;
    /// Counts a finished operation of this kind.
    fn count(&self, what: &str);

    /// Calls `Get`.
    fn get(&self, request: GetRequest) -> impl Future<Output = Result<GetResponse, Status>> + Send;
    /// Calls `Scan`.
    fn scan(&self, request: ScanRequest) -> impl Future<Output = Result<ScanResponse, Status>> + Send;
    /// Calls `Commit`.
    fn commit(&self, request: CommitRequest) -> impl Future<Output = Result<CommitResponse, Status>> + Send;
    /// Calls `Watch`.
    fn watch(&self, request: WatchRequest) -> impl Future<Output = Result<Responses, Status>> + Send;
}

/// A version, a key, and the value; empty for a delete.
type Write = (u64, Bytes, Bytes);

#[derive(Default)]
struct History {
    clock: u64,
    txns: Vec<Txn>,
    /// The first response to each commit; `None` if the disks were full.
    responses: BTreeMap<String, Option<CommitResponse>>,
    writes: Vec<Write>,
    /// The writers and late attempts that have not ended.
    running: usize,
    failure: Option<String>,
}

/// The keys of a list sort next to those of the lists that it replaces. Splits at `l00` to `l09` part them.
fn key_of(list: u64) -> Bytes {
    format!("l{:02}/{list:06}", list % LISTS).into()
}

fn list_of(key: &[u8]) -> Option<u64> {
    std::str::from_utf8(key.get(4..)?).ok()?.parse().ok()
}

fn read(list: u64, value: &[u8]) -> Step {
    Step::Read {
        key: list,
        list: value.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes)).collect(),
    }
}

fn condition(row: &Row) -> KeyCondition {
    KeyCondition { key: row.key.clone(), version: row.version, ..KeyCondition::default() }
}

fn all_keys() -> Range {
    Range { prefix: "l".into(), ..Range::default() }
}

fn may_repeat(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, DeadlineExceeded, Unavailable, Unknown};
    matches!(status.code(), Unavailable | DeadlineExceeded | Cancelled | Unknown | Aborted)
}

/// Runs the clients until [`Nodes::is_over`], on the keys that start with `l`, which must be unused.
///
/// # Errors
/// Describes the first violation.
pub async fn run<N: Nodes>(nodes: N) -> Result<(), String> {
    let clients = Clients { nodes: Arc::new(nodes), history: Arc::default() };
    let begin = clients.scan_until_answered(all_keys()).await.1;
    clients.history().running = WRITERS;

    let writers = join_all((0..WRITERS).map(|_| clients.write()));
    // The watchers have different ranges, so a node's shared feed grows and shrinks.
    let ranges = [all_keys(), Range { start: "l03".into(), end: "l06".into(), ..Range::default() }];
    let (_, watched) = join(writers, join_all(ranges.map(|range| clients.watch(range, begin)))).await;

    let begun = clients.tick();
    let (rows, _) = clients.scan_until_answered(all_keys()).await;
    let steps = rows.iter().filter_map(|row| Some(read(list_of(&row.key)?, &row.value))).collect();
    let end = End::Committed(clients.tick());

    let mut history = clients.history();
    history.txns.push(Txn { steps, begun, end });
    history.failure.take().map_or(Ok(()), Err)?;
    lists::check_serializable(&history.txns, &Constraints::default())
        .map_err(|anomaly| anomaly.to_string())?;
    history.writes.sort();
    watched.iter().try_for_each(|watched| watched.compare(&history.writes))
}

/// What a watcher has received.
struct Watched {
    range: Range,
    events: Vec<Write>,
    snapshot: u64,
}

impl Watched {
    fn compare(&self, writes: &[Write]) -> Result<(), String> {
        let Range { start, end, .. } = &self.range;
        let is_due = |(version, key, _): &&Write| {
            *version <= self.snapshot && key >= start && (end.is_empty() || key < end)
        };
        let due: Vec<&Write> = writes.iter().filter(is_due).collect();
        let got: Vec<&Write> = self.events.iter().filter(|(version, ..)| *version <= self.snapshot).collect();
        match (0..due.len().max(got.len())).find(|at| due.get(*at) != got.get(*at)) {
            Some(at) => Err(format!(
                "event {at} of a watch is {:?}, and the commits have {:?}",
                got.get(at),
                due.get(at)
            )),
            None => Ok(()),
        }
    }
}

struct Clients<N> {
    nodes: Arc<N>,
    history: Arc<Mutex<History>>,
}

impl<N: Nodes> Clients<N> {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tick(&self) -> u64 {
        let mut history = self.history();
        history.clock += 1;
        history.clock
    }

    fn below(&self, bound: u64) -> u64 {
        self.nodes.net().random() % bound
    }

    async fn pause(&self, below_ms: u64) {
        self.nodes.net().sleep(self.below(below_ms)).await;
    }

    fn fail(&self, what: String) {
        self.history().failure.get_or_insert(what);
    }

    async fn write(&self) {
        while !self.nodes.is_over() {
            let result = match self.below(6) {
                0 => self.put_blindly().await,
                1 => self.toggle().await,
                2 | 3 => self.append_after_get().await,
                _ => self.append_after_scan().await,
            };
            match result {
                Ok(()) => self.nodes.count("operations"),
                Err(status) if may_repeat(&status) || status.code() == Code::OutOfRange => {}
                Err(status) => self.fail(format!("a read failed: {status}")),
            }
            self.pause(PAUSE_MS).await;
        }
        self.history().running -= 1;
    }

    fn first_list(&self) -> u64 {
        self.history().txns.len() as u64 / TURN * LISTS
    }

    /// Writes two keys that are often in different regions. Only the watch shows a second effect.
    async fn put_blindly(&self) -> Result<(), Status> {
        let value = Bytes::copy_from_slice(&self.tick().to_le_bytes());
        let put = |name: &str| Put {
            key: format!("l{:02}/{name}", self.below(LISTS)).into(),
            value: value.clone(),
            ..Put::default()
        };
        let puts = ["blind", "other"][..=self.below(2) as usize].iter().map(|name| put(name)).collect();
        self.commit(CommitRequest { puts, ..CommitRequest::default() }).await;
        Ok(())
    }

    /// Creates a key if it is absent, or deletes it. So a condition that has failed can hold again for a late
    /// attempt.
    async fn toggle(&self) -> Result<(), Status> {
        let key = Bytes::from("l04/flag");
        let mut request = CommitRequest::default();
        if self.below(3) == 0 {
            request.deletes.push(Delete { key, ..Delete::default() });
        } else {
            request.if_keys.push(KeyCondition { key: key.clone(), ..KeyCondition::default() });
            request.puts.push(Put {
                key,
                value: self.tick().to_le_bytes().to_vec().into(),
                ..Put::default()
            });
        }
        self.commit(request).await;
        Ok(())
    }

    async fn append_after_get(&self) -> Result<(), Status> {
        let begun = self.tick();
        let first = self.first_list();
        let mut rows: Vec<Row> = Vec::new();
        let mut snapshot = 0;
        for _ in 0..=self.below(3) {
            let key = key_of(first + self.below(LISTS));
            if rows.iter().all(|row| row.key != key) {
                let got =
                    self.nodes.get(GetRequest { keys: vec![key], snapshot, ..GetRequest::default() }).await?;
                snapshot = got.snapshot;
                rows.extend(got.rows);
            }
        }
        let request =
            CommitRequest { if_keys: rows.iter().map(condition).collect(), ..CommitRequest::default() };
        self.append(begun, first, &rows, request).await;
        Ok(())
    }

    async fn append_after_scan(&self) -> Result<(), Status> {
        let begun = self.tick();
        let first = self.first_list();
        let lowest = self.below(LISTS - 1);
        let range = Range {
            start: format!("l{lowest:02}").into(),
            end: format!("l{:02}", lowest + 2).into(),
            ..Range::default()
        };
        let (mut rows, snapshot) = self.scan(range.clone()).await?;

        // A list that the scan lacks was read as empty.
        for key in [key_of(first + lowest), key_of(first + lowest + 1)] {
            if rows.iter().all(|row| row.key != key) {
                rows.push(Row { key, ..Row::default() });
            }
        }
        let if_ranges = vec![RangeCondition { range: Some(range), snapshot }];
        self.append(begun, first, &rows, CommitRequest { if_ranges, ..CommitRequest::default() }).await;
        Ok(())
    }

    /// Appends to some of the current lists among `rows`, under the conditions of `request`.
    async fn append(&self, begun: u64, first: u64, rows: &[Row], mut request: CommitRequest) {
        let mut steps = Vec::new();
        for (row, list) in rows.iter().filter_map(|row| Some((row, list_of(&row.key)?))) {
            steps.push(read(list, &row.value));
            if (first..first + LISTS).contains(&list) && self.below(2) == 0 {
                let value = self.tick();
                steps.push(Step::Append { key: list, value });
                let longer = [&row.value[..], &value.to_le_bytes()].concat().into();
                request.puts.push(Put { key: row.key.clone(), value: longer, ..Put::default() });
            }
        }
        let is_committed = request.puts.is_empty() || self.commit(request).await;
        let end = if is_committed { End::Committed(self.tick()) } else { End::Aborted };
        self.history().txns.push(Txn { steps, begun, end });
    }

    async fn scan(&self, range: Range) -> Result<(Vec<Row>, u64), Status> {
        let mut request =
            ScanRequest { range: Some(range), reverse: self.below(2) == 0, ..ScanRequest::default() };
        let mut rows = Vec::new();
        loop {
            request.limit = self.below(8) as u32;
            let page = self.nodes.scan(request.clone()).await?;
            rows.extend(page.rows);
            if page.next_page_token.is_empty() {
                return Ok((rows, page.snapshot));
            }
            request.page_token = page.next_page_token;
        }
    }

    async fn scan_until_answered(&self, range: Range) -> (Vec<Row>, u64) {
        loop {
            match self.scan(range.clone()).await {
                Ok(scanned) => return scanned,
                Err(_) => self.pause(100).await,
            }
        }
    }

    /// Repeats a commit until it has a response, and returns whether it was applied.
    async fn commit(&self, request: CommitRequest) -> bool {
        let request = CommitRequest { id: format!("commit-{:016}", self.tick()), ..request };
        if self.below(3) == 0 {
            self.send_late(request.clone());
        }
        let response = loop {
            // Some responses are lost on their way.
            match self.attempt(&request).await {
                Some(response) if self.below(10) > 0 => break response,
                _ => self.pause(50).await,
            }
        };

        let Some(CommitResponse { committed: true, version, .. }) = response else {
            self.nodes.count("commits that were refused");
            return false;
        };
        let puts = request.puts.into_iter().map(|put| (version, put.key, put.value));
        let deletes = request.deletes.into_iter().map(|delete| (version, delete.key, Bytes::new()));
        self.history().writes.extend(puts.chain(deletes));
        true
    }

    /// Makes an attempt that nobody waits for: at once, or when the commit is long over.
    fn send_late(&self, request: CommitRequest) {
        self.history().running += 1;
        let clients = Self { nodes: self.nodes.clone(), history: self.history.clone() };
        let delay_ms = [1, 20, 500, N::LATE_MS][self.below(4) as usize];
        self.nodes.net().spawn(Box::pin(async move {
            clients.pause(delay_ms).await;
            clients.attempt(&request).await;
            clients.history().running -= 1;
        }));
    }

    /// Returns `None` if the commit must be repeated.
    async fn attempt(&self, request: &CommitRequest) -> Option<Option<CommitResponse>> {
        let response = match self.nodes.commit(request.clone()).await {
            Ok(response) => Some(response),
            Err(status) if may_repeat(&status) => return None,
            // The cluster version rises soon after an upgrade.
            Err(status) if status.message().contains("needs cluster version") => return None,
            Err(status) if status.code() == Code::ResourceExhausted => None,
            Err(status) => {
                self.fail(format!("a commit failed: {status}"));
                None
            }
        };
        let earlier = self.history().responses.insert(request.id.clone(), response.clone());
        match earlier {
            Some(earlier) if earlier != response => {
                self.fail(format!("{request:?} got {earlier:?}, then {response:?}"))
            }
            Some(_) => self.nodes.count("commits that were repeated"),
            None => {}
        }
        Some(response)
    }

    /// Watches until it has all commits, or has fallen behind the GC lifetime.
    async fn watch(&self, range: Range, begin: u64) -> Watched {
        let mut watched = Watched { range, events: Vec::new(), snapshot: begin };
        let mut after = After::Snapshot(begin);
        while !self.has_all(&watched) {
            match self.watch_one_node(&mut watched, &mut after).await {
                Err(status) if status.code() == Code::OutOfRange => break,
                Err(status) if !may_repeat(&status) => {
                    self.fail(format!("a watch failed: {status}"));
                    break;
                }
                _ => self.pause(300).await,
            }
        }
        while self.history().running > 0 {
            self.pause(100).await;
        }
        watched
    }

    /// Whether no attempt is left, and the watcher has passed all commits.
    fn has_all(&self, watched: &Watched) -> bool {
        let history = self.history();
        history.running == 0 && history.writes.iter().all(|(version, ..)| *version <= watched.snapshot)
    }

    async fn watch_one_node(&self, watched: &mut Watched, after: &mut After) -> Result<(), Status> {
        let request = WatchRequest { range: Some(watched.range.clone()), after: Some(after.clone()) };
        let mut responses = self.nodes.watch(request).await?;
        while !self.has_all(watched)
            && let Some(response) = responses.next().await.transpose()?
        {
            let rows = response.events.into_iter().filter_map(|event| event.row);
            watched.events.extend(rows.map(|row| (row.version, row.key, row.value)));
            watched.snapshot = response.snapshot;
            *after = After::Position(response.position);
            if self.below(20) == 0 {
                self.nodes.count("watches that changed their node");
                break;
            }
        }
        Ok(())
    }
}
