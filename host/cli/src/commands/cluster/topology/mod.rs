//! `nokv config`: prints parts of a topology file of the Go original for scripts.

use std::path::Path;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;

pub(crate) use self::file::Topology;
use self::file::{Region, Store, key};
use crate::args::Cli;
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

mod file;
mod manifest;

/// The default topology file.
const FILE: &str = "raft_config.example.json";

/// `nokv config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print the nodes, one per line
    ///
    /// Columns: node id, listen address, advertised address, the same two for containers, directory,
    /// directory for containers. A missing value is printed as `-`.
    Stores(FormatArgs),

    /// Print the regions, one per line
    ///
    /// Columns: region id, start key, end key, epoch version, epoch conf version, NODE:PEER of each replica,
    /// leader node. A missing value is printed as `-`. Keys that are not printable ASCII without spaces are
    /// hex-encoded, with the prefix `hex:`.
    Regions(FormatArgs),

    /// Print the address or the directory of PD
    Pd(PdArgs),

    /// Record an initial region in the directory of a new node
    ///
    /// Creates --workdir if it does not exist. Record every region on every node: `nokv serve --pd-addr`
    /// bootstraps the cluster from them. Has no effect on a cluster that is already bootstrapped.
    Manifest(manifest::ManifestArgs),
}

/// The `--format` flag.
#[derive(Debug, Args)]
pub struct FormatArgs {
    /// Output format
    #[arg(long, value_enum, default_value = "simple")]
    pub format: Format,
}

/// `nokv config pd`.
#[derive(Debug, Args)]
pub struct PdArgs {
    /// The output format.
    #[command(flatten)]
    pub format: FormatArgs,

    /// Which address and directory of the topology file to use
    #[arg(long, value_enum, default_value = "host")]
    pub scope: Scope,

    /// What to print
    #[arg(long, value_enum, default_value = "addr")]
    pub field: Field,
}

/// Output formats of `nokv config`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Space-separated columns
    Simple,
    /// One line of JSON, with the field names of the topology file
    Json,
}

/// Selects the host or container variant of the addresses and directories in a topology file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scope {
    /// The values for running directly on the host
    #[value(alias = "local")]
    Host,
    /// The docker_* values, for running in containers
    Docker,
}

/// A field of the `pd` block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Field {
    /// The address of PD
    Addr,
    /// The directory of PD
    Workdir,
}

/// Formats one output column, with `-` for an empty value.
fn word(text: String) -> String {
    if text.is_empty() { "-".to_owned() } else { text }
}

/// Formats a key as a single word in the syntax of the topology file.
fn shown(text: &str) -> String {
    let key = key(text).unwrap_or_default();
    let is_plain = key.iter().all(u8::is_ascii_graphic) && key != b"-" && !key.starts_with(b"hex:");
    if is_plain {
        return word(String::from_utf8_lossy(&key).into_owned());
    }
    format!("hex:{}", base16ct::lower::encode_string(&key))
}

fn store_line(topology: &Topology, store: &Store) -> String {
    let words = [
        store.listen_address(Scope::Host),
        store.address(Scope::Host),
        store.listen_address(Scope::Docker),
        store.address(Scope::Docker),
        topology.dir(store, false),
        topology.dir(store, true),
    ];
    format!("{} {}", store.store_id, words.map(word).join(" "))
}

fn region_line(region: &Region) -> String {
    let peers: Vec<String> =
        region.peers.iter().map(|peer| format!("{}:{}", peer.store_id, peer.peer_id)).collect();
    let leader =
        if region.leader_store_id == 0 { "-".to_owned() } else { region.leader_store_id.to_string() };
    format!(
        "{} {} {} {} {} {} {leader}",
        region.id,
        shown(&region.start_key),
        shown(&region.end_key),
        region.epoch.version,
        region.epoch.conf_version,
        word(peers.join(",")),
    )
}

/// Returns the requested field of the `pd` block, or an empty string if it is not set.
fn of_pd(topology: &Topology, scope: Scope, field: Field) -> String {
    match field {
        Field::Addr => topology.pd_address(scope),
        Field::Workdir => topology.pd_dir(scope),
    }
}

impl<B: Backend> Session<'_, B> {
    pub(crate) fn topology(&mut self, cli: &Cli, command: &ConfigCommand) -> Result<()> {
        let path = cli.config.as_deref().unwrap_or(Path::new(FILE));
        let load = || Topology::load(path);
        let is_json = |args: &FormatArgs| self.json || args.format == Format::Json;

        let lines = match command {
            ConfigCommand::Stores(args) if is_json(args) => vec![json!(load()?.stores).to_string()],
            ConfigCommand::Stores(_) => {
                let topology = load()?;
                topology.stores.iter().map(|store| store_line(&topology, store)).collect()
            }
            ConfigCommand::Regions(args) if is_json(args) => vec![json!(load()?.regions).to_string()],
            ConfigCommand::Regions(_) => load()?.regions.iter().map(region_line).collect(),
            ConfigCommand::Manifest(args) => {
                vec![manifest::write(self.named(cli.workdir.as_deref())?, args)?]
            }
            ConfigCommand::Pd(args) => {
                let value = of_pd(&load()?, args.scope, args.field);
                if value.is_empty() {
                    return Err(Failure::new(
                        "the file does not set this field of PD",
                        path.display().to_string(),
                        "add it to the pd block",
                    ));
                }
                vec![if is_json(&args.format) { json!(value).to_string() } else { value }]
            }
        };

        self.print(&lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"{
        "pd": {"addr": "127.0.0.1:2379", "docker_addr": "nokv-pd:2379", "work_dir": "pd"},
        "store_work_dir_template": "store-{id}",
        "stores": [
            {"store_id": 1, "addr": "127.0.0.1:20170", "docker_addr": "nokv-node1:20160"},
            {"store_id": 2, "listen_addr": "0.0.0.0:20171", "addr": "127.0.0.1:20171"}
        ],
        "regions": [
            {"id": 1, "end_key": "m", "epoch": {"version": 1, "conf_version": 1}, "leader_store_id": 1,
             "peers": [{"store_id": 1, "peer_id": 101}, {"store_id": 2, "peer_id": 201}]},
            {"id": 2, "start_key": "m", "end_key": "hex:0001", "epoch": {"version": 2, "conf_version": 3},
             "leader_store_id": 2, "peers": [{"store_id": 2, "peer_id": 202}]},
            {"id": 3, "start_key": "a b"}
        ]
    }"#;

    #[test]
    fn config_prints_one_line_per_store_and_region() {
        let topology = Topology::parse(TEXT).expect("a topology");
        let stores: Vec<String> = topology.stores.iter().map(|store| store_line(&topology, store)).collect();
        let regions: Vec<String> = topology.regions.iter().map(region_line).collect();
        assert_eq!(
            stores,
            [
                "1 127.0.0.1:20170 127.0.0.1:20170 127.0.0.1:20170 nokv-node1:20160 store-1 store-1",
                "2 0.0.0.0:20171 127.0.0.1:20171 0.0.0.0:20171 127.0.0.1:20171 store-2 store-2",
            ]
        );
        assert_eq!(
            regions,
            ["1 - m 1 1 1:101,2:201 1", "2 m hex:0001 2 3 2:202 2", "3 hex:612062 - 0 0 - -"]
        );
    }

    #[test]
    fn config_prints_the_pd_address_for_host_and_docker_scopes() {
        let topology = Topology::parse(TEXT).expect("a topology");
        let of = |scope, field| of_pd(&topology, scope, field);
        assert_eq!(of(Scope::Host, Field::Addr), "127.0.0.1:2379");
        assert_eq!(of(Scope::Docker, Field::Addr), "nokv-pd:2379");
        assert_eq!(of(Scope::Docker, Field::Workdir), "pd");
        assert_eq!(of_pd(&Topology::default(), Scope::Host, Field::Addr), "");
    }
}
