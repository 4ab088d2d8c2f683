//! The Pub/Sub subscriber registry and message delivery.

use std::collections::{BTreeMap, BTreeSet};

use super::client::{Client, ClientRef, Close};
use crate::fail::Answer;
use crate::glob::Matcher;
use crate::resp::reply::Reply;
use crate::store::effects::Listeners;

/// Subscribers by channel and by pattern.
#[derive(Debug, Default)]
pub struct PubSub {
    /// Clients by channel.
    pub channels: BTreeMap<Vec<u8>, BTreeSet<u64>>,
    /// Clients by pattern.
    pub patterns: BTreeMap<Vec<u8>, BTreeSet<u64>>,
    /// Clients by shard channel.
    pub shard_channels: BTreeMap<Vec<u8>, BTreeSet<u64>>,
}

impl PubSub {
    /// Sends a message to the subscribers of `channel` and returns their number.
    pub fn publish(
        &self,
        clients: &BTreeMap<u64, ClientRef>,
        to: Listeners,
        channel: &[u8],
        message: &[u8],
    ) -> usize {
        self.publish_by(clients, to, channel, message, |client, reply| client.borrow_mut().push(reply))
    }

    /// As [`PubSub::publish`], through `push`. A subscriber whose pattern is too expensive for this channel
    /// may miss the message, so it gets an error and is disconnected.
    pub(in crate::server) fn publish_by(
        &self,
        clients: &BTreeMap<u64, ClientRef>,
        to: Listeners,
        channel: &[u8],
        message: &[u8],
        push: impl Fn(&ClientRef, &Reply),
    ) -> usize {
        let mut delivered = 0;
        for (pattern, ids) in self.subscribers(to, channel) {
            let subscribers = ids.iter().filter_map(|id| clients.get(id));
            let pattern = match pattern {
                Ok(pattern) => pattern,
                Err(fail) => {
                    for client in subscribers {
                        push(client, &Reply::Error(fail.line().into_owned().into()));
                        client.borrow_mut().end(Close::AfterReplies);
                    }
                    continue;
                }
            };

            let mut reply = None;
            for client in subscribers {
                delivered += 1;
                if client.borrow().close.is_none() {
                    push(client, reply.get_or_insert_with(|| push_of(to, pattern, channel, message)));
                }
            }
        }
        delivered
    }

    /// The number of subscribers that a message would reach.
    pub fn count(&self, to: Listeners, channel: &[u8]) -> usize {
        self.subscribers(to, channel).filter(|(pattern, _)| pattern.is_ok()).map(|(_, ids)| ids.len()).sum()
    }

    /// As [`PubSub::count`], but fails if a pattern is too expensive for this channel.
    pub(crate) fn checked_count(&self, to: Listeners, channel: &[u8]) -> Answer<usize> {
        self.subscribers(to, channel).map(|(pattern, ids)| pattern.map(|_| ids.len())).sum()
    }

    /// The subscribers of `channel`: first by name, then by each pattern that matches or is too expensive to
    /// match.
    fn subscribers<'a>(
        &'a self,
        to: Listeners,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (Answer<Option<&'a [u8]>>, &'a BTreeSet<u64>)> {
        let (by_name, patterns) = match to {
            Listeners::Channels => (&self.channels, Some(&self.patterns)),
            Listeners::Shards => (&self.shard_channels, None),
        };
        let mut matcher = Matcher::for_name(channel);
        let by_pattern = patterns.into_iter().flatten().filter_map(move |(pattern, ids)| {
            match matcher.matches_again(pattern, channel, false) {
                Ok(is_match) => is_match.then_some((Ok(Some(&pattern[..])), ids)),
                Err(fail) => Some((Err(fail), ids)),
            }
        });
        by_name.get(channel).map(|ids| (Ok(None), ids)).into_iter().chain(by_pattern)
    }

    /// Removes all subscriptions of a client.
    pub fn forget(&mut self, client: &Client) {
        let sides = [
            (&mut self.channels, &client.subscribed.channels),
            (&mut self.patterns, &client.subscribed.patterns),
            (&mut self.shard_channels, &client.subscribed.shard_channels),
        ];
        for (listeners, names) in sides {
            for name in names.iter() {
                remove(listeners, name, client.id);
            }
        }
    }
}

fn push_of(to: Listeners, pattern: Option<&[u8]>, channel: &[u8], message: &[u8]) -> Reply {
    let channel = Reply::bulk(channel);
    let message = Reply::bulk(message);
    Reply::Push(match (to, pattern) {
        (_, Some(pattern)) => vec![Reply::Text("pmessage"), Reply::bulk(pattern), channel, message],
        (Listeners::Channels, None) => vec![Reply::Text("message"), channel, message],
        (Listeners::Shards, None) => vec![Reply::Text("smessage"), channel, message],
    })
}

/// Removes one subscription.
pub fn remove(listeners: &mut BTreeMap<Vec<u8>, BTreeSet<u64>>, name: &[u8], client: u64) {
    if let Some(ids) = listeners.get_mut(name) {
        ids.remove(&client);
        if ids.is_empty() {
            listeners.remove(name);
        }
    }
}
