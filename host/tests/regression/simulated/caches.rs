//! Clients that cache under `CLIENT TRACKING`, and update a counter by `WATCH`, a read from their cache, and `EXEC`.

use nokv_client::Net;

use super::commands::COUNTERS;
use super::gateway::{Answer, Connection, Reply};
use super::workload::WorkloadState;

/// A client-side cache of one key.
pub struct Cache {
    key: String,
    value: Option<u64>,
    /// The connection that tracks, and the one that gets its invalidations.
    pub reader: Connection,
    listener: Connection,
}

impl Cache {
    /// Both connections must lead to one gateway.
    pub async fn open([mut reader, mut listener]: [Connection; 2], key: &str, options: &str) -> Answer<Self> {
        let id = listener.ask("CLIENT ID".to_owned()).await?.number();
        listener.ask("SUBSCRIBE __redis__:invalidate".to_owned()).await?;
        reader.ask(format!("CLIENT TRACKING ON REDIRECT {id} {options}")).await?;
        Ok(Self { key: key.to_owned(), value: None, reader, listener })
    }

    /// Applies all invalidations that the gateway has sent so far, and reads the key unless it is cached.
    pub async fn get(&mut self) -> Answer<u64> {
        let mut message = self.listener.ask("PING".to_owned()).await?;
        while message.parts()[0].word() != "pong" {
            self.value = None;
            message = self.listener.reply().await?;
        }
        if self.value.is_none() {
            self.value = Some(self.reader.ask(format!("GET {}", self.key)).await?.number());
        }
        Ok(self.value.unwrap_or_default())
    }

    /// Increments the key through `watcher`, or through the tracking connection. Returns whether `EXEC` has run, and the
    /// new value. The outer error means that `EXEC` was not sent.
    pub async fn increment(&mut self, mut watcher: Option<&mut Connection>) -> Answer<Answer<Option<u64>>> {
        watcher.as_deref_mut().unwrap_or(&mut self.reader).ask(format!("WATCH {}", self.key)).await?;
        let next = self.get().await? + 1;
        self.value = None;
        let answer = watcher.unwrap_or(&mut self.reader).multi(&[format!("SET {} {next}", self.key)]).await;
        Ok(answer.map(|reply| (reply != Reply::Nil).then_some(next)))
    }
}

impl WorkloadState {
    /// `other` leads to any gateway.
    pub async fn increment_cached(&self, other: &mut Connection) -> Answer<()> {
        let (counter, gateway) = (self.below(COUNTERS), self.context.net.random());
        let name = self.name("counter", counter);
        let mode = [String::new(), format!("BCAST PREFIX {name}")];
        let options = format!("{} {}", mode[self.below(2) as usize], ["", "NOLOOP"][self.below(2) as usize]);
        let connections = [self.connect_to(gateway)?, self.connect_to(gateway)?];
        let mut cache = Cache::open(connections, &name, &options).await?;
        // Gateways learn of each other's caches through the message bus.
        let is_apart = self.below(2) == 0 && self.shares_state().await;
        for _ in 0..=self.below(3) {
            cache.get().await?;
            if self.below(2) == 0 {
                let (_, note) = self.counter(counter);
                note(self.connect()?.ask(format!("INCR {name}")).await.map(|reply| reply.number()))?;
            }
            self.context.net.sleep(self.below(3) * self.below(30)).await;
            let (_, note) = self.counter(counter);
            if let Some(answer) = cache.increment(is_apart.then_some(other)).await?.transpose() {
                note(answer)?;
                self.context.count("Redis: increments from a cache", 1);
            }
        }
        Ok(())
    }
}
