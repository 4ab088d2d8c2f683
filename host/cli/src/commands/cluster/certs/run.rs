//! Runs `nokv cluster certs`: selects the certificates, and prints them with the flags that use them.

use std::io::{self, Write};
use std::path::Path;

use nokv_net::internal::x509::Certificate;
use nokv_server::certs::{Authority, CA, Directory, Entry, REDIS_CA, REKEYED, Role, revoke};
use serde_json::{Value as Json, json};

use super::CertsArgs;
use crate::args::moment::date;
use crate::session::Session;
use crate::store::{Backend, Failure, Result};

impl<B: Backend> Session<'_, B> {
    pub(crate) fn certs(&mut self, args: &CertsArgs) -> Result<()> {
        if !args.hosts.is_empty() && args.node.is_empty() && !args.client.is_empty() {
            return Err(Failure::new("a client certificate has no HOST", "command line", "add --node NAME"));
        }
        if (args.renew || !args.revoke.is_empty()) && !args.dir.join("ca.pem").exists() {
            let what =
                format!("there is no CA to {} certificates", if args.renew { "renew" } else { "revoke" });
            let next = "pass the directory that has ca.pem and ca.key";
            return Err(Failure::new(what, args.dir.display().to_string(), next));
        }

        let directory = Directory::open(&args.dir)?;
        let (cluster, ca) = Authority::open(&directory, CA, args.valid)?;
        let mut wanted = named(args, ca.action == "created");
        let mut entries = vec![ca];
        let concerns_all = (args.renew && wanted.is_empty()) || !args.revoke.is_empty();
        let mut redis = None;
        if !args.app.is_empty() || (concerns_all && has_redis_ca(&directory)?) {
            let (authority, ca) = Authority::open(&directory, REDIS_CA, args.valid)?;
            entries.push(ca);
            redis = Some(authority);
        }

        let authorities: Vec<&Authority<'_>> = std::iter::once(&cluster).chain(&redis).collect();
        if !args.revoke.is_empty() {
            let changed = revoke(&directory, &authorities, &args.revoke)?;
            return self.report_revoked(&directory, &args.revoke, &changed);
        }

        if wanted.is_empty() {
            wanted = implied(&authorities, args.renew)?;
        }
        for (name, role) in wanted {
            let authority = match &redis {
                Some(redis) if role == Role::App => redis,
                _ => &cluster,
            };
            entries.push(authority.provide(&name, role, &args.hosts, args.valid, args.renew)?);
        }

        if self.json {
            let entries: Vec<Json> = entries.iter().map(|entry| json_of(&directory, entry)).collect();
            return self.answer(&json!({ "certificates": entries }));
        }
        print(self.out, &directory, &entries).map_err(|error| Failure::output(&error))
    }

    fn report_revoked(&mut self, directory: &Directory, targets: &[String], cas: &[&str]) -> Result<()> {
        let files = cas.iter().map(|name| directory.certificate_path(name));
        if self.json {
            let files: Vec<String> = files.map(|path| path.to_string_lossy().into_owned()).collect();
            return self.answer(&json!({ "revoked": targets, "files": files }));
        }
        let targets = targets.join(" ");
        let files = files.map(|path| quoted(&path)).collect::<Vec<_>>().join(" and ");
        writeln!(self.out, "revoked {targets}\n\nThis has no effect until you copy {files} to every server.")
            .map_err(|error| Failure::output(&error))
    }
}

fn defaults() -> [(String, Role); 2] {
    [Role::Node, Role::Client].map(|role| (role.name().to_owned(), role))
}

/// Returns the certificates that the flags name. `--app` alone adds to the defaults of a new directory, or
/// for HOSTs.
fn named(args: &CertsArgs, is_new: bool) -> Vec<(String, Role)> {
    let mut all = Vec::new();
    if !args.app.is_empty()
        && args.node.is_empty()
        && args.client.is_empty()
        && (is_new || !args.hosts.is_empty())
    {
        all.extend(defaults());
    }
    for (names, role) in [(&args.node, Role::Node), (&args.client, Role::Client), (&args.app, Role::App)] {
        all.extend(names.iter().map(|name| (name.clone(), role)));
    }
    all
}

/// Returns the certificates of a run that names none. Revoked ones are left alone.
fn implied(authorities: &[&Authority<'_>], renew: bool) -> Result<Vec<(String, Role)>> {
    let mut all = Vec::new();
    for authority in authorities {
        let mut own = if renew { authority.issued()? } else { Vec::new() };
        if own.is_empty() && authority.name == CA {
            own.extend(defaults());
        }
        for (name, role) in own {
            if !authority.has_revoked_key(&name)? {
                all.push((name, role));
            }
        }
    }
    Ok(all)
}

/// Returns whether the directory has a CA for applications, and not merely a client of that name.
fn has_redis_ca(directory: &Directory) -> Result<bool> {
    Ok(directory.certificates(REDIS_CA)?.is_some_and(|all| all.iter().any(Certificate::is_ca)))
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
    if text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
        text.into_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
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
    let app = first(Role::App);
    let (redis_ca, redis_ca_key) = pair(REDIS_CA);
    writeln!(out)?;
    if let Some((cert, key)) = first(Role::Node) {
        writeln!(out, "Node:          --cluster-ca {ca} --cluster-cert {cert} --cluster-key {key}")?;
        if directory.certificate_path(REDIS_CA).exists() {
            writeln!(
                out,
                "Redis server:  --tls-ca-cert-file {redis_ca} --tls-cert-file {cert} --tls-key-file {key}"
            )?;
        } else {
            writeln!(
                out,
                "Redis server:  run this command with --app NAME, for certificates that do not open the nodes"
            )?;
        }
    }
    if let Some((cert, key)) = first(Role::Client) {
        writeln!(out, "Client:        --cluster-ca {ca} --cluster-cert {cert} --cluster-key {key}")?;
    }
    if let Some((cert, key)) = &app {
        writeln!(out, "redis-cli:     --tls --cacert {ca} --cert {cert} --key {key}")?;
    }

    if app.is_some() {
        writeln!(
            out,
            "\nFor applications, set tls-ca-cert-file of every Redis port to a copy of {redis_ca}."
        )?;
        return writeln!(
            out,
            "Do not copy {ca_key} or {redis_ca_key}: they are needed only to issue certificates."
        );
    }
    if first(Role::Client).is_some() {
        writeln!(
            out,
            "\nWithout tokens, a client certificate administers the cluster. For an application, use --app NAME."
        )?;
    }
    writeln!(out, "\nDo not copy {ca_key} to nodes or clients: it is needed only to issue certificates.")
}
