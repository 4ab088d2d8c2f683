//! Prepares requests on an I/O thread. Its reads do not wait: a request that misses runs again after a load.

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nokv_core::read::fetch::{Fetch, Missed, ROUNDS_MAX};
use nokv_redis_data::commands::Session;
use nokv_redis_data::commands::reads::Reads;
use nokv_redis_executor::catalog::Spec;
use nokv_redis_executor::site::Permissions;

use super::{Input, Prepared, Read, View};
use crate::budget::Budget;
use crate::commands::{Entry, Flags, Table};
use crate::executor::{Detached, Executor, Journal, Request, Runtime, Site, parse_user};
use crate::resp::reply::Reply;
use crate::server::attempt::tentative;
use crate::server::prefetch::prefetch;
use crate::server::prepare::Credit;
use crate::server::prepare::Parts;
use crate::store::backend::{self, Backend};
use crate::store::keyspace::Keyspace;

/// The most requests that one step prepares.
const STEP_REQUESTS: usize = 32;
/// The least free credit at which requests are prepared. With less, replies would often be built only to be
/// dropped.
const ROOM_BYTES_MIN: usize = 64 << 10;
/// A job ends when its results take this much.
const JOB_BYTES_MAX: usize = 2 << 20;
/// The smallest value that is compressed ahead. A smaller one is compressed in about the time that passing it
/// on takes.
const COMPRESSED_BYTES_MIN: usize = 1 << 10;
/// The bytes reserved for the header and the terminator of a reply.
const FRAME_BYTES: usize = 16;

/// The preparation of one piece of input.
pub(in crate::server) struct Preparation {
    input: Input,
    view: Option<Arc<View>>,
    /// The indexes of the requests that have not been attempted yet.
    fresh: Range<usize>,
    /// The indexes of the requests whose missed blocks have been loaded.
    loaded: VecDeque<usize>,
    /// The indexes of the requests that wait for the next load.
    missed: VecDeque<usize>,
    loads: u32,
    pub(in crate::server) fetch: Fetch,
}

/// What a job needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::server) enum Progress {
    Done,
    /// Another step.
    More,
    /// A load of its fetch, and then another step.
    Load,
}

impl Preparation {
    pub(super) fn new(input: Input, view: Option<Arc<View>>) -> Self {
        let (loaded, missed, fetch) = Default::default();
        Self { fresh: 0..input.batch.requests.list.len(), input, view, loaded, missed, loads: 0, fetch }
    }

    /// Ends the job, done or not.
    pub(in crate::server) fn finish(mut self) -> Input {
        if self.loads > 0 {
            self.input.batch.results.make_contiguous().sort_unstable_by_key(|(position, _)| *position);
        }
        self.input
    }

    fn end_round(&mut self) -> Progress {
        if self.missed.is_empty() || self.loads == ROUNDS_MAX {
            return Progress::Done;
        }
        self.loads += 1;
        std::mem::swap(&mut self.loaded, &mut self.missed);
        Progress::Load
    }
}

/// Fails a command that checks rights by itself, so that no result depends on the user.
struct NoRights;

impl Permissions for NoRights {
    fn allows(&self, _: &Spec, _: &[&[u8]]) -> bool {
        false
    }

    fn allows_any_key(&self, _: &Spec, _: &[&[u8]]) -> bool {
        false
    }
}

/// Returns whether a data command's reply follows from the keys that it reads, and from which of them have
/// expired.
const fn is_pure_read(flags: Flags) -> bool {
    const IMPURE: Flags = Flags::WRITE.and(Flags::BLOCKING).and(Flags::SCANS_KEYS).and(Flags::LOCAL);
    flags.has(Flags::READ.and(Flags::TIMELESS)) && flags.0 & IMPURE.0 == 0
}

pub(in crate::server) struct Preparer {
    pub(in crate::server) table: &'static Table,
    keys: Keyspace,
    runtime: Runtime,
    now_ms: u64,
}

impl Preparer {
    /// `backend` must be non-blocking.
    pub(in crate::server) fn new(table: &'static Table, backend: Arc<dyn Backend>) -> Self {
        let keys = Keyspace::for_preparing(backend);
        let runtime = Runtime::new(None, parse_user);
        Self { table, keys, runtime, now_ms: 0 }
    }

    /// Prepares some of the job's requests.
    pub(in crate::server) fn step(
        &mut self,
        job: &mut Preparation,
        now_ms: u64,
        credit: &Arc<Credit>,
    ) -> Progress {
        let Some(view) = job.view.take() else { return Progress::Done };
        if credit.room() < ROOM_BYTES_MIN {
            return Progress::Done;
        }
        self.now_ms = now_ms;
        self.keys.set_spaces(view.caller.spaces);
        let scope = std::mem::take(&mut job.fetch).enter();
        // Without a snapshot, a command may see a collection's head and rows of different commits, and panic.
        // That must lose only the prepared result.
        let progress = catch_unwind(AssertUnwindSafe(|| self.run(job, &view, credit))).unwrap_or_else(|_| {
            *self = Self::new(self.table, self.keys.txn_ref().backend().clone());
            Progress::Done
        });
        job.fetch = scope.leave();
        job.view = Some(view);
        progress
    }

    fn run(&mut self, job: &mut Preparation, view: &Arc<View>, credit: &Arc<Credit>) -> Progress {
        let mut prefetched = 0;
        for _ in 0..STEP_REQUESTS {
            let Some(at) = job.fresh.next().or_else(|| job.loaded.pop_front()) else {
                return job.end_round();
            };

            let Input { bytes, batch, .. } = &mut job.input;
            let db = view.caller.db;
            let request = &batch.requests.list[at];
            let Some(entry) = request.entry else { continue };
            let args = &*batch.requests.args(request, bytes);
            let flags = entry.command.flags;
            let is_of_server = self.table.data(entry).is_none() && !flags.has(Flags::SCRIPT);
            if is_of_server || flags.has(Flags::BLOCKING) || entry.command.name == "select" {
                // It may begin a transaction, wait, or change the view.
                job.fresh = 0..0;
                continue;
            }

            let writes = flags.has(Flags::WRITE.and(Flags::CHEAP));
            if !(writes || is_pure_read(flags))
                || view.user.as_ref().is_some_and(|user| user.check(entry, args).is_err())
            {
                continue;
            }

            if job.loads == 0 && at >= prefetched {
                prefetched = prefetch(&batch.requests, bytes, at, &self.keys, db);
            }

            let (result, missed) = Fetch::observe(|| {
                if writes {
                    self.write(view, entry, args)
                } else {
                    self.read(view, entry, args, credit.room())
                }
            });
            if let Some((prepared, bytes)) = result {
                if !batch.charge.add(credit, bytes + size_of::<Prepared>()) {
                    return Progress::Done;
                }
                batch.results.reserve_exact(usize::from(batch.results.is_empty()));
                batch.results.push_back((batch.start + request.start as u64, prepared));
                if batch.charge.bytes() > JOB_BYTES_MAX {
                    return Progress::Done;
                }
            } else if missed == Missed::Blocks {
                job.missed.push_back(at);
                if !writes {
                    let mut parts = Parts::new(self.table);
                    parts.add(args, true);
                    self.execute(view, credit.room(), |executor| parts.find_misses(executor, None));
                }
            }
        }
        Progress::More
    }

    /// Runs a read-only command. Returns its result, and the bytes of memory that the result holds.
    fn read(
        &mut self,
        view: &Arc<View>,
        entry: &'static Entry,
        args: &[&[u8]],
        room: usize,
    ) -> Option<(Prepared, usize)> {
        let (reply, Session { hits, misses, .. }) =
            self.execute(view, room, |executor| executor.execute(Request::command(entry, args)));
        // The connection thread reports any error.
        let reply = reply.ok().filter(|reply| !reply.is_error())?;
        let footprint = self.keys.take_footprint()?;
        let mut encoded =
            Vec::with_capacity(FRAME_BYTES + if let Reply::Value(value) = &reply { value.len() } else { 0 });
        reply.write(view.caller.protocol, &mut encoded);
        let bytes = encoded.capacity() + footprint.memory();
        let reply_bytes = encoded.len().into();
        let view = view.clone();
        let reply = encoded.into();
        let is_adopted = false.into();
        Some((Prepared::Read(Read { view, footprint, reply, reply_bytes, hits, misses, is_adopted }), bytes))
    }

    /// Looks up the keys of a write and, if all are cached, compresses its large values. Returns those and
    /// their memory.
    fn write(&mut self, view: &View, entry: &Entry, args: &[&[u8]]) -> Option<(Prepared, usize)> {
        self.keys.txn().begin();
        let store = self.keys.txn_ref().backend();
        let table = backend::Table::Keys(self.keys.space(view.caller.db));
        let misses = |key: &&&[u8]| store.get_metadata(table, key).is_err();
        let missed = match Reads::of(entry.command.keys, entry.command.flags) {
            Reads::Keys(keys) => keys.of(args).filter(misses).count(),
            _ => args.get(1).into_iter().filter(misses).count(),
        };
        let large = args.iter().skip(2).filter(|arg| missed == 0 && arg.len() >= COMPRESSED_BYTES_MIN);
        let values = Vec::from_iter(large.filter_map(|value| store.compress_ahead(table, value)));
        let bytes = values.iter().map(|value| value.memory()).sum();
        (bytes > 0).then(|| (Prepared::Write(values.into()), bytes))
    }

    fn execute<T>(
        &mut self,
        view: &View,
        room: usize,
        work: impl FnOnce(&mut Executor<'_>) -> T,
    ) -> (T, Session) {
        self.keys.begin_footprint(self.now_ms);
        self.keys.set_budget(tentative(Budget::new(view.caller.settings.request_bytes_max, None), room));

        let catalog = self.table.catalog();
        let caller = &view.caller;
        let mut session = Session::new(caller.settings, caller.protocol);
        let needs_server = Cell::new(false);
        let site = Site::Detached(Detached {
            user: Some(&NoRights),
            ..Detached::new(catalog, caller, &mut self.runtime, &needs_server)
        });

        let keys = &mut self.keys;
        let journal = &mut Journal::default();
        let mut executor = Executor {
            catalog,
            keys,
            session: &mut session,
            journal,
            site,
            db: caller.db,
            slices_left: None,
        };
        (work(&mut executor), session)
    }
}
