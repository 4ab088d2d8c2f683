//! Runs one kind of background read at a time, for any number of callers. A caller gets the result of a run
//! that began after its call.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use tokio::sync::oneshot;

use super::Task;
use crate::fail::{Answer, Fail};

/// Coalesces concurrent requests for a background read.
#[derive(Default)]
pub(super) struct Refresh {
    /// The callers of the next run.
    waiting: RefCell<Vec<oneshot::Sender<Answer<()>>>>,
    is_running: Cell<bool>,
    /// Whether a caller has timed out, or a run has failed, since the last run that succeeded.
    is_slow: Cell<bool>,
}

impl Refresh {
    /// Starts a run unless one is under way.
    pub(super) fn start<F: Future<Output = Answer<()>> + 'static>(
        self: &Rc<Self>,
        task: &Task,
        work: impl Fn(Task) -> F + 'static,
    ) {
        if self.is_running.replace(true) {
            return;
        }
        let refresh = self.clone();
        task.spawn(|task| async move {
            loop {
                let callers = refresh.waiting.take();
                let result = work(task.clone()).await;
                refresh.is_slow.set(result.is_err());
                // A caller may have given up.
                for caller in callers {
                    drop(caller.send(result.clone()));
                }
                if refresh.waiting.borrow().is_empty() {
                    return refresh.is_running.set(false);
                }
            }
        });
    }

    /// Waits for the result of a new run.
    pub(super) async fn run<F: Future<Output = Answer<()>> + 'static>(
        self: &Rc<Self>,
        task: &Task,
        work: impl Fn(Task) -> F + 'static,
    ) -> Answer<()> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.borrow_mut().retain(|caller| !caller.is_closed());
        self.waiting.borrow_mut().push(sender);
        self.start(task, work);
        receiver.await.unwrap_or(Err(Fail::Store(nokv_core::Error::Closed)))
    }

    /// Waits for a new run like [`Refresh::run`], for a caller that can use older state. It waits at most
    /// `wait_ms`, and not at all while runs are slow or fail. Returns whether a new run has succeeded.
    pub(super) async fn run_briefly<F: Future<Output = Answer<()>> + 'static>(
        self: &Rc<Self>,
        task: &Task,

        wait_ms: u64,
        work: impl Fn(Task) -> F + 'static,
    ) -> bool {
        if self.is_slow.get() {
            self.start(task, work);
            return false;
        }
        let result = task.router.within(wait_ms, self.run(task, work)).await;
        if result.is_none() {
            self.is_slow.set(true);
        }
        matches!(result, Some(Ok(())))
    }
}
