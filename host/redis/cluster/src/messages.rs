//! Converts member info and events to and from the messages of `redis.proto`.

use nokv_db::core::formats::redis::SPACES;
use nokv_proto::v1::{RedisCard, RedisKey, RedisMessage, RedisNews, redis_news};
use nokv_proto::{Bytes, Message};
use nokv_redis::internal::gateway::{BusEvent, Peer};
use nokv_redis::store::effects::{Class, Listeners};

/// Field 82 of `RedisCard`, set to true: the gateway respects the role of a cluster that follows a master.
const KNOWS_ROLE: &[u8] = &[0x90, 0x05, 0x01];

/// The tag of field 83 of `RedisCard`, a `fixed64` right before [`KNOWS_ROLE`]: [`Peer::number`], unless that
/// is 0.
const NUMBER: &[u8] = &[0x99, 0x05];

/// The first byte of an event that is a signal of the Redis server. No protobuf message begins with it.
const SIGNAL: u8 = 0;

/// Validates the number of a Redis database or space.
pub(crate) fn space(number: u32) -> Option<u8> {
    u8::try_from(number).ok().filter(|number| usize::from(*number) < SPACES)
}

pub(crate) fn write_member_info(info: &Peer) -> Bytes {
    let Peer { run_id, host, port, tls_port, events, blocks, number, .. } = info.clone();
    let number = if number == 0 { Vec::new() } else { [NUMBER, &number.to_le_bytes()[..]].concat() };
    let info = RedisCard {
        run_id,
        host,
        port: port.into(),
        tls_port: tls_port.into(),
        events: events.0,
        blocks,
        knows_attached: true,
    };
    [&info.encode_to_vec()[..], &number, KNOWS_ROLE].concat().into()
}

/// Decodes a gateway's member info.
pub(crate) fn read_member_info(bytes: Bytes) -> Option<Peer> {
    // The field before it, `knows_attached`, tells the tag from the bytes of a port.
    let number = bytes
        .strip_suffix(KNOWS_ROLE)
        .and_then(|rest| rest.split_last_chunk::<8>())
        .filter(|(rest, _)| rest.strip_suffix(NUMBER).is_some_and(|rest| rest.ends_with(&[0x80, 0x05, 0x01])))
        .map_or(0, |(_, number)| u64::from_le_bytes(*number));
    let RedisCard { run_id, host, port, tls_port, events, blocks, .. } = RedisCard::decode(bytes).ok()?;
    let port = port.try_into().ok()?;
    let tls_port = tls_port.try_into().ok()?;
    Some(Peer { run_id, host, port, tls_port, events: Class(events), blocks, number, is_behind: false })
}

pub(crate) fn write_event(event: BusEvent) -> Bytes {
    let news = match event {
        BusEvent::Signal(signal) => return [&[SIGNAL][..], &signal].concat().into(),
        BusEvent::Message(to, channel, message) => {
            let sharded = to == Listeners::Shards;
            redis_news::News::Message(RedisMessage {
                channel: channel.into(),
                message: message.into(),
                sharded,
            })
        }
        BusEvent::Written(db, key) => redis_news::News::Written(RedisKey { db: db.into(), key: key.into() }),
        BusEvent::StateChanged => redis_news::News::Swapped(true),
    };
    RedisNews { news: Some(news) }.encode_to_vec().into()
}

/// Decodes an event. Returns `None` if it is malformed or of a kind that this release does not know.
pub(crate) fn read_event(bytes: Bytes) -> Option<BusEvent> {
    if let Some(signal) = bytes.strip_prefix(&[SIGNAL]) {
        return Some(BusEvent::Signal(signal.to_vec()));
    }
    Some(match RedisNews::decode(bytes).ok()?.news? {
        redis_news::News::Message(RedisMessage { channel, message, sharded }) => {
            let to = if sharded { Listeners::Shards } else { Listeners::Channels };
            BusEvent::Message(to, channel.into(), message.into())
        }
        redis_news::News::Written(RedisKey { db, key }) => BusEvent::Written(space(db)?, key.into()),
        redis_news::News::Swapped(_) => BusEvent::StateChanged,
    })
}
