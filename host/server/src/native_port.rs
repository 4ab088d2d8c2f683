//! Closes the native port of a node or a local cluster as far as its Redis gateway demands.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nokv_db::Db;
use nokv_net::CredentialFiles;
use nokv_net::internal::require_own_ca;
use nokv_node::NodeOptions;
use nokv_node::internal::secret::{self, Membership};
use nokv_redis::internal::{Demand, Native, NativePort};

const HAS_OTHERS: &str = "the Redis port would ask for credentials, but the native port gives the same data to \
    anyone: start all nodes and clients with TLS or, on one machine, with the same --token-file; or pass --insecure";

pub(crate) struct Port {
    configured: Native,
    secret: PathBuf,
    /// Whether the node's settings name other nodes.
    names_others: bool,
    /// Unset until the directory is locked.
    owner: OnceLock<Owner>,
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

    /// From now on, a demand for a secret creates one.
    pub(crate) fn set_owner(&self, owner: Owner) {
        self.owner.get_or_init(|| owner);
    }

    fn require_secret(&self) -> Result<(), String> {
        let failure = |error: &dyn std::fmt::Display| {
            format!("the native port cannot be closed with {}: {error}", self.secret.display())
        };
        if self.secret.is_file() {
            return Ok(());
        }
        let membership = match self.owner.get() {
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
}
