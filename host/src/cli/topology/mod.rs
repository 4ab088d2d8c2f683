//! `nokv config`: what a topology file of NoKV 0.7 says, for scripts.

use std::fmt::Write;
use std::path::Path;

use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;

pub(super) use self::file::Topology;
use self::file::{Region, Store, key};
use super::Session;
use super::args::Cli;
use super::store::{Backend, Failure, Result};

mod file;
mod manifest;

/// The file if none is named.
const FILE: &str = "raft_config.example.json";

/// `nokv config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print the stores, one on each line
    ///
    /// Number, listen address, address, the same two in containers, directory, directory in containers. What is missing is `-`.
    Stores(FormatArgs),

    /// Print the regions, one on each line
    ///
    /// Number, first key, end, version, version of the members, STORE:PEER of each replica, store that leads. What is missing is
    /// `-`. Keys that are no plain word begin with `hex:`.
    Regions(FormatArgs),

    /// Print the address or the directory of PD
    Pd(PdArgs),

    /// Note a first region in the directory of a new store
    ///
    /// Creates the directory of --workdir if it is missing. Give all stores all regions: `nokv serve --pd-addr` forms the cluster
    /// from them. A cluster that is formed already does not change.
    Manifest(manifest::ManifestArgs),
}

/// How the answer is printed.
#[derive(Debug, Args)]
pub struct FormatArgs {
    /// Words for scripts, or one line of JSON with the names of the file
    #[arg(long, value_enum, default_value = "simple")]
    pub format: Format,
}

/// `nokv config pd`.
#[derive(Debug, Args)]
pub struct PdArgs {
    /// How the answer is printed.
    #[command(flatten)]
    pub format: FormatArgs,

    /// On this machine, or in containers
    #[arg(long, value_enum, default_value = "host")]
    pub scope: Scope,

    /// What to print
    #[arg(long, value_enum, default_value = "addr")]
    pub field: Field,
}

/// A form of the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Words with spaces between them.
    Simple,
    /// One line of JSON.
    Json,
}

/// Where addresses and directories are valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scope {
    /// On this machine.
    #[value(alias = "local")]
    Host,
    /// In containers.
    Docker,
}

/// What is known of PD.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Field {
    /// Its address.
    Addr,
    /// Its directory.
    Workdir,
}

/// A word of the output: `-` if it is empty.
fn word(text: String) -> String {
    if text.is_empty() { "-".to_owned() } else { text }
}

/// A key as one word that the file may have, too.
fn shown(text: &str) -> String {
    let key = key(text).unwrap_or_default();
    let is_plain = key.iter().all(u8::is_ascii_graphic) && key != b"-" && !key.starts_with(b"hex:");
    if is_plain {
        return word(String::from_utf8_lossy(&key).into_owned());
    }
    key.iter().fold("hex:".to_owned(), |mut digits, byte| {
        // Writing to a string does not fail.
        let _ = write!(digits, "{byte:02x}");
        digits
    })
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

/// The value that is asked for; empty if the file has none.
fn of_pd(topology: &Topology, scope: Scope, field: Field) -> String {
    match field {
        Field::Addr => topology.pd_address(scope),
        Field::Workdir => topology.pd_dir(scope),
    }
}

impl<B: Backend> Session<'_, B> {
    pub(super) fn topology(&mut self, cli: &Cli, command: &ConfigCommand) -> Result<()> {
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
                        "the file does not say this of PD",
                        path.display().to_string(),
                        "add it to the block pd",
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
    fn stores_and_regions_are_lines_of_words() {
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
    fn pd_is_told_for_this_machine_and_for_containers() {
        let topology = Topology::parse(TEXT).expect("a topology");
        let of = |scope, field| of_pd(&topology, scope, field);
        assert_eq!(of(Scope::Host, Field::Addr), "127.0.0.1:2379");
        assert_eq!(of(Scope::Docker, Field::Addr), "nokv-pd:2379");
        assert_eq!(of(Scope::Docker, Field::Workdir), "pd");
        assert_eq!(of_pd(&Topology::default(), Scope::Host, Field::Addr), "");
    }
}
