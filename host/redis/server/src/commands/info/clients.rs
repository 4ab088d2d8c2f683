//! The section `Clients`.

use nokv_core::engine::statistic::Statistic;
use nokv_core::engine::statistic::Unit::{Bytes, Count};

use super::text::Info;
use crate::commands::{Answer, Call};
use crate::server::remote::queries;
use crate::server::state::State;

nokv_db::statistics! {
    /// On a cluster, the first six count the clients of all gateways.
    struct Clients {
        /// Open connections.
        connected: usize = Count.info("connected_clients"),
        /// Clients that wait in a blocking command, or whose command is postponed.
        blocked: usize = Count.info("blocked_clients"),
        /// Clients with `CLIENT TRACKING`.
        tracking: usize = Count.info("tracking_clients"),
        /// Blocked clients with a timeout.
        timed: usize = Count.info("clients_in_timeout_table"),
        /// Clients with a subscription.
        subscribed: usize = Count.info("pubsub_clients"),
        /// Clients with a `WATCH`.
        watching: usize = Count.info("watching_clients"),
        /// Open connections of this gateway.
        of_gateway: Option<usize> = Count.info("nokv_gateway_clients"),
        /// The largest input buffer.
        input_max: usize = Bytes.info("client_recent_max_input_buffer"),
        /// The largest output buffer.
        output_max: usize = Bytes.info("client_recent_max_output_buffer"),
        /// Keys for which a client is blocked.
        blocking_keys: usize = Count.info("total_blocking_keys"),
    }
}

/// Counts this server's clients: all, blocked, tracking, blocked with a timeout, subscribed, watching. Peers
/// rely on the order.
pub(crate) fn client_counts(state: &State) -> [usize; 6] {
    let mut blocked = 0;
    let mut timed = 0;
    let mut subscribed = 0;
    let mut watching = 0;
    for client in state.clients.by_id.values() {
        let client = client.borrow();
        blocked += usize::from(client.blocked.is_some() || client.is_postponed);
        timed += usize::from(client.blocked.as_ref().is_some_and(|blocked| blocked.until.is_some()));
        subscribed += usize::from(client.subscriptions() > 0);
        watching += usize::from(!client.watched.is_empty());
    }
    [state.clients.by_id.len(), blocked, state.clients.tracking.clients, timed, subscribed, watching]
}

pub(super) fn section(call: &mut Call<'_>, out: &mut Info) -> Answer<()> {
    let state = &*call.state;
    let mut counts = client_counts(state);
    for answer in call.peer_answers(queries::COUNTS) {
        for (sum, count) in counts.iter_mut().zip(answer.split(' ')) {
            *sum = sum.saturating_add(count.parse().unwrap_or(0));
        }
    }
    let [connected, blocked, tracking, timed, subscribed, watching] = counts;

    let mut input_max = 0;
    let mut output_max = 0;
    for client in state.clients.by_id.values() {
        let client = client.borrow();
        input_max = client.input.bytes.max(input_max);
        output_max = client.waiting_bytes().max(output_max);
    }

    out.statistics(&Clients {
        connected,
        blocked,
        tracking,
        timed,
        subscribed,
        watching,
        of_gateway: (!state.is_standalone()).then_some(state.clients.by_id.len()),
        input_max,
        output_max,
        blocking_keys: state.clients.common.waiting.keys(),
    });
    out.statistics(&state.waits());
    out.field("maxclients", state.config.clients_max);
    out.field("cluster_connections", 0);
    Ok(())
}
