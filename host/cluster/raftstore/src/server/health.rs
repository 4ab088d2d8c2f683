//! The standard service `grpc.health.v1.Health`, for probes and load balancers. It needs no credentials.
//!
//! A store is `SERVING` from when it belongs to a cluster until it is asked to stop. The status does not
//! depend on other stores, so the loss of a majority does not take the survivors out of a load balancer.
//!
//! The request is one string in field 1, and the response one enum in field 1. prost encodes `String` and
//! `i32` as exactly these messages.

use std::time::Duration;

use nokv_net::{Call, Serving};
use nokv_proto::Message;
use nokv_proto::tonic::Status;
use tokio::sync::watch;

use super::messages::{malformed, not_unary, send};

const NAME: &str = "grpc.health.v1.Health";
const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;
const REQUEST_BYTES_MAX: usize = 1024;
/// How long a stopped store waits for `Watch` calls to send their last status.
const WATCH_GRACE: Duration = Duration::from_millis(50);

/// The phases of a running store, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    NoMember,
    Member,
    Stopping,
    Stopped,
}

/// The store's current phase.
#[derive(Clone)]
pub(super) struct Health(watch::Sender<Phase>);

impl Health {
    pub fn new() -> Self {
        Self(watch::Sender::new(Phase::NoMember))
    }

    /// Enters `phase`, unless the store has passed it.
    pub fn advance(&self, phase: Phase) {
        self.0.send_if_modified(|current| std::mem::replace(current, phase.max(*current)) < phase);
    }

    /// Ends all `Watch` calls, and lets their connections send the last status.
    pub async fn finish(&self) {
        self.advance(Phase::Stopped);
        // Ignore a timeout: only a client that does not read misses the status.
        let _ = tokio::time::timeout(WATCH_GRACE, self.0.closed()).await;
        tokio::task::yield_now().await;
    }
}

/// Reports one status for the server, whose name is empty, and for each of its services.
pub(super) struct HealthService {
    health: Health,
    names: Vec<&'static str>,
}

impl HealthService {
    pub fn new(health: Health, others: &[Box<dyn nokv_net::Service>]) -> Self {
        Self { health, names: others.iter().map(|service| service.name()).chain(["", NAME]).collect() }
    }

    /// Receives the request, and returns whether it names a known service.
    async fn is_known(&self, call: &Call) -> Result<bool, Status> {
        let (Some(request), None) = (call.receive().await, call.receive().await) else {
            return Err(not_unary());
        };
        Ok(self.names.contains(&String::decode(request).map_err(|_| malformed())?.as_str()))
    }

    async fn check(&self, call: &Call) -> Result<(), Status> {
        if !self.is_known(call).await? {
            return Err(Status::not_found("there is no such service"));
        }
        let phase = *self.health.0.borrow();
        send(call, &status_of(phase))
    }

    async fn watch(&self, call: &Call) -> Result<(), Status> {
        let is_known = self.is_known(call).await?;
        let mut phases = self.health.0.subscribe();
        let mut sent = None;
        loop {
            let phase = *phases.borrow_and_update();
            let status = if is_known { status_of(phase) } else { SERVICE_UNKNOWN };
            // The status changes at most twice, so this needs no backpressure.
            if sent.replace(status) != Some(status) {
                send(call, &status)?;
            }
            if phase == Phase::Stopped || phases.changed().await.is_err() {
                return Err(Status::unavailable("the node has stopped"));
            }
        }
    }
}

fn status_of(phase: Phase) -> i32 {
    if phase == Phase::Member { SERVING } else { NOT_SERVING }
}

impl nokv_net::Service for HealthService {
    fn name(&self) -> &'static str {
        NAME
    }

    fn message_bytes_max(&self) -> usize {
        REQUEST_BYTES_MAX
    }

    fn is_public(&self) -> bool {
        true
    }

    fn serve<'a>(&'a self, method: &str, call: &'a Call) -> Option<Serving<'a>> {
        Some(match method {
            "Check" => Box::pin(self.check(call)),
            "Watch" => Box::pin(self.watch(call)),
            _ => return None,
        })
    }
}
