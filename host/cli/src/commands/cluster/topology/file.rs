//! The topology file of the Go original: `raft_config.json`.
//!
//! Unknown names are ignored, and so are blanks around addresses and directories.

use std::io::Read;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::Scope;
use crate::store::{self, Failure};

/// Maximum bytes read from a topology file.
const BYTES_MAX: u64 = 16 << 20;

/// A parsed topology file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Topology {
    /// Client attempts per request; 0 means 5.
    pub max_retries: i64,
    /// The addresses and directories of PD.
    pub pd: Option<Pd>,
    /// The directory for stores that name none. `{id}` is replaced by the store id.
    pub store_work_dir_template: String,
    /// The directory template for containers.
    pub store_docker_work_dir_template: String,
    /// The stores.
    pub stores: Vec<Store>,
    /// The regions.
    pub regions: Vec<Region>,
}

/// The address and directory of PD, on the host and in containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pd {
    pub addr: String,
    pub docker_addr: String,
    pub work_dir: String,
    pub docker_work_dir: String,
}

/// A store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Store {
    pub store_id: u64,
    pub listen_addr: String,
    pub addr: String,
    pub docker_listen_addr: String,
    pub docker_addr: String,
    pub work_dir: String,
    pub docker_work_dir: String,
}

/// A region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Region {
    pub id: u64,
    pub start_key: String,
    pub end_key: String,
    pub epoch: Epoch,
    pub peers: Vec<Peer>,
    pub leader_store_id: u64,
}

/// A region epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Epoch {
    pub version: u64,
    pub conf_version: u64,
}

/// A replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Peer {
    pub store_id: u64,
    pub peer_id: u64,
}

/// Returns the first non-blank string, trimmed, or an empty string.
fn first<'a>(texts: impl IntoIterator<Item = &'a str>) -> String {
    texts.into_iter().map(str::trim).find(|text| !text.is_empty()).unwrap_or_default().to_owned()
}

/// Decodes a key: plain text, or `hex:` followed by hex digits. `-` is the empty key. Returns `None` for
/// invalid hex.
pub fn key(text: &str) -> Option<Vec<u8>> {
    let Some(digits) = text.strip_prefix("hex:") else {
        return Some(if text == "-" { Vec::new() } else { text.as_bytes().to_vec() });
    };
    base16ct::mixed::decode_vec(digits).ok()
}

/// Returns the container value if the scope is `Docker` and the value is set, otherwise the host value.
fn in_scope(scope: Scope, docker: &str, host: &str) -> String {
    first([if scope == Scope::Docker { docker } else { "" }, host])
}

/// Normalizes JSON the way Go decodes it: field names are case-insensitive, and `null` fields count as
/// absent.
fn relax(value: Json) -> Json {
    match value {
        Json::Object(fields) => {
            let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
            fields.map(|(name, value)| (name.to_lowercase(), relax(value))).collect()
        }
        Json::Array(items) => items.into_iter().map(relax).collect(),
        other => other,
    }
}

impl Store {
    /// Returns the advertised address, or an empty string if it is not set.
    pub fn address(&self, scope: Scope) -> String {
        in_scope(scope, &self.docker_addr, &self.addr)
    }

    /// Returns the listen address.
    pub fn listen_address(&self, scope: Scope) -> String {
        in_scope(scope, &self.docker_listen_addr, &first([self.listen_addr.as_str(), &self.addr]))
    }
}

impl Topology {
    /// Reads a file.
    ///
    /// # Errors
    /// Fails if the file is unreadable, malformed or inconsistent.
    pub fn load(path: &Path) -> store::Result<Self> {
        let failed = |what: String| {
            let next = "name a topology file: JSON in UTF-8, with the keys that host/packaging/cluster/README.md lists";
            Failure::new(what, path.display().to_string(), next)
        };
        let mut bytes = Vec::new();
        let read = std::fs::File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes));
        read.map_err(|error| failed(error.to_string()))?;

        let text = nokv_db::text::decode(&bytes).map_err(|cause| failed(cause.what()))?;
        let text = String::from_utf8(text).map_err(|error| failed(error.to_string()))?;
        Self::parse(&text).map_err(failed)
    }

    /// Returns the address of PD, or an empty string if it is not set.
    pub fn pd_address(&self, scope: Scope) -> String {
        self.pd.as_ref().map(|pd| in_scope(scope, &pd.docker_addr, &pd.addr)).unwrap_or_default()
    }

    /// Returns the directory of PD, or an empty string if it is not set.
    pub fn pd_dir(&self, scope: Scope) -> String {
        self.pd.as_ref().map(|pd| in_scope(scope, &pd.docker_work_dir, &pd.work_dir)).unwrap_or_default()
    }

    /// Returns the initial regions, as `nokv config manifest` would record them.
    #[cfg(feature = "cluster")]
    pub fn seeds(&self) -> Vec<nokv_db::RegionMeta> {
        let peer = |&Peer { store_id, peer_id }: &Peer| nokv_db::RegionPeer { store_id, peer_id };
        let seed = |region: &Region| nokv_db::RegionMeta {
            id: region.id,
            start_key: key(&region.start_key).unwrap_or_default(),
            end_key: key(&region.end_key).unwrap_or_default(),
            epoch: nokv_db::RegionEpoch {
                version: region.epoch.version,
                conf_version: region.epoch.conf_version,
            },
            peers: region.peers.iter().map(peer).collect(),
            state: nokv_db::RegionState::Running,
        };
        self.regions.iter().map(seed).collect()
    }

    /// The first key and the leader of each region that names one.
    #[cfg(feature = "cluster")]
    pub fn leaders(&self) -> Vec<(Vec<u8>, u64)> {
        let led = self.regions.iter().filter(|region| region.leader_store_id != 0);
        led.filter_map(|region| Some((key(&region.start_key)?, region.leader_store_id))).collect()
    }

    /// Reads the text of a file.
    ///
    /// # Errors
    /// Returns a description of the first syntax or consistency error.
    pub fn parse(text: &str) -> Result<Self, String> {
        let topology: Self =
            serde_json::from_str(text).map(relax).and_then(serde_json::from_value).map_err(|error| {
                // Parse the original text again, because errors from the normalized value have no line
                // number.
                let with_line = serde_json::from_str::<Self>(text).err().map(|error| error.to_string());
                with_line
                    .filter(|message| message.starts_with(&error.to_string()))
                    .unwrap_or_else(|| error.to_string())
            })?;
        topology.validate().map_or(Ok(topology.clone()), Err)
    }

    /// Returns the first inconsistency in the topology, if any.
    fn validate(&self) -> Option<String> {
        for template in [&self.store_work_dir_template, &self.store_docker_work_dir_template] {
            if !template.trim().is_empty() && !template.contains("{id}") {
                return Some(format!("the template {template} has no {{id}}"));
            }
        }
        for (at, store) in self.stores.iter().enumerate() {
            if store.store_id == 0 {
                return Some("a node id must not be 0".to_owned());
            }
            if self.stores.iter().take(at).any(|other| other.store_id == store.store_id) {
                return Some(format!("node {} is listed twice", store.store_id));
            }
        }
        self.regions.iter().find_map(|region| self.validate_region(region))
    }

    fn validate_region(&self, region: &Region) -> Option<String> {
        let id = region.id;
        let is_listed = |id: u64| self.stores.iter().any(|store| store.store_id == id);
        if id == 0 {
            return Some("a region id must not be 0".to_owned());
        }
        if region.leader_store_id != 0 && !is_listed(region.leader_store_id) {
            return Some(format!(
                "region {id} is led by node {}, which is not listed",
                region.leader_store_id
            ));
        }

        for peer in &region.peers {
            if peer.store_id == 0 || peer.peer_id == 0 {
                return Some(format!("region {id} has a peer without an id"));
            }
            if !is_listed(peer.store_id) {
                return Some(format!(
                    "region {id} has a peer on node {}, which is not listed",
                    peer.store_id
                ));
            }
        }

        let wrong = [&region.start_key, &region.end_key].into_iter().find(|text| key(text).is_none());
        wrong.map(|text| {
            format!("region {id} has the key {text}: hex: must be followed by pairs of hex digits")
        })
    }

    /// The directory of a store, on this machine or in a container.
    pub fn dir(&self, store: &Store, in_container: bool) -> String {
        let id = store.store_id.to_string();
        let host = self.store_work_dir_template.replace("{id}", &id);
        if !in_container {
            return first([store.work_dir.as_str(), &host]);
        }
        let docker = self.store_docker_work_dir_template.replace("{id}", &id);
        first([store.docker_work_dir.as_str(), &store.work_dir, &docker, &host])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_error_is_reported() {
        for (text, message) in [
            (r#"{"max_retries": "5"}"#, "at line 1"),
            ("3", "invalid type"),
            (r#"{"store_work_dir_template": "x"}"#, "has no {id}"),
            (r#"{"stores": [{}]}"#, "node id must not be 0"),
            (r#"{"stores": [{"store_id": 1}, {"store_id": 1}]}"#, "listed twice"),
            (r#"{"regions": [{}]}"#, "region id must not be 0"),
            (r#"{"regions": [{"id": 1, "leader_store_id": 2}]}"#, "led by node 2"),
            (r#"{"regions": [{"id": 1, "peers": [{"store_id": 1}]}]}"#, "without an id"),
            (r#"{"regions": [{"id": 1, "peers": [{"store_id": 1, "peer_id": 1}]}]}"#, "on node 1"),
            (r#"{"regions": [{"id": 1, "start_key": "hex:0"}]}"#, "pairs of hex digits"),
        ] {
            let error = Topology::parse(text).expect_err(text);
            assert!(error.contains(message), "{text}: {error}");
        }
        assert_eq!(Topology::parse(r#"{"unknown": 1, "stores": null}"#), Ok(Topology::default()));
        assert_eq!(Topology::parse(r#"{"Max_Retries": 3}"#).map(|file| file.max_retries), Ok(3));
    }

    #[test]
    fn topology_keys_parse_as_text_or_hex() {
        for (text, bytes) in
            [("", &b""[..]), ("-", b""), ("m", b"m"), ("hex:00fF", b"\x00\xff"), ("hex:", b"")]
        {
            assert_eq!(key(text).as_deref(), Some(bytes), "{text}");
        }
        assert_eq!((key("hex:+1"), key("hex:ä")), (None, None));
    }

    #[test]
    fn directories_come_from_the_store_or_its_template() {
        let store = |work_dir: &str, docker_work_dir: &str| Store {
            store_id: 7,
            work_dir: work_dir.to_owned(),
            docker_work_dir: docker_work_dir.to_owned(),
            ..Store::default()
        };
        let topology = Topology {
            store_work_dir_template: "h{id}/{id}".to_owned(),
            store_docker_work_dir_template: "d{id}".to_owned(),
            ..Topology::default()
        };
        for (store, host, docker) in
            [(store("", " "), "h7/7", "d7"), (store(" w ", ""), "w", "w"), (store("w", "c"), "w", "c")]
        {
            assert_eq!(
                (topology.dir(&store, false).as_str(), topology.dir(&store, true).as_str()),
                (host, docker)
            );
        }
    }
}
