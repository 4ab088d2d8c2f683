//! The Redis coprocessor: executes Redis commands at a region's leader, with the region's rows as the storage backend.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nokv_client::{Bytes, ClusterError};
use nokv_proto::v1::{RedisProgram, RedisReports};
use nokv_proto::{Message, attached};
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator, Obstacle};
use nokv_redis::internal::leader_runner;
use nokv_redis::store::backend::Table;
use nokv_redis::store::keyspace::Keyspace;
use nokv_redis_executor::batch::Stop;
use nokv_redis_executor::leader::Runner;

use crate::batcher::{COMMANDS_MAX, PROGRAM_BYTES_MAX};
use crate::field_expiry::MARKER;
use crate::layout::key_of;
use crate::packing;
use crate::region::Region;
use crate::units;

/// The cache misses of fewer batches are not worth waking another thread.
const PART_BATCHES_MIN: usize = 4;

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

    /// Divides between clients, whose batches rarely depend on each other.
    fn divide(&self, program: &Bytes, parts_max: usize) -> Option<Vec<Bytes>> {
        if program.len() > PROGRAM_BYTES_MAX {
            return None;
        }
        let markers: [&[u8]; 2] = [packing::MARKER, MARKER];
        let marker = markers.into_iter().find(|marker| program.starts_with(marker)).unwrap_or_default();
        let RedisProgram { batches, code, attaches } = RedisProgram::decode(program.clone()).ok()?;
        let len = batches.len().div_ceil(parts_max).max(PART_BATCHES_MIN);
        let parts = batches.chunks(len).map(|chunk| {
            let mut part = marker.to_vec();
            RedisProgram { batches: chunk.to_vec(), code: code.clone(), attaches }.encode_raw(&mut part);
            Bytes::from(part)
        });
        (batches.len() > len).then(|| parts.collect())
    }

    fn run(&self, program: &Bytes, start: u64, rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        if program.len() > PROGRAM_BYTES_MAX {
            return None;
        }
        let takes_field_expiry = program.starts_with(MARKER);
        let takes_packed = program.starts_with(packing::MARKER);
        let program = RedisProgram::decode(program.clone()).ok()?;
        if program.batches.iter().map(|batch| batch.commands.len().max(1)).sum::<usize>() > COMMANDS_MAX {
            return None;
        }
        let mut runner = RUNNER.take().unwrap_or_else(leader_runner);
        // Catch panics: a bug in one command must not crash this store, and then every store at which the request is
        // retried.
        let ran = catch_unwind(AssertUnwindSafe(|| {
            run_batches(&mut runner, (program, takes_field_expiry, takes_packed), start, rows)
        }))
        .ok()?;
        RUNNER.set(Some(runner));
        ran
    }
}

fn run_batches(
    runner: &mut Runner,
    (program, takes_field_expiry, takes_packed): (RedisProgram, bool, bool),
    start: u64,
    rows: CoprocessorRows,
) -> Option<(CoprocessorRows, Bytes)> {
    let now = rows.unix_ms();
    let region = Region::new(rows, program.attaches);
    if takes_field_expiry {
        region.allow_field_expiry();
    }
    if takes_packed {
        region.allow_packing();
    }
    let (mut reports, mut number) = (Vec::new(), start.checked_add(2)?);
    let mut code = units::read_code(program.code)?;
    let mut keys = Keyspace::transient(Arc::new(region.clone()), Default::default(), 0..0);
    let mut spare = Vec::new();
    runner.begin_request();
    for batch in program.batches {
        let (mut batch, count) = units::read_batch(batch, spare)?;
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
        (code, spare) = (batch.caller.code, batch.units);
    }
    let (rows, hints) = region.finish()?;
    // An untimed read has only an old time. The empty reply makes the gateway repeat it with a timestamp.
    if start == 0 && region.depends_on_time() {
        return Some((rows, Bytes::new()));
    }
    RedisReports { reports: Vec::new(), hints }.encode_raw(&mut reports);
    Some((rows, reports.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divide_keeps_all_batches_and_the_markers() {
        let batches = (0..9).map(|db| nokv_proto::v1::RedisBatch { db, ..Default::default() }).collect();
        let (program, mut bytes) = (RedisProgram { batches, ..Default::default() }, packing::MARKER.to_vec());
        program.encode_raw(&mut bytes);
        let parts = Commands.divide(&bytes.into(), 2).unwrap();
        assert!(parts.len() == 2 && parts.iter().all(|part| part.starts_with(packing::MARKER)));
        let found = parts.into_iter().flat_map(|part| RedisProgram::decode(part).unwrap().batches);
        assert!(found.eq(program.batches));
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
