//! Background jobs: slow work that needs no keyspace access runs on its own thread and blocks only the
//! calling client.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use tokio::sync::Notify;

use crate::commands::Call;
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::server::clients::client::Unblock;
use crate::server::state::Server;

/// A job's completion callback. It runs on the connection thread and produces the reply.
pub type End = Box<dyn FnOnce(&mut Server) -> Answer<Reply> + Send>;

type Task = Box<dyn FnOnce() + Send>;

fn spawn(task: Task) -> Answer<()> {
    let thread = std::thread::Builder::new().name("nokv-redis-job".to_owned()).spawn(task);
    thread.map(drop).map_err(|error| Fail::text(format!("ERR no thread for this command: {error}")))
}

struct RunningCommand {
    client: u64,
    end: Receiver<End>,
}

/// The running background jobs.
#[derive(Default)]
pub struct Jobs {
    running: Vec<RunningCommand>,
    /// Signalled when a job or another background thread finishes.
    pub done: Arc<Notify>,
}

impl Call<'_> {
    /// Runs `work` on a new thread and blocks the client until it finishes. Not for use in a transaction.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn work(&mut self, work: impl FnOnce() -> End + Send + 'static) -> Answer<Reply> {
        let (sender, end) = channel();
        let done = self.state.jobs.done.clone();
        let run = move || {
            // The server may have ended.
            let _ = sender.send(work());
            done.notify_one();
        };
        spawn(Box::new(run))?;
        let reply = self.wait(0.0, Reply::Nil);
        let client = self.client.borrow().id;
        self.state.jobs.running.push(RunningCommand { client, end });
        Ok(reply)
    }
}

impl Server {
    /// Completes finished jobs and replies to their clients.
    pub(crate) fn look_at_jobs(&mut self) {
        let mut ended = Vec::new();
        self.state.jobs.running.retain(|job| {
            let end = match job.end.try_recv() {
                Err(TryRecvError::Empty) => return true,
                end => end.ok(),
            };
            ended.push((job.client, end));
            false
        });
        for (id, end) in ended {
            // `MIGRATE` deletes its keys here, in a blocking transaction also on a cluster.
            let was_blocking = self.keys.is_blocking();
            self.keys.set_blocking(true);
            let answer =
                end.map_or(Err(Fail::of("ERR the work of this command ended early")), |end| end(self));
            self.keys.set_blocking(was_blocking);
            let Some(client) = self.state.clients.by_id.get(&id).cloned() else { continue };
            let reply = answer.unwrap_or_else(|fail| self.failed(&client, &fail));
            self.state.stop_waiting(&client, Unblock::With(reply));
        }
    }
}
