//! The Redis coprocessor: executes Redis commands at a region's leader, with the region's rows as the storage backend.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nokv_client::{Bytes, ClusterError};
use nokv_proto::Message;
use nokv_proto::v1::{RedisProgram, RedisReport, RedisReports};
use nokv_raftstore::group::coprocessor::{CoprocessorRows, Evaluator, Obstacle};
use nokv_redis::internal::{Runner, Stop};
use nokv_redis::store::backend::Backend;

use crate::batcher::{COMMANDS_MAX, PROGRAM_BYTES_MAX};
use crate::field_expiry::MARKER;
use crate::region::Region;
use crate::units;

thread_local! {
    /// Kept between requests only because compiling scripts is expensive.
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
        let takes_field_expiry = program.starts_with(MARKER);
        let program = RedisProgram::decode(program.clone()).ok()?;
        if program.batches.iter().map(|batch| batch.commands.len().max(1)).sum::<usize>() > COMMANDS_MAX {
            return None;
        }
        let mut runner = RUNNER.take().or_else(|| Runner::new().ok())?;
        // Catch panics: a bug in one command must not crash this store, and then every store at which the request is
        // retried.
        let ran = catch_unwind(AssertUnwindSafe(|| {
            run_batches(&mut runner, (program, takes_field_expiry), start, rows)
        }))
        .ok()?;
        RUNNER.set(Some(runner));
        ran
    }
}

fn run_batches(
    runner: &mut Runner,
    (program, takes_field_expiry): (RedisProgram, bool),
    start: u64,
    rows: CoprocessorRows,
) -> Option<(CoprocessorRows, Bytes)> {
    let now = rows.unix_ms();
    let region = Region::new(rows, program.attaches);
    if takes_field_expiry {
        region.allow_field_expiry();
    }
    let (mut reports, mut number) = (Vec::new(), start.checked_add(2)?);
    let mut code = units::read_code(program.code)?;
    let backend: Arc<dyn Backend> = Arc::new(region.clone());
    runner.begin_request();
    for batch in program.batches {
        let (mut batch, count) = units::read_batch(batch)?;
        batch.caller.code = std::mem::take(&mut code);
        let numbers = number..number.checked_add(count)?;
        number = numbers.end;
        let mut report = runner.run_units(&batch, backend.clone(), (now, numbers), || region.has_budget());
        let mut lock = Bytes::new();
        match region.take_obstacle() {
            _ if !matches!(report.stop, Stop::NeedsTransaction) => {}
            Some(Obstacle::Locked(met)) => lock = met.encode_to_vec().into(),
            Some(Obstacle::DisksFull(id)) => report.fail_next(ClusterError::DisksFull(id).into()),
            None if region.is_postponed() => report.stop = Stop::Resend,
            None => {}
        }
        units::append_report(
            &mut reports,
            &RedisReport { lock, ..units::write_report(report, &batch.caller) },
        );
        code = batch.caller.code;
    }
    let (rows, hints) = region.finish()?;
    // An untimed read has only an old time. The empty reply makes the gateway repeat it with a timestamp.
    if start == 0 && region.depends_on_time() {
        return Some((rows, Bytes::new()));
    }
    RedisReports { reports: Vec::new(), hints }.encode_raw(&mut reports);
    Some((rows, reports.into()))
}
