//! Pub/Sub commands: the `SUBSCRIBE` family and `PUBSUB`.
//!
//! Each channel or pattern gets its own confirmation push (an array in RESP2) with the resulting subscription
//! count.

use std::collections::{BTreeMap, BTreeSet};

use super::{Answer, Call, Command, Flags, HELP, Reply};
use crate::glob::Matcher;
use crate::server::clients::client::Client;
use crate::server::clients::pubsub;
use crate::server::clients::pubsub::PubSub;
use crate::server::clients::subscriptions::Names;
use crate::server::remote::Topic;

const LISTEN: Flags =
    Flags::PUBSUB.and(Flags::NO_SCRIPT).and(Flags::LOADING).and(Flags::STALE).and(Flags::KEYLESS);
const ASK: Flags = Flags::PUBSUB.and(Flags::LOADING).and(Flags::STALE).and(Flags::KEYLESS);

const PUBSUB: Command = Command { group: "pubsub", since: "2.0.0", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "subscribe",
        arity: -2,
        flags: LISTEN,
        handler: |call| subscribe(call, &CHANNELS),
        summary: "Subscribes this connection to channels by name.",
        usage: "channel [channel ...]",
        ..PUBSUB
    },
    Command {
        name: "psubscribe",
        arity: -2,
        flags: LISTEN,
        handler: |call| subscribe(call, &PATTERNS),
        summary: "Subscribes this connection to channels by glob pattern.",
        usage: "pattern [pattern ...]",
        ..PUBSUB
    },
    Command {
        name: "ssubscribe",
        arity: -2,
        flags: LISTEN,
        handler: |call| subscribe(call, &SHARD_CHANNELS),
        since: "7.0.0",
        summary: "Subscribes this connection to shard channels.",
        usage: "shardchannel [shardchannel ...]",
        ..PUBSUB
    },
    Command {
        name: "unsubscribe",
        flags: LISTEN,
        handler: |call| unsubscribe(call, &CHANNELS),
        summary: "Ends the named channel subscriptions, or all of them.",
        usage: "[channel [channel ...]]",
        ..PUBSUB
    },
    Command {
        name: "punsubscribe",
        flags: LISTEN,
        handler: |call| unsubscribe(call, &PATTERNS),
        summary: "Ends the named pattern subscriptions, or all of them.",
        usage: "[pattern [pattern ...]]",
        ..PUBSUB
    },
    Command {
        name: "sunsubscribe",
        flags: LISTEN,
        handler: |call| unsubscribe(call, &SHARD_CHANNELS),
        since: "7.0.0",
        summary: "Ends the named shard channel subscriptions, or all of them.",
        usage: "[shardchannel [shardchannel ...]]",
        ..PUBSUB
    },
    Command {
        name: "pubsub",
        arity: -2,
        flags: ASK,
        summary: "Groups the subcommands that inspect subscriptions.",
        since: "2.8.0",
        subcommands: &[
            Command {
                name: "channels",
                arity: -2,
                flags: ASK,
                handler: |call| channels(call, Topic::Channel),
                since: "2.8.0",
                summary: "Lists the channels that have subscribers.",
                usage: "[pattern]",
                ..PUBSUB
            },
            Command {
                name: "numpat",
                arity: 2,
                flags: ASK,
                handler: |call| Ok(Reply::count(call.state.subscribed_count(Topic::Pattern))),
                since: "2.8.0",
                summary: "Counts the distinct patterns that have subscribers.",
                ..PUBSUB
            },
            Command {
                name: "numsub",
                arity: -2,
                flags: ASK,
                handler: |call| Ok(listeners(call, Topic::Channel)),
                since: "2.8.0",
                summary: "Counts the subscribers of each named channel.",
                usage: "[channel [channel ...]]",
                ..PUBSUB
            },
            Command {
                name: "shardchannels",
                arity: -2,
                flags: ASK,
                handler: |call| channels(call, Topic::Shard),
                since: "7.0.0",
                summary: "Lists the shard channels that have subscribers.",
                usage: "[pattern]",
                ..PUBSUB
            },
            Command {
                name: "shardnumsub",
                arity: -2,
                flags: ASK,
                handler: |call| Ok(listeners(call, Topic::Shard)),
                since: "7.0.0",
                summary: "Counts the subscribers of each named shard channel.",
                usage: "[shardchannel [shardchannel ...]]",
                ..PUBSUB
            },
            HELP,
        ],
        ..PUBSUB
    },
];

type ByName = BTreeMap<Vec<u8>, BTreeSet<u64>>;

/// A kind of subscription.
struct Side {
    topic: Topic,
    subscribe: &'static str,
    unsubscribe: &'static str,
    own: fn(&mut Client) -> &mut Names,
    all: fn(&mut PubSub) -> &mut ByName,
    count: fn(&Client) -> usize,
}

const CHANNELS: Side = Side {
    topic: Topic::Channel,
    subscribe: "subscribe",
    unsubscribe: "unsubscribe",
    own: |client| &mut client.subscribed.channels,
    all: |pubsub| &mut pubsub.channels,
    count: |client| client.subscribed.channels.len() + client.subscribed.patterns.len(),
};
const PATTERNS: Side = Side {
    topic: Topic::Pattern,
    subscribe: "psubscribe",
    unsubscribe: "punsubscribe",
    own: |client| &mut client.subscribed.patterns,
    all: |pubsub| &mut pubsub.patterns,
    count: |client| client.subscribed.channels.len() + client.subscribed.patterns.len(),
};
const SHARD_CHANNELS: Side = Side {
    topic: Topic::Shard,
    subscribe: "ssubscribe",
    unsubscribe: "sunsubscribe",
    own: |client| &mut client.subscribed.shard_channels,
    all: |pubsub| &mut pubsub.shard_channels,
    count: |client| client.subscribed.shard_channels.len(),
};

fn push(kind: &'static str, name: Reply, count: usize) -> Reply {
    Reply::Push(vec![Reply::Text(kind), name, Reply::count(count)])
}

fn subscribe(call: &mut Call<'_>, side: &Side) -> Answer<Reply> {
    let mut client = call.client.borrow_mut();
    let mut replies = Vec::with_capacity(call.args.len() - 1);
    for name in &call.args[1..] {
        if (side.own)(&mut client).insert(name) {
            let id = client.id;
            (side.all)(&mut call.state.clients.pubsub).entry(name.to_vec()).or_default().insert(id);
            call.state.note_subscription(side.topic, name);
        }
        replies.push(push(side.subscribe, Reply::bulk(name), (side.count)(&client)));
    }
    Ok(Reply::Many(replies))
}

fn unsubscribe(call: &mut Call<'_>, side: &Side) -> Answer<Reply> {
    let mut client = call.client.borrow_mut();
    let names: Vec<Vec<u8>> = match call.args {
        [_] => (side.own)(&mut client).iter().cloned().collect(),
        [_, names @ ..] => names.iter().map(|name| name.to_vec()).collect(),
        [] => Vec::new(),
    };
    if names.is_empty() {
        return Ok(push(side.unsubscribe, Reply::Nil, (side.count)(&client)));
    }
    let mut replies = Vec::with_capacity(names.len());
    for name in names {
        if (side.own)(&mut client).remove(&name) {
            pubsub::remove((side.all)(&mut call.state.clients.pubsub), &name, client.id);
            call.state.note_subscription(side.topic, &name);
        }
        replies.push(push(side.unsubscribe, Reply::Bulk(name), (side.count)(&client)));
    }
    Ok(Reply::Many(replies))
}

fn channels(call: &mut Call<'_>, topic: Topic) -> Answer<Reply> {
    if call.args.len() > 3 {
        return super::unknown_subcommand(call);
    }
    let pattern = call.args.get(2).copied().unwrap_or(b"*");
    let mut matcher = Matcher::new();
    let mut names = Vec::new();
    for name in call.state.subscribed_names(topic) {
        if matcher.matches(pattern, name, false)? {
            names.push(call.keys.budget().reply(Reply::bulk(name))?);
        }
    }
    Ok(Reply::Array(names))
}

fn listeners(call: &Call<'_>, topic: Topic) -> Reply {
    let each = call.args[2..].iter();
    let counts =
        each.flat_map(|name| [Reply::bulk(name), Reply::count(call.state.subscribers_of(topic, name))]);
    Reply::Array(counts.collect())
}
