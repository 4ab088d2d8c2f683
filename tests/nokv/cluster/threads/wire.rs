//! How the client's transport batches requests and times them out, against a store that echoes their ids.

use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join, join_all};
use futures_util::stream::BoxStream;
use nokv_client::{BlockingNet, LocalStore, Net, Respond, Unreachable, Wire};
use nokv_proto::v1::{Request, Response};
use tokio::runtime::{Builder, Runtime};

use crate::fixture::wait_until;

const STORE: &str = "echo";
/// Requests to this region get no response.
const SILENT: u64 = 7;

/// The sizes of the batches that the store has received.
#[derive(Clone, Default)]
struct Echo(Arc<Mutex<Vec<usize>>>);

impl Echo {
    fn batches(&self) -> Vec<usize> {
        self.0.lock().expect("a lock").clone()
    }
}

impl LocalStore for Echo {
    fn is_at(&self, _: &str) -> bool {
        true
    }

    fn serve(
        &self,
        requests: BoxStream<'static, Request>,
        mut respond: Respond,
    ) -> BoxFuture<'static, Unreachable> {
        let (mut batches, sizes) = (requests.ready_chunks(1000), self.0.clone());
        Box::pin(async move {
            while let Some(batch) = batches.next().await {
                sizes.lock().expect("a lock").push(batch.len());
                let answered = batch.iter().filter(|request| request.region != SILENT);
                respond(&mut answered.map(|request| Response { id: request.id, answer: None }).collect());
            }
            Unreachable { sent: true, why: "the requests have ended".to_owned() }
        })
    }
}

fn start() -> (Runtime, Arc<Wire>, Echo) {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let echo = Echo::default();
    let wire = Wire::new(runtime.handle().clone()).with_local(Arc::new(echo.clone()));
    (runtime, Arc::new(wire), echo)
}

fn silent() -> Request {
    Request { region: SILENT, ..Request::default() }
}

#[test]
fn tasks_that_are_ready_together_share_a_batch() {
    const TASKS: usize = 32;
    const ROUNDS: usize = 20;
    let (runtime, wire, echo) = start();
    let caller = move || {
        let wire = wire.clone();
        tokio::spawn(async move {
            for _ in 0..ROUNDS {
                wire.call(STORE, Request::default()).await.expect("a response");
            }
        })
    };
    let all = runtime.spawn(async move { join_all((0..TASKS).map(|_| caller())).await });
    runtime.block_on(all).expect("no panic").into_iter().for_each(|caller| caller.expect("no panic"));
    let batches = echo.batches();
    assert!(
        batches.iter().sum::<usize>() == TASKS * ROUNDS && batches.len() <= 2 * ROUNDS + 2,
        "{batches:?}"
    );
}

#[test]
fn each_request_has_its_own_deadline_and_none_outlives_the_runtime() {
    let (runtime, wire, echo) = start();
    std::thread::scope(|scope| {
        let long = scope.spawn(|| wire.block_on(wire.call_within(STORE, silent(), 3_600_000)));
        wait_until("the request arrives", || echo.batches() == [1]);
        let short = join(wire.call_within(STORE, silent(), 20), wire.call_within(STORE, silent(), 1));
        assert_eq!(wire.block_on(short), (None, None));
        assert!(matches!(wire.block_on(wire.call_within(STORE, Request::default(), 60_000)), Some(Ok(_))));
        drop(runtime);
        assert!(matches!(long.join().expect("no panic"), Some(Err(Unreachable { sent: true, .. }))));
    });
    assert!(matches!(wire.block_on(wire.call(STORE, silent())), Err(Unreachable { sent: false, .. })));
}
