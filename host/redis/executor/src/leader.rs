//! Runs units at the leader of their region, with the executor that runs them everywhere.
//!
//! Only a store of a cluster calls this, with a [`backend::Backend`] over the rows of one region.
//!
//! 1. The store's thread runs the units, so their budgets are small and hard. The Raft log holds their
//!    results, so scripts need not be deterministic.
//! 2. Each unit commits to the backend by itself. One that cannot finish here leaves nothing, and ends its
//!    batch.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;

use nokv_core::formats::redis::Kind;
use nokv_redis_data::commands::Session;
use nokv_redis_data::unit::Unit;

use crate::batch::{Notification, Stop, UnitBatch, UnitReport};
use crate::budget::Budget;
use crate::catalog::{Catalog, Spec};
use crate::commands::Flags;
use crate::executor::{Executor, Request, borrowed};
use crate::journal::Journal;
use crate::planted::{self, Bug};
use crate::resp::reply::Reply;
use crate::runtime::Runtime;
use crate::site::{Detached, ParseUser, Permissions, Site};
use crate::store::backend;
use crate::store::effects::Notice;
use crate::store::keyspace::Keyspace;

/// The most reply bytes that the reads between two writes may add to a write batch. Its replies are stored
/// with its writes, for retries. This size costs about as much as the two round trips that ending the batch
/// would take.
const STORED_READS_BYTES_MAX: usize = 16 << 10;
/// After the last write, a read with a longer reply ends the batch, and is resent in a read-only one.
const LAST_READ_BYTES_MAX: usize = 128;
/// Initial reply capacity, enough for a typical reply.
const REPLY_BYTES: usize = 120;
/// The memory limit of one unit, including its scripts.
const UNIT_BYTES_MAX: usize = 4 << 20;
/// Maximum size of one unit's reply and effects. A request also stops running units once its reports total
/// this size.
const REPORT_BYTES_MAX: usize = 1 << 20;
/// Script budgets, in slices of [`crate::scripts::run::STEPS`] interpreter steps: the limit of one unit, and
/// the total after which a request runs no more units.
const UNIT_SLICES_MAX: u32 = 8;
const REQUEST_SLICES_MAX: u32 = 16;
/// Approximate overhead per report item.
const ITEM_BYTES: usize = 16;

/// Runs the batches of coprocessor requests. No result depends on what it has run before.
pub struct Runner {
    catalog: &'static Catalog,
    runtime: Runtime,
    /// The time slices that the current request has used.
    slices: u32,
    report_bytes: usize,
    /// The size of the replies of the current batch.
    reply_bytes: usize,
    /// The size of its replies since the last write.
    read_bytes: usize,
}

impl Runner {
    /// Creates a runner for the commands of `catalog`.
    pub fn new(catalog: &'static Catalog, parse_user: ParseUser) -> Self {
        Self {
            catalog,
            runtime: Runtime::new(Some(UNIT_SLICES_MAX), parse_user),
            slices: 0,
            report_bytes: 0,
            reply_bytes: 0,
            read_bytes: 0,
        }
    }

    /// Resets the budget for a new request, whose batches share it.
    pub const fn begin_request(&mut self) {
        self.slices = 0;
        self.report_bytes = 0;
    }

    /// Runs the units of a batch at the time `now`. Stops early once `has_room` returns false. New
    /// collections take their ids from `numbers`. `keys` is reset first: the batches of a request share it
    /// only to reuse its buffers.
    pub fn run_units(
        &mut self,
        batch: &UnitBatch,
        keys: &mut Keyspace,
        (now, numbers): (u64, Range<u64>),
        has_room: impl Fn() -> bool,
    ) -> UnitReport {
        let mut report = UnitReport::default();
        let Ok(user) = self.runtime.prepare(&batch.caller) else {
            return UnitReport { stop: Stop::NeedsTransaction, ..report };
        };

        self.reply_bytes = 0;
        self.read_bytes = 0;
        keys.reset_transient(batch.caller.spaces, numbers);
        keys.effects().listened = batch.caller.events;
        keys.txn().leave_traces(true);

        for unit in &batch.units {
            if !has_room() || self.slices >= REQUEST_SLICES_MAX || self.report_bytes >= REPORT_BYTES_MAX {
                break;
            }
            keys.begin(now);
            if let Err(stop) = self.run_unit(keys, batch, user.as_deref(), unit, &mut report) {
                if planted::is(Bug::DeclinedWritesAreKept) {
                    drop((keys.txn().backend().begin(), keys.commit_as_is()));
                }
                report.stop = stop;
                break;
            }
        }

        report.expiries = keys.new_expiries();
        report
    }

    /// Runs and commits one unit, and adds it to the report.
    fn run_unit(
        &mut self,
        keys: &mut Keyspace,
        batch: &UnitBatch,
        user: Option<&dyn Permissions>,
        unit: &Unit,
        report: &mut UnitReport,
    ) -> Result<(), Stop> {
        let catalog = self.catalog;
        let caller = &batch.caller;
        let args = borrowed(&unit.args);
        let is_known =
            |spec: &&Spec| unit.multi.is_some() || spec.runs_at_leader() || spec.flags.has(Flags::SCRIPT);
        let spec = catalog.resolve(&args).ok().filter(is_known).ok_or(Stop::NeedsTransaction)?;
        let is_script = spec.flags.has(Flags::SCRIPT);
        let is_compound = is_script || unit.multi.is_some();

        keys.effects().is_watched = is_compound && batch.reports_writes;
        keys.set_budget(Budget::unlimited().tentative(UNIT_BYTES_MAX));
        let mut session = Session::new(caller.settings, caller.protocol);
        let mut journal = Journal::default();
        let needs_server = Cell::new(false);
        let site = Site::Detached(Detached {
            user,
            ..Detached::new(catalog, caller, &mut self.runtime, &needs_server)
        });
        let slices_left = Some(UNIT_SLICES_MAX);
        let mut executor = Executor {
            catalog,
            keys,
            session: &mut session,
            journal: &mut journal,
            site,
            db: caller.db,
            slices_left,
        };

        let answer = executor.execute(Request {
            command: spec.index,
            args: &args,
            multi: unit.multi.as_ref(),
            ready: unit.ready.as_deref(),
            lacks_room: false,
        });
        self.slices += UNIT_SLICES_MAX - executor.slices_left.unwrap_or(0);

        if needs_server.get() {
            return Err(Stop::NeedsServer);
        }

        // On a storage error, fall back to a transaction on the gateway, which reports the error to the
        // client.
        let uses_local_state = journal.calls.iter().any(|(spec, _)| spec.flags.has(Flags::LOCAL));
        if uses_local_state
            || keys.txn().backend().failure().is_some()
            || answer.as_ref().is_err_and(|fail| !fail.is_of_command())
        {
            return Err(Stop::NeedsTransaction);
        }

        if let Some(wait) = session.wait {
            // `XREADGROUP` records its consumer before it blocks. A leader commits nothing for a blocked
            // unit, so such a write needs a transaction.
            let is_read_only = keys.txn().changes().is_empty();
            return Err(if is_read_only { Stop::Blocks(wait) } else { Stop::NeedsTransaction });
        }

        let has_failed = answer.is_err();
        let reply = answer.unwrap_or_else(|fail| {
            keys.effects().clear();
            if is_script {
                journal.error(&fail.line());
            }
            Reply::Error(fail.line().into_owned().into())
        });
        let mut encoded = Vec::with_capacity(REPLY_BYTES);
        reply.write(caller.protocol, &mut encoded);

        let writes = !has_failed && !keys.txn().changes().is_empty();
        self.read_bytes = if writes { 0 } else { self.read_bytes + encoded.len() };
        let may_write = |unit: &Unit| {
            unit.multi.is_some()
                || catalog
                    .resolve(&borrowed(&unit.args))
                    .is_ok_and(|spec| spec.flags.has(Flags::WRITE) || spec.flags.has(Flags::SCRIPT))
        };
        // The replies of a write batch are stored, so a long read is cheaper in a batch of its own.
        if batch.writes
            && !writes
            && !report.replies.is_empty()
            && encoded.len() > LAST_READ_BYTES_MAX
            && (self.read_bytes > STORED_READS_BYTES_MAX
                || !batch.units.iter().skip(report.replies.len() + 1).any(may_write))
        {
            return Err(Stop::Resend);
        }

        let effects = effects_of(keys, journal);
        let bytes = encoded.len() + size_of_effects(&effects);
        if bytes > 2 * REPORT_BYTES_MAX || (writes && (!batch.writes || bytes > REPORT_BYTES_MAX)) {
            return Err(Stop::NeedsTransaction);
        }
        self.reply_bytes += encoded.len();
        // A limit of 0 means none.
        if (1..self.reply_bytes).contains(&batch.reply_bytes_max) {
            return Err(Stop::NeedsMemory(self.reply_bytes));
        }

        if writes && keys.commit_as_is().is_err() {
            return Err(Stop::NeedsTransaction);
        }

        self.report_bytes += bytes;
        report.replies.push(encoded);
        if !has_failed {
            report.selected = session.selected.or(report.selected);
        }
        report.hits += session.hits;
        report.misses += session.misses;
        add_effects(report, effects);
        Ok(())
    }
}

/// The effects of the open transaction, as a report without replies.
fn effects_of(keys: &mut Keyspace, journal: Journal) -> UnitReport {
    let mut written = std::mem::take(&mut keys.effects().touched);
    // Blocked clients are served in the order of the first writes.
    let mut seen = BTreeSet::new();
    written.retain(|key| seen.insert(key.clone()));
    // Clients block only on lists, sorted sets and streams. A deleted key may have been one of these.
    written.retain(|(db, key)| {
        let write = keys.txn_ref().changes().get(backend::Table::Keys(keys.space(*db)), key);
        write.flatten().is_none_or(|put| {
            [Kind::List, Kind::SortedSet, Kind::Stream].map(|kind| kind as u8).contains(&put.kind)
        })
    });

    let notifications = keys.effects().notices.drain(..).map(|notice| match notice {
        Notice::Event(event) => Notification::Event(event.name.to_owned(), event.db, event.key),
        Notice::Message { to, channel, message } => Notification::Message(to, channel, message),
    });
    UnitReport {
        notifications: notifications.collect(),
        written,
        met: keys.take_met(),
        calls: journal.calls.into_iter().map(|(spec, calls)| (spec.full.clone(), calls)).collect(),
        errors: journal.errors,
        logs: journal.logs,
        expired: keys.effects().expired,
        expired_fields: keys.expired_fields(),
        ..UnitReport::default()
    }
}

fn size_of_effects(effects: &UnitReport) -> usize {
    let notifications = effects.notifications.iter().map(|notification| match notification {
        Notification::Event(name, _, key) => name.len() + key.len(),
        Notification::Message(_, channel, message) => channel.len() + message.len(),
    });
    let keys = effects.written.iter().chain(&effects.met).map(|(_, key)| key.len());
    let names = effects.calls.iter().map(|(name, _)| name).chain(effects.errors.iter().map(|(code, _)| code));
    let texts = names.chain(effects.logs.iter().map(|(_, text)| text)).map(String::len);
    notifications.chain(keys).chain(texts).map(|bytes| ITEM_BYTES + bytes).sum()
}

fn add_effects(report: &mut UnitReport, mut effects: UnitReport) {
    report.notifications.append(&mut effects.notifications);
    report.met.append(&mut effects.met);
    report.errors.append(&mut effects.errors);
    report.logs.append(&mut effects.logs);
    report.expired += effects.expired;
    report.expired_fields += effects.expired_fields;
    report.written.append(&mut effects.written);
    for (name, new) in effects.calls {
        let Some((_, calls)) = report.calls.iter_mut().find(|(known, _)| *known == name) else {
            report.calls.push((name, new));
            continue;
        };
        calls.calls += new.calls;
        calls.failed += new.failed;
        calls.rejected += new.rejected;
    }
}
