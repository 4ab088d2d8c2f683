//! The typed flags that set Redis settings.

use std::net::Ipv6Addr;
use std::path::Path;
use std::rc::Rc;

use nokv_redis::Config;

use super::toml_file::read_text;
use super::{Assignment, Layer, Source, Sources, Value};
use crate::{Error, Result};

/// Stores the value of a flag.
type Assign = dyn Fn(&mut Config) -> Result<()>;

#[derive(Clone)]
pub(super) struct RedisFlag(pub(super) Rc<Assign>);

impl std::fmt::Debug for RedisFlag {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RedisFlag")
    }
}

impl Sources {
    /// Adds `flag`, if it has a value. It overrides `setting`, and `field` is where its value goes.
    pub fn add_flag<T: Clone + 'static>(
        &mut self,
        flag: &str,
        setting: &str,
        value: Option<T>,
        field: fn(&mut Config) -> &mut T,
    ) {
        let Some(value) = value else { return };
        self.push_flag(flag, setting, move |config| {
            field(config).clone_from(&value);
            Ok(())
        });
    }

    /// Adds the flag with the long name `flag`, which takes `HOST:PORT`, if it has a value.
    pub fn add_address_flag(&mut self, flag: &'static str, addr: Option<String>) {
        let Some(addr) = addr else { return };
        self.push_flag(&format!("--{flag}"), "port", move |config| {
            set_address(config, &addr).map_err(|error| error.about_flag(flag))
        });
    }

    fn push_flag(&mut self, flag: &str, setting: &str, assign: impl Fn(&mut Config) -> Result<()> + 'static) {
        let value = Value::Flag(RedisFlag(Rc::new(assign)));
        let assignment = Assignment { name: setting.to_owned(), value, place: flag.to_owned() };
        self.layers.push(Layer { source: Source::Flags, conf: None, assignments: vec![assignment] });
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
    let wrong = |what: String| {
        Error::new(what, path.display().to_string(), "check --redis-password-file")
            .about_flag("redis-password-file")
    };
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
