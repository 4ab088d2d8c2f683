//! Converts the Redis server's command batches, results, member info and events to and from the messages of
//! `redis.proto`.

use nokv_db::core::formats::redis::SPACES;
use nokv_proto::v1::{
    RedisBatch, RedisCard, RedisCommand, RedisEvent, RedisKey, RedisMessage, RedisNews, RedisReport,
    redis_news,
};
use nokv_proto::{Bytes, Message};
use nokv_redis::cluster::{Batch, Card, News, Report};
use nokv_redis::resp::reply::Protocol;
use nokv_redis::store::effects::{Class, Listeners};

fn each<A, B: From<A>>(all: Vec<A>) -> Vec<B> {
    all.into_iter().map(B::from).collect()
}

/// Validates the number of a Redis database or space.
fn space(number: u32) -> Option<u8> {
    u8::try_from(number).ok().filter(|number| usize::from(*number) < SPACES)
}

pub(crate) fn write_batch(batch: Batch) -> RedisBatch {
    RedisBatch {
        commands: batch.commands.into_iter().map(|args| RedisCommand { args: each(args) }).collect(),
        db: batch.db.into(),
        space: batch.space.into(),
        resp3: batch.protocol == Protocol::V3,
        events: batch.events.0,
        hll_sparse_bytes_max: batch.hll_sparse_bytes_max as u64,
        stream_node_entries: batch.stream_node_entries,
    }
}

pub(crate) fn read_batch(batch: RedisBatch) -> Option<Batch> {
    Some(Batch {
        commands: batch.commands.into_iter().map(|command| each(command.args)).collect(),
        db: space(batch.db)?,
        space: space(batch.space)?,
        protocol: if batch.resp3 { Protocol::V3 } else { Protocol::V2 },
        events: Class(batch.events),
        hll_sparse_bytes_max: batch.hll_sparse_bytes_max.try_into().ok()?,
        stream_node_entries: batch.stream_node_entries,
    })
}

pub(crate) fn write_report(report: Report) -> RedisReport {
    let Report { replies, is_declined, events, first_expiry, hits, misses, expired } = report;
    let events = events.into_iter().map(|(name, key)| RedisEvent { name, key: key.into() }).collect();
    RedisReport {
        replies: each(replies),
        declined: is_declined,
        events,
        first_expiry,
        hits,
        misses,
        expired,
        lock: Bytes::new(),
    }
}

pub(crate) fn read_report(report: RedisReport) -> Report {
    let RedisReport { replies, declined, events, first_expiry, hits, misses, expired, .. } = report;
    let events = events.into_iter().map(|event| (event.name, event.key.into())).collect();
    Report { replies: each(replies), is_declined: declined, events, first_expiry, hits, misses, expired }
}

pub(crate) fn write_member_info(card: &Card) -> Bytes {
    let Card { run_id, host, port, tls_port, events, blocks } = card.clone();
    RedisCard {
        run_id,
        host,
        port: port.into(),
        tls_port: tls_port.into(),
        events: events.0,
        blocks,
        knows_attached: true,
    }
    .encode_to_vec()
    .into()
}

/// Decodes a gateway's member info. The flag says whether that gateway can read co-located rows.
pub(crate) fn read_member_info(bytes: Bytes) -> Option<(Card, bool)> {
    let RedisCard { run_id, host, port, tls_port, events, blocks, knows_attached } =
        RedisCard::decode(bytes).ok()?;
    let (port, tls_port) = (port.try_into().ok()?, tls_port.try_into().ok()?);
    Some((Card { run_id, host, port, tls_port, events: Class(events), blocks }, knows_attached))
}

pub(crate) fn write_event(news: News) -> Bytes {
    let news = match news {
        News::Message(to, channel, message) => {
            let sharded = to == Listeners::Shards;
            redis_news::News::Message(RedisMessage {
                channel: channel.into(),
                message: message.into(),
                sharded,
            })
        }
        News::Written(db, key) => redis_news::News::Written(RedisKey { db: db.into(), key: key.into() }),
        News::Swapped => redis_news::News::Swapped(true),
    };
    RedisNews { news: Some(news) }.encode_to_vec().into()
}

/// Decodes an event. Returns `None` if it is malformed or of a kind that this release does not know.
pub(crate) fn read_event(bytes: Bytes) -> Option<News> {
    Some(match RedisNews::decode(bytes).ok()?.news? {
        redis_news::News::Message(RedisMessage { channel, message, sharded }) => {
            let to = if sharded { Listeners::Shards } else { Listeners::Channels };
            News::Message(to, channel.into(), message.into())
        }
        redis_news::News::Written(RedisKey { db, key }) => News::Written(space(db)?, key.into()),
        redis_news::News::Swapped(_) => News::Swapped,
    })
}
