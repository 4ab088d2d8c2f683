//! Authenticates incoming requests. The caller's role depends on the store's configuration and the peer's
//! certificate:
//!
//! | store configuration | store certificate | other certificate | no certificate |
//! |---|---|---|---|
//! | no TLS | | | [`Caller::Store`] |
//! | no TLS, but a secret | | | [`Caller::Store`] with the secret |
//! | TLS | [`Caller::Store`] | [`Caller::Client`] | refused |
//! | TLS and tokens | [`Caller::Store`] | by its token | by its token, unless certificates are required |

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{Notify, watch};
use tonic::codegen::http::HeaderMap;

use super::tls::revocation_version;
use super::{Caller, CredentialFiles, Credentials, Grant, PeerIdentity, invalid};
use crate::audit::{Actor, Port};
use crate::reloaded::{self, Reloaded};

const NEEDS_SECRET: &str = "the node requires its secret as --token-file: the file SECRET in the directory of the \
    node or the local cluster, unless the node has a --token-file itself";

/// The SHA-256 of a token.
pub type TokenHash = [u8; 32];

/// The tokens that a store accepts.
pub type Tokens = BTreeMap<TokenHash, Arc<Grant>>;

/// Hashes a token; stores keep only this hash. Tokens are long and random, so they need neither a salt nor a
/// slow hash, and the timing of a hash lookup reveals nothing about them.
pub fn hash_token(token: &str) -> TokenHash {
    Sha256::digest(token).into()
}

/// The file that lists the tokens a store accepts.
#[derive(Debug, Clone)]
pub struct TokenFile {
    /// The path of the file.
    pub path: PathBuf,
    /// Parses the file's contents, or returns an error message.
    pub parse: fn(&str) -> Result<Tokens, String>,
    /// Require a client certificate in addition to the token.
    pub needs_certificate: bool,
}

/// Authenticates the requests that a store receives. The default accepts everyone, without TLS.
#[derive(Clone, Default)]
pub struct Authenticator {
    credentials: Credentials,
    tokens: Option<Arc<Reloaded<Tokens>>>,
    needs_certificate: bool,
}

impl fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").field("credentials", &self.credentials).finish_non_exhaustive()
    }
}

/// The authentication state of one connection.
pub(super) struct Peer {
    /// Its address and the name in its certificate.
    pub actor: Arc<Actor>,
    identity: PeerIdentity,
    /// The hash of the secret that held when it connected. It is closed when that changes.
    secret: Option<TokenHash>,
    /// The tokens used on this connection, with the permissions they had at first use.
    used: Mutex<Tokens>,
    /// Notified once the peer is authenticated, which cancels the authentication timeout.
    pub authenticated: Notify,
}

impl Peer {
    pub fn new(address: SocketAddr, identity: PeerIdentity, authenticator: &Authenticator) -> Self {
        let user = match &identity {
            PeerIdentity::Tls(Some(certificate)) => Some(format!("certificate {}", certificate.name())),
            PeerIdentity::Tls(None) | PeerIdentity::Plain => None,
        };
        let actor = Arc::new(Actor::new(Port::Native, user.as_deref(), &address.to_string()));
        let secret = authenticator.secret();
        Self { actor, identity, secret, used: Mutex::default(), authenticated: Notify::new() }
    }
}

impl Authenticator {
    /// Loads a store's certificates and token list.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid, the certificate is not a store certificate, or tokens are
    /// configured without TLS.
    pub fn load(files: CredentialFiles, tokens: Option<TokenFile>) -> io::Result<Self> {
        let secret = files.token.clone().filter(|_| files.ca.is_none());
        let credentials = Credentials::load_as(CredentialFiles { token: secret, ..files }, true)?;
        let Some(TokenFile { path, parse, needs_certificate }) = tokens else {
            return Ok(Self { credentials, tokens: None, needs_certificate: true });
        };
        if credentials.tls.is_none() {
            return Err(invalid("tokens need TLS, but no CA certificate is configured"));
        }
        let tokens = Reloaded::new(vec![path.clone()], move || {
            let text = std::fs::read_to_string(&path).map_err(|error| error.to_string());
            text.and_then(|text| parse(&text))
                .map_err(|what| invalid(format!("tokens {}: {what}", path.display())))
        })?;
        Ok(Self { credentials, tokens: Some(tokens), needs_certificate })
    }

    /// Returns the credentials with which this store connects to other stores.
    pub const fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Unless the store has other credentials, requires the secret in `file` from the moment that it exists.
    pub fn or_secret(self, file: PathBuf) -> io::Result<Self> {
        Ok(Self { credentials: self.credentials.or_secret(file)?, ..self })
    }

    /// Returns whether the store accepts only TLS.
    pub const fn has_tls(&self) -> bool {
        self.credentials.tls.is_some()
    }

    /// The hash of the header that a store without TLS requires.
    fn secret(&self) -> Option<TokenHash> {
        let header = self.credentials.token.as_ref()?.get();
        Option::as_ref(&header).map(|header| Sha256::digest(header.as_bytes()).into())
    }

    /// Reads the file of the secret again, so that it holds for the next connection.
    pub(super) async fn refresh(&self) {
        if let Some(secret) = &self.credentials.token {
            secret.fresh().await;
        }
    }

    /// Returns whether `peer` needs no credentials.
    pub(super) const fn is_open_to(&self, peer: &Peer) -> bool {
        !self.has_tls() && peer.secret.is_none()
    }

    /// Identifies the caller of a request with these headers, or returns the reason for rejecting it.
    pub(super) fn authenticate(&self, peer: &Peer, headers: &HeaderMap) -> Result<Caller, &'static str> {
        match &peer.identity {
            PeerIdentity::Plain if self.has_tls() => return Err("the node accepts only TLS"),
            PeerIdentity::Plain => {
                let given = || headers.get("authorization").map(|header| Sha256::digest(header).into());
                let is_admitted = peer.secret.is_none() || peer.secret == given();
                return if is_admitted { Ok(Caller::Store) } else { Err(NEEDS_SECRET) };
            }
            PeerIdentity::Tls(Some(certificate)) if certificate.is_store() => return Ok(Caller::Store),
            PeerIdentity::Tls(None) if self.needs_certificate => {
                return Err("the node requires a client certificate");
            }
            PeerIdentity::Tls(_) => {}
        }
        let Some(tokens) = &self.tokens else { return Ok(Caller::Client) };
        let header = headers.get("authorization").and_then(|header| header.to_str().ok()?.split_once(' '));
        let (_, token) = header
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .ok_or("the node requires a token")?;
        let hash = hash_token(token);
        // ORDER: lock the connection's set of used tokens before reading the token list. Otherwise the
        // revocation check (`is_still_valid`) could miss a token that is being accepted from an outdated
        // list.
        let mut used = peer.used.lock();
        let grant = tokens.get().get(&hash).cloned().ok_or("the token is unknown, or was revoked")?;
        Ok(Caller::Token(used.entry(hash).or_insert(grant).clone()))
    }

    /// Returns whether the peer's certificate is still trusted, the secret is the same, and all tokens it has
    /// used still have the same permissions.
    pub(super) fn is_still_valid(&self, peer: &Peer) -> bool {
        if peer.secret != self.secret() {
            return false;
        }
        if let (PeerIdentity::Tls(Some(certificate)), Some(tls)) = (&peer.identity, &self.credentials.tls)
            && !tls.get().trusts(certificate)
        {
            return false;
        }
        let Some(tokens) = &self.tokens else { return true };
        peer.used.lock().iter().all(|(hash, grant)| tokens.get().get(hash) == Some(grant))
    }

    /// Polls the certificate and token files, and signals `changed` after each reload or revocation.
    pub(super) async fn watch(self, changed: watch::Sender<()>) {
        let Some(tls) = &self.credentials.tls else { return self.watch_secret(changed).await };
        let mut last_tls = tls.get();
        let mut last_tokens = self.tokens.as_ref().map(|tokens| tokens.get());
        let mut last_revocations = revocation_version();
        loop {
            crate::expiry::report();
            reloaded::next_check().await;
            let mut is_changed = has_changed(tls, &mut last_tls).await;
            if let Some((tokens, last)) = self.tokens.as_ref().zip(last_tokens.as_mut()) {
                is_changed |= has_changed(tokens, last).await;
            }
            // A revocation also holds if the reload that found it has failed.
            let revocations = revocation_version();
            is_changed |= std::mem::replace(&mut last_revocations, revocations) != revocations;
            if is_changed {
                changed.send_replace(());
            }
        }
    }

    async fn watch_secret(&self, changed: watch::Sender<()>) {
        // Dropping `changed` would close the connections.
        let Some(secret) = &self.credentials.token else { return std::future::pending().await };
        let mut last = secret.get();
        loop {
            reloaded::next_check().await;
            if has_changed(secret, &mut last).await {
                changed.send_replace(());
            }
        }
    }
}

async fn has_changed<T: Send + Sync + 'static>(files: &Arc<Reloaded<T>>, last: &mut Arc<T>) -> bool {
    let before = std::mem::replace(last, files.fresh().await);
    !Arc::ptr_eq(&before, last)
}
