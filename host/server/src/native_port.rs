//! Closes the native port of a node or a local cluster as far as its Redis gateway demands. A separate gateway
//! cannot close the ports of its nodes, and refuses instead.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use futures_util::future::select_ok;
use nokv_client::{Client, ClusterError, ClusterOptions};
use nokv_db::Db;
use nokv_net::CredentialFiles;
use nokv_net::internal::require_own_ca;
use nokv_node::NodeOptions;
use nokv_node::internal::secret::{self, Membership};
use nokv_redis::internal::{Demand, Native, NativePort};

use crate::Error;

const HAS_OTHERS: &str = "the Redis port would ask for credentials, but the native port gives the same data to \
    anyone: start all nodes and clients with TLS or, on one machine, with the same --token-file; or pass --insecure";

const HAS_BACKUP: &str = "the native port would ask for a secret, which would end the running `nokv cluster backup \
    --follow`: stop that, repeat this command, and start it again with --token-file";

pub(crate) struct Port {
    configured: Native,
    secret: PathBuf,
    /// Whether the node's settings name other nodes.
    names_others: bool,
    /// Unset until the directory is locked.
    owner: OnceLock<(Owner, Vec<String>)>,
}

pub(crate) enum Owner {
    Node(Db),
    /// All its nodes read the same secret.
    LocalCluster,
}

/// A `secret` from an earlier start counts, so that a start that lacks its password opens nothing.
fn configured(files: &CredentialFiles, has_tokens: bool, secret: &Path) -> Native {
    match (&files.ca, &files.token) {
        (Some(_), _) if has_tokens => Native::Token,
        (Some(_), _) => Native::Certificate,
        (None, Some(_)) => Native::Secret,
        (None, None) if secret.is_file() => Native::Secret,
        (None, None) => Native::Nothing,
    }
}

impl Port {
    pub(crate) fn of_node(node: &NodeOptions) -> Self {
        let own = [node.listen.to_string(), node.address.clone()];
        let mut named = node.join.iter().chain(node.others.iter().map(|store| &store.address));
        let secret = secret::of_node(&node.database.work_dir);
        Self {
            configured: configured(&node.credentials, node.tokens.is_some(), &secret),
            secret,
            names_others: named.any(|address| !own.contains(address)),
            owner: OnceLock::new(),
        }
    }

    pub(crate) fn of_local_cluster(dir: &Path) -> Self {
        let secret = dir.join(secret::FILE);
        Self {
            configured: configured(nokv_net::Credentials::of_process().files(), false, &secret),
            secret,
            names_others: false,
            owner: OnceLock::new(),
        }
    }

    /// From now on, a demand for a secret creates one. `addresses` are those of the nodes.
    pub(crate) fn set_owner(&self, owner: Owner, addresses: Vec<String>) {
        self.owner.get_or_init(|| (owner, addresses));
    }

    fn require_secret(&self) -> Result<(), String> {
        let failure = |error: &dyn std::fmt::Display| {
            format!("the native port cannot be closed with {}: {error}", self.secret.display())
        };
        if self.secret.is_file() {
            return Ok(());
        }
        let membership = match self.owner.get().map(|(owner, _)| owner) {
            _ if self.names_others => Membership::WithOthers,
            None => Membership::New,
            Some(Owner::LocalCluster) => Membership::Alone,
            Some(Owner::Node(db)) => Membership::of(db).map_err(|error| failure(&error))?,
        };
        match membership {
            // The gateway asks again before it serves.
            Membership::New => {}
            Membership::WithOthers => return Err(HAS_OTHERS.to_owned()),
            Membership::Alone => {
                secret::create(&self.secret).map_err(|error| failure(&error))?;
                let file = self.secret.display();
                tracing::warn!(
                    "the native port is closed like the Redis port: its clients need --token-file {file}"
                );
            }
        }
        Ok(())
    }
}

impl NativePort for Port {
    fn configured(&self) -> Native {
        self.configured
    }

    fn meet(&self, demand: Demand) -> Result<(), String> {
        require_own_ca(demand == Demand::OwnCa)?;
        if demand == Demand::Secret { self.require_secret() } else { Ok(()) }
    }

    fn check_clients(&self, demand: Demand) -> Result<(), String> {
        let Some((_, addresses)) = self.owner.get() else { return Ok(()) };
        if demand != Demand::Secret || self.names_others || self.secret.is_file() {
            return Ok(());
        }
        // The caller's thread runs asynchronous tasks, and must not start a client.
        let overview = std::thread::scope(|scope| {
            let ask = || ask(addresses, |client| client.wait(client.cluster().overview()));
            scope.spawn(ask).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        let overview = overview.map_err(|error| format!("it is unknown whether a backup runs: {error}"))?;
        let is_running = |age: u64| !overview.stopped_followers_ms.contains(&age);
        if overview.backup_age_ms.is_some_and(is_running) { Err(HAS_BACKUP.to_owned()) } else { Ok(()) }
    }
}

fn ask<T>(
    addresses: &[String],
    request: impl FnOnce(&Client) -> Result<T, ClusterError>,
) -> Result<T, ClusterError> {
    let client = Client::new(addresses, ClusterOptions::default())?;
    let answer = request(&client);
    client.close();
    answer
}

/// The nodes of a separate gateway, which admit anyone although their operator has not said so.
pub(crate) struct OpenNodes;

impl OpenNodes {
    /// Asks the first of `addresses`, which are separated by commas, that answers.
    pub(crate) fn find(addresses: &str) -> crate::Result<Option<Self>> {
        if *nokv_net::Credentials::of_process().files() != CredentialFiles::default() {
            return Ok(None);
        }
        let list = Vec::from_iter(
            addresses.split(',').map(str::trim).filter(|at| !at.is_empty()).map(str::to_owned),
        );
        let status = ask(&list, |client| {
            let statuses = list.iter().map(|address| Box::pin(client.cluster().status(address)));
            client.wait(select_ok(statuses)).map(|(status, _)| status)
        });
        let status = status.map_err(|error| Error::new(error.to_string(), addresses, "try again"))?;

        // Without TLS, a node that other machines can reach starts only with the flag. Release 0.9.0 tells no more.
        let address = status.store.and_then(|store| store.address.parse::<SocketAddr>().ok());
        let is_meant = status.diagnostics.is_some_and(|recent| recent.is_insecure)
            || address.is_some_and(|address| !address.ip().is_loopback());
        Ok((!is_meant).then_some(Self))
    }
}

impl NativePort for OpenNodes {
    fn configured(&self) -> Native {
        Native::Nothing
    }

    fn meet(&self, demand: Demand) -> Result<(), String> {
        if demand == Demand::Secret { Err(HAS_OTHERS.to_owned()) } else { Ok(()) }
    }
}
