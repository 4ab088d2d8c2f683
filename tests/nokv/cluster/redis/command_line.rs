//! The key commands on the directory of a Redis server.

use nokv::core::formats::redis::{FAMILY_ELEMENTS, FAMILY_EXPIRIES, FAMILY_SCORES};
use nokv::{Db, IterOptions, Options};

use crate::fixture::{Server, ok};

#[test]
fn a_deleted_or_replaced_key_leaves_no_elements_and_no_expiry_row() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path().to_str().expect("text");
    let server = Server::start("--workdir", dir);
    let mut redis = server.connect();
    // A collection with this element is not packed.
    let long = "x".repeat(3000);
    redis.pipeline(&format!(
        "HSET r:hash a 1 b {long}\nZADD kept 1 {long}\nZADD r:zset 1 a 2 {long}\nRPUSH r:list a\nXADD r:stream * a 1"
    ));
    redis.pipeline("SET r:text a EX 9000\nEXPIRE r:zset 9000\nEXPIRE kept 9000\nSADD one a\nSADD other a");
    redis.pipeline(&format!("SADD one {long}\nSADD other {long}"));
    drop(server);
    assert_eq!(ok(&["scan", "--prefix", "r:", "--count", "--workdir", dir]), b"5\n");
    assert_eq!(ok(&["del", "--prefix", "r:", "--workdir", dir]), b"5\n");
    ok(&["del", "one", "--workdir", dir]);
    ok(&["set", "other", "text", "--workdir", dir]);

    let db = Db::open(Options::new(dir)).expect("the database");
    for family in [FAMILY_ELEMENTS, FAMILY_SCORES, FAMILY_EXPIRIES] {
        let rows = db.iter(IterOptions { cf: db.cf(family).expect("a family"), ..IterOptions::default() });
        assert_eq!(rows.expect("an iterator").count(), 1, "{family}");
    }
    db.close().expect("it closes");
    let server = Server::start("--workdir", dir);
    let replies =
        server.connect().pipeline("DBSIZE\nZCOUNT kept 1 1\nGET other\nHSET r:hash c 3\nHLEN r:hash");
    assert_eq!(replies, [":2", ":1", "text", ":1", ":1"]);
}
