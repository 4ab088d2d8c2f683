//! `SENTINEL`: every server is its own Sentinel, for clients that are configured to ask one.
//!
//! 1. All gateways name the one that has run longest as the master, and the others as replicas. All of them
//!    serve all keys, so a brief disagreement is harmless. A server that follows a master names that master.
//! 2. A gateway that is cut off from its cluster names no master, so clients ask the next Sentinel.
//! 3. Gateways publish `+switch-master` to their own subscribers when the master changes. They also do when
//!    any other gateway leaves, because clients may still use a former master.

use super::topology::{self, Address};
use super::{Answer, Call, Command, Fail, Flags, HELP, Reply};
use crate::server::remote::Peer;
use crate::server::remote::contact::SUSPECT_MS;
use crate::server::state::State;
use crate::store::effects::Listeners;

/// The delay of `+switch-master`, in ticks. A client's search for the master often reveals the departure, and
/// ioredis stops reconnecting for good if the message arrives during that search.
const SWITCH_DELAY_TICKS: u8 = 2;
const SWITCH_CHANNEL: &[u8] = b"+switch-master";
const UNKNOWN_MASTER: Fail = Fail::of("ERR No such master with that name");

const FLAGS: Flags = Flags::NO_SCRIPT.and(Flags::LOADING).and(Flags::STALE).and(Flags::KEYLESS);
const SUB: Command = Command {
    arity: 3,
    flags: FLAGS.and(Flags::READS_SHARED),
    group: "server",
    since: "2.8.4",
    usage: "master-name",
    ..Command::NEW
};

/// The commands.
pub(super) const COMMANDS: &[Command] = &[Command {
    name: "sentinel",
    arity: -2,
    flags: Flags::KEYLESS,
    group: "server",
    since: "2.8.4",
    summary: "Groups the subcommands with which this server acts as its own Sentinel.",
    subcommands: &[
        Command {
            name: "get-master-addr-by-name",
            handler: master_address,
            summary: "Tells a client which host and port to use as the master.",
            ..SUB
        },
        Command {
            name: "get-primary-addr-by-name",
            handler: master_address,
            summary: "Another name for SENTINEL GET-MASTER-ADDR-BY-NAME.",
            ..SUB
        },
        Command {
            name: "master",
            handler: named_master,
            summary: "Describes the server that clients should use as the master.",
            ..SUB
        },
        Command {
            name: "masters",
            arity: 2,
            handler: masters,
            summary: "Like SENTINEL MASTER, as a list and without a name.",
            usage: "",
            ..SUB
        },
        Command {
            name: "myid",
            arity: 2,
            handler: |call| Ok(Reply::bulk(&call.state.run_id)),
            since: "6.2.0",
            summary: "Reports this server's run ID.",
            usage: "",
            ..SUB
        },
        Command {
            name: "primaries",
            arity: 2,
            handler: masters,
            summary: "Another name for SENTINEL MASTERS.",
            usage: "",
            ..SUB
        },
        Command {
            name: "primary",
            handler: named_master,
            summary: "Another name for SENTINEL MASTER.",
            ..SUB
        },
        Command {
            name: "replicas",
            handler: replicas,
            since: "5.0.0",
            summary: "Describes the servers that are presented as the master's replicas.",
            ..SUB
        },
        Command {
            name: "sentinels",
            handler: sentinels,
            summary: "Describes the other gateways, which also answer as Sentinels.",
            ..SUB
        },
        Command { name: "slaves", handler: replicas, summary: "Another name for SENTINEL REPLICAS.", ..SUB },
        HELP,
    ],
    ..Command::NEW
}];

/// A master, as it was reported to a client with or without TLS.
struct ReportedMaster {
    address: Address,
    is_tls: bool,
}

/// The state of the server's emulation of Redis Sentinel.
#[derive(Default)]
pub(crate) struct Sentinel {
    /// The master that this server last reported, and whether the client that asked used TLS.
    named: Option<ReportedMaster>,
    /// The other gateways, as last heard.
    pub(super) gateways: Vec<Peer>,
    /// Unpublished `+switch-master` messages, each with the ticks that it still waits.
    switches: Vec<(u8, String)>,
}

fn is_our_name(call: &Call<'_>) -> bool {
    call.args[2] == call.state.config.sentinel_master_name.as_bytes()
}

/// This server and the other gateways.
fn servers(call: &Call<'_>) -> (Address, Vec<Address>) {
    let (own, mut others) = topology::servers(call, &call.state.replication.sentinel.gateways);
    // Every gateway acts as a Sentinel, and all must report the same address for this one, so prefer its
    // announced address.
    let announced = topology::address_for(&call.client.borrow(), &call.state.remote_status.own);
    let own = match announced {
        Some(announced) if !others.is_empty() => announced,
        _ => own,
    };
    others.retain(|other| !other.is_at(&own));
    (own, others)
}

/// The address of the oldest gateway that has one. The age of a gateway without a number is unknown.
fn oldest<T>(own: &Peer, others: &[Peer], address: impl Fn(&Peer) -> Option<T>) -> Option<T> {
    let all = others.iter().filter(|peer| peer.number != 0).chain([own]);
    all.filter_map(|peer| Some((peer.number, address(peer)?)))
        .min_by_key(|(number, _)| *number)
        .map(|(_, at)| at)
}

/// The gateway that is the master for this client.
fn elected(call: &Call<'_>) -> Address {
    let state = &*call.state;
    let client = call.client.borrow();
    let found = oldest(&state.remote_status.own, &state.replication.sentinel.gateways, |peer| {
        topology::address_for(&client, peer)
    });
    found.filter(|master| master.run_id != state.run_id).unwrap_or_else(|| servers(call).0)
}

/// The server that clients are to use, if there is one.
fn master(call: &mut Call<'_>) -> Option<Address> {
    if call.state.silence_ms() >= SUSPECT_MS || call.state.is_cut_off() {
        return None;
    }
    if let Some((host, port)) = call.state.config.replicated.master.clone() {
        return Some(Address { run_id: String::new(), host, port });
    }
    let master = elected(call);
    call.state.replication.sentinel.named =
        Some(ReportedMaster { address: master.clone(), is_tls: call.client.borrow().link.is_tls });
    Some(master)
}

/// The fields that all kinds of instances have, and `more`. Sentinel sends every value as a string.
fn instance(name: &str, address: &Address, flags: &str, more: &[(&'static str, &str)]) -> Reply {
    let port = address.port.to_string();
    let down_after = SUSPECT_MS.to_string();
    let common: [(&'static str, &str); 11] = [
        ("name", name),
        ("ip", &address.host),
        ("port", &port),
        ("runid", &address.run_id),
        ("flags", flags),
        ("link-pending-commands", "0"),
        ("link-refcount", "1"),
        ("last-ping-sent", "0"),
        ("last-ok-ping-reply", "0"),
        ("last-ping-reply", "0"),
        ("down-after-milliseconds", &down_after),
    ];
    Reply::Map(
        common.iter().chain(more).map(|&(field, value)| (Reply::Text(field), Reply::bulk(value))).collect(),
    )
}

fn master_state(call: &mut Call<'_>) -> Option<Reply> {
    let master = master(call)?;
    let others = servers(call).1.len().to_string();
    let more = [
        ("role-reported", "master"),
        ("config-epoch", "0"),
        ("num-slaves", &others),
        ("num-other-sentinels", &others),
        ("quorum", "1"),
    ];
    Some(instance(&call.state.config.sentinel_master_name, &master, "master", &more))
}

fn masters(call: &mut Call<'_>) -> Answer<Reply> {
    Ok(Reply::Array(master_state(call).into_iter().collect()))
}

fn named_master(call: &mut Call<'_>) -> Answer<Reply> {
    if !is_our_name(call) {
        return Err(UNKNOWN_MASTER);
    }
    master_state(call).ok_or(Fail::of("MASTERDOWN this gateway is cut off from its cluster"))
}

fn master_address(call: &mut Call<'_>) -> Answer<Reply> {
    let master = if is_our_name(call) { master(call) } else { None };
    Ok(master.map_or(Reply::NilArray, |Address { host, port, .. }| {
        Reply::Array(vec![Reply::bulk(host), Reply::bulk(port.to_string())])
    }))
}

fn replicas(call: &mut Call<'_>) -> Answer<Reply> {
    if !is_our_name(call) {
        return Err(UNKNOWN_MASTER);
    }
    let (own, others) = servers(call);
    let master = elected(call);
    let port = master.port.to_string();
    let more = [
        ("role-reported", "slave"),
        ("master-link-down-time", "0"),
        ("master-link-status", "ok"),
        ("master-host", &master.host),
        ("master-port", &port),
        ("slave-priority", "100"),
        ("slave-repl-offset", "0"),
        ("replica-announced", "1"),
    ];
    let replica =
        |other: &Address| instance(&format!("{}:{}", other.host, other.port), other, "slave", &more);
    Ok(Reply::Array(others.iter().chain([&own]).filter(|other| !other.is_at(&master)).map(replica).collect()))
}

fn sentinels(call: &mut Call<'_>) -> Answer<Reply> {
    if !is_our_name(call) {
        return Err(UNKNOWN_MASTER);
    }
    let (_, others) = servers(call);
    Ok(Reply::Array(others.iter().map(|other| instance(&other.run_id, other, "sentinel", &[])).collect()))
}

/// The host and port in a gateway's member info. If the gateway has a plaintext and a TLS port, `is_tls`
/// selects one.
fn address_of(peer: &Peer, is_tls: bool) -> Option<(String, u16)> {
    let port = if peer.port == 0 || (is_tls && peer.tls_port != 0) { peer.tls_port } else { peer.port };
    (port != 0 && !peer.host.is_empty()).then(|| (peer.host.clone(), port))
}

impl State {
    /// Updates the list of the other gateways, and queues `+switch-master` if the master changed or a gateway
    /// left. `own` is this gateway.
    pub(crate) fn announce_departures(&mut self, own: &Peer, gateways: &[Peer]) {
        if self.replication.sentinel.gateways == gateways {
            return;
        }
        let old = std::mem::replace(&mut self.replication.sentinel.gateways, gateways.to_vec());

        // Publish only if Sentinel is in use here, so that subscribers to `*` get no unexpected messages.
        let is_used = self.replication.sentinel.named.is_some()
            || self.clients.pubsub.channels.contains_key(SWITCH_CHANNEL);
        let named = self.replication.sentinel.named.as_ref();
        let is_tls = named.is_some_and(|named| named.is_tls);
        let address = |peer: &Peer| address_of(peer, is_tls);
        let named_own = named
            .map(|named| &named.address)
            .filter(|at| at.run_id == own.run_id)
            .map(|at| (at.host.clone(), at.port));
        if !is_used {
            return;
        }

        let Some(new) = oldest(own, gateways, address).or(named_own) else { return };
        let present: Vec<_> = gateways.iter().chain([own]).filter_map(address).collect();
        let deposed = oldest(own, &old, address).filter(|master| *master != new && present.contains(master));
        let (new_host, new_port) = new;
        for (host, port) in old.iter().filter_map(address).filter(|old| !present.contains(old)).chain(deposed)
        {
            let message = format!("{} {host} {port} {new_host} {new_port}", self.config.sentinel_master_name);
            self.replication.sentinel.switches.push((SWITCH_DELAY_TICKS, message));
        }
    }

    /// Publishes the `+switch-master` messages that are due. Called on each tick.
    pub(crate) fn publish_switches(&mut self) {
        for (ticks, message) in std::mem::take(&mut self.replication.sentinel.switches) {
            if ticks > 1 {
                self.replication.sentinel.switches.push((ticks - 1, message));
            } else {
                self.deliver(Listeners::Channels, SWITCH_CHANNEL, message.as_bytes());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::server::remote::Peer;
    use crate::testing::{Bench, replies};

    #[test]
    fn the_oldest_gateway_is_the_master() {
        let peer = |number: u64| Peer {
            run_id: number.to_string(),
            host: format!("g{number}"),
            port: 1,
            number,
            ..Peer::default()
        };
        let mut bench = Bench::new();
        bench.server.state.remote_status.own = peer(3);
        bench.server.state.set_peers(Some(vec![peer(0), peer(2), peer(1)]));
        assert_eq!(bench.run("SENTINEL get-master-addr-by-name mymaster"), "[g1 1]");
        let replicas = bench.run("SENTINEL replicas mymaster");
        assert!(replicas.contains("g3:1") && !replicas.contains("g1:1"), "{replicas}");
        let listener = bench.connect();
        bench.run_as(&listener, "SUBSCRIBE +switch-master");
        let mut published = |numbers: &[u64]| {
            bench.server.state.set_peers(Some(numbers.iter().copied().map(peer).collect()));
            bench.server.state.publish_switches();
            assert_eq!(replies(&listener), "", "a message waits for at least one whole tick");
            bench.server.state.publish_switches();
            replies(&listener)
        };
        assert!(published(&[0, 2]).contains("mymaster g1 1 g2 1"));
        assert_eq!(published(&[0, 2, 4]), "");
        assert!(published(&[0, 2, 4, 1]).contains("mymaster g2 1 g1 1"));
    }

    #[test]
    fn a_single_server_names_itself_or_its_master() {
        let mut bench = Bench::new();
        bench.script(
            r#"
            > CONFIG SET cluster-announce-ip redis.example cluster-announce-port 7000
            +OK
            > SENTINEL get-master-addr-by-name mymaster
            [redis.example 7000]
            > SENTINEL replicas mymaster
            []
            > SENTINEL sentinels mymaster
            []
            > CONFIG SET nokv-sentinel-master "a b"
            -ERR CONFIG SET failed (possibly related to argument 'nokv-sentinel-master') - the name must be one word
            > CONFIG SET nokv-sentinel-master jobs
            +OK
            > SENTINEL master mymaster
            -ERR No such master with that name
            "#,
        );
        assert!(bench.run("SENTINEL masters").starts_with("[[name jobs ip redis.example port 7000 "));
        bench.server.state.config.replicated.master = Some(("old.example".to_owned(), 6379));
        assert_eq!(bench.run("SENTINEL get-master-addr-by-name jobs"), "[old.example 6379]");
        assert_eq!(bench.run("SENTINEL get-primary-addr-by-name jobs"), "[old.example 6379]");
    }
}
