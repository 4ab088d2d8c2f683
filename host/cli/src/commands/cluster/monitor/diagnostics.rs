//! A node's latencies and events as Prometheus metrics.

use nokv_metrics::internal::{render_histogram, totals};
use nokv_raftstore::internal::Diagnostics;

/// Appends the metrics of this process's node.
pub(crate) fn render(diagnostics: &Diagnostics, text: &mut String) {
    let [requests, stages] = diagnostics.histograms();
    let help = "Time from a request's arrival at this node to its response: read, write (one region), transaction (a step \
                of two-phase commit), redis (a batch of commands) or timestamp.";
    render_histogram(text, "nokv_node_request_duration_seconds", help, "request", &requests);
    let help = "Duration of the stages of a write: sync (this node's Raft log), commit (from a leader's proposal until a \
                majority has synced it; sampled) and apply (to the memtable).";
    render_histogram(text, "nokv_node_stage_duration_seconds", help, "stage", &stages);
    let help = "Elections with a candidate on this node (election), and requests that it refused: conflict, locked (by a \
                transaction), busy, redirect (to another leader or region) or timeout.";
    totals(text, "nokv_node_events_total", help, "event", &diagnostics.events());
}
