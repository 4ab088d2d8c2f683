//! Both ends of a pipe under the schedules of shuttle. A lost wake-up shows as a deadlock.

use std::future::poll_fn;
use std::sync::Arc;

use shuttle::future::block_on;
use shuttle::scheduler::RandomScheduler;
use shuttle::sync::Mutex;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::*;
use crate::server::net::io::doorbell::answer;

const REQUESTS: u8 = 3;

/// One end's access. Its wakers are woken later, by a third thread.
#[derive(Clone)]
struct Access(Arc<Mutex<Pipe<u8, u8>>>, UnboundedSender<Vec<Waker>>);

impl Access {
    fn with<T>(&self, work: impl FnOnce(&mut Pipe<u8, u8>) -> (T, Option<Waker>)) -> T {
        let (result, waker) = work(&mut self.0.lock().expect("a lock"));
        self.1.send(Vec::from_iter(waker)).expect("a receiver");
        result
    }
}

/// Echoes each input twice, waits until all is sent, and closes. Returns whether all went well.
async fn connection(pipe: &Access) -> bool {
    let mut next = 0;
    while let Ok(input) = poll_fn(|cx| pipe.with(|pipe| pipe.poll_input(cx.waker(), || next))).await {
        assert_eq!(input, next);
        pipe.with(|pipe| pipe.push_output(vec![input; 2]));
        next += 1;
    }
    let unsent = poll_fn(|cx| pipe.with(|pipe| pipe.poll_unsent(cx.waker(), 1))).await;
    pipe.with(|pipe| ((), pipe.close()));
    (next, unsent) == (REQUESTS, Ok(0))
}

/// Sends a byte at a time, and dies before the one at `fatal`. Returns what it has sent.
async fn pump(pipe: &Access, fatal: usize) -> Vec<u8> {
    let (mut sent, mut output) = (Vec::new(), VecDeque::new());
    poll_fn(|cx| {
        let (true, demand) = pipe.with(|pipe| (pipe.take_work(cx.waker(), &mut output), None)) else {
            return Poll::Ready(());
        };
        if let Some(number) = demand {
            pipe.with(|pipe| ((), pipe.deliver(demand, (number + 1 == REQUESTS).then_some(Ok(())))));
        }
        for byte in output.drain(..).flatten() {
            if sent.len() == fatal {
                return pipe.with(|pipe| (Poll::Ready(()), pipe.abandon()));
            }
            sent.push(byte);
            pipe.with(|pipe| ((), pipe.note_sent(Ok(1))));
        }
        Poll::Pending
    })
    .await;
    sent
}

#[test]
fn a_pipe_passes_all_bytes_in_order_or_reports_a_dead_pump_under_any_schedule() {
    let all = [0, 0, 1, 1, 2, 2];
    for fatal in 0..=all.len() {
        shuttle::Runner::new(
            RandomScheduler::new_from_seed(1, nokv_testkit::sampled(50, 500)),
            shuttle::Config::new(),
        )
        .run(move || {
            let (sender, wakers) = unbounded_channel();
            shuttle::thread::spawn(|| block_on(answer(wakers)));
            let near = Access(Arc::default(), sender);
            let far = near.clone();
            let pump = shuttle::thread::spawn(move || block_on(pump(&far, fatal)));
            assert_eq!(block_on(connection(&near)), fatal == all.len());
            assert_eq!(pump.join().expect("no panic"), all[..fatal]);
        });
    }
}
