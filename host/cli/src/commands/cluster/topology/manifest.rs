//! `nokv config manifest`: records an initial region in the directory of a store that has not started yet.

use std::path::Path;

use clap::{Args, value_parser};
use nokv_db::{RegionEpoch, RegionMeta, RegionPeer, RegionState};

use super::file::key;
use crate::store::db::Files;
use crate::store::{Access, Backend, Failure, Result, Store};

/// `nokv config manifest`.
#[derive(Debug, Args)]
pub struct ManifestArgs {
    /// Region id
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    pub region_id: u64,

    /// Node id and peer id of a replica; can be repeated
    #[arg(long, value_name = "NODE:PEER", required = true, value_parser = peer)]
    pub peer: Vec<RegionPeer>,

    /// Start key (inclusive): text, or hex: followed by hex digits; - for unbounded
    #[arg(long, value_name = "KEY", default_value = "-", allow_hyphen_values = true)]
    pub start_key: String,

    /// End key (exclusive), in the same format
    #[arg(long, value_name = "KEY", default_value = "-", allow_hyphen_values = true)]
    pub end_key: String,

    /// Region epoch: version of the key range
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub epoch_version: u64,

    /// Region epoch: version of the membership; 0 means the number of peers
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub epoch_conf_version: u64,

    /// Region state: running, or tombstone for a deleted region
    #[arg(long, default_value = "running")]
    pub state: String,
}

fn peer(text: &str) -> std::result::Result<RegionPeer, &'static str> {
    let number = |text: &str| text.trim().parse().ok().filter(|number| *number != 0);
    text.split_once(':')
        .and_then(|(store, peer)| Some(RegionPeer { store_id: number(store)?, peer_id: number(peer)? }))
        .ok_or("write NODE:PEER with two numbers above 0, such as 1:101")
}

/// Writes the region to the manifest and returns the confirmation line.
pub(super) fn write(dir: &Path, args: &ManifestArgs) -> Result<String> {
    let key = |text: &str| {
        key(text).ok_or_else(|| {
            Failure::new("this is not a key", text, "hex: must be followed by pairs of hex digits")
        })
    };
    let conf_version =
        if args.epoch_conf_version == 0 { args.peer.len() as u64 } else { args.epoch_conf_version };
    let is_gone = args.state.trim().eq_ignore_ascii_case("tombstone");
    let region = RegionMeta {
        id: args.region_id,
        start_key: key(&args.start_key)?,
        end_key: key(&args.end_key)?,
        epoch: RegionEpoch { version: args.epoch_version, conf_version },
        peers: args.peer.clone(),
        state: if is_gone { RegionState::Tombstone } else { RegionState::Running },
    };
    let store = Files.open(dir, Access::Create)?;
    store.set_region(&region)?;
    store.close()?;
    Ok(format!("logged region {} to {}", region.id, dir.display()))
}
