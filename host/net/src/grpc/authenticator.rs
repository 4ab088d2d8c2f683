//! Whom a store lets in, and as what.
//!
//! | the store has | a store's certificate | another certificate | no certificate |
//! |---|---|---|---|
//! | no TLS | | | [`Caller::Store`] |
//! | TLS | [`Caller::Store`] | [`Caller::Client`] | refused |
//! | TLS and tokens | [`Caller::Store`] | by its token | by its token, unless certificates are required |

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{Notify, watch};
use tonic::codegen::http::HeaderMap;

use super::reloaded::Reloaded;
use super::{Caller, CredentialFiles, Credentials, Grant, PeerIdentity, invalid};

/// Between two looks at the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The SHA-256 of a token.
pub type TokenHash = [u8; 32];

/// The tokens that a store accepts.
pub type Tokens = BTreeMap<TokenHash, Arc<Grant>>;

/// What a store keeps of a token. Tokens are long and random, so they need neither salt nor a slow hash, and the time that a
/// lookup of the hash takes tells nothing about them.
pub fn hash_token(token: &str) -> TokenHash {
    Sha256::digest(token).into()
}

/// The list of tokens of a store.
#[derive(Debug, Clone)]
pub struct TokenFile {
    /// Where it is.
    pub path: PathBuf,
    /// Reads its text, or says what is wrong.
    pub parse: fn(&str) -> Result<Tokens, String>,
    /// A token counts only together with a client certificate.
    pub needs_certificate: bool,
}

/// Whom a store lets in. The default lets in everybody, without TLS.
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

/// The other end of a connection.
pub(super) struct Peer {
    identity: PeerIdentity,
    /// The tokens that it has used, with the rights they had then.
    used: Mutex<Tokens>,
    /// Told when the connection may stay.
    pub authenticated: Notify,
}

impl Peer {
    pub fn new(identity: PeerIdentity) -> Self {
        Self { identity, used: Mutex::default(), authenticated: Notify::new() }
    }
}

impl Authenticator {
    /// Reads the files of a store.
    ///
    /// # Errors
    /// A file is missing or wrong, the certificate is not that of a store, or there are tokens without TLS.
    pub fn load(files: CredentialFiles, tokens: Option<TokenFile>) -> io::Result<Self> {
        let credentials = Credentials::load_as(CredentialFiles { token: None, ..files }, true)?;
        let Some(TokenFile { path, parse, needs_certificate }) = tokens else {
            return Ok(Self { credentials, tokens: None, needs_certificate: true });
        };
        if credentials.tls.is_none() {
            return Err(invalid("tokens need TLS, and no authority is named"));
        }
        let tokens = Reloaded::new(vec![path.clone()], move || {
            let text = std::fs::read_to_string(&path).map_err(|error| error.to_string());
            text.and_then(|text| parse(&text))
                .map_err(|what| invalid(format!("tokens {}: {what}", path.display())))
        })?;
        Ok(Self { credentials, tokens: Some(tokens), needs_certificate })
    }

    /// What the store shows to other stores.
    pub const fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Does it let in everybody?
    pub const fn is_open(&self) -> bool {
        self.credentials.tls.is_none()
    }

    /// Who sends a request with these headers, or why it is refused.
    pub(super) fn authenticate(&self, peer: &Peer, headers: &HeaderMap) -> Result<Caller, &'static str> {
        match &peer.identity {
            PeerIdentity::Plain if self.is_open() => return Ok(Caller::Store),
            PeerIdentity::Plain => return Err("the node accepts only TLS"),
            PeerIdentity::Tls(Some(certificate)) if certificate.is_store() => return Ok(Caller::Store),
            PeerIdentity::Tls(None) if self.needs_certificate => {
                return Err("the node asks for a client certificate");
            }
            PeerIdentity::Tls(_) => {}
        }
        let Some(tokens) = &self.tokens else { return Ok(Caller::Client) };
        let header = headers.get("authorization").and_then(|header| header.to_str().ok()?.split_once(' '));
        let (_, token) = header
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .ok_or("the node asks for a token")?;
        let hash = hash_token(token);
        // ORDER: the lock before the list, so that `is_still_valid` misses no token of an older list.
        let mut used = peer.used.lock();
        let grant = tokens.get().get(&hash).cloned().ok_or("the token is unknown, or was revoked")?;
        Ok(Caller::Token(used.entry(hash).or_insert(grant).clone()))
    }

    /// Does everything that a visitor has shown still count, with the same rights?
    pub(super) fn is_still_valid(&self, peer: &Peer) -> bool {
        if let (PeerIdentity::Tls(Some(certificate)), Some(tls)) = (&peer.identity, &self.credentials.tls)
            && !tls.get().trusts(certificate)
        {
            return false;
        }
        let Some(tokens) = &self.tokens else { return true };
        peer.used.lock().iter().all(|(hash, grant)| tokens.get().get(hash) == Some(grant))
    }

    /// Keeps reading the files, and tells of every change.
    pub(super) async fn watch(self, changed: watch::Sender<()>) {
        let Some(tls) = &self.credentials.tls else { return };
        let (mut last_tls, mut last_tokens) = (tls.get(), self.tokens.as_ref().map(|tokens| tokens.get()));
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let mut is_changed = has_changed(tls, &mut last_tls).await;
            if let Some((tokens, last)) = self.tokens.as_ref().zip(last_tokens.as_mut()) {
                is_changed |= has_changed(tokens, last).await;
            }
            if is_changed {
                changed.send_replace(());
            }
        }
    }
}

async fn has_changed<T: Send + Sync + 'static>(files: &Arc<Reloaded<T>>, last: &mut Arc<T>) -> bool {
    let before = std::mem::replace(last, files.fresh().await);
    !Arc::ptr_eq(&before, last)
}
