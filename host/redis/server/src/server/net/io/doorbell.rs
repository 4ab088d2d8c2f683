//! Wakes tasks of another thread in batches, because waking a thread costs more than a small request.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::Waker;

use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

pub(super) type Wakers = Vec<Waker>;

/// Collects the wakers for one other thread.
#[derive(Default)]
pub(super) struct Doorbell {
    pending: RefCell<Wakers>,
    rung: Notify,
}

impl Doorbell {
    /// Queues `task` to be woken after this thread has run its tasks that are ready now.
    pub(super) fn ring(&self, task: Option<Waker>) {
        let Some(task) = task else { return };
        let mut pending = self.pending.borrow_mut();
        if pending.is_empty() {
            self.rung.notify_one();
        }
        pending.push(task);
    }

    /// Sends the batches to [`answer`], while that runs.
    pub(super) async fn deliver(self: Rc<Self>, to: UnboundedSender<Wakers>) {
        loop {
            self.rung.notified().await;
            if to.send(self.pending.borrow_mut().drain(..).collect()).is_err() {
                return;
            }
        }
    }
}

/// Wakes this thread's tasks, as their wakers arrive from the doorbells of other threads.
pub(super) async fn answer(mut from: UnboundedReceiver<Wakers>) {
    while let Some(tasks) = from.recv().await {
        for task in tasks {
            task.wake();
        }
    }
}
