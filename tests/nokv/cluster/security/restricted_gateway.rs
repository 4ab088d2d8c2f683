//! A separate gateway whose token may not write all keys. It runs nothing at a leader, and flushes row by row.

use nokv::CoreApi;
use nokv::cluster::Node;

use super::CertDir;
use crate::fixture::{Server, addresses_of};

fn gateway(certs: &CertDir, nodes: &[Node], token: &str) -> Server {
    let path = |name: &str| certs.path(name).to_str().expect("UTF-8").to_owned();
    let flags = ["--cluster-ca", &path("ca.pem"), "--token-file", &path(&format!("{token}.token"))];
    let open = ["--protected-mode", "no"];
    Server::with_settings("--cluster", &addresses_of(nodes).join(","), &[&flags[..], &open].concat())
}

#[test]
fn it_counts_and_flushes_more_keys_than_one_commit_takes() {
    let certs = CertDir::new();
    certs.token("plain", &["read", "write:*"]);
    let (nodes, _root) = certs.cluster(1);
    let server = gateway(&certs, &nodes, "plain");
    let mut redis = server.connect();

    // The names take 4.8 MB, and lie on both sides of the split at `m`.
    let padding = "x".repeat(8000);
    for number in 0..300 {
        assert_eq!(redis.ask(&format!("MSET a{number}{padding} 1 z{number}{padding} 2")), "+OK");
    }
    assert_eq!(redis.ask("DBSIZE"), ":600");
    assert!(redis.ask("INFO keyspace").contains("db0:keys=600,"));

    assert_eq!(redis.pipeline("MULTI\nFLUSHDB\nSET zz kept\nEXEC")[3], "[+OK +OK]");
    assert_eq!(redis.pipeline("DBSIZE\nKEYS *\nGET zz"), [":1", "[zz]", "kept"]);
    assert!(redis.ask("INFO keyspace").contains("db0:keys=1,"));
}

#[test]
fn its_flush_deletes_nothing_if_a_key_is_not_its_own() {
    let certs = CertDir::new();
    certs.token("shop", &["read", "write:shop/*"]);
    let (nodes, root) = certs.cluster(1);
    root.set(b"other", b"1").expect("a write");
    let server = gateway(&certs, &nodes, "shop");
    let mut redis = server.connect();

    assert_eq!(redis.ask("MSET shop/1 a shop/2 b"), "+OK");
    for command in ["SET other 2", "FLUSHDB", "FLUSHALL"] {
        let refused = redis.ask(command);
        assert!(refused.contains("token shop lacks the right \"write\""), "{command}: {refused}");
    }
    assert_eq!(redis.pipeline("KEYS *\nGET other"), ["[other shop/1 shop/2]", "1"]);

    root.del(b"other").expect("a write");
    assert_eq!(redis.pipeline("FLUSHDB\nDBSIZE"), ["+OK", ":0"]);
}
