//! Runs `nokv cluster certs`: selects the certificates, and prints them with the flags that use them.

use std::io::{self, Write};
use std::path::Path;

use serde_json::{Value as Json, json};

use super::CertsArgs;
use super::authority::{Authority, CA, Entry, REKEYED, Role};
use super::directory::Directory;
use crate::args::moment::date;
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

impl<B: Backend> Session<'_, B> {
    pub(crate) fn certs(&mut self, args: &CertsArgs) -> Result<()> {
        if !args.hosts.is_empty() && args.node.is_empty() && !args.client.is_empty() {
            return Err(Failure::new("a client certificate has no HOST", "command line", "add --node NAME"));
        }
        if args.renew && !args.dir.join("ca.pem").exists() {
            let next = "pass the directory that has ca.pem and ca.key";
            return Err(Failure::new(
                "there is no CA to renew certificates",
                args.dir.display().to_string(),
                next,
            ));
        }
        let directory = Directory::open(&args.dir)?;
        let (authority, ca) = Authority::open(&directory, args.valid)?;
        let nodes = args.node.iter().map(|name| (name.clone(), Role::Node));
        let mut wanted: Vec<_> =
            nodes.chain(args.client.iter().map(|name| (name.clone(), Role::Client))).collect();
        if wanted.is_empty() && args.renew {
            wanted = authority.issued()?;
        }
        if wanted.is_empty() {
            wanted = [Role::Node, Role::Client].map(|role| (role.name().to_owned(), role)).into();
        }
        let mut entries = vec![ca];
        for (name, role) in wanted {
            entries.push(authority.provide(&name, role, &args.hosts, args.valid, args.renew)?);
        }
        if self.json {
            let entries: Vec<Json> = entries.iter().map(|entry| json_of(&directory, entry)).collect();
            return self.answer(&json!({ "certificates": entries }));
        }
        print(self.out, &directory, &entries).map_err(|error| Failure::output(&error))
    }
}

fn json_of(directory: &Directory, entry: &Entry) -> Json {
    json!({
        "name": entry.name,
        "role": entry.role.name(),
        "action": entry.action,
        "certificate": directory.certificate_path(&entry.name).to_string_lossy(),
        "key": directory.key_path(&entry.name).to_string_lossy(),
        "expires": date(entry.expires * 1000),
        "hosts": entry.hosts,
    })
}

/// Quotes a path for a shell, if it needs that.
fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    match text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
        true => text.into_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

fn print(out: &mut dyn Write, directory: &Directory, entries: &[Entry]) -> io::Result<()> {
    let pair = |name: &str| (quoted(&directory.certificate_path(name)), quoted(&directory.key_path(name)));
    for Entry { name, action, expires, hosts, .. } in entries {
        let hosts = if hosts.is_empty() { String::new() } else { format!(" for {}", hosts.join(" ")) };
        writeln!(out, "{action:7} {}, valid until {}{hosts}", pair(name).0, date(expires * 1000))?;
    }
    for (cert, key) in entries.iter().filter(|entry| entry.action == REKEYED).map(|entry| pair(&entry.name)) {
        writeln!(out, "{cert} does not work with its previous key: copy the new {key} together with it.")?;
    }
    let (ca, ca_key) = pair(CA);
    let first = |role| entries.iter().find(|entry| entry.role == role).map(|entry| pair(&entry.name));
    writeln!(out)?;
    if let Some((cert, key)) = first(Role::Node) {
        writeln!(out, "Node:          --cluster-ca {ca} --cluster-cert {cert} --cluster-key {key}")?;
        writeln!(out, "Redis server:  --tls-ca-cert-file {ca} --tls-cert-file {cert} --tls-key-file {key}")?;
    }
    if let Some((cert, key)) = first(Role::Client) {
        writeln!(out, "Client:        --cluster-ca {ca} --cluster-cert {cert} --cluster-key {key}")?;
        writeln!(out, "redis-cli:     --tls --cacert {ca} --cert {cert} --key {key}")?;
    }
    writeln!(out, "\nDo not copy {ca_key} to nodes or clients: it is needed only to issue certificates.")
}
