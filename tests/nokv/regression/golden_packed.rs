//! The large packed rows that release 0.2.0 wrote.

use nokv::{CfId, Db, Options};
use nokv_core::formats::redis::packed::is_packed;

use crate::fixture::Server;
use crate::golden::unpack;

#[test]
fn large_packed_rows_convert_at_their_first_write_and_keep_their_order() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack("b132dbb3/large-packed", dir.path());
    let path = dir.path().join("db");
    for (file, stays_packed) in [("before.txt", true), ("writes.txt", false), ("after.txt", false)] {
        let text = std::fs::read_to_string(dir.path().join(file)).expect("a file");
        let server = Server::start("--workdir", path.to_str().expect("UTF-8"));
        let (mut redis, mut keys) = (server.connect(), Vec::new());
        for line in text.lines() {
            let (command, expected) = line.split_once('\t').expect("a command and its reply");
            assert_eq!(redis.ask(command), expected, "{file}: {command}");
            keys.push(command.split(' ').nth(1).expect("a key"));
        }
        assert!(keys.len() >= 20, "{file}");
        drop(server);
        let db = Db::open(Options::new(path.clone())).expect("a database");
        for key in keys {
            let row = db.get_stored(CfId::DEFAULT, key.as_bytes()).expect("a read").expect("a key").value;
            assert_eq!((is_packed(&row), row.len() > 2048), (stays_packed, stays_packed), "{file}: {key}");
        }
    }
}
