//! The settings of users, passwords, TLS and protected commands.

use super::values::{
    access, access_name, number, one_of, optional, optional_path, parse_bool, show_bool, show_path, shown,
    yes_or_no,
};
use super::{Setting, at_start, live, shared};
use crate::config::TlsClients;

pub(super) const SETTINGS: &[Setting] = &[
    shared(
        "acl-pubsub-default",
        "Channels of a new user: `resetchannels` (none) or `allchannels`",
        |c| if c.all_channels { "allchannels" } else { "resetchannels" }.into(),
        |c, v| {
            c.all_channels = one_of(v, &[("allchannels", true), ("resetchannels", false)])?;
            Ok(())
        },
    ),
    at_start(
        "aclfile",
        "File with the users, a `user` line for each; `ACL LOAD` reads it, `ACL SAVE` writes it",
        |c| shown(c.acl_file.as_deref()),
        |c, v| {
            c.acl_file = optional(v);
            Ok(())
        },
    ),
    live(
        "acllog-max-len",
        "Entries that ACL LOG keeps",
        |c| c.acl_log_kept.to_string(),
        |c, v| {
            c.acl_log_kept = number(v, 0, 1 << 20)? as usize;
            Ok(())
        },
    ),
    at_start(
        "enable-debug-command",
        "Who may use DEBUG: `no` (nobody), `local` (this machine) or `yes` (everybody)",
        |c| access_name(c.debug).into(),
        |c, v| {
            c.debug = access(v)?;
            Ok(())
        },
    ),
    at_start(
        "enable-protected-configs",
        "Who may change `dbfilename` with CONFIG SET: `no`, `local` or `yes`",
        |c| access_name(c.protected_settings).into(),
        |c, v| {
            c.protected_settings = access(v)?;
            Ok(())
        },
    ),
    at_start(
        "protected-mode",
        "`no` admits other machines without password or TLS",
        |c| yes_or_no(c.is_protected),
        |c, v| {
            c.is_protected = parse_bool(v)?;
            Ok(())
        },
    ),
    shared(
        "requirepass",
        "Password of the default user",
        |c| c.password.clone().unwrap_or_default(),
        |c, v| {
            c.password = (!v.is_empty()).then(|| v.to_owned());
            Ok(())
        },
    ),
    at_start(
        "tls-auth-clients",
        "Whether clients of `tls-port` need a certificate: `yes`, `no` or `optional`",
        |c| match c.tls.clients {
            TlsClients::Yes => "yes".into(),
            TlsClients::Optional => "optional".into(),
            TlsClients::No => "no".into(),
        },
        |c, v| {
            c.tls.clients = one_of(
                v,
                &[("no", TlsClients::No), ("yes", TlsClients::Yes), ("optional", TlsClients::Optional)],
            )?;
            Ok(())
        },
    ),
    at_start(
        "tls-ca-cert-file",
        "Certificates of the authorities that sign the certificates of clients and masters, PEM",
        |c| shown(c.tls.ca_cert.as_deref()),
        |c, v| {
            c.tls.ca_cert = optional(v);
            Ok(())
        },
    ),
    at_start(
        "tls-cert-file",
        "Certificate chain of the server, PEM",
        |c| shown(c.tls.cert.as_deref()),
        |c, v| {
            c.tls.cert = optional(v);
            Ok(())
        },
    ),
    field!(
        at_start,
        "tls-client-cert-file",
        "Certificate chain for outgoing connections, if not that of the server",
        tls.client_cert,
        optional_path,
        show_path
    ),
    field!(
        at_start,
        "tls-client-key-file",
        "Private key of `tls-client-cert-file`",
        tls.client_key,
        optional_path,
        show_path
    ),
    field!(live, "tls-cluster", "Whether MIGRATE uses TLS", tls.for_cluster, parse_bool, show_bool),
    field!(
        live,
        "tls-replication",
        "Whether the link to a master and MIGRATE use TLS",
        tls.for_replication,
        parse_bool,
        show_bool
    ),
    at_start(
        "tls-key-file",
        "Private key of the server, PEM",
        |c| shown(c.tls.key.as_deref()),
        |c, v| {
            c.tls.key = optional(v);
            Ok(())
        },
    ),
    at_start(
        "tls-port",
        "Port for TLS; 0: none",
        |c| c.tls.port.to_string(),
        |c, v| {
            c.tls.port = number(v, 0, 65_535)? as u16;
            Ok(())
        },
    ),
];
