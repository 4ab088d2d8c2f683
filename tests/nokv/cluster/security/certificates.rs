//! Which TLS connections are accepted, and how certificates are rotated.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::process::Stdio;

use futures_util::stream::empty;
use nokv_net::ConnectError;
use nokv_proto::tonic::Code;
use nokv_proto::v1::store_client::StoreClient;

use super::*;
use crate::fixture::wait_until;

#[test]
fn each_mistake_of_a_client_has_its_own_error() {
    let certs = CertDir::new();
    certs.certificate("expired", "ca", "app", 0);
    certs.authority("other");
    certs.certificate("foreign", "other", "nokv-store", 2);
    let (nodes, _root) = certs.cluster(1);
    let with = |ca, cert| client(&nodes[0], certs.files(ca, cert, ""));
    set(&with("ca", "client"), &["a"], "1").expect("a write");
    wait_until("it expires", || get(&with("ca", "expired"), "a").is_err());
    for (ca, cert, words) in [
        ("", "", "accepts only TLS"),
        ("ca", "", "requires a client certificate"),
        ("other", "client", "node's certificate is signed by an untrusted certificate authority"),
        ("ca", "foreign", "our certificate, which is signed by an untrusted certificate authority"),
        ("ca", "expired", "our certificate, which has expired"),
    ] {
        denied(get(&with(ca, cert), "a"), words);
        denied(set(&with(ca, cert), &["a"], "2"), words);
    }
    assert_eq!(get(&with("ca", "client"), "a").expect("a read"), "1");
    let plain = Node::start(NodeOptions::new(9, certs.path("9"))).expect("a node");
    denied(get(&client(&plain, certs.files("ca", "client", "")), "a"), "does not speak TLS");
}

#[test]
fn a_node_with_wrong_files_does_not_start() {
    let certs = CertDir::new();
    certs.authority("other");
    certs.token("app", &["read"]);
    certs.write("flat.key", &certs.read("node.key").replace('\n', " "));
    let with_key = |name| CredentialFiles { key: Some(certs.path(name)), ..certs.files("ca", "node", "") };
    for (credentials, words) in [
        (certs.files("ca", "client", ""), "lacks the DNS name nokv-store"),
        (certs.files("other", "node", ""), "an untrusted certificate authority"),
        (certs.files("ca", "", ""), "needs a certificate"),
        (certs.files("", "node", ""), "no CA certificate"),
        (certs.files("", "", ""), "tokens need TLS"),
        (certs.files("absent", "node", ""), "absent.pem"),
        (with_key("client.key"), "client.key"),
        (with_key("flat.key"), "flat.key: it is not valid PEM"),
    ] {
        let error =
            Node::start(NodeOptions { credentials, ..certs.options(1) }).err().expect(words).to_string();
        assert!(error.contains(words), "{error}");
    }
    assert!(!certs.path("1").exists());
}

#[test]
fn client_credentials_cannot_authenticate_a_store() {
    let certs = CertDir::new();
    let without_tokens = Node::start(certs.options(1)).expect("a node");
    certs.token("boss", &["admin"]);
    let with_tokens =
        Node::start(NodeOptions { require_client_cert: true, ..certs.options(2) }).expect("a node");
    for (node, cert, token, code) in [
        (&without_tokens, "client", "", Code::PermissionDenied),
        (&with_tokens, "client", "boss", Code::PermissionDenied),
        (&with_tokens, "client", "", Code::Unauthenticated),
        (&with_tokens, "", "boss", Code::Unauthenticated),
    ] {
        over(node, certs.files("ca", cert, token), async |connection| {
            let mut store = StoreClient::new(connection);
            let errors = [store.raft(empty()).await.err(), store.transfer(empty()).await.err()];
            assert_eq!(
                errors.map(|error| error.map(|status| status.code())),
                [Some(code); 2],
                "{cert} {token}"
            );
        });
    }
}

#[test]
fn the_ca_of_a_running_cluster_is_replaced() {
    let certs = CertDir::new();
    let (nodes, root) = certs.cluster(3);
    certs.authority("next");
    certs.certificate("renewed", "next", "app", 2);
    let all_answer = |ca| {
        nodes.iter().all(|node| {
            let client = client(node, certs.files(ca, "renewed", ""));
            client.wait(client.cluster().status(&node.address().to_string())).is_ok()
        })
    };
    let old = client(&nodes[0], certs.files("ca", "client", ""));
    set(&old, &["a", "z"], "1").expect("a write");
    assert!(!all_answer("ca"));

    // The nodes read a key that does not fit their certificate, and keep the old pair.
    certs.write("node.key", &certs.read("client.key"));
    assert!(nodes.iter().all(|node| root.wait(root.cluster().status(&node.address().to_string())).is_ok()));
    certs.certificate("node", "ca", "nokv-store", 2);

    certs.write("ca.pem", &(certs.read("ca.pem") + &certs.read("next.pem")));
    wait_until("both authorities count", || all_answer("ca"));
    certs.certificate("node", "next", "nokv-store", 2);
    wait_until("the nodes show the new certificate", || all_answer("next"));
    set(&old, &["a", "z"], "2").expect("a write");
    certs.write("ca.pem", &certs.read("next.pem"));
    wait_until("the open connection of the old client ends", || get(&old, "a").is_err());
    denied(get(&old, "a"), "an untrusted certificate authority");
    set(&root, &["z"], "3").expect("a write with the files as they are now");

    let join = vec![nodes[0].address().to_string()];
    let fourth = Node::start(NodeOptions { join, ..certs.options(4) }).expect("it joins");
    wait_until("a replica moves", || {
        let _ = root.wait(root.cluster().move_replica(2, 3, 4));
        fourth.snapshots().received_bytes() > 0
    });
    assert_eq!(get(&root, "a").expect("a read"), "2");
}

#[test]
fn silent_connections_are_closed_and_keep_nobody_out() {
    let certs = CertDir::new();
    let (nodes, root) = certs.cluster(1);
    let silent: Vec<_> =
        (0..270).map(|_| TcpStream::connect(nodes[0].address()).expect("a connection")).collect();
    set(&client(&nodes[0], certs.files("ca", "client", "")), &["a"], "1").expect("a write");
    // They run out of time.
    for mut socket in silent {
        socket.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        assert_eq!(socket.read(&mut [0]).expect("it is closed"), 0);
    }
    assert_eq!(get(&root, "a").expect("a read"), "1");
}

#[test]
fn bad_certificates_of_stores_are_refused_in_both_directions() {
    let certs = CertDir::new();
    certs.certificate_of_year("past", 2001);
    certs.certificate_of_year("future", 2201);
    certs.authority("other");
    certs.certificate("foreign", "other", "nokv-store", 2);
    let (nodes, root) = certs.cluster(1);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    // What a store does to reach another one.
    let link = |cert, address: &str| {
        let credentials = Credentials::load(certs.files("ca", cert, "")).expect("credentials");
        runtime.block_on(async {
            let connection = credentials.connect(address, Duration::from_secs(30)).await?;
            StoreClient::new(connection).raft(empty()).await.map_err(ConnectError::from)
        })
    };
    let address = nodes[0].address().to_string();
    link("node", &address).expect("a good one");
    for (cert, words) in [
        ("past", "has expired"),
        ("future", "not valid yet"),
        ("foreign", "an untrusted certificate authority"),
        ("client", "name nokv-store"),
    ] {
        let own = Node::start(NodeOptions { credentials: certs.files("ca", cert, ""), ..certs.options(2) });
        assert!(own.err().expect(cert).to_string().contains(words), "{cert}");
        // No node starts with it, so another server shows it.
        let line =
            format!("s_server -accept 127.0.0.1:0 -naccept 1 -alpn h2 -cert {cert}.pem -key {cert}.key");
        let mut server = Command::new("openssl")
            .args(line.split(' '))
            .current_dir(&certs.0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("openssl");
        let mut lines = BufReader::new(server.stdout.take().expect("its output")).lines();
        let at = lines.find_map(|line| Some(line.ok()?.strip_prefix("ACCEPT ")?.to_owned()));
        let outward = link("node", &at.expect("it listens"));
        let _ = server.kill();
        server.wait().expect("it ends");
        for result in [outward, link(cert, &address)] {
            assert!(
                matches!(&result, Err(ConnectError::Denied(why)) if why.contains(words)),
                "{cert}: {result:?}"
            );
        }
    }
    set(&root, &["a"], "1").expect("a write");
}
