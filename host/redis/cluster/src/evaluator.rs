//! The Redis coprocessor: executes Redis commands at a region's leader, with the region's rows as the storage backend.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nokv_client::{Bytes, ClusterError};
use nokv_proto::Message;
use nokv_proto::v1::{RedisProgram, RedisReport, RedisReports};
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator, Obstacle};
use nokv_redis::cluster::leader::Runner;

use crate::batcher::{COMMANDS_MAX, PROGRAM_BYTES_MAX};
use crate::messages;
use crate::region::Region;

thread_local! {
    /// The command executor, cached between requests only because it is expensive to create.
    static RUNNER: RefCell<Option<Runner>> = const { RefCell::new(None) };
}

/// The coprocessor that executes batches of Redis commands sent by gateways.
#[derive(Debug)]
pub struct Commands;

impl Evaluator for Commands {
    fn run(&self, program: &Bytes, start: u64, rows: CoprocessorRows) -> Option<(CoprocessorRows, Bytes)> {
        if program.len() > PROGRAM_BYTES_MAX {
            return None;
        }
        let program = RedisProgram::decode(program.clone()).ok()?;
        if program.batches.iter().map(|batch| batch.commands.len().max(1)).sum::<usize>() > COMMANDS_MAX {
            return None;
        }
        let mut runner = RUNNER.take().or_else(|| Runner::new().ok())?;
        // Catch panics: a bug in one command must not crash this store, and then every store at which the request is
        // retried.
        let ran = catch_unwind(AssertUnwindSafe(|| run_batches(&mut runner, program, start, rows))).ok()?;
        RUNNER.set(Some(runner));
        ran
    }
}

fn run_batches(
    runner: &mut Runner,
    program: RedisProgram,
    start: u64,
    rows: CoprocessorRows,
) -> Option<(CoprocessorRows, Bytes)> {
    let now = rows.unix_ms();
    let region = Region::new(rows, program.attaches);
    let has_room = || region.has_budget();
    let (mut reports, mut number) = (Vec::new(), start.checked_add(2)?);
    for batch in program.batches {
        let batch = messages::read_batch(batch)?;
        let numbers = number..number.checked_add(batch.commands.len() as u64)?;
        number = numbers.end;
        let mut report = runner.run(&batch, Arc::new(region.clone()), (now, numbers), has_room);
        let obstacle = region.take_obstacle();
        let mut lock = Bytes::new();
        match obstacle.filter(|_| report.is_declined) {
            Some(Obstacle::Locked(met)) => lock = met.encode_to_vec().into(),
            Some(Obstacle::DisksFull(id)) => report.fail_next(ClusterError::DisksFull(id).into()),
            None => report.is_declined &= !region.is_postponed(),
        }
        reports.push(RedisReport { lock, ..messages::write_report(report) });
    }
    let (rows, hints) = region.finish()?;
    Some((rows, RedisReports { reports, hints }.encode_to_vec().into()))
}
