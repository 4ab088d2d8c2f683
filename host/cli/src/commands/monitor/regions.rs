//! `nokv regions`: the regions of a directory.
//!
//! Scripts rely on two output formats. A cluster node's directory, or any call with Go-style flags, gets the
//! text and JSON of the Go original. Everything else gets the native format.

use std::cell::Cell;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use nokv_db::{RegionEpoch, RegionMeta, RegionPeer, RegionState};
use serde_json::{Value as Json, json};

use crate::session::Session;
use crate::store::{Backend, Result, Store};

/// Formats a key as a Go string literal.
fn quoted(key: &[u8]) -> String {
    let escape = |c: char| match c {
        '\x07' => "\\a".to_owned(),
        '\x08' => "\\b".to_owned(),
        '\x0b' => "\\v".to_owned(),
        '\x0c' => "\\f".to_owned(),
        '\'' => c.to_string(),
        _ if c.is_ascii() => (c as u8).escape_ascii().to_string(),
        _ if c.is_control() || c.is_whitespace() => format!("\\u{:04x}", u32::from(c)),
        _ => c.to_string(),
    };
    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        text.extend(chunk.valid().chars().map(escape));
        text += &chunk.invalid().escape_ascii().to_string();
    }
    format!("\"{text}\"")
}

/// Formats a region as one line in the format of the Go original.
pub(crate) fn line(region: &RegionMeta) -> String {
    let peers: Vec<String> = region
        .peers
        .iter()
        .map(|peer| format!("{{store:{} peer:{}}}", peer.store_id, peer.peer_id))
        .collect();
    format!(
        "  - id={} state={} epoch={{ver:{} conf:{}}} range=[{},{}) peers=[{}]",
        region.id,
        region.state.name(),
        region.epoch.version,
        region.epoch.conf_version,
        quoted(&region.start_key),
        quoted(&region.end_key),
        peers.join(" ")
    )
}

fn peers(region: &RegionMeta, store: &str, peer: &str) -> Vec<Json> {
    region.peers.iter().map(|one| json!({store: one.store_id, peer: one.peer_id})).collect()
}

/// Converts a region to the native JSON format.
pub(crate) fn to_json(region: &RegionMeta) -> Json {
    let RegionEpoch { version, conf_version } = region.epoch;
    json!({
        "id": region.id,
        "state": region.state.name(),
        "start_key": region.start_key.escape_ascii().to_string(),
        "end_key": region.end_key.escape_ascii().to_string(),
        "epoch": {"version": version, "conf_version": conf_version},
        "peers": peers(region, "store_id", "peer_id"),
    })
}

/// Converts a region to the JSON format of the Go original.
pub(crate) fn to_original_json(region: &RegionMeta) -> Json {
    let key = |key: &[u8]| (!key.is_empty()).then(|| BASE64_STANDARD.encode(key));
    let RegionEpoch { version, conf_version } = region.epoch;
    json!({
        "ID": region.id,
        "StartKey": key(&region.start_key),
        "EndKey": key(&region.end_key),
        "Epoch": {"Version": version, "ConfVersion": conf_version},
        "Peers": peers(region, "StoreID", "PeerID"),
        "State": region.state as u8,
    })
}

/// The inverse of [`to_original_json`], needed because backends return JSON.
fn of_json(region: &Json) -> Option<RegionMeta> {
    use RegionState::{New, Removing, Running, Tombstone};
    let key = |name: &str| BASE64_STANDARD.decode(region[name].as_str().unwrap_or_default()).ok();
    let peer = |peer: &Json| {
        Some(RegionPeer { store_id: peer["StoreID"].as_u64()?, peer_id: peer["PeerID"].as_u64()? })
    };
    let epoch = &region["Epoch"];
    Some(RegionMeta {
        id: region["ID"].as_u64()?,
        start_key: key("StartKey")?,
        end_key: key("EndKey")?,
        epoch: RegionEpoch {
            version: epoch["Version"].as_u64()?,
            conf_version: epoch["ConfVersion"].as_u64()?,
        },
        peers: region["Peers"].as_array()?.iter().map(peer).collect::<Option<_>>()?,
        state: [New, Running, Removing, Tombstone]
            .into_iter()
            .find(|state| region["State"] == *state as u8)?,
    })
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn regions(&mut self, dir: &Path) -> Result<()> {
        let is_original = Cell::new(self.has_go_flags);
        let found = self.backend.look(dir, &|store| {
            is_original.set(is_original.get() || store.is_cluster_node());
            if is_original.get() { store.original_regions() } else { store.regions() }
        })?;
        let regions: Option<Vec<RegionMeta>> =
            found["regions"].as_array().and_then(|regions| regions.iter().map(of_json).collect());
        let Some(regions) = regions else {
            return self.answer(&found);
        };
        if !is_original.get() || self.json {
            return self.answer(&found);
        }
        let head = if regions.is_empty() { "Regions: (none)" } else { "Regions:" };
        self.print(&[head.to_owned()].into_iter().chain(regions.iter().map(line)).collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn keys_are_quoted_as_go_does_it() {
        assert_eq!(super::quoted(b"a'\"\\\n\x07\0\xff\xc3\xa4\xc2\xa0"), r#""a'\"\\\n\a\x00\xffä\u00a0""#);
    }
}
