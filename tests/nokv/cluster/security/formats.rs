//! Certificates and keys as people make them, for the Redis server and for the cluster. Each is accepted, or
//! refused with the reason and a command.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use nokv_testkit::process::TestProcess;

use super::*;
use crate::fixture::{NOKV, wait_until};

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";
const STORE: &str = "subjectAltName=DNS:nokv-store";
const ADVICE: &str = "`nokv cluster certs DIR";

impl CertDir {
    /// Issues `name` with a new key of type `key`. Without extensions, OpenSSL 3.0 makes X.509 version 1.
    fn issue(&self, name: &str, key: &str, ca: &str, extensions: &str, flags: &str) {
        self.openssl(&format!("req -newkey {key} -nodes -subj /CN={name} -keyout {name}.key -out csr"));
        self.write("ext", extensions);
        let file = if extensions.is_empty() { "" } else { "-extfile ext" };
        let line =
            format!("x509 -req -in csr -CA {ca}.pem -CAkey {ca}.key -days 2 -out {name}.pem {file} {flags}");
        self.openssl(line.split_whitespace().collect::<Vec<_>>().join(" ").as_str());
    }

    /// Issues `name` as version 1, which newer releases of OpenSSL make only with `req -x509v1`.
    fn version_1(&self, name: &str, key: &str, ca: &str, flags: &str) {
        let help = Command::new("openssl").args(["req", "-help"]).output().expect("openssl");
        if !String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains("-x509v1") {
            return self.issue(name, key, ca, "", flags);
        }
        let signer = format!("-config /dev/null -x509v1 -CA {ca}.pem -CAkey {ca}.key -days 2 {flags}");
        let line =
            format!("req -newkey {key} -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem {signer}");
        self.openssl(line.trim_end());
    }

    fn pair(&self, name: &str, certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) {
        fs::write(self.path(&format!("{name}.pem")), certificate).expect("a file");
        fs::write(self.path(&format!("{name}.key")), key).expect("a file");
    }

    fn join(&self, names: &[&str]) -> String {
        names.iter().map(|name| self.read(name)).collect()
    }
}

/// A Redis server that requires client certificates. It is killed when it is dropped.
struct Redis<'a> {
    certs: &'a CertDir,
    _process: TestProcess,
    port: u16,
}

impl<'a> Redis<'a> {
    /// Returns the server, or what it printed before it exited.
    fn start(certs: &'a CertDir, name: &str, ca: &str) -> Result<Self, String> {
        let port = nokv_testkit::reserve_address().port();
        let files =
            format!("--tls-cert-file {name}.pem --tls-key-file {name}.key --tls-ca-cert-file {ca}.pem");
        let mut command = Command::new(NOKV);
        command
            .args(format!("redis --workdir db --addr 127.0.0.1:0 --tls-port {port} {files}").split(' '))
            .current_dir(&certs.0);
        let mut process = TestProcess::spawn_with_log(&mut command, certs.path("log"));
        let mut has_ended = false;
        wait_until("it listens or exits", || {
            has_ended = process.try_wait().is_some();
            has_ended || process.log().contains("redis-cli")
        });
        if has_ended { Err(process.log()) } else { Ok(Self { certs, _process: process, port }) }
    }

    /// Returns whether OpenSSL's client gets an answer. It verifies the server, and permits itself weak
    /// certificates.
    fn answers(&self, name: &str, ca: &str, flags: &str) -> bool {
        let line = format!(
            "s_client -quiet -connect 127.0.0.1:{} -verify_return_error -CAfile {ca}.pem -cipher DEFAULT@SECLEVEL=0 \
             -cert {name}.pem -key {name}.key {flags}",
            self.port
        );
        let mut client = Command::new("openssl")
            .args(line.split_whitespace())
            .current_dir(&self.certs.0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("openssl");
        // The write fails if the client has already been refused.
        let _ = client.stdin.take().expect("its input").write_all(b"PING\r\nQUIT\r\n");
        client.wait_with_output().expect("it ends").stdout.starts_with(b"+PONG")
    }
}

/// Starts a node, and sends it a request with the certificate `name` of a client.
fn serves(certs: &CertDir, ca: &str, node: &str, name: &str) -> Result<(), String> {
    let options = NodeOptions { credentials: certs.files(ca, node, ""), ..certs.options(1) };
    let node = Node::start(options).map_err(|error| error.to_string())?;
    let client = client(&node, certs.files(ca, name, ""));
    client
        .wait(client.cluster().status(&node.address().to_string()))
        .map(drop)
        .map_err(|error| error.to_string())
}

#[test]
fn usual_keys_encodings_and_chains_are_accepted() {
    let certs = CertDir::new();
    let (cert, key) = (certs.read("node.pem"), certs.read("node.key"));
    let wide = |text: &str| -> Vec<u8> {
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    let edited = |text: &str| format!("\u{feff}{}", text.replace('\n', " \r\n    "));
    certs.pair("edited", edited(&cert), edited(&key));
    certs.pair("wide", wide(&cert), wide(&key));
    let both = format!("Bag Attributes\n  name: x\n{}{}the end", key.trim_end(), cert);
    certs.pair("both", &both, &both);
    certs.openssl("x509 -in node.pem -outform DER -out der.pem");
    certs.openssl("pkey -in node.key -outform DER -out der.key");
    certs.openssl("ecparam -name prime256v1 -out parameters");
    certs.openssl("ec -in node.key -out plain");
    certs.pair("sec1", &cert, certs.join(&["parameters", "plain"]));
    certs.issue("p384", "ec -pkeyopt ec_paramgen_curve:P-384", "ca", STORE, "-sha384");
    certs.issue("ed25519", "ed25519", "ca", STORE, "");
    certs.issue("marked", P256, "ca", &format!("{STORE}\nbasicConstraints=critical,CA:TRUE"), "");
    certs.issue("upper", "rsa:2048", "ca", &format!("{STORE}\nbasicConstraints=CA:TRUE"), "");
    certs.openssl("rsa -in upper.key -traditional -out plain");
    certs.pair("pkcs1", certs.read("upper.pem"), certs.read("plain"));
    certs.issue(
        "lower",
        P256,
        "upper",
        "basicConstraints=CA:TRUE",
        "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:32",
    );
    certs.issue("leaf", P256, "lower", STORE, "");
    certs.pair(
        "chain",
        certs.join(&["upper.pem", "ca.pem", "leaf.pem", "lower.pem"]),
        certs.read("leaf.key"),
    );
    for name in ["edited", "wide", "both", "der", "sec1", "p384", "ed25519", "marked", "pkcs1", "chain"] {
        assert_eq!(serves(&certs, "ca", name, name), Ok(()), "{name}");
        assert!(Redis::start(&certs, name, "ca").expect(name).answers("client", "ca", "-tls1_2"), "{name}");
    }
    certs.openssl("x509 -in ca.pem -outform DER -out binary.pem");
    assert_eq!(serves(&certs, "binary", "node", "client"), Ok(()));
}

#[test]
fn one_self_signed_certificate_serves_for_everything() {
    let certs = CertDir::new();
    certs.request("self", &format!("-x509 -addext {STORE} -out self.pem"));
    assert_eq!(serves(&certs, "self", "self", "self"), Ok(()));
    let redis = Redis::start(&certs, "self", "self").expect("a server");
    assert!(redis.answers("self", "self", ""));

    // The same name with another key is not trusted.
    certs.openssl(&format!(
        "req -x509 -newkey {P256} -nodes -subj /CN=self -addext {STORE} -keyout twin.key -out twin.pem"
    ));
    assert!(!redis.answers("twin", "self", ""));
    for (node, client) in [("twin", "self"), ("self", "twin")] {
        assert!(serves(&certs, "self", node, client).is_err_and(|error| error.contains(ADVICE)), "{node}");
    }
}

#[test]
fn version_1_is_accepted_from_clients_that_a_trusted_ca_signed() {
    let certs = CertDir::new();
    certs.version_1("old", P256, "ca", "");
    certs.version_1("rsa", "rsa:2048", "ca", "");
    assert_eq!(serves(&certs, "ca", "node", "old"), Ok(()));
    assert!(serves(&certs, "ca", "old", "old").is_err_and(|error| error.contains("X.509 version 1")));

    certs.openssl(&format!("req -x509 -newkey {P256} -nodes -subj /CN=ca -keyout twin.key -out twin.pem"));
    certs.version_1("forged", P256, "twin", "");
    certs.version_1("sha1", P256, "ca", "-sha1");
    certs.version_1("nested", P256, "client", "");
    certs.request("limited", "-x509 -addext nameConstraints=permitted;DNS:example.com -out limited.pem");
    certs.version_1("unchecked", P256, "limited", "");
    certs.issue("server", P256, "ca", "basicConstraints=CA:TRUE\nextendedKeyUsage=serverAuth", "");
    certs.issue("issuer", P256, "ca", "basicConstraints=CA:TRUE\nkeyUsage=keyCertSign", "");
    certs.issue("signer", P256, "ca", "basicConstraints=CA:TRUE\nkeyUsage=keyCertSign,digitalSignature", "");
    certs.issue("critical", P256, "ca", "basicConstraints=CA:TRUE\n1.2.3.4=critical,ASN1:NULL", "");
    certs.issue("p521", P521, "ca", STORE, "");
    certs.request("past", "-out csr");
    certs.openssl("x509 -req -in csr -CA ca.pem -CAkey ca.key -days 0 -out past.pem");
    certs.write("trusted.pem", &certs.join(&["ca.pem", "limited.pem"]));
    let redis = Redis::start(&certs, "old", "trusted").expect("a server");
    wait_until("it expires", || !redis.answers("past", "ca", ""));
    for version in ["-tls1_2", "-tls1_3"] {
        for name in ["old", "rsa", "signer"] {
            assert!(redis.answers(name, "ca", version), "{name} {version}");
        }
        for name in ["forged", "sha1", "unchecked", "server", "issuer", "critical", "p521"] {
            assert!(!redis.answers(name, "ca", version), "{name} {version}");
        }
        assert!(!redis.answers("nested", "ca", &format!("{version} -cert_chain client.pem")));
    }
    let reasons = ["has expired", "X.509 version 1", "extended key usage", "such as P-521", ADVICE];
    wait_until("the log has the reasons", || reasons.iter().all(|words| certs.read("log").contains(words)));
}

#[test]
fn unusable_files_are_refused_at_the_start_with_the_reason_and_a_command() {
    let certs = CertDir::new();
    let cert = certs.read("node.pem");
    certs.issue("p521", P521, "ca", STORE, "");
    certs.issue("small", "rsa:1024", "ca", STORE, "");
    certs.issue("pss", "rsa-pss -pkeyopt rsa_keygen_bits:1024", "ca", STORE, "");
    certs.issue("ed448", "ed448", "ca", STORE, "");
    certs.issue("sha1", P256, "ca", STORE, "-sha1");
    certs.issue("usage", P256, "ca", &format!("{STORE}\nextendedKeyUsage=codeSigning"), "");
    certs.certificate_of_year("past", 2001);
    certs.certificate_of_year("future", 2201);
    certs.pair("mismatch", &cert, certs.read("client.key"));
    certs.pair("swapped", certs.read("node.key"), &cert);
    certs.pair("request", certs.read("csr"), certs.read("node.key"));
    certs.pair("cut", &cert[..cert.len() / 2], certs.read("node.key"));
    for (name, tool) in [("locked", "pkey"), ("legacy", "ec")] {
        certs.write(&format!("{name}.pem"), &cert);
        certs.openssl(&format!("{tool} -in node.key -aes128 -passout pass:secret -out {name}.key"));
    }
    certs.openssl("pkcs12 -export -in node.pem -inkey node.key -passout pass: -out archive.pem");
    for (ca, name, reason, command) in [
        ("ca", "p521", "has a P-521 key", ADVICE),
        ("p521", "node", "has a P-521 key", ADVICE),
        ("ca", "small", "has an RSA key of 1024 bits", ADVICE),
        ("ca", "pss", "restricted to RSA-PSS", ADVICE),
        ("ca", "ed448", "has an Ed448 key", ADVICE),
        ("ca", "sha1", "SHA-1", ADVICE),
        ("ca", "usage", "wrong extended key usage", ADVICE),
        ("ca", "past", "has expired (at 2001-12-31T00:00:00Z)", ADVICE),
        ("ca", "future", "is not valid yet (it starts at 2201-01-01", ADVICE),
        ("ca", "mismatch", "the key does not match the certificate", ADVICE),
        ("ca", "swapped", "there is no certificate in it", ADVICE),
        ("ca", "request", "it is a signing request", ADVICE),
        ("ca", "cut", "it is not valid PEM", ADVICE),
        ("ca", "locked", "has a passphrase", "`openssl pkey -in "),
        ("ca", "legacy", "has a passphrase", "`openssl pkey -in "),
        ("ca", "archive", "PKCS#12", "`openssl pkcs12 -in "),
    ] {
        let line = format!(
            "get a --pd-addr 127.0.0.1:0 --cluster-ca {ca}.pem --cluster-cert {name}.pem --cluster-key {name}.key"
        );
        let client =
            Command::new(NOKV).args(line.split(' ')).current_dir(&certs.0).output().expect("nokv runs");
        for error in [
            Redis::start(&certs, name, ca).err().expect(name),
            serves(&certs, ca, name, "client").expect_err(name),
            String::from_utf8(client.stderr).expect("text"),
        ] {
            assert!(error.contains(reason) && error.contains(command), "{name}: {error}");
        }
    }
}
