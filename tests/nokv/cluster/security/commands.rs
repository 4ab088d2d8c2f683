//! The command line and the Redis server with TLS and tokens.

use super::*;
use crate::fixture::{NOKV, Redis, Supervisor};

/// Runs a command in the directory: what it printed, or its error.
fn run(certs: &CertDir, line: &str) -> Result<String, String> {
    let output = Command::new(NOKV)
        .args(line.split(' '))
        .env("NOKV_CLUSTER_CA", "ca.pem")
        .current_dir(&certs.0)
        .output()
        .expect("nokv runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[test]
fn a_token_created_by_the_cli_grants_only_its_prefix() {
    let certs = CertDir::new();
    certs.write("shop.token", &run(&certs, "token --tokens tokens shop write:s*").expect("a token"));
    run(&certs, "token --tokens node.key shop read").expect_err("this is no list");
    let (nodes, _root) = certs.cluster(1);
    let shop =
        |line| run(&certs, &format!("{line} --pd-addr {} --token-file shop.token", nodes[0].address()));
    shop("set s1 one").expect("a write");
    assert!(shop("scan --prefix s").expect("a scan").contains("one"));
    for line in ["get a", "set a 1", "scan", "cluster split s5"] {
        let error = shop(line).expect_err(line);
        assert!(error.contains("token shop lacks the right") && !error.contains("nokv_"), "{error}");
    }
}

#[test]
fn a_token_for_a_prefix_sees_the_health_of_all_regions_but_not_their_keys() {
    let certs = CertDir::new();
    certs.token("shop", &["admin:s*"]);
    let (nodes, root) = certs.cluster(1);
    for at in ["d-secret", "e-secret", "f-secret", "x-secret"] {
        root.wait(root.cluster().split_at(key(at))).expect("a split");
    }
    let shop =
        |line| run(&certs, &format!("{line} --cluster {} --token-file shop.token", nodes[0].address()));
    assert!(!shop("cluster split s --json").expect("a split").contains("null"));
    shop("cluster status --wait").expect("a healthy cluster");

    let regions = root.wait(root.cluster().overview()).expect("an overview").regions.len();
    let listed = shop("cluster regions --json").expect("a list");
    assert!(!listed.contains("secret"), "{listed}");
    assert_eq!(listed.matches("\"start\"").count(), regions, "{listed}");
}

#[test]
fn a_local_cluster_and_its_redis_server_use_tls() {
    let certs = CertDir::new();
    let flags = [("ca", "ca.pem"), ("cert", "node.pem"), ("key", "node.key")]
        .map(|(flag, file)| format!("--cluster-{flag}={}", certs.path(file).display()));
    certs.write("password", "secret");
    let password = format!("--redis-password-file={}", certs.path("password").display());
    let refused = run(&certs, &format!("cluster --redis-addr 127.0.0.1:0 {}", flags.join(" ")))
        .expect_err("no password");
    assert!(refused.contains("add --redis-password-file"), "{refused}");
    let flags = Vec::from_iter(flags.iter().chain([&password]).map(String::as_str));
    let cluster = Supervisor::start_with(&certs.path("cluster"), &flags, 4);
    assert_eq!(Redis::new(cluster.redis()).pipeline("AUTH secret\nSET a one"), ["+OK", "+OK"]);
    let line =
        format!("get a --pd-addr {} --cluster-cert client.pem --cluster-key client.key", cluster.addresses());
    assert_eq!(run(&certs, &line).as_deref(), Ok("one\n"));
    denied(get(&cluster.client(), "a"), "accepts only TLS");
}

#[test]
fn an_embedded_database_needs_no_credentials() {
    let certs = CertDir::new();
    run(&certs, "set --workdir db a 1 --token-file missing").expect("a write");
    assert_eq!(run(&certs, "get --workdir db a --token-file missing").as_deref(), Ok("1\n"));
}
