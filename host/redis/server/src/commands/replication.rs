//! Replication commands, such as `REPLICAOF`, `ROLE`, `WAIT`, `REPLCONF` and `PSYNC`.

use super::args::{integer, is};
use super::{Answer, Call, Command, Fail, Flags, Reply};
use crate::replication::replicas::Shown;
use crate::replication::role::Role;
use crate::replication::{LinkState, failover, master};
use crate::server::remote::Change;

const SERVER: Command = Command { group: "server", ..Command::NEW };
const ADMIN: Flags = Flags::ADMIN.and(Flags::NO_SCRIPT);

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "failover",
        flags: ADMIN.and(Flags::STALE).and(Flags::KEYLESS),
        handler: failover::failover,
        since: "6.2.0",
        summary: "Switches roles with a replica, without losing a write.",
        usage: "[TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]",
        ..SERVER
    },
    Command {
        name: "psync",
        arity: -3,
        flags: ADMIN.and(Flags::NO_MULTI),
        handler: master::sync,
        since: "2.8.0",
        summary: "Streams writes to a replica from its offset, or after a full snapshot.",
        usage: "replicationid offset",
        ..SERVER
    },
    Command {
        name: "replconf",
        flags: ADMIN.and(Flags::LOADING).and(Flags::STALE).and(Flags::ALLOW_BUSY).and(Flags::KEYLESS),
        handler: master::replconf,
        since: "3.0.0",
        summary: "Carries a replica's options and acknowledged offset to its master.",
        ..SERVER
    },
    Command {
        name: "replicaof",
        arity: 3,
        flags: ADMIN.and(Flags::STALE),
        handler: replicaof,
        since: "5.0.0",
        summary: "Starts following a master, or stops with NO ONE.",
        usage: "<host port | NO ONE>",
        ..SERVER
    },
    Command {
        name: "role",
        arity: 1,
        flags: Flags::NO_SCRIPT.and(Flags::LOADING).and(Flags::STALE).and(Flags::FAST).and(Flags::KEYLESS),
        handler: role,
        since: "2.8.12",
        summary: "Reports whether this server is a master or a replica, with its offset and peers.",
        ..SERVER
    },
    Command {
        name: "slaveof",
        arity: 3,
        flags: ADMIN.and(Flags::STALE),
        handler: replicaof,
        summary: "Another name for REPLICAOF.",
        usage: "<host port | NO ONE>",
        ..SERVER
    },
    Command {
        name: "sync",
        arity: 1,
        flags: ADMIN.and(Flags::NO_MULTI),
        handler: master::sync,
        summary: "Sends a replica a full snapshot, then streams writes to it.",
        ..SERVER
    },
    Command {
        name: "wait",
        arity: 3,
        flags: Flags::BLOCKING.and(Flags::KEYLESS),
        handler: wait,
        group: "generic",
        since: "3.0.0",
        summary: "Waits until enough replicas have the earlier writes, or until a timeout.",
        usage: "numreplicas timeout",
        ..Command::NEW
    },
    Command {
        name: "waitaof",
        arity: 4,
        flags: Flags::BLOCKING.and(Flags::KEYLESS),
        handler: waitaof,
        group: "generic",
        since: "7.2.0",
        summary: "Syncs the write-ahead log, and can wait for replicas to sync too.",
        usage: "numlocal numreplicas timeout",
        ..Command::NEW
    },
];

fn timeout(arg: &[u8]) -> Answer<f64> {
    match integer(arg)? {
        ms if ms < 0 => Err(Fail::of("ERR timeout is negative")),
        ms => Ok(ms as f64 / 1000.0),
    }
}

fn wait(call: &mut Call<'_>) -> Answer<Reply> {
    let replicas = integer(call.args[1])?;
    let seconds = timeout(call.args[2])?;
    master::wait(call, replicas, seconds, false)
}

fn waitaof(call: &mut Call<'_>) -> Answer<Reply> {
    let local = integer(call.args[1])?;
    let replicas = integer(call.args[2])?;
    let seconds = timeout(call.args[3])?;
    if !(0..=1).contains(&local) || replicas < 0 {
        return Err(Fail::of("ERR value is out of range"));
    }
    // Hold the reply until all earlier writes are durable.
    let mut client = call.client.borrow_mut();
    client.output.needs_durable = client.output.needs_durable.max(call.keys.txn().backend().seq());
    drop(client);
    master::wait(call, replicas, seconds, true)
}

fn role(call: &mut Call<'_>) -> Answer<Reply> {
    let of = &call.state.replication;
    if let Some((host, port)) = &call.state.config.replicated.master {
        let (state, offset) = match of.link.state {
            LinkState::Down => ("connect", -1),
            LinkState::Connecting => ("connecting", -1),
            LinkState::Syncing => ("sync", -1),
            LinkState::Up => ("connected", i64::try_from(of.offset).unwrap_or(i64::MAX)),
        };
        return Ok(Reply::Array(vec![
            Reply::Text("slave"),
            Reply::bulk(host),
            Reply::Int(i64::from(*port)),
            Reply::Text(state),
            Reply::Int(offset),
        ]));
    }

    if call.state.is_cut_off() {
        let [role, host, link] = ["slave", "?", "connect"].map(Reply::Text);
        return Ok(Reply::Array(vec![role, host, Reply::Int(0), link, Reply::Int(-1)]));
    }

    let replicas = call.state.replication.replicas_shown().into_iter().filter(|replica| replica.is_online);
    let shown = |of: Shown| [of.address, of.port.to_string(), of.offset.to_string()].map(Reply::bulk).into();
    let shown = Reply::Array(replicas.map(shown).map(Reply::Array).collect());
    Ok(Reply::Array(vec![Reply::Text("master"), Reply::count(of.offset), shown]))
}

fn replicaof(call: &mut Call<'_>) -> Answer<Reply> {
    let host = call.args[1];
    let port = call.args[2];
    let is_no_one = is(host, "no") && is(port, "one");
    if call.state.is_gateway() && (is_no_one || (is(host, "abort") && is(port, "sync"))) {
        call.change(Change::Promote { is_forced: !is_no_one })?;
        return Ok(Reply::Ok);
    }

    // In doubt, the operator or Sentinel may know more than this server.
    let is_in_doubt = call.state.replication.is_switch_in_doubt();
    if call.state.replication.resync.failover.is_some() && !is_in_doubt {
        return Err(Fail::of("ERR REPLICAOF not allowed while failing over."));
    }

    if is_no_one {
        if is_in_doubt {
            call.state.abort_failover(call.keys, "REPLICAOF NO ONE")?;
        } else if call.state.is_replica() {
            call.state.promote_on_request(call.keys)?;
            call.state.update_stored_role();
            call.state.clients.warn_of_sentinels(call.client);
        } else {
            crate::replication::unconfirmed::confirm(call)?;
        }
        return Ok(Reply::Ok);
    }

    let port = integer(port).ok().and_then(|port| u16::try_from(port).ok());
    let port = port.ok_or(Fail::of("ERR Invalid master port"))?;
    let master = (String::from_utf8_lossy(host).into_owned(), port);
    let already = Reply::Status("OK Already connected to specified master".into());
    if call.keys.is_shared() {
        let mut is_followed = false;
        call.change(Change::Follow(master, &mut is_followed))?;
        return Ok(if is_followed { already } else { Reply::Ok });
    }
    if call.state.config.replicated.master.as_ref() == Some(&master) && !is_in_doubt {
        return Ok(already);
    }
    call.state.set_role(call.keys, Role::Replica(master))?;
    call.state.end_failover();
    call.state.update_stored_role();
    Ok(Reply::Ok)
}
