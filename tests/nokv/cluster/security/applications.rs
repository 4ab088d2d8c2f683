//! The credentials that the manual's deployment gives an application, and the warning if one CA opens both
//! ports.

use std::fs;
use std::path::Path;

use nokv_net::ConnectError;
use nokv_proto::tonic::client::Grpc;
use nokv_proto::tonic::codegen::http::uri::PathAndQuery;
use nokv_proto::tonic::{Code, Request};
use tonic_prost::ProstCodec;

use super::gateway::talk;
use super::*;
use crate::fixture::{NOKV, wait_until};
use crate::serving::{Server, free, run};

const MANUAL: &str = include_str!("../../../../docs/deploy.md");
const ADMIN: &str = "--cluster-ca ca.pem --cluster-cert client.pem --cluster-key client.key";
const WARNING: &str = "also has full access to the native port";

/// The manual's deployment on one loopback address. The node logs to the file `log`.
struct Deployment {
    _node: Server,
    /// Also the working directory of the node and of commands.
    certs: CertDir,
    native: String,
    redis: String,
}

impl Deployment {
    /// Runs the manual's commands up to the loop over the machines, and starts a node with the file that they
    /// write.
    fn start(host: &str) -> Self {
        let (certs, native, redis) = (CertDir::empty(), free(host), free(&format!("{host}0")));
        let (_, script) = MANUAL.split_once("```sh\n").expect("an example");
        let (script, _) = script.split_once("for host in").expect("a loop");
        let (_, file) = MANUAL.split_once("```toml\n").expect("the node's file");
        let (file, _) = file.split_once("```").expect("its end");
        let file = file.replace("0.0.0.0:9090", &format!("{host}:0"));
        let script = format!("cat > node.toml <<'EOF'\n{file}EOF\n{script}");
        let script = script.replace("10.0.0.1:20160,10.0.0.2:20160,10.0.0.3:20160", &native);
        let script = format!("nokv() {{ '{NOKV}' \"$@\"; }}\n{script}mv certs/* .");
        let output =
            Command::new("bash").args(["-ec", &script]).current_dir(&certs.0).output().expect("bash");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let file = certs.read("node.toml").replace("/etc/nokv/", "");
        let file = file.replace("\":20160", &format!("\"{native}")).replace("\":6380", &format!("\"{redis}"));
        certs.write("node.toml", &file);
        let mut node =
            Server::start(certs.0.path(), "serve --config node.toml --workdir data --log-file log");
        node.address();
        let deployment = Self { _node: node, certs, native, redis };
        deployment.run(&format!("cluster init {ADMIN}")).expect("a cluster");
        deployment
    }

    fn run(&self, line: &str) -> Result<String, String> {
        run(self.certs.0.path(), &self.native, line)
    }

    /// Sends Redis commands with the certificate `name`.
    fn redis(&self, name: &str, commands: &str) -> String {
        talk(&self.certs, &self.redis, &format!("-cert {name}.pem -key {name}.key"), commands)
    }
}

/// Returns the path of every gRPC method in the protocol files.
fn native_methods() -> Vec<String> {
    let mut methods = Vec::new();
    for package in ["nokv.v1", "pb"] {
        let dir =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/proto/proto").join(package.replace('.', "/"));
        for file in fs::read_dir(dir).expect("a directory") {
            let text = fs::read_to_string(file.expect("an entry").path()).expect("a file");
            let mut service = "";
            for line in text.lines() {
                match line.trim().split([' ', '(']).collect::<Vec<_>>()[..] {
                    ["service", name, ..] => service = name,
                    ["rpc", name, ..] => methods.push(format!("/{package}.{service}/{name}")),
                    _ => {}
                }
            }
        }
    }
    assert!(methods.iter().any(|method| method == "/nokv.v1.Store/Calls"), "{methods:?}");
    methods
}

#[test]
fn the_manuals_application_is_refused_for_every_native_call() {
    let deployment = Deployment::start("127.0.74.2");
    let certs = &deployment.certs;
    let login = format!("AUTH app {}", certs.read("app.password").trim());
    let commands = format!("GET app:a\r\n{login}\r\nINCRBY app:a 4711\r\nGET b\r\nFLUSHALL\r\nACL SETUSER b");
    let said = deployment.redis("app", &commands);
    assert!(said.contains("-NOAUTH") && said.contains(":4711\r\n"), "{said}");
    assert_eq!(said.matches("-NOPERM").count(), 3, "{said}");
    assert!(!deployment.redis("client", &login).contains("+OK"));
    let commands = format!("AUTH admin {}\r\nCONFIG GET maxclients", certs.read("admin.password").trim());
    assert!(deployment.redis("admin", &commands).contains("maxclients"));

    for line in ["get app:a", "set app:a 1", "scan", "cluster status", "cluster split m", "cluster drain 1"] {
        let line = format!("{line} --cluster-ca ca.pem --cluster-cert app.pem --cluster-key app.key");
        let error = deployment.run(&line).expect_err(&line);
        assert!(error.contains("refuses our certificate"), "{line}: {error}");
    }

    // The application may also leave out its certificate or TLS, or send its password as a token.
    certs.write("app.token", &certs.read("app.password"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    for (ca, cert, token) in
        [("ca", "app", ""), ("ca", "app", "app"), ("ca", "", "app"), ("ca", "", ""), ("", "", "")]
    {
        let credentials = Credentials::load(certs.files(ca, cert, token)).expect("credentials");
        for method in native_methods() {
            let is_refused = runtime.block_on(async {
                let mut grpc = match credentials.connect(&deployment.native, Duration::from_secs(30)).await {
                    Ok(connection) => Grpc::new(connection),
                    Err(error) => return matches!(error, ConnectError::Denied(_)),
                };
                grpc.ready().await.expect("a connection");
                let path: PathAndQuery = method.parse().expect("a path");
                let answer = grpc.unary(Request::new(()), path, ProstCodec::<(), ()>::default()).await;
                answer.is_err_and(|status| status.code() == Code::Unauthenticated)
            });
            assert!(is_refused, "{method} with the CA {ca:?}, certificate {cert:?} and token {token:?}");
        }
    }

    let is_denied = |port: &str, user: &str, action: &str| {
        let parts = [format!("port=\"{port}\" user=\"{user}\" from=\"127."), format!("action=\"{action}")];
        certs.read("log").lines().any(|line| {
            line.contains("nokv::audit")
                && line.contains("result=\"denied\"")
                && parts.iter().all(|part| line.contains(part))
        })
    };
    for (port, user, action) in [
        ("redis", "(anonymous)", "get"),
        ("redis", "app", "flushall"),
        ("redis", "app", "acl|setuser"),
        ("native", "(anonymous)", "connect"),
        ("native", "(anonymous)", "/nokv.v1."),
    ] {
        wait_until(&format!("the audit log denies {action} to {user}"), || is_denied(port, user, action));
    }
    deployment.run(&format!("cluster split m {ADMIN}")).expect("a split");
    let log = certs.read("log");
    assert!(
        log.lines().any(|line| line.contains("certificate client") && line.contains("action=\"split\"")),
        "{log}"
    );
    assert!(!log.contains(certs.read("app.password").trim()));

    assert_eq!(deployment.run(&format!("get app:a {ADMIN}")).as_deref(), Ok("4711\n"));
    let status = deployment.run(&format!("cluster status --wait {ADMIN}")).expect("a status");
    assert!(!status.contains(WARNING) && !certs.read("log").contains(WARNING), "{status}");
}

#[test]
fn a_tokens_missing_right_is_in_the_audit_log() {
    let certs = CertDir::new();
    let dir = certs.0.path();
    let token = run(dir, "", "token --tokens tokens shop write:s*").expect("a token");
    certs.write("shop.token", &token);
    let identity = "--cluster-ca ca.pem --cluster-cert node.pem --cluster-key node.key";
    let flags = "--workdir n --store-id 1 --addr 127.0.75.4:0 --tokens tokens --log-file log";
    let mut node = Server::start(dir, &format!("serve {flags} {identity}"));
    let address = node.address();
    run(dir, &address, &format!("cluster init {identity}")).expect("a cluster");
    run(dir, &address, "get a --cluster-ca ca.pem --token-file shop.token").expect_err("no right");
    let log = certs.read("log");
    let parts = ["user=\"token shop\"", "action=\"get\" result=\"denied\"", "lacks the right"];
    assert!(log.lines().any(|line| parts.iter().all(|part| line.contains(part))), "{log}");
    assert!(!log.contains(token.trim()));
}

#[test]
fn a_file_with_one_ca_for_both_ports_is_not_loaded_and_is_warned_of_until_it_is_corrected() {
    let deployment = Deployment::start("127.0.74.3");
    let (certs, own) = (&deployment.certs, deployment.certs.read("redis-ca.pem"));
    let is_warned =
        || deployment.run(&format!("cluster status {ADMIN}")).is_ok_and(|status| status.contains(WARNING));
    certs.write("redis-ca.pem", &format!("{own}{}", certs.read("ca.pem")));
    wait_until("the status warns", is_warned);
    wait_until("the log warns", || certs.read("log").contains(WARNING));
    assert!(!deployment.redis("client", "PING").contains("-NOAUTH"), "the Redis port has opened");
    certs.write("redis-ca.pem", &own);
    wait_until("the warning ends", || {
        deployment.run(&format!("cluster status {ADMIN}")).is_ok_and(|status| !status.contains(WARNING))
    });
}
