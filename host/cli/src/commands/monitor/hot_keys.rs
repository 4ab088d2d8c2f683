//! Names a node's hot keys as the cluster's listings do. Its statistics have each key behind the byte of its
//! key space.

use nokv_db::stats::HotKeyStat;
use nokv_metrics::{CLUSTER_KEY, STATS_KEY};
use serde_json::{Value as Json, json};

/// Rewrites the hot keys in `/debug/vars` for display, if they are a node's.
pub(super) fn name_for_clients(vars: &mut Json) {
    if vars.get(CLUSTER_KEY).is_some()
        && let Some(hot) = vars.pointer_mut(&format!("/{STATS_KEY}/hot"))
    {
        name_section(hot);
    }
}

/// Rewrites the `hot` section of a node's statistics.
fn name_section(hot: &mut Json) {
    for list in ["read_keys", "write_keys"] {
        let keys = hot.get_mut(list).and_then(Json::as_array_mut);
        for entry in keys.into_iter().flatten() {
            if let Ok(HotKeyStat { key, count }) = serde_json::from_value(entry.clone())
                && let Some((space, name)) = key.split_at_checked(1)
            {
                let space = nokv_client::space::describe(space);
                let separator = if space.is_empty() { "" } else { ": " };
                *entry =
                    json!(HotKeyStat { key: [space.as_bytes(), separator.as_bytes(), name].concat(), count });
            }
        }
    }
}
