//! The Redis coprocessor: executes Redis commands at a region's leader, with the region's rows as the storage
//! backend.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nokv_client::{Bytes, ClusterError};
use nokv_db::core::prefetch::KEYS_MAX;
use nokv_proto::v1::{RedisBatch, RedisCommand, RedisProgram, RedisReports};
use nokv_proto::{Message, attached};
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator, Obstacle};
use nokv_redis::internal::gateway::BATCH_UNITS_MAX;
use nokv_redis::internal::{Parts, leader_runner};
use nokv_redis::store::backend::Table;
use nokv_redis::store::keyspace::Keyspace;
use nokv_redis_executor::batch::Stop;
use nokv_redis_executor::executor::borrowed;
use nokv_redis_executor::leader::Runner;

use crate::batcher::PROGRAM_BYTES_MAX;
use crate::layout::key_of;
use crate::region::Region;
use crate::{messages, units};

/// A longer first argument is probably a script.
const PREFETCHED_KEY_BYTES_MAX: usize = 256;

thread_local! {
    /// Kept between requests only because compiling scripts is expensive.
    static RUNNER: RefCell<Option<Runner>> = const { RefCell::new(None) };
}

/// The coprocessor that executes batches of Redis commands sent by gateways.
#[derive(Debug)]
pub struct Commands;

impl Evaluator for Commands {
    /// A Redis key up to the end of its hash tag, by the rules of Redis Cluster.
    fn affinity<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let key = attached::owner(key);
        // The name follows the key space and, except in the first database, the database's byte.
        let is_in = |table: Table| key_of(table, b"k").is_ok_and(|other| other.first() == key.first());
        let name = if is_in(Table::Keys(0)) { 1 } else { is_in(Table::Keys(1)).then_some(2_usize)? };
        let open = name + key.get(name..)?.iter().position(|byte| *byte == b'{')?;
        let close = open + key[open..].iter().position(|byte| *byte == b'}')?;
        (close > open + 1).then_some(&key[..=close])
    }

    /// The declared keys of all commands, in the database that their batch begins in.
    fn keys(&self, program: &Bytes, keys_max: usize) -> Vec<Bytes> {
        let mut keys = Vec::new();
        for batch in decode(program).map_or_else(Vec::new, |program| program.batches) {
            let Some(space) = messages::space(batch.space) else { break };
            for args in commands_of(&batch.commands) {
                let args = borrowed(args);
                let entry = nokv_redis::internal::Table::shared().resolve(&args).ok();
                let positions =
                    entry.and_then(|entry| entry.command.keys.positions(&args)).unwrap_or_default();
                let declared =
                    positions.iter().filter_map(|at| key_of(Table::Keys(space), args.get(*at)?).ok());
                keys.extend(declared.take(keys_max - keys.len()));
            }
        }
        keys
    }

    /// Splits a request into one request for each key and each member. Of a script, only the declared keys
    /// are read.
    fn divide(&self, program: &Bytes, parts_max: usize) -> Option<Vec<Bytes>> {
        let RedisProgram { batches, attaches, .. } = decode(program)?;
        let mut programs = Vec::new();
        let mut bytes = 0;
        for mut batch in batches {
            let units = std::mem::take(&mut batch.commands);
            for args in commands_of(&units) {
                let mut parts = Parts::new(nokv_redis::internal::Table::shared());
                parts.add(&borrowed(args), false);
                for args in parts.all {
                    // Each part repeats the header of its batch.
                    if programs.len() == parts_max || bytes > 2 * PROGRAM_BYTES_MAX {
                        return Some(programs);
                    }

                    let args = args.into_iter().map(Bytes::copy_from_slice).collect();
                    let commands = vec![RedisCommand { args, ..RedisCommand::default() }];
                    let batches = vec![RedisBatch { commands, ..batch.clone() }];
                    let mut part = Vec::new();
                    RedisProgram { batches, code: Vec::new(), attaches }.encode_raw(&mut part);
                    bytes += part.len();
                    programs.push(part.into());
                }
            }
        }
        Some(programs)
    }

    fn run(&self, program: &Bytes, start: u64, rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        let program = decode(program)?;
        if program.batches.iter().map(|batch| batch.commands.len().max(1)).sum::<usize>() > BATCH_UNITS_MAX {
            return None;
        }
        let mut runner = RUNNER.take().unwrap_or_else(leader_runner);
        // Catch panics: a bug in one command must not crash this store, and then every store at which the
        // request is retried.
        let ran = catch_unwind(AssertUnwindSafe(|| run_batches(&mut runner, program, start, rows))).ok()?;
        RUNNER.set(Some(runner));
        ran
    }
}

fn decode(program: &Bytes) -> Option<RedisProgram> {
    if program.len() > PROGRAM_BYTES_MAX {
        return None;
    }
    RedisProgram::decode(program.clone()).ok()
}

/// The arguments of each command of `units`, including those of transactions.
fn commands_of(units: &[RedisCommand]) -> impl Iterator<Item = &[Bytes]> {
    let commands = units.iter().flat_map(|unit| {
        let queued = unit.multi.iter().flat_map(|multi| &multi.commands).map(|command| &command.args[..]);
        unit.multi.is_none().then_some(&unit.args[..]).into_iter().chain(queued)
    });
    commands.filter(|args| !args.is_empty())
}

/// Prefetches the keys of enough of the first batches to fill the engine's lookahead, and returns their number.
/// A command's first argument is taken for its key: a wrong guess costs little.
fn prefetch(region: &Region, batches: &[RedisBatch]) -> usize {
    let mut units = 0;
    let is_needed = |batch: &&RedisBatch| {
        let has_room = units < KEYS_MAX;
        units += batch.commands.len();
        has_room
    };
    let count = batches.iter().take_while(is_needed).count();
    if count > 1 || batches.first().is_some_and(|batch| batch.commands.len() > 1) {
        region.prefetch_keys(batches[..count].iter().flat_map(|batch| {
            let keys = commands_of(&batch.commands).filter_map(|args| args.get(1));
            let keys = keys.filter(|key| key.len() <= PREFETCHED_KEY_BYTES_MAX);
            keys.filter_map(|key| Some((messages::space(batch.space)?, &key[..])))
        }));
    }
    count
}

fn run_batches(
    runner: &mut Runner,
    program: RedisProgram,
    start: u64,
    rows: CoprocessorRows,
) -> Option<(CoprocessorRows, Bytes)> {
    let now = rows.unix_ms();
    let region = Region::new(rows, program.attaches);

    let mut reports = Vec::new();
    let mut number = start.checked_add(2)?;
    let mut code = units::read_code(program.code)?;
    let mut keys = Keyspace::transient(Arc::new(region.clone()), Default::default(), 0..0);
    runner.begin_request();

    let mut batches = program.batches.into_iter();
    let mut prefetched = 0;
    loop {
        if prefetched == 0 {
            prefetched = prefetch(&region, batches.as_slice());
        }
        let Some(batch) = batches.next() else { break };
        prefetched -= 1;

        let (mut batch, count) = units::read_batch(batch)?;
        batch.caller.code = std::mem::take(&mut code);
        let numbers = number..number.checked_add(count)?;
        number = numbers.end;

        let mut report = runner.run_units(&batch, &mut keys, (now, numbers), || region.has_budget());
        let mut lock = Bytes::new();
        match region.take_obstacle() {
            _ if !matches!(report.stop, Stop::NeedsTransaction) => {}
            Some(Obstacle::Locked(met)) => lock = met.encode_to_vec().into(),
            Some(Obstacle::DisksFull(id)) => report.fail_next(ClusterError::DisksFull(id).into()),
            None if region.is_postponed() => report.stop = Stop::Resend,
            None => {}
        }

        units::append_report(&mut reports, report, &batch.caller, lock);
        code = batch.caller.code;
    }

    let (mut rows, index_entries) = region.finish()?;
    if region.depends_on_time() {
        rows.depend_on_time();
        // An untimed read has only an old time. The empty reply makes the gateway repeat it with a timestamp.
        if start == 0 {
            return Some((rows, Bytes::new()));
        }
    }

    RedisReports { reports: Vec::new(), index_entries }.encode_raw(&mut reports);
    Some((rows, reports.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divide_gives_each_key_and_member_a_program_with_the_database() {
        let command = |text: &'static str| RedisCommand {
            args: text.split(' ').map(Bytes::from).collect(),
            ..Default::default()
        };
        let batch = |commands: &[&'static str]| {
            let commands = commands.iter().copied().map(command).collect();
            RedisProgram {
                batches: vec![RedisBatch { db: 3, commands, ..Default::default() }],
                ..Default::default()
            }
        };
        let encode = |commands: &[&'static str]| Bytes::from(batch(commands).encode_to_vec());
        let program = encode(&["MGET a b", "HMGET h x y", "EVAL script 1 k", "GET beyond"]);
        let expected = ["MGET a", "MGET b", "HMGET h x", "HMGET h y", "get k"].map(|part| encode(&[part]));
        assert_eq!(Commands.divide(&program, 5).unwrap(), expected);
    }

    #[test]
    fn a_hash_tag_in_the_name_of_a_key_is_an_affinity() {
        let len = |key: &[u8]| Commands.affinity(key).map(<[u8]>::len);
        assert_eq!(len(b"\x01q:{a}:{b}"), Some(6));
        assert_eq!(len(b"\xc9\x02{a}:1"), Some(5));
        assert_eq!([len(b""), len(b"\xc9"), len(b"\xc9{a}"), len(b"\x01{}{a}"), len(b"\x02{a}")], [None; 5]);
        assert_eq!(len(&attached::key(b"\x01set", attached::ELEMENT, b"{a}")), None);
    }
}
