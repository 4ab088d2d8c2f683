//! Admits the requests of one client stream.
//!
//! Requests that have arrived together reach the event loop together, so that they wake it once and share a
//! Raft entry. Admitted requests are never held back during a wait, because the wait may be for the quota
//! that they hold.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_db::{MemIndex, Vfs};
use nokv_net::internal::audit::Actor;
use nokv_net::{Caller, Level};
use nokv_proto::tonic::Status;
use nokv_proto::v1::refusal::Why;
use nokv_proto::v1::request::Command;
use tokio::sync::mpsc;

use super::{Backlog, Calls, InFlight, ReplyTo, Requests};
use crate::group::Reply;
use crate::limits;
use crate::refusal::refused;
use crate::server::audit::{self, Audited};
use crate::server::authorize;
use crate::server::bounds::VisibleKeys;
use crate::server::diagnostics::Timed;
use crate::server::input::{Input, Inputs, Pool};

/// After this many requests without a wait, the stream lets the thread's other tasks run.
const BATCH_MAX: usize = 256;

/// Admitted requests on their way to the event loop.
struct Batch<'a> {
    inputs: &'a Inputs,
    admitted: Vec<Input>,
    /// The number of requests since the last wait, and the time at which the first of them was taken.
    count: usize,
    first_arrival: Option<Instant>,
}

impl Batch<'_> {
    fn flush(&mut self) {
        // Give up the capacity too, because an idle stream is not charged for it.
        for input in std::mem::take(&mut self.admitted) {
            // Sending fails only if the store has stopped, which ends the stream.
            self.inputs.send(input);
        }
        self.count = 0;
        self.first_arrival = None;
    }

    /// Awaits `work`. If it is not ready at once, flushes the batch first.
    async fn flush_if_pending<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| {
            let polled = work.as_mut().poll(cx);
            if polled.is_pending() {
                self.flush();
            }
            polled
        })
        .await
    }
}

pub(super) async fn run<V: Vfs, I: MemIndex, R: Requests>(
    calls: &Calls<V, I>,
    caller: &Caller,
    actor: &Actor,
    mut requests: R,
    stream: mpsc::UnboundedSender<(Reply, InFlight)>,
) -> Result<(), Status> {
    let stream_pool = Pool::new(limits::STREAM_BYTES_WAITING);
    let backlog = Arc::<Backlog>::default();
    let mut recorded = audit::Recorded::default();
    let compare_only = !authorize::covers_all(caller, Level::Write);
    let visible = VisibleKeys::of(caller);
    let mut batch = Batch { inputs: &calls.inputs, admitted: Vec::new(), count: 0, first_arrival: None };

    while let Some((encoded, weight)) = batch.flush_if_pending(requests.next()).await?
        && !calls.inputs.is_closed()
    {
        let arrived_at = *batch.first_arrival.get_or_insert_with(Instant::now);
        let quotas = async {
            // Every request takes a minimum share of the quota, which also bounds the number of waiting
            // requests.
            let weight_min = limits::STREAM_BYTES_WAITING / limits::STREAM_CALLS_WAITING;
            let stream_quota = stream_pool.take(weight.max(weight_min)).await;
            backlog.within_limit().await;
            (stream_quota, calls.commands.take(weight).await)
        };
        let (stream_quota, store_quota) = batch.flush_if_pending(quotas).await;

        let (mut request, held) = R::decode(encoded)?;
        request.compare_only |= compare_only;
        if !matches!(caller, Caller::Store) {
            request.sender = None;
        }
        // The region ids of hidden keys would reveal the bounds between them.
        if let (Some(Command::Locate(locate)), Some(visible)) = (&mut request.command, &visible) {
            locate.key = visible.next(&locate.key);
        }
        let command = request.command.as_ref();

        let has_large_reply =
            matches!(command, Some(Command::Run(_) | Command::Overview(_) | Command::Poll(_)))
                || matches!(command, Some(Command::Status(_))) && (request.with_details || !request.brief);
        let timed = command.and_then(Timed::of).map(|kind| (kind, arrived_at));
        let deadline = arrived_at
            + Duration::from_millis(u64::from(request.timeout_ms).clamp(1, limits::TIMEOUT_MS_MAX));
        let in_flight = InFlight {
            id: request.id,
            timed,
            deadline,
            held,
            backlog: has_large_reply.then(|| backlog.clone()),
            quota: stream_quota,
        };
        let mut to = ReplyTo { stream: stream.clone(), in_flight, audited: None };

        if let Some(command) = command
            && let Err(lack) = authorize::check(caller, command)
        {
            audit::denied(actor, command, &lack);
            to.send(Reply::Answer(refused(Why::Denied(lack))));
        } else {
            if let Some(command) = command {
                recorded.note(actor, command);
            }
            to.audited = command.and_then(|command| Audited::of(actor, caller, command));
            let slot =
                if has_large_reply { Some(batch.flush_if_pending(calls.slots.take(1)).await) } else { None };
            batch.admitted.push(Input::Call { request, to, quotas: (store_quota, slot), deadline });
        }

        batch.count += 1;
        if batch.count == BATCH_MAX {
            batch.flush();
            tokio::task::yield_now().await;
        }
    }
    batch.flush();
    Ok(())
}
