//! Subscriber counts over all servers of a remote store. Each server has a copy of its peers' counts, so
//! `PUBLISH` and `PUBSUB` need no round trip.

use std::collections::{BTreeMap, BTreeSet};

use crate::glob::Matcher;
use crate::server::clients::client::Client;
use crate::server::state::Clients;
use crate::server::state::State;
use crate::store::effects::Listeners;

/// A kind of subscription. Servers exchange these numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Channel = 0,
    Pattern = 1,
    Shard = 2,
    /// A wait queue of blocked clients. Its value is not a count but the arrival time of its first client.
    Waiters = 3,
}

impl Topic {
    /// The topics of Pub/Sub.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

/// A channel or pattern.
pub type Subscription = (Topic, Vec<u8>);

/// The sums of the peers' subscriber counts, by topic and name. Names whose sum is 0 are not stored.
#[derive(Default)]
pub struct Subscribers([BTreeMap<Vec<u8>, usize>; 3]);

impl Subscribers {
    /// Updates the sum after one peer's count changed from `old` to `new`.
    pub fn update(&mut self, (topic, name): &Subscription, old: u32, new: u32) {
        if *topic == Topic::Waiters {
            return;
        }
        let sum = self.get(*topic, name).saturating_sub(old as usize).saturating_add(new as usize);
        let sums = &mut self.0[*topic as usize];
        if sum == 0 {
            sums.remove(name);
        } else {
            sums.insert(name.clone(), sum);
        }
    }

    pub fn get(&self, topic: Topic, name: &[u8]) -> usize {
        self.0.get(topic as usize).and_then(|sums| sums.get(name)).copied().unwrap_or(0)
    }

    /// The number of subscribers on peers that a message reaches. A pattern that is too expensive to match is
    /// not counted.
    pub(crate) fn reached(&self, to: Listeners, channel: &[u8]) -> usize {
        if to == Listeners::Shards {
            return self.get(Topic::Shard, channel);
        }
        let mut matcher = Matcher::for_name(channel);
        let mut sum = self.get(Topic::Channel, channel);
        for (pattern, count) in &self.0[Topic::Pattern as usize] {
            if matcher.matches_again(pattern, channel, false).unwrap_or(false) {
                sum = sum.saturating_add(*count);
            }
        }
        sum
    }
}

impl Clients {
    /// The subscribers at this server.
    pub(crate) fn own_subscribers(&self, topic: Topic) -> &BTreeMap<Vec<u8>, BTreeSet<u64>> {
        static NONE: BTreeMap<Vec<u8>, BTreeSet<u64>> = BTreeMap::new();
        match topic {
            Topic::Channel => &self.pubsub.channels,
            Topic::Pattern => &self.pubsub.patterns,
            Topic::Shard => &self.pubsub.shard_channels,
            Topic::Waiters => &NONE,
        }
    }
}

impl State {
    /// The names that have subscribers at any server, each once.
    pub(crate) fn subscribed_names(&self, topic: Topic) -> impl Iterator<Item = &Vec<u8>> {
        self.clients.own_subscribers(topic).keys().chain(self.names_only_at_peers(topic))
    }

    /// The number of [`State::subscribed_names`].
    pub(crate) fn subscribed_count(&self, topic: Topic) -> usize {
        self.clients.own_subscribers(topic).len() + self.names_only_at_peers(topic).count()
    }

    fn names_only_at_peers(&self, topic: Topic) -> impl Iterator<Item = &Vec<u8>> {
        let own = self.clients.own_subscribers(topic);
        self.remote_status.subscribers.0[topic as usize].keys().filter(move |name| !own.contains_key(*name))
    }

    /// The number of subscribers of exactly this name, at all servers.
    pub(crate) fn subscribers_of(&self, topic: Topic, name: &[u8]) -> usize {
        self.clients.own_subscribers(topic).get(name).map_or(0, BTreeSet::len)
            + self.remote_status.subscribers.get(topic, name)
    }

    /// Records for the peers that a name has gained or lost a subscriber.
    pub(crate) fn note_subscription(&mut self, topic: Topic, name: &[u8]) {
        if let Some(unreported) = &mut self.remote_status.unreported {
            unreported.insert((topic, name.to_vec()));
        }
    }

    /// Removes all subscriptions of a client.
    pub(crate) fn forget_subscriptions(&mut self, client: &Client) {
        self.clients.pubsub.forget(client);
        for (topic, names) in Topic::ALL.into_iter().zip([
            &client.subscribed.channels,
            &client.subscribed.patterns,
            &client.subscribed.shard_channels,
        ]) {
            for name in names.iter() {
                self.note_subscription(topic, name);
            }
        }
    }
}
