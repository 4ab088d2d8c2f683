//! The topology reported to Redis Cluster clients. Slots are unrelated to regions: every gateway serves every
//! key.
//!
//! 1. All servers report the oldest one as the master of all slots, and the others as its replicas, in the
//!    same order. Some clients compare the answers of several servers. A client that asks all masters, as for
//!    `SCAN`, gets each key once, and knows where to fail over when the master dies.
//! 2. The slots are split into two shards with the same addresses, because `redis-benchmark` rejects a
//!    cluster with one master.
//! 3. A gateway that is cut off names another one as the master, and itself as failed. That one may be cut
//!    off too, so the choice varies between connections.

use std::net::{IpAddr, SocketAddr};

use crc::{CRC_16_XMODEM, Crc};
use sha2::{Digest, Sha256};

use crate::commands::Call;
use crate::commands::args::parse_integer;
use crate::config::Config;
use crate::fail::{Answer, Fail};
use crate::resp::reply::Reply;
use crate::server::clients::client::Client;
use crate::server::remote::Peer;

pub(crate) const SLOTS: u16 = 16_384;
/// First and last slot of each shard.
const SHARDS: [(u16, u16); 2] = [(0, SLOTS / 2 - 1), (SLOTS / 2, SLOTS - 1)];
static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// A server as the member of one shard.
struct Node {
    id: String,
    host: String,
    port: u16,
    is_own: bool,
    has_failed: bool,
}

struct Shard {
    slots: (u16, u16),
    /// The master first.
    nodes: Vec<Node>,
}

/// The slot of a key: that of its first `{tag}`, if that is not empty.
pub(crate) fn slot_of(key: &[u8]) -> u16 {
    let rest = key.iter().position(|byte| *byte == b'{').map(|open| &key[open + 1..]);
    let tag = rest.and_then(|rest| Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]));
    CRC.checksum(tag.filter(|tag| !tag.is_empty()).unwrap_or(key)) % SLOTS
}

/// `cluster-announce-ip`, if it is set.
fn announced_host(config: &Config) -> Option<String> {
    Some(config.announced.host.clone()).filter(|host| !host.is_empty())
}

/// `cluster-announce-port` or `cluster-announce-tls-port`, if it is set.
fn announced_port(config: &Config, is_tls: bool) -> Option<u16> {
    Some(if is_tls { config.announced.tls_port } else { config.announced.port }).filter(|port| *port != 0)
}

/// Derives a Redis Cluster node id (40 hexadecimal digits) from a server's name and a shard's slot.
fn id_of(name: &str, slot: u16) -> String {
    base16ct::lower::encode_string(&Sha256::digest(format!("{name} {slot}"))[..20])
}

/// Where a client reaches a server.
#[derive(Clone)]
pub(crate) struct Address {
    pub(crate) run_id: String,
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Address {
    pub(crate) fn is_at(&self, other: &Self) -> bool {
        self.host == other.host && self.port == other.port
    }
}

/// The address that a server has announced, if this client can reach it.
pub(crate) fn address_for(client: &Client, peer: &Peer) -> Option<Address> {
    let port = if client.link.is_tls { peer.tls_port } else { peer.port };
    let is_loopback = peer.host == "localhost" || peer.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    (port != 0 && !peer.host.is_empty() && (client.is_local() || !is_loopback)).then(|| Address {
        run_id: peer.run_id.clone(),
        host: peer.host.clone(),
        port,
    })
}

/// This server, and the other ones that this client can reach.
pub(crate) fn servers(call: &Call<'_>, peers: &[Peer]) -> (Address, Vec<Address>) {
    let client = call.client.borrow();
    let state = &call.state;
    let came_to =
        client.link.local.parse().unwrap_or(SocketAddr::from(([127, 0, 0, 1], state.access.tcp_port)));
    // A TLS client verifies the certificate against the host in the reply, so prefer the announced host name.
    let name = address_for(&client, &state.remote_status.own)
        .map(|own| own.host)
        .filter(|host| client.link.is_tls && host.parse::<IpAddr>().is_err());
    let host =
        announced_host(&state.config).or(name).unwrap_or_else(|| came_to.ip().to_canonical().to_string());
    let port = announced_port(&state.config, client.link.is_tls).unwrap_or(came_to.port());
    let own = Address { run_id: state.run_id.clone(), host, port };
    let mut others = Vec::<Address>::new();
    for peer in peers.iter().filter(|peer| !peer.is_behind).filter_map(|peer| address_for(&client, peer)) {
        // After a restart, the old member info for the same address lingers briefly.
        if !others.iter().chain([&own]).any(|known| known.is_at(&peer)) {
            others.push(peer);
        }
    }
    (own, others)
}

/// The servers that this client can reach, the master first.
fn ranked(call: &Call<'_>, peers: &[Peer], is_cut_off: bool) -> Vec<Address> {
    let (own, mut all) = servers(call, peers);
    if is_cut_off || all.is_empty() {
        let first = call.client.borrow().id % all.len().max(1) as u64;
        all.rotate_left(first as usize);
        all.push(own);
        return all;
    }

    // The others list this server only by its announced address, so without one it cannot be their master.
    let own_peer = &call.state.remote_status.own;
    let announced = address_for(&call.client.borrow(), own_peer);
    let own_number = if announced.is_some() { own_peer.number } else { 0 };
    let own = announced.unwrap_or(own);
    all.retain(|other| !other.is_at(&own));
    all.push(own);

    // A server whose age is unknown has the number 0, and comes last.
    all.sort_by_cached_key(|server| {
        let peer = peers.iter().find(|peer| peer.run_id == server.run_id);
        let number = peer.map_or(own_number, |peer| peer.number);
        (number == 0, number, server.run_id.clone())
    });
    all
}

/// The shards, with the servers that this client can reach.
fn shards(call: &Call<'_>, peers: &[Peer]) -> [Shard; 2] {
    let is_cut_off = call.state.is_cut_off();
    let all = ranked(call, peers, is_cut_off);
    SHARDS.map(|slots| {
        let nodes = all.iter().map(|server| Node {
            id: id_of(&server.run_id, slots.0),
            host: server.host.clone(),
            port: server.port,
            is_own: server.run_id == call.state.run_id,
            has_failed: is_cut_off && server.run_id == call.state.run_id,
        });
        Shard { slots, nodes: nodes.collect() }
    })
}

impl Shard {
    /// This shard's entry in `CLUSTER SLOTS`.
    fn as_slots(&self) -> Reply {
        let listed = self.nodes.iter().filter(|node| !node.has_failed || self.nodes.len() == 1);
        let nodes = listed.map(|Node { id, host, port, .. }| {
            Reply::Array(vec![
                Reply::bulk(host),
                Reply::Int((*port).into()),
                Reply::bulk(id),
                Reply::Map(Vec::new()),
            ])
        });
        Reply::Array(self.range().into_iter().chain(nodes).collect())
    }

    fn range(&self) -> Vec<Reply> {
        vec![Reply::Int(self.slots.0.into()), Reply::Int(self.slots.1.into())]
    }

    /// This shard's entry in `CLUSTER SHARDS`.
    fn as_shard(&self, is_tls: bool) -> Reply {
        let nodes = self.nodes.iter().enumerate().map(|(nth, node)| {
            Reply::Map(vec![
                (Reply::Text("id"), Reply::bulk(&node.id)),
                (Reply::Text(if is_tls { "tls-port" } else { "port" }), Reply::Int(node.port.into())),
                (Reply::Text("ip"), Reply::bulk(&node.host)),
                (Reply::Text("endpoint"), Reply::bulk(&node.host)),
                (Reply::Text("role"), Reply::Text(if nth == 0 { "master" } else { "replica" })),
                (Reply::Text("replication-offset"), Reply::Int(0)),
                (Reply::Text("health"), Reply::Text(if node.has_failed { "fail" } else { "online" })),
            ])
        });
        Reply::Map(vec![
            (Reply::Text("slots"), Reply::Array(self.range())),
            (Reply::Text("nodes"), Reply::Array(nodes.collect())),
        ])
    }

    /// This shard's lines in `CLUSTER NODES`.
    fn lines(&self) -> impl Iterator<Item = String> {
        let (first, last) = self.slots;
        let epoch = if first == 0 { 1 } else { 2 };
        self.nodes.iter().enumerate().map(move |(nth, Node { id, host, port, is_own, has_failed })| {
            let myself = if *is_own && first == 0 { "myself," } else { "" };
            let start = format!("{id} {host}:{port}@0 {myself}");
            let fail = if *has_failed { ",fail" } else { "" };
            match nth {
                0 => format!("{start}master{fail} - 0 0 {epoch} connected {first}-{last}"),
                _ => format!("{start}slave{fail} {} 0 0 {epoch} connected", self.nodes[0].id),
            }
        })
    }
}

/// The subcommands of `CLUSTER`, and `READONLY`, `READWRITE` and `ASKING`.
pub(crate) fn command(call: &mut Call<'_>) -> Answer<Reply> {
    if !call.state.shows_cluster() {
        return Err(Fail::of("ERR This instance has cluster support disabled"));
    }

    let shards = shards(
        call,
        call.state.remote_status.peers.as_ref().unwrap_or(&call.state.replication.sentinel.gateways),
    );
    Ok(match call.command.name {
        "readonly" | "readwrite" | "asking" => Reply::Ok,
        "keyslot" => Reply::Int(slot_of(call.args[2]).into()),
        "myid" => Reply::bulk(id_of(&call.state.run_id, 0)),
        "myshardid" => Reply::bulk(id_of("shard", 0)),
        "links" => Reply::Array(Vec::new()),
        "info" => info(&shards, call.state.is_cut_off()),
        "slots" => Reply::Array(shards.iter().map(Shard::as_slots).collect()),
        "shards" => Reply::Array(
            shards.iter().map(|shard| shard.as_shard(call.client.borrow().link.is_tls)).collect(),
        ),
        "nodes" => {
            Reply::Verbatim("txt", shards.iter().flat_map(Shard::lines).map(|line| line + "\n").collect())
        }
        "replicas" => {
            let shard = shards.iter().find(|shard| shard.nodes[0].id.as_bytes() == call.args[2]);
            let shard = shard.ok_or(Fail::of("ERR The specified node is not a master"))?;
            Reply::Array(shard.lines().skip(1).map(Reply::bulk).collect())
        }
        "countkeysinslot" => Reply::count(keys_in_slot(call, u64::MAX, |_| ())?),
        "getkeysinslot" => {
            let most = parse_integer(call.args[3]).ok_or(Fail::NOT_AN_INTEGER)?;
            let most = u64::try_from(most).map_err(|_| Fail::of("ERR Invalid slot or number of keys"))?;
            let mut keys = Vec::new();
            keys_in_slot(call, most, |key| keys.push(Reply::bulk(key)))?;
            Reply::Array(keys)
        }
        _ => {
            return Err(Fail::of(
                "ERR this cluster places its data by itself: manage it with `nokv cluster`",
            ));
        }
    })
}

fn info(shards: &[Shard], is_cut_off: bool) -> Reply {
    let (state, ok, failed) = if is_cut_off { ("fail", 0, SLOTS) } else { ("ok", SLOTS, 0) };
    let nodes = shards.iter().map(|shard| shard.nodes.len()).sum::<usize>();
    let size = shards.len();
    Reply::Verbatim(
        "txt",
        format!(
            "cluster_state:{state}\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{ok}\r\ncluster_slots_pfail:0\r\n\
             cluster_slots_fail:{failed}\r\ncluster_known_nodes:{nodes}\r\ncluster_size:{size}\r\ncluster_current_epoch:{size}\r\n\
             cluster_my_epoch:1\r\ncluster_stats_messages_sent:0\r\ncluster_stats_messages_received:0\r\n"
        ),
    )
}

/// Passes up to `most` keys of the requested slot to `take` and returns their number. Scans all keys, as
/// `KEYS` does.
fn keys_in_slot(call: &Call<'_>, most: u64, mut take: impl FnMut(&[u8])) -> Answer<u64> {
    let slot = parse_integer(call.args[2]).ok_or(Fail::NOT_AN_INTEGER)?;
    let slot = u16::try_from(slot).ok().filter(|slot| *slot < SLOTS).ok_or(Fail::of("ERR Invalid slot"))?;
    let mut cursor = call.keys.keys(call.db, b"")?;
    let mut count = 0;
    while count < most && cursor.advance()? {
        if slot_of(cursor.key()) == slot {
            take(cursor.key());
            count += 1;
        }
    }
    Ok(count)
}
