//! TLS of the Redis gateway inside a node, and reloading the certificate of a Redis server.

use std::io::Write;
use std::process::{Command, Stdio};

use super::CertDir;
use crate::fixture::until;
use crate::serving::{Server, free, run};

/// Sends Redis commands over TLS, and returns the replies with the description of the session.
pub(super) fn talk(certs: &CertDir, address: &str, flags: &str, commands: &str) -> String {
    let mut client = Command::new("openssl");
    client
        .args(["s_client", "-ign_eof", "-CAfile", "ca.pem", "-connect", address])
        .args(flags.split_whitespace());
    client.current_dir(&certs.0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut client = client.spawn().expect("openssl runs");
    // The server may have refused the handshake already.
    let _ = write!(client.stdin.take().expect("its input"), "{commands}\r\nQUIT\r\n");
    String::from_utf8_lossy(&client.wait_with_output().expect("its output").stdout).replace(" = ", "=")
}

#[test]
fn a_nodes_gateway_uses_its_certificate_and_does_not_bypass_tokens() {
    let certs = CertDir::new();
    let (dir, gateway) = (certs.0.path(), free("127.0.71.4"));
    let identity = "--cluster-ca ca.pem --cluster-cert node.pem --cluster-key node.key";
    let serve =
        format!("serve --workdir n --store-id 1 --addr 127.0.71.4:0 --redis-addr {gateway} --redis-tls");
    assert!(run(dir, "", &serve).expect_err("no certificate").contains("the node has no certificate"));
    certs.token("app", &["read"]);
    let serve = format!("{serve} {identity} --tokens tokens");
    certs.write("open.toml", "[redis]\nprotected-mode = false\n");
    for more in ["", " --insecure", " --config open.toml"] {
        let refused = run(dir, "", &format!("{serve}{more}")).expect_err("no password");
        assert!(refused.contains("without a password"), "{more}: {refused}");
    }
    certs.write("password", "secret\n");
    let mut node = Server::start(dir, &format!("{serve} --redis-password-file password --network-threads 2"));
    run(dir, &node.address(), &format!("cluster init {identity}")).expect("a cluster");
    let commands = "AUTH secret\r\nINCRBY a 4711";
    let said = talk(&certs, &gateway, "-cert client.pem -key client.key", commands);
    assert!(said.contains("subject=CN=node") && said.contains(":4711\r\n"), "{said}");
    let said = talk(&certs, &gateway, "", commands);
    assert!(!said.contains("+OK"), "{said}");
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn insecure_does_not_open_the_gateway_of_a_node_with_tls() {
    let certs = CertDir::new();
    let serve = "serve --workdir n --addr 127.0.71.6:0 --redis-addr 0.0.0.0:0 --insecure \
                 --cluster-ca ca.pem --cluster-cert node.pem --cluster-key node.key";
    let refused = run(certs.0.path(), "", serve).expect_err("no password");
    assert!(refused.contains("there is no password") && refused.contains("protected-mode"), "{refused}");
}

#[test]
fn a_redis_server_reloads_its_certificate_and_keeps_the_last_valid_one() {
    let certs = CertDir::new();
    let address = free("127.0.71.5");
    let (host, port) = address.split_once(':').expect("a port");
    // The file of the CA is not used, so its absence must not stop the reloading.
    let tls =
        "--tls-cert-file node.pem --tls-key-file node.key --tls-auth-clients no --tls-ca-cert-file absent";
    let line = format!(
        "redis --workdir db --addr {host}:0 --tls-port {port} {tls} --logfile log --loglevel verbose"
    );
    let mut server = Server::start(certs.0.path(), &line);
    server.address();
    let shows = |name: &str| {
        let said = talk(&certs, &address, "", "PING");
        assert!(said.contains(&format!("subject=CN={name}")) && said.contains("+PONG"), "{said}");
    };
    shows("node");
    certs.write("node.pem", &certs.read("client.pem"));
    server.signal("HUP");
    until("an error in the log", || certs.read("log").contains("cannot reload").then_some(()));
    shows("node");
    certs.write("node.key", &certs.read("client.key"));
    until("a reload without a signal", || certs.read("log").contains("reloaded changed").then_some(()));
    shows("client");
    assert_eq!(server.stop(), Some(0));
}
