//! PUBLISH and SPUBLISH.

use super::{Answer, Call, Command, Flags, Reply};
use crate::store::effects::Listeners;

const PUBLISH: Flags =
    Flags::PUBSUB.and(Flags::LOADING).and(Flags::STALE).and(Flags::FAST).and(Flags::KEYLESS);
const PUBSUB: Command = Command { group: "pubsub", since: "2.0.0", ..Command::NEW };

/// The commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "publish",
        arity: 3,
        flags: PUBLISH,
        handler: |call| publish(call, Listeners::Channels),
        summary: "Sends a message to a channel's subscribers and counts them.",
        usage: "channel message",
        ..PUBSUB
    },
    Command {
        name: "spublish",
        arity: 3,
        flags: PUBLISH,
        handler: |call| publish(call, Listeners::Shards),
        since: "7.0.0",
        summary: "Sends a message to a shard channel's subscribers and counts them.",
        usage: "shardchannel message",
        ..PUBSUB
    },
];

/// Publishes a message. It is an effect of its transaction: it is sent after the commit, in order with the
/// keyspace events.
fn publish(call: &mut Call<'_>, to: Listeners) -> Answer<Reply> {
    let channel = call.args[1];
    let message = call.args[2];
    let count = call.host.subscribers(to, channel, message.len())?;
    // The count may miss subscribers on other servers, and those who get an error because their pattern is
    // too expensive. So a message without known receivers is dropped only in a transaction or script, which
    // can publish without bound.
    if count > 0 || !call.in_exec || call.keys.is_shared() {
        call.keys.effects().message(to, channel, message);
    }
    Ok(Reply::count(count))
}
