//! Adds a standalone server's role and master to `/debug/vars`, for the status page.

use std::sync::PoisonError;

use nokv_metrics::REDIS_KEY;
use nokv_metrics::internal::Source;
use nokv_net::conditions::Condition;
use nokv_redis::replication::LinkState;
use nokv_redis::server::diagnostics::role_status::{MasterLink, SharedStanding};
use serde_json::{Value as Json, json};

pub(crate) struct WithRole<S> {
    pub(crate) source: S,
    pub(crate) standing: SharedStanding,
}

impl<S: Source> Source for WithRole<S> {
    fn stats(&self) -> Option<Json> {
        self.source.stats()
    }

    fn conditions(&self) -> Vec<Condition> {
        self.source.conditions()
    }

    fn health(&self) -> Json {
        self.source.health()
    }

    fn process(&self) -> Json {
        self.source.process()
    }

    fn add_metrics(&self, text: &mut String) {
        self.source.add_metrics(text);
    }

    fn more(&self) -> Vec<(&'static str, Json)> {
        // ORDER: the server publishes its standing before its counters, so read the counters first.
        let mut more = self.source.more();
        let master = self.standing.lock().unwrap_or_else(PoisonError::into_inner).master.clone();
        if let Some((_, redis)) = more.iter_mut().find(|(key, _)| *key == REDIS_KEY) {
            add_role(redis, master.as_ref());
        }
        more
    }
}

fn add_role(redis: &mut Json, master: Option<&MasterLink>) {
    // Until the server has published its counters, a replica would look like a master.
    let Some(replication) = redis.get_mut("replication") else { return };
    replication["role"] = json!(if master.is_some() { "replica" } else { "master" });

    let Some(master) = master else { return };
    let link = match master.state {
        LinkState::Down | LinkState::Connecting => "down",
        LinkState::Syncing => "syncing",
        LinkState::Up => "up",
    };
    replication["master"] = json!({
        "host": master.host,
        "port": master.port,
        "link": link,
        "silent_seconds": master.silent_seconds,
        "unapplied_bytes": master.unapplied_bytes,
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_role_is_shown_once_the_server_has_published_it() {
        let with_role = |mut redis: Json, master: Option<&MasterLink>| {
            add_role(&mut redis, master);
            redis
        };
        assert_eq!(with_role(json!({}), None), json!({}));

        let published = json!({"replication": {"replicas": 1}});
        let shown = with_role(published.clone(), None);
        assert_eq!(shown["replication"], json!({"replicas": 1, "role": "master"}));

        let master = MasterLink {
            host: "db1".to_owned(),
            port: 6379,
            state: LinkState::Up,
            silent_seconds: Some(2),
            unapplied_bytes: 30,
        };
        let shown = with_role(published, Some(&master));
        assert_eq!(shown["replication"]["role"], "replica");
        assert_eq!(
            shown["replication"]["master"],
            json!({"host": "db1", "port": 6379, "link": "up", "silent_seconds": 2, "unapplied_bytes": 30})
        );
    }
}
