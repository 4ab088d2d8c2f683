//! Revocation lists, on the Redis port and on the native port.
//!
//! A process keeps every revocation that it has read, so only child processes load valid lists here.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use nokv_net::pem::{PemFile, ca_certificates};

use super::gateway::talk;
use super::*;
use crate::fixture::wait_until;
use crate::serving::{Server, free, run};

/// Returns a free address, and the command of a Redis server there that trusts the CA file `ca`.
fn redis_command(host: &str, ca: &str) -> (String, String) {
    let address = free(host);
    let (_, port) = address.split_once(':').expect("a port");
    let tls =
        format!("--tls-port {port} --tls-cert-file node.pem --tls-key-file node.key --tls-ca-cert-file {ca}");
    (address, format!("redis --workdir db --addr {host}:0 {tls} --logfile log"))
}

fn start(certs: &CertDir, line: &str) -> Server {
    let mut server = Server::start(certs.0.path(), line);
    server.address();
    server
}

fn is_admitted(certs: &CertDir, address: &str, cert: &str, key: &str) -> bool {
    talk(certs, address, &format!("-cert {cert} -key {key}"), "PING").contains("+PONG")
}

/// Subscribes with the certificate `name`, calls `revoke`, and waits until the server closes the idle
/// connection.
fn subscribe_until_closed(certs: &CertDir, address: &str, name: &str, revoke: impl FnOnce()) {
    let line = format!("s_client -quiet -connect {address} -cert {name}.pem -key {name}.key");
    let mut command = Command::new("openssl");
    command.args(line.split(' ')).current_dir(&certs.0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut client = command.spawn().expect("openssl runs");
    client.stdin.as_mut().expect("its input").write_all(b"SUBSCRIBE news\r\n").expect("a command");
    let mut replies = BufReader::new(client.stdout.take().expect("its output")).lines();
    assert!(replies.any(|line| line.expect("a line") == ":1"));
    revoke();
    wait_until("the connection ends", || client.try_wait().expect("a status").is_some());
    client.wait().expect("it has ended");
}

/// Returns a list of version 1 from the CA `ca` that revokes the certificate `name`.
fn openssl_list(certs: &CertDir, ca: &str, name: &str) -> String {
    certs.write("index", "");
    certs.write("cnf", "[own]\ndatabase=index\n");
    let signer = format!("ca -config cnf -name own -cert {ca}.pem -keyfile {ca}.key -md sha256");
    certs.openssl(&format!("{signer} -revoke {name}.pem"));
    certs.openssl(&format!("{signer} -gencrl -crldays 1 -out list"));
    certs.read("list")
}

#[test]
fn revoking_an_application_closes_its_connection_and_refuses_its_former_certificate() {
    let certs = CertDir::empty();
    certs.certs("--app shop --app mail").expect("certificates");
    certs.write("former", &certs.read("shop.pem"));
    certs.certs("--renew").expect("certificates");
    let (address, line) = redis_command("127.0.74.4", "redis-ca.pem");
    let admitted = || {
        [("shop.pem", "shop.key"), ("former", "shop.key"), ("mail.pem", "mail.key")]
            .map(|(cert, key)| is_admitted(&certs, &address, cert, key))
    };
    let server = start(&certs, &line);
    assert_eq!(admitted(), [true; 3]);
    let without_list = certs.read("redis-ca.pem");
    subscribe_until_closed(&certs, &address, "shop", || {
        certs.certs("--revoke shop").expect("a list");
    });
    assert_eq!(admitted(), [false, false, true]);
    certs.openssl("verify -crl_check -CAfile redis-ca.pem mail.pem");

    let with_list = certs.read("redis-ca.pem");
    for (text, words) in [(&with_list[..100], "cannot reload"), (&without_list[..], "lacks revocations")] {
        certs.write("redis-ca.pem", text);
        wait_until(words, || certs.read("log").contains(words));
        assert_eq!(admitted(), [false, false, true], "{words}");
    }
    certs.write("redis-ca.pem", &with_list);
    assert_eq!(server.stop(), Some(0));
    certs.certs("--revoke ./mail.pem").expect("a list");
    assert_eq!(certs.read("redis-ca.pem").matches("BEGIN X509 CRL").count(), 1);
    let _server = start(&certs, &line);
    assert_eq!(admitted(), [false; 3]);
}

#[test]
fn a_list_from_openssl_applies_although_the_servers_own_key_is_invalid() {
    let certs = CertDir::new();
    certs.certificate("other", "ca", "localhost", 2);
    let (address, line) = redis_command("127.0.74.5", "ca.pem");
    let _server = start(&certs, &line);
    certs.write("node.key", "");
    let list = openssl_list(&certs, "ca", "client");
    subscribe_until_closed(&certs, &address, "client", || {
        certs.write("ca.pem", &format!("{list}{}", certs.read("ca.pem")));
    });
    assert!(!is_admitted(&certs, &address, "client.pem", "client.key"));
    assert!(is_admitted(&certs, &address, "other.pem", "other.key"));
}

#[test]
fn revoking_closes_and_refuses_native_connections() {
    let certs = CertDir::empty();
    certs.certs("--node node --client client --client leaver").expect("certificates");
    certs.write("served.pem", &certs.read("ca.pem"));
    certs.write("plain.pem", &certs.read("ca.pem"));
    let identity = "--cluster-ca served.pem --cluster-cert node.pem --cluster-key node.key";
    let mut node = Server::start(
        certs.0.path(),
        &format!("serve --workdir n --store-id 1 --addr 127.0.74.6:0 {identity}"),
    );
    let address = node.address();
    let admin = |line: &str| {
        let identity = "--cluster-ca ca.pem --cluster-cert client.pem --cluster-key client.key";
        run(certs.0.path(), &address, &format!("{line} {identity}"))
    };
    admin("cluster init").expect("a cluster");
    let credentials = Credentials::load(certs.files("plain", "leaver", "")).expect("credentials");
    let options = ClusterOptions { deadline_ms: 60_000, ..ClusterOptions::default() };
    let leaver =
        Client::with_credentials(std::slice::from_ref(&address), options, credentials).expect("a client");
    set(&leaver, &["a"], "1").expect("a write");

    certs.certs("--revoke leaver").expect("a list");
    certs.write("served.pem", &certs.read("ca.pem"));
    wait_until("the open connection ends", || get(&leaver, "a").is_err());
    denied(get(&leaver, "a"), "our certificate, which is revoked");
    assert_eq!(admin("get a").as_deref(), Ok("1\n"));

    // Only the administrator has this list.
    certs.certs("--revoke node").expect("a list");
    let error = admin("get a").expect_err("a revoked node");
    assert!(error.contains("the node's certificate is revoked"), "{error}");
}

#[test]
fn a_truncated_damaged_or_foreign_list_is_an_error() {
    let certs = CertDir::new();
    let refuse = |text: &str| {
        certs.write("broken.pem", text);
        ca_certificates(PemFile("CA", &certs.path("broken.pem"))).expect_err(text).to_string()
    };
    let (ca, list) = (certs.read("ca.pem"), openssl_list(&certs, "ca", "client"));
    for length in "-----".len()..list.trim_end().len() {
        refuse(&format!("{ca}{}", &list[..length]));
    }
    certs.authority("other");
    certs.certificate("foreign", "other", "app", 2);
    // One character of the signed part.
    let mut altered = list.clone();
    altered.replace_range(120..121, if &list[120..121] == "A" { "B" } else { "A" });
    for wrong in [altered, list.replace("BEGIN X509", "BEGIN X508"), openssl_list(&certs, "other", "foreign")]
    {
        let error = refuse(&format!("{wrong}{ca}"));
        assert!(error.contains("a revocation list in it"), "{error}");
    }

    certs.certs("--revoke client").expect("a list");
    let whole = certs.read("ca.pem");
    for length in 0..whole.trim_end().len() {
        refuse(&whole[..length]);
    }
}

#[test]
fn a_revoked_key_gets_no_new_certificate() {
    let certs = CertDir::empty();
    assert!(certs.certs("--revoke shop").expect_err("no CA").contains("there is no CA"));
    certs.certs("--app shop").expect("certificates");
    for args in ["--revoke shop --revoke nobody", "--revoke ca"] {
        assert!(certs.certs(args).expect_err(args).contains("there is no such"), "{args}");
    }
    assert!(!certs.read("redis-ca.pem").contains("CRL"));
    certs.certs("--revoke shop").expect("a list");
    assert_eq!(certs.actions("--renew"), "ca:kept redis-ca:kept client:renewed node:renewed");
    certs.remove("shop.pem");
    assert!(certs.certs("--app shop").expect_err("the old key").contains("this key is revoked"));
    certs.remove("shop.key");
    assert_eq!(certs.actions("--app shop"), "ca:kept redis-ca:kept shop:created");
    certs.openssl("verify -crl_check -CAfile redis-ca.pem shop.pem");
}
