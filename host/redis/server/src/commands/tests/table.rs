use nokv_redis_data::commands as data;

use crate::commands::{Flags, Keys, Table};
use crate::testing::Bench;

fn names(flag: Flags) -> String {
    let entries = Table::shared().entries().iter().filter(|entry| entry.command.flags.has(flag));
    entries.map(|entry| entry.full.as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_data_command_has_exactly_one_entry() {
    let table = Table::shared();
    let mut adapted = 0;
    for entry in table.entries() {
        let Some(command) = table.data(entry) else { continue };
        assert_eq!((command.name, command.summary), (entry.command.name, entry.command.summary));
        adapted += 1;
    }
    assert_eq!(adapted, data::all().map(|command| 1 + command.subcommands.len()).sum::<usize>());
    assert!(table.entries().windows(2).all(|pair| pair[0].full != pair[1].full));
}

#[test]
fn the_help_of_a_data_command_lists_its_subcommands() {
    let mut bench = Bench::new();
    for parent in data::all().filter(|command| !command.subcommands.is_empty()) {
        let help = bench.run(&format!("{} help", parent.name));
        assert!(help.starts_with(&format!("[+{} <subcommand>", parent.name.to_uppercase())), "{help}");
        assert!(parent.subcommands.iter().all(|sub| help.contains(&sub.name.to_uppercase())), "{help}");
    }
}

#[test]
fn hidden_flags_are_on_the_right_commands() {
    assert_eq!(names(Flags::SCRIPT), "eval eval_ro evalsha evalsha_ro fcall fcall_ro");
    assert_eq!(
        names(Flags::SCANS_KEYS),
        "cluster|countkeysinslot cluster|getkeysinslot dbsize keys randomkey scan"
    );
    assert_eq!(
        names(Flags::NO_TOUCH),
        "debug|object exists expiretime memory|usage object object|encoding object|freq object|idletime object|refcount \
         pexpiretime pttl ttl type"
    );
    assert_eq!(names(Flags::CHEAP).split(' ').count(), 65);
}

#[test]
fn a_command_is_keyless_unless_it_names_keys_or_uses_the_store() {
    let mut others = Vec::new();
    for entry in Table::shared().entries() {
        let flags = entry.command.flags;
        if !matches!(entry.command.keys, Keys::None) || flags.has(Flags::SCANS_KEYS) {
            assert!(!flags.has(Flags::KEYLESS), "{}", entry.full);
        } else if !flags.has(Flags::KEYLESS) {
            others.push(entry.full.as_str());
        }
    }
    assert_eq!(
        others.join(" "),
        "bgsave debug|object exec flushall flushdb function|delete function|flush function|load function|restore \
         nokv-checkpoint psync replicaof save slaveof swapdb sync"
    );
}
