//! Applies append-only files as a replica applies its master's stream, in a server of its own that has no
//! clients.

use std::io::{BufRead, Cursor, Read};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::commands::{Commands, Next, unreadable};
use super::extent::{Boundary, Extent};
use super::logged::Filter;
use crate::budget::REQUEST_BYTES;
use crate::config::{Config, LOADED};
use crate::fail::{Answer, Fail};
use crate::rdb::file::{MAGIC_BYTES_MAX, Outcome, Record, Trouble, check_supported, check_with, is_magic};
use crate::rdb::load::{Expired, Loaded, load};
use crate::rdb::start::{Progress, open};
use crate::replication::apply::Master;
use crate::server::clock::Clock;
use crate::server::clock::now_ms;
use crate::server::state::Server;
use crate::server::state::State;
use crate::store::keyspace::Keyspace;

/// Commands are read in runs of about this size.
const RUN_BYTES: usize = 256 << 10;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// What one command of a file may take.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The memory limit of a request, as for a client.
    pub request_bytes: usize,
    /// Nobody can send `SCRIPT KILL` to a load. The default is twice the time after which Redis reports a
    /// script as stuck.
    pub script_time: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { request_bytes: REQUEST_BYTES, script_time: Duration::from_secs(10) }
    }
}

/// What a load has done.
#[derive(Debug, Default)]
pub struct Replayed {
    /// The keys of the dumps that the files start with.
    pub loaded: Loaded,
    pub commands: u64,
    /// A message about the truncated end of the last file, if one was left out.
    pub cut: Option<String>,
}

/// Commands that are applied together.
#[derive(Default)]
struct Run {
    bytes: Vec<u8>,
    /// For each command, its start in `bytes` and its offset in the file.
    starts: Vec<(usize, u64)>,
}

impl Run {
    /// The offset in the file of the command that contains the byte `at`.
    fn offset_of(&self, at: u64) -> u64 {
        self.starts.iter().rfind(|(start, _)| *start as u64 <= at).map_or(0, |(_, offset)| *offset)
    }
}

/// The first number of a version such as `8.2.1`.
fn major_of(version: &[u8]) -> Option<u32> {
    str::from_utf8(version).ok()?.split('.').next()?.parse().ok()
}

/// A load of append-only files.
pub struct Replay<'p> {
    server: Server,
    progress: &'p Progress,
    replayed: Replayed,
    /// Whether a file that ends in an incomplete command may still be loaded (`aof-load-truncated`).
    allows_cut: bool,
    /// The last file may end in less damaged data than this.
    damage_bytes_max: u64,
    /// The bytes of the files before the current one.
    bytes_before: u64,
    logged: Instant,
}

impl<'p> Replay<'p> {
    /// Loads into `keys`, which nobody else may write. Of `config`, only what changes the effect of commands
    /// applies.
    ///
    /// # Errors
    /// The settings are invalid.
    pub fn new(keys: Keyspace, config: &Config, limits: Limits, progress: &'p Progress) -> Answer<Self> {
        let mut own = Config {
            renamed: config.renamed.clone(),
            hll_sparse_bytes_max: config.hll_sparse_bytes_max,
            stream_node_entries: config.stream_node_entries,
            skips_unsupported: config.skips_unsupported,
            rdb_target: config.rdb_target,
            slow_micros: -1,
            latency_tracking: false,
            ..Config::default()
        };
        // A replica expires nothing by itself.
        own.replicated.master = Some((String::new(), 0));
        let mut state = State::new(own).map_err(|what| Fail::text(format!("ERR {what}")))?;
        state.persistence.replay_limits = Some(limits);
        // Only a dump at the start of the files says who wrote them. Without one, today's Redis did.
        state.replication.link.deletes_empty_json = true;

        Ok(Self {
            server: Server { keys, state, clock: Clock::before_all() },
            progress,
            replayed: Replayed::default(),
            allows_cut: config.is_on("aof-load-truncated"),
            damage_bytes_max: damage_bytes_max(config),
            bytes_before: 0,
            logged: Instant::now(),
        })
    }

    /// The settings for a load outside a server. With `skips`, unsupported types are left out.
    pub fn import_config(skips: bool) -> Config {
        Config { skips_unsupported: skips, ..Config::default() }
    }

    /// Applies `files` in order.
    ///
    /// # Errors
    /// Names the file that is unreadable, damaged or cannot be applied. The keys are then incomplete.
    pub fn files(&mut self, files: &[PathBuf]) -> Answer<()> {
        // A missing file must not be found only after hours.
        files.iter().try_for_each(|path| open(path).map(drop))?;
        for (index, path) in files.iter().enumerate() {
            let reopen = || Ok(Box::new(open(path)?) as Box<dyn BufRead>);
            self.file(&reopen, index + 1 == files.len()).map_err(|trouble| {
                Fail::text(format!(
                    "ERR {}: {}",
                    path.display(),
                    trouble.to_string().trim_start_matches("ERR ")
                ))
            })?;
        }
        Ok(())
    }

    /// Applies one file, which `open` reads from its start.
    ///
    /// # Errors
    /// As [`Replay::files`].
    pub fn file(&mut self, open: &dyn Fn() -> Answer<Box<dyn BufRead>>, is_last: bool) -> Outcome<()> {
        let (dump_bytes, extent) = self.check(open()?)?;
        if let Some(within) = extent.cut {
            if !is_last || !(self.allows_cut || extent.is_damaged) {
                let why = if is_last { "aof-load-truncated is no" } else { "another file follows" };
                let what = format!("the file ends within {within}, and {why}");
                return Err(Trouble::File { offset: extent.end, what: what.into() });
            }
            let bytes = extent.file_bytes - extent.end;
            self.replayed.cut = Some(format!(
                "the append-only file ends within {within}: its last {bytes} bytes are left out, as Redis does"
            ));
        }

        let mut input = open()?;
        if dump_bytes > 0 {
            self.dump(&mut input)?;
        }
        self.commands(Commands::new(&mut input, dump_bytes), extent.end)?;
        self.bytes_before += extent.file_bytes;
        Ok(())
    }

    /// Reads a file without storing anything. Returns the length of the dump that it starts with, if any, and its
    /// extent.
    fn check(&mut self, mut input: Box<dyn BufRead>) -> Outcome<(u64, Extent)> {
        let mut start = Vec::new();
        (&mut input).take(MAGIC_BYTES_MAX).read_to_end(&mut start).map_err(|error| unreadable(0, &error))?;
        let has_dump = is_magic(&start);
        // Its limit counts the bytes that are read.
        let mut input = Cursor::new(start).chain(input).take(u64::MAX);

        if has_dump {
            // The loader leaves out the keys of unsupported types, so they are refused or listed first.
            let skips = self.server.state.config.skips_unsupported;
            let link = &mut self.server.state.replication.link;
            check_with(&mut input, &mut |record| {
                if let Record::About(name, version) = record
                    && matches!(&name[..], b"redis-ver" | b"valkey-ver")
                {
                    link.deletes_empty_json = name == b"redis-ver" && major_of(version) >= Some(8);
                }
                check_stop(self.progress).and_then(|()| check_supported(record, skips))
            })?;
        }
        let offset = u64::MAX - input.limit();
        let filter = &mut Filter::new(self.server.state.table);
        let commands = Commands::new(&mut input, offset);
        let extent = Extent::find(commands, filter, self.damage_bytes_max, &|| check_stop(self.progress))?;
        Ok((offset, extent))
    }

    /// Loads the dump that a file starts with.
    fn dump(&mut self, input: &mut dyn Read) -> Outcome<()> {
        let Self { server, progress, replayed, bytes_before, logged, .. } = self;
        let mut look = |loaded: &Loaded| {
            progress.keys.store(loaded.keys, Ordering::Relaxed);
            advance(progress, *bytes_before + loaded.bytes, logged)
        };
        load(input, &mut server.keys, now_ms(), Expired::Kept, &mut replayed.loaded, &mut look)?;

        let backend = server.keys.txn().backend().clone();
        server.state.scripts.libraries.restore(&*backend)?;
        Ok(())
    }

    /// Applies the commands before the offset `end`, without the boundaries of their transactions.
    fn commands(&mut self, mut commands: Commands<'_>, end: u64) -> Outcome<()> {
        // As in Redis, each file starts in database 0.
        let mut master = Master::of_file(&mut self.server);
        let mut filter = Filter::new(self.server.state.table);
        let mut run = Run::default();
        while commands.offset() < end {
            run.bytes.clear();
            run.starts.clear();
            while commands.offset() < end && run.bytes.len() < RUN_BYTES {
                let start = run.bytes.len();
                let offset = commands.offset();
                if commands.next_into(&mut run.bytes)? != Next::Command {
                    let what = "the file has changed while it was read".into();
                    return Err(Trouble::File { offset, what });
                }
                // The file may have changed since it was checked.
                filter.check(&run.bytes[start..], offset)?;
                self.replayed.commands += 1;
                if Boundary::of(&run.bytes[start..]).is_some() {
                    run.bytes.truncate(start);
                } else {
                    run.starts.push((start, offset));
                }
            }

            self.apply(&mut master, &run)?;
            advance(self.progress, self.bytes_before + commands.offset(), &mut self.logged)?;
        }
        Ok(())
    }

    fn apply(&mut self, master: &mut Master, run: &Run) -> Outcome<()> {
        let offset_before = self.server.state.replication.offset;
        let mut rest = &run.bytes[..];
        let what = loop {
            self.server.keys.txn().backend().wait_for_write_pace();
            match master.apply(&mut self.server, rest) {
                Ok(applied) if applied.taken == rest.len() => return Ok(()),
                Ok(applied) if applied.is_more => rest = &rest[applied.taken..],
                Ok(_) => break "a transaction begins with a renamed MULTI, which no server logs".to_owned(),
                Err(what) => break what,
            }
        };

        // The replication offset also counts what the failed call has applied.
        let applied_bytes = self.server.state.replication.offset.saturating_sub(offset_before);
        Err(Trouble::File { offset: run.offset_of(applied_bytes), what: what.into() })
    }

    /// Ends the load. Returns the keyspace, which is not synced yet, and a summary.
    pub fn finish(self) -> (Keyspace, Replayed) {
        (self.server.keys, self.replayed)
    }
}

/// `aof-load-corrupt-tail-max-size`, or its two predecessors.
fn damage_bytes_max(config: &Config) -> u64 {
    let bytes = |name| config.text_of(name).parse().unwrap_or(0);
    let broken = if config.is_on("aof-load-broken") { bytes("aof-load-broken-max-size") } else { 0 };
    bytes("aof-load-corrupt-tail-max-size").max(broken)
}

fn check_stop(progress: &Progress) -> Answer<()> {
    if progress.stop.load(Ordering::Relaxed) {
        Err(Fail::of("ERR the server is shutting down"))
    } else {
        Ok(())
    }
}

fn advance(progress: &Progress, bytes: u64, logged: &mut Instant) -> Answer<()> {
    progress.bytes.store(bytes, Ordering::Relaxed);
    if logged.elapsed() >= LOG_INTERVAL {
        *logged = Instant::now();
        tracing::info!(target: LOADED, bytes, "loading the append-only files");
    }
    check_stop(progress)
}
