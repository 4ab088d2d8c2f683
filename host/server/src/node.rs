//! The assembly of a cluster's node, with its Redis gateway and its memory budget.

use std::time::{Duration, Instant};

use nokv_db::Error as DbError;
use nokv_db::internal::conditions::Reporter;
use nokv_metrics::internal::StorageLog;
use nokv_net::internal::{is_ca_shared, shared_ca_condition};
use nokv_node::{Node, NodeError, NodeOptions};
use nokv_raftstore::internal::memory::RaftMemory;

use crate::Result;
#[cfg(feature = "redis")]
use crate::gateway::{self, Gateway};
use crate::memory::{Budget, Parts};
use crate::settings::Settings;

/// How long a node waits for its predecessor to release the directory lock, and how often it asks.
const LOCK_TIMEOUT: Duration = Duration::from_secs(25);
const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// Pause between attempts to start on a full disk.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);

/// A node that has not opened its directory yet. Its gateway listens already.
pub struct Plan {
    memory: RaftMemory,
    #[cfg(feature = "redis")]
    gateway: Option<Gateway>,
}

impl Plan {
    /// Sizes `options` by the budget, and binds the gateway. `has_redis_tls` is `--redis-tls`.
    pub fn new(
        options: &mut NodeOptions,
        settings: Settings,
        has_redis_tls: bool,
        budget: Budget,
    ) -> Result<Self> {
        for overridden in &settings.overridden {
            tracing::warn!("{overridden}");
        }

        let parts = Parts::default().node(options, settings.explicit);
        #[cfg(feature = "redis")]
        let redis = gateway::config(settings.redis, has_redis_tls, options)?;
        #[cfg(feature = "redis")]
        let parts = redis.iter().fold(parts, Parts::redis);
        #[cfg(not(feature = "redis"))]
        debug_assert!(!has_redis_tls, "the caller refuses the flags of a gateway");
        let shares = parts.divide(budget)?;
        let memory = shares.size_node(options);

        Ok(Self {
            memory,
            #[cfg(feature = "redis")]
            gateway: redis.map(|config| Gateway::bind(config, options, &shares, memory)).transpose()?,
        })
    }

    /// Starts the node. With `may_follow_another`, waits for the directory lock: the node of a previous
    /// parent process may still be shutting down.
    ///
    /// On a full disk, waits for free space, as a running node does. Returns `None` if `must_stop` becomes
    /// true meanwhile.
    pub fn start(
        self,
        options: &NodeOptions,
        may_follow_another: bool,
        mut must_stop: impl FnMut() -> bool,
    ) -> std::result::Result<Option<Running>, NodeError> {
        let options = NodeOptions {
            memory: self.memory,
            #[cfg(feature = "redis")]
            evaluator: Some(std::sync::Arc::new(nokv_redis_cluster::Commands)),
            ..options.clone()
        };

        let mut is_logged = false;
        let end = Instant::now() + LOCK_TIMEOUT;
        let node = loop {
            match Node::start(options.clone()) {
                Err(NodeError::Database(DbError::Locked { .. }))
                    if may_follow_another && Instant::now() < end =>
                {
                    std::thread::sleep(LOCK_PAUSE);
                }
                Err(NodeError::Database(error)) if error.is_no_space() => {
                    if !is_logged {
                        tracing::error!(%error, "the disk is full: the node will start when space is available");
                        is_logged = true;
                    }
                    std::thread::sleep(FULL_DISK_PAUSE);
                    if must_stop() {
                        return Ok(None);
                    }
                }
                started => break started?,
            }
        };
        node.diagnostics().set_insecure(options.insecure);

        #[cfg(feature = "redis")]
        let mut gateway = self.gateway;
        #[cfg(feature = "redis")]
        if let Some(Err(why)) = gateway.as_mut().map(|gateway| gateway.attach(&node)) {
            return node.stop().and(Err(NodeError::Credentials(std::io::Error::other(why))));
        }

        Ok(Some(Running {
            node,
            #[cfg(feature = "redis")]
            gateway,
            has_tokens: options.tokens.is_some(),
            reporter: Reporter::default(),
            storage: StorageLog::default(),
        }))
    }
}

pub struct Running {
    pub node: Node,
    #[cfg(feature = "redis")]
    gateway: Option<Gateway>,
    has_tokens: bool,
    reporter: Reporter,
    storage: StorageLog,
}

impl Running {
    /// The startup line of the gateway, if there is one.
    pub fn gateway_banner(&self) -> Option<String> {
        #[cfg(feature = "redis")]
        return self.gateway.as_ref().map(Gateway::banner);
        #[cfg(not(feature = "redis"))]
        None
    }

    /// Whether the gateway answers clients, if there is one.
    pub fn is_gateway_serving(&self) -> Option<bool> {
        #[cfg(feature = "redis")]
        return self.gateway.as_ref().map(Gateway::is_serving);
        #[cfg(not(feature = "redis"))]
        None
    }

    /// Publishes the conditions of the process, and keeps the gateway running. Call it periodically.
    pub fn step(&mut self) {
        let diagnostics = self.node.diagnostics();
        diagnostics.set_certificates(&nokv_net::expiry::seconds_left());
        let shares_ca = !self.has_tokens && is_ca_shared();
        diagnostics.set_shares_ca(shares_ca);
        self.reporter.report(shares_ca.then(|| shared_ca_condition("")));
        diagnostics.set_conditions(
            [self.storage.poll(self.node.db()), &nokv_db::internal::conditions::of_process()].concat(),
        );

        #[cfg(feature = "redis")]
        if let Some(gateway) = &mut self.gateway {
            gateway.step(&self.node);
        }
    }

    pub fn stop(self) -> std::result::Result<(), NodeError> {
        // Stopping the gateway can take long, and meanwhile nobody must count on this node.
        self.node.announce_stop();
        #[cfg(feature = "redis")]
        if let Some(gateway) = self.gateway {
            gateway.stop();
        }
        self.node.stop()
    }
}
