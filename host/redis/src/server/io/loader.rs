//! Reads the blocks that the preparations of one I/O thread have missed: those of all its connections together, on a
//! worker.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use nokv_core::read::fetch::Fetch;
use tokio::sync::{Semaphore, oneshot};

use super::Credit;
use crate::server::dispatch::load_blocks;

const WORKERS: usize = 4;

pub(super) struct Loader {
    queue: RefCell<Vec<(Fetch, oneshot::Sender<Fetch>)>>,
    workers: Semaphore,
    credit: Arc<Credit>,
}

impl Loader {
    pub(super) fn new(credit: Arc<Credit>) -> Rc<Self> {
        Rc::new(Self { queue: RefCell::default(), workers: Semaphore::new(WORKERS), credit })
    }

    /// Returns the fetch once its blocks are loaded. The caller may stop waiting.
    pub(super) fn load(self: &Rc<Self>, fetch: Fetch) -> oneshot::Receiver<Fetch> {
        let ((sender, loaded), mut queue) = (oneshot::channel(), self.queue.borrow_mut());
        if queue.is_empty() {
            // The task starts after the connections that are ready now, so that it takes their misses too.
            tokio::task::spawn_local(self.clone().load_queue());
        } else if queue.len() == queue.capacity() {
            queue.retain(|(_, sender)| !sender.is_closed());
        }
        queue.push((fetch, sender));
        loaded
    }

    async fn load_queue(self: Rc<Self>) {
        let _worker = self.workers.acquire().await;
        let (fetches, senders): (Vec<_>, Vec<_>) = self.queue.take().into_iter().unzip();
        let share = self.credit.room() / (WORKERS * fetches.len().max(1));
        let loaded = tokio::task::spawn_blocking(move || load_blocks(fetches, share)).await;
        for (sender, fetch) in senders.into_iter().zip(loaded.unwrap_or_default()) {
            drop(sender.send(fetch));
        }
    }
}
