//! `SENTINEL`: every server is its own Sentinel, for clients that are configured to ask one.
//!
//! 1. A gateway names itself as the master, and the other gateways as replicas and Sentinels. All of them
//!    serve all keys, so they need not agree. A server that follows a master names that master.
//! 2. A gateway that is cut off from its cluster names no master, so clients ask the next Sentinel. If it has
//!    named itself before, it disconnects its clients after a while, because they ask again only then.
//! 3. When a gateway leaves, the others publish `+switch-master` to their own subscribers.

use super::topology::{self, Address};
use super::{Answer, Call, Command, Fail, Flags, HELP, Reply};
use crate::server::client::Close;
use crate::server::remote::Peer;
use crate::server::state::State;
use crate::store::effects::Listeners;

/// A gateway hears from its cluster every second. After this silence it names no master.
const CUT_OFF_MS: u64 = 3000;
/// After this silence, which is longer than an election, it disconnects its clients.
const DISCONNECT_MS: u64 = 6000;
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
    summary: "A container for Redis Sentinel commands.",
    subcommands: &[
        Command {
            name: "get-master-addr-by-name",
            handler: master_address,
            summary: "Returns the port and address of a master.",
            ..SUB
        },
        Command {
            name: "get-primary-addr-by-name",
            handler: master_address,
            summary: "Valkey's name for GET-MASTER-ADDR-BY-NAME.",
            ..SUB
        },
        Command { name: "master", handler: named_master, summary: "Returns the state of a master.", ..SUB },
        Command {
            name: "masters",
            arity: 2,
            handler: masters,
            summary: "Returns a list of monitored masters.",
            usage: "",
            ..SUB
        },
        Command {
            name: "myid",
            arity: 2,
            handler: |call| Ok(Reply::bulk(&call.state.run_id)),
            since: "6.2.0",
            summary: "Returns the Sentinel instance ID.",
            usage: "",
            ..SUB
        },
        Command {
            name: "primaries",
            arity: 2,
            handler: masters,
            summary: "Valkey's name for MASTERS.",
            usage: "",
            ..SUB
        },
        Command { name: "primary", handler: named_master, summary: "Valkey's name for MASTER.", ..SUB },
        Command {
            name: "replicas",
            handler: replicas,
            since: "5.0.0",
            summary: "Returns a list of the monitored replicas.",
            ..SUB
        },
        Command {
            name: "sentinels",
            handler: sentinels,
            summary: "Returns a list of Sentinel instances.",
            ..SUB
        },
        Command {
            name: "slaves",
            handler: replicas,
            summary: "Returns a list of the monitored replicas.",
            ..SUB
        },
        HELP,
    ],
    ..Command::NEW
}];

/// What a server remembers as a Sentinel.
#[derive(Default)]
pub(crate) struct Sentinel {
    /// The address under which it last named itself, until it disconnects its clients.
    named: Option<(String, u16)>,
    /// The other gateways, as last heard.
    gateways: Vec<Peer>,
}

fn is_our_name(call: &Call<'_>) -> bool {
    call.args[2] == call.state.config.sentinel_master_name().as_bytes()
}

/// This server and the other gateways.
fn servers(call: &Call<'_>) -> (Address, Vec<Address>) {
    topology::servers(call, &call.state.sentinel.gateways)
}

/// The server that clients are to use, if there is one.
fn master(call: &mut Call<'_>) -> Option<Address> {
    if call.state.silence_ms() >= CUT_OFF_MS {
        return None;
    }
    if let Some((host, port)) = call.state.config.replicated.master.clone() {
        return Some(Address { run_id: String::new(), host, port });
    }
    let (own, _) = servers(call);
    call.state.sentinel.named = Some((own.host.clone(), own.port));
    Some(own)
}

/// The fields that all kinds of instances have, and `more`. Sentinel sends every value as a string.
fn instance(name: &str, address: &Address, flags: &str, more: &[(&'static str, &str)]) -> Reply {
    let (port, down_after) = (address.port.to_string(), CUT_OFF_MS.to_string());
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
    let (master, others) = (master(call)?, servers(call).1.len().to_string());
    let more = [
        ("role-reported", "master"),
        ("config-epoch", "0"),
        ("num-slaves", &others),
        ("num-other-sentinels", &others),
        ("quorum", "1"),
    ];
    Some(instance(call.state.config.sentinel_master_name(), &master, "master", &more))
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
    let port = own.port.to_string();
    let more = [
        ("role-reported", "slave"),
        ("master-link-down-time", "0"),
        ("master-link-status", "ok"),
        ("master-host", &own.host),
        ("master-port", &port),
        ("slave-priority", "100"),
        ("slave-repl-offset", "0"),
        ("replica-announced", "1"),
    ];
    let replica =
        |other: &Address| instance(&format!("{}:{}", other.host, other.port), other, "slave", &more);
    Ok(Reply::Array(others.iter().map(replica).collect()))
}

fn sentinels(call: &mut Call<'_>) -> Answer<Reply> {
    if !is_our_name(call) {
        return Err(UNKNOWN_MASTER);
    }
    let (_, others) = servers(call);
    Ok(Reply::Array(others.iter().map(|other| instance(&other.run_id, other, "sentinel", &[])).collect()))
}

/// The address in a gateway's member info: the one without TLS if it has both.
fn address_of(peer: &Peer) -> Option<(String, u16)> {
    let port = if peer.port == 0 { peer.tls_port } else { peer.port };
    (port != 0 && !peer.host.is_empty()).then(|| (peer.host.clone(), port))
}

impl State {
    fn silence_ms(&self) -> u64 {
        self.remote_statistics().map_or(0, |statistics| statistics.silence_ms)
    }

    /// Takes the list of the other gateways, and announces those that have left. `own` is this gateway.
    pub(crate) fn announce_departures(&mut self, own: &Peer, gateways: &[Peer]) {
        if self.sentinel.gateways == gateways {
            return;
        }
        let old = std::mem::replace(&mut self.sentinel.gateways, gateways.to_vec());
        // Otherwise a subscriber to all channels would get messages that nobody has asked for.
        let is_used = self.sentinel.named.is_some() || self.pubsub.channels.contains_key(SWITCH_CHANNEL);
        let new = self.sentinel.named.clone().or_else(|| address_of(own));
        let Some((new_host, new_port)) = new.filter(|_| is_used) else { return };
        let present: Vec<_> = gateways.iter().chain([own]).filter_map(address_of).collect();
        for (host, port) in old.iter().filter_map(address_of).filter(|old| !present.contains(old)) {
            let message =
                format!("{} {host} {port} {new_host} {new_port}", self.config.sentinel_master_name());
            self.deliver(Listeners::Channels, SWITCH_CHANNEL, message.as_bytes());
        }
    }

    /// Disconnects the clients of a gateway that has named itself and is cut off.
    pub(crate) fn leave_if_cut_off(&mut self) {
        if self.silence_ms() >= DISCONNECT_MS && self.sentinel.named.take().is_some() {
            tracing::warn!(
                "cut off from the cluster: disconnecting all clients, so that they ask another Sentinel"
            );
            self.clients.values().for_each(|client| client.borrow_mut().end(Close::AfterReplies));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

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
