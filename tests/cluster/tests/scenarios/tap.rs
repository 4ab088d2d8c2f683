//! A client whose requests a scenario can count, hold back or leave unanswered.

use std::sync::{Arc, Mutex, MutexGuard};

use nokv_client::{BoxedTask, Cluster, Net, Unreachable};
use nokv_proto::v1::Response;
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator};
use nokv_sim::SimNet;

use super::*;

type Filter = fn(&Command) -> bool;

#[derive(Default)]
struct State {
    sent: Vec<Command>,
    /// The commands to hold, and whether they are sent first and then lose their response.
    trap: Option<(Filter, bool)>,
    held: usize,
    /// The commands that leave late, and by how many milliseconds.
    delay: Option<(Filter, u64)>,
    /// The requests whose leader was to take or fetch timestamps.
    stamped: usize,
}

#[derive(Clone)]
pub(super) struct Tap {
    net: SimNet,
    state: Arc<Mutex<State>>,
}

impl Tap {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }

    /// Holds these commands back until [`Tap::release`].
    pub fn hold(&self, filter: Filter) {
        self.state().trap = Some((filter, false));
    }

    /// Sends these commands, and reports a broken connection at [`Tap::release`].
    pub fn lose_responses(&self, filter: Filter) {
        self.state().trap = Some((filter, true));
    }

    pub fn delay(&self, filter: Filter, ms: u64) {
        self.state().delay = Some((filter, ms));
    }

    pub fn release(&self) {
        let mut state = self.state();
        (state.trap, state.held) = (None, 0);
    }

    pub fn held(&self) -> usize {
        self.state().held
    }

    /// Returns how many requests have left their timestamps to a leader since the last call.
    pub fn take_stamped(&self) -> usize {
        std::mem::take(&mut self.state().stamped)
    }

    /// Returns the commands sent since the last call.
    pub fn take_sent(&self) -> Vec<Command> {
        std::mem::take(&mut self.state().sent)
    }
}

impl Net for Tap {
    async fn call(&self, address: &str, request: Request) -> Result<Response, Unreachable> {
        let delay = self.state().delay.filter(|(filter, _)| request.command.as_ref().is_some_and(filter));
        if let Some((_, ms)) = delay {
            self.net.sleep(ms).await;
        }

        let trap = self.state().trap.filter(|(filter, _)| request.command.as_ref().is_some_and(filter));
        self.state().sent.extend(request.command.clone());
        self.state().stamped += usize::from(request.take_timestamps > 0);
        let Some((_, is_sent_first)) = trap else { return self.net.call(address, request).await };
        if is_sent_first {
            let response = self.net.call(address, request.clone()).await?;
            if matches!(response.answer, Some(Answer::Refusal(_))) {
                return Ok(response);
            }
        }
        self.state().held += 1;
        while self.state().trap.is_some() {
            self.net.sleep(1).await;
        }
        if is_sent_first {
            return Err(Unreachable { sent: true, why: "the response was lost".to_owned() });
        }
        self.net.call(address, request).await
    }

    fn has_one_cluster(&self) -> bool {
        true
    }

    fn now_ms(&self) -> u64 {
        self.net.now_ms()
    }

    async fn sleep(&self, ms: u64) {
        self.net.sleep(ms).await;
    }

    fn random(&self) -> u64 {
        self.net.random()
    }

    fn spawn(&self, job: BoxedTask) {
        self.net.spawn(job);
    }
}

/// A coprocessor that appends "+" to the value of the key that its request names, or only reads if it names
/// none.
#[derive(Debug)]
struct Appender;

impl Evaluator for Appender {
    fn run(&self, key: &Bytes, _: u64, mut rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        if !key.is_empty() {
            let old = rows.get(key).ok()?.unwrap_or_default().value;
            rows.write(vec![put(key.clone(), [&old[..], b"+"].concat())]).ok()?;
        }
        Some((rows, Bytes::new()))
    }
}

pub(super) fn key(name: &str) -> Bytes {
    format!("\x01{name}").into()
}

/// Two regions: `DATA` has the keys below "h", and `RIGHT` has the others, including `KEY`.
pub(super) fn left_and_right() -> WorldOptions {
    WorldOptions { evaluator: Some(Arc::new(Appender)), ..regions::two_regions() }
}

pub(super) fn same<T: PartialEq + std::fmt::Debug>(what: &str, found: T, wanted: T) -> Outcome {
    if found == wanted { Ok(()) } else { Err(format!("{what}: {found:?}, not {wanted:?}")) }
}

pub(super) fn count(commands: &[Command], filter: Filter) -> usize {
    commands.iter().filter(|command| filter(command)).count()
}

/// The result of a background task, once it has ended.
pub(super) type Task<T> = Arc<Mutex<Option<T>>>;

impl Lab {
    /// Returns a client whose requests and locks outlast any hold.
    pub(super) fn tapped(&self) -> Cluster<Tap> {
        self.tapped_with(ClusterOptions::default())
    }

    pub(super) fn tapped_with(&self, options: ClusterOptions) -> Cluster<Tap> {
        let net = self.0.client(ClusterOptions::default()).net().clone();
        let addresses: Vec<String> = self.0.world.stores().into_iter().map(|store| store.address).collect();
        let options = ClusterOptions { deadline_ms: 60_000, try_ms: 60_000, lock_ms: 60_000, ..options };
        Cluster::new(Tap { net, state: Arc::default() }, &addresses, options)
    }

    pub(super) fn done<T: Send + 'static>(&mut self, work: impl Future<Output = T> + Send + 'static) -> T {
        self.0.wait(120_000, work).expect("the operation ends")
    }

    /// Runs `work` on a clone of `cluster`, and requires it to succeed.
    pub(super) fn must<T: Send + 'static, F>(
        &mut self,
        cluster: &Cluster<Tap>,
        work: impl FnOnce(Cluster<Tap>) -> F,
    ) -> Result<T, String>
    where
        F: Future<Output = nokv_client::Result<T>> + Send + 'static,
    {
        self.done(work(cluster.clone())).map_err(|error| error.to_string())
    }

    pub(super) fn start<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Task<T> {
        let task = Task::default();
        let result = task.clone();
        self.0.spawn(async move {
            let value = work.await;
            *result.lock().expect("no panic") = Some(value);
        });
        task
    }

    pub(super) fn join<T>(&mut self, task: &Task<T>) -> Result<T, String> {
        self.until("the task has ended", |_| has_ended(task))?;
        task.lock().expect("no panic").take().ok_or_else(|| "no result".to_owned())
    }

    pub(super) fn until_held(&mut self, cluster: &Cluster<Tap>) -> Outcome {
        self.until("a request is held", |_| cluster.net().held() > 0)
    }
}

pub(super) fn has_ended<T>(task: &Task<T>) -> bool {
    task.lock().expect("no panic").is_some()
}
