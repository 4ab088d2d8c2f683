//! Scans whose server has forgotten their cursors, as after a restart.

use super::{Bare, open, run, run_on};
use crate::commands::{Answer, Host};
use crate::cursors::Cursors;
use crate::store::effects::Listeners;
use crate::store::keyspace::Keyspace;

#[derive(Default)]
struct Process(Cursors);

impl Host for Process {
    fn cursors(&self) -> Answer<&Cursors> {
        Ok(&self.0)
    }

    fn subscribers(&self, to: Listeners, channel: &[u8], bytes: usize) -> Answer<usize> {
        Bare.subscribers(to, channel, bytes)
    }

    fn may_read_any_key(&self, args: &[&[u8]]) -> bool {
        Bare.may_read_any_key(args)
    }
}

/// The commands that scan, add and remove.
const KINDS: [(&str, &str, &str); 4] = [
    ("scan", "set # v", "del"),
    ("sscan k", "sadd k #", "srem k"),
    ("hscan k", "hset k # v", "hdel k"),
    ("zscan k", "zadd k 1 #", "zrem k"),
];

fn filled(add: &str) -> (Keyspace, Vec<String>) {
    let (mut keys, names) = (open(), (0..1500).map(|n| format!("name:{n:04}")).collect::<Vec<_>>());
    names.iter().for_each(|name| drop(run(&mut keys, &add.replace('#', name), false)));
    keys.commit().unwrap();
    keys.begin(1_000);
    (keys, names)
}

/// The next cursor and the names.
fn page(process: &Process, keys: &mut Keyspace, scan: &str, cursor: &str) -> (String, Vec<String>) {
    let reply = run_on(process, keys, &format!("{scan} {cursor} match name:* count 300"), false).0;
    let names = reply.split(' ').filter(|word| word.starts_with("name:")).map(str::to_owned);
    (reply.split(' ').nth(2).unwrap().to_owned(), names.collect())
}

#[test]
fn scan_returns_each_name_once_across_a_restart_after_every_page() {
    for (scan, add, _) in KINDS {
        let (mut keys, names) = filled(add);
        let (mut process, mut cursor, mut seen, mut pauses) =
            (Process::default(), "0".to_owned(), Vec::new(), 0);
        while seen.is_empty() || cursor != "0" {
            let (next, found) = page(&process, &mut keys, scan, &cursor);
            if found.is_empty() {
                pauses += 1;
                assert!(next == cursor && pauses < 10, "{scan}");
            } else {
                process = Process::default();
            }
            seen.extend(found);
            cursor = next;
        }
        // The searches for the names 600, 900 and 1200 pause after each 500.
        assert_eq!((seen, pauses), (names, 4), "{scan}");
    }
}

#[test]
fn a_scan_starts_over_only_if_its_position_is_both_forgotten_and_deleted() {
    for (scan, add, remove) in KINDS {
        let (mut keys, names) = filled(add);
        let (old, new) = (Process::default(), Process::default());
        let (cursor, _) = page(&old, &mut keys, scan, "0");
        run(&mut keys, &format!("{remove} {}", names[300]), false);
        assert_eq!(page(&old, &mut keys, scan, &cursor).1, names[301..601]);
        let found = (0..3).map(|_| page(&new, &mut keys, scan, &cursor).1).find(|found| !found.is_empty());
        assert_eq!(found.unwrap(), names[..300], "{scan}");
        assert_eq!(page(&new, &mut keys, scan, "7").1, names[..300]);
    }
}
