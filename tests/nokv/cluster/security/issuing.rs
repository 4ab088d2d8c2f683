//! `nokv cluster certs`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use serde_json::Value as Json;

use super::*;
use crate::fixture::NOKV;

impl CertDir {
    pub(super) fn empty() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    /// The environment names a CA file that does not exist, which must not matter.
    fn certs_command(&self, args: &str) -> Command {
        let mut command = Command::new(NOKV);
        command.args(["cluster", "certs", "."]).args(args.split_whitespace());
        command.env("NOKV_CLUSTER_CA", "absent.pem").current_dir(&self.0);
        command
    }

    /// Returns the output of the command, or its error.
    pub(super) fn certs(&self, args: &str) -> Result<String, String> {
        let output = self.certs_command(args).output().expect("nokv runs");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// Returns `NAME:ACTION` for each certificate that the command reports.
    pub(super) fn actions(&self, args: &str) -> String {
        let report: Json =
            serde_json::from_str(&self.certs(&format!("--json {args}")).expect(args)).expect("JSON");
        let action = |entry: &Json| format!("{}:{}", entry["name"], entry["action"]).replace('"', "");
        report["certificates"].as_array().expect("a list").iter().map(action).collect::<Vec<_>>().join(" ")
    }

    fn verify(&self, more: &str) {
        self.openssl(&format!("verify -x509_strict -CAfile ca.pem {more}"));
    }

    pub(super) fn remove(&self, name: &str) {
        fs::remove_file(self.path(name)).expect("a file");
    }
}

#[test]
fn the_certificates_secure_a_cluster_and_satisfy_openssl() {
    let certs = CertDir::empty();
    let said = certs.certs("DB1.example.com,10.0.0.1:20160 [fd00::1]:6380").expect("certificates");
    assert!(
        said.contains("--cluster-ca ./ca.pem --cluster-cert ./node.pem --cluster-key ./node.key"),
        "{said}"
    );
    for name in
        ["hostname db1.example.com", "hostname localhost", "ip 10.0.0.1", "ip fd00::1", "ip 127.0.0.1"]
    {
        certs.verify(&format!("-purpose sslserver -verify_{name} node.pem"));
    }
    certs.verify("-purpose sslclient node.pem client.pem");
    for key in ["ca.key", "node.key", "client.key"] {
        assert_eq!(fs::metadata(certs.path(key)).expect(key).permissions().mode() & 0o777, 0o600);
    }
    let (nodes, _root) = certs.cluster(3);
    set(&client(&nodes[1], certs.files("ca", "client", "")), &["a", "z"], "1").expect("a write");

    // The name of a client does not make it a node.
    certs.certs("--client nokv-store").expect("a certificate");
    let credentials = certs.files("ca", "nokv-store", "");
    let error = Node::start(NodeOptions { credentials, ..certs.options(4) }).err().expect("a refusal");
    assert!(error.to_string().contains("nokv-store.pem"), "{error}");
}

#[test]
fn further_runs_add_and_renew_but_keep_the_ca_and_all_keys() {
    let certs = CertDir::empty();
    assert_eq!(certs.actions("one.test"), "ca:created node:created client:created");
    let fixed = || ["ca.pem", "ca.key", "node.key", "client.key"].map(|name| certs.read(name));
    let (before, node) = (fixed(), certs.read("node.pem"));
    assert_eq!(certs.actions(""), "ca:kept node:kept client:kept");
    assert_eq!(certs.read("node.pem"), node);
    assert_eq!(certs.actions("two.test"), "ca:kept node:renewed client:kept");
    assert_eq!(certs.actions("--client shop --node n2 --valid 2d"), "ca:kept n2:created shop:created");
    let lasts = |days: u32| {
        let check = format!("x509 -in shop.pem -checkend {}", days * 86_400);
        Command::new("openssl")
            .args(check.split(' '))
            .current_dir(&certs.0)
            .output()
            .expect("openssl")
            .status
            .success()
    };
    assert_eq!([lasts(1), lasts(3)], [true, false]);

    certs.authority("other");
    certs.certificate("foreign", "other", "app", 2);
    assert_eq!(certs.actions("--renew"), "ca:kept client:renewed n2:renewed node:renewed shop:renewed");
    assert!(lasts(1800));
    certs.verify("-verify_hostname one.test node.pem");
    certs.verify("-verify_hostname two.test node.pem");
    certs.certs("--renew --client shop --valid 100y").expect("a certificate");
    assert!(!lasts(7400), "it outlasts its CA");
    assert_eq!(fixed(), before);
}

#[test]
fn app_issues_from_a_second_ca_and_renew_includes_it() {
    let certs = CertDir::empty();
    assert_eq!(
        certs.actions("--app shop"),
        "ca:created redis-ca:created node:created client:created shop:created"
    );
    assert_eq!(certs.actions("--app mail"), "ca:kept redis-ca:kept mail:created");
    certs.openssl("verify -x509_strict -purpose sslclient -CAfile redis-ca.pem shop.pem mail.pem");
    assert_eq!(
        certs.actions("--renew"),
        "ca:kept redis-ca:kept client:renewed node:renewed mail:renewed shop:renewed"
    );
    for args in ["--app client", "--client shop", "--app redis-ca", "--client redis-ca"] {
        assert!(certs.certs(args).expect_err(args).contains("not issued by"), "{args}");
    }
}

#[test]
fn an_interrupted_run_is_completed() {
    let certs = CertDir::empty();
    certs.certs("one.test").expect("certificates");
    certs.write(".nokv-certs.tmp", "torn");
    certs.remove("ca.pem");
    certs.remove("client.pem");
    certs.write("node.key", &certs.read("client.key"));
    assert_eq!(certs.actions(""), "ca:created node:rekeyed client:created");
    certs.remove("node.key");
    assert_eq!(certs.actions(""), "ca:kept node:rekeyed client:kept");
    certs.remove("node.key");
    assert!(certs.certs("").expect("a new pair").contains("copy the new ./node.key"));
    certs.verify("-verify_hostname one.test node.pem");
    let (nodes, _root) = certs.cluster(1);
    set(&client(&nodes[0], certs.files("ca", "client", "")), &["a"], "1").expect("a write");
}

#[test]
fn concurrent_runs_agree_on_one_ca() {
    let certs = CertDir::empty();
    let run =
        |name| certs.certs_command(&format!("--client {name}")).stdout(Stdio::null()).spawn().expect("nokv");
    for mut child in ["a", "b", "c", "d"].map(run) {
        assert!(child.wait().expect("it ends").success());
    }
    certs.verify("a.pem b.pem c.pem d.pem");
}

#[test]
fn a_ca_from_openssl_is_used_and_mistakes_are_refused() {
    let certs = CertDir::empty();
    let refused = |args: &str, words: &str| {
        let error = certs.certs(args).expect_err(args);
        assert!(error.contains(words), "{args}: {error}");
    };
    refused("--renew", "there is no CA");
    certs.authority("ca");
    assert_eq!(certs.actions(""), "ca:kept node:created client:created");
    certs.openssl("verify -CAfile ca.pem node.pem client.pem");
    certs.authority("other");
    certs.certificate("foreign", "other", "app", 2);
    for (args, words) in [
        ("--client CA", "name of the certificate authority"),
        ("--client ../a", "up to 64 letters"),
        ("--client node", "this is a node certificate"),
        ("--node client", "this is a client certificate"),
        ("--client foreign --renew", "not issued by the directory's CA"),
        ("--client a one.test", "has no HOST"),
        ("10.0.0.256", "an IP address or a DNS name"),
        ("redis://a", "an IP address or a DNS name"),
        ("0.0.0.0:20160", "wildcard address"),
        ("--valid 3m", "between 1h and 100y"),
    ] {
        refused(args, words);
    }
    let ca = certs.read("ca.pem");
    certs.write("ca.key", &certs.read("other.key"));
    refused("", "does not match ca.key");
    certs.remove("ca.key");
    refused("", "private key is missing");
    assert_eq!(certs.read("ca.pem"), ca);
    certs.remove("ca.pem");
    refused("", "but not their CA");
}
