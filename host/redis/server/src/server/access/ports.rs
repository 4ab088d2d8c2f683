//! No port of a process is weaker than its strictest one. [`demands`] is the rule for all of them. It runs at
//! the start, before a command changes a user, and on each tick.
//!
//! | a port that asks for | makes | ask for |
//! |---|---|---|
//! | a certificate, or a secret that the user gave | the other Redis ports | a password |
//! | a token | all Redis ports | a password |
//! | a Redis password or certificate | a native port without TLS | a secret |
//! | a Redis password | a native port with certificates | a CA that Redis clients do not have |
//!
//! The metrics port asks for nothing, and shows no keys.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_db::internal::conditions::{Condition, Reporter, Severity};

use crate::acl::{Acl, User};
use crate::config::{Config, TlsClients};
use crate::fail::{Answer, Fail};
use crate::server::clients::client::Client;
use crate::server::remote::Change;
use crate::server::state::State;

/// The pause before a native port that could not be closed is asked again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// What the user has configured a native port to ask of its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Native {
    /// No credentials.
    Nothing,
    /// The secret of `--token-file`, without TLS.
    Secret,
    /// A certificate of the cluster's CA.
    Certificate,
    /// One of its `--tokens`.
    Token,
}

/// What a native port needs besides.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Demand {
    /// It is strict enough.
    #[default]
    Nothing,
    /// A secret of its own.
    Secret,
    /// No certificate of a Redis client may open it.
    OwnCa,
}

/// The native port that leads to the same data as the Redis ports.
pub trait NativePort: Send + Sync {
    /// What it asks for by the user's settings.
    fn configured(&self) -> Native;

    /// Makes it ask for `demand` too.
    ///
    /// # Errors
    /// The port stays weaker. The message says what to do.
    fn meet(&self, demand: Demand) -> Result<(), String>;

    /// Checks whether a command may raise its demand while the cluster runs.
    ///
    /// # Errors
    /// That would cut off a client that must not end.
    fn check_clients(&self, _demand: Demand) -> Result<(), String> {
        Ok(())
    }
}

/// What a Redis client needs, whatever the users say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Login {
    Nothing,
    PasswordOrCertificate,
    Password,
}

/// What each kind of port must ask for. `has_passwords` is [`Acl::has_passwords`].
fn demands(config: &Config, has_passwords: bool, native: Option<Native>) -> (Login, Demand) {
    let has_certificates = config.tls.port != 0 && config.tls.clients == TlsClients::Yes;
    let login = match native {
        Some(Native::Token) => Login::Password,
        _ if !config.is_protected => Login::Nothing,
        Some(Native::Secret | Native::Certificate) => Login::PasswordOrCertificate,
        _ if has_certificates => Login::PasswordOrCertificate,
        _ => Login::Nothing,
    };
    let demand = match native {
        Some(Native::Nothing) if has_passwords || has_certificates => Demand::Secret,
        Some(Native::Certificate) if has_passwords => Demand::OwnCa,
        _ => Demand::Nothing,
    };
    (login, demand)
}

pub(crate) const CLOSED_PORT_ADVICE: &str = "set requirepass, remove that port, or pass --insecure";

/// Returns why a port lets nobody in, if one does: it asks for a password, and no user has one.
fn closed_port(config: &Config, acl: &Acl, native: Option<Native>) -> Option<String> {
    let (login, _) = demands(config, false, native);
    let has_password = acl.all().any(|user| user.is_on && !user.passwords.is_empty());
    if login == Login::Nothing || has_password || acl.at_start().is_none() {
        return None;
    }

    let has_tls = config.tls.port != 0;
    let closed = if config.has_plain_port(has_tls) {
        format!("port {}", config.port)
    } else if has_tls && (login == Login::Password || config.tls.clients != TlsClients::Yes) {
        format!("tls-port {}", config.tls.port)
    } else if config.unix_socket.is_some() && config.unix_socket_mode & 0o002 != 0 {
        format!("unixsocket with unixsocketperm {:o}", config.unix_socket_mode)
    } else {
        return None;
    };
    let stricter = match native {
        Some(Native::Token) => "the native port asks for tokens".to_owned(),
        Some(Native::Secret) => "the native port asks for a secret".to_owned(),
        Some(Native::Certificate) => "the native port asks for certificates".to_owned(),
        Some(Native::Nothing) | None => format!("tls-port {} asks for certificates", config.tls.port),
    };
    Some(format!("{closed} refuses all data, because {stricter}, and no user has a password"))
}

/// Checks the ports of a server that has only the users of its settings. Any other may find more in its cluster.
///
/// # Errors
/// A port would let nobody in, or the users are invalid.
pub fn require_usable_ports(config: &Config, native: Option<Native>) -> Result<(), String> {
    closed_port(config, &Acl::new(config)?, native)
        .map_or(Ok(()), |why| Err(format!("{why}: {CLOSED_PORT_ADVICE}")))
}

/// The condition of a native port that stays weaker.
pub fn open_port(why: String) -> Condition {
    Condition::new("open_port", Severity::Degraded, why, "close the native port")
}

/// The native port of a server's process, and what was last asked of it.
#[derive(Default)]
pub struct Ports {
    native: Option<Arc<dyn NativePort>>,
    asked: Demand,
    /// Set while `asked` is not met.
    retry_at: Option<Instant>,
    reporter: Reporter,
}

impl Ports {
    /// Closes `native` as far as the server's own settings need it.
    ///
    /// # Errors
    /// It stays weaker, or the users are invalid.
    pub fn beside(native: Arc<dyn NativePort>, config: &Config) -> Result<Self, String> {
        let (_, asked) = demands(config, Acl::new(config)?.has_passwords(), Some(native.configured()));
        native.meet(asked)?;
        Ok(Self { native: Some(native), asked, ..Self::default() })
    }

    fn configured(&self) -> Option<Native> {
        self.native.as_ref().map(|native| native.configured())
    }
}

impl State {
    pub(crate) fn closed_port(&self) -> Option<String> {
        closed_port(&self.config, &self.access.acl, self.access.ports.configured())
    }

    /// Whether the port of `client` refuses users without a password, because another port is stricter.
    pub(crate) fn needs_password(&self, client: &Client) -> bool {
        // The permissions of its file guard a Unix socket.
        if client.link.is_unix && self.config.unix_socket_mode & 0o002 == 0 {
            return false;
        }
        match demands(&self.config, false, self.access.ports.configured()).0 {
            Login::Nothing => false,
            Login::PasswordOrCertificate => !client.link.is_tls || self.config.tls.clients != TlsClients::Yes,
            Login::Password => true,
        }
    }

    /// Logs a new or reset client in as the default user, if that needs no password on its port.
    pub(crate) fn log_in_by_default(&self, client: &mut Client) {
        let user = self.access.acl.at_start();
        client.link.is_shut_out = user.is_some() && self.needs_password(client);
        client.user = user.filter(|_| !client.link.is_shut_out);
    }

    /// Closes the native port before a command makes `change` to the users. Refuses a command that would leave a
    /// port weaker than another, or closed to everybody.
    pub(crate) fn admit_change(&mut self, change: &Change<'_>) -> Answer<()> {
        let configured = self.access.ports.configured();
        if configured.is_none() && demands(&self.config, false, None).0 == Login::Nothing {
            return Ok(());
        }
        let mut changed = self.access.acl.copy_of_users();
        match change {
            Change::CheckUser(user) => drop(changed.insert(User::clone(user))),
            Change::LoadUsers(file, wrong) => {
                changed.load(file, self.config.password.as_deref()).map_err(wrong)?
            }
            _ => return Ok(()),
        }
        if let Some(why) = closed_port(&self.config, &changed, configured)
            && self.closed_port().is_none()
        {
            return Err(Fail::text(format!("ERR after this change, {why}")));
        }

        let Some(native) = &self.access.ports.native else { return Ok(()) };
        let (_, demand) = demands(&self.config, changed.has_passwords(), Some(native.configured()));
        // The command may still fail, so only the tick lowers the demand. If the port is weaker already, a
        // refusal would only keep an old password in force.
        if demand != Demand::Nothing && demand != self.access.ports.asked {
            let met = native.check_clients(demand).and_then(|()| native.meet(demand));
            met.map_err(|why| Fail::text(format!("ERR {why}")))?;
            self.access.ports.asked = demand;
        }
        Ok(())
    }

    /// Whether a password would close the native port. An idle gateway must then look for one, because a restore
    /// brings passwords without a word to the gateways.
    pub(crate) fn awaits_password(&self) -> bool {
        self.access.ports.asked == Demand::Nothing
            && demands(&self.config, true, self.access.ports.configured()).1 != Demand::Nothing
    }

    /// Follows the users, which other gateways and restores change too.
    pub(crate) fn check_ports(&mut self) {
        let Some(native) = &self.access.ports.native else { return };
        let (_, demand) = demands(&self.config, self.access.acl.has_passwords(), Some(native.configured()));
        if demand == self.access.ports.asked
            && self.access.ports.retry_at.is_none_or(|at| Instant::now() < at)
        {
            return;
        }

        let failure = native.meet(demand).err();
        self.access.ports.asked = demand;
        self.access.ports.retry_at = failure.is_some().then(|| Instant::now() + RETRY_INTERVAL);
        self.access.ports.reporter.report(failure.map(open_port));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_counts_if_it_gives_more_rights_than_none() {
        for (lines, expected) in [
            (&[][..], false),
            (&["default on >p ~* &* +@all"], true),
            (&["default off"], true),
            (&["app on >p ~app:* +@all"], false),
            (&["default on nopass ~* &* +@all -flushall"], false),
            (&["default on nopass ~public:* +@read", "admin on >p ~* +@all"], true),
            (&["default on nopass ~public:* +@read", "admin off >p ~* +@all"], false),
        ] {
            let words = |line: &&str| line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            let acl = Acl::new(&Config { users: lines.iter().map(words).collect(), ..Config::default() });
            assert_eq!(acl.unwrap().has_passwords(), expected, "{lines:?}");
        }
    }

    #[test]
    fn a_port_that_nobody_could_use_is_named() {
        for (settings, native, expected) in [
            ("tls-port 2", None, Some("port 6380 refuses all data, because tls-port 2 asks")),
            ("tls-port 2\nport 0", None, None),
            ("tls-port 2\nrequirepass p", None, None),
            ("tls-port 2\nuser app on >p", None, None),
            ("tls-port 2\nprotected-mode no", None, None),
            ("tls-port 2\ntls-auth-clients no", None, None),
            ("tls-port 2\nport 0\nunixsocket s\nunixsocketperm 777", None, Some("unixsocket with")),
            (
                "tls-port 2\nport 0\ntls-auth-clients no",
                Some(Native::Certificate),
                Some("tls-port 2 refuses"),
            ),
            ("", Some(Native::Secret), Some("port 6380 refuses all data, because the native port")),
            ("", Some(Native::Nothing), None),
        ] {
            let mut config = Config::default();
            crate::conf_file::read(settings, &mut config).unwrap();
            let refusal = require_usable_ports(&config, native).err();
            assert_eq!(refusal.is_some(), expected.is_some(), "{settings}: {refusal:?}");
            assert!(refusal.unwrap_or_default().starts_with(expected.unwrap_or_default()), "{settings}");
        }
    }

    #[test]
    fn each_port_rises_to_the_strictest() {
        use Login::{Password, PasswordOrCertificate as Either};
        for (native, has_passwords, has_certificates, expected) in [
            (None, false, false, (Login::Nothing, Demand::Nothing)),
            (None, false, true, (Either, Demand::Nothing)),
            (Some(Native::Nothing), false, false, (Login::Nothing, Demand::Nothing)),
            (Some(Native::Nothing), true, false, (Login::Nothing, Demand::Secret)),
            (Some(Native::Nothing), false, true, (Either, Demand::Secret)),
            (Some(Native::Secret), false, false, (Either, Demand::Nothing)),
            (Some(Native::Certificate), false, true, (Either, Demand::Nothing)),
            (Some(Native::Certificate), true, true, (Either, Demand::OwnCa)),
            (Some(Native::Token), true, true, (Password, Demand::Nothing)),
        ] {
            let mut config = Config::default();
            config.tls.port = has_certificates.into();
            assert_eq!(demands(&config, has_passwords, native), expected, "{native:?}");

            // `protected-mode no` opens only Redis ports, and none that would bypass tokens.
            config.is_protected = false;
            let login = if expected.0 == Password { Password } else { Login::Nothing };
            assert_eq!(demands(&config, has_passwords, native), (login, expected.1), "{native:?}");
        }
    }
}
