//! Commands without a server: what they ask of their host and leave in their session.

use nokv_vfs_mem::MemFs;

use super::*;
use crate::budget::Budget;
use crate::cursors::Cursors;
use crate::encodings::Encodings;
use crate::eviction::Eviction;
use crate::resp::reply::Protocol;
use crate::store::effects::{Listeners, Notice};
use crate::store::keyspace::Keyspace;
use crate::testing::keyspace;
use crate::types::hll::REGISTERS;

mod picks;
mod resumed_scans;

/// A host that keeps no cursors and has two subscribers on every channel.
struct Bare;

impl Host for Bare {
    fn cursors(&self) -> Answer<&Cursors> {
        Err(Fail::of("ERR no cursors"))
    }

    fn subscribers(&self, _: Listeners, _: &[u8], _: usize) -> Answer<usize> {
        Ok(2)
    }

    fn may_read_any_key(&self, _: &[&[u8]]) -> bool {
        false
    }
}

/// Runs a command in the open transaction; gives its reply in RESP2 with blanks for line ends, and its
/// session.
fn run(keys: &mut Keyspace, line: &str, in_exec: bool) -> (String, Session) {
    run_on(&Bare, keys, line, in_exec)
}

fn run_on(host: &dyn Host, keys: &mut Keyspace, line: &str, in_exec: bool) -> (String, Session) {
    let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let command = all().find(|command| command.name.as_bytes() == args[0]).expect("a command");
    let settings = Settings {
        bulk_bytes_max: 1 << 20,
        request_bytes_max: 1 << 20,
        hll_sparse_bytes_max: 3000,
        stream_node_entries: 100,
        small: Encodings::default(),
        eviction: Eviction::default(),
        rdb_target: crate::rdb::Target::default(),
        master: MasterRules::default(),
    };
    let mut session = Session::new(settings, Protocol::V2);
    keys.starts(command.flags.has(Flags::WRITE));
    let mut call =
        Call { args: &args, command, db: 0, keys, session: &mut session, host, in_exec, ready: None };
    let reply =
        (command.handler)(&mut call).unwrap_or_else(|fail| Reply::Error(fail.line().into_owned().into()));
    let mut out = Vec::new();
    reply.write(Protocol::V2, &mut out);
    (String::from_utf8_lossy(&out).replace("\r\n", " ").trim_end().to_owned(), session)
}

fn open() -> Keyspace {
    let mut keys = keyspace(&MemFs::new());
    keys.begin(1_000);
    keys
}

#[test]
fn reads_and_select_are_left_in_the_session() {
    let keys = &mut open();
    assert_eq!(run(keys, "set a 1", false).0, "+OK");
    let (_, session) = run(keys, "mget a b c", false);
    assert_eq!((session.hits, session.misses, session.selected), (1, 2, None));
    assert_eq!(run(keys, "select 3", false).1.selected, Some(3));
}

#[test]
fn a_command_waits_only_outside_a_transaction() {
    let keys = &mut open();
    let (reply, session) = run(keys, "blpop a b 1.5", false);
    let wait = session.wait.expect("a wait");
    assert_eq!((reply.as_str(), wait.keys, wait.seconds), ("", vec![b"a".to_vec(), b"b".to_vec()], 1.5));
    let (reply, session) = run(keys, "blpop a b 1.5", true);
    assert_eq!(reply, "*-1");
    assert!(session.wait.is_none());
}

#[test]
fn single_page_scan_needs_no_cursor_table() {
    let keys = &mut open();
    run(keys, "sadd a m", false);
    run(keys, "set b 1", false);
    assert_eq!(run(keys, "scan 0", false).0, "*2 $1 0 *2 $1 a $1 b");
    assert_eq!(run(keys, "sscan a 0", false).0, "*2 $1 0 *1 $1 m");
    assert_eq!(run(keys, "scan 0 count 1", false).0, "-ERR no cursors");
    assert_eq!(run(keys, "scan 4503599627370497", false).0, "-ERR no cursors");
}

#[test]
fn publish_is_recorded_as_an_effect() {
    let keys = &mut open();
    assert_eq!(run(keys, "publish c m", false).0, ":2");
    let message = Notice::Message { to: Listeners::Channels, channel: b"c".to_vec(), message: b"m".to_vec() };
    assert_eq!(keys.effects().notices, [message]);
}

#[test]
fn hyperloglog_commands_are_charged_for_each_pass_over_the_registers() {
    const EFFORT: usize = 1 << 30;
    let keys = &mut open();
    run(keys, "pfadd a x", false);
    run(keys, "pfadd b y", false);
    // The second count finds the estimate that the first has stored.
    for (command, passes) in
        [("pfcount a", 1), ("pfcount a", 0), ("pfcount a b", 3), ("pfmerge t", 1), ("pfmerge t a b", 3)]
    {
        keys.set_budget(Budget::new(1 << 20, None).with_effort_max(EFFORT));
        assert!(!run(keys, command, false).0.starts_with('-'), "{command}");
        let spent = EFFORT - keys.budget().effort_left().expect("a limit");
        assert_eq!(spent / REGISTERS, passes, "{command}");
    }
}
