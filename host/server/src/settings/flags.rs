//! The typed flags that set Redis settings.

use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use nokv_redis::{Config, SyncPolicy, TlsClients};

use super::toml_file::read_text;
use super::{Assignment, Sources, Value};
use crate::{Error, Result};

#[derive(Debug, Clone)]
pub enum RedisFlag {
    Port(u16),
    /// `HOST:PORT`.
    Address(String),
    Sync(SyncPolicy),
    Insecure,
    Password(String),
    TlsPort(u16),
    TlsCert(PathBuf),
    TlsKey(PathBuf),
    TlsCaCert(PathBuf),
    TlsClients(TlsClients),
}

impl RedisFlag {
    /// The setting that it overrides.
    const fn setting(&self) -> &'static str {
        match self {
            Self::Port(_) | Self::Address(_) => "port",
            Self::Sync(_) => "appendfsync",
            Self::Insecure => "protected-mode",
            Self::Password(_) => "requirepass",
            Self::TlsPort(_) => "tls-port",
            Self::TlsCert(_) => "tls-cert-file",
            Self::TlsKey(_) => "tls-key-file",
            Self::TlsCaCert(_) => "tls-ca-cert-file",
            Self::TlsClients(_) => "tls-auth-clients",
        }
    }

    pub(super) fn apply(&self, config: &mut Config) -> Result<()> {
        match self.clone() {
            Self::Port(port) => config.port = port,
            Self::Address(addr) => set_address(config, &addr)?,
            Self::Sync(policy) => config.sync = policy,
            Self::Insecure => config.is_protected = false,
            Self::Password(password) => config.password = Some(password),
            Self::TlsPort(port) => config.tls.port = port,
            Self::TlsCert(file) => config.tls.cert = Some(file),
            Self::TlsKey(file) => config.tls.key = Some(file),
            Self::TlsCaCert(file) => config.tls.ca_cert = Some(file),
            Self::TlsClients(clients) => config.tls.clients = clients,
        }
        Ok(())
    }
}

impl Sources {
    /// Adds a flag that was typed as `name`.
    pub fn add_flag(&mut self, name: &str, flag: RedisFlag) {
        let setting = flag.setting().to_owned();
        self.push_flag(Assignment { name: setting, value: Value::Flag(flag), place: name.to_owned() });
    }
}

/// Sets the bind address and port from `HOST:PORT`.
pub fn set_address(config: &mut Config, addr: &str) -> Result<()> {
    let wrong =
        |what: &str| Error::new(what, format!("address {addr}"), "use HOST:PORT, such as 127.0.0.1:6380");
    let missing = if addr.parse::<u16>().is_ok() { "the host is missing" } else { "the port is missing" };
    let (host, port) = addr.rsplit_once(':').ok_or_else(|| wrong(missing))?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    config.bind = vec![if host.is_empty() { "0.0.0.0" } else { host }.to_owned()];
    if host.parse() == Ok(Ipv6Addr::UNSPECIFIED) {
        // As for every flag that takes an address, `[::]` is dual-stack. The setting `bind ::` is IPv6 only.
        config.bind.push("-0.0.0.0".to_owned());
    }
    config.port = port.parse().map_err(|_| wrong("the port is not a number up to 65535"))?;
    config.takes_free_port = true;
    Ok(())
}

/// Reads the file of `--redis-password-file`.
pub fn read_password(path: &Path) -> Result<String> {
    let wrong = |what: String| Error::new(what, path.display().to_string(), "check --redis-password-file");
    let text = read_text(path).map_err(wrong)?;
    match text.trim_end_matches(['\r', '\n']) {
        line if line.is_empty() || line.contains('\n') => {
            Err(wrong("the file must have one line".to_owned()))
        }
        line => Ok(line.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ipv6_wildcard_of_addr_is_dual_stack() {
        for (addr, bind) in [("[::]:1", ":: -0.0.0.0"), ("[::1]:1", "::1"), (":1", "0.0.0.0")] {
            let mut config = Config::default();
            assert!(set_address(&mut config, addr).is_ok(), "{addr}");
            assert_eq!(config.bind.join(" "), bind);
        }
    }
}
