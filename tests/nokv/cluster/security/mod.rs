//! TLS and tokens. Most certificates come from the program `openssl`, which also makes unusual and invalid
//! ones.

use std::fmt::Debug;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nokv::cluster::{Client, ClusterError, ClusterOptions, CredentialFiles, Credentials, Node, NodeOptions};
use nokv_client::{Bytes, put};
use nokv_net::Connection;
use tempfile::TempDir;

use crate::fixture::{addresses_of, init, start_nodes, with_network};

mod api;
mod applications;
mod certificates;
mod closed;
mod commands;
mod formats;
mod gateway;
mod health;
mod issuing;
mod restricted_gateway;
mod revocation;
mod rights;

/// A directory with the authority `ca`, and its certificates `node` and `client`.
struct CertDir(TempDir);

impl CertDir {
    fn new() -> Self {
        let certs = Self(tempfile::tempdir().expect("a directory"));
        certs.authority("ca");
        certs.certificate("node", "ca", "nokv-store", 2);
        certs.certificate("client", "ca", "localhost,IP:127.0.0.1", 2);
        certs
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path("new"), text).expect("a file");
        std::fs::rename(self.path("new"), self.path(name)).expect("a file");
    }

    fn openssl(&self, line: &str) {
        let output = Command::new("openssl").args(line.split(' ')).current_dir(&self.0).output();
        let output = output.expect("these tests need the program openssl");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    fn request(&self, name: &str, more: &str) {
        self.openssl(&format!("req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {name}.key {more}"));
    }

    fn authority(&self, name: &str) {
        self.request(name, &format!("-x509 -out {name}.pem"));
    }

    fn certificate(&self, name: &str, ca: &str, names: &str, days: u32) {
        self.request(name, "-out csr");
        self.write("ext", &format!("subjectAltName=DNS:{names}"));
        self.openssl(&format!("x509 -req -in csr -extfile ext -CA {ca}.pem -CAkey {ca}.key -CAcreateserial -days {days} -out {name}.pem"));
    }

    /// A store's certificate of the authority `ca` that is valid in one year only.
    fn certificate_of_year(&self, name: &str, year: u32) {
        self.request(name, "-out csr");
        self.write("ext", "subjectAltName=DNS:nokv-store");
        self.write("index", "");
        self.write("cnf", "[own]\ndatabase=index\nserial=ca.srl\npolicy=any\n[any]\ncommonName=supplied\n");
        let signer = "-config cnf -name own -cert ca.pem -keyfile ca.key -md sha256 -outdir .";
        let dates = format!("-startdate {year}0101000000Z -enddate {year}1231000000Z");
        self.openssl(&format!("ca -batch -notext {signer} {dates} -in csr -extfile ext -out {name}.pem"));
    }

    /// The files of these names; an empty name is none.
    fn files(&self, ca: &str, cert: &str, token: &str) -> CredentialFiles {
        let file = |name: &str, ending| (!name.is_empty()).then(|| self.path(&format!("{name}.{ending}")));
        CredentialFiles {
            ca: file(ca, "pem"),
            cert: file(cert, "pem"),
            key: file(cert, "key"),
            token: file(token, "token"),
        }
    }

    /// Adds a token to the list, and gives the files of its client.
    fn token(&self, name: &str, rights: &[&str]) -> CredentialFiles {
        let token = nokv::cluster::tokens::make(name, rights).expect("a token");
        self.write("tokens", &format!("{}{}\n", self.read("tokens"), token.line));
        self.write(&format!("{name}.token"), &token.secret);
        self.files("ca", "", name)
    }

    /// A node with TLS, and with tokens if there are any.
    fn options(&self, id: u64) -> NodeOptions {
        NodeOptions {
            credentials: self.files("ca", "node", ""),
            tokens: Some(self.path("tokens")).filter(|path| path.exists()),
            ..NodeOptions::new(id, self.path(&id.to_string()))
        }
    }

    /// A cluster whose keys are cut at `m`, and a client with the rights of a store. All nodes but the second
    /// have network threads.
    fn cluster(&self, count: u64) -> (Vec<Node>, Client) {
        let nodes = start_nodes(count, |id| (self.options(id), with_network(if id == 2 { 0 } else { 2 })));
        let root = client(&nodes[0], self.files("ca", "node", ""));
        init(&root, &addresses_of(&nodes), vec![key("m")]);
        (nodes, root)
    }
}

fn key(text: &str) -> Bytes {
    format!("\x01{text}").into()
}

/// Its deadline is so far away that a test would not end if denials were repeated until then.
fn client(node: &Node, files: CredentialFiles) -> Client {
    let options = ClusterOptions { deadline_ms: 600_000, try_ms: 10_000, ..ClusterOptions::default() };
    let credentials = Credentials::load(files).expect("credentials");
    Client::with_credentials(&[node.address().to_string()], options, credentials).expect("a client")
}

fn set(client: &Client, keys: &[&str], value: &'static str) -> Result<u64, ClusterError> {
    client.wait(client.cluster().write(keys.iter().map(|text| put(key(text), value)).collect()))
}

/// The value; empty if there is none.
fn get(client: &Client, text: &str) -> Result<Bytes, ClusterError> {
    client.wait(client.cluster().get(key(text))).map(|value| value.unwrap_or_default().value)
}

#[track_caller]
fn denied<T: Debug>(result: Result<T, ClusterError>, words: &str) {
    assert!(
        matches!(&result, Err(ClusterError::Denied { why, .. }) if why.contains(words)),
        "{words}: {result:?}"
    );
}

/// Runs generated clients on a connection.
fn over(node: &Node, files: CredentialFiles, work: impl AsyncFnOnce(Connection)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (credentials, address) = (Credentials::load(files).expect("credentials"), node.address().to_string());
    runtime.block_on(async {
        work(credentials.connect(&address, Duration::from_secs(30)).await.expect("a connection")).await;
    });
}
